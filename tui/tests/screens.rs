//! Compares every screen, at the smallest supported size, at a usual and at a large one, with
//! `tests/screens/*.txt`.
//!
//! After an intended change: `CASKADE_UPDATE_SCREENS=1 cargo test -p caskade-tui --test screens`, then read
//! the diff.

#![expect(clippy::unwrap_used, reason = "a test may panic, its helpers too")]

mod common;
mod conditions;
mod pages;

use std::path::PathBuf;

use caskade_api::doctor::Examined;
use caskade_api::{KeyHistory, KeyVersion, LoadHistory, NodeRow, PlanStatus, StoreFile, Task};
use caskade_tui::details::{ClientRow, KeyCopy, KeyView, PartitionStats, SlowRow, alerts};
use caskade_tui::look::{Look, Theme};
use caskade_tui::model::{Failure, Mode, Model, Screen, Snapshot};
use caskade_tui::order::Order;
use caskade_tui::update::{Message, Round, update};
use caskade_tui::view;
use crossterm::event::{KeyCode, KeyEvent, KeyModifiers};
use ratatui::buffer::Cell;
use ratatui::style::Color;

const SIZES: [(u16, u16); 3] = [(60, 20), (80, 24), (200, 50)];

/// Returns a model that received `snapshot` for a minute, with a varying load.
fn watched(snapshot: &Snapshot, screen: Screen) -> Model {
    let mut model = Model::new(1000, screen);
    for second in 0..60_u32 {
        let wave = 0.6 + 0.4 * (f64::from(second) / 7.0).sin();
        let mut now = snapshot.clone();
        for row in &mut now.nodes.nodes {
            let share = if second == 59 { 1.0 } else { wave };
            row.ops_per_s *= share;
            row.bytes_in_per_s *= share;
            row.bytes_out_per_s *= share;
            row.latency_p50_us = (row.latency_p50_us as f64 * (0.8 + 0.2 * wave)) as u64;
            row.latency_p99_us = (row.latency_p99_us as f64 * (0.5 + 0.5 * wave)) as u64;
        }
        poll(&mut model, u64::from(second) * 1000, Some(now), &[]);
    }
    model
}

fn poll(model: &mut Model, now_ms: u64, answer: Option<Snapshot>, failures: &[(&str, &str)]) {
    let failures =
        failures.iter().map(|(addr, error)| Failure { addr: (*addr).into(), error: (*error).into() });
    let round = Round { answer, failures: failures.collect() };
    update(model, now_ms, Message::Polled(Box::new(round)));
}

fn press(model: &mut Model, code: KeyCode) {
    let now_ms = model.now_ms;
    update(model, now_ms, Message::Key(KeyEvent::new(code, KeyModifiers::NONE)));
}

fn shown(model: &Model, width: u16, height: u16) -> String {
    view::text(&view::buffer(model, width, height))
}

/// Compares the screen at all sizes with the expected files.
fn expect(name: &str, model: &Model) {
    for (width, height) in SIZES {
        let file = PathBuf::from(env!("CARGO_MANIFEST_DIR"))
            .join(format!("tests/screens/{name}-{width}x{height}.txt"));
        let shown = shown(model, width, height);
        if std::env::var_os("CASKADE_UPDATE_SCREENS").is_some() {
            std::fs::write(&file, &shown).unwrap();
            continue;
        }
        let expected = std::fs::read_to_string(&file).unwrap_or_default();
        assert!(shown == expected, "{} differs; it is now:\n{shown}\nand was:\n{expected}", file.display());
    }
}

#[test]
fn overview_of_a_healthy_cluster() {
    expect("overview", &watched(&common::healthy(&common::addrs(3)), Screen::Overview));
}

#[test]
fn overview_with_the_further_columns() {
    let mut model = watched(&common::degraded(&common::addrs(3)), Screen::Overview);
    press(&mut model, KeyCode::Char('c'));
    expect("overview-columns-2", &model);
    press(&mut model, KeyCode::Char('c'));
    expect("overview-columns-3", &model);
    press(&mut model, KeyCode::Char('c'));
    expect("overview-columns-4", &model);
}

