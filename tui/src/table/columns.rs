//! The columns of each table, and the usual order of its rows.

use caskade_api::sorting::IndexSort;
use caskade_api::{DISK_OVERDUE, DISK_SLOW, Event, NodeCondition, NodeRow, Task};

use super::{Column, Row};
use crate::model::Model;
use crate::table_state::TableName;
use crate::theme::Level;
use crate::units::{self, short};

pub(super) const fn text<T>(title: &'static str, width: u16, rank: u8, cell: fn(&T) -> String) -> Column<T> {
    Column { title, width, rank, left: true, fills: false, cell, number: None }
}

pub(super) const fn filling<T>(title: &'static str, width: u16, cell: fn(&T) -> String) -> Column<T> {
    Column { title, width, rank: 0, left: true, fills: true, cell, number: None }
}

pub(super) const fn number<T>(
    title: &'static str,
    width: u16,
    rank: u8,
    number: fn(&T) -> f64,
    cell: fn(&T) -> String,
) -> Column<T> {
    Column { title, width, rank, left: false, fills: false, cell, number: Some(number) }
}

#[rustfmt::skip]
const NODES: &[Column<NodeRow>] = &[
    text("NODE", 10, 0, |row| row.label().to_owned()),
    text("STATE", 8, 0, |row| row.state.clone()),
    number("OPS/s", 5, 1, |row| row.ops_per_s, |row| units::rate(row.ops_per_s)),
    number("P99", 7, 2, |row| row.latency_p99_us as f64, |row| units::latency_us(row.latency_p99_us)),
    number("CPU", 5, 3, |row| row.cpu_percent.unwrap_or(0.0), cpu),
    number("MEMORY", 8, 4, |row| row.memory_bytes as f64, |row| units::bytes(row.memory_bytes as f64)),
    number("DISK", 8, 5, |row| row.disk_bytes as f64, |row| units::bytes(row.disk_bytes as f64)),
    number("FREE", 9, 6, |row| row.disk_free_bytes as f64, free),
    number("KEYS", 5, 7, |row| row.keys.unwrap_or(0) as f64, primary_keys),
    number("CONN", 5, 8, |row| row.connections as f64, |row| units::count(row.connections)),
    number("HIT", 5, 9, hit_part, |row| units::hit_rate(row.hits, row.misses)),
    // As the clients see it: they write the bytes that the node receives.
    number("WRITE/s", 8, 10, |row| row.bytes_in_per_s, |row| units::bytes(row.bytes_in_per_s)),
    number("READ/s", 8, 11, |row| row.bytes_out_per_s, |row| units::bytes(row.bytes_out_per_s)),
    text("VERSION", 7, 12, |row| row.build.clone()),
    text("ADDRESS", 14, 13, |row| row.client_addr.clone()),
    text("ZONE", 7, 14, |row| or_dash(&row.zone)),
    number("UP", 4, 15, |row| row.uptime_s as f64, |row| units::age(row.uptime_s)),
    number("P50", 7, 16, |row| row.latency_p50_us as f64, |row| units::latency_us(row.latency_p50_us)),
    number("GETS", 5, 17, |row| row.gets as f64, |row| units::count(row.gets)),
    number("SETS", 5, 18, |row| row.sets as f64, |row| units::count(row.sets)),
    number("DELS", 5, 19, |row| row.deletes as f64, |row| units::count(row.deletes)),
    number("SHARE", 5, 20, |row| row.ring_share, |row| units::percent(row.ring_share)),
    number("COPIES", 6, 21, |row| f64::from(row.partitions), |row| row.partitions.to_string()),
    number("PRIM", 4, 22, |row| f64::from(row.primaries), |row| row.primaries.to_string()),
    number("RECS", 5, 23, |row| row.records_total as f64, |row| units::count(row.records_total)),
    number("EPOCH", 6, 24, |row| row.epoch as f64, |row| row.epoch.to_string()),
];

/// Columns known from the committed state; the others are known only from a report.
const WITHOUT_REPORT: [&str; 4] = ["NODE", "ADDRESS", "ZONE", "VERSION"];
/// Columns of the present load, which only a running node has.
const LOAD: [&str; 10] = ["UP", "CPU", "MEMORY", "KEYS", "CONN", "OPS/s", "READ/s", "WRITE/s", "P50", "P99"];

impl Row for NodeRow {
    const TABLE: TableName = TableName::Nodes;

