//! The messages of the topology log between nodes, and their checks.
//!
//! The layout belongs to the peer protocol, so it does not follow the engine's own requests and answers. The
//! engine trusts its peers and panics on messages that contradict the protocol, so a node checks each first.

use openraft::raft::{AppendEntriesRequest, VoteResponse};
use serde::{Deserialize, Serialize};

use super::chunks::{Chunk, Position};
use super::codec;
use super::types::{LogId, TypeConfig, Vote};

#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Request {
    Append(AppendEntriesRequest<TypeConfig>),
    Vote { vote: Vote, last_log_id: Option<LogId> },
    Snapshot(Chunk),
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Response {
    Append(Appended),
    Vote(VoteResponse<TypeConfig>),
    /// The receiver's vote. It has taken the chunk unless that is higher than the sender's.
    Snapshot(Vote),
    /// The chunk does not continue the chunks received before.
    Mismatch {
        expected: Position,
        received: Position,
    },
    /// The node cannot answer, for this reason.
    Refused(String),
}

/// The outcome of entries, or of a heartbeat.
#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Appended {
    All,
    UpTo(Option<LogId>),
    /// The receiver lacks the entry before them.
    Conflict,
    HigherVote(Vote),
}

impl Request {
    /// Decodes a request, and rejects one that a correct peer never sends.
    pub(super) fn decode(body: &[u8]) -> Result<Self, String> {
        let request = codec::decode(body)?;
        match &request {
            Self::Append(rpc) => {
                let mut expected = rpc.prev_log_id.map_or(0, |id| id.index.saturating_add(1));
                for entry in &rpc.entries {
                    let index = entry.log_id.index;
                    if index != expected {
                        return Err(format!("found entry {index} where entry {expected} is expected"));
                    }
                    expected = expected.saturating_add(1);
                }
            }
            Self::Snapshot(chunk) => chunk.check_size()?,
            Self::Vote { .. } => {}
        }
        Ok(request)
    }
}
