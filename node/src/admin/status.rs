//! Answers to operators' queries: from the data of this node, with the age of the data.

use std::collections::HashMap;
use std::net::IpAddr;
use std::path::PathBuf;

use caskade_api::advice::{CHECKED_SETTINGS, NO_SECRET_WARNING, SHARED_SETTINGS};
use caskade_api::sorting::IndexSort;
use caskade_api::{
    Event, NodeCondition, NodeRow, Nodes, PeerStats, STORE_FOLDER, SnapshotMade, Status, Task,
};
use caskade_base::id::NodeId;
use caskade_cluster::state::operations::Membership;
use caskade_cluster::state::time::is_wrong;
use caskade_cluster::state::{ClusterState, MemberStatus, plan, view};
use caskade_cluster::topology::{Spread, may_vote};
use caskade_config::logging;
use caskade_engine::slots::all_partitions;

use super::Admin;
use crate::member::{BUILD, Heard, clock_text};

/// Age of a report, in milliseconds, above which it no longer counts as present.
const REPORT_FRESH_MS: u64 = 10_000;

impl Admin {
    /// `CASK.STATUS`, for a caller in this process.
    pub fn status(&self) -> Status {
        self.status_for(None)
    }

    /// Returns the warning for a zone whose loss would stop the cluster, if other voters could avoid that.
    fn voters_warning(&self, state: &ClusterState) -> Option<String> {
        let spread = Spread { voters: &self.topology.voters(), members: &may_vote(state) };
        spread.avoidable_majority().map(|zone| {
            format!(
                "zone '{zone}' has a majority of the voters, so its loss would stop the cluster. The \
                 coordinator moves a vote to another zone once all voters are up: start those that are down"
            )
        })
    }

    /// `CASK.STATUS`, for a client that has connected to the address `local`.
    pub(crate) fn status_for(&self, local: Option<IpAddr>) -> Status {
        let state = self.topology.state();
        let mut status = self.judged_status(&state);
        // Both lists are in the order of the members.
        for (shown, member) in status.members.iter_mut().zip(state.members.values()) {
            shown.client_addr = self.addresses.client_place(&member.announcement, local).bracketed();
        }
        status.build = BUILD.to_owned();
        status.cluster_id = self.cluster_id.to_string();
        status.coordinator = self.topology.coordinator().map(|node| node.to_string());
        status.voters = self.topology.voters().iter().map(ToString::to_string).collect();
        status.tasks = self.cluster_tasks();
        status.peers = self.peer_figures();
        status.log_lines_dropped = logging::dropped_lines();
        status.counter_ages_s = self.counter_ages.lock().ages_s(self.host.monotonic_ms());
        status.disk = self.disk_status();
        status.limits = self.plane.capacity().limits();
        status.together = self.member.kept_together(&state);
        status.shared_flags = self.shared_flags();
        status.rolled_back = self.plane.rolled_back();
        status.warnings.extend(self.disk_warnings(&state));
        status.plan = plan::status(&state, &status.tasks);
        if status.coordinator.is_none() && state.epoch > 0 {
            status.warnings.insert(0, view::no_coordinator_in(&state, &self.topology.voters()));
        }
        status.warnings.extend(self.voters_warning(&state));
        status.fork = self.control.fork_text();
        status.warnings.splice(..0, status.fork.clone());
        status.secrets_of_next.clone_from(&self.secrets.of_next.lock());
        status.lacks_secret = self.settings.cluster_secret_file.is_none();
        if status.lacks_secret && !self.settings.peer_listen.ip().is_loopback() {
            status.warnings.push(NO_SECRET_WARNING.into());
        }
        status.warnings.extend(self.damage_warnings(&state));
        status.client_pause = self.pause_text();
        status
            .warnings
            .extend(status.client_pause.as_ref().map(|it| format!("{it}; CLIENT UNPAUSE ends it")));
        for (node, offset_ms) in self.wrong_clocks() {
            status
                .warnings
                .push(format!("{}: correct it (NTP)", clock_text(&state.name_of(node), offset_ms)));
        }
        if self.plane.store_failed() {
            status.warnings.push(
                "this node's store failed (not for lack of space): it serves nothing until its disk is \
                 repaired and it is restarted"
                    .into(),
            );
        }
        status
    }

