//! Stand-ins: copies in addition to the ring's, for partitions of which a copy is away (rules R8, R15).
//!
//! The entry that makes a copy away also names a stand-in for it: a syncing replica that receives all new
//! writes from then on, so that an acknowledged write is on as many nodes as before. Older records are copied
//! to it only when the node has been away for some time, or on request ([`Change::Rebuild`]): a node that
//! returns earlier needs only the records it missed. A complete stand-in is in-sync like any other replica,
//! and may become primary. It stays until all replicas that the ring names are in-sync, or until it is spare
//! beside an outdated copy.
//!
//! Invariants: a stand-in is on a node that was up when it was named, and is the partition's only replica
//! there. A partition without a live primary gets no stand-in. A witness is the last choice (`witnesses.rs`).

use std::cmp::Ordering;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use caskade_base::id::{Epoch, Incarnation, NodeId, Partition};
use caskade_engine::slots::all_partitions;

use super::{Change, ClusterState, Member, MemberStatus, PartitionState, Replica, ReplicaRole, StandIn};

/// A node that could hold one more copy.
struct Candidate {
    node: NodeId,
    weight: u64,
    copies: u64,
}

impl Candidate {
    /// Orders candidates: first the one with fewer copies for its weight, then the lower id.
    fn compare(&self, other: &Self) -> Ordering {
        let (mine, theirs) = (self.copies * other.weight, other.copies * self.weight);
        mine.cmp(&theirs).then(self.node.cmp(&other.node))
    }
}

impl Replica {
    /// Returns whether this is a stand-in that receives only new writes: nothing is copied to it yet.
    pub fn is_waiting_stand_in(&self) -> bool {
        self.role == ReplicaRole::Syncing && self.stand_in.is_some_and(|stand_in| !stand_in.rebuild)
    }

    /// Returns whether this is a stand-in to which older records are being copied.
    pub fn is_being_rebuilt(&self) -> bool {
        self.role == ReplicaRole::Syncing && self.stand_in.is_some_and(|stand_in| stand_in.rebuild)
    }
}

impl PartitionState {
    /// Returns the stand-ins among the replicas.
    pub fn stand_ins(&self) -> impl Iterator<Item = (&Replica, StandIn)> {
        self.replicas.iter().filter_map(|replica| Some((replica, replica.stand_in?)))
    }

    /// Turns stand-ins that a new ring names into ordinary copies: in-sync ones stay, the others are made
    /// like any other copy.
    pub(super) fn adopt_stand_ins(&mut self, target: &[NodeId]) {
        let adopted = |replica: &Replica| replica.stand_in.is_some() && target.contains(&replica.node);
        // One whose writes are still to be merged is not emptied.
        let stays = |replica: &Replica| replica.role == ReplicaRole::InSync || replica.unmerged.is_some();
        self.replicas.retain(|replica| !adopted(replica) || stays(replica));
        let kept = self.replicas.iter_mut().filter(|replica| adopted(replica));
        kept.for_each(|replica| replica.stand_in = None);
    }

    /// Returns the node whose copy the next stand-in replaces: preferably one that is away and has no
    /// stand-in yet.
    pub(super) fn lacking(&self, is_up: impl Fn(NodeId) -> bool) -> Option<NodeId> {
        let away = || {
            let away = self.replicas.iter().filter(|replica| replica.role == ReplicaRole::Away);
            away.filter(|replica| replica.stand_in.is_none()).map(|replica| replica.node)
        };
        let has_one =
            |node: &NodeId| self.stand_ins().any(|(it, stand_in)| stand_in.of == *node && is_up(it.node));
        away().find(|node| !has_one(node)).or_else(|| away().next())
    }
}

impl ClusterState {
    /// Returns how many partitions have a stand-in on a node that is up.
    pub fn with_stand_in(&self) -> u32 {
        let has_one = |state: &&Arc<PartitionState>| state.stand_ins().any(|(it, _)| self.is_up(it.node));
        self.partitions.iter().filter(has_one).count() as u32
    }

    /// Returns how many partitions have a stand-in to which older records are being copied.
    pub fn being_rebuilt(&self) -> u32 {
        let rebuilt = |state: &&Arc<PartitionState>| state.replicas.iter().any(Replica::is_being_rebuilt);
        self.partitions.iter().filter(rebuilt).count() as u32
    }

