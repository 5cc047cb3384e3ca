//! Searches the timers of a partition, in steps that hold its lock for a bounded time. Reads no disk.

use std::sync::atomic::Ordering;

use parking_lot::MutexGuard;

use super::Keydir;
use super::timers::{DueCursor, Timer};
use crate::expiry;
use crate::record::Version;
use crate::slots::Partition;

impl Keydir {
    pub(crate) fn set_unix_ahead_ms(&self, ahead_ms: i64) {
        self.unix_ahead_ms.store(ahead_ms, Ordering::Relaxed);
    }

    /// Returns the time of an expiry on the owner's clock.
    pub(crate) fn due_ms(&self, expiry_ms: u64) -> u64 {
        expiry::due_ms(expiry_ms, self.unix_ahead_ms.load(Ordering::Relaxed))
    }

    /// Returns whether an expiry has passed at this time of the owner's clock.
    pub(crate) fn has_expired(&self, expiry_ms: u64, now_ms: u64) -> bool {
        expiry::has_passed(expiry_ms, now_ms, self.unix_ahead_ms.load(Ordering::Relaxed))
    }

    /// Does one [step](super::Timers::step) of a search for due timers. `show` must be short.
    pub(crate) fn due_step(
        &self,
        partition: Partition,
        until_ms: u64,
        from: DueCursor,
        limit: usize,
        show: impl FnMut(&Timer),
    ) -> Option<DueCursor> {
        let mut slice = self.slice(partition).lock();
        slice.timers.follow_unix_time(self.unix_ahead_ms.load(Ordering::Relaxed));
        let next = slice.timers.step(until_ms, from, limit, show);
        // Otherwise the next step would take the lock again before a waiting thread wakes.
        MutexGuard::unlock_fair(slice);
        next
    }

    /// Returns the version and the expiry of the live key at a position, if memory has both for certain.
    pub(crate) fn only_live_key(&self, partition: Partition, position: u64) -> Option<(Version, u64)> {
        let slice = self.slice(partition).lock();
        let mut entries = slice.tables.at(position);
        let entry = entries.next().filter(|entry| !entry.is_tombstone() && entries.next().is_none())?;
        Some((entry.version(), if entry.expires() { slice.timers.expiry_of(position)? } else { 0 }))
    }

    /// Returns the number of a partition's undated timers.
    pub(crate) fn undated(&self, partition: Partition) -> usize {
        self.slice(partition).lock().timers.undated()
    }

    /// Returns the positions of the next undated timers: about `limit`, or fewer.
    pub(crate) fn next_undated(&self, partition: Partition, limit: usize) -> Vec<u64> {
        self.slice(partition).lock().timers.next_undated(limit)
    }

    /// Sets the timer of a position by the versions and expiries that were read there, unless its expiring
    /// records are others by now.
    pub(crate) fn date(&self, partition: Partition, position: u64, read: &[(Version, u64)]) {
        let mut slice = self.slice(partition).lock();
        let expiry_of = |version| read.iter().find(|(other, _)| *other == version).map(|(_, ms)| *ms);
        let expiring = slice.tables.at(position).filter(|entry| entry.expires());
        // `None` is less than any expiry.
        let expiries = expiring.map(|entry| expiry_of(entry.version()));
        if let Some(Some(earliest_ms)) = expiries.min_by_key(|ms| ms.map(|ms| self.due_ms(ms))) {
            slice.timers.date(position, earliest_ms);
        }
    }
}
