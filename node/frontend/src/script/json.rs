//! The library `cjson` of scripts: JSON as lua-cjson reads and writes it.

use std::sync::Arc;

use mlua::{Lua, LuaString, Table, Value, Variadic};
use parking_lot::Mutex;

use super::json_reader;
use super::json_settings::{Allowed, DEPTH_MAX, FUNCTIONS, JsonSettings, Place};
use super::number::general;
use super::run::{Run, raise, step};

/// The settings of an instance that `cjson.new` has made; `None`: those of the run.
#[derive(Clone)]
struct Instance(Option<Arc<Mutex<JsonSettings>>>);

impl Instance {
    fn with<T>(&self, lua: &Lua, f: impl FnOnce(&mut JsonSettings) -> T) -> T {
        match (&self.0, lua.app_data_mut::<Run>()) {
            (Some(own), _) => f(&mut own.lock()),
            (None, Some(mut run)) => f(&mut run.json),
            (None, None) => f(&mut JsonSettings::default()),
        }
    }
}

/// Creates the library.
pub(super) fn library(lua: &Lua) -> mlua::Result<Table> {
    library_of(lua, &Instance(None))
}

fn library_of(lua: &Lua, instance: &Instance) -> mlua::Result<Table> {
    let (library, [encoding, decoding]) = (lua.create_table()?, [instance.clone(), instance.clone()]);
    library.set("null", Value::NULL)?;
    let encode = move |lua: &Lua, values: Variadic<Value>| {
        let [value] = &values[..] else {
            return Err(raise(lua, "bad argument #1 to 'encode' (expected 1 argument)"));
        };
        let (mut out, settings) = (Vec::new(), encoding.with(lua, |settings| *settings));
        write((lua, &settings), value, 1, &mut out).map_err(|why| raise(lua, why))?;
        lua.create_string(&out)
    };
    library.set("encode", lua.create_function(encode)?)?;
    let decode = move |lua: &Lua, text: LuaString| {
        json_reader::read(lua, &text.as_bytes(), decoding.with(lua, |settings| *settings))
    };
    library.set("decode", lua.create_function(decode)?)?;
    library.set("new", lua.create_function(|lua, ()| library_of(lua, &Instance(Some(Arc::default()))))?)?;
    for (name, arguments) in FUNCTIONS {
        let instance = instance.clone();
        let set =
            move |lua: &Lua, given: Variadic<Value>| configure(lua, &instance, (name, arguments), &given);
        library.set(name, lua.create_function(set)?)?;
    }
    Ok(library)
}

/// Sets the values that are given to the function of a setting, and returns all its values.
fn configure(
    lua: &Lua,
    instance: &Instance,
    (name, arguments): (&str, &[(Allowed, Place)]),
    given: &[Value],
) -> mlua::Result<Variadic<Value>> {
    let one = |(index, (allowed, place)): (usize, &(Allowed, Place))| {
        if let Some(value) = given.get(index).filter(|value| !value.is_nil()) {
            let number = match (*allowed, value) {
                (Allowed::Words(_), Value::Boolean(is)) => Some(i64::from(*is)),
                (Allowed::Words(words), Value::String(word)) => {
                    (0..).zip(words).find(|(_, it)| word == **it).map(|(at, _)| at)
                }
                (Allowed::Words(_), _) => None,
                (Allowed::Numbers(least, most), _) => lua
                    .coerce_number(value.clone())?
                    .map(|it| it as i64)
                    .filter(|it| (least..=most).contains(it)),
            };
            let number =
                number.ok_or_else(|| raise(lua, format!("bad argument #{} to '{name}'", index + 1)))?;
            instance.with(lua, |settings| *place(settings) = number);
        }
        Ok(match (allowed, instance.with(lua, |settings| *place(settings))) {
            (Allowed::Words(_), number @ 0..2) => Value::Boolean(number == 1),
            (Allowed::Words(_), _) => Value::String(lua.create_string("null")?),
            (Allowed::Numbers(..), number) => Value::Integer(number),
        })
    };
    arguments.iter().enumerate().map(one).collect()
}

/// The state of Lua, and the settings of an encoding.
type Encoding<'a> = (&'a Lua, &'a JsonSettings);

