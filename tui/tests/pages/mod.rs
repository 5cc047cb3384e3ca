//! The key browser, the plan screen and the panel of the playground.

use caskade_api::{PlanAnswer, PlanMove, PlanPreview, PlanShare, PlanStatus};
use caskade_tui::dashboard::{Dashboard, Work};
use caskade_tui::lookup::{KeyPage, KeyQuery, ListedKey, Lookup, Plans, Reply};
use caskade_tui::model::Screen;
use caskade_tui::playground::{Panel, PanelNode, Request, Verdict};
use caskade_tui::theme::Level;
use caskade_tui::update::{Effect, Message};
use caskade_tui::{theme, view};
use crossterm::event::{KeyCode, KeyEvent, KeyModifiers};
use ratatui::buffer::Buffer;
use ratatui::layout::Rect;

use super::{SIZES, common, poll, watched};

fn dashboard(screen: Screen) -> Dashboard {
    Dashboard::from(watched(&common::healthy(&common::addrs(3)), screen))
}

/// Types these keys, and returns the work of the last one.
fn typed(dashboard: &mut Dashboard, keys: &str) -> Option<Work> {
    let mut work = None;
    for letter in keys.chars() {
        let code = match letter {
            '\r' => KeyCode::Enter,
            '\x1b' => KeyCode::Esc,
            '\t' => KeyCode::Tab,
            '↑' => KeyCode::Up,
            '⇞' => KeyCode::PageUp,
            '\x03' => KeyCode::Char('c'),
            letter => KeyCode::Char(letter),
        };
        let modifiers = if letter == '\x03' { KeyModifiers::CONTROL } else { KeyModifiers::NONE };
        work = dashboard.update(dashboard.model.now_ms, Message::Key(KeyEvent::new(code, modifiers)));
    }
    work
}

fn drawn(dashboard: &Dashboard, width: u16, height: u16) -> Buffer {
    let mut buf = Buffer::empty(Rect::new(0, 0, width, height));
    view::draw_dashboard(dashboard, buf.area, &mut buf);
    buf
}

fn shown(dashboard: &Dashboard) -> String {
    view::text(&drawn(dashboard, 80, 24))
}

/// Compares with the stored screens, and draws at sizes that are too small for the content.
fn expect(name: &str, dashboard: &Dashboard) {
    for (width, height) in SIZES {
        let file = format!("{}/tests/screens/{name}-{width}x{height}.txt", env!("CARGO_MANIFEST_DIR"));
        let shown = view::text(&drawn(dashboard, width, height));
        if std::env::var_os("CASKADE_UPDATE_SCREENS").is_some() {
            std::fs::write(&file, &shown).unwrap();
        }
        assert!(std::fs::read_to_string(&file).is_ok_and(|was| was == shown), "{file} is now:\n{shown}");
    }
    for (width, height) in (0..20).map(|step| (step * 3, step)).chain([(1, 60), (240, 1), (240, 3)]) {
        drawn(dashboard, width, height);
    }
}

/// Answers the browser's next lookup, and returns its query.
fn answer_keys(dashboard: &mut Dashboard, keys: &[&[u8]], next: Option<u64>) -> KeyQuery {
    let Some((_, Lookup::Keys(query))) = dashboard.next_lookup() else { panic!("it asks for no keys") };
    let facts =
        [(Some("hash"), Some(2300), Some(599_500)), (None, None, None), (Some("string"), Some(90), Some(-1))];
    let listed = keys.iter().zip(facts).map(|(name, (kind, bytes, ttl_ms))| ListedKey {
        name: name.to_vec(),
        kind: kind.map(str::to_owned),
        bytes,
        ttl_ms,
    });
    let page = KeyPage { keys: listed.collect(), next, is_cut: false };
    dashboard.take(Reply::Keys(query.clone(), Ok(page)));
    query
}

#[test]
fn browser_filters_turns_pages_and_opens_a_key() {
    let mut dashboard = dashboard(Screen::Keys);
    let all = answer_keys(&mut dashboard, &[b"cart:1", b"odd\x1b[2J\xff", b"user:7"], Some(77));
    assert_eq!((all, dashboard.next_lookup()), (KeyQuery::default(), None));
    expect("browser", &dashboard);
    typed(&mut dashboard, "jj\r");
    assert!(shown(&dashboard).contains("not UTF-8"));
    typed(&mut dashboard, "]");
    assert_eq!(answer_keys(&mut dashboard, &[b"last"], None).cursor, 77);
    typed(&mut dashboard, "][");
    assert_eq!(answer_keys(&mut dashboard, &[], Some(77)).cursor, 0);
    typed(&mut dashboard, "/user:*\r");
    let (_, Lookup::Keys(outdated)) = dashboard.next_lookup().unwrap() else { panic!("it asks for no keys") };
    typed(&mut dashboard, "#99990\r");
    dashboard.take(Reply::Keys(outdated.clone(), Ok(KeyPage::default())));
    expect("browser-no-slot", &dashboard);
    typed(&mut dashboard, "\x1b#9999\r");
    dashboard.take(Reply::Keys(outdated, Ok(KeyPage::default())));
    let query = answer_keys(&mut dashboard, &[b"user:7"], None);
    assert_eq!(query, KeyQuery { pattern: "user:*".into(), slot: Some(9999), cursor: 0 });
    typed(&mut dashboard, "\r");
    assert_eq!(dashboard.model.key, "user:7");
    typed(&mut dashboard, "\x1b");
    assert!(shown(&dashboard).contains("user:*, slot 9999, 1 found"));
}

