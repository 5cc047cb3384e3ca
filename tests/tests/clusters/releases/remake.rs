//! Makes the files of `tests/releases/stored` with the programs of the releases.
//!
//! Each release leaves the directories of two nodes, the identity of their cluster, payloads of DUMP, and a
//! backup, or a snapshot if it has no backups. Fails if a file contains a path of the machine.

use std::fs;
use std::path::Path;

use anyhow::{Context, Result, ensure};
use caskade_tests::{Builder, Cluster, eventually, with_own_nodes};
use redis::cmd;

use super::{
    FIRST, SECOND, STEP_MAX, STORED_HOST, UPGRADE_LIMIT, caskctl, copy_folder, identity, keys, program_of,
    stored, use_release,
};

/// Entries after which a node has a snapshot of its topology log.
const ENTRIES: u64 = 505;

#[test]
#[ignore = "writes into the repository: bash tests/releases/run fixtures"]
fn stored_files_are_made_by_the_releases() {
    for release in [FIRST, SECOND] {
        with_own_nodes(UPGRADE_LIMIT, async || {
            let mut cluster = Builder::new(2).prepare()?;
            remake(&mut cluster, release).await.inspect_err(|_| cluster.print_logs())
        });
    }
}

async fn remake(cluster: &mut Cluster, release: &str) -> Result<()> {
    let made = tempfile::tempdir()?;
    start(cluster, release).await?;
    let (node, scratch) = (cluster.node(0)?, tempfile::tempdir()?);
    let mut client = node.client().await?;
    let mut snapshot =
        async |to: &Path| anyhow::Ok(client.ask::<()>(cmd("CASK.SNAPSHOT").arg(to.to_str())).await?);
    // A snapshot seals the active file: so a store has several files, and hints.
    keys::write(node, async || {
        snapshot(&scratch.path().join("sealing")).await?;
        wait_for_file(&node.data_dir().join("store"), ".hint").await
    })
    .await?;
    if release == FIRST {
        snapshot(&made.path().join("snapshot")).await?;
    } else {
        let create = ["backup", "create", "backup"];
        caskctl(program_of(release, "caskctl")?.command(), made.path(), &node.addr(), &create).await?;
        // The description lists the settings for readers; their paths become relative.
        let description = made.path().join("backup/1.json");
        let folder = format!("{}/", cluster.secret_file().parent().context("a folder")?.display());
        fs::write(&description, fs::read_to_string(&description)?.replace(&folder, ""))?;
    }
    keys::store_dumps(node, made.path()).await?;
    fs::write(made.path().join("cluster.json"), format!("{:#}\n", identity(cluster).await?))?;
    for index in [1, 0] {
        let node = cluster.node_mut(index)?;
        node.stop().await?;
        fs::rename(node.data_dir(), made.path().join(format!("node-{index}")))?;
    }
    if stored(release).exists() {
        fs::remove_dir_all(stored(release))?;
    }
    // Reserves are megabytes of zeros, and events name the folders of snapshots.
    let left_out = ["reserve", "notes.reserve", "events.jsonl", "load.jsonl"];
    let is_kept = |path: &Path| !left_out.iter().any(|name| path.ends_with(name));
    copy_folder(made.path(), &stored(release), &is_kept)?;
    ensure_no_path(&stored(release), scratch.path().parent().and_then(Path::to_str).context("a folder")?)
}

/// Starts a founder whose log gets a snapshot, and then a second node, whose weight an operator changes.
async fn start(cluster: &mut Cluster, release: &str) -> Result<()> {
    use_release(cluster, Some(release))?;
    cluster.nodes_mut().iter_mut().for_each(|node| node.set_host(STORED_HOST.into()));
    let founder = cluster.node_mut(0)?;
    founder.restart().await?;
    let (mut client, bootstrap) = (founder.client().await?, founder.peer_addr());
    for entry in 0..ENTRIES {
        client.plan(&["THROTTLE", &((64 << 20) + entry).to_string()]).await?;
    }
    wait_for_file(&founder.data_dir().join("topology"), "snapshot").await?;
    let second = cluster.node_mut(1)?;
    second.set_bootstrap(Some(bootstrap));
    second.restart().await?;
    let id = second.status().await?.node_id;
    cluster.wait_converged(STEP_MAX).await?;
    client.plan_and_commit(&["WEIGHT", &id, "70"]).await?;
    cluster.wait_converged(STEP_MAX).await
}

/// Waits until the folder has a file whose name ends so.
async fn wait_for_file(folder: &Path, end: &str) -> Result<()> {
    eventually(&format!("{} has a file *{end}", folder.display()), STEP_MAX, async || {
        ensure!(fs::read_dir(folder)?.flatten().any(|entry| entry.path().to_string_lossy().ends_with(end)));
        Ok(())
    })
    .await
}

fn ensure_no_path(stored: &Path, temporary: &str) -> Result<()> {
    if stored.is_dir() {
        return fs::read_dir(stored)?.try_for_each(|entry| ensure_no_path(&entry?.path(), temporary));
    }
    let has_path = String::from_utf8_lossy(&fs::read(stored)?).contains(temporary);
    ensure!(!has_path, "{} contains a path in {temporary}", stored.display());
    Ok(())
}
