//! The effects that release 13ac6ed gave to the changes of members and replicas.
//!
//! The nodes of that release acted on the resulting states: they copied, served and dropped partitions. So
//! its entries must lead to exactly those states, whatever [`caskade_cluster::state`] makes of such changes.
//! Only the computation of the ring is shared with it. Pure. A function that returns `None` found its change
//! void, and changed nothing.

use std::collections::BTreeMap;

use caskade_base::id::{Epoch, Incarnation, NodeId, Partition, Term};
use caskade_cluster::state::ReplicaRole::{self, Away, InSync, Syncing};
use caskade_cluster::state::operations::Promotion;
use caskade_cluster::state::ring::Ring;
use caskade_cluster::state::{
    MemberStatus, OlderGeneration, PrimaryRef, Replica, ReplicaRef, StandIn, StoreCondition, TakenOver,
};

use super::layout::{
    Announcement, Change, Compared, Member, PartitionState, Proposal, Speech, State, Takeover,
};

const PARTITIONS: Partition = 1024;
const LAST_TERM: Term = (1 << 24) - 1;
const TERMS_PER_TAKEOVER: Term = 1 << 16;
const EPOCHS_PER_TAKEOVER: Epoch = 1 << 32;
/// Feature bit: a replica becomes in-sync only with the digests of both copies.
const FEATURE_DIGESTS: u64 = 1;

/// Returns `None` unless the condition holds.
pub(super) fn require(condition: bool) -> Option<()> {
    condition.then_some(())
}

