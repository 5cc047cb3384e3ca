//! The checks: each looks for one cause of trouble.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

use super::Severity::{Error, Warning};
use super::capacity::{cache_enlarges_backups, cache_shortens_history, database_full, database_near_limit};
use super::examined::NEED_STANDALONE;
use super::members::{
    drained, node_down, node_unreachable, one_voter, too_few_nodes, under_replicated, writes_refused,
};
use super::placement::faster_together;
use super::room::{copies_without_room, crash_loop, memory_full, memory_near_limit, rebuild_would_not_fit};
use super::secret_change::{round_complete, round_open};
use super::{Check, Examined, Member};
use crate::advice::{
    FREE_SPACE, REGAIN_MAJORITY, REGAIN_PRIMARIES, REGAIN_RECORDS, SET_CLOCK, SHARED_SETTINGS,
};
use crate::pressure::{FREE_MEMORY, MAKE_ROOM};
use crate::text::seconds;
use crate::{CLOCK_OFFSET_MS_MAX, DISK_OVERDUE, DISK_SLOW, NodeCondition};

/// Seconds after the last rise of a counter of trouble for which it is a finding.
const RECENT_S: u64 = 60;
/// Days until a disk reaches its minimum below which a finding is due.
const DAYS_LEFT: f64 = 7.0;
/// Share of its copies, in percent of the exact share, from which on a node holds too many.
const SHARE_PERCENT: f64 = 130.0;
/// Epochs that a node may be behind the asked one.
const EPOCHS_BEHIND: u64 = 50;
/// Days before the end of a certificate from which on a finding is due.
const CERTIFICATE_DAYS: u64 = 14;
/// Days without a backup from which on a finding is due, if there was one: more than a week.
const BACKUP_DAYS: u64 = 8;
const DAY_S: u64 = 86_400;
/// Use of a limit, in percent, from which on a finding is due.
const USED_PERCENT: u64 = 90;

