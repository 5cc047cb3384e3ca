//! Passes values on Lua's stack: the arguments and replies of commands, and decoded MessagePack.
//!
//! Under a memory limit, mlua protects each new string and element by a call of its own. These functions need
//! at most one such call. Invariant: no frame holds a value with a destructor while Lua may raise an error,
//! because it does so by `longjmp`. So a reply belongs to its [`Run`] while it is pushed.
#![expect(unsafe_code, reason = "functions of Lua's C interface")]

use std::ffi::{CStr, c_int};
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};

use bytes::Bytes;
use mlua::ffi::{self, lua_State};
use mlua::{Function, Lua, Table, Value};
use smallvec::SmallVec;

use super::Reply;
use super::run::{Run, Watch, raise_reply, step};
use super::values::Argument;

/// Upvalue: a function that raises the reply of the run.
const RAISE: c_int = ffi::lua_upvalueindex(1);
/// Free places on the stack that one level of a value needs.
const PLACES: c_int = 4;
/// Strings that are created between two checks of the time.
const CHECK_STRINGS: usize = 256;
const OUTSIDE: &str = "ERR redis.call can only be used while a script runs";

/// A function of the table `redis` that takes a command.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Asking {
    /// `call`: an error ends the script.
    Call,
    /// `pcall`: an error is a table with the field `err`.
    ProtectedCall,
    /// `acl_check_cmd`: whether the user may run the command.
    Permission,
}

/// A value of an encoding, or the beginning of one with so many elements.
#[derive(Clone, Copy)]
pub(super) enum Token<'a> {
    Nil,
    Boolean(bool),
    Number(f64),
    Text(&'a [u8]),
    Array(u32),
    Map(u32),
}

/// Takes the next token, at this depth, from some bytes.
pub(super) type Tokenizer = for<'a> fn(&mut &'a [u8], usize) -> Result<Token<'a>, &'static str>;

/// Creates a function that takes a command.
pub(super) fn function(lua: &Lua, asking: Asking) -> mlua::Result<Function> {
    unsafe extern "C-unwind" fn entry<const KIND: usize>(state: *mut lua_State) -> c_int {
        // SAFETY: Lua calls it, with its upvalue.
        unsafe { ask(state, [Asking::Call, Asking::ProtectedCall, Asking::Permission][KIND]) }
    }
    let raise = lua.create_function(|lua, ()| -> mlua::Result<()> {
        let reply = lua.app_data_mut::<Run>().and_then(|mut run| run.reply.take());
        match reply {
            Some(Ok(Reply::Error(text))) => Err(raise_reply(String::from_utf8_lossy(&text))),
            Some(Err(panic)) => resume_unwind(panic),
            _ => Err(raise_reply(OUTSIDE)),
        }
    })?;
    let entries: [ffi::lua_CFunction; 3] = [entry::<0>, entry::<1>, entry::<2>];
    // SAFETY: the argument is on the stack, and becomes the upvalue.
    unsafe { lua.exec_raw(raise, |state| ffi::lua_pushcclosure(state, entries[asking as usize], 1)) }
}

unsafe fn ask(state: *mut lua_State, asking: Asking) -> c_int {
    // SAFETY: the state belongs to a `Lua` that outlives this call. The reply stays in its place while it is
    // pushed: only this function replaces it, and scripts can give no value a finalizer that would call it.
    unsafe {
        let lua = Lua::get_or_init_from_ptr(state);
        let Some((reply, resp3)) = answer(lua, state, asking) else {
            ffi::lua_pushvalue(state, RAISE);
            ffi::lua_call(state, 0, 0);
            return 0;
        };
        ffi::lua_settop(state, 0);
        push_reply(state, &*reply, resp3);
        1
    }
}

