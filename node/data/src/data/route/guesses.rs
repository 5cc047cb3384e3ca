//! Guesses at records whose primary may be another node: from this node's own copy, or from what its
//! transactions have written lately.
//!
//! A right guess spares a script a further run, and a transaction the fetch of a page. Invariant: a guess
//! may be stale, so its user confirms it: a key by its locked record, a page by its parent's checksum.

use std::collections::BTreeMap;

use bytes::Bytes;
use caskade_engine::slots::partition_of;

use super::recent::VALUE_BYTES_MAX;
use super::router::Router;
use crate::id::Partition;
use crate::kv::{Effect, Entry, Share};
use crate::partition::entry;

/// Upper bound of the bytes of the pages that one transaction guesses.
const GUESSED_BYTES_MAX: usize = 1 << 20;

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
