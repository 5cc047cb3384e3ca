//! The library `cmsgpack` of scripts: MessagePack as lua-cmsgpack 0.4 reads and writes it.

use mlua::{Lua, LuaString, MultiValue, Table, Value, Variadic};
use rmp::{Marker, encode};

use super::arguments::{number, text};
use super::run::{raise, step};
use super::stack::{self, Token};

/// Tables within tables that are written; deeper ones are written as nil, as in lua-cmsgpack.
// docs/limits.md#lua: Nested tables that `cmsgpack` writes | written as nil
const WRITTEN_DEPTH_MAX: usize = 16;
/// Nested arrays and maps that are read.
// docs/limits.md#lua: Nested arrays and maps that `cmsgpack` reads | error
const READ_DEPTH_MAX: usize = 200;
/// Values that one call returns, as in lua-cmsgpack.
// docs/limits.md#lua: Values that `cmsgpack` returns at once | error
const VALUES_MAX: usize = 7_000;

const BAD: &str = "Bad data format in input.";
const MISSING: &str = "Missing bytes in input.";

/// Creates the library.
pub(super) fn library(lua: &Lua) -> mlua::Result<Table> {
    let library = lua.create_table()?;
    library.set("_NAME", "cmsgpack")?;
    library.set("_VERSION", "lua-cmsgpack 0.4.0")?;
    library.set("_COPYRIGHT", "Copyright (C) 2012, Salvatore Sanfilippo")?;
    library.set("_DESCRIPTION", "MessagePack C implementation for Lua")?;
    library.set("pack", lua.create_function(|lua, values: Variadic<Value>| pack(lua, &values))?)?;
    let unpack = |lua: &Lua, args: Variadic<Value>| {
        let text = text(lua, "unpack", &args)?;
        decode(lua, &text.as_bytes(), 0, 0)
    };
    library.set("unpack", lua.create_function(unpack)?)?;
    let unpack_one = |lua: &Lua, args: Variadic<Value>| {
        let text = text(lua, "unpack_one", &args)?;
        decode(lua, &text.as_bytes(), 1, number(lua, "unpack_one", &args, 2, Some(0))?)
    };
    library.set("unpack_one", lua.create_function(unpack_one)?)?;
    let unpack_limit = |lua: &Lua, args: Variadic<Value>| {
        let text = text(lua, "unpack_limit", &args)?;
        let limit = number(lua, "unpack_limit", &args, 2, None)?;
        decode(lua, &text.as_bytes(), limit, number(lua, "unpack_limit", &args, 3, Some(0))?)
    };
    library.set("unpack_limit", lua.create_function(unpack_limit)?)?;
    Ok(library)
}

fn pack(lua: &Lua, values: &[Value]) -> mlua::Result<LuaString> {
    if values.is_empty() {
        return Err(raise(lua, "bad argument #0 to 'pack' (MessagePack pack needs input.)"));
    }
    let mut out = Vec::new();
    for value in values {
        write(lua, value, 0, &mut out).map_err(|why| raise(lua, why))?;
    }
    lua.create_string(&out)
}

fn write(lua: &Lua, value: &Value, depth: usize, out: &mut Vec<u8>) -> Result<(), String> {
    step(lua, out.len())?;
    match value {
        Value::Table(table) if depth < WRITTEN_DEPTH_MAX => write_table(lua, table, depth + 1, out),
        Value::String(text) => {
            let text = text.as_bytes();
            done(encode::write_str_len(out, length(text.len())?))?;
            out.extend_from_slice(&text);
            Ok(())
        }
        Value::Boolean(is) => done(encode::write_bool(out, *is)),
        Value::Integer(number) => done(encode::write_sint(out, *number)),
        Value::Number(number) => match whole(*number) {
            Some(number) => done(encode::write_sint(out, number)),
            None if f64::from(*number as f32) == *number => done(encode::write_f32(out, *number as f32)),
            None => done(encode::write_f64(out, *number)),
        },
        _ => done(encode::write_nil(out)),
    }
}

fn done<T>(written: Result<T, impl std::fmt::Display>) -> Result<(), String> {
    written.map(drop).map_err(|error| error.to_string())
}

/// Returns a number that fits 64 bits and has no fraction.
fn whole(number: f64) -> Option<i64> {
    // 2^63 itself does not fit, and `as` would turn it into the number below.
    let fits = number >= i64::MIN as f64 && number < i64::MAX as f64 && number.fract() == 0.0;
    fits.then_some(number as i64)
}

fn length(length: usize) -> Result<u32, String> {
    u32::try_from(length).map_err(|_| "the value is too long for MessagePack".to_owned())
}

