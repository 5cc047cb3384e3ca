//! Scenes about changes of the users, functions, settings and limits, and a node that lacks them.

use std::time::Duration;

use caskade_config::Settings;
use rand::rngs::StdRng;

use super::cluster::{SceneCluster, Traces, sleep_ms};
use crate::faults::Fault;
use crate::resp::reply::{Reply, Words, lines, words};
use crate::resp::stage::demand;
use crate::resp::wire::Wire;

/// Time for which a node lags without losing its grant.
const SHORT_LAG_MS: u64 = 300;
const ALICE: &str = "ACL SETUSER alice on >first ~* &* +@all";

/// Each kind of change, a command that shows it, and a part of that command's reply. `LOAD` loads a function
/// with this result.
const CHANGES: [(&str, &str, &str); 15] = [
    (ALICE, "AUTH alice first", "OK"),
    ("ACL DELUSER alice", "AUTH alice first", "WRONGPASS"),
    ("LOAD v1", "FCALL version 0", "v1"),
    ("LOAD v2", "FCALL version 0", "v2"),
    ("FUNCTION DELETE versions", "FCALL version 0", "not found"),
    ("LOAD v3", "FCALL version 0", "v3"),
    ("FUNCTION FLUSH", "FCALL version 0", "not found"),
    ("CASK.CONFIG SET slowlog-max-len 777", "CONFIG GET slowlog-max-len", "777"),
    ("CASK.CONFIG RESET slowlog-max-len", "CONFIG GET slowlog-max-len", "128"),
    ("CONFIG SET min-replicas-to-write 2", "CONFIG GET min-replicas-to-write", "\"2\""),
    ("CASK.BACKUP 4711", "CASK.BACKUP", "4711"),
    ("CASK.DATABASES LIMIT 0 7654321 noeviction", "CONFIG GET maxmemory", "7654321"),
    ("CASK.PLAN THROTTLE 1234567", "CASK.PLAN STATUS", "1234567"),
    ("CASK.PLAN AUTO OFF", "CASK.PLAN STATUS", "auto_rebalance\\\":false"),
    ("CASK.PLAN STAGE REPLICAS 3", "CASK.PLAN STATUS", "REPLICAS 3"),
];

fn command(line: &str) -> Words {
    let Some(version) = line.strip_prefix("LOAD ") else { return words(line) };
    let code =
        format!("#!lua name=versions\nredis.register_function('version', function() return '{version}' end)");
    [words("FUNCTION LOAD REPLACE"), vec![code]].concat()
}

/// Sends a change once. Returns whether it is acknowledged, because the log loses some of its answers.
async fn try_change(wire: &mut Wire, line: &str) -> Result<bool, String> {
    match wire.exchange(&[command(line)]).await.pop() {
        Some(Reply::Error(text)) if text.contains("was lost") || text.contains("did not confirm") => {
            Ok(false)
        }
        reply @ (None | Some(Reply::Error(_))) => Err(format!("{line} gets {reply:?}")),
        Some(_) => Ok(true),
    }
}

/// Repeats a change until it is acknowledged.
async fn change(wire: &mut Wire, line: &str) -> Result<(), String> {
    while !try_change(wire, line).await? {}
    Ok(())
}

/// Returns three nodes, a connection to their coordinator, and another node.
async fn form(rng: &mut StdRng, traces: &Traces) -> Result<(SceneCluster, Wire, usize), String> {
    let cluster = SceneCluster::form(rng, traces, 3, Settings::default()).await?;
    let coordinator = cluster.coordinator();
    let operator = cluster.site.connect_steadily(coordinator)?;
    Ok((cluster, operator, (coordinator + 1) % 3))
}

fn lag_shortly(cluster: &SceneCluster, node: usize) {
    let id = cluster.id(node);
    let log = cluster.world().log.clone();
    log.hold_states(id, true);
    tokio::spawn(async move {
        sleep_ms(SHORT_LAG_MS).await;
        log.hold_states(id, false);
    });
}

async fn log_in(cluster: &SceneCluster, node: usize) -> Result<Wire, String> {
    let mut wire = cluster.site.connect_steadily(node)?;
    let reply = wire.ask("AUTH alice first").await;
    demand(reply == Some(Reply::text("OK")), || format!("the log-in gets {reply:?}")).map(|()| wire)
}

/// Fails unless a client without rights has got an error, or has lost its connection.
fn demand_refusal(what: &str, reply: Option<&Reply>) -> Result<(), String> {
    demand(reply.is_none_or(|reply| reply.code().is_some()), || format!("{what} gets {reply:?}"))
}

