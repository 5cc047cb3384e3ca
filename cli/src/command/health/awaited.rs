//! Decides whether the condition of a `wait` holds, and whether it can come true without an operator.
//!
//! Pure: it judges the answers of one node. A wait counts as stuck only if nothing that runs can end it.

use std::time::Duration;

use caskade_api::advice::{self, FREE_SPACE, REGAIN_MAJORITY, REGAIN_PRIMARIES, REGAIN_RECORDS, SET_CLOCK};
use caskade_api::pressure::{FREE_MEMORY, MAKE_ROOM, MemoryState};
use caskade_api::{
    CLOCK_OFFSET_MS_MAX, Condition, DISK_OVERDUE, Health, MemberStatus, NodeCondition, NodeRow, Nodes,
    PartitionView, RingView, Status, Task,
};

use crate::args::{Awaited, WaitCommand};
use crate::output::count;
use crate::waiting::Present;

/// Seconds after the start of a node in which a script may still be starting the next one.
const STARTING_S: u64 = 3;
/// The same while no majority runs, which every restart of all nodes passes through.
const ALL_STARTING_S: u64 = 30;
/// Time that a process needs to show up in the cluster after its start, or to be missed after its end.
const PROCESS_PATIENCE: Duration = Duration::from_secs(10);
/// Age of a report, in milliseconds, up to which its node is taken to run: three reports.
const RUNNING_REPORT_AGE_MS: u64 = 3000;
/// Nodes that are down for which a remedy lists the steps.
const ADVISED_NODES_MAX: usize = 3;

const RESUME: &str = "the plan is paused: continue it with `caskctl plan resume`";

/// The answers of one node.
#[derive(Default)]
pub(super) struct Answers {
    pub(super) status: Status,
    pub(super) nodes: Nodes,
    /// Empty unless [`Answers::needs_ring`].
    pub(super) ring: RingView,
}

/// The reason why a condition does not come true.
pub(super) struct Obstacle {
    pub(super) remedy: String,
    /// Time for which it must last before a wait ends; `None`: it may pass by itself.
    patience: Option<Duration>,
}

impl Obstacle {
    /// Creates an obstacle that only an operator removes, if it `is_final`.
    fn new(remedy: impl Into<String>, is_final: bool) -> Self {
        Self { remedy: remedy.into(), patience: is_final.then_some(Duration::ZERO) }
    }

    /// Creates an obstacle that the start or end of a process removes, which may just have happened.
    fn of_process(remedy: impl Into<String>, is_final: bool) -> Self {
        Self { remedy: remedy.into(), patience: is_final.then_some(PROCESS_PATIENCE) }
    }
}

fn present(holds: bool, text: String, left: u64, obstacle: Option<Obstacle>) -> Present {
    match obstacle.filter(|_| !holds) {
        Some(Obstacle { remedy, patience }) => Present {
            holds,
            text,
            left,
            remedy,
            is_stuck: patience.is_some(),
            patience: patience.unwrap_or_default(),
        },
        None => Present { holds, text, left, ..Present::default() },
    }
}

impl Answers {
    /// Returns whether the awaited condition holds, and the present one as a sentence.
    pub(super) fn judge(&self, command: &WaitCommand) -> Present {
        match command {
            WaitCommand::Healthy => {
                let health = Health::of(&self.status, &self.nodes);
                let text = format!("{}: {}", health.condition.label(), health.text);
                present(health.condition == Condition::Whole, text, self.unfinished(), self.against_health())
            }
            WaitCommand::Plan => self.plan_ended(),
            WaitCommand::Node { node, state } => self.node_in_state(node, *state),
        }
    }

    /// Returns whether only the ring shows if the moves of copies can continue.
    pub(super) fn needs_ring(&self) -> bool {
        let moves = self.status.plan.is_some() || self.status.partitions_moving > 0;
        moves && (self.down().next().is_some() || self.nodes.nodes.iter().any(lacks_space))
    }

    pub(super) fn is_paused(&self) -> bool {
        self.status.plan.as_ref().is_some_and(|plan| plan.paused)
    }