fn write(how: Encoding<'_>, value: &Value, depth: i64, out: &mut Vec<u8>) -> Result<(), String> {
    step(how.0, out.len())?;
    match value {
        Value::Nil => out.extend_from_slice(b"null"),
        value if value.is_null() => out.extend_from_slice(b"null"),
        Value::Boolean(is) => out.extend_from_slice(if *is { b"true" } else { b"false" }),
        Value::Integer(number) => {
            out.extend_from_slice(general(*number as f64, how.1.digits as usize).as_bytes())
        }
        Value::Number(number) if number.is_finite() => {
            out.extend_from_slice(general(*number, how.1.digits as usize).as_bytes());
        }
        Value::Number(_) if how.1.encodes_invalid == 2 => out.extend_from_slice(b"null"),
        Value::Number(number) if how.1.encodes_invalid == 1 => {
            out.extend_from_slice(number.to_string().to_ascii_lowercase().as_bytes());
        }
        Value::Number(_) => return Err("Cannot serialise number: must not be NaN or Inf".to_owned()),
        Value::String(text) => write_text(&text.as_bytes(), out),
        Value::Table(_) if depth > how.1.encode_depth.min(DEPTH_MAX) => {
            return Err(format!("Cannot serialise, excessive nesting ({depth})"));
        }
        Value::Table(table) => match array_length(table, how.1)? {
            Some(length) => write_array(how, table, length, depth, out)?,
            None => write_object(how, table, depth, out)?,
        },
        other => return Err(format!("Cannot serialise {}: type not supported", other.type_name())),
    }
    Ok(())
}

/// Returns the last index of a table that is an array: all its names are positive whole numbers. `None` for
/// an empty table, which lua-cjson writes as an object.
fn array_length(table: &Table, settings: &JsonSettings) -> Result<Option<i64>, String> {
    let (mut last, mut count) = (0, 0);
    for (name, _) in table.pairs::<Value, Value>().flatten() {
        let index = match name {
            Value::Integer(index) if index > 0 => index,
            Value::Number(index) if index > 0.0 && index.fract() == 0.0 => index as i64,
            _ => return Ok(None),
        };
        last = last.max(index);
        count += 1;
    }
    if settings.sparse_ratio > 0 && last > settings.sparse_safe && last > count * settings.sparse_ratio {
        if settings.converts_sparse != 0 {
            return Ok(None);
        }
        return Err("Cannot serialise table: excessively sparse array".to_owned());
    }
    Ok((last > 0).then_some(last))
}

fn write_array(
    how: Encoding<'_>,
    table: &Table,
    length: i64,
    depth: i64,
    out: &mut Vec<u8>,
) -> Result<(), String> {
    out.push(b'[');
    for index in 1..=length {
        if index > 1 {
            out.push(b',');
        }
        let value = table.raw_get(index).map_err(|error| error.to_string())?;
        write(how, &value, depth + 1, out)?;
    }
    out.push(b']');
    Ok(())
}

fn write_object(how: Encoding<'_>, table: &Table, depth: i64, out: &mut Vec<u8>) -> Result<(), String> {
    out.push(b'{');
    let begin = out.len();
    for (name, value) in table.pairs::<Value, Value>().flatten() {
        if out.len() > begin {
            out.push(b',');
        }
        match &name {
            Value::String(text) => write_text(&text.as_bytes(), out),
            Value::Integer(number) => {
                write_text(general(*number as f64, how.1.digits as usize).as_bytes(), out)
            }
            Value::Number(number) => write_text(general(*number, how.1.digits as usize).as_bytes(), out),
            _ => return Err("Cannot serialise table: table key must be a number or string".to_owned()),
        }
        out.push(b':');
        write(how, &value, depth + 1, out)?;
    }
    out.push(b'}');
    Ok(())
}

fn write_text(text: &[u8], out: &mut Vec<u8>) {
    out.push(b'"');
    for byte in text {
        match byte {
            b'"' | b'\\' | b'/' => out.extend_from_slice(&[b'\\', *byte]),
            b'\n' => out.extend_from_slice(b"\\n"),
            b'\r' => out.extend_from_slice(b"\\r"),
            b'\t' => out.extend_from_slice(b"\\t"),
            0x08 => out.extend_from_slice(b"\\b"),
            0x0c => out.extend_from_slice(b"\\f"),
            0..0x20 | 0x7f => out.extend_from_slice(format!("\\u{byte:04x}").as_bytes()),
            _ => out.push(*byte),
        }
    }
    out.push(b'"');
}
