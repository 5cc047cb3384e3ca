//! The table in which Lua interns its strings, with a hash that covers every byte of a string.
//!
//! Lua 5.1 hashes at most 32 bytes of a string. Strings that differ only in other bytes share one chain, here
//! and in every table of a script, and so cost quadratic time. Lua has no setting for that. This module
//! defines all three functions of Lua's object file for strings, so the linker takes them and leaves that
//! file out. A fourth function in that file would fail the build with duplicate symbols.
//!
//! Invariants: the structures have the layout of Lua 5.1.5, whose last release this is. No frame holds a
//! value with a destructor, because Lua leaves by `longjmp` when an allocation fails.
#![expect(unsafe_code, reason = "a part of Lua's core is replaced")]

use std::ffi::{c_int, c_void};
use std::{ptr, slice};

use xxhash_rust::xxh3::xxh3_64;

/// Length below which Lua's own hash covers every byte.
const SHORT_BYTES: usize = 32;
/// The two colours that Lua's collector gives, in alternate cycles, to objects that it has not reached.
const WHITES: u8 = 0b11;
/// Phase in which the collector walks the chains of strings.
const SWEEPS_STRINGS: u8 = 2;

/// The fields with which every object of Lua begins, and those of a string (`TString`). Its bytes and a zero
/// follow.
#[repr(C)]
struct Text {
    next: *mut Text,
    kind: u8,
    colour: u8,
    keyword: u8,
    hash: u32,
    len: usize,
    _aligned: [f64; 0],
}

/// The head of a block of memory that the host owns (`Udata`).
#[repr(C)]
struct Userdata {
    next: *mut c_void,
    kind: u8,
    colour: u8,
    metatable: *mut c_void,
    environment: *mut c_void,
    len: usize,
    _aligned: [f64; 0],
}

/// The first fields of a coroutine (`lua_State`).
#[repr(C)]
struct Thread {
    next: *mut c_void,
    _kind_colour_status: [u8; 3],
    _stack: [*mut c_void; 2],
    global: *mut Global,
}

/// A value of Lua (`TValue`).
#[repr(C)]
struct Tagged {
    _value: f64,
    _kind: c_int,
}

/// The first fields of the state that all coroutines share (`global_State`).
#[repr(C)]
struct Global {
    chains: *mut *mut Text,
    strings: u32,
    /// Number of chains: a power of two.
    chains_len: c_int,
    _allocator: [*mut c_void; 2],
    /// The white of new objects, among other bits.
    white: u8,
    phase: u8,
    _swept_chains: c_int,
    _lists: [*mut c_void; 6],
    _buffer: [usize; 3],
    _byte_counts: [usize; 4],
    _pace: [c_int; 2],
    _on_panic: *mut c_void,
    _registry: Tagged,
    main_thread: *mut Thread,
}

unsafe extern "C-unwind" {
    /// Allocates, resizes or frees a block within the limit of memory. Raises a Lua error if it cannot.
    #[link_name = "luaM_realloc_"]
    fn reallocate(thread: *mut Thread, block: *mut c_void, bytes: usize, new_bytes: usize) -> *mut c_void;
}

/// Returns the hash of a string. A short one has the hash that Lua and Redis 7 compute, because the order of
/// `pairs`, and so of the fields that `cjson` writes, depends on it.
fn hash(bytes: &[u8]) -> u32 {
    if bytes.len() >= SHORT_BYTES {
        return xxh3_64(bytes) as u32;
    }
    let mix = |hash: u32, byte: &u8| hash ^ (hash << 5).wrapping_add(hash >> 2).wrapping_add((*byte).into());
    bytes.iter().rev().fold(bytes.len() as u32, mix)
}

/// Returns the place of the first string of the chain for a hash.
///
/// # Safety
/// `chains` has `len` elements, a power of two.
unsafe fn chain(chains: *mut *mut Text, len: c_int, hash: u32) -> *mut *mut Text {
    // SAFETY: the mask keeps the index below `len`.
    unsafe { chains.add(hash as usize & (len as usize - 1)) }
}

/// Interns these bytes: returns the existing Lua string that has them, or creates it.
///
/// # Safety
/// Only Lua calls it: `thread` is alive, and `start` points to `len` bytes.
#[unsafe(export_name = "luaS_newlstr")]
unsafe extern "C-unwind" fn intern(thread: *mut Thread, start: *const u8, len: usize) -> *mut Text {
    // SAFETY: every string of a chain is allocated, with its bytes behind its head. An allocation runs no
    // collector, so it leaves `bytes` and the chains as they are.
    unsafe {
        let bytes = if len == 0 { &[] } else { slice::from_raw_parts(start, len) };
        let (global, hash) = ((*thread).global, hash(bytes));
        let (first, white) = (chain((*global).chains, (*global).chains_len, hash), (*global).white & WHITES);
        let mut text = *first;
        while !text.is_null() {
            if (*text).hash == hash && slice::from_raw_parts(text.add(1).cast::<u8>(), (*text).len) == bytes {
                // With the white of the former cycle the collector would free the string.
                if (*text).colour & (white ^ WHITES) != 0 {
                    (*text).colour ^= WHITES;
                }
                return text;
            }
            text = (*text).next;
        }
        let text: *mut Text = reallocate(thread, ptr::null_mut(), 0, size_of::<Text>() + len + 1).cast();
        let kind = mlua::ffi::LUA_TSTRING as u8;
        text.write(Text { next: *first, kind, colour: white, keyword: 0, hash, len, _aligned: [] });
        let copy = text.add(1).cast::<u8>();
        copy.copy_from_nonoverlapping(bytes.as_ptr(), len);
        copy.add(len).write(0);
        *first = text;
        (*global).strings += 1;
        if (*global).strings > (*global).chains_len as u32
            && let Some(doubled) = (*global).chains_len.checked_mul(2)
        {
            resize(thread, doubled);
        }
        text
    }
}

