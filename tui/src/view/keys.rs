//! One key: its place, its copies, its value and its history.

use caskade_api::{KeyHistory, KeyVersion, escape};
use ratatui::buffer::Buffer;
use ratatui::layout::{Constraint, Layout, Rect};
use ratatui::style::Style;
use ratatui::text::{Line, Span};

use super::widgets::{lines, more, panel, title, wrap};
use crate::details::{HISTORY_MISSING, KeyCopy, KeyView};
use crate::model::Model;
use crate::theme;
use crate::units;

pub(super) fn draw(model: &Model, area: Rect, buf: &mut Buffer) {
    let found = model.snapshot.as_ref().and_then(|snapshot| snapshot.details.key.as_ref());
    let key = match found {
        Some(Ok(key)) if key.key == model.key => key,
        Some(Err(error)) if !model.key.is_empty() => {
            return explain(model, &format!("cannot read the key: {error}"), area, buf);
        }
        _ if model.recorded => return explain(model, "a recording has no keys", area, buf),
        _ if model.key.is_empty() => {
            return explain(model, "press Enter and write the name of a key", area, buf);
        }
        _ => return explain(model, "asking the nodes ...", area, buf),
    };
    let place = place(model, key);
    let height = (place.len() as u16 + 2).min(area.height / 2);
    let absence = wrap(&why_no_history(model), usize::from(area.width.saturating_sub(4)));
    let former = key.history.as_ref().map_or(absence.len(), |history| history.versions.len());
    let former = u16::try_from(former + 2).unwrap_or(u16::MAX);
    let rows =
        [Constraint::Length(height), Constraint::Fill(1), Constraint::Length(former.min(area.height / 3))];
    let [top, middle, bottom] = area.layout(&Layout::vertical(rows));
    lines(place, panel(title("Key", escape::line(&key.key)), top, buf), buf);
    if key.ttl_ms != ABSENT {
        value(model, key, middle, buf);
    }
    match &key.history {
        Some(history) => versions(history, bottom, buf),
        None => {
            let rows = absence.into_iter().map(|row| Line::styled(row, theme::muted()));
            lines(rows, panel(title("History", ""), bottom, buf), buf);
        }
    }
}

fn why_no_history(model: &Model) -> String {
    let mut missing = model.snapshot.iter().flat_map(|snapshot| &snapshot.missing);
    match missing.find_map(|request| request.strip_prefix(HISTORY_MISSING)) {
        Some(error) => format!("cannot read it: {error}"),
        None => "off; to keep a day: caskctl config set history_keep_s 86400 --all".to_owned(),
    }
}

/// Answer to PTTL for a key that does not exist.
const ABSENT: i64 = -2;

fn explain(model: &Model, text: &str, area: Rect, buf: &mut Buffer) {
    let inner = panel(title("Key", escape::line(&model.key)), area, buf);
    let rows = wrap(text, usize::from(inner.width)).into_iter();
    lines(rows.map(|row| Line::from(Span::styled(row, theme::muted()))), inner, buf);
}

fn place(model: &Model, key: &KeyView) -> Vec<Line<'static>> {
    let expiry = match key.ttl_ms {
        ABSENT => "no such key".to_owned(),
        -1 => format!("{} bytes, does not expire", key.length),
        left => {
            format!("{} bytes, expires in {}", key.length, units::seconds(left.unsigned_abs().div_ceil(1000)))
        }
    };
    let slot = format!("slot {}, partition {}, term {}", key.slot, key.partition, key.term);
    let copy = |copy: &KeyCopy| {
        let color = match copy.role.as_str() {
            "primary" | "in-sync" | "in-sync stand-in" => theme::GOOD,
            "away" => theme::BAD,
            _ => theme::BUSY,
        };
        Line::from(vec![
            Span::styled(format!("{:<8} ", copy.role), Style::new().fg(color)),
            Span::styled(format!("{}  {}", model.name_of(&copy.node), copy.addr), theme::text()),
        ])
    };
    let facts = [expiry, slot].map(|text| Line::from(Span::styled(text, theme::text())));
    facts.into_iter().chain(key.copies.iter().map(copy)).collect()
}

/// Draws the versions of the key, the newest first.
fn versions(history: &KeyHistory, area: Rect, buf: &mut Buffer) {
    let since = match history.complete_since_ms {
        Some(since_ms) => format!("complete since {} (UTC)", units::date_and_time(since_ms)),
        None => "not complete".to_owned(),
    };
    let inner = panel(title("History", since), area, buf);
    let row = |version: &KeyVersion| {
        let time = match version.written_ms {
            0 => "before the history".to_owned(),
            time_ms => units::date_and_time(time_ms),
        };
        let (what, style) = match version.is_deletion {
            true => ("deleted".to_owned(), theme::muted()),
            false => (units::bytes(version.bytes as f64), theme::text()),
        };
        Line::from(Span::styled(format!("{time:<23}  {what:<8}  version {}", version.version), style))
    };
    lines(history.versions.iter().map(row), inner, buf);
    more(history.versions.len(), 0, usize::from(inner.height), area, buf);
}

/// Draws the value from the selected line on.
fn value(model: &Model, key: &KeyView, area: Rect, buf: &mut Buffer) {
    let cut = if key.length > key.value.len() as u64 {
        format!(", the first {}", units::bytes(key.value.len() as f64))
    } else {
        String::new()
    };
    let inner = panel(title("Value", format!("{}{cut}, next form: v", model.form.name())), area, buf);
    let all = model.value_lines(inner.width);
    let height = usize::from(inner.height);
    let first = model.table(model.screen.table()).place.min(all.len().saturating_sub(height));
    let count = all.len();
    let rows = all.into_iter().skip(first).take(height);
    lines(rows.map(|row| Line::from(Span::styled(row, theme::text()))), inner, buf);
    more(count, first, height, area, buf);
}
