//! Random sequences of seven stops, crashes and starts, one of which loses a disk.
//!
//! `CASKADE_SEQUENCES` sets their number, and `CASKADE_CHAOS_SEED` the first one.

use std::io::Write as _;

use anyhow::{Context, Result};
use caskade_api::GiveUpAnswer;
use caskade_tests::{Builder, Cluster, Workload, eventually, size, with_cluster};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::{LIMIT, SOON, Written, caskctl, lose_disk, running};

const EVENTS: usize = 7;
/// The line with which a node leaves a partition to the operator.
const UNPROVEN: &str = "in flight at a crash";

#[test]
fn none_loses_a_write_or_needs_an_operator() {
    for_each_seed(async |cluster, seed| play(cluster, seed, false).await?.check(cluster).await);
}

#[test]
fn none_loses_a_write_with_writes_in_flight() {
    for_each_seed(async |cluster, seed| {
        let load = Workload::new(cluster.addrs(), 4).seed(seed).start();
        load.wait_for(100, SOON).await?;
        let written = play(cluster, seed, true).await?;
        let history = load.stop().await?;
        eventually("all partitions are served", SOON, async || {
            if is_unproven(cluster)
                && let Ok(preview) =
                    caskctl(cluster, &["partition", "give-up", "all", "--json"]).await?.success()
            {
                let words = serde_json::from_str::<GiveUpAnswer>(&preview)?.confirmation;
                caskctl(cluster, &["partition", "give-up", "all", "--confirm", &words]).await?.success()?;
                writeln!(std::io::stderr(), "sequence {seed} needed a give-up")?;
            }
            serves_all(cluster).await
        })
        .await?;
        written.check(cluster).await?;
        history.check(&mut running(cluster)?.client().await?).await
    });
}

fn for_each_seed(test: impl AsyncFn(&mut Cluster, u64) -> Result<()>) {
    for seed in (size("CASKADE_CHAOS_SEED", 1)..).take(size("CASKADE_SEQUENCES", 1)) {
        let builder = Builder::new(3).arg("--rebuild-delay-ms", "8000");
        let builder = if seed % 3 == 0 { builder.arg("--together", "0") } else { builder };
        with_cluster(builder, LIMIT, async |cluster| {
            test(cluster, seed).await.with_context(|| format!("sequence {seed}"))
        });
    }
}

/// Plays the events, with writes whenever two nodes run. In the end both nodes with a disk run.
async fn play(cluster: &mut Cluster, seed: u64, may_wait: bool) -> Result<Written> {
    let mut rng = StdRng::seed_from_u64(seed);
    let mut written = Written::first(cluster).await?;
    let mut with_disk = vec![0, 1, 2];
    let loss = rng.random_range(0..EVENTS);
    for event in 0..EVENTS {
        let at = rng.random_range(0..with_disk.len());
        let node = cluster.node_mut(with_disk[at])?;
        match (node.is_running(), rng.random::<bool>()) {
            _ if event == loss => lose_disk(cluster, with_disk.remove(at))?,
            (false, _) => node.spawn()?,
            // A process that has only just begun has no handler for the signal.
            (true, true) if node.status().await.is_ok() => node.stop().await?,
            (true, _) => node.kill9()?,
        }
        let first = rng.random_range(0..400);
        if cluster.nodes().iter().filter(|node| node.is_running()).count() < 2 {
            continue;
        }
        let is_served = eventually("two nodes serve all partitions", SOON, async || {
            if may_wait && is_unproven(cluster) {
                Ok(false)
            } else {
                serves_all(cluster).await.map(|()| true)
            }
        });
        if is_served.await.with_context(|| format!("after event {event}"))? {
            written.put(cluster, first..first + 50, None).await?;
            written.put(cluster, first + 50..first + 150, Some(&format!("after event {event}"))).await?;
        }
    }
    for index in with_disk {
        if !cluster.node(index)?.is_running() {
            cluster.node_mut(index)?.spawn()?;
        }
    }
    Ok(written)
}

fn is_unproven(cluster: &Cluster) -> bool {
    cluster.nodes().iter().any(|node| node.log().contains(UNPROVEN))
}

async fn serves_all(cluster: &Cluster) -> Result<()> {
    let count = cluster.nodes().iter().filter(|node| node.is_running()).count();
    for node in cluster.nodes().iter().filter(|node| node.is_running()) {
        let status = node.status().await?;
        let up = status.members.iter().filter(|member| member.state == "up").count();
        anyhow::ensure!(
            !status.lacks_lease() && up == count && status.partitions_unavailable == 0,
            "{:?}",
            status.warnings
        );
    }
    Ok(())
}
