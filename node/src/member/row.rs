//! This node's own row of `CASK.NODES`, which its reports carry.

use std::time::Duration;

use caskade_api::NodeRow;
use caskade_api::pressure::Pressure;
use caskade_engine::slots::all_partitions;
use caskade_frontend::stats::Snapshot;

use super::counters::Counters;
use super::{BUILD, Member};

impl Member {
    pub(super) fn counters(&self) -> Counters {
        Counters {
            at_ms: self.host.monotonic_ms(),
            clients: self.stats.snapshot(),
            cpu_time: self.host.simulation().is_none().then(caskade_base::machine::cpu_time),
        }
    }

    /// Returns this node's own figures, with the rates between two readings of its counters.
    pub(super) fn row(&self, previous: &Counters, present: &Counters) -> NodeRow {
        let then: &Snapshot = &previous.clients;
        let now: &Snapshot = &present.clients;
        let state = self.topology.state();
        let engine = self.plane.engine().stats();
        let disk = self.plane.disks().own();
        let seconds = (present.at_ms.saturating_sub(previous.at_ms) as f64 / 1000.0).max(0.001);
        let rate = |now: u64, then: u64| now.saturating_sub(then) as f64 / seconds;
        let cpu_percent = |(now, then): (Duration, Duration)| -> f64 {
            100.0 * now.saturating_sub(then).as_secs_f64() / seconds
        };
        let held = state.replicas_on(self.id).count() as u32;
        let led = all_partitions().filter(|p| state.primary(*p) == Some(self.id));
        let named: usize = state.ring.iter().map(|(_, nodes)| nodes.len()).sum();
        let mine: usize = state.ring.iter().filter(|(_, nodes)| nodes.contains(&self.id)).count();
        NodeRow {
            id: self.id.to_string(),
            client_addr: self.client_addr.clone(),
            zone: self.settings.zone.clone(),
            weight: self.settings.weight,
            build: BUILD.to_owned(),
            epoch: state.epoch,
            uptime_s: present.at_ms.saturating_sub(self.started_ms) / 1000,
            memory_bytes: caskade_base::machine::memory().own,
            cpu_percent: present.cpu_time.zip(previous.cpu_time).map(cpu_percent),
            connections: now.connections,
            records_total: engine.records_total,
            // Without records that it has handed on and will drop.
            records_live: state
                .replicas_on(self.id)
                .map(|(partition, _)| self.plane.engine().partition_stats(partition).live_keys)
                .sum(),
            disk_bytes: engine.disk_bytes,
            gets: now.tally.gets,
            sets: now.tally.sets,
            deletes: now.tally.deletes,
            hits: now.tally.hits,
            misses: now.tally.misses,
            bytes_in: now.tally.bytes_in,
            bytes_out: now.tally.bytes_out,
            ops_per_s: rate(now.tally.commands, then.tally.commands),
            bytes_in_per_s: rate(now.tally.bytes_in, then.tally.bytes_in),
            bytes_out_per_s: rate(now.tally.bytes_out, then.tally.bytes_out),
            latency_p50_us: now.latency_p50_us,
            latency_p99_us: now.latency_p99_us,
            partitions: held,
            primaries: led.clone().count() as u32,
            keys: Some(led.map(|partition| self.plane.engine().client_stats(partition).live_keys).sum()),
            ring_share: mine as f64 / (named.max(1)) as f64,
            clock_offset_ms: self.plane.clock_offset_ms(),
            live_bytes: engine.live_bytes,
            saved_bytes: engine.saved_bytes,
            disk_free_bytes: disk.space.free_bytes,
            disk_total_bytes: disk.space.total_bytes,
            disk_low_bytes: disk.marks.low,
            disk_minimum_bytes: disk.marks.minimum,
            disk_state: self.disk_word().to_owned(),
            disk_days_left: disk.forecast.map(|forecast| forecast.days_left),
            disk_trend_s: disk.forecast.map_or(0, |forecast| forecast.base_s),
            damaged_partitions: self.plane.healer().damaged_partitions(),
            damaged_records: self.plane.healer().missing_records().len() as u64,
            pressure: Pressure {
                recent_crashes: self.crashes.recent(self.host.wall_ms() / 1000),
                ..self.plane.pressure()
            },
            memory_uses: Some(self.plane.memory().uses()),
            followers_min: Some(self.plane.redundancy().followers_min_in(&self.plane.state())),
            ..NodeRow::default()
        }
    }
}
