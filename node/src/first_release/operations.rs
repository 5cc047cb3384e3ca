//! The effects that release 13ac6ed gave to operations and plans, under the conditions of [`super::rules`].

use std::ops::RangeInclusive;

use caskade_base::id::{Epoch, Incarnation, NodeId, Partition};
use caskade_cluster::state::ReplicaRole::{Away, InSync, Syncing};
use caskade_cluster::state::operations::{Basis, Placement, Removed};
use caskade_cluster::state::ring::{Ring, RingMember, ideal_moves};
use caskade_cluster::state::{Plan, Replica};
use xxhash_rust::xxh3::Xxh3;

use super::layout::{Before, Member, Operation, PartitionState, State};
use super::rules::{assigned, is_up, require};

/// Number of removed nodes that the state remembers.
const REMOVED_KEPT: usize = 256;
const COPIES: RangeInclusive<u8> = 1..=5;
const WEIGHTS: RangeInclusive<u32> = 0..=10_000;
const ZONE_BYTES: RangeInclusive<usize> = 0..=64;
const THROTTLE_BYTES_PER_S: RangeInclusive<u64> = 64 << 10..=64 << 30;

impl State {
    pub(super) fn operate(
        &mut self,
        operation: &Operation,
        basis: Option<Basis>,
        epoch: Epoch,
    ) -> Option<()> {
        require(basis.is_none_or(|basis| basis.members == self.basis_hash()))?;
        let mut next = self.clone();
        next.perform(operation, epoch)?;
        require(basis.is_none_or(|basis| basis.ring == next.ring.hash()))?;
        next.note_before(self.before_plan());
        *self = next;
        Some(())
    }

    /// Performs an operation on a copy of the state: after `None` a part of it may be done.
    fn perform(&mut self, operation: &Operation, epoch: Epoch) -> Option<()> {
        match *operation {
            Operation::Leave { node } => {
                require(is_up(&self.members, node) && self.placement.leaving.insert(node))?;
                require(self.has_holder())?;
                self.retarget(format!("node {} leaves", node.short()), epoch);
            }
            Operation::Remove { node, incarnation, accept_loss } => {
                self.remove(node, Some(incarnation), accept_loss, epoch)?;
                require(self.has_holder())?;
                self.retarget(format!("node {} was removed", node.short()), epoch);
                self.promote_best_remaining(epoch);
            }
            Operation::Replace { old, new, accept_loss } => self.replace(old, new, accept_loss, epoch)?,
            Operation::SetWeight { node, weight } => {
                let member = self.members.get(&node)?;
                let (former, announced) = (self.weight_of(member), member.announcement.weight);
                require(former != weight && WEIGHTS.contains(&weight))?;
                self.placement.overrides.entry(node).or_default().weight =
                    (announced != weight).then_some(weight);
                require(self.has_holder())?;
                self.retarget(
                    format!("weight of node {} set from {former} to {weight}", node.short()),
                    epoch,
                );
            }
            Operation::SetZone { node, ref zone } => {
                let member = self.members.get(&node)?;
                require(self.zone_of(member) != zone && ZONE_BYTES.contains(&zone.len()))?;
                let set = (member.announcement.zone != *zone).then(|| zone.clone());
                self.placement.overrides.entry(node).or_default().zone = set;
                self.retarget(format!("zone of node {} set to '{zone}'", node.short()), epoch);
            }
            Operation::SetReplicas { copies } => {
                let former = std::mem::replace(&mut self.replication_factor, copies);
                require(COPIES.contains(&copies) && copies != former)?;
                self.retarget(format!("copies of each key set from {former} to {copies}"), epoch);
            }
            Operation::Rebalance => {
                let (waiting, former) = (std::mem::take(&mut self.placement.waiting).len(), self.ring.hash());
                let plural = if waiting == 1 { "" } else { "s" };
                self.retarget(format!("rebalance: {waiting} waiting node{plural} given data"), epoch);
                require(waiting > 0 || self.ring.hash() != former)?;
            }
        }
        Some(())
    }

    fn replace(&mut self, old: NodeId, new: NodeId, accept_loss: bool, epoch: Epoch) -> Option<()> {
        let weight = self.weight_of(self.members.get(&old)?);
        let announced = self.members.get(&new)?.announcement.weight;
        require(is_up(&self.members, new) && self.ring.names(old) && !self.holds(new))?;
        let ring = self.ring.substituted(old, new);
        if is_up(&self.members, old) {
            self.placement.leaving.insert(old);
        } else {
            self.remove(old, None, accept_loss, epoch)?;
        }
        self.placement.waiting.remove(&new);
        self.placement.overrides.entry(new).or_default().weight = (announced != weight).then_some(weight);
        self.adopt(ring, format!("node {} replaces node {}", new.short(), old.short()), epoch);
        self.promote_best_remaining(epoch);
        Some(())
    }