    /// Returns what keeps the cluster from being whole, the most urgent first.
    pub(super) fn against_health(&self) -> Option<Obstacle> {
        let status = &self.status;
        let any_up =
            |fits: fn(&NodeRow) -> bool| self.nodes.nodes.iter().any(|row| row.state == "up" && fits(row));
        if status.cluster_id.is_empty() {
            return Some(Obstacle::new(
                "if that lasts, check that a node runs at its --bootstrap address",
                false,
            ));
        }
        if let Some(obstacle) = self.lost_majority() {
            return Some(obstacle);
        }
        if any_up(lacks_space) {
            return Some(Obstacle::new(FREE_SPACE, true));
        }
        if any_up(|row| row.pressure.memory_state >= MemoryState::Full) {
            return Some(Obstacle::of_process(FREE_MEMORY, true));
        }
        if let Some(obstacle) = self.down_nodes().or_else(|| self.lack_of_room()) {
            return Some(obstacle);
        }
        if let Some(remedy) = advice::for_too_few_nodes(status) {
            let grows = self.is_joining() || any_up(|row| row.uptime_s < STARTING_S);
            return (!grows).then(|| Obstacle::of_process(remedy, true));
        }
        if self.unfinished() > 0 {
            if self.is_paused() {
                return Some(Obstacle::new(RESUME, true));
            }
            // A damaged store is no source of copies (rule R4).
            let is_damaged =
                any_up(|row| row.damaged_partitions > 0) && status.partitions_under_replicated > 0;
            let is_idle = status.tasks.iter().all(Task::is_of_tool);
            return is_damaged.then(|| Obstacle::of_process(REGAIN_RECORDS, is_idle));
        }
        if any_up(|row| row.clock_offset_ms.is_some_and(|off| off.unsigned_abs() > CLOCK_OFFSET_MS_MAX)) {
            // One delayed measurement of the offset must not end the wait.
            return Some(Obstacle::of_process(SET_CLOCK, true));
        }
        let is_merging = status.tasks.iter().any(|task| task.kind == "merge");
        any_up(|row| row.disk_state == "low").then(|| Obstacle::new(FREE_SPACE, !is_merging))
    }

    /// Returns the obstacle of copies that wait for room. It is final once no other partition moves, and no
    /// merge frees space.
    fn lack_of_room(&self) -> Option<Obstacle> {
        let up = self.nodes.nodes.iter().filter(|row| row.state == "up");
        let waiting: u32 = up.map(|row| row.pressure.copies_without_room).sum();
        let is_merging = self.status.tasks.iter().any(|task| task.kind == "merge");
        (waiting >= self.status.partitions_moving.max(1))
            .then(|| Obstacle::of_process(MAKE_ROOM, !is_merging))
    }

    fn lost_majority(&self) -> Option<Obstacle> {
        let status = &self.status;
        if !status.lacks_lease() {
            return None;
        }
        let is_lost = |member: &&MemberStatus| status.voters.contains(&member.id) && self.has_crashed(member);
        let is_gone = 2 * status.members.iter().filter(is_lost).count() >= status.voters.len().max(1);
        let has_waited = self.row(&status.node_id).is_some_and(|row| row.uptime_s >= ALL_STARTING_S);
        Some(Obstacle::of_process(REGAIN_MAJORITY, (is_gone || status.fork.is_some()) && has_waited))
    }

    /// Returns the steps for the nodes that are down. One that leaves is retired by itself.
    fn down_nodes(&self) -> Option<Obstacle> {
        let is_served = self.status.partitions_unavailable == 0;
        let lost =
            self.down().filter(|member| !(self.waits_for_disk(member) || (member.leaving && is_served)));
        let steps = |member: &MemberStatus| {
            let steps = advice::for_down_node(member, &self.status, &self.nodes);
            format!("node {}: {steps}", member.label())
        };
        let lost: Vec<&MemberStatus> = lost.collect();
        let is_final = lost.iter().any(|member| self.has_crashed(member) || self.is_given_up(member));
        let remedy = match lost.len() {
            0 => return None,
            _ if !is_served => REGAIN_PRIMARIES.to_owned(),
            1..=ADVISED_NODES_MAX => lost.into_iter().map(steps).collect::<Vec<_>>().join("\n"),
            _ => "start or replace the nodes that are down, as `caskctl doctor` describes".to_owned(),
        };
        Some(Obstacle::of_process(remedy, is_final))
    }

