//! Finds the *vacant* partitions, which have no key of a database, with a few requests to each primary.
//!
//! Invariant: a partition counts as vacant only if its primary serves it, has finished its open shares, and
//! has lost no record. In any other case the caller asks the partition itself, and so learns the cause.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::LazyLock;
use std::time::Duration;

use caskade_base::id::{NodeId, Partition};
use caskade_engine::slots::{RESERVED, all_partitions, reserved_key};
use caskade_engine::spaces::Database;
use futures::future::{join, join_all};
use tokio::time::timeout;

use super::walker::{Reach, Walker};
use crate::message::{Answer, Counted, Request};
use crate::partition::{Look, Looks, Seen};

/// Number of the parts into which a group of partitions with few keys is divided for the next counts.
const PARTS: usize = 8;
/// Partitions for each key from which on those counts take fewer requests than they save.
const SPARSE: u64 = 16;
/// Keys that a primary looks at for one request.
const LOOKS_PER_REQUEST: usize = 256;
/// Longest search. The caller then waits for a silent primary by its own rules.
const SEARCH_MAX: Duration = Duration::from_secs(2);

/// Partitions of one primary, ascending.
type Group = (NodeId, Vec<Partition>);

impl Walker {
    /// Returns whether a database had no key at one instant during the call; `None`: any database. Returns
    /// `false` if that is uncertain. Takes three round trips, and writes nothing.
    pub(crate) async fn is_empty(&self, only: Option<Database>) -> bool {
        let groups = self.groups(all_partitions());
        let proof = async {
            let before = self.versions(&groups).await;
            let counts = join_all(groups.iter().map(|group| self.keys_in(group, only))).await;
            if before.len() < all_partitions().len() || counts.iter().any(|keys| *keys != Some(0)) {
                return false;
            }
            // The counts miss a key that moves into a partition after its count. That changes two partitions.
            let after = self.versions(&groups).await;
            before.iter().filter(|(partition, version)| after.get(partition) != Some(version)).count() < 2
        };
        timeout(SEARCH_MAX, proof).await.unwrap_or(false)
    }

    /// Returns those of these partitions that are known to have no key of a database, ascending.
    pub(super) async fn vacant(
        &self,
        reach: Reach,
        among: Range<Partition>,
        stored: Database,
    ) -> Vec<Partition> {
        let mut groups = self.groups(among.filter(|partition| self.covers(reach, *partition)));
        groups.retain(|(_, partitions)| partitions.len() >= PARTS);
        let search = join(self.counted_as_empty(groups.clone(), stored), self.versions(&groups));
        let (mut vacant, whole) = timeout(SEARCH_MAX, search).await.unwrap_or_default();
        // A count does not show that a copy has lost records (rule R4).
        vacant.retain(|partition| whole.contains_key(partition));
        vacant.sort_unstable();
        vacant
    }

    /// Returns no group if a partition has no primary.
    fn groups(&self, partitions: impl Iterator<Item = Partition>) -> Vec<Group> {
        let by_node = self.by_primary(partitions).ok();
        by_node.into_iter().flatten().collect()
    }

    /// Counts ever smaller groups, and returns the partitions of those without a key.
    async fn counted_as_empty(&self, mut groups: Vec<Group>, stored: Database) -> Vec<Partition> {
        let mut empty = Vec::new();
        while !groups.is_empty() {
            let counts = join_all(groups.iter().map(|group| self.keys_in(group, Some(stored)))).await;
            for ((node, partitions), keys) in std::mem::take(&mut groups).into_iter().zip(counts) {
                match keys {
                    Some(0) => empty.extend(partitions),
                    Some(keys) if keys <= partitions.len() as u64 / SPARSE => {
                        let parts = partitions.chunks(partitions.len().div_ceil(PARTS));
                        groups.extend(parts.map(|part| (node, part.to_vec())));
                    }
                    _ => {}
                }
            }
        }
        empty
    }

    /// Returns the number of the keys in a group; `None` unless its primary has counted all partitions.
    async fn keys_in(&self, (node, asked): &Group, only: Option<Database>) -> Option<u64> {
        let answer = self.ask_count(*node, asked.clone(), Counted::Databases).await;
        let Answer::SizesOf { partitions, mut sizes } = answer else { return None };
        sizes.retain(|stored, _| only.is_none_or(|only| only == *stored));
        (partitions == *asked).then(|| sizes.values().map(|size| size.keys).sum())
    }

    /// Returns the newest published version of each partition that is served, and has lost no record.
    async fn versions(&self, groups: &[Group]) -> BTreeMap<Partition, u64> {
        let mut asked = Vec::new();
        for (node, partitions) in groups {
            for part in partitions.chunks(LOOKS_PER_REQUEST) {
                asked.push(self.versions_on(*node, part));
            }
        }
        join_all(asked).await.into_iter().flatten().collect()
    }

    async fn versions_on(&self, node: NodeId, partitions: &[Partition]) -> Vec<(Partition, u64)> {
        // The stamp of any key has the version of its partition. Reserved keys have no stamp.
        static KEYS: LazyLock<Vec<Vec<u8>>> =
            LazyLock::new(|| all_partitions().map(|partition| reserved_key(partition, "\0absent")).collect());
        let keys = partitions.iter().map(|partition| &KEYS[usize::from(*partition)][RESERVED.len()..]);
        let looks = Looks::of(keys.map(|key| (key, Look::Check { since: None })));
        let answer = match node == self.shared.node {
            true => Answer::Seen(self.cells.look_at(looks.iter(), usize::MAX)),
            false => self.shared.ask(node, &Request::Look(looks)).await,
        };
        let Answer::Seen(seen) = answer else { return Vec::new() };
        let version = |(partition, seen): (&Partition, Seen)| match seen {
            Seen::Stamped(stamped) if stamped.entry.is_none() => Some((*partition, stamped.now)),
            _ => None,
        };
        partitions.iter().zip(seen).filter_map(version).collect()
    }
}
