//! The health of a cluster in one word and one sentence: the same for the HTTP port, `caskctl health` and the
//! dashboard.

use serde::{Deserialize, Serialize};

use crate::pressure::MemoryState;
use crate::text::seconds;
use crate::{MemberStatus, NodeCondition, NodeRow, Nodes, Status};

/// Difference between a wall clock and cluster time above which operators are warned, in milliseconds.
pub const CLOCK_OFFSET_MS_MAX: u64 = 500;

/// State of a disk on which a sync or read has taken longer than `disk_timeout_ms`, until it is quick again.
pub const DISK_OVERDUE: &str = "overdue";
/// State of a disk on which a sync or read has recently taken longer than primaries wait for a replica.
pub const DISK_SLOW: &str = "slow";

/// Condition of a cluster, as the asked node sees it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Condition {
    /// The asked node belongs to no cluster yet.
    #[default]
    Starting,
    /// Every key is served and has all its copies.
    Whole,
    /// The same, while copies move to other nodes.
    Moving,
    /// Every key is served, but an operator should look: a copy, a node, disk space or a clock is not as it
    /// should be.
    Degraded,
    /// Requests fail: keys without a primary, or writes without disk space.
    Unavailable,
}

impl Condition {
    /// Returns its name in answers.
    pub const fn word(self) -> &'static str {
        match self {
            Self::Starting => "starting",
            Self::Whole => "whole",
            Self::Moving => "moving",
            Self::Degraded => "degraded",
            Self::Unavailable => "unavailable",
        }
    }

    /// Returns its name for people. Probes match [`Condition::word`], so that one cannot change.
    pub const fn label(self) -> &'static str {
        match self {
            Self::Whole => "healthy",
            other => other.word(),
        }
    }
}

/// Health of a cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Health {
    /// The condition in a word.
    pub condition: Condition,
    /// The worst problem, and its cause if known, as a sentence without a full stop.
    pub text: String,
}

impl Health {
    /// Returns the health that a node's answers stand for.
    pub fn of(status: &Status, nodes: &Nodes) -> Self {
        let (condition, text) = judge(status, &nodes.nodes);
        Self { condition, text }
    }
}

fn judge(status: &Status, nodes: &[NodeRow]) -> (Condition, String) {
    let down = failed_nodes(status, nodes);
    let because = if down.is_empty() { String::new() } else { format!(": {down}") };
    if status.cluster_id.is_empty() {
        return (
            Condition::Starting,
            format!("this node is {}: it belongs to no cluster yet", or(&status.state, "starting")),
        );
    }
    if let Some(fork) = &status.fork {
        return (Condition::Unavailable, fork.clone());
    }
    // What such a node knows of the others is old: it may not even know that they are down.
    if status.lacks_lease() {
        return (Condition::Unavailable, without_lease(status, nodes, &because));
    }
    if status.partitions_unavailable > 0 {
        let what = partitions(status.partitions_unavailable);
        return (Condition::Unavailable, format!("{what} unavailable, requests to them wait{because}"));
    }
    let full = with_disk(nodes, &["minimum", "full"]);
    if !full.is_empty() {
        return (
            Condition::Unavailable,
            format!("{full} at the minimum of free disk space: writes that add data are rejected{because}"),
        );
    }
    let full = nodes_that(nodes, |row| row.pressure.memory_state >= MemoryState::Full);
    if !full.is_empty() {
        return (
            Condition::Unavailable,
            format!("{full} out of memory: writes that add data are rejected{because}"),
        );
    }
    if status.partitions_under_replicated > 0 {
        let cause = if down.is_empty() { missing_copies(status, nodes) } else { &because };
        return (
            Condition::Degraded,
            format!("{} under-replicated{cause}", partitions(status.partitions_under_replicated)),
        );
    }
    if !down.is_empty() {
        return (Condition::Degraded, format!("{}, but {down}", copies(status.copies_now)));
    }
    if status.coordinator.is_none() {
        return (
            Condition::Degraded,
            format!("{}, but no coordinator is elected", copies(status.copies_now)),
        );
    }
    if status.copies_now < status.replication_factor {
        let wanted = status.replication_factor;
        return (
            Condition::Degraded,
            format!("{} instead of {wanted}: the cluster has too few nodes", copies(status.copies_now)),
        );
    }
    if let Some(clock) = wrong_clocks(nodes) {
        return (Condition::Degraded, format!("{}, but {clock}", copies(status.copies_now)));
    }
    let low = with_disk(nodes, &["low"]);
    if !low.is_empty() {
        return (Condition::Degraded, format!("{}, but {low} low on disk space", copies(status.copies_now)));
    }
    if status.partitions_moving > 0 {
        let moving = partitions(status.partitions_moving);
        return (Condition::Moving, format!("{}, {moving} on the move", copies(status.copies_now)));
    }
    (Condition::Whole, copies(status.copies_now))
}

