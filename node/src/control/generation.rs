//! Generations in messages (rule R10): a node of an older generation is no coordinator, voter or primary in a
//! newer one.
//!
//! Every control message names its sender's cluster and generation ([`Envelope`]), once the sender has a
//! state. A node rejects a message of an older generation, and its answer names the newer one. A node that
//! learns of a newer generation, from a message or an answer, gives up its topology log and returns under the
//! newer generation ([`Returning`]). Replication needs only its terms, which a takeover raises.
//!
//! Two logs of the same number that different nodes founded are rivals: neither follows the other, and
//! operators decide.

use std::time::Duration;

use bytes::Bytes;
use caskade_api::sorting::IndexSort;
use caskade_base::id::NodeId;
use caskade_cluster::state::ClusterState;
use caskade_cluster::state::takeover::Generation;

use super::Control;
use super::message::{ControlAnswer, ControlRequest, Envelope};
use crate::lifecycle::Refusal;

/// Time limit for another node to answer a message of the topology log.
const LOG_TIMEOUT: Duration = Duration::from_secs(2);

/// Note of a node that gives up its log, by which its next start finds the newer generation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Returning {
    /// The generation for which the node gave up its own; a newer one may exist by now.
    pub generation: u32,
    /// Peer addresses of the members that the node knew.
    pub addrs: Vec<String>,
}

/// Records durably that the node's log is given up: its next start returns under the newer generation.
pub type NoteSuperseded = Box<dyn Fn(&Returning) -> anyhow::Result<()> + Send + Sync>;

/// Relation of another node's generation to this node's.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Relation {
    Same,
    Older,
    Newer,
    /// The same number, but another log.
    Rival,
}

/// Returns the relation of another node's generation to this node's.
pub(crate) fn relation(mine: Generation, theirs: Generation) -> Relation {
    match theirs.number.cmp(&mine.number) {
        std::cmp::Ordering::Less => Relation::Older,
        std::cmp::Ordering::Greater => Relation::Newer,
        // A returning node knows only the number.
        std::cmp::Ordering::Equal if mine.by.is_some() && theirs.by.is_some() && mine.by != theirs.by => {
            Relation::Rival
        }
        std::cmp::Ordering::Equal => Relation::Same,
    }
}

/// Returns the generation that a node follows: that of its state or, without a state, the one for which it
/// gave up its own.
fn followed(state: &ClusterState, floor: u32) -> Generation {
    if state.epoch > 0 { state.generation() } else { Generation { number: floor, by: None } }
}

/// Returns the request as it is sent. `floor` is the generation for which this node gave up its own.
pub(crate) fn envelope(state: &ClusterState, floor: u32, question: ControlRequest) -> Envelope {
    let has_state = state.epoch > 0;
    Envelope {
        cluster: has_state.then_some(state.cluster_id),
        generation: (has_state || floor > 0).then(|| followed(state, floor)),
        question,
    }
}

/// Returns the reason why a message of another generation is rejected.
pub(crate) fn refusal(mine: Generation, theirs: Generation, relation: Relation) -> String {
    let by = |generation: Generation| {
        generation.by.map_or_else(String::new, |node| format!(", created by {}", node.short()))
    };
    let (older, newer) = match relation {
        Relation::Rival => {
            return format!(
                "two nodes took over: generation {}{} and generation {}{} are now two clusters, which \
                 reject each other's messages. Choose one. Start the nodes of the other with empty data \
                 directories: they join as new nodes, and the writes of that cluster alone are lost",
                mine.number,
                by(mine),
                theirs.number,
                by(theirs)
            );
        }
        Relation::Newer => (mine, theirs),
        _ => (theirs, mine),
    };
    format!(
        "generation {} of the cluster is over: generation {}{} took over. Messages of the older one are \
         rejected; a node of it gives up its topology log and returns under the newer one, which merges the \
         records that only that node has",
        older.number,
        newer.number,
        by(newer)
    )
}

impl Control {
    pub(crate) fn followed_generation(&self) -> Generation {
        followed(&self.topology.state(), self.generation_floor)
    }

    /// Rejects a request of a node of another generation where necessary; gives up this node's generation if
    /// the other is newer.
    pub(crate) fn check_generation(
        &self,
        from: NodeId,
        named: Option<Generation>,
        question: &ControlRequest,
    ) -> Result<(), ControlAnswer> {
        let mine = self.followed_generation();
        let theirs = match named {
            Some(generation) => generation,
            // A node that is not a member yet has no generation.
            None if matches!(question, ControlRequest::Lease(..))
                && self.topology.state().member(from).is_none() =>
            {
                mine
            }
            None => Generation::default(),
        };
        let relation = relation(mine, theirs);
        if relation == Relation::Newer {
            self.give_up_generation(theirs, from);
        }
        // These requests serve to find out the generation.
        if relation == Relation::Same
            || matches!(
                question,
                ControlRequest::Hello
                    | ControlRequest::Compare
                    | ControlRequest::Upgraded
                    | ControlRequest::ClientAddresses
                    | ControlRequest::Moved(_)
            )
        {
            return Ok(());
        }
        let reason = refusal(mine, theirs, relation);
        match relation {
            Relation::Rival => tracing::error!(%from, reason, "rejected a message of another generation"),
            _ => tracing::debug!(%from, reason, "rejected a message of another generation"),
        }
        Err(ControlAnswer::OtherGeneration { generation: mine, reason })
    }

