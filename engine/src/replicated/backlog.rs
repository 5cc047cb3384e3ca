//! The files that wait for background work, for an owner that watches whether this work keeps up.

use crate::data_file::DataFile;
use crate::error::AppendError;
use crate::merge::UNHINTED_BYTES_MAX;
use crate::options::MergeWindow;
use crate::replicated::Store;

/// Percent of dead bytes from which on a due file counts as waiting. Merges take the deadest files first, so
/// under steady writes they may rightly leave a file with fewer.
const WAITING_DEAD_PERCENT: u8 = 50;

/// A file, and the bytes of it that concern some work.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FileBytes {
    /// Id of the file.
    pub id: u64,
    /// The bytes.
    pub bytes: u64,
}

impl FileBytes {
    fn whole(file: &DataFile) -> Self {
        Self { id: file.id, bytes: file.len() }
    }
}

impl Store {
    /// Returns the complete data files with their lengths, by ascending id. Takes no lock.
    #[doc(hidden)]
    pub fn complete_files(&self) -> Vec<FileBytes> {
        let all = self.0.files.all();
        all.iter().filter(|file| !file.is_active()).map(|file| FileBytes::whole(file)).collect()
    }

    /// Completes the active file unless it is empty, so that it can be verified.
    ///
    /// # Errors
    /// The disk failed, or is full. The call may be repeated.
    #[doc(hidden)]
    pub fn complete_active_file(&self) -> Result<(), AppendError> {
        self.0.log.seal_active().map(drop)
    }

    /// Returns the time of day in which merges may run.
    #[doc(hidden)]
    pub fn merge_window(&self) -> MergeWindow {
        self.0.merges.policy().window
    }

    /// Returns the files that are healed, or due and at least half dead, with their dead bytes.
    #[doc(hidden)]
    pub fn files_awaiting_merge(&self) -> Vec<FileBytes> {
        let percent = u64::from(self.0.merges.policy().trigger.max(WAITING_DEAD_PERCENT));
        let waiting = |file: &DataFile| {
            let dead = crate::merge::dead_bytes(&self.0, file, 0);
            let is_due = file.is_healed() || dead > 0 && dead * 100 >= file.len() * percent;
            is_due.then_some(FileBytes { id: file.id, bytes: dead })
        };
        let all = self.0.files.all();
        all.iter()
            .filter(|file| !file.is_active() && !file.is_damaged())
            .filter_map(|it| waiting(it))
            .collect()
    }

    /// Returns the files without a hint, if they have more bytes than merges may leave so on purpose.
    #[doc(hidden)]
    pub fn files_awaiting_hint(&self) -> Vec<FileBytes> {
        let all = self.0.files.all();
        let mut bytes = 0;
        let unhinted = all.iter().filter(|file| file.lacks_hint()).map(|file| FileBytes::whole(file));
        let is_tolerated = |file: &FileBytes| {
            bytes += file.bytes;
            bytes <= UNHINTED_BYTES_MAX
        };
        unhinted.skip_while(is_tolerated).collect()
    }

    /// Returns the history files that are beyond the limits of the history. May wait for the disk.
    #[doc(hidden)]
    pub fn files_awaiting_trim(&self) -> Vec<FileBytes> {
        let files = self.0.history.files_over_limits();
        files.iter().map(|file| FileBytes { id: file.id.file_id, bytes: file.bytes }).collect()
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use crate::history::HistoryLimits;
    use crate::options::Options;
    use crate::record::Record;
    use crate::replicated::Store;

    #[test]
    fn dead_file_waits_for_a_merge_and_its_history_for_the_next_round() {
        let directory = tempfile::tempdir().unwrap();
        let mut options = Options::new(directory.path());
        options.background = false;
        options.merge_small_file = 0;
        let (store, _) = Store::open(options).unwrap();
        store.set_history(HistoryLimits { keep_ms: 3_600_000, bytes_max: 1 }).unwrap();
        for version in [1, 2] {
            assert_eq!(store.files_awaiting_merge(), []);
            let value = Some(Bytes::from(vec![1; 1000]));
            store
                .apply(vec![Record { key: "key".into(), version, expiry_ms: 0, user_flags: 0, value }])
                .unwrap();
            store.complete_active_file().unwrap();
        }
        let waiting = store.files_awaiting_merge();
        assert_eq!(Vec::from_iter(waiting.iter().map(|file| file.id)), [store.complete_files()[0].id]);
        store.run_once().unwrap();
        assert_eq!((store.files_awaiting_merge().len(), store.files_awaiting_trim().len()), (0, 1));
        store.run_once().unwrap();
        assert_eq!(store.files_awaiting_trim(), []);
    }
}