    /// Returns whether a stand-in for this node's copies waits for
    /// [`Change::Rebuild`].
    pub fn awaits_rebuild(&self, node: NodeId) -> bool {
        let mut stand_ins = self.partitions.iter().flat_map(|state| state.stand_ins());
        stand_ins.any(|(replica, stand_in)| waits(&stand_in, node) && !self.is_on_witness(replica))
    }

    /// Returns the members whose waiting stand-ins now replace a copy of this node. With three copies, a node
    /// can go down while a stand-in of a returning one still receives the writes, and then gets none.
    pub fn lending_stand_ins(&self, node: NodeId) -> BTreeSet<NodeId> {
        let lacks = |(partition, entry): &(Partition, &PartitionState)| {
            entry.replica(node).is_some_and(|replica| replica.role == ReplicaRole::Away)
                && entry
                    .stand_ins()
                    .all(|(replica, stand_in)| stand_in.of != node || !self.is_up(replica.node))
                && self.is_under_replicated(*partition)
        };
        let mut lending = BTreeSet::new();
        for (_, entry) in self.partitions().filter(lacks) {
            let is_back = |of: &NodeId| entry.replica(*of).is_none() || entry.is_in_sync(*of);
            let waiting =
                entry.stand_ins().filter(|(it, _)| it.is_waiting_stand_in() && !self.is_on_witness(it));
            lending.extend(waiting.map(|(_, stand_in)| stand_in.of).filter(is_back));
        }
        lending.retain(|of| self.member(*of).is_some());
        lending
    }

    /// Returns the coordinator's changes for nodes that stay down: the copies of the `rebuilt` ones are made
    /// elsewhere, and the replaced copies of the `outdated` ones stop counting.
    pub fn changes_for_absent(&self, rebuilt: &BTreeSet<NodeId>, outdated: &BTreeSet<NodeId>) -> Vec<Change> {
        let named = |node: NodeId| Some((node, self.member(node)?.announcement.incarnation));
        let mut awaited = BTreeSet::new();
        for &node in rebuilt {
            awaited.extend(self.awaits_rebuild(node).then_some(node));
            awaited.extend(self.lending_stand_ins(node));
        }
        let rebuilds = awaited
            .into_iter()
            .filter_map(named)
            .map(|(node, incarnation)| Change::Rebuild { node, incarnation });
        let outdated = outdated.iter().copied().filter(|node| self.can_outdate(*node)).filter_map(named);
        rebuilds.chain(outdated.map(|(node, incarnation)| Change::Outdate { node, incarnation })).collect()
    }

    /// Makes the stand-ins for the node's copies receive the older records from now on.
    pub(super) fn rebuild(&mut self, node: NodeId, incarnation: Incarnation) -> Result<(), String> {
        let name = self.name_of(node);
        let member = self.member(node).ok_or_else(|| format!("node {name} is no member"))?;
        let registered = member.announcement.incarnation;
        if registered != incarnation {
            return Err(format!("node {name} has incarnation {registered}, not {incarnation}"));
        }
        if !self.awaits_rebuild(node) {
            return Err(format!("no stand-in for a copy of node {name} waits to be filled"));
        }
        all_partitions().for_each(|partition| self.fill_stand_ins(partition, |stand_in| stand_in.of == node));
        Ok(())
    }

    /// Makes these stand-ins of a partition receive the older records, except those on witnesses.
    pub(super) fn fill_stand_ins(&mut self, partition: Partition, is_due: impl Fn(&StandIn) -> bool) {
        let stand_ins = self.partition(partition).into_iter().flat_map(PartitionState::stand_ins);
        let due = stand_ins.filter(|(replica, it)| !it.rebuild && is_due(it) && !self.is_on_witness(replica));
        for node in Vec::from_iter(due.map(|(replica, _)| replica.node)) {
            let replicas = &mut Arc::make_mut(&mut self.partitions[usize::from(partition)]).replicas;
            let on_node = replicas.iter_mut().filter(|replica| replica.node == node);
            on_node.filter_map(|replica| replica.stand_in.as_mut()).for_each(|it| it.rebuild = true);
        }
    }