pub(super) async fn each_change_meets_a_node_that_lags(
    rng: &mut StdRng,
    traces: &Traces,
) -> Result<(), String> {
    let (cluster, mut operator, node) = form(rng, traces).await?;
    for (line, look, expected) in CHANGES {
        lag_shortly(&cluster, node);
        if try_change(&mut operator, line).await? {
            let shown = format!("{:?}", cluster.site.connect_steadily(node)?.ask(look).await);
            demand(shown.contains(expected), || format!("after {line}, {look} gets {shown}"))?;
        }
        sleep_ms(3 * SHORT_LAG_MS).await;
    }
    Ok(())
}

pub(super) async fn user_is_deleted_while_a_node_with_a_lease_lags(
    rng: &mut StdRng,
    traces: &Traces,
) -> Result<(), String> {
    let (cluster, mut operator, node) = form(rng, traces).await?;
    change(&mut operator, ALICE).await?;
    let mut reader = log_in(&cluster, node).await?;
    let (mut subscriber, mut worker) = (log_in(&cluster, node).await?, log_in(&cluster, node).await?);
    subscriber.ask("SUBSCRIBE news").await;
    worker.send(&[words("BLPOP jobs 0")]);
    sleep_ms(100).await;
    cluster.hold_states(node, true);
    change(&mut operator, "ACL DELUSER alice").await?;
    // As a primary it would apply former limits and settings to the requests of other nodes.
    let plane = cluster.plane(node)?;
    demand(!plane.has_lease(), || "the node has a lease without the change".to_owned())?;
    // Their replies do not matter: the node that lags may be their primary, and loses its lease.
    operator.exchange(&lines("PUBLISH news secret; RPUSH jobs secret; SET key secret")).await;
    demand_refusal("GET", reader.ask("GET key").await.as_ref())?;
    let stale = log_in(&cluster, node).await?.exchange(&lines("READONLY; GET key")).await;
    demand_refusal("a stale read", stale.get(1))?;
    for (what, wire) in [("the subscriber", &mut subscriber), ("BLPOP", &mut worker)] {
        demand_refusal(what, wire.read_within(Duration::from_secs(1)).await.as_ref())?;
    }
    Ok(())
}

pub(super) async fn first_password_meets_a_node_without_its_coordinator(
    rng: &mut StdRng,
    traces: &Traces,
) -> Result<(), String> {
    let (cluster, mut operator, node) = form(rng, traces).await?;
    let (coordinator, id) = (cluster.coordinator(), cluster.id(node));
    cluster.apply(&[Fault::Block(node, coordinator), Fault::Block(coordinator, node)]);
    cluster.until_committed("the node is down", |state| !state.is_up(id)).await?;
    let third = (node + 1) % 3;
    let mut keys = (0..).map(|number: u32| format!("k{number}"));
    let key = keys.find(|key| cluster.site.copies_of(key).1[0] == third).unwrap_or_default();
    // The other voter confirms that nothing has changed, so the node still forwards.
    let mut client = cluster.site.connect_steadily(node)?;
    let served = client.ask("EVAL return(1) 0").await;
    demand(served == Some(Reply::Int(1)), || format!("before any change, a script gets {served:?}"))?;
    change(&mut operator, "ACL SETUSER default >password").await?;
    let mut stranger = cluster.site.connect_steadily(node)?;
    for line in ["EVAL return(1) 0", &format!("SET {key} 1"), "ACL SETUSER default nopass"] {
        demand_refusal(line, stranger.ask(line).await.as_ref())?;
    }
    cluster.ask(node, "CASK.STATUS").await.map(drop)
}

pub(super) async fn former_password_logs_in_at_a_node_that_lags(
    rng: &mut StdRng,
    traces: &Traces,
) -> Result<(), String> {
    let (cluster, mut operator, node) = form(rng, traces).await?;
    change(&mut operator, ALICE).await?;
    cluster.hold_states(node, true);
    change(&mut operator, "ACL SETUSER alice resetpass >second").await?;
    let mut late = log_in(&cluster, node).await?;
    cluster.hold_states(node, false);
    demand_refusal("a log-in by the former password", late.ask("GET key").await.as_ref())
}

pub(super) async fn former_library_is_loaded_at_a_node_that_lags(
    rng: &mut StdRng,
    traces: &Traces,
) -> Result<(), String> {
    let (cluster, mut operator, node) = form(rng, traces).await?;
    let version = async || cluster.ask(cluster.coordinator(), "FCALL version 0").await;
    change(&mut operator, "LOAD v1").await?;
    lag_shortly(&cluster, node);
    operator.send(&[command("LOAD v2")]);
    while version().await? != Reply::text("v2") {
        sleep_ms(1).await;
    }
    change(&mut cluster.site.connect_steadily(node)?, "LOAD v1").await?;
    let last = version().await?;
    demand(last == Reply::text("v1"), || format!("v1 was loaded last, and the function returns {last:?}"))
}
