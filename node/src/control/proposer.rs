//! Proposals to the topology log. The coordinator combines waiting changes into few entries.

use std::sync::Arc;
use std::time::Duration;

use caskade_api::PROTOCOL_MIN;
use caskade_cluster::state::{Change, Verdict};
use caskade_cluster::topology::{Committed, Proposal, ProposeError};
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, sleep_until};

use super::Control;
use super::message::{ControlAnswer, ControlRequest};

/// Maximum of changes that wait for the coordinator. Further ones are dropped, and proposed again while they
/// are due.
pub(crate) const QUEUE_MAX: usize = 16_384;
/// Maximum of changes in one entry of the log.
const ENTRY_MAX: usize = 1024;
/// Time limit of a proposal at the coordinator.
const PROPOSE_TIMEOUT: Duration = Duration::from_secs(3);
/// Time for which changes that no client waits for are collected. Every entry makes each node sync its log
/// and check all partitions, which delays clients.
const GATHER_PAUSE: Duration = Duration::from_millis(250);
/// Pause after a proposal that found no coordinator.
const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// Changes, and the receiver of their verdicts.
pub(crate) type Batch = (Vec<Change>, oneshot::Sender<Result<Vec<Verdict>, ProposeError>>);
/// Number of a caller's changes, and the receiver of their verdicts.
type Asker = (usize, oneshot::Sender<Result<Vec<Verdict>, ProposeError>>);

impl Control {
    /// Commits changes through the coordinator, on whichever node that is.
    ///
    /// # Errors
    /// The reason why the outcome is unknown: the changes may have been committed.
    pub async fn propose(&self, changes: Vec<Change>) -> Result<Vec<Verdict>, String> {
        let Some(coordinator) = self.topology.coordinator() else {
            return Err("no coordinator is elected at present".into());
        };
        if coordinator == self.id {
            return self.propose_here(changes).await.map_err(|error| error.to_string());
        }
        match self.ask(coordinator, ControlRequest::Propose(changes), PROPOSE_TIMEOUT).await? {
            ControlAnswer::Proposed(verdicts) => Ok(verdicts),
            other => Err(format!("the coordinator answered {other:?}")),
        }
    }

    /// Commits changes through this node's own topology log.
    pub(crate) async fn propose_here(&self, changes: Vec<Change>) -> Result<Vec<Verdict>, ProposeError> {
        // Before the changes share an entry with those of other callers.
        self.topology.state().check_versions(&changes).map_err(ProposeError::Refused)?;
        let (sender, verdicts) = oneshot::channel();
        self.batches.send((changes, sender)).await.map_err(|_| ProposeError::Stopped)?;
        verdicts.await.map_err(|_| ProposeError::Stopped)?
    }

    /// Commits one entry through this node's own topology log. The entry names this process, for the lineage
    /// of the state.
    pub(crate) async fn commit(&self, mut proposal: Proposal) -> Result<Committed, ProposeError> {
        self.leave_old_protocol().await?;
        proposal.changes.insert(0, Change::Lead(self.run));
        let Committed { epoch, verdicts } = self.topology.propose(proposal).await?;
        Ok(Committed { epoch, verdicts: verdicts.into_iter().skip(1).collect() })
    }

    /// Raises the protocol of a cluster that an old release has left. No node of this build can register, and
    /// so take a role, before that.
    async fn leave_old_protocol(&self) -> Result<(), ProposeError> {
        if self.topology.state().is_of_old_release() {
            // This state may lag behind a raise, and members of the last release do not know this change.
            self.topology.confirm_leadership().await?;
            if self.topology.state().is_of_old_release() {
                self.topology.propose(vec![Change::RaiseAfterStop(PROTOCOL_MIN)].into()).await?;
            }
        }
        Ok(())
    }

    /// Combines waiting batches into one log entry at a time, as long as the node runs.
    pub(crate) async fn run_batches(self: Arc<Self>, batches: mpsc::Receiver<Batch>) {
        let mut entries = Entries::of(batches);
        while let Some(Entry { changes, askers }) = entries.next().await {
            let result = self.commit(changes.into()).await;
            let mut verdicts =
                result.as_ref().map_or_else(|_| Vec::new(), |c| c.verdicts.clone()).into_iter();
            for (count, sender) in askers {
                let answer = match &result {
                    Ok(_) => Ok(verdicts.by_ref().take(count).collect()),
                    Err(error) => Err(error.clone()),
                };
                // A caller that no longer waits proposes the change again if it is still due.
                drop(sender.send(answer));
            }
        }
    }

    /// Sends the data plane's proposals of one queue to the coordinator; those that arrive meanwhile are sent
    /// together afterwards. The proposer repeats a proposal that fails.
    pub(crate) async fn run_proposals(self: Arc<Self>, mut proposals: mpsc::Receiver<Change>) {
        let mut changes = Vec::new();
        while proposals.recv_many(&mut changes, ENTRY_MAX).await > 0 {
            self.bring(std::mem::take(&mut changes)).await;
        }
    }

