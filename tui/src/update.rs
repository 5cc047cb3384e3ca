//! Changes of the model: a pure function of the model, the time and one message.

mod dialog;
mod typing;

use std::collections::BTreeMap;

use caskade_api::sorting::IndexSort;
use caskade_api::{MemberStatus, NodeRow};
use crossterm::event::{KeyEvent, KeyEventKind, MouseButton, MouseEvent, MouseEventKind};
use ratatui::layout::Position;
use serde::{Deserialize, Serialize};

use crate::consequence;
use crate::keymap::{self, Action};
use crate::model::{
    Failure, HISTORY_MAX, History, Mode, Model, NODE_HISTORIES_MAX, Notice, Sample, Screen, Snapshot,
    VISITED_MAX,
};
use crate::order::Order;
use crate::table;
use crate::table_state::{TableName, TableState};
use crate::theme::Level;
pub(crate) use dialog::{decision, reason_for_no_orders, show_answer};
pub(crate) use typing::{Edit, edit};

/// Rows by which one step of the wheel moves the selection.
const WHEEL_ROWS: isize = 3;

/// Input of the dashboard.
#[derive(Clone, Debug)]
pub enum Message {
    /// A key was pressed.
    Key(KeyEvent),
    /// The mouse was pressed or its wheel turned.
    Mouse(MouseEvent),
    /// A node answered an order, or refused it.
    Answered(Order, Result<String, String>),
    /// Time has passed.
    Tick,
    /// A round of requests has ended.
    Polled(Box<Round>),
    /// The replay is at another place of the recording; these rounds lead to it.
    Jumped(Vec<Round>),
    /// The recording has ended.
    Ended,
    /// Something outside of the cluster failed, for this reason: a file, a profile.
    Failed(String),
    /// Something outside of the cluster was done: a file is saved, another profile is used.
    Done(String),
}

/// Result of one round: the answer of the first node that answered, and the failures before it.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Round {
    /// The answer; `None` if no node answered.
    pub answer: Option<Snapshot>,
    /// Nodes that did not answer, in the order in which they were asked.
    pub failures: Vec<Failure>,
}

/// Request to the event loop.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Effect {
    /// End the dashboard.
    Quit,
    /// Ask the nodes now.
    Refresh,
    /// Ask another node from now on.
    OtherNode,
    /// Send an order to the asked node.
    Send(Order),
    /// Use the mouse, or leave it to the terminal.
    Mouse(bool),
    /// Stop the replay, or continue it.
    Freeze(bool),
    /// Continue the replay this many seconds later, or earlier if negative.
    Jump(i64),
    /// Save the screen as files.
    Save,
    /// Ask the cluster of the next profile.
    NextCluster,
}

/// Applies a message to the model. `now_ms` is the time since the start.
pub fn update(model: &mut Model, now_ms: u64, message: Message) -> Option<Effect> {
    let now_ms = now_ms.saturating_sub(model.skipped_ms);
    if model.frozen {
        // The clock of the values stands still, so that they do not age.
        model.skipped_ms += now_ms.saturating_sub(model.now_ms);
    } else {
        model.now_ms = now_ms;
    }
    match message {
        Message::Key(key) if key.kind == KeyEventKind::Release => None,
        Message::Key(key) => press(model, &key),
        Message::Mouse(event) => click(model, &event),
        Message::Answered(order, answer) => {
            show_answer(model, consequence::name(&order, model), answer);
            Some(Effect::Refresh)
        }
        Message::Tick => None,
        Message::Polled(_) if model.frozen => None,
        Message::Polled(round) => {
            take_round(model, *round);
            None
        }
        Message::Jumped(rounds) => {
            model.history.clear();
            model.node_history.clear();
            rounds.into_iter().for_each(|round| take_round(model, round));
            model.notice = None;
            None
        }
        Message::Ended => {
            model.frozen = true;
            note(model, Level::Busy, "the recording has ended; [ shows the minute before");
            None
        }
        Message::Done(what) => {
            note(model, Level::Good, &what);
            None
        }
        Message::Failed(reason) => {
            note(model, Level::Bad, &reason);
            None
        }
    }
}

