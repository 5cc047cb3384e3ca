//! Events of stand-ins: they were named, receive older records, or have replaced a copy.

use std::collections::{BTreeMap, BTreeSet};

use caskade_base::id::{NodeId, Partition};

use super::partitions::Group;
use super::{Differences, Kind, Severity, counted};
use crate::state::{ClusterState, StandIn};

impl Differences<'_> {
    pub(super) fn stand_ins(&mut self) {
        let (mut named_for, mut filled_for) = (BTreeMap::new(), BTreeMap::new());
        for (partition, placed) in self.changed_partitions() {
            for (replica, stand_in) in placed.stand_ins() {
                let before = stand_in_of(self.old, partition, replica.node);
                // A copy that a new ring keeps until it is replaced is no news.
                if before.is_none()
                    && self
                        .old
                        .partition(partition)
                        .and_then(|old| old.replica(replica.node))
                        .is_none_or(|old| old.assigned != replica.assigned)
                {
                    note(&mut named_for, stand_in.of, replica.node);
                }
                if stand_in.rebuild && before.is_none_or(|before| !before.rebuild) {
                    note(&mut filled_for, stand_in.of, replica.node);
                }
            }
        }
        let many = "have a stand-in for a copy that is away";
        self.grouped(Severity::Info, Kind::Failover, named_for, many, |news, of, group| {
            let partitions = counted(group.partitions, "partition");
            let by = news.named(&group.nodes);
            format!("{partitions}: {by} will receive new writes in place of node {}", news.name_of(of))
        });
        let many = "are being rebuilt on stand-ins";
        self.grouped(Severity::Info, Kind::Migration, filled_for, many, |news, of, group| {
            let partitions = counted(group.partitions, "partition");
            format!(
                "{partitions} of node {}, which stays away, are copied to {}",
                news.name_of(of),
                news.named(&group.nodes)
            )
        });
    }

    /// Reports the first outdated copy of a node. The others follow one by one, as they are rebuilt.
    pub(super) fn outdated(&mut self) {
        let replicas = self.changed_partitions().flat_map(|(_, placed)| &placed.replicas);
        let mut nodes: BTreeSet<NodeId> = replicas.filter(|it| it.is_outdated()).map(|it| it.node).collect();
        nodes.retain(|node| !self.old.replicas_on(*node).any(|(_, replica)| replica.is_outdated()));
        if !nodes.is_empty() {
            let message = format!(
                "the rebuilt copies replace those on {}: after a return, each of these is emptied and copied \
                 again, as soon as its partition has a primary",
                self.named(&nodes)
            );
            let only = nodes.first().copied().filter(|_| nodes.len() == 1);
            self.report(Severity::Info, Kind::Migration, only, message);
        }
    }
}

fn note(groups: &mut BTreeMap<NodeId, Group>, of: NodeId, by: NodeId) {
    let group = groups.entry(of).or_default();
    group.partitions += 1;
    group.nodes.insert(by);
}

fn stand_in_of(state: &ClusterState, partition: Partition, node: NodeId) -> Option<StandIn> {
    state.partition(partition)?.replica(node)?.stand_in
}
