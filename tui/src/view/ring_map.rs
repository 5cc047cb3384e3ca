//! The map of the partitions: one character per partition, with the letter and colour of its primary; if
//! there is room, one character per copy. Or a bar per partition, for its load, size or lag.
//!
//! The character also shows the state of the copies, so that the map is readable without colours.

use ratatui::buffer::Buffer;
use ratatui::layout::Rect;
use ratatui::style::{Color, Modifier, Style};
use ratatui::text::{Line, Span};

use super::details::of_asked_nodes;
use super::widgets::{cut, cut_name, panel, title, window};
use crate::details::PartitionStats;
use crate::keymap::{Action, Hits};
use crate::model::{Model, RingFigure};
use crate::{theme, units};
use caskade_api::{PartitionView, RingView};
use caskade_client::ring::{is_stand_in, role_name};

/// Width of a row's label in columns.
const LABEL: u16 = 5;
/// Slots of a partition.
const SLOTS: u16 = 16;
/// Bars by height, each with its colour.
const BARS: [(char, Color); 8] = [
    ('▁', theme::BUSY),
    ('▂', theme::BUSY),
    ('▃', theme::ACCENT),
    ('▄', theme::ACCENT),
    ('▅', theme::GOOD),
    ('▆', theme::WARN),
    ('▇', theme::WARN),
    ('█', theme::BAD),
];
/// Background of a copy that is away.
const AWAY: Color = Color::Indexed(52);

/// State of the copies of a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Copies {
    /// All copies are in-sync.
    Whole,
    /// A copy is syncing.
    Syncing,
    /// A copy is missing because its node is down.
    Away,
    /// No copy is in-sync, so that there is no primary.
    None,
}

fn copies(partition: &PartitionView, wanted: u8) -> Copies {
    let count = |role: &str| partition.replicas.iter().filter(|(_, of)| of == role).count();
    match (count("in-sync"), count("syncing"), count("away")) {
        (0, _, _) => Copies::None,
        (in_sync, _, away) if away > 0 && in_sync < usize::from(wanted) => Copies::Away,
        (_, syncing, _) if syncing > 0 => Copies::Syncing,
        _ => Copies::Whole,
    }
}

/// Returns the index of the primary in the shares.
fn primary(partition: &PartitionView) -> Option<usize> {
    partition.replicas.iter().find(|(_, role)| role == "in-sync").map(|(node, _)| *node)
}

fn cell(model: &Model, partition: &PartitionView) -> (char, Style) {
    let primary: Option<usize> = primary(partition).map(|place| model.letter_of_share(place));
    let (letter, color) = primary.map_or(('?', theme::BAD), |node| (theme::letter(node), theme::node(node)));
    let style = Style::new().fg(color);
    match copies(partition, model.ring.replication_factor) {
        Copies::Whole => (letter, style),
        Copies::Syncing => {
            (letter.to_ascii_lowercase(), style.add_modifier(Modifier::BOLD).bg(theme::SELECTED))
        }
        Copies::Away => ('!', style.add_modifier(Modifier::BOLD).bg(AWAY)),
        Copies::None => ('✖', Style::new().fg(theme::TEXT).bg(Color::Indexed(88))),
    }
}

/// Returns the letters of all copies, primary first: capital: in-sync, small: syncing or a stand-in,
/// `!`: away.
fn letters(model: &Model, partition: &PartitionView, room: u16) -> impl Iterator<Item = (char, Style)> {
    let letter = |(place, role): &(usize, String)| {
        let node: usize = model.letter_of_share(*place);
        let style = Style::new().fg(theme::node(node));
        match role.as_str() {
            "in-sync" => (theme::letter(node), style),
            "away" => ('!', style.add_modifier(Modifier::BOLD).bg(AWAY)),
            _ => (
                theme::letter(node).to_ascii_lowercase(),
                style.add_modifier(Modifier::BOLD).bg(theme::SELECTED),
            ),
        }
    };
    let lost = copies(partition, model.ring.replication_factor) == Copies::None;
    let lost = lost.then(|| cell(model, partition));
    // Without a primary, show only that: no other copy can serve.
    let copies = if lost.is_some() { &[][..] } else { &partition.replicas };
    lost.into_iter().chain(copies.iter().map(letter)).take(usize::from(room))
}

