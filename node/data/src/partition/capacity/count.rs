//! Counts the bytes of the limited databases in one partition.
//!
//! Invariant: a write counts from its admission on, and a removal from its publication on. So the count is an
//! upper bound, whichever pending writes a failover loses.

use std::collections::{BTreeMap, BTreeSet};

use caskade_engine::spaces::Database;
use caskade_engine::stats::SpaceStats;
use caskade_engine::{Record, Version};

use super::admit::records_of;
use super::gate::Gate;
use super::recency::{Census, Rank, Unseen};
use super::usage::{counted_bytes, database_of};
use crate::partition::action::Writes;
use crate::partition::primary::Primary;

/// The size of one database in one partition.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Bytecount {
    /// Bytes of the published keys, and those that admitted writes add.
    pub(crate) bytes: u64,
    /// Bytes that pending writes remove.
    pub(crate) leaving: u64,
    /// Whether pages may be missing, because the walk through the anchors has not ended.
    pub(crate) is_partial: bool,
}

impl<A, W, D> Primary<A, W, D> {
    /// Tracks exactly these databases from now on. Returns the position of the anchors whose owners
    /// [`Primary::note_owners`] needs next.
    pub(crate) fn track(&mut self, databases: &[Database]) -> Option<u64> {
        if databases.is_empty() {
            self.usage = None;
            return None;
        }
        let usage = self.usage.get_or_insert_default();
        usage.track(databases);
        usage.unread_from
    }

    /// Notes the owners of the anchors between two positions, which were read without the lock.
    pub(crate) fn note_owners(
        &mut self,
        gate: &dyn Gate,
        owners: &[Record],
        (from, next): (u64, Option<u64>),
    ) {
        let Some(usage) = self.usage.as_mut().filter(|usage| usage.unread_from == Some(from)) else { return };
        // The publication of a newer record has noted its pages.
        let present = owners.iter().filter(|owner| gate.has_version(&owner.key, owner.version));
        present.for_each(|owner| usage.note_found(owner));
        usage.unread_from = next;
        usage.surveyed.take_if(|_| next.is_none());
    }

    /// Returns `true` once before a walk through the anchors. A survey may then note their owners.
    pub(crate) fn begins_survey(&mut self) -> bool {
        let usage = self.usage.as_mut().filter(|it| it.unread_from == Some(0) && it.surveyed.is_none());
        usage.map(|usage| usage.surveyed.insert(BTreeSet::new())).is_some()
    }

    /// Notes the owner of the anchor with this version, which a survey has read without the lock.
    pub(crate) fn note_surveyed(&mut self, gate: &dyn Gate, anchor: Version, owner: &Record) {
        if let Some(usage) = &mut self.usage
            && let Some(surveyed) = &mut usage.surveyed
            && gate.has_version(&owner.key, owner.version)
        {
            surveyed.insert(anchor);
            usage.note_found(owner);
        }
    }

    /// Returns whether a survey has noted the owner of the anchor with this version.
    pub(crate) fn is_surveyed(&self, anchor: Version) -> bool {
        self.usage.as_ref().and_then(|usage| usage.surveyed.as_ref()).is_some_and(|it| it.contains(&anchor))
    }

    /// Counts a tracked database, given the store's figures of its keys.
    pub(crate) fn count(&self, gate: &dyn Gate, database: Database, stored: SpaceStats) -> Option<Bytecount> {
        let shares = self.locks.held.iter().filter_map(|held| held.stage.share()).flat_map(records_of);
        let pending = self.pending(Writes { first: 0, last: u64::MAX }).flat_map(|(_, records, _)| records);
        let mut newest = BTreeMap::new();
        for record in pending.cloned().chain(shares).filter(|it| database_of(&it.key) == Some(database)) {
            newest.insert(record.key.clone(), record);
        }
        let usage = self.usage.as_ref()?;
        let tracked = usage.databases.get(&database)?;
        let (mut bytes, mut leaving) = (stored.live_bytes + tracked.page_bytes, 0);
        for (key, record) in newest {
            let old = gate.live_bytes(&key) + usage.page_bytes_of(&key).unwrap_or(0);
            let new = counted_bytes(&record);
            (bytes, leaving) = (bytes + new.saturating_sub(old), leaving + old.saturating_sub(new));
        }
        Some(Bytecount { bytes, leaving, is_partial: usage.unread_from.is_some() })
    }

    /// Adds the ranks of a tracked database with this many keys to a census. The first census of a term
    /// adopts `unseen`.
    pub(crate) fn count_ranks(&mut self, database: Database, keys: u64, unseen: Unseen, census: &mut Census) {
        if let Some(tracked) = self.usage.as_mut().and_then(|usage| usage.databases.get_mut(&database)) {
            tracked.ranks.count(keys, unseen, census);
        }
    }

    /// Unites the rank `kept` of a tracked database with the one above it.
    pub(crate) fn shift_ranks(&mut self, database: Database, kept: Rank) {
        if let Some(tracked) = self.usage.as_mut().and_then(|usage| usage.databases.get_mut(&database)) {
            tracked.ranks.shift(kept);
        }
    }

    /// Returns how many of the partition's tombstones were added since it has lacked a copy. No merge can
    /// drop these (R12).
    pub(crate) fn held_tombstones(&mut self, tombstones: u64, is_whole: bool) -> u64 {
        let Some(usage) = &mut self.usage else { return 0 };
        let before = usage.tombstones.filter(|_| !is_whole).map_or(tombstones, |it| it.min(tombstones));
        usage.tombstones = Some(before);
        tombstones - before
    }
}
