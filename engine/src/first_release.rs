//! The interface of release 13ac6ed: the names of its root, and the methods that its [`Engine`] had.
//!
//! Each forwards to the present item of the same meaning, so that programs of that release compile. The
//! documentation hides them: a new program uses the modules and [`Store`].

use std::io;
use std::path::Path;
use std::sync::Arc;

use crate::engine::Engine;
use crate::error::{AppendError, ReadError};
pub use crate::error::{IoError, MergeError, ScanError, SnapshotError};
pub use crate::inspect::{
    Damage, DamagedKey, DataFileKind, Dumped, DumpedRecord, FileInspection, HintState, InspectError,
    InspectOptions, Inspection, Quarantined, RecordStats as RecordFigures, dump, dump_on, inspect,
    inspect_on,
};
pub use crate::options::{BadIndex, BadMergeWindow, BadSyncPolicy, Budget, Index, MergeWindow};
use crate::record::{Record, USER_FLAGS_MAX, Version};
use crate::replicated::Store;
pub use crate::replicated::{Appended, Conflict, DamagedStretch, InventoryEntry, Scrubbed};
pub use crate::scan::{KeyInfo, KeysPage, POSITION_STEP, RangePage, Scan, after_prefix};
pub use crate::slots::{PARTITIONS, Partition, SLOTS, partition_of, partition_of_prefix, slot_of};
use crate::snapshot::Snapshot;
pub use crate::snapshot::restore_on;
pub use crate::stats::{EngineStats, PartitionStats};
pub use crate::task::{Merged, Progress, TaskKind, TaskState, TaskStatus};
pub use crate::testing::{
    Fault, FaultyFileSystem, FileCall, FileHandle, FileSystem, MAPPING_STEP, Mapping, Moment, OpenMode,
    RealFileSystem, WritableMapping,
};

/// Restores a snapshot on the operating system's file system; `progress` counts the bytes of data files.
pub fn restore_watched(snapshot: &Path, to: &Path, progress: &Progress) -> Result<Snapshot, SnapshotError> {
    let file_system: Arc<dyn FileSystem> = Arc::new(RealFileSystem);
    crate::snapshot::restore_watched(&file_system, snapshot, to, progress)
}

/// Defines methods that call the method of [`Store`] after the `=`.
macro_rules! forward {
    ($(fn $name:ident($($argument:ident: $type:ty),*) $(-> $result:ty)? = $present:ident;)+) => {$(
        #[doc(hidden)]
        pub fn $name(&self, $($argument: $type),*) $(-> $result)? {
            Store(self.0.clone()).$present($($argument),*)
        }
    )+};
}

impl Engine {
    forward! {
        fn publish(appended: Appended) = publish;
        fn inventory(partition: Partition) -> Vec<InventoryEntry> = inventory;
        fn read_positions(partition: Partition, at: &[u64])
            -> Result<Vec<Record>, ReadError> = read_positions;
        fn keys_page(partition: Partition, from: u64, limit: usize)
            -> Result<KeysPage, ReadError> = keys_page;
        fn commit_appends() -> bool = commit_appends;
        fn tend() -> Result<Merged, MergeError> = run_once;
        fn mark_clean(partition: Partition, up_to: Version) = mark_clean;
        fn keep(name: &str, bytes: &[u8]) -> Result<(), IoError> = write_metadata;
        fn kept(name: &str) -> Result<Option<Vec<u8>>, IoError> = read_metadata;
        fn find_conflict(records: &[Record]) -> Option<Conflict> = find_conflict;
        fn sealed_files() -> Vec<u64> = sealed_files;
        fn damaged_files() -> Vec<u64> = damaged_files;
        fn scrub(file_id: u64, from: u64, bytes_max: u64) -> Scrubbed = scrub;
        fn records_within(file_id: u64, offset: u64, bytes: u64)
            -> Vec<(Partition, InventoryEntry)> = records_within;
        fn read_version(partition: Partition, position: u64, version: Version)
            -> Result<Option<Record>, ReadError> = read_version;
        fn entries_of(key: &[u8]) -> Vec<InventoryEntry> = entries_of;
        fn retire(file_id: u64, stretches: &[DamagedStretch]) -> bool = retire;
        fn lost_files() -> Vec<u64> = lost_files;
        fn give_up_lost() -> Result<(), MergeError> = give_up_lost;
    }

    /// Rejects flags that only a replicated store takes, such as those of a head.
    fn check_flags(&self, records: &[Record]) -> Result<(), AppendError> {
        if records.iter().all(|record| record.user_flags <= USER_FLAGS_MAX) {
            return Ok(());
        }
        let reason = io::Error::new(io::ErrorKind::InvalidInput, "a record's flags have more than 38 bits");
        Err(AppendError::Io(IoError::new("append to", self.0.directory.path(), reason)))
    }

    #[doc(hidden)]
    pub fn apply(&self, records: Vec<Record>) -> Result<(), AppendError> {
        self.check_flags(&records)?;
        self.0.apply(records)
    }

    #[doc(hidden)]
    pub fn append<F>(&self, records: Vec<Record>, done: F)
    where
        F: FnOnce(Result<Appended, AppendError>) + Send + 'static,
    {
        match self.check_flags(&records) {
            Ok(()) => Store(self.0.clone()).append(records, done),
            Err(error) => done(Err(error)),
        }
    }

    #[doc(hidden)]
    pub fn restore<F>(&self, record: Record, done: F)
    where
        F: FnOnce(Result<bool, AppendError>) + Send + 'static,
    {
        Store(self.0.clone()).restore(record, done);
    }
}
