//! The requests of a node's topology log to its peers.
//!
//! This module encodes a message; a [`RaftTransport`], which knows the addresses of nodes, carries it. The
//! engine waits for each answer without a limit, so the limits are here.

use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use caskade_base::id::NodeId;
use futures::future::BoxFuture;
use openraft::errors::{NetworkError, RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::{Backoff, RPCOption};
use openraft::raft::{
    AppendEntriesRequest, AppendError, AppendResult, SnapshotResponse, VoteRequest, VoteResponse,
};
use openraft::{EmptyNode, RaftNetworkFactory, RaftNetworkV2};

use super::chunks::Chunk;
use super::codec;
use super::message::{Appended, Request, Response};
use super::patience::Patience;
use super::restraint::Newest;
use super::types::{Snapshot, TypeConfig, Vote};

/// Pause before the next attempt to reach an unreachable node.
const RETRY_MS: u64 = 250;
/// Time for which a candidate waits for a vote. A voter first syncs twice. A later vote does not count.
const VOTE_WAIT_MAX: Duration = Duration::from_secs(5);
/// Time for which a node waits for the vote and the last entry of a peer. A node whose directory is a copy
/// then asks again.
const QUESTION_WAIT_MAX: Duration = Duration::from_secs(2);

/// Carrier of one message to a node and of its answer.
pub trait RaftTransport: Send + Sync + 'static {
    /// Delivers `body` to `to`, whose node passes it to [`super::Topology::handle`], and returns the result.
    /// The error is the reason why no answer arrived; the node may have received the message nevertheless.
    fn call(&self, to: NodeId, body: Bytes) -> BoxFuture<'static, Result<Bytes, String>>;

    /// Returns whether a node answers that it has a lease.
    fn has_lease(&self, _node: NodeId) -> BoxFuture<'static, bool> {
        Box::pin(async { false })
    }
}

/// Factory of connections to the other nodes.
#[derive(Clone)]
pub(super) struct Network(pub(super) Arc<dyn RaftTransport>, pub(super) Patience);

impl Network {
    /// Returns the vote and the last entry of a peer, by a candidacy that no node supports.
    pub(super) async fn newest_of(&self, asking: NodeId, peer: NodeId) -> Option<Newest> {
        let question = Request::Vote { vote: Vote::new(0, asking), last_log_id: None };
        match self.peer(peer).exchange(question, QUESTION_WAIT_MAX).await {
            Ok(Response::Vote(answer)) => Some(Newest { vote: Some(answer.vote), entry: answer.last_log_id }),
            _ => None,
        }
    }

    fn peer(&self, node: NodeId) -> Peer {
        Peer { node, transport: Arc::clone(&self.0), patience: self.1.clone() }
    }
}

impl RaftNetworkFactory<TypeConfig> for Network {
    type Network = Peer;

    async fn new_client(&mut self, target: NodeId, _node: &EmptyNode) -> Peer {
        self.peer(target)
    }
}

/// The connection to one other node.
pub(super) struct Peer {
    node: NodeId,
    transport: Arc<dyn RaftTransport>,
    patience: Patience,
}

type Failure = RPCError<TypeConfig>;

/// Returns a failure after which the engine pauses before its next attempt.
fn unreachable(why: String) -> Failure {
    Unreachable::from_string(why).into()
}

fn failed(why: String) -> Failure {
    NetworkError::from_string(why).into()
}

fn unexpected(response: Response) -> Failure {
    match response {
        Response::Refused(why) => unreachable(why),
        other => failed(format!("an unexpected answer: {other:?}")),
    }
}

impl Peer {
    async fn exchange(&self, request: Request, limit: Duration) -> Result<Response, Failure> {
        let body = codec::encode(&request).map_err(failed)?;
        let answer = tokio::time::timeout(limit, self.transport.call(self.node, body.into())).await;
        let answer = answer.map_err(|late| failed(late.to_string()))?.map_err(unreachable)?;
        codec::decode(&answer).map_err(failed)
    }

    /// Returns `vote` if the peer has installed the snapshot, and otherwise its higher vote.
    async fn send_snapshot(&self, vote: Vote, snapshot: &Snapshot, limit: Duration) -> Result<Vote, Failure> {
        // The engine counts an installed snapshot as a confirmation of its leader, but a voter notes only
        // entries and heartbeats as such (rule R9).
        let heartbeat =
            AppendEntriesRequest { vote, prev_log_id: None, entries: vec![], leader_commit: None };
        match self.exchange(Request::Append(heartbeat), limit).await? {
            Response::Append(Appended::All) => {}
            Response::Append(Appended::HigherVote(higher)) => return Ok(higher),
            other => return Err(unexpected(other)),
        }
        for chunk in Chunk::split(vote, snapshot) {
            match self.exchange(Request::Snapshot(chunk), limit).await? {
                Response::Snapshot(higher) if higher > vote => return Ok(higher),
                Response::Snapshot(_) => {}
                other => return Err(unexpected(other)),
            }
        }
        Ok(vote)
    }
}

impl RaftNetworkV2<TypeConfig> for Peer {
    type SnapshotData = Vec<u8>;

    async fn append_entries(
        &mut self,
        rpc: AppendEntriesRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<AppendResult<TypeConfig>, Failure> {
        let previous = rpc.prev_log_id;
        let last = rpc.last_log_id();
        match (self.exchange(Request::Append(rpc), option.hard_ttl()).await?, previous) {
            (Response::Append(Appended::All), _) => Ok(Ok(last)),
            (Response::Append(Appended::UpTo(id)), _) if (previous..=last).contains(&id) => Ok(Ok(id)),
            (Response::Append(Appended::Conflict), Some(log_id)) => {
                Ok(Err(AppendError::Conflict { log_id, hint: None }))
            }
            (Response::Append(Appended::HigherVote(vote)), _) => Ok(Err(AppendError::HigherVote(vote))),
            (other, _) => Err(unexpected(other)),
        }
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: Snapshot,
        cancel: impl Future<Output = ReplicationClosed> + Send + 'static,
        option: RPCOption,
    ) -> Result<SnapshotResponse<TypeConfig>, StreamingError<TypeConfig>> {
        tokio::select! {
            biased;
            closed = cancel => Err(closed.into()),
            sent = self.send_snapshot(vote, &snapshot, option.hard_ttl()) => Ok(SnapshotResponse::new(sent?)),
        }
    }

    async fn vote(
        &mut self,
        rpc: VoteRequest<TypeConfig>,
        _option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, Failure> {
        let asked = Instant::now();
        let VoteRequest { vote, last_log_id, .. } = rpc;
        match self.exchange(Request::Vote { vote, last_log_id }, VOTE_WAIT_MAX).await? {
            Response::Vote(answer) => {
                if answer.vote_granted {
                    self.patience.granted(asked.elapsed());
                } else if answer.last_log_id > last_log_id {
                    self.patience.behind(vote);
                }
                Ok(answer)
            }
            other => Err(unexpected(other)),
        }
    }

    fn backoff(&self) -> Option<Backoff> {
        Some(Backoff::new(std::iter::repeat(Duration::from_millis(RETRY_MS))))
    }
}
