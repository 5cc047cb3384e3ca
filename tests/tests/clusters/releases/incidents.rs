//! The clusters that releases from 22c73549 on leave after a takeover, and after the loss of a disk.

use std::fs;
use std::path::Path;

use anyhow::{Result, ensure};
use caskade_tests::{Builder, Cluster, Node, eventually, with_own_nodes};
use serde_json::Value;

use super::remake::cut_preallocation;
use super::{
    LIMIT, RELEASES, SIXTH, STEP_MAX, at_stored_host, caskctl, cluster_from, copy_folder, ensure_whole,
    identity, is_since, keys, program_of, start_stored, stored, use_release,
};

/// Two nodes. The second one has taken over, and only the lost founder has the last changes of the keys.
const TAKEN_OVER: &str = "taken-over";
/// The same two, after the founder has returned and was merged.
const MERGED: &str = "merged";
/// Three nodes. The last one has taken its former place with an empty disk.
const NEW_DISK: &str = "new-disk";
/// The key that is written after the incident.
const AFTERWARDS: &str = "afterwards";

/// Leaves the directories of these clusters in the folder `made`.
pub(super) async fn make(release: &str, made: &Path) -> Result<()> {
    make_takeover(release, made).await?;
    make_new_disk(release, made).await
}

async fn start(release: &str, nodes: usize) -> Result<Cluster> {
    let mut cluster = at_stored_host(Builder::new(nodes))?;
    use_release(&mut cluster, Some(release))?;
    let peers = Vec::from_iter(cluster.nodes().iter().map(Node::peer_addr)).join(",");
    cluster.nodes_mut().iter_mut().for_each(|node| node.set_bootstrap(Some(peers.clone())));
    cluster.restart_all().await?;
    cluster.wait_converged(STEP_MAX).await?;
    Ok(cluster)
}

/// Kills the nodes that run, and copies all directories into a folder.
fn store(cluster: &mut Cluster, folder: &Path) -> Result<()> {
    for node in cluster.nodes_mut().iter_mut().filter(|node| node.is_running()) {
        node.kill9()?;
    }
    for (index, node) in cluster.nodes().iter().enumerate() {
        let copy = folder.join(format!("node-{index}"));
        copy_folder(&node.data_dir(), &copy, &|_| true)?;
        cut_preallocation(&copy.join("store"))?;
    }
    Ok(())
}

async fn make_takeover(release: &str, made: &Path) -> Result<()> {
    let mut cluster = start(release, 2).await?;
    let id = cluster.node(1)?.status().await?.node_id;
    let mut survivor = cluster.take_node(1)?;
    keys::write(cluster.node(0)?, async || {
        survivor.kill9()?;
        cluster.wait_member_state(&id, "down", STEP_MAX).await
    })
    .await?;
    cluster.node_mut(0)?.kill9()?;
    survivor.spawn()?;
    eventually("the survivor takes over", STEP_MAX, async || {
        let program = program_of(release, "caskctl")?.command();
        caskctl(program, made, &survivor.addr(), &["cluster", "takeover", "--yes"]).await
    })
    .await?;
    eventually("it serves", STEP_MAX, async || survivor.client().await?.set(AFTERWARDS, "1").await).await?;
    cluster.put_node(survivor);
    store(&mut cluster, &made.join(TAKEN_OVER))?;

    cluster.restart_all().await?;
    cluster.wait_converged(STEP_MAX).await?;
    keys::check(cluster.node(0)?).await?;
    let facts = format!("{:#}\n", identity(&cluster).await?);
    store(&mut cluster, &made.join(MERGED))?;
    ensure!(made.join(MERGED).join("node-0/store/standing.kept").exists(), "the founder has no standing");
    Ok([TAKEN_OVER, MERGED]
        .iter()
        .try_for_each(|it| fs::write(made.join(it).join("cluster.json"), &facts))?)
}

async fn make_new_disk(release: &str, made: &Path) -> Result<()> {
    let mut cluster = start(release, 3).await?;
    let former = cluster.ids().await?;
    keys::write(cluster.node(0)?, async || Ok(())).await?;
    cluster.node_mut(2)?.kill9()?;
    fs::remove_dir_all(cluster.node(2)?.data_dir())?;
    cluster.restart_all().await?;
    eventually("the node has taken its former place", STEP_MAX, async || {
        let status = cluster.node(0)?.status().await?;
        let is_replaced = status.members.iter().all(|member| member.id != former[2]);
        ensure!(is_replaced && status.members.len() == 3 && status.voters.len() == 3, "{status:#?}");
        Ok(())
    })
    .await?;
    cluster.wait_converged(STEP_MAX).await?;
    cluster.node(2)?.client().await?.set(AFTERWARDS, "1").await?;
    let facts = format!("{:#}\n", identity(&cluster).await?);
    store(&mut cluster, &made.join(NEW_DISK))?;
    Ok(fs::write(made.join(NEW_DISK).join("cluster.json"), facts)?)
}

#[test]
fn stored_cluster_after_a_takeover_merges_its_returning_founder() {
    comes_up_whole(TAKEN_OVER, 2, 1);
}

#[test]
fn stored_cluster_whose_founder_was_merged_comes_up_whole() {
    comes_up_whole(MERGED, 2, 1);
}

#[test]
fn stored_cluster_whose_node_took_its_place_with_a_new_disk_comes_up_whole() {
    comes_up_whole(NEW_DISK, 3, 0);
}

fn comes_up_whole(name: &str, nodes: usize, generation: u32) {
    for release in RELEASES.into_iter().filter(|release| is_since(release, SIXTH)) {
        with_own_nodes(LIMIT, async || {
            let folder = stored(release).join(name);
            let mut cluster = cluster_from(&folder, Builder::new(nodes))?;
            let outcome = async {
                start_stored(&mut cluster).await?;
                let before: Value = serde_json::from_slice(&fs::read(folder.join("cluster.json"))?)?;
                ensure_whole(&cluster, &before).await?;
                for node in cluster.nodes() {
                    ensure!(node.client().await?.get(AFTERWARDS).await?.as_deref() == Some("1"));
                    ensure!(node.status().await?.generation == generation);
                }
                Ok(())
            };
            outcome.await.inspect_err(|_| cluster.print_logs())
        });
    }
}