/// Shows a message in the last line.
pub(crate) fn note(model: &mut Model, level: Level, text: &str) {
    model.notice = Some(Notice { level, text: text.to_owned(), at_ms: model.now_ms });
}

/// Applies a key: in the present mode it writes a text, closes what is open, or has the action of the table
/// of keys.
fn press(model: &mut Model, key: &KeyEvent) -> Option<Effect> {
    let action = keymap::action(key);
    model.notice = None;
    match &mut model.mode {
        Mode::Watch => return action.and_then(|action| act(model, action)),
        _ if keymap::is_interrupt(key) => return Some(Effect::Quit),
        Mode::Help if action == Some(Action::Quit) => return Some(Effect::Quit),
        Mode::Help => model.mode = Mode::Watch,
        Mode::Filter { before } => {
            let before = before.clone();
            match edit(&mut model.open_table().filter, key) {
                Edit::Writing => {}
                Edit::Done => model.mode = Mode::Watch,
                Edit::Left => {
                    model.open_table().filter = before;
                    model.mode = Mode::Watch;
                }
            }
        }
        Mode::Key { text } => match edit(text, key) {
            Edit::Writing => {}
            Edit::Left => model.mode = Mode::Watch,
            Edit::Done => {
                model.key = std::mem::take(text);
                model.mode = Mode::Watch;
                *model.open_table() = TableState::default();
            }
        },
        mode => return dialog::action(mode, key).and_then(|action| act(model, action)),
    }
    None
}

/// Returns the action of the wheel, or of the place of a click.
pub(crate) fn pointed_at(model: &Model, event: &MouseEvent) -> Option<Action> {
    let pointer = Position { x: event.column, y: event.row };
    match event.kind {
        MouseEventKind::ScrollUp if model.mode == Mode::Watch => Some(Action::Move(-WHEEL_ROWS)),
        MouseEventKind::ScrollDown if model.mode == Mode::Watch => Some(Action::Move(WHEEL_ROWS)),
        MouseEventKind::Down(MouseButton::Left) => {
            model.hits.iter().rev().find(|(place, _)| place.contains(pointer)).map(|(_, action)| *action)
        }
        _ => None,
    }
}

/// Applies the mouse: a click has the action of its place, a click on the selected row opens it.
fn click(model: &mut Model, event: &MouseEvent) -> Option<Effect> {
    let action = pointed_at(model, event)?;
    if matches!(model.mode, Mode::Filter { .. } | Mode::Key { .. }) {
        model.mode = Mode::Watch;
    }
    let table = model.screen.table();
    let selected = model.table(table).place_in(&table::keys(model, table));
    act(model, if action == Action::Select(selected) { Action::Open } else { action })
}

