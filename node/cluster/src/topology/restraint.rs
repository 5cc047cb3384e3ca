//! Keeps a node whose directory is a copy from forming a majority with nodes that are behind (rule R17).
//!
//! A copy may lack entries and votes that its node has promised to keep. So the node first takes no part in
//! the log. It learns the newest vote and entry from all other voters, or from a coordinator that has a lease
//! without it. Invariant: afterwards it supports no leader or candidate that is behind these, and stands for
//! no election while it is behind them itself.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use caskade_base::id::NodeId;
use futures::future::join_all;
use openraft::raft::VoteResponse;
use parking_lot::Mutex;

use super::log_store::LogStore;
use super::network::Network;
use super::types::{LogId, Raft, TypeConfig, Vote};

/// Pause between two rounds of questions.
const ROUND_PAUSE: Duration = Duration::from_millis(100);
/// The refusal of a node that has learnt nothing yet.
const ASKING: &str = "the directory of this node is a copy, and the other voters have not answered yet";

/// The highest vote and the last entry of some logs.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Newest {
    pub(super) vote: Option<Vote>,
    pub(super) entry: Option<LogId>,
}

impl Newest {
    fn with(self, other: Self) -> Self {
        Self {
            vote: if other.vote > self.vote { other.vote } else { self.vote },
            entry: self.entry.max(other.entry),
        }
    }
}

#[derive(Default)]
struct Learnt {
    /// `None` while the node takes no part.
    newest: Option<Newest>,
    /// The voters that have not answered in the last round.
    unheard: BTreeSet<NodeId>,
    /// The last leader whose message was rejected.
    leader: Option<NodeId>,
}

/// The limits of one node's part in the log. Clones share them.
#[derive(Clone)]
pub(super) struct Restraint {
    log: LogStore,
    learnt: Arc<Mutex<Learnt>>,
}

impl Restraint {
    /// Creates the limits of a node that starts. It has none unless its directory is a copy.
    pub(super) fn new(log: &LogStore, is_copy: bool) -> Self {
        log.patience.hold(is_copy);
        let learnt = Learnt { newest: (!is_copy).then(Newest::default), ..Learnt::default() };
        Self { log: log.clone(), learnt: Arc::new(Mutex::new(learnt)) }
    }

    /// Returns the voters for whose answers the node waits.
    pub(super) fn unheard(&self) -> BTreeSet<NodeId> {
        self.learnt.lock().unheard.clone()
    }

    /// Returns the vote that has deposed a leader, if this node has learnt of one.
    ///
    /// # Errors
    /// The node takes no part yet.
    pub(super) fn deposing(&self, leader: Vote) -> Result<Option<Vote>, String> {
        let mut learnt = self.learnt.lock();
        learnt.leader = Some(leader.leader_id.node_id);
        Ok(learnt.newest.ok_or(ASKING)?.vote.filter(|newest| *newest > leader))
    }

    /// Returns the answer to a candidate that this node must not elect. Other copies learn from it, too.
    pub(super) fn denial(&self, vote: Vote, last: Option<LogId>) -> Option<VoteResponse<TypeConfig>> {
        let newest = self.learnt.lock().newest;
        if newest.is_some_and(|newest| Some(vote) >= newest.vote && last >= newest.entry) {
            return None;
        }
        let known = self.own().with(newest.unwrap_or_default());
        Some(VoteResponse::new(known.vote.unwrap_or(vote), known.entry, false))
    }

    fn own(&self) -> Newest {
        self.log.inspect(|log, vote| Newest { vote, entry: log.last() })
    }

    /// Asks the peers until the node may take part, and lets it stand for election once it has caught up.
    pub(super) async fn lift(self, node: NodeId, raft: Raft, network: Network) {
        let newest = loop {
            if let Some(newest) = self.learnt.lock().newest {
                break newest;
            }
            match self.ask(node, &raft, &network).await {
                newest @ Some(_) => *self.learnt.lock() = Learnt { newest, ..Learnt::default() },
                None => tokio::time::sleep(ROUND_PAUSE).await,
            }
        };
        while self.own().entry < newest.entry {
            tokio::time::sleep(ROUND_PAUSE).await;
        }
        self.log.patience.hold(false);
    }

    async fn ask(&self, node: NodeId, raft: &Raft, network: &Network) -> Option<Newest> {
        // The voters of an old copy may have left the cluster long ago.
        let leader = self.learnt.lock().leader.take();
        if let Some(leader) = leader
            && network.0.has_lease(leader).await
            && let Some(newest) = network.newest_of(node, leader).await
        {
            return Some(newest);
        }
        let voters = raft.with_raft_state(|state| state.membership_state.effective().voter_ids().collect());
        let mut others: BTreeSet<NodeId> = voters.await.ok()?;
        others.remove(&node);
        let answers = join_all(others.iter().map(|other| network.newest_of(node, *other))).await;
        let unheard = others.iter().zip(&answers).filter(|(_, answer)| answer.is_none());
        self.learnt.lock().unheard = unheard.map(|(other, _)| *other).collect();
        answers.into_iter().try_fold(Newest::default(), |newest, answer| Some(newest.with(answer?)))
    }
}
