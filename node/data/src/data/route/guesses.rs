//! Guesses at records whose primary may be another node: from this node's own copy, or from what its
//! transactions have written lately.
//!
//! A right guess spares a script a further run, and a transaction the fetch of a page. Invariant: a guess
//! may be stale, so its user confirms it: a key by its locked record, a page by its parent's checksum.

use std::collections::{BTreeMap, HashMap};

use bytes::Bytes;
use caskade_engine::slots::partition_of;
use parking_lot::Mutex;

use super::router::Router;
use crate::id::Partition;
use crate::kv::{Effect, Entry, Share};
use crate::partition::entry;

/// Upper bound of the bytes of one of the two generations of recent writes.
const GENERATION_BYTES_MAX: usize = 8 << 20;
/// Upper bound of the bytes of a value that is remembered.
const VALUE_BYTES_MAX: usize = 16 << 10;
/// Upper bound of the bytes of the pages that one transaction guesses.
const GUESSED_BYTES_MAX: usize = 1 << 20;
/// Bytes that a remembered write takes besides its key and value.
const OVERHEAD_BYTES: usize = 128;

/// The newest writes of this node's transactions in partitions of which it has no copy.
#[derive(Default)]
pub(super) struct RecentWrites(Mutex<Generations>);

#[derive(Default)]
struct Generations {
    /// `None`: the key was removed.
    young: HashMap<Bytes, Option<Entry>>,
    young_bytes: usize,
    old: HashMap<Bytes, Option<Entry>>,
}

impl Generations {
    fn insert(&mut self, key: &Bytes, entry: Option<Entry>) {
        let bytes = |entry: &Option<Entry>| {
            OVERHEAD_BYTES + key.len() + entry.as_ref().map_or(0, |entry| entry.value.len())
        };
        if self.young_bytes + bytes(&entry) > GENERATION_BYTES_MAX {
            (self.old, self.young_bytes) = (std::mem::take(&mut self.young), 0);
        }
        self.young_bytes += bytes(&entry);
        // Copies, because a slice would keep its client's whole buffer in memory.
        let entry = entry.map(|entry| Entry { value: Bytes::copy_from_slice(&entry.value), ..entry });
        let former = self.young.insert(Bytes::copy_from_slice(key), entry);
        self.young_bytes -= former.as_ref().map_or(0, bytes);
    }

    fn get(&self, key: &[u8]) -> Option<Entry> {
        self.young.get(key).or_else(|| self.old.get(key)).cloned().flatten()
    }
}

/// The pages that the evaluations of one transaction have guessed.
#[derive(Default)]
pub struct GuessedPages {
    pages: BTreeMap<Bytes, Bytes>,
    bytes: usize,
    /// Whether one of them may have been wrong.
    has_given_up: bool,
}

impl GuessedPages {
    /// Returns the guess at a page; `None` if it has to be fetched.
    pub fn page(&mut self, key: &Bytes, guess: impl FnOnce() -> Option<Entry>) -> Option<Bytes> {
        if !self.has_given_up && self.bytes < GUESSED_BYTES_MAX && !self.pages.contains_key(key) {
            let page = guess()?.value;
            self.bytes += page.len();
            self.pages.insert(key.clone(), page);
        }
        self.pages.get(key).cloned()
    }

    /// Ends the guessing after a page that did not fit. Returns whether a guess can have been the cause.
    pub fn give_up(&mut self) -> bool {
        self.has_given_up = true;
        !std::mem::take(&mut self.pages).is_empty()
    }
}

impl Router {
    /// Returns the value that a stored key probably has.
    pub(crate) fn guess(&self, key: &[u8]) -> Option<Entry> {
        if self.has_copy(partition_of(key)) {
            self.shared.engine.read_cached(key)?.ok().flatten().and_then(entry)
        } else {
            self.recent.0.lock().get(key)
        }
    }

    /// Remembers the writes of a committed transaction. `first`: the version of each share's first record.
    pub(super) fn remember(&self, shares: &BTreeMap<Partition, Share>, first: &BTreeMap<Partition, u64>) {
        for (partition, share) in shares.iter().filter(|(partition, _)| !self.has_copy(**partition)) {
            let (Some(first), mut recent) = (first.get(partition), self.recent.0.lock()) else { continue };
            for ((key, effect), version) in share.writes.iter().zip(*first..) {
                let entry = match effect.clone() {
                    Effect::Write { value, user_flags, expiry_ms } if value.len() <= VALUE_BYTES_MAX => {
                        Some(Entry { value, user_flags, expiry_ms, version })
                    }
                    _ => None,
                };
                recent.insert(key, entry);
            }
        }
    }

    fn has_copy(&self, partition: Partition) -> bool {
        let view = self.shared.view.load();
        view.state.partition(partition).is_some_and(|entry| entry.is_in_sync(self.shared.node))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn newest_write_of_a_key_is_returned_until_two_generations_have_passed() {
        let value = Bytes::from(vec![0; VALUE_BYTES_MAX]);
        let at = |version| Some(Entry { value: value.clone(), user_flags: 0, expiry_ms: 0, version });
        let (mut recent, key) = (Generations::default(), Bytes::from("key"));
        let fill = |recent: &mut Generations, round: usize| {
            for number in 0..GENERATION_BYTES_MAX / VALUE_BYTES_MAX {
                recent.insert(&format!("{round}:{number}").into(), at(0));
            }
        };
        (1..10_000).for_each(|version| recent.insert(&key, at(version)));
        assert!(recent.old.is_empty(), "a key that is written again takes no further room");
        fill(&mut recent, 0);
        assert_eq!(recent.get(&key), at(9_999));
        recent.insert(&key, None);
        assert_eq!(recent.get(&key), None);
        recent.insert(&key, at(1));
        (1..3).for_each(|round| fill(&mut recent, round));
        assert_eq!(recent.get(&key), None);
    }
}
