//! A planned stop as the cluster sees it: other nodes take over the roles of the node before it stops, and
//! clients are not affected.
//!
//! The steps, in this order. The node is drained: it hands its partitions over to other in-sync replicas,
//! each with its consent and within milliseconds. Where it has the only complete copy, it first waits for a
//! copy that is being made. If it is the coordinator, another voter is elected while all leases continue.
//! Then it declares itself down, and stays up until the other nodes know. Each step has a time limit; steps
//! that are incomplete by then end as after a crash of the node.

use std::collections::BTreeSet;
use std::time::Duration;

use caskade_base::id::{Epoch, NodeId, Partition};
use caskade_cluster::state::{Change, ClusterState, Replica, ReplicaRole};
use caskade_cluster::topology::voters_wanted;

use super::{Member, MemberBug};
use crate::control::{ControlAnswer, ControlRequest};

/// Time limit for handing over the partitions.
pub(crate) const HAND_OVER_TIMEOUT: Duration = Duration::from_secs(10);
/// Time limit for other nodes to complete their copies of partitions that only this node has. With the other
/// steps it stays below the five minutes that the files in `packaging/` allow for a stop. Then the node
/// stops.
const COPIES_WAIT_MAX: Duration = Duration::from_secs(240);
/// Interval at which those copies are checked.
const COPIES_PAUSE: Duration = Duration::from_millis(50);
/// Attempts to commit that this node is drained.
const DRAIN_TRIES: usize = 3;
/// Time limit for the election of another coordinator.
const ELECTION_TIMEOUT: Duration = Duration::from_secs(3);
/// Time limit of one voter between the request to stand for election and its election.
const CANDIDACY_TIMEOUT: Duration = Duration::from_millis(150);
/// The same for the voters that are asked first, and need not win.
const FIRST_CANDIDACY_TIMEOUT: Duration = Duration::from_millis(50);
/// Time limit for other nodes to receive a committed state.
const FOLLOW_TIMEOUT: Duration = Duration::from_secs(1);
/// Time limit for a node of which a part has ended to declare itself down.
const LAST_GOODBYE_MAX: Duration = Duration::from_secs(1);
/// Pause before the node retries to declare itself down.
const GOODBYE_PAUSE: Duration = Duration::from_millis(20);
/// Interval at which the end of a step is checked.
const PAUSE: Duration = Duration::from_millis(5);

impl Member {
    /// Hands over the roles that other nodes can take: primary of its partitions, and coordinator. The node
    /// keeps its copies. Has no effect the second time.
    pub async fn leave(&self) {
        if !self.lifecycle.begin_leaving() || self.others_up().is_empty() || !self.is_serving() {
            return;
        }
        let began_ms = self.host.monotonic_ms();
        self.give_partitions_away().await;
        let kept = self.topology.state().primaries_of(self.id);
        if self.control.is_coordinator() {
            self.give_coordination_away().await;
        }
        self.wait_until_followed(self.topology.state().epoch).await;
        // That wait ends with the failover of a silent node, which can give partitions to this one.
        if self.topology.state().primaries_of(self.id) > kept && !MemberBug::StopsAfterFailover.is_planted() {
            self.wait_for_hand_overs().await;
            self.wait_until_followed(self.topology.state().epoch).await;
        }
        tracing::info!(
            took_ms = self.host.monotonic_ms() - began_ms,
            "handed over the roles that other nodes can take"
        );
    }

    async fn give_partitions_away(&self) {
        if !self.drain_itself().await {
            return tracing::warn!(
                "could not hand over the partitions: they are available again once this node is declared down"
            );
        }
        self.wait_for_hand_overs().await;
        if self.wait_for_copies().await {
            self.wait_for_hand_overs().await;
        }
        let kept = self.topology.state().primaries_of(self.id);
        if kept > 0 {
            tracing::warn!(
                partitions = kept,
                "no other node has a complete copy of these partitions, or took them over in time: those \
                 without another complete copy are unavailable until this node returns"
            );
        }
    }

    async fn wait_for_hand_overs(&self) {
        let drained = |state: &ClusterState| state.is_draining(self.id) && !has_successors(state, self.id);
        self.wait_for(HAND_OVER_TIMEOUT, || drained(&self.topology.state()) || !self.plane.has_lease()).await;
    }

    /// Waits while other nodes complete copies that let them take partitions over; returns whether it waited.
    async fn wait_for_copies(&self) -> bool {
        let partitions = self.awaited_partitions();
        if partitions == 0 || !self.plane.has_lease() {
            return false;
        }
        tracing::info!(
            partitions,
            limit_s = COPIES_WAIT_MAX.as_secs(),
            "the stop waits until other nodes have complete copies of these partitions"
        );
        let copied = async {
            while self.awaited_partitions() > 0 {
                // No copy is committed without a coordinator; a lease returns after an election.
                self.wait_for(ELECTION_TIMEOUT, || self.plane.has_lease()).await;
                if !self.plane.has_lease() {
                    break;
                }
                tokio::time::sleep(COPIES_PAUSE).await;
            }
        };
        // The caller reports the partitions that are left.
        drop(tokio::time::timeout(COPIES_WAIT_MAX, copied).await);
        true
    }

