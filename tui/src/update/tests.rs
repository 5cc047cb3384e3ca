//! Tests of [`super`]: keys, rounds and histories.

use super::*;
use crate::model::NOTICE_MS;
use caskade_api::{Event, Nodes, PlanStatus, RingView};
use crossterm::event::{KeyCode, KeyModifiers};
use ratatui::layout::Rect;

fn press(model: &mut Model, code: KeyCode) -> Option<Effect> {
    let now_ms = model.now_ms;
    update(model, now_ms, Message::Key(KeyEvent::new(code, KeyModifiers::NONE)))
}

fn polled(model: &mut Model, now_ms: u64, answer: Option<Snapshot>, failures: &[(&str, &str)]) {
    let failures = failures
        .iter()
        .map(|(addr, error)| Failure { addr: (*addr).into(), error: (*error).into() })
        .collect();
    update(model, now_ms, Message::Polled(Box::new(Round { answer, failures })));
}

fn row(id: &str, ops_per_s: f64, p50: u64, p99: u64) -> NodeRow {
    NodeRow {
        id: id.into(),
        state: "up".into(),
        ops_per_s,
        latency_p50_us: p50,
        latency_p99_us: p99,
        ..NodeRow::default()
    }
}

fn answer(addr: &str, rows: Vec<NodeRow>) -> Snapshot {
    Snapshot { addr: addr.into(), nodes: Nodes { nodes: rows, ..Nodes::default() }, ..Snapshot::default() }
}

fn event(message: &str) -> Event {
    Event { message: message.into(), ..Event::default() }
}

#[test]
fn tab_goes_round_all_screens_and_back() {
    let mut model = Model::new(1000, Screen::Overview);
    for screen in Screen::TABS {
        assert_eq!(model.screen, screen);
        press(&mut model, KeyCode::Tab);
    }
    assert_eq!(model.screen, Screen::Overview);
    press(&mut model, KeyCode::BackTab);
    assert_eq!(model.screen, Screen::Keys);
    press(&mut model, KeyCode::Char('4'));
    press(&mut model, KeyCode::Char('3'));
    assert_eq!(model.screen, Screen::Ring);
    press(&mut model, KeyCode::Esc);
    assert_eq!(model.screen, Screen::Tasks, "the screen before");
    press(&mut model, KeyCode::Esc);
    assert_eq!(model.screen, Screen::Keys);
}

#[test]
fn any_key_closes_the_help_and_does_nothing_else_but_q_quits() {
    let mut model = Model::new(1000, Screen::Overview);
    press(&mut model, KeyCode::Char('?'));
    assert_eq!(model.mode, Mode::Help);
    assert_eq!(press(&mut model, KeyCode::Char('2')), None);
    assert_eq!(model.mode, Mode::Watch);
    assert_eq!(model.screen, Screen::Overview);
    press(&mut model, KeyCode::Char('?'));
    assert_eq!(press(&mut model, KeyCode::Char('q')), Some(Effect::Quit));
}

/// Returns the id of the selected node.
fn node(model: &Model) -> Option<&str> {
    table::selected::<NodeRow>(model).map(|row| row.id.as_str())
}

fn two_nodes() -> Snapshot {
    answer("a:1", vec![row("x", 1.0, 0, 0), row("y", 9.0, 0, 0)])
}

#[test]
fn the_selection_stays_inside_the_list() {
    let mut model = Model::new(1000, Screen::Overview);
    press(&mut model, KeyCode::Down);
    assert_eq!(node(&model), None, "an empty list");
    polled(&mut model, 1, Some(two_nodes()), &[]);
    press(&mut model, KeyCode::PageDown);
    assert_eq!(node(&model), Some("y"));
    press(&mut model, KeyCode::Home);
    assert_eq!(node(&model), Some("x"));
    press(&mut model, KeyCode::End);
    press(&mut model, KeyCode::Enter);
    assert_eq!((model.screen, node(&model)), (Screen::Node, Some("y")));
}

#[test]
fn selected_node_stays_selected_when_rows_move_and_another_is_when_it_leaves() {
    let mut model = Model::new(1000, Screen::Overview);
    polled(&mut model, 1, Some(two_nodes()), &[]);
    press(&mut model, KeyCode::Down);
    polled(&mut model, 2, Some(answer("a:1", vec![row("y", 0.0, 0, 0), row("x", 0.0, 0, 0)])), &[]);
    assert_eq!(node(&model), Some("y"));
    polled(&mut model, 3, Some(answer("a:1", vec![row("z", 0.0, 0, 0)])), &[]);
    assert_eq!(node(&model), Some("z"));
}