#[test]
fn overview_while_a_node_joins() {
    expect("overview-joining", &watched(&common::joining(&common::addrs(4)), Screen::Overview));
}

#[test]
fn overview_of_a_degraded_cluster() {
    expect("overview-degraded", &watched(&common::degraded(&common::addrs(3)), Screen::Overview));
}

#[test]
fn overview_of_one_node() {
    expect("overview-one", &watched(&common::healthy(&common::addrs(1)), Screen::Overview));
}

#[test]
fn overview_before_the_first_answer() {
    expect("overview-connecting", &Model::new(1000, Screen::Overview));
}

#[test]
fn overview_when_nobody_ever_answered() {
    let mut model = Model::new(1000, Screen::Overview);
    poll(&mut model, 1000, None, &[("127.0.0.1:7900", "connection refused")]);
    expect("overview-unreachable", &model);
}

#[test]
fn overview_of_a_node_with_empty_answers() {
    let mut model = Model::new(1000, Screen::Overview);
    let missing = vec!["CASK.RING: unknown command".to_owned()];
    poll(
        &mut model,
        1000,
        Some(Snapshot { addr: "10.0.0.1:7900".into(), missing, ..Snapshot::default() }),
        &[],
    );
    expect("overview-empty", &model);
}

#[test]
fn overview_when_all_nodes_fell_silent() {
    let mut model = watched(&common::healthy(&common::addrs(3)), Screen::Overview);
    poll(
        &mut model,
        75_000,
        None,
        &[("10.0.0.1:7900", "connection refused"), ("10.0.0.2:7900", "no answer in time")],
    );
    expect("overview-silent", &model);
}

#[test]
fn overview_after_the_asked_node_died() {
    let mut model = watched(&common::healthy(&common::addrs(3)), Screen::Overview);
    let other = Snapshot { addr: "10.0.0.2:7900".into(), ..common::degraded(&common::addrs(3)) };
    poll(&mut model, 60_000, Some(other), &[("10.0.0.1:7900", "connection refused")]);
    expect("overview-switched", &model);
}

#[test]
fn nodes_with_their_zones_filtered_and_sorted() {
    expect("nodes", &watched(&common::degraded(&common::addrs(3)), Screen::Nodes));
    let mut model = watched(&common::joining(&common::addrs(6)), Screen::Nodes);
    "/!rack-b".chars().for_each(|letter| press(&mut model, KeyCode::Char(letter)));
    expect("nodes-filter", &model);
    press(&mut model, KeyCode::Enter);
    (0..6).for_each(|_| press(&mut model, KeyCode::Char('>')));
    press(&mut model, KeyCode::Char('s'));
    expect("nodes-sorted", &model);
}

#[test]
fn thousand_nodes_show_those_that_need_attention_first() {
    let mut snapshot = common::healthy(&common::addrs(3));
    let row = |at: usize| NodeRow {
        id: format!("12D3KooW{at:06}"),
        name: format!("db{at}"),
        coordinator: at == 0,
        ..snapshot.nodes.nodes[at % 3].clone()
    };
    snapshot.nodes.nodes = (0..1000).map(row).collect();
    snapshot.nodes.nodes[700].state = "down".into();
    snapshot.nodes.nodes[300].report_age_ms = Some(60_000);
    expect("nodes-thousand", &watched(&snapshot, Screen::Nodes));
}

#[test]
fn node_shows_where_its_memory_is_and_what_compression_saves() {
    let mut snapshot = common::healthy(&common::addrs(3));
    let uses = caskade_api::pressure::MemoryUses {
        index_bytes: 35 << 20,
        pool_bytes: 170 << 20,
        requests_bytes: 120 << 20,
        waiting_requests: 12,
        waiting_bytes: 480 << 20,
    };
    snapshot.nodes.nodes.iter_mut().for_each(|row| row.memory_uses = Some(uses));
    snapshot.nodes.nodes[0].saved_bytes = 1 << 30;
    expect("node-memory", &watched(&snapshot, Screen::Node));
}

