//! Roles that the committed state assigns to a node. Pure: no I/O, no clock.
//!
//! Invariant: the primary of a partition is the first in-sync replica. An "assigned" replica receives new
//! writes; an away one keeps its data and receives none.

use caskade_base::id::{Epoch, NodeId, Partition, Term};
use caskade_base::mutation::{Mutation, planted};
use caskade_cluster::state::absence::Absence;
use caskade_cluster::state::{
    ClusterState, PartitionState, Replica, ReplicaRef, ReplicaRole, StoreCondition,
};

use super::follower::AssignedFollower;

/// Role of a node for a partition by the committed state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Assignment {
    /// No replica.
    Idle,
    /// A replica that is away.
    Away,
    /// A replica that follows this primary.
    Replica {
        term: Term,
        primary: NodeId,
        /// Epoch in which the copy was assigned to the node.
        assigned: Epoch,
    },
    /// The primary.
    Primary {
        term: Term,
        /// Whether the former primary consented and nothing was pending: all in-sync copies are equal.
        settled: bool,
        followers: Vec<AssignedFollower>,
        /// Nodes that may have records which this node's store lost (R5).
        tails: Vec<NodeId>,
        /// Whether it must commit the start of its term before it serves.
        awaits_start: bool,
        /// Whether it must merge other copies before it serves, because a directory went back (R17).
        awaits_merge: bool,
        alone: Alone,
        /// The number for which `auto` stands in `min_replicas_to_write`.
        followers_by_default: usize,
    },
}

/// The conduct of a primary that has a durable write and no follower (R30).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Alone {
    /// It publishes the write.
    Publishes,
    /// It publishes the write, unless a client would get an acknowledgement of it.
    PublishesUnacknowledged,
    /// It asks the coordinator for that right.
    Asks,
    /// It asks only after a pause, because a node that seemed slow may be registering a new start.
    Waits,
}

impl Alone {
    fn of(state: &ClusterState, entry: &PartitionState, absence: Option<&Absence>) -> Self {
        let is_suspended = |it: &Replica| it.role == ReplicaRole::Away && state.is_up(it.node);
        if absence.is_none_or(Absence::acknowledges_alone) || planted(Mutation::AloneUnrecorded) {
            Self::Publishes
        } else if absence.is_some_and(|absence| absence.writes_alone) {
            Self::PublishesUnacknowledged
        } else if entry.replicas.iter().any(is_suspended) && state.data_members() > 2 {
            Self::Waits
        } else {
            Self::Asks
        }
    }
}

impl Assignment {
    /// Returns the role that the state assigns to a node.
    pub(crate) fn of(
        state: &ClusterState,
        node: NodeId,
        partition: Partition,
        absence: Option<&Absence>,
        awaits_merge: bool,
    ) -> Self {
        let Some(entry) = state.partition(partition) else { return Self::Idle };
        let Some(replica) = entry.replica(node) else { return Self::Idle };
        match state.primary(partition) {
            Some(primary) if primary == node => Self::Primary {
                term: entry.term,
                settled: entry.settled,
                followers: followers(state, node, partition),
                tails: tails(state, node, partition),
                awaits_start: absence.is_some_and(|absence| absence.awaits_start(entry)),
                awaits_merge,
                alone: Alone::of(state, entry, absence),
                followers_by_default: state.followers_by_default(partition),
            },
            _ if replica.role == ReplicaRole::Away => Self::Away,
            Some(primary) => Self::Replica { term: entry.term, primary, assigned: replica.assigned },
            None => Self::Idle,
        }
    }
}

/// Returns every other replica that receives new writes, or will after a merge.
fn followers(state: &ClusterState, primary: NodeId, partition: Partition) -> Vec<AssignedFollower> {
    let receives = |role| matches!(role, ReplicaRole::InSync | ReplicaRole::Syncing);
    let replicas = state.partition(partition).into_iter().flat_map(|entry| &entry.replicas);
    let others = replicas.filter(|replica| replica.node != primary && receives(replica.role));
    others
        .filter_map(|replica| {
            let incarnation = state.member(replica.node)?.announcement.incarnation;
            let Replica { node, assigned, syncing_since, role, unmerged, .. } = *replica;
            let name = ReplicaRef { node, incarnation, syncing_since };
            Some(AssignedFollower { name, assigned, in_sync: role == ReplicaRole::InSync, unmerged })
        })
        .collect()
}

