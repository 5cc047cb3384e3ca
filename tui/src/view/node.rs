//! One node: every value it reports.

use ratatui::buffer::Buffer;
use ratatui::layout::{Constraint, Layout, Rect};
use ratatui::style::Style;
use ratatui::text::{Line, Span};

use super::widgets::{cut, cut_name, lines, panel, title};
use super::{activity, events};
use crate::model::{Model, ReportAge};
use crate::table::{self, state_of_node};
use crate::theme;
use crate::units;
use caskade_api::{MemberStatus, NodeRow};

/// Columns of the upper border beside the name of the node.
const TITLE_WIDTH: usize = 24;

/// A label and its value.
type Fact = (&'static str, String);

pub(super) fn draw(model: &Model, area: Rect, buf: &mut Buffer) {
    let rows = table::rows::<NodeRow>(model);
    let place = table::place(model, &rows);
    let Some(row) = rows.get(place) else {
        let inner = panel(title("Node", ""), area, buf);
        let is_filtered = !model.node_rows().is_empty();
        let text = if is_filtered { "no node passes the filter" } else { "no node has answered yet" };
        lines([Line::from(Span::styled(text, theme::muted()))], inner, buf);
        return;
    };
    let member = model
        .snapshot
        .as_ref()
        .and_then(|snapshot| snapshot.status.members.iter().find(|member| member.id == row.id));
    let [top, middle, bottom] =
        area.layout(&Layout::vertical([Constraint::Length(9), Constraint::Length(9), Constraint::Fill(1)]));
    let name = cut_name(row.label(), usize::from(area.width).saturating_sub(TITLE_WIDTH));
    let position = format!("{name}, {} of {}", place + 1, rows.len());
    identity(model, row, member, &position, top, buf);
    let columns = Layout::horizontal([Constraint::Fill(1), Constraint::Fill(1), Constraint::Fill(1)]);
    let [store, requests, traffic] = middle.layout(&columns);
    let served = model.served(row, row.primaries);
    // The other figures stay, because the panel above has their age.
    let is_known = |label: &str| match label {
        "primaries" => served.is_some(),
        label if LOAD.contains(&label) => model.has_load(row),
        _ => row.report_age_ms.is_some(),
    };
    facts("Store", &store_facts(row, served.unwrap_or(0)), is_known, store, buf);
    facts("Requests", &request_facts(row), is_known, requests, buf);
    facts("Clients", &client_facts(row), is_known, traffic, buf);
    // The curves get at most 10 rows; the rest is for the events.
    let load = if bottom.height >= 15 { 10 } else { bottom.height };
    let [load, log] = bottom.layout(&Layout::vertical([Constraint::Length(load), Constraint::Fill(1)]));
    if let Some(history) = model.node_history.get(&row.id).filter(|_| load.height > 3) {
        activity::curves("Load of this node", false, history, model.interval_ms, load, buf);
    }
    if log.height > 0 {
        events::of_node(model, &row.id, log, buf);
    }
}

fn identity(
    model: &Model,
    row: &NodeRow,
    member: Option<&MemberStatus>,
    position: &str,
    area: Rect,
    buf: &mut Buffer,
) {
    let inner = panel(title("Node", position), area, buf);
    let (state, level) = state_of_node(row, model);
    let mut roles = vec![state.as_str()];
    if row.coordinator && model.is_up(row) {
        roles.push("★ coordinator");
    }
    if model.snapshot.as_ref().is_some_and(|snapshot| snapshot.status.voters.contains(&row.id)) {
        roles.push("voter");
    }
    if row.asked {
        roles.push("asked");
    }
    let heard = match model.report_stale(row.report_age_ms) {
        ReportAge::NeverHeard => Span::styled("no report received", theme::WARN),
        ReportAge::Fresh(age_ms) => {
            Span::styled(format!("reported {:.1} s ago", age_ms as f64 / 1000.0), theme::text())
        }
        ReportAge::Stale(age_ms) => {
            Span::styled(format!("values are {} old", units::seconds(age_ms / 1000)), theme::WARN)
        }
    };
    let pair = |label: &str, value: String| {
        vec![Span::styled(format!("{label:<9}"), theme::muted()), Span::styled(value, theme::text())]
    };
    let peers = member.map_or(String::new(), |member| member.peer_addrs.join(", "));
    let zone = if row.zone.is_empty() { "-" } else { &row.zone };
    let incarnation = member.map_or(0, |member| member.incarnation);
    let build = format!(
        "{}   weight {}   zone {zone}   incarnation {incarnation}   epoch {}",
        row.build, row.weight, row.epoch
    );
    let up = if row.uptime_s > 0 && model.has_load(row) {
        format!(", up for {}", units::seconds(row.uptime_s))
    } else {
        String::new()
    };
    let width = usize::from(inner.width).saturating_sub(9);
    let memory: String = if model.has_load(row) { memory(row) } else { "-".to_owned() };
    lines(
        [
            Line::from(vec![
                Span::styled(format!("{} ", level.symbol()), level.color()),
                Span::styled(roles.join(", "), Style::new().fg(level.color())),
                Span::styled(format!("{up}, "), theme::text()),
                heard,
            ]),
            Line::from(pair("id", row.id.clone())),
            Line::from(pair("clients", row.client_addr.clone())),
            Line::from(pair("peers", cut(&peers, width))),
            Line::from(pair("version", cut(&build, width))),
            Line::from(pair("disk", cut(&disk(row), width))),
            Line::from(pair("memory", cut(&memory, width))),
        ],
        inner,
        buf,
    );
}

fn store_facts(row: &NodeRow, primaries: u32) -> [Fact; 7] {
    let compressed: String = match row.saved_bytes {
        0 => "-".to_owned(),
        _ => units::bytes(row.stored_live_bytes() as f64),
    };
    [
        ("keys as primary", table::primary_keys(row)),
        ("data files", units::bytes(row.disk_bytes as f64)),
        ("live data", units::bytes(row.live_bytes as f64)),
        ("compressed to", compressed),
        ("records", units::count(row.records_total)),
        ("copies", row.partitions.to_string()),
        ("primaries", primaries.to_string()),
    ]
}

/// Formats the resident memory and its uses.
fn memory(row: &NodeRow) -> String {
    let uses: String =
        row.memory_uses.map(|uses| format!(": {}", units::memory_uses(&uses))).unwrap_or_default();
    units::bytes(row.memory_bytes as f64) + &uses
}

/// Formats the free disk space: its state, bytes, days left and thresholds.
fn disk(row: &NodeRow) -> String {
    if row.disk_total_bytes == 0 {
        return "-".to_owned();
    }
    let bytes = |bytes: u64| units::bytes(bytes as f64);
    let state = if row.disk_state == "ok" { String::new() } else { format!("{}, ", row.disk_state) };
    let days = row.disk_days_left.map_or_else(String::new, |days| format!(", {days:.1} days left"));
    format!(
        "{state}{} of {} free{days}, low at {}, minimum {}",
        bytes(row.disk_free_bytes),
        bytes(row.disk_total_bytes),
        bytes(row.disk_low_bytes),
        bytes(row.disk_minimum_bytes),
    )
}

fn request_facts(row: &NodeRow) -> [Fact; 7] {
    [
        ("ops/s", units::rate(row.ops_per_s)),
        ("latency p99", units::latency_us(row.latency_p99_us)),
        ("latency p50", units::latency_us(row.latency_p50_us)),
        ("CPU", table::cpu(row)),
        ("gets", units::count(row.gets)),
        ("sets", units::count(row.sets)),
        ("deletes", units::count(row.deletes)),
    ]
}

/// Returns the traffic as the clients see it: they write the bytes that the node receives.
fn client_facts(row: &NodeRow) -> [Fact; 7] {
    [
        ("connections", units::count(row.connections)),
        ("write/s", units::bytes(row.bytes_in_per_s)),
        ("read/s", units::bytes(row.bytes_out_per_s)),
        ("written", units::bytes(row.bytes_in as f64)),
        ("read", units::bytes(row.bytes_out as f64)),
        ("hit rate", units::hit_rate(row.hits, row.misses)),
        ("hits/misses", format!("{}/{}", units::count(row.hits), units::count(row.misses))),
    ]
}

/// Labels of the present load, which only a running node has.
const LOAD: [&str; 8] =
    ["keys as primary", "CPU", "ops/s", "connections", "write/s", "read/s", "latency p50", "latency p99"];

/// Draws labels on the left and values aligned on the right.
fn facts(name: &str, facts: &[Fact], is_known: impl Fn(&str) -> bool, area: Rect, buf: &mut Buffer) {
    let inner = panel(title(name, ""), area, buf);
    let width = usize::from(inner.width).min(40);
    let rows = facts.iter().map(|(label, value)| {
        let room = width.saturating_sub(label.len());
        let value = if is_known(label) { value } else { "-" };
        Line::from(vec![
            Span::styled(*label, theme::muted()),
            Span::styled(format!("{value:>room$}"), theme::text()),
        ])
    });
    lines(rows, inner, buf);
}
