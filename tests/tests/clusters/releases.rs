//! The clusters, backups and payloads of every release come up whole on this build.
//!
//! The gate opens the files in `tests/releases/stored`, and upgrades a cluster of the last release. The
//! ignored tests run the programs of older ones: `bash tests/releases/run` builds those, and runs the tests.

mod absence;
mod collections;
mod databases;
mod importer;
mod incidents;
mod keys;
mod remake;
mod rounds;
mod standby;
mod types;
mod upgrade;
mod versions;

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use caskade_api::{PROTOCOL_MAX, Status};
use caskade_tests::tools::Tool;
use caskade_tests::{Builder, Cluster, Node, binary, eventually, run_for, with_cluster, with_own_nodes};
use serde_json::{Value, json};

const FIRST: &str = "13ac6ed";
const SECOND: &str = "8164da6";
const THIRD: &str = "9eda546e";
const FOURTH: &str = "4eb06182";
const FIFTH: &str = "20c9f0b0";
const SIXTH: &str = "22c73549";
const SEVENTH: &str = "bef54fae";
/// All releases, the oldest first.
const RELEASES: [&str; 7] = [FIRST, SECOND, THIRD, FOURTH, FIFTH, SIXTH, SEVENTH];
const LAST: &str = RELEASES[RELEASES.len() - 1];
/// Words with which the programs report a file that they cannot use.
const UNREADABLE: [&str; 6] =
    ["cannot read", "cannot decode", "damaged", "invalid", "not valid", "newer release"];
const LIMIT: Duration = Duration::from_secs(120);
/// Time limit of a test with the programs of a release, which are not optimized.
const UPGRADE_LIMIT: Duration = Duration::from_secs(600);
const STEP_MAX: Duration = Duration::from_secs(90);
/// Former address of the stored nodes. They dial their former ports, so no test listens at this address.
const STORED_HOST: [u8; 4] = [127, 82, 0, 1];

fn stored(release: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("releases/stored").join(release)
}

/// Returns whether a release is `first` or a later one.
fn is_since(release: &str, first: &str) -> bool {
    RELEASES.into_iter().skip_while(|it| *it != first).any(|it| it == release)
}

/// Checks all keys that a release writes, through this node.
async fn check_keys(release: &str, node: &Node) -> Result<()> {
    keys::check(node).await?;
    if is_since(release, THIRD) {
        collections::check(node).await?;
    }
    if is_since(release, FOURTH) {
        databases::check_keys(node).await?;
    }
    Ok(())
}

/// Returns a program of a release.
fn program_of(release: &str, name: &str) -> Result<Tool> {
    let usual = || Path::new(env!("CARGO_MANIFEST_DIR")).join("../target/releases");
    let folder = std::env::var_os("CASKADE_RELEASES").map_or_else(usual, PathBuf::from);
    let path = folder.join(format!("old-{release}")).join(name);
    ensure!(path.is_file(), "{} is missing; run: bash tests/releases/run build {release}", path.display());
    Tool::find(&path.to_string_lossy())
}

/// Makes all nodes run a release from their next start on; `None`: this build.
fn use_release(cluster: &mut Cluster, release: Option<&str>) -> Result<()> {
    let caskd = release.map(|release| program_of(release, "caskd")).transpose()?;
    cluster.nodes_mut().iter_mut().for_each(|node| node.set_caskd(caskd.clone()));
    Ok(())
}

/// Returns the facts of a cluster that an upgrade must keep.
async fn identity(cluster: &Cluster) -> Result<Value> {
    let Status { cluster_id, ring_hash, replication_factor, voters, members, .. } =
        cluster.node(0)?.status().await?;
    let members: Vec<Value> = members.iter().map(|one| json!([one.id, one.weight, one.zone])).collect();
    Ok(json!({
        "cluster": cluster_id, "nodes": cluster.ids().await?, "members": members, "voters": voters,
        "ring": ring_hash, "copies": replication_factor,
    }))
}

/// Checks that the cluster converges on this build's protocol, with this identity and all keys.
async fn ensure_whole(cluster: &Cluster, before: &Value) -> Result<()> {
    cluster.wait_converged(STEP_MAX).await?;
    eventually("the newest protocol is in use", STEP_MAX, async || {
        ensure_protocol(cluster, PROTOCOL_MAX).await
    })
    .await?;
    let after = identity(cluster).await?;
    ensure!(after == *before, "the cluster was {before}, and is {after}");
    cluster.assert_copies_equal(2).await?;
    for node in cluster.nodes() {
        keys::check(node).await?;
        let events = node.client().await?.events().await?;
        ensure!(!events.iter().any(|event| event.message.contains("damaged")), "{events:#?}");
    }
    Ok(())
}

