//! Orders the tombstones of many expired keys as one write. Pure: no I/O, no clock.
//!
//! The caller finds the keys without the partition's lock. Invariant (rule R13): a key is removed only if the
//! record that has expired is still its newest one, and no transaction has locked it.

use caskade_base::id::Partition;
use caskade_base::mutation::{Mutation, planted};
use caskade_engine::scan::KeyInfo;
use caskade_engine::spaces::is_internal;
use caskade_kv::{Effect, Event, Outcome};

use super::execute::{Waiter, record};
use super::origin::Cause;
use super::pending::Records;
use super::primary::Primary;
use super::surroundings::{Conditions, Surroundings};

impl<A, R, D> Primary<A, Waiter<R>, D> {
    /// Orders one write that removes those of these distinct keys of clients that have expired, and returns
    /// their number. `reply` is answered when it is published. Returns `None` unless this primary can write.
    pub(crate) fn expire<N: Surroundings>(
        &mut self,
        (node, now): (&N, &Conditions),
        partition: Partition,
        keys: &[KeyInfo],
        reply: R,
    ) -> Option<usize> {
        self.begin_removal(node, now, partition)?;
        let mut records = Records::new();
        let mut events = Vec::new();
        for KeyInfo { key, expiry_ms, version } in keys {
            let has_expired = now.has_expired(*expiry_ms) && !planted(Mutation::HideExpired);
            let is_free = !is_internal(key) && !self.locks.blocks(None, [key].into_iter(), true);
            if has_expired && is_free && self.newest_pending(key).is_none() && node.is_newest(key, *version) {
                self.note_expired();
                events.extend(now.notified.select(Event::Expired).then(|| (key.clone(), Event::Expired)));
                records.push(record(key.clone(), Effect::Remove));
            }
        }
        let count = records.len();
        if count > 0 {
            let waiter = Waiter::of(Ok(Outcome::Changed(true)), reply, events);
            self.order_with_origins((node, now), || Cause::Upkeep, records, self.next_time_ms(now), waiter);
        }
        Some(count)
    }
}
