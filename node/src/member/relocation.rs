//! Lets the coordinator judge a member that starts at another address, before that start is registered.
//!
//! A directory at another address may be a copy, which no mark reveals if its original has not run since. So
//! it joins only if its bootstrap list names a running member, which shows the operator's intent. The
//! search for the [original](super::original) asks the same, but reaches nobody while the cluster is down.

use std::sync::atomic::Ordering;
use std::time::Duration;

use caskade_api::Event;
use caskade_base::id::NodeId;
use caskade_cluster::state::starts::Mark;
use futures::future::join_all;

use super::Member;
use super::bugs::MemberBug;
use super::original::{Relocation, has_moved, presented_mark, unproven_move};
use crate::control::{ControlAnswer, ControlRequest, Moved};

/// Time in which a bootstrap peer may answer, before the list counts as naming no member; in milliseconds.
const LISTED_WAIT_MS: u64 = 2_000;
/// Time limit for the coordinator's verdict.
const VERDICT_TIMEOUT: Duration = Duration::from_secs(1);
/// Maximum of the characters of a peer's address in an event.
const ADDR_CHARS_MAX: usize = 256;

impl Member {
    /// Checks that this process may ask the coordinator for its registration, and ends it if it is a copy.
    ///
    /// # Errors
    /// The reason why it must not ask now.
    pub(super) async fn check_relocation(&self, coordinator: NodeId) -> Result<(), String> {
        let Relocation { is_admitted, began_ms, .. } = &self.relocation;
        if !self.relocation.is_open() || MemberBug::CopyTakesPlace.is_planted() {
            return Ok(());
        }
        let judges = self.judges(coordinator);
        if !judges.is_empty() {
            let now_ms = self.host.monotonic_ms();
            if !self.settings.bootstrap.is_empty()
                && now_ms < *began_ms.get_or_init(|| now_ms) + LISTED_WAIT_MS
            {
                return Err("it has a new address, and no bootstrap peer has answered yet".to_owned());
            }
            let own = (self.id, self.incarnation());
            let mark = presented_mark(&self.topology.state(), own, self.addresses.own(), &self.marks);
            let addr = self.addresses.own().first().cloned().unwrap_or_default();
            let question = ControlRequest::Moved(Moved { node: self.id, addr, apart: Some(mark) });
            let asking =
                judges.iter().map(|judge| self.control.ask(*judge, question.clone(), VERDICT_TIMEOUT));
            let answers = join_all(asking).await;
            for (judge, answer) in judges.iter().zip(&answers) {
                // Release 0.4.0 registers a node from its reports, and then compares it with its own start.
                if let Ok(ControlAnswer::Refused(reason)) = answer
                    && !self.is_registered_here()
                {
                    let judge = format!("node {}", self.name_of(*judge));
                    self.lifecycle.refuse(unproven_move(&judge, &self.name_of(self.id)));
                    return Err(reason.clone());
                }
            }
            if !answers
                .iter()
                .any(|it| matches!(it, Ok(ControlAnswer::LastMark(_) | ControlAnswer::Refused(_))))
            {
                return Err(format!("no member has judged its new address: {answers:?}"));
            }
        }
        is_admitted.store(true, Ordering::Release);
        Ok(())
    }

    /// Returns the coordinator, or the other voters if they have elected this node. Some of them then run.
    fn judges(&self, coordinator: NodeId) -> Vec<NodeId> {
        let mut judges = vec![coordinator];
        if coordinator == self.id && !MemberBug::CopyJudgesItself.is_planted() {
            judges.extend(self.topology.voters());
        }
        judges.retain(|judge| *judge != self.id);
        judges
    }

    /// Returns whether the cluster has registered this process with its present addresses.
    fn is_registered_here(&self) -> bool {
        let state = self.topology.state();
        self.is_registered(&state, self.incarnation()) && !has_moved(&state, self.id, self.addresses.own())
    }

    /// Answers [`ControlRequest::Moved`], and reports a copy as an event.
    pub(crate) fn answer_moved(&self, Moved { node, addr, apart }: &Moved) -> ControlAnswer {
        let state = self.topology.state();
        let reported = self.marks.reported(*node);
        let is_older = |mark: Mark| {
            reported.is_some_and(|it| it.count > mark.count || it.incarnation >= mark.incarnation)
                || state.starts(*node).last().is_some_and(|start| start.saved > mark.count)
        };
        // The snapshots from which a whole cluster starts elsewhere are of different moments.
        let moves_along = self.relocation.has_moved && !self.marks.has_heard(*node);
        if *node != self.id && (moves_along || !apart.is_some_and(is_older)) {
            return ControlAnswer::LastMark(reported);
        }
        let message = format!(
            "a copy of the data directory of node {} was started at {addr:.ADDR_CHARS_MAX$}, and has stopped \
             without any effect; give copies their own cluster secret, and give a node that moves a running \
             member as --bootstrap",
            state.name_of(*node)
        );
        self.events.add(Event {
            time_ms: self.host.wall_ms(),
            epoch: state.epoch,
            severity: "warning".to_owned(),
            kind: "member".to_owned(),
            node: node.to_string(),
            message: message.clone(),
        });
        ControlAnswer::Refused(message)
    }
}
