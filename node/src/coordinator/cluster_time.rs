//! Cluster time as the coordinator grants it with the leases. The rule is in `docs/protocol.md#cluster-time`,
//! the decisions are in [`caskade_cluster::state::time`].

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use caskade_base::id::NodeId;
use caskade_cluster::state::time::{TimeKeeper, TimeReport};

use super::Coordinator;
use super::duties::ROUND;
use crate::control::{ControlAnswer, ControlRequest};

impl Coordinator {
    /// Records a node's report about its clocks.
    pub(super) fn note_time(self: &Arc<Self>, node: NodeId, report: TimeReport) {
        let state = self.topology.state();
        if state.member(node).is_none() {
            return;
        }
        let now_ms = self.host.monotonic_ms();
        self.with_time_keeper(|keeper| {
            keeper.retain(|node| state.members.contains_key(node));
            keeper.note(node, report, now_ms);
        });
    }

    /// Returns cluster time for a lease that is granted now, in microseconds; `None` while it
    /// is undecided.
    pub(super) fn time_to_grant(self: &Arc<Self>) -> Option<u64> {
        let voters = self.topology.voters();
        let state = self.topology.state();
        let patience_ms = state.lease_length_ms()?;
        let correction_ms = state.correction_ms();
        let granted = self.with_time_keeper(|keeper| {
            self.plane
                .time()
                .with_clock(|clock, now_ms| keeper.grant(clock, &voters, patience_ms, correction_ms, now_ms))
        });
        granted.flatten()
    }

    /// Proposes that absolute times follow the wall clocks, if most of these agree on another time.
    pub(super) async fn follow_wall_clocks(&self) {
        let state = self.topology.state();
        let now_ms = self.host.monotonic_ms();
        // A term gets its keeper from the first request for a lease.
        let due_ms = self.time_keeper.lock().as_mut().and_then(|(_, keeper)| {
            keeper.held_correction_ms(state.correction_due_ms(keeper.offsets(now_ms)), now_ms)
        });
        if let Some(correction_ms) = due_ms
            && let Err(error) = self.control.propose_here(vec![state.correction_to(correction_ms)]).await
        {
            tracing::debug!(%error, "could not correct the cluster's time; this node retries");
        }
    }

    /// Returns whether cluster time survives if these nodes become the only voters. A node that has just
    /// joined has only its wall clock, and the former voters may leave before it asks them.
    pub(super) fn time_survives_with(&self, voters: &BTreeSet<NodeId>) -> bool {
        let keeper = self.time_keeper.lock();
        let has_floor = |node| keeper.as_ref().is_some_and(|(_, keeper)| keeper.has_reported_floor(node));
        !voters.is_disjoint(&self.topology.voters()) || voters.iter().any(has_floor)
    }

    /// As the coordinator of this term, reads a member's clocks until cluster time is decided, for at most
    /// `patience_ms`. The first answer may be too slow to count.
    async fn read_clocks(self: Arc<Self>, member: NodeId, elected: u64, patience_ms: u64) {
        let end_ms = self.host.monotonic_ms() + patience_ms;
        let needed = |keeper: &mut TimeKeeper| {
            self.plane.time().with_clock(|clock, now_ms| keeper.needs_readings(clock, now_ms))
        };
        while self.topology.leading() == Some(elected) && self.with_time_keeper(needed) == Some(true) {
            let asked_ms = self.host.monotonic_ms();
            if asked_ms >= end_ms {
                return;
            }
            let read = if member == self.id {
                Ok(ControlAnswer::Clocks(self.plane.time_report()))
            } else {
                let left = Duration::from_millis(end_ms - asked_ms);
                self.control.ask(member, ControlRequest::ReadClocks, left).await
            };
            if let Ok(ControlAnswer::Clocks(read)) = read {
                let answered_ms = self.host.monotonic_ms();
                self.with_time_keeper(|keeper| keeper.note_read(member, read, asked_ms, answered_ms));
            }
            tokio::time::sleep(ROUND).await;
        }
    }

    /// Calls `f` with this coordinator's keeper, which is a new one for each term of its election.
    fn with_time_keeper<T>(self: &Arc<Self>, f: impl FnOnce(&mut TimeKeeper) -> T) -> Option<T> {
        let mut keepers = self.time_keeper.lock();
        let (term, now_ms) = (self.topology.leading()?, self.host.monotonic_ms());
        let keeper = match keepers.take() {
            Some((elected, keeper)) if elected == term => keeper,
            _ => {
                let (state, mut keeper) = (self.topology.state(), TimeKeeper::new(now_ms));
                for member in state.members.keys() {
                    let patience_ms = state.lease_length_ms()?;
                    self.host.spawn(Arc::clone(self).read_clocks(*member, term, patience_ms));
                    if state.is_up(*member) {
                        keeper.await_reading(*member);
                    }
                }
                keeper
            }
        };
        let (_, keeper) = keepers.insert((term, keeper));
        Some(f(keeper))
    }
}
