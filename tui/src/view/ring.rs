//! The ring: the copies that each node holds compared with its ideal share, and the map of the partitions.

use std::collections::BTreeMap;

use ratatui::buffer::Buffer;
use ratatui::layout::{Constraint, Layout, Rect};
use ratatui::style::{Modifier, Style};
use ratatui::text::{Line, Span};

use super::widgets::{cut, cut_name, lines, mark_selected, more, panel, title, window};
use super::{nodes, ring_map};
use crate::health::is_in_place;
use crate::keymap::{Action, Hits};
use crate::model::Model;
use crate::table;
use crate::theme;
use caskade_api::{NodeRow, PartitionView, RingShare};
use caskade_client::ring::{Receiving, receiving, role_name};

pub(super) fn draw(model: &Model, area: Rect, buf: &mut Buffer) -> Hits {
    let ring = &model.ring;
    if ring.shares.is_empty() {
        let inner = panel(title("Ring", ""), area, buf);
        let missing = model.snapshot.as_ref().map_or(&[][..], |snapshot| &snapshot.missing);
        let words = missing.first().map_or("no ring received yet", String::as_str);
        lines([Line::from(Span::styled(words, theme::muted()))], inner, buf);
        return Hits::new();
    }
    let wanted = u16::try_from(ring.shares.len()).unwrap_or(u16::MAX - 3).saturating_add(3);
    let map = ring_map::height(ring, area.width, area.height.saturating_sub(wanted));
    // The map gets all its rows if the first nodes fit into the balance; otherwise the map is cut.
    let balance = wanted.min(area.height.saturating_sub(map).max(nodes::HEIGHT_OF_FIRST)).min(area.height);
    let [top, middle, rest] = area.layout(&Layout::vertical([
        Constraint::Length(balance),
        Constraint::Length(map.min(area.height - balance)),
        Constraint::Fill(1),
    ]));
    let mut hits = draw_balance(model, top, buf);
    hits.extend(ring_map::draw(model, middle, buf));
    if rest.height >= 3 {
        draw_unsettled(model, rest, buf);
    }
    hits
}

/// Draws the partitions that are not in place.
fn draw_unsettled(model: &Model, area: Rect, buf: &mut Buffer) {
    let ring = &model.ring;
    // Three copies and two places of the ring share the line with numbers and roles.
    let width = model.name_width(usize::from(area.width).saturating_sub(50) / 5);
    let copies_width = 26 + 3 * width;
    let unsettled: Vec<&PartitionView> =
        ring.partitions.iter().filter(|partition| !is_in_place(partition)).collect();
    let inner = panel(title("Not in place", unsettled.len().to_string()), area, buf);
    let mut rows = vec![Line::from(Span::styled(
        format!("{:>9}{:>7}  {:<copies_width$} RING", "PARTITION", "TERM", "COPIES, PRIMARY FIRST"),
        theme::muted().add_modifier(Modifier::BOLD),
    ))];
    if unsettled.is_empty() {
        let words = "every partition is on the nodes that the ring names, all copies in-sync";
        rows = vec![Line::from(Span::styled(words, theme::muted()))];
    }
    let node = |at: usize| cut_name(ring.shares.get(at).map_or("?", |share| model.name_of(&share.id)), width);
    let height = usize::from(inner.height).saturating_sub(1);
    for partition in unsettled.iter().take(height) {
        let mut row = Line::from(format!("{:>9}{:>7}  ", partition.partition, partition.term));
        let before = row.width();
        for replica @ (at, _) in &partition.replicas {
            let role = role_name(partition, replica);
            row.push_span(Span::styled(format!("{} ", node(*at)), theme::node(model.letter_of_share(*at))));
            if role != "in-sync" {
                let color = if role == "away" { theme::BAD } else { theme::BUSY };
                row.push_span(Span::styled(format!("{role} "), color));
            }
        }
        let room = (copies_width + 1).saturating_sub(row.width() - before);
        let target: Vec<String> = partition.target.iter().map(|at| node(*at)).collect();
        row.push_span(Span::styled(format!("{}{}", " ".repeat(room), target.join(" ")), theme::text()));
        rows.push(row);
    }
    lines(rows, inner, buf);
    if !unsettled.is_empty() {
        more(unsettled.len(), 0, height, area, buf);
    }
}

/// Draws the share of each node that passes the filter of the nodes, in their order.
pub(super) fn draw_balance(model: &Model, area: Rect, buf: &mut Buffer) -> Hits {
    let ring = &model.ring;
    let hash: String = ring.ring_hash.chars().take(8).collect();
    let old = if model.lacks_lease() { "as last known, " } else { "" };
    let figures = format!("{old}epoch {}, hash {hash}, {} copies a key", ring.epoch, ring.replication_factor);
    let inner = panel(title("Balance", figures), area, buf);
    let width = usize::from(inner.width);
    let wide = width >= 110;
    let receiving = receiving(ring);
    let has_stand_ins = receiving.iter().any(|of_node| of_node.stand_ins > 0);
    let tail = match (wide, has_stand_ins) {
        (true, true) => TAIL_WIDE + STAND_INS,
        (true, false) => TAIL_WIDE,
        (false, true) => TAIL + STAND_INS - IDEAL,
        (false, false) => TAIL,
    };
    let rest = width.saturating_sub(tail + HEAD);
    let name = model.name_width(rest * 2 / 3);
    let widths = Widths { name, bar: rest.saturating_sub(name), wide, has_stand_ins };
    let rows = table::rows::<NodeRow>(model);
    let places: BTreeMap<&str, usize> =
        ring.shares.iter().enumerate().map(|(at, share)| (share.id.as_str(), at)).collect();
    let place = table::place(model, &rows);
    let height = usize::from(inner.height).saturating_sub(1);
    let first = window(place, height);
    lines([header(widths)], inner, buf);
    let mut hits = Hits::new();
    for ((at, row), line) in rows.iter().enumerate().skip(first).zip(inner.rows().skip(1)) {
        if let Some(at) = places.get(row.id.as_str()) {
            lines([share_line(model, *at, row, receiving[*at], widths)], line, buf);
        }
        if at == place {
            mark_selected(line, buf);
        }
        hits.push((line, Action::Select(at)));
    }
    more(rows.len(), first, height, area, buf);
    hits
}

