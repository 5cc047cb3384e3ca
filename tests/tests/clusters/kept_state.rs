//! The memory beside the requests: the state of clients, sockets, a limit that changes, and a full node.

use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use caskade_tests::conformance::wire::Wire;
use caskade_tests::{Builder, Node, binary, eventually, run_for, tools, with_cluster, with_own_nodes};
use redis::{InfoDict, cmd};

const LIMIT: Duration = Duration::from_secs(1800);
const SOON: Duration = Duration::from_secs(90);
/// Names of 60 KB that exceed the part of one client in 128 MiB.
const NAMES: usize = 200;

/// Runs the benchmark without Redis. It fails on what it finds.
fn passes(options: &[&str]) {
    with_own_nodes(LIMIT, async || {
        tools::command("prlimit")?;
        let mut case = tools::command("python3")?;
        case.args(["-B", concat!(env!("CARGO_MANIFEST_DIR"), "/speed.py"), "kept_state", "--peer", "none"]);
        case.args(options).arg("--caskd").arg(binary("caskd")?);
        run_for(case, LIMIT).await?.success().map(drop)
    });
}

async fn figure(node: &Node, name: &str) -> Result<u64> {
    let info: InfoDict = node.client().await?.ask(cmd("INFO").arg("everything")).await?;
    info.get(name).with_context(|| format!("INFO has no {name}"))
}

fn small_node() -> Builder {
    Builder::new(1).sync("never").arg("--memory-limit", "128M")
}

fn long_name(number: usize) -> String {
    format!("--{number}:{}", "n".repeat(60_000))
}

/// Sends a command with up to [`NAMES`] long names in turn. Returns the first error.
fn refusal(wire: &mut Wire, command: &str) -> Result<Option<String>> {
    for name in (0..NAMES).map(long_name) {
        let words = command.split(' ').map(|word| if word == "NAME" { &name } else { word });
        if let Some(error) = wire.ask(&Vec::from_iter(words))?.error() {
            return Ok(Some(String::from_utf8_lossy(error).into_owned()));
        }
    }
    Ok(None)
}

#[test]
fn subscribers_that_do_not_read_fill_no_socket_and_close_no_reader() {
    passes(&["--loads", "full_sockets", "deaf_beside_prompt"]);
}

#[test]
fn all_loads_stay_within_the_limit() {
    passes(&[]);
}

#[test]
fn greedy_clients_are_refused_and_leave_others_some_state_of_each_kind() {
    with_cluster(small_node(), LIMIT, async |cluster| {
        let addr = cluster.node(0)?.addr();
        let mut greedy = Vec::new();
        for (command, error) in [
            ("WATCH NAME", "the watched keys"),
            ("SUBSCRIBE NAME", "the subscriptions"),
            ("PSUBSCRIBE NAME", "the subscriptions"),
            ("SSUBSCRIBE NAME", "the subscriptions"),
            ("CLIENT TRACKING ON BCAST PREFIX NAME", "the prefixes"),
            ("CLIENT SETNAME NAME", "cannot be longer"),
            ("CLIENT SETINFO LIB-NAME NAME", "cannot be longer"),
            ("HELLO 2 SETNAME NAME", "cannot be longer"),
        ] {
            for _ in 0..4 {
                let wire = greedy.push_mut(Wire::connect(&addr)?);
                let refusal = refusal(wire, command)?;
                ensure!(refusal.as_ref().is_some_and(|text| text.contains(error)), "{command}: {refusal:?}");
            }
            let modest = Wire::connect(&addr)?.ask(&Vec::from_iter(command.split(' ')))?;
            ensure!(modest.error().is_none(), "{command}: {modest:?}");
        }
        let mut wire = Wire::connect(&addr)?;
        ensure!(refusal(&mut wire, "SUBSCRIBE NAME")?.is_some() && wire.ask(&["GET", "key"])?.is_null());
        ensure!(refusal(&mut wire, "SCRIPT LOAD NAME")?.is_some_and(|text| text.contains("loaded scripts")));
        drop(greedy);
        eventually("the memory of the clients returns", SOON, async || {
            ensure!(wire.ask(&["SCRIPT", "LOAD", &long_name(NAMES)])?.error().is_none());
            Ok(())
        })
        .await
    });
}

