//! Comparison of generations before a node starts: its answer to others, and the questions of a node that
//! could serve alone (rule R10).

use std::collections::{BTreeSet, HashMap};
use std::time::Duration;

use bytes::Bytes;
use caskade_base::id::NodeId;
use caskade_base::mutation::{Mutation, planted};
use caskade_cluster::net::{Peers, wire};
use caskade_cluster::state::ClusterState;

use crate::control::{
    ControlAnswer, ControlRequest, Envelope, GenerationReport, NoteSuperseded, Relation, ask, envelope,
    record_superseded, refusal, relation,
};

/// Time limit for another member to report its generation.
const COMPARE_TIMEOUT: Duration = Duration::from_secs(2);
/// Pause between two rounds of asking.
const COMPARE_PAUSE: Duration = Duration::from_millis(500);
/// Rounds between two log lines about missing answers.
const COMPLAINT_ROUNDS: u32 = 10;

/// Answers a control message before the node is assembled, while it compares generations: reports the log
/// that it follows, and answers no other request.
pub fn answer_early(state: &ClusterState, body: &[u8]) -> Option<Bytes> {
    let (envelope, _) = Envelope::decode(body)?;
    let ControlRequest::Compare = envelope.question else { return None };
    Some(wire::encode(&ControlAnswer::Compared(GenerationReport::of(state, false))).into())
}

/// Compares generations before the only voter of a cluster starts to serve: none of the members that could
/// have taken over in the meantime may have done so.
///
/// Waits until each of them has reported its generation. Returns whether one took over: then this node's log
/// is given up.
///
/// # Errors
/// The file system cannot record that, or a rival log of the same number exists.
pub async fn compare(
    note: &NoteSuperseded,
    own: NodeId,
    peers: &Peers,
    state: &ClusterState,
) -> anyhow::Result<bool> {
    let may_have = |node: &&NodeId| **node != own && state.may_have_taken_over(**node);
    let mut unheard: BTreeSet<NodeId> = state.members.keys().filter(may_have).copied().collect();
    if unheard.is_empty() || planted(Mutation::ServeUncompared) {
        return Ok(false);
    }
    let addrs = |(node, member): (&NodeId, &caskade_cluster::state::Member)| {
        (*node, member.announcement.peer_addrs.clone())
    };
    let book: HashMap<_, _> = state.members.iter().filter(|(node, _)| **node != own).map(addrs).collect();
    peers.set_peers(book);
    for round in 1_u32.. {
        for node in unheard.clone() {
            let envelope = envelope(state, 0, ControlRequest::Compare);
            match ask(peers, node, &envelope, COMPARE_TIMEOUT).await {
                Ok(ControlAnswer::Compared(theirs)) => {
                    let theirs = theirs.generation;
                    match relation(state.generation(), theirs) {
                        Relation::Newer => {
                            record_superseded(note, state, theirs, Some(node))?;
                            return Ok(true);
                        }
                        Relation::Rival => {
                            anyhow::bail!(refusal(state.generation(), theirs, Relation::Rival));
                        }
                        _ => {
                            unheard.remove(&node);
                        }
                    }
                }
                other => {
                    tracing::debug!(%node, ?other, "the other member did not report its generation")
                }
            }
        }
        if unheard.is_empty() {
            return Ok(false);
        }
        if round == 1 || round % COMPLAINT_ROUNDS == 0 {
            let nodes: Vec<String> = unheard.iter().map(|node| state.name_of(*node)).collect();
            tracing::error!(
                "this node is the only voter, and while it was down {} may have taken over: this node serves \
                 nothing until that node answers. If that node is lost for good, or if you know that no \
                 `caskctl cluster takeover` was run there, start this node with --serve-alone",
                nodes.join(", ")
            );
        }
        tokio::time::sleep(COMPARE_PAUSE).await;
    }
    Ok(false)
}