/// Applies an action to the model.
pub(crate) fn act(model: &mut Model, action: Action) -> Option<Effect> {
    match action {
        Action::Quit => return Some(Effect::Quit),
        Action::Refresh => return Some(Effect::Refresh),
        Action::OtherNode => return Some(Effect::OtherNode),
        Action::Save => return Some(Effect::Save),
        Action::NextCluster => return Some(Effect::NextCluster),
        Action::Partition(places) => mark_partition(model, places),
        Action::SelectPartition(partition) => model.partition = Some(partition),
        Action::Act => dialog::open_menu(model),
        Action::Choose(place) => dialog::choose(model, place),
        Action::Confirm => return dialog::confirm(model),
        Action::Close => model.mode = Mode::Watch,
        Action::Mouse => {
            model.mouse = !model.mouse;
            return Some(Effect::Mouse(model.mouse));
        }
        Action::Freeze => {
            model.frozen = !model.frozen;
            if !model.recorded {
                // The values of a live cluster have aged meanwhile, and no node may answer any more.
                model.now_ms += std::mem::take(&mut model.skipped_ms);
            }
            return Some(Effect::Freeze(model.frozen));
        }
        Action::Jump(_) if !model.recorded => {
            note(model, Level::Warning, "only a recording has other moments: casktop --from FILE");
        }
        Action::Jump(seconds) => {
            model.frozen = false;
            return Some(Effect::Jump(seconds));
        }
        Action::Help => model.mode = Mode::Help,
        Action::Back => go_back(model),
        Action::NextScreen => open(model, turn(model, 1)),
        Action::PreviousScreen => open(model, turn(model, Screen::TABS.len() - 1)),
        Action::Go(screen) => open(model, screen),
        Action::Move(lines) => select(model, |place| place.saturating_add_signed(lines)),
        Action::Select(place) => select(model, |_| place),
        Action::First => select(model, |_| 0),
        Action::Last => select(model, |_| usize::MAX),
        Action::Open if model.screen == Screen::Node => open(model, Screen::Store),
        Action::Open if model.screen.table() == TableName::Nodes => open(model, Screen::Node),
        Action::Open | Action::Filter if model.screen == Screen::Keys => {
            model.mode = Mode::Key { text: model.key.clone() };
        }
        Action::Open => {}
        Action::Load if model.screen == Screen::Load => model.load_by_minute = !model.load_by_minute,
        Action::Load => {
            let nodes = table::keys(model, TableName::Nodes);
            let open_node = nodes.get(model.table(TableName::Nodes).place_in(&nodes)).cloned();
            model.load_of = open_node.filter(|_| model.shows_one_node());
            open(model, Screen::Load);
        }
        Action::Form if model.screen == Screen::Ring => model.ring_figure = model.ring_figure.next(),
        Action::Form => model.form = model.form.next(),
        Action::Filter => {
            let before = model.open_table().filter.clone();
            model.mode = Mode::Filter { before };
        }
        Action::Columns => {
            let table = model.open_table();
            table.columns_page = table.columns_page.wrapping_add(1);
        }
        Action::Sort { forward } => {
            let columns = table::titles(model.screen.table()).count();
            model.open_table().sort_by_next(columns, forward);
        }
        Action::SortBy(column) => model.open_table().sort_by(column),
        Action::Reverse => model.open_table().reverse(),
    }
    None
}

/// Marks the partition that is this many places after the marked one, or the first one.
fn mark_partition(model: &mut Model, places: isize) {
    let last = model.ring.partitions.len().saturating_sub(1);
    let place = model.partition.map_or(0, |at| usize::from(at).saturating_add_signed(places));
    model.partition = u16::try_from(place.min(last)).ok().filter(|_| model.screen == Screen::Ring);
}

/// Returns the tab that is `steps` to the right of the open one.
fn turn(model: &Model, steps: usize) -> Screen {
    let at = Screen::TABS.iter().position(|tab| *tab == model.tab()).unwrap_or(0);
    Screen::TABS[(at + steps) % Screen::TABS.len()]
}

fn open(model: &mut Model, screen: Screen) {
    if screen == model.screen {
        return;
    }
    if screen == Screen::Node {
        // Keep the node open when the rows of its table move.
        let keys = table::keys(model, TableName::Nodes);
        let state = model.open_table();
        state.place = state.place_in(&keys);
        state.selected = keys.get(state.place).cloned();
    }
    if model.visited.len() == VISITED_MAX {
        model.visited.remove(0);
    }
    model.visited.push(std::mem::replace(&mut model.screen, screen));
}

/// Removes the mark of a partition, else the filter of the open table. Without them, returns to the screen
/// before.
fn go_back(model: &mut Model) {
    if model.screen == Screen::Ring && model.partition.take().is_some() {
        return;
    }
    if !matches!(model.screen, Screen::Node | Screen::Load) && !model.open_table().filter.is_empty() {
        model.open_table().filter.clear();
        return;
    }
    model.screen = model.visited.pop().unwrap_or_default();
}

/// Selects another row of the open table. The first row is selected by its place, so that the newest event
/// stays selected.
fn select(model: &mut Model, to: impl Fn(usize) -> usize) {
    let keys = table::keys(model, model.screen.table());
    let stays = model.screen == Screen::Node;
    let state = model.open_table();
    state.place = to(state.place_in(&keys)).min(keys.len().saturating_sub(1));
    state.selected = keys.get(state.place).filter(|_| stays || state.place > 0).cloned();
}