/// Returns the sentence of a node without a lease. It begins with the lost majority, if that is the cause.
fn without_lease(status: &Status, nodes: &[NodeRow], because: &str) -> String {
    let what = "this node has no lease from the coordinator and serves none of its partitions";
    let is_lost = |row: &&NodeRow| status.voters.contains(&row.id) && !NodeCondition::of(row, status).runs();
    let lost: Vec<&str> = nodes.iter().filter(is_lost).map(NodeRow::label).collect();
    if lost.is_empty() || 2 * lost.len() < status.voters.len() {
        return format!("{what}{because}");
    }
    format!("no majority of the voters, {} silent: {what}", nodes_are(&lost))
}

/// Returns the end of the sentence about copies that are missing although all nodes are up.
fn missing_copies(status: &Status, nodes: &[NodeRow]) -> &'static str {
    match &status.plan {
        Some(plan) if plan.paused => ": the plan that makes their copies is paused",
        _ if nodes.iter().any(|row| row.pressure.copies_without_room > 0) => ": copies wait for room",
        _ if status.partitions_moving + status.partitions_being_rebuilt > 0 => {
            ": missing copies are being made"
        }
        _ => ": a node does not keep up, and no copy is being made",
    }
}

fn copies(copies: u8) -> String {
    match copies {
        0 => "number of copies unknown".to_owned(),
        1 => "only 1 copy of every key".to_owned(),
        _ => format!("{copies} copies of every key"),
    }
}

fn partitions(count: u32) -> String {
    if count == 1 { "1 partition".to_owned() } else { format!("{count} partitions") }
}

/// Returns which nodes are down, and which disks are overdue or slow; or an empty text.
fn failed_nodes(status: &Status, nodes: &[NodeRow]) -> String {
    let disks = |state: &str| {
        let such: Vec<&NodeRow> = nodes.iter().filter(|row| row.disk_state == state).collect();
        match such.as_slice() {
            [] => String::new(),
            [one] => format!("the disk of node {} is {state}", one.label()),
            many => format!("the disks of {} nodes are {state}", many.len()),
        }
    };
    let causes = [down_nodes(status), disks(DISK_OVERDUE), disks(DISK_SLOW)];
    causes.into_iter().filter(|cause| !cause.is_empty()).collect::<Vec<_>>().join(", and ")
}

/// Returns `node X is down`, `nodes X and Y are down`, or an empty text.
fn down_nodes(status: &Status) -> String {
    let members = status.members.iter().filter(|member| member.state == "down");
    let down: Vec<&str> = members.map(MemberStatus::label).collect();
    if down.is_empty() { String::new() } else { format!("{} down", nodes_are(&down)) }
}

/// Returns `node X is`, `nodes X and Y are`, or `7 nodes are`.
fn nodes_are(names: &[&str]) -> String {
    match names {
        [one] => format!("node {one} is"),
        [first @ .., last] if first.len() < 3 => format!("nodes {} and {last} are", first.join(", ")),
        many => format!("{} nodes are", many.len()),
    }
}

/// Returns which wall clocks differ from cluster time by more than [`CLOCK_OFFSET_MS_MAX`], if any does.
fn wrong_clocks(nodes: &[NodeRow]) -> Option<String> {
    let offset = |node: &NodeRow| Some((node.label().to_owned(), node.clock_offset_ms?));
    let wrong = nodes.iter().filter_map(offset);
    let wrong: Vec<_> =
        wrong.filter(|(_, offset_ms)| offset_ms.unsigned_abs() > CLOCK_OFFSET_MS_MAX).collect();
    match wrong.as_slice() {
        [] => None,
        [(name, offset_ms)] => {
            let (off, way) =
                (seconds(offset_ms.unsigned_abs() / 1000), if *offset_ms < 0 { "slow" } else { "fast" });
            Some(format!("the clock of node {name} is {off} {way}"))
        }
        many => Some(format!("the clocks of {} nodes are wrong", many.len())),
    }
}

/// Returns `node X is` or `3 nodes are each` for the nodes whose disks are in one of these states; empty if
/// none is.
fn with_disk(nodes: &[NodeRow], states: &[&str]) -> String {
    nodes_that(nodes, |row| states.contains(&row.disk_state.as_str()))
}

fn nodes_that(nodes: &[NodeRow], fits: impl Fn(&NodeRow) -> bool) -> String {
    let rows = nodes.iter().filter(|row| row.state == "up");
    let such: Vec<&str> = rows.filter(|row| fits(row)).map(NodeRow::label).collect();
    match such.as_slice() {
        [] => String::new(),
        [one] => format!("node {one} is"),
        many => format!("{} nodes are each", many.len()),
    }
}

fn or<'a>(text: &'a str, absent: &'a str) -> &'a str {
    if text.is_empty() { absent } else { text }
}
