//! State of merges: the running one, the space, the clean partitions, the restores that a merge waits for.
//!
//! It knows no store; [`crate::core::Core`] holds it.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use parking_lot::Mutex;

use crate::history::kept_states::KeptStatesSource;
use crate::options::{Compression, MergeWindow, Options};
use crate::record::Version;
use crate::slots::{Partition, all_partitions};
use crate::task::TaskStatus;

/// Interval at which a merge checks whether the running restores have ended.
const RESTORE_CHECK_PAUSE: Duration = Duration::from_millis(1);
/// Number of checks after which the merge gives up; it is retried later.
const RESTORE_CHECKS_MAX: u32 = 1000;

/// The [`Options`] that decide which files are merged, and when. An owner can replace them.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Policy {
    pub(crate) trigger: u8,
    pub(crate) trigger_bytes: u64,
    pub(crate) small_file: u64,
    pub(crate) window: MergeWindow,
    pub(crate) compression: Compression,
}

impl Policy {
    fn of(options: &Options) -> Self {
        Self {
            trigger: options.merge_trigger,
            trigger_bytes: options.merge_trigger_bytes,
            small_file: options.merge_small_file,
            window: options.merge_window,
            compression: options.compression,
        }
    }
}

/// State that merges keep between runs.
#[derive(Debug)]
pub(crate) struct Merges {
    /// Held during a run, and by operations that need the files to stay. Meanwhile only log files are added,
    /// and no data file is removed.
    pub(crate) running: Mutex<()>,
    pub(crate) stop: AtomicBool,
    /// Whether a lookup has found files without hints during a run.
    pub(crate) are_hints_wanted: AtomicBool,
    /// Whether files are also due because tombstones wait for them.
    pub(crate) frees_tombstones: AtomicBool,
    /// Whether the owner needs the memory of the tombstones.
    pub(crate) memory_short: AtomicBool,
    /// Whether the owner of a replicated store has allowed packed files.
    pub(crate) may_pack: AtomicBool,
    pub(crate) kept_states: KeptStatesSource,
    policy: Mutex<Policy>,
    /// The store is being closed: a run must stop, and no other may begin.
    closing: AtomicBool,
    /// Limit of the bytes that a run may copy; lowered after a run that found no room.
    pub(crate) copied_max: AtomicU64,
    /// Whether space is low: merges then ignore their window and their budget.
    space_low: AtomicBool,
    /// The version up to which each partition is clean, as its owner declared; by partition.
    clean: Vec<AtomicU64>,
    /// Copy of the eras file's versions of collected tombstones, for readers that must not wait for the disk.
    collected: Mutex<Vec<Version>>,
    pub(crate) status: Mutex<Option<TaskStatus>>,
    pub(crate) restores: Restores,
    /// Ids of files that could not be read at the start: their records are unknown.
    pub(crate) unreadable: Mutex<Vec<u64>>,
}

impl Merges {
    pub(crate) fn new(options: &Options, unreadable: Vec<u64>, collected: Vec<Version>) -> Self {
        Self {
            running: Mutex::new(()),
            frees_tombstones: AtomicBool::new(false),
            memory_short: AtomicBool::new(false),
            may_pack: AtomicBool::new(false),
            kept_states: KeptStatesSource::new(),
            stop: AtomicBool::new(false),
            are_hints_wanted: AtomicBool::new(false),
            policy: Mutex::new(Policy::of(options)),
            closing: AtomicBool::new(false),
            space_low: AtomicBool::new(false),
            copied_max: AtomicU64::new(u64::MAX),
            clean: all_partitions().map(|_| AtomicU64::new(0)).collect(),
            collected: Mutex::new(collected),
            status: Mutex::new(None),
            restores: Restores::default(),
            unreadable: Mutex::new(unreadable),
        }
    }

    /// Returns the present triggers and window.
    pub(crate) fn policy(&self) -> Policy {
        *self.policy.lock()
    }

