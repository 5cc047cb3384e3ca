//! The appends of replicated writes: they have their primary's time, depend on each other, and may sync late.

use super::{AppendError, Appended, Record, Store, Urgency};

impl Store {
    /// Queues records like [`Store::enqueue`], with the time that the history shows for them, in milliseconds
    /// since 1970. `None`: the time of the store's clock; 0: before the history began. A store that keeps no
    /// history writes no time.
    pub fn enqueue_at<F>(&self, records: &[Record], written_ms: Option<u64>, done: F)
    where
        F: FnOnce(Result<Appended, AppendError>) + Send + 'static,
    {
        self.0.log.enqueue(records, written_ms, Box::new(done));
    }

    /// Queues records of one partition like [`Store::enqueue_at`]. After an append has failed, all later ones
    /// with the same partition and `chain` fail, too. The caller makes one such call at a time for a
    /// partition, and never returns to an earlier chain.
    #[doc(hidden)]
    pub fn enqueue_in<F>(
        &self,
        chain: Option<std::num::NonZeroU64>,
        records: &[Record],
        written_ms: Option<u64>,
        done: F,
    ) where
        F: FnOnce(Result<Appended, AppendError>) + Send + 'static,
    {
        self.0.log.enqueue_in(chain, records, (written_ms, &[]), Box::new(done));
    }

    /// Sets whether appends of values draw on the reserve of a full disk, down to its last quarter. The owner
    /// then appends only writes that it can no longer refuse, and those that lead to less data.
    #[doc(hidden)]
    pub fn lend_reserve(&self, is_lent: bool) {
        self.0.directory.reserve().lend(is_lent);
    }

    /// Returns the bytes that [`Store::lend_reserve`] can still give to values.
    #[doc(hidden)]
    pub fn lendable_bytes(&self) -> u64 {
        self.0.directory.reserve().lendable()
    }

    /// Does what [`Store::begin_commit`] does, after the wait that this urgency allows.
    #[doc(hidden)]
    pub fn schedule_commit(&self, urgency: Urgency) {
        self.0.log.schedule_commit(urgency);
    }

    /// Returns the urgency of the waiting appends, for the caller of [`Store::take_appends`].
    #[doc(hidden)]
    pub fn urgency(&self) -> Option<Urgency> {
        self.0.log.urgency()
    }
}