    async fn bring(&self, mut changes: Vec<Change>) {
        // Each partition asks for the whole node.
        let mut may_ask = self.topology.state().may_write_alone(&self.topology.voters());
        changes.retain(|change| !matches!(change, Change::PublishAlone { .. }) || may_ask);
        changes.retain(|change| !matches!(change, Change::WriteAlone { .. }) || std::mem::take(&mut may_ask));
        if changes.is_empty() {
            return;
        }
        if let Err(error) = self.propose(changes).await {
            tracing::debug!(error, "proposals did not reach the coordinator");
            tokio::time::sleep(RETRY_PAUSE).await;
        }
    }
}

/// The changes of one entry of the log, and the callers that wait for their verdicts.
#[derive(Default)]
struct Entry {
    changes: Vec<Change>,
    askers: Vec<Asker>,
}

impl Entry {
    /// Returns whether these changes register a node that the entry registers already. Two incarnations need
    /// two epochs, or a copy that became in-sync under the first would count as healed under the second (R4).
    fn excludes(&self, changes: &[Change]) -> bool {
        let node = |change: &Change| if let Change::Register(it) = change { Some(it.node) } else { None };
        changes.iter().filter_map(node).any(|new| self.changes.iter().filter_map(node).any(|it| it == new))
    }
}

/// Divides batches into entries. Changes that can wait do not join an urgent entry: each flip of a join
/// causes a hand-over, which would commit the next flip, and so on without a pause.
struct Entries {
    batches: mpsc::Receiver<Batch>,
    urgent: Entry,
    patient: Entry,
    /// Time at which `patient` is committed, if it has a batch.
    due: Instant,
}

impl Entries {
    fn of(batches: mpsc::Receiver<Batch>) -> Self {
        Self { batches, urgent: Entry::default(), patient: Entry::default(), due: Instant::now() }
    }

    /// Waits for the next entry; returns `None` when the node stops.
    async fn next(&mut self) -> Option<Entry> {
        while self.urgent.changes.len() < ENTRY_MAX {
            if self.patient.changes.len() >= ENTRY_MAX {
                return Some(std::mem::take(&mut self.patient));
            }
            tokio::select! {
                biased;
                () = sleep_until(self.due), if !self.patient.askers.is_empty() => {
                    return Some(std::mem::take(&mut self.patient));
                }
                batch = self.batches.recv() => {
                    let batch = batch?;
                    let complete = self.urgent.excludes(&batch.0).then(|| std::mem::take(&mut self.urgent));
                    self.add(batch);
                    if complete.is_some() {
                        return complete;
                    }
                }
                () = std::future::ready(()), if !self.urgent.askers.is_empty() => break,
            }
        }
        Some(std::mem::take(&mut self.urgent))
    }

    fn add(&mut self, (changes, sender): Batch) {
        if self.patient.askers.is_empty() {
            self.due = Instant::now() + GATHER_PAUSE;
        }
        let entry = if changes.iter().all(Change::can_wait) { &mut self.patient } else { &mut self.urgent };
        entry.askers.push((changes.len(), sender));
        entry.changes.extend(changes);
    }
}

#[cfg(test)]
mod tests {
    use caskade_base::id::NodeId;
    use caskade_cluster::state::samples::announcement;
    use caskade_cluster::state::{PrimaryRef, ReplicaRef};

    use super::*;

    fn batch(change: Change) -> Batch {
        (vec![change], oneshot::channel().0)
    }

    fn patient() -> Change {
        let node = NodeId::from_bytes([1; 32]);
        Change::ResumeReplica { partition: 1, replica: ReplicaRef { node, incarnation: 1, syncing_since: 1 } }
    }

    fn urgent() -> Change {
        Change::HandOver(PrimaryRef { partition: 1, term: 1, incarnation: 1 })
    }

    #[tokio::test(start_paused = true)]
    async fn two_incarnations_of_a_node_share_no_entry() {
        let (sender, batches) = mpsc::channel(16);
        let starts = [(3, 2), (1, 2), (3, 3), (2, 1)].map(|(node, start)| announcement(node, start));
        let (mut entries, changes) = (Entries::of(batches), starts.map(Change::Register));
        changes.iter().for_each(|change| sender.try_send(batch(change.clone())).unwrap());
        assert_eq!(entries.next().await.unwrap().changes, changes[..2]);
        assert_eq!(entries.next().await.unwrap().changes, changes[2..]);
    }

    #[tokio::test(start_paused = true)]
    async fn urgent_changes_pass_those_that_can_wait() {
        let (sender, batches) = mpsc::channel(16);
        let (mut entries, began) = (Entries::of(batches), Instant::now());
        let mut next_after = async |changes: Vec<Change>| {
            changes.into_iter().for_each(|change| sender.try_send(batch(change)).unwrap());
            (entries.next().await.unwrap().changes, began.elapsed())
        };
        assert_eq!(
            next_after(vec![urgent(), patient(), urgent()]).await,
            (vec![urgent(); 2], Duration::ZERO)
        );
        assert_eq!(next_after(vec![patient()]).await, (vec![patient(); 2], GATHER_PAUSE));
        next_after(vec![patient(), urgent()]).await;
        tokio::time::sleep(GATHER_PAUSE).await;
        assert_eq!(next_after(vec![urgent()]).await.0, [patient()], "urgent changes starve no others");
        assert_eq!(next_after(vec![]).await.0, [urgent()]);
    }
}
