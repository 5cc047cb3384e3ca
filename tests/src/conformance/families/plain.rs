//! The forms of hashes, lists and sets.

use rand::RngExt;

use super::SCAN;
use crate::conformance::forms::Rule::{Entries, Exact, Near, Sample, Unordered, Walk};
use crate::conformance::forms::{Form, f};
use crate::conformance::grammar::Piece::{self, *};

/// Times that are past or invalid.
const NO_FUTURE: &[Piece] = &[Of(&["0", "0", "-1", "abc", "70368744177664", "9223372036854775807"])];
/// A time from now, in any unit. Two of them are hardly ever nearly equal, so GT and LT do not depend on the
/// speed of the servers.
const LATER: &[Piece] = &[Draw(|random| random.random_range(100_000_000..40_000_000_000_u64).to_string())];
const DURATION: Piece = One(&[LATER, LATER, LATER, LATER, NO_FUTURE]);
const SECOND: Piece = One(&[&[Of(&["4000000000", "4000000001", "5000000000"])], &[UnixSeconds], NO_FUTURE]);
const MILLISECOND: Piece =
    One(&[&[Of(&["4000000000000", "4000000000001", "70368744177663"])], &[UnixMillis], NO_FUTURE]);
const CONDITION: Piece = Maybe(&[One(&[&[W("NX")], &[W("XX")], &[W("GT")], &[W("LT")]])]);
const NAMES: Piece = One(&[&[W("FIELDS"), Counted(&[Member])]]);
const EXPIRY: &[Piece] =
    &[One(&[&[W("EX"), DURATION], &[W("PX"), DURATION], &[W("EXAT"), SECOND], &[W("PXAT"), MILLISECOND]])];
const SET_OPTIONS: Piece = Options(&[&[W("FNX")], &[W("FXX")], EXPIRY, &[W("KEEPTTL")]]);
const CONTENT: Piece = One(&[&[Index], &[Member], &[Value]]);

#[rustfmt::skip]
pub(super) const HASHES: &[Form] = &[
    f("HDEL", 5, Exact, &[Key, Many(&[Member])]),
    f("HEXISTS", 2, Exact, &[Key, Member]),
    f("HEXPIRE", 3, Exact, &[Key, DURATION, CONDITION, NAMES]),
    f("HEXPIREAT", 3, Exact, &[Key, SECOND, CONDITION, NAMES]),
    f("HEXPIRETIME", 2, Near, &[Key, NAMES]),
    f("HGET", 3, Exact, &[Key, Member]),
    f("HGETALL", 3, Entries, &[Key]),
    f("HGETDEL", 2, Exact, &[Key, NAMES]),
    f("HGETEX", 3, Exact, &[Key, Options(&[EXPIRY, &[W("PERSIST")]]), NAMES]),
    f("HINCRBY", 4, Exact, &[Key, Member, Int]),
    f("HINCRBYFLOAT", 4, Exact, &[Key, Member, Float]),
    f("HKEYS", 1, Unordered, &[Key]),
    f("HLEN", 2, Exact, &[Key]),
    f("HMGET", 2, Exact, &[Key, Many(&[Member])]),
    f("HMSET", 2, Exact, &[Key, Many(&[Member, CONTENT])]),
    f("HPERSIST", 2, Exact, &[Key, NAMES]),
    f("HPEXPIRE", 2, Exact, &[Key, DURATION, NAMES, CONDITION]),
    f("HPEXPIREAT", 3, Exact, &[Key, MILLISECOND, CONDITION, NAMES]),
    f("HPEXPIRETIME", 2, Near, &[Key, NAMES]),
    f("HPTTL", 2, Near, &[Key, NAMES]),
    f("HRANDFIELD", 3, Sample, &[Key, Maybe(&[Draws, Maybe(&[W("WITHVALUES")])])]),
    f("HSCAN", 2, Walk, SCAN),
    f("HSET", 14, Exact, &[Key, Many(&[Member, CONTENT])]),
    f("HSETEX", 4, Exact, &[Key, SET_OPTIONS, W("FIELDS"), Counted(&[Member, CONTENT])]),
    f("HSETNX", 2, Exact, &[Key, Member, Value]),
    f("HSTRLEN", 2, Exact, &[Key, Member]),
    f("HTTL", 2, Near, &[Key, NAMES]),
    f("HVALS", 1, Unordered, &[Key]),
];

const SEARCH: Piece = Options(&[&[W("RANK"), Index], &[W("COUNT"), Count], &[W("MAXLEN"), Count]]);
const END: Piece = One(&[&[W("LEFT")], &[W("RIGHT")]]);

#[rustfmt::skip]
pub(super) const LISTS: &[Form] = &[
    f("LINDEX", 3, Exact, &[Key, Index]),
    f("LINSERT", 4, Exact, &[Key, One(&[&[W("BEFORE")], &[W("AFTER")]]), Member, CONTENT]),
    f("LLEN", 2, Exact, &[Key]),
    f("LMOVE", 5, Exact, &[Key, Key, END, END]),
    f("LMPOP", 3, Exact, &[Counted(&[Key]), END, Options(&[&[W("COUNT"), Count]])]),
    f("LPOP", 5, Exact, &[Key, Maybe(&[Count])]),
    f("LPOS", 5, Exact, &[Key, Member, SEARCH]),
    f("LPUSH", 9, Exact, &[Key, Many(&[Member])]),
    f("LPUSHX", 2, Exact, &[Key, Many(&[CONTENT])]),
    f("LRANGE", 5, Exact, &[Key, Index, Index]),
    f("LREM", 4, Exact, &[Key, Index, Member]),
    f("LSET", 3, Exact, &[Key, Index, CONTENT]),
    f("LTRIM", 2, Exact, &[Key, One(&[&[Index, Index], &[Count, Of(&["-1", "-2", "-7"])]])]),
    f("RPOP", 5, Exact, &[Key, Maybe(&[Count])]),
    f("RPOPLPUSH", 3, Exact, &[Key, Key]),
    f("RPUSH", 9, Exact, &[Key, Many(&[Member])]),
    f("RPUSHX", 2, Exact, &[Key, Many(&[CONTENT])]),
];

#[rustfmt::skip]
pub(super) const SETS: &[Form] = &[
    f("SADD", 18, Exact, &[Key, Many(&[Member])]),
    f("SCARD", 2, Exact, &[Key]),
    f("SDIFF", 3, Unordered, &[Keys]),
    f("SDIFFSTORE", 2, Exact, &[Key, Keys]),
    f("SINTER", 3, Unordered, &[Keys]),
    f("SINTERCARD", 3, Exact, &[Counted(&[Key]), Options(&[&[W("LIMIT"), Count]])]),
    f("SINTERSTORE", 2, Exact, &[Key, Keys]),
    f("SISMEMBER", 2, Exact, &[Key, Member]),
    f("SMEMBERS", 3, Unordered, &[Key]),
    f("SMISMEMBER", 2, Exact, &[Key, Many(&[Member])]),
    f("SMOVE", 5, Exact, &[Key, Key, Member]),
    f("SPOP", 4, Sample, &[Key, Maybe(&[Count])]),
    f("SRANDMEMBER", 3, Sample, &[Key, Maybe(&[Draws])]),
    f("SREM", 5, Exact, &[Key, Many(&[Member])]),
    f("SSCAN", 2, Walk, SCAN),
    f("SUNION", 3, Unordered, &[Keys]),
    f("SUNIONSTORE", 2, Exact, &[Key, Keys]),
];
