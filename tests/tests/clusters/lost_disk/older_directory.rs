//! The keys of a last copy that went back wait for the newer copies, or for an operator.

use anyhow::{Context, Result, ensure};
use caskade_tests::{Builder, Cluster, eventually, with_cluster};
use futures::future::join_all;
use redis::cmd;

use super::{LIMIT, SOON, caskctl, copy_folder, lose_disk, running, start};

const COUNTERS: usize = 60;
const RESTORED: usize = 1;
const ABSENT: usize = 2;

/// Increments all counters at once, and returns their new values; `None` for a refusal.
async fn increment(cluster: &Cluster) -> Result<Vec<Option<u32>>> {
    let node = running(cluster)?;
    let one = async |number: usize| -> Result<Option<u32>> {
        match node.client().await?.ask(cmd("INCR").arg(format!("counter:{number}"))).await {
            Err(error) if format!("{error:#}").contains("nothing was done") => Ok(None),
            value => Ok(Some(value?)),
        }
    };
    join_all((0..COUNTERS).map(one)).await.into_iter().collect()
}

/// Sets all counters to 2, stops a node, and starts another one from a directory in which they are 1.
async fn go_back(cluster: &mut Cluster) -> Result<()> {
    let ids = cluster.ids().await?;
    ensure!(increment(cluster).await? == [Some(1); COUNTERS]);
    let files = cluster.node(RESTORED)?.data_dir();
    let copy = files.with_extension("copy");
    cluster.node_mut(RESTORED)?.stop().await?;
    copy_folder(&files, &copy)?;
    start(cluster, &[RESTORED]).await?;
    cluster.wait_converged(SOON).await?;
    ensure!(increment(cluster).await? == [Some(2); COUNTERS]);
    cluster.node_mut(ABSENT)?.stop().await?;
    cluster.wait_member_state(&ids[ABSENT], "down", SOON).await?;
    lose_disk(cluster, RESTORED)?;
    std::fs::rename(copy, files)?;
    cluster.node_mut(RESTORED)?.serve_alone();
    start(cluster, &[RESTORED]).await?;
    cluster.wait_event(0, "started from a copy of its data directory", SOON).await
}

async fn wait_until_served(cluster: &Cluster) -> Result<()> {
    eventually("all partitions are served", SOON, async || {
        ensure!(running(cluster)?.status().await?.partitions_unavailable == 0);
        Ok(())
    })
    .await
}

#[test]
fn counters_of_an_older_last_copy_wait_for_the_node_that_is_down_and_lose_no_increment() {
    with_cluster(Builder::new(3), LIMIT, async |cluster| {
        go_back(cluster).await?;
        let third = increment(cluster).await?;
        ensure!(third.iter().flatten().all(|value| *value == 3) && third.contains(&None), "{third:?}");
        let findings = caskctl(cluster, &["doctor"]).await?.stdout;
        ensure!(findings.contains("keys-unavailable"), "{findings}");

        start(cluster, &[ABSENT]).await?;
        cluster.wait_converged(SOON).await?;
        let expected = Vec::from_iter(third.iter().map(|value| Some(value.unwrap_or(2) + 1)));
        let found = increment(cluster).await?;
        ensure!(found == expected, "{found:?}");
        Ok(())
    });
}

#[test]
fn give_up_serves_an_older_last_copy_and_the_untouched_keys_are_merged_later() {
    with_cluster(Builder::new(3), LIMIT, async |cluster| {
        go_back(cluster).await?;
        // Its confirmation counts the partitions, so the running copies must be merged before it.
        eventually("the partitions are given up", SOON, async || {
            let preview = caskctl(cluster, &["partition", "give-up", "all"]).await?.stdout;
            ensure!(preview.contains("older directory"), "{preview}");
            let words = preview.rsplit('\'').nth(1).context("no confirmation")?;
            caskctl(cluster, &["partition", "give-up", "all", "--confirm", words]).await?.success()
        })
        .await?;
        wait_until_served(cluster).await?;
        cluster.wait_event(0, ": clients may read older values", SOON).await?;
        let keys = Vec::from_iter((0..COUNTERS).map(|number| format!("counter:{number}")));
        let read = running(cluster)?.client().await?.get_all(&keys).await?;
        ensure!(read.contains(&Some(b"1".to_vec())), "{read:?}");

        start(cluster, &[ABSENT]).await?;
        cluster.wait_converged(SOON).await?;
        ensure!(increment(cluster).await? == [Some(3); COUNTERS]);
        Ok(())
    });
}
