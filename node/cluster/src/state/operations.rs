//! Operators' changes to the committed state: leave, remove, replace, weights, zones, the number of copies,
//! and the control of the resulting plan.
//!
//! An [`AdminOperation`] may name the [`Basis`] it was planned on: it is void if the ring or the members have
//! changed since. The results of an operation are stored here, not in the announcements of nodes, so that a
//! restart does not undo them.
//!
//! Rejects an operation that would leave no node with data, and a loss of data that the operator did not
//! accept explicitly.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use caskade_base::id::{Epoch, Incarnation, NodeId};
use caskade_engine::slots::all_partitions;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::Xxh3;

use super::ring::Ring;
use super::words::counted;
use super::{Change, ClusterState, Member, MemberStatus, Plan, Rejected};

/// Maximum number of removed members that are remembered; the oldest are forgotten. A forgotten one would be
/// admitted as a new node.
pub const REMOVED_MAX: usize = 256;
/// Maximum number of operations in one plan.
pub const OPERATIONS_MAX: usize = 64;
/// Maximum number of copies of a key.
// docs/limits.md#keys-and-values: Replicas of a key, with the primary | error
pub const COPIES_MAX: u8 = 5;
/// Largest weight of a member.
pub const WEIGHT_MAX: u32 = 10_000;
/// Longest name of a zone, in bytes.
pub const ZONE_BYTES_MAX: usize = 64;
/// Slowest and fastest settable pace of copying, in bytes a second.
pub const THROTTLE_BYTES_PER_S: std::ops::RangeInclusive<u64> = 64 << 10..=64 << 30;

/// An operator's change of the placement.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum AdminOperation {
    /// Removes a live node from the cluster, after its copies were made on other nodes.
    Leave {
        /// The node.
        node: NodeId,
    },
    /// Removes a node that is down; its copies are made on other nodes. Rejected while the node has the last
    /// in-sync replica of a partition, unless the loss is accepted.
    Remove {
        /// The node.
        node: NodeId,
        /// The incarnation that was declared down.
        incarnation: Incarnation,
        /// Whether writes that only this node has may be lost.
        accept_loss: bool,
    },
    /// Puts a node without data in exactly the places of another node, which leaves or, if it is down, is
    /// removed.
    Replace {
        /// The node to replace.
        old: NodeId,
        /// The node that takes over its places.
        new: NodeId,
        /// As in [`AdminOperation::Remove`], if `old` is down.
        accept_loss: bool,
    },
    /// Sets a member's share of the data, until the node announces a different weight than before.
    SetWeight {
        /// The node.
        node: NodeId,
        /// Its share relative to the other weights; 0 holds no data.
        weight: u32,
    },
    /// Sets a member's failure zone, until the node announces a different zone than before.
    SetZone {
        /// The node.
        node: NodeId,
        /// Its zone; empty for none.
        zone: String,
    },
    /// Sets the number of copies that each key should have.
    SetReplicas {
        /// 1 to [`COPIES_MAX`].
        copies: u8,
    },
    /// Gives their share of the data to members that were admitted without data.
    Rebalance,
}

impl AdminOperation {
    /// Returns whether it removes a dead node at once.
    fn removes(&self) -> bool {
        matches!(self, Self::Remove { .. })
    }
}

/// The state on which an operation was planned, and its expected result.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Basis {
    /// [`ClusterState::basis_hash`] of the state it was planned on.
    pub members: u64,
    /// Hash of the expected ring.
    pub ring: u64,
}

/// An operator's settings for a member, which replace those it announces.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Override {
    /// Weight of the member.
    pub weight: Option<u32>,
    /// Zone of the member.
    pub zone: Option<String>,
}

/// Inputs of the ring that operators control.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Placement {
    /// Settings for single members.
    pub overrides: BTreeMap<NodeId, Override>,
    /// Members that hand over their copies and then leave.
    pub leaving: BTreeSet<NodeId>,
    /// Members without data until the next rebalance.
    pub waiting: BTreeSet<NodeId>,
}

