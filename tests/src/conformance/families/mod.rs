//! The forms of the commands that Debian's Redis 7.0 lacks or answers in an older way, by family. They are
//! compared with Redis 8.

mod general;
mod plain;
mod sorted;
mod stream;

pub(super) use self::general::ANY_TYPE;
use super::forms::Form;
use super::grammar::Piece::{self, *};

/// Commands that work on the same keys. A sequence draws most of its commands from one theme, so that most of
/// them find a key of their type.
#[derive(Clone, Copy, Debug)]
pub struct Theme {
    /// Its name in `CASKADE_CONFORMANCE_THEMES`.
    pub name: &'static str,
    /// Its forms.
    pub forms: &'static [Form],
}

/// All themes.
pub const THEMES: &[Theme] = &[
    Theme { name: "hashes", forms: plain::HASHES },
    Theme { name: "lists", forms: plain::LISTS },
    Theme { name: "sets", forms: plain::SETS },
    Theme { name: "sorted sets", forms: sorted::SORTED_SETS },
    Theme { name: "geo", forms: sorted::GEO },
    Theme { name: "hyperloglogs", forms: sorted::HYPERLOGLOGS },
    Theme { name: "sorts", forms: sorted::SORTS },
    Theme { name: "streams", forms: stream::STREAMS },
    Theme { name: "databases", forms: general::DATABASES },
    Theme { name: "strings", forms: general::STRINGS },
];

/// A scan of a collection that returns all of it in one page.
const SCAN: &[Piece] = &[
    Key,
    W("0"),
    W("COUNT"),
    W("100000"),
    Options(&[&[W("MATCH"), Of(&["*", "m*", "*1", "[0-9]*", "?", "none", ""])], &[W("NOVALUES")]]),
];

/// Returns the forms of all families.
pub fn all() -> impl Iterator<Item = &'static Form> {
    THEMES.iter().flat_map(|theme| theme.forms).chain(ANY_TYPE)
}
