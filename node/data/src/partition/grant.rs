//! Grants the locks of a transaction at the primary of one partition, and reads its keys. Pure: no I/O, no
//! clock.
//!
//! Invariants: a key has one lock at a time. No late request renews the lock of a transaction that has voted.

use std::collections::BTreeMap;

use bytes::Bytes;
use caskade_base::mutation::{Mutation, planted};
use caskade_engine::spaces::{Space, is_internal, space_of};
use caskade_kv::{Failure, Outcome, TransactionId, TwoPhase, beyond_limit};

use super::Writes;
use super::execute::{Decided, Stopped, Waiter};
use super::locks::Stage;
use super::primary::Primary;
use super::surroundings::{Conditions, Surroundings};
use super::transaction::{OUTCOME_BYTES_MAX, TOO_MUCH, refused};
use super::two_phase::LOCK_MS;
use super::version::version;

/// Upper bound of the bytes of pending pages in the answer to a lock.
const LOCK_PAGES_BYTES_MAX: u64 = 64 << 10;
/// Upper bound of the transactions that lock keys of one partition at one time; others wait.
const HELD_MAX: usize = 64;
/// Upper bound of those and of the decisions that the partition keeps.
const NOTES_MAX: usize = 1024;

/// Returns the refusal of a lock whose values have these bytes, for which its entry node has not reserved
/// memory. An entry node of an earlier release takes it for the refusal without a size, and asks again, too.
fn lock_needs(bytes: u64) -> Failure {
    beyond_limit(&format!("{TOO_MUCH}: {bytes} bytes"))
}

/// Returns the size in such a refusal.
pub(crate) fn needs_of_lock(failure: &Failure) -> Option<u64> {
    let Failure::Refused(text) = failure else { return None };
    text.strip_prefix(TOO_MUCH)?.strip_prefix(": ")?.split(' ').next()?.parse().ok()
}

impl<A, R, D> Primary<A, Waiter<R>, D> {
    /// Decides a message that asks for locks.
    pub(super) fn lock<N: Surroundings>(
        &mut self,
        node: &N,
        now: &Conditions,
        id: TransactionId,
        message: &TwoPhase,
    ) -> Result<Decided, Stopped<N::Damage>> {
        let (&TwoPhase::Acquire { ref keys, ref blind, waits, bytes_max: mut room }
        | &TwoPhase::Hide { ref keys, ref blind, waits, bytes_max: mut room }) = message
        else {
            return Ok(Decided::unmet());
        };
        // A delayed request may arrive at any later stage. Nobody waits for its answer.
        if self.locks.stage(id).is_some() && !self.locks.is_locked(id) && !planted(Mutation::LateLock) {
            return Ok(Decided::unmet());
        }
        let locking = self.locks.held.iter().filter(|held| !held.keys.is_empty()).count();
        let is_full = locking >= HELD_MAX || self.locks.held.len() >= NOTES_MAX;
        // The entry node repeats the message if this node's lease ended during the first execution.
        let is_full = is_full && self.locks.stage(id).is_none();
        if is_full || self.locks.blocks(Some(id), keys.iter(), true) {
            // A prepared transaction needs no further lock, so a wait for it closes no circle.
            let waits = waits || !is_full && !self.locks.may_lock_more(id, keys);
            return if waits { Err(Stopped::Locked) } else { Ok(Decided::unmet()) };
        }
        let mut entries = Vec::with_capacity(keys.len() + 1);
        // Events depend on the former state.
        let unread = if now.notified.select_any() { &[][..] } else { blind };
        let is_read = |place: u32| unread.binary_search(&place).is_err();
        let is_deleted = |place: u32| blind.binary_search(&(place | TwoPhase::DELETED)).is_ok();
        let fetched = keys.iter().zip(0..).filter(|(_, place)| is_read(*place) && !is_deleted(*place));
        let pending_bytes = |key| Some(self.newest_pending(key)?.stored_bytes());
        let needed =
            fetched.map(|(key, _)| pending_bytes(key).unwrap_or_else(|| node.stored_bytes(key))).sum();
        // The estimate is a little high, and must refuse nothing at the fixed limit.
        if needed > room && room < OUTCOME_BYTES_MAX as u64 {
            return Err(lock_needs(needed).into());
        }
        for (key, place) in keys.iter().zip(0..) {
            let found = match (is_read(place), is_deleted(place)) {
                (false, _) => None,
                (true, true) => self.newest_outline(node, key, &mut false)?,
                (true, false) => self.newest_entry(node, key, &mut false)?,
            };
            let bytes = found.as_ref().map_or(0, |entry| entry.value.len() as u64);
            room = room.checked_sub(bytes).ok_or_else(|| refused(TOO_MUCH))?;
            entries.push(Ok(Outcome::Entry(found)));
        }
        entries.extend(self.next_time_ms(now).map(|time_ms| Ok(Outcome::Integer(time_ms.cast_signed()))));
        let hides = matches!(message, TwoPhase::Hide { .. }) && !planted(Mutation::ReadPastLock);
        let saw_pending = hides && self.follows_visible_keys(keys);
        entries.push(Ok(Outcome::Set { version: Some(version(self.term(), self.last())), old: None }));
        entries.extend(self.pending_pages(keys, room).map(Ok));
        let shown_us = node.shown_time_us(now.cluster_ms);
        entries.extend(shown_us.map(|time_us| Ok(Outcome::Integers(vec![Some(time_us.cast_signed())]))));
        self.locks.remove(id);
        let stage = Stage::Locked { until_ms: now.now_ms + LOCK_MS, hides };
        let is_locked = |key: &&Bytes| !planted(Mutation::AbsentUnlocked) || self.is_live(node, key);
        self.locks.hold(id, keys.iter().filter(is_locked).cloned().collect(), stage, now.now_ms);
        Ok(Decided { saw_pending, ..Decided::of(Outcome::Transaction(Some(entries)), Vec::new()) })
    }

    /// Returns whether a transaction on these keys follows pending writes of other keys, whose former values
    /// can still be read. It must not take effect before those.
    fn follows_visible_keys(&self, keys: &[Bytes]) -> bool {
        let mut records =
            self.pending(Writes { first: 0, last: u64::MAX }).flat_map(|(_, records, _)| records);
        keys.iter().any(|key| self.is_in_doubt(key))
            && records.any(|record| !is_internal(&record.key) && keys.binary_search(&record.key).is_err())
    }

    /// Returns the pages of the pending writes of these keys. The entry node probably needs them, and its own
    /// copy may lack them.
    fn pending_pages(&self, keys: &[Bytes], room: u64) -> Option<Outcome> {
        let writes = BTreeMap::from_iter(keys.iter().filter_map(|key| self.written_with(key)));
        let mut room = room.min(LOCK_PAGES_BYTES_MAX);
        let pages = writes
            .into_values()
            .flatten()
            .filter(|it| it.value.is_some() && space_of(&it.key) == Space::Pages);
        let pages = Vec::from_iter(pages.map_while(|page| {
            let page = self.newest_pending(&page.key)?;
            room = room.checked_sub(page.stored_bytes())?;
            Some((page.key.clone(), page.value.clone()))
        }));
        (!pages.is_empty()).then_some(Outcome::Pages(pages))
    }
}