    /// Takes the triggers and the window of these options.
    pub(crate) fn set_policy(&self, options: &Options) {
        *self.policy.lock() = Policy::of(options);
    }

    pub(crate) fn set_compression(&self, compression: Compression) {
        self.policy.lock().compression = compression;
    }

    /// Returns the status of the running merge, or else of the last one.
    pub(crate) fn status(&self) -> Option<TaskStatus> {
        self.status.lock().clone()
    }

    /// Makes a running merge end soon; everything it did not complete stays unchanged.
    pub(crate) fn stop(&self) {
        self.stop.store(true, Ordering::Release);
    }

    /// Declares a partition clean up to this version.
    pub(crate) fn mark_clean(&self, partition: Partition, up_to: Version) {
        if let Some(clean) = self.clean.get(usize::from(partition)) {
            clean.fetch_max(up_to, Ordering::AcqRel);
        }
    }

    /// Revokes the declaration of [`Self::mark_clean`] for a dropped partition.
    pub(crate) fn forget_clean(&self, partition: Partition) {
        if let Some(clean) = self.clean.get(usize::from(partition)) {
            clean.store(0, Ordering::Release);
        }
    }

    /// Returns the version up to which a partition is clean.
    pub(crate) fn clean_up_to(&self, replicated: bool, partition: Partition) -> Version {
        if !replicated {
            return Version::MAX;
        }
        self.clean.get(usize::from(partition)).map_or(0, |clean| clean.load(Ordering::Acquire))
    }

    /// Returns the version of the newest tombstone of a partition that a merge has dropped; 0: none.
    pub(crate) fn collected(&self, partition: Partition) -> Version {
        self.collected.lock().get(usize::from(partition)).copied().unwrap_or(0)
    }

    /// Sets these versions for all partitions, once the eras file has them.
    pub(crate) fn set_collected(&self, collected: &[Version]) {
        collected.clone_into(&mut self.collected.lock());
    }

    /// Sets whether space is low.
    pub(crate) fn set_space_low(&self, low: bool) {
        if self.space_low.swap(low, Ordering::AcqRel) != low {
            tracing::info!(low, "the low-space state of the store has changed");
        }
    }

    /// Returns whether space or memory is short, so that merges are due early and at any hour.
    pub(crate) fn is_urgent(&self) -> bool {
        self.is_space_low() || self.memory_short.load(Ordering::Relaxed)
    }

    /// Returns whether space is low.
    pub(crate) fn is_space_low(&self) -> bool {
        self.space_low.load(Ordering::Acquire)
    }

    /// Makes a running merge end soon, and all later ones at once.
    pub(crate) fn stop_for_good(&self) {
        self.closing.store(true, Ordering::Release);
    }

    /// Returns whether the store is being closed.
    pub(crate) fn is_closing(&self) -> bool {
        self.closing.load(Ordering::Acquire)
    }

    /// Returns whether the running merge must end.
    pub(crate) fn stopped(&self) -> bool {
        self.stop.load(Ordering::Acquire) || self.is_closing()
    }
}

/// Number of running restores.
#[derive(Debug, Default)]
pub(crate) struct Restores(Arc<AtomicUsize>);

impl Restores {
    /// Counts a restore until the returned value is dropped.
    pub(crate) fn begin(&self) -> Restoring {
        self.0.fetch_add(1, Ordering::SeqCst);
        Restoring(self.0.clone())
    }

    /// Waits until no restore runs; returns whether this happened in time.
    pub(crate) fn wait(&self) -> bool {
        for _ in 0..RESTORE_CHECKS_MAX {
            if self.0.load(Ordering::SeqCst) == 0 {
                return true;
            }
            std::thread::sleep(RESTORE_CHECK_PAUSE);
        }
        false
    }
}

/// A running restore.
#[must_use = "merges wait only while it exists"]
pub(crate) struct Restoring(Arc<AtomicUsize>);

impl Drop for Restoring {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::SeqCst);
    }
}