    /// Returns what keeps the moves of copies from ending.
    fn against_moves(&self) -> Option<Obstacle> {
        if self.is_paused() {
            return Some(Obstacle::new(RESUME, true));
        }
        if let Some(obstacle) = self.lost_majority().or_else(|| self.lack_of_room()) {
            return Some(obstacle);
        }
        if !self.needs_ring() || self.ring.partitions.iter().any(|partition| self.can_move(partition)) {
            return None;
        }
        let is_full = self.nodes.nodes.iter().any(lacks_space);
        self.down_nodes().or_else(|| is_full.then(|| Obstacle::new(FREE_SPACE, true)))
    }

    /// Returns whether a copy of the partition can be made, or its primary can hand it over.
    fn can_move(&self, partition: &PartitionView) -> bool {
        let row = |at: &usize| self.row(&self.ring.shares.get(*at)?.id).filter(|row| row.state == "up");
        let Some((primary, _)) = partition.replicas.first().filter(|(at, _)| row(at).is_some()) else {
            return false;
        };
        let has_role =
            |at: &usize, role: &str| partition.replicas.iter().any(|it| it.0 == *at && it.1 == role);
        let receives = |at: &usize| has_role(at, "syncing") && row(at).is_some_and(|row| !lacks_space(row));
        let leads = |at: &&usize| row(at).is_some_and(|row| row.condition != NodeCondition::Drained.word());
        let is_complete = partition.target.iter().all(|at| has_role(at, "in-sync"));
        partition.target.iter().any(receives)
            || (is_complete && partition.target.iter().find(leads).is_some_and(|first| first != primary))
    }

    fn plan_ended(&self) -> Present {
        let moving = u64::from(self.status.partitions_moving);
        let (text, left) = match &self.status.plan {
            Some(plan) => {
                let made = u64::from(plan.copies_made);
                let total = u64::from(plan.copies_total);
                let mut text =
                    format!("plan {} has made {} of {} copies", plan.id, count(made), count(total));
                // The copies of a pass over the files end together. Tenths keep the lines few.
                if let Some(tenths @ 1..10) = plan.bytes_done.saturating_mul(10).checked_div(plan.bytes_total)
                {
                    text.push_str(&format!(", and sent {tenths}0 % of the bytes"));
                }
                (text, total.saturating_sub(made))
            }
            None if moving > 0 => {
                (format!("no plan is running, but {} partitions are on the move", count(moving)), moving)
            }
            None => return present(true, "no plan is running".to_owned(), 0, None),
        };
        present(false, text, left, self.against_moves())
    }

    fn node_in_state(&self, node: &str, awaited: Awaited) -> Present {
        let member = match self.status.member_named(node) {
            Ok(Some(member)) => member,
            Ok(None) => {
                let remedy = "check the name with `caskctl nodes`, or start that node";
                let text = format!("node {node} is not a member");
                let obstacle = Obstacle::new(remedy, false);
                return present(matches!(awaited, Awaited::Gone), text, 0, Some(obstacle));
            }
            Err(text) => return Present { text, is_stuck: true, ..Present::default() },
        };
        let age_ms = self.row(&member.id).and_then(|row| row.report_age_ms);
        let state = match NodeCondition::of_member(member, age_ms, &self.status) {
            silent @ NodeCondition::Silent => silent.word(),
            _ => member.state.as_str(),
        };
        let obstacle = self.against_state(member, awaited);
        present(state == awaited.word(), format!("node {node} is {state}"), 0, obstacle)
    }

    /// Only the moves of a leaving node can be stuck. Any other wait for a node is a wait for the person or
    /// the script that starts, stops or removes it.
    fn against_state(&self, member: &MemberStatus, awaited: Awaited) -> Option<Obstacle> {
        let is_down = member.state == "down";
        let remedy = match awaited {
            Awaited::Gone if member.leaving => return self.against_moves(),
            _ if self.status.lacks_lease() => REGAIN_MAJORITY.to_owned(),
            Awaited::Up if is_down && !self.waits_for_disk(member) => {
                advice::for_down_node(member, &self.status, &self.nodes)
            }
            // A node that stops is drained first, and may wait minutes for its copies.
            Awaited::Down if self.reports(member) && !member.draining => {
                "it stays up until its process is stopped".to_owned()
            }
            Awaited::Up | Awaited::Down => return None,
            Awaited::Gone => {
                let verb = if is_down { "remove" } else { "leave" };
                let name = advice::argument(member);
                format!("it stays a member until you run `caskctl plan {verb} {name} --commit`")
            }
        };
        Some(Obstacle::new(remedy, false))
    }