async fn ensure_protocol(cluster: &Cluster, wanted: u16) -> Result<()> {
    for node in cluster.nodes() {
        let used = node.status().await?.protocol;
        ensure!(used == wanted, "{} uses protocol {used}, not {wanted}", node.addr());
    }
    Ok(())
}

/// Copies the files of a folder that `keep` accepts, for their owner alone: git keeps no such mode.
fn copy_folder(from: &Path, to: &Path, keep: &dyn Fn(&Path) -> bool) -> Result<()> {
    fs::create_dir_all(to)?;
    for entry in fs::read_dir(from).with_context(|| format!("reading {}", from.display()))? {
        let entry = entry?;
        let (from, to) = (entry.path(), to.join(entry.file_name()));
        if from.is_dir() {
            copy_folder(&from, &to, keep)?;
        } else if keep(&from) {
            fs::copy(&from, &to)?;
            fs::set_permissions(&to, fs::Permissions::from_mode(0o600))?;
        }
    }
    Ok(())
}

async fn caskctl(mut command: Command, folder: &Path, addr: &str, args: &[&str]) -> Result<String> {
    command.current_dir(folder).env("CASKADE_ADDR", addr).args(args);
    let finished = run_for(command, STEP_MAX).await?;
    ensure_all_read(&finished.stderr)?;
    finished.success()
}

/// Checks that a log reports no unreadable file. A program often continues without such a file.
fn ensure_all_read(log: &str) -> Result<()> {
    let reports = Vec::from_iter(log.lines().filter(|line| UNREADABLE.iter().any(|it| line.contains(it))));
    ensure!(reports.is_empty(), "a stored file was not read: {reports:#?}");
    Ok(())
}

/// Starts the nodes that do not run, and checks that they have read all their files.
async fn start_stored(cluster: &mut Cluster) -> Result<()> {
    cluster.restart_all().await?;
    for node in cluster.nodes() {
        ensure_all_read(&node.complete_log().await?)?;
    }
    Ok(())
}

#[test]
fn stored_cluster_of_13ac6ed_comes_up_whole() {
    stored_cluster_comes_up_whole(FIRST);
}

#[test]
fn stored_cluster_of_8164da6_comes_up_whole() {
    stored_cluster_comes_up_whole(SECOND);
}

#[test]
fn stored_cluster_of_9eda546e_comes_up_whole_with_its_history_and_finishes_its_transaction() {
    stored_cluster_comes_up_whole(THIRD);
}

#[test]
fn stored_cluster_of_4eb06182_comes_up_whole_with_its_databases_and_commits_its_open_votes() {
    stored_cluster_comes_up_whole(FOURTH);
}

#[test]
fn stored_cluster_of_20c9f0b0_comes_up_whole_with_its_databases_and_commits_its_open_votes() {
    stored_cluster_comes_up_whole(FIFTH);
}

#[test]
fn stored_cluster_of_22c73549_comes_up_whole_with_its_databases_and_commits_its_open_votes() {
    stored_cluster_comes_up_whole(SIXTH);
}

#[test]
fn stored_cluster_of_bef54fae_comes_up_whole_with_its_databases_and_commits_its_open_votes() {
    stored_cluster_comes_up_whole(SEVENTH);
}

#[test]
fn unreadable_stored_file_fails_the_test_that_opens_it() {
    with_own_nodes(LIMIT, async || {
        let mut cluster = stored_cluster(THIRD)?;
        let names =
            ["marks.kept", "history.kept", "assignments.kept", "cluster-time.kept", "0000000001.hint"];
        for name in names {
            fs::write(cluster.node(0)?.data_dir().join("store").join(name), "00000000: 4341 534b")?;
        }
        let error = start_stored(&mut cluster).await.err().context("the start has passed")?.to_string();
        ensure!(names.iter().all(|name| error.contains(name)), "{error}");
        Ok(())
    });
}

/// Returns the settings of a stored cluster of a release.
fn stored_settings(release: &str, nodes: usize) -> Builder {
    // The longest history: ten years after their making, the files must be made again.
    match is_since(release, THIRD) {
        true => Builder::new(nodes).arg("--history-keep-s", "315360000"),
        false => Builder::new(nodes),
    }
}

/// Returns the stored cluster of a release; starts nothing.
fn stored_cluster(release: &str) -> Result<Cluster> {
    cluster_from(&stored(release), stored_settings(release, 2))
}

