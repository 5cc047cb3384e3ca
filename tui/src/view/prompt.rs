//! The prompt of the playground: the newest output, and the line that is being typed.

use ratatui::buffer::Buffer;
use ratatui::layout::{Constraint, Layout, Rect};
use ratatui::text::{Line, Span};
use ratatui::widgets::{Clear, Widget as _};

use super::frame::input;
use super::widgets::{lines, panel, title};
use crate::panel::Panel;
use crate::prompt::Prompt;
use crate::theme;

/// Least height of the prompt. In a terminal of 24 rows it leaves room for the cluster's health.
const HEIGHT_MIN: u16 = 15;
const KEYS: &str = "Tab example  ↑ recall  PgUp scroll  Esc close";

/// Returns the areas of the screen and of the prompt. The prompt covers the last row of the screen, whose
/// keys do not apply meanwhile.
pub(super) fn split(area: Rect) -> [Rect; 2] {
    let height: u16 = (area.height / 2).max(HEIGHT_MIN).min(area.height.saturating_sub(5));
    let [screen, prompt]: [Rect; 2] =
        area.layout(&Layout::vertical([Constraint::Fill(1), Constraint::Length(height)]));
    [Rect { height: screen.height + height.min(1), ..screen }, prompt]
}

pub(super) fn draw(prompt: &Prompt, playground: &Panel, area: Rect, buf: &mut Buffer) {
    Clear.render(area, buf);
    let inner: Rect = panel(title("Prompt", KEYS), area, buf);
    let width: usize = usize::from(inner.width);
    let shown: &[String] =
        &playground.transcript[..playground.transcript.len().saturating_sub(prompt.scrolled)];
    let mut rows: Vec<Line<'_>> = match shown {
        [] => introduction(playground.examples),
        _ => shown.iter().flat_map(|line| rows_of(line, width)).collect(),
    };
    rows.push(input("> ", &prompt.line, "", width));
    let hidden: usize = rows.len().saturating_sub(usize::from(inner.height));
    lines(rows.into_iter().skip(hidden), inner, buf);
}

fn introduction(examples: &[&str]) -> Vec<Line<'static>> {
    let head: Line<'static> =
        Line::styled(" Type a command of Redis or of caskctl, such as:", theme::muted());
    let examples = examples.iter().map(|example| Line::styled(format!("{:3}{example}", ""), theme::muted()));
    std::iter::once(head).chain(examples).collect()
}

/// Breaks a line into rows of `width` columns. It keeps all blanks, because they indent nested replies.
fn rows_of(line: &str, width: usize) -> Vec<Line<'static>> {
    let mut rows: Vec<Line<'static>> = Vec::new();
    let mut row: String = String::new();
    let mut columns: usize = 0;
    for letter in line.chars() {
        let letter_width: usize = Span::raw(letter.to_string()).width();
        if columns + letter_width >= width {
            rows.push(Line::styled(format!(" {}", std::mem::take(&mut row)), theme::text()));
            columns = 0;
        }
        row.push(letter);
        columns += letter_width;
    }
    rows.push(Line::styled(format!(" {row}"), theme::text()));
    rows
}
