//! Cluster time as a member receives it with its lease, and wall clocks that differ from it. The rule is in
//! `docs/protocol.md#cluster-time`, the decisions are in [`caskade_cluster::state::time`].

use caskade_api::Event;
use caskade_base::id::NodeId;
use caskade_cluster::state::time::is_wrong;

use super::Member;

/// Duration of an answer, in milliseconds, above which it is no good first sample of cluster time.
const SLOW_MS: u64 = 250;
/// Time after its start for which a node asks for a better sample, in milliseconds.
const PATIENCE_MS: u64 = 5_000;

impl Member {
    /// Adopts cluster time from the coordinator, which read it at some moment since `asked_ms`.
    ///
    /// # Errors
    /// The answer took so long that its error is large, the node has no better estimate, and it has not asked
    /// for long. The caller must ask again, and serve nothing before. The estimate is unchanged.
    pub(super) fn take_cluster_time(
        &self,
        coordinator: NodeId,
        asked_ms: u64,
        time_us: u64,
    ) -> Result<(), String> {
        // The coordinator granted its own estimate.
        if coordinator == self.id {
            return Ok(());
        }
        self.plane.time().with_clock(|clock, now_ms| {
            let took_ms = now_ms.saturating_sub(asked_ms);
            if clock.is_guess() && took_ms > SLOW_MS && now_ms < self.started_ms + PATIENCE_MS {
                return Err(format!(
                    "the answer with cluster time took {took_ms} ms; this node asks for a better one"
                ));
            }
            clock.sample(asked_ms, now_ms, time_us);
            Ok(())
        })
    }

    /// Reports once that a node's wall clock differs from cluster time by more than half a second, or no
    /// longer does.
    pub(super) fn note_clock(&self, node: NodeId, offset_ms: Option<i64>) {
        let Some(offset_ms) = offset_ms else { return };
        let mut wrong = self.wrong_clocks.lock();
        let before = wrong.contains(&node);
        let now = is_wrong(offset_ms, before);
        let (severity, message) = match (before, now) {
            (false, true) if self.topology.state().member(node).is_some() => {
                wrong.insert(node);
                ("warning", format!("{}; correct it (NTP)", clock_text(&self.name_of(node), offset_ms)))
            }
            (true, false) => {
                wrong.remove(&node);
                (
                    "info",
                    format!("the wall clock of node {} agrees with cluster time again", self.name_of(node)),
                )
            }
            _ => return,
        };
        drop(wrong);
        self.events.add(Event {
            time_ms: self.host.wall_ms(),
            epoch: self.plane.state().epoch,
            severity: severity.to_owned(),
            kind: "clock".to_owned(),
            node: node.to_string(),
            message,
        });
    }
}

/// Returns a text with the difference between a node's wall clock and cluster time.
pub(crate) fn clock_text(node: &str, offset_ms: i64) -> String {
    let (seconds, way) =
        (offset_ms.unsigned_abs() as f64 / 1000.0, if offset_ms < 0 { "behind" } else { "ahead of" });
    format!(
        "the wall clock of node {node} is {seconds:.1} s {way} cluster time, which decides when keys expire"
    )
}
