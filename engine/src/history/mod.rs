//! History: overwritten and deleted records that a store keeps for a time, so that its owner can look back.
//!
//! While it is kept, each appended record carries its time, and merges keep the records that they drop, in
//! *history files*: data files and hint files under names of their own. Invariants:
//! - No start reads a history file into the keydir. So nothing in it returns by itself, and merges drop
//!   tombstones as they do without a history.
//! - All records of a history file were replaced before the time in its name, or are tombstones of nothing
//!   but history. So the files of one time are removed as a whole when that time is old enough.
//! - The history is complete from [`HistoryStatus::complete_since_ms`] on: that time is raised, on disk too,
//!   before a history file is removed, and before a record is appended while the time is not known.
//!   If that write fails, the store removes the former state: a start that finds none has no history.
//! - When a record may be lost, for example because a merge drops it without keeping it, the store removes
//!   the whole history and starts a new one ([`History::restart`]). The lost record may be a tombstone:
//!   without it, the history would show an older value of a deleted key.

#[doc(hidden)]
pub mod kept_states;

use std::fmt;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use parking_lot::Mutex;

use crate::clock;
use crate::directory::{Directory, PastId, read_small};
use crate::error::IoError;
use crate::format::{decode_history, encode_history};

/// Part of the history files that one round removes where space is low: one in this many, the oldest first.
const LOW_SPACE_SHARE: usize = 4;

/// Begin of a history that is complete only from the moment on at which its clock knows the time.
const NOT_YET_MS: u64 = u64::MAX;

/// Limits of the history of a store.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct HistoryLimits {
    /// Time in milliseconds for which overwritten and deleted records are kept; 0: they are not.
    pub keep_ms: u64,
    /// Limit in bytes of the history files together; the oldest ones are removed first.
    pub bytes_max: u64,
}

/// Extent of the history of a store.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct HistoryStatus {
    /// The present limits.
    pub limits: HistoryLimits,
    /// Time in milliseconds since 1970 from which on every change is known; `None`: no history is kept, or
    /// its clock does not know the time yet, or a damaged data file is not healed yet.
    pub complete_since_ms: Option<u64>,
    /// Bytes of the history files.
    pub bytes: u64,
    /// Bytes of history files that were removed before their time since the store was opened: for lack of
    /// disk space, or because records were lost.
    pub given_up_bytes: u64,
}

/// A function that returns the time in milliseconds since 1970; `None` while it is not known.
pub(crate) type Clock = Arc<dyn Fn() -> Option<u64> + Send + Sync>;

/// A history file.
#[derive(Clone, Debug)]
pub(crate) struct HistoryFile {
    pub(crate) id: PastId,
    pub(crate) bytes: u64,
}

/// The history of an open store.
pub(crate) struct History {
    directory: Arc<Directory>,
    clock: OnceLock<Clock>,
    is_kept: AtomicBool,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    limits: HistoryLimits,
    /// Time since which the history is complete, or [`NOT_YET_MS`].
    since_ms: u64,
    /// Time up to which the history files were removed: an interrupted removal leaves some on disk.
    gone_ms: u64,
    /// Whether files up to `gone_ms` may still exist, because their removal has failed.
    has_remains: bool,
    /// The history files, oldest first.
    files: Vec<HistoryFile>,
    given_up_bytes: u64,
    /// Whether the disk lacks this state.
    is_unsaved: bool,
}

impl State {
    /// Returns the number of files, the oldest ones, that are beyond the limits.
    fn over_limits(&self, now_ms: u64) -> usize {
        let HistoryLimits { keep_ms, bytes_max } = self.limits;
        let mut bytes: u64 = self.files.iter().map(|file| file.bytes).sum();
        let is_over = |file: &&HistoryFile| {
            let is_old = keep_ms == 0 || file.id.until_ms.saturating_add(keep_ms) <= now_ms;
            let is_over = is_old || bytes > bytes_max;
            bytes -= file.bytes;
            is_over
        };
        self.whole_merges(self.files.iter().take_while(is_over).count())
    }

    /// Returns this number of files, or more: those of one merge are removed together.
    fn whole_merges(&self, mut count: usize) -> usize {
        while let (Some(last), Some(next)) = (count.checked_sub(1), self.files.get(count))
            && self.files.get(last).is_some_and(|last| last.id.until_ms == next.id.until_ms)
        {
            count += 1;
        }
        count
    }
}

