//! Draws the model into a buffer: one screen between a line of tabs and a line of keys.
//!
//! Pure: the same model and area give the same cells. Every panel accepts any area, including an empty one.

mod activity;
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

/// Draws the whole terminal. Returns the places to click on.
pub fn draw(model: &Model, area: Rect, buf: &mut Buffer) -> Hits {
    let hits = draw_panels(model, area, buf);
    drop_unprintable(buf);
    hits
}

/// Draws the whole terminal, with the panel of a playground. Returns the places to click on.
pub fn draw_dashboard(dashboard: &Dashboard, area: Rect, buf: &mut Buffer) -> Hits {
    let area = dashboard.panel.as_ref().map_or(area, |panel| panel::draw(panel, area, buf));
    draw(&dashboard.model, area, buf)
}

/// Ratatui drops control characters, but keeps those that change the direction of writing.
fn drop_unprintable(buf: &mut Buffer) {
    for cell in buf.content.iter_mut().filter(|cell| cell.symbol().contains(is_unprintable)) {
        let symbol = cell.symbol().replace(is_unprintable, "");
        cell.set_symbol(if symbol.is_empty() { " " } else { &symbol });
    }
}

fn draw_panels(model: &Model, area: Rect, buf: &mut Buffer) -> Hits {
    let [top, body, bottom] =
        area.layout(&Layout::vertical([Constraint::Length(1), Constraint::Min(0), Constraint::Length(1)]));
    let mut hits = frame::tabs(model, top, buf);
    hits.extend(match model.screen {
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
    });
    hits.extend(frame::footer(model, bottom, buf));
    if model.mode == Mode::Help {
        help::draw(area, buf);
        return vec![(area, Action::Close)];
    }
    dialog::draw(model, area, buf).unwrap_or(hits)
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