fn write_table(lua: &Lua, table: &Table, depth: usize, out: &mut Vec<u8>) -> Result<(), String> {
    let pairs = || table.pairs::<Value, Value>().flatten();
    let count = length(pairs().count())?;
    let index = |name: &Value| name.as_number().or(name.as_integer().map(|name| name as f64)).and_then(whole);
    // An array has the indices from 1 to the number of its elements.
    let is_array =
        pairs().all(|(name, _)| index(&name).is_some_and(|index| (1..=i64::from(count)).contains(&index)));
    if !is_array {
        done(encode::write_map_len(out, count))?;
        return pairs().try_for_each(|(name, value)| {
            write(lua, &name, depth, out)?;
            write(lua, &value, depth, out)
        });
    }
    done(encode::write_array_len(out, count))?;
    (1..=count).try_for_each(|index| {
        let value: Value = table.raw_get(index).map_err(|error| error.to_string())?;
        write(lua, &value, depth, out)
    })
}

/// Returns the values from `offset` on, at most `limit`, behind the offset of the next one, which is -1 at
/// the end. Without limit and offset: all values alone.
fn decode(lua: &Lua, data: &[u8], limit: i64, offset: i64) -> mlua::Result<MultiValue> {
    let length = data.len();
    let (Ok(most), Ok(from)) = (usize::try_from(limit), usize::try_from(offset)) else {
        let text = format!("Invalid request to unpack with offset of {offset} and limit of {length}.");
        return Err(raise(lua, text));
    };
    let Some(mut rest) = data.get(from..) else {
        return Err(raise(lua, format!("Start offset {offset} greater than input length {length}.")));
    };
    let all = most == 0 && from == 0;
    let mut values = Vec::new();
    while !rest.is_empty() && (all || values.len() < most) {
        if values.len() >= VALUES_MAX {
            return Err(raise(lua, "too many return values for unpack at once."));
        }
        values.push(stack::decode(lua, &mut rest, token).map_err(|why| raise(lua, why))?);
    }
    if !all {
        let next = if rest.is_empty() { -1.0 } else { (length - rest.len()) as f64 };
        values.insert(0, Value::Number(next));
    }
    Ok(MultiValue::from_vec(values))
}

fn chunk<const N: usize>(data: &mut &[u8]) -> Result<[u8; N], &'static str> {
    let (chunk, rest) = data.split_first_chunk::<N>().ok_or(MISSING)?;
    *data = rest;
    Ok(*chunk)
}

fn token<'a>(data: &mut &'a [u8], depth: usize) -> Result<Token<'a>, &'static str> {
    let [first] = chunk(data)?;
    let size_8 = |data: &mut &[u8]| chunk(data).map(|bytes| u32::from(u8::from_be_bytes(bytes)));
    let size_16 = |data: &mut &[u8]| chunk(data).map(|bytes| u32::from(u16::from_be_bytes(bytes)));
    let size_32 = |data: &mut &[u8]| chunk(data).map(u32::from_be_bytes);
    let nested = |token: Token<'a>| if depth < READ_DEPTH_MAX { Ok(token) } else { Err(BAD) };
    Ok(Token::Number(match Marker::from_u8(first) {
        Marker::FixPos(number) => number.into(),
        Marker::FixNeg(number) => number.into(),
        Marker::U8 => size_8(data)?.into(),
        Marker::U16 => size_16(data)?.into(),
        Marker::U32 => size_32(data)?.into(),
        Marker::U64 => u64::from_be_bytes(chunk(data)?) as f64,
        Marker::I8 => i8::from_be_bytes(chunk(data)?).into(),
        Marker::I16 => i16::from_be_bytes(chunk(data)?).into(),
        Marker::I32 => i32::from_be_bytes(chunk(data)?).into(),
        Marker::I64 => i64::from_be_bytes(chunk(data)?) as f64,
        Marker::F32 => f32::from_be_bytes(chunk(data)?).into(),
        Marker::F64 => f64::from_be_bytes(chunk(data)?),
        Marker::Null => return Ok(Token::Nil),
        Marker::True => return Ok(Token::Boolean(true)),
        Marker::False => return Ok(Token::Boolean(false)),
        Marker::FixStr(size) => return take_text(size.into(), data),
        Marker::Str8 => return take_text(size_8(data)?, data),
        Marker::Str16 => return take_text(size_16(data)?, data),
        Marker::Str32 => return take_text(size_32(data)?, data),
        Marker::FixArray(size) => return nested(Token::Array(size.into())),
        Marker::Array16 => return nested(Token::Array(size_16(data)?)),
        Marker::Array32 => return nested(Token::Array(size_32(data)?)),
        Marker::FixMap(size) => return nested(Token::Map(size.into())),
        Marker::Map16 => return nested(Token::Map(size_16(data)?)),
        Marker::Map32 => return nested(Token::Map(size_32(data)?)),
        _ => return Err(BAD),
    }))
}

fn take_text<'a>(size: u32, data: &mut &'a [u8]) -> Result<Token<'a>, &'static str> {
    data.split_off(..size as usize).map(Token::Text).ok_or(MISSING)
}
