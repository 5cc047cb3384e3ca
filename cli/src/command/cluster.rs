//! Commands about the cluster and its nodes: tables, or with `--json` the node's answer unchanged.

mod nodes;

use caskade_api::sorting::IndexSort;
use caskade_api::{
    DiskStatus, MemberStatus, NodeCondition, Nodes, PartitionView, PeerStats, RingShare, RingView, Status,
    TakeoverAnswer, Task, name_order,
};
use caskade_client::ring::{Receiving, is_in_place, receiving, role_name};
use caskade_client::units;
use serde::de::DeserializeOwned;
use serde_json::json;

use crate::args::{ClusterCommand, OrderArgs, WholeCommand};
use crate::client::{Addr, Client};
use crate::exit::Exit;
use crate::members;
use crate::output::{Output, count, row, table};

/// Runs one command.
pub(crate) async fn run(addr: &Addr, command: &ClusterCommand, out: &mut Output) -> anyhow::Result<Exit> {
    let mut client = Client::connect(addr).await?;
    let client = &mut client;
    match command {
        ClusterCommand::Status(_) if out.json => ask(client, "CASK.STATUS", out, status).await,
        ClusterCommand::Status(_) => {
            let answer = members::status(client).await?;
            out.report(status(&answer).trim_end())?;
            out.flush()?;
            Ok(Exit::Done)
        }
        ClusterCommand::Nodes { wide, .. } => {
            let status = names(client, out).await;
            ask(client, "CASK.NODES", out, |answer: &Nodes| nodes::nodes(answer, &status, *wide)).await
        }
        ClusterCommand::Ring { partitions, .. } => {
            let status = names(client, out).await;
            ask(client, "CASK.RING", out, |view: &RingView| ring(view, &status, *partitions)).await
        }
        ClusterCommand::Tasks { order: OrderArgs { pause, resume, cancel }, .. } => {
            let orders = [("PAUSE", pause), ("RESUME", resume), ("CANCEL", cancel)];
            match orders.into_iter().find_map(|(order, id)| Some((order, id.as_ref()?))) {
                Some((order, id)) => order_task(addr, order, id, out).await,
                None => {
                    let status = names(client, out).await;
                    ask(client, "CASK.TASKS", out, |list: &Vec<Task>| tasks(list, &status)).await
                }
            }
        }
        ClusterCommand::Cluster { command: WholeCommand::Takeover { yes } } => {
            let mut command = redis::cmd("CASK.TAKEOVER");
            if *yes {
                command.arg("YES");
            }
            send(client, &command, out, takeover).await
        }
    }
}

/// Returns the status with the names for a table; JSON needs none.
async fn names(client: &mut Client, out: &Output) -> Status {
    if out.json { Status::default() } else { members::names(client).await }
}

/// Returns the line below a table of a node that may have missed changes of the cluster.
fn old_state(status: &Status) -> &'static str {
    if status.lacks_lease() {
        "\nthe asked node has no lease: this is the last state that it knows; see `caskctl doctor`"
    } else {
        ""
    }
}

/// Pauses, continues or cancels a task of caskctl, which reports to one of the nodes.
async fn order_task(addr: &Addr, order: &str, id: &str, out: &mut Output) -> anyhow::Result<Exit> {
    let mut command = redis::cmd("CASK.TASK");
    command.arg(order).arg(id);
    let answers = members::send::<String>(addr, command).await?;
    let found = answers.iter().any(|answer| answer.answer.as_deref() == Ok("true"));
    if let Some(why) = answers.iter().find_map(|answer| answer.answer.as_ref().err()).filter(|_| !found) {
        anyhow::bail!("a node did not take the order: {why}; the task may continue; see `caskctl tasks`");
    }
    let text = if found { "done: it follows within a second" } else { "no task of caskctl has this id" };
    out.either(text, &json!({ "found": found }))?;
    out.flush()?;
    Ok(Exit::yes(found))
}

async fn ask<T: DeserializeOwned>(
    client: &mut Client,
    name: &str,
    out: &mut Output,
    draw: impl FnOnce(&T) -> String,
) -> anyhow::Result<Exit> {
    send(client, &redis::cmd(name), out, draw).await
}

