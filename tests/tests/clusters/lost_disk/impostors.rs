//! Copied directories and empty nodes never displace the real cluster.

use std::process::Command;

use anyhow::{Result, ensure};

use caskade_tests::{Builder, Cluster, binary, run, tools, with_cluster};
use redis::cmd;

use super::{LIMIT, SOON, Written, caskctl, list_all, lose_disk, running, start};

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
        ensure!(reason.contains("knows a newer directory") && reason.contains("--bootstrap"), "{reason}");
        unseen.node_mut(2)?.set_bootstrap(None);
        unseen.node_mut(2)?.spawn()?;
        let reason = unseen.node_mut(2)?.wait_end(SOON).await?.refusal()?;
        ensure!(reason.contains("knows a newer directory"), "{reason}");

        std::fs::write(staging.secret_file(), "the secret of the staging cluster")?;
        start(&mut staging, &[0, 1, 2]).await?;
        staging.wait_converged(SOON).await?;
        copied.check(&staging).await?;
        running(&staging)?.client().await?.ask::<()>(&cmd("FLUSHALL")).await?;
        written.check(cluster).await
    });
}

#[test]
fn empty_first_node_that_has_founded_a_cluster_gives_way_to_the_nodes_with_the_data() {
    with_cluster(Builder::new(3), LIMIT, async |cluster| {
        let written = Written::first(cluster).await?;
        list_all(cluster);
        cluster.kill9_all()?;
        lose_disk(cluster, 0)?;
        start(cluster, &[0]).await?;
        start(cluster, &[1, 2]).await?;
        let reason = cluster.node_mut(0)?.wait_end(SOON).await?.refusal()?;
        ensure!(reason.contains("Move its data directory away"), "{reason}");
        written.check(cluster).await?;
        let findings = caskctl(cluster, &["doctor"]).await?.stdout;
        ensure!(findings.contains("bootstrap_expect = 3"), "{findings}");

        let files = cluster.node(0)?.data_dir();
        std::fs::rename(files.join("store"), files.with_extension("kept"))?;
        lose_disk(cluster, 0)?;
        start(cluster, &[0]).await?;
        cluster.wait_converged(SOON).await?;
        written.check(cluster).await
    });
}
