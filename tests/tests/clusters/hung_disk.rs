//! Disks that hang or are slow while their nodes' processes and networks are sound.

use std::process::Command;
use std::time::Duration;

use anyhow::{Result, ensure};
use caskade_api::{DISK_OVERDUE, Event, RingView};
use caskade_tests::{
    Builder, Cluster, SlowDisks, Workload, binary, eventually, keys_led_by, run, with_cluster, with_own_nodes,
};
use rustix::process::{Pid, Resource, Rlimit, getrlimit, prlimit};

const LIMIT: Duration = Duration::from_secs(240);
/// Far above `disk_timeout_ms` plus a lease.
const FAILOVER_MAX: Duration = Duration::from_secs(40);
const RETURN_MAX: Duration = Duration::from_secs(90);
const QUICK: Duration = Duration::ZERO;

/// Runs a test on three nodes with disks that it can slow down.
fn with_disks(builder: Builder, test: impl AsyncFnOnce(&mut Cluster, &SlowDisks) -> Result<()>) {
    with_own_nodes(LIMIT, async || {
        let disks = SlowDisks::new().await?;
        let mut cluster = disks.under(builder).start().await?;
        test(&mut cluster, &disks).await.inspect_err(|_| cluster.print_logs())
    });
}

/// Returns keys of different partitions whose primary is this node; each has the value `old`.
async fn keys_of(cluster: &Cluster, node: usize, count: usize) -> Result<Vec<String>> {
    let (mut client, id) = (cluster.node(node)?.client().await?, cluster.ids().await?.remove(node));
    let keys = keys_led_by(&mut client, &cluster.ring(node).await?, &id, count).await?;
    client.set_all(&keys.iter().map(|key| (key, "old")).collect::<Vec<_>>()).await?;
    Ok(keys)
}

/// Empties all partitions of a ring but those with this primary and follower. Returns how many stay.
fn keep_partitions_of(ring: &mut RingView, nodes: [&str; 2]) -> usize {
    for partition in &mut ring.partitions {
        if !partition.replicas.iter().map(|(share, _)| ring.shares[*share].id.as_str()).eq(nodes) {
            partition.replicas.clear();
        }
    }
    ring.partitions.iter().filter(|partition| !partition.replicas.is_empty()).count()
}

async fn write_eventually(cluster: &Cluster, node: usize, key: &str) -> Result<()> {
    let write = async || cluster.node(node)?.client().await?.set(key, "new").await;
    eventually(&format!("{key} takes a write"), FAILOVER_MAX, write).await
}

/// Waits until a command of `caskctl` prints this text.
async fn wait_for_output(cluster: &Cluster, node: usize, command: &str, text: &str) -> Result<()> {
    eventually(&format!("`caskctl {command}` names the cause"), FAILOVER_MAX, async || {
        let mut caskctl = Command::new(binary("caskctl")?);
        caskctl.args(["--addr", &cluster.node(node)?.addr(), command]);
        let output = run(caskctl).await?.stdout;
        ensure!(output.contains(text), "{output}");
        Ok(())
    })
    .await
}

async fn events_with(cluster: &Cluster, node: usize, text: &str) -> Result<Vec<Event>> {
    let mut events = cluster.node(node)?.client().await?.events().await?;
    events.retain(|event| event.message.contains(text));
    Ok(events)
}

