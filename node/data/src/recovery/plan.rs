//! Compares the inventories of the remaining copies, and decides which records this node's copy takes.
//!
//! The record with the highest version wins, unless it is a [stray](super::strays). Invariant: a plan names
//! each position once, and never replaces a record by an older one.

use std::cmp::Reverse;

use caskade_base::mutation::{Mutation, planted};
use caskade_cluster::state::absence::TermStart;

use super::ids::{KeyPosition, ListedRecord, RecordVersion, versions_at};
use super::strays::{Evidence, StrayReversal, WaitReason, start_without};

/// A record that this node's copy lacks, or has in an older version.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NewerRecord {
    /// The newest record of all sources at its position.
    pub record: ListedRecord,
    /// Index of the first source that has it.
    pub source: usize,
}

/// The inventories of the copies, as far as they matter. It takes them in stretches, so that a large
/// partition needs memory only for its differences.
#[derive(Debug)]
pub struct Inventories<'a>(RecoveryPlan<'a>);

/// The records that a copy takes from its sources, and those that it takes back.
#[derive(Debug)]
pub struct RecoveryPlan<'a> {
    starts: &'a [TermStart],
    /// Ascending by position.
    newer: Vec<NewerRecord>,
    own_strays: Vec<ListedRecord>,
}

impl<'a> Inventories<'a> {
    /// Begins a comparison for an absence with these starts of terms.
    pub fn new(starts: &'a [TermStart]) -> Self {
        debug_assert!(starts.is_sorted_by(|one, next| one.term < next.term), "each term begins once");
        Self(RecoveryPlan { starts, newer: Vec::new(), own_strays: Vec::new() })
    }

    /// Adds records of this node's copy. Without a start of a term they change nothing.
    pub fn add_own(&mut self, own: impl Iterator<Item = ListedRecord>) {
        let starts = self.0.starts;
        self.0.own_strays.extend(own.filter(|record| start_without(starts, record.version).is_some()));
    }

    /// Adds records of a source. `own` has this node's records of the same stretch of positions, ascending.
    pub fn add_source(&mut self, source: usize, own: &[ListedRecord], theirs: &[ListedRecord]) {
        debug_assert!(own.is_sorted_by_key(|record| record.position), "an inventory ascends");
        let is_newer = |it: &&ListedRecord| versions_at(own, it.position).all(|mine| mine < it.version);
        self.0.newer.extend(theirs.iter().filter(is_newer).map(|&record| NewerRecord { record, source }));
    }

    /// Ends the comparison.
    pub fn plan(self) -> RecoveryPlan<'a> {
        let Self(mut plan) = self;
        plan.newer.sort_unstable_by_key(|it| (it.record.position, Reverse(it.record.version), it.source));
        plan.newer.dedup_by_key(|it| it.record.position);
        plan
    }
}

impl<'a> RecoveryPlan<'a> {
    /// Returns the records to take, ascending by position.
    pub fn newer(&self) -> &[NewerRecord] {
        &self.newer
    }

    /// Leaves out the records up to the newest tombstone that this copy has dropped. It has had them all, so
    /// it lacks one only because the key was deleted.
    pub fn leave_deleted(&mut self, collected: RecordVersion) {
        self.newer.retain(|it| it.record.version > collected);
    }

    /// Returns the record to take at a position.
    pub fn newer_at(&self, position: KeyPosition) -> Option<NewerRecord> {
        self.newer.binary_search_by_key(&position, |it| it.record.position).ok().map(|at| self.newer[at])
    }

    /// Begins to take back the strays that would be the newest records of their keys.
    ///
    /// # Errors
    /// The evidence cannot cover them.
    pub fn reversal(&self, evidence: Evidence) -> Result<StrayReversal<'a>, WaitReason> {
        let mut reversal = StrayReversal::new(self.starts, evidence);
        let ignores = match evidence {
            Evidence::DigestOfBase => Mutation::IgnoreStrays,
            Evidence::FilesOfAllCopies => Mutation::KeepStrayPage,
        };
        if planted(ignores) {
            return Ok(reversal);
        }
        for newer in &self.newer {
            if reversal.note_if_stray(newer.record) && evidence == Evidence::DigestOfBase {
                return Err(WaitReason::SourceHasStray);
            }
        }
        for stray in self.own_strays.iter().filter(|stray| self.newer_at(stray.position).is_none()) {
            reversal.note_if_stray(*stray);
        }
        Ok(reversal)
    }
}
