//! Parts that several screens draw: panels, titles, lists, bars, cut texts.

use ratatui::buffer::Buffer;
use ratatui::layout::Rect;
use ratatui::style::{Modifier, Style};
use ratatui::text::{Line, Span};
use ratatui::widgets::{Block, BorderType, Padding, Widget};

use crate::theme;

/// Draws the border of a panel and returns the area inside it.
pub(super) fn panel(title: Line<'_>, area: Rect, buf: &mut Buffer) -> Rect {
    // The corners take two columns, and a title ends with a blank.
    let is_cut = title.width() > usize::from(area.width).saturating_sub(1);
    let block = Block::bordered()
        .border_type(BorderType::Rounded)
        .border_style(theme::faint())
        .padding(Padding::horizontal(1))
        .title(title);
    let inner = block.inner(area);
    block.render(area, buf);
    if is_cut {
        mark_cut(Rect { width: area.width.saturating_sub(2), ..area }, buf);
    }
    inner
}

/// Returns the title of a panel: its name, followed by values.
pub(super) fn title<'a>(name: &'a str, figures: impl Into<String>) -> Line<'a> {
    let figures = figures.into();
    let mut spans = vec![Span::styled(format!(" {name} "), theme::heading())];
    if !figures.is_empty() {
        spans.push(Span::styled(format!("{figures} "), theme::muted()));
    }
    Line::from(spans)
}

/// Draws lines from the top down. A sign beside them shows that a line is cut, or that lines are omitted.
pub(super) fn lines<'a>(lines: impl IntoIterator<Item = Line<'a>>, area: Rect, buf: &mut Buffer) {
    let mut lines = lines.into_iter();
    for (row, line) in area.rows().zip(&mut lines) {
        buf.set_line(row.x, row.y, &line, row.width);
        if line.width() > usize::from(row.width)
            && line.to_string().trim_end().chars().count() > row.width.into()
        {
            mark_cut(row, buf);
        }
    }
    if let Some(last) = area.rows().next_back().filter(|_| lines.any(|line| line.width() > 0)) {
        sign_after("↓", last, buf);
    }
}

/// Shows that the end of a row is missing.
pub(super) fn mark_cut(row: Rect, buf: &mut Buffer) {
    sign_after("…", row, buf);
}

/// Draws a sign into the padding of a panel, or into the last column of the screen.
fn sign_after(sign: &str, row: Rect, buf: &mut Buffer) {
    let x = row.right().min(buf.area.right().saturating_sub(1));
    if let Some(cell) = buf.cell_mut((x, row.y)).filter(|_| !row.is_empty()) {
        cell.set_symbol(sign).set_style(theme::muted());
    }
}

/// Returns the first line of a list's window, so that `selected` is inside it.
pub(super) fn window(selected: usize, height: usize) -> usize {
    selected.saturating_sub(height.saturating_sub(1))
}

/// Shows in the lower border how many rows are out of sight.
pub(super) fn more(all: usize, first: usize, height: usize, area: Rect, buf: &mut Buffer) {
    let below = all.saturating_sub(first + height);
    if area.height < 2 || (first == 0 && below == 0) {
        return;
    }
    let text = format!(" ↑ {first}  ↓ {below} ");
    let width = text.chars().count() as u16;
    if area.width > width + 2 {
        buf.set_string(area.right() - width - 2, area.bottom() - 1, text, theme::muted());
    }
}

/// Marks a row as selected.
pub(super) fn mark_selected(row: Rect, buf: &mut Buffer) {
    buf.set_style(row, Style::new().bg(theme::SELECTED).add_modifier(Modifier::BOLD));
}

