//! Keeps the appends of a partition gapless, without letting one wait for the sync of another.
//!
//! The writer of a partition gives its appends the number of a *chain*. Invariant: after an append has
//! failed, every later one of its chain fails with the same error, also if it is queued already. So the log
//! holds a prefix of each chain, and the writer repeats the rest under a new number.

use std::collections::BTreeMap;
use std::num::NonZeroU64;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;

use crate::error::AppendError;
use crate::slots::Partition;

/// A chain, by its partition and number.
pub(super) type Chain = (Partition, NonZeroU64);

/// The last broken chain of each partition. Its former chains have no appends behind that one.
#[derive(Default)]
pub(super) struct BrokenChains {
    /// Spares the lock in a log that has never failed.
    has_any: AtomicBool,
    by_partition: Mutex<BTreeMap<Partition, (NonZeroU64, AppendError)>>,
}

impl BrokenChains {
    pub(super) fn note(&self, chain: Option<Chain>, error: &AppendError) {
        if let Some((partition, number)) = chain {
            self.by_partition.lock().insert(partition, (number, error.clone()));
            self.has_any.store(true, Ordering::Release);
        }
    }

    /// Returns the error that has broken one of these chains.
    pub(super) fn check(&self, chains: impl IntoIterator<Item = Chain>) -> Result<(), AppendError> {
        if !self.has_any.load(Ordering::Acquire) {
            return Ok(());
        }
        let by_partition = self.by_partition.lock();
        chains.into_iter().try_for_each(|(partition, number)| match by_partition.get(&partition) {
            Some((broken, error)) if *broken == number => Err(error.clone()),
            _ => Ok(()),
        })
    }
}
