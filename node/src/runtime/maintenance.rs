//! Periodic work of a node that belongs to no role.

use std::io::ErrorKind;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use caskade_api::Event;
use caskade_api::pacer::{Pacer, Sample};
use caskade_base::disk::DiskState;
use caskade_base::host::blocking;
use caskade_base::reserve;
use caskade_base::supervise::Part;
use caskade_frontend::stats::Snapshot;

use super::Node;
use crate::member::EventFile;

/// Time for which the copy of a partition that left this node is kept.
const RELEASE_GRACE_MS: u64 = 5_000;
/// Interval of the rounds that look for slow replicas and released partitions.
const MAINTENANCE_PAUSE: Duration = Duration::from_millis(500);
/// Number of those rounds between two reports to the copies of the tombstones that they may drop.
const CLEAN_ROUNDS: u32 = 4;
/// Interval at which the node checks that the reserve is complete.
const RESERVE_PAUSE: Duration = Duration::from_secs(5);
/// Interval at which the node checks that the disk was measured.
const MEASURED_PAUSE: Duration = Duration::from_millis(100);

impl Node {
    /// Maintains the partitions, and reports the end of the topology log.
    pub(super) async fn run_maintenance(self: Arc<Self>) {
        let (mut rounds, mut pacer) = (0_u32, Pacer::new(self.settings.background_p99_percent));
        let mut bytes_per_s = self.settings.background_bytes_per_s;
        loop {
            tokio::time::sleep(MAINTENANCE_PAUSE).await;
            rounds = rounds.wrapping_add(1);
            if let Some(reason) = self.topology.stopped()
                && !self.lifecycle.is_stopping()
            {
                self.host.supervisor().report(
                    Part::Topology.name(),
                    format!("the topology log of this node has stopped ({reason})"),
                );
                return std::future::pending().await;
            }
            self.plane.report_merged();
            self.plane.capacity().note_coordinator(self.topology.coordinator());
            self.log_notices();
            let snapshot = self.stats.snapshot();
            self.member.note_load(&snapshot);
            let settings = self.live.in_effect();
            pacer.set_target(settings.background_p99_percent);
            self.pace(&mut pacer, &snapshot, settings.background_bytes_per_s);
            if std::mem::replace(&mut bytes_per_s, settings.background_bytes_per_s) != bytes_per_s {
                self.plane.release_background_work();
            }
            let cleans = rounds.is_multiple_of(CLEAN_ROUNDS);
            let round = || {
                if cleans || self.plane.time().lacks_record() {
                    self.plane.time().record();
                }
                self.plane.maintain(cleans);
            };
            // The round takes the lock of every partition, whose holder may wait for the disk.
            self.plane.disk_waits().round(|| blocking(round));
            if self.member.is_serving() {
                self.plane.drop_released(RELEASE_GRACE_MS);
            }
        }
    }

    /// Sets the rates of background work by the pacer's limits; that of all work never exceeds `configured`.
    fn pace(&self, pacer: &mut Pacer, own: &Snapshot, configured: u64) {
        let engine = self.plane.engine();
        let (all, copies) = (engine.budget().whole(), self.plane.copies_budget());
        let (commands_per_s, p99_us) = self.member.load_of_all_clients(own);
        let rates = pacer.rates(Sample {
            now_ms: self.host.monotonic_ms(),
            background_bytes: all.taken(),
            appended_bytes: engine.appended_bytes(),
            commands_per_s,
            p99_us,
            has_damage: !engine.damaged_files().is_empty(),
        });
        let of_restoring = self.plane.limit_restoring(rates.map(|rates| rates.copies));
        let of_all = rates.map(|rates| rates.all.saturating_add(of_restoring));
        let of_all = of_all.filter(|limit| configured == 0 || *limit < configured);
        let (of_all, of_copies) = (of_all.unwrap_or(configured), rates.map_or(0, |rates| rates.copies));
        for (budget, bytes_per_s, work) in [(all, of_all, "all"), (copies, of_copies, "copies")] {
            if bytes_per_s != budget.bytes_per_s() {
                tracing::debug!(work, bytes_per_s, p99_us, "changed the rate of background work");
                budget.set_bytes_per_s(bytes_per_s);
            }
        }
    }

    /// Keeps the reserve for this node's own files complete, while its disk has room.
    pub(super) async fn run_reserve(self: Arc<Self>) {
        let data_dir = self.settings.data_dir.clone();
        while self.plane.disks().own().space.total_bytes == 0 {
            tokio::time::sleep(MEASURED_PAUSE).await;
        }
        loop {
            if self.plane.disks().own_state() == DiskState::Ok {
                let of = data_dir.clone();
                let filled = tokio::task::spawn_blocking(move || reserve::fill(&of)).await;
                match filled {
                    Ok(Err(error)) if error.kind() == ErrorKind::Unsupported => {
                        tracing::info!(
                            "this file system cannot preallocate space: the node has no reserve for its own \
                             files"
                        );
                        return std::future::pending().await;
                    }
                    Ok(Err(error)) => {
                        tracing::debug!(%error, "the reserve was not filled; this node retries")
                    }
                    _ => {}
                }
            }
            tokio::time::sleep(RESERVE_PAUSE).await;
        }
    }

    /// Reads the events of former processes, and begins to write new ones to disk. If the file cannot
    /// be opened, the node forgets its events when it stops.
    pub(super) fn keep_events(self: &Arc<Self>, data_dir: &Path) {
        let file = match EventFile::open(data_dir) {
            Ok((file, former)) => {
                self.member.events().restore(former);
                Some(file)
            }
            Err(error) => {
                tracing::warn!(%error, "cannot open the file of events: they end with this process");
                None
            }
        };
        let writing = self.host.spawn_essential(Part::EventFile, Arc::clone(self).run_event_file(file));
        self.tasks.lock().push(writing);
    }

    /// Writes new events to disk.
    async fn run_event_file(self: Arc<Self>, file: Option<EventFile>) {
        let Some(mut file) = file else { return std::future::pending().await };
        loop {
            let events = self.member.events().unwritten().await;
            let writing = tokio::task::spawn_blocking(move || {
                let written = file.append(&events);
                (file, written)
            });
            let Ok((open, written)) = writing.await else { return };
            file = open;
            if let Err(error) = written {
                tracing::warn!(%error, "cannot write events to disk: the last ones end with this process");
            }
        }
    }

    /// Adds the data plane's notices to the event log.
    fn log_notices(&self) {
        for notice in self.plane.take_notices() {
            self.member.events().add(Event {
                time_ms: self.host.wall_ms(),
                epoch: self.plane.state().epoch,
                severity: notice.severity.word().to_owned(),
                kind: "store".to_owned(),
                node: notice.node.to_string(),
                message: notice.message,
            });
        }
    }
}