#[test]
fn node_screen_blames_the_filter_if_no_node_passes_it() {
    let mut dashboard = dashboard(Screen::Nodes);
    typed(&mut dashboard, "/nonesuch\r\r");
    assert!(shown(&dashboard).contains("no node passes the filter"), "{}", shown(&dashboard));
}

#[test]
fn key_is_still_opened_by_its_name() {
    for keys in ["\ruser:7\r", "/user:7\r"] {
        let mut dashboard = dashboard(Screen::Keys);
        answer_keys(&mut dashboard, &[b"other"], None);
        typed(&mut dashboard, keys);
        assert_eq!(dashboard.model.key, "user:7");
    }
}

fn plans(token: &str) -> Reply {
    let share = |node: usize, weight, copies| PlanShare {
        id: common::id(node),
        state: "up".into(),
        weight,
        copies,
        primaries: copies / 2,
        ..PlanShare::default()
    };
    let preview = PlanPreview {
        words: vec!["WEIGHT".into(), common::id(1), "150".into()],
        token: token.into(),
        moves: vec![PlanMove { target: common::id(1), bytes: 90 << 20, ..PlanMove::default() }],
        copies_to_make: 196,
        copies_to_release: 196,
        primaries_to_move: 98,
        keys: 120_000,
        bytes: 90 << 20,
        eta_s: 12.0,
        before: vec![share(0, 100, 683), share(1, 100, 682), share(2, 100, 683)],
        after: vec![share(0, 100, 585), share(1, 150, 878), share(2, 100, 585)],
        ..PlanPreview::default()
    };
    Reply::Plans(Ok(Box::new(Plans { status: PlanAnswer::default(), staged: Some(Ok(preview)) })))
}

#[test]
fn approval_commits_the_preview_that_was_confirmed_and_no_other() {
    let mut dashboard = dashboard(Screen::Nodes);
    typed(&mut dashboard, "p");
    assert_eq!(dashboard.next_lookup().map(|(_, lookup)| lookup), Some(Lookup::Plans));
    dashboard.take(plans("first"));
    expect("plan-staged", &dashboard);
    assert_eq!(typed(&mut dashboard, "\r\r"), None, "only y confirms");
    expect("plan-confirm", &dashboard);
    dashboard.take(plans("second"));
    assert!(shown(&dashboard).contains("the staged plan has changed"));
    assert_eq!(typed(&mut dashboard, "y"), None);
    assert_eq!(typed(&mut dashboard, "\rny"), None);
    let command = ["CASK.COMMIT", "WEIGHT", &common::id(1), "150", "second"].map(str::to_owned);
    assert_eq!(typed(&mut dashboard, "\ry"), Some(Work::Commit(command.to_vec())));
    dashboard.model.read_only = true;
    assert_eq!(typed(&mut dashboard, "\ry"), None);
    typed(&mut dashboard, "\x1b");
    assert_eq!(dashboard.model.screen, Screen::Nodes);
}

#[test]
fn plan_screen_shows_the_running_plan() {
    let mut dashboard = Dashboard::from(watched(&common::joining(&common::addrs(4)), Screen::Tasks));
    assert!(shown(&dashboard).contains("plan: p"));
    typed(&mut dashboard, "p");
    let plan = PlanStatus {
        id: 4,
        cause: "a node joined".into(),
        copies_made: 171,
        copies_total: 512,
        moved_bytes: 300 << 20,
        bytes_per_s: 40e6,
        eta_s: Some(16.0),
        ..PlanStatus::default()
    };
    let status = PlanAnswer { plan: Some(plan), ..PlanAnswer::default() };
    dashboard.take(Reply::Plans(Ok(Box::new(Plans { status, staged: None }))));
    expect("plan-running", &dashboard);
}