impl State {
    /// Applies an entry that the log committed in this term; returns its changes that were not void.
    pub(super) fn apply<'a>(&mut self, proposal: &'a Proposal<Change>, term: u64) -> Vec<&'a Change> {
        if proposal.elected.is_some_and(|elected| elected != term) {
            return Vec::new();
        }
        if let [change @ Change::TakeOver(takeover)] = &proposal.changes[..] {
            return Vec::from_iter(self.take_over(takeover).map(|()| change));
        }
        let epoch = self.epoch.saturating_add(1);
        let applied: Vec<&Change> =
            proposal.changes.iter().filter(|change| self.apply_one(change, epoch).is_some()).collect();
        if !applied.is_empty() {
            self.epoch = epoch;
            self.end_entry();
        }
        applied
    }

    fn end_entry(&mut self) {
        self.name_stand_ins();
        self.finish_plan();
    }

    fn apply_one(&mut self, change: &Change, epoch: Epoch) -> Option<()> {
        require(self.partitions.is_empty() == matches!(change, Change::Found { .. }))?;
        require(self.has_terms_for(change))?;
        match *change {
            Change::Found { cluster_id, copies, lease_ms, rebuild_delay_ms, ref founder } => {
                require(self.epoch == 0 && copies > 0 && founder.weight > 0)?;
                (self.cluster_id, self.replication_factor) = (cluster_id, copies);
                (self.lease_ms, self.rebuild_delay_ms) = (lease_ms, rebuild_delay_ms);
                self.found(founder, epoch);
            }
            Change::Register(ref announcement) => self.register(announcement, epoch)?,
            Change::DeclareDown { node, incarnation } => {
                let member = self.up_member(node, incarnation)?;
                (member.status, member.since) = (MemberStatus::Down, epoch);
                self.partitions.iter_mut().for_each(|partition| partition.lose(node));
            }
            Change::CaughtUp(primary, replica) => {
                require(self.speech.features & FEATURE_DIGESTS == 0)?;
                self.catch_up(primary, replica)?;
            }
            Change::CaughtUpEqual(primary, replica, compared) => {
                self.flip(primary, replica, compared, epoch)?
            }
            Change::HandOver(primary) => self.hand_over(primary)?,
            Change::SuspendReplica(primary, replica) => {
                self.check_primary(primary)?;
                require(self.named(primary.partition, replica)?.role != Away)?;
                let state = self.partitions.get_mut(usize::from(primary.partition))?;
                require(!state.is_last_in_sync(replica.node))?;
                state.demote(replica.node, Away);
            }
            Change::ResumeReplica(partition, replica) => {
                let replica = self.named(partition, replica).filter(|replica| replica.role == Away)?;
                (replica.role, replica.syncing_since) = (Syncing, epoch);
            }
            Change::Rebuild { node, incarnation } => self.rebuild(node, incarnation)?,
            Change::Drain { node, incarnation } | Change::Undrain { node, incarnation } => {
                let draining = matches!(change, Change::Drain { .. });
                self.up_member(node, incarnation).filter(|old| old.draining != draining)?.draining = draining;
            }
            Change::RaiseSpeech(wanted) => self.raise_speech(wanted)?,
            Change::TakeOver(_) => return None,
            Change::Operate(ref operation, basis) => self.operate(operation, basis, epoch)?,
            Change::Retire { node } => self.retire(node, epoch)?,
            Change::PausePlan { plan } => self.set_paused(plan, true)?,
            Change::ResumePlan { plan } => self.set_paused(plan, false)?,
            Change::AbortPlan { plan } => self.abort(plan, epoch)?,
            Change::SetThrottle { bytes_per_s } => self.set_throttle(bytes_per_s)?,
            Change::SetAutoRebalance { enabled } => self.manual_rebalance = !enabled,
        }
        Some(())
    }

    /// Returns whether no partition in its last term would begin another one.
    fn has_terms_for(&self, change: &Change) -> bool {
        let ends = |partition: Partition, state: &PartitionState| match change {
            Change::Register(announcement) => state.primary() == Some(announcement.node),
            Change::DeclareDown { node, .. } => state.primary() == Some(*node) && state.in_sync().count() > 1,
            Change::HandOver(primary) => primary.partition == partition,
            Change::SuspendReplica(primary, replica) => {
                primary.partition == partition && state.primary() == Some(replica.node)
            }
            _ => false,
        };
        !(0..)
            .zip(&self.partitions)
            .any(|(partition, state)| state.term >= LAST_TERM && ends(partition, state))
    }

    fn found(&mut self, founder: &Announcement, epoch: Epoch) {
        self.speech = Speech { protocol: founder.protocol, features: founder.features };
        self.admit(founder, epoch);
        self.ring = Ring::compute(&Ring::default(), &self.ring_members(), self.replication_factor);
        let replicas = vec![assigned(founder.node, InSync, epoch)];
        self.partitions = vec![PartitionState { term: 1, settled: true, replicas }; PARTITIONS.into()];
    }

    /// Makes the node a member that is up; returns its former announcement.
    fn admit(&mut self, announcement: &Announcement, since: Epoch) -> Option<Announcement> {
        let member =
            Member { announcement: announcement.clone(), status: MemberStatus::Up, draining: false, since };
        self.members.insert(announcement.node, member).map(|former| former.announcement)
    }

    fn register(&mut self, new: &Announcement, epoch: Epoch) -> Option<()> {
        let (node, short) = (new.node, new.node.short());
        require(self.members.get(&node).is_none_or(|old| old.announcement.incarnation < new.incarnation))?;
        require(self.removed.iter().all(|removed| removed.node != node))?;
        require((new.protocol_min..=new.protocol).contains(&self.speech.protocol))?;
        require(self.speech.features & !new.features == 0)?;
        let before = self.before_plan();
        match self.admit(new, epoch) {
            None if new.weight == 0 => {}
            None if self.manual_rebalance => drop(self.placement.waiting.insert(node)),
            None => self.retarget(format!("node {short} joined"), epoch),
            Some(old) => {
                for partition in &mut self.partitions {
                    partition.restart(node, (old.store, new.store), &self.members, epoch);
                }
                if let Some(set) = self.placement.overrides.get_mut(&node) {
                    set.weight = set.weight.filter(|_| old.weight == new.weight);
                    set.zone = set.zone.take().filter(|_| old.zone == new.zone);
                }
                if old.weight != new.weight {
                    let (from, to) = (old.weight, new.weight);
                    self.retarget(format!("node {short} changed its weight from {from} to {to}"), epoch);
                } else if old.zone != new.zone {
                    self.retarget(format!("node {short} changed its zone to '{}'", new.zone), epoch);
                }
            }
        }
        self.note_before(before);
        Some(())
    }

    fn catch_up(&mut self, primary: PrimaryRef, replica: ReplicaRef) -> Option<()> {
        self.check_primary(primary)?;
        let replica = self.named(primary.partition, replica).filter(|replica| replica.role == Syncing)?;
        (replica.role, replica.complete, replica.unmerged) = (InSync, false, None);
        self.arrange(primary.partition);
        Some(())
    }

    fn flip(
        &mut self,
        primary: PrimaryRef,
        named: ReplicaRef,
        compared: Compared,
        epoch: Epoch,
    ) -> Option<()> {
        let Compared { source_digest, target_digest, sent_keys, sent_bytes } = compared;
        require(source_digest == target_digest)?;
        let (partition, node) = (primary.partition, named.node);
        let replica = *self.named(partition, named)?;
        let is_planned = self.is_planned(&self.ring, partition, &replica);
        self.catch_up(primary, named)?;
        self.promotions.insert(partition, Promotion { epoch, node, source_digest, target_digest });
        if let Some(plan) = self.plan.as_mut().filter(|_| is_planned) {
            plan.moved_keys = plan.moved_keys.saturating_add(sent_keys);
            plan.moved_bytes = plan.moved_bytes.saturating_add(sent_bytes);
        }
        Some(())
    }

    fn hand_over(&mut self, primary: PrimaryRef) -> Option<()> {
        self.check_primary(primary)?;
        let successor = self.successor(primary.partition);
        let state = self.partitions.get_mut(usize::from(primary.partition))?;
        if let Some(next) = successor {
            state.release_and_sort(self.ring.replicas(primary.partition), None);
            state.put_first(next);
        }
        state.begin_term(true);
        Some(())
    }

    /// Returns the node that a hand-over makes primary, unless that is the present primary.
    fn successor(&self, partition: Partition) -> Option<NodeId> {
        let state = self.partitions.get(usize::from(partition))?;
        let primary = state.primary()?;
        let is_draining = |node| self.members.get(&node).is_some_and(|member| member.draining);
        let takes = |node: &NodeId| is_up(&self.members, *node) && !is_draining(*node);
        let target = self.ring.replicas(partition);
        if target.iter().all(|node| state.is_in_sync(*node))
            && let Some(first) = target.iter().copied().find(takes)
        {
            return (first != primary).then_some(first);
        }
        state.in_sync().find(takes).filter(|_| is_draining(primary))
    }

    fn rebuild(&mut self, node: NodeId, incarnation: Incarnation) -> Option<()> {
        require(self.members.get(&node)?.announcement.incarnation == incarnation)?;
        let replicas = self.partitions.iter_mut().flat_map(|state| &mut state.replicas);
        let mut waited = false;
        for stand_in in replicas.filter_map(|replica| replica.stand_in.as_mut()) {
            if stand_in.of == node && !stand_in.rebuild {
                (stand_in.rebuild, waited) = (true, true);
            }
        }
        require(waited)
    }

    fn raise_speech(&mut self, wanted: Speech) -> Option<()> {
        let announced = || self.members.values().map(|member| &member.announcement);
        let raised = Speech {
            protocol: self.speech.protocol.max(announced().map(|one| one.protocol).min()?),
            features: self.speech.features | announced().fold(u64::MAX, |all, one| all & one.features),
        };
        require(raised != self.speech && raised == wanted)?;
        self.speech = raised;
        Some(())
    }

    fn take_over(&mut self, Takeover { by, from, reachable, seen }: &Takeover) -> Option<()> {
        let by = *by;
        require(self.epoch == 0 && self.partitions.is_empty() && from.members.contains_key(&by))?;
        require(from.partitions.iter().all(|state| state.term < LAST_TERM - TERMS_PER_TAKEOVER))?;
        require(from.partitions.iter().any(|state| state.is_in_sync(by)))?;
        *self = (**from).clone();
        let epoch = self.epoch.saturating_add(EPOCHS_PER_TAKEOVER);
        (self.epoch, self.generation) = (epoch, self.generation.saturating_add(1));
        self.taken_over = Some(TakenOver { by, epoch });
        for (node, member) in &mut self.members {
            member.status = if *node == by { MemberStatus::Up } else { MemberStatus::Down };
            (member.since, member.draining) = (epoch, false);
        }
        for (index, state) in self.partitions.iter_mut().enumerate() {
            (state.term, state.settled) = (state.term + TERMS_PER_TAKEOVER, false);
            let base = state.in_sync().min_by_key(|node| (*node != by, !reachable.contains(node)));
            let Some(base) = base else { continue };
            let seen = seen.get(index).copied().filter(|_| base == by);
            let unmerged = OlderGeneration { first_term: state.term, seen };
            state.replicas.retain(|replica| replica.node == base || replica.stand_in.is_none());
            for replica in state.replicas.iter_mut().filter(|replica| replica.node != base) {
                (replica.role, replica.complete) = (Away, false);
                replica.unmerged = replica.unmerged.or(Some(unmerged)).filter(|_| replica.node != by);
            }
            state.put_first(base);
        }
        self.end_entry();
        Some(())
    }

    /// Names stand-ins wherever fewer replicas receive writes than could.
    fn name_stand_ins(&mut self) {
        let mut takers = self.ring_members();
        takers.retain(|member| member.weight > 0 && is_up(&self.members, member.node));
        let wanted = usize::from(self.replication_factor).min(takers.len());
        let zone_of = |member| self.zone_of(member).to_owned();
        let zones: BTreeMap<_, _> =
            self.members.iter().map(|(node, member)| (*node, zone_of(member))).collect();
        let mut copies: BTreeMap<NodeId, u64> = BTreeMap::new();
        for replica in self.partitions.iter().flat_map(|state| &state.replicas) {
            *copies.entry(replica.node).or_default() += 1;
        }
        let members = &self.members;
        let receives = |replica: &&Replica| replica.role != Away && is_up(members, replica.node);
        for state in &mut self.partitions {
            while state.primary().is_some_and(|primary| is_up(members, primary))
                && state.replicas.iter().filter(receives).count() < wanted
                && let Some(of) = state.lacking()
            {
                let receiving = || state.replicas.iter().filter(receives);
                let is_taken = |zone: &String| {
                    !zone.is_empty() && receiving().any(|replica| zones.get(&replica.node) == Some(zone))
                };
                let load = |node, weight: u32| copies.get(&node).copied().unwrap_or(0) * u64::from(weight);
                let free = takers.iter().filter(|taker| state.replica(taker.node).is_none());
                // Of equal ones the first is chosen: that with the lowest id.
                let best = free.min_by(|a, b| {
                    (is_taken(&a.zone), load(a.node, b.weight))
                        .cmp(&(is_taken(&b.zone), load(b.node, a.weight)))
                });
                let Some(best) = best else { break };
                *copies.entry(best.node).or_default() += 1;
                let stand_in = Some(StandIn { of, rebuild: false });
                state.replicas.push(Replica { stand_in, ..assigned(best.node, Syncing, self.epoch) });
            }
        }
    }

    /// Releases surplus copies and sorts the others; the primary stays first.
    pub(super) fn arrange(&mut self, partition: Partition) {
        if let Some(state) = self.partitions.get_mut(usize::from(partition)) {
            let primary = state.replicas.first().map(|replica| replica.node);
            state.release_and_sort(self.ring.replicas(partition), primary);
        }
    }

    fn up_member(&mut self, node: NodeId, incarnation: Incarnation) -> Option<&mut Member> {
        let member = self.members.get_mut(&node)?;
        (member.announcement.incarnation == incarnation && member.status == MemberStatus::Up)
            .then_some(member)
    }

    fn check_primary(&mut self, primary: PrimaryRef) -> Option<()> {
        let state = self.partitions.get(usize::from(primary.partition))?;
        let node = state.primary().filter(|_| state.term == primary.term)?;
        self.up_member(node, primary.incarnation).map(drop)
    }

    /// Returns the named replica, if its node is up and both are unchanged.
    fn named(&mut self, partition: Partition, named: ReplicaRef) -> Option<&mut Replica> {
        self.up_member(named.node, named.incarnation)?;
        let replicas = &mut self.partitions.get_mut(usize::from(partition))?.replicas;
        let replica = replicas.iter_mut().find(|replica| replica.node == named.node)?;
        (replica.syncing_since == named.syncing_since).then_some(replica)
    }
}

