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

/// Longest time for which one round searches. The next one continues where it ended.
const ROUND_MS_MAX: u64 = 10;
/// Longest time of a round that finds much to remove: a quarter of the pause between rounds, as in Redis.
const BUSY_ROUND_MS_MAX: u64 = 125;
/// Removals after which a round gets no further time, so that they leave room for the writes of clients.
const BUSY_ROUND_KEYS_MAX: usize = 4096;
/// A page has much to remove if one in so many of its keys has expired.
const KEYS_PER_EXPIRED: usize = 10;
/// Keys that are examined between two looks at the clock.
const PAGE_KEYS: usize = 64;
/// Time for which a primary serves before it ends receipts. After an outage, the confirmations that have
/// waited at their entry nodes arrive first (rule R21).
const RECEIPT_GRACE_MS: u64 = 5_000;

/// The time of one round, in milliseconds of the monotonic clock.
struct Round {
    end_ms: u64,
    latest_ms: u64,
    removed: usize,
}

impl Round {
    fn begin(now_ms: u64) -> Self {
        Self { end_ms: now_ms + ROUND_MS_MAX, latest_ms: now_ms + BUSY_ROUND_MS_MAX, removed: 0 }
    }

    /// Gives back the time of a page that had much to remove: DBSIZE counts its keys until then.
    fn note_page(&mut self, (examined, expired): (usize, usize), had_alarm: bool, took_ms: u64) {
        self.removed += expired;
        let was_worth_it = had_alarm || expired * KEYS_PER_EXPIRED >= examined.max(1);
        if was_worth_it && self.removed < BUSY_ROUND_KEYS_MAX {
            self.end_ms = (self.end_ms + took_ms).min(self.latest_ms);
        }
    }
}

impl Maintenance {
    /// Removes the expired keys of the partitions that this node serves, as many as the time of a round
    /// allows.
    pub(super) fn remove_expired(&self) {
        // Otherwise the round would pass its keys in vain. The pauses come each second, so the rounds that
        // reach a key could all fall into one, and the elements of its receipt would never return.
        if self.cells.pauses_writes() {
            return;
        }
        let mut round = Round::begin(self.shared.host.monotonic_ms());
        let mut place = self.expiring_from.lock();
        for _ in all_partitions() {
            let (partition, from) = *place;
            let is_due = self.shared.engine.partition_stats(partition).expiring_keys > 0
                && self.cells.serves(partition);
            if !is_due {
                self.served_since_ms.lock().remove(&partition);
            }
            let next = if is_due { self.remove_expired_of(partition, from, &mut round) } else { None };
            *place = next.map_or(((partition + 1) % PARTITIONS, 0), |next| (partition, next));
            if is_due && self.shared.host.monotonic_ms() >= round.end_ms {
                return;
            }
        }
    }

    /// Removes the expired keys of a page that begins at this position. Returns the position of the next
    /// page.
    fn remove_expired_of(&self, partition: Partition, from: u64, round: &mut Round) -> Option<u64> {
        let began_ms = self.shared.host.monotonic_ms();
        let ends_receipts =
            began_ms >= *self.served_since_ms.lock().entry(partition).or_insert(began_ms) + RECEIPT_GRACE_MS;
        // Of a damaged record, the healer takes care: the next pass finds it restored.
        let mut page = self.shared.engine.expiring_page(partition, from, PAGE_KEYS).ok()?;
        let (now_ms, mut has_answered) = (self.shared.time.now_ms(), false);
        let examined = page.keys.len();
        page.keys.retain(|key| key.expiry_ms != 0 && key.expiry_ms <= now_ms);
        page.keys.retain(|key| ends_receipts || !is_receipt(&key.key));
        let counts = (examined, page.keys.len());
        for expired in page.keys {
            let action = match is_alarm(&expired.key) {
                false if is_receipt(&expired.key) => {
                    let (key, purpose) = (expired.key.clone(), Purpose::Expire);
                    Some(Action::Once(Box::new(Once { key, number: 0, until_ms: 0, purpose })))
                }
                false => Some(Action::Inspect),
                // An alarm may cost hundreds of pages. The next pass finds those that this round has no time
                // for.
                true if has_answered && self.shared.host.monotonic_ms() >= round.latest_ms => None,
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
        round.note_page(counts, has_answered, self.shared.host.monotonic_ms() - began_ms);
        page.next
    }

    /// Returns the action that removes the due fields of the hash that an alarm names.
    fn answer(&self, alarm: &Bytes) -> Option<Action> {
        let key = self.shared.engine.read(alarm).ok()??.value?;
        Some(Action::Transaction(answer_alarm(alarm.clone(), key, Tuning::default())))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the number of such pages that one round handles if each takes a millisecond.
    fn pages(expired: usize, has_alarm: bool) -> u64 {
        let (mut round, mut now_ms) = (Round::begin(0), 0);
        while now_ms < round.end_ms {
            round.note_page((PAGE_KEYS, expired), has_alarm, 1);
            now_ms += 1;
        }
        now_ms
    }

    #[test]
    fn round_lasts_longer_while_it_finds_expired_hashes_or_many_keys_and_stays_bounded() {
        assert_eq!([pages(0, false), pages(1, false)], [10, 10]);
        assert_eq!([pages(1, true), pages(8, false), pages(64, false)], [125, 125, 73]);
    }
}