    fn pause_text(&self) -> Option<String> {
        let now_ms = self.plane.cluster_ms();
        let pause = self.plane.directory().pause_at(now_ms)?;
        let (held, left_s) =
            (if pause.all { "all commands" } else { "the writes" }, (pause.until_ms - now_ms).div_ceil(1000));
        Some(format!("CLIENT PAUSE holds {held} of clients for another {left_s} s"))
    }

    fn shared_flags(&self) -> Vec<String> {
        let is_shared = |key: &str| SHARED_SETTINGS.contains(&key) || CHECKED_SETTINGS.contains(&key);
        let mut given = caskade_config::pairs(&self.settings);
        given.retain(|(key, _)| is_shared(key) && self.settings.is_explicit(key));
        given.iter().map(|(key, value)| format!("--{}={value}", key.replace('_', "-"))).collect()
    }

    /// Returns the status by the committed state, with the conditions of this node and of the members.
    fn judged_status(&self, state: &ClusterState) -> Status {
        let mut status = view::status(state);
        status.node_id = self.id.to_string();
        status.state = self.condition(state).to_owned();
        let (heard, now_ms) = (self.member.heard(), self.host.monotonic_ms());
        let ages_ms = state.members.keys().map(|node| Some(now_ms.saturating_sub(heard.get(node)?.at_ms)));
        let members = status.members.iter().zip(ages_ms);
        let conditions: Vec<NodeCondition> =
            members.map(|(member, age_ms)| NodeCondition::of_member(member, age_ms, &status)).collect();
        for (member, condition) in status.members.iter_mut().zip(conditions) {
            condition.word().clone_into(&mut member.condition);
        }
        status
    }

    /// Returns the members whose wall clocks differ from cluster time by more than half a second, with the
    /// last reported difference.
    fn wrong_clocks(&self) -> Vec<(NodeId, i64)> {
        let (state, heard, now_ms) = (self.topology.state(), self.member.heard(), self.host.monotonic_ms());
        let fresh = |node: &NodeId| heard.get(node).filter(|heard| heard.at_ms + REPORT_FRESH_MS > now_ms);
        let offset = |node: &NodeId| Some((*node, fresh(node)?.report.row.clock_offset_ms?));
        state.members.keys().filter_map(offset).filter(|(_, offset_ms)| is_wrong(*offset_ms, false)).collect()
    }

