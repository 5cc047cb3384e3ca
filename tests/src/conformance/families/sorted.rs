//! The forms of sorted sets, geospatial indexes, HyperLogLogs and SORT.

use rand::RngExt;

use super::SCAN;
use crate::conformance::forms::Rule::{Exact, Sample, Walk};
use crate::conformance::forms::{Form, f};
use crate::conformance::grammar::Piece::{self, *};

/// Has no -0: whether Redis keeps its sign depends on the encoding.
const SCORE: Piece = One(&[
    &[Draw(|random| random.random_range(-9..10).to_string())],
    &[Draw(|random| random.random_range(-9..10).to_string())],
    &[Draw(|random| {
        format!("{:e}", random.random_range(-9.0..9.0f64) * 10f64.powi(random.random_range(-9..25)))
    })],
    &[Of(&["0.1", "-2.5", "1e308", "5e-324", "4611686018427387905", "inf", "-inf", "+inf", "3.", "0x10"])],
]);
const ANY_SCORE: Piece = One(&[&[SCORE], &[SCORE], &[SCORE], &[Float]]);
const LOW: Piece = Of(&["-inf", "-inf", "(-inf", "-5", "(-2", "0", "(0", "0.1", "3", "", "nan", "-1e999"]);
const HIGH: Piece = Of(&["+inf", "inf", "(inf", "9", "(5", "2.5", "(1", "0", "-3", "(", " 4", "x"]);
/// Ranges of names are defined only where all scores are equal, so they have a key that is a copy of a set.
const NAMED: Piece = Of(&["{a}named"]);
const NAMES: Piece = Of(&["{b}names"]);
const FIRST: Piece = Of(&["-", "-", "[", "(", "[1", "(1", "[m3", "(m", "[member:of:some:length:2", "+", "a"]);
const LAST: Piece = Of(&["+", "+", "[9", "(9", "[m5", "(m5", "(member:of:some:length:3", "[z", "-", "+a"]);
const LIMIT: &[Piece] = &[W("LIMIT"), One(&[&[Count], &[Count], &[Index]]), Index];
const WITH_SCORES: &[Piece] = &[W("WITHSCORES")];
const RANGE: Piece = One(&[
    &[Key, Index, Index, Maybe(&[W("REV")])],
    &[Key, LOW, HIGH, W("BYSCORE"), Maybe(LIMIT)],
    &[Key, HIGH, LOW, W("REV"), W("BYSCORE"), Maybe(LIMIT)],
    &[NAMED, FIRST, LAST, W("BYLEX"), Maybe(LIMIT)],
    &[NAMED, LAST, FIRST, W("BYLEX"), Maybe(LIMIT), W("REV")],
    &[Key, Index, Index, Options(&[LIMIT, &[W("REV")], &[W("BYSCORE")]])],
]);
const AGGREGATE: Piece = Maybe(&[W("AGGREGATE"), Of(&["SUM", "min", "MAX"])]);
const INPUTS: Piece = One(&[
    &[Counted(&[Key]), AGGREGATE],
    &[W("2"), Key, One(&[&[Key], &[NAMES]]), W("WEIGHTS"), ANY_SCORE, SCORE, AGGREGATE],
]);
const ADD_OPTIONS: Piece = Options(&[&[W("NX")], &[W("XX")], &[W("GT")], &[W("LT")], &[W("CH")]]);

