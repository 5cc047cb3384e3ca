//! The load over the time that the nodes keep, with axes: what happened before the dashboard was opened.

use ratatui::buffer::Buffer;
use ratatui::layout::{Constraint, Layout, Rect};
use ratatui::style::{Color, Modifier, Style};
use ratatui::text::{Line, Span};

use super::activity::bars;
use super::widgets::{cut_name, lines, panel, title};
use crate::model::Model;
use crate::theme;
use crate::units;
use caskade_api::LoadHistory;
use caskade_api::sorting::IndexSort;

/// Width of the labels of the vertical axis, in columns.
const LABEL_WIDTH: u16 = 12;
/// Height from which on a further curve is drawn, in rows.
const CURVE_HEIGHT: u16 = 5;

/// Value of several samples, or nodes, as one.
#[derive(Clone, Copy, PartialEq)]
enum Together {
    /// Samples by their mean, nodes by their sum.
    Sum,
    /// The highest of all.
    Highest,
}

/// One curve.
struct Curve {
    label: &'static str,
    figures: fn(&LoadHistory) -> &[f64],
    together: Together,
    shown: fn(f64) -> String,
    color: Color,
}

const CURVES: [Curve; 4] = [
    Curve {
        label: "ops/s",
        figures: |load| &load.ops_per_s,
        together: Together::Sum,
        shown: units::rate,
        color: theme::ACCENT,
    },
    Curve {
        label: "p99",
        figures: |load| &load.latency_p99_us,
        together: Together::Highest,
        shown: |micros| units::latency_us(micros as u64),
        color: Color::Indexed(179),
    },
    Curve {
        label: "client bytes/s",
        figures: |load| &load.bytes_per_s,
        together: Together::Sum,
        shown: units::bytes_per_s,
        color: Color::Indexed(140),
    },
    Curve {
        label: "connections",
        figures: |load| &load.connections,
        together: Together::Sum,
        shown: units::rate,
        color: theme::BUSY,
    },
];

pub(super) fn draw(model: &Model, area: Rect, buf: &mut Buffer) {
    let (span_s, span, other) = if model.load_by_minute {
        (86_400, "24 hours", "10 minutes")
    } else {
        (600, "10 minutes", "24 hours")
    };
    let of = model.load_of.as_deref();
    let loads = model.snapshot.as_ref().and_then(|snapshot| snapshot.details.load.as_ref());
    let members = model.snapshot.as_ref().map_or(0, |snapshot| snapshot.status.members.len());
    let whose = match (of, loads) {
        (Some(node), _) => format!("node {}", cut_name(model.name_of(node), usize::from(area.width / 4))),
        (None, Some(loads)) if loads.len() < members => format!("{} of {members} nodes", loads.len()),
        (None, _) => "all nodes".to_owned(),
    };
    let inner = panel(title("Load", format!("last {span} of {whose}, UTC, w: {other}")), area, buf);
    let Some(loads) = loads else {
        let text = if model.recorded { "a recording does not have it" } else { "asking the nodes" };
        return lines([Line::from(Span::styled(text, theme::muted()))], inner, buf);
    };
    let of_nodes = loads.iter().filter(|(node, _)| of.is_none_or(|of| of == *node));
    let loads: Vec<(&str, &LoadHistory)> = of_nodes.map(|(node, load)| (model.name_of(node), load)).collect();
    let all: Vec<&LoadHistory> = loads.iter().map(|(_, load)| *load).collect();
    let [plot, axis] = inner.layout(&Layout::vertical([Constraint::Fill(1), Constraint::Length(1)]));
    let heat = heat_rows(&loads, plot.height);
    let [plot, map] = plot.layout(&Layout::vertical([Constraint::Fill(1), Constraint::Length(heat)]));
    let count = usize::from(plot.height / CURVE_HEIGHT).clamp(1, CURVES.len());
    let parts = plot.layout_vec(&Layout::vertical(vec![Constraint::Fill(1); count]));
    for (curve, part) in CURVES.iter().zip(parts) {
        let columns = usize::from(part.width.saturating_sub(LABEL_WIDTH));
        draw_curve(curve, &fold(curve, &all, columns, span_s), part, buf);
    }
    draw_heat(&loads, span_s, map, buf);
    draw_times(model.server_ms(), span_s, axis, buf);
}

/// Latencies in microseconds from which on a cell of the heat map has the symbol and colour.
const HEAT: [(f64, &str, Color); 5] = [
    (0.0, "▁", theme::BUSY),
    (1_000.0, "▃", theme::GOOD),
    (10_000.0, "▅", theme::WARN),
    (100_000.0, "▇", theme::BAD),
    (1_000_000.0, "█", theme::BAD),
];

/// Returns the height of the heat map: a row for each node and a heading, if two curves have room beside it.
fn heat_rows(loads: &[(&str, &LoadHistory)], height: u16) -> u16 {
    let rows = u16::try_from(loads.len()).unwrap_or(u16::MAX).saturating_add(1);
    let room = height.saturating_sub(2 * CURVE_HEIGHT);
    if loads.len() < 2 || room < 3 { 0 } else { rows.min(room) }
}

