//! Takes back the *strays* before a reassembly, or after a give-up (rule R31).
//!
//! A stray is a record that a later primary never had. It may be half of an atomic write by now, or a page
//! that no longer fits its head. So its key gets the state with which that primary began. Invariant: the
//! record that does so is newer than the stray, is no stray itself, and is older than each write of the term.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use bytes::Bytes;
use caskade_base::mutation::{Mutation, planted};
use caskade_cluster::state::absence::TermStart;
use caskade_engine::Record;

use super::ids::{KeyPosition, ListedRecord, RecordVersion};
use crate::partition::{DataBug, first_reversal, reversal_version, version};

/// The ground on which a recovery trusts the records that strays have replaced.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Evidence {
    /// The files of the base yield the digest with which the term began. A reassembly needs that.
    DigestOfBase,
    /// They are the newest earlier records in the files of all copies. That proves nothing, so a give-up uses
    /// them only where the checksums of a collection do.
    FilesOfAllCopies,
}

/// Reason why a partition waits for its primary, or for an operator.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WaitReason {
    /// Only the primary has its tail.
    TailIsLost,
    /// No digest covers the record that the stray of a source has replaced.
    SourceHasStray,
    /// The files of the base do not yield the digest.
    DigestDiffers,
}

impl fmt::Display for WaitReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::TailIsLost => "clients may have read writes that only the primary has",
            Self::SourceHasStray => "a stand-in has a write that the primary never had",
            Self::DigestDiffers => "this copy cannot return to the state with which the primary began",
        })
    }
}

/// A search in the data files for the newest record of some keys up to a version.
#[derive(Debug)]
pub struct FormerLookup {
    /// The keys.
    pub positions: BTreeSet<KeyPosition>,
    /// The highest version with which the primary began.
    pub up_to: RecordVersion,
    /// The digest of its copy at that time.
    pub digest: u64,
}

/// The strays of a recovery. Its owner answers each lookup, from the newest term to the oldest.
#[derive(Debug)]
pub struct StrayReversal<'a> {
    starts: &'a [TermStart],
    evidence: Evidence,
    /// The strays of each start that has had no lookup yet.
    open: Vec<BTreeSet<KeyPosition>>,
    records: BTreeMap<Bytes, Record>,
}

/// Returns the index of the newest start that makes a version a stray.
pub(super) fn start_without(starts: &[TermStart], RecordVersion(found): RecordVersion) -> Option<usize> {
    starts.iter().rposition(|start| start.tail.highest < found && found < first_reversal(start.term))
}

impl<'a> StrayReversal<'a> {
    pub(super) fn new(starts: &'a [TermStart], evidence: Evidence) -> Self {
        Self { starts, evidence, open: vec![BTreeSet::new(); starts.len()], records: BTreeMap::new() }
    }

    /// Notes a record if it is a stray of a start without a lookup; returns whether it did.
    pub(super) fn note_if_stray(&mut self, record: ListedRecord) -> bool {
        let Some(start) = start_without(&self.starts[..self.open.len()], record.version) else {
            return false;
        };
        self.open[start].insert(record.position);
        true
    }

    /// Returns the next lookup; `None` once every stray is taken back.
    pub fn next_lookup(&mut self) -> Option<FormerLookup> {
        let positions = std::iter::from_fn(|| self.open.pop()).find(|positions| !positions.is_empty())?;
        let tail = self.starts[self.open.len()].tail;
        Some(FormerLookup { positions, up_to: RecordVersion(tail.highest), digest: tail.digest })
    }

    /// Takes the result of the last lookup: the records of all searched copies, with a tombstone for a key
    /// that one did not have yet.
    ///
    /// # Errors
    /// There is no result, because the files do not yield the digest.
    pub fn answer(&mut self, found: Option<Vec<Record>>) -> Result<(), WaitReason> {
        let is_proven = self.evidence == Evidence::DigestOfBase;
        if is_proven && planted(Mutation::KeepStrayOfBase) {
            return Err(WaitReason::DigestDiffers);
        }
        let mut found = found.ok_or(WaitReason::DigestDiffers)?;
        found.sort_by(|one, other| one.key.cmp(&other.key).then(other.version.cmp(&one.version)));
        found.dedup_by(|one, other| one.key == other.key);
        let TermStart { term, tail, .. } = self.starts[self.open.len()];
        for record in found {
            debug_assert!(record.version <= tail.highest, "the primary may have had the record");
            if !is_proven {
                // It may be the stray of an earlier term.
                self.note_if_stray(ListedRecord::from(&record));
            }
            let key = if DataBug::StraysShareVersion.is_planted() { &[][..] } else { &record.key };
            let of_term = reversal_version(term, key);
            debug_assert!(
                (first_reversal(term)..version(term, 0)).contains(&of_term),
                "it precedes the term"
            );
            let version = self.records.get(&record.key).map_or(of_term, |later| later.version);
            self.records.insert(record.key.clone(), Record { version, ..record });
        }
        Ok(())
    }

    /// Returns the records that replace the strays, by key.
    pub fn into_records(self) -> BTreeMap<Bytes, Record> {
        debug_assert!(self.open.is_empty(), "every lookup is answered");
        self.records
    }
}
