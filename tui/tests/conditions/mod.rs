//! The screens of clusters in trouble, and of nodes with long names or none. The answers are as stale as
//! those of the oldest release: the last report of a dead node keeps its load.

use caskade_api::doctor::Examined;
use caskade_tui::details::alerts;
use caskade_tui::model::{Screen, Snapshot};

use super::{common, expect, poll, shown, watched};

/// Returns the words of the line of the overview's table that has this address. All columns fit.
fn cells(snapshot: &Snapshot, addr: &str) -> String {
    let text = shown(&watched(snapshot, Screen::Overview), 240, 24);
    let line = text.lines().find(|line| line.starts_with('│') && line.contains(addr)).unwrap();
    line.trim_matches('│').split_whitespace().collect::<Vec<_>>().join(" ")
}

fn rename(snapshot: &mut Snapshot, name: impl Fn(usize) -> String) {
    let nodes = snapshot.status.members.iter_mut().zip(&mut snapshot.nodes.nodes);
    for (at, (member, row)) in nodes.enumerate() {
        (member.name, row.name) = (name(at), name(at));
    }
}

#[test]
fn after_the_loss_of_the_majority_dead_nodes_are_silent_and_have_no_figures() {
    let mut snapshot = common::healthy(&common::addrs(4));
    snapshot.status.state = "no-lease".into();
    snapshot.status.coordinator = Some(common::id(1));
    for (at, row) in snapshot.nodes.nodes.iter_mut().enumerate() {
        row.coordinator = at == 1;
        row.report_age_ms = [Some(300), Some(44_000), Some(44_000), None][at];
    }
    assert_eq!(
        cells(&snapshot, "10.0.0.2:7900"),
        "▲ db2 silent - - - - - - - - - - - 0.1.0 10.0.0.2:7900 rack-b - - - - - 25.0% 512 - - -"
    );
    let model = watched(&snapshot, Screen::Overview);
    let text = shown(&model, 80, 24);
    assert!(text.contains("nodes 1/4 up") && text.contains("no majority") && !text.contains('★'), "{text}");
    expect("majority-lost", &model);
    expect("majority-lost-ring", &watched(&snapshot, Screen::Ring));
}

#[test]
fn node_that_is_down_has_no_load_and_no_primaries() {
    let mut snapshot = common::healthy(&common::addrs(3));
    snapshot.status.partitions_under_replicated = 683;
    snapshot.status.members[1].state = "down".into();
    snapshot.nodes.nodes[1].state = "down".into();
    snapshot.nodes.nodes[1].report_age_ms = Some(2500);
    assert_eq!(
        cells(&snapshot, "10.0.0.2:7900"),
        "✖ db2 down - - - - 2.61 GiB 109 GiB - - 97.5% - - 0.1.0 10.0.0.2:7900 rack-b - - 54.4M 11.0M 208k \
         33.3% 682 0 1.48M 1482"
    );
    let model = watched(&snapshot, Screen::Node);
    let text = shown(&model, 200, 50);
    let primaries = text.split_whitespace().skip_while(|word| *word != "primaries").nth(1);
    assert_eq!(primaries, Some("0"), "{text}");
    expect("overview-down", &watched(&snapshot, Screen::Overview));
}

#[test]
fn database_that_is_kept_together_shows_its_primary_and_its_size() {
    let mut snapshot = common::healthy(&common::addrs(3));
    let served = caskade_api::KeptTogether {
        database: 0,
        primary: Some(common::id(1)),
        keys: Some(12),
        bytes: Some(900),
    };
    snapshot.status.together = vec![served, caskade_api::KeptTogether { database: 4, ..Default::default() }];
    let text = shown(&watched(&snapshot, Screen::Overview), 80, 24);
    assert!(text.contains("database 0: together, primary db2, 12 keys, 900"), "{text}");
    assert!(text.contains("database 4: together, primary none, ? keys, ?"), "{text}");
}

#[test]
fn stand_ins_are_called_so_and_count_as_no_complete_copy() {
    let snapshot = common::stood_in_for(&common::addrs(4));
    let count = snapshot.status.partitions_with_stand_in;
    let ring = watched(&snapshot, Screen::Ring);
    let text = shown(&ring, 80, 24);
    assert!(
        text.contains(&format!("1024 shown: {count} with a copy away, {count} with a stand-in ─")),
        "{text}"
    );
    assert!(text.contains("SYNCING STAND-IN"), "{text}");
    expect("ring-stand-ins", &ring);
    let text = shown(&watched(&snapshot, Screen::Overview), 120, 24);
    assert!(text.contains("under-replicated") && text.contains("copies 1/2 + stand-in"), "{text}");
}

