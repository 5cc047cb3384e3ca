//! Reports: this node's gossip about itself every second, and the reports it has received from other nodes.
//!
//! For any size of the cluster and any changes, no node receives more than [`HEARD_PER_S_MAX`] reports a
//! second on average: see [`ReportSchedule`].

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use caskade_api::NodeRow;
use caskade_api::pacer::load_of;
use caskade_base::disk::DiskState;
use caskade_base::id::NodeId;
use caskade_cluster::net::{Refused, wire};
use caskade_cluster::state::Announcement;
use caskade_cluster::state::report::{HomeSize, NodeReport, REPORT_BYTES_MAX};
use caskade_cluster::state::starts::Mark;
use caskade_engine::spaces::Database;
use caskade_frontend::stats::Snapshot;
use parking_lot::Mutex;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::Member;
use super::counters::Counters;
use super::original::has_moved;

/// Time between two reports in a small cluster.
const INTERVAL_MS: u64 = 1000;
/// Maximum of reports that one node should receive per second.
const HEARD_PER_S_MAX: u64 = 50;
/// Shortest time between two reports of one node.
const GAP_MS: u64 = 100;
/// Maximum of nodes whose reports are kept. Further nodes are not shown.
const HEARD_MAX: usize = 4096;
/// Age up to which the load in a report counts as present.
const FRESH_MS: u64 = 3 * INTERVAL_MS;

/// A report, and the time of its arrival on the monotonic clock.
#[derive(Clone, Debug)]
pub(crate) struct Heard {
    pub(crate) at_ms: u64,
    pub(crate) report: NodeReport,
    homes: Vec<HomeSize>,
    /// The id of the boot of the sender's machine.
    boot: Option<u64>,
}

/// Decodes a report and what follows it: from version 2 on the mark of the sender's directory, and from
/// version 4 on the sizes of the homes that the sender leads, if there are any. From version 5 on they are
/// always there, and so are its pressure and the number of its keys. Version 6 adds the uses of its memory,
/// and its `min_replicas_to_write`; version 7 the id of its boot, the bytes that compression saves, and
/// its use of the CPU.
fn decode(data: &[u8], at_ms: u64) -> Result<(Heard, Option<u64>), wire::WireError> {
    let (mut report, used) = wire::decode_first::<NodeReport, REPORT_BYTES_MAX>(data)?;
    let rest = data.get(used..).unwrap_or_default();
    if rest.is_empty() {
        return Ok((Heard { at_ms, report, homes: Vec::new(), boot: None }, None));
    }
    if let Ok(((mark, homes, pressure, keys), used)) = wire::decode_first::<_, REPORT_BYTES_MAX>(rest) {
        let mut boot: Option<u64> = None;
        if let Some(rest) = rest.get(used..).filter(|rest| !rest.is_empty()) {
            let (added, used) = wire::decode_first::<(_, _), REPORT_BYTES_MAX>(rest)?;
            (report.row.memory_uses, report.row.followers_min) = Some(added).unzip();
            let rest = rest.get(used..).filter(|rest| !rest.is_empty());
            if let Some(rest) = rest {
                let (id, saved_bytes, cpu_percent) =
                    wire::decode::<(u64, u64, Option<f64>), REPORT_BYTES_MAX>(rest)?;
                boot = Some(id);
                report.row.saved_bytes = saved_bytes;
                report.row.cpu_percent = cpu_percent;
            }
        }
        report.row.pressure = pressure;
        report.row.keys = keys;
        return Ok((Heard { at_ms, report, homes, boot }, Some(mark)));
    }
    let (mark, homes) = match wire::decode::<u64, REPORT_BYTES_MAX>(rest) {
        Ok(mark) => (mark, Vec::new()),
        Err(_) => wire::decode::<(u64, Vec<HomeSize>), REPORT_BYTES_MAX>(rest)?,
    };
    Ok((Heard { at_ms, report, homes, boot: None }, Some(mark)))
}

