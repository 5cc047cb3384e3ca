//! The forms of streams. No id comes from the clock, and idle times are either short or of many days.

use crate::conformance::forms::Rule::{Described, Exact, Type};
use crate::conformance::forms::{Form, f};
use crate::conformance::grammar::Piece::{self, *};

const GROUP: Piece = Of(&["g", "g", "g", "other"]);
const CONSUMER: Piece = Of(&["alice", "bob", ""]);
const START: Piece = One(&[&[W("-")], &[W("-")], &[Id], &[Bound]]);
const END: Piece = One(&[&[W("+")], &[W("+")], &[Id], &[Bound]]);
const POSITION: Piece = One(&[&[W("0")], &[W("$")], &[Id]]);
const COUNT: &[Piece] = &[W("COUNT"), Count];
const ENTRIES_READ: &[Piece] = &[W("ENTRIESREAD"), Index];
const MIN_IDLE: Piece = Of(&["0", "0", "0", "-1", "500000000"]);
const THRESHOLD: Piece = Maybe(&[Of(&["=", "~"])]);
const REFERENCES: Piece = Of(&["KEEPREF", "DELREF", "ACKED", "ACKED"]);
const FOUR_IDS: &[Piece] = &[W("IDS"), W("4"), Id, Id, Id, Id];
const IDS: Piece = One(&[FOUR_IDS, FOUR_IDS, &[W("IDS"), W("1"), Id], &[W("IDS"), Count, Id, Id]]);
const RELEASE: Piece = Options(&[&[W("RETRYCOUNT"), Index], &[W("FORCE")]]);
const TRIM: &[Piece] = &[
    One(&[&[W("MAXLEN"), THRESHOLD, Count], &[W("MINID"), THRESHOLD, Id]]),
    Options(&[&[W("LIMIT"), Count], &[REFERENCES]]),
];
const UNREAD: Piece = One(&[&[W(">")], &[W(">")], &[W(">")], &[POSITION]]);
const AFTER: Piece = One(&[&[POSITION], &[POSITION], &[W("+")]]);
const PENDING: Piece = Maybe(&[Maybe(&[W("IDLE"), MIN_IDLE]), START, END, Count, Maybe(&[CONSUMER])]);
const READS: Piece = One(&[&[Key, AFTER], &[Key, Key, AFTER, AFTER]]);
const GROUP_READS: Piece = One(&[&[Key, UNREAD], &[Key, UNREAD], &[Key, Key, UNREAD, UNREAD]]);
/// The order and the replies of claimed entries depend on the clock, so no entry is idle for this long.
const NEVER_IDLE: &[Piece] = &[W("CLAIM"), Of(&["99999999999999", "99999999999999", "-1"])];
const READ_OPTIONS: Piece = Options(&[COUNT, &[W("NOACK")], NEVER_IDLE]);
const CLAIM: Piece = Options(&[
    &[W("IDLE"), Of(&["0", "1000000000", "-1"])],
    &[W("TIME"), Of(&["1000000000000", "9000000000000", "-1"])],
    &[W("RETRYCOUNT"), Index],
    &[W("FORCE")],
    &[W("JUSTID")],
    &[W("LASTID"), Id],
]);

#[rustfmt::skip]
pub(super) const STREAMS: &[Form] = &[
    f("XACK", 3, Exact, &[Key, GROUP, Many(&[Id])]),
    f("XACKDEL", 3, Exact, &[Key, GROUP, Maybe(&[REFERENCES]), IDS]),
    f("XADD", 26, Exact, &[Key, NewId, Repeat(&[Member, Member])]),
    f("XADD", 4, Exact, &[Key, Options(&[&[W("NOMKSTREAM")], TRIM]), NewId, Member, Value]),
    f("XAUTOCLAIM", 4, Exact, &[Key, GROUP, CONSUMER, MIN_IDLE, START, Options(&[COUNT, &[W("JUSTID")]])]),
    f("XCLAIM", 4, Exact, &[Key, GROUP, CONSUMER, MIN_IDLE, Many(&[Id]), CLAIM]),
    f("XDEL", 3, Exact, &[Key, Repeat(&[Id])]),
    f("XDELEX", 2, Exact, &[Key, Maybe(&[REFERENCES]), IDS, Options(&[&[REFERENCES]])]),
    f("XGROUP|CREATE", 8, Exact, &[Key, GROUP, POSITION, Options(&[&[W("MKSTREAM")], ENTRIES_READ])]),
    f("XGROUP|CREATECONSUMER", 1, Exact, &[Key, GROUP, CONSUMER]),
    f("XGROUP|DELCONSUMER", 1, Exact, &[Key, GROUP, CONSUMER]),
    f("XGROUP|DESTROY", 1, Exact, &[Key, GROUP]),
    f("XGROUP|HELP", 1, Type, &[]),
    f("XGROUP|SETID", 2, Exact, &[Key, GROUP, POSITION, Options(&[ENTRIES_READ])]),
    f("XINFO|CONSUMERS", 2, Described, &[Key, GROUP]),
    f("XINFO|GROUPS", 3, Described, &[Key]),
    f("XINFO|HELP", 1, Type, &[]),
    f("XINFO|STREAM", 3, Described, &[Key, Maybe(&[W("FULL"), Maybe(COUNT)])]),
    f("XLEN", 1, Exact, &[Key]),
    f("XNACK", 4, Exact, &[Key, GROUP, Of(&["SILENT", "FAIL", "FATAL"]), IDS, RELEASE]),
    f("XPENDING", 4, Described, &[Key, GROUP, PENDING]),
    f("XRANGE", 3, Exact, &[Key, START, END, Options(&[COUNT])]),
    f("XREAD", 3, Exact, &[Options(&[COUNT]), W("STREAMS"), READS]),
    f("XREADGROUP", 10, Exact, &[W("GROUP"), GROUP, CONSUMER, READ_OPTIONS, W("STREAMS"), GROUP_READS]),
    f("XREVRANGE", 2, Exact, &[Key, END, START, Options(&[COUNT])]),
    f("XSETID", 1, Exact, &[Key, Id, Options(&[&[W("ENTRIESADDED"), Count], &[W("MAXDELETEDID"), Id]])]),
    f("XTRIM", 2, Exact, &[Key, One(&[TRIM])]),
];
