//! Arguments of functions that scripts call, checked with the errors of Lua's own functions.

use mlua::{Lua, LuaString, Value};

use super::run::raise;

fn wrong(lua: &Lua, function: &str, index: usize, expected: &str, found: Option<&Value>) -> mlua::Error {
    let found = found.map_or("no value", Value::type_name);
    raise(lua, format!("bad argument #{index} to '{function}' ({expected} expected, got {found})"))
}

/// Returns the first argument, which must be a string or a number.
pub(super) fn text(lua: &Lua, function: &str, args: &[Value]) -> mlua::Result<LuaString> {
    let text = args.first().and_then(|value| lua.coerce_string(value.clone()).ok().flatten());
    text.ok_or_else(|| wrong(lua, function, 1, "string", args.first()))
}

/// Returns an argument that must be a whole number; `usual` if it is missing. `index` counts from 1.
pub(super) fn number(
    lua: &Lua,
    function: &str,
    args: &[Value],
    index: usize,
    usual: Option<i64>,
) -> mlua::Result<i64> {
    let value = args.get(index - 1);
    if let (None, Some(usual)) = (value, usual) {
        return Ok(usual);
    }
    let number = value.and_then(|value| lua.coerce_number(value.clone()).ok().flatten());
    number.map(|number| number as i64).ok_or_else(|| wrong(lua, function, index, "number", value))
}