/// A former member.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Removed {
    /// The node.
    pub node: NodeId,
    /// The epoch in which it was removed.
    pub epoch: Epoch,
}

/// The ring before the running plan, and its inputs: an abort restores them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Before {
    ring: Ring,
    replication_factor: u8,
    placement: Placement,
}

/// The last time a replica of a partition became in-sync, and the digests compared then.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Promotion {
    /// The epoch in which it became in-sync.
    pub epoch: Epoch,
    /// The replica's node.
    pub node: NodeId,
    /// Digest of the primary's copy.
    pub source_digest: u64,
    /// Digest of the replica's copy, after the same write.
    pub target_digest: u64,
}

/// The running plan, and those before it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Plans {
    /// The running plan; `None` if the copies are where the ring names them.
    pub running: Option<Plan>,
    /// Whether the copying of the running plan is paused.
    pub paused: bool,
    /// The state that an abort of the running plan restores.
    pub before: Option<Before>,
    /// The last plan that has ended.
    pub last: Option<Plan>,
    /// Number of plans since the founding, which is the id of the newest.
    pub total: u64,
}

impl Before {
    /// Returns the ring before the plan.
    pub fn ring(&self) -> &Ring {
        &self.ring
    }
}

/// A node's relation to a cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Membership {
    /// A member, up or down.
    Member,
    /// A former member, removed in this epoch.
    Removed(Epoch),
    /// Never a member, as far as the state knows.
    Unknown,
}

impl ClusterState {
    /// Applies a change that an operator made, or that results from one.
    pub(super) fn apply_operation(&mut self, change: &Change, epoch: Epoch) -> Result<(), Rejected> {
        match change {
            Change::Operate { operations, basis } => self.operate(operations, *basis, epoch),
            Change::Retire { node } => self.retire(*node, epoch),
            Change::PausePlan { plan } => self.set_paused(*plan, true),
            Change::ResumePlan { plan } => self.set_paused(*plan, false),
            Change::AbortPlan { plan } => self.abort(*plan, epoch),
            Change::SetThrottle { bytes_per_s } => self.set_throttle(*bytes_per_s),
            Change::SetAutoRebalance { enabled } => {
                self.manual_rebalance = !enabled;
                Ok(())
            }
            _ => Err("this change is not an operation".to_owned()),
        }
    }

    /// Returns the hash of all inputs of a plan: the ring, the members and their settings. A restart of a
    /// node does not change it; a node that is declared down does.
    pub fn basis_hash(&self) -> u64 {
        let mut hasher = Xxh3::new();
        hasher.update(&self.ring.hash().to_le_bytes());
        hasher.update(&[self.replication_factor]);
        for (node, member) in self.members.iter() {
            hasher.update(node.as_bytes());
            hasher.update(&[u8::from(self.is_up(*node))]);
            hasher.update(&self.weight_of(member).to_le_bytes());
            hasher.update(&self.share_of(member).to_le_bytes());
            let zone = self.zone_of(member);
            hasher.update(&(zone.len() as u64).to_le_bytes());
            hasher.update(zone.as_bytes());
        }
        hasher.digest()
    }

    /// Returns the weight of a member: the operator's setting, or else the announced one.
    pub fn weight_of(&self, member: &Member) -> u32 {
        let set = self.placement.overrides.get(&member.announcement.node);
        set.and_then(|set| set.weight).unwrap_or(member.announcement.weight)
    }

    /// Returns the zone of a member: the operator's setting, or else the announced one.
    pub fn zone_of<'a>(&'a self, member: &'a Member) -> &'a str {
        let set = self.placement.overrides.get(&member.announcement.node);
        set.and_then(|set| set.zone.as_deref()).unwrap_or(&member.announcement.zone)
    }

    /// Returns the weight that the ring uses for a member: 0 while it leaves, or waits for a rebalance.
    pub fn share_of(&self, member: &Member) -> u32 {
        let Placement { leaving, waiting, .. } = &self.placement;
        let node = &member.announcement.node;
        if leaving.contains(node) || waiting.contains(node) { 0 } else { self.weight_of(member) }
    }