async fn send<T: DeserializeOwned>(
    client: &mut Client,
    command: &redis::Cmd,
    out: &mut Output,
    draw: impl FnOnce(&T) -> String,
) -> anyhow::Result<Exit> {
    let json = client.question(command).await?;
    if out.json {
        out.line(&json)?;
    } else {
        let answer = client.read(&json)?;
        out.report(draw(&answer).trim_end())?;
    }
    out.flush()?;
    Ok(Exit::Done)
}

fn takeover(answer: &TakeoverAnswer) -> String {
    let next = match answer.done {
        true => "done: the node restarts and serves again within seconds; check with `caskctl status` there",
        false => "nothing was changed; to execute it, run caskctl cluster takeover --yes at the same node",
    };
    format!("{}.\n\n{next}", answer.message)
}

fn status(status: &Status) -> String {
    let is_silent = |id: &str| condition_of(status, id) == NodeCondition::Silent.word();
    let coordinator = status.coordinator.as_deref().filter(|id| !is_silent(id));
    let (name, id) = (status.name_of(&status.node_id), &status.node_id);
    let (under_replicated, unavailable) = (status.partitions_under_replicated, status.partitions_unavailable);
    let (stand_ins, rebuilt) = (status.partitions_with_stand_in, status.partitions_being_rebuilt);
    let mut text = [
        row("node", format!("{name} ({}), build {}, id {id}", status.state, status.build)),
        row("cluster", &status.cluster_id),
        row("coordinator", coordinator.map_or("unknown", |id| status.name_of(id))),
        row(
            "epoch",
            format!("{}, ring {}, generation {}", status.epoch, status.ring_hash, status.generation),
        ),
        row("copies", format!("{} of {} for new writes", status.copies_now, status.replication_factor)),
        row(
            "partitions",
            format!(
                "{under_replicated} under-replicated, {} moving, {unavailable} unavailable",
                status.partitions_moving
            ),
        ),
        row("stand-ins", format!("{stand_ins} partitions have one, {rebuilt} are being rebuilt")),
        row("voters", status.voters.iter().map(|id| status.name_of(id)).collect::<Vec<_>>().join(" ")),
        row("tasks", format!("{} running", status.tasks.len())),
    ]
    .concat();
    text.push_str(&peers(&status.peers));
    if status.log_lines_dropped > 0 {
        let dropped = status.log_lines_dropped;
        text.push_str(&row("log", format!("{dropped} lines were dropped because they could not be written")));
    }
    text.push_str(&disk(&status.disk));
    for warning in &status.warnings {
        text.push_str(&row("warning", warning));
    }
    text.push('\n');
    let member_row = |member: &MemberStatus| {
        vec![
            marked(member.label(), coordinator == Some(&member.id), member.id == status.node_id),
            member.condition.clone(),
            member.client_addr.clone(),
            member.peer_addrs.join(" "),
            or_dash(&member.zone),
            member.weight.to_string(),
            member.incarnation.to_string(),
        ]
    };
    let header = ["NODE", "STATE", "CLIENTS", "PEERS", "ZONE", ">WEIGHT", ">INCARNATION"];
    let mut members = Vec::from_iter(&status.members);
    members.index_sort_by_key(|member| name_order(&member.name));
    text + &table(&header, members.into_iter().map(member_row)) + MARKS + old_state(status)
}

/// Returns the word for the condition of a member, or a dash if it is unknown.
fn condition_of<'a>(status: &'a Status, id: &str) -> &'a str {
    status.members.iter().find(|member| member.id == id).map_or("-", |member| &member.condition)
}

/// Formats the peer connections of the asked node, and the rejections by kind since its start.
fn peers(peers: &PeerStats) -> String {
    let refused = peers.refused.iter().filter(|(_, count)| **count > 0);
    let refused: Vec<String> = refused.map(|(kind, count)| format!("{kind} {count}")).collect();
    let refused = if refused.is_empty() { "nothing".to_owned() } else { refused.join(", ") };
    let PeerStats { connected, dials_failed, calls_lost, .. } = peers;
    row(
        "peers",
        format!(
            "{connected} connected, {dials_failed} dials failed, {calls_lost} calls lost; refused: {refused}"
        ),
    )
}