/// Layout of the partitions in rows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Rows {
    /// Partitions per row.
    length: u16,
    /// Width of the label before each row, in columns: the number of its first partition.
    label: u16,
    /// Columns per partition: 1 shows the primary, more show all copies.
    cell: u16,
}

impl Rows {
    /// Returns the layout for `width` by `height`: rows of a power of two with labels if they fit, with all
    /// copies if those fit, else rows as long as possible.
    fn fitting(width: u16, height: u16, ring: &RingView) -> Self {
        let all_copies = u16::from(ring.replication_factor) + 1;
        let even = [(64, all_copies), (32, all_copies), (64, 1), (128, 1)];
        let even = even.map(|(length, cell)| Self { length, label: LABEL, cell });
        let partitions = ring.partitions.len();
        let fits = |rows: &Self| rows.width() <= width && rows.count(partitions) <= height;
        even.into_iter().find(fits).unwrap_or(Self { length: width.max(1), label: 0, cell: 1 })
    }

    /// Returns the width of a row in columns; the last cell needs no gap after it.
    fn width(self) -> u16 {
        self.label + self.length * self.cell - u16::from(self.cell > 1)
    }

    fn count(self, partitions: usize) -> u16 {
        u16::try_from(partitions.div_ceil(usize::from(self.length))).unwrap_or(u16::MAX)
    }
}

/// Returns the number of rows that the panel takes of `height` available rows.
pub(super) fn height(ring: &RingView, width: u16, height: u16) -> u16 {
    // A border and a blank on each side.
    let rows = Rows::fitting(width.saturating_sub(4), height.saturating_sub(2), ring);
    rows.count(ring.partitions.len()).saturating_add(2)
}

/// Draws the map. Returns the places of the partitions to click on.
pub(super) fn draw(model: &Model, area: Rect, buf: &mut Buffer) -> Hits {
    let ring = &model.ring;
    let details = model.snapshot.as_ref().and_then(|snapshot| snapshot.details.partitions.as_deref());
    let all = details.unwrap_or_default();
    let (heading, scale) = match figure(model.ring_figure) {
        None if model.lacks_lease() => ("as last known".to_owned(), None),
        None => (states(ring), None),
        Some((words, value, shown)) => {
            let most = all.iter().map(value).fold(0.0, f64::max);
            let place = all.iter().position(|figures| value(figures) == most).unwrap_or(0);
            let text = match details {
                None => format!("{words}: asking the nodes"),
                Some(_) => {
                    format!("{words}: at most {}, in partition {place}{}", shown(most), of_asked_nodes(model))
                }
            };
            (text, Some((value, most)))
        }
    };
    // A border and a blank on each side.
    let height = area.height.saturating_sub(2);
    let rows = Rows::fitting(area.width.saturating_sub(4), height, ring);
    let length = usize::from(rows.length);
    let first = window(model.partition.map_or(0, usize::from) / length, height.into());
    let count = ring.partitions.len();
    let shown = match count.saturating_sub(first * length).min(length * usize::from(height)) {
        shown if shown < count => format!("{shown} of {count} shown"),
        _ => count.to_string(),
    };
    let inner = panel(title("Partitions", format!("{shown}: {heading}")), area, buf);
    let mut hits = Hits::new();
    for ((at, row), place) in ring.partitions.chunks(length).enumerate().skip(first).zip(inner.rows()) {
        if rows.label > 0 {
            let label = format!("{:>4} ", at * length);
            buf.set_stringn(place.x, place.y, label, usize::from(place.width), theme::muted());
        }
        let columns = (place.x + rows.label..place.right()).step_by(usize::from(rows.cell));
        for (partition, x) in row.iter().zip(columns) {
            let cell_of_partition = Rect { x, width: rows.cell.min(place.right() - x), ..place };
            hits.push((cell_of_partition, Action::SelectPartition(partition.partition)));
            if let Some((value, most)) = scale {
                let figures = all.get(usize::from(partition.partition)).copied().unwrap_or_default();
                // Cells of several columns have a gap after them.
                let end = x + rows.cell.max(2) - 1;
                (x..end).for_each(|x| put(buf, x, place, bar(value(&figures), most)));
            } else if rows.cell == 1 {
                put(buf, x, place, cell(model, partition));
            } else {
                for (x, letter) in (x..).zip(letters(model, partition, rows.cell)) {
                    put(buf, x, place, letter);
                }
            }
            if model.partition == Some(partition.partition) {
                buf.set_style(cell_of_partition, Style::new().add_modifier(Modifier::REVERSED));
            }
        }
    }
    match model.partition.and_then(|marked| ring.partitions.get(usize::from(marked))) {
        Some(partition) => describe(model, partition, all, area, buf),
        None if scale.is_none() => legend(area, buf),
        None => {}
    }
    hits
}

