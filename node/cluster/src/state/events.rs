//! Events for operators, derived from changes of the committed state; every node keeps them in its log of
//! events.
//!
//! Pure: the events follow from two states, which need not be consecutive. One event states one fact about
//! any number of partitions, so that a change of all of them gives only a few events. The steps of copying
//! and their digests are details, which only the log gets.

mod members;
mod operations;
mod partitions;
mod restores;
mod stand_ins;

use std::collections::BTreeSet;

use caskade_api::Event;
use caskade_base::id::{NodeId, Partition};

use super::words::{counted, named};
use super::{ClusterState, PartitionState, Plan};

/// Returns the events between two committed states, causes before their consequences, as of `time_ms`
/// (milliseconds since 1970).
pub fn between(old: &ClusterState, new: &ClusterState, time_ms: u64) -> Vec<Event> {
    with_details(old, new, time_ms).0
}

/// Returns the events of [`between`], and the details for the log.
pub fn with_details(old: &ClusterState, new: &ClusterState, time_ms: u64) -> (Vec<Event>, Vec<String>) {
    let changed = new.changed_since(old);
    let mut news = Differences { old, new, changed, time_ms, events: Vec::new(), details: Vec::new() };
    if new.epoch <= old.epoch {
        return (news.events, news.details);
    }
    if old.partitions.is_empty() {
        news.first_state();
        return (news.events, news.details);
    }
    news.members();
    news.restores();
    news.partitions();
    news.operations();
    news.stand_ins();
    news.outdated();
    news.plan();
    news.fully_replicated();
    (news.events, news.details)
}

/// Importance of an event.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Severity {
    /// An expected change.
    Info,
    /// A condition to watch.
    Warning,
    /// A present fault.
    Error,
}

impl Severity {
    /// Returns its name in events.
    pub fn word(self) -> &'static str {
        match self {
            Self::Info => "info",
            Self::Warning => "warning",
            Self::Error => "error",
        }
    }
}

/// Subject of an event.
#[derive(Clone, Copy)]
enum Kind {
    Member,
    Plan,
    Migration,
    Failover,
    Admin,
    Clock,
}

/// Two states and the events of their differences.
struct Differences<'a> {
    old: &'a ClusterState,
    new: &'a ClusterState,
    changed: Vec<Partition>,
    time_ms: u64,
    events: Vec<Event>,
    details: Vec<String>,
}

impl<'a> Differences<'a> {
    /// Returns the changed partitions in their new state.
    fn changed_partitions(&self) -> impl Iterator<Item = (Partition, &'a PartitionState)> {
        let new = self.new;
        self.changed.iter().filter_map(move |number| Some((*number, new.partition(*number)?)))
    }

    /// Returns the present name of a node, or the last one of a node that left.
    fn name_of(&self, node: NodeId) -> String {
        let state = if self.new.members.contains_key(&node) { self.new } else { self.old };
        state.name_of(node)
    }

    fn named(&self, nodes: &BTreeSet<NodeId>) -> String {
        named(nodes, |node| self.name_of(node))
    }

    fn report(&mut self, severity: Severity, kind: Kind, node: Option<NodeId>, message: String) {
        let kind = match kind {
            Kind::Member => "member",
            Kind::Plan => "plan",
            Kind::Migration => "migration",
            Kind::Failover => "failover",
            Kind::Admin => "admin",
            Kind::Clock => "clock",
        };
        self.events.push(Event {
            time_ms: self.time_ms,
            epoch: self.new.epoch,
            severity: severity.word().to_owned(),
            kind: kind.to_owned(),
            node: node.map(|node| node.to_string()).unwrap_or_default(),
            message,
        });
    }

    /// Reports the first state: a node that joins gets no events about how the state arose.
    fn first_state(&mut self) {
        let members: Vec<NodeId> = self.new.members.keys().copied().collect();
        match members[..] {
            [founder] => {
                let message =
                    format!("node {} created cluster {}", self.name_of(founder), self.new.cluster_id);
                self.report(Severity::Info, Kind::Member, Some(founder), message);
            }
            _ => {
                let (members, epoch) = (counted(members.len() as u32, "member"), self.new.epoch);
                let message = format!("cluster {} has {members} in epoch {epoch}", self.new.cluster_id);
                self.report(Severity::Info, Kind::Member, None, message);
            }
        }
    }

    fn plan(&mut self) {
        let (old, new) = (self.old.plans.running.as_ref(), self.new.plans.running.as_ref());
        let running = |plan: &&Plan| old.is_some_and(|old| old.id == plan.id);
        if let Some(ended) = old.filter(|plan| new.is_none_or(|new| new.id != plan.id)) {
            let message = match new {
                _ if self.went_back() => {
                    format!(
                        "plan {} was aborted ({}): the copies return to their former nodes",
                        ended.id, ended.cause
                    )
                }
                None if self.new.plans.total == ended.id => done(ended, self.new),
                _ => format!("plan {} was superseded by a later plan ({})", ended.id, ended.cause),
            };
            self.report(Severity::Info, Kind::Plan, None, message);
        }
        if let Some(started) = new.filter(|plan| !running(plan)) {
            let Plan { id, cause, copies_total, copies_ideal, .. } = started;
            let copies = counted(*copies_total, "copy");
            self.details
                .push(format!("the shares alone require {copies_ideal} of the {copies} of plan {id}"));
            let message = format!("copying starts ({cause}): plan {id} makes {copies} of partitions");
            self.report(Severity::Info, Kind::Plan, None, message);
        } else if new.is_none() && self.new.plans.total > old.map_or(self.old.plans.total, |plan| plan.id) {
            let message = match &self.new.plans.last {
                Some(last) if last.id == self.new.plans.total => done(last, self.new),
                _ => format!("plan {} started and is already done", self.new.plans.total),
            };
            self.report(Severity::Info, Kind::Plan, None, message);
        }
    }

    /// Returns whether the ring is the one from before the plan that was running.
    fn went_back(&self) -> bool {
        let before = self.old.plans.before.as_ref();
        self.old.ring != self.new.ring && before.is_some_and(|before| *before.ring() == self.new.ring)
    }

    fn fully_replicated(&mut self) {
        let completed = |partition: &Partition| {
            self.old.is_under_replicated(*partition) && !self.new.is_under_replicated(*partition)
        };
        if self.changed.iter().any(completed) && self.new.under_replicated() == 0 {
            let copies = self.new.ring.iter().map(|(_, nodes)| nodes.len()).max().unwrap_or(0) as u32;
            let message = match copies {
                1 => "every key has its only copy".to_owned(),
                _ => format!("every key has its {copies} copies, all in sync"),
            };
            // The end of the plan is the news.
            match self.old.plans.running {
                Some(_) => self.details.push(message),
                None => self.report(Severity::Info, Kind::Migration, None, message),
            }
        }
    }
}

fn done(Plan { id, cause, .. }: &Plan, state: &ClusterState) -> String {
    match state.under_replicated() {
        0 => format!("copying is done ({cause}): plan {id} is complete"),
        1 => format!("plan {id} has ended ({cause}), but 1 partition lacks a copy"),
        count => format!("plan {id} has ended ({cause}), but {count} partitions lack a copy"),
    }
}

#[cfg(test)]
mod tests;