fn take_round(model: &mut Model, round: Round) {
    let Some(mut snapshot) = round.answer else {
        model.failures = round.failures;
        push(&mut model.history, None);
        for history in model.node_history.values_mut() {
            push(history, None);
        }
        return;
    };
    say_if_switched(model, &snapshot, &round.failures);
    model.failures.clear();
    snapshot.nodes.judge(&snapshot.status);
    snapshot.nodes.nodes.index_sort_by_key(|node| caskade_api::name_order(&node.name));
    remember_load(model, &snapshot.nodes.nodes);
    model.withdrawn = withdrawn(&snapshot);
    if let Some(ring) = snapshot.ring.take() {
        model.ring = ring;
    }
    model.snapshot = Some(snapshot);
    model.assign_letters();
    model.answered_ms = model.now_ms;
    remember_places(model);
}

/// Sets a notice if another node answers than before, with the reason.
fn say_if_switched(model: &mut Model, snapshot: &Snapshot, failures: &[Failure]) {
    let before = model.snapshot.as_ref().map(|old| old.addr.as_str());
    let asked = before.or_else(|| failures.first().map(|failure| failure.addr.as_str()));
    let Some(asked) = asked.filter(|addr| *addr != snapshot.addr) else {
        return;
    };
    let (level, text) = match failures.iter().find(|failure| failure.addr == asked) {
        Some(failure) => (
            Level::Warning,
            format!("{asked} does not answer ({}): asking {} now", failure.error, snapshot.addr),
        ),
        None => (Level::Busy, format!("asking {} now, {asked} before", snapshot.addr)),
    };
    model.notice = Some(Notice { level, text, at_ms: model.now_ms });
}

/// Remembers the places of the selected rows, for the case that these rows disappear.
fn remember_places(model: &mut Model) {
    let names: Vec<TableName> = model.tables.keys().copied().collect();
    for name in names {
        let keys = table::keys(model, name);
        if let Some(state) = model.tables.get_mut(&name) {
            state.place = state.place_in(&keys);
        }
    }
}

/// Returns the members that an operator has drained, or removes.
fn withdrawn(snapshot: &Snapshot) -> BTreeMap<String, &'static str> {
    let word = |member: &MemberStatus| match member {
        _ if member.leaving => Some("leaving"),
        _ if member.draining => Some("drained"),
        _ => None,
    };
    let members = snapshot.status.members.iter();
    members.filter_map(|member| Some((member.id.clone(), word(member)?))).collect()
}

fn remember_load(model: &mut Model, rows: &[NodeRow]) {
    let runs = |row: &NodeRow| !matches!(row.condition.as_str(), "down" | "silent");
    let live: Vec<&NodeRow> = rows.iter().filter(|row| runs(row)).collect();
    push(&mut model.history, Some(together(&live)));
    model.node_history.retain(|id, _| rows.iter().any(|row| row.id == *id));
    for row in rows.iter().take(NODE_HISTORIES_MAX) {
        let sample = runs(row).then(|| together(&[row]));
        push(model.node_history.entry(row.id.clone()).or_default(), sample);
    }
}

/// Returns the load of several nodes as one sample.
fn together(rows: &[&NodeRow]) -> Sample {
    let sum = |figure: fn(&NodeRow) -> f64| {
        rows.iter().map(|row| figure(row)).filter(|x| x.is_finite()).sum::<f64>()
    };
    let ops_per_s = sum(|row| row.ops_per_s);
    let p50 = sum(|row| row.ops_per_s * row.latency_p50_us as f64);
    Sample {
        ops_per_s,
        bytes_in_per_s: sum(|row| row.bytes_in_per_s),
        bytes_out_per_s: sum(|row| row.bytes_out_per_s),
        p50_us: if ops_per_s > 0.0 { (p50 / ops_per_s).round() as u64 } else { 0 },
        p99_us: rows
            .iter()
            .filter(|row| row.ops_per_s > 0.0)
            .map(|row| row.latency_p99_us)
            .max()
            .unwrap_or(0),
    }
}

fn push(history: &mut History, sample: Option<Sample>) {
    if history.len() == HISTORY_MAX {
        history.pop_front();
    }
    history.push_back(sample);
}

#[cfg(test)]
mod tests;