#[test]
fn orders_are_chosen_confirmed_and_answered() {
    let mut snapshot = common::joining(&common::addrs(4));
    snapshot.status.plan = Some(PlanStatus {
        id: 4,
        cause: "node db4 joined".into(),
        copies_made: 171,
        copies_total: 512,
        can_abort: true,
        ..PlanStatus::default()
    });
    let mut model = watched(&snapshot, Screen::Nodes);
    press(&mut model, KeyCode::Char('a'));
    expect("order-menu", &model);
    press(&mut model, KeyCode::Char('4'));
    expect("order-confirm", &model);
    let refusal = "ERR nothing was changed: plan 4 cannot be aborted: node db3 had copies before it and \
                   is no longer a member. Pause it, or let it finish";
    let now_ms = model.now_ms;
    update(&mut model, now_ms, Message::Answered(Order::Abort, Err(refusal.into())));
    expect("order-refused", &model);
}

#[test]
fn ring_of_a_healthy_cluster() {
    expect("ring", &watched(&common::healthy(&common::addrs(3)), Screen::Ring));
}

#[test]
fn node_keeps_its_letter_and_colour_when_another_joins_or_leaves() {
    let mut model = watched(&common::healthy(&common::addrs(3)), Screen::Ring);
    // The sign of a node in the balance, and that of partition 0, whose primary is the first of the shares.
    let signs = |model: &Model, name: &str| {
        let buf = view::buffer(model, 80, 24);
        let text = view::text(&buf);
        let row = |words: &str| text.lines().position(|line| line.contains(words)).unwrap() as u16;
        [row(&format!(" {name} ")), row("Partitions") + 1]
            .map(|y| (buf[(2, y)].symbol().to_owned(), buf[(2, y)].fg))
    };
    let before = ["db1", "db2", "db3"].map(|name| signs(&model, name)[0].clone());
    // The new node is the first by its id and by its name.
    let mut joined = common::healthy(&common::addrs(4));
    joined.nodes.nodes[3].name = "db0".into();
    joined.ring.as_mut().unwrap().shares.rotate_right(1);
    poll(&mut model, 60_000, Some(joined.clone()), &[]);
    assert_eq!(["db1", "db2", "db3"].map(|name| signs(&model, name)[0].clone()), before);
    let [new, partition] = signs(&model, "db0");
    assert!(new.0 == "D" && partition == new, "{new:?} {partition:?}");
    joined.nodes.nodes.remove(0);
    joined.ring.as_mut().unwrap().shares.remove(1);
    joined.ring.as_mut().unwrap().partitions.clear();
    poll(&mut model, 61_000, Some(joined), &[]);
    assert_eq!(["db2", "db3"].map(|name| signs(&model, name)[0].clone()), before[1..]);
}

#[test]
fn ring_by_load_with_a_marked_partition() {
    let mut snapshot = common::healthy(&common::addrs(3));
    let figures = |partition: u64| PartitionStats {
        keys: 800 + partition,
        bytes: 1000 * (800 + partition),
        ops_per_s: if partition.is_multiple_of(100) { 0.0 } else { partition as f64 },
        write_age_ms: partition / 1000,
    };
    snapshot.details.partitions = Some((0..1024).map(figures).collect());
    let mut model = watched(&snapshot, Screen::Ring);
    press(&mut model, KeyCode::Char('v'));
    press(&mut model, KeyCode::Char('+'));
    press(&mut model, KeyCode::Char('+'));
    expect("ring-load", &model);
    press(&mut model, KeyCode::Esc);
    assert!(model.partition.is_none() && model.screen == Screen::Ring);
}

