//! The messages about a census between its entry node and the primaries. Protocol 7.

use bytes::Bytes;
use caskade_base::id::Partition;
use caskade_engine::spaces::Database;
use serde::{Deserialize, Serialize};

use crate::shared::{Tally, Written};

/// A request of the entry node about one of its censuses.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct CensusRequest {
    pub(crate) id: (u64, u64),
    pub(crate) step: Step,
}

/// The steps of a census, in their order.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum Step {
    /// Counts the keys of these partitions, and records their changes from now on. Lists the changed keys
    /// that match one of the globs.
    Begin { partitions: Vec<Partition>, stored: Database, patterns: Vec<Bytes> },
    /// Waits for the open shares. So a transaction that another primary has applied unrecorded is whole.
    Settle,
    /// Sets the mark. It waits for nothing, so that the marks of all primaries are close in time.
    Mark,
    /// Waits for the open shares, returns the records, and ends the census.
    Collect,
    /// Ends the census after a failure.
    End,
}

/// Answer to a [`CensusRequest`].
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum CensusAnswer {
    /// To `Begin`: the partitions that have keys, or may have lost some.
    Begun(Vec<Partition>),
    /// To `Settle`, `Mark` and `End`.
    Done,
    /// To `Collect`: the sum up to the mark, and the writes after it.
    Collected(Tally, Vec<Written>),
}