/// Gives the run the reply to the command on the stack. Returns it, and whether the script wants RESP3,
/// unless it has to be raised. Lua raises no error meanwhile.
unsafe fn answer(lua: &Lua, state: *mut lua_State, asking: Asking) -> Option<(*const Reply, bool)> {
    let mut run = lua.app_data_mut::<Run>()?;
    let resp3 = run.resp3;
    run.reply = None;
    let reply = catch_unwind(AssertUnwindSafe(|| {
        let Some(commands) = &mut run.commands else { return Reply::error(OUTSIDE) };
        // SAFETY: the arguments stay on the stack until this function has returned.
        let args: Option<SmallVec<_, 12>> =
            unsafe { (1..=ffi::lua_gettop(state)).map(|at| argument(state, at)).collect() };
        let reply = match args.as_deref() {
            None => Reply::error("ERR Lua redis lib command arguments must be strings or integers"),
            Some([]) => Reply::error("ERR Please specify at least one argument for this redis lib call"),
            Some(args) if asking == Asking::Permission => commands.permits(args),
            Some(args) => commands.run(args, resp3),
        };
        let size = commands.size();
        run.allow_for(lua, size);
        reply
    }));
    let reply = run.reply.insert(reply).as_ref().ok()?;
    (asking == Asking::ProtectedCall || !matches!(reply, Reply::Error(_)))
        .then_some((std::ptr::from_ref(reply), resp3))
}

/// Returns a string or a number of the stack, which must outlive the result.
unsafe fn argument<'a>(state: *mut lua_State, at: c_int) -> Option<Argument<'a>> {
    // SAFETY: the place exists, and no value is converted, so nothing is allocated.
    unsafe {
        match ffi::lua_type(state, at) {
            ffi::LUA_TNUMBER => Some(Argument::of_number(ffi::lua_tonumber(state, at))),
            ffi::LUA_TSTRING => {
                let mut len = 0;
                let text = ffi::lua_tolstring(state, at, &raw mut len);
                Some(Argument::Text(std::slice::from_raw_parts(text.cast(), len)))
            }
            _ => None,
        }
    }
}

unsafe fn push_text(state: *mut lua_State, text: &[u8]) {
    // SAFETY: the caller has a free place, and Lua copies the bytes.
    unsafe {
        ffi::lua_pushlstring_(
            state,
            if text.is_empty() { c"".as_ptr() } else { text.as_ptr().cast() },
            text.len(),
        )
    }
}

/// Pushes a table with room for so many elements, and makes room on the stack for one of them.
unsafe fn push_table(state: *mut lua_State, elements: usize) {
    // SAFETY: the caller may raise errors.
    unsafe {
        if ffi::lua_checkstack(state, PLACES) == 0 {
            ffi::luaL_error(state, c"reached lua stack limit".as_ptr());
        }
        ffi::lua_createtable(state, c_int::try_from(elements).unwrap_or(0), 0);
    }
}

/// Returns the field of the table in which a script gets a reply of this type.
fn field_of(reply: &Reply, resp3: bool) -> Option<&'static CStr> {
    Some(match reply {
        Reply::Status(_) => c"ok",
        Reply::Error(_) => c"err",
        _ if !resp3 => return None,
        Reply::Decimal(_) => c"double",
        Reply::BigNumber(_) => c"big_number",
        Reply::Verbatim(_) => c"verbatim_string",
        Reply::Map(_) | Reply::Keyed(_) => c"map",
        Reply::Set(_) => c"set",
        _ => return None,
    })
}

