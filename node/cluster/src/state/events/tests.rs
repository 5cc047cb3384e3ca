//! Tests of the events of each sort of change, and of their small number.

use std::sync::Arc;

use super::super::operations::AdminOperation;
use super::super::samples::{
    after, announcement, caught_up, cluster_of, converged, copied, founded, handed_over, incarnation_of,
    joined, node, primary_ref, replica_ref, restarted, suspended, without,
};
use super::*;
use crate::state::{Announcement, Change, ReplicaRole};

fn name(number: u8) -> String {
    announcement(number, 1).name()
}

/// Returns the details for the log, in the form of [`reported`].
fn logged(old: &ClusterState, new: &ClusterState) -> Vec<(String, String, String)> {
    let details = with_details(old, new, 77).1;
    assert!(details.len() <= 12 && details.iter().all(|line| line.len() < 250), "{details:#?}");
    details.into_iter().map(|line| ("log".to_owned(), String::new(), line)).collect()
}

/// Returns severity, kind and message of each event.
fn reported(old: &ClusterState, new: &ClusterState) -> Vec<(String, String, String)> {
    let events = between(old, new, 77);
    for event in &events {
        let member = new.members.iter().find(|(node, _)| node.to_string() == event.node);
        let is_of_status = [" joined: ", ": incarnation ", " wait for its return"]
            .iter()
            .any(|it| event.message.contains(it));
        let epoch = member.filter(|_| is_of_status).map_or(new.epoch, |(_, member)| member.since);
        assert_eq!((event.time_ms, event.epoch), (77, epoch), "{}", event.message);
    }
    assert!(events.len() <= 12 && events.iter().all(|event| event.message.len() < 250), "{events:#?}");
    events.into_iter().map(|event| (event.severity, event.kind, event.message)).collect()
}

/// Asserts that exactly one event of this severity and kind contains all of these words.
fn assert_reported(events: &[(String, String, String)], severity: &str, kind: &str, words: &[&str]) {
    let fits = |(s, k, message): &&(String, String, String)| {
        s == severity && k == kind && words.iter().all(|word| message.contains(word))
    };
    assert_eq!(events.iter().filter(fits).count(), 1, "{severity} {kind} {words:?} in {events:#?}");
}

#[test]
fn nothing_changed_is_no_news_and_neither_is_an_older_state() {
    let state = cluster_of(2);
    assert!(between(&state, &state, 1).is_empty());
    assert!(between(&state, &founded(2), 1).is_empty());
}

#[test]
fn the_first_state_is_one_event() {
    let none = ClusterState::default();
    let events = reported(&none, &founded(2));
    assert_reported(&events, "info", "member", &[&name(1), "created cluster 0707"]);
    let events = reported(&none, &cluster_of(3));
    assert_eq!(events.len(), 1);
    assert_reported(&events, "info", "member", &["3 members"]);
}

#[test]
fn a_join_is_reported_with_its_plan_and_what_moves_against_the_ideal() {
    let before = cluster_of(3);
    let events = reported(&before, &joined(&before, 4));
    assert_reported(&events, "info", "member", &["node 127.0.0.1:4 joined: weight 100"]);
    let plan = format!("copying starts (node {} joined): plan 3 makes 512 copies", node(4).short());
    assert_reported(&logged(&before, &joined(&before, 4)), "log", "", &["require 512 of the 512 copies"]);
    assert_reported(&events, "info", "plan", &[&plan]);
    assert_eq!(events.len(), 2);
}

#[test]
fn a_plan_is_done_when_its_copies_are_made_and_the_old_ones_released() {
    let start = joined(&cluster_of(3), 4);
    let made = copied(&start);
    assert_eq!(reported(&start, &made), []);
    let events = logged(&start, &made);
    for source in [1, 2, 3] {
        let source = format!("all copies from node {} are complete", name(source));
        assert_reported(&events, "log", "", &[&name(4), &source]);
    }
    let events = reported(&made, &handed_over(&made));
    assert_eq!(events.len(), 1, "a hand-over has no event of its own: {events:?}");
    assert_reported(&events, "info", "plan", &["copying is done", "plan 3"]);
}

