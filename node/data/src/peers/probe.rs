//! Probes: a proof that another node, with its network and its disk, is quick enough to acknowledge writes.
//!
//! The asked node appends a group without records. That takes the way of every write through its log,
//! the sync included, and changes no key.

use std::time::Duration;

use caskade_base::id::NodeId;
use caskade_cluster::net::{Responder, wire};

use crate::message::{Answer, Request};
use crate::shared::Shared;

impl Shared {
    /// Returns whether a node answers a probe within half of the replica time-out plus `allowance_ms`. Needs
    /// version 2 of the peer protocol.
    pub(crate) async fn probe(&self, node: NodeId, allowance_ms: u64) -> bool {
        let limit = Duration::from_millis(self.limits.replica_timeout_ms / 2 + allowance_ms);
        matches!(tokio::time::timeout(limit, self.ask(node, &Request::Probe)).await, Ok(Answer::Count(1)))
    }

    /// Answers a probe. A node that waits for its disk already fails it at once, so that no probes pile up.
    pub(crate) fn answer_probe(&self, reply: Responder) {
        let answer = |passed: bool| reply.send(wire::encode(&Answer::Count(passed.into())).into());
        let waited = self.disk_waits.waited();
        if waited.overdue_since_ms.is_some() || waited.now_ms >= self.limits.replica_timeout_ms / 2 {
            return answer(false);
        }
        self.engine.append(Vec::new(), move |result| answer(result.is_ok()));
    }
}
