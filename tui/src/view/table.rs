//! Draws any table: the width decides which columns it has, the header names the order.

use caskade_api::sorting::IndexSort;
use ratatui::buffer::Buffer;
use ratatui::layout::Rect;
use ratatui::style::{Modifier, Style};
use ratatui::text::{Line, Span};

use super::widgets::{cut, cut_name, mark_selected, more, panel, title, window};
use crate::keymap::{Action, Hits};
use crate::model::Model;
use crate::table::{self, Column, Row};
use crate::table_state::TableName;
use crate::theme;

/// Returns a cell with its colours. The text has the width of the column already.
pub(super) type Paint<T> = fn(&Model, &T, &Column<T>, String) -> Vec<Span<'static>>;

/// Words around a table.
pub(super) struct Words<'a> {
    /// Title of the panel.
    pub(super) name: &'a str,
    /// Values after the title.
    pub(super) figures: String,
    /// Text of a table without rows.
    pub(super) none: &'a str,
}

/// A column on the screen.
struct Shown<T: 'static> {
    /// Index in the table's columns.
    index: usize,
    column: &'static Column<T>,
    width: u16,
}

/// Draws a table in a panel. Returns where its rows and headers are.
pub(super) fn draw<T: Row>(
    model: &Model,
    words: Words<'_>,
    paint: Paint<T>,
    area: Rect,
    buf: &mut Buffer,
) -> Hits {
    let rows = table::rows::<T>(model);
    let figures = figures(model, T::TABLE, rows.len(), words.figures);
    let title = title(words.name, figures);
    let title_width = title.width() as u16;
    let inner = panel(title, area, buf);
    if inner.height == 0 {
        return Hits::new();
    }
    let widths = widths::<T>(model, inner.width);
    let pages = pages::<T>(&widths, inner.width);
    let page = model.table(T::TABLE).columns_page % pages.len();
    let (columns, gap) = shape(&pages[page], &widths, inner.width);
    if pages.len() > 1 {
        let text = format!(" columns {}/{}: c ", page + 1, pages.len());
        let width = text.len() as u16;
        if title_width + width + 4 <= area.width {
            buf.set_string(area.right() - width - 2, area.y, text, theme::muted());
        }
    }
    let mut hits = header(model, &columns, gap, inner, buf);
    let (place, height) = (table::place(model, &rows), usize::from(inner.height) - 1);
    let first = window(place, height);
    for ((at, row), line) in rows.iter().enumerate().skip(first).zip(inner.rows().skip(1)) {
        let mut x = line.x;
        for shown in &columns {
            let text = align(&row.cell(shown.column, model), shown);
            let spans = Line::from(paint(model, row, shown.column, text));
            buf.set_line(x, line.y, &spans, shown.width.min(line.right().saturating_sub(x)));
            x = (x + shown.width + gap).min(line.right());
        }
        if at == place {
            mark_selected(line, buf);
        }
        hits.push((line, Action::Select(at)));
    }
    if rows.is_empty() && inner.height > 1 {
        let none =
            if model.table(T::TABLE).filter.is_empty() { words.none } else { "no row passes the filter" };
        buf.set_stringn(inner.x, inner.y + 1, none, usize::from(inner.width), theme::muted());
    }
    more(rows.len(), first, height, area, buf);
    hits
}

/// Returns the values after a table's title, with its filter and order.
pub(super) fn figures(model: &Model, name: TableName, shown: usize, mut figures: String) -> String {
    let state = model.table(name);
    let mut add = |text: String| {
        let gap = if figures.is_empty() { "" } else { ", " };
        figures.push_str(gap);
        figures.push_str(&text);
    };
    if !state.filter.is_empty() {
        add(format!("{shown} pass /{}", state.filter));
    }
    if let Some((sort, title)) =
        state.sort.and_then(|sort| Some((sort, table::titles(name).nth(sort.column)?)))
    {
        add(format!("by {title} {}", if sort.reversed { "▲" } else { "▼" }));
    }
    figures
}

/// Returns the width of each column; 0: it is hidden.
fn widths<T: Row>(model: &Model, width: u16) -> Vec<u16> {
    T::columns().iter().map(|column| T::width(column, model, width)).collect()
}

