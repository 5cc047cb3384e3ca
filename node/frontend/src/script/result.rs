//! Converts the value that a script has returned to its reply, by Redis's rules.
//!
//! Invariant: Lua raises its errors by `longjmp`, so nothing that may allocate in Lua runs while a reply is
//! being built. The names of fields and the room on the stack exist beforehand.
#![expect(unsafe_code, reason = "functions of Lua's C interface")]

use std::ffi::{CStr, c_int};

use bytes::Bytes;
use caskade_commands::double;
use mlua::ffi::{self, lua_State};
use mlua::{Lua, Value};

use super::run::{NOT_ENOUGH, Run, step};
use super::{Reply, Void};

/// Depth of nested tables that a reply may have, as in Redis.
// docs/limits.md#lua: Nested tables in a script's reply | error
const DEPTH_MAX: c_int = 1000;
/// The depth for which the stack gets room at first.
const USUAL_DEPTH: c_int = 8;
/// Places on the stack for one level: the table of a field, a name and a value, and one to look into that.
const PLACES: c_int = 4;
const DEEPER: &str = "the stack needs more room";

/// The fields that name a type, in the order of [`NAMES`].
#[derive(Clone, Copy)]
enum Field {
    Error,
    Status,
    Double,
    BigNumber,
    Verbatim,
    Format,
    Text,
    Map,
    Set,
}

const NAMES: [&CStr; 9] =
    [c"err", c"ok", c"double", c"big_number", c"verbatim_string", c"format", c"string", c"map", c"set"];

/// Converts a value. In RESP2 `true` is 1 and `false` is null.
///
/// # Errors
/// The reply needs more memory or time than the run has.
pub(super) fn from_lua(lua: &Lua, value: &Value) -> Result<Reply, Void> {
    let resp3 = lua.app_data_ref::<Run>().is_some_and(|run| run.resp3);
    let convert = |depth_max: c_int| {
        let mut converted = Err(NOT_ENOUGH);
        // SAFETY: the closure is protected, and holds only references while Lua may raise an error.
        let protected = unsafe {
            lua.exec_raw::<()>(value, |state| {
                if ffi::lua_checkstack(state, NAMES.len() as c_int + PLACES * (depth_max + 2)) != 0 {
                    let first_name = ffi::lua_gettop(state) + 1;
                    NAMES.iter().for_each(|name| ffi::lua_pushstring_(state, name.as_ptr()));
                    ffi::lua_pushvalue(state, first_name - 1);
                    converted = Conversion { lua, state, resp3, first_name, depth_max, bytes: 0 }.take(0);
                }
                ffi::lua_settop(state, 0);
            })
        };
        protected.map_or(Err(NOT_ENOUGH), |()| converted)
    };
    convert(USUAL_DEPTH)
        .or_else(|why| if why == DEEPER { convert(DEPTH_MAX) } else { Err(why) })
        .map_err(|why| Void(format!("ERR Error running script: {why} for its reply; nothing was changed")))
}

type Converted<T> = Result<T, &'static str>;

/// The conversion of one result. Its stack has the names, and room for `depth_max` levels.
struct Conversion<'a> {
    lua: &'a Lua,
    state: *mut lua_State,
    resp3: bool,
    first_name: c_int,
    depth_max: c_int,
    /// Memory of the reply so far.
    bytes: usize,
}