    /// Returns the number of partitions that lack a copy or move.
    fn unfinished(&self) -> u64 {
        u64::from(self.status.partitions_under_replicated + self.status.partitions_moving)
    }

    fn down(&self) -> impl Iterator<Item = &MemberStatus> {
        self.status.members.iter().filter(|member| member.state == "down")
    }

    fn row(&self, id: &str) -> Option<&NodeRow> {
        self.nodes.nodes.iter().find(|row| row.id == id)
    }

    /// Returns whether a member's reports arrive, also if it still counts as down.
    fn reports(&self, member: &MemberStatus) -> bool {
        let age_ms = self.row(&member.id).and_then(|row| row.report_age_ms);
        age_ms.is_some_and(|age_ms| age_ms < RUNNING_REPORT_AGE_MS)
    }

    /// Returns whether a member has fallen silent without a planned stop. After such a stop, or if the asked
    /// node has not heard it since its own start, a script is probably restarting it, which can take minutes.
    fn has_crashed(&self, member: &MemberStatus) -> bool {
        let was_heard = self.row(&member.id).is_some_and(|row| row.report_age_ms.is_some());
        was_heard && !self.reports(member) && !member.draining
    }

    /// Returns whether the cluster has stopped waiting for a silent member, and has rebuilt its copies.
    fn is_given_up(&self, member: &MemberStatus) -> bool {
        member.weight > 0 && self.status.partitions_under_replicated == 0 && !self.reports(member)
    }

    /// Returns whether a member is down because its disk hangs: it returns by itself.
    fn waits_for_disk(&self, member: &MemberStatus) -> bool {
        self.row(&member.id).is_some_and(|row| row.disk_state == DISK_OVERDUE)
    }

    fn is_joining(&self) -> bool {
        self.nodes.nodes.iter().any(|row| row.state == "joining")
    }
}

fn lacks_space(row: &NodeRow) -> bool {
    row.state == "up" && ["minimum", "full"].contains(&row.disk_state.as_str())
}

#[cfg(test)]
mod tests {
    use caskade_api::{PlanStatus, RingShare};

    use super::*;

    /// Returns the answers of a whole cluster, whose nodes have the names `db0`, `db1` and so on.
    fn whole(count: usize) -> Answers {
        let member = |at: usize| MemberStatus {
            id: format!("12D3KooWnode0{at}"),
            name: format!("db{at}"),
            client_addr: format!("host{at}:7900"),
            state: "up".into(),
            weight: 100,
            ..MemberStatus::default()
        };
        let members: Vec<MemberStatus> = (0..count).map(member).collect();
        let ids: Vec<String> = members.iter().map(|member| member.id.clone()).collect();
        let row = |id: &String| NodeRow {
            id: id.clone(),
            state: "up".into(),
            report_age_ms: Some(100),
            uptime_s: 60,
            ..NodeRow::default()
        };
        let share = |id: &String| RingShare { id: id.clone(), ..RingShare::default() };
        Answers {
            nodes: Nodes { now_ms: 0, nodes: ids.iter().map(row).collect() },
            ring: RingView { shares: ids.iter().map(share).collect(), ..RingView::default() },
            status: Status {
                cluster_id: "c0".into(),
                node_id: ids[0].clone(),
                coordinator: Some(ids[0].clone()),
                replication_factor: 2,
                copies_now: count.min(2) as u8,
                members,
                voters: ids,
                ..Status::default()
            },
        }
    }

    fn kill_last(of: &mut Answers) {
        of.status.members[2].state = "down".into();
        of.nodes.nodes[2].state = "down".into();
        of.nodes.nodes[2].report_age_ms = Some(9000);
    }

    fn lose_majority(of: &mut Answers) {
        of.status.state = "no-lease".into();
        of.nodes.nodes[1..].iter_mut().for_each(|row| row.report_age_ms = Some(9000));
    }

