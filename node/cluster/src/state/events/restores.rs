//! Events about data directories that went back, and about nodes that return from another branch of the log.

use caskade_base::id::NodeId;

use super::{Differences, Kind, Severity};
use crate::state::words::counted;

impl Differences<'_> {
    /// Reports the starts from older copies, and the returns from other branches.
    pub(super) fn restores(&mut self) {
        let (old, new) = (self.old, self.new);
        let some_are_down = new.members.keys().any(|node| !new.is_up(*node));
        for node in new.started_after(old.epoch) {
            for start in new.starts(node).iter().filter(|start| start.went_back > Some(old.epoch)) {
                let consequence = match start.trusted.len() {
                    0 if some_are_down => "its copies are made equal to those of the nodes that are up. \
                        Start the nodes that are down: if they have newer writes, clients read older \
                        values until then"
                        .to_owned(),
                    0 => "its copies are made equal to those of the other nodes".to_owned(),
                    count if !new.awaited().is_empty() => format!(
                        "it has the last in-sync replica of {}, whose requests wait until the other copies \
                         are merged by value; start the nodes that are down",
                        counted(count as u32, "partition")
                    ),
                    count => format!(
                        "it has the last in-sync replica of {}, which may lack writes until the other \
                         copies are merged by value; start the nodes that are down",
                        counted(count as u32, "partition")
                    ),
                };
                let name = self.name_of(node);
                let message = format!("node {name} started from a copy of its data directory: {consequence}");
                self.report(Severity::Warning, Kind::Member, Some(node), message);
            }
        }
        self.awaited_copies_given_up();
        let known: Vec<NodeId> = old.returning_from_branches().collect();
        for node in new.returning_from_branches().filter(|node| !known.contains(node)) {
            let name = self.name_of(node);
            let is_of_fork =
                new.replicas_on(node).next().is_some_and(|(it, _)| new.common_term(node, it).is_some());
            let cause = match is_of_fork || !old.not_returned().contains(&node) {
                true => format!("the topology log had forked, and node {name} returns from the other branch"),
                false => format!("node {name} returns with copies that the takeover did not know"),
            };
            let message = format!("{cause}: the records that only this node has are merged by value");
            self.report(Severity::Warning, Kind::Member, Some(node), message);
        }
    }

    /// Reports the partitions that wait no longer for a copy which is still unmerged.
    fn awaited_copies_given_up(&mut self) {
        let new = self.new;
        let still = self.new.awaited();
        let is_given_up = |partition, node: &NodeId| {
            still.get(&partition).is_none_or(|nodes| !nodes.contains(node))
                && new.partition(partition).and_then(|it| it.replica(*node)?.unmerged).is_some()
        };
        let mut former = self.old.awaited();
        former.retain(|partition, nodes| nodes.iter().any(|node| is_given_up(*partition, node)));
        if !former.is_empty() {
            let message = format!(
                "data loss accepted for {}: clients may read older values until the other copies are merged. \
                 A key that is written before that loses the writes of these copies",
                counted(former.len() as u32, "partition")
            );
            self.report(Severity::Error, Kind::Failover, None, message);
        }
    }
}
