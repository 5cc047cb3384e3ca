//! Keeps writes that build on each other in order on the disk of each copy. Pure.
//!
//! An append can fail while a later one succeeds. That does no harm to a string, but a head would name pages
//! that are on no disk, a change would lack its receipt, and a journal would count a share as written that is
//! on no disk. Invariant: a write is appended only when each earlier write that *must precede*, and shares a
//! key, the journal or a tree id with it, is durable here. These are the writes with pages, with a receipt,
//! or with the journal and other records. A journal alone is replaced whole by the next one. The writes of a
//! stage have no key.
//!
//! No write passes one that waits: it may have read the other's records, as a copy does, and a primary whose
//! role ends keeps only what it has appended.

use bytes::Bytes;
use caskade_engine::Record;
use caskade_engine::spaces::{TreeId, is_internal, is_receipt, tree_of};

use super::locks::is_journal;
use crate::mutation::{Mutation, planted};

/// A write that must precede and is not durable, or that waits. Those that wait are the newest.
#[derive(Debug)]
struct Link {
    /// Its last sequence.
    last: u64,
    /// Its keys of clients and that of the journal, sorted.
    keys: Vec<Bytes>,
    /// The ids of its pages, anchors and scraps, sorted.
    trees: Vec<TreeId>,
    /// Whether later writes may build on it.
    must_precede: bool,
    /// Whether its append waits.
    is_held: bool,
}

impl Link {
    fn must_follow(&self, earlier: &[Link]) -> bool {
        let shares_key = |other: &Link| self.keys.iter().any(|key| other.keys.binary_search(key).is_ok());
        let shares_tree = |other: &Link| self.trees.iter().any(|id| other.trees.binary_search(id).is_ok());
        earlier.iter().any(|other| shares_key(other) || shares_tree(other))
    }
}

/// Such writes of one partition, oldest first. The primary's limit of pending writes bounds their number.
#[derive(Debug, Default)]
pub(super) struct Chains(Vec<Link>);

impl Chains {
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Notes a new write. Returns whether it can be appended now.
    #[inline]
    pub(super) fn admit(&mut self, last: u64, records: &[Record]) -> bool {
        self.is_empty() && records.len() == 1 || self.link(last, records)
    }

    fn link(&mut self, last: u64, records: &[Record]) -> bool {
        let keys = records.iter().map(|record| &record.key);
        let mut trees: Vec<TreeId> = keys.clone().filter_map(|key| Some(tree_of(key)?.0)).collect();
        let has_receipt = records.last().is_some_and(|record| is_receipt(&record.key));
        let has_share = records.len() > 1 && keys.clone().any(|key| is_journal(key));
        let must_precede = !trees.is_empty() || has_receipt || has_share;
        if self.is_empty() && !must_precede || planted(Mutation::HeadBeforePages) {
            return true;
        }
        trees.sort_unstable();
        trees.dedup();
        let mut keys: Vec<Bytes> = keys.filter(|key| !is_internal(key) || is_journal(key)).cloned().collect();
        keys.sort_unstable();
        let link = Link { last, keys, trees, must_precede, is_held: false };
        let is_held = self.0.last().is_some_and(|newest| newest.is_held) || link.must_follow(&self.0);
        if link.must_precede || is_held {
            self.0.push(Link { is_held, ..link });
        }
        !is_held
    }

    /// Returns whether the append of a write waits.
    pub(super) fn holds(&self, last: u64) -> bool {
        self.0.iter().any(|link| link.last == last && link.is_held)
    }

    /// Notes that a write is durable. Returns the writes that can be appended now, oldest first.
    pub(super) fn end(&mut self, last: u64) -> Vec<u64> {
        let mut released = Vec::new();
        let Ok(mut place) = self.0.binary_search_by_key(&last, |link| link.last) else { return released };
        self.0.remove(place);
        while let Some((earlier, [link, ..])) = self.0.split_at_mut_checked(place) {
            if link.is_held {
                if earlier.last().is_some_and(|former| former.is_held) || link.must_follow(earlier) {
                    break;
                }
                link.is_held = false;
                released.push(link.last);
            }
            if link.must_precede {
                place += 1;
            } else {
                self.0.remove(place);
            }
        }
        released
    }
}