/// All checks.
pub(super) const CHECKS: &[Check<Examined>] = checks! {
    /// Some partitions have no live primary, so requests for their keys fail.
    "keys-unavailable" Error unavailable: REGAIN_PRIMARIES;
    /// The voters have elected no coordinator, so no failover is possible.
    "no-coordinator" Error no_coordinator:
        "start the voters that are down; if they are lost for good, see \
         docs/failures.md#loss-of-the-majority";
    /// The asked node has no lease from the coordinator, and serves none of its partitions.
    "no-lease" Error no_lease: REGAIN_MAJORITY;
    /// A node has reached `disk_minimum`, and rejects writes that add data. Reads and deletes continue.
    "disk-minimum" Error disk_minimum: FREE_SPACE;
    /// A node uses three quarters of its memory limit or more, and rejects writes that add data.
    "memory-full" Error memory_full: FREE_MEMORY;
    /// A database has reached its limit, and rejects writes that add data.
    "database-full" Error database_full =>
        "delete keys, or raise the limit with `caskctl database limit`; start or replace nodes that are \
         down";
    /// A sync or read of a node has taken longer than `disk_timeout_ms`.
    "disk-overdue" Error disk_overdue:
        "check the device and the kernel's log; the node returns by itself when its disk is quick again";
    /// A node serves partitions from a damaged store, so some keys fail with `DAMAGED`.
    "damaged-partitions" Error damaged_partitions: REGAIN_RECORDS;
    /// A node has damaged records that no other copy restores.
    "damaged-records" Error damaged_records: REGAIN_RECORDS;
    /// The nodes have different values of `max_value_bytes`.
    "value-limits-differ" Error value_limits_differ:
        "set max_value_bytes to the same value on all nodes: a copy rejects what is above its own limit";
    /// After a takeover, a node follows another generation of the cluster than the asked node.
    "two-generations" Error other_generation:
        "restart the nodes that do not belong to this generation, so that they return; see \
         docs/failures.md#loss-of-the-majority";

    /// A node has rolled transactions back. The finding names their keys.
    "transactions-rolled-back" Warning rolled_back:
        "check these keys, and write them again if necessary; this finding ends after a day, or when the \
         node restarts";
    /// Writes fail with `NOREPLICAS`, because too few nodes or machines are up for `min_replicas_to_write`.
    "writes-refused" Error writes_refused =>
        "start the nodes that are down, add a witness (weight = 0) on another machine, or lower \
         min_replicas_to_write";
    /// The cluster has declared a node down.
    "node-down" Warning node_down =>
        "start the node again; if its disk or its machine is lost, `caskctl doctor --all-remedies` prints \
         the commands that replace it";
    /// A node counts as up, but its reports no longer reach the asked node.
    "node-silent" Warning node_silent: "check its machine and its network to the other nodes";
    /// A node counts as up, but does not answer the machine on which you run the doctor.
    "node-unreachable" Warning node_unreachable =>
        "check that its process runs, that you can reach its client port, and that it accepts your login; \
         set advertise_clients if its address is wrong";
    /// A node follows an old state of the cluster.
    "node-behind" Warning node_behind:
        "check its load and its disk: it follows the cluster's changes too slowly";
    /// Some partitions have fewer complete copies than they should have.
    "under-replicated" Warning under_replicated =>
        "start or replace the nodes that are down, and wait for the copies: `caskctl tasks` shows them";
    /// The cluster has fewer data nodes than each key should have copies.
    "too-few-nodes" Warning too_few_nodes =>
        "start another node, or accept fewer copies with `caskctl plan replicas`";
    /// The cluster has two nodes, and only one of them votes. If the voter fails, the other node does not
    /// serve.
    "one-voter" Warning one_voter => "add a third node; a witness (weight = 0) is enough";
    /// The cluster has several zones, but some partitions have all their copies in one zone.
    "one-zone" Warning one_zone:
        "add nodes in other zones, or correct the zones; see `caskctl plan zone --help`";
    /// A node holds far more copies than its share, or two copies of a partition share a machine.
    "unbalanced" Warning unbalanced: "run `caskctl plan rebalance --commit`";
    /// A node is drained, so it is primary of no partition.
    "drained" Warning drained => "run `caskctl node undrain` for that node when the maintenance is over";
    /// A new node has no data, because automatic rebalancing is off.
    "waiting-for-data" Warning waiting: "run `caskctl plan rebalance --commit` to give it data";
    /// A plan that moves copies is paused.
    "plan-paused" Warning plan_paused:
        "continue it with `caskctl plan resume`, or end it with `caskctl plan abort`";
    /// `CLIENT PAUSE` holds the commands of clients.
    "clients-paused" Warning clients_paused: "wait for its end, or run `caskctl call client unpause`";
    /// The nodes run different versions of Caskade.
    "versions-differ" Warning versions_differ:
        "finish the upgrade: restart the other nodes with the newest version";
    /// The clock of a node differs from cluster time.
    "clock-wrong" Warning clock_wrong: SET_CLOCK;

    /// A node has crashed several times within a short time.
    "crash-loop" Warning crash_loop:
        "read the end of its log before each start, and the kernel's log for a kill for lack of memory";
    /// A node approaches the share of its memory limit at which it rejects writes.
    "memory-near-limit" Warning memory_near_limit: FREE_MEMORY;
    /// New copies wait, because they would take the disk space or memory that clients need.
    "copies-without-room" Warning copies_without_room: MAKE_ROOM;
    /// If one node were lost, the other nodes would lack the disk space or memory for its copies.
    "rebuild-would-not-fit" Warning rebuild_would_not_fit: MAKE_ROOM;
    /// A node has less free disk space than `disk_low`.
    "disk-low" Warning disk_low: FREE_SPACE;
    /// A node has recently waited several seconds for a sync or read.
    "disk-slow" Warning disk_slow: "look for other programs that use the disk, and check the device";
    /// At its present rate, a node reaches `disk_minimum` within days.
    "disk-full-soon" Warning disk_full_soon: "enlarge the file system or add a node";

    /// Most transactions span several partitions, although all data would fit one node.
    "faster-together" Warning faster_together:
        "keep the busy database together, which saves most of their work; see `caskctl database together \
         --help`";
    /// A database that evicts no keys has nearly reached its limit.
    "database-near-limit" Warning database_near_limit =>
        "delete keys, or raise the limit with `caskctl database limit`";
    /// Evicted keys fill `history_bytes`, which can shorten the history of all databases.
    "cache-shortens-history" Warning cache_shortens_history:
        "raise history_bytes, or move the cache to a cluster of its own; see docs/data.md#caches";
    /// A database evicts so many keys that an incremental backup may copy all databases again.
    "cache-enlarges-backups" Warning cache_enlarges_backups:
        "leave room for full backups, or move the cache to a cluster of its own; see docs/data.md#caches";

    /// The nodes have different values of `sync`.
    "sync-differs" Warning sync_differs:
        "set sync to the same value on all nodes: the weakest one decides what a power failure takes";
    /// Each key has only one copy, and a node acknowledges writes before they are on its disk.
    "weak-sync-of-one-copy" Warning weak_sync: "set sync to always, or keep two copies";
    /// The nodes have different values of `index`.
    "index-differs" Warning index_differs:
        "set index to ordered on all nodes, or CASK.RANGE and CASK.PREFIX fail";
    /// The nodes have different values of `request_timeout_ms`.
    "timeouts-differ" Warning timeouts_differ: "set request_timeout_ms to the same value on all nodes";
    /// The nodes differ in a setting that shapes their replies, such as `redirect` or `databases`.
    "settings-differ" Warning settings_differ:
        "restart the nodes that differ with one value: the replies to a client depend on its node";
    /// A connected library may take a node with `redirect = proxy` for Redis Cluster, and reject commands.
    "clients-need-standalone" Warning clients_need_standalone:
        "restart the nodes with --redirect standalone, or with --redirect cluster if these clients run in \
         cluster mode; see docs/clients.md#which-setting-a-client-needs";

    /// A node has nearly as many client connections as it accepts.
    "clients-near-limit" Warning clients_near_limit:
        "raise max_clients, or find the clients that keep connections (CLIENT LIST)";
    /// A node accepts fewer clients than `max_clients`, because it may open too few files.
    "few-open-files" Warning few_open_files:
        "let the process open more files (LimitNOFILE of systemd, ulimit -n)";
    /// Requests and replies take nearly all the memory that a node allows for them.
    "buffers-near-limit" Warning buffers_near_limit: "raise memory_limit or client_buffer_bytes";
    /// A node has recently rejected client connections.
    "clients-rejected" Warning clients_rejected: "see max_clients, memory_limit, protected_mode and the log";
    /// A node has recently dropped lines of its log, because it could not write them.
    "log-lines-dropped" Warning log_lines_dropped: "check the disk of the log, or the program that reads it";

    /// The TLS certificate of a node expires soon, or has expired.
    "certificate-ends" Warning certificate_ends:
        "replace the files of tls_cert and tls_key; the node uses new ones within seconds";
    /// The last complete backup is more than a week old. A cluster without any backup has no such finding.
    "backup-old" Warning backup_old:
        "make a backup (see `caskctl backup create --help`), and find out why it no longer runs by itself";
    /// Other machines can reach a peer port that no cluster secret protects.
    "no-secret" Warning no_secret:
        "stop all nodes, give them the same cluster_secret_file, and start them: a node with a secret cannot \
         join those without one";
    /// You are changing the cluster secret, and the present round has not reached all nodes.
    "secret-round-open" Warning round_open =>
        "finish this round on all nodes before you begin the next one; see \
         docs/security.md#change-the-cluster-secret";
    /// You are changing the cluster secret, and all nodes have completed the present round.
    "secret-round-complete" Warning round_complete:
        "if the second secret is the new one, swap the two; if it is the old one, remove it; see \
         docs/security.md#change-the-cluster-secret";
    /// A node runs with `insecure`, so it may serve other machines without a secret or a password.
    "insecure" Warning insecure: "set a cluster secret and a password, then remove insecure";
    /// A node serves clients on other machines without a password.
    "no-protection" Warning no_protection:
        "set a password, or protected_mode to true: other machines may read and change the data";
    /// One node asks for no password, although another node does.
    "node-open" Warning node_open:
        "give all nodes the same requirepass or aclfile: every node serves all keys";
    /// A node has recently rejected peers with another cluster secret.
    "foreign-peers" Warning foreign_peers:
        "look for nodes with another cluster secret; the log names their addresses";
    /// A node has recently rejected messages from a node of another cluster.
    "other-cluster" Warning other_cluster:
        "stop that node, whose address the log names; the keys that clients have written there are not in \
         this cluster";
    /// A node has recently delayed log-ins after wrong passwords.
    "guessed-passwords" Warning guessed_passwords:
        "find the clients with wrong passwords; the log names their addresses";
    /// A node accepts `DEBUG SLEEP`.
    "debug-commands" Warning debug_commands:
        "set debug_commands to false: DEBUG SLEEP stops a connection for as long as a client wants";
};