/// Returns the columns in pages that fit into `width`: the lowest ranks on the first page, each page in the
/// order of the table. Columns of rank 0 are on each page.
fn pages<T: Row>(widths: &[u16], width: u16) -> Vec<Vec<usize>> {
    let all = T::columns();
    let fixed: Vec<usize> = (0..all.len()).filter(|at| all[*at].rank == 0).collect();
    let fixed_width = fixed.iter().map(|at| widths[*at] + 1).sum::<u16>().saturating_sub(1);
    let mut ranked: Vec<usize> = (0..all.len()).filter(|at| all[*at].rank > 0 && widths[*at] > 0).collect();
    ranked.index_sort_by_key(|at| all[*at].rank);
    let (mut pages, mut page, mut used) = (Vec::new(), fixed.clone(), fixed_width);
    for at in ranked {
        let needed = 1 + widths[at];
        if used + needed > width && page.len() > fixed.len() {
            pages.push(std::mem::replace(&mut page, fixed.clone()));
            used = fixed_width;
        }
        if used + needed > width {
            break;
        }
        used += needed;
        page.push(at);
    }
    if page.len() > fixed.len() || pages.is_empty() {
        pages.push(page);
    }
    pages.iter_mut().for_each(|page| page.sort_unstable());
    pages
}

/// Returns the columns of a page with their widths, and the gap between them.
fn shape<T: Row>(page: &[usize], widths: &[u16], width: u16) -> (Vec<Shown<T>>, u16) {
    let all = T::columns();
    let mut columns: Vec<Shown<T>> =
        page.iter().map(|at| Shown { index: *at, column: &all[*at], width: widths[*at] }).collect();
    let gaps = (columns.len() as u16).saturating_sub(1);
    let fixed = columns.iter().filter(|shown| !shown.column.fills);
    let rest = width.saturating_sub(fixed.map(|shown| shown.width).sum::<u16>() + gaps);
    match columns.iter_mut().find(|shown| shown.column.fills) {
        Some(filling) => {
            filling.width = rest;
            (columns, 1)
        }
        None => (columns, 1 + (rest / gaps.max(1)).min(2)),
    }
}

fn header<T: Row>(model: &Model, columns: &[Shown<T>], gap: u16, area: Rect, buf: &mut Buffer) -> Hits {
    let sorted = model.table(T::TABLE).sort.map(|sort| sort.column);
    let mut hits = Hits::new();
    let mut x = area.x;
    for shown in columns {
        let room = shown.width.min(area.right().saturating_sub(x));
        let style = if sorted == Some(shown.index) { theme::heading() } else { theme::muted() };
        let text = align(shown.column.title, shown);
        buf.set_stringn(x, area.y, text, usize::from(room), style.add_modifier(Modifier::BOLD));
        hits.push((Rect { x, width: room, height: 1, ..area }, Action::SortBy(shown.index)));
        x = (x + shown.width + gap).min(area.right());
    }
    hits
}

fn align<T>(text: &str, shown: &Shown<T>) -> String {
    let width = usize::from(shown.width);
    let text = if shown.column.has_names() { cut_name(text, width) } else { cut(text, width) };
    if shown.column.left { format!("{text:<width$}") } else { format!("{text:>width$}") }
}

/// Paints a cell in one style.
pub(super) fn plain(text: String, style: impl Into<Style>) -> Vec<Span<'static>> {
    vec![Span::styled(text, style)]
}

#[cfg(test)]
mod tests {
    use super::*;
    use caskade_api::{Event, NodeRow, Task};

    fn usual_pages<T: Row>(width: u16) -> Vec<Vec<usize>> {
        pages::<T>(&widths::<T>(&Model::default(), width), width)
    }

    fn check<T: Row>(all: std::ops::RangeInclusive<u16>) {
        for width in all {
            let pages = usual_pages::<T>(width);
            let mut shown: Vec<usize> = pages.iter().flatten().copied().collect();
            shown.sort_unstable();
            shown.dedup();
            assert_eq!(shown.len(), T::columns().len(), "every column at {width}");
            for page in &pages {
                let (columns, gap) = shape::<T>(page, &widths::<T>(&Model::default(), width), width);
                let used =
                    columns.iter().map(|shown| shown.width).sum::<u16>() + gap * (columns.len() as u16 - 1);
                assert!(used <= width, "{used} > {width}");
            }
        }
    }

    #[test]
    fn every_page_fits_and_together_they_show_every_column() {
        check::<NodeRow>(40..=300);
        check::<Task>(70..=300);
        check::<Event>(96..=300);
        assert_eq!(usual_pages::<NodeRow>(18), [[0, 1]], "too narrow for more");
    }

    #[test]
    fn two_hundred_columns_need_one_page_and_eighty_at_most_four() {
        assert_eq!(usual_pages::<NodeRow>(196).len(), 1);
        assert_eq!(usual_pages::<NodeRow>(76).len(), 4);
    }
}