    /// Returns the number of this node's partitions that no other node can take over yet, but one will.
    fn awaited_partitions(&self) -> usize {
        // A damaged store is no source of copies (rule R4).
        if self.plane.is_damaged() {
            return 0;
        }
        let (state, disks) = (self.topology.state(), self.plane.disks());
        let has_room = |partition, replica: &Replica| match replica.role {
            ReplicaRole::Away => !disks.awaits_room(replica.node),
            _ if self
                .reports
                .row_of(replica.node)
                .is_some_and(|row| row.pressure.copies_without_room > 0) =>
            {
                false
            }
            _ => !disks.takes_no_copy(&state, partition, replica.node),
        };
        awaited(&state, self.id, has_room)
    }

    /// Commits that this node is drained; returns whether it is.
    async fn drain_itself(&self) -> bool {
        let drained = || self.topology.state().is_draining(self.id);
        for _ in 0..DRAIN_TRIES {
            if drained() || !self.plane.has_lease() {
                break;
            }
            let incarnation = self.incarnation();
            // A lost answer does not matter: the state decides.
            if let Err(error) = self.control.propose(vec![Change::Drain { node: self.id, incarnation }]).await
            {
                tracing::debug!(error, "could not drain this node; it retries");
            }
            self.wait_for(FOLLOW_TIMEOUT, drained).await;
        }
        drained()
    }

    /// Makes another voter the coordinator. Leases last longer than that takes.
    async fn give_coordination_away(&self) {
        let led = || self.topology.coordinator().is_some_and(|node| node != self.id);
        let deadline_ms = self.host.monotonic_ms() + ELECTION_TIMEOUT.as_millis() as u64;
        // Without a lease this node serves no clients that an election could affect.
        while !led() && self.plane.has_lease() && self.host.monotonic_ms() < deadline_ms {
            if let Err(reason) = self.nominate(&led).await {
                tracing::debug!(reason, "no other coordinator is elected yet");
                tokio::time::sleep(PAUSE).await;
            }
        }
        if !led() {
            tracing::warn!(
                "no other node became the coordinator in time: the election follows when this node has \
                 stopped"
            );
        }
    }

    /// Asks the other voters to stand for election, and one of them last. By then the others no longer refuse
    /// it in favour of this coordinator.
    async fn nominate(&self, led: &impl Fn() -> bool) -> Result<(), String> {
        let others = self.others_up();
        let mut candidates: BTreeSet<NodeId> = &self.topology.voters() & &others;
        if candidates.is_empty() && voters_wanted(self.topology.state().members.len()) == 1 {
            // Of two nodes one votes: make it the other one.
            let heir = *others.first().ok_or("no other node is up")?;
            let everyone = self.topology.state().members.keys().copied().collect();
            let voters = BTreeSet::from([heir]);
            self.topology.set_membership(voters, everyone).await.map_err(|error| error.to_string())?;
            candidates.insert(heir);
        }
        self.topology.wait_replicated(&candidates, FOLLOW_TIMEOUT).await;
        let heir = candidates.pop_last().ok_or("no other voter is up")?;
        let asked = candidates.into_iter().map(|voter| self.ask_to_stand(voter));
        futures::future::join_all(asked).await;
        // One of them may win, with this node's vote: the heir must not stand against it.
        self.wait_for(FIRST_CANDIDACY_TIMEOUT, led).await;
        if self.topology.leading().is_none() {
            // This node voted for one of them, which has most likely won: wait until this node learns of it.
            self.wait_for(CANDIDACY_TIMEOUT, led).await;
        }
        if !led() {
            self.ask_to_stand(heir).await;
        }
        self.wait_for(CANDIDACY_TIMEOUT, led).await;
        Ok(())
    }

    async fn ask_to_stand(&self, voter: NodeId) {
        match self.control.ask(voter, ControlRequest::Stand, CANDIDACY_TIMEOUT).await {
            Ok(ControlAnswer::Standing) => {}
            other => tracing::debug!(%voter, ?other, "a voter did not stand for election"),
        }
    }

    /// Stands for election because the coordinator, `from`, is about to stop.
    pub(crate) async fn stand_for_election(&self, from: NodeId) -> ControlAnswer {
        if self.topology.coordinator().is_some_and(|node| node != from) {
            return ControlAnswer::NotCoordinator(self.topology.coordinator());
        }
        match self.topology.stand_for_election().await {
            Ok(()) => ControlAnswer::Standing,
            Err(error) => ControlAnswer::Failed(error.to_string()),
        }
    }

