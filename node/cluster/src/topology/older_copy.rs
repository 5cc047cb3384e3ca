//! Protection of the consensus engine from a node that starts from an older copy of its directory.
//!
//! The engine assumes that no voter forgets an entry or a vote. Where one has, a leader may send other
//! entries under known ids, or replace committed ones. So a restarted leader is elected again before it
//! leads, and a node rejects entries that contradict its committed ones.
//!
//! The forks that remain are found by their lineage: see [`crate::state::lineage`].

use std::time::Duration;

use caskade_base::id::NodeId;
use openraft::EntryPayload;
use openraft::raft::AppendEntriesRequest;
use parking_lot::Mutex;

use super::TopologyConfig;
use super::log_file::Log;
use super::log_store::LogStore;
use super::patience::Patience;
use super::types::{Entry, LogId, Raft, TypeConfig};

/// The checks of a peer's messages against this node's log.
pub(super) struct Guard<'a> {
    pub(super) log: &'a LogStore,
    /// Receives the leader whose entries are rejected.
    pub(super) contradicting: &'a Mutex<Option<NodeId>>,
}

impl Guard<'_> {
    /// Rejects entries that contradict the committed ones of this node.
    pub(super) fn check_append(&self, rpc: &AppendEntriesRequest<TypeConfig>) -> Result<(), String> {
        // The engine rejects a deposed leader itself, and its answer names the newer vote.
        let forks = self.log.inspect(|log, vote| {
            Some(rpc.vote) >= vote
                && (rpc.prev_log_id.is_some_and(|id| contradicts(log, id, None))
                    || rpc.entries.iter().any(|entry| contradicts(log, entry.log_id, Some(entry))))
        });
        if forks {
            *self.contradicting.lock() = Some(rpc.vote.leader_id.node_id);
            return Err("the entries contradict committed ones: the topology log has forked".to_owned());
        }
        Ok(())
    }

    /// Rejects a candidate while this node has no log. A voter without one has given it up, and would elect a
    /// candidate that lacks committed entries.
    pub(super) fn check_vote(&self) -> Result<(), String> {
        match self.log.inspect(|log, _| log.last()) {
            Some(_) => Ok(()),
            None => Err("this node votes once it has received the topology log".to_owned()),
        }
    }
}

/// Returns whether a committed entry of this log has the index of `id`, and another id or content.
fn contradicts(log: &Log, id: LogId, entry: Option<&Entry>) -> bool {
    let Some(committed) = log.committed.filter(|committed| id.index <= committed.index) else { return false };
    let Some(stored) = log.entries.get(&id.index).map(|stored| &stored.entry) else {
        return id.leader_id > committed.leader_id;
    };
    let differs = |entry: &Entry| match (&entry.payload, &stored.payload) {
        (EntryPayload::Normal(theirs), EntryPayload::Normal(mine)) => theirs != mine,
        (theirs, mine) => std::mem::discriminant(theirs) != std::mem::discriminant(mine),
    };
    stored.log_id != id || entry.is_some_and(differs)
}

/// Has a node that led before its restart stand for election: at once if it is the only voter. Otherwise it
/// first waits like any follower, so that it does not depose its successor.
pub(super) fn stand_again(
    raft: Raft,
    patience: &Patience,
    config: &TopologyConfig,
) -> impl Future<Output = ()> + use<> {
    patience.extend(Duration::from_millis(config.election_timeout_min_ms + config.election_timeout_max_ms));
    raft.runtime_config().elect(false);
    async move {
        let voters =
            raft.with_raft_state(|state| state.membership_state.effective().voter_ids().count()).await;
        if voters == Ok(1) {
            // An error means that the log has stopped, which its metrics report.
            drop(raft.trigger().elect(false).await);
        }
    }
}
