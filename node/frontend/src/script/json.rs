//! The library `cjson` of scripts: JSON as lua-cjson reads and writes it.

use mlua::{Lua, LuaString, Table, Value, Variadic};
use serde_json::Value as Json;

use super::number::general;
use super::run::{raise, step};
use super::values::sequence;

/// Depth of nested tables, as in lua-cjson.
const DEPTH_MAX: usize = 1000;
/// An array may lack elements if its last index is at most this, or at most [`SPARSE_RATIO`] times the number
/// of its elements.
const SPARSE_SAFE: i64 = 10;
const SPARSE_RATIO: i64 = 2;
/// Significant digits of numbers.
const DIGITS: usize = 14;

/// Creates the library.
pub(super) fn library(lua: &Lua) -> mlua::Result<Table> {
    let library = lua.create_table()?;
    library.set("null", Value::NULL)?;
    let encode = |lua: &Lua, values: Variadic<Value>| {
        let [value] = &values[..] else {
            return Err(raise(lua, "bad argument #1 to 'encode' (expected 1 argument)"));
        };
        let mut out = Vec::new();
        write(lua, value, 1, &mut out).map_err(|why| raise(lua, why))?;
        lua.create_string(&out)
    };
    library.set("encode", lua.create_function(encode)?)?;
    let decode = |lua: &Lua, text: LuaString| {
        // The parsed document is outside of Lua's memory, and larger than its text.
        let values = text.as_bytes().iter().filter(|byte| b",[{".contains(byte)).count();
        step(lua, values * size_of::<Json>()).map_err(|why| raise(lua, why))?;
        let parsed: Json = serde_json::from_slice(&text.as_bytes())
            .map_err(|error| raise(lua, format!("cannot decode JSON: {error}")))?;
        read(lua, &parsed)
    };
    library.set("decode", lua.create_function(decode)?)?;
    Ok(library)
}

fn read(lua: &Lua, json: &Json) -> mlua::Result<Value> {
    step(lua, 0).map_err(|why| raise(lua, why))?;
    Ok(match json {
        Json::Null => Value::NULL,
        Json::Bool(is) => Value::Boolean(*is),
        Json::Number(number) => Value::Number(number.as_f64().unwrap_or(f64::NAN)),
        Json::String(text) => Value::String(lua.create_string(text)?),
        Json::Array(elements) => {
            Value::Table(sequence(lua, elements.iter().map(|element| read(lua, element)))?)
        }
        Json::Object(fields) => {
            let table = lua.create_table()?;
            for (name, value) in fields {
                table.raw_set(name.as_str(), read(lua, value)?)?;
            }
            Value::Table(table)
        }
    })
}

fn write(lua: &Lua, value: &Value, depth: usize, out: &mut Vec<u8>) -> Result<(), String> {
    step(lua, out.len())?;
    match value {
        Value::Nil => out.extend_from_slice(b"null"),
        value if value.is_null() => out.extend_from_slice(b"null"),
        Value::Boolean(is) => out.extend_from_slice(if *is { b"true" } else { b"false" }),
        Value::Integer(number) => out.extend_from_slice(general(*number as f64, DIGITS).as_bytes()),
        Value::Number(number) if number.is_finite() => {
            out.extend_from_slice(general(*number, DIGITS).as_bytes());
        }
        Value::Number(_) => return Err("Cannot serialise number: must not be NaN or Inf".to_owned()),
        Value::String(text) => write_text(&text.as_bytes(), out),
        Value::Table(_) if depth > DEPTH_MAX => {
            return Err(format!("Cannot serialise, excessive nesting ({depth})"));
        }
        Value::Table(table) => match array_length(table)? {
            Some(length) => write_array(lua, table, length, depth, out)?,
            None => write_object(lua, table, depth, out)?,
        },
        other => return Err(format!("Cannot serialise {}: type not supported", other.type_name())),
    }
    Ok(())
}

/// Returns the last index of a table that is an array: all its names are positive whole numbers. `None` for
/// an empty table, which lua-cjson writes as an object.
fn array_length(table: &Table) -> Result<Option<i64>, String> {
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
    if last > SPARSE_SAFE && last > count * SPARSE_RATIO {
        return Err("Cannot serialise table: excessively sparse array".to_owned());
    }
    Ok((last > 0).then_some(last))
}

fn write_array(lua: &Lua, table: &Table, length: i64, depth: usize, out: &mut Vec<u8>) -> Result<(), String> {
    out.push(b'[');
    for index in 1..=length {
        if index > 1 {
            out.push(b',');
        }
        let value = table.raw_get(index).map_err(|error| error.to_string())?;
        write(lua, &value, depth + 1, out)?;
    }
    out.push(b']');
    Ok(())
}

fn write_object(lua: &Lua, table: &Table, depth: usize, out: &mut Vec<u8>) -> Result<(), String> {
    out.push(b'{');
    let begin = out.len();
    for (name, value) in table.pairs::<Value, Value>().flatten() {
        if out.len() > begin {
            out.push(b',');
        }
        match &name {
            Value::String(text) => write_text(&text.as_bytes(), out),
            Value::Integer(number) => write_text(general(*number as f64, DIGITS).as_bytes(), out),
            Value::Number(number) => write_text(general(*number, DIGITS).as_bytes(), out),
            _ => return Err("Cannot serialise table: table key must be a number or string".to_owned()),
        }
        out.push(b':');
        write(lua, &value, depth + 1, out)?;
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
