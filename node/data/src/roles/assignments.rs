//! Records to which assignment the data of each partition belong (rule R16).
//!
//! A released copy misses all later writes, deletions and collections of tombstones. So when an entry of
//! another epoch assigns the partition to this node again, the copy starts empty. A copy that is kept for a
//! return keeps its assignment, unless it becomes outdated. Invariant: the node empties a partition first,
//! then writes its new epoch, and only then accepts records of it. The epochs are on disk, so this holds
//! after a crash at any point, and if this node missed committed states while it was down.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use caskade_base::host::blocking;
use caskade_base::id::{Epoch, Partition, Term};
use caskade_base::mutation::{Mutation, planted};
use caskade_base::sealed;
use caskade_cluster::state::emptied::Emptied;
use caskade_cluster::state::standing::Standing;
use caskade_cluster::state::{ClusterState, Replica, ReplicaRole};
use caskade_engine::AppendError;
use caskade_engine::replicated::Store;
use caskade_engine::slots::PARTITIONS;
use parking_lot::Mutex;

use super::follow::Roles;
use crate::partition::{Assignment, term_of, version};
use crate::shared::metadata::read_metadata;

/// Name of the engine's metadata entry with the epochs.
const NAME: &str = "assignments";
/// First bytes of the entry. An epoch for each partition follows.
const MAGIC: [u8; 8] = *b"CASKASN1";

/// The epoch of the assignment that each partition's data belong to; 0 is none.
#[derive(Debug)]
pub(super) struct Assignments {
    epochs: Mutex<Vec<Epoch>>,
    /// Partitions whose data do not belong to their assignments yet, since the disk had no room to note that.
    unadopted: Mutex<BTreeSet<Partition>>,
}

impl Assignments {
    /// Loads the epochs that were written last. If they cannot be read, no data belong to any assignment:
    /// copies that are not in-sync start empty, which is always safe.
    pub(super) fn load(engine: &Store) -> Self {
        let decode = |bytes: &[u8]| sealed::decode_numbers(MAGIC, bytes, PARTITIONS.into());
        let epochs = read_metadata(engine, NAME, decode).unwrap_or_else(|error| {
            tracing::warn!(%error, "cannot read the assignments of this node's data; copies that are not \
                in-sync start empty");
            None
        });
        let epochs = Mutex::new(epochs.unwrap_or_else(|| vec![0; usize::from(PARTITIONS)]));
        Self { epochs, unadopted: Mutex::default() }
    }
}

/// Changes of assignments by a newly committed state.
#[derive(Debug, Default, PartialEq, Eq)]
struct News {
    /// Partitions to empty: their data belong to an earlier assignment, or to none.
    empty: Vec<Partition>,
    /// The new epochs of all partitions.
    epochs: Vec<Epoch>,
}

impl News {
    /// Empties the partitions, then writes the epochs. Blocks until both are durable.
    fn store(&self, engine: &Store) -> Result<(), AppendError> {
        if !self.empty.is_empty() {
            engine.drop_partitions(&self.empty)?;
        }
        Ok(engine.write_metadata(NAME, &sealed::encode_numbers(MAGIC, self.epochs.iter().copied()))?)
    }
}

/// A copy that a node is assigned.
#[derive(Clone, Copy)]
struct Assigned {
    role: ReplicaRole,
    epoch: Epoch,
    /// It is in-sync since it was assigned, and the node has not restarted since. A copy that was made by
    /// copying is known here by then, so this one began as the only copy, in the place of one that was given
    /// up.
    at_once: bool,
}

/// Compares the assignments that a node's data belong to with those of the committed state. `held` returns
/// whether the store has any record of a partition. Returns `None` if nothing changes.
fn compare(
    epochs: &[Epoch],
    assigned: impl Fn(Partition) -> Option<Assigned>,
    held: impl Fn(Partition) -> bool,
) -> Option<News> {
    let mut news = News { empty: Vec::new(), epochs: epochs.to_vec() };
    for (partition, epoch) in (0..).zip(&mut news.epochs) {
        let Some(Assigned { role, epoch: assigned, at_once }) = assigned(partition) else { continue };
        if *epoch == assigned {
            continue;
        }
        // An in-sync replica received its data under this assignment, or was founded with it. It may be the
        // last copy, so it is kept even if the file has another epoch. The exception is a replica that
        // replaced a given-up copy: the data of an earlier assignment are older than the lost ones.
        let empties = match role {
            ReplicaRole::InSync => at_once && *epoch != 0,
            _ => *epoch != 0 || held(partition),
        };
        if empties {
            news.empty.push(partition);
        }
        *epoch = assigned;
    }
    (news.epochs != epochs).then_some(news)
}

