//! The *hand* walks the keys of one database through all partitions that this node serves, and evicts those
//! of the lowest rank.
//!
//! It reads only the keys of its victims, and holds no lock meanwhile.

use std::sync::Arc;

use caskade_base::id::Partition;
use caskade_engine::replicated::LiveEntry;
use caskade_engine::scan::KeyInfo;
use caskade_engine::slots::all_partitions;
use caskade_engine::spaces::{Database, Space};

use crate::cells::{Cells, PrimaryState, Reply, Role};
use crate::partition::{Evicted, Phase, Threshold, Victim, Wanted};

/// Keys that one step examines, and so the most that one write evicts.
const STEP_KEYS: usize = 256;
/// Bytes of victims after which a step ends, because it may read their records together.
const VICTIM_BYTES_MAX: u64 = 4 << 20;
/// Evicted keys after which a round ends, so that their tombstones leave room for the writes of clients.
const ROUND_VICTIMS_MAX: u64 = 4096;

/// Runs `f` under the lock of a partition, if this node is its serving primary.
pub(super) fn with_serving<T>(
    cells: &Arc<Cells>,
    partition: Partition,
    f: impl FnOnce(&mut PrimaryState) -> T,
) -> Option<T> {
    cells.with_role(partition, |role| match role {
        Role::Primary(primary) if primary.phase() == Phase::Serving => Some(f(primary)),
        _ => None,
    })
}

/// The place of the next key that is examined.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Hand {
    partition: Partition,
    position: u64,
    /// Bytes that it has evicted beyond its excess. Otherwise a node with few keys would lose one in each
    /// round, however small its share is.
    ahead: u64,
}

impl Hand {
    /// Evicts about `excess` bytes, up to a time of the monotonic clock. Returns the number of the keys.
    pub(super) fn evict(
        &mut self,
        cells: &Arc<Cells>,
        (database, excess): (Database, u64),
        threshold: &mut Threshold,
        until_ms: u64,
    ) -> u64 {
        let numbering = cells.shared.databases.present();
        // The mover of this database needs an instant in which no key of it changes.
        if numbering.paused().is_some_and(|number| numbering.databases.stored(number) == database) {
            return 0;
        }
        // Such a walk would raise the threshold, and evict nothing.
        if cells.pauses_writes() || !cells.shared.lease.is_held() {
            return 0;
        }
        let mut done = Evicted { keys: 0, bytes: self.ahead };
        let mut now_ms = cells.shared.host.monotonic_ms();
        while done.bytes < excess && done.keys < ROUND_VICTIMS_MAX {
            let wanted = Wanted { database, bytes: (excess - done.bytes).min(VICTIM_BYTES_MAX), now_ms };
            let (chosen, next) = self.choose(cells, wanted, threshold).unwrap_or_default();
            if let Some(evicted) = self.remove(cells, database, &chosen).filter(|evicted| evicted.bytes > 0) {
                done = Evicted { keys: done.keys + evicted.keys, bytes: done.bytes + evicted.bytes };
                threshold.note_eviction();
            }
            self.position = next.unwrap_or(0);
            if next.is_none() {
                self.partition = (self.partition + 1) % all_partitions().end;
                // Another node may have older keys than those of the next rank, so the coordinator decides.
                if self.partition == 0 {
                    threshold.end_turn();
                    break;
                }
            }
            now_ms = cells.shared.host.monotonic_ms();
            if now_ms >= until_ms {
                break;
            }
        }
        self.ahead = done.bytes.saturating_sub(excess);
        done.keys
    }

    /// Chooses among the next keys. Returns also the position after them; `None` at the end of the partition.
    fn choose(
        &self,
        cells: &Arc<Cells>,
        wanted: Wanted,
        threshold: &mut Threshold,
    ) -> Option<(Vec<LiveEntry>, Option<u64>)> {
        let shared = &cells.shared;
        // A damaged store may lack the write that has removed a key's expiry (R4).
        if shared.damage.is_in(self.partition) {
            return None;
        }
        with_serving(cells, self.partition, |primary| {
            let space = Space::Keys(wanted.database);
            let (entries, next) = shared.engine.live_entries(self.partition, space, self.position, STEP_KEYS);
            primary.choose_victims(&shared.allowances, (wanted, threshold), &entries, (self.position, next))
        })?
    }

    /// Evicts those of the chosen keys that are unchanged.
    fn remove(&self, cells: &Arc<Cells>, database: Database, chosen: &[LiveEntry]) -> Option<Evicted> {
        if chosen.is_empty() {
            return None;
        }
        let keys = cells.shared.engine.keys_of(self.partition, Space::Keys(database), chosen);
        let victim = |(key, entry): (Option<KeyInfo>, &LiveEntry)| Some(Victim::of(key?, entry.bytes));
        let victims = Vec::from_iter(keys.into_iter().zip(chosen).filter_map(victim));
        cells.with_journal(self.partition, |primary| {
            let (here, now) = cells.surroundings(self.partition);
            primary.evict((&here, &now), self.partition, &victims, Reply::Nobody)
        })
    }
}
