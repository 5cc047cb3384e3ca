//! Decides what a new primary records about its copy, and which replaced records each copy keeps (R30, R31).
//!
//! Invariant: a copy can return to the state with which any later primary begins, if it has had that state.

use caskade_base::id::{NodeId, Partition};
use caskade_cluster::state::absence::{Absences, TermStart};
use caskade_cluster::state::reassembly::Reassembly;
use caskade_cluster::state::{ClusterState, Tail};
use caskade_engine::history::kept_states::KeptStates;

use super::ids::RecordVersion;
use super::strays::WaitReason;
use crate::partition::{DataBug, first_reversal, term_of, version};

/// Returns the tail of a new primary whose newest record is `stored`. Up to `horizon` it may have dropped
/// tombstones, which other copies still have.
pub fn tail_of(stored: RecordVersion, horizon: RecordVersion, confirmed: RecordVersion, digest: u64) -> Tail {
    let highest = stored.max(horizon);
    let after = if confirmed < stored { confirmed } else { highest };
    Tail { after: after.0, highest: highest.0, digest }
}

/// Checks that a base with this digest has the tails that no running node is known to have.
///
/// # Errors
/// It differs from one. Clients may have read that tail.
pub fn check_unshared_tails(copies: &Reassembly, digest: u64) -> Result<(), WaitReason> {
    if copies.unshared.iter().all(|tail| tail.digest == digest) {
        Ok(())
    } else {
        Err(WaitReason::TailIsLost)
    }
}

/// Returns the states that the compactions of a node must keep. `confirmed` is the newest version that it
/// knows as published. Either that or the committed state may be outdated, which only keeps more.
pub fn kept_states(
    state: &ClusterState,
    absences: &Absences,
    node: NodeId,
    partition: Partition,
    confirmed: RecordVersion,
) -> KeptStates {
    let Some(entry) = state.partition(partition) else { return KeptStates::PRESENT_ONLY };
    let has_recoveries = state.replication_factor > 1 && state.members.len() > 1;
    let is_outdated = entry.replica(node).is_some_and(|replica| replica.is_outdated());
    if !has_recoveries || is_outdated || DataBug::CompactsUnconfirmed.is_planted() {
        return KeptStates::PRESENT_ONLY;
    }
    let absence = absences.of(partition);
    let starts = absence.map_or(&[][..], |absence| &absence.starts);
    let last_start = starts.last().map_or(0, |start| start.term);
    let has_begun = absence.is_none_or(|absence| !absence.awaits_start(entry));
    // The start of a term decides about all earlier writes.
    let decided = version(if has_begun { entry.term } else { last_start }, 0);
    // A frame may overtake the start of its term, which names the strays.
    let knows_strays = term_of(confirmed.0) < entry.term + u32::from(has_begun);
    let confirmed = if knows_strays { confirmed.0.max(decided) } else { decided };

    let is_complete = entry.is_in_sync(node) && absence.is_none_or(|absence| !absence.is_given_up);
    let may_have_strays = |start: &&TermStart| {
        // The first write of a term replaces the strays of all in-sync copies.
        let is_equal = is_complete && (entry.primary() == Some(node) || confirmed > version(start.term, 0));
        !is_equal && !DataBug::NewTermConfirmsStrays.is_planted()
    };
    let mut earlier = Vec::from_iter(starts.iter().filter(may_have_strays).map(|start| start.tail.highest));
    earlier.retain(|state| *state < confirmed);
    earlier.sort_unstable();
    // A base proves its state by a digest, which also covers the keys that were written since.
    let final_from = if absences.is_base(partition, node) { u64::MAX } else { first_reversal(last_start) };
    KeptStates { confirmed, earlier, final_from }
}
