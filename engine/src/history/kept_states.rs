//! The earlier states of partitions that merges must keep, because the owner may have to return to them.
//!
//! A state is named by a version: it has the newest record of each key up to that version. So a replaced
//! record belongs to the states from its own version up to, and without, that of its successor.

use std::fmt;
use std::sync::Arc;

use parking_lot::Mutex;

use crate::record::Version;
use crate::slots::Partition;

/// The states of one partition that stay in the data files.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeptStates {
    /// No write up to this version is taken back. Its state stays, and so do all later ones.
    pub confirmed: Version,
    /// Single states below `confirmed` that stay too, ascending.
    pub earlier: Vec<Version>,
    /// The `earlier` states need no key whose newest record has this version, or a higher one.
    pub final_from: Version,
}

impl KeptStates {
    /// The states of a partition that takes no write back.
    pub const PRESENT_ONLY: Self = Self { confirmed: Version::MAX, earlier: Vec::new(), final_from: 0 };

    /// Returns the newest kept state that may have a replaced record; `None` if a merge may drop it.
    pub fn needing(&self, record: ReplacedRecord) -> Option<Version> {
        let ReplacedRecord { version, successor_max, newest } = record;
        if successor_max > self.confirmed {
            return Some(successor_max - 1);
        }
        let has_it = |state: &Version| (version..successor_max).contains(state) && newest < self.final_from;
        self.earlier.iter().copied().rfind(has_it)
    }

    /// Returns the oldest kept state from this version on. Among the records of a key that share it, only the
    /// newest one is needed.
    pub(crate) fn first_from(&self, version: Version) -> Version {
        self.earlier.iter().copied().find(|state| *state >= version).unwrap_or(version.max(self.confirmed))
    }

    pub(crate) fn contains(&self, state: Version) -> bool {
        state >= self.confirmed || self.earlier.contains(&state)
    }
}

/// The versions by which a replaced record is judged.
#[derive(Clone, Copy, Debug)]
pub struct ReplacedRecord {
    /// Its own version.
    pub version: Version,
    /// Upper bound of the version of the next record of its key.
    pub successor_max: Version,
    /// The version of the newest record of its key.
    pub newest: Version,
}

/// The replaced records that one data file holds for one state.
#[derive(Clone, Copy, Debug)]
pub(crate) struct KeptBytes {
    pub(crate) partition: Partition,
    /// The newest state that may have one of them.
    pub(crate) state: Version,
    pub(crate) bytes: u64,
}

/// The findings of a merge about the replaced records of one data file. A start begins without them.
#[derive(Debug, Default)]
pub(crate) struct KeptInFile {
    /// Ascending by partition and state.
    pub(crate) shares: Vec<KeptBytes>,
    /// Whether the file has no other records.
    pub(crate) is_whole_file: bool,
}

impl KeptInFile {
    /// Returns a version from which no state needs a record of a partition in this file.
    pub(crate) fn successor_max(&self, partition: Partition) -> Version {
        let end = self.shares.partition_point(|share| share.partition <= partition);
        match self.shares[..end].last() {
            Some(share) if self.is_whole_file && share.partition == partition => share.state + 1,
            _ => Version::MAX,
        }
    }
}

type StatesOfPartition = Arc<dyn Fn(Partition) -> KeptStates + Send + Sync>;

/// The owner's function that names the kept states. Merges call it, so that a write needs no further work.
pub(crate) struct KeptStatesSource(Mutex<Option<StatesOfPartition>>);

impl KeptStatesSource {
    pub(crate) fn new() -> Self {
        Self(Mutex::new(Some(Arc::new(|_| KeptStates::PRESENT_ONLY))))
    }

    /// Replaces the function. Without one, no merge begins.
    pub(crate) fn set(&self, states: Option<StatesOfPartition>) {
        *self.0.lock() = states;
    }

    pub(crate) fn is_known(&self) -> bool {
        self.0.lock().is_some()
    }

    /// Returns the kept states of a partition: all of them, unless they are known.
    pub(crate) fn of(&self, partition: Partition) -> KeptStates {
        let all = KeptStates { confirmed: 0, ..KeptStates::PRESENT_ONLY };
        self.0.lock().as_ref().map_or(all, |states| states(partition))
    }
}

impl fmt::Debug for KeptStatesSource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("KeptStatesSource").field("is_known", &self.is_known()).finish()
    }
}
