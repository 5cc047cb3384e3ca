//! Draws the model into a buffer: one screen between a line of tabs and a line of keys.
//!
//! Pure: the same model and area give the same cells. Every panel accepts any area, including an empty one.

mod activity;
mod browser;
mod details;
mod dialog;
mod events;
mod frame;
mod help;
mod keys;
mod load;
mod node;
mod nodes;
mod overview;
mod panel;
mod plan;
mod prompt;
mod ring;
mod ring_map;
mod store;
mod summary;
mod table;
mod tasks;
mod widgets;

use caskade_api::escape::is_unprintable;
use ratatui::buffer::Buffer;
use ratatui::layout::{Constraint, Layout, Rect};

use crate::dashboard::Dashboard;
use crate::keymap::{Action, Hits};
use crate::model::{Mode, Model, Screen};
use crate::panel::Panel;
use crate::theme;

/// Draws the screen of the model. Returns the places to click on.
pub fn draw(model: &Model, area: Rect, buf: &mut Buffer) -> Hits {
    let hits = draw_around(model, area, buf, |body, buf| draw_screen(model, body, buf));
    drop_unprintable(buf);
    hits
}

/// Draws the whole terminal. Returns the places to click on.
pub fn draw_dashboard(dashboard: &Dashboard, area: Rect, buf: &mut Buffer) -> Hits {
    let model = &dashboard.model;
    let area = dashboard.panel.as_ref().map_or(area, |panel| panel::draw(panel, area, buf));
    let prompted: Option<&Panel> = dashboard.panel.as_ref().filter(|_| dashboard.prompt.is_open);
    let [area, below]: [Rect; 2] = if prompted.is_some() { prompt::split(area) } else { [area, Rect::ZERO] };
    let mut hits = draw_around(model, area, buf, |body, buf| match &dashboard.plan {
        Some(screen) => plan::draw(screen, model, body, buf),
        None if dashboard.is_browsing() => browser::draw(&dashboard.browser, model, body, buf),
        None => {
            let hits = draw_screen(model, body, buf);
            if model.screen == Screen::Tasks {
                plan::hint(body, buf);
            }
            hits
        }
    });
    if let Some(preview) = dashboard.plan.as_ref().and_then(|screen| screen.confirming.as_ref()) {
        hits = plan::confirmation(preview, model, area, buf);
    }
    if let Some(panel) = prompted {
        prompt::draw(&dashboard.prompt, panel, below, buf);
        hits.retain(|(place, _)| !place.intersects(below));
    }
    drop_unprintable(buf);
    hits
}

/// Ratatui drops control characters, but keeps those that change the direction of writing.
fn drop_unprintable(buf: &mut Buffer) {
    for cell in buf.content.iter_mut().filter(|cell| cell.symbol().contains(is_unprintable)) {
        let symbol = cell.symbol().replace(is_unprintable, "");
        cell.set_symbol(if symbol.is_empty() { " " } else { &symbol });
    }
}

/// Draws a screen between the tabs and the keys, and the open dialog on top.
fn draw_around(
    model: &Model,
    area: Rect,
    buf: &mut Buffer,
    screen: impl FnOnce(Rect, &mut Buffer) -> Hits,
) -> Hits {
    let [top, body, bottom] =
        area.layout(&Layout::vertical([Constraint::Length(1), Constraint::Min(0), Constraint::Length(1)]));
    let mut hits = frame::tabs(model, top, buf);
    hits.extend(screen(body, buf));
    if model.stale_ms().is_some() {
        grey_out(body, buf);
    }
    hits.extend(frame::footer(model, bottom, buf));
    if model.mode == Mode::Help {
        help::draw(area, buf);
        return vec![(area, Action::Close)];
    }
    dialog::draw(model, area, buf).unwrap_or(hits)
}

/// Takes the colours from old values, so that none looks healthy. Errors keep theirs.
fn grey_out(area: Rect, buf: &mut Buffer) {
    for place in area.positions() {
        if let Some(cell) = buf.cell_mut(place).filter(|cell| ![theme::BAD, theme::FAINT].contains(&cell.fg))
        {
            cell.fg = theme::MUTED;
        }
    }
}

fn draw_screen(model: &Model, body: Rect, buf: &mut Buffer) -> Hits {
    match model.screen {
        Screen::Overview => overview::draw(model, body, buf),
        Screen::Nodes => nodes::draw(model, body, buf),
        Screen::Ring => ring::draw(model, body, buf),
        Screen::Tasks => tasks::draw(model, body, buf),
        Screen::Events => events::draw(model, body, buf),
        Screen::Alerts => details::alerts(model, body, buf),
        Screen::Clients => details::clients(model, body, buf),
        Screen::Slow => details::slow(model, body, buf),
        Screen::Keys => {
            keys::draw(model, body, buf);
            Hits::new()
        }
        Screen::Store => store::draw(model, body, buf),
        Screen::Node => {
            node::draw(model, body, buf);
            Hits::new()
        }
        Screen::Load => {
            load::draw(model, body, buf);
            Hits::new()
        }
    }
}

/// Returns a buffer of this size with the model drawn in it.
pub fn buffer(model: &Model, width: u16, height: u16) -> Buffer {
    let area = Rect::new(0, 0, width, height);
    let mut buf = Buffer::empty(area);
    draw(model, area, &mut buf);
    buf
}

/// Returns the text of a buffer, one line per row, without trailing blanks.
pub fn text(buf: &Buffer) -> String {
    let mut text = String::new();
    for row in buf.content().chunks(usize::from(buf.area.width).max(1)) {
        let line: String = row.iter().map(|cell| cell.symbol()).collect();
        text.push_str(line.trim_end());
        text.push('\n');
    }
    text
}