impl fmt::Debug for History {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("History").field("state", &self.state).finish_non_exhaustive()
    }
}

impl History {
    /// Continues the history of a store with these history files, under its last limits.
    pub(crate) fn open(directory: Arc<Directory>, files: &[PastId]) -> Result<Self, IoError> {
        let bytes = read_small(&**directory.file_system(), &directory.history_path());
        let no_history = [0, 0, 0, files.last().map_or(0, |last| last.until_ms)];
        let [keep_ms, bytes_max, since_ms, gone_ms] =
            bytes.ok().and_then(|bytes| decode_history(&bytes)).unwrap_or(no_history);
        let limits = HistoryLimits { keep_ms, bytes_max };
        let with_length = |id: &PastId| {
            let bytes = directory.len_of(&directory.past_path(*id))?;
            Ok(HistoryFile { id: *id, bytes })
        };
        let files = files.iter().map(with_length).collect::<Result<Vec<_>, IoError>>()?;
        let left_over = files.partition_point(|file| file.id.until_ms <= gone_ms);
        let mut state = State { limits, since_ms, gone_ms, files, ..State::default() };
        remove_oldest(&directory, &mut state, left_over);
        let is_kept = AtomicBool::new(keep_ms > 0);
        Ok(Self { directory, clock: OnceLock::new(), is_kept, state: Mutex::new(state) })
    }

    /// Sets the clock whose times the records get; only the first call has an effect.
    pub(crate) fn set_clock(&self, clock: Clock) {
        drop(self.clock.set(clock));
    }

    /// Returns the time in milliseconds since 1970; `None` while the clock does not know it.
    pub(crate) fn now_ms(&self) -> Option<u64> {
        self.clock.get().map_or_else(|| Some(clock::now_ms()), |clock| clock())
    }

    /// Returns the time for a record that is appended now: the owner's, or else the clock's. 0 if no history
    /// is kept or the time is not known.
    pub(crate) fn stamp_ms(&self, owner_ms: Option<u64>) -> u64 {
        if !self.is_kept() {
            return 0;
        }
        if let Some(owner_ms) = owner_ms {
            return owner_ms;
        }
        self.now_ms().map_or_else(
            || {
                let mut state = self.state.lock();
                if state.since_ms != NOT_YET_MS {
                    self.raise_since(&mut state, NOT_YET_MS);
                }
                0
            },
            |now_ms| now_ms.max(1),
        )
    }

    /// Lets a history begin whose clock did not know the time when it should.
    fn begin_late(&self, state: &mut State) {
        if state.since_ms == NOT_YET_MS
            && let Some(now_ms) = self.now_ms()
        {
            state.since_ms = now_ms;
            state.is_unsaved = true;
        }
    }

    /// Returns whether merges keep what they drop.
    pub(crate) fn is_kept(&self) -> bool {
        self.is_kept.load(Ordering::Acquire)
    }

    /// Returns whether a merge that begins now loses no history: it has to know the time.
    pub(crate) fn can_keep(&self) -> bool {
        !self.is_kept() || self.now_ms().is_some()
    }

    /// Changes the limits. A history that begins is complete from now on; the files of one that ends are
    /// removed by the next [`Self::prune`].
    pub(crate) fn set_limits(&self, limits: HistoryLimits) -> Result<(), IoError> {
        let mut state = self.state.lock();
        let begins = state.limits.keep_ms == 0;
        state.limits = limits;
        self.is_kept.store(limits.keep_ms > 0, Ordering::Release);
        if begins {
            state.since_ms = self.now_ms().unwrap_or(NOT_YET_MS);
        }
        self.save(&mut state)
    }

    pub(crate) fn status(&self) -> HistoryStatus {
        let mut state = self.state.lock();
        self.begin_late(&mut state);
        HistoryStatus {
            limits: state.limits,
            complete_since_ms: Some(state.since_ms).filter(|&since| self.is_kept() && since != NOT_YET_MS),
            bytes: state.files.iter().map(|file| file.bytes).sum(),
            given_up_bytes: state.given_up_bytes,
        }
    }

    /// Returns the time up to which files were removed.
    pub(crate) fn removed_ms(&self) -> u64 {
        let state = self.state.lock();
        // A clock that was wrong may have given a file a time to come.
        state.gone_ms.min(state.since_ms)
    }