/// Divides the strings among `len` chains, unless the collector is walking them.
///
/// # Safety
/// `thread` is alive, and `len` is a power of two.
#[unsafe(export_name = "luaS_resize")]
unsafe extern "C-unwind" fn resize(thread: *mut Thread, len: c_int) {
    let bytes = |len: c_int| len as usize * size_of::<*mut Text>();
    // SAFETY: the only call that can fail comes before any change. A new state has no chains and length 0.
    unsafe {
        let global = (*thread).global;
        if (*global).phase == SWEEPS_STRINGS {
            return;
        }
        let chains: *mut *mut Text = reallocate(thread, ptr::null_mut(), 0, bytes(len)).cast();
        chains.write_bytes(0, len as usize);
        let (former, former_len) = ((*global).chains, (*global).chains_len);
        for index in 0..former_len as usize {
            let mut text = *former.add(index);
            while !text.is_null() {
                let rest_of_new_chain = chain(chains, len, (*text).hash).replace(text);
                text = ptr::replace(&raw mut (*text).next, rest_of_new_chain);
            }
        }
        ((*global).chains, (*global).chains_len) = (chains, len);
        reallocate(thread, former.cast(), bytes(former_len), 0);
    }
}

/// Creates a block of `len` bytes for the host.
///
/// # Safety
/// Only Lua calls it: `thread` is alive, and `environment` is a table.
#[unsafe(export_name = "luaS_newudata")]
unsafe extern "C-unwind" fn create_userdata(
    thread: *mut Thread,
    len: usize,
    environment: *mut c_void,
) -> *mut Userdata {
    // SAFETY: the block has room for its head; the allocator rejects a saturated size.
    unsafe {
        let bytes = len.saturating_add(size_of::<Userdata>());
        let block: *mut Userdata = reallocate(thread, ptr::null_mut(), 0, bytes).cast();
        let global = (*thread).global;
        // The collector looks for finalizers only in the objects behind the main thread.
        let next = ptr::replace(&raw mut (*(*global).main_thread).next, block.cast());
        let (kind, colour) = (mlua::ffi::LUA_TUSERDATA as u8, (*global).white & WHITES);
        let metatable = ptr::null_mut();
        block.write(Userdata { next, kind, colour, metatable, environment, len, _aligned: [] });
        block
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use mlua::Lua;

    use super::*;

    /// Returns the number of strings of a state, by its count and by its chains, and the longest chain.
    fn census(lua: &Lua) -> (usize, usize, usize) {
        // SAFETY: the state is alive, and nothing runs in it meanwhile.
        unsafe {
            let thread: *mut Thread = lua.current_thread().to_pointer().cast_mut().cast();
            let global = (*thread).global;
            assert_eq!((*global).main_thread, thread, "the layout is that of Lua");
            let length = |index| {
                let first = ptr::NonNull::new(*(*global).chains.add(index));
                std::iter::successors(first, |text| ptr::NonNull::new(text.as_ref().next)).count()
            };
            let lengths: Vec<usize> = (0..(*global).chains_len as usize).map(length).collect();
            ((*global).strings as usize, lengths.iter().sum(), lengths.into_iter().max().unwrap())
        }
    }

    #[test]
    fn strings_that_differ_in_any_few_bytes_have_short_chains() {
        for (len, at) in [(323, 1), (323, 100), (323, 316), (32, 0), (31, 9), (4000, 1500)] {
            let lua = Lua::new();
            let kept = lua.create_table().unwrap();
            for number in 0..2000 {
                let mut bytes = vec![b'x'; len];
                bytes[at..at + 4].copy_from_slice(format!("{number:04}").as_bytes());
                kept.push(lua.create_string(bytes).unwrap()).unwrap();
            }
            let (counted, chained, longest) = census(&lua);
            assert!(counted == chained && counted > 2000 && longest < 16, "{len}, {at}: {longest}");
        }
    }

    #[test]
    fn collector_frees_unused_strings_and_userdata_and_keeps_those_that_return() {
        let (lua, owned) = (Lua::new(), Arc::new(()));
        drop(lua.create_any_userdata(Arc::clone(&owned)).unwrap());
        // Each string is created again while the collector, at any step of its cycle, has not freed it yet.
        let script = "local kept = {} \
            for i = 1, 60000 do \
              local number = i % 997 \
              local text = ('x'):rep(number % 50) .. number \
              if i % 7 == 0 then kept[i % 100] = {text, number} end \
            end \
            for _, pair in pairs(kept) do assert(pair[1] == ('x'):rep(pair[2] % 50) .. pair[2]) end";
        lua.load(script).exec().unwrap();
        lua.gc_collect().unwrap();
        lua.gc_collect().unwrap();
        let (counted, chained, _) = census(&lua);
        assert!(counted == chained && counted < 997, "{counted}, {chained}");
        assert_eq!(Arc::strong_count(&owned), 1);
    }
}
