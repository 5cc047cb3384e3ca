//! A node whose disk is overdue gives its partitions away, and returns when the disk is sound (rule R8).
//!
//! The node *resigns* by not renewing its lease, so the coordinator declares it down as after a crash. That
//! needs no lock, no write and no entry of this node's topology log, all of which may wait for the disk.
//!
//! A node resigns only in favour of a partner that is quicker. If all disks are slow, no node resigns.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use caskade_api::{DISK_OVERDUE, DISK_SLOW, Event};
use caskade_base::id::NodeId;
use caskade_base::mutation::{Mutation, planted};
use caskade_cluster::state::ClusterState;
use caskade_cluster::state::events::Severity;
use caskade_data::Waited;
use futures::future::join_all;

use super::Member;

/// Interval of the samples.
const SAMPLE_PAUSE: Duration = Duration::from_millis(250);
/// Upper bound of the partners that are probed before a resignation.
const PARTNERS_MAX: usize = 4;

/// Returns the nodes that are up and could serve a partition in place of `node`.
fn partners(state: &ClusterState, node: NodeId) -> BTreeSet<NodeId> {
    let shared = state.partitions().filter(|(_, entry)| entry.is_in_sync(node));
    let holders = shared.flat_map(|(_, entry)| entry.in_sync().map(|replica| replica.node));
    holders.filter(|other| *other != node && state.is_up(*other)).collect()
}

/// Returns whether no other node can serve one of the partitions of `node`.
fn holds_last_copy(state: &ClusterState, node: NodeId) -> bool {
    state.partitions().any(|(_, entry)| entry.is_in_sync(node) && entry.in_sync().count() == 1)
}

impl Member {
    /// Changes the time after which a sync or read is overdue.
    pub(crate) fn set_disk_timeout_ms(&self, timeout_ms: u64) {
        self.disk_timeout_ms.store(timeout_ms, Ordering::Relaxed);
    }

    fn disk_timeout_ms(&self) -> u64 {
        self.disk_timeout_ms.load(Ordering::Relaxed)
    }

    /// Watches this node's disk, as long as the node runs.
    pub(crate) async fn run_disk_watch(self: Arc<Self>) {
        let (mut was_overdue, mut resigned_ms) = (false, None);
        loop {
            tokio::time::sleep(SAMPLE_PAUSE).await;
            let waited = self.plane.sample_disk(self.disk_timeout_ms());
            self.plane.answer_overdue_writes();
            if waited.overdue_since_ms.is_some() != was_overdue {
                was_overdue = !was_overdue;
                self.report_disk(self.id, was_overdue);
            }
            resigned_ms = match resigned_ms {
                None if self.should_resign(waited).await => Some(self.resign()),
                Some(since_ms) if self.should_return(waited, since_ms) => None,
                unchanged => unchanged,
            };
            self.resigned.store(resigned_ms.is_some(), Ordering::Release);
        }
    }

    async fn should_resign(&self, waited: Waited) -> bool {
        if waited.overdue_since_ms.is_none()
            || waited.now_ms < self.disk_timeout_ms()
            || planted(Mutation::KeepHungDisk)
        {
            return false;
        }
        let state = self.topology.state();
        let sound = partners(&state, self.id).into_iter().filter(|node| !self.plane.is_overdue(*node));
        join_all(sound.take(PARTNERS_MAX).map(|node| self.plane.probe(node))).await.contains(&true)
    }

    /// Reports the resignation, and returns its time.
    fn resign(&self) -> u64 {
        let message = format!(
            "node {} gives its partitions to other nodes, because its disk is overdue; it returns by itself",
            self.name_of(self.id)
        );
        self.add_disk_event(Severity::Error, self.id, message);
        self.host.monotonic_ms()
    }

    /// A slow disk is better than none for partitions without another copy. The node returns for these as
    /// soon as its disk answers, but not before the others have taken over the rest.
    fn should_return(&self, waited: Waited, resigned_ms: u64) -> bool {
        let state = self.topology.state();
        let lease_ended = self.host.monotonic_ms() >= resigned_ms + 2 * u64::from(state.lease_ms);
        let answers = waited.now_ms < self.disk_timeout_ms();
        waited.overdue_since_ms.is_none() || answers && lease_ended && holds_last_copy(&state, self.id)
    }

    /// Returns the reason why this node asks for no lease, if it has resigned.
    pub(super) fn resignation(&self) -> Option<String> {
        self.resigned.load(Ordering::Acquire).then(|| {
            format!(
                "The disk of node {} is overdue (disk_timeout_ms), and the other nodes serve its partitions: \
                 ask one of them",
                self.name_of(self.id)
            )
        })
    }

    /// Returns the state of this node's disk, as reports and the status name it.
    pub(crate) fn disk_word(&self) -> &'static str {
        let waited = self.plane.disk_waits().waited();
        match waited.overdue_since_ms {
            Some(_) => DISK_OVERDUE,
            None if waited.recently_ms >= self.plane.limits().replica_timeout_ms => DISK_SLOW,
            None => self.plane.disks().own_state().word(),
        }
    }

    /// Takes the state of another node's disk from its report.
    pub(super) fn note_disk_word(&self, node: NodeId, word: &str) {
        if self.plane.note_overdue(node, word == DISK_OVERDUE) {
            self.report_disk(node, word == DISK_OVERDUE);
        }
    }

    fn report_disk(&self, node: NodeId, is_overdue: bool) {
        match is_overdue {
            true => self.add_disk_event(Severity::Error, node, overdue_text(&self.name_of(node))),
            false => {
                let message = format!("the disk of node {} answers in time again", self.name_of(node));
                self.add_disk_event(Severity::Info, node, message);
            }
        }
    }

    /// Adds the event directly: the task that passes on the data plane's notices may wait for the disk.
    fn add_disk_event(&self, severity: Severity, node: NodeId, message: String) {
        self.events.add(Event {
            time_ms: self.host.wall_ms(),
            epoch: self.plane.state().epoch,
            severity: severity.word().to_owned(),
            kind: "store".to_owned(),
            node: node.to_string(),
            message,
        });
    }
}

/// Returns the text for operators about a node whose disk is overdue.
pub(crate) fn overdue_text(name: &str) -> String {
    format!(
        "the disk of node {name} is overdue: a sync or read has taken longer than disk_timeout_ms; no \
         acknowledged write is lost; check the device and the kernel's log"
    )
}