    /// Returns the history files, oldest first.
    pub(crate) fn files(&self) -> Vec<HistoryFile> {
        self.state.lock().files.clone()
    }

    /// Returns the history files that the next [`Self::prune`] removes for their age or their size.
    pub(crate) fn files_over_limits(&self) -> Vec<HistoryFile> {
        let state = self.state.lock();
        let count = state.over_limits(self.now_ms().unwrap_or(0));
        state.files.iter().take(count).cloned().collect()
    }

    /// Adds a complete history file.
    pub(crate) fn add(&self, file: HistoryFile) {
        let mut state = self.state.lock();
        let at = state.files.partition_point(|other| other.id <= file.id);
        state.files.insert(at, file);
    }

    /// Removes the whole history, because a record is lost that may have been a part of it.
    pub(crate) fn restart(&self) {
        if self.is_kept() {
            let mut state = self.state.lock();
            let count = state.files.len();
            state.gone_ms = state.files.last().map_or(0, |last| last.id.until_ms).max(state.gone_ms);
            self.raise_since(&mut state, self.now_ms().unwrap_or(NOT_YET_MS));
            state.given_up_bytes += remove_oldest(&self.directory, &mut state, count);
            // Files of the same period can be inherited again, unless they would mix with remains.
            if !state.has_remains {
                state.gone_ms = 0;
                self.raise_since(&mut state, 0);
            }
        }
    }

    fn raise_since(&self, state: &mut State, since_ms: u64) {
        state.since_ms = state.since_ms.max(since_ms);
        if let Err(error) = self.save(state) {
            tracing::warn!(%error, "cannot note the end of a part of the history; it is tried again");
        }
    }

    fn save(&self, state: &mut State) -> Result<(), IoError> {
        let HistoryLimits { keep_ms, bytes_max } = state.limits;
        let bytes = encode_history([keep_ms, bytes_max, state.since_ms, state.gone_ms]);
        state.is_unsaved = true;
        let path = self.directory.history_path();
        if let Err(error) = self.directory.write_small(&path, &bytes) {
            // The former state may claim history that is about to be removed. A removal needs no space.
            self.directory.remove_all([path].into_iter())?;
            return Err(error);
        }
        state.is_unsaved = false;
        Ok(())
    }

    /// Removes the history files that are too old or too many; where space is low, more of them.
    pub(crate) fn prune(&self, is_space_low: bool) {
        let mut state = self.state.lock();
        self.begin_late(&mut state);
        // Without the time no file is too old.
        let now_ms = self.now_ms().unwrap_or(0);
        let over = state.over_limits(now_ms);
        let for_space = if is_space_low { state.files.len().div_ceil(LOW_SPACE_SHARE) } else { 0 };
        let count = state.whole_merges(over.max(for_space));
        if let Some(last) = count.checked_sub(1).and_then(|last| state.files.get(last)) {
            let gone_ms = last.id.until_ms;
            state.gone_ms = gone_ms.max(state.gone_ms);
            // A clock that was wrong may have given a file a time to come.
            self.raise_since(&mut state, if now_ms == 0 { gone_ms } else { gone_ms.min(now_ms) });
            remove_oldest(&self.directory, &mut state, over);
            state.given_up_bytes += remove_oldest(&self.directory, &mut state, count - over);
        } else if state.is_unsaved {
            let since_ms = state.since_ms;
            self.raise_since(&mut state, since_ms);
        }
    }
}

/// Removes this number of history files, the oldest ones, and returns their bytes. Before that, the state on
/// disk must say that they are gone.
fn remove_oldest(directory: &Directory, state: &mut State, count: usize) -> u64 {
    let gone: Vec<HistoryFile> = state.files.drain(..count).collect();
    if gone.is_empty() {
        return 0;
    }
    // First the name of the hint, which must not outlive the file.
    let paths =
        gone.iter().flat_map(|file| [directory.past_hint_path(file.id), directory.past_path(file.id)]);
    if let Err(error) = directory.remove_all(paths) {
        tracing::warn!(%error, "cannot remove history files; the next start tries it again");
        state.has_remains = true;
    }
    let bytes = gone.iter().map(|file| file.bytes).sum();
    tracing::info!(files = gone.len(), bytes, "removed history files");
    bytes
}