/// The last report of every node.
#[derive(Debug, Default)]
pub(super) struct Reports(Mutex<HashMap<NodeId, Heard>>);

impl Reports {
    /// Stores a report unless one of a newer incarnation is stored.
    fn note(&self, new: Heard) {
        let mut heard = self.0.lock();
        let node = new.report.announcement.node;
        let known = heard.get(&node).map(|heard| heard.report.announcement.incarnation);
        let stale = known.is_some_and(|known| known > new.report.announcement.incarnation);
        if !stale && (known.is_some() || heard.len() < HEARD_MAX) {
            heard.insert(node, new);
        }
    }

    /// Returns the figures of a node's last report.
    pub(super) fn row_of(&self, node: NodeId) -> Option<NodeRow> {
        self.0.lock().get(&node).map(|heard| heard.report.row.clone())
    }

    /// Returns the id of the boot in which this incarnation of a node runs.
    fn boot_of(&self, announced: &Announcement) -> Option<u64> {
        let heard = self.0.lock();
        heard
            .get(&announced.node)
            .filter(|it| it.report.announcement.incarnation == announced.incarnation)?
            .boot
    }

    /// Returns the size of a stored database in a node's last report.
    pub(super) fn home_size(&self, node: NodeId, stored: Database) -> Option<HomeSize> {
        self.0.lock().get(&node)?.homes.iter().find(|size| size.stored == stored).copied()
    }

    /// Returns the commands a second of the clients of all nodes, and the mean of the nodes' 99th percentiles
    /// in microseconds, weighted by their commands. `own` has both for `node`, and replaces its report.
    fn load(&self, node: NodeId, own: (u64, u64), now_ms: u64) -> (u64, u64) {
        let heard = self.0.lock();
        let others =
            heard.iter().filter(|(other, heard)| **other != node && now_ms <= heard.at_ms + FRESH_MS);
        let loads = others.map(|(_, heard)| (heard.report.row.ops_per_s, heard.report.row.latency_p99_us));
        load_of(loads.chain([(own.0 as f64, own.1)]))
    }

    /// Returns every node's last report.
    pub(super) fn all(&self) -> HashMap<NodeId, Heard> {
        self.0.lock().clone()
    }
}

/// Time of a node's next report. The nodes of a large cluster learn of a change, or start, at the same time,
/// but report at different times: each node's pause is derived from its id.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct ReportSchedule {
    /// Time until the next report if nothing changes.
    pause_ms: u64,
    /// Shortest time from the last report to one about a change; `None` if changes wait for the regular
    /// report.
    gap_ms: Option<u64>,
}

impl ReportSchedule {
    /// Returns the schedule of a node's report with this number, in a cluster of `members`.
    fn of(members: u64, node: NodeId, number: u64) -> Self {
        let spacing_ms = members * 1000 / HEARD_PER_S_MAX;
        if spacing_ms < INTERVAL_MS {
            return Self { pause_ms: INTERVAL_MS, gap_ms: Some(GAP_MS.max(spacing_ms)) };
        }
        let drawn = xxh3_64_with_seed(node.as_bytes(), number) % spacing_ms;
        // The first report is due at any time of the interval; each later one after a whole interval, plus or
        // minus a quarter.
        let pause_ms = if number == 0 { drawn } else { spacing_ms * 3 / 4 + drawn / 2 };
        Self { pause_ms, gap_ms: None }
    }
}

impl Member {
    /// Returns the commands a second of the clients of all nodes, and their p99 in microseconds. Background
    /// work here also delays the requests that other nodes forward or replicate to this one.
    pub(crate) fn load_of_all_clients(&self, own: &Snapshot) -> (u64, u64) {
        self.reports.load(self.id, (own.commands_per_s, own.latency_p99_us), self.host.monotonic_ms())
    }