#[test]
fn store_of_a_node_with_a_merge() {
    let mut snapshot = common::healthy(&common::addrs(3));
    let node = snapshot.nodes.nodes[1].id.clone();
    let file = |number: u64, state: &str, live_percent: u64| StoreFile {
        name: format!("{number:010}.data"),
        state: state.to_owned(),
        bytes: number << 28,
        live_bytes: (number << 28) / 100 * live_percent,
        tombstone_bytes: number << 12,
    };
    let (complete, active) = ("complete", "active");
    snapshot.details.files = Some(Ok(vec![
        file(1, complete, 98),
        file(2, complete, 70),
        file(3, complete, 20),
        file(4, "damaged", 99),
        file(5, active, 90),
    ]));
    snapshot.tasks = vec![Task {
        id: "merge".to_owned(),
        kind: "merge".to_owned(),
        source: node.clone(),
        target: node,
        phase: "merging".to_owned(),
        bytes_done: 300 << 20,
        bytes_total: 900 << 20,
        bytes_per_s: 40e6,
        eta_s: Some(16.0),
        ..Task::default()
    }];
    let mut model = watched(&snapshot, Screen::Nodes);
    press(&mut model, KeyCode::Down);
    press(&mut model, KeyCode::Enter);
    press(&mut model, KeyCode::Enter);
    expect("store", &model);
    press(&mut model, KeyCode::Esc);
    assert_eq!(model.screen, Screen::Node);
}

#[test]
fn ring_while_a_node_joins() {
    expect("ring-joining", &watched(&common::joining(&common::addrs(6)), Screen::Ring));
}

#[test]
fn ring_of_a_degraded_cluster() {
    expect("ring-degraded", &watched(&common::degraded(&common::addrs(3)), Screen::Ring));
}

#[test]
fn tasks_while_a_node_joins() {
    let mut model = watched(&common::joining(&common::addrs(6)), Screen::Tasks);
    press(&mut model, KeyCode::Down);
    expect("tasks", &model);
}

#[test]
fn move_of_a_database_shows_no_figures() {
    let mut snapshot = common::healthy(&common::addrs(3));
    snapshot.tasks = vec![Task { kind: "move-database".to_owned(), ..Task::default() }];
    let text = shown(&watched(&snapshot, Screen::Tasks), 80, 24);
    assert!(text.contains("it reports no progress") && !text.contains("0/0"), "{text}");
    let text = shown(&watched(&snapshot, Screen::Overview), 200, 50);
    assert!(text.contains("move-dat") && !text.contains("no estimate"), "{text}");
}

#[test]
fn tasks_when_there_are_none() {
    expect("tasks-none", &watched(&common::healthy(&common::addrs(3)), Screen::Tasks));
}

#[test]
fn events_with_one_selected() {
    let mut model = watched(&common::degraded(&common::addrs(3)), Screen::Events);
    (0..4).for_each(|_| press(&mut model, KeyCode::Down));
    expect("events", &model);
}

#[test]
fn alerts_with_the_remedy_of_the_selected_one() {
    let mut snapshot = common::degraded(&common::addrs(3));
    let examined = Examined {
        status: snapshot.status.clone(),
        nodes: snapshot.nodes.clone(),
        ring: snapshot.ring.clone().unwrap(),
        ..Examined::default()
    };
    snapshot.details.alerts = alerts(&examined);
    let mut model = watched(&snapshot, Screen::Alerts);
    press(&mut model, KeyCode::Down);
    expect("alerts", &model);
    snapshot.details.alerts.iter_mut().for_each(|alert| alert.remedy = "a long remedy ".repeat(90));
    let without_table = shown(&watched(&snapshot, Screen::Alerts), 80, 24);
    let position = format!("alert 1 of {}", snapshot.details.alerts.len());
    assert!(without_table.contains(&position), "{without_table}");
    expect("alerts-none", &watched(&common::healthy(&common::addrs(3)), Screen::Alerts));
}