    fn columns() -> &'static [Column<Self>] {
        NODES
    }

    /// Returns the nodes that need attention first.
    fn all(model: &Model) -> Vec<&Self> {
        let rows = model.snapshot.as_ref().map_or(&[][..], |snapshot| &snapshot.nodes.nodes);
        let mut rows: Vec<&Self> = rows.iter().collect();
        rows.index_sort_by_key(|row| std::cmp::Reverse(state_of_node(row, model).1));
        rows
    }

    fn key(&self) -> String {
        self.id.clone()
    }

    fn cell(&self, column: &Column<Self>, model: &Model) -> String {
        let is_known = match column.title {
            "STATE" => return state_of_node(self, model).0,
            "PRIM" => return model.served(self, self.primaries).map_or("-".to_owned(), |n| n.to_string()),
            "SHARE" | "COPIES" => self.report_age_ms.is_some(),
            title if LOAD.contains(&title) => model.has_load(self),
            title => WITHOUT_REPORT.contains(&title) || model.has_figures(self),
        };
        if is_known { (column.cell)(self) } else { "-".to_owned() }
    }

    /// Hides the addresses if the names, which are the addresses by default, show them whole.
    fn width(column: &Column<Self>, model: &Model, room: u16) -> u16 {
        let rows = model.node_rows();
        let longest = rows.iter().map(|row| row.client_addr.chars().count()).max();
        match longest.filter(|_| column.title == "ADDRESS") {
            None => column.width_with_names(model, room),
            Some(longest) => {
                let is_whole = longest <= model.name_width(usize::from(room / 4));
                if is_whole && rows.iter().all(|row| row.name == row.client_addr) {
                    return 0;
                }
                longest.min(usize::from(room / 5 * 2)).max(column.title.len()) as u16
            }
        }
    }
}

/// Returns the state of a node in a word, and its severity: its condition, or the age of the last answer if
/// no node answers.
pub fn state_of_node(row: &NodeRow, model: &Model) -> (String, Level) {
    let condition = model.condition_of(row);
    let level = match (condition, model.stale_ms()) {
        (NodeCondition::Down, _) => Level::Bad,
        (_, Some(age_ms)) => return (format!("{} old", units::age(age_ms / 1000)), Level::Warning),
        (NodeCondition::Up, _) => Level::Good,
        (NodeCondition::Silent | NodeCondition::NoLease, _) => Level::Warning,
        _ => Level::Busy,
    };
    (condition.word().to_owned(), level)
}

/// Formats the CPU time of a node; 100% is one core.
pub(crate) fn cpu(row: &NodeRow) -> String {
    row.cpu_percent.map_or_else(|| "-".to_owned(), |percent| format!("{percent:.0}%"))
}

/// Formats the number of keys of which a node is the primary. Its live records would mislead: they include
/// copies, and the pages of deleted collections until these are swept.
pub(crate) fn primary_keys(row: &NodeRow) -> String {
    row.keys.map_or_else(|| "-".to_owned(), units::count)
}

/// Formats the free bytes of the node's file system, with `!` if they are low and `!!` if at the minimum.
/// A slow or overdue disk shows that word instead.
fn free(row: &NodeRow) -> String {
    let mark = match row.disk_state.as_str() {
        "" if row.disk_total_bytes == 0 => return "-".to_owned(),
        state @ (DISK_OVERDUE | DISK_SLOW) => return state.to_owned(),
        "low" => "!",
        "minimum" | "full" => "!!",
        _ => "",
    };
    format!("{mark}{}", units::bytes(row.disk_free_bytes as f64))
}

fn hit_part(row: &NodeRow) -> f64 {
    row.hits as f64 / ((row.hits + row.misses) as f64).max(1.0)
}

fn or_dash(text: &str) -> String {
    if text.is_empty() { "-".to_owned() } else { text.to_owned() }
}

#[rustfmt::skip]
const TASKS: &[Column<Task>] = &[
    text("KIND", 10, 0, |task| kind_of(task).to_owned()),
    text("FROM", 6, 0, |task| short(&task.source).to_owned()),
    text("TO", 6, 0, |task| short(&task.target).to_owned()),
    text("PHASE", 9, 1, |task| task.phase.clone()),
    number("DONE", 5, 2, part_done, |task| units::percent(part_done(task))),
    number("RATE", 10, 3, |task| task.bytes_per_s, |task| units::bytes_per_s(task.bytes_per_s)),
    number("LEFT", 14, 4, |task| task.eta_s.unwrap_or(f64::MAX), time_left),
    filling("CAUSE", 20, |task| task.cause.clone()),
];

