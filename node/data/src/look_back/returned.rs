//! The past of copies that return from a restart with every acknowledged write.
//!
//! Such a copy may have writes that were never acknowledged, or lack some that its primary has kept. Later
//! writes hide that from the comparison of the copies, but not from an undo. Invariant: it claims its former
//! time only if it becomes in-sync with the very records that it returned with. Otherwise it has the time
//! that it inherits, or that of its flip.

use std::collections::BTreeMap;

use caskade_base::id::{Epoch, NodeId, Partition};
use caskade_base::sealed;
use caskade_cluster::state::{ClusterState, Replica, ReplicaRole};

use super::{AT_ONCE, NOT_YET, Period};

/// Name of the engine's metadata entry with the former periods of the copies that may be promoted.
pub(super) const NAME: &str = "history-of-bases";
/// First bytes of the entry. Each copy has its partition, the epoch of its present period, the two times of
/// its former one, and its digest and highest version at its return.
const MAGIC: [u8; 8] = *b"CASKHSB1";

/// The digest and the highest version of a copy.
pub(super) type Contents = (u64, u64);

/// The former periods of the returned copies that are not in-sync yet, each with the copy's contents at its
/// return.
#[derive(Default)]
pub(super) struct Returned {
    periods: BTreeMap<Partition, (Period, Contents)>,
    /// For those that may have missed writes: their highest version at the return.
    highest: BTreeMap<Partition, u64>,
}

/// Returns the epoch of the node's registration, if that lies between the two states.
pub(super) fn registration_between(
    former: &ClusterState,
    state: &ClusterState,
    node: NodeId,
) -> Option<Epoch> {
    let since = state.member(node).filter(|_| state.is_up(node))?.since;
    let continues = former.member(node).is_some() && former.generation == state.generation;
    (continues && former.epoch < since).then_some(since)
}

/// Returns the state of a copy at that registration, if it has become in-sync since.
///
/// No primary can have reconciled it, because its node had no role. A give-up would have begun another
/// period. So the copy was complete, and has replaced a last copy that was damaged or went back.
pub(super) fn as_registered(replica: &Replica, registration: Option<Epoch>) -> Option<Replica> {
    let is_promoted = replica.role == ReplicaRole::InSync && Some(replica.syncing_since) == registration;
    is_promoted.then_some(Replica { role: ReplicaRole::Syncing, complete: true, ..*replica })
}

impl Returned {
    /// Returns the metadata entry, beside these present periods; `None` if no copy has a former period.
    pub(super) fn encode(&self, present: &[Period]) -> Option<Vec<u8>> {
        let row = |(partition, (former, (digest, highest))): (&Partition, &(Period, Contents))| {
            let begun = present.get(usize::from(*partition))?.begun;
            let highest = *self.highest.get(partition).unwrap_or(highest);
            Some([u64::from(*partition), begun, former.since_ms, former.store_ms, *digest, highest])
        };
        let rows = Vec::from_iter(self.periods.iter().filter_map(row).flatten());
        (!rows.is_empty()).then(|| sealed::encode_numbers(MAGIC, rows))
    }

    /// Reads the copies that are still in the same period. A damaged entry has none.
    pub(super) fn decode(bytes: &[u8], present: &[Period]) -> Self {
        let rows =
            sealed::decode_numbers(MAGIC, bytes, (bytes.len() / 8).saturating_sub(1)).unwrap_or_default();
        let mut returned = Self::default();
        for &[partition, begun, since_ms, store_ms, digest, highest] in rows.as_chunks::<6>().0 {
            if present.get(partition as usize).is_some_and(|it| it.begun == begun && it.since_ms == NOT_YET) {
                returned.periods.insert(
                    partition as Partition,
                    (Period { begun, since_ms, store_ms }, (digest, highest)),
                );
                returned.highest.insert(partition as Partition, highest);
            }
        }
        returned
    }

    /// Lets a returned base count as complete until it receives a newer record. A digest would not show a key
    /// that was written and deleted during its absence.
    pub(super) fn presume(
        &mut self,
        partition: Partition,
        replica: &Replica,
        is_base: bool,
        highest: impl Fn() -> u64,
    ) -> Replica {
        if is_base && replica.role == ReplicaRole::Syncing && !replica.complete && replica.unmerged.is_none()
        {
            let is_same = *self.highest.entry(partition).or_insert_with(&highest) == highest();
            return Replica { complete: is_same, ..*replica };
        }
        if self.highest.remove(&partition).is_some_and(|returned_with| returned_with != highest()) {
            self.periods.remove(&partition);
        }
        *replica
    }

