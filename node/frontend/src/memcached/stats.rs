//! The reply to `stats`: those of memcached's figures that the node has, under memcached's names.

use std::fmt::Display;
use std::sync::atomic::Ordering;

use bytes::Bytes;

use super::VERSION;
use super::form::Form;
use super::state::ServerState;
use crate::databases::capacity::limit_of;

/// The slab class that has all keys. Clients find the keys of a server by its classes.
pub(super) const CLASS: u64 = 1;
/// The name that clears the counters.
pub(super) const RESET: &[u8] = b"reset";

/// Names and values of figures.
#[derive(Default)]
struct Lines(Vec<(String, String)>);

impl Lines {
    fn add(&mut self, name: &str, value: impl Display) {
        self.0.push((name.to_owned(), value.to_string()));
    }
}

/// Returns whether [`reply`] takes this name.
pub(super) fn is_known(name: &[u8]) -> bool {
    matches!(name, b"" | b"items" | b"settings" | b"sizes" | b"slabs" | RESET)
}

/// Returns the figures of this name, or else the general ones; or the error if the keys cannot be counted.
pub(super) async fn reply(server: &ServerState, name: &[u8], form: Form) -> Bytes {
    let mut lines = Lines::default();
    match name {
        RESET => {
            server.front_end.stats.reset(server.plane.expired_keys());
            return form.done("RESET", b"");
        }
        b"settings" => settings(server, &mut lines),
        // Nothing is counted by size.
        b"sizes" => lines.add("sizes_status", "disabled"),
        _ => match server.plane.walker().count_of(server.namespace().stored).await {
            Ok(count) if name == b"items" => lines.add(&format!("items:{CLASS}:number"), count),
            Ok(count) if name == b"slabs" => {
                lines.add(&format!("{CLASS}:used_chunks"), count);
                lines.add("active_slabs", 1);
                lines.add("total_malloced", used_bytes(server));
            }
            Ok(count) => general(server, count, &mut lines),
            Err(failure) => return form.failure(&failure, false),
        },
    }
    form.figures(&lines.0)
}

/// Returns the bytes that count for the limit of the database; without a limit, those of this node's copies.
fn used_bytes(server: &ServerState) -> u64 {
    limit_of(&server.plane, 0).used_bytes.unwrap_or_else(|| server.plane.store_stats().live_bytes)
}

fn general(server: &ServerState, count: u64, lines: &mut Lines) {
    let now = server.front_end.stats.snapshot();
    lines.add("pid", std::process::id());
    lines.add("uptime", now.uptime_s);
    lines.add("time", caskade_base::clock::wall_ms() / 1000);
    lines.add("version", VERSION);
    lines.add("pointer_size", usize::BITS);
    let process = caskade_base::machine::process_stats();
    // Readers take the digits after the point for microseconds.
    lines.add("rusage_user", format!("{:.6}", process.cpu_user_s));
    lines.add("rusage_system", format!("{:.6}", process.cpu_system_s));
    lines.add("max_connections", server.front_end.limits.connections_max.load(Ordering::Relaxed));
    lines.add("curr_connections", now.connections);
    lines.add("total_connections", now.connections_total);
    lines.add("rejected_connections", now.connections_refused);
    lines.add("cmd_get", now.tally.gets);
    lines.add("cmd_set", now.tally.sets);
    lines.add("get_hits", now.tally.hits);
    lines.add("get_misses", now.tally.misses);
    let counted = |name: &str| server.front_end.stats.of_memcached(name);
    lines.add("cmd_flush", counted("cmd_flush"));
    lines.add("cmd_touch", counted("touch_hits") + counted("touch_misses"));
    for command in ["delete", "incr", "decr", "touch", "cas"] {
        for name in [format!("{command}_hits"), format!("{command}_misses")] {
            lines.add(&name, counted(&name));
        }
    }
    lines.add("cas_badval", counted("cas_badval"));
    lines.add("bytes_read", now.tally.bytes_in);
    lines.add("bytes_written", now.tally.bytes_out);
    let limit = limit_of(&server.plane, 0);
    lines.add("limit_maxbytes", limit.limit_bytes);
    lines.add("accepting_conns", 1);
    // `curr_items` counts the keys of the whole cluster.
    lines.add("curr_items", count);
    lines.add("bytes", used_bytes(server));
    lines.add("evictions", limit.evicted_here);
}

fn settings(server: &ServerState, lines: &mut Lines) {
    let limit = limit_of(&server.plane, 0);
    lines.add("maxbytes", limit.limit_bytes);
    lines.add("maxconns", server.front_end.limits.connections_max.load(Ordering::Relaxed));
    lines.add("evictions", if limit.policy.evicts() { "on" } else { "off" });
    lines.add("cas_enabled", "yes");
    lines.add("flush_enabled", "yes");
    lines.add("item_size_max", server.front_end.limits.value_bytes_max);
    for (name, value) in server.node.settings() {
        // The prefix keeps the node's settings apart from memcached's.
        lines.add(&format!("caskade_{name}"), value.replace(['\r', '\n'], " "));
    }
}
