//! Requests between nodes on the control class: those that this node sends, its proposals among them, and the
//! check of those that it receives.
//!
//! [`message`] has their layout. [`proposer`] commits changes through the coordinator. [`authorize`] rejects
//! requests of nodes that may not send them, [`generation`] those of another generation (rule R10), [`fork`]
//! those of another branch of the log. The roles of a node answer the accepted ones.

mod authorize;
mod fork;
mod generation;
mod message;
mod proposer;

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::mpsc;
use xxhash_rust::xxh3::xxh3_64;

use self::fork::Forks;
pub(crate) use self::fork::{BRANCH_BYTES_MAX, BRANCH_NOTE};
pub use self::generation::{NoteSuperseded, Returning};
pub(crate) use self::generation::{Relation, envelope, record_superseded, refusal, relation};
pub(crate) use self::message::{
    CONTROL_BYTES_MAX, ControlAnswer, ControlRequest, Descent, Envelope, GenerationReport, Moved, ask,
};
pub(crate) use self::proposer::{Batch, QUEUE_MAX};
use caskade_base::host::Host;
use caskade_base::id::{ClusterId, NodeId};
use caskade_cluster::net::{Peers, wire};
use caskade_cluster::state::started::Run;
use caskade_cluster::topology::Agreement;

use crate::context::Context;
use crate::lifecycle::Lifecycle;

/// This node among the others: its requests to them, and its check of theirs.
pub struct Control {
    id: NodeId,
    cluster_id: ClusterId,
    host: Host,
    peers: Peers,
    topology: Arc<dyn Agreement>,
    lifecycle: Arc<Lifecycle>,
    /// Queue of the changes that this node commits as coordinator.
    batches: mpsc::Sender<Batch>,
    /// Lowest generation that the node follows while it has no committed state.
    generation_floor: u32,
    note_superseded: NoteSuperseded,
    run: Run,
    forks: Forks,
}

impl Control {
    /// Creates the part of a node. The receiver of `batches` belongs to [`Control::run_batches`].
    pub(crate) fn new(
        context: &Context,
        batches: mpsc::Sender<Batch>,
        generation_floor: u32,
        note_superseded: NoteSuperseded,
    ) -> Self {
        // Clocks instead of randomness, so that a simulation replays.
        let host = &context.host;
        let run = xxh3_64(&wire::encode(&(context.id, host.boot(), host.monotonic_ms(), host.wall_ms())));
        Self {
            run,
            forks: Forks::default(),
            id: context.id,
            cluster_id: context.cluster_id,
            host: context.host.clone(),
            peers: context.peers.clone(),
            topology: context.topology.clone(),
            lifecycle: context.lifecycle.clone(),
            batches,
            generation_floor,
            note_superseded,
        }
    }

    /// Returns the name of this process.
    pub(crate) fn run(&self) -> Run {
        self.run
    }

    /// Returns whether this node is the coordinator, as far as it knows.
    pub(crate) fn is_coordinator(&self) -> bool {
        self.topology.coordinator() == Some(self.id)
    }

    /// Sends a request to a peer on the control class; handles an answer that names a newer generation, or
    /// another branch.
    pub(crate) async fn ask(
        &self,
        node: NodeId,
        question: ControlRequest,
        timeout: Duration,
    ) -> Result<ControlAnswer, String> {
        let state = self.topology.state();
        let envelope = envelope(&state, self.generation_floor, question).descended(self.descent(&state));
        let answer = message::ask(&self.peers, node, &envelope, timeout).await;
        match answer.map_err(|reason| state.with_name_of(node, &reason))? {
            ControlAnswer::OtherGeneration { generation, reason } => {
                self.learn_generation(generation, node);
                Err(reason)
            }
            ControlAnswer::OtherBranch(theirs) => Err(self.learn_branch(node, &theirs)),
            answer => Ok(answer),
        }
    }
}
