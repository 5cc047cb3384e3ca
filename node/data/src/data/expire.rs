//! Removal of expired keys that no client reads: their space is freed, and subscribers are notified soon.
//!
//! Only the primary expires a key (rule R13), so this reads the key like a client: the primary then orders
//! the tombstone. An expired *alarm* stands for the due fields of a hash, and an expired *receipt* may have
//! elements to put back.

use bytes::Bytes;
use caskade_engine::slots::{PARTITIONS, all_partitions};
use caskade_engine::spaces::{is_alarm, is_receipt};

use super::cells::Reply;
use super::execute::Readable;
use super::maintenance::Maintenance;
use crate::id::Partition;
use crate::kv::answer_alarm;
use crate::kv::{Action, Once, Operation, Purpose, Tuning};

/// Longest time of one round. The next one continues where it ended.
const ROUND_MS_MAX: u64 = 10;
/// Keys that are examined between two looks at the clock.
const PAGE_KEYS: usize = 64;

impl Maintenance {
    /// Removes the expired keys of the partitions that this node serves, as many as the time of a round
    /// allows.
    pub(super) fn remove_expired(&self) {
        // Otherwise the round would pass its keys in vain. The pauses come each second, so the rounds that
        // reach a key could all fall into one, and the elements of its receipt would never return.
        if self.cells.pauses_writes() {
            return;
        }
        let end_ms = self.shared.host.monotonic_ms() + ROUND_MS_MAX;
        let mut place = self.expiring_from.lock();
        for _ in all_partitions() {
            let (partition, from) = *place;
            let is_due = self.shared.engine.partition_stats(partition).expiring_keys > 0
                && self.cells.serves(partition);
            let next = if is_due { self.remove_expired_of(partition, from, end_ms) } else { None };
            *place = next.map_or(((partition + 1) % PARTITIONS, 0), |next| (partition, next));
            if is_due && self.shared.host.monotonic_ms() >= end_ms {
                return;
            }
        }
    }

    /// Removes the expired keys of a page that begins at this position. Returns the position of the next
    /// page.
    fn remove_expired_of(&self, partition: Partition, from: u64, end_ms: u64) -> Option<u64> {
        // Of a damaged record, the healer takes care: the next pass finds it restored.
        let page = self.shared.engine.expiring_page(partition, from, PAGE_KEYS).ok()?;
        let (now_ms, mut has_answered) = (self.shared.time.now_ms(), false);
        for expired in page.keys.into_iter().filter(|key| key.expiry_ms != 0 && key.expiry_ms <= now_ms) {
            let action = match is_alarm(&expired.key) {
                false if is_receipt(&expired.key) => {
                    let (key, purpose) = (expired.key.clone(), Purpose::Expire);
                    Some(Action::Once(Box::new(Once { key, number: 0, until_ms: 0, purpose })))
                }
                false => Some(Action::Inspect),
                // An alarm may cost hundreds of pages. The next pass finds those that this round has no time
                // for.
                true if has_answered && self.shared.host.monotonic_ms() >= end_ms => None,
                true => {
                    has_answered = true;
                    self.answer(&expired.key)
                }
            };
            if let Some(action) = action {
                let operation = Operation { key: expired.key, action };
                drop(self.cells.execute_on(partition, &operation, Reply::Nobody, Readable::Disk));
            }
        }
        page.next
    }

    /// Returns the action that removes the due fields of the hash that an alarm names.
    fn answer(&self, alarm: &Bytes) -> Option<Action> {
        let key = self.shared.engine.read(alarm).ok()??.value?;
        Some(Action::Transaction(answer_alarm(alarm.clone(), key, Tuning::default())))
    }
}
