//! Guesses at records whose primary may be another node: from this node's own copy, or from what its
//! transactions have written lately.
//!
//! A right guess spares a script a further run, and a transaction the fetch of a page. Invariant: a guess
//! may be stale, so its user confirms it: a key by its locked record, a page by its parent's checksum.

use std::collections::BTreeMap;

use caskade_base::id::Partition;
use caskade_engine::slots::partition_of;
use caskade_kv::{Effect, Entry, Share};

use super::committer::Committer;
use super::recent::VALUE_BYTES_MAX;
use crate::partition::entry;

impl Committer {
    /// Returns the record of a stored key in this node's copy; `None` if there is no copy, or the record is
    /// not in memory.
    pub(crate) fn in_copy(&self, key: &[u8]) -> Option<Option<Entry>> {
        // The newest transactions are pending still.
        if self.is_primary(partition_of(key))
            && let Some(pending) = self.router.cells.newest_pending(key)
        {
            return Some(entry(pending));
        }
        let found = self.has_copy(partition_of(key)).then(|| self.shared.engine.read_cached(key))??;
        Some(found.ok()?.and_then(entry))
    }

    /// Returns the record that a transaction of this node has given to a stored key lately.
    pub(crate) fn recently_written(&self, key: &[u8]) -> Option<Entry> {
        self.recent.0.lock().get(key)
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
