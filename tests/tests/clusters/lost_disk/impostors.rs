//! Copied directories and empty nodes never displace the real cluster.

use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};

use caskade_tests::{Builder, Cluster, binary, run, tools, wait_for_log, with_cluster};
use redis::cmd;

use super::{LIMIT, SOON, Written, copy_folder, list_all, lose_disk, running, start};

/// Returns nodes at other ports, with copies of the directories and of the secret, and their own bootstrap
/// list.
async fn clone_of(cluster: &mut Cluster) -> Result<Cluster> {
    let mut clone = Builder::new(3).prepare()?;
    std::fs::copy(cluster.secret_file(), clone.secret_file())?;
    list_all(&mut clone);
    for (node, copy) in cluster.nodes_mut().iter_mut().zip(clone.nodes()) {
        let mut command = tools::command("cp")?;
        command.arg("-RpT").arg(node.data_dir()).arg(copy.data_dir());
        // As a snapshot of the volume, which sees no file vanish.
        node.pause()?;
        let copied = run(command).await;
        node.resume()?;
        copied?.success()?;
    }
    Ok(clone)
}

#[test]
fn copies_of_running_nodes_stop_and_become_a_separate_cluster_with_their_own_secret() {
    with_cluster(Builder::new(3), LIMIT, async |cluster| {
        let copied = Written::first(cluster).await?;
        let mut staging = clone_of(cluster).await?;
        let mut unseen = clone_of(cluster).await?;
        let mut written = Written(copied.0.clone());
        written.change(cluster).await?;
        for index in 0..3 {
            staging.node_mut(index)?.spawn()?;
            let reason = staging.node_mut(index)?.wait_end(SOON).await?.refusal()?;
            ensure!(reason.contains("is a copy") && reason.contains("new --cluster-secret-file"), "{reason}");
            cluster.wait_event(index, "a copy of the data directory", SOON).await?;
        }
        cluster.node_mut(2)?.restart().await?;
        cluster.wait_converged(SOON).await?;
        cluster.node_mut(2)?.stop().await?;
        staging.node_mut(2)?.spawn()?;
        let reason = staging.node_mut(2)?.wait_end(SOON).await?.refusal()?;
        ensure!(reason.contains("has found the original node") && reason.contains("copy.kept"), "{reason}");
        let mut check = Command::new(binary("caskd")?);
        check.args(staging.node(2)?.command_line()).arg("check");
        let checked = run(check).await?;
        ensure!(checked.code == Some(1) && checked.stdout.contains("copy.kept"), "{checked:?}");
        // These copies have never met their originals, and their list names only each other.
        unseen.nodes_mut().iter_mut().try_for_each(|node| node.spawn())?;
        let reason = unseen.node_mut(2)?.wait_end(SOON).await?.refusal()?;
        ensure!(reason.contains("at another address") && reason.contains("--bootstrap"), "{reason}");
        unseen.node_mut(2)?.set_bootstrap(None);
        unseen.node_mut(2)?.spawn()?;
        let reason = unseen.node_mut(2)?.wait_end(SOON).await?.refusal()?;
        ensure!(reason.contains("at another address"), "{reason}");

        std::fs::write(staging.secret_file(), "the secret of the staging cluster")?;
        start(&mut staging, &[0, 1, 2]).await?;
        staging.wait_converged(SOON).await?;
        copied.check(&staging).await?;
        running(&staging)?.client().await?.ask::<()>(&cmd("FLUSHALL")).await?;
        written.check(cluster).await
    });
}

#[test]
fn copy_takes_no_other_starting_copy_for_a_listed_member() {
    with_cluster(Builder::new(3), LIMIT, async |cluster| {
        let mut copies = clone_of(cluster).await?;
        // Each copy waits two seconds for this node, so the second one listens when the first reads its list.
        cluster.node_mut(2)?.pause()?;
        copies.node_mut(2)?.spawn()?;
        tokio::time::sleep(Duration::from_secs(1)).await;
        copies.node_mut(0)?.spawn()?;
        let reason = copies.node_mut(2)?.wait_end(SOON).await?.refusal()?;
        ensure!(reason.contains("at another address"), "{reason}");
        Ok(())
    });
}