#[test]
fn clients_and_slow_commands_of_all_nodes() {
    let mut snapshot = common::healthy(&common::addrs(3));
    let client = |id: u64| ClientRow {
        node: common::id(id as usize % 3),
        id,
        addr: format!("10.0.1.{id}:5151{id}"),
        name: ["web", "jobs", "redis-py"][id as usize % 3].into(),
        user: "app".into(),
        command: ["get", "set", "client|list"][id as usize % 3].into(),
        age_s: 40 * id,
        idle_s: id,
        memory_bytes: 2048 * id,
    };
    let slow = |id: u64| SlowRow {
        node: common::id(id as usize % 3),
        id,
        time_s: 1_700_000_000 - 70 * id,
        took_us: 11_000 + 70_000 * id,
        command: "keys ... (1 more arguments)".into(),
        addr: format!("10.0.1.{id}:5151{id}"),
        name: "web".into(),
    };
    expect("clients-waiting", &watched(&snapshot, Screen::Clients));
    snapshot.details.clients = Some((1..8).map(client).collect());
    snapshot.details.slow = Some((1..5).map(slow).collect());
    expect("clients", &watched(&snapshot, Screen::Clients));
    expect("slow", &watched(&snapshot, Screen::Slow));
}

#[test]
fn key_with_its_copies_and_its_value() {
    let mut snapshot = common::healthy(&common::addrs(3));
    let copy = |at: usize, role: &str| KeyCopy {
        node: common::id(at),
        addr: format!("10.0.0.{}:7900", at + 1),
        role: role.into(),
    };
    let value = br#"{"name":"Ada","roles":["admin","ops"],"visits":12}"#.to_vec();
    snapshot.details.key = Some(Ok(KeyView {
        key: "user:7".into(),
        slot: 9_999,
        partition: 624,
        term: 4,
        copies: vec![copy(1, "primary"), copy(2, "syncing")],
        ttl_ms: 61_500,
        length: value.len() as u64,
        value,
        history: None,
    }));
    let mut model = watched(&snapshot, Screen::Keys);
    expect("key-none", &model);
    press(&mut model, KeyCode::Enter);
    "user:7".chars().for_each(|letter| press(&mut model, KeyCode::Char(letter)));
    expect("key-written", &model);
    press(&mut model, KeyCode::Enter);
    expect("key", &model);
    press(&mut model, KeyCode::Char('v'));
    expect("key-hex", &model);
    press(&mut model, KeyCode::Char('v'));
    expect("key-json", &model);
}

#[test]
fn deleted_key_with_its_history() {
    let mut snapshot = common::healthy(&common::addrs(3));
    let version = |sequence: u64, written_ms, bytes, is_deletion| KeyVersion {
        version: 4 << 40 | sequence,
        written_ms,
        bytes,
        is_deletion,
    };
    let versions = vec![
        version(90, 1_700_000_000_500, 52, true),
        version(17, 1_699_999_000_123, 94_208, false),
        version(3, 0, 310, false),
    ];
    let history = KeyHistory { complete_since_ms: Some(1_699_990_000_000), versions };
    snapshot.details.key = Some(Ok(KeyView {
        key: "user:7".into(),
        slot: 9_999,
        partition: 624,
        term: 4,
        ttl_ms: -2,
        history: Some(history),
        ..KeyView::default()
    }));
    let mut model = watched(&snapshot, Screen::Keys);
    press(&mut model, KeyCode::Enter);
    "user:7".chars().for_each(|letter| press(&mut model, KeyCode::Char(letter)));
    press(&mut model, KeyCode::Enter);
    expect("key-history", &model);
}

#[test]
fn one_node_in_detail() {
    let mut model = watched(&common::healthy(&common::addrs(3)), Screen::Overview);
    press(&mut model, KeyCode::Enter);
    expect("node", &model);
    let mut model = watched(&common::degraded(&common::addrs(3)), Screen::Node);
    press(&mut model, KeyCode::Down);
    expect("node-down", &model);
}

