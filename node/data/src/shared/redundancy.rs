//! The number of followers that a write must have, and the writes that are known to have reached theirs.

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};

use caskade_base::documents::{DocumentName, MIN_REPLICAS, SharedSettings};
use caskade_base::id::Partition;
use caskade_cluster::state::ClusterState;
use caskade_engine::slots::all_partitions;
use serde::{Deserialize, Serialize};

/// The value `auto` of `min_replicas_to_write`. Every number takes precedence over it.
const AUTO: i64 = -1;

/// The progress of a node that its next process needs. Older figures cost only time.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Confirmed {
    /// For each partition, a version that a primary has published.
    pub versions: Vec<u64>,
    /// Wall clock at which the node last had a lease or was new, in milliseconds since 1970; 0: not known.
    pub served_ms: u64,
}

/// This node's part in keeping each write on several disks (rule R30).
#[derive(Debug)]
pub struct Redundancy {
    versions: Arc<[AtomicU64]>,
    served_ms: AtomicU64,
    /// The setting `min_replicas_to_write` of this node, and of the cluster; [`AUTO`] or a number.
    own_min: AtomicI64,
    shared_min: AtomicI64,
}

impl Redundancy {
    pub(super) fn new() -> Self {
        Self {
            versions: all_partitions().map(|_| AtomicU64::new(0)).collect(),
            served_ms: 0.into(),
            own_min: AUTO.into(),
            shared_min: AUTO.into(),
        }
    }

    /// Returns the present progress.
    pub fn progress(&self) -> Confirmed {
        Confirmed {
            versions: all_partitions().map(|it| self.confirmed(it)).collect(),
            served_ms: self.served_ms.load(Ordering::Relaxed),
        }
    }

    /// Continues from the progress of a former process. Call it before the first role.
    pub fn restore(&self, former: &Confirmed) {
        all_partitions()
            .zip(&former.versions)
            .for_each(|(partition, version)| self.confirm(partition, *version));
        self.note_lease(former.served_ms);
    }

    /// Takes this node's `min_replicas_to_write`; `None`: `auto`.
    pub fn set_followers_min(&self, count: Option<u32>) {
        self.own_min.store(count.map_or(AUTO, i64::from), Ordering::Relaxed);
    }

    /// Takes the cluster's value, so that it holds from this node's first role on.
    pub(crate) fn follow(&self, state: &ClusterState) {
        let settings =
            state.documents.get(&DocumentName::Settings).and_then(|it| SharedSettings::read(it).ok());
        self.shared_min
            .store(settings.and_then(|it| it.number(MIN_REPLICAS)).unwrap_or(AUTO), Ordering::Relaxed);
    }

    /// Returns `min_replicas_to_write`: this node's or the cluster's, whichever is higher; `None`: `auto`.
    #[inline]
    pub(crate) fn followers_min(&self) -> Option<usize> {
        self.own_min.load(Ordering::Relaxed).max(self.shared_min.load(Ordering::Relaxed)).try_into().ok()
    }

    /// Returns the highest number of followers that a write needs in this state.
    pub fn followers_min_in(&self, state: &ClusterState) -> usize {
        self.followers_min().unwrap_or_else(|| state.most_followers_by_default())
    }

    /// Returns a version that a primary of the partition has published.
    pub(crate) fn confirmed(&self, partition: Partition) -> u64 {
        self.versions[usize::from(partition)].load(Ordering::Relaxed)
    }

    /// Returns [`Self::confirmed`] as a function that keeps nothing else alive.
    pub(crate) fn confirmed_reader(&self) -> impl Fn(Partition) -> u64 + use<> {
        let versions = Arc::clone(&self.versions);
        move |partition| versions[usize::from(partition)].load(Ordering::Relaxed)
    }

    /// Notes such a version. Call it under the partition's lock.
    pub(crate) fn confirm(&self, partition: Partition, version: u64) {
        if version > self.confirmed(partition) {
            self.versions[usize::from(partition)].store(version, Ordering::Relaxed);
        }
    }

    pub(crate) fn note_lease(&self, wall_ms: u64) {
        self.served_ms.store(wall_ms, Ordering::Relaxed);
    }
}