/// Draws the 99th percentile of the latency of each node over the time, the slowest nodes first.
fn draw_heat(loads: &[(&str, &LoadHistory)], span_s: u64, area: Rect, buf: &mut Buffer) {
    let mut rows = area.rows();
    let Some(head) = rows.next().filter(|head| head.width > LABEL_WIDTH) else { return };
    let mut legend = vec![Span::styled("p99 by node  ", theme::muted())];
    for ((_, symbol, color), until) in HEAT.iter().zip(["1 ms", "10 ms", "100 ms", "1 s", "more"]) {
        legend.push(Span::styled(*symbol, *color));
        legend.push(Span::styled(format!(" {until}  "), theme::muted()));
    }
    buf.set_line(head.x + LABEL_WIDTH, head.y, &Line::from(legend), head.width - LABEL_WIDTH);
    let highest = |load: &LoadHistory| load.latency_p99_us.iter().copied().fold(0.0, f64::max);
    let mut slowest: Vec<_> = loads.iter().collect();
    slowest.index_sort_by(|(_, a), (_, b)| highest(b).total_cmp(&highest(a)));
    for ((node, load), row) in slowest.into_iter().zip(rows) {
        let width = usize::from(LABEL_WIDTH) - 2;
        buf.set_stringn(row.x, row.y, format!("{:>width$}", cut_name(node, width)), width, theme::text());
        let columns = usize::from(row.width - LABEL_WIDTH);
        for (value, x) in fold(&CURVES[1], &[load], columns, span_s).iter().zip((0..row.right()).rev()) {
            let heat = value.and_then(|value| HEAT.iter().rfind(|(from, ..)| value >= *from));
            let (symbol, style) =
                heat.map_or(("·", theme::faint()), |(_, symbol, color)| (*symbol, (*color).into()));
            buf.set_string(x, row.y, symbol, style);
        }
    }
}

/// Returns a value for each column, the newest first; `None`: no node has a sample of that time.
fn fold(curve: &Curve, loads: &[&LoadHistory], columns: usize, span_s: u64) -> Vec<Option<f64>> {
    let mut all: Vec<Option<f64>> = vec![None; columns];
    for load in loads {
        let mut own = vec![(0.0_f64, 0_u32); columns];
        for (age_s, figure) in load.age_s.iter().zip((curve.figures)(load)) {
            let column = (*age_s).saturating_mul(columns as u64) / span_s;
            if let Some((value, count)) = own.get_mut(column as usize) {
                *value = if curve.together == Together::Sum { *value + figure } else { value.max(*figure) };
                *count += 1;
            }
        }
        for (all, (value, count)) in all.iter_mut().zip(own).filter(|(_, (_, count))| *count > 0) {
            let before = all.unwrap_or(0.0);
            *all = Some(match curve.together {
                Together::Sum => before + value / f64::from(count),
                Together::Highest => before.max(value),
            });
        }
    }
    // A sample may lie between two columns when there are more columns than samples.
    for column in 1..columns {
        if all[column].is_none() && all.get(column + 1).is_some_and(Option::is_some) {
            all[column] = all[column - 1];
        }
    }
    all
}

/// Draws a curve with its axis: the highest value at the top, 0 at the bottom.
fn draw_curve(curve: &Curve, values: &[Option<f64>], area: Rect, buf: &mut Buffer) {
    if area.height < 2 || area.width <= LABEL_WIDTH {
        return;
    }
    let max = values.iter().flatten().copied().fold(0.0, f64::max);
    let now = values.first().copied().flatten().map_or("-".to_owned(), curve.shown);
    let head = Line::from(vec![
        Span::styled(format!("{} ", curve.label), theme::muted()),
        Span::styled(now, Style::new().fg(curve.color).add_modifier(Modifier::BOLD)),
    ]);
    buf.set_line(area.x + LABEL_WIDTH, area.y, &head, area.width - LABEL_WIDTH);
    let plot = Rect {
        x: area.x + LABEL_WIDTH,
        y: area.y + 1,
        width: area.width - LABEL_WIDTH,
        height: area.height - 1,
    };
    let width = usize::from(LABEL_WIDTH) - 2;
    let mut label = |y: u16, text: String| {
        buf.set_stringn(area.x, y, format!("{text:>width$}"), width, theme::muted());
    };
    if plot.height > 1 {
        label(plot.bottom() - 1, "0".to_owned());
    }
    label(plot.y, if max > 0.0 { (curve.shown)(max) } else { "0".to_owned() });
    bars(values, max, curve.color, plot, buf);
}

/// Draws the horizontal axis: the time of day at five places.
fn draw_times(now_ms: u64, span_s: u64, area: Rect, buf: &mut Buffer) {
    const PARTS: u64 = 4;
    const TIME_WIDTH: u16 = 5;
    let Some(width) = area.width.checked_sub(LABEL_WIDTH + TIME_WIDTH).filter(|_| area.height > 0) else {
        return;
    };
    let parts = if width < 4 * (TIME_WIDTH + 2) { 1 } else { PARTS };
    for part in 0..=parts {
        let time_ms = now_ms.saturating_sub((parts - part) * span_s * 1000 / parts);
        let x = area.x + LABEL_WIDTH + (u64::from(width) * part / parts) as u16;
        buf.set_stringn(x, area.y, units::clock(time_ms), usize::from(TIME_WIDTH), theme::muted());
    }
}