    fn node(name: &str, state: Awaited) -> WaitCommand {
        WaitCommand::Node { node: name.to_owned(), state }
    }

    /// Returns the remedy of a wait that is stuck.
    fn stuck(of: &Answers, command: &WaitCommand) -> Option<String> {
        let present = of.judge(command);
        assert!(!present.holds, "{present:?}");
        present.is_stuck.then_some(present.remedy)
    }

    type Fault = fn(&mut Answers);

    #[test]
    fn health_that_needs_an_operator_is_stuck_with_its_remedy() {
        let faults: [(Fault, &str); 10] = [
            (|of| of.nodes.nodes[1].pressure.memory_state = MemoryState::Full, FREE_MEMORY),
            (
                |of| {
                    of.status.partitions_moving = 3;
                    of.nodes.nodes[1].pressure.copies_without_room = 3;
                },
                MAKE_ROOM,
            ),
            (kill_last, "`caskctl plan replace node02 db2 --commit`"),
            (lose_majority, REGAIN_MAJORITY),
            (|of| of.nodes.nodes[1].disk_state = "minimum".into(), FREE_SPACE),
            (|of| of.nodes.nodes[1].disk_state = "low".into(), FREE_SPACE),
            (|of| of.nodes.nodes[1].clock_offset_ms = Some(3000), SET_CLOCK),
            (|of| of.status.replication_factor = 4, "`caskctl plan replicas 3 --commit`"),
            (
                |of| {
                    kill_last(of);
                    of.status.partitions_unavailable = 1;
                },
                REGAIN_PRIMARIES,
            ),
            (
                |of| {
                    of.nodes.nodes[1].damaged_partitions = 1;
                    of.status.partitions_under_replicated = 1;
                    let task = |kind: &str| Task { kind: kind.into(), ..Task::default() };
                    of.status.tasks = vec![task("import"), task("move-database")];
                },
                REGAIN_RECORDS,
            ),
        ];
        for (fault, advice) in faults {
            let mut answers = whole(3);
            fault(&mut answers);
            assert!(stuck(&answers, &WaitCommand::Healthy).is_some_and(|it| it.contains(advice)), "{advice}");
        }
    }

    #[test]
    fn health_that_returns_by_itself_is_awaited() {
        let faults: [Fault; 6] = [
            |of| {
                kill_last(of);
                of.nodes.nodes[2].report_age_ms = Some(100);
            },
            |of| of.status.partitions_under_replicated = 9,
            |of| {
                lose_majority(of);
                of.nodes.nodes[0].uptime_s = 5;
            },
            |of| {
                kill_last(of);
                of.nodes.nodes[2].disk_state = DISK_OVERDUE.into();
            },
            |of| {
                kill_last(of);
                of.status.members[2].leaving = true;
            },
            |of| {
                of.nodes.nodes[1].disk_state = "low".into();
                of.status.tasks = vec![Task { kind: "merge".into(), ..Task::default() }];
            },
        ];
        for (at, fault) in faults.into_iter().enumerate() {
            let mut answers = whole(3);
            fault(&mut answers);
            assert_eq!(stuck(&answers, &WaitCommand::Healthy), None, "fault {at}");
        }
    }

    #[test]
    fn node_that_may_be_restarting_is_awaited_until_its_copies_are_rebuilt() {
        let restarts: [Fault; 2] =
            [|of| of.status.members[2].draining = true, |of| of.nodes.nodes[2].report_age_ms = None];
        for restart in restarts {
            let mut answers = whole(3);
            kill_last(&mut answers);
            restart(&mut answers);
            answers.status.partitions_under_replicated = 9;
            assert_eq!(stuck(&answers, &WaitCommand::Healthy), None);
            assert!(answers.judge(&WaitCommand::Healthy).remedy.contains("start it again"));
            answers.status.partitions_under_replicated = 0;
            assert!(stuck(&answers, &WaitCommand::Healthy).is_some());
        }
    }

    #[test]
    fn majority_that_has_not_started_yet_is_awaited() {
        let mut answers = whole(3);
        lose_majority(&mut answers);
        answers.nodes.nodes[1..].iter_mut().for_each(|row| row.report_age_ms = None);
        assert_eq!(stuck(&answers, &WaitCommand::Healthy), None);
    }