/// Pushes the reply to a command, in the types of the script's protocol. In RESP2 null is `false`.
unsafe fn push_reply(state: *mut lua_State, reply: &Reply, resp3: bool) {
    // SAFETY: the caller has a free place, and may raise errors. Each table makes room for its elements.
    unsafe {
        let field = field_of(reply, resp3);
        if field.is_some() {
            push_table(state, 0);
        }
        match reply {
            Reply::Status(text) | Reply::Error(text) | Reply::Bulk(text) | Reply::BigNumber(text) => {
                push_text(state, text)
            }
            Reply::Integer(number) => ffi::lua_pushnumber(state, *number as f64),
            Reply::Decimal(digits) if resp3 => ffi::lua_pushnumber(state, digits.parse().unwrap_or(f64::NAN)),
            Reply::Decimal(digits) => push_text(state, digits.as_bytes()),
            Reply::Null | Reply::NullArray if resp3 => ffi::lua_pushnil(state),
            Reply::Null | Reply::NullArray => ffi::lua_pushboolean(state, 0),
            Reply::Boolean(is) => ffi::lua_pushboolean(state, (*is).into()),
            Reply::Verbatim(texts) => {
                push_table(state, 0);
                for (text, name) in texts.iter().zip([c"format", c"string"]) {
                    push_text(state, text);
                    ffi::lua_setfield(state, -2, name.as_ptr());
                }
            }
            Reply::Map(pairs) | Reply::Keyed(pairs) if resp3 => {
                push_table(state, 0);
                for (name, value) in pairs {
                    push_reply(state, name, resp3);
                    push_reply(state, value, resp3);
                    ffi::lua_rawset(state, -3);
                }
            }
            Reply::Set(replies) if resp3 => {
                push_table(state, 0);
                for reply in replies {
                    push_reply(state, reply, resp3);
                    ffi::lua_pushboolean(state, 1);
                    ffi::lua_rawset(state, -3);
                }
            }
            Reply::Array(replies) | Reply::Set(replies) => {
                push_array(state, replies.len(), |at| push_reply(state, &replies[at], resp3));
            }
            Reply::Map(pairs) | Reply::Pairs(pairs) | Reply::Keyed(pairs) => {
                let flat = |at: usize| push_reply(state, [&pairs[at / 2].0, &pairs[at / 2].1][at % 2], resp3);
                if resp3 || matches!(reply, Reply::Keyed(_)) {
                    push_array(state, pairs.len(), |pair| push_array(state, 2, |at| flat(2 * pair + at)));
                } else {
                    push_array(state, 2 * pairs.len(), flat);
                }
            }
        }
        if let Some(field) = field {
            ffi::lua_setfield(state, -2, field.as_ptr());
        }
    }
}

/// Pushes an array. `push` pushes the element with an index from 0; being `Copy`, it has no destructor.
unsafe fn push_array(state: *mut lua_State, count: usize, push: impl Fn(usize) + Copy) {
    // SAFETY: as in `push_reply`.
    unsafe {
        push_table(state, count);
        for (at, index) in (0..count).zip(1..=c_int::MAX) {
            push(at);
            ffi::lua_rawseti_(state, -2, index);
        }
    }
}

/// Creates two arrays of strings. They are incomplete if `watch` has ended the run: a client can choose
/// strings with one hash.
pub(super) fn lists(lua: &Lua, lists: &[&[Bytes]; 2], watch: &Watch) -> mlua::Result<(Table, Table)> {
    // SAFETY: the closure is protected, and holds only references.
    unsafe {
        lua.exec_raw((), |state| {
            for texts in lists {
                push_table(state, texts.len());
                for (text, index) in texts.iter().zip(1..=c_int::MAX) {
                    if (index as usize).is_multiple_of(CHECK_STRINGS) && watch.check().is_some() {
                        break;
                    }
                    push_text(state, text);
                    ffi::lua_rawseti_(state, -2, index);
                }
            }
        })
    }
}

/// Takes one value from some bytes.
///
/// # Errors
/// They have no such value, or the run lacks memory or time.
pub(super) fn decode(lua: &Lua, data: &mut &[u8], tokenizer: Tokenizer) -> Result<Value, String> {
    let mut decoded = Ok(());
    // SAFETY: the closure is protected, and holds only references.
    let value = unsafe { lua.exec_raw((), |state| decoded = push_decoded(lua, state, data, tokenizer, 0)) };
    decoded?;
    value.map_err(|error| error.to_string())
}

