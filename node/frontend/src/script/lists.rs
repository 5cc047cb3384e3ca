//! `unpack`, `table.insert` and `table.remove`, in place of Lua's own.
//!
//! Lua's `unpack` overflows an integer and then writes beyond its stack (CVE-2025-46817). The other two move
//! up to 2^32 elements without a check of the time, and `insert` writes to tables that scripts share. These
//! functions use Lua's C interface: a call costs no more than Lua's, and errors have Lua's texts and places.
//!
//! Invariant: no frame holds a value with a destructor, because Lua raises errors by `longjmp`.
#![expect(unsafe_code, reason = "functions of Lua's C interface")]

use std::ffi::c_int;

use mlua::ffi::{self, lua_State};
use mlua::{Function, Lua, Table};

use super::run::{ended, raise_reply};

/// Elements that are moved between two checks of the time.
const CHECK_MOVES: usize = 256;
/// Place of the list among the arguments.
const LIST: c_int = 1;
/// Upvalue: a function that raises an error if the run has to end.
const CHECK_TIME: c_int = ffi::lua_upvalueindex(1);
/// Upvalue: a table whose keys are the tables that scripts must not change.
const PROTECTED: c_int = ffi::lua_upvalueindex(2);

/// Creates `unpack`, `insert` and `remove`. The keys of `protected` are the tables that must not change.
pub(super) fn functions(lua: &Lua, protected: Table) -> mlua::Result<(Function, Function, Function)> {
    let check = lua.create_function(|lua, ()| ended(lua).map_or(Ok(()), |why| Err(raise_reply(why))))?;
    let create = |function: ffi::lua_CFunction| {
        // SAFETY: the two arguments are on the stack, and become the upvalues that the functions expect.
        unsafe { lua.exec_raw((&check, &protected), |state| ffi::lua_pushcclosure(state, function, 2)) }
    };
    Ok((create(unpack)?, create(insert)?, create(remove)?))
}

/// Checks that the first argument is a table, and returns its length.
unsafe fn length(state: *mut lua_State) -> c_int {
    // SAFETY: the caller is a function that Lua called.
    unsafe {
        ffi::luaL_checktype(state, LIST, ffi::LUA_TTABLE);
        ffi::lua_objlen(state, LIST) as c_int
    }
}

/// Returns an argument that is an index, or `usual` if it is nil. As in Lua, only its lowest 32 bits count.
unsafe fn index(state: *mut lua_State, argument: c_int, usual: c_int) -> c_int {
    // SAFETY: the caller is a function that Lua called.
    unsafe { ffi::luaL_optinteger(state, argument, usual.into()) as c_int }
}

/// Copies elements of the list, each from the first index of a pair to the second.
unsafe fn shift(state: *mut lua_State, moves: impl Iterator<Item = (c_int, c_int)>) {
    for (count, (from, to)) in moves.enumerate() {
        // SAFETY: the caller has checked the list, and Lua gives each function 20 free places on the stack.
        unsafe {
            if (count + 1).is_multiple_of(CHECK_MOVES) {
                ffi::lua_pushvalue(state, CHECK_TIME);
                ffi::lua_call(state, 0, 0);
            }
            ffi::lua_rawgeti_(state, LIST, from);
            ffi::lua_rawseti_(state, LIST, to);
        }
    }
}

/// `unpack(list [, first [, last]])`
unsafe extern "C-unwind" fn unpack(state: *mut lua_State) -> c_int {
    // SAFETY: Lua calls it, and the stack has room for every element before the first is pushed.
    unsafe {
        let len = length(state);
        let (first, last) = (index(state, 2, 1), index(state, 3, len));
        let count = c_int::try_from((i64::from(last) - i64::from(first) + 1).max(0)).unwrap_or(c_int::MAX);
        if ffi::lua_checkstack(state, count) == 0 {
            return ffi::luaL_error(state, c"too many results to unpack".as_ptr());
        }
        for at in first..=last {
            ffi::lua_rawgeti_(state, LIST, at);
        }
        count
    }
}

/// `table.insert(list, [place,] value)`
unsafe extern "C-unwind" fn insert(state: *mut lua_State) -> c_int {
    // SAFETY: Lua calls it; it needs one free place on the stack.
    unsafe {
        let end = length(state).saturating_add(1);
        let place = match ffi::lua_gettop(state) {
            2 => end,
            3 => ffi::luaL_checkinteger(state, 2) as c_int,
            _ => return ffi::luaL_error(state, c"wrong number of arguments to 'insert'".as_ptr()),
        };
        // A protected table is an empty view, so only an empty list needs the search.
        if end == 1 {
            ffi::lua_pushvalue(state, LIST);
            if ffi::lua_rawget(state, PROTECTED) != ffi::LUA_TNIL {
                return ffi::luaL_error(state, c"Attempt to modify a readonly table".as_ptr());
            }
            ffi::lua_pop(state, 1);
        }
        shift(state, (place..end).rev().map(|at| (at, at + 1)));
        ffi::lua_rawseti_(state, LIST, place);
        0
    }
}

/// `table.remove(list [, place])`
unsafe extern "C-unwind" fn remove(state: *mut lua_State) -> c_int {
    // SAFETY: Lua calls it; it needs two free places on the stack.
    unsafe {
        let last = length(state);
        let place = index(state, 2, last);
        if !(1..=last).contains(&place) {
            return 0;
        }
        ffi::lua_rawgeti_(state, LIST, place);
        shift(state, (place..last).map(|at| (at + 1, at)));
        ffi::lua_pushnil(state);
        ffi::lua_rawseti_(state, LIST, last);
        1
    }
}
