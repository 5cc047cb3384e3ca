//! Each check finds the fault that is planted for it, and nothing is found in a healthy cluster.

use super::*;
use crate::capacity::{DatabaseLimit, Policy};
use crate::pressure::MemoryState;
use crate::{
    MemberStatus, NodeRow, Nodes, PartitionView, PlanStatus, RingShare, RingView, SecretsMatch, Status, Task,
};

const IDS: [&str; 3] = ["node-one", "node-two", "node-three"];

/// Returns the answers of three nodes that miss nothing.
fn healthy() -> Examined {
    let settings = [
        ("cluster_secret_file", "secret"),
        ("debug_commands", "false"),
        ("index", "hash"),
        ("insecure", "false"),
        ("max_clients", "10000"),
        ("max_value_bytes", "67108864"),
        ("peer_listen", "10.0.0.1:7901"),
        ("protected_mode", "true"),
        ("redirect", "proxy"),
        ("request_timeout_ms", "5000"),
        ("sync", "always"),
        ("tls_auth_clients", "no"),
    ];
    let info = [
        ("connected_clients", "10"),
        ("maxclients", "10000"),
        ("caskade_client_buffer_bytes", "1000"),
        ("caskade_client_buffer_bytes_max", "1073741824"),
        ("rejected_connections", "0"),
        ("caskade_log_lines_dropped", "0"),
        ("caskade_peer_refused_secret", "0"),
        ("caskade_peer_refused_other_cluster", "0"),
        ("caskade_auth_throttled", "0"),
        ("caskade_certificate_end_s", "1802592000"),
        ("caskade_last_backup_s", "1799900000"),
    ];
    let map = |pairs: &[(&str, &str)]| {
        pairs.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect()
    };
    let member = Member { settings: map(&settings), info: map(&info), ..Member::default() };
    let status =
        |id: &str| MemberStatus { id: id.into(), state: "up".into(), weight: 100, ..MemberStatus::default() };
    let row = |id: &str| NodeRow {
        id: id.into(),
        state: "up".into(),
        build: "0.1.0".into(),
        epoch: 700,
        report_age_ms: Some(300),
        disk_state: "ok".into(),
        clock_offset_ms: Some(3),
        ..NodeRow::default()
    };
    let share =
        |id: &str| RingShare { id: id.into(), copies: 683, copies_ideal: 682.7, ..RingShare::default() };
    Examined {
        status: Status {
            coordinator: Some(IDS[0].into()),
            epoch: 700,
            replication_factor: 2,
            copies_now: 2,
            members: IDS.map(status).into(),
            limits: vec![DatabaseLimit {
                limit_bytes: 1 << 20,
                used_bytes: Some(1 << 20),
                policy: Policy::AllkeysLru,
                evicted_keys: 1000,
                ..DatabaseLimit::default()
            }],
            ..Status::default()
        },
        nodes: Nodes { now_ms: 1_800_000_000_000, nodes: IDS.map(row).into() },
        ring: RingView {
            shares: IDS.map(share).into(),
            partitions: vec![PartitionView { target: vec![0, 1], ..PartitionView::default() }],
            ..RingView::default()
        },
        members: IDS.iter().map(|id| ((*id).to_owned(), member.clone())).collect(),
    }
}

fn member(of: &mut Examined) -> &mut Member {
    of.members.get_mut(IDS[1]).unwrap()
}

fn set(of: &mut Examined, name: &str, value: &str) {
    member(of).settings.insert(name.into(), value.into());
}

fn count(of: &mut Examined, name: &str, value: &str) {
    member(of).info.insert(name.into(), value.into());
}

fn row(of: &mut Examined) -> &mut NodeRow {
    &mut of.nodes.nodes[1]
}

fn roll_back(of: &mut Examined, key: &str) {
    let rolled_back = Some(crate::RolledBack { count: 3, keys: vec![key.into()], age_s: 9 });
    member(of).note_status(&Status { rolled_back, ..Status::default() });
}

