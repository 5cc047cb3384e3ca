//! Events of the cluster, newest first.

use ratatui::buffer::Buffer;
use ratatui::layout::{Constraint, Layout, Rect};
use ratatui::style::Color;
use ratatui::text::{Line, Span};
use ratatui::widgets::{Paragraph, Widget, Wrap};

use super::table::{self, Words, plain};
use super::widgets::{cut, lines, panel, title};
use crate::keymap::Hits;
use crate::model::Model;
use crate::table::{Column, selected};
use crate::theme::{self, Level};
use crate::units;
use caskade_api::Event;

/// Minimum width at which a line shows the epoch.
const WITH_EPOCH: usize = 120;

/// Returns the text of an empty list.
fn none(model: &Model) -> Line<'static> {
    let words = match &model.snapshot {
        None => "unknown before the first answer",
        Some(snapshot) if snapshot.events.is_empty() => "no events",
        Some(_) => "no events of this node",
    };
    Line::from(Span::styled(words, theme::muted()))
}

fn events(model: &Model) -> &[Event] {
    model.snapshot.as_ref().map_or(&[], |snapshot| &snapshot.events)
}

fn line(event: &Event, now_ms: u64, width: usize) -> Line<'static> {
    let level = Level::of_severity(&event.severity);
    let (symbol, color) = sign(event);
    let mut line = Line::from(vec![
        Span::styled(format!("{:>11} ", units::clock_or_date(event.time_ms, now_ms)), theme::muted()),
        Span::styled(format!("{symbol} "), color),
        Span::styled(format!("{:<11} ", cut(&event.kind, 11)), theme::muted()),
    ]);
    if width >= WITH_EPOCH {
        line.push_span(Span::styled(format!("epoch {:<7} ", event.epoch), theme::muted()));
    }
    let message = cut(&event.message, width.saturating_sub(line.width()));
    line.push_span(Span::styled(message, if level == Level::Good { theme::text() } else { color.into() }));
    line
}

/// Returns the symbol of an event's severity and its colour.
fn sign(event: &Event) -> (&'static str, Color) {
    match Level::of_severity(&event.severity) {
        Level::Good => ("·", theme::MUTED),
        level => (level.symbol(), level.color()),
    }
}

/// Draws the panel of the overview: the newest events.
pub(super) fn compact(model: &Model, area: Rect, buf: &mut Buffer) {
    list(model, title("Events", "newest first, UTC"), |_| true, area, buf);
}

/// Draws the panel of the node screen: the newest events of this node.
pub(super) fn of_node(model: &Model, id: &str, area: Rect, buf: &mut Buffer) {
    let title = title("Events of this node", "newest first, UTC");
    list(model, title, |event| event.node == id, area, buf);
}

fn list(model: &Model, title: Line<'_>, of: impl Fn(&Event) -> bool, area: Rect, buf: &mut Buffer) {
    let inner = panel(title, area, buf);
    let (now_ms, width) = (model.server_ms(), usize::from(inner.width));
    let newest = events(model).iter().rev().filter(|event| of(event));
    // One more than fits, so that the panel shows that there are older events.
    let mut shown: Vec<Line<'_>> =
        newest.take(usize::from(inner.height) + 1).map(|event| line(event, now_ms, width)).collect();
    if shown.is_empty() {
        shown.push(none(model));
    }
    lines(shown, inner, buf);
}

fn paint(_: &Model, event: &Event, column: &Column<Event>, text: String) -> Vec<Span<'static>> {
    let (symbol, color) = sign(event);
    match column.title {
        "KIND" => vec![
            Span::styled(format!("{symbol} "), color),
            Span::styled(text.chars().take(11).collect::<String>(), theme::muted()),
        ],
        "MESSAGE" if color != theme::MUTED => plain(text, color),
        "MESSAGE" => plain(text, theme::text()),
        _ => plain(text, theme::muted()),
    }
}

/// Draws the whole screen: the table, and the full text of the selected event.
pub(super) fn draw(model: &Model, area: Rect, buf: &mut Buffer) -> Hits {
    let [top, bottom] = area.layout(&Layout::vertical([Constraint::Min(3), Constraint::Length(5)]));
    let words = Words { name: "Events", figures: format!("{}, UTC", events(model).len()), none: "no events" };
    let hits = table::draw(model, words, paint, top, buf);
    let selected = selected::<Event>(model);
    let figures = selected.map_or(String::new(), |event| {
        let node = if event.node.is_empty() {
            String::new()
        } else {
            format!(", node {}", model.name_of(&event.node))
        };
        format!("epoch {}{node}", event.epoch)
    });
    let inner = panel(title("Selected", figures), bottom, buf);
    let message = selected.map_or("", |event| event.message.as_str());
    Paragraph::new(message).style(theme::text()).wrap(Wrap { trim: true }).render(inner, buf);
    hits
}