#[test]
fn a_join_in_many_steps_gives_few_events() {
    let mut state = joined(&founded(2), 2);
    let (mut events, mut details) = (Vec::new(), Vec::new());
    while state.copies_in_progress().next().is_some() {
        let (partition, _, replica) = state.copies_in_progress().next().unwrap();
        let next = after(&state, [caught_up(&state, partition, replica)]);
        events.extend(reported(&state, &next));
        details.extend(logged(&state, &next));
        state = next;
    }
    let (digests, steps): (Vec<&str>, Vec<&str>) = details
        .iter()
        .filter(|(.., message)| message.starts_with("node"))
        .map(|(_, _, message)| message.as_str())
        .partition(|message| message.contains("sum of digests"));
    assert_eq!((steps.len(), digests.len()), (8, 8), "{steps:#?} {digests:#?}");
    assert!(digests[0].contains("128 partitions became in-sync"), "{digests:#?}");
    assert!(digests[7].contains("1024 partitions became in-sync"), "{digests:#?}");
    assert!(steps[0].contains("896 copies left to make from node"), "{steps:#?}");
    assert!(steps[7].contains("are complete"), "{steps:#?}");
    assert_reported(&details, "log", "", &["every key has its 2 copies"]);
    assert_eq!(events.len(), 1, "{events:#?}");
    assert_reported(&events, "info", "plan", &["copying is done", "plan 1"]);
}

#[test]
fn a_plan_that_ends_because_its_node_is_down_is_not_called_complete() {
    let start = joined(&founded(2), 2);
    let events = reported(&start, &without(&start, 2));
    assert_reported(&events, "info", "plan", &["plan 1 has ended", "1024 partitions lack a copy"]);
}

#[test]
fn a_second_plan_supersedes_the_first() {
    let first = joined(&cluster_of(3), 4);
    let events = reported(&first, &joined(&first, 5));
    assert_reported(&events, "info", "plan", &["plan 3 was superseded"]);
    assert_reported(&events, "info", "plan", &["copying starts", "plan 4"]);
}

#[test]
fn a_whole_plan_between_two_states_is_still_reported() {
    let before = cluster_of(3);
    let events = reported(&before, &converged(&joined(&before, 4)));
    assert_reported(&events, "info", "member", &["joined"]);
    assert_reported(&events, "info", "plan", &["copying is done", "joined", "plan 3"]);
}

#[test]
fn a_node_that_handed_over_before_it_went_down_is_no_warning() {
    let leading = cluster_of(3);
    let drain = Change::Drain { node: node(2), incarnation: incarnation_of(&leading, node(2)) };
    let before = handed_over(&after(&leading, [drain]));
    let events = reported(&before, &without(&before, 2));
    let message = format!("node {} stopped as planned", name(2));
    assert_reported(&events, "info", "member", &[&message]);
    assert!(events.iter().all(|(severity, ..)| severity == "info"), "{events:?}");
}

#[test]
fn a_node_that_goes_down_is_reported_with_who_took_over() {
    let before = cluster_of(3);
    let events = reported(&before, &without(&before, 2));
    assert_reported(&events, "warning", "member", &[&format!("node {} was declared down", name(2))]);
    let took_over = before.partitions.iter().filter(|partition| partition.primary() == Some(node(2))).count();
    let (first, third) = (name(1), name(3));
    let message = format!("{took_over} partitions of node {}, which went down: now served by nodes", name(2));
    assert_reported(&events, "warning", "failover", &[&message, &first, &third]);
    let stand_ins = format!("new writes in place of node {}", name(2));
    assert_reported(&events, "info", "failover", &[&stand_ins, &first, &third]);
    assert_eq!(events.len(), 3);
}

#[test]
fn rebuilding_is_reported_with_its_node_and_its_targets_and_so_is_its_end() {
    let before = without(&cluster_of(3), 2);
    let incarnation = 1;
    let rebuilding = after(&before, [Change::Rebuild { node: node(2), incarnation }]);
    let events = reported(&before, &rebuilding);
    let (name, first, third) = (name(2), name(1), name(3));
    assert_reported(
        &events,
        "info",
        "migration",
        &[&format!("of node {name}, which stays away"), &first, &third],
    );
    assert_eq!(events.len(), 1);
    let events = reported(&rebuilding, &copied(&rebuilding));
    assert_reported(&events, "info", "migration", &["every key has its 2 copies, all in sync"]);
}

#[test]
fn a_return_is_reported_and_that_every_copy_is_in_sync_again() {
    let before = without(&cluster_of(3), 2);
    let back = restarted(&before, 2);
    let events = reported(&before, &back);
    let behind = format!("{} copies to catch up", back.replicas_on(node(2)).count());
    assert_reported(&events, "info", "member", &["returned: incarnation 2", &behind]);
    assert_eq!(events.len(), 1);
    let events = reported(&back, &copied(&back));
    assert_reported(&events, "info", "migration", &["every key has its 2 copies, all in sync"]);
}