    /// Sends a message of this node's topology log to another node, as the log itself does: the one of the
    /// older generation learns of the newer one. For a simulation, whose model of the log sends no messages.
    ///
    /// # Errors
    /// The other node does not answer, or is of another generation.
    pub async fn send_of_log(&self, to: NodeId) -> Result<(), String> {
        self.ask(to, ControlRequest::Raft(Bytes::new()), LOG_TIMEOUT).await.map(drop)
    }

    /// Handles a peer's answer that names another generation.
    pub(crate) fn learn_generation(&self, theirs: Generation, from: NodeId) {
        if relation(self.followed_generation(), theirs) == Relation::Newer {
            self.give_up_generation(theirs, from);
        }
    }

    /// Handles a newer generation that took over: this process stops, and the next one returns under that
    /// generation.
    fn give_up_generation(&self, newer: Generation, from: NodeId) {
        // Several messages may name the newer generation at once; only one of them writes the note.
        self.lifecycle.refuse_after(|| self.record_give_up(newer, from));
    }

    /// Records on disk that this node gives up its generation; returns the reason why this process stops.
    fn record_give_up(&self, newer: Generation, from: NodeId) -> Refusal {
        let reason = format!(
            "node {} is of generation {}, which took over from this node's generation {}: this node gives \
             up its topology log and returns under the newer one, which merges the writes that only this \
             node has",
            self.topology.state().name_of(from),
            newer.number,
            self.followed_generation().number
        );
        let state = self.topology.state();
        match self
            .lifecycle
            .keep_standing(&state)
            .and_then(|()| record_superseded(&self.note_superseded, &state, newer, Some(from)))
        {
            Ok(()) => Refusal::Restart(reason),
            Err(error) => Refusal::Final(format!("{reason}. But this cannot be recorded on disk: {error:#}")),
        }
    }
}

/// Records on disk that this node gives up its log for a newer generation.
pub(crate) fn record_superseded(
    note: &NoteSuperseded,
    state: &ClusterState,
    newer: Generation,
    from: Option<NodeId>,
) -> anyhow::Result<()> {
    // First the node that reported it: others may be lost.
    let mut members: Vec<_> = state.members.iter().collect();
    members.index_sort_by_key(|(node, _)| Some(**node) != from);
    let addrs = members.into_iter().flat_map(|(_, member)| member.announcement.peer_addrs.iter().cloned());
    note(&Returning { generation: newer.number, addrs: addrs.collect() })
}

#[cfg(test)]
mod tests {
    use caskade_base::id::ClusterId;

    use super::*;

    const A: Generation = Generation { number: 1, by: Some(NodeId::from_bytes([1; 32])) };
    const B: Generation = Generation { number: 1, by: Some(NodeId::from_bytes([2; 32])) };

    #[test]
    fn generations_of_one_number_are_the_same_only_if_one_node_founded_them() {
        let first = Generation::default();
        assert_eq!(relation(first, first), Relation::Same);
        assert_eq!(relation(first, A), Relation::Newer);
        assert_eq!(relation(A, first), Relation::Older);
        assert_eq!(relation(A, B), Relation::Rival);
        assert_eq!(relation(A, Generation { number: 1, by: None }), Relation::Same, "a node that returns");
        assert!(refusal(A, B, Relation::Rival).contains("empty data directories"));
        assert!(
            refusal(first, A, Relation::Newer)
                .starts_with("generation 0 of the cluster is over: generation 1")
        );
        assert_eq!(refusal(first, A, Relation::Newer), refusal(A, first, Relation::Older));
    }

    #[test]
    fn envelope_names_cluster_and_generation_once_its_sender_has_a_state() {
        let new = envelope(&ClusterState::default(), 0, ControlRequest::Hello);
        assert_eq!((new.cluster, new.generation), (None, None));
        let cluster_id = ClusterId::from_bytes([7; 16]);
        let state = ClusterState { epoch: 5, cluster_id, ..ClusterState::default() };
        let member = envelope(&state, 0, ControlRequest::Hello);
        assert_eq!((member.cluster, member.generation), (Some(cluster_id), Some(Generation::default())));
        let returning = envelope(&ClusterState::default(), 2, ControlRequest::Hello);
        let followed = Generation { number: 2, by: None };
        assert_eq!((returning.cluster, returning.generation), (None, Some(followed)));
    }
}