#[test]
fn node_that_needs_attention_is_first_unless_another_order_is_chosen() {
    let mut model = Model::new(1000, Screen::Nodes);
    let mut snapshot = two_nodes();
    snapshot.nodes.nodes.push(NodeRow { state: "joining".into(), ..row("z", 5.0, 0, 0) });
    polled(&mut model, 1, Some(snapshot), &[]);
    let shown = |model: &Model| table::keys(model, TableName::Nodes).concat();
    assert_eq!(shown(&model), "zxy");
    let ops = table::titles(TableName::Nodes).position(|title| title == "OPS/s").unwrap_or_default();
    act(&mut model, Action::SortBy(ops));
    assert_eq!(shown(&model), "yzx", "the highest load first");
    press(&mut model, KeyCode::Char('s'));
    assert_eq!(shown(&model), "xzy");
}

#[test]
fn a_screen_is_as_it_was_left() {
    let mut model = Model::new(1000, Screen::Nodes);
    polled(&mut model, 1, Some(two_nodes()), &[]);
    "/!x".chars().for_each(|letter| drop(press(&mut model, KeyCode::Char(letter))));
    assert_eq!(node(&model), Some("y"), "the filter has its effect while it is written");
    press(&mut model, KeyCode::Char('q'));
    press(&mut model, KeyCode::Backspace);
    press(&mut model, KeyCode::Enter);
    press(&mut model, KeyCode::Char('5'));
    assert_eq!(model.table(TableName::Events).filter, "");
    press(&mut model, KeyCode::Char('2'));
    assert_eq!((node(&model), model.table(TableName::Nodes).filter.as_str()), (Some("y"), "!x"));
    "/ !y".chars().for_each(|letter| drop(press(&mut model, KeyCode::Char(letter))));
    assert_eq!(node(&model), None);
    press(&mut model, KeyCode::Esc);
    assert_eq!(node(&model), Some("y"), "Esc restores the filter before");
    press(&mut model, KeyCode::Esc);
    assert_eq!((model.screen, node(&model)), (Screen::Nodes, Some("x")), "Esc removes the filter first");
}

#[test]
fn newest_event_stays_selected_at_the_top_and_the_same_event_below_it() {
    let mut model = Model::new(1000, Screen::Events);
    let with = |messages: &[&str]| Snapshot {
        events: messages.iter().map(|text| event(text)).collect(),
        ..answer("a:1", vec![])
    };
    let selected = |model: &Model| table::selected::<Event>(model).map(|event| event.message.clone());
    polled(&mut model, 1, Some(with(&["first", "second"])), &[]);
    polled(&mut model, 2, Some(with(&["first", "second", "third"])), &[]);
    assert_eq!(selected(&model).as_deref(), Some("third"), "the newest");
    press(&mut model, KeyCode::Down);
    polled(&mut model, 3, Some(with(&["first", "second", "third", "fourth"])), &[]);
    assert_eq!(selected(&model).as_deref(), Some("second"));
}

#[test]
fn notice_of_another_node_names_the_reason_and_ends() {
    let mut model = Model::new(1000, Screen::Overview);
    polled(&mut model, 1000, Some(answer("a:1", vec![])), &[]);
    assert_eq!(model.shown_notice(), None);
    polled(&mut model, 2000, Some(answer("b:1", vec![])), &[("a:1", "connection refused")]);
    let notice = model.shown_notice().map(|notice| notice.text.as_str());
    assert_eq!(notice, Some("a:1 does not answer (connection refused): asking b:1 now"));
    update(&mut model, 2000 + NOTICE_MS, Message::Tick);
    assert_eq!(model.shown_notice(), None);
}

#[test]
fn first_answer_of_a_second_address_sets_a_notice() {
    let mut model = Model::new(1000, Screen::Overview);
    polled(&mut model, 1000, Some(answer("b:1", vec![])), &[("a:1", "no answer in time")]);
    let notice = model.shown_notice().map(|notice| notice.text.as_str());
    assert_eq!(notice, Some("a:1 does not answer (no answer in time): asking b:1 now"));
}

