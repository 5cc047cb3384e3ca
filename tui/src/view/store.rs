//! The store of one node: its data files, and the compaction, the scrub and the healing that run on it.

use caskade_api::{StoreFile, Task};
use ratatui::buffer::Buffer;
use ratatui::layout::{Constraint, Layout, Rect};
use ratatui::text::{Line, Span};

use super::table::{self, Words, plain};
use super::tasks::short_line;
use super::widgets::{cut_name, lines, panel, title};
use crate::keymap::Hits;
use crate::model::Model;
use crate::table::{Column, dead_share};
use crate::{theme, units};

/// Shares of dead bytes from which on a file is marked: the defaults of `merge_trigger`, and twice that.
const MARKED: [f64; 2] = [0.25, 0.5];

pub(super) fn draw(model: &Model, area: Rect, buf: &mut Buffer) -> Hits {
    let node = model.store_of();
    let running = model.snapshot.iter().flat_map(|snapshot| &snapshot.tasks);
    let running: Vec<&Task> = running.filter(|task| task.source == node && task.target == node).collect();
    let height = u16::try_from(running.len().clamp(1, 3)).unwrap_or(1) + 2;
    let [top, bottom] = area.layout(&Layout::vertical([Constraint::Min(3), Constraint::Length(height)]));

    let (files, none) = match model.snapshot.as_ref().and_then(|snapshot| snapshot.details.files.as_ref()) {
        None => (&[][..], "asking the node ..."),
        Some(Err(reason)) => (&[][..], reason.as_str()),
        Some(Ok(files)) => (files.as_slice(), "no data file: nothing was written yet"),
    };
    let name = cut_name(model.name_of(node), usize::from(area.width / 4));
    let words = Words { name: "Store", figures: figures(&name, files), none };
    let hits = table::draw(model, words, paint, top, buf);

    let inner = panel(title("Work on this store", ""), bottom, buf);
    if running.is_empty() {
        let name = caskade_api::advice::quoted(model.name_of(node));
        let text = format!("none; `caskctl node merge {name} --now` begins a compaction");
        lines([Line::from(Span::styled(text, theme::muted()))], inner, buf);
    } else {
        lines(running.iter().map(|task| short_line(model, task, usize::from(inner.width))), inner, buf);
    }
    hits
}

/// Formats the sums of all files.
fn figures(node: &str, files: &[StoreFile]) -> String {
    let sum = |of: fn(&StoreFile) -> u64| files.iter().map(of).sum::<u64>();
    let (bytes, dead) = (sum(|file| file.bytes), sum(StoreFile::dead_bytes));
    let count = if files.len() == 1 { "1 file".to_owned() } else { format!("{} files", files.len()) };
    format!(
        "of {node}: {count}, {}, {} dead",
        units::bytes(bytes as f64),
        units::percent(dead as f64 / (bytes as f64).max(1.0))
    )
}

fn paint(_: &Model, file: &StoreFile, column: &Column<StoreFile>, text: String) -> Vec<Span<'static>> {
    let share = dead_share(file);
    let color = match column.title {
        "STATE" if file.state == "damaged" => theme::BAD,
        "STATE" if file.state == "active" => theme::BUSY,
        "SHARE" | "DEAD" if share >= MARKED[1] => theme::BAD,
        "SHARE" | "DEAD" if share >= MARKED[0] => theme::WARN,
        _ => return plain(text, theme::text()),
    };
    plain(text, color)
}
