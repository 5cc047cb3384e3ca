//! The key browser: a page of keys, and a line with the keys to press or the field that is being written.

use caskade_api::escape;
use ratatui::buffer::Buffer;
use ratatui::layout::{Constraint, Layout, Rect};
use ratatui::style::Modifier;
use ratatui::text::Line;

use super::frame::input;
use super::widgets::{cut, lines, mark_selected, more, panel, title, window, wrap};
use crate::browser::{Browser, Field};
use crate::keymap::{Action, Hits};
use crate::lookup::{KeyPage, ListedKey};
use crate::model::Model;
use crate::theme;
use crate::units;

const HINT: &str = "Enter open  / pattern  # slot  [ ] page  r read again";

pub(super) fn draw(browser: &Browser, model: &Model, area: Rect, buf: &mut Buffer) -> Hits {
    let inner = panel(title("Keys", figures(browser, model)), area, buf);
    let width = usize::from(inner.width);
    let remarks = wrap(&remark(browser), width);
    let line: Constraint = Constraint::Length(1);
    let heights = [line, Constraint::Fill(1), Constraint::Length(remarks.len() as u16), line];
    let [head, list, below, last] = inner.layout(&Layout::vertical(heights));
    let titles: String = columns(["TYPE", "SIZE", "TTL", "KEY"]);
    lines([Line::styled(titles, theme::muted().add_modifier(Modifier::BOLD))], head, buf);
    let (keys, height) = (browser.keys(), usize::from(list.height));
    let selected = browser.row.min(keys.len());
    let first = window(selected, height);
    let mut hits = Hits::new();
    for (at, row) in (first..=keys.len()).zip(list.rows()) {
        let line = match at.checked_sub(1).and_then(|at| keys.get(at)) {
            Some(key) => Line::styled(cut(&key_line(key), width), theme::text()),
            None => Line::styled("(write the name of a key)", theme::muted()),
        };
        lines([line], row, buf);
        if at == selected {
            mark_selected(row, buf);
        }
        hits.push((row, Action::Select(at)));
    }
    more(keys.len() + 1, first, height, area, buf);
    lines(remarks.into_iter().map(|text| Line::styled(text, theme::text())), below, buf);
    let line = match &browser.writing {
        Some((Field::Pattern, text)) => input("pattern: ", text, "user:*, or a whole name  Esc leave", width),
        Some((Field::Slot, text)) => input("slot: ", text, "0 to 16383; empty: all  Esc leave", width),
        None => Line::styled(HINT, theme::muted()),
    };
    lines([line], last, buf);
    hits
}

/// Formats a row. The name is last, because it has any length and characters of any width.
fn columns([kind, size, ttl, name]: [&str; 4]) -> String {
    format!("{kind:<6} {size:>8} {ttl:>5}  {name}")
}

fn key_line(key: &ListedKey) -> String {
    let size: String = key.bytes.map_or_else(|| "?".to_owned(), |bytes| units::bytes(bytes as f64));
    let ttl: String = match key.ttl_ms {
        Some(left_ms @ 0..) => units::age(left_ms.unsigned_abs().div_ceil(1000)),
        Some(_) => "-".to_owned(),
        None => "?".to_owned(),
    };
    columns([key.kind.as_deref().unwrap_or("?"), &size, &ttl, &escape::line(&key.name)])
}

/// Returns the values after the title: the filters, and size and age of the page.
fn figures(browser: &Browser, model: &Model) -> String {
    let mut parts = Vec::new();
    if !browser.query.pattern.is_empty() {
        parts.push(cut(&escape::line(&browser.query.pattern), 24));
    }
    parts.extend(browser.query.slot.map(|slot| format!("slot {slot}")));
    if let Some(dated) = &browser.page
        && let Ok(page) = &dated.answer
    {
        let count = page.keys.len();
        parts.push(match browser.pages_before > 0 || page.next.is_some() {
            true => format!("{count} on page {}", browser.pages_before + 1),
            false => format!("{count} found"),
        });
        parts.push(format!("read {} ago", units::age(model.now_ms.saturating_sub(dated.at_ms) / 1000)));
    }
    parts.join(", ")
}

/// Returns what the list alone does not tell: why it is empty, or that there are more keys.
fn remark(browser: &Browser) -> String {
    let is_filtered = !browser.query.pattern.is_empty() || browser.query.slot.is_some();
    let text = match browser.page.as_ref().map(|page| &page.answer) {
        None => "asking the nodes ...",
        Some(Err(error)) => return format!("cannot list the keys: {error}"),
        Some(Ok(KeyPage { is_cut: true, .. })) => {
            "the slot has more keys than were read: use a pattern alone"
        }
        Some(Ok(KeyPage { next: Some(_), .. })) => "not all keys were searched: ] continues",
        Some(Ok(page)) if !page.keys.is_empty() => "",
        Some(Ok(_)) if browser.pages_before > 0 => "no further key",
        Some(Ok(_)) if is_filtered => "no key matches; Esc removes the filter",
        Some(Ok(_)) => "the cluster has no keys",
    };
    text.to_owned()
}
