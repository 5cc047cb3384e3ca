//! Control messages between nodes: bincode, on the control class.

use std::time::Duration;

use bytes::Bytes;
use caskade_api::SecretsMatch;
use caskade_base::id::{ClusterId, Epoch, NodeId};
use caskade_cluster::net::secret_pair::SecretPairProof;
use caskade_cluster::net::{Class, Peers, wire};
use caskade_cluster::state::lineage::Lineage;
use caskade_cluster::state::starts::Mark;
use caskade_cluster::state::takeover::Generation;
use caskade_cluster::state::time::TimeReport;
use caskade_cluster::state::{Announcement, Change, ClusterState, Verdict};
use serde::{Deserialize, Serialize};

/// Largest control message that a node accepts, in bytes; a snapshot of the topology fits.
pub(crate) const CONTROL_BYTES_MAX: usize = 64 << 20;

/// A request of a node to another one, with the sender's cluster and generation.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Envelope {
    /// Cluster of the sender; `None` while it holds no committed state.
    pub(crate) cluster: Option<ClusterId>,
    /// Generation that the sender follows; `None` while it holds no committed state and has given up none.
    pub(crate) generation: Option<Generation>,
    /// The request.
    pub(crate) question: ControlRequest,
}

impl Envelope {
    /// Creates the envelope of a node that holds no committed state.
    pub(crate) fn without_state(question: ControlRequest) -> Self {
        Self { cluster: None, generation: None, question }
    }

    /// Returns the envelope whose request names the sender's descent, if it has one.
    pub(crate) fn descended(self, descent: Option<Descent>) -> Self {
        let Some(descent) = descent else { return self };
        let question = ControlRequest::Descended { descent, question: wire::encode(&self.question).into() };
        Self { question, ..self }
    }

    /// Decodes an envelope; returns the descent that its request names apart from the request.
    pub(crate) fn decode(body: &[u8]) -> Option<(Self, Option<Descent>)> {
        let envelope = wire::decode::<Self, CONTROL_BYTES_MAX>(body).ok()?;
        let ControlRequest::Descended { descent, question } = envelope.question else {
            return Some((envelope, None));
        };
        let question = wire::decode::<ControlRequest, CONTROL_BYTES_MAX>(&question).ok()?;
        Some((Self { question, ..envelope }, Some(descent)))
    }
}

/// The branch of the topology log that a node follows.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Descent {
    /// Lineage of the node's state.
    pub(crate) lineage: Lineage,
    /// Number of members that are up in that state, if the node has a lease; else 0.
    pub(crate) serving: u32,
}

/// Request of a node to another one.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum ControlRequest {
    /// Asks for the id, coordinator and members of the cluster.
    Hello,
    /// A message of the topology log.
    Raft(Bytes),
    /// Requests a lease from the coordinator, which first registers a node with an unknown incarnation. The
    /// report is about the requesting node's clocks.
    Lease(Announcement, TimeReport),
    /// Requests the coordinator to commit changes.
    Propose(Vec<Change>),
    /// The coordinator is about to stop: the receiver should stand for election.
    Stand,
    /// Asks for the topology log that the node follows.
    Compare,
    /// A new coordinator asks a voter, once that can no longer confirm a term older than this one: how long
    /// ago did it last confirm a coordinator?
    LastConfirmed { term: u64 },
    /// A new coordinator that does not remember cluster time asks a member for its clocks.
    ReadClocks,
    /// Version 2: another request, encoded, with its sender's descent.
    Descended { descent: Descent, question: Bytes },
    /// Version 2: a starting member asks for the last mark that it reported.
    LastMark,
    /// Version 5: a member at a new address asks under a temporary key whether its directory is a copy.
    Moved(Moved),
    /// Version 5: the coordinator is about to retire the receiver.
    EndClients,
    /// Version 6: a member with a second cluster secret asks whether the receiver has the same two.
    CompareSecrets(SecretPairProof),
    /// Version 7: the receiver answers once the state of this epoch is in effect there.
    Apply { epoch: Epoch },
    /// Any answer shows that the receiver runs release 0.6.0 or a later one.
    Upgraded,
    /// A new node that chooses its ports asks for the addresses at which the members serve clients.
    ClientAddresses,
}

