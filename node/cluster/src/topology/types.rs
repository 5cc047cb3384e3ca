//! Types of the consensus engine's configuration.

use std::fmt;

use caskade_base::id::{Epoch, NodeId};
use openraft::EmptyNode;
use openraft::type_config::alias;
use serde::{Deserialize, Serialize};

use super::state_machine::StateMachine;
use crate::state::{Change, ClusterState, Verdict};

openraft::declare_raft_types!(
    /// Node ids are Caskade's own; addresses are in the cluster state, so a raft node carries none.
    pub(crate) TypeConfig:
        D = Proposal,
        R = Applied,
        NodeId = NodeId,
        Node = EmptyNode,
);

pub(super) type Raft = openraft::Raft<TypeConfig, StateMachine>;
pub(super) type Entry = alias::EntryOf<TypeConfig>;
pub(super) type LogId = alias::LogIdOf<TypeConfig>;
pub(super) type Vote = alias::VoteOf<TypeConfig>;
pub(super) type StoredMembership = alias::StoredMembershipOf<TypeConfig>;
pub(super) type SnapshotMeta = alias::SnapshotMetaOf<TypeConfig>;
/// Its data are the encoded [`ClusterState`].
pub(super) type Snapshot = alias::SnapshotOf<TypeConfig, Vec<u8>>;
pub(super) type Metrics = openraft::RaftMetrics<TypeConfig>;

/// The changes of one log entry.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Proposal {
    /// The changes, in order.
    pub changes: Vec<Change>,
    /// The term for which the log had elected the proposer when it decided these changes. The entry is void
    /// in any other term.
    ///
    /// Set for decisions that depend on the leases a coordinator has granted. A coordinator that was deposed
    /// and elected again may not have noticed it, while another coordinator has granted leases.
    pub elected: Option<u64>,
}

impl From<Vec<Change>> for Proposal {
    fn from(changes: Vec<Change>) -> Self {
        Self { changes, elected: None }
    }
}

impl fmt::Display for Proposal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} changes", self.changes.len())
    }
}

impl Proposal {
    /// Applies the changes to the state, if `term` is the right one; returns one verdict per change.
    pub fn apply(&self, term: u64, state: &mut ClusterState) -> Vec<Verdict> {
        match self.elected.filter(|elected| *elected != term) {
            None => state.apply(&self.changes),
            Some(elected) => {
                let reason = format!(
                    "the coordinator of term {elected} decided this, but the log committed it in term {term}"
                );
                vec![Verdict::Rejected(reason); self.changes.len()]
            }
        }
    }
}

/// Result of applying one log entry.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Applied {
    /// The epoch after the entry.
    pub(crate) epoch: Epoch,
    /// One verdict per change, in order.
    pub(crate) verdicts: Vec<Verdict>,
}