#[rustfmt::skip]
pub(super) const SORTED_SETS: &[Form] = &[
    f("SADD", 3, Exact, &[NAMES, Many(&[Member])]),
    f("ZADD", 16, Exact, &[Key, Many(&[SCORE, Member])]),
    f("ZADD", 6, Exact, &[Key, ADD_OPTIONS, Maybe(&[W("INCR")]), Repeat(&[ANY_SCORE, Member])]),
    f("ZCARD", 1, Exact, &[Key]),
    f("ZCOUNT", 2, Exact, &[Key, LOW, HIGH]),
    f("ZDIFF", 2, Exact, &[Counted(&[Key]), Maybe(WITH_SCORES)]),
    f("ZDIFFSTORE", 1, Exact, &[Key, Counted(&[Key])]),
    f("ZDIFFSTORE", 3, Exact, &[NAMED, W("1"), NAMES]),
    f("ZINCRBY", 3, Exact, &[Key, ANY_SCORE, Member]),
    f("ZINTER", 2, Exact, &[INPUTS, Maybe(WITH_SCORES)]),
    f("ZINTERCARD", 2, Exact, &[Counted(&[Key]), Maybe(&[W("LIMIT"), Count])]),
    f("ZINTERSTORE", 1, Exact, &[Key, INPUTS]),
    f("ZLEXCOUNT", 1, Exact, &[NAMED, FIRST, LAST]),
    f("ZMPOP", 2, Exact, &[Counted(&[Key]), Of(&["MIN", "max"]), Options(&[&[W("COUNT"), Count]])]),
    f("ZMSCORE", 1, Exact, &[Key, Many(&[Member])]),
    f("ZPOPMAX", 2, Exact, &[Key, Maybe(&[Count])]),
    f("ZPOPMIN", 2, Exact, &[Key, Maybe(&[Count])]),
    f("ZRANDMEMBER", 2, Sample, &[Key, Maybe(&[Draws, Maybe(WITH_SCORES)])]),
    f("ZRANGE", 8, Exact, &[RANGE, Maybe(WITH_SCORES)]),
    f("ZRANGEBYLEX", 2, Exact, &[NAMED, FIRST, LAST, Maybe(LIMIT)]),
    f("ZRANGEBYSCORE", 2, Exact, &[Key, LOW, HIGH, Options(&[LIMIT, WITH_SCORES])]),
    f("ZRANGESTORE", 2, Exact, &[Key, RANGE]),
    f("ZRANK", 2, Exact, &[Key, Member, Maybe(&[W("WITHSCORE")])]),
    f("ZREM", 3, Exact, &[Key, Many(&[Member])]),
    f("ZREMRANGEBYLEX", 1, Exact, &[NAMED, FIRST, LAST]),
    f("ZREMRANGEBYRANK", 2, Exact, &[Key, Index, Index]),
    f("ZREMRANGEBYSCORE", 2, Exact, &[Key, LOW, HIGH]),
    f("ZREVRANGE", 2, Exact, &[Key, Index, Index, Maybe(WITH_SCORES)]),
    f("ZREVRANGEBYLEX", 1, Exact, &[NAMED, LAST, FIRST, Maybe(LIMIT)]),
    f("ZREVRANGEBYSCORE", 2, Exact, &[Key, HIGH, LOW, Options(&[LIMIT, WITH_SCORES])]),
    f("ZREVRANK", 1, Exact, &[Key, Member, Maybe(&[W("WITHSCORE")])]),
    f("ZSCAN", 2, Walk, SCAN),
    f("ZSCORE", 2, Exact, &[Key, Member]),
    f("ZUNION", 2, Exact, &[INPUTS, Maybe(WITH_SCORES)]),
    f("ZUNIONSTORE", 2, Exact, &[Key, INPUTS]),
];

/// Searches have keys of their own, in which no two members have one position: Redis's order of equal
/// distances is arbitrary.
const MAP: Piece = Of(&["{a}map", "{a}map", "{b}map", "{b}absent"]);
const DRAWN_MAP: Piece = Of(&["{a}map", "{b}map"]);
const POSITION: Piece = One(&[
    &[
        Draw(|random| random.random_range(10.0..14.0f64).to_string()),
        Draw(|random| random.random_range(44.0..48.0f64).to_string()),
    ],
    &[
        Draw(|random| random.random_range(-180.2..180.2f64).to_string()),
        Draw(|random| random.random_range(-85.2..85.2f64).to_string()),
    ],
]);
const EDGE: Piece = One(&[&[Of(&["180", "-180", "0", "181", "x"]), Of(&["85.05112878", "0", "-90"])]]);
const LENGTH: Piece = Of(&["0", "1", "50", "150.5", "300", "1000", "4000", "9000", "300000", "-1", "x"]);
const UNIT: Piece = Of(&["km", "km", "KM", "mi", "mi", "m", "ft", "yd"]);
const SELECTION: Piece =
    Options(&[&[W("ASC")], &[W("DESC")], &[W("COUNT"), Count], &[W("COUNT"), Count, W("ANY")]]);
const DETAILS: Piece = Options(&[&[W("WITHDIST")], &[W("WITHHASH")], &[W("WITHCOORD")]]);
const OUTPUT: Piece = One(&[&[DETAILS], &[DETAILS], &[Of(&["STORE", "storedist"]), Key]]);
const AREA: Piece = One(&[&[
    One(&[&[W("FROMMEMBER"), Member], &[W("FROMLONLAT"), POSITION]]),
    One(&[&[W("BYRADIUS"), LENGTH, UNIT], &[W("BYBOX"), LENGTH, LENGTH, UNIT]]),
    SELECTION,
]]);
const ANY_MAP: Piece = One(&[&[DRAWN_MAP], &[DRAWN_MAP], &[Key]]);

