//! `CASK.TAKEOVER`: this node founds a new generation of the cluster from its committed state, because the
//! nodes that could elect a coordinator are lost for good (rule R10).
//!
//! It refuses while they may not be lost: while this node or a reachable one has a lease, while a majority of
//! the voters answers, and while a reachable node has a newer state. Without a confirmation it only previews
//! the takeover. At risk are writes that the lost nodes acknowledged and this node never received: they are
//! missing until such a node returns and its records are merged, and for good if it never does.
//!
//! With `pair_takeover = auto`, one of two nodes takes over without an operator.

mod compare;
pub(crate) mod superseded_log;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use caskade_engine::slots::all_partitions;
use parking_lot::Mutex;
use tokio::sync::oneshot;

pub use self::compare::{answer_early, compare};
use caskade_api::{TakeoverAnswer, seconds};
use caskade_base::host::Host;
use caskade_base::id::NodeId;
use caskade_cluster::state::takeover::Prospect;
use caskade_cluster::state::{Change, ClusterState, Takeover};
use caskade_cluster::topology::Agreement;
use caskade_config::PairTakeover;
use caskade_data::Plane;

use crate::context::Context;
use crate::control::{Control, ControlAnswer, ControlRequest, GenerationReport};
use crate::lifecycle::{Lifecycle, Refusal};

/// Time limit for the other nodes to report their generation.
const ASK_TIMEOUT: Duration = Duration::from_secs(1);
/// Time to send the answer to the command before this process closes its connections.
const ANSWER_PAUSE: Duration = Duration::from_millis(200);
/// With `pair_takeover = auto`: leases for which the other node must be silent before this one takes over.
const SILENT_LEASES: u64 = 5;
/// Lower bound of that time in milliseconds.
const SILENT_MS_MIN: u64 = 10_000;

/// The takeovers by this node, and its report to other nodes that may take over.
pub struct Takeovers {
    id: NodeId,
    host: Host,
    topology: Arc<dyn Agreement>,
    plane: Arc<Plane>,
    lifecycle: Arc<Lifecycle>,
    control: Arc<Control>,
    pair_takeover: PairTakeover,
    phase: Mutex<Phase>,
}

/// How far this process is with a takeover.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Phase {
    #[default]
    Idle,
    /// It looks whether a takeover is possible.
    Previewing,
    /// It founds a generation to which only its next process belongs.
    Founding,
    /// It has founded that generation, and only stops. No later request changes that.
    Founded,
}

impl Phase {
    /// Begins a takeover, or its preview.
    ///
    /// # Errors
    /// The reason why none can begin now. The phase is unchanged.
    fn begin(&mut self, confirmed: bool) -> Result<(), String> {
        *self = match self {
            Self::Idle if confirmed => Self::Founding,
            Self::Idle => Self::Previewing,
            Self::Previewing | Self::Founding => {
                return Err("a takeover is already running on this node".to_owned());
            }
            Self::Founded => {
                return Err("this node has taken over, and restarts now; nothing was changed".to_owned());
            }
        };
        Ok(())
    }

    /// Returns whether only the node's next process belongs to the newest generation, or soon may.
    fn may_have_founded(self) -> bool {
        matches!(self, Self::Founding | Self::Founded)
    }
}

impl Takeovers {
    pub(crate) fn new(context: &Context, control: Arc<Control>) -> Self {
        Self {
            id: context.id,
            host: context.host.clone(),
            topology: context.topology.clone(),
            plane: context.plane.clone(),
            lifecycle: context.lifecycle.clone(),
            control,
            pair_takeover: context.settings.pair_takeover,
            phase: Mutex::default(),
        }
    }

    /// Extends this node's lease, unless it takes over or looks whether it can: then it gives up the nodes
    /// that grant the lease. Returns whether the lease is extended.
    pub(crate) fn extend_lease(&self, until_ms: u64) -> bool {
        // Locked until the lease is extended: a takeover that begins afterwards sees the lease.
        let phase = self.phase.lock();
        *phase == Phase::Idle && self.lifecycle.extend_lease(until_ms)
    }

