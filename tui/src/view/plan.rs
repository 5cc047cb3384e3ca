//! The plan screen: the running plan, and each node before and after the staged one.

use caskade_api::{PlanAnswer, PlanPreview, PlanShare, PlanStatus, RingShare};
use ratatui::buffer::Buffer;
use ratatui::layout::{Constraint, Layout, Rect};
use ratatui::style::{Modifier, Style};
use ratatui::text::{Line, Span};

use super::dialog;
use super::widgets::{bar, cut, cut_name, lines, mark_cut, mark_selected, more, panel, title, window, wrap};
use crate::keymap::{Action, Hits};
use crate::lookup::Dated;
use crate::model::Model;
use crate::plan::{PlanScreen, node_ids};
use crate::theme;
use crate::units;

/// Age from which on the plans are shown with it, in seconds.
const OLD_S: u64 = 5;
/// Rows that the text about a staged plan leaves to the table of its nodes.
const TABLE_ROWS_MIN: u16 = 4;

pub(super) fn draw(screen: &PlanScreen, model: &Model, area: Rect, buf: &mut Buffer) -> Hits {
    let width = usize::from(area.width.saturating_sub(4));
    let (plans, at_ms) = match &screen.plans {
        Some(Dated { answer: Ok(plans), at_ms }) => (plans, *at_ms),
        other => {
            let text = match other.as_ref().and_then(|plans| plans.answer.as_ref().err()) {
                Some(error) => format!("cannot read the plans: {error}"),
                None if model.recorded => "a recording does not have it".to_owned(),
                None => "asking the nodes ...".to_owned(),
            };
            lines(paragraph(&text, width, theme::muted()), panel(title("Plan", ""), area, buf), buf);
            return Hits::new();
        }
    };
    let running = running(&plans.status, width);
    let heights = [Constraint::Length(running.len() as u16 + 2), Constraint::Fill(1)];
    let [top, bottom] = area.layout(&Layout::vertical(heights));
    let age_s = model.now_ms.saturating_sub(at_ms) / 1000;
    let age = if age_s < OLD_S { String::new() } else { format!("{} old", units::age(age_s)) };
    lines(running, panel(title("Running plan", age), top, buf), buf);
    let (figures, text, table) = match &plans.staged {
        Some(Ok(preview)) => {
            let hint = if model.read_only { "" } else { "approve: Enter" };
            (hint, facts(preview, model, width), before_and_after(preview, model))
        }
        Some(Err(error)) => {
            let text = format!("{} cannot be done now: {error}", plans.status.staged);
            ("", paragraph(&text, width, theme::WARN.into()), present_shares(model))
        }
        None => {
            let text = "Stage changes by adding --stage to a command of `caskctl plan --help`.";
            ("none", paragraph(text, width, theme::muted()), present_shares(model))
        }
    };
    let inner = panel(title("Staged plan", figures), bottom, buf);
    let height = (text.len() as u16 + 1).min(inner.height.saturating_sub(TABLE_ROWS_MIN));
    let [above, below] = inner.layout(&Layout::vertical([Constraint::Length(height), Constraint::Fill(1)]));
    lines(text, above, buf);
    draw_table(&table, screen.row, (below, bottom), buf)
}

/// Names the key of the plan screen, in the upper border of a panel.
pub(super) fn hint(area: Rect, buf: &mut Buffer) {
    const HINT: &str = " plan: p ";
    let width = HINT.len() as u16;
    let Some(x) = area.right().checked_sub(width + 2).filter(|_| area.height > 0) else { return };
    if buf.cell((x, area.y)).is_some_and(|cell| cell.symbol() == "─") {
        buf.set_string(x, area.y, HINT, theme::muted());
    }
}

/// Draws the question before the commit of a preview. Returns where its buttons are.
pub(super) fn confirmation(preview: &PlanPreview, model: &Model, area: Rect, buf: &mut Buffer) -> Hits {
    let mut all = facts(preview, model, dialog::room(area));
    let promise = "The cluster runs exactly this plan, or none if its nodes have changed since the preview.";
    all.extend(paragraph(promise, dialog::room(area), theme::muted()));
    dialog::ask("approve the staged plan", all, area, buf)
}

fn paragraph(text: &str, width: usize, style: Style) -> Vec<Line<'static>> {
    wrap(text, width).into_iter().map(|line| Line::styled(line, style)).collect()
}

fn running(status: &PlanAnswer, width: usize) -> Vec<Line<'static>> {
    let Some(plan) = &status.plan else {
        let last = status.last.as_ref().map(|last| format!("; plan {} is done: {}", last.id, last.cause));
        return vec![Line::styled(cut(&format!("none{}", last.unwrap_or_default()), width), theme::muted())];
    };
    let PlanStatus { id, cause, copies_made, copies_total, .. } = plan;
    let copies = format!(" {copies_made} of {copies_total} copies");
    let part = f64::from(*copies_made) / f64::from((*copies_total).max(1));
    let mut progress = Line::from(bar(part, width.saturating_sub(copies.len()), theme::BUSY.into()));
    progress.push_span(Span::styled(copies, theme::text()));
    let pace = match plan.eta_s {
        _ if plan.paused => "PAUSED".to_owned(),
        Some(left_s) => format!("{}, {} left", units::bytes_per_s(plan.bytes_per_s), duration(left_s)),
        None => units::bytes_per_s(plan.bytes_per_s),
    };
    let limit =
        plan.throttle_bytes_per_s.map(|rate| format!(", at most {}", units::bytes_per_s(rate as f64)));
    let moved = units::bytes(plan.moved_bytes as f64);
    let figures = format!("{moved} moved, {pace}{}; control it: a", limit.unwrap_or_default());
    vec![
        Line::styled(cut(&format!("plan {id}: {cause}"), width), theme::text()),
        progress,
        Line::styled(cut(&figures, width), theme::muted()),
    ]
}

