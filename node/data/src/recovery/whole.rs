//! Decides which state of a copy is known to have every page of its collections (rules R5, R19).
//!
//! A store holds a prefix of the writes that its copy has received while it was in-sync, also after a power
//! failure. Invariant: each record that arrives later has a higher version than this prefix.

use caskade_base::id::{NodeId, Partition};
use caskade_cluster::state::ClusterState;
use caskade_cluster::state::absence::Absences;
use caskade_engine::history::kept_states::KeptStates;

use super::ids::RecordVersion;
use crate::partition::DataBug;

/// The last state of a copy without a gap.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum WholeState {
    /// The copy is in-sync.
    Present,
    /// The copy has left the in-sync set with this newest record.
    UpTo(RecordVersion),
    /// The copy has never been in-sync.
    Never,
}

impl WholeState {
    /// Returns the whole state under a new committed state. `stored` returns the copy's newest version.
    pub(crate) fn follow(
        self,
        state: &ClusterState,
        absences: &Absences,
        node: NodeId,
        partition: Partition,
        stored: impl FnOnce() -> RecordVersion,
    ) -> Self {
        let is_in_sync = state.partition(partition).is_some_and(|entry| entry.is_in_sync(node));
        let is_base = absences.is_base(partition, node);
        match self {
            // A promoted copy has its gaps until it begins its term.
            _ if is_in_sync && absences.of(partition).is_none_or(|it| !it.is_given_up) => Self::Present,
            _ if !is_in_sync && !is_base => Self::Never,
            Self::Never if !is_base => Self::Never,
            // The newest version falls at a flush.
            Self::UpTo(version) => Self::UpTo(version.min(stored())),
            Self::Present | Self::Never => Self::UpTo(stored()),
        }
    }

    /// Returns the version above which a collection may be broken; `None` if none can be.
    pub(crate) fn version(self) -> Option<RecordVersion> {
        match self {
            Self::Present => None,
            Self::UpTo(version) => Some(version),
            Self::Never => Some(RecordVersion(0)),
        }
    }

    /// Adds this state to those that compactions keep.
    pub(crate) fn add_to(self, states: &mut KeptStates) {
        if let Self::UpTo(RecordVersion(version)) = self
            && version < states.confirmed
            && !DataBug::CompactsWholeState.is_planted()
        {
            states.earlier.insert(states.earlier.partition_point(|state| *state < version), version);
            states.final_from = u64::MAX;
        }
    }
}