/// Returns the nodes from which the primary must fetch the end of its log: all that were syncing before it
/// registered, if it was the last in-sync replica then and may have lost unsynced writes (R5).
fn tails(state: &ClusterState, primary: NodeId, partition: Partition) -> Vec<NodeId> {
    let (Some(member), Some(entry)) = (state.member(primary), state.partition(partition)) else {
        return Vec::new();
    };
    let new_copy = entry.replica(primary).is_none_or(|replica| replica.syncing_since >= member.since);
    if member.announcement.store != StoreCondition::Unsynced || new_copy || planted(Mutation::NoTail) {
        return Vec::new();
    }
    let received = entry.replicas.iter().filter(|replica| {
        replica.role == ReplicaRole::Syncing
            && replica.syncing_since < member.since
            && state.is_up(replica.node)
    });
    received.map(|replica| replica.node).collect()
}

#[cfg(test)]
mod tests {
    use caskade_base::id::{ClusterId, Incarnation};
    use caskade_cluster::state::samples::{announcement, node};
    use caskade_cluster::state::{Announcement, Change, Verdict};

    use super::*;

    fn announced(number: u8, incarnation: Incarnation, store: StoreCondition) -> Announcement {
        Announcement { store, ..announcement(number, incarnation) }
    }

    /// Returns a state in which node 1 is in-sync and node 2 syncing, after the given restarts in their
    /// order.
    fn restarted(store: StoreCondition, restarts: &[(u8, Incarnation)]) -> ClusterState {
        let mut state = ClusterState::default();
        let found = Change::Found {
            cluster_id: ClusterId::default(),
            replication_factor: 2,
            lease_ms: 2000,
            rebuild_delay_ms: 1000,
            founder: announced(1, 1, store),
        };
        state.apply(&[found]);
        for (number, incarnation) in [(2, 1)].iter().chain(restarts) {
            let registers = Change::Register(announced(*number, *incarnation, store));
            assert_eq!(state.apply(&[registers]), [Verdict::Applied]);
        }
        state
    }

    #[test]
    fn each_node_has_the_role_that_the_state_names() {
        let state = restarted(StoreCondition::Whole, &[]);
        let Assignment::Primary { term, followers, .. } = Assignment::of(&state, node(1), 7, None, false)
        else {
            panic!("the founder is in-sync");
        };
        assert!(followers.iter().map(|copy| (copy.name.node, copy.in_sync)).eq([(node(2), false)]));
        let assigned = state.partition(7).and_then(|entry| entry.replica(node(2))).unwrap().assigned;
        let follows = Assignment::Replica { term, primary: node(1), assigned };
        assert_eq!(Assignment::of(&state, node(2), 7, None, false), follows);
        assert_eq!(Assignment::of(&state, node(3), 7, None, false), Assignment::Idle);
    }

    #[test]
    fn last_in_sync_replica_fetches_from_replicas_that_were_syncing_before_its_restart() {
        let weak = StoreCondition::Unsynced;
        assert_eq!(tails(&restarted(weak, &[(1, 2)]), node(1), 7), [node(2)]);
        assert!(tails(&restarted(weak, &[]), node(1), 7).is_empty(), "it did not restart");
    }

    #[test]
    fn nothing_is_fetched_if_every_write_is_synced_or_the_source_restarted_since() {
        assert!(tails(&restarted(StoreCondition::Whole, &[(1, 2)]), node(1), 7).is_empty());
        assert!(tails(&restarted(StoreCondition::Unsynced, &[(1, 2), (2, 2)]), node(1), 7).is_empty());
    }
}
