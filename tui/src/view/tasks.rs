//! Background work, such as migrations and returning nodes, with progress, rate and time left.

use ratatui::buffer::Buffer;
use ratatui::layout::{Constraint, Layout, Rect};
use ratatui::style::Style;
use ratatui::text::{Line, Span};

use super::table::figures as with_order;
use super::widgets::{bar, cut, cut_name, lines, mark_selected, more, panel, title, window};
use crate::keymap::{Action, Hits};
use crate::model::Model;
use crate::table::{self, kind_of, part_done, time_left};
use crate::table_state::TableName;
use crate::theme;
use crate::units;
use caskade_api::Task;

fn tasks(model: &Model) -> &[Task] {
    model.snapshot.as_ref().map_or(&[], |snapshot| &snapshot.tasks)
}

fn figures(model: &Model) -> String {
    let tasks = tasks(model);
    if tasks.is_empty() {
        return if model.snapshot.is_some() { "none" } else { "" }.to_owned();
    }
    let rate: f64 = tasks.iter().map(|task| task.bytes_per_s).filter(|rate| rate.is_finite()).sum();
    format!("{} running, {}{}", tasks.len(), units::bytes_per_s(rate), held_back(model))
}

/// Returns the operator's pause or rate limit of the running plan.
fn held_back(model: &Model) -> String {
    match model.snapshot.as_ref().and_then(|snapshot| snapshot.status.plan.as_ref()) {
        Some(plan) if plan.paused => format!(", plan {} PAUSED", plan.id),
        Some(plan) => plan.throttle_bytes_per_s.map_or_else(String::new, |rate| {
            format!(", each node at most {}", units::bytes_per_s(rate as f64))
        }),
        None => String::new(),
    }
}

/// Returns the number of running tasks.
pub(super) fn count(model: &Model) -> u16 {
    u16::try_from(tasks(model).len()).unwrap_or(u16::MAX)
}

/// Returns the text of an empty list.
fn none(model: &Model) -> &'static str {
    if model.snapshot.is_some() {
        "no migration runs, no node is catching up"
    } else {
        "unknown before the first answer"
    }
}

/// Draws the panel of the overview: one line per task.
pub(super) fn compact(model: &Model, area: Rect, buf: &mut Buffer) {
    let tasks = tasks(model);
    let inner = panel(title("Tasks", figures(model)), area, buf);
    if tasks.is_empty() {
        lines([Line::from(Span::styled(none(model), theme::muted()))], inner, buf);
        return;
    }
    lines(tasks.iter().map(|task| short_line(model, task, usize::from(inner.width))), inner, buf);
    more(tasks.len(), 0, usize::from(inner.height), area, buf);
}

/// Returns one line about a task.
pub(super) fn short_line(model: &Model, task: &Task, width: usize) -> Line<'static> {
    let who = who(model, task, width, width >= NARROW + 2 * model.name_width(width));
    if !task.has_progress() {
        return who;
    }
    let (done, left) = (units::percent(part_done(task)), time_left(task));
    let mut tail = format!(" {done:>5} {:>10} {left:>14}", units::bytes_per_s(task.bytes_per_s));
    if who.width() + BAR_WIDTH_MIN + tail.len() > width {
        tail = format!(" {done:>5} {left:>14}");
    }
    let room = width.saturating_sub(tail.chars().count() + who.width() + 1);
    let mut line = who;
    line.push_span(Span::raw(" "));
    line.spans.extend(bar(part_done(task), room, Style::new().fg(theme::BUSY)));
    line.push_span(Span::styled(tail, theme::text()));
    line
}

/// Below this width, without that of the names, a task's line omits its phase, so that the bar has room.
const NARROW: usize = 78;
/// Width of the bar below which a task's line omits its rate.
const BAR_WIDTH_MIN: usize = 8;
/// Columns that a task's line keeps for all but the two names.
const WITHOUT_NAMES: usize = 47;

/// Formats `◐ migration a → b copying` in columns.
fn who(model: &Model, task: &Task, width: usize, with_phase: bool) -> Line<'static> {
    let width = model.name_width(width.saturating_sub(WITHOUT_NAMES) / 2);
    let [source, target] = [&task.source, &task.target].map(|id| cut_name(model.name_of(id), width));
    let mut line = Line::from(vec![
        Span::styled("◐ ", theme::BUSY),
        Span::styled(format!("{:<10} ", cut(kind_of(task), 10)), theme::text()),
        Span::styled(format!("{source:>width$} → {target:<width$}"), theme::text()),
    ]);
    if with_phase {
        line.push_span(Span::styled(format!(" {:<9}", cut(&task.phase, 9)), theme::muted()));
    }
    line
}

/// Draws the whole screen: three lines per task, and an empty line.
pub(super) fn draw(model: &Model, area: Rect, buf: &mut Buffer) -> Hits {
    let rows = table::rows::<Task>(model);
    let figures = with_order(model, TableName::Tasks, rows.len(), figures(model));
    let inner = panel(title("Tasks", figures), area, buf);
    if tasks(model).is_empty() {
        lines(
            [
                Line::from(Span::styled(none(model), theme::text())),
                Line::default(),
                Line::from(Span::styled("Work starts when a node joins, leaves or returns.", theme::muted())),
            ],
            inner,
            buf,
        );
        return Hits::new();
    }
    let fit = (usize::from(inner.height) + 1) / 4;
    let place = table::place(model, &rows);
    let first = window(place, fit);
    let mut hits = Hits::new();
    let layout = Layout::vertical(vec![Constraint::Length(3); fit]).spacing(1);
    for ((at, task), area) in rows.iter().enumerate().skip(first).zip(inner.layout_vec(&layout)) {
        lines(long_lines(model, task, usize::from(area.width)), area, buf);
        if at == place {
            mark_selected(Rect { height: 1, ..area }, buf);
        }
        hits.push((area, Action::Select(at)));
    }
    more(rows.len(), first, fit, area, buf);
    hits
}

fn long_lines(model: &Model, task: &Task, width: usize) -> [Line<'static>; 3] {
    let mut head = who(model, task, width, true);
    let cause = cut(&task.cause, width.saturating_sub(head.width() + 1));
    head.push_span(Span::styled(format!(" {cause}"), theme::text()));
    if !task.has_progress() {
        return [head, Line::styled("  it reports no progress", theme::muted()), Line::default()];
    }
    let percent = format!(" {:>5}", units::percent(part_done(task)));
    let mut progress = Line::from("  ");
    let tail = format!("  {:>10} {:>14}", units::bytes_per_s(task.bytes_per_s), time_left(task));
    progress.spans.extend(bar(
        part_done(task),
        width.saturating_sub(2 + percent.len() + tail.len()),
        Style::new().fg(theme::BUSY),
    ));
    progress.push_span(Span::styled(percent, theme::text()));
    progress.push_span(Span::styled(tail, theme::text()));
    let mut numbers = format!("  {}/{} partitions", task.partitions_done, task.partitions_total);
    if task.counts_data() {
        numbers.push_str(&format!(
            "   {}/{} keys   {}/{}",
            units::count(task.keys_done),
            units::count(task.keys_total),
            units::bytes(task.bytes_done as f64),
            units::bytes(task.bytes_total as f64),
        ));
    }
    [head, progress, Line::from(Span::styled(cut(&numbers, width), theme::muted()))]
}
