//! The answers of a node's topology log to the messages of its peers.

use std::collections::BTreeMap;

use bytes::Bytes;
use caskade_base::clock::monotonic_ms;
use caskade_base::id::NodeId;
use openraft::raft::{AppendEntriesRequest, AppendError, VoteRequest};
use parking_lot::Mutex;

use super::chunks::Chunk;
use super::message::{Appended, Request, Response};
use super::older_copy::Guard;
use super::types::{LogId, TypeConfig, Vote};
use super::{Inner, Topology, codec};

/// The requests for this node's vote.
///
/// A quick candidate stands again several times while a slow disk saves one vote. The engine would save each
/// of these, and so fall behind for good.
#[derive(Default)]
pub(super) struct Candidacies {
    /// The last request of each candidate that waits.
    waiting: Mutex<BTreeMap<NodeId, Vote>>,
    voting: tokio::sync::Mutex<()>,
}

impl Candidacies {
    /// Waits until earlier requests are answered. Returns `None` if this candidate has asked again meanwhile.
    async fn turn(&self, vote: Vote) -> Option<tokio::sync::MutexGuard<'_, ()>> {
        let candidate = vote.leader_id.node_id;
        self.waiting.lock().insert(candidate, vote);
        let turn = self.voting.lock().await;
        self.waiting.lock().extract_if(candidate..=candidate, |_, last| *last == vote).next().map(|_| turn)
    }
}

impl Topology {
    /// Handles one message of a peer's topology log and returns the answer. An invalid message changes
    /// nothing, and its answer has the reason.
    pub async fn handle(&self, body: Bytes) -> Bytes {
        let response = match Request::decode(&body) {
            Ok(Request::Append(rpc)) => self.append(rpc).await,
            Ok(Request::Vote { vote, last_log_id }) => self.vote(vote, last_log_id).await,
            Ok(Request::Snapshot(chunk)) => self.receive(chunk).await,
            Err(why) => Err(why),
        };
        // The peer cannot decode an empty answer, and retries.
        codec::encode(&response.unwrap_or_else(Response::Refused)).unwrap_or_default().into()
    }

    async fn append(&self, rpc: AppendEntriesRequest<TypeConfig>) -> Result<Response, String> {
        let Inner { raft, log, last_confirmation, newest_leader, .. } = self.inner.as_ref();
        self.guard().check_append(&rpc)?;
        if let Some(higher) = self.inner.restraint.deposing(rpc.vote)? {
            return Ok(Response::Append(Appended::HigherVote(higher)));
        }
        // Note this before the log handles the message: an accepted message confirms its sender (rule R9).
        last_confirmation.lock().note(rpc.vote.leader_id.term, monotonic_ms());
        let vote = Some(rpc.vote);
        if log.inspect(|_, own| vote >= own) {
            log.patience.heard_leader();
            newest_leader
                .send_if_modified(|newest| vote > *newest && std::mem::replace(newest, vote) != vote);
        }
        let last = rpc.last_log_id();
        Ok(Response::Append(match raft.append_entries(rpc).await.map_err(|error| error.to_string())? {
            Ok(accepted) if accepted == last => Appended::All,
            Ok(accepted) => Appended::UpTo(accepted),
            Err(AppendError::Conflict { .. }) => Appended::Conflict,
            Err(AppendError::HigherVote(vote)) => Appended::HigherVote(vote),
        }))
    }

    async fn vote(&self, vote: Vote, last_log_id: Option<LogId>) -> Result<Response, String> {
        self.guard().check_vote()?;
        if let Some(denial) = self.inner.restraint.denial(vote, last_log_id) {
            return Ok(Response::Vote(denial));
        }
        let _turn = self.inner.candidacies.turn(vote).await.ok_or("this candidate has asked again")?;
        // A leader consents to any candidacy. That candidate would reject its next heartbeat and so depose
        // it, and a refusal would only delay the successor.
        let own = self.inner.log.inspect(|_, own| own);
        let leadership_transfer_from =
            own.filter(|own| own.committed && own.leader_id.node_id == self.node());
        let answer = self.inner.raft.vote(VoteRequest { vote, last_log_id, leadership_transfer_from }).await;
        answer.map(Response::Vote).map_err(|error| error.to_string())
    }

    async fn receive(&self, chunk: Chunk) -> Result<Response, String> {
        let Inner { raft, log, assembly, .. } = self.inner.as_ref();
        let vote = chunk.vote;
        let deposing = self.inner.restraint.deposing(vote)?;
        if let Some(higher) = deposing.or(log.inspect(|_, own| own).filter(|own| *own > vote)) {
            return Ok(Response::Snapshot(higher));
        }
        let added = assembly.lock().add(chunk);
        match added {
            Ok(None) => Ok(Response::Snapshot(vote)),
            Ok(Some(snapshot)) => {
                let installed = raft.install_full_snapshot(vote, snapshot).await;
                installed.map(|answer| Response::Snapshot(answer.vote)).map_err(|error| error.to_string())
            }
            Err((expected, received)) => Ok(Response::Mismatch { expected, received }),
        }
    }

    fn guard(&self) -> Guard<'_> {
        Guard { log: &self.inner.log, contradicting: &self.inner.contradicting }
    }
}