    /// `CASK.TAKEOVER`: returns the preview; with `confirmed`, takes over, and this process must be started
    /// again.
    ///
    /// # Errors
    /// The reason why no takeover is possible here, or not yet. Nothing was changed.
    pub async fn take_over(self: &Arc<Self>, confirmed: bool) -> Result<TakeoverAnswer, String> {
        let (sender, answer) = oneshot::channel();
        let takeovers = Arc::clone(self);
        // A task of its own: the client may disconnect, and a founded log must be used at once.
        self.host.spawn(async move { drop(sender.send(takeovers.take_over_once(confirmed).await)) });
        let ended = |_| {
            Err("this process ended before the takeover was complete: `caskctl status` shows whether it was \
                done"
                .to_owned())
        };
        answer.await.unwrap_or_else(ended)
    }

    async fn take_over_once(&self, confirmed: bool) -> Result<TakeoverAnswer, String> {
        // Before the others are asked: a voter that starts in the meantime has answered, or waits.
        self.phase.lock().begin(confirmed)?;
        let answer = self.take_over_if_possible(confirmed).await;
        let founded = answer.as_ref().is_ok_and(|answer| answer.done);
        *self.phase.lock() = if founded { Phase::Founded } else { Phase::Idle };
        answer
    }

    async fn take_over_if_possible(&self, confirmed: bool) -> Result<TakeoverAnswer, String> {
        let state = self.topology.state();
        self.check_no_coordinator()?;
        let answers = self.generation_reports(&state).await?;
        check_answers(&state, &self.topology.voters(), self.id, &answers)?;
        let reachable: BTreeSet<NodeId> = answers.keys().copied().collect();
        let prospect = state.prospect(self.id, &reachable)?;
        let mut answer = answer(&state, self.id, &reachable, prospect, &self.age_of_data());
        if !confirmed {
            return Ok(answer);
        }
        // A coordinator may have returned in the meantime.
        self.check_no_coordinator()?;
        self.plane.lease().end();
        let seen = all_partitions().map(|p| self.plane.engine().partition_stats(p).highest_version).collect();
        let takeover = Takeover { by: self.id, from: Box::new(state.as_ref().clone()), reachable, seen };
        self.topology.found_next(Change::TakeOver(takeover)).await?;
        tracing::warn!(generation = answer.generation, "this node takes over and restarts");
        let lifecycle = self.lifecycle.clone();
        self.host.spawn(async move {
            tokio::time::sleep(ANSWER_PAUSE).await;
            let reason = "this node took over: it restarts as the first node of a new generation";
            lifecycle.refuse(Refusal::Restart(reason.to_owned()));
        });
        answer.done = true;
        Ok(answer)
    }

    /// Returns a sentence on the time since this node last had a lease.
    fn age_of_data(&self) -> String {
        match self.plane.redundancy().progress().served_ms {
            0 => "The age of this node's data is not known".to_owned(),
            served_ms => {
                let age = seconds(self.host.wall_ms().saturating_sub(served_ms) / 1000);
                format!("This node's data are up to {age} old, and keys that were deleted since are back")
            }
        }
    }

    fn check_no_coordinator(&self) -> Result<(), String> {
        if self.lifecycle.is_refused() || self.lifecycle.is_stopping() {
            return Err("this node is stopping; nothing was changed".to_owned());
        }
        if self.plane.has_lease() {
            return Err(
                "a coordinator grants this node its lease: there is nothing to take over; nothing was \
                        changed. `caskctl status` shows the problem"
                    .to_owned(),
            );
        }
        Ok(())
    }

    /// Returns this node's report about its topology log. Fails during a takeover and afterwards: a starting
    /// voter of two would otherwise take the ending generation for the newest, and serve in it.
    pub(crate) fn generation_report(&self) -> ControlAnswer {
        if self.phase.lock().may_have_founded() {
            return ControlAnswer::Failed("a takeover is running on this node".to_owned());
        }
        ControlAnswer::Compared(GenerationReport::of(&self.topology.state(), self.plane.has_lease()))
    }