fn sentence(found: Option<String>) -> Vec<String> {
    Vec::from_iter(found)
}

fn partitions(count: u32) -> String {
    if count == 1 { "1 partition".to_owned() } else { format!("{count} partitions") }
}

fn unavailable(of: &Examined) -> Vec<String> {
    let count = of.status.partitions_unavailable;
    sentence(
        (count > 0).then(|| format!("{} without a live primary: their requests fail", partitions(count))),
    )
}

fn no_coordinator(of: &Examined) -> Vec<String> {
    let none = of.status.coordinator.is_none();
    sentence(none.then(|| "no coordinator is elected: no failover is possible".to_owned()))
}

fn no_lease(of: &Examined) -> Vec<String> {
    let none = of.status.lacks_lease();
    let node = of.status.name_of(&of.status.node_id);
    let cause = of.status.fork.as_deref().unwrap_or("it serves none of its partitions");
    sentence(none.then(|| format!("node {node} has no lease from the coordinator: {cause}")))
}

/// Returns a sentence for each member that is up and whose row `fits`, which ends with `what`.
fn rows(of: &Examined, what: &str, fits: impl Fn(&crate::NodeRow) -> bool) -> Vec<String> {
    of.up().filter(|row| fits(row)).map(|row| format!("node {} {what}", row.label())).collect()
}

