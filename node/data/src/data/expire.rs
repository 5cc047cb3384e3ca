//! Removal of expired keys that no client reads: their space is freed, and subscribers are notified soon.
//!
//! Only the primary expires a key (rule R13), so this reads the key like a client: the primary then orders
//! the tombstone.

use caskade_engine::slots::{PARTITIONS, all_partitions};

use super::cells::Reply;
use super::maintenance::Maintenance;
use crate::id::Partition;
use crate::kv::{Action, Operation};

/// Longest time of one round. The next one continues where it ended.
const ROUND_MS_MAX: u64 = 10;
/// Keys that are examined between two looks at the clock.
const PAGE_KEYS: usize = 64;

impl Maintenance {
    /// Removes the expired keys of the partitions that this node serves, as many as the time of a round
    /// allows.
    pub(super) fn remove_expired(&self) {
        let end_ms = self.shared.host.monotonic_ms() + ROUND_MS_MAX;
        let mut place = self.expiring_from.lock();
        for _ in all_partitions() {
            let (partition, from) = *place;
            let is_due = self.shared.engine.partition_stats(partition).expiring_keys > 0
                && self.cells.serves(partition);
            let next = if is_due { self.remove_expired_of(partition, from) } else { None };
            *place = next.map_or(((partition + 1) % PARTITIONS, 0), |next| (partition, next));
            if is_due && self.shared.host.monotonic_ms() >= end_ms {
                return;
            }
        }
    }

    /// Removes the expired keys of a page that begins at this position. Returns the position of the next
    /// page.
    fn remove_expired_of(&self, partition: Partition, from: u64) -> Option<u64> {
        // Of a damaged record, the healer takes care: the next pass finds it restored.
        let page = self.shared.engine.expiring_page(partition, from, PAGE_KEYS).ok()?;
        let now_ms = self.shared.time.now_ms();
        for expired in page.keys.into_iter().filter(|key| key.expiry_ms != 0 && key.expiry_ms <= now_ms) {
            let read = Operation { key: expired.key, action: Action::Inspect };
            drop(self.cells.execute_once(partition, &read, Reply::Nobody));
        }
        page.next
    }
}