    fn remove(
        &mut self,
        node: NodeId,
        incarnation: Option<Incarnation>,
        accept_loss: bool,
        epoch: Epoch,
    ) -> Option<()> {
        let registered = self.members.get(&node)?.announcement.incarnation;
        require(!is_up(&self.members, node) && incarnation.is_none_or(|named| named == registered))?;
        require(accept_loss || !self.partitions.iter().any(|state| state.is_last_in_sync(node)))?;
        self.forget(node, epoch);
        Some(())
    }

    pub(super) fn retire(&mut self, node: NodeId, epoch: Epoch) -> Option<()> {
        require(
            self.members.contains_key(&node) && self.placement.leaving.contains(&node) && !self.holds(node),
        )?;
        self.forget(node, epoch);
        Some(())
    }

    fn forget(&mut self, node: NodeId, epoch: Epoch) {
        self.members.remove(&node);
        self.placement.leaving.remove(&node);
        self.placement.waiting.remove(&node);
        self.placement.overrides.remove(&node);
        self.removed.retain(|former| former.node != node);
        if self.removed.len() >= REMOVED_KEPT {
            self.removed.remove(0);
        }
        self.removed.push(Removed { node, epoch });
        self.partitions.iter_mut().for_each(|state| state.replicas.retain(|replica| replica.node != node));
    }

    /// Makes the best replica in-sync in each partition that has no in-sync one.
    fn promote_best_remaining(&mut self, epoch: Epoch) {
        let members = &self.members;
        let rank = |copy: &&mut Replica| (!is_up(members, copy.node), copy.assigned, copy.role != Syncing);
        for state in self.partitions.iter_mut().filter(|state| state.primary().is_none()) {
            let Some(best) = state.replicas.iter_mut().min_by_key(rank) else { continue };
            (best.role, best.complete, best.syncing_since) = (InSync, false, epoch);
            let node = best.node;
            state.put_first(node);
            state.begin_term(false);
        }
        self.arrange_all();
    }

    pub(super) fn set_paused(&mut self, plan: u64, paused: bool) -> Option<()> {
        require(self.plan.as_ref()?.id == plan && self.paused != paused)?;
        self.paused = paused;
        Some(())
    }

    pub(super) fn set_throttle(&mut self, bytes_per_s: Option<u64>) -> Option<()> {
        require(bytes_per_s.is_none_or(|rate| THROTTLE_BYTES_PER_S.contains(&rate)))?;
        self.throttle_bytes_per_s = bytes_per_s;
        Some(())
    }

    pub(super) fn abort(&mut self, plan: u64, epoch: Epoch) -> Option<()> {
        require(self.plan.as_ref()?.id == plan)?;
        let Before { ring, replication_factor, placement } = self.before.clone()?;
        require(ring.nodes().iter().all(|node| self.members.contains_key(node)))?;
        (self.replication_factor, self.placement) = (replication_factor, placement);
        for (node, member) in &self.members {
            if !ring.names(*node) && self.weight_of(member) > 0 && !self.placement.leaving.contains(node) {
                self.placement.waiting.insert(*node);
            }
        }
        (self.plan, self.before, self.paused) = (None, None, false);
        self.adopt(ring, format!("plan {plan} was aborted"), epoch);
        Some(())
    }

    /// Returns the state that an abort restores if a plan begins now; `None` while a plan runs.
    pub(super) fn before_plan(&self) -> Option<Before> {
        self.plan.is_none().then(|| Before {
            ring: self.ring.clone(),
            replication_factor: self.replication_factor,
            placement: self.placement.clone(),
        })
    }

    /// Keeps the result of [`Self::before_plan`] if a plan has begun since.
    pub(super) fn note_before(&mut self, before: Option<Before>) {
        if before.is_some() {
            self.before = before.filter(|_| self.plan.is_some());
        }
    }

    /// Computes the ring and assigns the copies that it names.
    pub(super) fn retarget(&mut self, cause: String, epoch: Epoch) {
        let ring = Ring::compute(&self.ring, &self.ring_members(), self.replication_factor);
        self.adopt(ring, cause, epoch);
    }