/// Columns of the names and of the bars, and whether weight and zone follow.
#[derive(Clone, Copy)]
struct Widths {
    name: usize,
    bar: usize,
    wide: bool,
    has_stand_ins: bool,
}

impl Widths {
    /// Returns the cells of the columns that are shown. In a narrow terminal the stand-ins take the room of
    /// the ideal share, which follows from the two columns around it.
    fn shown<T>(self, cells: [T; 7]) -> impl Iterator<Item = T> {
        let has_ideal = self.wide || !self.has_stand_ins;
        let is_shown = [true, has_ideal, true, true, true, self.has_stand_ins, true];
        cells.into_iter().zip(is_shown).filter_map(|(cell, is_shown)| is_shown.then_some(cell))
    }
}

/// Columns around the name before the bar, and after the bar in narrow and wide terminals.
const HEAD: usize = 3;
const TAIL: usize = 46;
const TAIL_WIDE: usize = 64;
/// Widths of the two columns that are not always shown.
const IDEAL: usize = 8;
const STAND_INS: usize = 9;

fn header(widths: Widths) -> Line<'static> {
    let Widths { name, bar, wide, .. } = widths;
    let mut text = format!("  {:<name$} {:<bar$}", "NODE", if bar < 4 { "" } else { "HELD" });
    let titles = [
        ("COPIES", 7),
        ("IDEAL", IDEAL),
        ("OFF", 7),
        ("IN-SYNC", 8),
        ("SYNCING", 8),
        ("STAND-IN", STAND_INS),
        ("PRIMARY", 8),
    ];
    text.extend(widths.shown(titles).map(|(title, width)| format!("{title:>width$}")));
    if wide {
        text.push_str(&format!("{:>8}  {:<8}", "WEIGHT", "ZONE"));
    }
    Line::from(Span::styled(text, theme::muted().add_modifier(Modifier::BOLD)))
}

fn share_line(
    model: &Model,
    at: usize,
    row: &NodeRow,
    receiving: Receiving,
    widths: Widths,
) -> Line<'static> {
    let Widths { name, bar, wide, .. } = widths;
    let (ring, share) = (&model.ring, &model.ring.shares[at]);
    let primaries = model.served(row, share.primaries).map_or("-".to_owned(), |count| count.to_string());
    let letter: usize = model.letter_of_share(at);
    let color = Style::new().fg(theme::node(letter));
    let held = |share: &RingShare| f64::from(share.in_sync) + f64::from(share.syncing);
    let all = ring.shares.iter();
    let scale = all.map(|share| held(share).max(share.copies_ideal)).fold(1.0, f64::max) * 1.02;
    let off = f64::from(share.copies) - share.copies_ideal;
    let warn_if = |odd: bool, color| {
        if odd { Style::new().fg(color) } else { theme::muted() }
    };
    let mut line = Line::from(vec![
        Span::styled(format!("{} ", theme::letter(letter)), color.add_modifier(Modifier::BOLD)),
        Span::styled(format!("{:<name$} ", cut_name(row.label(), name)), theme::text()),
    ]);
    let parts = [f64::from(share.in_sync), held(share), share.copies_ideal].map(|copies| copies / scale);
    line.spans.extend(balance_bar(parts, bar, color));
    let figures = [
        (format!("{:>7}", share.copies), theme::text()),
        (format!("{:>IDEAL$.1}", share.copies_ideal), theme::text()),
        (format!("{off:>+7.1}"), warn_if(off.abs() > 1.0, theme::WARN)),
        (format!("{:>8}", share.in_sync), theme::text()),
        (format!("{:>8}", receiving.syncing), warn_if(receiving.syncing > 0, theme::BUSY)),
        (format!("{:>STAND_INS$}", receiving.stand_ins), warn_if(receiving.stand_ins > 0, theme::WARN)),
        (format!("{primaries:>8}"), theme::text()),
    ];
    line.spans.extend(widths.shown(figures).map(|(text, style)| Span::styled(text, style)));
    if wide {
        let zone = if share.zone.is_empty() { "-" } else { &share.zone };
        let text = format!("{:>8}  {:<8}", share.weight, cut(zone, 8));
        line.push_span(Span::styled(text, theme::muted()));
    }
    line
}

/// Returns a bar of the in-sync copies, then the syncing copies and stand-ins, with a mark at the ideal.
fn balance_bar([in_sync, held, ideal]: [f64; 3], width: usize, style: Style) -> Vec<Span<'static>> {
    let at = |part: f64| ((part * width as f64).round() as usize).min(width);
    let (in_sync, held, mark) = (at(in_sync), at(held), at(ideal).saturating_sub(1));
    let cell = |column: usize| match column {
        column if column == mark => Span::styled("│", theme::TEXT),
        column if column < in_sync => Span::styled("█", style),
        column if column < held => Span::styled("▒", style),
        _ => Span::styled("·", theme::faint()),
    };
    (0..width).map(cell).collect()
}
