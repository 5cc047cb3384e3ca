//! Switches for tests: planted bugs that the simulator must find, the number of partitions, the size of
//! staged copies, and the end of a thread by a panic. They exist only in builds with the feature `mutations`
//! and debug assertions, and are off until a test requests them.

#[cfg(all(feature = "mutations", debug_assertions))]
static BY_AGE: std::sync::atomic::AtomicBool = std::sync::atomic::AtomicBool::new(false);

/// Makes all merges drop every tombstone they find from now on, whatever older records are left.
#[cfg(all(feature = "mutations", debug_assertions))]
pub fn drop_tombstones_by_age() {
    BY_AGE.store(true, std::sync::atomic::Ordering::Relaxed);
}

/// Returns whether merges drop every tombstone.
#[cfg(all(feature = "mutations", debug_assertions))]
pub(crate) fn drops_tombstones_by_age() -> bool {
    BY_AGE.load(std::sync::atomic::Ordering::Relaxed)
}

/// Returns whether merges drop every tombstone: never in this build.
#[cfg(not(all(feature = "mutations", debug_assertions)))]
pub(crate) const fn drops_tombstones_by_age() -> bool {
    false
}

/// A planted bug in the pure code of collections, which shares no other crate with the node's switches. The
/// node's planted bug of the same name describes it.
#[doc(hidden)]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Flaw {
    TreeIdOfKey = 1,
    ExpiringPages,
    LostPageIsEmpty,
    CallAtOwnTime,
    EntryIdOfClock,
    HideExpiredField,
    CommitAfterRefusal,
    StepsInPlace,
    PagingDropsExpiry,
    FinishWithoutPull,
    MoverKeepsDeleted,
}

#[cfg(all(feature = "mutations", debug_assertions))]
static FLAW: std::sync::atomic::AtomicU8 = std::sync::atomic::AtomicU8::new(0);

impl Flaw {
    /// Activates it in this process.
    #[cfg(all(feature = "mutations", debug_assertions))]
    pub fn plant(self) {
        FLAW.store(self as u8, std::sync::atomic::Ordering::Relaxed);
    }

    /// Returns whether it is active.
    #[cfg(all(feature = "mutations", debug_assertions))]
    #[inline]
    pub fn is_planted(self) -> bool {
        FLAW.load(std::sync::atomic::Ordering::Relaxed) == self as u8
    }

    /// Returns whether it is active: never in this build.
    #[cfg(not(all(feature = "mutations", debug_assertions)))]
    #[inline]
    pub const fn is_planted(self) -> bool {
        false
    }
}

/// Number of partitions in this process.
#[cfg(all(feature = "mutations", debug_assertions))]
static PARTITIONS: std::sync::atomic::AtomicU16 = std::sync::atomic::AtomicU16::new(crate::slots::PARTITIONS);

/// Divides the slots into fewer partitions, a power of two, in all stores and clusters of the process: a
/// simulation of them costs less.
#[cfg(all(feature = "mutations", debug_assertions))]
pub fn use_partitions(number: u16) {
    assert!(number.is_power_of_two() && number <= crate::slots::PARTITIONS, "{number} partitions");
    PARTITIONS.store(number, std::sync::atomic::Ordering::Relaxed);
}

/// Returns the number of partitions.
#[cfg(all(feature = "mutations", debug_assertions))]
pub(crate) fn partitions() -> u16 {
    PARTITIONS.load(std::sync::atomic::Ordering::Relaxed)
}

/// Returns the number of partitions.
#[cfg(not(all(feature = "mutations", debug_assertions)))]
pub(crate) const fn partitions() -> u16 {
    crate::slots::PARTITIONS
}

/// Bytes above which a collection is copied through a stage.
#[cfg(all(feature = "mutations", debug_assertions))]
static STAGED_ABOVE: std::sync::atomic::AtomicU64 = std::sync::atomic::AtomicU64::new(u64::MAX);

/// Lets all nodes of the process copy a collection of more than so many bytes through a stage.
#[cfg(all(feature = "mutations", debug_assertions))]
pub fn stage_copies_above(bytes: u64) {
    STAGED_ABOVE.store(bytes, std::sync::atomic::Ordering::Relaxed);
}

/// Returns whether a test requests a stage for a copy of this size.
#[cfg(all(feature = "mutations", debug_assertions))]
pub fn test_stages_copy(bytes: u64) -> bool {
    bytes > STAGED_ABOVE.load(std::sync::atomic::Ordering::Relaxed)
}

/// Returns whether a test requests a stage for a copy of this size: never in this build.
#[cfg(not(all(feature = "mutations", debug_assertions)))]
pub const fn test_stages_copy(_: u64) -> bool {
    false
}

/// Name of the thread that must end.
#[cfg(all(feature = "mutations", debug_assertions))]
static TO_END: std::sync::Mutex<&str> = std::sync::Mutex::new("");

/// Ends the threads of this name, in all stores of the process, by a panic, when they next have work to do.
#[cfg(all(feature = "mutations", debug_assertions))]
pub fn end_thread(name: &'static str) {
    *TO_END.lock().unwrap_or_else(std::sync::PoisonError::into_inner) = name;
}

/// Panics if this thread must end.
#[cfg(all(feature = "mutations", debug_assertions))]
pub(crate) fn end_if_requested(name: &str) {
    let is_named = *TO_END.lock().unwrap_or_else(std::sync::PoisonError::into_inner) == name;
    assert!(!is_named, "a test ended this thread");
}

/// Never panics in this build.
#[cfg(not(all(feature = "mutations", debug_assertions)))]
pub(crate) const fn end_if_requested(_: &str) {}
