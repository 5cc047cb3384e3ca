//! The place at which a moment of the whole cluster cuts the order of one partition's writes. Pure: no I/O,
//! no clock.
//!
//! A cut is what a crash of all nodes would leave if every ordered write were durable. So a transaction over
//! several partitions may be committed in one cut and only prepared in another: its share then completes that
//! cut, as it would after the crash (docs/design/tools.md#one-moment).

use caskade_base::id::{Partition, Term};
use caskade_kv::{Share, TransactionId};

use super::execute::Waiter;
use super::locks::Stage;
use super::primary::Primary;
use super::surroundings::{Conditions, Surroundings};
use super::version::version;

/// The state of a partition after its newest ordered write.
#[derive(Clone, Debug)]
pub(crate) struct Cut {
    pub(crate) term: Term,
    /// Version of that write. The keys of the prepared shares have lower ones.
    pub(crate) version: u64,
    /// The shares that are prepared, and neither applied nor dropped.
    pub(crate) prepared: Vec<(TransactionId, Share)>,
    /// The transactions that this partition has committed, and whose shares may not all be applied.
    pub(crate) committed: Vec<TransactionId>,
}

impl<A, R, D> Primary<A, Waiter<R>, D> {
    /// Returns the cut after the newest ordered write; `None` unless this primary serves, can read its
    /// journal, and has decided all transactions that may be acknowledged.
    pub(crate) fn cut<N: Surroundings>(
        &mut self,
        node: &N,
        now: &Conditions,
        partition: Partition,
    ) -> Option<Cut> {
        self.open_shares(node, now, partition)?.ok()?;
        if self.has_undecided() {
            return None;
        }
        let version = version(self.term(), self.last());
        let mut cut = Cut { term: self.term(), version, prepared: Vec::new(), committed: Vec::new() };
        for held in &self.locks.held {
            match &held.stage {
                Stage::Committed { .. } => cut.committed.push(held.id),
                stage => cut.prepared.extend(stage.share().map(|share| (held.id, share.clone()))),
            }
        }
        // A new primary may have written a locked key again. The share gets the version of the cut, so it
        // could not replace that record; the share's end does within a second or two.
        for (key, _) in cut.prepared.iter().flat_map(|(_, share)| &share.writes) {
            if self.newest(node, key).ok()?.0.is_some_and(|record| record.version == version) {
                return None;
            }
        }
        Some(cut)
    }
}