#[test]
fn without_an_answer_the_old_figures_stay_and_their_age_grows() {
    let mut model = Model::new(1000, Screen::Overview);
    polled(&mut model, 1000, Some(answer("a:1", vec![row("x", 5.0, 1, 2)])), &[]);
    assert_eq!(model.stale_ms(), None);
    polled(&mut model, 2000, None, &[("a:1", "connection lost")]);
    update(&mut model, 9000, Message::Tick);
    assert_eq!(model.stale_ms(), Some(8000));
    assert_eq!(node(&model), Some("x"));
    assert_eq!(model.load(), None, "a gap in the curve, not a zero");
    polled(&mut model, 9500, Some(answer("a:1", vec![])), &[]);
    assert_eq!(model.stale_ms(), None);
}

#[test]
fn a_node_that_hangs_makes_the_figures_stale_before_the_round_is_over() {
    let mut model = Model::new(1000, Screen::Overview);
    polled(&mut model, 1000, Some(answer("a:1", vec![])), &[]);
    update(&mut model, 5001, Message::Tick);
    assert_eq!(model.stale_ms(), Some(4001));
}

#[test]
fn the_clusters_load_leaves_out_nodes_that_are_down() {
    let mut model = Model::new(1000, Screen::Overview);
    let down = NodeRow { state: "down".into(), ..row("z", 1e9, 9, 9_000_000) };
    polled(
        &mut model,
        1,
        Some(answer("a:1", vec![row("x", 300.0, 100, 900), row("y", 100.0, 500, 700), down])),
        &[],
    );
    let load = model.load().unwrap_or_default();
    assert_eq!((load.ops_per_s, load.p50_us, load.p99_us), (400.0, 200, 900));
    assert_eq!(model.node_history["z"].back(), Some(&None));
}

#[test]
fn histories_are_bounded_and_removed_with_their_nodes() {
    let mut model = Model::new(1000, Screen::Overview);
    for now_ms in 0..2 * HISTORY_MAX as u64 {
        polled(&mut model, now_ms, Some(answer("a:1", vec![row("x", 1.0, 1, 1)])), &[]);
    }
    assert_eq!((model.history.len(), model.node_history["x"].len()), (HISTORY_MAX, HISTORY_MAX));
    polled(&mut model, 5000, Some(answer("a:1", vec![])), &[]);
    assert!(model.node_history.is_empty());
}

#[test]
fn the_ring_stays_while_answers_leave_it_out() {
    let mut model = Model::new(1000, Screen::Ring);
    let ring = RingView { epoch: 7, ..RingView::default() };
    polled(&mut model, 1, Some(Snapshot { ring: Some(ring), ..answer("a:1", vec![]) }), &[]);
    polled(&mut model, 2, Some(answer("a:1", vec![])), &[]);
    assert_eq!(model.ring.epoch, 7);
}

fn with_plan() -> Model {
    let mut model = Model::new(1000, Screen::Nodes);
    let mut snapshot = two_nodes();
    snapshot.status.plan = Some(PlanStatus { id: 4, can_abort: true, ..PlanStatus::default() });
    polled(&mut model, 1, Some(snapshot), &[]);
    model
}

#[test]
fn order_is_sent_only_after_it_was_chosen_and_confirmed() {
    let mut model = with_plan();
    press(&mut model, KeyCode::Down);
    press(&mut model, KeyCode::Char('a'));
    assert_eq!(press(&mut model, KeyCode::Enter), None);
    assert_eq!(model.mode, Mode::Confirm(Order::Drain("y".to_owned())));
    assert_eq!(press(&mut model, KeyCode::Enter), None, "Enter does not confirm");
    assert_eq!(press(&mut model, KeyCode::Char('y')), Some(Effect::Send(Order::Drain("y".to_owned()))));
    assert_eq!(model.mode, Mode::Watch);
    press(&mut model, KeyCode::Char('a'));
    press(&mut model, KeyCode::Char('4'));
    assert_eq!(model.mode, Mode::Confirm(Order::Abort));
    press(&mut model, KeyCode::Esc);
    assert_eq!(press(&mut model, KeyCode::Char('y')), None, "it was left");
}