fn disk_minimum(of: &Examined) -> Vec<String> {
    let full = |row: &crate::NodeRow| ["minimum", "full"].contains(&row.disk_state.as_str());
    rows(of, "is at the minimum of free disk space: writes that add data are rejected", full)
}

/// Includes nodes that are down: an overdue disk may be the cause of that.
fn disk_overdue(of: &Examined) -> Vec<String> {
    let overdue = of.nodes.nodes.iter().filter(|row| row.disk_state == DISK_OVERDUE);
    let what = "is overdue: a sync or read has taken longer than disk_timeout_ms";
    overdue.map(|row| format!("the disk of node {} {what}", row.label())).collect()
}

fn disk_slow(of: &Examined) -> Vec<String> {
    rows(of, "has waited several seconds for a sync or read", |row| row.disk_state == DISK_SLOW)
}

fn disk_low(of: &Examined) -> Vec<String> {
    rows(of, "has little free disk space", |row| row.disk_state == "low")
}

fn disk_full_soon(of: &Examined) -> Vec<String> {
    let cause = |row: &crate::NodeRow| {
        let days = row.disk_days_left.filter(|days| *days < DAYS_LEFT)?;
        let (left, base) = (seconds((days * DAY_S as f64) as u64), seconds(row.disk_trend_s));
        Some(format!(
            "node {} reaches the minimum of free disk space in {left} at the rate of the last {base}",
            row.label()
        ))
    };
    of.up().filter_map(cause).collect()
}

fn damaged_partitions(of: &Examined) -> Vec<String> {
    let what = "serves partitions from a damaged store: some keys fail with DAMAGED";
    rows(of, what, |row| row.damaged_partitions > 0)
}

fn damaged_records(of: &Examined) -> Vec<String> {
    rows(of, "has damaged records that no other copy restores", |row| row.damaged_records > 0)
}

fn rolled_back(of: &Examined) -> Vec<String> {
    let cause = |(id, member): (&String, &Member)| {
        Some(format!("node {} {}", of.status.name_of(id), member.info.get(super::examined::ROLLED_BACK)?))
    };
    of.members.iter().filter_map(cause).collect()
}

fn node_silent(of: &Examined) -> Vec<String> {
    let cause = |row: &crate::NodeRow| match row.report_age_ms {
        Some(age_ms) if NodeCondition::of(row, &of.status) == NodeCondition::Silent => {
            Some(format!("node {} has not reported for {}", row.label(), seconds(age_ms / 1000)))
        }
        Some(_) => None,
        None => Some(format!("node {} has not reported since the asked node started", row.label())),
    };
    of.up().filter_map(cause).collect()
}

