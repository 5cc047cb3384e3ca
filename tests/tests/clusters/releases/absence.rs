//! A cluster that releases from 20c9f0b0 on leave while the last of its three nodes is away.
//!
//! Stand-ins have replaced that node's copies, which are outdated and still have deleted keys. One database
//! has been moved together. The other two nodes were killed at once.

use std::fs;
use std::path::Path;
use std::process::Command;

use anyhow::{Result, ensure};
use caskade_api::PROTOCOL_MIN;
use caskade_api::databases::Databases;
use caskade_tests::{Cluster, Node, binary, eventually, with_own_nodes};
use serde_json::Value;

use super::collections::{self, each, expect};
use super::remake::cut_preallocation;
use super::{
    FIFTH, LIMIT, SEVENTH, SIXTH, STEP_MAX, at_stored_host, caskctl, check_keys, cluster_from, databases,
    ensure_whole, identity, keys, program_of, start_stored, stored, stored_settings, use_release,
};
use crate::backup_types::state::{ask, client_in};

const FOLDER: &str = "absence";
const MOVED: u16 = 4;

/// Leaves the directories of the three nodes in the folder `made`.
pub(super) async fn make(release: &str, made: &Path) -> Result<()> {
    let folder = made.join(FOLDER);
    fs::create_dir(&folder)?;
    let mut cluster = at_stored_host(stored_settings(release, 3).arg("--rebuild-delay-ms", "500"))?;
    use_release(&mut cluster, Some(release))?;
    let founder = cluster.node(0)?.peer_addr();
    cluster.nodes_mut()[1..].iter_mut().for_each(|node| node.set_bootstrap(Some(founder.clone())));
    cluster.restart_all().await?;
    cluster.wait_converged(STEP_MAX).await?;

    let addr = cluster.node(0)?.addr();
    databases::write(cluster.node(0)?).await?;
    let mut moved = client_in(&addr, MOVED).await?;
    ask::<()>(&mut moved, &format!("MSET deleted 0 {}", each(20, "k# #"))).await?;
    let together = ["database", "together", &MOVED.to_string(), "--move"];
    caskctl(program_of(release, "caskctl")?.command(), made, &addr, &together).await?;
    cluster.wait_converged(STEP_MAX).await?;
    // After the move, because no undo reaches across it.
    fs::write(folder.join("moment"), collections::write(cluster.node(0)?).await?)?;
    fs::write(folder.join("cluster.json"), format!("{:#}\n", identity(&cluster).await?))?;

    let mut away = cluster.take_node(2)?;
    keys::write(cluster.node(0)?, async || {
        away.stop().await?;
        cluster.wait_event(0, "the rebuilt copies replace those on", STEP_MAX).await?;
        wait_for_stand_ins(&cluster).await
    })
    .await?;
    ask::<()>(&mut moved, "DEL deleted").await?;
    ask::<()>(&mut moved, &format!("RPUSH list {}", each(60, "@"))).await?;
    cluster.kill9_all()?;
    cluster.nodes().iter().try_for_each(|node| cut_preallocation(&node.data_dir().join("store")))?;
    cluster.put_node(away);
    for (index, node) in cluster.nodes().iter().enumerate() {
        fs::rename(node.data_dir(), folder.join(format!("node-{index}")))?;
    }
    Ok(())
}

/// Waits until the two nodes that run have all partitions in-sync, beside the copies that are away.
async fn wait_for_stand_ins(cluster: &Cluster) -> Result<()> {
    eventually("stand-ins have replaced the absent node", STEP_MAX, async || {
        let ring = cluster.ring(0).await?;
        let roles = ring.partitions.iter().flat_map(|partition| &partition.replicas).map(|(_, role)| role);
        let count = |wanted: &str| roles.clone().filter(|role| *role == wanted).count();
        ensure!(count("in-sync") == 2048 && count("away") > 600, "{} copies are in-sync", count("in-sync"));
        Ok(())
    })
    .await
}

async fn check(release: &str, node: &Node) -> Result<()> {
    check_keys(release, node).await?;
    databases::check_limit(node).await?;
    let mut client = client_in(&node.addr(), MOVED).await?;
    let databases: Databases = serde_json::from_str(&ask::<String>(&mut client, "CASK.DATABASES").await?)?;
    ensure!(databases.is_together(MOVED), "{databases:?}");
    expect(&mut client, &format!("MGET {}", each(20, "k#")), &each(20, "#")).await?;
    expect(&mut client, "LRANGE list 0 -1", &each(60, "@")).await?;
    expect(&mut client, "DBSIZE", "21").await
}

#[test]
fn stored_cluster_of_20c9f0b0_serves_without_its_absent_node_and_takes_it_back() {
    comes_up_whole(FIFTH, true);
}

#[test]
fn stored_cluster_of_20c9f0b0_starts_together_with_its_outdated_node() {
    comes_up_whole(FIFTH, false);
}

#[test]
fn stored_cluster_of_22c73549_serves_without_its_absent_node_and_takes_it_back() {
    comes_up_whole(SIXTH, true);
}

#[test]
fn stored_cluster_of_22c73549_starts_together_with_its_outdated_node() {
    comes_up_whole(SIXTH, false);
}

#[test]
fn stored_cluster_of_bef54fae_serves_without_its_absent_node_and_takes_it_back() {
    comes_up_whole(SEVENTH, true);
}

#[test]
fn stored_cluster_of_bef54fae_starts_together_with_its_outdated_node() {
    comes_up_whole(SEVENTH, false);
}

#[test]
fn last_node_of_a_stored_cluster_takes_over_on_this_build() {
    for release in [FIFTH, SIXTH] {
        with_own_nodes(LIMIT, async || {
            let mut cluster = cluster_from(&stored(release).join(FOLDER), stored_settings(release, 3))?;
            cluster.node_mut(1)?.spawn()?;
            let survivor = cluster.node(1)?;
            let outcome = async {
                eventually("the survivor takes over", STEP_MAX, async || {
                    let program = Command::new(binary("caskctl")?);
                    let args = ["cluster", "takeover", "--yes"];
                    caskctl(program, &survivor.data_dir(), &survivor.addr(), &args).await
                })
                .await?;
                eventually("it serves its keys", STEP_MAX, async || keys::check(survivor).await).await?;
                ensure!(survivor.status().await?.protocol >= PROTOCOL_MIN);
                Ok(())
            };
            outcome.await.inspect_err(|_| cluster.print_logs())
        });
    }
}

fn comes_up_whole(release: &str, returns_later: bool) {
    with_own_nodes(LIMIT, async || {
        let folder = stored(release).join(FOLDER);
        let mut cluster = cluster_from(&folder, stored_settings(release, 3))?;
        let outcome = async {
            if returns_later {
                let away = cluster.take_node(2)?;
                // The directories are copies.
                cluster.nodes_mut().iter_mut().for_each(Node::serve_alone);
                start_stored(&mut cluster).await?;
                wait_for_stand_ins(&cluster).await?;
                check(release, cluster.node(1)?).await?;
                cluster.put_node(away);
            }
            start_stored(&mut cluster).await?;
            let before: Value = serde_json::from_slice(&fs::read(folder.join("cluster.json"))?)?;
            ensure_whole(&cluster, &before).await?;
            check(release, cluster.node(2)?).await?;
            let moment = fs::read_to_string(folder.join("moment"))?;
            collections::check_history(cluster.node(2)?, &moment).await
        };
        outcome.await.inspect_err(|_| cluster.print_logs())
    });
}