unsafe fn push_decoded(
    lua: &Lua,
    state: *mut lua_State,
    data: &mut &[u8],
    tokenizer: Tokenizer,
    depth: usize,
) -> Result<(), &'static str> {
    step(lua, 0)?;
    // SAFETY: the caller has a free place, and may raise errors. Each table makes room for its elements.
    unsafe {
        match tokenizer(data, depth)? {
            Token::Nil => ffi::lua_pushnil(state),
            Token::Boolean(is) => ffi::lua_pushboolean(state, is.into()),
            Token::Number(number) => ffi::lua_pushnumber(state, number),
            Token::Text(text) => push_text(state, text),
            // The tables grow as those of Redis do, because their sizes decide the length of one with holes.
            Token::Array(count) => {
                push_table(state, 0);
                for index in 1..=c_int::try_from(count).unwrap_or(c_int::MAX) {
                    push_decoded(lua, state, data, tokenizer, depth + 1)?;
                    ffi::lua_rawseti_(state, -2, index);
                }
            }
            Token::Map(count) => {
                push_table(state, 0);
                for _ in 0..count {
                    push_decoded(lua, state, data, tokenizer, depth + 1)?;
                    push_decoded(lua, state, data, tokenizer, depth + 1)?;
                    ffi::lua_rawset(state, -3);
                }
            }
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::time::{Duration, Instant};

    use super::*;
    use crate::script::{Commands, message_pack};

    /// Replies with every type. The count of the references to its text shows a reply that was not dropped.
    struct AllTypes(Bytes);

    impl Commands for AllTypes {
        fn run(&mut self, args: &[Argument<'_>], _: bool) -> Reply {
            let text = |from: usize| self.0.slice(from..);
            if args[0].bytes() == b"fail" {
                return Reply::Error(text(0));
            }
            let map = Reply::Map(vec![(Reply::Bulk(text(1)), Reply::Set(vec![Reply::Bulk(text(2))]))]);
            let deep = (0..60).fold(map, |inner, _| Reply::Array(vec![inner]));
            Reply::Array(vec![
                deep,
                Reply::Status(text(3)),
                Reply::Verbatim([text(4), text(5)].into()),
                Reply::Keyed(vec![(Reply::Bulk(text(6)), Reply::Decimal("0.5".into()))]),
                Reply::Null,
                Reply::Bulk(Bytes::copy_from_slice(args[1].bytes())),
            ])
        }
    }

    /// Returns the reply of a script that uses all functions, with so many free bytes.
    fn run_within(room: usize, resp3: bool) -> mlua::Result<String> {
        let lua = Lua::new_with(mlua::StdLib::NONE, mlua::LuaOptions::new())?;
        let script = "local call, try, pack, keys, args = ... \
            return call(keys[1], 7)[6] .. try('fail').err .. pack.unpack(args[1])[1].a \
            .. tostring((pcall(call, 'fail')))";
        let script = lua.load(script).into_function()?;
        let call = function(&lua, Asking::Call)?;
        let protected = function(&lua, Asking::ProtectedCall)?;
        let pack = message_pack::library(&lua)?;
        let text = Bytes::from("ERR some text".to_owned());
        let watch = Arc::new(Watch::new(Instant::now() + Duration::from_secs(3600)));
        lua.set_app_data(Run::new(Some(Box::new(AllTypes(text.clone()))), &watch, usize::MAX));
        lua.app_data_mut::<Run>().unwrap().resp3 = resp3;
        let run = || {
            let (keys, args) = lists(
                &lua,
                &[&["get".into()], &[Bytes::from_static(b"\x92\x81\xa1a\xa2bc\x91\xc3")]],
                &watch,
            )?;
            script.call::<String>((&call, &protected, &pack, keys, args))
        };
        lua.gc_stop();
        lua.set_memory_limit(lua.used_memory() + room)?;
        let reply = run();
        lua.set_memory_limit(0)?;
        assert_eq!(run().unwrap(), "7ERR some textbcfalse", "after a run with {room} bytes");
        // This panics if a guard was skipped.
        drop(lua.remove_app_data::<Run>());
        assert!(text.is_unique(), "a reply has leaked with {room} bytes");
        reply
    }

    /// Nothing is collected, and no allocation is smaller than a step. So each is the first to fail in turn.
    #[test]
    fn each_failed_allocation_is_an_error_and_skips_no_destructor() {
        let errors = [false, true].map(|resp3| {
            Vec::from_iter((0..1 << 20).step_by(8).map_while(|room| run_within(room, resp3).err()))
        });
        assert!(errors.iter().all(|errors| (500..1 << 17).contains(&errors.len())));
        let errors = errors.concat();
        assert!(
            errors
                .iter()
                .all(|error| error.to_string().contains("memory") || error.to_string().contains("stack")),
            "{errors:?}"
        );
    }
}
