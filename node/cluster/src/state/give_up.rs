//! Serves a partition without its last complete copy, because an operator accepts the loss of the writes that
//! only this copy has.
//!
//! The cases, as [`Cause`] names them:
//!
//! - The copy is on a node that is down, and stays down. The best of the other copies on nodes that are up,
//!   or an empty one, becomes the partition's in-sync set under a new term. The lost copy is assigned again:
//!   it starts empty when its node returns (R16). Before peer protocol 5, so do those of other nodes that are
//!   down.
//! - The copy is on a node that is up, and its store is damaged. The copy stays the partition's base and
//!   counts as complete from now on: its node answers for every key with the records that its store still
//!   has.
//! - The copy went back. It serves without the [awaited](super::awaited) copies, which are merged later.
//!
//! All other copies become [`OlderGeneration`]: the primary orders what only they hold
//! again, before it makes them equal to itself. Pure and deterministic. Rejects a partition whose last
//! complete copy can still serve.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;

use caskade_base::id::{Epoch, NodeId, Partition};

use super::absence::Absences;
use super::awaited::Awaited;
use super::{
    Cause, ClusterState, Loss, Member, MemberStatus, OlderGeneration, PartitionState, Rejected, Replica,
    ReplicaRole, StandIn,
};

impl ClusterState {
    /// Applies [`Change::GiveUp`](super::Change::GiveUp): all losses or, if one is void, none.
    pub(super) fn give_up(&mut self, losses: &[Loss], epoch: Epoch) -> Result<(), Rejected> {
        if losses.is_empty() {
            return Err("no partition is named".to_owned());
        }
        let awaited = self.awaited();
        for loss in losses {
            self.check_loss(loss, &awaited)?;
        }
        let former = self.partitions.clone();
        let absences = self.absences();
        for loss in losses {
            let done = match loss.cause {
                Cause::Down => self.give_up_lost(loss, &absences, epoch),
                Cause::Damaged => self.give_up_damaged(loss, epoch),
                Cause::Records | Cause::Older => Ok(()),
            };
            if let Err(reason) = done {
                self.partitions = former;
                return Err(reason);
            }
        }
        self.give_up_awaited(losses.iter().map(|loss| loss.partition), epoch);
        Ok(())
    }

    fn check_loss(&self, loss: &Loss, awaited: &Awaited) -> Result<(), Rejected> {
        let Loss { partition, term, holder, incarnation, cause } = *loss;
        let state = self.partition(partition).ok_or_else(|| format!("there is no partition {partition}"))?;
        let (name, up) = (self.name_of(holder), self.is_up(holder));
        if (state.term, state.primary()) != (term, Some(holder)) {
            return Err(format!(
                "partition {partition} has another primary or term by now: look at it again"
            ));
        }
        let registered = self.member(holder).map(|member| member.announcement.incarnation);
        if registered != Some(incarnation) {
            return Err(format!("node {name} was started again since: look at partition {partition} again"));
        }
        if cause == Cause::Down && state.has_used_its_terms() {
            return Err(format!("partition {partition} has no term left: copy the keys into a new cluster"));
        }
        match cause {
            Cause::Down if up => Err(format!(
                "partition {partition} has a complete copy on node {name}, which is up: there is no data \
                 loss to accept"
            )),
            Cause::Damaged | Cause::Records | Cause::Older if !up => {
                Err(format!("node {name} went down since: look at partition {partition} again"))
            }
            Cause::Damaged if !state.is_last_in_sync(holder) => Err(format!(
                "partition {partition} has another complete copy by now, which the damaged one is restored \
                 from: there is no data loss to accept"
            )),
            Cause::Older if !awaited.contains_key(&partition) => Err(format!(
                "partition {partition} has merged its copies by now: there is no data loss to accept"
            )),
            _ => Ok(()),
        }
    }

    /// Makes the best of the other copies the primary, in place of the lost one.
    fn give_up_lost(&mut self, loss: &Loss, absences: &Absences, epoch: Epoch) -> Result<(), Rejected> {
        let Loss { partition, holder, .. } = *loss;
        let target = self.ring.replicas(partition).to_vec();
        let spare = self.spare_for(partition, holder, epoch)?;
        let keeps = self.uses_protocol_5();
        let members = Arc::clone(&self.members);
        if let Some(state) = self.partitions.get_mut(usize::from(partition)).map(Arc::make_mut) {
            state.replicas.retain(|replica| is_up(&members, replica.node) || keeps && replica.node != holder);
            if !state.replicas.iter().any(|replica| is_up(&members, replica.node)) {
                state.replicas.push(spare);
            }
            state.promote(|node| is_up(&members, node), |node| absences.rank(partition, node), keeps, epoch);
            for node in target {
                if state.replica(node).is_none() {
                    let role = if is_up(&members, node) { ReplicaRole::Syncing } else { ReplicaRole::Away };
                    state.replicas.push(Replica::assigned(node, role, epoch));
                }
            }
        }
        self.arrange(partition);
        Ok(())
    }