#[rustfmt::skip]
pub(super) const GEO: &[Form] = &[
    f("GEOADD", 10, Exact, &[ANY_MAP, Many(&[POSITION, Member])]),
    f("GEOADD", 2, Exact, &[Key, ADD_OPTIONS, EDGE, Member]),
    f("GEODIST", 3, Exact, &[MAP, Member, Member, Maybe(&[UNIT])]),
    f("GEOHASH", 3, Exact, &[ANY_MAP, Many(&[Member])]),
    f("GEOPOS", 3, Exact, &[ANY_MAP, Many(&[Member])]),
    f("GEORADIUS", 5, Exact, &[MAP, POSITION, LENGTH, UNIT, SELECTION, OUTPUT]),
    f("GEORADIUS_RO", 2, Exact, &[MAP, POSITION, LENGTH, UNIT, SELECTION, OUTPUT]),
    f("GEORADIUSBYMEMBER", 5, Exact, &[MAP, Member, LENGTH, UNIT, OUTPUT, SELECTION]),
    f("GEORADIUSBYMEMBER_RO", 2, Exact, &[MAP, Member, LENGTH, UNIT, DETAILS, SELECTION]),
    f("GEOSEARCH", 10, Exact, &[MAP, AREA, DETAILS]),
    f("GEOSEARCHSTORE", 4, Exact, &[Key, MAP, AREA, Maybe(&[W("STOREDIST")])]),
    f("ZRANGE", 3, Exact, &[Key, W("0"), W("-1"), W("WITHSCORES")]),
];

/// Large sketches have keys of their own. APPEND would corrupt them, and Redis notices that in the middle of
/// a command, when a sketch becomes dense.
const SKETCH: Piece = Of(&["{a}sketch", "{b}sketch", "{b}other"]);
const ANY_SKETCH: Piece = One(&[&[SKETCH], &[SKETCH], &[Key]]);
const INSPECTION: Piece = Of(&["ENCODING", "ENCODING", "decode", "decode", "TODENSE", "GETREG", "x"]);
const NEW_ELEMENT: Piece = Draw(|random| random.random::<u64>().to_string());

#[rustfmt::skip]
pub(super) const HYPERLOGLOGS: &[Form] = &[
    f("DEL", 1, Exact, &[SKETCH]),
    f("GET", 6, Exact, &[ANY_SKETCH]),
    f("PFADD", 6, Exact, &[ANY_SKETCH, Maybe(&[Many(&[Member])])]),
    f("PFADD", 16, Exact, &[SKETCH, Many(&[Many(&[NEW_ELEMENT, NEW_ELEMENT])])]),
    f("PFCOUNT", 10, Exact, &[Repeat(&[ANY_SKETCH])]),
    f("PFDEBUG", 2, Exact, &[INSPECTION, ANY_SKETCH]),
    f("PFMERGE", 5, Exact, &[SKETCH, Maybe(&[Repeat(&[ANY_SKETCH])])]),
];

/// A list of numbers and a sorted set, which have an order of their own.
const ORDERED: [&str; 2] = ["{a}list", "{b}ranking"];
const NUMBER: Piece = Draw(|random| random.random_range(-2..12).to_string());
const WEIGHT_KEY: Piece = Draw(|random| format!("{{w}}{}", random.random_range(-2..12)));
const HASH_KEY: Piece = Draw(|random| format!("{{{}}}:h", random.random_range(-2..12)));
const PATTERN: Piece = Of(&["{w}*", "{w}*", "{*}:h->f", "{*}:h->g", "{*}:h", "{w}*->f", "{w}*->"]);
const GETS: Piece = Maybe(&[Repeat(&[W("GET"), One(&[&[PATTERN], &[PATTERN], &[Of(&["#", "{w}1"])]])])]);
/// Has no ALPHA with BY: Redis's order of equal texts is arbitrary.
const ORDER: Piece = One(&[
    &[Key, Maybe(&[W("ALPHA")])],
    &[One(&[&[Key], &[Of(&ORDERED)]]), W("BY"), PATTERN],
    &[Of(&ORDERED), Maybe(&[W("BY"), W("nosort")])],
]);
const SORT_OPTIONS: Piece = Options(&[&[W("ASC")], &[W("DESC")], LIMIT]);

#[rustfmt::skip]
pub(super) const SORTS: &[Form] = &[
    f("HSET", 3, Exact, &[HASH_KEY, Of(&["f"]), Index, Of(&["g"]), Member]),
    f("LRANGE", 2, Exact, &[Key, W("0"), W("-1")]),
    f("RPUSH", 4, Exact, &[One(&[&[Key], &[Of(&[ORDERED[0]])]]), Many(&[NUMBER])]),
    f("SADD", 2, Exact, &[Key, One(&[&[Many(&[NUMBER])], &[Member]])]),
    f("SET", 3, Exact, &[WEIGHT_KEY, SCORE]),
    f("SORT", 10, Exact, &[ORDER, SORT_OPTIONS, GETS]),
    f("SORT", 3, Exact, &[ORDER, SORT_OPTIONS, GETS, W("STORE"), Key]),
    f("SORT", 1, Exact, &[Key, W("BY"), W("nosort"), W("STORE"), Key, SORT_OPTIONS]),
    f("SORT_RO", 4, Exact, &[ORDER, GETS, SORT_OPTIONS]),
    f("ZADD", 2, Exact, &[Of(&[ORDERED[1]]), Many(&[SCORE, NUMBER])]),
];
