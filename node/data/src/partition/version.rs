//! Layout of a record's version: the term of the primary that ordered it, then its sequence in that term.
//!
//! ```text
//! 63        40 39                    0
//! | term (24) | sequence (40)         |
//! ```

use caskade_base::id::Term;
use caskade_cluster::state::terms::TERM_MAX;
use caskade_engine::replicated::position_of;
use caskade_engine::spaces::is_internal;

/// Bits of a version that hold the sequence.
const SEQUENCE_BITS: u32 = 40;
/// Last sequence of a term: a primary that reaches it needs a new term. One begins at half of it.
pub(crate) const SEQUENCE_MAX: u64 = (1 << SEQUENCE_BITS) - 1;

/// Number of the last sequences of a term, which serve to take strays back. Terms are renewed far below them.
const REVERSALS: u64 = 1 << (SEQUENCE_BITS - 2);

const _: () = assert!(TERM_MAX as u64 == u64::MAX >> SEQUENCE_BITS, "every term has its versions");

/// Returns the version of record number `sequence` of `term`.
pub(crate) fn version(term: Term, sequence: u64) -> u64 {
    (u64::from(term) << SEQUENCE_BITS) | sequence
}

/// Returns the term of a version.
pub(crate) fn term_of(version: u64) -> Term {
    (version >> SEQUENCE_BITS) as Term
}

/// Returns the version of the record that takes a stray of this key back at the start of a term (rule R31).
///
/// It is above the strays, and below every write of that term. It follows from a hash of the key, so all
/// nodes agree on it, and few keys share it. As in any write, a head is newer than its pages.
pub(crate) fn reversal_version(term: Term, key: &[u8]) -> u64 {
    let half = REVERSALS / 2;
    first_reversal(term) + position_of(key) % half + if is_internal(key) { 0 } else { half }
}

/// Returns the lowest of these versions.
pub(crate) fn first_reversal(term: Term) -> u64 {
    version(term, 0).saturating_sub(REVERSALS)
}

/// Returns whether a version is one of these.
pub(crate) fn is_reversal(version: u64) -> bool {
    version & SEQUENCE_MAX > SEQUENCE_MAX - REVERSALS
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_later_term_is_newer_than_any_sequence_of_an_earlier_one() {
        assert!(version(2, 0) > version(1, SEQUENCE_MAX));
        assert_eq!(term_of(version(7, 123)), 7);
    }

    #[test]
    fn reversals_differ_and_lie_between_the_writes_of_two_terms() {
        let of_keys = (0..1000).map(|key| reversal_version(5, format!("{{tag}}{key}").as_bytes()));
        let versions = std::collections::BTreeSet::from_iter(of_keys);
        let of_tree = reversal_version(5, &caskade_engine::spaces::anchor_key(7, 1));
        assert!(of_tree > version(4, SEQUENCE_MAX / 2));
        assert_eq!(versions.range(of_tree + 1..version(5, 0)).count(), 1000);
    }
}
