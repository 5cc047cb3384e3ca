//! The nodes: their table, and on the screen of the nodes a summary by zone.

use std::collections::BTreeMap;

use ratatui::buffer::Buffer;
use ratatui::layout::{Constraint, Layout, Rect};
use ratatui::style::Modifier;
use ratatui::text::{Line, Span};

use super::table::{self, Words, plain};
use super::widgets::{cut, cut_name, lines, mark_cut, more, panel, title};
use crate::keymap::Hits;
use crate::model::Model;
use crate::table::{Column, state_of_node};
use crate::theme::{self, Level};
use crate::units;
use caskade_api::sorting::IndexSort;
use caskade_api::{NodeCondition, NodeRow};

/// Height of a panel with five nodes. Other panels give way to that many.
pub(super) const HEIGHT_OF_FIRST: u16 = 8;

/// Returns the number of rows that the panel needs for all nodes.
pub(super) fn height(model: &Model) -> u16 {
    3 + u16::try_from(model.node_rows().len().max(1)).unwrap_or(u16::MAX - 3)
}

/// Draws the table of the nodes.
pub(super) fn draw_table(model: &Model, area: Rect, buf: &mut Buffer) -> Hits {
    let rows = model.node_rows();
    let mut figures = match rows.len() {
        0 => String::new(),
        all => format!("{} of {all} up", model.count_up()),
    };
    for condition in [NodeCondition::Silent, NodeCondition::Drained] {
        let count = rows.iter().filter(|row| model.condition_of(row) == condition).count();
        if count > 0 {
            figures.push_str(&format!(", {count} {}", condition.word()));
        }
    }
    let words = Words { name: "Nodes", figures, none: "no node has answered yet" };
    table::draw(model, words, paint, area, buf)
}

fn paint(model: &Model, row: &NodeRow, column: &Column<NodeRow>, text: String) -> Vec<Span<'static>> {
    let style = if model.has_load(row) { theme::text() } else { theme::muted() };
    match column.title {
        "NODE" => {
            let level = state_of_node(row, model).1;
            let star = if row.coordinator && model.is_up(row) { "★" } else { " " };
            // The symbol and the star each take two columns.
            let width = text.chars().count().saturating_sub(4);
            vec![
                Span::styled(format!("{} ", level.symbol()), level.color()),
                Span::styled(format!("{:<width$} ", cut_name(row.label(), width)), style),
                Span::styled(star, theme::ACCENT),
            ]
        }
        "STATE" => plain(text, state_of_node(row, model).1.color()),
        "EPOCH" if model.has_figures(row) && is_behind(model, row) => plain(text, theme::WARN),
        _ => plain(text, style),
    }
}

/// Returns whether the node has another epoch than the asked one.
fn is_behind(model: &Model, row: &NodeRow) -> bool {
    model.snapshot.as_ref().is_some_and(|snapshot| snapshot.status.epoch != row.epoch)
}

/// Draws the whole screen: the zones, if there are several, and the nodes.
pub(super) fn draw(model: &Model, area: Rect, buf: &mut Buffer) -> Hits {
    let zones = zones(model.node_rows(), model);
    // While no node answers, the sums would look like present ones.
    let wanted = if zones.len() > 1 && model.stale_ms().is_none() { zones.len() as u16 + 3 } else { 0 };
    let height = if area.height < 16 { 0 } else { wanted.min(area.height / 3) };
    let [top, rest] = area.layout(&Layout::vertical([Constraint::Length(height), Constraint::Fill(1)]));
    if height > 0 {
        draw_zones(&zones, top, buf);
    }
    draw_table(model, rest, buf)
}

/// The nodes of one zone together.
#[derive(Clone, Copy, Default)]
struct Zone {
    nodes: usize,
    up: usize,
    copies: u32,
    primaries: u32,
    connections: u64,
    ops_per_s: f64,
    p99_us: u64,
    /// Free bytes of the node that has the fewest.
    free_bytes: Option<u64>,
}

