//! Saved records and positions count only in the cluster, and the history, that they are from.

use std::fs;

use anyhow::{Result, ensure};
use caskade_tests::{Builder, Node, Program, eventually, with_cluster};
use serde_json::{Value, json};

use super::{Desk, LIMIT, stored_backups};

/// Stops a node, changes its directory, and starts it again.
async fn restart(node: &mut Node, change: impl FnOnce(&Node) -> Result<()>) -> Result<()> {
    node.stop().await?;
    change(node)?;
    node.restart().await
}

/// Writes a key, as soon as the node serves.
async fn set(node: &Node, key: &str, value: &str) -> Result<()> {
    let mut client = node.client().await?;
    eventually("the node serves", LIMIT, async || client.get(key).await).await?;
    client.set(key, value).await
}

/// Runs `watch` with the file `state` until it has printed this text, and saved its position.
async fn watch(desk: &Desk, text: &str) -> Result<()> {
    let before = fs::read(desk.path("state")).ok();
    let mut watching = Program::start(desk.command("watch --all --state state")?, &desk.path("watch"))?;
    watching.wait_for_line(LIMIT, |line| line.contains(text)).await?;
    eventually("the position is saved", LIMIT, async || {
        ensure!(fs::read(desk.path("state")).ok() != before);
        Ok(())
    })
    .await
}

#[test]
fn backup_of_a_cluster_that_went_back_or_was_replaced_has_its_present_values() {
    with_cluster(Builder::new(1), LIMIT, async |cluster| {
        let (desk, node) = (Desk::at(cluster)?, cluster.node_mut(0)?);
        restart(node, |node| desk.copy(node.data_dir(), "earlier")).await?;
        set(node, "a", "lost").await?;
        desk.backup("create b", 0).await?;
        // The same start once more gives the key the same version.
        restart(node, |node| {
            fs::remove_dir_all(node.data_dir())?;
            desk.copy("earlier", &node.data_dir().to_string_lossy())
        })
        .await?;
        set(node, "a", "present").await?;
        desk.backup("create b", 0).await?;
        let compared = desk.backup("restore b --dry-run", 0).await?;
        ensure!(compared["equal"] == 1, "{compared}");

        // The state after a kill during the first backup.
        desk.copy("b/records", "interrupted/records")?;
        restart(node, |node| Ok(fs::remove_dir_all(node.data_dir())?)).await?;
        restart(node, |_| Ok(())).await?;
        set(node, "a", "of another cluster").await?;
        desk.backup("create interrupted", 0).await?;
        let compared = desk.backup("restore interrupted --dry-run", 0).await?;
        ensure!(compared["equal"] == 1, "{compared}");
        desk.write("b/1.json", "")?;
        desk.write("b/2.json", "")?;
        desk.refused("backup create b --keep 1", "another cluster").await
    });
}

#[test]
fn state_of_watch_is_refused_by_another_cluster_and_one_of_8164da6_is_continued() {
    with_cluster(Builder::new(1), LIMIT, async |cluster| {
        let (desk, node) = (Desk::at(cluster)?, cluster.node_mut(0)?);
        set(node, "a", "first").await?;
        watch(&desk, "first").await?;
        let state: Value = serde_json::from_slice(&fs::read(desk.path("state"))?)?;
        ensure!(state["cluster_id"] == node.status().await?.cluster_id, "the state names no cluster");
        desk.write("state", &state["positions"].to_string())?;
        set(node, "a", "second").await?;
        watch(&desk, "second").await?;

        restart(node, |node| Ok(fs::remove_dir_all(node.data_dir())?)).await?;
        set(node, "a", "third").await?;
        let state: Value = serde_json::from_slice(&fs::read(desk.path("state"))?)?;
        desk.refused("watch --state state", "another cluster").await?;
        // Without its cluster, a position beyond all versions is a gap.
        desk.write("state", &state["positions"].to_string())?;
        watch(&desk, "third").await
    });
}

#[test]
fn directory_of_8164da6_is_continued_and_purged() {
    with_cluster(Builder::new(1), LIMIT, async |cluster| {
        let (desk, node) = (Desk::at(cluster)?, cluster.node(0)?);
        desk.copy(stored_backups(), "b")?;
        let cluster_id = node.status().await?.cluster_id;
        desk.describe_as_8164da6("b/1.json", |description| description["cluster_id"] = cluster_id.into())?;
        let keys = desk.backup("restore b --users --functions --settings", 0).await?["written"].clone();
        let second = desk.backup("create b", 0).await?;
        ensure!(second["keys"] == keys && !desk.path("b/records-2").exists(), "{second}");
        ensure!(desk.backup("restore b --dry-run", 0).await?["equal"] == keys);
        desk.copy("b", "taken-over")?;
        fs::remove_file(desk.path("taken-over/records/backup-owner"))?;
        desk.describe_as_8164da6("taken-over/2.json", |description| description["generation"] = 1.into())?;
        let third = desk.backup("create taken-over", 0).await?;
        ensure!(third["copied_records"] == keys, "records of another generation were continued: {third}");
        desk.backup("verify b 1", 0).await?;
        ensure!(desk.backup("purge b --keep 1", 0).await?["removed"] == json!([1]));
        ensure!(!desk.path("b/1").exists());
        desk.backup("verify b", 0).await.map(drop)
    });
}

#[test]
fn verify_of_copies_does_not_pass_while_a_node_is_down() {
    with_cluster(Builder::new(3), LIMIT, async |cluster| {
        let desk = Desk::at(cluster)?;
        cluster.wait_converged(LIMIT).await?;
        desk.run("verify").await?.success()?;
        let (id, addr) = (cluster.node(2)?.status().await?.node_id, cluster.node(2)?.addr());
        cluster.node_mut(2)?.kill9()?;
        cluster.wait_member_state(&id, "down", LIMIT).await?;
        let finished = desk.run("verify").await?;
        ensure!(finished.code == Some(1), "{finished:?}");
        let answer: Value = serde_json::from_str(&finished.stdout)?;
        ensure!(answer["down"] == json!([addr]) && answer["incomplete"][0].is_u64(), "{answer}");
        Ok(())
    });
}