    /// Names a stand-in for every partition in which fewer copies receive writes than could.
    pub(super) fn name_stand_ins(&mut self, epoch: Epoch) {
        let holds_data = |member: &&Member| self.share_of(member) > 0;
        let up = self.members.values().filter(holds_data).filter(|m| self.is_up(m.announcement.node)).count();
        let wanted = usize::from(self.replication_factor).min(up);
        let all_up = self.members.values().all(|member| member.status == MemberStatus::Up);
        let lacks = |partition: &Partition| {
            // Shortcut, because this runs for every entry of the log: while all members are up, the roles
            // suffice.
            let has_all = |state: &PartitionState| {
                let counts = |it: &&Replica| it.role != ReplicaRole::Away && !self.is_on_witness(it);
                state.replicas.iter().filter(counts).count() >= wanted
            };
            let suffices = all_up && self.partition(*partition).is_some_and(has_all);
            !suffices && self.is_live_primary(*partition) && self.on_data_nodes(*partition).count() < wanted
        };
        let lacking: Vec<Partition> = all_partitions().filter(lacks).collect();
        if lacking.is_empty() {
            return;
        }
        let domains = self.failure_domains();
        let mut candidates = self.candidates();
        for partition in lacking {
            while self.on_data_nodes(partition).count() < wanted
                && let Some((at, of)) = self.choose(partition, &candidates, &domains)
            {
                candidates[at].copies += 1;
                let stand_in = Some(StandIn { of, rebuild: false });
                let replica = Replica::assigned(candidates[at].node, ReplicaRole::Syncing, epoch);
                Arc::make_mut(&mut self.partitions[usize::from(partition)])
                    .replicas
                    .push(Replica { stand_in, ..replica });
            }
        }
    }

    /// Returns the replicas that receive new writes.
    pub(super) fn receiving(&self, partition: Partition) -> impl Iterator<Item = &Replica> {
        let replicas = self.partition(partition).into_iter().flat_map(|state| &state.replicas);
        replicas.filter(|replica| replica.role != ReplicaRole::Away && self.is_up(replica.node))
    }

    /// Returns those of them that have the older records too, or can get them.
    fn on_data_nodes(&self, partition: Partition) -> impl Iterator<Item = &Replica> {
        self.receiving(partition).filter(|replica| !self.is_on_witness(replica))
    }

    /// Returns the nodes that can hold copies, in the order of their ids.
    fn candidates(&self) -> Vec<Candidate> {
        let mut copies: BTreeMap<NodeId, u64> = BTreeMap::new();
        for replica in self.partitions.iter().flat_map(|state| &state.replicas) {
            *copies.entry(replica.node).or_default() += 1;
        }
        let takes = |member: &&Member| self.share_of(member) > 0 && self.is_up(member.announcement.node);
        let candidate = |member: &Member| Candidate {
            node: member.announcement.node,
            weight: self.share_of(member).into(),
            copies: copies.get(&member.announcement.node).copied().unwrap_or(0),
        };
        self.members.values().filter(takes).map(candidate).collect()
    }

    /// Returns the node that is up and has the fewest copies for its weight; `None` if no node holds data.
    pub(super) fn least_loaded(&self) -> Option<NodeId> {
        self.candidates().into_iter().min_by(Candidate::compare).map(|candidate| candidate.node)
    }

    /// Returns the candidate that should hold a copy of the partition, and the node for which it stands in.
    /// Prefers zones or machines without a copy, then the candidate with the least to hold.
    fn choose(
        &self,
        partition: Partition,
        candidates: &[Candidate],
        domains: &BTreeMap<NodeId, String>,
    ) -> Option<(usize, NodeId)> {
        let state = self.partition(partition)?;
        let of = state.lacking(|node| self.is_up(node) || !self.uses_protocol_5())?;
        let zone = |node: NodeId| domains.get(&node).map_or("", String::as_str);
        let taken: Vec<&str> = self.on_data_nodes(partition).map(|replica| zone(replica.node)).collect();
        // A node without a zone is a zone of its own.
        let shares_zone = |it: &Candidate| !zone(it.node).is_empty() && taken.contains(&zone(it.node));
        let free = (0..).zip(candidates).filter(|(_, candidate)| state.replica(candidate.node).is_none());
        let best =
            free.min_by(|(_, a), (_, b)| shares_zone(a).cmp(&shares_zone(b)).then_with(|| a.compare(b)));
        best.map(|(at, _)| (at, of))
    }
}

fn waits(stand_in: &StandIn, node: NodeId) -> bool {
    stand_in.of == node && !stand_in.rebuild
}

#[cfg(test)]
mod tests;
