//! Requests of this node to the primaries of other partitions, and what it answers where it is none.

use std::time::Duration;

use caskade_base::id::{NodeId, Partition};
use caskade_cluster::net::{Class, wire};
use caskade_engine::slots::partition_of;
use caskade_engine::{ReadError, Record};
use caskade_kv::Failure;

use crate::message::{Answer, MESSAGE_BYTES_MAX, Request};
use crate::shared::Shared;

impl Shared {
    /// Sends a request and returns the answer. A node that does not answer within the request time-out counts
    /// as not the primary.
    pub(crate) async fn ask(&self, node: NodeId, request: &Request) -> Answer {
        let call = self.peers.call(node, Class::Requests, wire::encode(request).into());
        let timeout = Duration::from_millis(self.live.request_timeout_ms());
        match tokio::time::timeout(timeout, call).await {
            Ok(Ok(body)) => {
                wire::decode::<Answer, MESSAGE_BYTES_MAX>(&body).unwrap_or_else(|_| self.not_primary())
            }
            _ => self.not_primary(),
        }
    }

    /// Fetches the record of this position and version from a node. Returns `None` if the node has none or
    /// returns another one, and an error if it cannot read it at present.
    pub(crate) async fn fetch_from(
        &self,
        node: NodeId,
        partition: Partition,
        position: u64,
        version: u64,
    ) -> Result<Option<Record>, Failure> {
        let request = Request::Fetch { partition, position, version };
        let is_wanted = |record: &Record| record.version == version && partition_of(&record.key) == partition;
        match self.ask(node, &request).await {
            Answer::Record(record) => Ok(record.filter(is_wanted)),
            Answer::Failed(failure) => Err(failure),
            _ => Ok(None),
        }
    }

    /// Returns the answer to a request for a partition that this node does not serve.
    pub(crate) fn not_primary(&self) -> Answer {
        Answer::NotPrimary { epoch: self.view.epoch() }
    }

    /// Returns the failure of a request that found no primary within `waited_ms`.
    pub(crate) fn no_primary(&self, partition: Partition, waited_ms: u64) -> Failure {
        Failure::Refused(format!(
            "no node serves partition {partition} at present (waited {waited_ms} ms); nothing was done; \
             retry; `caskctl status` shows which nodes are down{}",
            self.lease.missing_reason()
        ))
    }
}

/// Returns the failure for a key whose record cannot be read.
pub(crate) fn damaged(error: &ReadError) -> Failure {
    let text = format!("cannot read the record of this key: {error}");
    if error.is_no_descriptor() { Failure::Refused(text) } else { Failure::Damaged(text) }
}