    /// Returns a node's relation to the cluster.
    pub fn membership(&self, node: NodeId) -> Membership {
        if self.members.contains_key(&node) {
            return Membership::Member;
        }
        self.removed_in(node).map_or(Membership::Unknown, Membership::Removed)
    }

    /// Returns the epoch in which the node was removed. `None`: it never was a member, still is one, or more
    /// than `REMOVED_MAX` nodes were removed after it.
    pub fn removed_in(&self, node: NodeId) -> Option<Epoch> {
        self.removed.iter().find(|removed| removed.node == node).map(|removed| removed.epoch)
    }

    /// Returns the leaving members that have no copy any more: they can be retired.
    pub fn retirable(&self) -> Vec<NodeId> {
        let leaving = self.placement.leaving.iter().copied();
        leaving.filter(|node| self.check_retirable(*node).is_ok()).collect()
    }

    /// Returns the state that an abort would restore, before a change of the ring.
    pub(super) fn before(&self) -> Before {
        Before {
            ring: self.ring.clone(),
            replication_factor: self.replication_factor,
            placement: self.placement.clone(),
        }
    }

    /// Stores `before` if a plan has begun. If a plan was running already, an abort still restores the state
    /// before that plan.
    pub(super) fn note_before(&mut self, before: Before, had_plan: bool) {
        if !had_plan {
            self.plans.before = self.plans.running.is_some().then_some(before);
        }
    }

    /// Applies operations as one change: the ring is computed once, from all of them.
    fn operate(
        &mut self,
        operations: &[AdminOperation],
        basis: Option<Basis>,
        epoch: Epoch,
    ) -> Result<(), Rejected> {
        if basis.is_some_and(|basis| basis.members != self.basis_hash()) {
            return Err(
                "the ring or the members have changed since this was planned: plan it again".to_owned()
            );
        }
        if !(1..=OPERATIONS_MAX).contains(&operations.len()) {
            return Err(format!("a plan has 1 to {OPERATIONS_MAX} operations"));
        }
        // Work on a copy, so that an error leaves the state unchanged.
        let mut next = self.clone();
        let mut ring = self.ring.clone();
        let causes: Result<Vec<String>, Rejected> =
            operations.iter().map(|operation| next.prepare(operation, &mut ring, epoch)).collect();
        let cause = causes?.join("; ");
        next.check_holders()?;
        let replaces = |operation: &AdminOperation| matches!(operation, AdminOperation::Replace { .. });
        // Replacements alone change no other places, even if the ring could be better balanced.
        if !operations.iter().all(replaces) {
            ring = next.ring_after(&ring);
        }
        let idle = ring == self.ring && self.placement.waiting.is_empty();
        if idle && operations.iter().all(|operation| *operation == AdminOperation::Rebalance) {
            return Err("the ring already has the best placement: nothing is to be done".to_owned());
        }
        next.adopt(ring, cause, epoch);
        if operations.iter().any(|operation| replaces(operation) || operation.removes()) {
            next.promote_best_remaining(epoch);
        }
        if basis.is_some_and(|basis| basis.ring != next.ring.hash()) {
            return Err(
                "the operation would lead to another ring than the planned one: plan it again".to_owned()
            );
        }
        next.note_before(self.before(), self.plans.running.is_some());
        *self = next;
        Ok(())
    }