/// Returns a cluster with copies of the directories `node-*` in this folder; starts nothing.
fn cluster_from(folder: &Path, settings: Builder) -> Result<Cluster> {
    let mut cluster = settings.prepare()?;
    let peers: Vec<String> = cluster.nodes().iter().map(|node| node.peer_addr()).collect();
    for (index, node) in cluster.nodes_mut().iter_mut().enumerate() {
        copy_folder(&folder.join(format!("node-{index}")), &node.data_dir(), &|_| true)?;
        node.set_bootstrap(Some(peers.join(",")));
    }
    Ok(cluster)
}

/// Returns a cluster whose directories will be stored; starts nothing.
fn at_stored_host(settings: Builder) -> Result<Cluster> {
    let mut cluster = settings.prepare()?;
    cluster.nodes_mut().iter_mut().for_each(|node| node.set_host(STORED_HOST.into()));
    Ok(cluster)
}

fn stored_cluster_comes_up_whole(release: &str) {
    with_own_nodes(LIMIT, async || {
        let mut cluster = stored_cluster(release)?;
        start_twice(&mut cluster, release).await.inspect_err(|_| cluster.print_logs())
    });
}

async fn start_twice(cluster: &mut Cluster, release: &str) -> Result<()> {
    let before: Value = serde_json::from_slice(&fs::read(stored(release).join("cluster.json"))?)?;
    start_stored(cluster).await?;
    ensure_whole(cluster, &before).await?;
    for node in cluster.nodes().iter().filter(|_| is_since(release, FOURTH)) {
        databases::check_limit(node).await?;
        databases::check_placement(node).await?;
    }
    if is_since(release, THIRD) {
        for node in cluster.nodes() {
            check_keys(release, node).await?;
            collections::check_transaction(release, node).await?;
        }
        let moment = fs::read_to_string(stored(release).join("moment"))?;
        collections::check_history(cluster.node(0)?, &moment).await?;
    }
    cluster.node(1)?.client().await?.set("later", "written").await?;
    cluster.kill9_all()?;
    cluster.restart_all().await?;
    keys::check(cluster.node(0)?).await?;
    ensure!(cluster.node(0)?.client().await?.get("later").await?.as_deref() == Some("written"));
    Ok(())
}

#[test]
fn stored_backup_snapshot_and_dumps_of_the_releases_are_restored() {
    with_cluster(Builder::new(1), LIMIT, async |cluster| {
        let (node, folder) = (cluster.node(0)?, tempfile::tempdir()?);
        let run = async |args: &[&str]| {
            caskctl(Command::new(binary("caskctl")?), folder.path(), &node.addr(), args).await
        };
        copy_folder(&stored(SECOND).join("backup"), &folder.path().join("backup"), &|_| true)?;
        run(&["backup", "restore", "backup"]).await?;
        keys::check(node).await.context("the backup")?;

        copy_folder(&stored(FIRST).join("snapshot"), &folder.path().join("snapshot"), &|_| true)?;
        run(&["store", "inspect", "snapshot", "--verify"]).await?;
        run(&["store", "restore", "snapshot", "restored"]).await?;
        run(&["store", "inspect", "restored", "--verify"]).await?;

        for release in RELEASES.into_iter().filter(|release| is_since(release, THIRD)) {
            node.client().await?.ask::<()>(&redis::cmd("FLUSHALL")).await?;
            copy_folder(&stored(release).join("backup"), &folder.path().join(release), &|_| true)?;
            run(&["backup", "verify", release]).await?;
            run(&["backup", "restore", release]).await?;
            check_keys(release, node).await.with_context(|| format!("the backup of {release}"))?;
        }

        run(&["backup", "restore", FOURTH, "--settings", "--prefix", "none:"]).await?;
        databases::check_limit(node).await?;

        for release in RELEASES {
            keys::check_dumps(node, &stored(release)).await.with_context(|| format!("dumps of {release}"))?;
        }
        Ok(())
    });
}

/// Returns the files below a folder, without the store's lock, into which every process writes its id.
fn files_of(folder: &Path) -> Result<BTreeMap<PathBuf, Vec<u8>>> {
    let mut files = BTreeMap::new();
    for entry in fs::read_dir(folder)? {
        let path = entry?.path();
        if path.is_dir() {
            files.extend(files_of(&path)?);
        } else if !path.ends_with("lock") {
            files.insert(path.clone(), fs::read(path)?);
        }
    }
    Ok(files)
}
