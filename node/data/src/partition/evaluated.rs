//! Serves the transactions that this node evaluates without locks, outside the mutex of their partition.
//! Pure: no I/O, no clock.
//!
//! Invariant (rule R39): such a transaction takes effect when its primary compares its keys, and only if all
//! have the records that it has read, and none is locked.

use bytes::Bytes;
use caskade_engine::spaces::is_internal;
use caskade_kv::{Entry, Evaluated, Outcome};

use super::DataBug;
use super::execute::{Decided, Stopped, Waiter, entry, record};
use super::primary::{Phase, Primary};
use super::surroundings::{Conditions, Surroundings};
use super::transaction::READ_BYTES_MAX;
use super::two_phase::check_share;

impl<A, R, D> Primary<A, Waiter<R>, D> {
    /// Returns the newest records of keys, published or pending. Returns `None` if an evaluation would be
    /// wasted: a key is locked, cold or damaged, or this node does not serve the partition.
    pub(crate) fn read_unlocked<N: Surroundings>(
        &self,
        node: &N,
        now: &Conditions,
        keys: &[Bytes],
    ) -> Option<Vec<Option<Entry>>> {
        if self.phase() != Phase::Serving || !now.leased || self.locks.blocks(None, keys.iter(), true) {
            return None;
        }
        let mut room: usize = READ_BYTES_MAX;
        let mut entries: Vec<Option<Entry>> = Vec::with_capacity(keys.len());
        for key in keys {
            let found: Option<Entry> = self.newest(node, key).ok()?.0.and_then(entry);
            room = room.checked_sub(found.as_ref().map_or(0, |entry| entry.value.len()))?;
            entries.push(found);
        }
        Some(entries)
    }

    /// Decides to order the writes of an evaluation, if its keys are unchanged.
    pub(super) fn decide_evaluated<N: Surroundings>(
        &self,
        node: &N,
        now: &Conditions,
        evaluated: &Evaluated,
    ) -> Result<Decided, Stopped<N::Damage>> {
        let Evaluated { read, follows_term, share } = evaluated;
        if self.locks.blocks(None, evaluated.keys(), !share.writes.is_empty())
            && !DataBug::LockedKeyIsNoConflict.is_planted()
        {
            return Err(Stopped::Locked);
        }
        let conflict = || Ok(Decided::of(Outcome::Changed(false), Vec::new()));
        if follows_term.is_some_and(|term| term != self.term()) {
            return conflict();
        }
        let mut saw_pending: bool = follows_term.is_some();
        for (key, version) in read {
            let is_unchanged: bool = match self.newest_pending(key) {
                Some(pending) => {
                    saw_pending |= self.is_in_doubt(key) && !DataBug::UnlockedReadShowsPending.is_planted();
                    *version == if pending.value.is_some() { pending.version } else { 0 }
                }
                None if *version == 0 => self.newest_outline(node, key, &mut false)?.is_none(),
                None => node.is_newest(key, *version),
            };
            let is_overlooked: bool = DataBug::AbsentKeyIsNotCompared.is_planted() && *version == 0
                || DataBug::WrittenKeyIsNotCompared.is_planted()
                    && share.writes.iter().any(|(written, _)| written == key);
            if !is_unchanged && !is_overlooked {
                return conflict();
            }
        }
        check_share(share, now.value_bytes_max)?;
        let records = share.writes.iter().map(|(key, effect)| record(key.clone(), effect.clone()));
        let events = share.events.iter().filter(|(key, it)| now.notified.select(*it) && !is_internal(key));
        Ok(Decided {
            saw_pending,
            events: events.cloned().collect(),
            ..Decided::writing(Outcome::Changed(true), records.collect())
        })
    }
}