impl Row for Task {
    const TABLE: TableName = TableName::Tasks;

    fn columns() -> &'static [Column<Self>] {
        TASKS
    }

    fn all(model: &Model) -> Vec<&Self> {
        model.snapshot.iter().flat_map(|snapshot| &snapshot.tasks).collect()
    }

    fn key(&self) -> String {
        self.id.clone()
    }

    fn cell(&self, column: &Column<Self>, model: &Model) -> String {
        match column.title {
            "FROM" => model.name_of(&self.source).to_owned(),
            "TO" => model.name_of(&self.target).to_owned(),
            _ => (column.cell)(self),
        }
    }
}

/// Returns the kind of a task in the word that operators know; JSON keeps `merge`.
pub(crate) fn kind_of(task: &Task) -> &str {
    if task.kind == "merge" { "compaction" } else { &task.kind }
}

/// Returns the part of a task that is done, 0 to 1: by bytes, else by keys, else by partitions.
pub fn part_done(task: &Task) -> f64 {
    let part = |done: u64, all: u64| (all > 0).then(|| done as f64 / all as f64);
    part(task.bytes_done, task.bytes_total)
        .or_else(|| part(task.keys_done, task.keys_total))
        .or_else(|| part(u64::from(task.partitions_done), u64::from(task.partitions_total)))
        .unwrap_or(0.0)
        .clamp(0.0, 1.0)
}

/// Formats the time that a task needs at its present rate.
pub fn time_left(task: &Task) -> String {
    match task.eta_s {
        Some(eta_s) if eta_s.is_finite() && eta_s >= 0.0 => {
            format!("{} left", units::seconds(eta_s.ceil() as u64))
        }
        _ => "no estimate".to_owned(),
    }
}

#[rustfmt::skip]
const EVENTS: &[Column<Event>] = &[
    number("TIME", 11, 0, |event| event.time_ms as f64, |event| units::date_and_time(event.time_ms)),
    text("KIND", 13, 0, |event| event.kind.clone()),
    text("NODE", 6, 1, |event| short(&event.node).to_owned()),
    number("EPOCH", 6, 2, |event| event.epoch as f64, |event| event.epoch.to_string()),
    text("SEVERITY", 8, 3, |event| event.severity.clone()),
    filling("MESSAGE", 60, |event| event.message.clone()),
];

impl Row for Event {
    const TABLE: TableName = TableName::Events;

    fn columns() -> &'static [Column<Self>] {
        EVENTS
    }

    /// Returns the newest event first.
    fn all(model: &Model) -> Vec<&Self> {
        model.snapshot.iter().flat_map(|snapshot| snapshot.events.iter().rev()).collect()
    }

    fn key(&self) -> String {
        format!("{} {} {}", self.time_ms, self.epoch, self.message)
    }

    fn cell(&self, column: &Column<Self>, model: &Model) -> String {
        match column.title {
            "TIME" => units::clock_or_date(self.time_ms, model.server_ms()),
            "NODE" => model.name_of(&self.node).to_owned(),
            _ => (column.cell)(self),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check<T: Row>() {
        for (at, column) in T::columns().iter().enumerate() {
            let others = &T::columns()[..at];
            assert!(others.iter().all(|other| other.title != column.title), "{}", column.title);
            let ranked = others.iter().filter(|other| other.rank > 0);
            assert!(ranked.clone().all(|other| other.rank != column.rank), "{}", column.title);
        }
    }

    #[test]
    fn every_column_has_its_own_title_and_rank() {
        check::<NodeRow>();
        check::<Task>();
        check::<Event>();
    }

    #[test]
    fn progress_is_by_bytes_else_keys_else_partitions() {
        let task = Task { partitions_done: 1, partitions_total: 4, ..Task::default() };
        assert_eq!(part_done(&task), 0.25);
        let task = Task { keys_done: 1, keys_total: 2, ..task };
        assert_eq!(part_done(&task), 0.5);
        let task = Task { bytes_done: 12, bytes_total: 10, ..task };
        assert_eq!(part_done(&task), 1.0, "an estimate that was too low is no 120 %");
        assert_eq!(part_done(&Task::default()), 0.0);
    }

    #[test]
    fn unknown_time_left_is_shown_as_no_estimate() {
        assert_eq!(time_left(&Task { eta_s: Some(11.2), ..Task::default() }), "12 s left");
        assert_eq!(time_left(&Task { eta_s: Some(f64::INFINITY), ..Task::default() }), "no estimate");
        assert_eq!(time_left(&Task::default()), "no estimate");
    }
}