    /// Returns whether a copy with this digest and highest version would get its former period back.
    pub(super) fn is_unchanged(&self, partition: Partition, digest: u64, highest: u64) -> bool {
        self.periods.get(&partition).is_some_and(|(_, (returned_with, _))| *returned_with == digest)
            && self.highest.get(&partition).is_none_or(|returned_with| *returned_with == highest)
    }

    /// Follows the committed state of a copy that can inherit, as [`Period::follow`] does for others.
    pub(super) fn follow(
        &mut self,
        (partition, period): (Partition, &mut Period),
        replica: &Replica,
        now_ms: Option<u64>,
        contents: impl FnOnce() -> Contents,
    ) -> bool {
        let is_same = period.begun == replica.syncing_since;
        if !replica.complete {
            if let Some((former, (returned_with, _))) = self.periods.remove(&partition)
                && replica.role == ReplicaRole::InSync
                && is_same
                && period.since_ms == NOT_YET
                && contents().0 == returned_with
            {
                *period = Period { begun: period.begun, ..former };
            }
        } else if !is_same && period.since_ms < AT_ONCE {
            self.periods.insert(partition, (*period, contents()));
        }
        period.follow(&Replica { complete: false, ..*replica }, now_ms)
    }
}

#[cfg(test)]
mod tests {
    use caskade_cluster::state::ReplicaRole::{Away, InSync, Syncing};

    use super::*;
    use crate::look_back::tests::replica;

    /// Returns the time that a copy claims after these states, each with its digest then.
    fn claim_after(states: &[(ReplicaRole, u64, bool, u64)]) -> u64 {
        let (mut returned, mut period) =
            (Returned::default(), Period { begun: 3, since_ms: 20, store_ms: 0 });
        for &(role, begun, complete, digest) in states {
            let is_new = role != Away && begun != period.begun;
            let replica = replica(role, begun, complete);
            assert_eq!(returned.follow((0, &mut period), &replica, Some(90), || (digest, 0)), is_new);
        }
        period.since_ms
    }

    #[test]
    fn restarted_copy_keeps_its_past_only_if_its_records_are_those_of_the_partition() {
        let back = (Syncing, 5, true, 7);
        assert_eq!(claim_after(&[back]), NOT_YET, "the next process must not claim it either");
        assert_eq!(claim_after(&[back, (InSync, 5, false, 7)]), 20);
        assert_eq!(claim_after(&[back, (Syncing, 6, true, 7), (InSync, 6, false, 7)]), 20);
        assert_eq!(claim_after(&[back, (InSync, 5, false, 8)]), 90, "a write may have replaced a stray");
        assert_eq!(claim_after(&[back, (Syncing, 6, true, 8), (InSync, 6, false, 8)]), 90);
        assert_eq!(claim_after(&[back, (Away, 5, false, 7), (InSync, 5, false, 7)]), 90);
        assert_eq!(claim_after(&[back, (InSync, 6, false, 7)]), 90, "a state was missed");
    }

    #[test]
    fn complete_copy_that_is_promoted_while_it_restarts_keeps_its_past() {
        for (highest, claim) in [(22, 20), (23, 90)] {
            let (mut returned, mut period) =
                (Returned::default(), Period { begun: 3, since_ms: 20, store_ms: 0 });
            returned.follow((0, &mut period), &replica(Syncing, 5, true), Some(50), || (7, 22));
            let mut next = Returned::decode(&returned.encode(&[period]).unwrap_or_default(), &[period]);
            let promoted = next.presume(0, &replica(InSync, 5, false), false, || highest);
            next.follow((0, &mut period), &promoted, Some(90), || (7, highest));
            assert_eq!(period.since_ms, claim);
        }
    }

    #[test]
    fn former_period_of_a_base_outlasts_a_restart_only_within_its_present_period() {
        let former = Period { begun: 7, since_ms: 100, store_ms: 0 };
        let present = |begun| [Period { begun, since_ms: NOT_YET, store_ms: 0 }];
        let base = Returned { periods: [(0, (former, (11, 22)))].into(), highest: [(0, 22)].into() };
        let bytes = base.encode(&present(7)).unwrap();
        let read = Returned::decode(&bytes, &present(7));
        assert_eq!((read.periods, read.highest), (base.periods, base.highest));
        assert!(Returned::decode(&bytes, &present(8)).periods.is_empty());
        assert!(Returned::decode(&bytes[1..], &present(7)).periods.is_empty());
    }
}