    /// Declares this node down before a planned stop, so that the cluster need not wait for its lease to
    /// expire.
    pub(crate) async fn say_goodbye(&self) {
        let alone = self.topology.state().members.len() < 2;
        if alone || !self.plane.has_lease() {
            return;
        }
        self.plane.lease().end();
        self.declare_itself_down().await;
    }

    /// Declares this node down after a part of it has ended and it has given up its lease. The other nodes
    /// then need not wait for the end of that lease. Gives up after [`LAST_GOODBYE_MAX`].
    pub async fn end_at_once(&self) {
        self.plane.lease().give_up();
        self.lifecycle.begin_stop();
        if self.topology.state().members.len() > 1
            && tokio::time::timeout(LAST_GOODBYE_MAX, self.declare_itself_down()).await.is_err()
        {
            tracing::warn!(
                "could not declare this node down: the cluster declares it down when its lease has expired"
            );
        }
    }

    async fn declare_itself_down(&self) {
        let incarnation = self.incarnation();
        let goodbye = Change::DeclareDown { node: self.id, incarnation };
        // During an election no coordinator accepts it. A repetition does no harm.
        let until_ms = self.host.monotonic_ms() + self.topology.state().lease_length_ms().unwrap_or_default();
        while let Err(error) = self.control.propose(vec![goodbye.clone()]).await {
            if self.host.monotonic_ms() >= until_ms {
                tracing::warn!(
                    error,
                    "could not declare this node down: the cluster declares it down when its lease has \
                     expired"
                );
                return;
            }
            tokio::time::sleep(GOODBYE_PAUSE).await;
        }
        // Until all nodes know, requests and records still arrive here and must be redirected.
        self.wait_until_followed(self.topology.state().epoch).await;
    }

    /// Waits briefly until every other node that is up reports this epoch or a newer one.
    async fn wait_until_followed(&self, epoch: Epoch) {
        let follows = || {
            let heard = self.reports.all();
            self.others_up()
                .iter()
                .all(|node| heard.get(node).is_some_and(|heard| heard.report.row.epoch >= epoch))
        };
        self.wait_for(FOLLOW_TIMEOUT, follows).await;
    }

    async fn wait_for(&self, timeout: Duration, done: impl Fn() -> bool) {
        let looked = async {
            while !done() {
                tokio::time::sleep(PAUSE).await;
            }
        };
        // The caller checks the result itself.
        drop(tokio::time::timeout(timeout, looked).await);
    }

    fn others_up(&self) -> BTreeSet<NodeId> {
        let state = self.topology.state();
        let others = state.members.keys().copied().filter(|node| *node != self.id);
        others.filter(|node| state.is_up(*node)).collect()
    }
}

/// Returns whether another node can take over a partition from this node.
pub(crate) fn has_successors(state: &ClusterState, node: NodeId) -> bool {
    let mine = state.partitions().filter(|(_, placed)| placed.primary() == Some(node));
    mine.map(|(partition, _)| partition).any(|partition| state.hand_over_due(partition))
}

/// Returns the number of partitions of the drained `node` that have no successor, but a copy that will become
/// one. A node that is down or drained is not waited for, so that a whole cluster stops at once.
fn awaited(state: &ClusterState, node: NodeId, has_room: impl Fn(Partition, &Replica) -> bool) -> usize {
    let paused = state.plans.running.as_ref().filter(|_| state.plans.paused);
    let will_complete = |partition, replica: &Replica| {
        let is_made = match replica.role {
            ReplicaRole::InSync => false,
            ReplicaRole::Syncing | ReplicaRole::Away => {
                replica.stand_in.is_none_or(|stand_in| stand_in.rebuild)
            }
        };
        let is_paused = paused.is_some_and(|plan| replica.is_new_since(plan.epoch));
        let takes_over = state.is_up(replica.node) && !state.is_draining(replica.node);
        is_made && !is_paused && takes_over && has_room(partition, replica)
    };
    let mine = state.partitions().filter(|(_, placed)| placed.primary() == Some(node));
    let kept = mine.filter(|(partition, _)| !state.hand_over_due(*partition));
    kept.filter(|(partition, placed)| placed.replicas.iter().any(|copy| will_complete(*partition, copy)))
        .count()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn packaged_limits_of_a_stop_exceed_all_its_waits() {
        // Half a minute is left for the goodbye, the clients' open requests and the store.
        let waits = COPIES_WAIT_MAX + 2 * HAND_OVER_TIMEOUT + 2 * ELECTION_TIMEOUT;
        assert!(waits + Duration::from_secs(30) <= Duration::from_secs(300));
        for (file, limit) in [
            ("caskd.service", "TimeoutStopSec=5min\n"),
            ("compose.yaml", "stop_grace_period: 5m\n"),
            ("kubernetes.yaml", "terminationGracePeriodSeconds: 300\n"),
        ] {
            let path = format!("{}/../packaging/{file}", env!("CARGO_MANIFEST_DIR"));
            assert!(std::fs::read_to_string(path).unwrap().contains(limit), "{file}");
        }
    }
}
