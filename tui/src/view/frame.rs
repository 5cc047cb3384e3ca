//! The first line (tabs, state of the connection) and the last line (keys, asked node, notices).

use ratatui::buffer::Buffer;
use ratatui::layout::Rect;
use ratatui::style::{Modifier, Style};
use ratatui::text::{Line, Span};

use super::widgets::cut;
use crate::keymap::{Action, Hits, KEYMAP};
use crate::model::{Mode, Model, Screen};
use crate::theme::{self, Level};
use crate::units;

/// Draws the tabs on the left, the state of the connection on the right. Returns where the tabs are.
pub(super) fn tabs(model: &Model, area: Rect, buf: &mut Buffer) -> Hits {
    let width = usize::from(area.width);
    let open = model.tab();
    // Where the titles of all tabs do not fit, only the open one has its title.
    let forms = [("  ", true), (" ", true), (" ", false)].map(|(gap, titles)| {
        let tabs = (1..).zip(Screen::TABS);
        let word = |(number, screen): (usize, Screen)| {
            let title = if titles || screen == open { screen.title() } else { "" };
            let sign = if screen == Screen::Alerts && has_errors(model) { "!" } else { "" };
            (format!("{number} {title}").trim_end().to_owned() + sign, screen)
        };
        (gap, tabs.map(word).collect::<Vec<_>>())
    });
    let brand = if width >= 120 { " caskade  " } else { " " };
    let length = |(gap, words): &(&str, Vec<(String, Screen)>)| {
        brand.len() + words.iter().map(|(word, _)| word.len() + gap.len()).sum::<usize>() + 1
    };
    // The word "live" may give way to the titles, but not the age of the values or the time of a recording.
    let state = state(model);
    let least = if state.style.fg == Some(theme::GOOD) { 1 } else { state.width() };
    let (gap, words) = forms.iter().find(|form| length(form) + least <= width).unwrap_or(&forms[2]);
    buf.set_stringn(area.x, area.y, brand, width, theme::heading());
    let (mut x, mut hits) = (area.x + brand.len() as u16, Hits::new());
    for (word, screen) in words {
        let style = if *screen == open {
            Style::new().fg(theme::ACCENT).bg(theme::SELECTED).add_modifier(Modifier::BOLD)
        } else {
            theme::muted()
        };
        let place = Rect { x, width: word.len() as u16, ..area }.intersection(area);
        buf.set_stringn(place.x, place.y, word, usize::from(place.width), style);
        hits.push((place, Action::Go(*screen)));
        x = x.saturating_add((word.len() + gap.len()) as u16).min(area.right());
    }
    let room = usize::from(area.right() - x);
    let symbol = Span::styled(state.content.chars().take(1).collect::<String>(), state.style);
    if let Some(shown) = [state, symbol].iter().find(|shown| shown.width() < room) {
        let width = shown.width() as u16;
        buf.set_span(area.right() - width - 1, area.y, shown, width);
    }
    hits
}

/// Returns whether requests fail, or data are at risk.
fn has_errors(model: &Model) -> bool {
    let alerts = model.snapshot.iter().flat_map(|snapshot| &snapshot.details.alerts);
    alerts.into_iter().any(|alert| alert.severity == "error")
}

/// Returns the state of the connection.
fn state(model: &Model) -> Span<'static> {
    let (level, words) = match (&model.snapshot, model.stale_ms()) {
        (Some(_), _) if model.recorded => {
            let word = if model.frozen { "paused" } else { "recorded" };
            (Level::Busy, format!("{word} {}", units::clock(model.server_ms())))
        }
        (Some(_), _) if model.frozen => (Level::Warning, "paused".to_owned()),
        (None, _) if model.failures.is_empty() => (Level::Busy, "connecting".to_owned()),
        (None, _) => (Level::Bad, "no answer".to_owned()),
        (Some(_), Some(age_ms)) => (Level::Bad, format!("{} old", units::age(age_ms / 1000))),
        (Some(_), None) => (Level::Good, "live".to_owned()),
    };
    Span::styled(format!("{} {words}", level.symbol()), level.color())
}

/// Draws the text that is written, else the notice, else the keys. Returns where the keys are.
pub(super) fn footer(model: &Model, area: Rect, buf: &mut Buffer) -> Hits {
    let width = usize::from(area.width);
    let line = match (&model.mode, model.shown_notice()) {
        (Mode::Filter { .. }, _) => {
            let filter = &model.table(model.screen.table()).filter;
            input("/", filter, "words, !word, kind:failover  Enter keep  Esc undo", width)
        }
        (Mode::Key { text }, _) => input("key: ", text, "the whole name  Enter show  Esc leave", width),
        (_, Some(notice)) => Line::from(vec![
            Span::styled(format!(" {} ", notice.level.symbol()), notice.level.color()),
            Span::styled(cut(&notice.text, width.saturating_sub(4)), theme::text()),
        ]),
        _ => return keys(model, area, buf),
    };
    buf.set_line(area.x, area.y, &line, area.width);
    Hits::new()
}

/// Returns a line with the end of the text that is written, the cursor, and a hint if there is room.
pub(super) fn input(sign: &'static str, text: &str, hint: &'static str, width: usize) -> Line<'static> {
    let room = width.saturating_sub(sign.len() + 2);
    let hidden = text.chars().count().saturating_sub(room);
    let mut line = Line::from(vec![
        Span::styled(format!(" {sign}"), theme::heading()),
        Span::styled(text.chars().skip(hidden).collect::<String>(), theme::text()),
        Span::styled("█", theme::ACCENT),
    ]);
    if line.width() + 3 + hint.len() <= width {
        line.push_span(Span::styled(format!("{:3}{hint}", ""), theme::muted()));
    }
    line
}

/// Draws the keys on the left, the address of the asked node on the right.
fn keys(model: &Model, area: Rect, buf: &mut Buffer) -> Hits {
    let (mut x, mut hits) = (area.x + 1, Hits::new());
    for row in KEYMAP.iter().filter(|row| !row.short.is_empty()) {
        let line = Line::from(vec![
            Span::styled(row.label, Style::new().fg(theme::ACCENT)),
            Span::styled(format!(" {}", row.short), theme::muted()),
        ]);
        let width = line.width() as u16;
        if x + width > area.right() {
            break;
        }
        buf.set_line(x, area.y, &line, width);
        hits.push((Rect { x, width, ..area }, row.action));
        x += width + 2;
    }
    let addr = model.snapshot.as_ref().map_or("", |snapshot| snapshot.addr.as_str());
    let width = addr.chars().count() as u16;
    if x + width < area.right() {
        buf.set_string(area.right() - width - 1, area.y, addr, theme::muted());
    }
    hits
}
