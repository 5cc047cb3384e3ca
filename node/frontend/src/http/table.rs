//! The table of metrics: the only place that states name, unit, help and value of each.
//!
//! Names follow Prometheus's conventions: base units, `_total` for counters. Labels have few values: never a
//! key, a client or a partition.

use caskade_api::backlog::{Job, Reading};
use caskade_api::capacity::DatabaseLimit;
use caskade_api::{HealStats, PeerStats};
use caskade_base::documents::DocumentName;
use caskade_base::machine::ProcessStats;
use caskade_engine::stats::Durations;

use super::classes::{ClassTimes, by_class};
use crate::access::Denials;
use crate::context::FrontEndContext;
use crate::node::{Node, NodeStats};
use crate::stats::{Calls, Snapshot};

/// One metric.
pub(super) struct Metric {
    /// Name without prefix, unit and `_total`.
    pub(super) name: &'static str,
    /// Unit, the end of the name.
    pub(super) unit: Option<&'static str>,
    /// Sentence for people, without the full stop that the encoder adds.
    pub(super) help: &'static str,
    pub(super) read: Read,
}

/// Values of one metric with their labels.
pub(super) type Labelled = Vec<(Vec<(&'static str, String)>, f64)>;

/// Type of a metric, and the function that reads its value.
pub(super) enum Read {
    /// Counts from the start of the process.
    Counter(fn(&Readings) -> f64),
    /// Counters that differ in their labels.
    Counters(fn(&Readings) -> Labelled),
    /// Goes up and down.
    Gauge(fn(&Readings) -> f64),
    /// Gauges that differ in their labels.
    Gauges(fn(&Readings) -> Labelled),
    /// Histogram of durations.
    Durations(fn(&Readings) -> Durations),
    /// Histograms of durations that differ in the label `class`.
    Classes(fn(&Readings) -> Vec<ClassTimes>),
}

/// The readings of one scrape.
pub(super) struct Readings {
    clients: Snapshot,
    calls: Vec<(&'static str, Calls)>,
    durations: Durations,
    replication_times: Durations,
    denials: Denials,
    clients_max: u64,
    buffer_bytes: u64,
    certificate_end_s: u64,
    last_backup_ms: u64,
    node: NodeStats,
    cluster_id: String,
    peers: PeerStats,
    healing: HealStats,
    backlogs: Vec<(Job, Reading)>,
    expired_keys: u64,
    databases: Vec<DatabaseLimit>,
    process: ProcessStats,
}

impl Readings {
    /// Reads all figures. Takes no lock of the data plane.
    pub(super) fn read(node: &dyn Node, context: &FrontEndContext) -> Self {
        let FrontEndContext { stats, limits, security, .. } = context;
        Self {
            clients: stats.snapshot(),
            calls: stats.calls(),
            durations: stats.durations(),
            replication_times: node.plane().replication_times(),
            denials: security.access.denials(),
            clients_max: limits.connections_max.load(std::sync::atomic::Ordering::Relaxed),
            buffer_bytes: limits.buffer_bytes(),
            certificate_end_s: security.tls.as_ref().map_or(0, |tls| tls.end_s()),
            last_backup_ms: node.document(DocumentName::LastBackup).number(),
            node: node.node_stats(),
            cluster_id: node.cluster_id(),
            peers: node.peers(),
            healing: node.plane().healer().stats(),
            backlogs: node.plane().job_readings(),
            expired_keys: node.plane().expired_keys(),
            databases: node.plane().capacity().limits(),
            process: caskade_base::machine::process_stats(),
        }
    }
}

macro_rules! metrics {
    ($( $name:literal $(/ $unit:literal)?, $help:literal, $kind:ident $read:expr; )+) => {
        &[ $( Metric {
            name: $name,
            unit: metrics!(@unit $($unit)?),
            help: $help,
            read: Read::$kind($read),
        } ),+ ]
    };
    (@unit) => { None };
    (@unit $unit:literal) => { Some($unit) };
}

fn count(value: u64) -> f64 {
    value as f64
}

fn flag(value: bool) -> f64 {
    f64::from(u8::from(value))
}

/// Returns one value for each pair of a label's value and a count.
fn by<const N: usize>(label: &'static str, values: [(&str, u64); N]) -> Labelled {
    values.into_iter().map(|(name, value)| (vec![(label, name.to_owned())], count(value))).collect()
}

/// Returns one value for each database that has a limit.
fn by_database(readings: &Readings, read: fn(&DatabaseLimit) -> Option<u64>) -> Labelled {
    let labels =
        |it: &DatabaseLimit| vec![("database", it.database.to_string()), ("policy", it.policy.to_string())];
    readings.databases.iter().filter_map(|it| Some((labels(it), count(read(it)?)))).collect()
}

/// Returns a time of each background job that has one. Prometheus reserves the label `job`.
fn seconds_by_job(readings: &Readings, read_ms: fn(&Reading) -> Option<u64>) -> Labelled {
    let sample = |(job, reading): &(Job, Reading)| {
        Some((vec![("work", job.name().to_owned())], count(read_ms(reading)?) / 1000.0))
    };
    readings.backlogs.iter().filter_map(sample).collect()
}

fn amounts_by_job(readings: &Readings) -> Labelled {
    let labels = |job: &Job| vec![("work", job.name().to_owned()), ("unit", job.unit().to_owned())];
    readings.backlogs.iter().map(|(job, reading)| (labels(job), count(reading.backlog.amount))).collect()
}

/// Metrics of the process, under the names that all programs use.
pub(super) static PROCESS: &[Metric] = metrics! {
    "process_cpu" / "seconds", "CPU time of the process, user and system",
        Counter |f| f.process.cpu_user_s + f.process.cpu_system_s;
    "process_resident_memory" / "bytes", "Resident memory, mapped data files included",
        Gauge |f| count(f.process.resident_bytes);
    "process_open_fds", "Open files", Gauge |f| count(f.process.open_files);
    "process_max_fds", "Open files that the system allows", Gauge |f| count(f.process.open_files_max);
    "process_start_time" / "seconds", "Start of the process, seconds since 1970",
        Gauge |f| f.process.started_s;
};

/// Metrics with the prefix `caskade`.
pub(super) static METRICS: &[Metric] = metrics! {
    "build_info", "Version of the build, as a label",
        Gauges |_| vec![(vec![("version", env!("CARGO_PKG_VERSION").to_owned())], 1.0)];
    "cluster_info", "Id of this node's cluster, as a label",
        Gauges |f| vec![(vec![("cluster_id", f.cluster_id.clone())], 1.0)];
    "recent_crashes", "Starts of this node in the last 15 minutes that followed no orderly stop",
        Gauge |f| f64::from(f.node.row.pressure.recent_crashes);
    "lease_held", "Whether this node has a lease: without one it serves none of its partitions",
        Gauge |f| flag(f.node.has_lease);
    "lease_margin" / "seconds", "Time that was left of the lease when it was extended; 0: it had ended",
        Durations |f| f.node.lease_margins;
    "coordinator_known", "Whether this node knows a coordinator", Gauge |f| flag(f.node.has_coordinator);
    "coordinator", "Whether this node is the coordinator", Gauge |f| flag(f.node.row.coordinator);
    "epoch", "Number of the committed cluster state that this node holds", Gauge |f| count(f.node.epoch);
    "generation", "Takeovers of the cluster", Gauge |f| f64::from(f.node.generation);
    "cluster_members", "Members by committed state, which stays as it is without a majority",
        Gauges |f| by("state", [("up", f.node.members_up), ("down", f.node.members_down)]);
    "cluster_partitions_unavailable", "Partitions without a live primary: requests for their keys fail",
        Gauge |f| f.node.partitions_unavailable.into();
    "cluster_partitions_under_replicated", "Partitions with fewer complete copies than they should have",
        Gauge |f| f.node.partitions_under_replicated.into();
    "cluster_partitions_moving", "Partitions whose copies are not yet on their assigned nodes",
        Gauge |f| f.node.partitions_moving.into();
    "partitions", "Partitions of this node by role", Gauges |f| by("role", [
        ("primary", f.node.row.primaries.into()),
        ("replica", f.node.row.partitions.saturating_sub(f.node.row.primaries).into()),
    ]);
    "partitions_damaged", "Partitions served from a store that was found damaged and may lack records",
        Gauge |f| f.node.row.damaged_partitions.into();
    "clock_offset" / "seconds", "Wall clock of this node ahead of cluster time",
        Gauge |f| f.node.row.clock_offset_ms.unwrap_or(0) as f64 / 1000.0;

    "connected_clients", "Open client connections", Gauge |f| count(f.clients.connections);
    "max_clients", "Client connections that the node accepts at one time", Gauge |f| count(f.clients_max);
    "client_buffers" / "bytes", "Unfinished requests and unsent replies", Gauge |f| count(f.buffer_bytes);
    "connections_accepted", "Client connections accepted", Counter |f| count(f.clients.connections_total);
    "connections_rejected", "Client connections rejected: too many, protected mode, failed TLS handshake",
        Counters |f| by("reason", [
        ("refused", f.clients.connections_refused),
        ("tls", f.clients.handshakes_failed),
        ("http", f.clients.http_requests),
    ]);
    "connections_closed", "Client connections that the node closed", Counters |f| by("reason", [
        ("memory", f.clients.cut_for_memory),
        ("unread", f.clients.cut_for_unread),
        ("idle", f.clients.cut_for_silence),
    ]);
    "access_denied", "Commands and log-ins denied by the rules for users", Counters |f| by("reason", [
        ("auth", f.denials.auth),
        ("command", f.denials.command),
        ("key", f.denials.key),
        ("throttled", f.denials.throttled),
    ]);
    "commands", "Commands by name and result", Counters commands;
    "command_duration" / "seconds", "Time from reading a command to its reply", Durations |f| f.durations;
    "command_class_duration" / "seconds",
        "Time of a Redis command by class: read, write, script, transaction (EXEC), admin, other",
        Classes |f| by_class(&f.calls);
    "keyspace_hits", "Reads that found their key", Counter |f| count(f.clients.tally.hits);
    "keyspace_misses", "Reads that did not find their key", Counter |f| count(f.clients.tally.misses);
    "expired_keys", "Keys that this node, as their primary, found expired", Counter |f| count(f.expired_keys);
    "evicted_keys", "Keys that this node, as their primary, has evicted from each database with a limit",
        Counters |f| by_database(f, |it| Some(it.evicted_here));
    "database_limit" / "bytes", "Limit of each database that has one",
        Gauges |f| by_database(f, |it| Some(it.limit_bytes));
    "database_used" / "bytes", "Bytes that count towards the database's limit, in the whole cluster",
        Gauges |f| by_database(f, |it| it.used_bytes);
    "database_full", "1 while the database's limit rejects writes that add data",
        Gauges |f| by_database(f, |it| Some(it.is_full.into()));
    "client_received" / "bytes", "Bytes read from clients", Counter |f| count(f.clients.tally.bytes_in);
    "client_sent" / "bytes", "Bytes written to clients", Counter |f| count(f.clients.tally.bytes_out);

    "store_records", "Records in the data files, by kind", Gauges |f| by("kind", [
        ("live", f.node.row.records_live),
        ("dead", f.node.row.records_total.saturating_sub(f.node.row.records_live)),
    ]);
    "store" / "bytes", "Size of the data files", Gauge |f| count(f.node.row.disk_bytes);
    "store_sync" / "seconds", "Time of a sync that writes waited for", Durations |f| f.node.sync_times;
    "store_live" / "bytes", "Live records in the data files, before compression",
        Gauge |f| count(f.node.row.live_bytes);
    "store_live_compressed" / "bytes", "Live records in the data files, after compression",
        Gauge |f| count(f.node.row.stored_live_bytes());
    "disk_free" / "bytes", "Free space of the file system of the data directory",
        Gauge |f| count(f.node.row.disk_free_bytes);
    "disk_size" / "bytes", "Size of the file system", Gauge |f| count(f.node.row.disk_total_bytes);
    "disk_low" / "bytes", "Free space below which the node warns", Gauge |f| count(f.node.row.disk_low_bytes);
    "disk_minimum" / "bytes", "Free space below which the node rejects writes that add data",
        Gauge |f| count(f.node.row.disk_minimum_bytes);
    "disk_overdue", "1 while a sync or read of this node has taken longer than disk_timeout_ms",
        Gauge |f| count(u64::from(f.node.row.disk_state == caskade_api::DISK_OVERDUE));
    "memory_limit" / "bytes", "Memory that the node may use; 0: no limit",
        Gauge |f| count(f.node.row.pressure.memory_limit_bytes);
    "memory_used" / "bytes", "Memory that counts towards the thresholds: all except requests",
        Gauge |f| count(f.node.row.pressure.memory_used_bytes);
    "memory_index" / "bytes", "Estimated memory of the index of the keys",
        Gauge |f| count(f.node.row.memory_uses.unwrap_or_default().index_bytes);
    "memory_pool" / "bytes", "Memory for requests: all that the limit leaves",
        Gauge |f| count(f.node.row.memory_uses.unwrap_or_default().pool_bytes);
    "memory_requests" / "bytes", "Memory that requests have reserved",
        Gauge |f| count(f.node.row.memory_uses.unwrap_or_default().requests_bytes);
    "memory_waiting_requests", "Requests that wait for memory",
        Gauge |f| count(f.node.row.memory_uses.unwrap_or_default().waiting_requests);
    "memory_waiting" / "bytes", "Memory that requests wait for",
        Gauge |f| count(f.node.row.memory_uses.unwrap_or_default().waiting_bytes);
    "memory_state", "0: there is room; 1: the node warns; 2 or more: writes that add data are rejected",
        Gauge |f| count(f.node.row.pressure.memory_state as u64);
    "copies_without_room", "Partitions whose new copies wait for disk space or memory on this node",
        Gauge |f| f64::from(f.node.row.pressure.copies_without_room);
    "scrubbed" / "bytes", "Data files verified in the background",
        Counter |f| count(f.healing.scrubbed_bytes);
    "damaged_records", "Damaged records by result", Counters |f| by("result", [
        ("restored", f.healing.restored_records),
        ("missing", f.healing.missing_records),
    ]);
    "backlog", "Work that each background job has yet to do", Gauges amounts_by_job;
    "backlog_age" / "seconds", "Age of the oldest pending work; for scrub, of the oldest verification",
        Gauges |f| seconds_by_job(f, |it| Some(it.backlog.age_ms));
    "backlog_age_limit" / "seconds", "Age beyond which the job is behind; absent if it is switched off",
        Gauges |f| seconds_by_job(f, |it| it.limit_ms);

    "replication_ack" / "seconds",
        "Time from ordering a write to the acknowledgement of its last follower, of 1 in 16 writes",
        Durations |f| f.replication_times;
    "peers_connected", "Connected nodes", Gauge |f| count(f.peers.connected);
    "peer_calls", "Calls between nodes", Counters |f| by("kind", [
        ("sent", f.peers.calls_sent),
        ("received", f.peers.calls_received),
        ("lost", f.peers.calls_lost),
    ]);
    "peer_calls_open", "Calls to other nodes that are unanswered", Gauge |f| count(f.peers.calls_open);
    "peer_received" / "bytes", "Bytes read from other nodes", Counter |f| count(f.peers.bytes_received);
    "peer_sent" / "bytes", "Bytes written to other nodes, before encryption",
        Counter |f| count(f.peers.bytes_sent);
    "peer_dials_failed", "Failed attempts to connect to a node", Counter |f| count(f.peers.dials_failed);
    "peer_rejected", "Rejected nodes, connections and messages, by kind", Counters |f| {
        f.peers.refused.iter().map(|(kind, value)| (vec![("kind", kind.clone())], count(*value))).collect()
    };
    "certificate_end_timestamp" / "seconds",
        "End of the certificate for clients, or of one up to its CA, seconds since 1970; 0: no TLS",
        Gauge |f| count(f.certificate_end_s);
    "last_backup_timestamp" / "seconds", "End of the last complete backup, seconds since 1970; 0: none",
        Gauge |f| f.last_backup_ms as f64 / 1000.0;
    "log_lines_dropped", "Log lines that could not be written",
        Counter |_| count(caskade_config::logging::dropped_lines());
};

fn commands(readings: &Readings) -> Labelled {
    let rows = readings.calls.iter().flat_map(|(name, calls)| {
        let results =
            [("ok", calls.begun - calls.failed), ("failed", calls.failed), ("rejected", calls.rejected)];
        results.into_iter().filter(|(_, value)| *value > 0).map(move |(result, value)| {
            (vec![("command", (*name).to_owned()), ("result", result.to_owned())], count(value))
        })
    });
    rows.collect()
}
