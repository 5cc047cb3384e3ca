//! Events of operators' settings and operations; as details, the digests with which copies became in-sync.

use std::collections::{BTreeMap, BTreeSet};

use caskade_api::databases::{Databases, Move};
use caskade_base::databases::Numbering;
use caskade_base::documents::{Document, DocumentName, SharedSettings};
use caskade_base::id::{Epoch, NodeId, Partition};

use super::partitions::STEP;
use super::{Differences, Kind, Severity, counted};
use crate::state::operations::Promotion;

/// Maximum number of nodes with an event each for the same fact; beyond it, one event summarizes all.
const REPORTED_MAX: usize = 4;

impl Differences<'_> {
    pub(super) fn operations(&mut self) {
        self.membership();
        self.settings();
        self.digests();
        let (old, new) = (self.old.protocol_version, self.new.protocol_version);
        if old != new {
            let message =
                format!("the cluster uses version {new} of the peer protocol from now on (before: {old})");
            self.report(Severity::Info, Kind::Member, None, message);
        }
        self.correction();
    }

    /// Reports a step of the time that clients see.
    fn correction(&mut self) {
        let step_ms = self.new.correction_ms().saturating_sub(self.old.correction_ms());
        if step_ms != 0 {
            let message = format!(
                "the cluster has set its time {} by {}, to follow the wall clocks of most nodes; relative \
                 TTLs keep their length",
                if step_ms < 0 { "back" } else { "forward" },
                caskade_api::seconds(step_ms.unsigned_abs() / 1000)
            );
            self.report(Severity::Warning, Kind::Clock, None, message);
        }
    }

    /// Reports nodes that begin to leave, stay after an aborted plan, or wait for a rebalance.
    fn membership(&mut self) {
        let (old, new) = (&self.old.placement, &self.new.placement);
        let begun: BTreeSet<NodeId> = new.leaving.difference(&old.leaving).copied().collect();
        let stays = |node: &&NodeId| self.new.members.contains_key(node);
        let ended: BTreeSet<NodeId> = old.leaving.difference(&new.leaving).filter(stays).copied().collect();
        let waits: BTreeSet<NodeId> = new.waiting.difference(&old.waiting).copied().collect();
        for (nodes, what) in [
            (begun, "leaves: its copies are made on other nodes, then it is no longer a member"),
            (ended, "stays a member: its leaving was aborted"),
            (waits, "holds no data until a rebalance"),
        ] {
            if nodes.len() > REPORTED_MAX {
                self.report(
                    Severity::Info,
                    Kind::Member,
                    None,
                    format!("each of {} {what}", self.named(&nodes)),
                );
                continue;
            }
            for node in nodes {
                self.report(
                    Severity::Info,
                    Kind::Member,
                    Some(node),
                    format!("node {} {what}", self.name_of(node)),
                );
            }
        }
    }

    /// Reports what operators set: a paused plan, the pace of copying, whether a join gets data at once, and
    /// the texts that all nodes share.
    fn settings(&mut self) {
        let (old, new) = (self.old, self.new);
        if let Some(plan) = self.new.plans.running.as_ref().filter(|_| old.plans.paused != new.plans.paused) {
            let what = if new.plans.paused { "is paused" } else { "continues" };
            self.report(Severity::Info, Kind::Plan, None, format!("plan {} {what}", plan.id));
        }
        if old.throttle_bytes_per_s != new.throttle_bytes_per_s {
            let message = match new.throttle_bytes_per_s {
                Some(rate) => format!("every node copies at {rate} bytes a second at most"),
                None => "every node copies at the pace of its own setting".to_owned(),
            };
            self.report(Severity::Info, Kind::Plan, None, message);
        }
        if old.manual_rebalance != new.manual_rebalance {
            let what = if new.manual_rebalance { "wait for a rebalance" } else { "receive data at once" };
            self.report(Severity::Info, Kind::Plan, None, format!("nodes that join {what}"));
        }
        let texts = [old, new].map(|state| state.documents.get(&DocumentName::DATABASES));
        let read = |text: Option<&Document>| text.map(Numbering::read).unwrap_or_default().databases;
        if texts[0] != texts[1]
            && let Some(step) = step_of_move(&read(texts[0]), &read(texts[1]))
        {
            self.report(Severity::Info, Kind::Admin, None, step);
        }
        let of_operators =
            new.documents.iter().filter(|(name, _)| !matches!(name, DocumentName::Part { .. }));
        for (name, text) in of_operators.filter(|(name, text)| old.documents.get(name) != Some(text)) {
            if *name == DocumentName::Settings && !SharedSettings::differ(old.documents.get(name), text) {
                continue;
            }
            let message = format!("changed for the whole cluster: {}", name.content());
            self.report(Severity::Info, Kind::Admin, None, message);
        }
    }

    /// Reports the digests of copies that became in-sync: one line each time [`STEP`] copies to a node are
    /// complete, and one at the end. The line of a single copy has the digest of both sides. That of several
    /// has the sums of their digests (mod 2^64), since the node returned or the plan began.
    fn digests(&mut self) {
        let mut made: BTreeMap<NodeId, u32> = BTreeMap::new();
        let promotions = self.changed.iter().filter_map(|partition| self.new.promotions.get(partition));
        for promotion in promotions.filter(|promotion| promotion.epoch > self.old.epoch) {
            *made.entry(promotion.node).or_default() += 1;
        }
        if made.is_empty() {
            return;
        }
        let mut to_go: BTreeMap<NodeId, u32> = BTreeMap::new();
        for (_, _, replica) in self.new.copies_in_progress() {
            *to_go.entry(replica.node).or_default() += 1;
        }
        let mut due: Vec<(NodeId, Vec<(Partition, Promotion)>)> = Vec::new();
        for (node, made) in made {
            let left = to_go.get(&node).copied().unwrap_or(0);
            if left.div_ceil(STEP) == (left + made).div_ceil(STEP) {
                continue;
            }
            let since = self.copying_since(node);
            let promotions =
                self.new.promotions.iter().map(|(partition, promotion)| (*partition, *promotion));
            let of_node =
                promotions.filter(|(_, promotion)| promotion.node == node && promotion.epoch > since);
            due.push((node, of_node.collect()));
        }
        if due.len() > REPORTED_MAX {
            let nodes = self.named(&due.iter().map(|(node, _)| *node).collect());
            let all: Vec<(Partition, Promotion)> =
                due.into_iter().flat_map(|(_, promotions)| promotions).collect();
            return self.details.push(format!("{nodes}: {}", sums(&all)));
        }
        for (node, promotions) in due {
            let message = match promotions[..] {
                [(partition, promotion)] => format!(
                    "partition {partition} is in-sync on node {}: digest {:016x} on its primary, {:016x} \
                     there",
                    self.name_of(node),
                    promotion.source_digest,
                    promotion.target_digest
                ),
                _ => format!("node {}: {}", self.name_of(node), sums(&promotions)),
            };
            self.details.push(message);
        }
    }

    /// Returns the epoch in which the copying to a node began, as far as the states show.
    fn copying_since(&self, node: NodeId) -> Epoch {
        let plan =
            self.new.plans.running.as_ref().or(self.old.plans.running.as_ref()).map_or(0, |plan| plan.epoch);
        plan.max(self.new.member(node).map_or(0, |member| member.since))
    }
}

fn sums(promotions: &[(Partition, Promotion)]) -> String {
    let sum = |digest: fn(&Promotion) -> u64| {
        promotions.iter().fold(0_u64, |sum, (_, promotion)| sum.wrapping_add(digest(promotion)))
    };
    format!(
        "{} became in-sync, sum of digests {:016x} on their primaries, {:016x} there",
        counted(promotions.len() as u32, "partition"),
        sum(|promotion| promotion.source_digest),
        sum(|promotion| promotion.target_digest)
    )
}

/// Describes the step that a move has taken between two states, if it has.
fn step_of_move(former: &Databases, present: &Databases) -> Option<String> {
    let step = present.moving().or(former.moving()).filter(|_| former.moving() != present.moving());
    let Move { database, spare, is_switched, .. } = step?;
    let placement = |number| if present.is_together(number) { "kept together" } else { "spread" };
    Some(match (present.moving().is_some(), is_switched) {
        (true, false) => {
            format!("database {database} is copied into database {spare}, to be {}", placement(spare))
        }
        (true, true) => format!("clients use the new copy of database {database}"),
        (false, _) => format!("the move of database {database} has ended: it is {}", placement(database)),
    })
}