/// Formats the disk space of the asked node.
fn disk(disk: &DiskStatus) -> String {
    if disk.total_bytes == 0 {
        return String::new();
    }
    let days = disk.days_left.map_or_else(String::new, |days| {
        format!(", {days:.1} days left at the rate of the last {}", units::age(disk.trend_s))
    });
    let bytes = |bytes: u64| units::bytes(bytes as f64);
    let (low, minimum) = (bytes(disk.low_bytes), bytes(disk.minimum_bytes));
    let (store, live) = (bytes(disk.store_bytes), bytes(disk.live_bytes));
    let free = format!("{}: {} of {} free", disk.state, bytes(disk.free_bytes), bytes(disk.total_bytes));
    row(
        "disk",
        format!(
            "{free}, thresholds {low} (low) and {minimum} (minimum){days}; data files {store}, live records \
             {live}"
        ),
    )
}

const MARKS: &str = "\n(* coordinator, < asked)";

fn ring(view: &RingView, status: &Status, with_partitions: bool) -> String {
    let row = |(share, receiving): (&RingShare, Receiving)| {
        let condition = condition_of(status, &share.id);
        vec![
            status.name_of(&share.id).to_owned(),
            condition.to_owned(),
            or_dash(&share.zone),
            share.weight.to_string(),
            share.copies.to_string(),
            format!("{:.1}", share.copies_ideal),
            // The last complete copy stays the primary of its partition, but serves nothing while it is down.
            if condition == NodeCondition::Down.word() { 0 } else { share.primaries }.to_string(),
            share.in_sync.to_string(),
            receiving.syncing.to_string(),
            receiving.stand_ins.to_string(),
        ]
    };
    let header = [
        "NODE",
        "STATE",
        "ZONE",
        ">WEIGHT",
        ">COPIES",
        ">IDEAL",
        ">PRIMARIES",
        ">IN-SYNC",
        ">SYNCING",
        ">STAND-IN",
    ];
    let moving = view.partitions.iter().filter(|partition| !is_in_place(partition)).count();
    let mut text = format!(
        "epoch {}, ring {}, {} copies of {} partitions, {moving} not in place\n\n{}",
        view.epoch,
        view.ring_hash,
        view.replication_factor,
        view.partitions.len(),
        table(&header, by_name(view.shares.iter().zip(receiving(view)).map(row).collect())),
    );
    if with_partitions {
        let rows = view.partitions.iter().map(|partition| partition_row(view, status, partition));
        text.push_str("\n\n");
        text.push_str(&table(&[">PARTITION", ">TERM", "REPLICAS", "RING"], rows));
    }
    text + old_state(status)
}

fn partition_row(view: &RingView, status: &Status, partition: &PartitionView) -> Vec<String> {
    let name =
        |share: &usize| view.shares.get(*share).map_or("?", |share| status.name_of(&share.id)).to_owned();
    let replica = |replica: &(usize, String)| match role_name(partition, replica) {
        "in-sync" => name(&replica.0),
        other => format!("{}({})", name(&replica.0), other.replace(' ', ",")),
    };
    vec![
        partition.partition.to_string(),
        partition.term.to_string(),
        partition.replicas.iter().map(replica).collect::<Vec<_>>().join(" "),
        partition.target.iter().map(name).collect::<Vec<_>>().join(" "),
    ]
}

fn tasks(tasks: &[Task], status: &Status) -> String {
    if tasks.is_empty() {
        return "nothing is running".to_owned();
    }
    let row = |task: &Task| {
        let figure = |text: String| if task.has_progress() { text } else { "-".to_owned() };
        let of_data = |text: String| if task.counts_data() { figure(text) } else { "-".to_owned() };
        let [bytes_done, bytes_total] = [task.bytes_done, task.bytes_total].map(|it| units::bytes(it as f64));
        vec![
            task.kind.clone(),
            status.name_of(&task.source).to_owned(),
            status.name_of(&task.target).to_owned(),
            task.phase.clone(),
            figure(format!("{}/{}", task.partitions_done, task.partitions_total)),
            of_data(format!("{}/{}", count(task.keys_done), count(task.keys_total))),
            of_data(format!("{bytes_done}/{bytes_total}")),
            of_data(units::bytes_per_s(task.bytes_per_s)),
            task.eta_s.map_or_else(|| "-".into(), |seconds| units::seconds(seconds.max(0.0).ceil() as u64)),
            task.cause.clone(),
            task.id.clone(),
        ]
    };
    let header =
        ["KIND", "FROM", "TO", "PHASE", ">PARTITIONS", ">KEYS", ">BYTES", ">RATE", ">LEFT", "CAUSE", "ID"];
    table(&header, tasks.iter().map(row))
}

