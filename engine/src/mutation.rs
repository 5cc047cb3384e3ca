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

/// The active one of a list of planted bugs, by its number; 0: none.
#[doc(hidden)]
#[derive(Debug, Default)]
pub struct BugSwitch(std::sync::atomic::AtomicU8);

impl BugSwitch {
    /// Whether this build has planted bugs.
    pub const IS_BUILT: bool = cfg!(all(feature = "mutations", debug_assertions));

    /// Creates a switch without an active bug.
    pub const fn new() -> Self {
        Self(std::sync::atomic::AtomicU8::new(0))
    }

    /// Activates the bug with this number in place of any other.
    pub fn set(&self, number: u8) {
        self.0.store(number, std::sync::atomic::Ordering::Relaxed);
    }

    /// Returns whether the bug with this number is active: the constant `false` in a build without bugs.
    #[inline]
    pub fn is(&self, number: u8) -> bool {
        Self::IS_BUILT && self.0.load(std::sync::atomic::Ordering::Relaxed) == number
    }
}

/// Declares an enum of planted bugs, with its list and its switch. Each crate declares the bugs that it
/// contains, so that a new one does not compile the crates below it again.
#[doc(hidden)]
#[macro_export]
macro_rules! planted_bugs {
    (
        $(#[$about:meta])*
        pub enum $name:ident {
            $(#[$about_first:meta])* $first:ident,
            $( $(#[$about_bug:meta])* $bug:ident, )*
        }
    ) => {
        $(#[$about])*
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        #[repr(u8)]
        pub enum $name { $(#[$about_first])* $first = 1, $( $(#[$about_bug])* $bug, )* }

        const _: () = {
            static PLANTED: $crate::BugSwitch = $crate::BugSwitch::new();

            impl $name {
                /// Every bug of this list.
                #[doc(hidden)]
                pub const LIST: [Self; [$name::$first, $($name::$bug),*].len()] =
                    [Self::$first, $(Self::$bug),*];

                /// Activates it in this process, if this build has planted bugs.
                #[doc(hidden)]
                pub fn plant(self) {
                    PLANTED.set(self as u8);
                }

                /// Returns whether it is active.
                #[doc(hidden)]
                #[inline]
                pub fn is_planted(self) -> bool {
                    PLANTED.is(self as u8)
                }
            }
        };
    };
}

planted_bugs! {
    /// A planted bug in the pure code of collections, which shares no other crate with the node's switches.
    /// The node's planted bug of the same name describes it.
    #[doc(hidden)]
    pub enum Flaw {
        TreeIdOfKey,
        ExpiringPages,
        LostPageIsEmpty,
        EntryIdOfClock,
        HideExpiredField,
        CommitAfterRefusal,
        StepsInPlace,
        PagingDropsExpiry,
        FinishWithoutPull,
        MoverKeepsDeleted,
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
