//! The coordinator's rounds: it declares nodes down whose leases have expired, has the copies of nodes that
//! stay away made elsewhere, chooses the voters, and retires members that left.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use caskade_base::id::{Epoch, NodeId};
use caskade_cluster::state::{Change, ClusterState, Member, MemberStatus};
use caskade_cluster::topology::{Committed, Proposal};
use tokio::sync::watch;

use super::Coordinator;
use crate::control::{ControlAnswer, ControlRequest};

/// Interval of the coordinator's rounds.
pub(super) const ROUND: Duration = Duration::from_millis(100);
/// Longest pause between two rounds of a node that is not the coordinator: a duty never depends on a
/// notification alone.
const IDLE_ROUND: Duration = Duration::from_secs(1);
/// Time after which a silent node that leaves is retired all the same.
const LEAVER_TIMEOUT: Duration = Duration::from_secs(1);
/// Longest time for which a node is down before its replaced copies become outdated. It applies if the
/// rebuild delay is longer, and an operator has asked for the rebuild.
const OUTDATE_DELAY_MAX: Duration = Duration::from_secs(300);
/// Time for which all members must run before their addresses decide about the placement. After a move of the
/// whole cluster, some members still have their former addresses until they register.
const ADDRESSES_SETTLE: Duration = Duration::from_secs(10);

/// The members of one state, as this node has observed them.
#[derive(Debug, Default)]
pub(super) struct Seen {
    epoch: Epoch,
    members: BTreeMap<NodeId, Standing>,
    /// Whether the copies of this state were checked for shared machines.
    is_spread_checked: bool,
}

/// The status of a member, the epoch in which it began, and the monotonic time when this node learnt of it.
#[derive(Clone, Copy, Debug)]
struct Standing {
    status: MemberStatus,
    epoch: Epoch,
    since_ms: u64,
}

/// Returns the changes that retire members without copies, except voters, so that the log loses a voter only
/// by its own change.
fn retirable(state: &ClusterState, voters: &BTreeSet<NodeId>) -> Vec<Change> {
    let gone = state.retirable().into_iter().filter(|node| !voters.contains(node));
    gone.map(|node| Change::Retire { node }).collect()
}

impl Coordinator {
    /// Performs the duties while this node is the coordinator.
    pub(crate) async fn run_duties(self: Arc<Self>) {
        let (mut states, mut coordinators) = (self.topology.watch(), self.topology.watch_coordinator());
        loop {
            tokio::select! {
                biased;
                () = self.next_round(&mut coordinators, ROUND) => {}
                Ok(()) = states.changed(), if !self.control.is_coordinator() => {}
            }
            // Every node does this, so that a new coordinator knows how long others have been up or down.
            self.note_members();
            self.note_misplaced_voters();
            if !self.control.is_coordinator() {
                *self.leases.lock() = None;
                continue;
            }
            self.ask_former_leases().await;
            self.declare_overdue().await;
            self.replace_long_down().await;
            // A coordinator that is about to stop has chosen already.
            if !self.lifecycle.is_leaving() {
                self.choose_members().await;
            }
            self.retire_left().await;
            self.spread_over_machines().await;
            self.raise_protocol().await;
            self.follow_wall_clocks().await;
        }
    }

    /// Waits for the next round of a duty: for `pause` as the coordinator, else until the coordinator
    /// changes, and at most [`IDLE_ROUND`].
    pub(super) async fn next_round(
        &self,
        coordinators: &mut watch::Receiver<Option<NodeId>>,
        pause: Duration,
    ) {
        if self.control.is_coordinator() {
            return tokio::time::sleep(pause).await;
        }
        // The channel is closed when the log has stopped.
        if let Ok(Err(_)) = tokio::time::timeout(IDLE_ROUND, coordinators.changed()).await {
            tokio::time::sleep(IDLE_ROUND).await;
        }
    }

    async fn declare_overdue(&self) {
        // Read before the table: if the table is of another term by then, the proposal is void.
        let Some(elected) = self.topology.leading() else { return };
        let state = self.topology.state();
        let up = state.members.values().filter(|member| member.status == MemberStatus::Up);
        let up = up.map(|member| (member.announcement.node, member.announcement.incarnation));
        let overdue =
            self.with_leases(|leases| leases.overdue(up, self.host.monotonic_ms())).unwrap_or_default();
        let mut changes = Vec::new();
        for (node, incarnation) in overdue {
            // The events take a drained node that goes down for one that stopped as planned.
            if state.is_draining(node) {
                changes.push(Change::Undrain { node, incarnation });
            }
            changes.push(Change::DeclareDown { node, incarnation });
        }
        if changes.is_empty() {
            return;
        }
        // The nodes are condemned. For any outcome, none of them gets a lease, and the next round declares
        // those still up down again.
        match self.control.commit(Proposal { changes, elected: Some(elected) }).await {
            Ok(Committed { verdicts, .. }) => {
                tracing::debug!(?verdicts, "declared nodes down whose lease had expired")
            }
            Err(error) => {
                tracing::warn!(%error, "could not declare nodes down whose lease has expired; this node \
                    retries");
            }
        }
    }