fn accept_second_secrets(of: &mut Examined, found: [Option<SecretsMatch>; 3]) {
    for (member, found) in of.members.values_mut().zip(found) {
        member.settings.insert("cluster_second_secret_file".into(), "next".into());
        let secrets_of_next = found.map(|found| (IDS[0].to_owned(), found));
        member.note_status(&Status { secrets_of_next, ..Status::default() });
    }
}

fn span_partitions(of: &mut Examined) {
    count(of, "caskade_transaction_commits", "30000");
    count(of, "caskade_transaction_wide_commits", "20000");
    for row in &mut of.nodes.nodes {
        (row.uptime_s, row.weight, row.live_bytes, row.disk_free_bytes) = (3600, 100, 1 << 30, 100 << 30);
    }
}

#[test]
fn together_is_advised_only_for_mostly_wide_transactions_on_data_that_fit_one_node() {
    let hindrances: [Plant; 4] = [
        |of| count(of, "caskade_transaction_commits", "50000"),
        |of| row(of).disk_free_bytes = 1 << 30,
        |of| (of.nodes.nodes[0].records_live, row(of).pressure.memory_limit_bytes) = (1 << 30, 1 << 30),
        |of| row(of).sets = 100_000_000,
    ];
    for hinder in hindrances {
        let mut of = healthy();
        span_partitions(&mut of);
        hinder(&mut of);
        assert!(examine(&of).iter().all(|finding| finding.check != "faster-together"));
    }
}

/// Changes the answers of a healthy cluster to those of one with a fault.
type Plant = fn(&mut Examined);

