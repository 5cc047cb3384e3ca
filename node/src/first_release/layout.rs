//! The committed state and its changes as release 13ac6ed encodes them, and their present forms.
//!
//! The encoding is bincode, which has no names: only the order of fields and variants counts. Where a type of
//! release 8164da6 has the same fields in the same order, this module uses that type. Decoding is bounded,
//! and rejects trailing bytes.

use std::collections::{BTreeMap, BTreeSet};

use caskade_base::documents::Documents;
use caskade_base::id::{ClusterId, Epoch, Incarnation, NodeId, Partition, Term};
use caskade_cluster::state as present;
use caskade_cluster::state::operations::{Basis, Placement, Promotion, Removed};
use caskade_cluster::state::ring::Ring;
use caskade_cluster::state::{
    ClusterState, MemberStatus, Plan, PrimaryRef, ProtocolVersion, Replica, ReplicaRef, StoreCondition,
    TakenOver,
};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

/// Bytes that one decoded value may take, as in that release.
const DECODED_BYTES: usize = 64 << 20;
/// Version of the peer protocol after the migration. The numbers of that release name other messages. The
/// coordinator raises it when all members have announced their present range.
const PROTOCOL: ProtocolVersion = 1;

pub(super) fn encode(value: &impl Serialize) -> Result<Vec<u8>, String> {
    bincode::serde::encode_to_vec(value, bincode::config::standard()).map_err(|error| error.to_string())
}

pub(super) fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, String> {
    let config = bincode::config::standard().with_limit::<DECODED_BYTES>();
    match bincode::serde::decode_from_slice(bytes, config) {
        Ok((value, used)) if used == bytes.len() => Ok(value),
        Ok((_, used)) => Err(format!("{} bytes are left after a value", bytes.len() - used)),
        Err(error) => Err(error.to_string()),
    }
}