    /// Returns an empty copy, for a partition that has no copy on a node that is up.
    fn spare_for(&self, partition: Partition, lost: NodeId, epoch: Epoch) -> Result<Replica, Rejected> {
        let target = self.ring.replicas(partition);
        let in_ring = target.iter().copied().find(|node| self.is_up(*node));
        let node = in_ring.or_else(|| self.least_loaded()).ok_or_else(|| {
            format!("no node that is up can hold partition {partition}: start one, or give one a weight")
        })?;
        // A node that the ring does not name stands in for the lost copy until the ring's copy is complete.
        let stand_in = (!target.contains(&node)).then_some(StandIn { of: lost, rebuild: true });
        Ok(Replica { stand_in, ..Replica::assigned(node, ReplicaRole::Syncing, epoch) })
    }

    /// Makes the damaged copy count as complete.
    fn give_up_damaged(&mut self, loss: &Loss, epoch: Epoch) -> Result<(), Rejected> {
        let keeps = self.uses_protocol_5();
        let members = Arc::clone(&self.members);
        let Some(state) = self.partitions.get_mut(usize::from(loss.partition)).map(Arc::make_mut) else {
            return Ok(());
        };
        let first_term = state.term;
        for replica in &mut state.replicas {
            if replica.node == loss.holder {
                replica.syncing_since = epoch;
            } else if (keeps || is_up(&members, replica.node)) && replica.assigned != epoch {
                replica.mark_unmerged(OlderGeneration { first_term, seen: None });
            }
        }
        Ok(())
    }
}

impl PartitionState {
    /// Makes the best of the replicas, none of which is in-sync, the primary, under a new term. The best one
    /// is on a node that is up and holds the most, as far as the state shows. The other copies on nodes that
    /// are up are merged by value before they are made equal to it: they may hold writes that it lacks.
    /// With `keeps`, so are those on nodes that are down, at their return.
    pub(super) fn promote(
        &mut self,
        up: impl Fn(NodeId) -> bool,
        rank_of_base: impl Fn(NodeId) -> Option<usize>,
        keeps: bool,
        epoch: Epoch,
    ) {
        let rank = |at: &usize| {
            let replica = &self.replicas[*at];
            let empty = replica.assigned == epoch;
            let (waits, away) = (replica.is_waiting_stand_in(), replica.role != ReplicaRole::Syncing);
            (
                !up(replica.node),
                !replica.complete,
                Reverse(rank_of_base(replica.node)),
                empty,
                waits,
                replica.assigned,
                away,
            )
        };
        let Some(best) = (0..self.replicas.len()).min_by_key(rank) else { return };
        (self.replicas[best].role, self.replicas[best].complete) = (ReplicaRole::InSync, false);
        (self.replicas[best].syncing_since, self.replicas[best].unmerged) = (epoch, None);
        self.replicas[..=best].rotate_right(1);
        self.begin_term(false);
        self.lossy_term = self.term;
        let unmerged = OlderGeneration { first_term: self.term, seen: None };
        let others = self.replicas.iter_mut().skip(1).filter(|replica| replica.assigned != epoch);
        others
            .filter(|replica| keeps || up(replica.node))
            .for_each(|replica| replica.mark_unmerged(unmerged));
    }
}

impl Replica {
    /// Marks a copy whose writes the primary has to merge. A stand-in does not wait for its rebuild delay.
    /// An outdated copy is not merged: that would bring deleted keys back.
    pub(super) fn mark_unmerged(&mut self, unmerged: OlderGeneration) {
        if self.is_outdated() {
            return;
        }
        self.unmerged = self.unmerged.or(Some(unmerged));
        // Even if this copy was complete in earlier terms: it now has to match the new base.
        self.complete = false;
        if let Some(stand_in) = &mut self.stand_in {
            stand_in.rebuild = true;
        }
    }
}

fn is_up(members: &BTreeMap<NodeId, Member>, node: NodeId) -> bool {
    members.get(&node).is_some_and(|member| member.status == MemberStatus::Up)
}

#[cfg(test)]
mod tests;