async fn survive_hung_syncs(cluster: &mut Cluster, disks: &SlowDisks, victim: usize) -> Result<()> {
    let (sound, id) = ((victim + 1) % 3, cluster.ids().await?.remove(victim));
    let name = cluster.name_of(&id).await?;
    let (keys, far) = (keys_of(cluster, victim, 8).await?, keys_of(cluster, sound, 1).await?.remove(0));
    let load = Workload::new(cluster.addrs(), 6).start();
    load.wait_for(100, FAILOVER_MAX).await?;
    disks.delay(victim, SlowDisks::HUNG, QUICK)?;

    let mut transaction = redis::pipe();
    transaction.atomic().set(&keys[0], "both").set(&far, "both");
    // Its outcome does not matter: it must not keep the key of the sound nodes locked.
    drop(cluster.node(sound)?.client().await?.pipeline::<()>(&transaction).await);
    for key in keys.iter().chain([&far]) {
        write_eventually(cluster, sound, key).await?;
    }
    let cause = format!("the disk of node {name} is overdue");
    for (node, command) in [(sound, "health"), (sound, "doctor"), (sound, "events"), (victim, "status")] {
        load.slowly(wait_for_output(cluster, node, command, &cause)).await?;
    }

    disks.delay(victim, QUICK, QUICK)?;
    let history = load.stop().await?;
    cluster.wait_converged(RETURN_MAX).await?;
    cluster.assert_copies_equal(2).await?;
    let mut client = cluster.node(victim)?.client().await?;
    ensure!(client.get_all(&keys).await?.iter().all(|value| value.as_deref() == Some(b"new")));
    history.check(&mut client).await
}

#[test]
fn node_whose_syncs_hang_gives_its_partitions_away_says_so_and_returns() {
    with_disks(Builder::new(3), async |cluster, disks| {
        let victim = (cluster.coordinator().await? + 1) % 3;
        survive_hung_syncs(cluster, disks, victim).await
    });
}

#[test]
fn coordinator_whose_syncs_hang_gives_its_partitions_away_says_so_and_returns() {
    with_disks(Builder::new(3), async |cluster, disks| {
        let victim = cluster.coordinator().await?;
        survive_hung_syncs(cluster, disks, victim).await
    });
}

#[test]
fn node_whose_reads_hang_gives_its_partitions_away_and_returns() {
    let builder = Builder::new(3).variable("CASKADE_MAP_FILES", "false");
    with_disks(builder, async |cluster, disks| {
        let victim = (cluster.coordinator().await? + 1) % 3;
        let (sound, id) = ((victim + 1) % 3, cluster.ids().await?.remove(victim));
        let cause = format!("disk of node {} is overdue", cluster.name_of(&id).await?);
        let key = keys_of(cluster, victim, 1).await?.remove(0);
        disks.delay(victim, QUICK, SlowDisks::HUNG)?;
        let (mut client, asked) = (cluster.node(victim)?.client().await?, key.clone());
        let reading = tokio::spawn(async move { client.get(&asked).await });
        wait_for_output(cluster, sound, "health", &cause).await?;
        write_eventually(cluster, sound, &key).await?;
        disks.delay(victim, QUICK, QUICK)?;
        reading.abort();
        cluster.wait_converged(RETURN_MAX).await?;
        ensure!(cluster.node(victim)?.client().await?.get(&key).await?.as_deref() == Some("new"));
        Ok(())
    });
}

#[test]
fn if_all_disks_hang_no_node_resigns_reads_continue_and_writes_end_with_an_error() {
    with_disks(Builder::new(3), async |cluster, disks| {
        let (key, epoch) = (keys_of(cluster, 0, 1).await?.remove(0), cluster.node(0)?.status().await?.epoch);
        (0..3).try_for_each(|node| disks.delay(node, SlowDisks::HUNG, QUICK))?;
        // The node of the client is the primary: no other node's time-out ends this write.
        let write = cluster.node(0)?.client().await?.set(&key, "new").await;
        ensure!(
            write.as_ref().is_err_and(|error| format!("{error:#}").contains("may or may not")),
            "{write:?}"
        );
        wait_for_output(cluster, 1, "health", "the disks of 3 nodes are overdue").await?;
        ensure!(cluster.node(2)?.client().await?.get(&key).await?.as_deref() == Some("old"));
        let status = cluster.node(0)?.status().await?;
        ensure!(status.epoch == epoch && status.disk.state == DISK_OVERDUE, "{status:#?}");
        for node in 0..3 {
            ensure!(events_with(cluster, node, "gives its partitions").await?.is_empty());
        }
        (0..3).try_for_each(|node| disks.delay(node, QUICK, QUICK))?;
        write_eventually(cluster, 0, &key).await?;
        cluster.wait_converged(RETURN_MAX).await
    });
}

