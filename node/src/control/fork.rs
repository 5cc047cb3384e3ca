//! Branches in messages (docs/design/cluster.md#restored-directories): nodes of two branches of the topology
//! log reject each other.
//!
//! From version 2 of the peer protocol on, a request names its sender's [`Descent`], and a rejection names
//! the receiver's. A node gives up its log for a branch that serves, if its own does not or has fewer nodes.
//! It keeps a [`Branch`] in its store, by which its next start has its records and documents merged.
//!
//! If neither branch serves, both nodes wait and name the fork; a takeover on one of them ends that.

use std::collections::BTreeMap;

use caskade_base::id::{Epoch, NodeId};
use caskade_base::mutation::{Mutation, planted};
use caskade_cluster::net::wire;
use caskade_cluster::state::branch::Branch;
use caskade_cluster::state::{ClusterState, MemberStatus};
use parking_lot::Mutex;

use super::Control;
use super::generation::record_superseded;
use super::message::{ControlAnswer, Descent};
use crate::lifecycle::Refusal;

/// Name of the store's metadata entry with the [`Branch`], in bincode.
pub(crate) const BRANCH_NOTE: &str = "branch";
/// Maximum length of that entry in bytes; documents that do not fit are left out.
pub(crate) const BRANCH_BYTES_MAX: usize = 1 << 20;
/// Time for which a node counts as being of another branch after its last message, in milliseconds.
const FORK_SHOWN_MS: u64 = 10_000;

/// This process's knowledge of other branches.
#[derive(Default)]
pub(super) struct Forks {
    /// Nodes of other branches, with the time of their last message.
    met: Mutex<BTreeMap<NodeId, u64>>,
    /// Epoch of the state whose branch this process has kept in its store.
    noted: Mutex<Option<Epoch>>,
}

impl Descent {
    /// Returns the descent of a node with this state; `None` without one.
    pub(crate) fn of(state: &ClusterState, has_lease: bool) -> Option<Self> {
        let up = || state.members.values().filter(|member| member.status == MemberStatus::Up).count() as u32;
        let serving = if has_lease { up() } else { 0 };
        (state.epoch > 0).then(|| Self { lineage: state.lineage(), serving })
    }

    /// Returns whether this branch survives the other one. Both sides get the same result.
    fn outweighs(&self, other: &Self, fork: Epoch) -> bool {
        self.serving > 0 && (self.serving, self.lineage.at(fork)) > (other.serving, other.lineage.at(fork))
    }
}

impl Control {
    /// Returns the descent that this node names in its requests.
    pub(crate) fn descent(&self, state: &ClusterState) -> Option<Descent> {
        Descent::of(state, self.lifecycle.has_lease())
    }

    /// Rejects a request or an answer of a node of another branch; gives up this node's branch if the other
    /// one outweighs it.
    pub(crate) fn check_descent(&self, from: NodeId, theirs: &Descent) -> Result<(), ControlAnswer> {
        let state = self.topology.state();
        let Some(mine) = self.descent(&state) else { return Ok(()) };
        let fork = mine.lineage.fork_from(&theirs.lineage);
        let Some(fork) = fork.filter(|_| !planted(Mutation::TrustOlderDirectory)) else { return Ok(()) };
        self.note_fork(from);
        if theirs.outweighs(&mine, fork) {
            self.lifecycle.refuse_after(|| self.give_up_branch(&state, fork, from));
        } else if mine.serving == 0
            // A takeover on the other branch may end this one while this node is down.
            && let Err(error) = self.keep_branch(&state, fork)
        {
            tracing::debug!(%error, "cannot record this node's branch of the topology log; retrying");
        }
        Err(ControlAnswer::OtherBranch(mine))
    }

    /// Handles a peer's answer that names another branch; returns the reason why the request failed.
    pub(crate) fn learn_branch(&self, from: NodeId, theirs: &Descent) -> String {
        drop(self.check_descent(from, theirs));
        format!("node {} is of another branch of the topology log", self.topology.state().name_of(from))
    }