/// A start of a member at another address than the registered one.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Moved {
    pub(crate) node: NodeId,
    /// Its new address for peers.
    pub(crate) addr: String,
    /// Its incarnation and the mark of its directory, if its bootstrap list names only other nodes than the
    /// cluster's.
    pub(crate) apart: Option<Mark>,
}

impl ControlRequest {
    /// Returns whether a node without a committed state may send the request: it leads to such a state.
    pub(crate) fn leads_to_state(&self) -> bool {
        matches!(
            self,
            Self::Hello
                | Self::Compare
                | Self::Upgraded
                | Self::ClientAddresses
                | Self::Lease(..)
                | Self::Moved(_)
        )
    }
}

/// Answer to a [`ControlRequest`] request.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum ControlAnswer {
    /// To `Hello`; the id is `None` while the node does not belong to a cluster.
    Hello { cluster_id: Option<ClusterId>, coordinator: Option<NodeId>, members: Vec<(NodeId, Vec<String>)> },
    /// To `Raft`.
    Raft(Bytes),
    /// To `Lease`.
    Granted {
        /// Length of the lease, in milliseconds from its request.
        length_ms: u64,
        /// Cluster time when the lease was granted, in microseconds.
        time_us: u64,
    },
    /// To `Lease`: not yet, for this reason; retry.
    NotYet(String),
    /// To `Lease`: this incarnation was declared down; only a newer one is registered.
    DeclaredDown,
    /// To `Propose`.
    Proposed(Vec<Verdict>),
    /// This node is not the coordinator; the named node may be.
    NotCoordinator(Option<NodeId>),
    /// The request cannot be performed now, for this reason.
    Failed(String),
    /// To `Lease`: this node can never get a lease in its present condition, for this reason; it should stop.
    Refused(String),
    /// To `Lease`: like `Refused`, because the node was removed.
    Removed(String),
    /// To `Stand`: the election has begun.
    Standing,
    /// To any request: the node is of this generation, the sender of another one.
    OtherGeneration { generation: Generation, reason: String },
    /// To `Compare`.
    Compared(GenerationReport),
    /// To `LastConfirmed`: milliseconds from the confirmation to this answer.
    LastConfirmed { age_ms: u64 },
    /// To `ReadClocks`.
    Clocks(TimeReport),
    /// To `Descended`: the node is of this branch of the log, the sender of another one.
    OtherBranch(Descent),
    /// To `LastMark`.
    LastMark(Option<Mark>),
    /// To `EndClients`.
    ClientsEnded,
    /// To `CompareSecrets`.
    Secrets(SecretsMatch),
    /// To `Lease`, from version 7 on: `Granted` with the epoch of the newest change of the shared state.
    GrantedAfter { length_ms: u64, time_us: u64, shared: Epoch },
    /// To `Apply`, with the epoch of the newest change of the shared state if the node is current.
    Applied { current: Option<Epoch> },
    /// To `ClientAddresses`, also those of the members that are down.
    ClientAddresses(Vec<String>),
}

/// A node's report about the topology log that it follows.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct GenerationReport {
    /// Generation of the node's state.
    pub(crate) generation: Generation,
    /// Epoch of that state; 0 if the node has no state.
    pub(crate) epoch: Epoch,
    /// Whether the node has a lease.
    pub(crate) serving: bool,
}

impl GenerationReport {
    pub(crate) fn of(state: &ClusterState, serving: bool) -> Self {
        Self { generation: state.generation(), epoch: state.epoch, serving }
    }
}

/// Sends a request to a peer, and waits at most `timeout` for its answer.
pub(crate) async fn ask(
    peers: &Peers,
    node: NodeId,
    envelope: &Envelope,
    timeout: Duration,
) -> Result<ControlAnswer, String> {
    let call = peers.call(node, Class::Control, wire::encode(envelope).into());
    let answer = tokio::time::timeout(timeout, call).await;
    let body = answer
        .map_err(|_| format!("node {} did not answer within {} ms", node.short(), timeout.as_millis()))?
        .map_err(|error| error.to_string())?;
    wire::decode::<ControlAnswer, CONTROL_BYTES_MAX>(&body)
        .map_err(|error| format!("cannot decode the answer of node {}: {error}", node.short()))
}
