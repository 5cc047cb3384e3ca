//! `INFO`: the node's statistics, under the names that Redis's tools read.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use caskade_api::PeerStats;
use caskade_api::capacity::DatabaseLimit;
use caskade_base::documents::DocumentName;
use caskade_base::machine::{Memory, memory, peak_memory, process_stats};
use caskade_engine::task::TaskState;

use super::cluster::mode;
use super::config::listens_on;
use super::context::{Context, Handled, later};
use super::roles::{followed_master, note_reported, sentinel_section};
use crate::access::Denials;
use crate::databases::capacity::limit_of;
use crate::limits::ClientLimits;
use crate::node::{ClientPlace, Node};
use crate::resp::REDIS_VERSION;
use crate::resp::parser::Args;
use crate::stats::{Calls, Snapshot};

/// Sections of INFO, in their order.
const SECTIONS: [&str; 13] = [
    "server",
    "clients",
    "memory",
    "persistence",
    "stats",
    "replication",
    "cpu",
    "modules",
    "commandstats",
    "errorstats",
    "latencystats",
    "cluster",
    "keyspace",
];
/// Those of the port that is only a sentinel.
const SENTINEL_SECTIONS: [&str; 5] = ["server", "clients", "stats", "cpu", "sentinel"];
/// Sections that INFO returns only if they are requested, by name or with all others.
const UNUSUAL: [&str; 2] = ["commandstats", "latencystats"];
/// Arguments for which INFO returns every section.
const ALL_SECTIONS: [&str; 2] = ["all", "everything"];

pub(super) fn info(context: &mut Context<'_>, args: Args<'_>) -> Handled {
    let asked: Vec<String> =
        args.from(1).map(|name| String::from_utf8_lossy(name).to_ascii_lowercase()).collect();
    let all = asked.iter().any(|name| ALL_SECTIONS.contains(&name.as_str()));
    let usual = asked.is_empty() || asked.iter().any(|name| name == "default");
    let is_asked = |section: &str| {
        all || asked.iter().any(|name| name == section) || (usual && !UNUSUAL.contains(&section))
    };
    let is_of_sentinel = context.client.is_of_sentinel;
    let sections = if is_of_sentinel { &SENTINEL_SECTIONS[..] } else { &SECTIONS };
    let sections: Vec<&str> = sections.iter().copied().filter(|section| is_asked(section)).collect();
    let (node, front_end) = (context.server.node.clone(), &context.server.front_end);
    let readings = Readings {
        is_standalone: context.server.is_standalone(),
        of_sentinel: is_of_sentinel.then(|| sentinel_section(context)),
        followed: followed_master(context),
        database: context.client.database.number(),
        now: front_end.stats.snapshot(),
        calls: front_end.stats.calls(),
        errors: front_end.stats.errors(),
        denials: front_end.security.access.denials(),
        limits: Arc::clone(&front_end.limits),
        scripts: context.server.scripts.count(),
        run_id: context.server.run_id.clone(),
        blocked: context.server.clients.all().iter().filter(|client| client.waits()).count(),
        certificate_end_s: front_end.security.tls.as_ref().map_or(0, |tls| tls.end_s()),
    };
    // Many clients send a plain INFO in their greeting, and do not act on the role.
    if !is_of_sentinel && asked.iter().any(|name| name == "replication") {
        note_reported(context, readings.followed.is_some());
    }
    let text = async move {
        let mut text = String::new();
        for section in sections {
            if !text.is_empty() {
                text.push_str("\r\n");
            }
            write_section(section, node.as_ref(), &readings, &mut text);
            if section == "keyspace" {
                write_keys(node.as_ref(), &mut text).await;
            }
        }
        Ok(text)
    };
    later(context, text, |text, to| to.text(&text))
}