fn marked(name: &str, coordinator: bool, asked: bool) -> String {
    format!("{name}{}{}", if coordinator { "*" } else { "" }, if asked { "<" } else { "" })
}

fn or_dash(text: &str) -> String {
    if text.is_empty() { "-".to_owned() } else { text.to_owned() }
}

/// Orders rows that begin with the name of a node.
fn by_name(mut rows: Vec<Vec<String>>) -> Vec<Vec<String>> {
    rows.index_sort_by_key(|row| row.first().map(|name| name_order(name)));
    rows
}

#[cfg(test)]
mod tests {
    use super::*;

    fn share(id: &str) -> RingShare {
        RingShare { id: id.into(), weight: 100, copies: 683, copies_ideal: 682.666, ..RingShare::default() }
    }

    #[test]
    fn status_shows_members_with_marks_and_warnings() {
        let member = |id: &str, state: &str| MemberStatus {
            id: id.into(),
            condition: state.into(),
            client_addr: "127.0.0.1:7900".into(),
            weight: 100,
            ..MemberStatus::default()
        };
        let text = status(&Status {
            node_id: "12D3KooWaaaaaa".into(),
            coordinator: Some("12D3KooWbbbbbb".into()),
            members: vec![member("12D3KooWaaaaaa", "up"), member("12D3KooWbbbbbb", "down")],
            partitions_under_replicated: 7,
            warnings: vec!["bbbbbb is down".into()],
            ..Status::default()
        });
        assert!(
            text.contains("7 under-replicated") && text.contains("warning      bbbbbb is down"),
            "{text}"
        );
        assert!(text.contains("aaaaaa<  up") && text.contains("bbbbbb*  down"), "{text}");
    }

    #[test]
    fn ring_counts_partitions_that_are_not_where_they_should_be() {
        let at = |replicas: &[(usize, &str)], target: &[usize]| PartitionView {
            replicas: replicas.iter().map(|(share, role)| (*share, (*role).to_owned())).collect(),
            target: target.to_vec(),
            ..PartitionView::default()
        };
        let view = RingView {
            shares: vec![share("aaaaaa"), share("bbbbbb")],
            partitions: vec![
                at(&[(0, "in-sync"), (1, "in-sync")], &[1, 0]),
                at(&[(0, "in-sync"), (1, "syncing")], &[0, 1]),
                at(&[(0, "in-sync"), (9, "away")], &[0, 1]),
            ],
            ..RingView::default()
        };
        let text = ring(&view, &Status::default(), true);
        assert!(text.contains("3 partitions, 2 not in place"), "{text}");
        assert!(text.contains("aaaaaa bbbbbb(syncing)") && text.contains("?(away)"), "{text}");
        assert!(text.contains("682.7"), "{text}");
    }

    #[test]
    fn running_task_shows_progress_and_time_left() {
        let task = Task {
            kind: "migration".into(),
            partitions_done: 3,
            partitions_total: 9,
            bytes_done: 1 << 20,
            bytes_total: 3 << 20,
            bytes_per_s: 1024.0,
            eta_s: Some(61.2),
            ..Task::default()
        };
        let text = tasks(&[task], &Status::default());
        assert!(
            text.contains("3/9") && text.contains("1.00 MiB/3.00 MiB") && text.contains("1 m 2 s"),
            "{text}"
        );
        assert_eq!(tasks(&[], &Status::default()), "nothing is running");
    }

    #[test]
    fn backup_shows_only_its_partitions() {
        let task = Task { kind: "backup".into(), partitions_done: 3, partitions_total: 9, ..Task::default() };
        let text = tasks(&[task], &Status::default());
        assert!(text.contains("3/9") && !text.contains('0'), "{text}");
    }

    #[test]
    fn move_of_a_database_shows_no_figures() {
        let text = tasks(&[Task { kind: "move-database".into(), ..Task::default() }], &Status::default());
        assert!(text.contains("move-database") && !text.contains('0'), "{text}");
    }
}
