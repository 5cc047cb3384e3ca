//! Numbers of keys and sizes of partitions, as their primaries count them.

use std::collections::BTreeSet;
use std::time::Duration;

use caskade_base::id::{NodeId, Partition};
use caskade_cluster::state::plan::{PartitionSize, SizesByPartition};
use caskade_engine::slots::all_partitions;
use caskade_engine::spaces::Space;
use caskade_kv::Failure;
use futures::future::join_all;
use tokio::time::Instant;

use super::walker::{Reach, UNSERVED_PAUSE, Walker};
use crate::message::{Answer, Counted, DatabaseSize, DatabaseSizes, Request};
use crate::partition::Phase;

/// Longest time for which a count waits for a primary that does not serve. Shorter than the time limit of a
/// request, because INFO counts, too, and must answer during a failure.
pub(super) const UNSERVED_MS_MAX: u64 = 1_000;

impl Walker {
    /// Returns the number of keys of stored database 0, each counted once, at its primary.
    ///
    /// # Errors
    /// A partition is not served, or a transaction in it is not finished: the sum would be wrong.
    pub async fn count(&self) -> Result<u64, Failure> {
        Ok(self.sum_of_partitions(Reach::Cluster, Counted::Live).await?.0)
    }

    /// Returns the numbers of the keys of each stored database that has any.
    ///
    /// # Errors
    /// As [`Walker::count`].
    pub async fn count_databases(&self) -> Result<DatabaseSizes, Failure> {
        Ok(self.sum_of_partitions(Reach::Cluster, Counted::Databases).await?.1)
    }

    /// Returns the number of the keys of one stored database.
    ///
    /// # Errors
    /// As [`Walker::count`].
    pub async fn count_of(&self, stored: u16) -> Result<u64, Failure> {
        self.count_within(Reach::Cluster, stored).await
    }

    /// Returns the same for some partitions.
    pub(super) async fn count_within(&self, reach: Reach, stored: u16) -> Result<u64, Failure> {
        let (_, sizes) = self.sum_of_partitions(reach, Counted::Databases).await?;
        Ok(sizes.get(&stored).map_or(0, |size| size.keys))
    }

    /// Asks the primaries until each partition is counted. Returns the count, or the sizes of the databases.
    async fn sum_of_partitions(
        &self,
        reach: Reach,
        counted: Counted,
    ) -> Result<(u64, DatabaseSizes), Failure> {
        let (began, timeout_ms) = (Instant::now(), self.shared.live.request_timeout_ms());
        let has_waited = |ms| began.elapsed() >= Duration::from_millis(ms);
        let (mut total, mut left) = (0, BTreeSet::from_iter(all_partitions()));
        let mut all = DatabaseSizes::new();
        loop {
            left.retain(|partition| self.covers(reach, *partition));
            let by_node = self.by_primary(left.iter().copied());
            let by_node = by_node.map_err(|partition| self.shared.no_primary(partition, 0))?;
            let ask = |(node, partitions): (&NodeId, &Vec<Partition>)| {
                self.ask_count(*node, partitions.clone(), counted)
            };
            let answers = join_all(by_node.iter().map(ask)).await;
            let mut is_blocked = false;
            for answer in answers {
                match answer {
                    Answer::CountOf { partitions: done, count } => {
                        total += count;
                        left.retain(|partition| done.binary_search(partition).is_err());
                    }
                    Answer::SizesOf { partitions: done, sizes } => {
                        add(&mut all, sizes);
                        left.retain(|partition| done.binary_search(partition).is_err());
                    }
                    Answer::Failed(failure) => return Err(failure),
                    Answer::Locked => is_blocked = true,
                    _ => {}
                }
            }
            let Some(&unserved) = left.first() else { return Ok((total, all)) };
            if is_blocked && has_waited(timeout_ms) {
                return Err(self.blocked());
            }
            if !is_blocked && has_waited(UNSERVED_MS_MAX.min(timeout_ms)) {
                return Err(self.shared.no_primary(unserved, began.elapsed().as_millis() as u64));
            }
            tokio::time::sleep(UNSERVED_PAUSE).await;
        }
    }

    /// Asks a node for the keys of these partitions.
    pub(super) async fn ask_count(
        &self,
        node: NodeId,
        partitions: Vec<Partition>,
        counted: Counted,
    ) -> Answer {
        if node == self.shared.node {
            return self.local_count_of(partitions, counted).await;
        }
        self.shared.ask(node, &Request::CountOf { partitions, counted }).await
    }

    /// Counts the keys of those of these partitions that this node serves.
    pub(crate) async fn local_count_of(&self, mut partitions: Vec<Partition>, counted: Counted) -> Answer {
        let has_lease: bool = self.shared.lease.is_held();
        partitions.retain(|it| has_lease && all_partitions().contains(it) && self.cells.is_serving(*it));
        if let Err(answer) = self.wait_for_shares(&partitions).await {
            return answer;
        }
        let mut sizes = DatabaseSizes::new();
        partitions
            .retain(|partition| self.sizes_of(*partition).map(|found| add(&mut sizes, found)).is_some());
        let first = sizes.get(&0).copied().unwrap_or_default();
        match counted {
            Counted::Live => Answer::CountOf { partitions, count: first.keys },
            Counted::Expiring => Answer::CountOf { partitions, count: first.expiring },
            Counted::Databases => Answer::SizesOf { partitions, sizes },
        }
    }

    /// Returns the numbers of keys of a partition that this node serves. Nothing is published meanwhile.
    fn sizes_of(&self, partition: Partition) -> Option<impl Iterator<Item = (u16, DatabaseSize)>> {
        let spaces = self.cells.read_primary(partition, |primary| {
            (primary.phase() == Phase::Serving).then(|| self.shared.engine.spaces(partition))
        })??;
        Some(spaces.into_iter().filter_map(|(space, stats)| {
            let Space::Keys(stored) = space else { return None };
            Some((stored, DatabaseSize { keys: stats.live_keys, expiring: stats.expiring_keys }))
        }))
    }

    /// Returns live keys and bytes, the input of plan previews, of every partition whose primary answers.
    /// Asks the nodes one after the other, each once.
    pub async fn sizes(&self) -> SizesByPartition {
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
            let engine = &self.shared.engine;
            (
                partition,
                engine.client_stats(partition).live_keys,
                engine.partition_stats(partition).live_bytes,
            )
        };
        all_partitions().filter(|partition| self.cells.is_primary_of(*partition)).map(figure).collect()
    }
}

fn add(all: &mut DatabaseSizes, more: impl IntoIterator<Item = (u16, DatabaseSize)>) {
    for (stored, size) in more {
        let sum = all.entry(stored).or_default();
        (sum.keys, sum.expiring) = (sum.keys + size.keys, sum.expiring + size.expiring);
    }
}
