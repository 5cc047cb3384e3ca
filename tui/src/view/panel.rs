//! The panel of the playground, below every screen: counters, addresses, keys, verdict and last notice.

use caskade_api::sorting::IndexSort;
use ratatui::buffer::Buffer;
use ratatui::layout::Rect;
use ratatui::style::{Modifier, Style};
use ratatui::text::{Line, Span};

use super::widgets::{cut, lines};
use crate::panel::{KEYS, Panel, PanelNode, Verdict};
use crate::theme::{self, Level};

/// Maximum number of lines with addresses.
const ADDRESS_LINES_MAX: usize = 3;
const CONNECT: &str = " connect:";

/// Draws the panel at the bottom. Returns the area above it.
pub(super) fn draw(panel: &Panel, area: Rect, buf: &mut Buffer) -> Rect {
    let width = usize::from(area.width);
    let mut all = vec![counters(panel, width)];
    all.extend(addresses(panel, width));
    all.push(keys(width));
    all.extend(panel.verdict.as_ref().map(|it| verdict(it, width)));
    all.push(Line::styled(format!(" {}", cut(&panel.notice, width.saturating_sub(2))), theme::text()));
    let height = (all.len() as u16).min(area.height);
    lines(all, Rect { y: area.bottom() - height, height, ..area }, buf);
    Rect { height: area.height - height, ..area }
}

fn verdict(verdict: &Verdict, width: usize) -> Line<'static> {
    let text: String = format!(" {} {}", verdict.level.symbol(), verdict.text);
    Line::styled(cut(&text, width), Style::new().fg(verdict.level.color()).add_modifier(Modifier::BOLD))
}

/// Returns the first line, a rule with the counters. Title and load give way to them.
fn counters(panel: &Panel, width: usize) -> Line<'static> {
    let Panel { acknowledged, checked, lost, writes_per_s, .. } = panel;
    let level = if *lost == 0 { Level::Good } else { Level::Bad };
    let mut line = Line::from(vec![
        Span::styled(format!(" writes: {acknowledged} acknowledged, {checked} read back, "), theme::text()),
        Span::styled(format!("{lost} lost "), Style::new().fg(level.color()).add_modifier(Modifier::BOLD)),
    ]);
    let load = Span::styled(format!(" load {writes_per_s} writes/s "), theme::muted());
    if line.width() + load.width() <= width {
        line.push_span(load);
    }
    let title = Span::styled(" Playground ", theme::heading());
    if line.width() + title.width() <= width {
        line.spans.insert(0, title);
    }
    line.push_span(Span::styled("─".repeat(width.saturating_sub(line.width())), theme::faint()));
    line
}

/// Returns the addresses, those of running nodes first; with the names if one line has room for them.
fn addresses(panel: &Panel, width: usize) -> Vec<Line<'static>> {
    let mut nodes: Vec<&PanelNode> = panel.nodes.iter().collect();
    nodes.index_sort_by_key(|node| !node.is_running);
    let in_lines = |with_names: bool| {
        let mut all = Vec::new();
        let mut line = Line::from(Span::styled(CONNECT, theme::muted()));
        for spans in nodes.iter().map(|node| address(node, with_names)) {
            if line.width() + spans.iter().map(Span::width).sum::<usize>() > width {
                all.push(std::mem::replace(&mut line, Line::from(" ".repeat(CONNECT.len()))));
            }
            line.spans.extend(spans);
        }
        all.push(line);
        if all.len() > ADDRESS_LINES_MAX {
            all.truncate(ADDRESS_LINES_MAX);
            all[ADDRESS_LINES_MAX - 1].push_span("…");
        }
        all
    };
    Some(in_lines(true)).filter(|all| all.len() == 1).unwrap_or_else(|| in_lines(false))
}

fn address(node: &PanelNode, with_name: bool) -> Vec<Span<'static>> {
    let (level, style) =
        if node.is_running { (Level::Good, theme::text()) } else { (Level::Bad, theme::muted()) };
    let name = if with_name && node.name != node.client_addr { node.name.as_str() } else { "" };
    vec![
        Span::styled(format!(" {} ", level.symbol()), level.color()),
        Span::styled(format!("{name} ").trim_start().to_owned(), theme::muted()),
        Span::styled(node.client_addr.clone(), style),
    ]
}

/// Returns the keys; where their words do not fit, with one word each.
fn keys(width: usize) -> Line<'static> {
    let line = |form: usize| {
        let spans = KEYS.iter().flat_map(|(key, words)| {
            let text = Span::styled(format!(" {} ", words[form]), theme::muted());
            [Span::styled(format!(" {key}"), theme::ACCENT), text]
        });
        spans.collect::<Line<'static>>()
    };
    let whole = line(0);
    if whole.width() <= width { whole } else { line(1) }
}