    /// Publishes a report every second and immediately after a change; less often in a large cluster.
    pub(crate) async fn run_reports(self: Arc<Self>) {
        let mut states = self.topology.watch();
        let own_boot: u64 = self.host.boot();
        let mut previous: Counters = self.counters();
        for number in 0.. {
            // Do not mark the state as seen here: a state that arrived during the last report must be
            // reported at once.
            let members = states.borrow().members.len() as u64;
            let begun_ms = self.host.monotonic_ms();
            let ReportSchedule { pause_ms, gap_ms } = ReportSchedule::of(members, self.id, number);
            let pause = tokio::time::sleep(Duration::from_millis(pause_ms));
            let changed = async {
                match gap_ms {
                    Some(_) => states.changed().await,
                    None => std::future::pending().await,
                }
            };
            tokio::select! {
                biased;
                changed = changed => match changed {
                    Ok(()) => {
                        let earliest_ms = begun_ms + gap_ms.unwrap_or(GAP_MS);
                        let left_ms = earliest_ms.saturating_sub(self.host.monotonic_ms());
                        tokio::time::sleep(Duration::from_millis(left_ms)).await;
                    }
                    // The topology log has stopped: no more reports are needed.
                    Err(_) => return,
                },
                () = pause => {}
            }
            let present: Counters = self.counters();
            let row = self.row(&previous, &present);
            if present.at_ms >= previous.at_ms + INTERVAL_MS {
                previous = present;
                self.save_marks();
            }
            let report = self.report(row);
            let homes = self.measure_homes();
            let boot: Option<u64> = self.plane.state().uses_protocol_7().then_some(own_boot);
            self.peers.publish(match self.mark_to_report(report.announcement.incarnation) {
                Some(mark) => {
                    let row = &report.row;
                    let added = (row.memory_uses.unwrap_or_default(), row.followers_min.unwrap_or(0));
                    let fields = (&report, mark, &homes, row.pressure, row.keys, added);
                    boot.map_or_else(
                        || wire::encode(&fields),
                        |boot| wire::encode(&(&fields, boot, row.saved_bytes, row.cpu_percent)),
                    )
                }
                None => wire::encode(&report),
            });
            self.note_clock(self.id, report.row.clock_offset_ms);
            self.reports.note(Heard { at_ms: self.host.monotonic_ms(), report, homes, boot });
            if self.control.is_coordinator() && self.is_serving() {
                self.record_reported();
            }
        }
    }

    /// Proposes to record what the ring needs of the reports, if that is due. Each report repeats it.
    fn record_reported(&self) {
        let state = self.plane.state();
        for change in
            self.weighing_due(&state).into_iter().chain(state.kernels_due(|it| self.reports.boot_of(it)))
        {
            let control = Arc::clone(&self.control);
            self.host.spawn(async move {
                if let Err(error) = control.propose_here(vec![change]).await {
                    tracing::debug!(%error, "could not record the sizes or the machines; this node retries");
                }
            });
        }
    }

    fn report(&self, row: NodeRow) -> NodeReport {
        let state = self.topology.state();
        NodeReport {
            cluster_id: self.cluster_id,
            announcement: self.announcement(),
            ring_hash: state.ring_hash(),
            row,
            tasks: self.plane.report_tasks(),
        }
    }