/// Returns a bar of `width` columns, filled to `part` (0 to 1) in steps of an eighth of a column.
pub(super) fn bar(part: f64, width: usize, style: Style) -> Vec<Span<'static>> {
    const EIGHTHS: [&str; 8] = ["", "▏", "▎", "▍", "▌", "▋", "▊", "▉"];
    let part = if part.is_finite() { part.clamp(0.0, 1.0) } else { 0.0 };
    let eighths = (part * width as f64 * 8.0).round() as usize;
    let (full, rest) = (eighths / 8, EIGHTHS[eighths % 8]);
    let empty = width - full - usize::from(!rest.is_empty());
    vec![
        Span::styled(format!("{}{rest}", "█".repeat(full)), style),
        Span::styled("·".repeat(empty), theme::faint()),
    ]
}

/// Returns `text` cut to `width` columns, with an ellipsis if it was cut.
pub(super) fn cut(text: &str, width: usize) -> String {
    if text.chars().count() <= width {
        return text.to_owned();
    }
    let kept: String = text.chars().take(width.saturating_sub(1)).collect();
    format!("{}…", kept.trim_end())
}

/// Breaks a text into lines of at most `width` columns, between words where possible.
pub(super) fn wrap(text: &str, width: usize) -> Vec<String> {
    let mut all = Vec::new();
    for paragraph in text.lines() {
        let mut line = String::new();
        for word in paragraph.split(' ') {
            let length = line.chars().count();
            if length > 0 && length + 1 + word.chars().count() > width {
                all.push(std::mem::take(&mut line));
            }
            if !line.is_empty() {
                line.push(' ');
            }
            line.push_str(word);
            while line.chars().count() > width.max(1) {
                let rest = line.chars().skip(width.max(1)).collect();
                all.push(line.chars().take(width.max(1)).collect());
                line = rest;
            }
        }
        all.push(line);
    }
    all
}

/// Returns the name of a node in at most `width` columns. Cuts out its middle, because names differ most at
/// their ends.
pub(super) fn cut_name(name: &str, width: usize) -> String {
    let length = name.chars().count();
    if length <= width {
        return name.to_owned();
    }
    let start = width.saturating_sub(1) / 3;
    let end = width.saturating_sub(1) - start;
    name.chars().take(start).chain(['…']).chain(name.chars().skip(length - end)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_bar_is_as_wide_as_asked_for_whatever_the_part() {
        for part in [-1.0, 0.0, 0.01, 0.37, 0.5, 0.999, 1.0, 7.0, f64::NAN, f64::INFINITY] {
            for width in [0, 1, 7, 40] {
                let line = Line::from(bar(part, width, Style::new()));
                assert_eq!(line.width(), width, "part {part}");
            }
        }
    }

    #[test]
    fn cut_text_ends_with_an_ellipsis() {
        assert_eq!(cut("node joined", 11), "node joined");
        assert_eq!(cut("node joined", 6), "node…");
        assert_eq!(cut("node", 0), "…");
    }

    #[test]
    fn cut_name_keeps_its_end() {
        assert_eq!(cut_name("db1", 3), "db1");
        assert_eq!(cut_name("127.0.0.1:41234", 10), "127…:41234");
        assert_eq!(cut_name("db1", 0), "…");
    }

    #[test]
    fn text_is_broken_between_words_and_long_words_are_cut() {
        assert_eq!(wrap("the node is down", 8), ["the node", "is down"]);
        assert_eq!(wrap("a 12D3KooW\n\nb", 4), ["a", "12D3", "KooW", "", "b"]);
        assert_eq!(wrap("ab", 0), ["a", "b"]);
    }

    #[test]
    fn panel_shows_what_it_cuts() {
        let mut buf = Buffer::empty(Rect::new(0, 0, 10, 4));
        let inner = panel(title("Long title", ""), buf.area, &mut buf);
        lines(["too long", "second", "third"].map(Line::from), inner, &mut buf);
        assert_eq!(crate::view::text(&buf), "╭ Long t…╮\n│ too lo…│\n│ second↓│\n╰────────╯\n");
    }

    #[test]
    fn the_window_follows_the_selection() {
        assert_eq!(window(0, 5), 0);
        assert_eq!(window(4, 5), 0);
        assert_eq!(window(5, 5), 1);
        assert_eq!(window(5, 0), 5);
    }
}