    /// Returns the reports of the other members that answer.
    async fn generation_reports(
        &self,
        state: &ClusterState,
    ) -> Result<BTreeMap<NodeId, GenerationReport>, String> {
        let forked = self.control.forked_nodes();
        let others = state.members.keys().copied().filter(|node| *node != self.id);
        let forked = &forked;
        let asked = others.map(|node| async move {
            match self.control.ask(node, ControlRequest::Compare, ASK_TIMEOUT).await {
                Ok(ControlAnswer::Compared(report)) if stands_apart(&report, forked.contains(&node)) => None,
                Ok(ControlAnswer::Compared(report)) => Some(Ok((node, report))),
                Ok(ControlAnswer::Failed(reason)) => Some(Err(format!(
                    "node {}: {reason}; nothing was changed. Try again later",
                    state.name_of(node)
                ))),
                other => {
                    tracing::debug!(%node, ?other, "a member did not report its generation");
                    None
                }
            }
        });
        futures::future::join_all(asked).await.into_iter().flatten().collect()
    }

    /// With `pair_takeover = auto` and no lease since `since_ms`: takes over if it is due.
    pub(crate) async fn take_over_if_due(self: &Arc<Self>, since_ms: u64) {
        let state = self.topology.state();
        let silent_ms = SILENT_MS_MIN.max(u64::from(state.lease_ms) * SILENT_LEASES);
        let of_a_pair = state.members.len() == 2 && !self.topology.voters().contains(&self.id);
        let due = of_a_pair && self.host.monotonic_ms() >= since_ms + silent_ms;
        if self.pair_takeover != PairTakeover::Auto || !due {
            return;
        }
        match self.take_over(true).await {
            Ok(answer) => tracing::warn!(answer.message, "pair_takeover = auto: the other node is silent"),
            Err(reason) => tracing::warn!(reason, "pair_takeover = auto: this node does not take over yet"),
        }
    }
}

/// Returns whether a node that answers still counts as lost, because it elects no coordinator with this one:
/// it is of another branch of the log, or has given up its log and waits for a coordinator to admit it.
fn stands_apart(report: &GenerationReport, forked: bool) -> bool {
    !report.serving && (forked || report.epoch == 0)
}

/// Refuses a takeover if the answering nodes do not need it.
fn check_answers(
    state: &ClusterState,
    voters: &BTreeSet<NodeId>,
    own: NodeId,
    answers: &BTreeMap<NodeId, GenerationReport>,
) -> Result<(), String> {
    for (node, report) in answers {
        let node = state.name_of(*node);
        if report.generation.number > state.generation {
            return Err(format!(
                "node {node} is of generation {}, which took over already: nothing was changed. This node \
                 joins that generation by itself",
                report.generation.number
            ));
        }
        if report.serving {
            return Err(format!(
                "node {node} has a lease: a coordinator exists, but this node does not reach it. Nothing was \
                 changed; repair the network"
            ));
        }
        if report.generation == state.generation() && report.epoch > state.epoch {
            return Err(format!(
                "node {node} has a newer committed state (epoch {}, here {}): nothing was changed. Run the \
                 takeover there",
                report.epoch, state.epoch
            ));
        }
    }
    let there = voters.iter().filter(|voter| **voter == own || answers.contains_key(*voter)).count();
    if there > voters.len() / 2 {
        return Err(format!(
            "{there} of {} voters answer, a majority: they elect a coordinator within a few seconds. \
             Nothing was changed. If they do not, run `caskctl doctor` at each of them: one whose data \
             directory is a copy waits for the other voters, or for --serve-alone",
            voters.len()
        ));
    }
    Ok(())
}

