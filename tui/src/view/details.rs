//! Alerts, clients and slow commands: a table each.

use ratatui::buffer::Buffer;
use ratatui::layout::{Constraint, Layout, Rect};
use ratatui::text::{Line, Span};

use super::table::{self, Words, plain};
use super::widgets::{lines, panel, title, wrap};
use crate::details::{Alert, ClientRow, MEMBERS_MAX, SlowRow};
use crate::keymap::Hits;
use crate::model::Model;
use crate::table::{Column, selected};
use crate::theme::{self, Level};

fn paint_alert(_: &Model, alert: &Alert, column: &Column<Alert>, text: String) -> Vec<Span<'static>> {
    let level = Level::of_severity(&alert.severity);
    match column.title {
        "SEVERITY" => plain(format!("{} {}", level.symbol(), alert.severity), level.color()),
        "CAUSE" => plain(text, theme::text()),
        _ => plain(text, theme::muted()),
    }
}

/// Draws the alerts, and cause and remedy of the selected one.
pub(super) fn alerts(model: &Model, area: Rect, buf: &mut Buffer) -> Hits {
    let alert = selected::<Alert>(model);
    let width = usize::from(area.width.saturating_sub(4));
    let paragraph =
        |text: &str, style| wrap(text, width).into_iter().map(move |row| Line::styled(row, style));
    let texts =
        alert.map(|it| paragraph(&it.cause, theme::muted()).chain(paragraph(&it.remedy, theme::text())));
    let texts: Vec<Line<'_>> = texts.into_iter().flatten().collect();
    // The commands of a remedy are of use only if they are complete, so the table gives way to it.
    let height = u16::try_from(texts.len() + 2).unwrap_or(u16::MAX).max(7);
    let table = if area.height.saturating_sub(height) < 4 { Constraint::Max(0) } else { Constraint::Min(4) };
    let [top, bottom] = area.layout(&Layout::vertical([table, Constraint::Length(height)]));
    let figures = format!("of {} checks{}", caskade_api::doctor::checks(), of_asked_nodes(model));
    let words = Words { name: "Alerts", figures, none: "nothing is wrong" };
    let hits = table::draw(model, words, paint_alert, top, buf);
    let mut name: String = alert.map_or("", |alert| &alert.check).to_owned();
    let all = crate::table::rows::<Alert>(model);
    if top.is_empty() && all.len() > 1 {
        name.push_str(&format!(", alert {} of {}: ↑↓", crate::table::place(model, &all) + 1, all.len()));
    }
    lines(texts, panel(title("Remedy", name), bottom, buf), buf);
    hits
}

/// Returns the end of a title whose details come from only some of the nodes that are up, or nothing.
pub(super) fn of_asked_nodes(model: &Model) -> String {
    let members = model.snapshot.iter().flat_map(|snapshot| &snapshot.status.members);
    let up = members.filter(|member| member.state == "up").count();
    if up > MEMBERS_MAX { format!(", from {MEMBERS_MAX} of {up} nodes") } else { String::new() }
}

/// Returns the text of an empty table: the answers are not there yet, or they are empty.
fn none(is_known: bool, empty: &'static str) -> &'static str {
    if is_known { empty } else { "asking the nodes ..." }
}

/// Draws the clients of all nodes.
pub(super) fn clients(model: &Model, area: Rect, buf: &mut Buffer) -> Hits {
    let all = model.snapshot.as_ref().and_then(|snapshot| snapshot.details.clients.as_ref());
    let figures = all.map_or(String::new(), |all| format!("{}{}", all.len(), of_asked_nodes(model)));
    let words = Words { name: "Clients", figures, none: none(all.is_some(), "no clients") };
    let paint = |_: &Model, _: &ClientRow, column: &Column<ClientRow>, text| {
        plain(text, if matches!(column.title, "NODE" | "USER") { theme::muted() } else { theme::text() })
    };
    table::draw(model, words, paint, area, buf)
}

/// Draws the slow commands of all nodes.
pub(super) fn slow(model: &Model, area: Rect, buf: &mut Buffer) -> Hits {
    let all = model.snapshot.as_ref().and_then(|snapshot| snapshot.details.slow.as_ref());
    let figures = all.map_or(String::new(), |all| format!("{}, UTC{}", all.len(), of_asked_nodes(model)));
    let words = Words { name: "Slow commands", figures, none: none(all.is_some(), "no command was slow") };
    let paint = |_: &Model, _: &SlowRow, column: &Column<SlowRow>, text| {
        plain(text, if matches!(column.title, "TOOK" | "COMMAND") { theme::text() } else { theme::muted() })
    };
    table::draw(model, words, paint, area, buf)
}