    /// Proposes to make the copies of nodes that stay away, and to stop counting on those that are replaced.
    async fn replace_long_down(&self) {
        let state = self.topology.state();
        let delay = Duration::from_millis(state.rebuild_delay_ms.into());
        let rebuilt = self.staying(MemberStatus::Down, delay);
        let outdated = self.staying(MemberStatus::Down, delay.min(OUTDATE_DELAY_MAX));
        let changes = state.changes_for_absent(&rebuilt, &outdated);
        if changes.is_empty() {
            return;
        }
        if let Err(error) = self.control.propose_here(changes).await {
            tracing::warn!(%error, "could not commit the rebuilding of copies; this node retries");
        }
    }

    /// Proposes to move copies that share a machine apart, once for each state.
    async fn spread_over_machines(&self) {
        let state = self.topology.state();
        let settle = ADDRESSES_SETTLE.max(2 * Duration::from_millis(state.lease_ms.into()));
        if self.seen.lock().is_spread_checked
            || self.staying(MemberStatus::Up, settle).len() < state.members.len()
        {
            return;
        }
        if let Some(change) = state.spreading_due()
            && let Err(error) = self.control.propose_here(vec![change]).await
        {
            return tracing::debug!(%error, "could not move copies to different machines; this node retries");
        }
        let mut seen = self.seen.lock();
        seen.is_spread_checked = seen.epoch == state.epoch;
    }

    /// Retires members that left and have no copies any more. If one of them still votes,
    /// possibly this node, it first loses its vote. One that runs first ends its clients.
    async fn retire_left(&self) {
        let state = self.topology.state();
        let mut changes = Vec::new();
        for change in retirable(&state, &self.topology.voters()) {
            if let Change::Retire { node } = change
                && state.is_up(node)
                && !self.end_clients_of(node).await
            {
                continue;
            }
            changes.push(change);
        }
        if changes.is_empty() {
            return;
        }
        if let Err(error) = self.control.propose_here(changes).await {
            tracing::debug!(%error, "could not retire nodes that left; this node retries");
        }
    }

    /// Lets a node that leaves end its clients. Returns whether it has, or is silent.
    async fn end_clients_of(&self, node: NodeId) -> bool {
        // A coordinator keeps its role without a vote, and cannot call itself.
        if node == self.id {
            return self.lifecycle.end_clients(node, self.topology.watch());
        }
        let answer = self.control.ask(node, ControlRequest::EndClients, LEAVER_TIMEOUT).await;
        !matches!(answer, Ok(ControlAnswer::NotYet(_)))
    }

    /// Records since when each member has its status and its incarnation.
    fn note_members(&self) {
        let state = self.topology.state();
        let now_ms = self.host.monotonic_ms();
        let mut seen = self.seen.lock();
        if seen.epoch == state.epoch {
            return;
        }
        let note = |(node, member): (&NodeId, &Member)| {
            let known = seen.members.get(node).copied().filter(|known| known.epoch == member.since);
            let known = known.filter(|known| known.status == member.status);
            (
                *node,
                known.unwrap_or(Standing { status: member.status, epoch: member.since, since_ms: now_ms }),
            )
        };
        let members = state.members.iter().map(note).collect();
        *seen = Seen { epoch: state.epoch, members, is_spread_checked: false };
    }

    /// Returns the members that this node has seen with this status, and without a restart, for `length`.
    pub(super) fn staying(&self, status: MemberStatus, length: Duration) -> BTreeSet<NodeId> {
        // A duty earlier in this round may have waited for a commit.
        self.note_members();
        let now_ms = self.host.monotonic_ms();
        let stays = |it: &Standing| it.status == status && now_ms >= it.since_ms + length.as_millis() as u64;
        self.seen.lock().members.iter().filter(|(_, it)| stays(it)).map(|(node, _)| *node).collect()
    }

    /// Lets the time for which a member has had its status begin again.
    pub(super) fn restart_standing(&self, node: NodeId) {
        if let Some(standing) = self.seen.lock().members.get_mut(&node) {
            standing.since_ms = self.host.monotonic_ms();
        }
    }
}
