//! The hand of CLOCK: it walks the keys of one database through all partitions that this node serves.
//!
//! It reads only the records of its victims, and holds no lock meanwhile.

use std::sync::Arc;

use caskade_engine::Record;
use caskade_engine::replicated::{LiveEntry, Store};
use caskade_engine::slots::all_partitions;
use caskade_engine::spaces::{Database, Space};

use crate::data::cells::{Cells, PrimaryState, Reply, Role};
use crate::id::Partition;
use crate::partition::{Evicted, Phase, Victim};

/// Keys that one step examines, and so the most that one write evicts.
const STEP_KEYS: usize = 256;
/// Bytes of victims after which a step ends, because it reads their records together.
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

/// Returns the records of those entries that are neither damaged nor replaced. Blocks.
pub(super) fn read_entries(engine: &Store, partition: Partition, entries: &[LiveEntry]) -> Vec<Record> {
    let mut positions = Vec::from_iter(entries.iter().map(|entry| entry.position));
    positions.dedup();
    let alone = |entry: &LiveEntry| engine.read_version(partition, entry.position, entry.version).ok()?;
    let mut records = engine
        .read_positions(partition, &positions)
        .unwrap_or_else(|_| entries.iter().filter_map(alone).collect());
    records.retain(|record| entries.iter().any(|entry| entry.version == record.version));
    records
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
        until_ms: u64,
    ) -> u64 {
        // Such a walk would clear the use bits, and evict nothing.
        if cells.pauses_writes() || !cells.shared.lease.is_held() {
            return 0;
        }
        // One turn at most, so that clients can use a key again before the hand returns.
        let (mut done, mut left) = (Evicted { keys: 0, bytes: self.ahead }, all_partitions().len());
        while done.bytes < excess && done.keys < ROUND_VICTIMS_MAX && left > 0 {
            let wanted = (excess - done.bytes).min(VICTIM_BYTES_MAX);
            let (evicted, next) = self.step(cells, database, wanted).unwrap_or_default();
            done = Evicted { keys: done.keys + evicted.keys, bytes: done.bytes + evicted.bytes };
            self.position = next.unwrap_or(0);
            if next.is_none() {
                (self.partition, left) = ((self.partition + 1) % all_partitions().end, left - 1);
            }
            if cells.shared.host.monotonic_ms() >= until_ms {
                break;
            }
        }
        self.ahead = done.bytes.saturating_sub(excess);
        done.keys
    }

    /// Evicts among the next keys. Returns also the position after them; `None` at the end of the partition.
    fn step(&self, cells: &Arc<Cells>, database: Database, wanted: u64) -> Option<(Evicted, Option<u64>)> {
        let (shared, Self { partition, position, .. }) = (&cells.shared, *self);
        // A damaged store may lack the write that has removed a key's expiry (R4).
        if shared.damage.is_in(partition) {
            return None;
        }
        let (chosen, next) = with_serving(cells, partition, |primary| {
            let (entries, next) =
                shared.engine.live_entries(partition, Space::Keys(database), position, STEP_KEYS);
            primary.choose_victims(&shared.allowances, (database, wanted), &entries, (position, next))
        })??;
        if chosen.is_empty() {
            return Some((Evicted::default(), next));
        }
        let victims = Vec::from_iter(read_entries(&shared.engine, partition, &chosen).iter().map(Victim::of));
        let evicted = with_serving(cells, partition, |primary| {
            let (here, now) = cells.surroundings(partition);
            primary.evict((&here, &now), partition, &victims, Reply::Nobody)
        })??;
        Some((evicted, next))
    }
}