/// The fault for each check.
const PLANTED: &[(&str, Plant)] = &[
    ("keys-unavailable", |of| of.status.partitions_unavailable = 1),
    ("no-coordinator", |of| of.status.coordinator = None),
    ("no-lease", |of| of.status.state = "no-lease".into()),
    ("disk-minimum", |of| row(of).disk_state = "minimum".into()),
    ("memory-full", |of| row(of).pressure.memory_state = MemoryState::Full),
    ("database-full", |of| of.status.limits[0].is_full = true),
    ("disk-overdue", |of| row(of).disk_state = "overdue".into()),
    ("damaged-partitions", |of| row(of).damaged_partitions = 3),
    ("damaged-records", |of| row(of).damaged_records = 1),
    ("value-limits-differ", |of| set(of, "max_value_bytes", "1024")),
    ("two-generations", |of| row(of).epoch = (1 << 32) + 700),
    ("transactions-rolled-back", |of| roll_back(of, "\"key\"")),
    ("writes-refused", |of| set(of, "min_replicas_to_write", "2")),
    ("node-down", |of| of.status.members[1].state = "down".into()),
    ("node-silent", |of| row(of).report_age_ms = Some(60_000)),
    ("node-unreachable", |of| member(of).unreachable = Some("connection refused".into())),
    ("node-behind", |of| row(of).epoch = 100),
    ("under-replicated", |of| of.status.partitions_under_replicated = 9),
    ("too-few-nodes", |of| {
        of.status.replication_factor = 4;
        of.status.copies_now = 3;
    }),
    ("one-voter", |of| drop(of.status.members.pop())),
    ("one-zone", |of| of.ring.shares[2].zone = "b".into()),
    ("unbalanced", |of| of.ring.shares[1].copies = 1000),
    ("drained", |of| of.status.members[1].draining = true),
    ("waiting-for-data", |of| of.status.members[1].waiting = true),
    ("plan-paused", |of| of.status.plan = Some(PlanStatus { id: 4, paused: true, ..PlanStatus::default() })),
    ("clients-paused", |of| of.status.client_pause = Some("CLIENT PAUSE holds the writes".into())),
    ("versions-differ", |of| row(of).build = "0.2.0".into()),
    ("clock-wrong", |of| row(of).clock_offset_ms = Some(-3_000)),
    ("crash-loop", |of| row(of).pressure.recent_crashes = 3),
    ("memory-near-limit", |of| row(of).pressure.memory_state = MemoryState::Low),
    ("copies-without-room", |of| row(of).pressure.copies_without_room = 3),
    ("rebuild-would-not-fit", |of| {
        for row in &mut of.nodes.nodes {
            row.partitions = 683;
            row.live_bytes = 2 << 30;
            row.disk_free_bytes = 900 << 20;
        }
    }),
    ("disk-low", |of| row(of).disk_state = "low".into()),
    ("disk-slow", |of| row(of).disk_state = "slow".into()),
    ("disk-full-soon", |of| row(of).disk_days_left = Some(2.5)),
    ("faster-together", span_partitions),
    ("database-near-limit", |of| of.status.limits[0].policy = Policy::NoEviction),
    ("cache-shortens-history", |of| set(of, "history_keep_s", "3600")),
    ("cache-enlarges-backups", |of| of.status.limits[0].evicted_keys = 5_000_000),
    ("sync-differs", |of| set(of, "sync", "never")),
    ("weak-sync-of-one-copy", |of| {
        of.status.replication_factor = 1;
        of.members
            .values_mut()
            .for_each(|member| drop(member.settings.insert("sync".into(), "never".into())));
    }),
    ("index-differs", |of| set(of, "index", "ordered")),
    ("timeouts-differ", |of| set(of, "request_timeout_ms", "100")),
    ("settings-differ", |of| set(of, "redirect", "standalone")),
    ("clients-need-standalone", |of| member(of).note_clients("id=5 addr=10.0.0.9:4 lib-name=rueidis")),
    ("clients-near-limit", |of| count(of, "connected_clients", "9500")),
    ("few-open-files", |of| count(of, "maxclients", "500")),
    ("buffers-near-limit", |of| count(of, "caskade_client_buffer_bytes", "1073000000")),
    ("clients-rejected", |of| count(of, "rejected_connections", "2")),
    ("log-lines-dropped", |of| count(of, "caskade_log_lines_dropped", "2")),
    ("certificate-ends", |of| count(of, "caskade_certificate_end_s", "1800086400")),
    ("backup-old", |of| {
        of.members.values_mut().for_each(|member| {
            member.info.insert("caskade_last_backup_s".into(), "1799136000".into());
        });
    }),
    ("no-secret", |of| drop(member(of).settings.remove("cluster_secret_file"))),
    ("secret-round-open", |of| set(of, "cluster_second_secret_file", "next")),
    ("secret-round-complete", |of| accept_second_secrets(of, [Some(SecretsMatch::Same); 3])),
    ("insecure", |of| set(of, "insecure", "true")),
    ("no-protection", |of| {
        set(of, "protected_mode", "false");
        of.members.values_mut().for_each(|member| member.needs_no_password = true);
    }),
    ("node-open", |of| member(of).needs_no_password = true),
    ("foreign-peers", |of| count(of, "caskade_peer_refused_secret", "2")),
    ("other-cluster", |of| count(of, "caskade_peer_refused_other_cluster", "2")),
    ("guessed-passwords", |of| count(of, "caskade_auth_throttled", "2")),
    ("debug-commands", |of| set(of, "debug_commands", "true")),
];

#[test]
fn nothing_is_found_in_a_healthy_cluster() {
    assert_eq!(examine(&healthy()), []);
}

#[test]
fn each_check_finds_the_fault_planted_for_it_and_no_other() {
    for (name, plant) in PLANTED {
        let mut cluster = healthy();
        plant(&mut cluster);
        let mut found: Vec<&str> = examine(&cluster).iter().map(|finding| finding.check).collect();
        found.dedup();
        assert_eq!(found, [*name]);
    }
    let planted: Vec<&str> = PLANTED.iter().map(|(name, _)| *name).collect();
    let all: Vec<&str> = checks::CHECKS.iter().map(|check| check.about.name).collect();
    assert_eq!(planted, all);
}