fn duration(seconds: f64) -> String {
    units::seconds(seconds.max(0.0).ceil() as u64)
}

/// Returns the operations with the names of their nodes, what is wrong with them, and what they cost.
fn facts(preview: &PlanPreview, model: &Model, width: usize) -> Vec<Line<'static>> {
    let ids = node_ids(preview);
    let words = preview.words.iter().map(|word| match word.as_str() {
        "" => "''",
        id if ids.contains(&id) => model.name_of(id),
        word => word,
    });
    let mut all = paragraph(&words.collect::<Vec<_>>().join(" "), width, theme::heading());
    for violation in &preview.violations {
        all.extend(paragraph(&format!("▲ {violation}"), width, theme::WARN.into()));
    }
    let PlanPreview { copies_to_make, copies_to_release, primaries_to_move, .. } = preview;
    let cost = format!(
        "{copies_to_make} copies to make, {copies_to_release} to release, {primaries_to_move} primaries to \
         move\n{}{} keys, {}, about {}{}",
        if preview.partitions_unknown > 0 { "at least " } else { "" },
        units::count(preview.keys),
        units::bytes(preview.bytes as f64),
        duration(preview.eta_s),
        if preview.joins_a_running_plan { "; joins the running plan" } else { "" },
    );
    all.extend(paragraph(&cost, width, theme::text()));
    all
}

/// Returns the header, and a row for each node with its share before and after the plan.
fn before_and_after(preview: &PlanPreview, model: &Model) -> Vec<Vec<String>> {
    let row = |id: &str| {
        let [before, after] = [&preview.before, &preview.after].map(|all| all.iter().find(|of| of.id == id));
        let change = |figure: fn(&PlanShare) -> String| {
            let [before, after] = [before, after].map(|share| share.map(figure).unwrap_or_default());
            let [before, after] = [before, after].map(or_dash);
            if before == after { before } else { format!("{before} → {after}") }
        };
        let bytes = preview.moves.iter().filter(|copied| copied.target == id).map(|copied| copied.bytes);
        vec![
            model.name_of(id).to_owned(),
            change(|share| share.copies.to_string()),
            change(|share| share.primaries.to_string()),
            change(|share| share.weight.to_string()),
            units::bytes(bytes.sum::<u64>() as f64),
            change(|share| share.zone.clone()),
            change(|share| share.state.clone()),
        ]
    };
    let header = ["NODE", "COPIES", "PRIMARIES", "WEIGHT", "RECEIVES", "ZONE", "STATE"];
    with_header(&header, node_ids(preview).into_iter().map(row))
}

/// Returns the header, and a row for each node with the complete copies that it has and should have.
fn present_shares(model: &Model) -> Vec<Vec<String>> {
    let row = |share: &RingShare| {
        let figures = [share.in_sync, share.copies, share.primaries, share.weight].map(|of| of.to_string());
        [&[model.name_of(&share.id).to_owned()][..], &figures, &[or_dash(share.zone.clone())]].concat()
    };
    let header = ["NODE", "COPIES NOW", "PLANNED", "PRIMARIES", "WEIGHT", "ZONE"];
    with_header(&header, model.ring.shares.iter().map(row))
}

fn or_dash(text: String) -> String {
    if text.is_empty() { "-".to_owned() } else { text }
}

fn with_header(header: &[&str], rows: impl Iterator<Item = Vec<String>>) -> Vec<Vec<String>> {
    let mut all: Vec<Vec<String>> = rows.collect();
    all.sort();
    all.insert(0, header.iter().map(|title| (*title).to_owned()).collect());
    all
}

/// Draws a header and its rows inside a panel. Columns that do not fit are left out, from the right.
fn draw_table(table: &[Vec<String>], row: usize, (area, panel): (Rect, Rect), buf: &mut Buffer) -> Hits {
    let Some((header, rows)) = table.split_first() else { return Hits::new() };
    let room = usize::from(area.width);
    let widest = |at: usize| table.iter().filter_map(|row| Some(row.get(at)?.chars().count())).max();
    let mut widths: Vec<usize> = (0..header.len()).filter_map(widest).map(|of| of.min(room / 2)).collect();
    while widths.iter().map(|width| width + 2).sum::<usize>() > room + 2 {
        widths.pop();
    }
    let text = |cells: &[String]| {
        let cell = |(cell, width): (&String, &usize)| format!("{:width$}", cut_name(cell, *width));
        cells.iter().zip(&widths).map(cell).collect::<Vec<_>>().join("  ")
    };
    lines([Line::styled(text(header), theme::muted().add_modifier(Modifier::BOLD))], area, buf);
    if widths.len() < header.len() {
        mark_cut(area, buf);
    }
    let (selected, height) = (row.min(rows.len().saturating_sub(1)), area.height.saturating_sub(1));
    let first = window(selected, usize::from(height));
    let mut hits = Hits::new();
    for ((at, cells), place) in rows.iter().enumerate().skip(first).zip(area.rows().skip(1)) {
        lines([Line::styled(text(cells), theme::text())], place, buf);
        if at == selected {
            mark_selected(place, buf);
        }
        hits.push((place, Action::Select(at)));
    }
    more(rows.len(), first, usize::from(height), panel, buf);
    hits
}