fn node_behind(of: &Examined) -> Vec<String> {
    let behind =
        |row: &crate::NodeRow| row.epoch + EPOCHS_BEHIND < of.status.epoch && row.report_age_ms.is_some();
    rows(of, "follows an old state of the cluster", behind)
}

fn clock_wrong(of: &Examined) -> Vec<String> {
    let wrong = of.up().filter_map(|row| Some((row, row.clock_offset_ms?)));
    let wrong = wrong.filter(|(_, offset_ms)| offset_ms.unsigned_abs() > CLOCK_OFFSET_MS_MAX);
    let cause = |(row, offset_ms): (&crate::NodeRow, i64)| {
        let way = if offset_ms < 0 { "behind" } else { "ahead of" };
        let off = offset_ms.unsigned_abs();
        let off = if off < 1000 { format!("{off} ms") } else { seconds(off / 1000) };
        format!("the clock of node {} is {off} {way} cluster time", row.label())
    };
    wrong.map(cause).collect()
}

fn waiting(of: &Examined) -> Vec<String> {
    let waiting = of.status.members.iter().filter(|member| member.waiting);
    waiting
        .map(|member| format!("node {} has no data: automatic rebalancing is off", member.label()))
        .collect()
}

fn other_generation(of: &Examined) -> Vec<String> {
    // The upper half of an epoch is the generation.
    let generation = |epoch: u64| epoch >> 32;
    let other = |row: &crate::NodeRow| row.epoch > 0 && generation(row.epoch) != generation(of.status.epoch);
    rows(of, "follows another generation of the cluster", other)
}

fn one_zone(of: &Examined) -> Vec<String> {
    let zone = |node: &usize| of.ring.shares.get(*node).map(|share| share.zone.as_str());
    let zones: BTreeSet<&str> = of.ring.shares.iter().map(|share| share.zone.as_str()).collect();
    let in_one = |partition: &&crate::PartitionView| {
        partition.target.len() > 1
            && partition.target.iter().filter_map(zone).collect::<BTreeSet<_>>().len() == 1
    };
    let count = of.ring.partitions.iter().filter(in_one).count();
    sentence(
        (zones.len() > 1 && count > 0).then(|| format!("{count} partitions have all copies in one zone")),
    )
}

fn unbalanced(of: &Examined) -> Vec<String> {
    let too_many = of.ring.shares.iter().filter(|share| {
        share.copies_ideal > 0.0 && f64::from(share.copies) * 100.0 > share.copies_ideal * SHARE_PERCENT
    });
    let cause = |share: &crate::RingShare| {
        let (copies, ideal) = (share.copies, share.copies_ideal);
        format!("node {} holds {copies} copies, where {ideal:.0} are its share", of.status.name_of(&share.id))
    };
    let crowded = sentence((of.status.partitions_sharing_a_machine > 0).then(|| {
        let count = of.status.partitions_sharing_a_machine;
        format!("{count} partitions have two copies on one machine, so its loss can lose keys")
    }));
    crowded.into_iter().chain(too_many.map(cause)).collect()
}

fn clients_paused(of: &Examined) -> Vec<String> {
    sentence(of.status.client_pause.clone())
}

fn plan_paused(of: &Examined) -> Vec<String> {
    let paused = of.status.plan.as_ref().filter(|plan| plan.paused);
    sentence(paused.map(|plan| format!("plan {} is paused", plan.id)))
}

fn versions_differ(of: &Examined) -> Vec<String> {
    let builds: BTreeSet<&str> = of.up().map(|row| row.build.as_str()).collect();
    let all: Vec<&str> = builds.into_iter().collect();
    sentence((all.len() > 1).then(|| format!("the nodes run different versions: {}", all.join(", "))))
}

/// Returns one sentence if the members have different values of a setting.
fn differ(of: &Examined, name: &str) -> Vec<String> {
    let mut by_value: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    for (id, value) in of.setting(name) {
        by_value.entry(value).or_default().push(of.status.name_of(id));
    }
    let values = by_value.iter().map(|(value, nodes)| format!("{value} on {}", nodes.join(", ")));
    let values: Vec<String> = values.collect();
    sentence((values.len() > 1).then(|| format!("{name} differs: {}", values.join("; "))))
}

