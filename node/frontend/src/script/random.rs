//! `math.random` and `math.randomseed`, with the generator of Redis: POSIX's `lrand48`.
//!
//! Invariant: all runs of one call draw the same numbers. Otherwise a script that names a key by them would
//! find another key in each run, and never end.

use mlua::{Lua, Table, Value, Variadic};

use super::arguments::number;
use super::run::{Run, raise};

const MULTIPLIER: u64 = 0x5_DEEC_E66D;
const INCREMENT: u64 = 0xB;
/// Low bits of the state after a seed.
const SEEDED: u64 = 0x330E;
const STATE_BITS: u64 = (1 << 48) - 1;
const MODULUS: u64 = (1 << 31) - 1;

/// Replaces the two functions of the library `math`, whose state all interpreters of a process would share.
pub(super) fn replace(lua: &Lua, math: &Table) -> mlua::Result<()> {
    math.set("random", lua.create_function(random)?)?;
    math.set("randomseed", lua.create_function(randomseed)?)
}

/// Returns the next number, from 0 to below 1.
fn next(lua: &Lua) -> f64 {
    let Some(mut run) = lua.app_data_mut::<Run>() else { return 0.0 };
    let state = run.random.unwrap_or_else(|| run.commands.as_ref().map_or(0, |commands| commands.seed()));
    let state = state.wrapping_mul(MULTIPLIER).wrapping_add(INCREMENT) & STATE_BITS;
    run.random = Some(state);
    ((state >> 17) % MODULUS) as f64 / MODULUS as f64
}

/// Returns an argument as C converts it to an `int`.
fn integer(lua: &Lua, function: &str, args: &[Value], index: usize) -> mlua::Result<i32> {
    Ok(number(lua, function, args, index + 1, None)? as i32)
}

fn random(lua: &Lua, args: Variadic<Value>) -> mlua::Result<f64> {
    let (fraction, bound) = (next(lua), |index| integer(lua, "random", &args, index).map(f64::from));
    let (low, high) = match args.len() {
        0 => return Ok(fraction),
        1 => (1.0, bound(0)?),
        2 => (bound(0)?, bound(1)?),
        _ => return Err(raise(lua, "wrong number of arguments")),
    };
    if low > high {
        return Err(raise(lua, format!("bad argument #{} to 'random' (interval is empty)", args.len())));
    }
    Ok((fraction * (high - low + 1.0)).floor() + low)
}

fn randomseed(lua: &Lua, args: Variadic<Value>) -> mlua::Result<()> {
    let seed = integer(lua, "randomseed", &args, 0)?.cast_unsigned();
    if let Some(mut run) = lua.app_data_mut::<Run>() {
        run.random = Some(u64::from(seed) << 16 | SEEDED);
    }
    Ok(())
}