#[test]
fn map_that_does_not_fit_says_so_and_follows_the_marked_partition() {
    let mut model = watched(&common::healthy(&common::addrs(3)), Screen::Ring);
    // The rows that the playground's panel leaves of 24.
    assert!(shown(&model, 80, 20).contains("Partitions 760 of 1024 shown"));
    assert!(!shown(&model, 80, 24).contains("shown"));
    model.partition = Some(1023);
    assert!(shown(&model, 80, 20).contains("Partitions 720 of 1024 shown"));
}

#[test]
fn remedy_for_a_dead_node_is_shown_to_its_last_command() {
    let mut snapshot = common::stood_in_for(&common::addrs(4));
    let examined =
        Examined { status: snapshot.status.clone(), nodes: snapshot.nodes.clone(), ..Examined::default() };
    snapshot.details.alerts = alerts(&examined);
    let model = watched(&snapshot, Screen::Alerts);
    let text = shown(&model, 60, 20).replace('│', " ").split_whitespace().collect::<Vec<_>>().join(" ");
    for command in
        ["`caskd --bootstrap 10.0.0.1:7901", "plan replace hB6vNd db4 --commit`", "remove hB6vNd --commit`"]
    {
        assert!(text.contains(command), "{command}: {text}");
    }
}

#[test]
fn details_of_only_some_nodes_say_so() {
    let mut snapshot = common::healthy(&common::addrs(3));
    snapshot.status.members = vec![snapshot.status.members[0].clone(); 100];
    snapshot.details.clients = Some(Vec::new());
    assert!(shown(&watched(&snapshot, Screen::Clients), 80, 24).contains("from 64 of 100 nodes"));
}

#[test]
fn drained_node_is_shown_as_drained() {
    let mut snapshot = common::healthy(&common::addrs(3));
    snapshot.status.members[2].draining = true;
    snapshot.nodes.nodes[2].primaries = 0;
    assert!(cells(&snapshot, "10.0.0.3:7900").starts_with("◐ db3 drained"));
    expect("overview-drained", &watched(&snapshot, Screen::Overview));
}

#[test]
fn single_node_that_is_named_by_its_address_shows_that_once() {
    let mut snapshot = common::healthy(&["127.0.0.1:7900".to_owned()]);
    rename(&mut snapshot, |_| "127.0.0.1:7900".to_owned());
    snapshot.status.warnings = vec!["one node holds data: there is one copy of everything".into()];
    snapshot.events.truncate(1);
    snapshot.events[0].message = "node 127.0.0.1:7900 created the cluster".into();
    let model = watched(&snapshot, Screen::Overview);
    assert!(!shown(&model, 200, 50).contains("ADDRESS"));
    expect("overview-single", &model);
}

#[test]
fn number_of_nodes_that_are_up_is_unknown_while_none_answers() {
    let mut model = watched(&common::healthy(&common::addrs(3)), Screen::Overview);
    poll(&mut model, 61_000, None, &[("10.0.0.1:7900", "connection refused")]);
    let text = shown(&model, 80, 24);
    assert!(text.contains("nodes ?/3 up") && !text.contains("12.3k"), "{text}");
}

#[test]
fn longest_names_keep_their_ends_and_leave_room_for_the_rest() {
    let mut snapshot = common::joining(&common::addrs(4));
    rename(&mut snapshot, |at| format!("shop-{}-eu-{at}", "x".repeat(54)));
    assert!(cells(&snapshot, "10.0.0.3:7900").contains("x-eu-2 up"));
    expect("overview-long-names", &watched(&snapshot, Screen::Overview));
    expect("ring-long-names", &watched(&snapshot, Screen::Ring));
    for screen in Screen::all() {
        let model = watched(&snapshot, screen);
        (0..24).for_each(|step| drop(shown(&model, step * 5, 24)));
    }
}

#[test]
fn nodes_without_names_go_by_their_ids() {
    let mut snapshot = common::healthy(&common::addrs(3));
    rename(&mut snapshot, |_| String::new());
    assert!(cells(&snapshot, "10.0.0.2:7900").starts_with("● Wz81Lm up"));
}
