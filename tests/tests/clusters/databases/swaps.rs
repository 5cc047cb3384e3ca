//! SWAPDB is one step for the clients of all nodes, also under load and when nodes fail.

use std::sync::atomic::{AtomicBool, Ordering};

use anyhow::{Context as _, Result, ensure};
use caskade_tests::conformance::wire::Wire;
use caskade_tests::{Builder, Cluster, eventually, with_cluster};

use super::{LIMIT, ask, memcached, shown, talk};

const SWAPS: usize = 11;

#[test]
fn swap_is_one_step_on_all_nodes_and_survives_their_failures() {
    with_cluster(Builder::new(3).sync("never"), LIMIT, async |cluster| {
        let addrs = cluster.addrs();
        tokio::task::block_in_place(|| swap_under_load(&addrs))?;
        ensure!(memcached(cluster, "get name\r\n")? == "VALUE name 0 5");
        swap_needs_all_nodes(cluster).await
    });
}

/// Writes a key. Returns the name of the database that it went to, unless the transaction has failed.
fn write(wire: &mut Wire, key: &str) -> Result<Option<String>> {
    talk(wire, &[("MULTI", "OK"), ("GET name", "QUEUED"), (&format!("SET {key} 1"), "QUEUED")])?;
    let reply = shown(&wire.ask(&["EXEC"])?);
    Ok(reply.strip_suffix(" OK").map(str::to_owned))
}

/// Each database has a key with its name. Writers note the name beside which their keys were written.
fn swap_under_load(addrs: &[String]) -> Result<()> {
    let mut wires = addrs.iter().map(|addr| Wire::connect(addr)).collect::<Result<Vec<_>>>()?;
    talk(&mut wires[0], &[("SET name green", "OK"), ("MOVE name 1", "1"), ("SET name blue", "OK")])?;
    let is_over = AtomicBool::new(false);
    let writes = |(number, addr): (usize, &String)| {
        let (mut wire, mut written) = (Wire::connect(addr)?, Vec::new());
        for key in (0..).map(|count| format!("k{number}-{count}")) {
            written.extend(write(&mut wire, &key)?.map(|name| (key, name)));
            if is_over.load(Ordering::Relaxed) {
                break;
            }
        }
        anyhow::Ok(written)
    };
    let written = std::thread::scope(|scope| {
        let writers: Vec<_> = addrs.iter().enumerate().map(|it| scope.spawn(move || writes(it))).collect();
        let swapped = (0..SWAPS).try_for_each(|round| {
            talk(&mut wires[round % 3], &[("SWAPDB 0 1", "OK")])?;
            wires.iter_mut().try_for_each(|wire| talk(wire, &[("GET name", ["green", "blue"][round % 2])]))
        });
        is_over.store(true, Ordering::Relaxed);
        let written = writers.into_iter().map(|writer| writer.join().ok().context("a writer")?);
        swapped.and(written.collect::<Result<Vec<_>>>())
    })?;
    for (database, name) in [("0", "green"), ("1", "blue")] {
        let keys = written.iter().flatten().filter(|(_, seen)| seen == name).map(|(key, _)| key.as_str());
        let keys: Vec<&str> = keys.chain(["name"]).collect();
        let exists = format!("EXISTS {}", keys.join(" "));
        talk(&mut wires[1], &[(&format!("SELECT {database}"), "OK"), (&exists, &keys.len().to_string())])?;
    }
    Ok(())
}

async fn swap_needs_all_nodes(cluster: &mut Cluster) -> Result<()> {
    let mut wire = Wire::connect(&cluster.node(0)?.addr())?;
    cluster.node_mut(2)?.kill9()?;
    eventually("the swap is refused", LIMIT, async || {
        let reply = shown(&wire.ask(&["SWAPDB", "0", "1"])?);
        ensure!(reply.contains("needs all nodes"), "{reply}");
        Ok(())
    })
    .await?;
    talk(&mut wire, &[("GET name", "green")])?;
    cluster.node_mut(2)?.restart().await?;
    talk(&mut Wire::connect(&cluster.node(2)?.addr())?, &[("GET name", "green"), ("SWAPDB 1 0", "OK")])?;
    cluster.kill9_all()?;
    cluster.restart_all().await?;
    for addr in cluster.addrs() {
        ensure!(ask(&mut Wire::connect(&addr)?, "GET name")? == "blue");
    }
    Ok(())
}
