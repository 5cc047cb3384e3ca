//! The facts that a process commits about its data directory (docs/design/cluster.md#restored-directories).
//! [`super::starts`] and [`super::branch`] apply them.

use caskade_base::id::{Epoch, Incarnation, NodeId, Partition, Term};
use serde::{Deserialize, Serialize};

/// Name of one process of a node. Unlike an incarnation, it is not used again after a directory went back.
pub type Run = u64;

/// A node's statement about its directory, after its registration and before it takes any role.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Started {
    /// The node.
    pub node: NodeId,
    /// Its registered incarnation.
    pub incarnation: Incarnation,
    /// Its process.
    pub run: Run,
    /// The mark that the directory had; `None` if it could not be read, or if the node has roles already.
    pub found: Option<u64>,
    /// The mark that the directory has now.
    pub saved: u64,
    /// Whether the node knows that its directory is a copy.
    pub is_copy: bool,
    /// The copies of a node that gave up another branch of the log.
    pub lost: Option<LostBranch>,
}

/// The copies that a node brings from another branch.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LostBranch {
    /// The last epoch of that branch.
    pub epoch: Epoch,
    /// The node's copies there.
    pub copies: Vec<LostCopy>,
}

/// One copy on another branch.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LostCopy {
    pub(super) partition: Partition,
    /// [`Replica::assigned`](super::Replica::assigned) on that branch.
    pub(super) assigned: Epoch,
    /// The partition's last term on that branch.
    pub(super) term: Term,
    /// The partition's last term before the fork, if known.
    pub(super) common_term: Option<Term>,
}