pub(super) fn is_up(members: &BTreeMap<NodeId, Member>, node: NodeId) -> bool {
    members.get(&node).is_some_and(|member| member.status == MemberStatus::Up)
}

/// Returns a copy that is assigned to the node in this epoch.
pub(super) fn assigned(node: NodeId, role: ReplicaRole, epoch: Epoch) -> Replica {
    Replica {
        node,
        role,
        assigned: epoch,
        syncing_since: epoch,
        stand_in: None,
        complete: false,
        unmerged: None,
    }
}

impl PartitionState {
    fn in_sync(&self) -> impl Iterator<Item = NodeId> {
        self.replicas.iter().filter(|replica| replica.role == InSync).map(|replica| replica.node)
    }

    pub(super) fn primary(&self) -> Option<NodeId> {
        self.in_sync().next()
    }

    pub(super) fn replica(&self, node: NodeId) -> Option<&Replica> {
        self.replicas.iter().find(|replica| replica.node == node)
    }

    fn is_in_sync(&self, node: NodeId) -> bool {
        self.in_sync().any(|other| other == node)
    }

    pub(super) fn is_last_in_sync(&self, node: NodeId) -> bool {
        self.in_sync().eq([node])
    }

    pub(super) fn begin_term(&mut self, settled: bool) {
        (self.term, self.settled) = (self.term.saturating_add(1), settled);
    }