    /// Handles a report that a peer published.
    pub(crate) fn on_report(&self, from: NodeId, data: &[u8]) {
        let (heard, mark) = match decode(data, self.host.monotonic_ms()) {
            Ok(decoded) => decoded,
            Err(error) => return self.control.note_refused(Refused::Message, from, &error),
        };
        let report = &heard.report;
        let announced = &report.announcement;
        if report.cluster_id != self.cluster_id {
            let why = format_args!("a report of cluster {}", report.cluster_id);
            return self.control.note_refused(Refused::OtherCluster, from, &why);
        }
        if announced.node != from {
            return self.control.note_refused(Refused::Message, from, &"a report in another node's name");
        }
        if self.control.is_over(announced) {
            return;
        }
        let state = self.topology.state();
        let known = state.members.get(&from).map(|member| member.announcement.incarnation);
        // A node of another generation is registered when it returns under this one.
        let of_this = report.row.epoch == 0 || report.row.epoch >> 32 == state.epoch >> 32;
        if of_this && known.is_none_or(|known| known < announced.incarnation) {
            self.addresses.note(announced);
            // A member at a new address may be a copy: it asks for its registration after the verdict.
            let may_be_copy = has_moved(&state, from, &announced.peer_addrs);
            if self.control.is_coordinator() && !self.lifecycle.is_stopping() && !may_be_copy {
                self.coordinator.register_heard(announced);
            }
        }
        if let Some(count) = mark {
            self.marks.note(&self.plane.state(), from, Mark { incarnation: announced.incarnation, count });
        }
        self.note_clock(from, report.row.clock_offset_ms);
        if known.is_some() {
            self.note_disk_word(from, &report.row.disk_state);
            self.plane.memory().note(from, report.row.pressure.memory_state);
        }
        if let Some(disk) = DiskState::from_word(&report.row.disk_state) {
            self.plane.disks().note(from, disk);
        }
        self.reports.note(heard);
    }
}

#[cfg(test)]
mod tests {
    use caskade_base::id::ClusterId;
    use caskade_cluster::state::samples;

    use super::*;

    fn node(number: u64) -> NodeId {
        let mut bytes = [0; 32];
        bytes[..8].copy_from_slice(&number.to_le_bytes());
        NodeId::from_bytes(bytes)
    }

    #[test]
    fn node_without_clients_sees_the_latency_of_the_clients_of_others() {
        let reports = Reports::default();
        for (number, ops_per_s, latency_p99_us, at_ms) in
            [(1, 500.0, 9, 5000), (2, 300.0, 1000, 5000), (3, 100.0, 5000, 5000), (4, 900.0, 9, 1000)]
        {
            let report = NodeReport {
                cluster_id: ClusterId::default(),
                announcement: samples::announcement(number, 1),
                ring_hash: 0,
                row: NodeRow { ops_per_s, latency_p99_us, ..NodeRow::default() },
                tasks: Vec::new(),
            };
            reports.note(Heard { at_ms, report, homes: Vec::new(), boot: None });
        }
        let load = |own, now_ms| reports.load(samples::node(1), own, now_ms);
        assert_eq!(load((0, 0), 5000), (400, 2000), "its own report and an old one do not count");
        assert_eq!(load((400, 4000), 5000), (800, 3000));
        assert_eq!(load((0, 0), 9000), (0, 0));
    }

    #[test]
    fn small_clusters_report_every_second_and_at_once_when_something_changed() {
        for members in [0, 1, 3, 5] {
            assert_eq!(
                ReportSchedule::of(members, node(1), 7),
                ReportSchedule { pause_ms: 1000, gap_ms: Some(100) }
            );
        }
    }

    #[test]
    fn no_node_hears_more_than_fifty_reports_a_second_whatever_changes() {
        for members in [3_u64, 5, 20, 49, 50, 200, 1000, 4000] {
            let shortest_ms = |schedule: ReportSchedule| schedule.gap_ms.unwrap_or(schedule.pause_ms);
            let all = (0..members)
                .flat_map(|n| (1..=20).map(move |number| ReportSchedule::of(members, node(n), number)));
            let sum: u64 = all.map(shortest_ms).sum();
            let heard_per_s = members as f64 * 1000.0 / (sum as f64 / (members * 20) as f64);
            assert!(
                heard_per_s < HEARD_PER_S_MAX as f64 * 1.05,
                "{members} members: {heard_per_s:.1} a second"
            );
        }
    }

    #[test]
    fn nodes_that_start_at_one_time_report_at_different_times() {
        let mut in_second = [0; 20];
        for n in 0..1000 {
            in_second[(ReportSchedule::of(1000, node(n), 0).pause_ms / 1000) as usize] += 1;
        }
        assert!(in_second.iter().all(|reports| (20..=100).contains(reports)), "{in_second:?}");
    }
}
