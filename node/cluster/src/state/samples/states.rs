//! States for tests, made by the same changes as real states.

use caskade_base::id::{ClusterId, Incarnation, NodeId, Partition};
use caskade_engine::slots::all_partitions;
use proptest::prelude::ProptestConfig;

use super::{announcement, node};
use crate::state::{Change, ClusterState, PrimaryRef, Replica, ReplicaRef, ReplicaRole, Verdict};

/// Returns the number of cases of a property test: `PROPTEST_CASES`, or `cases` in the gate, which sets
/// `CASKADE_ALL_CASES`. Otherwise it is a tenth of that, because the default build is not optimized.
pub(crate) fn cases(cases: u32) -> ProptestConfig {
    match std::env::var_os("PROPTEST_CASES") {
        Some(_) => ProptestConfig::default(),
        None if std::env::var_os("CASKADE_ALL_CASES").is_some() => ProptestConfig::with_cases(cases),
        None => ProptestConfig::with_cases(cases.div_ceil(10)),
    }
}

/// Returns the registered incarnation of a node.
pub(crate) fn incarnation_of(state: &ClusterState, node: NodeId) -> Incarnation {
    state.member(node).map_or(0, |member| member.announcement.incarnation)
}

/// Returns the partition's primary, as a change names it.
pub(crate) fn primary_ref(state: &ClusterState, partition: Partition) -> PrimaryRef {
    let incarnation = incarnation_of(state, state.primary(partition).unwrap());
    PrimaryRef { partition, term: state.partition(partition).unwrap().term, incarnation }
}

/// Returns the replica, as a change names it.
pub(crate) fn replica_ref(state: &ClusterState, replica: &Replica) -> ReplicaRef {
    let Replica { node, syncing_since, .. } = *replica;
    ReplicaRef { node, incarnation: incarnation_of(state, node), syncing_since }
}

/// Returns the change that a primary proposes for a complete copy.
pub(crate) fn caught_up(state: &ClusterState, partition: Partition, replica: &Replica) -> Change {
    Change::CaughtUp {
        primary: primary_ref(state, partition),
        replica: replica_ref(state, replica),
        source_digest: 0,
        target_digest: 0,
        sent_keys: 0,
        sent_bytes: 0,
        collected: 0,
    }
}

/// Returns the change that a primary proposes for a partition that it should hand over.
pub(crate) fn hand_over(state: &ClusterState, partition: Partition) -> Change {
    Change::HandOver(primary_ref(state, partition))
}

/// Completes every syncing copy, and performs every hand-over that is due.
pub(crate) fn converge(state: &mut ClusterState) {
    let caught: Vec<Change> = state
        .copies_in_progress()
        .map(|(partition, _, replica)| caught_up(state, partition, replica))
        .collect();
    state.apply(&caught);
    let due = |partition: &Partition| state.hand_over_due(*partition);
    let handed: Vec<Change> =
        all_partitions().filter(due).map(|partition| hand_over(state, partition)).collect();
    state.apply(&handed);
}

/// Returns a cluster of node 1 alone.
pub(crate) fn founded(replication_factor: u8) -> ClusterState {
    let cluster_id = ClusterId::from_bytes([7; 16]);
    let founder = announcement(1, 1);
    let (lease_ms, rebuild_delay_ms) = (2000, 300_000);
    let found = Change::Found { cluster_id, replication_factor, lease_ms, rebuild_delay_ms, founder };
    after(&ClusterState::default(), [found])
}

/// Returns a cluster of nodes 1 to `count`, with its copies where the ring names them.
pub(crate) fn cluster_of(count: u8) -> ClusterState {
    (2..=count).fold(founded(2), |state, number| converged(&joined(&state, number)))
}

/// Returns the state after these changes, each of which must be applied.
pub(crate) fn after(state: &ClusterState, changes: impl IntoIterator<Item = Change>) -> ClusterState {
    let changes: Vec<Change> = changes.into_iter().collect();
    let mut state = state.clone();
    let verdicts = state.apply(&changes);
    assert!(verdicts.iter().all(|verdict| *verdict == Verdict::Applied), "{verdicts:?}");
    state
}

pub(crate) fn joined(state: &ClusterState, number: u8) -> ClusterState {
    after(state, [Change::Register(announcement(number, 1))])
}

/// Declares the node down.
pub(crate) fn without(state: &ClusterState, number: u8) -> ClusterState {
    let incarnation = incarnation_of(state, node(number));
    after(state, [Change::DeclareDown { node: node(number), incarnation }])
}

/// Registers the node's next incarnation.
pub(crate) fn restarted(state: &ClusterState, number: u8) -> ClusterState {
    let incarnation = incarnation_of(state, node(number)) + 1;
    after(state, [Change::Register(announcement(number, incarnation))])
}

/// Completes every copy in progress.
pub(crate) fn copied(state: &ClusterState) -> ClusterState {
    let copies = state.copies_in_progress();
    after(state, copies.map(|(partition, _, replica)| caught_up(state, partition, replica)))
}

/// Performs every hand-over that is due.
pub(crate) fn handed_over(state: &ClusterState) -> ClusterState {
    let due = all_partitions().filter(|partition| state.hand_over_due(*partition));
    after(state, due.map(|partition| hand_over(state, partition)))
}

/// Moves all copies where the ring names them.
pub(crate) fn converged(state: &ClusterState) -> ClusterState {
    let mut state = state.clone();
    converge(&mut state);
    assert!(all_partitions().all(|partition| state.converged(partition)));
    state
}

/// Suspends the non-primary replica of node `number`, on the first `count` partitions that have one.
pub(crate) fn suspended(state: &ClusterState, number: u8, count: usize) -> ClusterState {
    let backups = state.replicas_on(node(number)).filter(|(partition, replica)| {
        replica.role == ReplicaRole::InSync && state.primary(*partition) != Some(node(number))
    });
    let changes = backups.take(count).map(|(partition, replica)| Change::SuspendReplica {
        primary: primary_ref(state, partition),
        replica: replica_ref(state, replica),
    });
    after(state, changes)
}
