//! The library `struct` of scripts: values as bytes in a given layout, as Redis's lua_struct has them.

use mlua::{Lua, LuaString, MultiValue, Table, Value, Variadic};

use super::run::{raise, step};

/// Size of an integer in a layout, in bytes.
const INTEGER_BYTES_MAX: usize = 32;
/// Values that `unpack` returns at once: Lua's stack takes no more.
// docs/limits.md#lua: Values that `struct.unpack` returns at once | error
const VALUES_MAX: usize = 8_000;
/// Alignment of `!` without a number, in bytes.
const ALIGNMENT: usize = 8;
const TWO_TO_64: f64 = 18_446_744_073_709_551_616.0;

/// Creates the library.
pub(super) fn library(lua: &Lua) -> mlua::Result<Table> {
    let library = lua.create_table()?;
    let pack = |lua: &Lua, args: Variadic<Value>| pack(lua, &args).map_err(|why| raise(lua, why));
    library.set("pack", lua.create_function(pack)?)?;
    let unpack = |lua: &Lua, args: Variadic<Value>| unpack(lua, &args).map_err(|why| raise(lua, why));
    library.set("unpack", lua.create_function(unpack)?)?;
    let size = |lua: &Lua, args: Variadic<Value>| size(lua, &args).map_err(|why| raise(lua, why));
    library.set("size", lua.create_function(size)?)?;
    Ok(library)
}

/// One value in a layout.
#[derive(Clone, Copy)]
enum Item {
    Integer {
        signed: bool,
    },
    Padding,
    Float,
    Double,
    /// A text of the item's size; of size 0: a whole one.
    Text,
    /// A text that ends with a zero.
    Terminated,
}

/// A layout that is being read.
struct Layout<'a> {
    /// Name of the function, for errors.
    function: &'static str,
    rest: &'a [u8],
    is_big_endian: bool,
    alignment: usize,
}

impl<'a> Layout<'a> {
    fn new(function: &'static str, format: &'a [u8]) -> Self {
        Self { function, rest: format, is_big_endian: false, alignment: 1 }
    }

    /// Returns the next item, its size, and the bytes that align it behind `at` others.
    fn next(&mut self, at: usize) -> Result<Option<(Item, usize, usize)>, String> {
        while let Some((option, rest)) = self.rest.split_first() {
            self.rest = rest;
            let (item, size) = match option {
                b'b' | b'B' => (Item::Integer { signed: *option == b'b' }, 1),
                b'h' | b'H' => (Item::Integer { signed: *option == b'h' }, 2),
                b'l' | b'L' => (Item::Integer { signed: *option == b'l' }, 8),
                b'T' => (Item::Integer { signed: false }, 8),
                b'i' | b'I' => (Item::Integer { signed: *option == b'i' }, self.integer_size()?),
                b'x' => (Item::Padding, 1),
                b'f' => (Item::Float, 4),
                b'd' => (Item::Double, 8),
                b's' => (Item::Terminated, 0),
                b'c' => {
                    let size = self.number(1)?;
                    return Ok(Some((Item::Text, size, 0)));
                }
                _ => {
                    self.control(*option)?;
                    continue;
                }
            };
            let unit = size.min(self.alignment);
            let padding = if unit == 0 { 0 } else { unit.wrapping_sub(at & (unit - 1)) & (unit - 1) };
            return Ok(Some((item, size, padding)));
        }
        Ok(None)
    }

    fn integer_size(&mut self) -> Result<usize, String> {
        match self.number(4)? {
            size if size > INTEGER_BYTES_MAX => {
                Err(format!("integral size {size} is larger than limit of {INTEGER_BYTES_MAX}"))
            }
            size => Ok(size),
        }
    }