#[test]
fn rate_is_written_before_it_is_confirmed() {
    let mut model = with_plan();
    "a3fast".chars().for_each(|letter| drop(press(&mut model, KeyCode::Char(letter))));
    press(&mut model, KeyCode::Enter);
    assert_eq!(model.mode, Mode::Rate { text: "fast".to_owned() }, "no rate");
    (0..4).for_each(|_| drop(press(&mut model, KeyCode::Backspace)));
    "10M".chars().for_each(|letter| drop(press(&mut model, KeyCode::Char(letter))));
    press(&mut model, KeyCode::Enter);
    let order = Order::Throttle(Some(10 << 20));
    assert_eq!(press(&mut model, KeyCode::Char('y')), Some(Effect::Send(order.clone())));
    assert_eq!(order.command(), ["CASK.PLAN", "THROTTLE", "10485760"]);
}

#[test]
fn read_only_dashboard_sends_no_orders() {
    let mut model = with_plan();
    model.read_only = true;
    press(&mut model, KeyCode::Char('a'));
    assert_eq!(model.mode, Mode::Watch);
    assert!(model.shown_notice().is_some_and(|notice| notice.text.contains("--read-only")));
}

#[test]
fn refusal_stays_until_a_key_is_pressed() {
    let mut model = with_plan();
    let refusal = Err("ERR nothing was changed: plan 4 is paused already".to_owned());
    let effect = update(&mut model, 9, Message::Answered(Order::Pause, refusal));
    assert_eq!(effect, Some(Effect::Refresh));
    let text = |model: &Model| match &model.mode {
        Mode::Answer(answer) => answer.text.clone(),
        _ => String::new(),
    };
    assert_eq!(text(&model), "ERR nothing was changed: plan 4 is paused already");
    press(&mut model, KeyCode::Char('5'));
    assert_eq!((model.mode, model.screen), (Mode::Watch, Screen::Nodes));
}

#[test]
fn click_selects_a_row_and_a_second_one_opens_it() {
    let mut model = with_plan();
    let mouse =
        |kind, row| Message::Mouse(MouseEvent { kind, column: 5, row, modifiers: KeyModifiers::NONE });
    let click = MouseEventKind::Down(MouseButton::Left);
    model.hits =
        vec![(Rect::new(0, 4, 80, 1), Action::Select(1)), (Rect::new(0, 0, 9, 1), Action::Go(Screen::Ring))];
    update(&mut model, 2, mouse(click, 4));
    assert_eq!((model.screen, node(&model)), (Screen::Nodes, Some("y")));
    update(&mut model, 3, mouse(MouseEventKind::ScrollUp, 9));
    assert_eq!(node(&model), Some("x"));
    update(&mut model, 4, mouse(click, 4));
    update(&mut model, 5, mouse(click, 4));
    assert_eq!((model.screen, node(&model)), (Screen::Node, Some("y")));
    update(&mut model, 6, mouse(click, 0));
    assert_eq!(model.screen, Screen::Ring);
    assert_eq!(press(&mut model, KeyCode::Char('m')), Some(Effect::Mouse(true)));
}

#[test]
fn frozen_values_neither_change_nor_age() {
    let mut model = with_plan();
    assert_eq!(press(&mut model, KeyCode::Char(' ')), Some(Effect::Freeze(true)));
    polled(&mut model, 60_000, Some(answer("a:1", vec![])), &[]);
    assert_eq!((model.stale_ms(), node(&model)), (None, Some("x")));
    press(&mut model, KeyCode::Char(' '));
    assert!(model.stale_ms().is_some_and(|age_ms| age_ms > 59_000), "once thawed, they are old");
    polled(&mut model, 61_000, Some(answer("a:1", vec![])), &[]);
    assert_eq!((model.stale_ms(), node(&model)), (None, None));
}

#[test]
fn recording_can_be_shown_from_another_moment() {
    let mut model = with_plan();
    assert_eq!(press(&mut model, KeyCode::Char('[')), None, "not of a live cluster");
    model.recorded = true;
    assert_eq!(press(&mut model, KeyCode::Char('[')), Some(Effect::Jump(-60)));
    let round = |id: &str| Round { answer: Some(answer("a:1", vec![row(id, 1.0, 1, 1)])), failures: vec![] };
    update(&mut model, 9, Message::Jumped(vec![round("p"), round("q")]));
    assert_eq!((node(&model), model.history.len()), (Some("q"), 2));
}