#[test]
fn panel_is_on_every_screen_and_its_keys_reach_the_playground() {
    let node =
        |(at, client_addr)| PanelNode { name: format!("db{}", at + 1), client_addr, is_running: at != 2 };
    let nodes = (0_usize..).zip(common::addrs(3)).map(node).collect();
    let notice = "db3 was killed; B brings it back".to_owned();
    let panel = Panel {
        nodes,
        acknowledged: 1234,
        checked: 1200,
        lost: 0,
        writes_per_s: 50,
        notice,
        ..Panel::default()
    };
    let mut dashboard = dashboard(Screen::Overview);
    dashboard.panel = Some(panel);
    expect("playground", &dashboard);
    for keys in ["2", "3", "4", "p", "5", "6", "7", "8", "9", "w", "1\r", "\r", "?"] {
        typed(&mut dashboard, keys);
        let screen = shown(&dashboard);
        let counters = "writes: 1234 acknowledged, 1200 read back, 0 lost";
        assert!([counters, "10.0.0.3:7900", "M L load"].iter().all(|of| screen.contains(of)), "{screen}");
    }
    let kill = |at: usize| Request::KillNode { client_addr: common::addrs(3)[at].clone() };
    for (keys, request) in [
        ("\x1b1A", Request::AddNode),
        ("gK", kill(0)),
        ("GK", kill(1)),
        ("g5K", kill(1)),
        ("B", Request::ReviveNode),
        ("F", Request::FlushAndUndo),
        ("M", Request::MoreLoad),
        ("L", Request::LessLoad),
    ] {
        assert_eq!(typed(&mut dashboard, keys), Some(Work::Playground(request)), "{keys}");
    }
    assert_eq!(typed(&mut dashboard, "/K"), None, "a letter of a filter");
}

/// Returns a playground of four nodes, one of which was killed.
fn after_a_kill(screen: Screen) -> Dashboard {
    let mut snapshot = common::stood_in_for(&common::addrs(4));
    snapshot.status.warnings = vec!["node db4 is down".to_owned()];
    let mut dashboard = Dashboard::from(watched(&snapshot, screen));
    let node = |(at, client_addr)| PanelNode { name: format!("db{at}"), client_addr, is_running: at != 4 };
    dashboard.panel = Some(Panel {
        nodes: (1..).zip(common::addrs(4)).map(node).collect(),
        verdict: Some(Verdict { level: Level::Good, text: "failover 2.1 s, 0 of 4,990 writes lost".into() }),
        examples: &["GET a", "GET b"],
        ..Panel::default()
    });
    dashboard
}

#[test]
fn small_terminal_shows_the_fourth_node_beside_the_curves_and_on_the_ring() {
    let overview = shown(&after_a_kill(Screen::Overview));
    let wanted = ["● db1", "● db2", "● db3", "✖ db4 ", "ops/s ", "p99 ", "failover 2.1 s"];
    assert!(wanted.iter().all(|text| overview.contains(text)), "{overview}");
    let ring = shown(&after_a_kill(Screen::Ring));
    assert!(["A db1", "B db2", "C db3", "D db4"].iter().all(|text| ring.contains(text)), "{ring}");
}

#[test]
fn prompt_takes_all_keys_until_it_is_closed() {
    let mut dashboard = after_a_kill(Screen::Overview);
    let run = |line: &str| Some(Work::Playground(Request::Run(line.to_owned())));
    assert_eq!(typed(&mut dashboard, ":qKF"), None);
    assert_eq!(typed(&mut dashboard, "\t\r"), run("qKF"), "Tab replaces no text of the user");
    assert_eq!(typed(&mut dashboard, "\t\t\r"), run("GET b"));
    assert_eq!(typed(&mut dashboard, "↑↑↑\r"), run("qKF"));
    let long = format!("1) 1) \"{}\"", "x".repeat(90));
    let older = (0..20).map(|number| format!("line {number}."));
    dashboard.panel.as_mut().unwrap().transcript =
        older.chain([long, format!("{:3}2) nested", "")]).collect();
    typed(&mut dashboard, "GET c");
    expect("playground-prompt", &dashboard);
    assert!(!shown(&dashboard).contains("line 1."));
    typed(&mut dashboard, "⇞⇞⇞");
    assert!(shown(&dashboard).contains("line 1."));
    assert_eq!(typed(&mut dashboard, "\x03"), Some(Work::Playground(Request::Interrupt)));
    assert_eq!(typed(&mut dashboard, "\x03"), Some(Work::Effect(Effect::Quit)));
    for keys in ["\x1bB", ":exit\rB"] {
        assert_eq!(typed(&mut dashboard, keys), Some(Work::Playground(Request::ReviveNode)));
    }
}

#[test]
fn nothing_looks_healthy_while_no_node_answers() {
    let mut dashboard = dashboard(Screen::Nodes);
    let is_green = |of: &Dashboard| drawn(of, 80, 24).content.iter().any(|cell| cell.fg == theme::GOOD);
    assert!(is_green(&dashboard));
    poll(&mut dashboard.model, 60_000, None, &[("10.0.0.1:7900", "connection refused")]);
    assert!(!is_green(&dashboard));
}
