//! The nodes as all screens show them: their names, their conditions, and which of their figures are known.

use std::collections::BTreeSet;

use caskade_api::{NodeCondition, NodeRow, Status};

use crate::model::Model;
use crate::units::short;

/// Columns of the end of an id, which stands in for a name.
pub(crate) const NAME_WIDTH_MIN: usize = 6;
/// Most columns of a name; a longer one is cut.
const NAME_WIDTH_MAX: usize = 32;

impl Model {
    fn status(&self) -> Option<&Status> {
        self.snapshot.as_ref().map(|snapshot| &snapshot.status)
    }

    pub(crate) fn node_rows(&self) -> &[NodeRow] {
        self.snapshot.as_ref().map_or(&[], |snapshot| &snapshot.nodes.nodes)
    }

    /// Returns the name of a node, the end of its id if it has none, or a dash for an empty id.
    pub fn name_of<'a>(&'a self, id: &'a str) -> &'a str {
        if id.is_empty() {
            return "-";
        }
        self.status().map_or_else(|| short(id), |status| status.name_of(id))
    }

    /// Gives each new member the first free letter, in the order of the names, and frees those of former
    /// members. The ring orders its shares by id, so a join would shift letters that follow their places.
    pub(crate) fn assign_letters(&mut self) {
        let rows = self.snapshot.iter().flat_map(|snapshot| &snapshot.nodes.nodes).map(|row| &row.id);
        let ids: Vec<&String> = rows.chain(self.ring.shares.iter().map(|share| &share.id)).collect();
        let members: BTreeSet<&String> = ids.iter().copied().collect();
        self.letters.retain(|id, _| members.contains(id));
        let taken: BTreeSet<usize> = self.letters.values().copied().collect();
        let mut free = (0_usize..).filter(|number| !taken.contains(number));
        for id in ids {
            self.letters.entry(id.clone()).or_insert_with(|| free.next().unwrap_or(usize::MAX));
        }
    }

    /// Returns the number of the letter and colour of the node at this place of the ring's shares.
    pub(crate) fn letter_of_share(&self, place: usize) -> usize {
        let id: Option<&String> = self.ring.shares.get(place).map(|share| &share.id);
        id.and_then(|id| self.letters.get(id)).copied().unwrap_or(place)
    }

    /// Returns the columns that the longest name takes where `room` columns are available.
    pub(crate) fn name_width(&self, room: usize) -> usize {
        let longest = self.node_rows().iter().map(|row| row.label().chars().count()).max();
        longest.unwrap_or(0).min(room).clamp(NAME_WIDTH_MIN, NAME_WIDTH_MAX)
    }

    /// Returns the condition of a node at the time of the last answer.
    pub(crate) fn condition_of(&self, row: &NodeRow) -> NodeCondition {
        match self.status() {
            Some(status) => NodeCondition::of(row, status),
            None => NodeCondition::of(row, &Status::default()),
        }
    }

    /// Returns whether the asked node may have missed changes of the cluster.
    pub(crate) fn lacks_lease(&self) -> bool {
        self.status().is_some_and(Status::lacks_lease)
    }

    /// Returns whether the last answer has a report of the node that was not old then.
    pub(crate) fn has_figures(&self, row: &NodeRow) -> bool {
        row.report_age_ms.zip(self.status()).is_some_and(|(age_ms, status)| !status.is_old(age_ms))
    }

    /// Returns whether the load in the node's report is the present one.
    pub(crate) fn has_load(&self, row: &NodeRow) -> bool {
        self.has_figures(row) && self.condition_of(row).runs() && self.stale_ms().is_none()
    }

    /// Returns how many of the partitions of which a node is primary it serves; `None`: that is unknown.
    pub(crate) fn served(&self, row: &NodeRow, primaries: u32) -> Option<u32> {
        match self.condition_of(row) {
            NodeCondition::Down | NodeCondition::NoLease => Some(0),
            NodeCondition::Silent => None,
            _ => Some(primaries),
        }
    }

    /// Returns whether a node is a member that is known to run.
    pub(crate) fn is_up(&self, row: &NodeRow) -> bool {
        row.state == "up" && self.condition_of(row).runs()
    }

    /// Formats the number of members that run; it is unknown while no node answers.
    pub(crate) fn count_up(&self) -> String {
        match self.stale_ms() {
            Some(_) => "?".to_owned(),
            None => self.node_rows().iter().filter(|row| self.is_up(row)).count().to_string(),
        }
    }
}