impl Conversion<'_> {
    /// Pops a value, and converts it.
    fn take(&mut self, depth: c_int) -> Converted<Reply> {
        self.bytes += size_of::<Reply>();
        step(self.lua, self.bytes)?;
        // SAFETY: the value is on the stack, and is read as its own type.
        unsafe {
            let at = ffi::lua_gettop(self.state);
            let reply = match ffi::lua_type(self.state, at) {
                ffi::LUA_TSTRING => Reply::Bulk(self.copy()),
                ffi::LUA_TNUMBER => Reply::Integer(as_in_c(ffi::lua_tonumber(self.state, at))),
                ffi::LUA_TBOOLEAN if self.resp3 => Reply::Boolean(ffi::lua_toboolean(self.state, at) != 0),
                ffi::LUA_TBOOLEAN if ffi::lua_toboolean(self.state, at) != 0 => Reply::Integer(1),
                ffi::LUA_TTABLE if depth >= DEPTH_MAX => Reply::error("ERR reached lua stack limit"),
                ffi::LUA_TTABLE if depth >= self.depth_max => return Err(DEEPER),
                ffi::LUA_TTABLE => self.named(at).map_or_else(|| self.collection(at, depth + 1), Ok)?,
                _ => Reply::Null,
            };
            ffi::lua_settop(self.state, at - 1);
            Ok(reply)
        }
    }

    /// Copies the string at the top of the stack.
    fn copy(&mut self) -> Bytes {
        let mut len = 0;
        // SAFETY: its callers have checked the type, so nothing is converted.
        let copy = unsafe {
            let text = ffi::lua_tolstring(self.state, -1, &raw mut len);
            Bytes::copy_from_slice(std::slice::from_raw_parts(text.cast(), len))
        };
        self.bytes += len;
        copy
    }

    /// Pushes a field of a table, if it has this type. Returns its place.
    fn field(&mut self, table: c_int, field: Field, kind: c_int) -> Option<c_int> {
        // SAFETY: the table and the name are on the stack, which has room. No metamethod runs.
        unsafe {
            ffi::lua_pushvalue(self.state, self.first_name + field as c_int);
            if ffi::lua_rawget(self.state, table) == kind {
                return Some(ffi::lua_gettop(self.state));
            }
            ffi::lua_pop(self.state, 1);
        }
        None
    }

    fn text(&mut self, table: c_int, field: Field) -> Option<Bytes> {
        self.field(table, field, ffi::LUA_TSTRING).map(|_| self.copy())
    }

    /// Converts a table with one of the fields that name a type without elements.
    fn named(&mut self, table: c_int) -> Option<Reply> {
        if let Some(error) = self.text(table, Field::Error) {
            return Some(Reply::Error(error));
        }
        if let Some(status) = self.text(table, Field::Status) {
            return Some(Reply::Status(status));
        }
        if let Some(at) = self.field(table, Field::Double, ffi::LUA_TNUMBER) {
            // SAFETY: that place has a number.
            let number: f64 = unsafe { ffi::lua_tonumber(self.state, at) };
            return Some(Reply::Decimal(if number.is_nan() { "nan".into() } else { double::print(number) }));
        }
        if let Some(digits) = self.text(table, Field::BigNumber) {
            return Some(Reply::BigNumber(digits));
        }
        let verbatim = self.field(table, Field::Verbatim, ffi::LUA_TTABLE)?;
        Some(Reply::Verbatim([self.text(verbatim, Field::Format)?, self.text(verbatim, Field::Text)?].into()))
    }

    /// Converts a map, a set, or the elements of an array up to the first that is missing.
    fn collection(&mut self, table: c_int, depth: c_int) -> Converted<Reply> {
        // SAFETY: this drops only what an unfit field has left on the stack.
        unsafe { ffi::lua_settop(self.state, table) };
        if let Some(map) = self.field(table, Field::Map, ffi::LUA_TTABLE) {
            return self.pairs(map, depth).map(Reply::Map);
        }
        if let Some(set) = self.field(table, Field::Set, ffi::LUA_TTABLE) {
            return Ok(Reply::Set(self.pairs(set, depth)?.into_iter().map(|(name, _)| name).collect()));
        }
        let mut elements = Vec::new();
        // SAFETY: the table is on the stack, which has room. No metamethod runs.
        while unsafe { ffi::lua_rawgeti(self.state, table, elements.len() as ffi::lua_Integer + 1) }
            != ffi::LUA_TNIL
        {
            elements.push(self.take(depth)?);
        }
        Ok(Reply::Array(elements))
    }

    fn pairs(&mut self, table: c_int, depth: c_int) -> Converted<Vec<(Reply, Reply)>> {
        let mut pairs = Vec::new();
        // SAFETY: the table does not change, and each name stays as it is for the next step.
        unsafe {
            ffi::lua_pushnil(self.state);
            while ffi::lua_next(self.state, table) != 0 {
                let value = self.take(depth)?;
                ffi::lua_pushvalue(self.state, -1);
                pairs.push((self.take(depth)?, value));
            }
        }
        Ok(pairs)
    }
}

/// Redis converts by a C cast. For a number out of range, x86-64 processors return the least integer.
fn as_in_c(number: f64) -> i64 {
    match number as i64 {
        i64::MAX => i64::MIN,
        0 if number.is_nan() => i64::MIN,
        whole => whole,
    }
}
