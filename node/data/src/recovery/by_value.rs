//! Judges the records of a copy that returns after a takeover or a give-up (rules R10 and R32).
//!
//! Invariants: a write of the present generation always stays. Among the records of merged copies, the newest
//! one wins, so neither their order nor a repeated merge changes the result.

use caskade_base::id::Term;
use caskade_cluster::state::OlderGeneration;
use caskade_engine::Record;
use caskade_kv::collection::Head;
use caskade_kv::is_head;

use super::ids::{KeyPosition, ListedRecord, RecordVersion, versions_at};
use crate::partition::{Origin, SEQUENCE_MAX, version};

/// Decision on a record of an older generation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MergeVerdict {
    /// Order the record again.
    Write,
    /// Ignore the record: it is superseded, or present already.
    Leave,
    /// Ignore the record and report the key: both sides changed it.
    Conflict,
    /// Ignore the record and report the key: it is a head, and neither side has one of its pages.
    Incomplete,
}

/// The versions up to which the absence of a record from an unmerged copy means a deletion.
#[derive(Clone, Copy, Debug, Default)]
pub struct TombstoneHorizon {
    /// For records that a merge has taken from the copy's side.
    pub(crate) own: u64,
    /// For the primary's other records.
    pub(crate) shared: u64,
}

impl TombstoneHorizon {
    /// Returns whether a copy that lacks a live record of the primary has deleted it.
    pub(crate) fn deletes(self, here: u64, origin: Option<Origin>) -> bool {
        match origin.unwrap_or(Origin::Own(here)) {
            Origin::Own(version) => (1..=self.shared).contains(&version),
            Origin::Merged(version) => version <= self.own,
        }
    }
}

/// The primary's knowledge of one key.
#[derive(Debug, Default)]
pub struct LocalKey {
    /// Its newest record, pending or published, including tombstones.
    pub(crate) newest: Option<Record>,
    pub(crate) origin: Option<Origin>,
    /// The origin of a write of it in a share that was open at the loss.
    pub(crate) open_write: Option<Origin>,
    /// The version up to which it was deleted if it has no record.
    pub(crate) deleted_up_to: u64,
}

impl LocalKey {
    /// Describes a key outside of transactions. `merged` is the version that its record had in a merged copy.
    pub fn new(newest: Option<Record>, merged: Option<RecordVersion>) -> Self {
        Self { newest, origin: merged.map(|version| Origin::Merged(version.0)), ..Self::default() }
    }

    /// Returns whether a record that is left deletes an absent key. Its origin then keeps a further copy from
    /// bringing the key back.
    pub(crate) fn needs_origin_of(&self, theirs: &Record) -> bool {
        self.newest.is_none()
            && theirs.value.is_none()
            && theirs.version > self.deleted_up_to
            && !matches!(self.origin, Some(Origin::Merged(_)))
    }
}

/// The relation of a returning copy to the primary's.
#[derive(Clone, Copy, Debug)]
pub struct MergeRule {
    /// The loss that has left the copy behind.
    pub unmerged: OlderGeneration,
    /// The last term of both branches of the topology log, if the copy is of another one.
    pub common: Option<Term>,
}

impl MergeRule {
    /// Returns the positions of the copy's records to examine. Both lists ascend by position.
    pub(crate) fn unseen(&self, mine: &[ListedRecord], theirs: &[ListedRecord]) -> Vec<KeyPosition> {
        // Without a bound, a newer record here was written later, or is indistinguishable from such a record.
        let is_bounded = self.unmerged.seen.is_some();
        let is_examined = |it: &&ListedRecord| {
            self.is_unseen(it.version)
                && versions_at(mine, it.position)
                    .all(|mine| mine < it.version || is_bounded && mine > it.version)
        };
        let mut positions = Vec::from_iter(theirs.iter().filter(is_examined).map(|it| it.position));
        positions.dedup();
        positions
    }

    /// Returns whether a version is of the older generation, and may be unknown to the base.
    pub(crate) fn is_unseen(&self, RecordVersion(theirs): RecordVersion) -> bool {
        theirs < version(self.unmerged.first_term, 0) && self.unmerged.seen.is_none_or(|seen| theirs > seen)
    }

    /// Returns whether a version of the primary was written after the two sides parted.
    pub(crate) fn is_changed_here(&self, RecordVersion(mine): RecordVersion) -> bool {
        mine >= version(self.unmerged.first_term, 0)
            || self.common.is_some_and(|term| mine > version(term, SEQUENCE_MAX))
    }

    /// Decides on a record of the copy.
    pub fn judge(&self, local: &LocalKey, theirs: &Record) -> MergeVerdict {
        debug_assert!(local.newest.as_ref().is_none_or(|mine| mine.key == theirs.key), "both are of one key");
        let write_if = |is_newer: bool| if is_newer { MergeVerdict::Write } else { MergeVerdict::Leave };
        if !self.is_unseen(RecordVersion(theirs.version)) {
            return MergeVerdict::Leave;
        }
        let (mine, here) = match (&local.newest, local.origin) {
            (_, Some(Origin::Merged(origin))) => return write_if(origin < theirs.version),
            (None, _) | (_, Some(Origin::Own(0))) => {
                // A deletion matters only if an open share would create the key.
                let has_effect = theirs.value.is_some()
                    || local.open_write.is_some_and(|it| it.version() < theirs.version);
                return write_if(has_effect && theirs.version > local.deleted_up_to);
            }
            (Some(mine), Some(Origin::Own(origin))) => (mine, origin),
            (Some(mine), None) => (mine, mine.version),
        };
        if here >= version(self.unmerged.first_term, 0) {
            let is_conflict = self.unmerged.seen.is_some() && !has_same_content(mine, theirs);
            return if is_conflict { MergeVerdict::Conflict } else { MergeVerdict::Leave };
        }
        // Versions of two branches have no order, so a write of this branch always stays.
        if here < theirs.version && self.is_changed_here(RecordVersion(here)) {
            return MergeVerdict::Conflict;
        }
        write_if(here < theirs.version)
    }
}

/// Returns the head in a record; `None` for a string, a tombstone, or a head of a later layout.
pub(crate) fn head_of(record: &Record) -> Option<Head> {
    record.value.as_ref().filter(|_| is_head(record.user_flags)).and_then(Head::decode)
}

/// Returns whether two records have the same content. The tree id is no part of a collection's content.
pub(crate) fn has_same_content(a: &Record, b: &Record) -> bool {
    let without_id = |record: &Record| {
        let mut head = head_of(record)?;
        head.paging.as_mut()?.id = 0;
        Some(head)
    };
    (a.expiry_ms, a.user_flags) == (b.expiry_ms, b.user_flags)
        && (a.value == b.value || without_id(a).is_some_and(|head| Some(head) == without_id(b)))
}

#[cfg(test)]
mod tests;