/// A figure of the map: its words, its value, and the value as text. `None`: the copies.
type Figure = (&'static str, fn(&PartitionStats) -> f64, fn(f64) -> String);

fn figure(figure: RingFigure) -> Option<Figure> {
    match figure {
        RingFigure::Copies => None,
        RingFigure::Load => Some(("operations a second", |of| of.ops_per_s, units::rate)),
        RingFigure::Size => Some(("size", |of| of.bytes as f64, units::bytes)),
        RingFigure::Lag => Some((
            "age of the oldest write that not all copies have",
            |of| of.write_age_ms as f64,
            |ms| units::latency_us((ms * 1000.0) as u64),
        )),
    }
}

/// Returns the bar for a value.
fn bar(value: f64, most: f64) -> (char, Style) {
    if value <= 0.0 || most <= 0.0 {
        return ('·', theme::faint());
    }
    let step = (value / most * BARS.len() as f64).ceil() as usize;
    let (symbol, color) = BARS[step.clamp(1, BARS.len()) - 1];
    (symbol, Style::new().fg(color))
}

/// Describes the marked partition in the lower border.
fn describe(model: &Model, partition: &PartitionView, all: &[PartitionStats], area: Rect, buf: &mut Buffer) {
    let PartitionView { partition: number, replicas, .. } = partition;
    let copy = |replica: &(usize, String)| {
        let role = role_name(partition, replica);
        let name = model.ring.shares.get(replica.0).map_or("?", |share| model.name_of(&share.id));
        let name = cut_name(name, usize::from(area.width / 5));
        if role == "in-sync" { name } else { format!("{name} ({role})") }
    };
    let copies: Vec<String> = replicas.iter().map(copy).collect();
    let mut text = format!(
        " partition {number}, slots {} to {}: {}",
        number * SLOTS,
        number * SLOTS + SLOTS - 1,
        copies.join(", ")
    );
    if let Some(PartitionStats { keys, bytes, ops_per_s, .. }) = all.get(usize::from(*number)) {
        let (keys, bytes) = (units::count(*keys), units::bytes(*bytes as f64));
        text.push_str(&format!("; {keys} keys, {bytes}, {} ops/s ", units::rate(*ops_per_s)));
    }
    if area.height > 1 && area.width > 4 {
        buf.set_string(area.x + 2, area.bottom() - 1, cut(&text, usize::from(area.width) - 4), theme::text());
    }
}

/// Returns the number of partitions in each state that occurs, the worst first.
fn states(ring: &RingView) -> String {
    type Has = fn(&PartitionView, &(usize, String)) -> bool;
    let with = |has: Has| {
        let partitions = ring.partitions.iter();
        partitions
            .filter(|partition| partition.replicas.iter().any(|replica| has(partition, replica)))
            .count()
    };
    let counts = [
        (ring.partitions.iter().filter(|partition| primary(partition).is_none()).count(), "without primary"),
        (with(|_, (_, role)| role == "away"), "with a copy away"),
        (with(is_stand_in), "with a stand-in"),
        (with(|partition, replica| role_name(partition, replica) == "syncing"), "syncing"),
    ];
    let occurring = counts.iter().filter(|(count, _)| *count > 0);
    let texts: Vec<String> = occurring.map(|(count, state)| format!("{count} {state}")).collect();
    if texts.is_empty() { "all copies in-sync".to_owned() } else { texts.join(", ") }
}

fn put(buf: &mut Buffer, x: u16, row: Rect, (symbol, style): (char, Style)) {
    if x < row.right() {
        buf[(x, row.y)].set_char(symbol).set_style(style);
    }
}

fn legend(area: Rect, buf: &mut Buffer) {
    let line = Line::from(vec![
        Span::styled(" A ", theme::node(0)),
        Span::styled("healthy  ", theme::muted()),
        Span::styled("a ", Style::new().fg(theme::node(0)).bg(theme::SELECTED)),
        Span::styled("syncing or stand-in  ", theme::muted()),
        Span::styled("! ", theme::BAD),
        Span::styled("away  ", theme::muted()),
        Span::styled("✖ ", theme::BAD),
        Span::styled("no primary ", theme::muted()),
    ]);
    if area.height > 1 && usize::from(area.width) > line.width() + 4 {
        buf.set_line(area.x + 2, area.bottom() - 1, &line, area.width - 4);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn partition(roles: &[&str]) -> PartitionView {
        let replicas = roles.iter().enumerate().map(|(node, role)| (node, (*role).to_owned())).collect();
        PartitionView { replicas, ..PartitionView::default() }
    }

    #[test]
    fn the_character_shows_the_state_without_colour() {
        let shown = |roles: &[&str]| cell(&model(), &partition(roles)).0;
        assert_eq!(shown(&["in-sync", "in-sync"]), 'A');
        assert_eq!(shown(&["syncing", "in-sync", "in-sync"]), 'b', "the primary is the first in-sync one");
        assert_eq!(shown(&["in-sync", "away"]), '!');
        assert_eq!(shown(&["in-sync", "away", "syncing"]), '!', "a stand-in is no second copy yet");
        assert_eq!(shown(&["in-sync", "in-sync", "away"]), 'A', "a stand-in that is in-sync is");
        assert_eq!(shown(&["away", "syncing"]), '✖');
        assert_eq!(shown(&[]), '✖');
    }

    fn model() -> Model {
        Model { ring: ring(), ..Model::default() }
    }

    fn ring() -> RingView {
        RingView {
            replication_factor: 2,
            partitions: vec![PartitionView::default(); 1024],
            ..RingView::default()
        }
    }

    #[test]
    fn the_whole_map_fits_at_eighty_by_twenty_four_beside_three_nodes() {
        // A row of tabs, a row of keys; the balance of three nodes takes six.
        assert_eq!(height(&ring(), 80, 22 - 6), 16);
    }

    #[test]
    fn rows_are_even_and_show_all_copies_where_there_is_room() {
        let rows = |width, height| Rows::fitting(width, height, &ring());
        assert_eq!(rows(196, 16), Rows { length: 64, label: LABEL, cell: 3 });
        assert_eq!(rows(116, 32), Rows { length: 32, label: LABEL, cell: 3 });
        assert_eq!(rows(76, 16), Rows { length: 64, label: LABEL, cell: 1 });
        assert_eq!(rows(196, 12), Rows { length: 128, label: LABEL, cell: 1 });
        assert_eq!(rows(76, 14), Rows { length: 76, label: 0, cell: 1 });
        assert_eq!(rows(0, 0).length, 1);
    }

    #[test]
    fn every_copy_has_its_letter() {
        let shown = |roles: &[&str]| {
            letters(&model(), &partition(roles), 3).map(|(letter, _)| letter).collect::<String>()
        };
        assert_eq!(shown(&["in-sync", "in-sync", "syncing"]), "ABc");
        assert_eq!(shown(&["in-sync", "away"]), "A!");
        assert_eq!(shown(&["away", "syncing"]), "✖");
    }
}