    fn adopt(&mut self, ring: Ring, cause: String, epoch: Epoch) {
        let ideal = ideal_moves(&self.ring, &self.ring_members(), self.replication_factor);
        let unfinished = |(partition, state): (Partition, &PartitionState)| {
            state.replicas.iter().filter(|replica| self.is_planned(&ring, partition, replica)).count() as u32
        };
        let carried: u32 = (0..).zip(&self.partitions).map(unfinished).sum();
        self.ring = ring;
        let mut copies_total = carried;
        for (partition, state) in (0..).zip(&mut self.partitions) {
            let target = self.ring.replicas(partition);
            // A stand-in that the ring names is assigned again, unless it is in-sync; other stand-ins stay.
            state.replicas.retain_mut(|replica| {
                let (is_named, stands_in) = (target.contains(&replica.node), replica.stand_in.is_some());
                replica.stand_in = replica.stand_in.filter(|_| !is_named);
                replica.role == InSync || is_named != stands_in
            });
            for &node in target {
                if state.replica(node).is_none() {
                    let role = if is_up(&self.members, node) { Syncing } else { Away };
                    state.replicas.push(assigned(node, role, epoch));
                    copies_total += 1;
                }
            }
        }
        self.arrange_all();
        if copies_total > 0 {
            self.plans_total = self.plans_total.saturating_add(1);
            let (id, copies_ideal) = (self.plans_total, ideal + carried);
            self.plan =
                Some(Plan { id, cause, epoch, copies_total, copies_ideal, moved_keys: 0, moved_bytes: 0 });
        }
    }

    fn arrange_all(&mut self) {
        (0..self.partitions.len()).for_each(|partition| self.arrange(partition as Partition));
    }

    /// Ends the plan when its copies are complete, and those that they replace are released.
    pub(super) fn finish_plan(&mut self) {
        let is_done = |(partition, state): (Partition, &PartitionState)| {
            state.replicas.iter().filter(|replica| replica.stand_in.is_none()).all(|replica| {
                self.ring.replicas(partition).contains(&replica.node)
                    && !(replica.role == Syncing && self.is_planned(&self.ring, partition, replica))
            })
        };
        if self.plan.is_some() && (0..).zip(&self.partitions).all(is_done) {
            (self.last_plan, self.before, self.paused) = (self.plan.take(), None, false);
        }
    }

    /// Returns whether this is an incomplete copy of the running plan, and `ring` names it.
    pub(super) fn is_planned(&self, ring: &Ring, partition: Partition, replica: &Replica) -> bool {
        let was_never_whole = replica.role == Syncing && replica.assigned == replica.syncing_since;
        self.plan.as_ref().is_some_and(|plan| replica.assigned >= plan.epoch || was_never_whole)
            && replica.role != InSync
            && replica.stand_in.is_none()
            && ring.replicas(partition).contains(&replica.node)
    }

    fn holds(&self, node: NodeId) -> bool {
        self.ring.names(node) || self.partitions.iter().any(|state| state.replica(node).is_some())
    }

    fn has_holder(&self) -> bool {
        self.members.values().any(|member| self.share_of(member) > 0)
    }

    pub(super) fn ring_members(&self) -> Vec<RingMember> {
        let of = |(node, member): (&NodeId, &Member)| RingMember {
            node: *node,
            weight: self.share_of(member),
            zone: self.zone_of(member).to_owned(),
        };
        self.members.iter().map(of).collect()
    }

    fn weight_of(&self, member: &Member) -> u32 {
        let set = self.placement.overrides.get(&member.announcement.node);
        set.and_then(|set| set.weight).unwrap_or(member.announcement.weight)
    }

    pub(super) fn zone_of<'a>(&'a self, member: &'a Member) -> &'a str {
        let set = self.placement.overrides.get(&member.announcement.node);
        set.and_then(|set| set.zone.as_deref()).unwrap_or(&member.announcement.zone)
    }

    fn share_of(&self, member: &Member) -> u32 {
        let (Placement { leaving, waiting, .. }, node) = (&self.placement, &member.announcement.node);
        if leaving.contains(node) || waiting.contains(node) { 0 } else { self.weight_of(member) }
    }

    /// Returns the hash of the ring and the members, which a planned operation names.
    fn basis_hash(&self) -> u64 {
        let mut hasher = Xxh3::new();
        hasher.update(&self.ring.hash().to_le_bytes());
        hasher.update(&[self.replication_factor]);
        for (node, member) in &self.members {
            let zone = self.zone_of(member);
            hasher.update(node.as_bytes());
            hasher.update(&[u8::from(is_up(&self.members, *node))]);
            hasher.update(&self.weight_of(member).to_le_bytes());
            hasher.update(&self.share_of(member).to_le_bytes());
            hasher.update(&(zone.len() as u64).to_le_bytes());
            hasher.update(zone.as_bytes());
        }
        hasher.digest()
    }
}
