//! The table of `caskctl nodes`. A figure that is unknown or old is a dash.

use caskade_api::pressure::MemoryUses;
use caskade_api::sorting::IndexSort;
use caskade_api::{NodeCondition, NodeRow, Nodes, Status, name_order};
use caskade_client::units;

use super::{MARKS, marked, old_state, or_dash};
use crate::output::table;

/// A column of the node table: its header, and the function that formats a cell.
type Column = (&'static str, fn(&NodeRow) -> String);

/// Columns without `--wide`.
const COLUMNS: [Column; 13] = [
    ("NODE", |node| {
        marked(node.label(), node.coordinator && node.condition != NodeCondition::Silent.word(), node.asked)
    }),
    ("STATE", |node| node.condition.clone()),
    ("CLIENTS", |node| node.client_addr.clone()),
    (">SHARE", |node| units::percent(node.ring_share)),
    (">PRIMARY", |node| node.primaries.to_string()),
    (">LIVE", |node| units::count(node.records_live)),
    (">MEMORY", |node| units::bytes(node.memory_bytes as f64)),
    (">FREE", free),
    (">CONNS", |node| node.connections.to_string()),
    (">OPS/S", |node| units::rate(node.ops_per_s)),
    (">P99", |node| units::latency_us(node.latency_p99_us)),
    (">EPOCH", |node| node.epoch.to_string()),
    (">SEEN", seen),
];

/// Columns that `--wide` appends.
const COLUMNS_WIDE: [Column; 23] = [
    ("ZONE", |node| or_dash(&node.zone)),
    (">WEIGHT", |node| node.weight.to_string()),
    ("BUILD", |node| node.build.clone()),
    (">CLOCK", clock),
    (">UPTIME", |node| units::age(node.uptime_s)),
    (">COPIES", |node| node.partitions.to_string()),
    (">RECORDS", |node| units::count(node.records_total)),
    (">DISK", |node| units::bytes(node.disk_bytes as f64)),
    (">LIVE-BYTES", |node| units::bytes(node.live_bytes as f64)),
    (">COMPRESSED", |node| units::bytes(node.stored_live_bytes() as f64)),
    (">DISK-TOTAL", |node| units::bytes(node.disk_total_bytes as f64)),
    (">THRESHOLDS", |node| {
        format!(
            "{}/{}",
            units::bytes(node.disk_low_bytes as f64),
            units::bytes(node.disk_minimum_bytes as f64)
        )
    }),
    (">DAYS-LEFT", |node| node.disk_days_left.map_or_else(|| "-".to_owned(), |days| format!("{days:.1}"))),
    (">GETS", |node| units::count(node.gets)),
    (">SETS", |node| units::count(node.sets)),
    (">DELETES", |node| units::count(node.deletes)),
    (">HITS", |node| units::hit_rate(node.hits, node.misses)),
    (">READ/S", |node| units::bytes(node.bytes_in_per_s)),
    (">WRITTEN/S", |node| units::bytes(node.bytes_out_per_s)),
    (">P50", |node| units::latency_us(node.latency_p50_us)),
    (">INDEX", |node| of_memory(node, |uses| units::bytes(uses.index_bytes as f64))),
    (">REQUESTS", |node| of_memory(node, |uses| units::bytes(uses.requests_bytes as f64))),
    (">WAITING", |node| of_memory(node, |uses| uses.waiting_requests.to_string())),
];

/// Columns that the committed state gives.
const WITHOUT_REPORT: [&str; 7] = ["NODE", "STATE", "CLIENTS", ">SEEN", "ZONE", ">WEIGHT", "BUILD"];
/// Columns of the present load, which only a running node has.
const LOAD: [&str; 11] = [
    ">MEMORY",
    ">CONNS",
    ">OPS/S",
    ">P99",
    ">UPTIME",
    ">READ/S",
    ">WRITTEN/S",
    ">P50",
    ">INDEX",
    ">REQUESTS",
    ">WAITING",
];

/// Returns whether the figure of a node in this column is known and not old.
fn is_known(header: &str, node: &NodeRow, status: &Status) -> bool {
    let condition = NodeCondition::of(node, status);
    match (header, node.report_age_ms) {
        _ if WITHOUT_REPORT.contains(&header) => true,
        (">PRIMARY", _) if condition == NodeCondition::Down => true,
        (_, None) => false,
        (">SHARE" | ">COPIES", _) => true,
        (_, Some(age_ms)) => !status.is_old(age_ms) && (condition.runs() || !LOAD.contains(&header)),
    }
}

/// Formats the table of the nodes.
pub(super) fn nodes(answer: &Nodes, status: &Status, wide: bool) -> String {
    // A node of an older release has not judged its rows.
    let mut answer = answer.clone();
    answer.judge(status);
    answer.nodes.index_sort_by_key(|node| name_order(&node.name));
    let more = if wide { &COLUMNS_WIDE[..] } else { &[] };
    let columns = || COLUMNS.iter().chain(more);
    let header: Vec<&str> = columns().map(|(header, _)| *header).collect();
    let row = |node: &NodeRow| {
        let cell =
            |(header, cell): &Column| if is_known(header, node, status) { cell(node) } else { "-".into() };
        columns().map(cell).collect()
    };
    let waits = answer.nodes.iter().filter(|node| is_known(">WAITING", node, status)).filter_map(|node| {
        let uses = node.memory_uses.filter(|uses| uses.waiting_requests > 0)?;
        Some(format!("\n{} is short of memory: {}", node.label(), units::memory_uses(&uses)))
    });
    table(&header, answer.nodes.iter().map(row)) + MARKS + old_state(status) + &String::from_iter(waits)
}

fn of_memory(node: &NodeRow, figure: fn(MemoryUses) -> String) -> String {
    node.memory_uses.map_or_else(|| "-".to_owned(), figure)
}

/// Formats the seconds by which the node's wall clock is ahead of cluster time.
fn clock(node: &NodeRow) -> String {
    node.clock_offset_ms.map_or_else(|| "-".to_owned(), |ms| format!("{:+.1} s", ms as f64 / 1000.0))
}

/// Formats the free bytes of the node's file system, and its state unless that is `ok`.
fn free(node: &NodeRow) -> String {
    if node.disk_total_bytes == 0 {
        return "-".to_owned();
    }
    let free = units::bytes(node.disk_free_bytes as f64);
    if matches!(node.disk_state.as_str(), "" | "ok") { free } else { format!("{free} {}", node.disk_state) }
}

fn seen(node: &NodeRow) -> String {
    let ago = |age_ms: u64| match age_ms / 1000 {
        ..60 => format!("{:.1} s ago", age_ms as f64 / 1000.0),
        age_s => format!("{} ago", units::seconds(age_s)),
    };
    node.report_age_ms.map_or_else(|| "never".to_owned(), ago)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn node_without_a_report_was_never_seen() {
        let row = NodeRow { id: "xyz".into(), coordinator: true, asked: true, ..NodeRow::default() };
        let answer = Nodes { now_ms: 0, nodes: vec![row] };
        let text = nodes(&answer, &Status::default(), false);
        let row = text.lines().nth(1).unwrap().trim_end();
        assert!(row.starts_with("xyz*<") && row.ends_with("never"), "{text}");
        let wide = nodes(&answer, &Status::default(), true);
        let headers = wide.lines().next().unwrap().split_whitespace().count();
        assert_eq!(headers, COLUMNS.len() + COLUMNS_WIDE.len());
    }

    #[test]
    fn node_whose_requests_wait_for_memory_is_named() {
        let uses = MemoryUses { pool_bytes: 200 << 20, waiting_requests: 3, ..MemoryUses::default() };
        let row = NodeRow { id: "xyz".into(), state: "up".into(), ..NodeRow::default() };
        let row = NodeRow { report_age_ms: Some(1), memory_uses: Some(uses), ..row };
        let status = Status { state: "serving".into(), ..Status::default() };
        let text = nodes(&Nodes { now_ms: 0, nodes: vec![row] }, &status, true);
        assert!(text.contains("xyz is short of memory: index 0 B, requests 0 B of 200"), "{text}");
        assert!(text.lines().nth(1).unwrap().trim_end().ends_with(" 3"), "{text}");
    }

    #[test]
    fn dead_nodes_in_the_answer_of_an_older_release_have_no_load_and_no_primaries() {
        let cells = |asked: &str, state: &str, age_ms| {
            let row = NodeRow {
                id: "12D3Q7vTnm".into(),
                state: state.into(),
                client_addr: "db:1".into(),
                report_age_ms: Some(age_ms),
                primaries: 341,
                records_live: 7,
                ops_per_s: 900.0,
                ..NodeRow::default()
            };
            let status = Status { state: asked.into(), ..Status::default() };
            let text = nodes(&Nodes { now_ms: 0, nodes: vec![row] }, &status, false);
            text.lines().nth(1).unwrap().split_whitespace().skip(1).collect::<Vec<_>>().join(" ")
        };
        let (silent, down) = (cells("no-lease", "up", 44_000), cells("serving", "down", 2500));
        assert!(
            silent.starts_with("silent db:1") && silent.ends_with("% - - - - - - - - 44.0 s ago"),
            "{silent}"
        );
        assert!(down.starts_with("down db:1") && down.ends_with("% 0 7 - - - - - 0 2.5 s ago"), "{down}");
    }
}
