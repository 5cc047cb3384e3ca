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

use caskade_engine::Record;
use parking_lot::Mutex;
use tokio::sync::oneshot;

use super::follow::Roles;
use super::tail::{Copies, Place, TailOfCollections};
use crate::data::copy::{CopyError, Sent, Stretch, scattered};
use crate::data::shared::Shared;
use crate::host::blocking;
use crate::id::{NodeId, Partition, Term};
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
                roles.fetched_tails.0.lock().insert(partition);
                roles.copier.schedule_copies();
            }
        });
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

    async fn take_tail(
        self: &Arc<Self>,
        partition: Partition,
        term: Term,
        node: NodeId,
    ) -> Result<usize, CopyError> {
        let transfer = self.reconciler.transfers.begin(partition, term, node)?;
        let (mut listing, mut lost) = (self.reconciler.transfers.listing(transfer), Vec::new());
        while let Some(Stretch { mine, theirs }) = listing.next().await? {
            let is_newer = |&(position, version): &(u64, u64)| {
                let later = mine.iter().skip(mine.partition_point(|entry| entry.position < position));
                later.take_while(|entry| entry.position == position).all(|entry| entry.version < version)
            };
            lost.extend(
                theirs.into_iter().map(|(position, version, _)| (position, version)).filter(is_newer),
            );
        }
        let copies = TailSource { shared: &self.shared, partition, node };
        let (mut taken, mut collections) = (0, TailOfCollections::default());
        for place in scattered(&lost) {
            let record = copies.fetch(place).await?;
            if !collections.holds_back(&record, place) {
                copies.store(vec![record]).await?;
                taken += 1;
            }
        }
        Ok(taken + collections.take(&copies, partition).await?)
    }
}

/// This node's copy of a partition, and the node from which it fetches lost records.
struct TailSource<'a> {
    shared: &'a Shared,
    partition: Partition,
    node: NodeId,
}

impl Copies for TailSource<'_> {
    type Error = CopyError;

    fn own(&self, key: &[u8]) -> Result<Option<Record>, CopyError> {
        let engine = &self.shared.engine;
        match engine.read_cached(key).unwrap_or_else(|| blocking(|| engine.read(key))) {
            Err(error) if error.is_no_descriptor() => Err(error.into()),
            found => Ok(found.ok().flatten()),
        }
    }

    async fn fetch(&self, (position, version): Place) -> Result<Record, CopyError> {
        let fetched = self.shared.fetch_from(self.node, self.partition, position, version).await;
        let fetched = fetched.ok().flatten();
        fetched.ok_or_else(|| CopyError::Refused("it did not return a record that it holds".to_owned()))
    }

    async fn store(&self, records: Vec<Record>) -> Result<(), CopyError> {
        let (sender, stored) = oneshot::channel();
        let engine = self.shared.engine.clone();
        self.shared.engine.append(records, move |result| {
            let result = result.map(|appended| engine.publish(appended));
            drop(sender.send(result));
        });
        match stored.await {
            Ok(Ok(())) => Ok(()),
            Ok(Err(error)) => Err(CopyError::Refused(format!("this store failed the append: {error}"))),
            Err(_) => Err(CopyError::Void),
        }
    }
}