#[test]
fn a_restart_that_nobody_missed_is_reported_with_who_took_over() {
    let before = cluster_of(3);
    let events = reported(&before, &restarted(&before, 3));
    assert_reported(
        &events,
        "info",
        "member",
        &["restarted or resumed before it was declared down: incarnation 2"],
    );
    assert_reported(&events, "warning", "failover", &["which restarted"]);
    assert_eq!(events.len(), 2);
}

#[test]
fn the_loss_of_the_last_copies_is_an_error_and_their_return_is_reported() {
    let one = without(&cluster_of(2), 1);
    let none = without(&one, 2);
    let events = reported(&one, &none);
    assert_reported(
        &events,
        "error",
        "failover",
        &["1024 partitions unavailable", &name(2), "Start it again"],
    );
    let events = reported(&none, &restarted(&none, 2));
    assert_reported(&events, "info", "failover", &["1024 partitions available again", &name(2)]);
}

#[test]
fn a_replica_that_does_not_keep_up_is_reported_of_and_when_it_takes_part_again() {
    let before = cluster_of(3);
    let slow = suspended(&before, 3, 5);
    assert_reported(&reported(&before, &slow), "warning", "failover", &["was taken out of 5 partitions"]);
    let away = slow.replicas_on(node(3)).filter(|(_, replica)| replica.role == ReplicaRole::Away);
    let resume = away.map(|(partition, replica)| Change::ResumeReplica {
        partition,
        replica: replica_ref(&slow, replica),
    });
    let events = reported(&slow, &after(&slow, resume));
    assert_reported(&events, "info", "failover", &["takes part in 5 partitions again"]);
}

#[test]
fn a_new_weight_or_zone_is_reported_with_the_old_one() {
    let before = cluster_of(3);
    let announcement = Announcement { weight: 50, zone: "b".to_owned(), ..announcement(2, 2) };
    let events = reported(&before, &after(&before, [Change::Register(announcement)]));
    assert_reported(&events, "info", "member", &["weight from '100' to '50', its zone from '' to 'b'"]);
    assert_reported(&events, "info", "plan", &["changed its weight"]);
}

#[test]
fn a_witness_that_joins_is_reported_to_hold_no_data() {
    let before = cluster_of(2);
    let witness = Announcement { weight: 0, ..announcement(3, 1) };
    let events = reported(&before, &after(&before, [Change::Register(witness)]));
    assert_reported(&events, "info", "member", &["a witness that holds no data"]);
    assert_eq!(events.len(), 1);
}

#[test]
fn a_witness_that_goes_down_without_a_drain_is_a_warning() {
    let before = after(&cluster_of(2), [Change::Register(Announcement { weight: 0, ..announcement(3, 1) })]);
    assert_reported(&reported(&before, &without(&before, 3)), "warning", "member", &["was declared down"]);
}

/// `reported` asserts the limits of number and length.
#[test]
fn what_happens_to_half_of_a_large_cluster_is_a_handful_of_events() {
    let all = (2..=60).map(|number| Change::Register(announcement(number, 1)));
    let joining = after(&founded(2), all);
    assert_reported(&reported(&founded(2), &joining), "info", "member", &["and 55 more joined"]);
    let before = converged(&joining);
    reported(&joining, &before);
    logged(&joining, &before);
    let down = |number| Change::DeclareDown { node: node(number), incarnation: 1 };
    let half = after(&before, (1..=30).map(down));
    let events = reported(&before, &half);
    assert_reported(&events, "warning", "member", &["and 26 more were declared down"]);
    assert_reported(&events, "warning", "failover", &["changed their primary"]);
    assert_reported(&events, "error", "failover", &["became unavailable"]);
    let back = after(&half, (1..=30).map(|number| Change::Register(announcement(number, 2))));
    assert_reported(&reported(&half, &back), "info", "failover", &["are available again"]);
}

/// Completes the first `count` copies in progress, with this digest on both sides.
fn promoted(state: &ClusterState, count: usize, digest: u64) -> ClusterState {
    let changes = state.copies_in_progress().take(count).map(|(partition, _, replica)| Change::CaughtUp {
        primary: primary_ref(state, partition),
        replica: replica_ref(state, replica),
        source_digest: digest,
        target_digest: digest,
        sent_keys: 0,
        sent_bytes: 0,
        collected: 0,
    });
    after(state, changes)
}

