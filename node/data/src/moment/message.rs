//! The messages about a moment between its entry node and the primaries, and its results. Protocol 2.

use caskade_base::id::Partition;
use caskade_engine::{Record, Version};
use caskade_kv::TransactionId;
use serde::{Deserialize, Serialize};

use crate::message::record_bytes;

/// A request of the entry node about the moment with this id.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct MomentRequest {
    pub(super) id: u64,
    pub(super) step: Step,
}

/// The steps of a moment, in their order.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) enum Step {
    /// Asks whether the receiver could cut these partitions, so that no node pauses in vain.
    Check(Vec<Partition>),
    /// Pauses all writes of the receiver, and cuts these partitions.
    Cut(Vec<Partition>),
    /// Ends the pause. The prepared shares of these transactions belong to the moment.
    Resume { committed: Vec<TransactionId> },
    /// Returns records of a partition at the moment that are newer than a version.
    Read { partition: Partition, after: Version },
    /// Frees all that the moment holds, its pause included.
    End,
}

/// Answer to a [`MomentRequest`].
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum MomentAnswer {
    /// To `Check` and `End`.
    Done,
    /// To `Cut`: the unfinished transactions in the cuts.
    Cut { prepared: Vec<TransactionId>, committed: Vec<TransactionId> },
    /// To `Resume`: the cuts are published.
    Resumed {
        digests: Vec<(Partition, u64)>,
        #[serde(with = "record_bytes")]
        completions: Vec<Record>,
    },
    /// To `Read`.
    Page(MomentPage),
    /// The moment cannot be taken or read here, for this reason; another one may.
    Lost(String),
}

/// A moment of the cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Moment {
    /// Its number on the node that took it.
    pub id: u64,
    /// Its cluster time, in milliseconds since 1970.
    pub time_ms: u64,
    /// The digest of each partition, without the completions.
    pub digests: Vec<u64>,
    /// The writes of committed transactions that their partitions had not applied yet. Each has the newest
    /// version of its partition, and replaces the record of its key.
    pub completions: Vec<Record>,
}

/// Records of a partition at a moment in the order of their versions, tombstones included.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MomentPage {
    /// The records.
    #[serde(with = "record_bytes")]
    pub records: Vec<Record>,
    /// Version after which the next page begins; `None`: this is the last one.
    pub next: Option<Version>,
}