    /// Records that a node is of another branch.
    pub(crate) fn note_fork(&self, node: NodeId) {
        let now_ms = self.host.monotonic_ms();
        let mut met = self.forks.met.lock();
        met.retain(|_, at_ms| now_ms < *at_ms + FORK_SHOWN_MS);
        if met.insert(node, now_ms).is_none() {
            tracing::error!(
                %node,
                "the topology log has forked: that node has committed other states than this one, because a \
                 voter started from an older copy of its data directory; the two reject each other"
            );
        }
    }

    /// Returns the nodes that were recently found to be of other branches.
    pub(crate) fn forked_nodes(&self) -> Vec<NodeId> {
        let (met, now_ms) = (self.forks.met.lock(), self.host.monotonic_ms());
        met.iter().filter(|(_, at_ms)| now_ms < **at_ms + FORK_SHOWN_MS).map(|(node, _)| *node).collect()
    }

    /// Returns the cause and the remedy for operators, if this node has no lease because it has met another
    /// branch, or could begin one.
    pub(crate) fn fork_text(&self) -> Option<String> {
        let name_of = |node| self.topology.state().name_of(node);
        let awaited: Vec<String> = self.topology.awaited_voters().into_iter().map(name_of).collect();
        let nodes: Vec<String> = self.forked_nodes().into_iter().map(name_of).collect();
        if nodes.is_empty() && !awaited.is_empty() {
            return Some(format!(
                "this node does not vote, because its data directory is a copy that may lack acknowledged \
                 writes. No data was changed. Start {}; if that is impossible, restart this node once with \
                 --serve-alone, after which clients may read older values",
                awaited.join(" and ")
            ));
        }
        (!nodes.is_empty() && !self.lifecycle.has_lease()).then(|| {
            format!(
                "the topology log has forked: this node and {} have committed different states, because a \
                 voter started from an older copy of its data directory. No data was changed. Start the \
                 nodes that are down; if that is impossible or does not help, run `caskctl cluster takeover \
                 --yes` on one node: the others then return to it, and their keys are merged",
                nodes.join(", ")
            )
        })
    }

    /// Removes the note that this process has written: its own branch serves.
    pub(crate) fn forget_branch(&self) {
        let mut noted = self.forks.noted.lock();
        // A process that gives up its branch ends its lease first.
        if noted.is_some()
            && self.lifecycle.has_lease()
            && self.lifecycle.keep_note(BRANCH_NOTE, None).is_ok()
        {
            *noted = None;
        }
    }

    /// Keeps the facts of this node's branch in its store, once for each state. Blocks.
    fn keep_branch(&self, state: &ClusterState, fork: Epoch) -> anyhow::Result<()> {
        let mut noted = self.forks.noted.lock();
        if *noted != Some(state.epoch) {
            self.lifecycle.keep_standing(state)?;
            self.lifecycle.keep_note(BRANCH_NOTE, Some(&encode_bounded(state.branch(self.id, fork))))?;
            *noted = Some(state.epoch);
        }
        Ok(())
    }

    /// Records on disk that this node gives up its branch; returns the reason why this process stops.
    fn give_up_branch(&self, state: &ClusterState, fork: Epoch, from: NodeId) -> Refusal {
        let reason = format!(
            "the topology log forked in epoch {fork}, because a voter started from an older copy of its data \
             directory. The branch of node {} serves: this node gives up its topology log and returns under \
             that branch, which merges the writes that only this node has",
            state.name_of(from)
        );
        let superseded = || record_superseded(&self.note_superseded, state, state.generation(), Some(from));
        match self.keep_branch(state, fork).and_then(|()| superseded()) {
            Ok(()) => Refusal::Restart(reason),
            Err(error) => Refusal::Final(format!("{reason}. But this cannot be recorded on disk: {error:#}")),
        }
    }
}

/// Encodes a branch within [`BRANCH_BYTES_MAX`].
fn encode_bounded(mut branch: Branch) -> Vec<u8> {
    loop {
        let bytes = wire::encode(&branch);
        match branch.documents.pop() {
            Some((name, _)) if bytes.len() > BRANCH_BYTES_MAX => tracing::error!(
                document = name.content(),
                "a text of this node's branch is too long to be merged; write it again after its return"
            ),
            _ => return bytes,
        }
    }
}