    fn control(&mut self, option: u8) -> Result<(), String> {
        match option {
            b' ' => {}
            b'>' => self.is_big_endian = true,
            b'<' => self.is_big_endian = false,
            b'!' => {
                self.alignment = self.number(ALIGNMENT)?;
                if !self.alignment.is_power_of_two() {
                    return Err(format!("alignment {} is not a power of 2", self.alignment));
                }
            }
            _ => return Err(self.wrong(1, &format!("invalid format option '{}'", char::from(option)))),
        }
        Ok(())
    }

    /// Reads the number that follows an option. Returns `usual` if no number follows.
    fn number(&mut self, usual: usize) -> Result<usize, String> {
        let digits = self.rest.iter().take_while(|byte| byte.is_ascii_digit()).count();
        let (number, rest) = self.rest.split_at(digits);
        self.rest = rest;
        if number.is_empty() {
            return Ok(usual);
        }
        let number = std::str::from_utf8(number).ok().and_then(|number| number.parse::<i32>().ok());
        number.and_then(|number| usize::try_from(number).ok()).ok_or("integral size overflow".to_owned())
    }

    fn wrong(&self, argument: usize, why: &str) -> String {
        format!("bad argument #{argument} to '{}' ({why})", self.function)
    }

    /// Returns an argument that must be a text. `index` counts from 1.
    fn text(&self, lua: &Lua, args: &[Value], index: usize) -> Result<LuaString, String> {
        let value = args.get(index - 1);
        let text = value.and_then(|value| lua.coerce_string(value.clone()).ok().flatten());
        text.ok_or_else(|| {
            let found = value.map_or("no value", Value::type_name);
            self.wrong(index, &format!("string expected, got {found}"))
        })
    }

    fn float(&self, lua: &Lua, args: &[Value], index: usize) -> Result<f64, String> {
        let value = args.get(index - 1).cloned().unwrap_or(Value::Nil);
        let found = value.type_name();
        let number = lua.coerce_number(value).ok().flatten();
        number.ok_or_else(|| self.wrong(index, &format!("number expected, got {found}")))
    }

    /// Returns bytes that are little-endian in the order of the layout, or the reverse.
    fn ordered<const N: usize>(&self, mut bytes: [u8; N]) -> [u8; N] {
        if self.is_big_endian {
            bytes.reverse();
        }
        bytes
    }
}

fn format_of(function: &'static str, lua: &Lua, args: &[Value]) -> Result<LuaString, String> {
    Layout::new(function, b"").text(lua, args, 1)
}

fn pack(lua: &Lua, args: &[Value]) -> Result<LuaString, String> {
    let format = format_of("pack", lua, args)?;
    let (format, mut out, mut next) = (format.as_bytes(), Vec::new(), 2..);
    let mut layout = Layout::new("pack", &format);
    while let Some((item, size, padding)) = layout.next(out.len())? {
        step(lua, out.len())?;
        out.resize(out.len() + padding, 0);
        let mut index = || next.next().unwrap_or_default();
        match item {
            Item::Padding => out.push(0),
            Item::Integer { .. } => {
                let number = layout.float(lua, args, index())?;
                // As C converts it: negative numbers in two's complement, of 64 bits; what does not fit
                // becomes 0.
                let number = match number {
                    ..0.0 => number as i64 as u64,
                    ..TWO_TO_64 => number as u64,
                    _ => 0,
                };
                let mut bytes = [0; INTEGER_BYTES_MAX];
                bytes[..8].copy_from_slice(&number.to_le_bytes());
                let bytes = bytes.iter().take(size);
                if layout.is_big_endian { out.extend(bytes.rev()) } else { out.extend(bytes) }
            }
            Item::Float => {
                let number = layout.float(lua, args, index())? as f32;
                out.extend(layout.ordered(number.to_le_bytes()));
            }
            Item::Double => {
                out.extend(layout.ordered(layout.float(lua, args, index())?.to_le_bytes()));
            }
            Item::Text | Item::Terminated => {
                let index = index();
                let text = layout.text(lua, args, index)?;
                let text = text.as_bytes();
                let size = if size == 0 { text.len() } else { size };
                out.extend(text.get(..size).ok_or_else(|| layout.wrong(index + 1, "string too short"))?);
                out.extend(matches!(item, Item::Terminated).then_some(0));
            }
        }
    }
    lua.create_string(&out).map_err(|error| error.to_string())
}

