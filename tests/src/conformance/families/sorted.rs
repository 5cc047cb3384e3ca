//! The forms of sorted sets, geospatial indexes, HyperLogLogs and SORT.

use crate::conformance::forms::Rule::Exact;
use crate::conformance::forms::{Form, f};
use crate::conformance::grammar::Piece::*;

#[rustfmt::skip]
pub(super) const SORTED_SETS: &[Form] = &[
    f("ZADD", 8, Exact, &[Key, Many(&[Index, Member])]),
    f("ZRANGE", 4, Exact, &[Key, Index, Index, Maybe(&[W("WITHSCORES")])]),
];

#[rustfmt::skip]
pub(super) const GEO: &[Form] = &[
    f("GEOADD", 8, Exact, &[Key, Many(&[Index, Index, Member])]),
];

#[rustfmt::skip]
pub(super) const HYPERLOGLOGS: &[Form] = &[
    f("PFADD", 8, Exact, &[Key, Many(&[Member])]),
    f("PFCOUNT", 4, Exact, &[Keys]),
];

#[rustfmt::skip]
pub(super) const SORTS: &[Form] = &[
    f("RPUSH", 4, Exact, &[Key, Many(&[Index])]),
    f("SORT", 8, Exact, &[Key, Maybe(&[W("DESC")])]),
];