impl Zone {
    fn add(&mut self, row: &NodeRow, model: &Model) {
        self.nodes += 1;
        self.copies += row.partitions;
        self.primaries += model.served(row, row.primaries).unwrap_or(0);
        if !model.is_up(row) {
            return;
        }
        self.up += 1;
        self.connections += row.connections;
        self.ops_per_s += row.ops_per_s;
        self.p99_us = self.p99_us.max(row.latency_p99_us);
        if row.disk_total_bytes > 0 {
            let fewest = self.free_bytes.unwrap_or(u64::MAX);
            self.free_bytes = Some(fewest.min(row.disk_free_bytes));
        }
    }
}

/// Returns the zones; those with most nodes that are not up are first.
fn zones<'a>(rows: &'a [NodeRow], model: &Model) -> Vec<(&'a str, Zone)> {
    let mut zones: BTreeMap<&str, Zone> = BTreeMap::new();
    rows.iter().for_each(|row| zones.entry(&row.zone).or_default().add(row, model));
    let mut zones: Vec<_> = zones.into_iter().collect();
    zones.index_sort_by_key(|(_, zone)| std::cmp::Reverse(zone.nodes - zone.up));
    zones
}

/// A column of the zones: its title, its width, and the text of a cell.
type ZoneColumn = (&'static str, usize, fn(&Zone) -> String);

const ZONE_COLUMNS: [ZoneColumn; 7] = [
    ("UP", 10, |zone| format!("{}/{}", zone.up, zone.nodes)),
    ("OPS/s", 8, |zone| units::rate(zone.ops_per_s)),
    ("P99", 9, |zone| units::latency_us(zone.p99_us)),
    ("FREE min", 9, |zone| zone.free_bytes.map_or("-".to_owned(), |bytes| units::bytes(bytes as f64))),
    ("CONN", 7, |zone| units::count(zone.connections)),
    ("COPIES", 8, |zone| zone.copies.to_string()),
    ("PRIM", 8, |zone| zone.primaries.to_string()),
];
/// Width of the names of the zones, with a symbol before them.
const ZONE_WIDTH: usize = 14;

fn draw_zones(zones: &[(&str, Zone)], area: Rect, buf: &mut Buffer) {
    let inner = panel(title("Zones", zones.len().to_string()), area, buf);
    let mut room = usize::from(inner.width).saturating_sub(ZONE_WIDTH);
    let fitting = ZONE_COLUMNS.iter().take_while(|(_, width, _)| {
        let fits = *width <= room;
        room = room.saturating_sub(*width);
        fits
    });
    let columns: Vec<&ZoneColumn> = fitting.collect();
    let titles: String = columns.iter().map(|&&(title, width, _)| format!("{title:>width$}")).collect();
    let header = format!("{:<ZONE_WIDTH$}{titles}", "  ZONE");
    let header = Line::from(Span::styled(header, theme::muted().add_modifier(Modifier::BOLD)));
    let rows = zones.iter().map(|(name, zone)| {
        let level = match zone.nodes - zone.up {
            0 => Level::Good,
            missing if missing < zone.nodes => Level::Warning,
            _ => Level::Bad,
        };
        let name = cut(if name.is_empty() { "-" } else { name }, ZONE_WIDTH - 2);
        let values = columns.iter().map(|&&(_, width, cell)| format!("{:>width$}", cell(zone)));
        Line::from(vec![
            Span::styled(format!("{} ", level.symbol()), level.color()),
            Span::styled(format!("{name:<width$}", width = ZONE_WIDTH - 2), theme::text()),
            Span::styled(values.collect::<String>(), theme::text()),
        ])
    });
    lines(std::iter::once(header).chain(rows), inner, buf);
    if columns.len() < ZONE_COLUMNS.len() {
        mark_cut(inner, buf);
    }
    more(zones.len(), 0, usize::from(inner.height).saturating_sub(1), area, buf);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn zone_with_most_missing_nodes_is_first_and_counts_only_live_load() {
        let row = |zone: &str, state: &str, ops_per_s| NodeRow {
            zone: zone.into(),
            state: state.into(),
            ops_per_s,
            ..NodeRow::default()
        };
        let rows = [row("a", "up", 1.0), row("b", "up", 2.0), row("b", "down", 100.0)];
        let zones = zones(&rows, &Model::default());
        let shown: Vec<_> =
            zones.iter().map(|(name, zone)| (*name, zone.up, zone.nodes, zone.ops_per_s)).collect();
        assert_eq!(shown, [("b", 1, 2, 2.0), ("a", 1, 1, 1.0)]);
    }
}
