//! Performs the steps of a new primary's recovery, which `partition/recovery.rs` decides.
//!
//! With `sync` weaker than `always`, a power failure takes the last writes from a store, even if other copies
//! acknowledged them (R5). If this node returns as the last in-sync replica, no in-sync copy can restore
//! them. But replicas that were syncing received every write since they became syncing. So the first steps
//! fetch from each of them the records that this store lacks or has in an older version. Until then no copy
//! is made equal to this one, because that would supersede these very writes. A source that is declared down
//! is not waited for.
//!
//! A fetched record may be a write that was never acknowledged. It then takes effect late; its client got an
//! error that allows for this. Writes that no copy has are lost: this is the price of weaker `sync`.

use std::collections::BTreeSet;
use std::sync::Arc;

use caskade_base::id::{NodeId, Partition, Term};
use parking_lot::Mutex;

use super::fetch::Newer;
use super::follow::Roles;
use super::tail::TailOfCollections;
use crate::copy::{CopyError, Sent};
use crate::partition::{PrimaryEvent, RecoveryStep, StepFailure};

/// Partitions whose lost records this process has fetched: a later term does not fetch them again.
#[derive(Debug, Default)]
pub(super) struct FetchedTails(Mutex<BTreeSet<Partition>>);

impl FetchedTails {
    /// Returns whether the lost records of the partition were fetched.
    pub(super) fn has(&self, partition: Partition) -> bool {
        self.0.lock().contains(&partition)
    }
}

impl Roles {
    /// Starts a step of the recovery; its end is an event of the primary.
    pub(super) fn start_recovery_step(
        self: &Arc<Self>,
        partition: Partition,
        term: Term,
        step: RecoveryStep,
    ) {
        let roles = Arc::clone(self);
        self.shared.host.spawn(async move {
            let result = match step {
                RecoveryStep::FetchTail(node) => roles.fetch_tail(partition, term, node).await,
                RecoveryStep::Reconcile(node) => roles.reconcile(partition, term, node).await,
                RecoveryStep::BeginTerm => return roles.begin_term(partition, term).await,
            };
            let now_ms = roles.shared.host.monotonic_ms();
            let event = match result {
                Ok(()) => PrimaryEvent::Recovered(step),
                Err(failure) => PrimaryEvent::RecoveryFailed { step, failure, now_ms },
            };
            let lacks_tail = roles.cells.with_primary(partition, term, |primary| {
                primary.on_event(event);
                primary.lacks_tail()
            });
            if matches!(step, RecoveryStep::FetchTail(_)) && lacks_tail == Some(false) {
                roles.end_fetches(partition);
            }
        });
    }

    /// Notes that this store has all records that it had lost, so that it can be the source of copies.
    pub(super) fn end_fetches(&self, partition: Partition) {
        self.fetched_tails.0.lock().insert(partition);
        let state = self.shared.state();
        if let Some(entry) = state.partition(partition) {
            self.copier.schedule_copies_of(&state, partition, entry);
        }
    }

    /// Makes an in-sync copy equal to this one.
    async fn reconcile(
        self: &Arc<Self>,
        partition: Partition,
        term: Term,
        node: NodeId,
    ) -> Result<(), StepFailure> {
        match self.reconciler.catch_up(partition, term, node, &mut Sent::default()).await {
            Ok(_) => {
                self.reconciler.bequeath_later(partition, term, node);
                Ok(())
            }
            Err(CopyError::TooMuch) => Err(StepFailure::TooMuch),
            Err(error) => {
                tracing::debug!(partition, %node, %error, "cannot reconcile yet; retrying");
                Err(StepFailure::Failed)
            }
        }
    }

    /// Fetches from a node the records that it received and this store lost.
    async fn fetch_tail(
        self: &Arc<Self>,
        partition: Partition,
        term: Term,
        node: NodeId,
    ) -> Result<(), StepFailure> {
        match self.take_tail(partition, term, node).await {
            Ok(taken) => {
                tracing::info!(partition, %node, taken, "fetched writes that this store had lost");
                Ok(())
            }
            // The source was declared down, or this node is no longer the primary.
            Err(CopyError::Void) => Ok(()),
            Err(error) => {
                tracing::debug!(partition, %node, %error, "cannot fetch last writes yet; retrying");
                Err(StepFailure::Failed)
            }
        }
    }

    async fn take_tail(&self, partition: Partition, term: Term, node: NodeId) -> Result<usize, CopyError> {
        let source = self.reconciler.transfers.begin(partition, term, node)?;
        let mut newer = Newer::list(&self.cells, partition, term, vec![source], &[]).await?;
        newer.leave_deleted();
        newer.take_whole_keys(&mut TailOfCollections::default()).await
    }
}