    /// Moves the node's replica to the front; the others keep their order.
    pub(super) fn put_first(&mut self, node: NodeId) {
        self.replicas.sort_by_key(|replica| replica.node != node);
    }

    /// Handles a new incarnation of the node. `stores` are the conditions that it announced before, and now.
    fn restart(
        &mut self,
        node: NodeId,
        stores: (StoreCondition, StoreCondition),
        members: &BTreeMap<NodeId, Member>,
        epoch: Epoch,
    ) {
        if self.is_last_in_sync(node) {
            let is_heir =
                |heir: &&mut Replica| heir.role == Syncing && heir.complete && is_up(members, heir.node);
            match self.replicas.iter_mut().find(is_heir).filter(|_| stores.1 == StoreCondition::Damaged) {
                Some(heir) => (heir.role, heir.complete) = (InSync, false),
                None => return self.begin_term(false),
            }
        }
        let complete = stores == (StoreCondition::Whole, StoreCondition::Whole)
            && self.replica(node).is_some_and(|replica| replica.role == InSync || replica.complete);
        self.demote(node, Syncing);
        if let Some(replica) = self.replicas.iter_mut().find(|replica| replica.node == node) {
            (replica.syncing_since, replica.complete) = (epoch, complete);
        }
    }

    /// Handles a node that is down.
    fn lose(&mut self, node: NodeId) {
        if !self.is_last_in_sync(node) {
            self.demote(node, Away);
            self.replicas.retain(|replica| replica.node != node || replica.stand_in.is_none());
        }
    }

