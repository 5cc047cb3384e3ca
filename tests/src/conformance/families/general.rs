//! The forms of the commands that meet keys of every type, of databases, and of the newer ones on strings.

use crate::conformance::forms::Rule::{Entries, Exact, Near, Presence, Unordered, Walk};
use crate::conformance::forms::{Form, INCREX, f};
use crate::conformance::grammar::Piece::{self, *};

const TYPES: Piece = Of(&["string", "hash", "list", "set", "zset", "stream"]);
const DATABASE: Piece = Of(&["0", "0", "1", "1", "1", "15", "15", "16", "-1", "abc"]);
const EXPIRY: &[Piece] = &[One(&[&[W("EX"), Seconds], &[W("PXAT"), UnixMillis], &[W("KEEPTTL")]])];

/// Commands that every sequence has some of.
#[rustfmt::skip]
pub(in crate::conformance) const ANY_TYPE: &[Form] = &[
    f("APPEND", 1, Exact, &[Key, Member]),
    f("BITCOUNT", 1, Exact, &[Key]),
    f("COPY", 4, Exact, &[Key, Key, Maybe(&[W("REPLACE")])]),
    f("DEL", 5, Exact, &[Key, Maybe(&[Key])]),
    f("EXISTS", 2, Exact, &[Keys]),
    f("EXPIRE", 3, Exact, &[Key, Seconds]),
    f("GET", 2, Exact, &[Key]),
    f("GETDEL", 1, Exact, &[Key]),
    f("INCR", 1, Exact, &[Key]),
    f("MEMORY|USAGE", 1, Presence, &[Key]),
    f("MGET", 2, Exact, &[Keys]),
    f("PERSIST", 1, Exact, &[Key]),
    f("RENAME", 3, Exact, &[Key, Key]),
    f("RENAMENX", 2, Exact, &[Key, Key]),
    f("SCAN", 1, Walk, &[W("0"), W("COUNT"), W("1000"), W("TYPE"), TYPES]),
    f("SET", 2, Exact, &[Key, Value, Options(&[&[W("NX")], &[W("GET")], &[W("KEEPTTL")]])]),
    f("STRLEN", 1, Exact, &[Key]),
    f("TOUCH", 1, Exact, &[Keys]),
    f("TTL", 3, Near, &[Key]),
    f("TYPE", 3, Exact, &[Key]),
    f("UNLINK", 2, Exact, &[Key]),
];

#[rustfmt::skip]
pub(super) const DATABASES: &[Form] = &[
    f("COPY", 6, Exact, &[Key, Key, W("DB"), DATABASE, Maybe(&[W("REPLACE")])]),
    f("DBSIZE", 3, Exact, &[]),
    f("FLUSHDB", 1, Exact, &[]),
    f("HGETALL", 3, Entries, &[Key]),
    f("HSET", 6, Exact, &[Key, Many(&[Member, Member])]),
    f("KEYS", 3, Unordered, &[Pattern]),
    f("LMPOP", 3, Exact, &[Counted(&[Key]), W("LEFT")]),
    f("MOVE", 10, Exact, &[Key, DATABASE]),
    f("RANDOMKEY", 1, Presence, &[]),
    f("RPUSH", 6, Exact, &[Key, Many(&[Member])]),
    f("SELECT", 10, Exact, &[DATABASE]),
    f("SET", 6, Exact, &[Key, Value]),
    f("SWAPDB", 1, Exact, &[DATABASE, DATABASE]),
];

#[rustfmt::skip]
pub(super) const STRINGS: &[Form] = &[
    f("DELEX", 4, Exact, &[Key, Maybe(&[One(&[&[W("IFEQ"), Member], &[W("IFNE"), Member]])])]),
    f("DIGEST", 3, Exact, &[Key]),
    f("INCREX", 8, Exact, INCREX),
    f("MSETEX", 5, Exact, &[Counted(&[Key, Member]), Options(&[&[W("NX")], &[W("XX")], EXPIRY])]),
    f("SET", 4, Exact, &[Key, Member]),
    f("TTL", 3, Near, &[Key]),
];
