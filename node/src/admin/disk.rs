//! The disks of the cluster, as this node reports them to operators.

use std::collections::BTreeMap;

use caskade_api::{DISK_OVERDUE, DiskStatus};
use caskade_base::disk::DiskState;
use caskade_base::id::NodeId;
use caskade_cluster::state::ClusterState;
use caskade_cluster::state::plan::{DiskRoom, DiskRooms};

use super::Admin;
use crate::member::{Heard, overdue_text};

impl Admin {
    /// Returns the space on this node's disk, for its status.
    pub(crate) fn disk_status(&self) -> DiskStatus {
        let (disk, engine) = (self.plane.disks().own(), self.plane.engine().stats());
        DiskStatus {
            state: self.member.disk_word().to_owned(),
            free_bytes: disk.space.free_bytes,
            total_bytes: disk.space.total_bytes,
            low_bytes: disk.marks.low,
            minimum_bytes: disk.marks.minimum,
            days_left: disk.forecast.map(|forecast| forecast.days_left),
            trend_s: disk.forecast.map_or(0, |forecast| forecast.base_s),
            store_bytes: engine.disk_bytes,
            live_bytes: engine.stored_live_bytes(),
        }
    }

    /// Returns a warning for each node whose disk is overdue, low or worse, according to its report.
    pub(crate) fn disk_warnings(&self, state: &ClusterState) -> Vec<String> {
        let mut disks: BTreeMap<NodeId, DiskState> = BTreeMap::new();
        for (node, heard) in self.member.heard() {
            if let Some(disk) = DiskState::from_word(&heard.report.row.disk_state)
                && state.is_up(node)
            {
                disks.insert(node, disk);
            }
        }
        disks.insert(self.id, self.plane.disks().own_state());
        let text = |(node, disk): (NodeId, DiskState)| match disk {
            DiskState::Ok => None,
            DiskState::Low => Some(format!(
                "the disk of node {} is low: delete keys, enlarge its file system or add a node before it \
                 reaches its minimum (`caskctl nodes` shows the space)",
                state.name_of(node)
            )),
            DiskState::Minimum | DiskState::Full => Some(format!(
                "the disk of node {} is at its minimum: writes that add data to its copies are rejected, \
                 reads and deletes work; delete keys, enlarge its file system or add a node",
                state.name_of(node)
            )),
        };
        let is_overdue = |node: &NodeId| match *node == self.id {
            true => self.member.disk_word() == DISK_OVERDUE,
            false => self.plane.is_overdue(*node),
        };
        let overdue =
            state.members.keys().copied().filter(is_overdue).map(|node| overdue_text(&state.name_of(node)));
        overdue.chain(disks.into_iter().filter_map(text)).collect()
    }

    /// Returns the space on every node's disk, according to the reports.
    pub(crate) fn disk_rooms(&self) -> DiskRooms {
        let row = |(node, heard): (NodeId, Heard)| {
            let row = heard.report.row;
            let room = DiskRoom { free: row.disk_free_bytes, low: row.disk_low_bytes };
            (row.disk_total_bytes > 0).then_some((node, room))
        };
        let mut rooms: DiskRooms = self.member.heard().into_iter().filter_map(row).collect();
        let own = self.plane.disks().own();
        rooms.insert(self.id, DiskRoom { free: own.space.free_bytes, low: own.marks.low });
        rooms
    }
}