    /// Changes the inputs of the ring, and the places in `ring` that the operation itself names. Returns the
    /// cause for the plan.
    fn prepare(
        &mut self,
        operation: &AdminOperation,
        ring: &mut Ring,
        epoch: Epoch,
    ) -> Result<String, Rejected> {
        match operation {
            AdminOperation::Leave { node } => self.leave(*node),
            AdminOperation::Remove { node, .. }
                if self.member(*node).is_none() && self.predecessors().any(|(old, _)| old == *node) =>
            {
                Ok(format!("node {} was removed", node.short()))
            }
            AdminOperation::Replace { old, new, accept_loss }
                if self.predecessors().any(|it| it == (*old, *new)) =>
            {
                if *accept_loss && self.member(*old).is_some() && !self.is_up(*old) {
                    self.forget(*old, epoch);
                    self.promote_best_remaining(epoch);
                }
                Ok(format!("node {} replaces node {}", self.name_of(*new), self.name_of(*old)))
            }
            AdminOperation::Remove { node, incarnation, accept_loss } => {
                self.remove(*node, *incarnation, *accept_loss, epoch)
            }
            AdminOperation::Replace { old, new, accept_loss } => {
                self.replace(*old, *new, *accept_loss, ring, epoch)
            }
            AdminOperation::SetWeight { node, weight } => self.set_weight(*node, *weight),
            AdminOperation::SetZone { node, zone } => self.set_zone(*node, zone),
            AdminOperation::SetReplicas { copies } => self.set_replicas(*copies),
            AdminOperation::Rebalance
                if self.placement.waiting.is_empty() && self.sharing_a_machine() > 0 =>
            {
                Ok("copies move to different machines".to_owned())
            }
            AdminOperation::Rebalance => {
                let waiting = std::mem::take(&mut self.placement.waiting);
                Ok(format!("rebalance: {} given data", counted(waiting.len() as u32, "waiting node")))
            }
        }
    }

    fn leave(&mut self, node: NodeId) -> Result<String, Rejected> {
        let name = self.name_of(node);
        if self.known(node)?.status == MemberStatus::Down {
            return Err(format!("node {name} is down: start it again, or remove it"));
        }
        if !self.placement.leaving.insert(node) {
            return Err(format!("node {name} is leaving already"));
        }
        Ok(format!("node {} leaves", self.stored_name_of(node)))
    }

    fn remove(
        &mut self,
        node: NodeId,
        incarnation: Incarnation,
        accept_loss: bool,
        epoch: Epoch,
    ) -> Result<String, Rejected> {
        self.check_removable(node, Some(incarnation), accept_loss)?;
        let cause = format!("node {} was removed", self.stored_name_of(node));
        self.forget(node, epoch);
        self.promote_best_remaining(epoch);
        Ok(cause)
    }

    fn replace(
        &mut self,
        old: NodeId,
        new: NodeId,
        accept_loss: bool,
        ring: &mut Ring,
        epoch: Epoch,
    ) -> Result<String, Rejected> {
        let (old_name, new_name) = (self.name_of(old), self.name_of(new));
        let weight = self.weight_of(self.known(old)?);
        let (down, announced) = (!self.is_up(old), self.known(new)?.announcement.weight);
        if old == new {
            return Err(format!("node {old_name} cannot take its own place"));
        }
        if !self.is_up(new) {
            return Err(format!("node {new_name} is down: start it first"));
        }
        if !ring.names(old) {
            return Err(format!(
                "the ring has no place of node {old_name}: if it is leaving, abort that plan first, then \
                 replace it"
            ));
        }
        if ring.names(new) || self.replicas_on(new).any(|(_, replica)| !self.is_on_witness(replica)) {
            return Err(format!(
                "node {new_name} holds data already, and so cannot take exactly the places of another: \
                 start a new node with --weight 0, or with auto-rebalance off, and name that node"
            ));
        }
        let cause = format!("node {} replaces node {}", self.stored_name_of(new), self.stored_name_of(old));
        *ring = ring.substituted(old, new);
        if down {
            self.check_removable(old, None, accept_loss)?;
            self.forget(old, epoch);
            self.promote_best_remaining(epoch);
        } else {
            self.placement.leaving.insert(old);
        }
        let placement = &mut self.placement;
        placement.waiting.remove(&new);
        placement.overrides.entry(new).or_default().weight = (announced != weight).then_some(weight);
        Ok(cause)
    }

