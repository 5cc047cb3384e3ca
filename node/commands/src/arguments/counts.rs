//! Counts among arguments, with Redis's errors, and the limits of a reply whose size is known.

use caskade_kv::collection::Tree;
use caskade_kv::{PAGES_READ_BYTES_MAX, Stop, parse_integer, shrunk};

use crate::arguments::{check_count, integer};

/// Redis's error for the count of a pop.
pub(crate) const NOT_POSITIVE: &str = "ERR value is out of range, must be positive";
/// Redis's error for the number before a list of keys.
pub(crate) const NO_KEYS: &str = "ERR numkeys should be greater than 0";

/// Parses a count of at least `min`. Any other text gets this error.
pub(crate) fn at_least(min: u64, text: &[u8], error: &'static str) -> Result<u64, Stop> {
    let count = parse_integer(text).and_then(|count| u64::try_from(count).ok());
    count.filter(|count| *count >= min).ok_or_else(|| error.into())
}

/// Parses a count whose sign selects a mode, and which can therefore be negated.
pub(crate) fn signed(text: &[u8]) -> Result<i64, Stop> {
    match integer(text)? {
        i64::MIN => {
            Err(format!("ERR value is out of range, value must between {} and {}", -i64::MAX, i64::MAX)
                .into())
        }
        count => Ok(count),
    }
}

/// Checks the bytes that a command is about to read or return.
pub(crate) fn check_bytes(bytes: u64) -> Result<(), Stop> {
    if bytes > shrunk(PAGES_READ_BYTES_MAX) { Err(Stop::too_large()) } else { Ok(()) }
}

/// Checks that one command may return all items of a tree.
pub(crate) fn check_whole(tree: &Tree<'_>) -> Result<(), Stop> {
    check_part(tree, tree.len())
}

/// Checks that one command may return so many items of a tree, and announces them.
pub(crate) fn check_part(tree: &Tree<'_>, count: u64) -> Result<(), Stop> {
    check_count(count)?;
    if count >= tree.len() && !tree.is_inline() {
        check_bytes(tree.bytes())?;
    }
    tree.announce(count)
}

/// Number of returned elements that cost as much as one that is sorted.
pub(crate) const SORT_WEIGHT: u64 = 8;