fn unpack(lua: &Lua, args: &[Value]) -> Result<MultiValue, String> {
    let format = format_of("unpack", lua, args)?;
    let format = format.as_bytes();
    let mut layout = Layout::new("unpack", &format);
    let data = layout.text(lua, args, 2)?;
    let data = data.as_bytes();
    let from = if args.len() > 2 { layout.float(lua, args, 3)? } else { 1.0 };
    if from < 1.0 || from.is_nan() {
        return Err(layout.wrong(3, "offset must be 1 or greater"));
    }
    let (mut at, mut values) = (from as usize - 1, Vec::new());
    while let Some((item, mut size, padding)) = layout.next(at)? {
        if values.len() >= VALUES_MAX {
            return Err("stack overflow (too many results)".to_owned());
        }
        step(lua, 0)?;
        at = at.saturating_add(padding);
        if let (Item::Text, 0) = (item, size) {
            let counted = values.pop().and_then(|value: Value| value.as_number());
            size = counted.ok_or("format 'c0' needs a previous size")? as usize;
        }
        let rest = data.get(at..).filter(|rest| rest.len() >= size);
        let rest = rest.ok_or_else(|| layout.wrong(2, "data string too short"))?;
        let (bytes, _) = rest.split_at(size);
        let text = |bytes| lua.create_string(bytes).map(Value::String).map_err(|error| error.to_string());
        match item {
            Item::Padding => {}
            Item::Integer { signed } => values.push(Value::Number(integer(&layout, bytes, signed))),
            Item::Float => {
                let bytes = layout.ordered(bytes.try_into().unwrap_or_default());
                values.push(Value::Number(f32::from_le_bytes(bytes).into()));
            }
            Item::Double => {
                let bytes = layout.ordered(bytes.try_into().unwrap_or_default());
                values.push(Value::Number(f64::from_le_bytes(bytes)));
            }
            Item::Text => values.push(text(bytes)?),
            Item::Terminated => {
                let end = rest.iter().position(|byte| *byte == 0).ok_or("unfinished string in data")?;
                values.push(text(rest.get(..end).unwrap_or_default())?);
                size = end + 1;
            }
        }
        at += size;
    }
    values.push(Value::Number((at + 1) as f64));
    Ok(MultiValue::from_vec(values))
}

/// Reads an integer; of one with more than 64 bits, the lowest ones.
fn integer(layout: &Layout<'_>, bytes: &[u8], signed: bool) -> f64 {
    let add = |number: u64, byte: &u8| number << 8 | u64::from(*byte);
    let number = match layout.is_big_endian {
        true => bytes.iter().fold(0, add),
        false => bytes.iter().rev().fold(0, add),
    };
    if !signed {
        return number as f64;
    }
    let unused = 64_u32.saturating_sub(8 * bytes.len() as u32);
    let extended = (number.checked_shl(unused).unwrap_or(0) as i64).checked_shr(unused);
    extended.unwrap_or(0) as f64
}

fn size(lua: &Lua, args: &[Value]) -> Result<f64, String> {
    let format = format_of("size", lua, args)?;
    let format = format.as_bytes();
    let (mut layout, mut total) = (Layout::new("size", &format), 0_usize);
    while let Some((item, size, padding)) = layout.next(total)? {
        match (item, size) {
            (Item::Terminated, _) => return Err(layout.wrong(1, "option 's' has no fixed size")),
            (Item::Text, 0) => return Err(layout.wrong(1, "option 'c0' has no fixed size")),
            _ => total = total.saturating_add(padding).saturating_add(size),
        }
    }
    Ok(total as f64)
}