    fn set_weight(&mut self, node: NodeId, weight: u32) -> Result<String, Rejected> {
        let (member, name) = (self.known(node)?, self.name_of(node));
        let former = self.weight_of(member);
        let announced = member.announcement.weight;
        if former == weight {
            return Err(format!("node {name} has weight {weight} already"));
        }
        if weight > WEIGHT_MAX {
            return Err(format!("a weight is {WEIGHT_MAX} at most"));
        }
        let set = self.placement.overrides.entry(node).or_default();
        set.weight = (announced != weight).then_some(weight);
        Ok(format!("weight of node {} set from {former} to {weight}", self.stored_name_of(node)))
    }

    fn set_zone(&mut self, node: NodeId, zone: &str) -> Result<String, Rejected> {
        let (member, name) = (self.known(node)?, self.name_of(node));
        if self.zone_of(member) == zone {
            return Err(format!("node {name} is in zone '{zone}' already"));
        }
        if zone.len() > ZONE_BYTES_MAX {
            return Err(format!("the name of a zone has {ZONE_BYTES_MAX} bytes at most"));
        }
        let announced = member.announcement.zone.clone();
        let set = self.placement.overrides.entry(node).or_default();
        set.zone = (announced != zone).then(|| zone.to_owned());
        Ok(format!("zone of node {} set to '{zone}'", self.stored_name_of(node)))
    }

    fn set_replicas(&mut self, copies: u8) -> Result<String, Rejected> {
        let former = self.replication_factor;
        if !(1..=COPIES_MAX).contains(&copies) {
            return Err(format!("a key can have 1 to {COPIES_MAX} copies"));
        }
        if copies == former {
            return Err(format!(
                "the cluster is already set to {} of each key",
                counted(copies.into(), "copy")
            ));
        }
        self.replication_factor = copies;
        Ok(format!("copies of each key set from {former} to {copies}"))
    }

    fn retire(&mut self, node: NodeId, epoch: Epoch) -> Result<(), Rejected> {
        self.check_retirable(node)?;
        self.forget(node, epoch);
        Ok(())
    }

    fn check_retirable(&self, node: NodeId) -> Result<(), Rejected> {
        let name = self.name_of(node);
        self.known(node)?;
        if !self.placement.leaving.contains(&node) {
            return Err(format!("node {name} is not leaving"));
        }
        let held = self.replicas_on(node).count() as u32;
        if held > 0 || self.ring.names(node) {
            return Err(format!("node {name} still holds {}", counted(held, "copy")));
        }
        Ok(())
    }

    fn set_paused(&mut self, plan: u64, paused: bool) -> Result<(), Rejected> {
        self.check_plan(plan)?;
        if self.plans.paused == paused {
            return Err(format!(
                "plan {plan} {}",
                if paused { "is paused already" } else { "is not paused" }
            ));
        }
        self.plans.paused = paused;
        Ok(())
    }

    fn set_throttle(&mut self, bytes_per_s: Option<u64>) -> Result<(), Rejected> {
        let bounds = THROTTLE_BYTES_PER_S;
        if bytes_per_s.is_some_and(|rate| !bounds.contains(&rate)) {
            return Err(format!("a pace is {} to {} bytes a second", bounds.start(), bounds.end()));
        }
        self.throttle_bytes_per_s = bytes_per_s;
        Ok(())
    }

    /// Restores the ring from before the plan. Copies released since are made again. Nodes that have joined
    /// stay members, without data.
    fn abort(&mut self, plan: u64, epoch: Epoch) -> Result<(), Rejected> {
        self.check_plan(plan)?;
        let Some(before) = self.plans.before.clone() else {
            return Err(format!(
                "plan {plan} undoes an aborted plan and cannot be aborted: pause it instead"
            ));
        };
        if let Some(gone) = self.gone_since_plan() {
            return Err(format!(
                "plan {plan} cannot be aborted: node {} had copies before it and is no longer a member. \
                 Pause it, or let it finish",
                self.name_of(gone)
            ));
        }
        self.replication_factor = before.replication_factor;
        self.placement = before.placement;
        for (node, member) in self.members.iter() {
            if !before.ring.names(*node) && self.weight_of(member) > 0 {
                let placement = &mut self.placement;
                if !placement.leaving.contains(node) {
                    placement.waiting.insert(*node);
                }
            }
        }
        self.plans.running = None;
        self.plans.before = None;
        self.plans.paused = false;
        self.adopt(before.ring, format!("plan {plan} was aborted"), epoch);
        Ok(())
    }