fn value_limits_differ(of: &Examined) -> Vec<String> {
    differ(of, "max_value_bytes")
}

fn sync_differs(of: &Examined) -> Vec<String> {
    differ(of, "sync")
}

fn index_differs(of: &Examined) -> Vec<String> {
    differ(of, "index")
}

fn timeouts_differ(of: &Examined) -> Vec<String> {
    differ(of, "request_timeout_ms")
}

/// Returns a sentence for each member whose setting has this value, which ends with `what`.
fn set_to(of: &Examined, name: &str, value: &str, what: &str) -> Vec<String> {
    let such = of.setting(name).filter(|(_, set)| *set == value);
    such.map(|(id, _)| format!("node {} {what}", of.status.name_of(id))).collect()
}

fn weak_sync(of: &Examined) -> Vec<String> {
    if of.status.replication_factor > 1 {
        return Vec::new();
    }
    let weak = of.setting("sync").filter(|(_, sync)| *sync != "always");
    let what = "acknowledges writes before they are on its disk, which has the only copy";
    weak.map(|(id, _)| format!("node {} {what}", of.status.name_of(id))).collect()
}

fn insecure(of: &Examined) -> Vec<String> {
    set_to(of, "insecure", "true", "serves other machines without a secret or a password")
}

fn no_protection(of: &Examined) -> Vec<String> {
    let is =
        |member: &Member, name: &str, value: &str| member.settings.get(name).is_some_and(|set| set == value);
    let open = of.members.iter().filter(|(_, member)| {
        let certificates = is(member, "tls_auth_clients", "yes");
        member.needs_no_password && is(member, "protected_mode", "false") && !certificates
    });
    open.map(|(id, _)| {
        format!("node {} serves clients on other machines without a password", of.status.name_of(id))
    })
    .collect()
}

fn node_open(of: &Examined) -> Vec<String> {
    let answering = || of.members.iter().filter(|(_, member)| member.unreachable.is_none());
    let Some((closed, _)) = answering().find(|(_, member)| !member.needs_no_password) else {
        return Vec::new();
    };
    let closed = of.status.name_of(closed);
    let open = answering().filter(|(_, member)| member.needs_no_password);
    open.map(|(id, _)| format!("node {} asks for no password, but node {closed} does", of.status.name_of(id)))
        .collect()
}

fn debug_commands(of: &Examined) -> Vec<String> {
    set_to(of, "debug_commands", "true", "accepts DEBUG SLEEP")
}

fn no_secret(of: &Examined) -> Vec<String> {
    let is_local = |address: &String| address.parse::<SocketAddr>().is_ok_and(|it| it.ip().is_loopback());
    let is_open = |Member { settings, .. }: &Member| {
        !settings.contains_key("cluster_secret_file")
            && settings.get("peer_listen").is_some_and(|it| !is_local(it))
    };
    let open = of.members.iter().filter(|(_, member)| is_open(member));
    let names = Vec::from_iter(open.map(|(id, _)| of.status.name_of(id))).join(", ");
    let cause = format!("no cluster secret protects {names}: everyone who reaches a peer port is a peer");
    sentence((!names.is_empty()).then_some(cause))
}

fn settings_differ(of: &Examined) -> Vec<String> {
    SHARED_SETTINGS.iter().flat_map(|name| differ(of, name)).collect()
}

fn clients_need_standalone(of: &Examined) -> Vec<String> {
    let cause = |(id, _): (&str, &str)| {
        let clients = of.members.get(id)?.info.get(NEED_STANDALONE)?;
        Some(format!(
            "{clients} may take node {} for Redis Cluster, and reject commands",
            of.status.name_of(id)
        ))
    };
    of.setting("redirect").filter(|(_, redirect)| *redirect == "proxy").filter_map(cause).collect()
}

