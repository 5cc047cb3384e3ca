//! Events of members: they joined, left, returned or changed their announcement.

use std::collections::BTreeSet;
use std::sync::Arc;

use caskade_base::id::NodeId;

use super::{Differences, Kind, Severity, counted};
use crate::state::{Announcement, Member, MemberStatus, ReplicaRole};

/// Maximum number of members with an event each for the same fact; beyond it, one event summarizes all.
const REPORTED_MAX: usize = 5;

impl Differences<'_> {
    pub(super) fn members(&mut self) {
        // Most changes concern only partitions, and each pass below looks up every member.
        if Arc::ptr_eq(&self.old.members, &self.new.members) {
            return;
        }
        self.joined();
        self.declared_down();
        self.came_back();
        self.date_by_members();
        self.drained();
        self.changed();
        self.left();
    }

    /// Gives the events so far the epochs of their changes. Nodes skip different states, and a reader of
    /// several logs recognizes one change by its epoch.
    fn date_by_members(&mut self) {
        for (node, member) in self.new.members.iter().filter(|(_, member)| member.since > self.old.epoch) {
            let node = node.to_string();
            self.events.iter_mut().filter(|it| it.node == node).for_each(|it| it.epoch = member.since);
        }
    }

    fn joined(&mut self) {
        let joined = self.new.members.keys().filter(|node| !self.old.members.contains_key(node)).copied();
        self.each(Severity::Info, joined.collect(), "joined", |news, node| {
            let Some(Member { announcement, .. }) = news.new.member(node) else {
                return String::new();
            };
            // An address without a host means every address of the node.
            let at = match announcement.client_addr.strip_prefix(':') {
                Some(port) => format!("port {port}"),
                None => announcement.client_addr.clone(),
            };
            let name = news.name_of(node);
            let mut message = format!("node {name} joined: ");
            if at != name {
                message.push_str(&format!("clients at {at}, "));
            }
            match announcement.weight {
                0 => message.push_str("a witness that holds no data"),
                weight => message.push_str(&format!("weight {weight}")),
            }
            if !announcement.zone.is_empty() {
                message.push_str(&format!(", zone '{}'", announcement.zone));
            }
            message
        });
    }

    fn declared_down(&mut self) {
        let down = self.known(|old, new| is_up(old) && !is_up(new));
        // A planned stop begins with a drain. The coordinator ends the drain of a node whose lease expires.
        let (stopped, lost): (BTreeSet<_>, BTreeSet<_>) =
            down.into_iter().partition(|node| self.new.is_draining(*node));
        for (severity, nodes, many, one) in [
            (Severity::Info, stopped, "stopped as planned", "stopped as planned"),
            (
                Severity::Warning,
                lost,
                "were declared down without a planned stop",
                "was declared down: its lease expired or was given up without a planned stop, so it \
                 crashed, hangs or is cut off",
            ),
        ] {
            self.each(severity, nodes, many, |news, node| {
                let held = counted(news.new.replicas_on(node).count() as u32, "copy");
                format!("node {} {one}. Its {held} wait for its return", news.name_of(node))
            });
        }
    }

    fn came_back(&mut self) {
        let newer = |old: &Member, new: &Member| {
            is_up(new) && new.announcement.incarnation > old.announcement.incarnation
        };
        let returned = self.known(|old, new| newer(old, new) && !is_up(old));
        let restarted = self.known(|old, new| newer(old, new) && is_up(old));
        for (nodes, what) in
            [(returned, "returned"), (restarted, "restarted or resumed before they were declared down")]
        {
            self.each(Severity::Info, nodes, what, |news, node| {
                let held = news.new.replicas_on(node);
                let syncing = held.filter(|(_, r)| r.role == ReplicaRole::Syncing || r.is_outdated());
                let behind = counted(syncing.count() as u32, "copy");
                let incarnation = news.new.member(node).map_or(0, |member| member.announcement.incarnation);
                let what = what.replace("they were", "it was");
                format!("node {} {what}: incarnation {incarnation}, {behind} to catch up", news.name_of(node))
            });
        }
    }

    fn drained(&mut self) {
        let goes = |from: bool| {
            // A restart ends the draining, and has its own event.
            move |old: &Member, new: &Member| {
                let same = old.announcement.incarnation == new.announcement.incarnation;
                is_up(new) && old.draining == from && new.draining != from && (same || !from)
            }
        };
        let (begun, ended) = (self.known(goes(false)), self.known(goes(true)));
        self.each(Severity::Info, begun, "are drained", |news, node| {
            format!(
                "node {} is drained: it hands its partitions over and keeps its copies",
                news.name_of(node)
            )
        });
        self.each(Severity::Info, ended, "are not drained any more", |news, node| {
            format!("node {} is not drained any more", news.name_of(node))
        });
    }

    fn changed(&mut self) {
        let changed = self.known(|old, new| !differences(&old.announcement, &new.announcement).is_empty());
        self.each(Severity::Info, changed, "changed their announcements", |news, node| {
            let announced = |member: &Member| member.announcement.clone();
            let (old, new) = (news.old.member(node).map(announced), news.new.member(node).map(announced));
            let differences = old.zip(new).map(|(old, new)| differences(&old, &new)).unwrap_or_default();
            format!("node {} changed its {}", news.name_of(node), differences.join(", its "))
        });
    }

    fn left(&mut self) {
        let left = self.old.members.keys().filter(|node| !self.new.members.contains_key(node)).copied();
        self.each(Severity::Info, left.collect(), "left", |news, node| {
            format!("node {} left", news.name_of(node))
        });
    }

    /// Returns the nodes that were members before and for which `holds` is true.
    fn known(&self, holds: impl Fn(&Member, &Member) -> bool) -> BTreeSet<NodeId> {
        let known = self.new.members.iter();
        known
            .filter(|(node, new)| self.old.member(**node).is_some_and(|old| holds(old, new)))
            .map(|(node, _)| *node)
            .collect()
    }

    /// Adds one event per node, or one event for all if there are more than `REPORTED_MAX`.
    fn each(
        &mut self,
        severity: Severity,
        nodes: BTreeSet<NodeId>,
        happened_to_many: &str,
        one: impl Fn(&Self, NodeId) -> String,
    ) {
        if nodes.len() > REPORTED_MAX {
            return self.report(
                severity,
                Kind::Member,
                None,
                format!("{} {happened_to_many}", self.named(&nodes)),
            );
        }
        for node in nodes {
            let message = one(self, node);
            self.report(severity, Kind::Member, Some(node), message);
        }
    }
}

fn is_up(member: &Member) -> bool {
    member.status == MemberStatus::Up
}

/// Returns the differences between two announcements, without the incarnation.
fn differences(old: &Announcement, new: &Announcement) -> Vec<String> {
    let mut differences = Vec::new();
    let mut compare = |what: &str, old: &str, new: &str| {
        if old != new {
            differences.push(format!("{what} from '{old}' to '{new}'"));
        }
    };
    // A member whose settings name no weight or zone keeps the one it has.
    if new.weight_given {
        compare("weight", &old.weight.to_string(), &new.weight.to_string());
    }
    if !new.zone.is_empty() {
        compare("zone", &old.zone, &new.zone);
    }
    if old.given_name() != new.given_name() {
        compare("name", &old.name(), &new.name());
    }
    compare("client address", &old.client_addr, &new.client_addr);
    compare("peer addresses", &old.peer_addrs.join(" "), &new.peer_addrs.join(" "));
    compare("build", old.version(), new.version());
    differences
}
