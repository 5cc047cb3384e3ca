//! Nodes that return with an empty disk, and plans whose nodes die.

use anyhow::{Context, ensure};
use caskade_tests::prometheus::fetch;
use caskade_tests::{Builder, eventually, with_cluster};

use super::{LIMIT, SOON, Written, caskctl, list_all, lose_disk, running, start};

#[test]
fn all_machines_are_replaced_one_after_the_other_as_soon_as_each_is_ready() {
    with_cluster(Builder::new(3), LIMIT, async |cluster| {
        let written = Written::first(cluster).await?;
        let old = cluster.ids().await?;
        list_all(cluster);
        for index in 0..3 {
            let next = cluster.node((index + 1) % 3)?.status().await?.node_id;
            // The last one returns within its lease.
            if index < 2 {
                cluster.node_mut(index)?.stop().await?;
                let refused = caskctl(cluster, &["node", "can-stop", &next]).await?;
                ensure!(refused.code == Some(1) && refused.stdout.contains("1 of 3 voters"), "{refused:?}");
                written.check(cluster).await?;
            }
            lose_disk(cluster, index)?;
            start(cluster, &[index]).await?;
            let node = cluster.node(index)?;
            eventually("the node is ready", SOON, async || fetch(&node.http_addr(), "/readyz")).await?;
            let status = node.status().await?;
            ensure!(
                status.partitions_under_replicated == 0 && status.voters.contains(&status.node_id),
                "{status:#?}"
            );
        }
        cluster.wait_converged(SOON).await?;
        let new = cluster.ids().await?;
        caskctl(cluster, &["node", "can-stop", &new[0]]).await?.success()?;
        caskctl(cluster, &["plan", "replace", &old[2], &new[2], "--commit", "--wait"]).await?.success()?;
        caskctl(cluster, &["plan", "remove", &old[1], "--commit", "--wait"]).await?.success()?;
        cluster.wait_converged(SOON).await?;
        written.check(cluster).await
    });
}

#[test]
fn old_disk_that_is_mounted_again_takes_its_place_back() {
    with_cluster(Builder::new(3), LIMIT, async |cluster| {
        let mut written = Written::default();
        written.put(cluster, 0..3_000, Some(&"x".repeat(4_000))).await?;
        let ids = cluster.ids().await?;
        list_all(cluster);
        running(cluster)?.client().await?.plan(&["THROTTLE", "65536"]).await?;
        let mounted = cluster.node(2)?.data_dir();
        let aside = mounted.with_extension("aside");
        cluster.node_mut(2)?.stop().await?;
        std::fs::rename(&mounted, &aside)?;
        start(cluster, &[2]).await?;
        written.put(cluster, 0..100, None).await?;
        lose_disk(cluster, 2)?;
        std::fs::rename(&aside, &mounted)?;
        start(cluster, &[2]).await?;
        running(cluster)?.client().await?.plan(&["THROTTLE", "DEFAULT"]).await?;
        cluster.wait_converged(SOON).await?;
        ensure!(cluster.ids().await? == ids);
        written.check(cluster).await
    });
}

#[test]
fn plan_whose_new_node_dies_is_not_done_and_its_remedy_ends_it() {
    with_cluster(Builder::new(3), LIMIT, async |cluster| {
        let mut written = Written::default();
        written.put(cluster, 0..3_000, Some(&"x".repeat(4_000))).await?;
        cluster.add_node_with(&[("--weight", "0")]).await?;
        let ids = cluster.ids().await?;
        lose_disk(cluster, 2)?;
        cluster.wait_member_state(&ids[2], "down", SOON).await?;
        running(cluster)?.client().await?.plan(&["THROTTLE", "65536"]).await?;
        caskctl(cluster, &["plan", "replace", &ids[2], &ids[3], "--commit"]).await?.success()?;
        lose_disk(cluster, 3)?;
        cluster.wait_member_state(&ids[3], "down", SOON).await?;
        running(cluster)?.client().await?.plan(&["THROTTLE", "DEFAULT"]).await?;
        let waited = caskctl(cluster, &["wait", "plan"]).await?;
        ensure!(waited.code == Some(1), "{waited:?}");
        let remedy = waited
            .stdout
            .lines()
            .find_map(|line| line.split_once("plan remove "))
            .context(waited.stdout.clone())?
            .1;
        let name = remedy.split(' ').next().unwrap_or_default();
        caskctl(cluster, &["plan", "remove", name, "--commit", "--wait"]).await?.success()?;
        ensure!(running(cluster)?.status().await?.partitions_under_replicated == 0);
        written.check(cluster).await
    });
}