    /// Returns a node that had copies before the running plan, and is no member any more.
    pub(super) fn gone_since_plan(&self) -> Option<NodeId> {
        self.plans.before.as_ref()?.ring.nodes().into_iter().find(|node| !self.members.contains_key(node))
    }

    fn check_plan(&self, plan: u64) -> Result<(), Rejected> {
        match &self.plans.running {
            Some(running) if running.id == plan => Ok(()),
            Some(running) => Err(format!("plan {} is running, not {plan}", running.id)),
            None => Err("no plan is running".to_owned()),
        }
    }

    fn known(&self, node: NodeId) -> Result<&Member, Rejected> {
        self.members.get(&node).ok_or_else(|| format!("node {} is no member", self.name_of(node)))
    }

    fn check_holders(&self) -> Result<(), Rejected> {
        match self.members.values().any(|member| self.share_of(member) > 0) {
            true => Ok(()),
            false => {
                Err("no other node could hold the data: start one first, or give one a weight".to_owned())
            }
        }
    }

    fn check_removable(
        &self,
        node: NodeId,
        incarnation: Option<Incarnation>,
        accept_loss: bool,
    ) -> Result<(), Rejected> {
        let (member, name) = (self.known(node)?, self.name_of(node));
        if member.status != MemberStatus::Down {
            return Err(format!(
                "node {name} is up: only a node that is down can be removed; let it leave instead"
            ));
        }
        let registered = member.announcement.incarnation;
        if incarnation.is_some_and(|incarnation| incarnation != registered) {
            return Err(format!("node {name} has been started again since: plan it again"));
        }
        let lost = self.partitions.iter().filter(|partition| partition.is_last_in_sync(node)).count() as u32;
        if lost > 0 && !accept_loss {
            return Err(format!(
                "node {name} has the last complete copy of {}: its removal would lose the writes \
                 acknowledged there. Start it again with its data directory; if the directory is lost, \
                 accept the loss (--accept-loss)",
                counted(lost, "partition")
            ));
        }
        Ok(())
    }

    /// Removes the node from the members and from all partitions; only the ring may still name it.
    fn forget(&mut self, node: NodeId, epoch: Epoch) {
        Arc::make_mut(&mut self.members).remove(&node);
        self.forget_parts(node);
        let (placement, removed) = (&mut self.placement, &mut self.removed);
        placement.leaving.remove(&node);
        placement.waiting.remove(&node);
        placement.overrides.remove(&node);
        removed.retain(|former| former.node != node);
        if removed.len() >= REMOVED_MAX {
            removed.remove(0);
        }
        removed.push(Removed { node, epoch });
        for partition in &mut self.partitions {
            Arc::make_mut(partition).replicas.retain(|replica| replica.node != node);
        }
    }

    /// In partitions without an in-sync replica, makes the best remaining one primary, under a new term.
    /// Called twice: before the ring changes, so that no live copy is released unmerged, and afterwards for
    /// partitions that had no copy left.
    fn promote_best_remaining(&mut self, epoch: Epoch) {
        let absences = self.absences();
        let keeps = self.uses_protocol_5();
        for partition in all_partitions() {
            let members = &self.members;
            let up = |node| members.get(&node).is_some_and(|member| member.status == MemberStatus::Up);
            if let Some(state) = self.partitions.get_mut(usize::from(partition)).map(Arc::make_mut)
                && state.primary().is_none()
            {
                state.promote(up, |node| absences.rank(partition, node), keeps, epoch);
                self.arrange(partition);
            }
        }
    }
}

#[cfg(test)]
mod tests;
