//! Makes the files of `tests/releases/stored` with the programs of the releases.
//!
//! Each release leaves the directories of two nodes, the identity of their cluster, payloads of DUMP, and a
//! backup, or a snapshot if it has no backups. From 4eb06182 on it also leaves a standby, and from 20c9f0b0
//! on an import and a cluster with an absent node. From 22c73549 on it leaves clusters after incidents. Fails
//! if a file contains a path of the machine.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use caskade_engine::Options;
use caskade_engine::replicated::Store;
use caskade_tests::object_store::sha256;
use caskade_tests::{Cluster, SlowDisks, eventually, with_own_nodes};
use redis::cmd;

use super::{
    FIFTH, FIRST, FOURTH, RELEASES, SIXTH, STEP_MAX, THIRD, UPGRADE_LIMIT, absence, at_stored_host, caskctl,
    collections, copy_folder, databases, identity, importer, incidents, is_since, keys, program_of, standby,
    stored, stored_settings, use_release,
};

/// Entries after which a node has a snapshot of its topology log.
const ENTRIES: u64 = 505;

#[test]
#[ignore = "writes into the repository: bash tests/releases/run fixtures"]
fn stored_files_are_made_by_the_releases() {
    for release in RELEASES.into_iter().filter(|release| !stored(release).exists()) {
        with_own_nodes(UPGRADE_LIMIT, async || {
            let disks = SlowDisks::new().await?;
            let mut cluster = at_stored_host(disks.under(stored_settings(release, 2)))?;
            remake(&mut cluster, release, &disks).await.inspect_err(|_| cluster.print_logs())
        });
    }
}

async fn remake(cluster: &mut Cluster, release: &str, disks: &SlowDisks) -> Result<()> {
    let made = tempfile::tempdir()?;
    start(cluster, release).await?;
    let (node, scratch) = (cluster.node(0)?, tempfile::tempdir()?);
    let mut client = node.client().await?;
    let mut snapshot =
        async |to: &Path| anyhow::Ok(client.ask::<()>(cmd("CASK.SNAPSHOT").arg(to.to_str())).await?);
    if is_since(release, FOURTH) {
        databases::write(node).await?;
    }
    if is_since(release, THIRD) {
        fs::write(made.path().join("moment"), collections::write(node).await?)?;
    }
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
        fs::write(&description, sealed_again(fs::read_to_string(&description)?.replace(&folder, "")))?;
    }
    keys::store_dumps(node, made.path()).await?;
    fs::write(made.path().join("cluster.json"), format!("{:#}\n", identity(cluster).await?))?;
    if is_since(release, FOURTH) {
        standby::make(release, node, made.path()).await?;
    }
    if is_since(release, THIRD) {
        kill_within_transaction(cluster, release, disks).await?;
    }
    for index in [1, 0] {
        let node = cluster.node_mut(index)?;
        if node.is_running() {
            node.stop().await?;
        }
        fs::rename(node.data_dir(), made.path().join(format!("node-{index}")))?;
    }
    if is_since(release, FIFTH) {
        importer::make(release, made.path()).await?;
        absence::make(release, made.path()).await?;
    }
    if is_since(release, SIXTH) {
        incidents::make(release, made.path()).await?;
    }
    // Reserves are megabytes of zeros, and events name the folders of snapshots.
    let left_out = ["reserve", "notes.reserve", "events.jsonl", "load.jsonl"];
    let is_kept = |path: &Path| !left_out.iter().any(|name| path.ends_with(name));
    copy_folder(made.path(), &stored(release), &is_kept)?;
    ensure_no_path(&stored(release), scratch.path().parent().and_then(Path::to_str).context("a folder")?)
}

/// Returns a changed description with its new checksum, if it has one.
fn sealed_again(description: String) -> String {
    const BEGIN: &str = "{\n  \"sha256\": \"";
    match description.strip_prefix(BEGIN).and_then(|sealed| sealed.get(64..)) {
        Some(rest) => format!("{BEGIN}{}{rest}", sha256(rest.as_bytes())),
        None => description,
    }
}

/// Kills both nodes when a transaction is committed and not applied. In 9eda546e the decider has written its
/// key then, and the other share is prepared. In later releases both shares are votes.
async fn kill_within_transaction(cluster: &mut Cluster, release: &str, disks: &SlowDisks) -> Result<()> {
    let stores = Vec::from_iter(cluster.nodes().iter().map(|node| node.data_dir().join("store")));
    let files = stores.iter().map(|store| active_file(store)).collect::<Result<Vec<_>>>()?;
    (0..2).try_for_each(|node| disks.delay(node, Duration::from_millis(700), Duration::ZERO))?;
    let decided = eventually("both nodes have both shares", STEP_MAX, async || {
        for file in &files {
            let text = String::from_utf8_lossy(&fs::read(file)?).into_owned();
            ensure!(collections::OPEN.iter().all(|(_, element)| text.contains(element)));
        }
        Ok(())
    });
    tokio::select! {
        ended = collections::run_transaction(release, cluster.node(0)?) => ended?,
        decided = decided => decided?,
    }
    cluster.kill9_all()?;
    for store in &stores {
        cut_preallocation(store)?;
        let copy = tempfile::tempdir()?;
        copy_folder(store, copy.path(), &|_| true)?;
        let (store, _) = Store::open(Options::new(copy.path()))?;
        let written = collections::OPEN.iter().filter(|(key, _)| store.is_live(key.as_bytes())).count();
        ensure!(
            written == usize::from(release == THIRD),
            "the kill has missed the open transaction; run this again"
        );
    }
    Ok(())
}

/// Shortens the active file of a killed node: a page of the preallocated zeros is enough.
pub(super) fn cut_preallocation(store: &Path) -> Result<()> {
    let file = active_file(store)?;
    let end = fs::read(&file)?.iter().rposition(|byte| *byte != 0).context("an empty file")?;
    Ok(fs::File::options().write(true).open(file)?.set_len(end as u64 + 4096)?)
}

fn active_file(store: &Path) -> Result<PathBuf> {
    let paths = fs::read_dir(store)?.flatten().map(|entry| entry.path());
    let files = paths.filter(|path| path.extension().is_some_and(|end| end == "data"));
    // The output of a merge has a higher number.
    files.filter(|path| !path.with_extension("hint").exists()).max().context("no data file")
}

/// Starts a founder whose log gets a snapshot, and then a second node, whose weight an operator changes.
async fn start(cluster: &mut Cluster, release: &str) -> Result<()> {
    use_release(cluster, Some(release))?;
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