    /// Removes a replica from the in-sync set; its primacy passes to the next in-sync replica.
    fn demote(&mut self, node: NodeId, role: ReplicaRole) {
        let Some(replica) = self.replicas.iter_mut().find(|replica| replica.node == node) else { return };
        (replica.role, replica.complete) = (role, false);
        let first = self.replicas.first().map(|replica| replica.node);
        if let Some(primary) = self.primary().filter(|primary| Some(*primary) != first) {
            self.put_first(primary);
            self.begin_term(false);
        }
    }

    /// Returns the node whose copy the next stand-in replaces.
    fn lacking(&self) -> Option<NodeId> {
        let away = self.replicas.iter().filter(|replica| replica.role == Away && replica.stand_in.is_none());
        let stand_ins = || self.replicas.iter().filter_map(|replica| replica.stand_in);
        away.map(|replica| replica.node).min_by_key(|node| stand_ins().any(|stand_in| stand_in.of == *node))
    }

    /// Releases the copies outside `target`, except the given primary, if all of `target` is in-sync. Sorts
    /// the others: that primary, the target, the rest.
    fn release_and_sort(&mut self, target: &[NodeId], primary: Option<NodeId>) {
        if !target.is_empty() && target.iter().all(|node| self.is_in_sync(*node)) {
            self.replicas.retain(|replica| Some(replica.node) == primary || target.contains(&replica.node));
        }
        let place = |node: NodeId| target.iter().position(|named| *named == node).unwrap_or(target.len());
        self.replicas.sort_by_key(|replica| (Some(replica.node) != primary, place(replica.node)));
    }
}