#[test]
fn digests_of_a_flip_are_reported_of_one_by_itself_and_of_many_in_steps_by_their_sums() {
    let mut state = cluster_of(3);
    // Without the copies of the joins, the next one is the only one since then.
    state.promotions = Arc::default();
    let away = suspended(&state, 2, 1);
    let (partition, replica) = away.replicas_on(node(2)).find(|(_, r)| r.role == ReplicaRole::Away).unwrap();
    let resume = Change::ResumeReplica { partition, replica: replica_ref(&away, replica) };
    let syncing = after(&away, [resume]);
    let digests = format!(
        "partition {partition} is in-sync on node {}: digest 00000000000000ab on its primary, \
        00000000000000ab there",
        name(2)
    );
    assert_reported(&logged(&syncing, &promoted(&syncing, 1, 0xab)), "log", "", &[&digests]);
    let running = joined(&state, 4);
    let few = promoted(&running, 20, 1);
    assert!(
        logged(&running, &few).iter().all(|event| !event.2.contains("digests")),
        "steps, not each partition"
    );
    let rest = logged(&few, &promoted(&few, 512, 1));
    let sum = format!(
        "512 partitions became in-sync, sum of digests {:016x} on their primaries, {:016x} there",
        512, 512
    );
    assert_reported(&rest, "log", "", &[&sum]);
}

#[test]
fn what_an_operator_does_is_reported() {
    let state = cluster_of(4);
    let operate = |operation| Change::Operate { operations: vec![operation], basis: None };
    let leaving = after(&state, [operate(AdminOperation::Leave { node: node(2) })]);
    let events = reported(&state, &leaving);
    assert_reported(&events, "info", "member", &[&name(2), "leaves", "no longer a member"]);
    assert_reported(&events, "info", "plan", &["leaves", "makes 512 copies"]);
    let plan = leaving.plans.running.as_ref().unwrap().id;
    let paused =
        after(&leaving, [Change::PausePlan { plan }, Change::SetThrottle { bytes_per_s: Some(1 << 20) }]);
    let events = reported(&leaving, &paused);
    assert_reported(&events, "info", "plan", &["is paused"]);
    assert_reported(&events, "info", "plan", &["1048576 bytes a second"]);
    let events = reported(&paused, &after(&paused, [Change::AbortPlan { plan }]));
    assert_reported(&events, "info", "plan", &["was aborted", "return to their former nodes"]);
    assert_reported(&events, "info", "member", &["stays a member"]);
    let empty = converged(&leaving);
    let events = reported(&empty, &after(&empty, [Change::Retire { node: node(2) }]));
    assert_reported(&events, "info", "member", &[&name(2), "left"]);
}

#[test]
fn last_copy_that_is_given_up_is_reported_as_that_and_not_as_a_failover() {
    use crate::state::{Cause, Loss};

    let state = cluster_of(3);
    let gone = name(2);
    let lost = without(&without(&state, 1), 2);
    let partitions = lost.partitions().filter(|(partition, _)| !lost.is_live_primary(*partition));
    let losses: Vec<Loss> = partitions
        .map(|(partition, placed)| Loss {
            partition,
            term: placed.term,
            holder: node(2),
            incarnation: 1,
            cause: Cause::Down,
        })
        .collect();
    let count = losses.len();
    let events = reported(&lost, &after(&lost, [Change::GiveUp(losses)]));
    let words = [
        &format!("data loss accepted for {count} partitions: node {gone}")[..],
        "discards its copy when it returns",
    ];
    assert_reported(&events, "error", "failover", &words);
    assert!(!events.iter().any(|(.., message)| message.contains("now served by")), "{events:#?}");

    let down = without(&state, 2);
    let alone = |placed: &PartitionState| placed.in_sync().count() == 1 && placed.primary() == Some(node(1));
    let (partition, placed) = down.partitions().find(|(_, placed)| alone(placed)).unwrap();
    let loss = Loss { partition, term: placed.term, holder: node(1), incarnation: 1, cause: Cause::Damaged };
    let events = reported(&down, &after(&down, [Change::GiveUp(vec![loss])]));
    let words = [&format!("data loss accepted for 1 partition: the store of node {}", name(1))[..]];
    assert_reported(&events, "error", "failover", &words);
}