    fn condition(&self, state: &ClusterState) -> &'static str {
        if self.lifecycle.is_stopping() {
            "stopping"
        } else if state.member(self.id).is_none() {
            "joining"
        } else if self.member.is_serving() {
            "serving"
        } else if self.plane.has_lease() {
            "starting"
        } else {
            "no-lease"
        }
    }

    /// `CASK.NODES`, for a client that has connected to the address `local`.
    pub(crate) fn nodes(&self, local: Option<IpAddr>) -> Nodes {
        let (state, heard) = (self.topology.state(), self.member.heard());
        let coordinator = self.topology.coordinator();
        let mut nodes: Vec<NodeRow> =
            state.members.keys().map(|node| self.node_row(*node, &state, &heard, local)).collect();
        let joining = heard.iter().filter(|(node, heard)| {
            let is_fresh = heard.at_ms + REPORT_FRESH_MS > self.host.monotonic_ms();
            // A removed node does not join.
            state.membership(**node) == Membership::Unknown && is_fresh
        });
        nodes.extend(joining.map(|(node, _)| self.node_row(*node, &state, &heard, local)));
        let coordinator = coordinator.map(|node| node.to_string());
        for row in &mut nodes {
            row.coordinator = Some(&row.id) == coordinator.as_ref();
        }
        // The last report of a node that is down has the copies of that time. The members are the first rows.
        for (row, node) in nodes.iter_mut().zip(state.members.keys()).filter(|(_, node)| !state.is_up(**node))
        {
            row.partitions = state.replicas_on(*node).count() as u32;
        }
        let mut nodes = Nodes { now_ms: self.host.wall_ms(), nodes };
        nodes.judge(&self.judged_status(&state));
        nodes
    }

    fn node_row(
        &self,
        node: NodeId,
        state: &ClusterState,
        heard: &HashMap<NodeId, Heard>,
        local: Option<IpAddr>,
    ) -> NodeRow {
        let mut row = match heard.get(&node) {
            Some(heard) => NodeRow {
                report_age_ms: Some(self.host.monotonic_ms().saturating_sub(heard.at_ms)),
                ..heard.report.row.clone()
            },
            None => NodeRow::default(),
        };
        row.id = node.to_string();
        row.asked = node == self.id;
        match state.member(node) {
            Some(member) => {
                let up = member.status == MemberStatus::Up;
                row.state = if up { "up" } else { "down" }.to_owned();
                row.client_addr = self.addresses.client_place(&member.announcement, local).bracketed();
                state.zone_of(member).clone_into(&mut row.zone);
                row.weight = state.weight_of(member);
                member.announcement.version().clone_into(&mut row.build);
                row.name = state.name_of(node);
            }
            None => {
                row.state = "joining".to_owned();
                if let Some(heard) = heard.get(&node) {
                    row.name = state.name_among_members(&heard.report.announcement);
                    row.client_addr =
                        self.addresses.client_place(&heard.report.announcement, local).bracketed();
                }
            }
        }
        row
    }

    /// Returns the counters of the peer network.
    pub(crate) fn peer_figures(&self) -> PeerStats {
        let stats = self.peers.stats();
        PeerStats {
            connected: stats.peers as u64,
            calls_open: stats.calls_open as u64,
            queued_bytes: stats.queued_bytes as u64,
            calls_sent: stats.calls_sent,
            calls_lost: stats.calls_lost,
            calls_received: stats.calls_received,
            bytes_sent: stats.bytes_sent,
            bytes_received: stats.bytes_received,
            gossip_sent: stats.gossip_sent,
            gossip_received: stats.gossip_received,
            dials_failed: stats.dials_failed,
            refused: self.peers.refusals().counts(),
        }
    }

    /// `CASK.TASKS`: the copies that all nodes make, according to their recent reports.
    pub(crate) fn cluster_tasks(&self) -> Vec<Task> {
        let now = self.host.monotonic_ms();
        let mut tasks = self.plane.report_tasks();
        for (node, heard) in self.member.heard() {
            if node != self.id && heard.at_ms + REPORT_FRESH_MS > now {
                tasks.extend(heard.report.tasks);
            }
        }
        tasks.index_sort_by(|a, b| a.id.cmp(&b.id));
        tasks
    }

    /// `CASK.EVENTS`.
    pub fn newest_events(&self, count: usize) -> Vec<Event> {
        self.member.events().newest(count)
    }

    /// `CASK.SNAPSHOT`: makes a snapshot of this node's store in a directory that is missing or empty.
    pub(crate) async fn snapshot_store(&self, directory: PathBuf) -> Result<SnapshotMade, String> {
        let path = self.settings.data_dir.join(&directory);
        if directory.as_os_str().is_empty() || path.starts_with(self.settings.data_dir.join(STORE_FOLDER)) {
            return Err(
                "name a directory for the snapshot outside the store's own directory; nothing was made"
                    .into(),
            );
        }
        let Ok(_one_at_a_time) = self.snapshots.try_lock() else {
            return Err("another snapshot is being made; nothing was made; try again".into());
        };
        self.plane.settle_shares().await.map_err(|failure| failure.to_string())?;
        let engine = self.plane.engine().clone();
        let to = path.clone();
        let made = tokio::task::spawn_blocking(move || engine.snapshot(&to)).await;
        let made = made.map_err(|error| format!("the snapshot was not completed: {error}"))?;
        let made = made.map_err(|error| error.to_string())?;
        let path = std::path::absolute(&path).unwrap_or(path).display().to_string();
        Ok(SnapshotMade { path, data_files: made.data_files as u64, data_bytes: made.data_bytes })
    }

    /// `CASK.DIGESTS`: for every partition of which this node has a copy, the node's role, the keys, the
    /// digest, and the newest version.
    pub(crate) fn digests(&self) -> Vec<Option<(String, u64, String, u64)>> {
        let copy = |partition| {
            let (role, keys, digest) = self.plane.copy_of(partition)?;
            Some((
                role.to_owned(),
                keys,
                format!("{digest:016x}"),
                self.plane.walker().newest_version(partition),
            ))
        };
        all_partitions().map(copy).collect()
    }
}
