//! The cluster in two lines: its health in a sentence, and its main values. A database adds one for its
//! limit, and one if it is kept together.

use caskade_api::capacity::DatabaseLimit;
use caskade_api::sorting::IndexSort;
use caskade_api::{KeptTogether, PartitionView, Status};
use ratatui::buffer::Buffer;
use ratatui::layout::Rect;
use ratatui::style::{Modifier, Style};
use ratatui::text::{Line, Span};

use super::widgets::{cut, cut_name, lines, panel, title};
use crate::health::{health, keys};
use crate::model::{Model, Snapshot};
use crate::theme::{self, Level};
use crate::units;

/// Databases with a limit that get a row.
const LIMIT_ROWS: usize = 3;
/// Databases that are kept together and get a row.
const TOGETHER_ROWS: usize = 3;

/// Returns the number of rows that the panel takes.
pub(super) fn height(model: &Model) -> u16 {
    4 + u16::from(warning(model).is_some()) + (together(model).len() + limits(model).len()) as u16
}

pub(super) fn draw(model: &Model, area: Rect, buf: &mut Buffer) {
    let inner = panel(title("Cluster", ""), area, buf);
    let width = usize::from(inner.width);
    let health = health(model);
    let style = Style::new().fg(health.level.color()).add_modifier(Modifier::BOLD);
    let sentence = cut(&health.text, width.saturating_sub(2));
    let mut rows = vec![Line::from(vec![
        Span::styled(format!("{} ", health.level.symbol()), style),
        Span::styled(sentence, style),
    ])];
    rows.push(match &model.snapshot {
        Some(snapshot) => facts(model, snapshot, width),
        None => Line::from(Span::styled(
            "name the client address of a running node with --addr (default port 7900)",
            theme::muted(),
        )),
    });
    let databases = together(model).into_iter().chain(limits(model));
    rows.extend(databases.map(|text| Line::styled(cut(&text, width), theme::text())));
    if let Some(warning) = warning(model) {
        rows.push(Line::from(vec![
            Span::styled(format!("{} ", Level::Warning.symbol()), theme::WARN),
            Span::styled(cut(&warning, width.saturating_sub(2)), theme::text()),
        ]));
    }
    lines(rows, inner, buf);
}

/// Returns the rows of the databases that are kept together: those without a primary first, then the largest.
fn together(model: &Model) -> Vec<String> {
    let mut all = Vec::from_iter(model.snapshot.iter().flat_map(|snapshot| &snapshot.status.together));
    all.index_sort_by_key(|kept| (kept.primary.is_some(), std::cmp::Reverse(kept.bytes)));
    let row = |kept: &&KeptTogether| {
        format!(
            "database {}: together, primary {}, {} keys, {}",
            kept.database,
            kept.primary.as_deref().map_or("none", |id| model.name_of(id)),
            kept.keys.map_or_else(|| "?".to_owned(), units::count),
            kept.bytes.map_or_else(|| "?".to_owned(), |bytes| units::bytes(bytes as f64)),
        )
    };
    let more = (all.len() > TOGETHER_ROWS)
        .then(|| format!("`caskctl database list` shows all {} that are kept together", all.len()));
    all.iter().take(TOGETHER_ROWS).map(row).chain(more).collect()
}

/// Returns the rows of the databases that have a limit, the full ones first.
fn limits(model: &Model) -> Vec<String> {
    let mut all = Vec::from_iter(model.snapshot.iter().flat_map(|snapshot| &snapshot.status.limits));
    all.index_sort_by_key(|limit| !limit.is_full);
    let size = |bytes: u64| units::bytes(bytes as f64);
    let row = |limit: &&DatabaseLimit| {
        format!(
            "database {}: {} of {}, {}, {} evicted{}",
            limit.database,
            limit.used_bytes.map_or_else(|| "?".to_owned(), size),
            size(limit.limit_bytes),
            limit.policy,
            units::count(limit.evicted_keys),
            if limit.is_full { ", full" } else { "" }
        )
    };
    let more =
        (all.len() > LIMIT_ROWS).then(|| format!("`caskctl database list` shows all {} limits", all.len()));
    all.iter().take(LIMIT_ROWS).map(row).chain(more).collect()
}

/// Returns the first warning of the node or request that it rejected, and the number of the others.
fn warning(model: &Model) -> Option<String> {
    let snapshot = model.snapshot.as_ref()?;
    let mut all = snapshot.status.warnings.iter().chain(&snapshot.missing);
    let first = all.next()?;
    Some(match all.count() {
        0 => first.clone(),
        others => format!("{} warnings, see Alerts: {first}", others + 1),
    })
}

/// Returns the fewest complete copies of any key, out of those that it should have.
fn copies(model: &Model, status: &Status) -> String {
    let wanted = status.replication_factor;
    if status.lacks_lease() {
        return format!("?/{wanted}");
    }
    if status.partitions_under_replicated == 0 {
        return format!("{}/{wanted}", status.copies_now);
    }
    // `copies_now` also counts the copies that have only the new writes.
    let in_sync =
        |partition: &PartitionView| partition.replicas.iter().filter(|it| it.1 == "in-sync").count();
    let fewest = model.ring.partitions.iter().map(in_sync).min();
    let complete = fewest.map_or_else(|| "?".to_owned(), |fewest| fewest.to_string());
    let stand_in = if status.partitions_with_stand_in > 0 { " + stand-in" } else { "" };
    format!("{complete}/{wanted}{stand_in}")
}

/// Returns values with their labels, the most important first; omits those that do not fit.
fn facts(model: &Model, snapshot: &Snapshot, width: usize) -> Line<'static> {
    let status = &snapshot.status;
    let count = keys(model).map_or("-".to_owned(), |(count, estimate)| {
        format!("{}{}", if estimate { "≈" } else { "" }, units::count(count))
    });
    let name = |id: &str| cut_name(model.name_of(id), model.name_width(width / 4));
    let is_silent = |id: &str| model.node_rows().iter().any(|row| row.id == id && !model.is_up(row));
    let coordinator = status.coordinator.as_deref().filter(|id| !is_silent(id));
    let start = |text: &str, count: usize| text.chars().take(count).collect::<String>();
    let id_length = if width >= 150 { 32 } else { 8 };
    let facts = [
        ("keys", count),
        ("nodes", format!("{}/{} up", model.count_up(), status.members.len())),
        ("copies", copies(model, status)),
        ("coordinator", coordinator.map_or("none".to_owned(), |id| format!("★ {}", name(id)))),
        ("version", status.build.clone()),
        ("voters", status.voters.len().to_string()),
        ("asked", format!("{} {}", name(&status.node_id), status.state)),
        ("cluster", start(&status.cluster_id, id_length)),
        ("epoch", status.epoch.to_string()),
        ("ring", start(&status.ring_hash, 8)),
    ];
    let gap = if width >= 100 { "   " } else { "  " };
    let mut line = Line::default();
    for (label, value) in facts.into_iter().filter(|(_, value)| !value.trim().is_empty()) {
        let gap = if line.spans.is_empty() { "" } else { gap };
        if line.width() + gap.len() + label.len() + 1 + value.chars().count() > width {
            line.push_span(Span::styled(" …", theme::muted()));
            break;
        }
        line.push_span(Span::styled(format!("{gap}{label} "), theme::muted()));
        line.push_span(Span::styled(value, theme::text()));
    }
    line
}