#[test]
fn load_that_the_nodes_kept_before_the_dashboard_was_opened() {
    let mut snapshot = common::healthy(&common::addrs(3));
    let load = |by_s: u64, count: u64, node: u64| {
        let wave = |age: &u64| 1000.0 * (2.0 + (*age as f64 / 9000.0 + node as f64).sin());
        let age_s: Vec<u64> = (0..count).rev().map(|sample| sample * by_s).collect();
        LoadHistory {
            ops_per_s: age_s.iter().map(wave).collect(),
            bytes_per_s: age_s.iter().map(|age| 100.0 * wave(age)).collect(),
            // An incident four hours ago.
            latency_p99_us: age_s.iter().map(|age| if age / 3600 == 4 { 90_000.0 } else { 900.0 }).collect(),
            connections: vec![20.0; age_s.len()],
            age_s,
            ..LoadHistory::default()
        }
    };
    let mut model = watched(&snapshot, Screen::Node);
    press(&mut model, KeyCode::Char('w'));
    expect("load-asking", &model);
    press(&mut model, KeyCode::Char('w'));
    // The third node was started ten hours ago.
    let of = |node: u64| (common::id(node as usize), load(60, if node == 2 { 600 } else { 1440 }, node));
    snapshot.details.load = Some((0..3).map(of).collect());
    poll(&mut model, 60_000, Some(snapshot.clone()), &[]);
    expect("load-node", &model);
    press(&mut model, KeyCode::Esc);
    press(&mut model, KeyCode::Char('1'));
    press(&mut model, KeyCode::Char('w'));
    expect("load", &model);
}

#[test]
fn the_help_lies_on_top() {
    let mut model = watched(&common::healthy(&common::addrs(3)), Screen::Overview);
    press(&mut model, KeyCode::Char('?'));
    expect("help", &model);
}

#[test]
fn no_screen_panics_at_any_size() {
    let clusters = [
        common::healthy(&common::addrs(1)),
        common::joining(&common::addrs(30)),
        common::degraded(&common::addrs(3)),
    ];
    for snapshot in &clusters {
        for screen in Screen::all() {
            let mut model = watched(snapshot, screen);
            press(&mut model, KeyCode::End);
            for (width, height) in
                (0..40).map(|step| (step * 6, step * 2)).chain([(1, 60), (240, 1), (240, 3)])
            {
                view::buffer(&model, width, height);
                model.mode = if model.mode == Mode::Help { Mode::Watch } else { Mode::Help };
            }
        }
    }
}

#[test]
fn every_colour_and_symbol_has_a_replacement() {
    for snapshot in [common::joining(&common::addrs(30)), common::degraded(&common::addrs(3))] {
        for screen in Screen::all() {
            let mut model = watched(&snapshot, screen);
            for mode in [Mode::Watch, Mode::Help, Mode::Confirm(Order::Pause)] {
                model.mode = mode;
                let drawn = |theme| {
                    let mut buf = view::buffer(&model, 160, 50);
                    Look { theme, ascii: true }.apply(&mut buf);
                    buf
                };
                let (plain, ascii) = (view::buffer(&model, 160, 50), drawn(Theme::Dark));
                for (before, after) in plain.content.iter().zip(&ascii.content) {
                    let known = before.symbol().is_ascii() || after.symbol() != "?";
                    assert!(known && after.symbol().is_ascii(), "{:?}", before.symbol());
                }
                let has = |theme, is: fn(&Color) -> bool| {
                    drawn(theme).content.iter().any(|cell| is(&cell.fg) || is(&cell.bg))
                };
                assert!(!has(Theme::Ansi, |color| matches!(color, Color::Indexed(_))), "{screen:?}");
                assert!(!has(Theme::Mono, |color| *color != Color::Reset), "{screen:?}");
                let light = drawn(Theme::Light);
                let same = |(a, b): (&Cell, &Cell)| a.fg != Color::Reset && a.fg == b.fg;
                assert!(!light.content.iter().zip(&ascii.content).any(same), "{screen:?}");
            }
        }
    }
}

#[test]
fn answers_of_nodes_cannot_write_control_characters_to_the_terminal() {
    let mut snapshot = common::healthy(&common::addrs(1));
    snapshot.events[9].message = "evil \u{1b}[2J\u{7}\r\n message".into();
    snapshot.nodes.nodes[0].build = "\u{1b}]0;x\u{7}".into();
    for screen in Screen::all() {
        let text = shown(&watched(&snapshot, screen), 120, 40);
        assert!(text.chars().all(|letter| letter == '\n' || !letter.is_control()), "{screen:?}");
    }
}
