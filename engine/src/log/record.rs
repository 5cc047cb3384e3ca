//! Records on their way through the log: unwritten, then appended; and the callbacks that wait for them.

use std::num::NonZeroU64;

use bytes::Bytes;
use smallvec::SmallVec;

use super::chains::Chain;
use crate::data_file::{Location, Pin};
use crate::error::AppendError;
use crate::format::Era;
use crate::keydir::table::{Entry, Fingerprint};
use crate::keydir::{Candidate, Keydir, position_of};
use crate::record::{Record, Version};
use crate::slots::{Partition, partition_of};

/// Callback that receives the result of an append, exactly once.
pub(crate) type Done = Box<dyn FnOnce(Result<Appended, AppendError>) + Send>;

/// The place of a group of appends, with a pin that keeps its file.
pub(crate) type Place = (Location, Pin);

/// The callback of a queued append, and its records as they are in their group.
pub(crate) type Callback = (Appended, Done);

/// Time and era of one record of an append whose records differ in them.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Stamp {
    /// Time in milliseconds since 1970; 0: none.
    pub(crate) written_ms: u64,
    /// `None`: the present era of its partition.
    pub(crate) era: Option<Era>,
}

/// Records that are in the log and not visible yet: pass it to [`Store::publish`].
///
/// [`Store::publish`]: crate::replicated::Store::publish
///
/// Dropping it leaves the records unpublished until the store is reopened, which finds and publishes them.
#[derive(Clone, Debug)]
#[must_use = "records become visible when this is published"]
pub struct Appended {
    /// Nearly all appends have one record, which needs no allocation.
    pub(crate) records: SmallVec<AppendedRecord, 1>,
    /// Pin of the records' file; `None` until they are written.
    pub(crate) pin: Option<Pin>,
    /// Number of its chain in the partition of its records.
    pub(super) chain: Option<NonZeroU64>,
}

impl Appended {
    pub(super) fn chain(&self) -> Option<Chain> {
        Some((self.records.first()?.partition, self.chain?))
    }

    /// Returns the number of records.
    pub fn len(&self) -> usize {
        self.records.len()
    }

    /// Returns the keys of the records.
    pub fn keys(&self) -> impl Iterator<Item = &Bytes> {
        self.records.iter().map(|record| &record.key)
    }

    /// Returns the version of the first record.
    pub fn version(&self) -> Option<Version> {
        self.records.first().map(|record| record.version)
    }

    /// Returns whether it has no records.
    pub fn is_empty(&self) -> bool {
        self.records.is_empty()
    }
}

/// A record that is appended, with the values computed from its key before any lock of the log is taken.
#[derive(Clone, Debug)]
pub(crate) struct AppendedRecord {
    pub(crate) key: Bytes,
    pub(crate) partition: Partition,
    pub(crate) era: Era,
    pub(crate) position: u64,
    pub(crate) version: u64,
    pub(crate) tombstone: bool,
    pub(crate) expiry_ms: u64,
    /// Place of the record. Until it is written: file 0, and the offset in its group.
    pub(crate) at: Location,
}

impl AppendedRecord {
    /// Prepares a record for the present era of its partition.
    pub(crate) fn new(record: &Record, keydir: &Keydir) -> Self {
        let partition = partition_of(&record.key);
        Self {
            key: record.key.clone(),
            partition,
            era: keydir.era(partition),
            position: position_of(&record.key),
            version: record.version,
            tombstone: record.value.is_none(),
            expiry_ms: record.expiry_ms,
            at: UNWRITTEN,
        }
    }

    pub(crate) fn candidate(&self) -> Candidate<'_> {
        let entry = Entry::new(self.position, self.version, self.at, self.tombstone)
            .with_expiry(self.expiry_ms != 0)
            .with_fingerprint(Fingerprint::of(&self.key));
        Candidate {
            partition: self.partition,
            era: self.era,
            key: &self.key,
            entry,
            expiry_ms: self.expiry_ms,
        }
    }

    /// Returns it with the content of the record that it was made of.
    pub(crate) fn unwritten<'a>(&self, record: &'a Record) -> Unwritten<'a> {
        Unwritten {
            key: &record.key,
            value: record.value.as_deref(),
            version: record.version,
            expiry_ms: record.expiry_ms,
            user_flags: record.user_flags,
            partition: self.partition,
            era: self.era,
            position: self.position,
            at: UNWRITTEN,
        }
    }
}

/// Place of a record that is not written yet.
pub(crate) const UNWRITTEN: Location = Location { file: 0, offset: 0, len: 0 };

/// A record that borrows its bytes from the waiting caller, with its place after it is written.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Unwritten<'a> {
    pub(crate) key: &'a [u8],
    pub(crate) value: Option<&'a [u8]>,
    pub(crate) version: Version,
    pub(crate) expiry_ms: u64,
    pub(crate) user_flags: u64,
    pub(crate) partition: Partition,
    pub(crate) era: Era,
    pub(crate) position: u64,
    pub(crate) at: Location,
}

impl<'a> Unwritten<'a> {
    /// Returns the candidate to publish after the record is written.
    pub(crate) fn candidate(&self) -> Candidate<'a> {
        let entry = Entry::new(self.position, self.version, self.at, self.value.is_none())
            .with_expiry(self.expiry_ms != 0)
            .with_fingerprint(Fingerprint::of(self.key));
        Candidate {
            partition: self.partition,
            era: self.era,
            key: self.key,
            entry,
            expiry_ms: self.expiry_ms,
        }
    }
}