    #[test]
    fn single_node_is_stuck_unless_it_has_just_started_or_another_one_joins() {
        let mut alone = whole(1);
        assert!(stuck(&alone, &WaitCommand::Healthy).unwrap().contains("plan replicas 1"));
        alone.nodes.nodes[0].uptime_s = 1;
        assert_eq!(stuck(&alone, &WaitCommand::Healthy), None);
        alone.nodes.nodes[0].uptime_s = 60;
        alone.nodes.nodes.push(NodeRow { state: "joining".into(), ..NodeRow::default() });
        assert_eq!(stuck(&alone, &WaitCommand::Healthy), None);
        alone.nodes.nodes.pop();
        alone.status.members.push(MemberStatus { weight: 100, waiting: true, ..MemberStatus::default() });
        assert!(alone.judge(&WaitCommand::Healthy).remedy.contains("plan rebalance"));
    }

    #[test]
    fn plan_without_a_finished_copy_shows_its_bytes() {
        let mut answers = whole(3);
        let plan =
            PlanStatus { id: 1, copies_total: 9, bytes_done: 37, bytes_total: 100, ..PlanStatus::default() };
        answers.status.plan = Some(plan);
        let text = answers.judge(&WaitCommand::Plan).text;
        assert_eq!(text, "plan 1 has made 0 of 9 copies, and sent 30 % of the bytes");
    }

    #[test]
    fn paused_plan_is_stuck() {
        for paused in [false, true] {
            let mut answers = whole(3);
            answers.status.plan = Some(PlanStatus { paused, ..PlanStatus::default() });
            answers.status.partitions_moving = 1;
            for command in [WaitCommand::Plan, WaitCommand::Healthy] {
                assert_eq!(stuck(&answers, &command), paused.then(|| RESUME.to_owned()));
            }
        }
    }

    #[test]
    fn plan_is_stuck_when_all_that_is_left_waits_for_a_node_that_is_down() {
        let partition = |role: &str, target| PartitionView {
            replicas: vec![(0, "in-sync".into()), (target, role.into())],
            target: vec![0, target],
            ..PartitionView::default()
        };
        let mut answers = whole(3);
        kill_last(&mut answers);
        answers.status.partitions_moving = 2;
        answers.ring.partitions = vec![partition("away", 2), partition("syncing", 1)];
        assert_eq!(stuck(&answers, &WaitCommand::Plan), None);
        answers.ring.partitions[1] = partition("in-sync", 1);
        assert!(stuck(&answers, &WaitCommand::Plan).unwrap().contains("start it again"));
    }

    #[test]
    fn wait_for_a_node_names_the_missing_step_and_continues() {
        let mut answers = whole(3);
        kill_last(&mut answers);
        for (name, state, advice) in [
            ("db2", Awaited::Up, "start it again"),
            ("db7", Awaited::Up, "check the name"),
            ("db1", Awaited::Down, "is stopped"),
            ("db1", Awaited::Gone, "`caskctl plan leave db1 --commit`"),
            ("db2", Awaited::Gone, "`caskctl plan remove db2 --commit`"),
        ] {
            let present = answers.judge(&node(name, state));
            assert!(!present.holds && !present.is_stuck && present.remedy.contains(advice), "{present:?}");
        }
        answers.status.members[1].draining = true;
        assert_eq!(answers.judge(&node("db1", Awaited::Down)).remedy, "");
        answers.status.members[1].leaving = true;
        assert_eq!(answers.judge(&node("db1", Awaited::Gone)).remedy, "");
    }

    #[test]
    fn waits_for_a_node_by_the_end_of_its_id_or_its_address() {
        let mut answers = whole(3);
        kill_last(&mut answers);
        answers.status.members[1].id = "12D3otherWnode00".into();
        let holds = |name: &str, state| answers.judge(&node(name, state)).holds;
        assert!(holds("KooWnode00", Awaited::Up) && !holds("KooWnode00", Awaited::Down));
        assert!(holds("host0:7900", Awaited::Up) && holds("host0:7901", Awaited::Gone));
        assert!(holds("node02", Awaited::Down) && !holds("node00", Awaited::Up), "two ids end so");
        assert!(holds("other1", Awaited::Gone) && !holds("db0", Awaited::Gone));
    }
}
