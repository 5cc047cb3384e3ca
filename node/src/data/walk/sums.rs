//! Numbers of keys and sizes of partitions, as their primaries count them.

use std::collections::BTreeSet;

use caskade_engine::slots::all_partitions;
use caskade_engine::stats::PartitionStats;

use super::walker::Walker;
use crate::cluster::plan::{PartitionSize, SizesByPartition};
use crate::data::cells::Role;
use crate::data::message::{Answer, Request};
use crate::id::{NodeId, Partition};
use crate::kv::Failure;
use crate::partition::{entry, journal_key};

impl Walker {
    /// Returns the number of keys of the cluster, each counted once, at its primary.
    ///
    /// # Errors
    /// A node that is up does not answer, or a partition has no live primary: the sum would be too small.
    pub(crate) async fn count(&self) -> Result<u64, Failure> {
        self.sum_of_nodes(&Request::Count, self.local_count()).await
    }

    /// Returns the number of keys that have an expiry.
    ///
    /// # Errors
    /// As [`Walker::count`].
    pub(crate) async fn count_expiring(&self) -> Result<u64, Failure> {
        self.sum_of_nodes(&Request::CountExpiring, self.local_count_expiring()).await
    }

    /// Sums the answers of all nodes that are primary of a partition; `mine` is this node's answer.
    async fn sum_of_nodes(&self, request: &Request, mine: u64) -> Result<u64, Failure> {
        let view = self.shared.view.load_full();
        if let Some(partition) = view.primaries.iter().position(Option::is_none) {
            return Err(self.shared.no_primary(partition as Partition, 0));
        }
        let mut nodes = view.primaries.iter().flatten().copied().collect::<Vec<_>>();
        nodes.sort_unstable();
        nodes.dedup();
        let mut total = 0;
        for node in nodes {
            let answer = if node == self.shared.node {
                Answer::Count(mine)
            } else {
                self.shared.ask(node, request).await
            };
            let Answer::Count(count) = answer else {
                let text =
                    format!("node {node} did not report its number of keys; nothing was changed; retry");
                return Err(Failure::Refused(text));
            };
            total += count;
        }
        Ok(total)
    }

    /// Returns the number of live keys of all partitions this node is primary of.
    pub(crate) fn local_count(&self) -> u64 {
        let journal = |partition| self.shared.engine.read(&journal_key(partition));
        let has_journal = |partition| journal(partition).is_ok_and(|found| found.and_then(entry).is_some());
        self.sum_of_primaries(|partition, stats| stats.live_keys - u64::from(has_journal(partition)))
    }

    /// Returns the number of live keys with an expiry, of all partitions this node is primary of.
    pub(crate) fn local_count_expiring(&self) -> u64 {
        self.sum_of_primaries(|_, stats| stats.expiring_keys)
    }

    /// Sums a figure of the partitions that this node is primary of. Nothing is published in a partition
    /// while its figure is taken.
    fn sum_of_primaries(&self, figure: impl Fn(Partition, &PartitionStats) -> u64) -> u64 {
        let figure = |partition| {
            self.cells.with_role(partition, |role| match role {
                Role::Primary(_) => figure(partition, &self.shared.engine.partition_stats(partition)),
                _ => 0,
            })
        };
        all_partitions().map(figure).sum()
    }

    /// Returns live keys and bytes, the input of plan previews, of every partition whose primary answers.
    /// Asks the nodes one after the other, each once.
    pub(crate) async fn sizes(&self) -> SizesByPartition {
        let view = self.shared.view.load_full();
        let mut figures = SizesByPartition::new();
        let nodes: BTreeSet<NodeId> = view.primaries.iter().flatten().copied().collect();
        for node in nodes {
            let answer = match node == self.shared.node {
                true => Answer::Sizes(self.local_sizes()),
                false => self.shared.ask(node, &Request::Sizes).await,
            };
            if let Answer::Sizes(sizes) = answer {
                figures.extend(
                    sizes
                        .into_iter()
                        .map(|(partition, keys, bytes)| (partition, PartitionSize { keys, bytes })),
                );
            }
        }
        figures
    }

    /// Returns live keys and bytes of each partition this node is primary of.
    pub(crate) fn local_sizes(&self) -> Vec<(Partition, u64, u64)> {
        let figure = |partition| {
            let stats = self.shared.engine.partition_stats(partition);
            (partition, stats.live_keys, stats.live_bytes)
        };
        all_partitions().filter(|partition| self.cells.is_primary_of(*partition)).map(figure).collect()
    }
}