#[test]
fn oldest_tracked_keys_and_scripts_of_eval_give_way() {
    with_cluster(small_node(), LIMIT, async |cluster| {
        let node = cluster.node(0)?;
        let mut wire = Wire::connect(&node.addr())?;
        wire.ask(&["CLIENT", "TRACKING", "ON"])?;
        for (command, name) in
            [("GET NAME", "tracking_total_keys"), ("EVAL NAME 0", "number_of_cached_scripts")]
        {
            ensure!(refusal(&mut wire, command)?.is_none());
            let count = figure(node, name).await?;
            ensure!((1..NAMES as u64).contains(&count), "{name}: {count}");
        }
        drop(wire);
        eventually("the keys end with their client", SOON, async || {
            ensure!(figure(node, "tracking_total_keys").await? == 0);
            Ok(())
        })
        .await
    });
}

#[test]
#[cfg(target_os = "linux")]
fn node_follows_a_limit_that_changes_while_it_runs() {
    use rustix::process::{Pid, Resource, Rlimit, getrlimit, prlimit};

    with_cluster(Builder::new(1), LIMIT, async |cluster| {
        let node = cluster.node(0)?;
        let pid = Pid::from_raw(figure(node, "process_id").await?.try_into()?);
        // The limit is half of an rlimit, less 32 MiB.
        for limit in [1500 << 20, 1600 << 20] {
            let current = Some(2 * (limit + (32 << 20)));
            prlimit(pid, Resource::Data, Rlimit { current, ..getrlimit(Resource::Data) })?;
            eventually("the node has the new limit", SOON, async || {
                ensure!(figure(node, "caskade_memory_limit_bytes").await? == limit);
                ensure!((limit / 2..limit).contains(&figure(node, "caskade_memory_pool_bytes").await?));
                Ok(())
            })
            .await?;
        }
        Ok(())
    });
}

/// Writes long keys until the node refuses them.
async fn fill(node: &Node) -> Result<()> {
    let mut client = node.client().await?;
    for batch in 0..2000 {
        let pairs = Vec::from_iter((0..100).map(|number| (format!("{{{batch}}}{number:01000}"), 1)));
        if let Err(error) = client.ask::<()>(cmd("MSET").arg(pairs)).await {
            ensure!(error.to_string().contains("used memory"), "{error}");
            return Ok(());
        }
    }
    bail!("the keys alone exceed the limit")
}

#[test]
fn full_node_reads_expires_and_deletes_its_largest_value() {
    with_cluster(small_node().arg("--index", "ordered"), LIMIT, async |cluster| {
        let node = cluster.node_mut(0)?;
        let value = "v".repeat(10_700_000);
        node.client().await?.set("large", &value).await?;
        node.stop().await?;
        node.restart().await?;
        fill(node).await?;
        let mut client = node.client().await?;
        ensure!(client.get("large").await? == Some(value));
        ensure!(client.ask::<bool>(cmd("EXPIRE").arg("large").arg(1000)).await?);
        ensure!(client.ask::<bool>(cmd("DEL").arg("large")).await?);
        eventually("writes resume", SOON, async || client.set("small", "v").await).await
    });
}

#[test]
fn node_that_restarts_without_free_memory_catches_up() {
    // The copies take minutes until the test lifts that limit.
    let builder = Builder::new(2).arg("--min-replicas-to-write", "0").arg("--migration-bytes-per-s", "64K");
    with_cluster(builder, LIMIT, async |cluster| {
        cluster.wait_converged(SOON).await?;
        let returning = 1 - cluster.wait_coordinator(SOON).await?;
        let mut client = cluster.node(1 - returning)?.client().await?;
        let records = |value: &str| {
            Vec::from_iter((0..2000).map(|number| (format!("key{number}"), value.repeat(3000))))
        };
        client.set_all(&records("old")).await?;
        cluster.node_mut(returning)?.stop().await?;
        client.set_all(&records("new")).await?;
        cluster.node_mut(returning)?.set_variable("CASKADE_MEMORY_LIMIT", Some("1M"));
        cluster.node_mut(returning)?.restart().await?;
        let is_reported = async || {
            let nodes: String = client.ask(&cmd("CASK.NODES")).await?;
            ensure!(nodes.contains(r#""memory_limit_bytes":1048576"#), "{nodes}");
            Ok(())
        };
        eventually("the coordinator has the report of the memory", SOON, is_reported).await?;
        client.ask::<()>(cmd("CONFIG").arg(&["SET", "migration_bytes_per_s", "0"])).await?;
        cluster.wait_converged(SOON).await?;
        cluster.assert_copies_equal(2).await.map(drop)
    });
}