#[test]
fn slow_follower_stays_out_of_all_partitions_until_it_is_quick() {
    // With this limit the slow node never resigns: only its primaries can keep it out.
    let builder = Builder::new(3).variable("CASKADE_DISK_TIMEOUT_MS", "3600000");
    with_disks(builder, async |cluster, disks| {
        let primary = cluster.coordinator().await?;
        let (slow, ids) = ((primary + 1) % 3, cluster.ids().await?);
        let mut client = cluster.node(primary)?.client().await?;
        // Ids and the order of the joins decide whether the slow node follows in 85 partitions, or in 257.
        let mut ring = client.ring().await?;
        let shared = keep_partitions_of(&mut ring, [&ids[primary], &ids[slow]]);
        let keys = keys_led_by(&mut client, &ring, &ids[primary], 16).await?;
        ensure!(shared > keys.len(), "some partitions must get no write");
        disks.delay(slow, Duration::from_secs(6), QUICK)?;
        let out = eventually("the slow node is out of all partitions", FAILOVER_MAX, async || {
            let mut client = cluster.node(primary)?.client().await?;
            client.set(&keys[0], "new").await?;
            let status = client.status().await?;
            ensure!(status.partitions_under_replicated as usize == shared, "of {shared}: {status:#?}");
            Ok(status)
        })
        .await?;
        // Each return and each removal of a replica is an entry of the log. The time covers the first pause
        // twice; a longer one only strengthens the test.
        for key in keys.iter().cycle().take(24) {
            client.set(key, "newer").await?;
            tokio::time::sleep(Duration::from_millis(500)).await;
        }
        let later = cluster.node(primary)?.status().await?;
        ensure!(later.epoch == out.epoch, "the slow node was tried again: {:#?}", client.events().await?);
        ensure!(events_with(cluster, primary, "too slowly").await?.len() == 1);

        disks.delay(slow, QUICK, QUICK)?;
        cluster.wait_converged(RETURN_MAX).await?;
        cluster.assert_copies_equal(2).await.map(drop)
    });
}

#[test]
fn primary_whose_writes_keep_waiting_for_a_descriptor_gives_its_partitions_away_and_returns() {
    let builder = Builder::new(3).arg("--max-file-size", "1M").arg("--max-value-bytes", "1M");
    with_cluster(builder, LIMIT, async |cluster| {
        let (keys, mut client) = (keys_of(cluster, 2, 2).await?, cluster.node(2)?.client().await?);
        // This value fills its file, so that the next write must open one.
        client.set(&keys[0], &"v".repeat(1 << 20)).await?;
        let info: redis::InfoDict = client.ask(redis::cmd("INFO").arg("server")).await?;
        let pid = info.get("process_id").and_then(Pid::from_raw);
        ensure!(pid.is_some(), "INFO names no process");
        let former =
            prlimit(pid, Resource::Nofile, Rlimit { current: Some(0), ..getrlimit(Resource::Nofile) })?;
        let value = "w".repeat(1 << 20);
        let write = async || cluster.node(0)?.client().await?.set(&keys[1], &value).await;
        // A background write may have opened the next file already, which the first of these fills.
        for _ in 0..2 {
            eventually("another node takes the write", FAILOVER_MAX, write).await?;
        }
        prlimit(pid, Resource::Nofile, former)?;
        wait_for_output(cluster, 2, "events", "writes wait for a file descriptor").await?;
        cluster.wait_converged(RETURN_MAX).await?;
        cluster.assert_copies_equal(2).await?;
        ensure!(client.get(&keys[1]).await? == Some(value));
        Ok(())
    });
}