fn certificate_ends(of: &Examined) -> Vec<String> {
    let now_s = of.nodes.now_ms / 1000;
    let ends = of.figure("caskade_certificate_end_s").filter(|(_, end_s)| *end_s > 0);
    let soon = ends.filter(|(_, end_s)| *end_s < now_s + CERTIFICATE_DAYS * DAY_S);
    let cause = |(id, end_s): (&str, u64)| match end_s.checked_sub(now_s) {
        Some(left_s) => {
            format!("the certificate of node {} ends in {}", of.status.name_of(id), seconds(left_s))
        }
        None => format!("the certificate of node {} has ended: clients reject it", of.status.name_of(id)),
    };
    soon.map(cause).collect()
}

fn backup_old(of: &Examined) -> Vec<String> {
    let last = of.figure("caskade_last_backup_s").map(|(_, last_s)| last_s).max().filter(|last| *last > 0);
    let age = last.map(|last_s| (of.nodes.now_ms / 1000).saturating_sub(last_s));
    sentence(
        age.filter(|age| *age > BACKUP_DAYS * DAY_S)
            .map(|age| format!("the last complete backup is {} old", seconds(age))),
    )
}

/// Returns a sentence for each member that uses a limit up to [`USED_PERCENT`], both named as in INFO.
fn near_limit(of: &Examined, used: &str, limit: &str, what: &str) -> Vec<String> {
    let limits: BTreeMap<&str, u64> = of.figure(limit).collect();
    let near = of.figure(used).filter_map(|(id, used)| Some((id, used, *limits.get(id)?)));
    let near = near.filter(|(_, used, limit)| *limit > 0 && used * 100 >= limit * USED_PERCENT);
    near.map(|(id, used, limit)| {
        format!("node {} has {used} of at most {limit} {what}", of.status.name_of(id))
    })
    .collect()
}

fn clients_near_limit(of: &Examined) -> Vec<String> {
    near_limit(of, "connected_clients", "maxclients", "client connections")
}

fn buffers_near_limit(of: &Examined) -> Vec<String> {
    near_limit(
        of,
        "caskade_client_buffer_bytes",
        "caskade_client_buffer_bytes_max",
        "bytes of requests and replies",
    )
}

fn few_open_files(of: &Examined) -> Vec<String> {
    let wanted: BTreeMap<&str, u64> =
        of.setting("max_clients").filter_map(|(id, value)| Some((id, value.parse().ok()?))).collect();
    let fewer = of.figure("maxclients").filter_map(|(id, limit)| Some((id, limit, *wanted.get(id)?)));
    let fewer = fewer.filter(|(_, limit, wanted)| limit < wanted);
    let cause = |(id, limit, wanted): (&str, u64, u64)| {
        format!(
            "node {} accepts {limit} clients and not {wanted}: it may open too few files",
            of.status.name_of(id)
        )
    };
    fewer.map(cause).collect()
}

/// Returns a sentence for each member whose counter has risen within [`RECENT_S`], or at an unknown time.
fn counted(of: &Examined, name: &str, what: &str) -> Vec<String> {
    let age_name = super::examined::age_name(name);
    let ages_s: BTreeMap<&str, u64> = of.figure(&age_name).collect();
    let cause = |(id, count): (&str, u64)| {
        let when = match ages_s.get(id) {
            Some(age_s) if *age_s > RECENT_S => return None,
            Some(age_s) => format!(", the last {age_s} s ago; this finding ends {RECENT_S} s after the last"),
            None => String::new(),
        };
        Some(format!("node {} {what}: {count} since its start{when}", of.status.name_of(id)))
    };
    of.figure(name).filter(|(_, count)| *count > 0).filter_map(cause).collect()
}

fn clients_rejected(of: &Examined) -> Vec<String> {
    counted(of, "rejected_connections", "rejected client connections")
}

fn log_lines_dropped(of: &Examined) -> Vec<String> {
    counted(of, "caskade_log_lines_dropped", "dropped lines of its log")
}

fn foreign_peers(of: &Examined) -> Vec<String> {
    counted(of, "caskade_peer_refused_secret", "rejected peers with another secret")
}

fn other_cluster(of: &Examined) -> Vec<String> {
    counted(of, "caskade_peer_refused_other_cluster", "rejected messages of a node of another cluster")
}

fn guessed_passwords(of: &Examined) -> Vec<String> {
    counted(of, "caskade_auth_throttled", "delayed log-ins after wrong passwords")
}