/// The changes of one entry.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Proposal<C> {
    pub(super) changes: Vec<C>,
    /// The only term of the log in which the entry is not void.
    pub(super) elected: Option<u64>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct Announcement {
    pub(super) node: NodeId,
    pub(super) incarnation: Incarnation,
    pub(super) peer_addrs: Vec<String>,
    pub(super) client_addr: String,
    pub(super) zone: String,
    pub(super) weight: u32,
    pub(super) build: String,
    pub(super) protocol: u16,
    pub(super) protocol_min: u16,
    pub(super) features: u64,
    pub(super) store: StoreCondition,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct Member {
    pub(super) announcement: Announcement,
    pub(super) status: MemberStatus,
    pub(super) draining: bool,
    pub(super) since: Epoch,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct PartitionState {
    pub(super) term: Term,
    pub(super) settled: bool,
    pub(super) replicas: Vec<Replica>,
}

/// The version of the peer protocol in use, and its feature bits.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct Speech {
    pub(super) protocol: u16,
    pub(super) features: u64,
}

/// The ring and its inputs before the running plan.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct Before {
    pub(super) ring: Ring,
    pub(super) replication_factor: u8,
    pub(super) placement: Placement,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct State {
    pub(super) cluster_id: ClusterId,
    pub(super) generation: u32,
    pub(super) taken_over: Option<TakenOver>,
    pub(super) epoch: Epoch,
    pub(super) replication_factor: u8,
    pub(super) lease_ms: u32,
    pub(super) rebuild_delay_ms: u32,
    pub(super) members: BTreeMap<NodeId, Member>,
    pub(super) ring: Ring,
    pub(super) partitions: Vec<PartitionState>,
    pub(super) plan: Option<Plan>,
    pub(super) plans_total: u64,
    pub(super) placement: Placement,
    pub(super) removed: Vec<Removed>,
    pub(super) manual_rebalance: bool,
    pub(super) paused: bool,
    pub(super) throttle_bytes_per_s: Option<u64>,
    pub(super) before: Option<Before>,
    pub(super) last_plan: Option<Plan>,
    pub(super) speech: Speech,
    pub(super) promotions: BTreeMap<Partition, Promotion>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) enum Operation {
    Leave { node: NodeId },
    Remove { node: NodeId, incarnation: Incarnation, accept_loss: bool },
    Replace { old: NodeId, new: NodeId, accept_loss: bool },
    SetWeight { node: NodeId, weight: u32 },
    SetZone { node: NodeId, zone: String },
    SetReplicas { copies: u8 },
    Rebalance,
}

/// The result of the comparison of a copy with its primary's.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub(super) struct Compared {
    pub(super) source_digest: u64,
    pub(super) target_digest: u64,
    pub(super) sent_keys: u64,
    pub(super) sent_bytes: u64,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Takeover {
    pub(super) by: NodeId,
    pub(super) from: Box<State>,
    pub(super) reachable: BTreeSet<NodeId>,
    pub(super) seen: Vec<u64>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) enum Change {
    Found { cluster_id: ClusterId, copies: u8, lease_ms: u32, rebuild_delay_ms: u32, founder: Announcement },
    Register(Announcement),
    DeclareDown { node: NodeId, incarnation: Incarnation },
    CaughtUp(PrimaryRef, ReplicaRef),
    HandOver(PrimaryRef),
    SuspendReplica(PrimaryRef, ReplicaRef),
    ResumeReplica(Partition, ReplicaRef),
    Rebuild { node: NodeId, incarnation: Incarnation },
    Drain { node: NodeId, incarnation: Incarnation },
    Undrain { node: NodeId, incarnation: Incarnation },
    Operate(Operation, Option<Basis>),
    Retire { node: NodeId },
    PausePlan { plan: u64 },
    ResumePlan { plan: u64 },
    AbortPlan { plan: u64 },
    SetThrottle { bytes_per_s: Option<u64> },
    SetAutoRebalance { enabled: bool },
    RaiseSpeech(Speech),
    CaughtUpEqual(PrimaryRef, ReplicaRef, Compared),
    TakeOver(Takeover),
}

impl Announcement {
    fn to_present(&self) -> present::Announcement {
        let Self { node, incarnation, peer_addrs, client_addr, zone, weight, build, store, .. } =
            self.clone();
        present::Announcement {
            node,
            incarnation,
            peer_addrs,
            client_addr,
            zone,
            weight,
            // So a restart with the same settings keeps the weight that an operator has set.
            weight_given: true,
            build,
            protocol: PROTOCOL,
            protocol_min: PROTOCOL,
            store,
        }
    }
}

impl State {
    /// Returns the state in the layout of release 8164da6. Tuples add no bytes: they only group the fields.
    pub(super) fn encode_as_second_release(&self) -> Result<Vec<u8>, String> {
        let member = |member: &Member| {
            (member.announcement.to_present(), member.status, member.draining, member.since)
        };
        let members: BTreeMap<_, _> = self.members.iter().map(|(node, old)| (node, member(old))).collect();
        // Both concern readers of the feed of changes, and none has read before the migration.
        let (collected, lossy_term): (u64, Term) = (0, 0);
        let partitions: Vec<_> = self.partitions.iter().map(|old| (old, collected, lossy_term)).collect();
        let plans = (&self.plan, self.paused, &self.before, &self.last_plan, self.plans_total);
        encode(&(
            (self.cluster_id, self.generation, self.taken_over, self.epoch),
            (self.replication_factor, self.lease_ms, self.rebuild_delay_ms),
            (members, &self.ring, partitions),
            (&self.placement, self.manual_rebalance, plans, self.throttle_bytes_per_s, &self.removed),
            (&self.promotions, if self.members.is_empty() { 0 } else { PROTOCOL }, Documents::new()),
        ))
    }

    pub(super) fn to_present(&self) -> Result<ClusterState, String> {
        decode(&self.encode_as_second_release()?)
    }
}

impl Change {
    /// Returns the present form of a change that was applied. `after` is the state after its entry.
    pub(super) fn to_present(&self, after: &State) -> Result<present::Change, String> {
        use present::Change as Now;
        let caught_up = |primary, replica, compared| {
            let Compared { source_digest, target_digest, sent_keys, sent_bytes } = compared;
            Now::CaughtUp {
                primary,
                replica,
                source_digest,
                target_digest,
                sent_keys,
                sent_bytes,
                collected: 0,
            }
        };
        Ok(match self.clone() {
            Self::Found { cluster_id, copies: replication_factor, lease_ms, rebuild_delay_ms, founder } => {
                let founder = founder.to_present();
                Now::Found { cluster_id, replication_factor, lease_ms, rebuild_delay_ms, founder }
            }
            Self::Register(announcement) => Now::Register(announcement.to_present()),
            Self::DeclareDown { node, incarnation } => Now::DeclareDown { node, incarnation },
            Self::CaughtUp(primary, replica) => caught_up(primary, replica, Compared::default()),
            Self::CaughtUpEqual(primary, replica, compared) => caught_up(primary, replica, compared),
            Self::HandOver(primary) => Now::HandOver(primary),
            Self::SuspendReplica(primary, replica) => Now::SuspendReplica { primary, replica },
            Self::ResumeReplica(partition, replica) => Now::ResumeReplica { partition, replica },
            Self::Rebuild { node, incarnation } => Now::Rebuild { node, incarnation },
            Self::Drain { node, incarnation } => Now::Drain { node, incarnation },
            Self::Undrain { node, incarnation } => Now::Undrain { node, incarnation },
            Self::Operate(operation, basis) => {
                Now::Operate { operations: vec![decode(&encode(&operation)?)?], basis }
            }
            Self::Retire { node } => Now::Retire { node },
            Self::PausePlan { plan } => Now::PausePlan { plan },
            Self::ResumePlan { plan } => Now::ResumePlan { plan },
            Self::AbortPlan { plan } => Now::AbortPlan { plan },
            Self::SetThrottle { bytes_per_s } => Now::SetThrottle { bytes_per_s },
            Self::SetAutoRebalance { enabled } => Now::SetAutoRebalance { enabled },
            // Only the epoch of this change remains: a change without an effect raises it too.
            Self::RaiseSpeech(_) => Now::SetAutoRebalance { enabled: !after.manual_rebalance },
            Self::TakeOver(Takeover { by, from, reachable, seen }) => {
                Now::TakeOver(present::Takeover { by, from: Box::new(from.to_present()?), reachable, seen })
            }
        })
    }
}