#[test]
fn copy_of_a_stopped_node_joins_at_another_address_only_through_a_listed_member() {
    with_cluster(Builder::new(3), LIMIT, async |cluster| {
        let written = Written::first(cluster).await?;
        let ids = cluster.ids().await?;
        let member = cluster.node(0)?.peer_addr();
        let node = cluster.node_mut(2)?;
        node.stop().await?;
        node.take_new_ports()?;
        node.set_bootstrap(None);
        let original = node.data_dir().with_extension("original");
        // A snapshot of a volume keeps even the times at which the files were created.
        for is_snapshot in [true, false] {
            if !is_snapshot {
                std::fs::rename(node.data_dir(), &original)?;
                copy_folder(&original, &node.data_dir())?;
            }
            node.spawn()?;
            let reason = node.wait_end(SOON).await?.refusal()?;
            ensure!(reason.contains("may be a copy") && reason.contains("--bootstrap"), "{reason}");
        }
        node.set_bootstrap(Some(member));
        start(cluster, &[2]).await?;
        cluster.wait_converged(SOON).await?;
        ensure!(cluster.ids().await? == ids);
        written.check(cluster).await
    });
}

/// Starts the first node with an empty directory and the `--bootstrap` that its refusal names.
async fn follow_remedy(cluster: &mut Cluster, reason: &str) -> Result<()> {
    let named = reason.split_once("`--bootstrap ").and_then(|(_, rest)| rest.split_once('`'));
    cluster.node_mut(0)?.set_bootstrap(Some(named.context(reason.to_owned())?.0.to_owned()));
    start(cluster, &[0]).await?;
    cluster.wait_converged(SOON).await
}

#[test]
fn first_node_without_a_list_founds_nothing_while_the_others_run() {
    with_cluster(Builder::new(3), LIMIT, async |cluster| {
        let written = Written::first(cluster).await?;
        let lost = cluster.ids().await?.swap_remove(0);
        lose_disk(cluster, 0)?;
        let mut reason = String::new();
        // At once, and when the cluster has declared the node down.
        for _ in 0..2 {
            cluster.node_mut(0)?.spawn()?;
            let ended = cluster.node_mut(0)?.wait_end(SOON).await?;
            ensure!(ended.stdout.is_empty(), "the node was ready: {ended:?}");
            reason = ended.refusal()?;
            ensure!(reason.contains("creates no second cluster"), "{reason}");
            cluster.wait_member_state(&lost, "down", SOON).await?;
        }
        follow_remedy(cluster, &reason).await?;
        written.check(cluster).await
    });
}

#[test]
fn empty_first_node_of_a_common_list_waits_for_the_nodes_with_the_data() {
    with_cluster(Builder::new(3), LIMIT, async |cluster| {
        let written = Written::first(cluster).await?;
        list_all(cluster);
        cluster.kill9_all()?;
        lose_disk(cluster, 0)?;
        cluster.node_mut(0)?.spawn()?;
        let first = cluster.node(0)?;
        wait_for_log("1 of the 3 empty nodes", SOON, || first.log()).await?;
        ensure!(async { first.client().await?.set("key", "lost").await }.await.is_err());
        start(cluster, &[1, 2]).await?;
        cluster.node_mut(0)?.wait_ready().await?;
        cluster.wait_converged(SOON).await?;
        written.check(cluster).await
    });
}

/// Lets the first node found a second cluster while the others are down.
async fn second_cluster_gives_way(cluster: &mut Cluster) -> Result<()> {
    let written = Written::first(cluster).await?;
    cluster.kill9_all()?;
    lose_disk(cluster, 0)?;
    start(cluster, &[0]).await?;
    start(cluster, &[1, 2]).await?;
    let reason = cluster.node_mut(0)?.wait_end(SOON).await?.refusal()?;
    ensure!(reason.contains("Move its data directory away"), "{reason}");
    written.check(cluster).await?;

    let files = cluster.node(0)?.data_dir();
    std::fs::rename(files.join("store"), files.with_extension("kept"))?;
    lose_disk(cluster, 0)?;
    follow_remedy(cluster, &reason).await?;
    written.check(cluster).await
}

#[test]
fn empty_first_node_that_has_founded_a_cluster_gives_way_to_the_nodes_with_the_data() {
    with_cluster(Builder::new(3), LIMIT, async |cluster| {
        list_all(cluster);
        cluster.node_mut(0)?.add_flags(&[("--bootstrap-expect", "1")]);
        second_cluster_gives_way(cluster).await
    });
}

#[test]
fn second_cluster_of_a_node_without_a_list_stops_when_the_others_return() {
    with_cluster(Builder::new(3), LIMIT, second_cluster_gives_way);
}