impl Roles {
    /// Makes the data of all partitions belong to the assignments of this state, before any of them is taken
    /// on. Returns the partitions whose note lacked space or a descriptor: none of them may be taken on,
    /// and the state is to be followed again. Returns `None` if the store failed: no partition may be taken
    /// on then. Adds the partitions whose roles it has ended to `ended`.
    pub(super) fn adopt_assignments(
        self: &Arc<Self>,
        state: &ClusterState,
        ended: &mut Vec<Partition>,
    ) -> Option<BTreeSet<Partition>> {
        let mut epochs = self.assignments.epochs.lock();
        let registered_in = state.member(self.shared.node).map_or(0, |member| member.since);
        let awaited = state.awaited();
        let assigned = |partition: Partition| {
            let replica = state.partitions.get(usize::from(partition))?.replica(self.shared.node)?;
            let Replica { role, assigned, syncing_since, .. } = *replica;
            let kept = Assigned { role: ReplicaRole::InSync, epoch: assigned, at_once: false };
            if replica.is_outdated() {
                // Its records stay until a primary resumes it, because they may be the last ones.
                return planted(Mutation::KeepRebuiltCopy).then_some(kept);
            }
            // It may have been outdated, and then has the records of its former assignment.
            if awaited.get(&partition).is_some_and(|nodes| nodes.contains(&self.shared.node)) {
                return Some(kept);
            }
            let at_once = assigned == syncing_since && registered_in < assigned;
            Some(Assigned { role, epoch: assigned, at_once })
        };
        let held = |partition| self.shared.engine.partition_stats(partition).highest_version > 0;
        let unchanged = || News { empty: Vec::new(), epochs: epochs.clone() };
        let mut news = compare(&epochs, assigned, held).unwrap_or_else(unchanged);
        news.empty.extend(self.follow_flushes(state));
        if news.empty.is_empty() && news.epochs == *epochs {
            return Some(BTreeSet::new());
        }
        for &partition in &news.empty {
            self.shared.frozen.lose(partition);
            self.assume(partition, Assignment::Idle);
            ended.push(partition);
        }
        if let Err(error) = blocking(|| news.store(&self.shared.engine)) {
            self.cells.on_append_error(news.empty.first().copied().unwrap_or(0), &error);
            let changed = (0..).zip(epochs.iter().zip(&news.epochs)).filter(|(_, (old, new))| old != new);
            let changed: BTreeSet<Partition> =
                changed.map(|(partition, _)| partition).chain(news.empty).collect();
            tracing::warn!(%error, count = changed.len(), "new assignments of partitions could not be noted");
            return (matches!(error, AppendError::NoSpace(_)) || error.is_no_descriptor()).then_some(changed);
        }
        if !news.empty.is_empty() {
            tracing::info!(count = news.empty.len(), "partitions that this node had held before start empty");
        }
        *epochs = news.epochs;
        Some(BTreeSet::new())
    }

    /// Returns the standing of this node's copies by a state, and by the store where that is ahead.
    pub(crate) fn standing_in(&self, state: &ClusterState) -> Option<Standing> {
        let mut standing = state.standing(self.shared.node)?.under(self.shared.engine.sync_policy());
        for (partition, assigned) in (0..).zip(self.assignments.epochs.lock().iter()) {
            standing.add_newer(
                partition,
                *assigned,
                term_of(self.shared.engine.partition_stats(partition).highest_version),
            );
        }
        Some(standing)
    }

    /// Notes the receipts that flushes have dropped. Returns the partitions in which this node still has the
    /// records from before a flush (rule R22). It drops them before it takes a newer one, so the highest
    /// version decides.
    fn follow_flushes(&self, state: &ClusterState) -> Vec<Partition> {
        let (Emptied { terms, receipts_until_ms }, node) = (state.emptied(), self.shared.node);
        self.shared.dropped_receipts_until_ms.store(receipts_until_ms, Ordering::Release);
        let is_flushed = |&(partition, term): &(Partition, Term)| {
            (1..version(term, 0)).contains(&self.shared.engine.partition_stats(partition).highest_version)
                // The terms of another branch show nothing about the time of its writes (rule R17).
                && !state.is_of_another_branch(node, partition)
                && (!planted(Mutation::EmptyOnPrimaryOnly) || state.primary(partition) == Some(node))
                && !(planted(Mutation::ReassembleUnflushed) && state.absences().is_base(partition, node))
        };
        (0..PARTITIONS).zip(terms).filter(is_flushed).map(|(partition, _)| partition).collect()
    }

    /// Notes the partitions that the state which is followed assigns and that cannot be taken on; returns the
    /// former ones.
    pub(super) fn set_unadopted(&self, partitions: BTreeSet<Partition>) -> BTreeSet<Partition> {
        std::mem::replace(&mut *self.assignments.unadopted.lock(), partitions)
    }

    /// Returns whether the last followed state is to be followed again: the disk had no room to adopt all of
    /// it.
    pub(crate) fn follows_again(&self) -> bool {
        !self.assignments.unadopted.lock().is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn data_of_an_earlier_assignment_go_and_those_kept_for_a_return_stay() {
        let epochs = [5, 5, 5, 0, 0, 0, 5, 5, 0];
        let copy = |role, epoch| Some(Assigned { role, epoch, at_once: false });
        let at_once = Some(Assigned { role: ReplicaRole::InSync, epoch: 9, at_once: true });
        let assigned = [
            copy(ReplicaRole::Syncing, 5),
            copy(ReplicaRole::Syncing, 9),
            None,
            copy(ReplicaRole::InSync, 1),
            copy(ReplicaRole::Syncing, 9),
            copy(ReplicaRole::Away, 9),
            copy(ReplicaRole::InSync, 9),
            at_once,
            at_once,
        ];
        let news = compare(&epochs, |p| assigned[usize::from(p)], |p| p == 3 || p == 5).unwrap();
        assert_eq!(news.empty, [1, 5, 7], "what is in-sync is not emptied, nor what holds nothing");
        assert_eq!(news.epochs, [5, 9, 5, 1, 9, 9, 9, 9, 9]);
        assert_eq!(compare(&news.epochs, |p| assigned[usize::from(p)], |_| true), None);
    }
}