/// The checks of release 0.3.0. This list never changes.
const OF_RELEASE_0_3: &str = "\
    keys-unavailable no-coordinator no-lease disk-minimum database-full disk-overdue damaged-partitions \
    damaged-records value-limits-differ two-generations transactions-rolled-back node-down node-silent \
    node-unreachable node-behind under-replicated too-few-nodes one-voter one-zone unbalanced drained \
    waiting-for-data plan-paused versions-differ clock-wrong disk-low disk-slow disk-full-soon \
    database-near-limit cache-shortens-history cache-enlarges-backups sync-differs weak-sync-of-one-copy \
    index-differs timeouts-differ clients-near-limit few-open-files buffers-near-limit clients-rejected \
    log-lines-dropped certificate-ends backup-old no-secret insecure no-protection node-open \
    foreign-peers other-cluster guessed-passwords debug-commands file-readable disk-minimum disk-low \
    temporary-data remote-data clock-not-synchronized few-open-files few-mappings memory-low swap \
    huge-pages";

#[test]
fn newer_check_changes_the_exit_code_only_for_a_present_harm() {
    let harms = [
        ("memory-full", "writes are rejected"),
        ("writes-refused", "writes are rejected"),
        ("crash-loop", "a node keeps crashing"),
        ("copies-without-room", "keys lack a copy"),
    ];
    let counts = OF_RELEASE_0_3.split(' ').chain(harms.map(|(name, _harm)| name));
    let of_cluster = checks::CHECKS.iter().map(|check| check.about.name);
    let all = of_cluster.chain(machine::CHECKS.iter().map(|check| check.about.name));
    let found = all.filter(|name| !ADVICE.contains(name));
    assert_eq!(std::collections::BTreeSet::from_iter(found), counts.collect());
}

#[test]
fn job_is_a_finding_only_beyond_its_limit() {
    for job in Job::ALL {
        for (figures, checks) in [
            ("amount=7,age_ms=90000,limit_ms=60000", &[job.check()][..]),
            ("amount=7,age_ms=60000,limit_ms=60000", &[]),
            ("amount=7,age_ms=90000", &[]),
        ] {
            let mut cluster = healthy();
            count(&mut cluster, job.field(), figures);
            let found = examine(&cluster);
            assert_eq!(Vec::from_iter(found.iter().map(|finding| finding.check)), checks, "{figures}");
            assert!(found.iter().all(|finding| finding.cause.ends_with(": 7; age: 1 m 30 s, above 1 m")));
        }
    }
}

#[test]
fn bloated_store_is_found_without_a_backlog() {
    let mut cluster = healthy();
    row(&mut cluster).disk_bytes = 2 << 30;
    assert_eq!(Vec::from_iter(examine(&cluster).iter().map(|finding| finding.check)), ["merges-behind"]);
}

