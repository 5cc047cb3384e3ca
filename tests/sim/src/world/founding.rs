//! Founds the simulated cluster, with the choices of its seed.

use caskade_cluster::state::operations::AdminOperation;
use caskade_cluster::state::{Change, ClusterState, PrimaryRef, ReplicaRef, ReplicaRole};
use caskade_config::Settings;
use caskade_engine::options::Compression;
use caskade_node::runtime::together_at_founding;

use super::{Shape, World};
use crate::settings::{self, Choice};
use crate::together;

/// Members of a formed cluster that are placed in the ring one after the other; further ones are placed at
/// once.
const ONE_BY_ONE_MAX: usize = 16;

/// Applies the choices of the seed to the settings, and returns the shape with them.
pub(super) fn apply_choices(shape: &Shape, of_nodes: &mut Settings) -> Shape {
    let mut shape = shape.clone();
    if settings::has(Choice::WeakSync) {
        shape.sync = Shape::WEAK_SYNC;
        shape.sync_pause = Shape::WEAK_SYNC_PAUSE;
    }
    if settings::has(Choice::ThreeCopies) && shape.replicas > 1 {
        shape.replicas = 3;
    }
    if settings::has(Choice::DemandedFollower) && shape.nodes > 1 && shape.replicas > 1 {
        of_nodes.min_replicas_to_write = Some(1);
    } else if settings::has(Choice::LoneWrites) {
        of_nodes.min_replicas_to_write = Some(0);
    }
    if settings::has(Choice::History) {
        of_nodes.history_keep_s = 3600;
    }
    // `auto` would follow the page cache of a seed, also in the scenes that count reads or fill a disk.
    of_nodes.compression =
        if settings::has(Choice::Compression) { Compression::On } else { Compression::Off };
    shape
}

impl World {
    /// Founds the cluster: with its first node alone, or with all of them, each with its empty share.
    pub(super) fn found(&self, shape: &Shape, seed: u64) {
        let (replication_factor, lease_ms) = (shape.replicas, self.settings.lease_ms);
        let founder = self.announcement(0, 1);
        let mut changes = together_at_founding(&together::numbers(), founder.protocol);
        // In these seeds the coordinator places the homes later, as after `caskctl database together`.
        changes.retain(|change| !seed.is_multiple_of(3) || !matches!(change, Change::WeighHomes { .. }));
        let rebuild_delay_ms = self.settings.rebuild_delay_ms;
        let found = Change::Found {
            cluster_id: self.cluster_id,
            replication_factor,
            lease_ms,
            rebuild_delay_ms,
            founder,
        };
        let mut state = ClusterState::default();
        changes.insert(0, found);
        state.apply(&changes);
        let members = if shape.formed { shape.nodes } else { 1 };
        let registered = (1..members).map(|number| Change::Register(self.announcement(number, 1)));
        if members > ONE_BY_ONE_MAX {
            let mut changes = vec![Change::SetAutoRebalance { enabled: false }];
            changes.extend(registered);
            changes.push(Change::Operate { operations: vec![AdminOperation::Rebalance], basis: None });
            changes.push(Change::SetAutoRebalance { enabled: true });
            state.apply(&changes);
        } else {
            registered.for_each(|change| drop(state.apply(&[change])));
        }
        loop {
            let due = settling(&state);
            if due.is_empty() {
                break;
            }
            state.apply(&due);
        }
        let nodes = self.nodes.iter().take(members).map(|node| node.id);
        self.log.found(nodes.collect(), state);
    }

    /// Returns the settings of one node.
    pub(super) fn settings_of(&self, number: usize) -> Settings {
        let mut settings = self.settings.clone();
        if self.witness == Some(self.nodes[number].place) {
            settings.weight = 0;
        }
        settings
    }
}

/// Returns the next changes that nodes would propose until the copies of an empty cluster are on the nodes of
/// the ring.
fn settling(state: &ClusterState) -> Vec<Change> {
    let mut changes = Vec::new();
    for (partition, entry) in state.partitions() {
        let primary = PrimaryRef { partition, term: entry.term, incarnation: 1 };
        let syncing = entry.replicas.iter().filter(|replica| replica.role == ReplicaRole::Syncing);
        changes.extend(syncing.map(|replica| Change::CaughtUp {
            primary,
            replica: ReplicaRef { node: replica.node, incarnation: 1, syncing_since: replica.syncing_since },
            source_digest: 0,
            target_digest: 0,
            sent_keys: 0,
            sent_bytes: 0,
            collected: 0,
        }));
        if state.hand_over_due(partition) {
            changes.push(Change::HandOver(primary));
        }
    }
    changes
}
