//! Dialogs: the menu of the possible orders, the question before one is sent, and the node's answer.

use caskade_api::read_size;
use crossterm::event::{KeyCode, KeyEvent};

use super::typing::{Edit, edit};
use super::{Effect, note};
use crate::consequence::{name, possible};
use crate::keymap::Action;
use crate::model::{Answer, Mode, Model};
use crate::order::Order;
use crate::theme::Level;

/// Returns why this dashboard sends no orders, if it sends none.
pub(crate) fn reason_for_no_orders(model: &Model) -> Option<&'static str> {
    if model.recorded {
        return Some("a recording has no actions");
    }
    model.read_only.then_some("casktop only reads (--read-only): actions are off")
}

/// Opens the menu of the possible orders, or explains why there is no menu.
pub(super) fn open_menu(model: &mut Model) {
    let orders = possible(model);
    let none = orders.is_empty().then_some("no action here: select a node, or wait for a plan");
    match reason_for_no_orders(model).or(none) {
        Some(reason) => note(model, Level::Warning, reason),
        None => model.mode = Mode::Menu { orders, at: 0 },
    }
}

/// Returns the action of a key in a confirmation. Only `y` confirms: Enter may be pressed twice by mistake.
pub(crate) fn decision(key: &KeyEvent) -> Option<Action> {
    match key.code {
        KeyCode::Char('y') => Some(Action::Confirm),
        KeyCode::Esc | KeyCode::Char('n' | 'q') => Some(Action::Close),
        _ => None,
    }
}

/// Returns the action of a key in the open dialog.
pub(super) fn action(mode: &mut Mode, key: &KeyEvent) -> Option<Action> {
    match mode {
        Mode::Menu { orders, at } => match key.code {
            KeyCode::Up | KeyCode::Char('k') => *at = at.saturating_sub(1),
            KeyCode::Down | KeyCode::Char('j') => *at = (*at + 1).min(orders.len().saturating_sub(1)),
            KeyCode::Enter => return Some(Action::Choose(*at)),
            KeyCode::Char(digit @ '1'..='9') => return Some(Action::Choose(digit as usize - '1' as usize)),
            KeyCode::Esc | KeyCode::Char('q') => return Some(Action::Close),
            _ => {}
        },
        Mode::Rate { text } => match edit(text, key) {
            Edit::Writing => {}
            Edit::Done => return Some(Action::Confirm),
            Edit::Left => return Some(Action::Close),
        },
        Mode::Confirm(_) => return decision(key),
        _ => return Some(Action::Close),
    }
    None
}

/// Chooses an order of the menu.
pub(super) fn choose(model: &mut Model, place: usize) {
    let Mode::Menu { orders, .. } = &model.mode else { return };
    model.mode = match orders.get(place) {
        Some(Order::Throttle(_)) => Mode::Rate { text: String::new() },
        Some(order) => Mode::Confirm(order.clone()),
        None => return,
    };
}

/// Accepts the written rate, or sends the order.
pub(super) fn confirm(model: &mut Model) -> Option<Effect> {
    match std::mem::take(&mut model.mode) {
        Mode::Rate { text } => {
            model.mode = match rate(&text) {
                Some(rate) => Mode::Confirm(Order::Throttle(rate)),
                None => Mode::Rate { text },
            };
            None
        }
        Mode::Confirm(order) => {
            let text = format!("{}: waiting for the node's answer", name(&order, model));
            note(model, Level::Busy, &text);
            Some(Effect::Send(order))
        }
        other => {
            model.mode = other;
            None
        }
    }
}

/// Parses a rate in bytes per second; `default` is the setting of each node.
fn rate(text: &str) -> Option<Option<u64>> {
    if text.trim().eq_ignore_ascii_case("default") { Some(None) } else { read_size(text).map(Some) }
}

/// Shows the answer of the node. A refusal is shown as the node wrote it.
pub(crate) fn show_answer(model: &mut Model, title: String, answer: Result<String, String>) {
    let (level, text) = match answer {
        Ok(text) => (Level::Good, text),
        Err(text) => (Level::Bad, text),
    };
    model.notice = None;
    model.mode = Mode::Answer(Answer { level, title, text });
}