/// Statistics of the front ends at the time of INFO.
struct Readings {
    is_standalone: bool,
    /// The section of the port that is only a sentinel.
    of_sentinel: Option<String>,
    /// The master, if the connection expects a replica.
    followed: Option<ClientPlace>,
    /// Number of the connection's database.
    database: u16,
    now: Snapshot,
    calls: Vec<(&'static str, Calls)>,
    errors: BTreeMap<String, u64>,
    denials: Denials,
    limits: Arc<ClientLimits>,
    run_id: String,
    scripts: usize,
    /// Number of the clients that wait for elements, or for the end of a pause.
    blocked: usize,
    certificate_end_s: u64,
}

fn write_section(section: &str, node: &dyn Node, readings: &Readings, text: &mut String) {
    let Readings { now, calls, limits, .. } = readings;
    let mut field = |name: &str, value: &dyn std::fmt::Display| {
        // Writing to a string does not fail.
        let _ = write!(text, "{name}:{value}\r\n");
    };
    match section {
        "server" => write_server(node, readings, &mut field),
        "clients" => {
            field("# Clients\r\nconnected_clients", &now.connections);
            field("maxclients", &limits.connections_max.load(Ordering::Relaxed));
            field("tracking_clients", &node.plane().tracking().count());
            field("blocked_clients", &readings.blocked);
            write_pause(node.plane(), &mut field);
            field("caskade_client_buffer_bytes", &limits.buffer_bytes());
            field("caskade_client_buffer_bytes_max", &limits.pool.part_of_clients());
        }
        "memory" => write_memory(node, readings, &mut field),
        "persistence" => write_persistence(node, &mut field),
        "stats" => write_stats(node, readings, &mut field),
        "replication" => write_replication(readings.followed.as_ref(), &mut field),
        "cpu" => {
            let process = process_stats();
            field("# CPU\r\nused_cpu_sys", &process.cpu_system_s);
            field("used_cpu_user", &process.cpu_user_s);
            // A node starts no other processes.
            field("used_cpu_sys_children", &0);
            field("used_cpu_user_children", &0);
        }
        "sentinel" => text.extend(readings.of_sentinel.as_deref()),
        "modules" => text.push_str("# Modules\r\n"),
        "commandstats" => {
            text.push_str("# Commandstats\r\n");
            calls.iter().for_each(|(command, calls)| text.push_str(&calls_line(command, calls)));
        }
        "errorstats" => {
            text.push_str("# Errorstats\r\n");
            let codes = readings.errors.iter();
            codes.for_each(|(code, count)| text.push_str(&format!("errorstat_{code}:count={count}\r\n")));
        }
        "latencystats" => {
            text.push_str("# Latencystats\r\n");
            let begun = calls.iter().filter(|(_, calls)| calls.begun > 0);
            begun.for_each(|(command, calls)| text.push_str(&latency_line(command, calls)));
        }
        "cluster" => {
            let topology = node.cluster_slots(None);
            field("# Cluster\r\ncluster_enabled", &u8::from(!readings.is_standalone));
            field("caskade_node", &topology.node);
            field("caskade_epoch", &topology.epoch);
            field("caskade_members", &topology.nodes.len());
            write_peers(&node.peers(), &mut field);
            let counts = node.plane().driver().counts();
            field("caskade_transaction_locks", &counts.locks);
            field("caskade_transaction_votes", &counts.votes);
            field("caskade_transaction_commits", &counts.commits);
            field("caskade_transaction_wide_commits", &counts.wide_commits);
            field("caskade_transaction_script_runs", &counts.script_runs);
            field("caskade_transaction_stalls", &counts.stalls);
        }
        _ => text.push_str("# Keyspace\r\n"),
    }
}

/// Each node is the primary of some keys and has copies of others: CLUSTER SHARDS shows which.
fn write_replication(followed: Option<&ClientPlace>, field: &mut impl FnMut(&str, &dyn std::fmt::Display)) {
    field("# Replication\r\nrole", &if followed.is_some() { "slave" } else { "master" });
    if let Some(master) = followed {
        field("master_host", &master.host());
        field("master_port", &master.port);
        field("master_link_status", &"up");
    }
    field("connected_slaves", &0);
}

/// Writes the fields by which Valkey shows CLIENT PAUSE.
fn write_pause(plane: &caskade_data::Plane, field: &mut impl FnMut(&str, &dyn std::fmt::Display)) {
    let now_ms = plane.cluster_ms();
    let pause = plane.directory().pause_at(now_ms);
    field("paused_reason", &pause.map_or("none", |_| "client_pause"));
    field("paused_actions", &pause.map_or("none", caskade_base::databases::Pause::mode));
    field("paused_timeout_milliseconds", &pause.map_or(0, |pause| pause.until_ms - now_ms));
}

/// Writes the properties of the process.
fn write_server(node: &dyn Node, readings: &Readings, field: &mut impl FnMut(&str, &dyn std::fmt::Display)) {
    let uptime_s = readings.now.uptime_s;
    let settings = node.settings();
    field("# Server\r\nredis_version", &REDIS_VERSION);
    field(
        "redis_mode",
        &if readings.of_sentinel.is_some() { "sentinel" } else { mode(readings.is_standalone) },
    );
    field("caskade_version", &env!("CARGO_PKG_VERSION"));
    field("os", &std::env::consts::OS);
    field("arch_bits", &usize::BITS);
    field("process_id", &std::process::id());
    field("run_id", &readings.run_id);
    field("tcp_port", &listens_on(&settings).map_or("0", |(_, port)| port));
    field("uptime_in_seconds", &uptime_s);
    field("uptime_in_days", &(uptime_s / 86_400));
    field("caskade_certificate_end_s", &readings.certificate_end_s);
}

fn write_memory(node: &dyn Node, readings: &Readings, field: &mut impl FnMut(&str, &dyn std::fmt::Display)) {
    let Memory { own, resident } = memory();
    field("# Memory\r\nused_memory", &own);
    field("used_memory_human", &human(own));
    field("used_memory_rss", &resident);
    field("used_memory_rss_human", &human(resident));
    let peak = peak_memory();
    field("used_memory_peak", &peak);
    field("used_memory_peak_human", &human(peak));
    field("used_memory_peak_perc", &format!("{:.2}%", 100.0 * own as f64 / peak.max(1) as f64));
    field("mem_fragmentation_ratio", &format!("{:.2}", resident as f64 / own.max(1) as f64));
    field("number_of_cached_scripts", &readings.scripts);
    field("mem_clients_normal", &readings.limits.buffer_bytes());
    let (pool, row) = (readings.limits.pool.figures(), node.node_stats().row);
    field("caskade_memory_limit_bytes", &row.pressure.memory_limit_bytes);
    field("caskade_memory_index_bytes", &row.memory_uses.unwrap_or_default().index_bytes);
    field("caskade_memory_pool_bytes", &pool.size_bytes);
    field("caskade_memory_requests_bytes", &pool.granted_bytes);
    field("caskade_memory_waiting_requests", &pool.waiting);
    field("caskade_memory_waiting_bytes", &pool.waiting_bytes);
    // BullMQ and Sidekiq check that their own database evicts nothing.
    let own = limit_of(node.plane(), readings.database);
    field("maxmemory", &own.limit_bytes);
    field("maxmemory_human", &human(own.limit_bytes));
    field("maxmemory_policy", &own.policy);
    for DatabaseLimit { database, limit_bytes, policy, used_bytes, evicted_keys, .. } in
        node.plane().capacity().limits()
    {
        let used = used_bytes.map(|bytes| format!(",used={bytes}")).unwrap_or_default();
        let figures = format!("limit={limit_bytes},policy={policy},evicted={evicted_keys}{used}");
        field(&format!("caskade_limit_db{database}"), &figures);
    }
}

/// Returns a size in the largest unit below it, as Redis writes it.
fn human(bytes: u64) -> String {
    let (mut size, mut unit) = (bytes as f64, "B");
    for larger in ["K", "M", "G", "T"] {
        if size >= 1024.0 {
            (size, unit) = (size / 1024.0, larger);
        }
    }
    if unit == "B" { format!("{bytes}B") } else { format!("{size:.2}{unit}") }
}

/// Writes the sizes of the store, the running merge, and the results of healing.
fn write_persistence(node: &dyn Node, field: &mut impl FnMut(&str, &dyn std::fmt::Display)) {
    let store = node.plane().store_stats();
    let merge = node.plane().engine().merge_status();
    let merge = merge.filter(|merge| merge.state == TaskState::Running);
    let (done, total) = merge.as_ref().map_or((0, 0), |merge| (merge.bytes_done, merge.bytes_total));
    field("# Persistence\r\nloading", &0);
    // The log is to a node what the append-only file is to Redis, and a merge what its rewrite is.
    field("rdb_bgsave_in_progress", &0);
    // As in LASTSAVE: every acknowledged write is in the log.
    field("rdb_last_save_time", &(caskade_base::clock::wall_ms() / 1000));
    field("rdb_changes_since_last_save", &0);
    let status = if node.plane().can_write() { "ok" } else { "err" };
    field("rdb_last_bgsave_status", &status);
    field("aof_last_write_status", &status);
    field("aof_enabled", &1);
    field("aof_rewrite_in_progress", &u8::from(merge.is_some()));
    field("aof_current_size", &store.disk_bytes);
    field("caskade_data_files", &store.data_files);
    field("caskade_open_files", &store.open_files);
    field("caskade_disk_bytes", &store.disk_bytes);
    field("caskade_live_bytes", &store.live_bytes);
    field("caskade_live_compressed_bytes", &store.stored_live_bytes());
    field("caskade_records", &store.records_total);
    field("caskade_tombstones", &store.tombstones);
    field("caskade_merge_in_progress", &u8::from(merge.is_some()));
    field("caskade_merge_bytes_done", &done);
    field("caskade_merge_bytes_total", &total);
    field("caskade_last_backup_s", &(node.document(DocumentName::LastBackup).number() / 1000));
    let healing = node.plane().healer().stats();
    field("caskade_scrubbed_bytes", &healing.scrubbed_bytes);
    field("caskade_damaged_stretches", &healing.damaged_stretches);
    field("caskade_damaged_records_restored", &healing.restored_records);
    field("caskade_damaged_records_missing", &healing.missing_records);
}

/// Writes the counters of connections, commands and denials.
fn write_stats(node: &dyn Node, readings: &Readings, field: &mut impl FnMut(&str, &dyn std::fmt::Display)) {
    let Readings { now, denials, .. } = readings;
    field("# Stats\r\ntotal_connections_received", &now.connections_total);
    field("rejected_connections", &now.connections_refused);
    field("total_commands_processed", &now.tally.commands);
    field("instantaneous_ops_per_sec", &now.commands_per_s);
    field("total_net_input_bytes", &now.tally.bytes_in);
    field("total_net_output_bytes", &now.tally.bytes_out);
    field("evicted_clients", &now.cut_for_memory);
    field("client_output_buffer_limit_disconnections", &now.cut_for_unread);
    field("caskade_idle_clients_closed", &now.cut_for_silence);
    field("expired_keys", &node.plane().expired_keys().saturating_sub(now.expired_before));
    field("evicted_keys", &node.plane().capacity().evicted_keys());
    field("keyspace_hits", &now.tally.hits);
    field("keyspace_misses", &now.tally.misses);
    field("total_error_replies", &(now.tally.errors + now.tally.caught));
    field("pubsub_channels", &node.plane().channels().count(false));
    field("pubsub_patterns", &node.plane().channels().patterns());
    field("pubsubshard_channels", &node.plane().channels().count(true));
    let (keys, readers) = node.plane().tracking().remembered();
    field("tracking_total_keys", &keys);
    field("tracking_total_items", &readers);
    field("tracking_total_prefixes", &node.plane().tracking().prefixes().len());
    field("acl_access_denied_auth", &denials.auth);
    field("acl_access_denied_cmd", &denials.command);
    field("acl_access_denied_key", &denials.key);
    field("acl_access_denied_channel", &denials.channel);
    field("caskade_auth_throttled", &denials.throttled);
    field("caskade_protected_mode_denied", &denials.protected);
    field("caskade_tls_handshakes_failed", &now.handshakes_failed);
    field("caskade_http_requests_closed", &now.http_requests);
    field("caskade_log_lines_dropped", &caskade_config::logging::dropped_lines());
    field("caskade_gets", &now.tally.gets);
    field("caskade_sets", &now.tally.sets);
    field("caskade_deletes", &now.tally.deletes);
    field("caskade_latency_p50_us", &now.latency_p50_us);
    field("caskade_latency_p99_us", &now.latency_p99_us);
    for (job, reading) in node.plane().job_readings() {
        field(job.field(), &reading);
    }
}

/// Writes the statistics of the node's peer network: connections, calls, and rejected peers by kind.
fn write_peers(peers: &PeerStats, field: &mut impl FnMut(&str, &dyn std::fmt::Display)) {
    field("caskade_peers_connected", &peers.connected);
    field("caskade_peer_calls_sent", &peers.calls_sent);
    field("caskade_peer_calls_lost", &peers.calls_lost);
    field("caskade_peer_calls_received", &peers.calls_received);
    field("caskade_peer_input_bytes", &peers.bytes_received);
    field("caskade_peer_output_bytes", &peers.bytes_sent);
    field("caskade_peer_dials_failed", &peers.dials_failed);
    for (kind, count) in &peers.refused {
        field(&format!("caskade_peer_refused_{kind}"), count);
    }
}

/// Returns the line of a command: its calls, and their time from reading the command to its reply.
fn calls_line(command: &str, calls: &Calls) -> String {
    let Calls { begun, took_us, failed, rejected, .. } = calls;
    let each_us = *took_us as f64 / (*begun).max(1) as f64;
    format!(
        "cmdstat_{command}:calls={begun},usec={took_us},usec_per_call={each_us:.2},rejected_calls={rejected},\
         failed_calls={failed}\r\n"
    )
}

/// Returns the line of a command with the times that half, 99 % and 99.9 % of its calls took at most.
fn latency_line(command: &str, calls: &Calls) -> String {
    let [half, most, nearly_all] = [0.5, 0.99, 0.999].map(|share| calls.quantile_us(share));
    format!("latency_percentiles_usec_{command}:p50={half},p99={most},p99.9={nearly_all}\r\n")
}

/// Writes the number of keys of each database in Redis's format. Writes the error as `caskade_keys_unknown`
/// if the keys cannot be counted now.
async fn write_keys(node: &dyn Node, text: &mut String) {
    let numbering = node.plane().directory().present();
    let sizes = match node.plane().walker().count_databases().await {
        Ok(sizes) => sizes.into_iter().map(|(stored, size)| (numbering.databases.number_of(stored), size)),
        Err(failure) => return text.push_str(&format!("caskade_keys_unknown:{failure}\r\n")),
    };
    for (number, size) in BTreeMap::from_iter(sizes) {
        text.push_str(&format!("db{number}:keys={},expires={},avg_ttl=0\r\n", size.keys, size.expiring));
    }
}