fn answer(
    state: &ClusterState,
    own: NodeId,
    reachable: &BTreeSet<NodeId>,
    prospect: Prospect,
    age: &str,
) -> TakeoverAnswer {
    let others = state.members.keys().copied().filter(|node| *node != own);
    let (answering, lost): (Vec<NodeId>, Vec<NodeId>) = others.partition(|node| reachable.contains(node));
    let names =
        |nodes: &[NodeId]| nodes.iter().map(|node| state.name_of(*node)).collect::<Vec<_>>().join(", ");
    let Prospect { served, served_by_others, waiting } = prospect;
    let mut message = format!(
        "node {} creates generation {} of the cluster from its last state, of epoch {}. Treated as lost: {}. \
         ",
        state.name_of(own),
        state.generation.saturating_add(1),
        state.epoch,
        if lost.is_empty() { "no node".to_owned() } else { names(&lost) },
    );
    message.push_str(&format!(
        "{served} of {} partitions are served here at once",
        served + served_by_others + waiting
    ));
    if served_by_others > 0 {
        message.push_str(&format!(
            ", {served_by_others} by the other nodes that answer ({})",
            names(&answering)
        ));
    }
    if waiting > 0 {
        message.push_str(&format!(", {waiting} wait for a lost node, which has their only complete copy"));
    }
    message.push_str(&format!(". {age}"));
    message.push_str(
        ". At risk: writes that the lost nodes acknowledged after this node last heard from them. They are \
         missing from now on. If such a node returns, it is no longer a voter or primary: it gives up its \
         topology log. Records that only it has are written again, except for keys that were written here \
         since: those are reported as conflicts. Until a second node has a copy again, writes \
         have only one. Be sure that the lost nodes do not serve clients at this \
         moment: writes that they still acknowledge are at risk, too",
    );
    TakeoverAnswer {
        done: false,
        message,
        generation: state.generation.saturating_add(1),
        partitions_served: served,
        partitions_served_by_others: served_by_others,
        partitions_waiting: waiting,
        lost: lost.iter().map(ToString::to_string).collect(),
        reachable: answering.iter().map(ToString::to_string).collect(),
    }
}

#[cfg(test)]
mod tests {
    use caskade_cluster::state::takeover::Generation;

    use super::*;

    fn node(number: u8) -> NodeId {
        NodeId::from_bytes([number; 32])
    }

    /// Runs the checks at node 3, in epoch 9, with these voters and answers.
    fn checked(voters: &[u8], answers: &[(u8, u32, u64, bool)]) -> Result<(), String> {
        let state = ClusterState { epoch: 9, ..ClusterState::default() };
        let voters = voters.iter().map(|number| node(*number)).collect();
        let report = |(number, generation, epoch, serving): &(u8, u32, u64, bool)| {
            let generation = Generation { number: *generation, by: None };
            (node(*number), GenerationReport { generation, epoch: *epoch, serving: *serving })
        };
        check_answers(&state, &voters, node(3), &answers.iter().map(report).collect())
    }

    #[test]
    fn a_founded_generation_is_not_forgotten_when_someone_asks_again() {
        let mut phase = Phase::default();
        assert_eq!(phase.begin(true), Ok(()));
        assert!(phase.may_have_founded());
        assert!(phase.begin(true).unwrap_err().contains("already running"));
        phase = Phase::Founded;
        for confirmed in [false, true] {
            assert!(phase.begin(confirmed).unwrap_err().contains("has taken over"));
            assert!(phase.may_have_founded(), "a voter that starts would serve in the old generation");
        }
    }

    #[test]
    fn takeover_is_refused_while_others_do_not_need_it() {
        let refused = |voters: &[u8], answers: &[_]| checked(voters, answers).unwrap_err();
        assert!(refused(&[1, 2, 3], &[(1, 0, 9, false)]).contains("2 of 3 voters answer"));
        assert!(refused(&[1], &[(1, 0, 9, false)]).contains("1 of 1 voters"));
        assert!(refused(&[1, 2, 3], &[(4, 0, 9, true)]).contains("has a lease"));
        assert!(refused(&[1, 2, 3], &[(4, 0, 10, false)]).contains("Run the takeover there"));
        assert!(refused(&[1, 2, 3], &[(4, 1, 99, false)]).contains("took over already"));
    }

    #[test]
    fn node_without_a_log_or_of_another_branch_counts_as_lost_unless_it_serves() {
        let without_log = GenerationReport::of(&ClusterState::default(), false);
        let with_log = GenerationReport { epoch: 9, ..without_log };
        assert!(stands_apart(&without_log, false));
        assert!(stands_apart(&with_log, true));
        assert!(!stands_apart(&with_log, false));
        assert!(!stands_apart(&GenerationReport { serving: true, ..with_log }, true));
    }

    #[test]
    fn takeover_is_possible_once_a_majority_of_voters_is_silent() {
        assert_eq!(checked(&[1], &[]), Ok(()));
        assert_eq!(checked(&[1, 2, 3], &[(4, 0, 9, false), (5, 0, 7, false)]), Ok(()));
    }
}