#[test]
fn rolled_back_keys_are_named_as_text_and_the_others_are_counted() {
    let mut cluster = healthy();
    roll_back(&mut cluster, "\"a\x1b\"");
    let cause = examine(&cluster).remove(0).cause;
    assert!(cause.ends_with(r#": "a\x1b" and 2 more, which its log names"#), "{cause}");
}

#[test]
fn errors_come_first_and_name_the_node() {
    let mut cluster = healthy();
    row(&mut cluster).disk_state = "full".into();
    cluster.status.members[1].draining = true;
    let found = examine(&cluster);
    let errors: Vec<bool> = found.iter().map(|finding| finding.severity == Severity::Error).collect();
    assert_eq!(errors, [true, false]);
    assert!(found[0].cause.starts_with("node de-two "), "{}", found[0].cause);
}

#[test]
fn nobody_is_told_to_start_a_node_that_is_down_because_of_its_disk() {
    let mut cluster = healthy();
    row(&mut cluster).disk_state = "overdue".into();
    cluster.status.members[1].state = "down".into();
    let found: Vec<&str> = examine(&cluster).iter().map(|finding| finding.check).collect();
    assert_eq!(found, ["disk-overdue"]);
}

#[test]
fn waiting_for_copies_is_advised_only_while_some_are_made() {
    let mut cluster = healthy();
    cluster.status.partitions_under_replicated = 9;
    cluster.status.members[1].state = "down".into();
    cluster.status.members[1].name = "db2".into();
    let remedy = |of: &Examined| examine(of).remove(1).remedy;
    assert_eq!(remedy(&cluster), "no copy is being made: start or replace node db2");
    cluster.status.partitions_with_stand_in = 9;
    cluster.status.tasks = vec![Task { kind: "scrub".into(), ..Task::default() }];
    assert!(remedy(&cluster).contains("`caskctl node rebuild db2`"), "{}", remedy(&cluster));
    cluster.status.tasks[0].kind = "rebuild".into();
    assert!(remedy(&cluster).starts_with("wait for the copies"), "{}", remedy(&cluster));
}

#[test]
fn passwords_are_blamed_only_if_a_node_rejects_the_login() {
    for (reason, advice) in [
        ("Connection refused (os error 111)", "has probably just ended"),
        ("connection lost", "has probably just ended"),
        ("WRONGPASS invalid username-password pair", "passwords"),
        ("NOAUTH Authentication required.", "passwords"),
        ("no answer in time", "can reach"),
    ] {
        let mut cluster = healthy();
        member(&mut cluster).unreachable = Some(reason.into());
        let remedy = examine(&cluster).remove(0).remedy;
        assert!(remedy.contains(advice), "{reason}: {remedy}");
        assert_eq!(remedy.contains("passwords"), advice == "passwords", "{reason}: {remedy}");
    }
}

#[test]
fn node_that_was_stopped_is_down_and_not_drained() {
    let mut cluster = healthy();
    cluster.status.members[1].draining = true;
    cluster.status.members[1].state = "down".into();
    let found: Vec<&str> = examine(&cluster).iter().map(|finding| finding.check).collect();
    assert_eq!(found, ["node-down"]);
}

#[test]
fn counted_trouble_is_a_finding_for_a_minute() {
    for counter in [
        "caskade_peer_refused_secret",
        "caskade_peer_refused_other_cluster",
        "caskade_auth_throttled",
        "rejected_connections",
        "caskade_log_lines_dropped",
    ] {
        for (age_s, findings) in [(60, 1), (61, 0)] {
            let mut cluster = healthy();
            count(&mut cluster, counter, "1");
            let own = Status { counter_ages_s: [(counter.to_owned(), age_s)].into(), ..Status::default() };
            member(&mut cluster).note_ages(&own);
            assert_eq!(examine(&cluster).len(), findings, "{counter} after {age_s} s");
        }
    }
}

#[test]
fn nodes_that_only_this_machine_reaches_need_no_secret() {
    let mut cluster = healthy();
    member(&mut cluster).settings.remove("cluster_secret_file");
    assert!(examine(&cluster)[0].remedy.starts_with("stop all nodes"));
    set(&mut cluster, "peer_listen", "127.0.0.1:7901");
    assert_eq!(examine(&cluster), []);
}

#[test]
fn round_of_a_change_of_the_secret_is_complete_only_if_every_node_has_found_the_same_pair() {
    use SecretsMatch::{Different, Same, Swapped};
    for (found, cause) in [
        ([Some(Same), Some(Swapped), Some(Swapped)], "has swapped"),
        ([Some(Swapped), Some(Different), Some(Same)], "do not have the same two"),
        ([Some(Same), Some(Same), None], "have not compared"),
    ] {
        let mut cluster = healthy();
        accept_second_secrets(&mut cluster, found);
        let [finding] = &examine(&cluster)[..] else { panic!("{found:?}") };
        assert!(finding.check == "secret-round-open" && finding.cause.contains(cause), "{finding}");
    }
    let mut cluster = healthy();
    accept_second_secrets(&mut cluster, [Some(Same); 3]);
    cluster.members.remove(IDS[2]);
    assert_eq!(examine(&cluster)[0].check, "secret-round-open", "a node is down");
}
