//! Events of partitions: lost primaries, and replicas that were removed from or added to the in-sync set.

use std::collections::{BTreeMap, BTreeSet};

use caskade_base::id::{NodeId, Partition};

use super::{Differences, Kind, Severity, counted};
use crate::state::{ClusterState, ReplicaRole};

/// Maximum number of events of one sort per change of state; beyond it, one event summarizes all.
const REPORTED_MAX: usize = 4;
/// Copying between two nodes is logged each time this number of partitions is complete, and at its end.
pub(super) const STEP: u32 = 128;

/// Partitions with the same fact, and the nodes involved.
#[derive(Default)]
pub(super) struct Group {
    pub(super) partitions: u32,
    pub(super) nodes: BTreeSet<NodeId>,
}

impl Differences<'_> {
    pub(super) fn partitions(&mut self) {
        self.given_up();
        self.failed_over();
        self.lost();
        self.available_again();
        self.taken_out();
        self.copied();
    }

    /// Reports partitions whose last complete copy an operator gave up: its node is down, or its store is
    /// damaged.
    fn given_up(&mut self) {
        let (mut down, mut damaged) = (BTreeMap::<NodeId, Group>::new(), BTreeMap::<NodeId, Group>::new());
        for (partition, former, present) in self.primaries() {
            let (Some(former), Some(present)) = (former, present) else { continue };
            let groups = if self.is_given_up(partition, former, present) {
                &mut down
            } else if former == present && self.counts_as_it_is(partition, present) {
                &mut damaged
            } else {
                continue;
            };
            let group = groups.entry(former).or_default();
            group.partitions += 1;
            group.nodes.insert(present);
        }
        let many = "continue with accepted data loss: these nodes are down and had the last complete copies. \
                    The writes that only they have are lost";
        self.grouped(Severity::Error, Kind::Failover, down, many, |news, node, group| {
            format!(
                "data loss accepted for {}: node {} is down and had their last complete copy. The writes \
                 that only this copy has are lost. {} took over; node {} discards its copy when it returns",
                counted(group.partitions, "partition"),
                news.name_of(node),
                news.named(&group.nodes),
                news.name_of(node)
            )
        });
        let many = "continue with accepted data loss: the stores of these nodes are damaged and may lack \
                    acknowledged writes. The nodes answer with the records they still have";
        self.grouped(Severity::Error, Kind::Failover, damaged, many, |news, node, group| {
            format!(
                "data loss accepted for {}: the store of node {} is damaged and may lack acknowledged \
                 writes. The node answers with the records it still has",
                counted(group.partitions, "partition"),
                news.name_of(node)
            )
        });
    }

    /// Returns whether another copy replaced the last complete one, whose node was down and did not return.
    fn is_given_up(&self, partition: Partition, former: NodeId, present: NodeId) -> bool {
        let returned = self.new.members.contains_key(&former) && !self.same_incarnation(former);
        // A reassembly loses nothing.
        let [old, new] = [self.old, self.new].map(|state| state.partition(partition).map(|it| it.lossy_term));
        former != present
            && !self.old.is_live_primary(partition)
            && old != new
            && !returned
            && self.old.generation == self.new.generation
    }

    /// Returns whether an operator's entry made the primary's damaged copy count as complete: its replica
    /// entry is new, and the term is the same.
    fn counts_as_it_is(&self, partition: Partition, primary: NodeId) -> bool {
        let copy = |state: &ClusterState| {
            let placed = state.partition(partition)?;
            Some((placed.term, placed.replica(primary)?.syncing_since))
        };
        let (old, new) = (copy(self.old), copy(self.new));
        let later = old.zip(new).is_some_and(|(old, new)| old.0 == new.0 && old.1 < new.1);
        later && self.same_incarnation(primary)
    }

    /// Reports partitions whose primary lost its role without its consent: another in-sync replica took over.
    fn failed_over(&mut self) {
        let mut groups: BTreeMap<NodeId, Group> = BTreeMap::new();
        for (partition, former, present) in self.primaries() {
            let (Some(former), Some(present)) = (former, present) else {
                continue;
            };
            let consented = self.new.is_up(former)
                && self.same_incarnation(former)
                && role(self.new, partition, former).is_none_or(|role| role == ReplicaRole::InSync);
            if former != present && !consented && !self.is_given_up(partition, former, present) {
                let group = groups.entry(former).or_default();
                group.partitions += 1;
                group.nodes.insert(present);
            }
        }
        self.grouped(
            Severity::Warning,
            Kind::Failover,
            groups,
            "changed their primary",
            |news, former, group| {
                let why = if !news.new.is_up(former) {
                    "which went down"
                } else if !news.same_incarnation(former) {
                    "which restarted or resumed"
                } else {
                    "which gave them up"
                };
                let partitions = counted(group.partitions, "partition");
                format!(
                    "{partitions} of node {}, {why}: now served by {}",
                    news.name_of(former),
                    news.named(&group.nodes)
                )
            },
        );
    }

    /// Reports partitions whose last complete copy is on a node that went down.
    fn lost(&mut self) {
        let mut groups: BTreeMap<NodeId, Group> = BTreeMap::new();
        for (partition, _, primary) in self.primaries() {
            if let Some(primary) = primary
                && self.old.is_live_primary(partition)
                && !self.new.is_live_primary(partition)
            {
                groups.entry(primary).or_default().partitions += 1;
            }
        }
        let many = "became unavailable: the nodes with their last complete copies are down. Start them again";
        self.grouped(Severity::Error, Kind::Failover, groups, many, |news, node, group| {
            format!(
                "{} unavailable: node {} has their last complete copy and is down. Requests for their keys \
                 wait, then fail. Start it again: its data directory has the acknowledged writes",
                counted(group.partitions, "partition"),
                news.name_of(node)
            )
        });
    }

    fn available_again(&mut self) {
        let mut groups: BTreeMap<NodeId, Group> = BTreeMap::new();
        for (partition, _, primary) in self.primaries() {
            if let Some(primary) = primary
                && !self.old.is_live_primary(partition)
                && self.new.is_live_primary(partition)
            {
                groups.entry(primary).or_default().partitions += 1;
            }
        }
        self.grouped(Severity::Info, Kind::Failover, groups, "are available again", |news, node, group| {
            let partitions = counted(group.partitions, "partition");
            format!("{partitions} available again, from node {}", news.name_of(node))
        });
    }

    /// Reports replicas on nodes that stayed up and became away, or resumed.
    fn taken_out(&mut self) {
        let (mut out, mut back) = (BTreeMap::<NodeId, Group>::new(), BTreeMap::<NodeId, Group>::new());
        for (partition, placed) in self.changed_partitions() {
            for replica in &placed.replicas {
                let was_away = match role(self.old, partition, replica.node) {
                    None => continue,
                    Some(role) => role == ReplicaRole::Away,
                };
                let is_away = replica.role == ReplicaRole::Away;
                let stayed = self.old.is_up(replica.node) && self.new.is_up(replica.node);
                if stayed && self.same_incarnation(replica.node) && was_away != is_away {
                    let groups = if is_away { &mut out } else { &mut back };
                    groups.entry(replica.node).or_default().partitions += 1;
                }
            }
        }
        let many = "lost a replica that could not acknowledge";
        self.grouped(Severity::Warning, Kind::Failover, out, many, |news, node, group| {
            let partitions = counted(group.partitions, "partition");
            format!(
                "node {} was taken out of {partitions}: it could not acknowledge in time",
                news.name_of(node)
            )
        });
        let many = "resumed a replica";
        self.grouped(Severity::Info, Kind::Failover, back, many, |news, node, group| {
            let partitions = counted(group.partitions, "partition");
            format!("node {} takes part in {partitions} again and catches up", news.name_of(node))
        });
    }

    /// Reports copies that became in-sync, by source and target.
    fn copied(&mut self) {
        let mut made: BTreeMap<(NodeId, NodeId), u32> = BTreeMap::new();
        for (partition, placed) in self.changed_partitions() {
            let Some(source) = self.old.primary(partition) else {
                continue;
            };
            for replica in placed.in_sync().filter(|replica| replica.node != source) {
                if role(self.old, partition, replica.node) != Some(ReplicaRole::InSync) {
                    *made.entry((source, replica.node)).or_default() += 1;
                }
            }
        }
        if made.is_empty() {
            return;
        }
        let mut to_go: BTreeMap<(NodeId, NodeId), u32> = BTreeMap::new();
        for (_, source, replica) in self.new.copies_in_progress() {
            *to_go.entry((source, replica.node)).or_default() += 1;
        }
        let mut steps: BTreeMap<(NodeId, NodeId), u32> = BTreeMap::new();
        for (pair, made) in made {
            let left = to_go.get(&pair).copied().unwrap_or(0);
            if left.div_ceil(STEP) != (left + made).div_ceil(STEP) {
                steps.insert(pair, left);
            }
        }
        self.steps(&steps);
    }

    /// Reports the progress of copying, by source and target: the copies left.
    fn steps(&mut self, steps: &BTreeMap<(NodeId, NodeId), u32>) {
        let progress = |target: String, source: String, left: u32| match left {
            0 => format!("{target}: all copies from {source} are complete"),
            _ => format!("{target}: {} left to make from {source}", counted(left, "copy")),
        };
        if steps.len() > REPORTED_MAX {
            let targets: BTreeSet<NodeId> = steps.keys().map(|(_, target)| *target).collect();
            let sources: BTreeSet<NodeId> = steps.keys().map(|(source, _)| *source).collect();
            let message = progress(self.named(&targets), self.named(&sources), steps.values().sum());
            return self.details.push(message);
        }
        for ((source, target), left) in steps {
            let (to, from) =
                (format!("node {}", self.name_of(*target)), format!("node {}", self.name_of(*source)));
            self.details.push(progress(to, from, *left));
        }
    }

    /// Returns every changed partition, with its primary in both states.
    fn primaries(&self) -> impl Iterator<Item = (Partition, Option<NodeId>, Option<NodeId>)> {
        self.changed_partitions()
            .map(|(partition, new)| (partition, self.old.primary(partition), new.primary()))
    }

    fn same_incarnation(&self, node: NodeId) -> bool {
        let incarnation = |state: &ClusterState| Some(state.member(node)?.announcement.incarnation);
        incarnation(self.old) == incarnation(self.new)
    }

    /// Adds one event per node, or one event for all if there are more than `REPORTED_MAX`.
    pub(super) fn grouped(
        &mut self,
        severity: Severity,
        kind: Kind,
        groups: BTreeMap<NodeId, Group>,
        happened_to_many: &str,
        one: impl Fn(&Self, NodeId, &Group) -> String,
    ) {
        if groups.len() > REPORTED_MAX {
            let partitions = counted(groups.values().map(|group| group.partitions).sum(), "partition");
            let nodes = self.named(&groups.into_keys().collect());
            return self.report(severity, kind, None, format!("{partitions} of {nodes} {happened_to_many}"));
        }
        for (node, group) in groups {
            let message = one(self, node, &group);
            self.report(severity, kind, Some(node), message);
        }
    }
}

fn role(state: &ClusterState, partition: Partition, node: NodeId) -> Option<ReplicaRole> {
    Some(state.partition(partition)?.replica(node)?.role)
}
