//! Boxes on top of a screen: orders, questions and answers.

use ratatui::buffer::Buffer;
use ratatui::layout::{Constraint, Rect};
use ratatui::style::Style;
use ratatui::text::{Line, Span};
use ratatui::widgets::{Clear, Widget};

use super::widgets::{lines, mark_selected, panel, title, wrap};
use crate::consequence::{effect, name};
use crate::keymap::{Action, Hits};
use crate::model::{Answer, Mode, Model};
use crate::order::Order;
use crate::theme::{self, Level};

/// Maximum width of a box.
const WIDTH_MAX: u16 = 76;

/// Draws the open dialog. Returns the places to click on; `None`: no dialog is open.
pub(super) fn draw(model: &Model, area: Rect, buf: &mut Buffer) -> Option<Hits> {
    let room = room(area);
    match &model.mode {
        Mode::Menu { orders, at } => {
            let line =
                |(number, order): (usize, &Order)| text_line(format!("{number}  {}", name(order, model)));
            let names = (1..).zip(orders).map(line).collect();
            let inner = open("Actions", "Enter choose  Esc leave", names, area, buf);
            let rows = || inner.rows().take(orders.len());
            if let Some(row) = rows().nth(*at) {
                mark_selected(row, buf);
            }
            Some(rows().enumerate().map(|(place, row)| (row, Action::Choose(place))).collect())
        }
        Mode::Rate { text } => {
            let mut all =
                wrapped("Bytes per second that each node copies at most, such as 10M, or default:", room);
            all.push(Line::from(vec![
                Span::styled(text.clone(), theme::text()),
                Span::styled("█", theme::ACCENT),
            ]));
            open("Limit the rate of copies", "Enter continue  Esc leave", all, area, buf);
            Some(Hits::new())
        }
        Mode::Confirm(order) => {
            let mut all = wrapped(&effect(order, model), room);
            let node = model.snapshot.as_ref().map_or("", |snapshot| snapshot.addr.as_str());
            all.push(Line::default());
            all.extend(
                wrap(&format!("{} to {node}", order.command().join(" ")), room)
                    .into_iter()
                    .map(|line| Line::from(Span::styled(line, theme::muted()))),
            );
            Some(ask(&name(order, model), all, area, buf))
        }
        Mode::Answer(Answer { level, title, text }) => {
            let mut all = wrapped(text, room);
            let word = if *level == Level::Good { "accepted" } else { "refused" };
            let sign = Span::styled(format!("{} {word}", level.symbol()), level.color());
            all.insert(0, Line::from(sign));
            let inner = open(title, "any key closes it", all, area, buf);
            Some(vec![(inner, Action::Close)])
        }
        _ => None,
    }
}

/// Returns the width of the text in a box.
pub(super) fn room(area: Rect) -> usize {
    usize::from(WIDTH_MAX.min(area.width)).saturating_sub(4)
}

/// Draws a box with these lines and the buttons of a confirmation. Returns where the buttons are.
pub(super) fn ask(name: &str, mut all: Vec<Line<'_>>, area: Rect, buf: &mut Buffer) -> Hits {
    // The buttons are in the last row, also where the text does not fit.
    let height = usize::from(area.height.saturating_sub(4));
    let gap = if all.len() > height { "…" } else { "" };
    all.truncate(height);
    all.extend([Line::styled(gap, theme::text()), buttons()]);
    button_places(open(name, "", all, area, buf))
}

const YES: &str = "y do it";
const NO: &str = "Esc leave it";

fn buttons() -> Line<'static> {
    let style = Style::new().fg(theme::ACCENT).bg(theme::SELECTED);
    Line::from(vec![
        Span::styled(format!(" {YES} "), style),
        Span::raw("  "),
        Span::styled(format!(" {NO} "), style),
    ])
}

/// Returns where the buttons are: in the last row.
fn button_places(inner: Rect) -> Hits {
    let Some(row) = inner.rows().next_back() else { return Hits::new() };
    let (yes, no) = (YES.len() as u16 + 2, NO.len() as u16 + 2);
    let place = |x: u16, width: u16| Rect { x, width, ..row }.intersection(row);
    vec![(place(row.x, yes), Action::Confirm), (place(row.x + yes + 2, no), Action::Close)]
}

fn text_line(text: String) -> Line<'static> {
    Line::from(Span::styled(text, theme::text()))
}

fn wrapped(text: &str, room: usize) -> Vec<Line<'static>> {
    wrap(text, room).into_iter().map(text_line).collect()
}

/// Draws a box in the middle with these lines. Returns the area of the lines.
pub(super) fn open(name: &str, hint: &str, all: Vec<Line<'_>>, area: Rect, buf: &mut Buffer) -> Rect {
    let height = (all.len() as u16 + 2).min(area.height);
    let width = WIDTH_MAX.min(area.width);
    let place = area.centered(Constraint::Length(width), Constraint::Length(height));
    Clear.render(place, buf);
    let inner = panel(title(name, hint), place, buf);
    lines(all, inner, buf);
    inner
}
