//! The clusters, backups and payloads of every release come up whole on this build.
//!
//! The gate opens the files in `tests/releases/stored`. The ignored tests run the programs of the releases:
//! `bash tests/releases/run` builds those, and runs the tests.

mod collections;
mod databases;
mod keys;
mod remake;
mod standby;
mod types;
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
use caskade_tests::{
    Builder, Cluster, Load, Node, Workload, binary, eventually, run_for, with_cluster, with_own_nodes,
    with_prepared,
};
use serde_json::{Value, json};

const FIRST: &str = "13ac6ed";
const SECOND: &str = "8164da6";
const THIRD: &str = "9eda546e";
const FOURTH: &str = "4eb06182";
/// All releases, the oldest first.
const RELEASES: [&str; 4] = [FIRST, SECOND, THIRD, FOURTH];
const LIMIT: Duration = Duration::from_secs(120);
/// Time limit of a test with the programs of a release, which are not optimized.
const UPGRADE_LIMIT: Duration = Duration::from_secs(600);
const STEP_MAX: Duration = Duration::from_secs(90);
/// Address of the stored nodes. They dial their former ports, at which no other test must answer.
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
    let folder = std::env::var_os("CASKADE_RELEASES").context("run this test by: bash tests/releases/run")?;
    let path = Path::new(&folder).join(format!("old-{release}")).join(name);
    // These tests run only on request: a missing program is no reason to skip them.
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
    run_for(command, STEP_MAX).await?.success()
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

/// Returns the settings of the stored cluster of a release.
fn stored_settings(release: &str) -> Builder {
    // The longest history: ten years after their making, the files must be made again.
    match is_since(release, THIRD) {
        true => Builder::new(2).arg("--history-keep-s", "315360000"),
        false => Builder::new(2),
    }
}

/// Returns the stored cluster of a release; starts nothing.
fn stored_cluster(release: &str) -> Result<Cluster> {
    let mut cluster = stored_settings(release).prepare()?;
    cluster.nodes_mut().iter_mut().for_each(|node| node.set_host(STORED_HOST.into()));
    let peers: Vec<String> = cluster.nodes().iter().map(|node| node.peer_addr()).collect();
    for (index, node) in cluster.nodes_mut().iter_mut().enumerate() {
        copy_folder(&stored(release).join(format!("node-{index}")), &node.data_dir(), &|_| true)?;
        node.set_bootstrap(Some(peers.join(",")));
    }
    Ok(cluster)
}

fn stored_cluster_comes_up_whole(release: &str) {
    with_own_nodes(LIMIT, async || {
        let mut cluster = stored_cluster(release)?;
        let outcome = start_twice(&mut cluster, release).await;
        outcome.inspect_err(|_| cluster.print_logs())?;
        drop(cluster);
        if !is_since(release, THIRD) {
            return Ok(());
        }
        let mut cluster = stored_cluster(release)?;
        undo_after_a_start_in_place(&mut cluster, release).await.inspect_err(|_| cluster.print_logs())
    });
}

/// Checks the history as an upgrade finds it. By their marks the nodes would take their directories for
/// restored copies, after which the history may begin again.
async fn undo_after_a_start_in_place(cluster: &mut Cluster, release: &str) -> Result<()> {
    for node in cluster.nodes() {
        // An absent file would count as the lowest mark; an unreadable one counts as none.
        fs::write(node.data_dir().join("store/marks.kept"), "")?;
    }
    cluster.restart_all().await?;
    cluster.wait_converged(STEP_MAX).await?;
    for node in cluster.nodes() {
        check_keys(release, node).await?;
        collections::check_transaction(node).await?;
    }
    let moment = fs::read_to_string(stored(release).join("moment"))?;
    collections::check_history(cluster.node(0)?, &moment).await
}

async fn start_twice(cluster: &mut Cluster, release: &str) -> Result<()> {
    let before: Value = serde_json::from_slice(&fs::read(stored(release).join("cluster.json"))?)?;
    cluster.restart_all().await?;
    ensure_whole(cluster, &before).await?;
    for node in cluster.nodes().iter().filter(|_| is_since(release, FOURTH)) {
        databases::check_limit(node).await?;
        databases::check_placement(node).await?;
    }
    if is_since(release, THIRD) {
        for node in cluster.nodes() {
            check_keys(release, node).await?;
            collections::check_transaction(node).await?;
        }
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

/// Waits until the load has 200 more acknowledged writes.
async fn progress(load: &Load) -> Result<()> {
    load.wait_for(200, STEP_MAX).await
}

#[test]
#[ignore = "needs the programs of a release: bash tests/releases/run"]
fn upgrade_of_13ac6ed_after_a_kill_of_all_nodes_under_load_loses_nothing() {
    let builder = Builder::new(3).zones(&["a", "b", "c"]);
    let prepare = |cluster: &mut Cluster| use_release(cluster, Some(FIRST));
    with_prepared(builder, UPGRADE_LIMIT, prepare, async |cluster| {
        keys::write(cluster.node(0)?, async || Ok(())).await?;
        // The log gets a plan, stand-ins and a return.
        let id = cluster.node(2)?.status().await?.node_id;
        cluster.node(0)?.client().await?.plan_and_commit(&["WEIGHT", &id, "70"]).await?;
        cluster.node_mut(1)?.restart().await?;
        cluster.wait_converged(STEP_MAX).await?;
        let before = identity(cluster).await?;
        // One node lacks the last entries, and the last writes.
        let load = Workload::new(cluster.addrs(), 4).start();
        progress(&load).await?;
        cluster.node_mut(2)?.kill9()?;
        cluster.wait_member_state(&id, "down", STEP_MAX).await?;
        progress(&load).await?;
        cluster.node_mut(0)?.kill9()?;
        cluster.node_mut(1)?.kill9()?;
        let history = load.stop().await?;

        use_release(cluster, None)?;
        cluster.restart_all().await?;
        ensure_whole(cluster, &before).await?;
        history.check(&mut cluster.node(2)?.client().await?).await
    });
}

#[test]
#[ignore = "needs the programs of a release: bash tests/releases/run"]
fn upgrade_of_8164da6_node_by_node_and_back_under_load_fails_no_request() {
    upgrade_node_by_node_and_back(SECOND, 1);
}

#[test]
#[ignore = "needs the programs of a release: bash tests/releases/run"]
fn upgrade_of_9eda546e_node_by_node_and_back_under_load_fails_no_request() {
    upgrade_node_by_node_and_back(THIRD, 2);
}

#[test]
#[ignore = "needs the programs of a release: bash tests/releases/run"]
fn upgrade_of_4eb06182_node_by_node_and_back_under_load_fails_no_request() {
    upgrade_node_by_node_and_back(FOURTH, 3);
}

fn upgrade_node_by_node_and_back(old: &str, protocol: u16) {
    let prepare = |cluster: &mut Cluster| use_release(cluster, Some(old));
    with_prepared(Builder::new(3), UPGRADE_LIMIT, prepare, async |cluster| {
        keys::write(cluster.node(0)?, async || Ok(())).await?;
        if is_since(old, THIRD) {
            collections::write(cluster.node(0)?).await?;
        }
        if is_since(old, FOURTH) {
            databases::write(cluster.node(0)?).await?;
        }
        let before = identity(cluster).await?;
        let steps = [(0, None), (1, None), (0, Some(old)), (0, None), (2, None)];
        let mut histories = Vec::new();
        for (seed, (index, release)) in (1..).zip(steps) {
            ensure_protocol(cluster, protocol).await?;
            // A client of the stopped node would lose its connection, which is no error of the cluster.
            let mut others = cluster.addrs();
            others.remove(index);
            let load = Workload::new(others, 4).seed(seed).start();
            progress(&load).await?;
            let node = cluster.node_mut(index)?;
            node.set_caskd(release.map(|release| program_of(release, "caskd")).transpose()?);
            node.restart().await?;
            cluster.wait_converged(STEP_MAX).await?;
            progress(&load).await?;
            let history = load.stop().await?;
            ensure!(history.errors().is_empty(), "step {seed}: requests failed: {:#?}", history.errors());
            keys::check(cluster.node(index)?).await?;
            for node in cluster.nodes().iter().filter(|_| is_since(old, THIRD)) {
                check_keys(old, node).await?;
                collections::use_and_flush(node).await?;
            }
            if seed == 1 {
                versions::ensure_only_first_node_is_new(cluster, old).await?;
            }
            histories.push(history);
        }
        ensure_whole(cluster, &before).await?;
        let all = histories.into_iter().reduce(|mut all, history| {
            all.merge(history);
            all
        });
        all.context("no step ran")?.check(&mut cluster.node(0)?.client().await?).await
    });
}

/// Returns the files of a store by name, without its lock, into which every process writes its id.
fn files_of(store: &Path) -> Result<BTreeMap<PathBuf, Vec<u8>>> {
    let paths = fs::read_dir(store)?.map(|entry| Ok(entry?.path())).collect::<Result<Vec<_>>>()?;
    let others = paths.into_iter().filter(|path| !path.ends_with("lock"));
    others.map(|path| Ok((path.clone(), fs::read(path)?))).collect()
}

#[test]
#[ignore = "needs the programs of a release: bash tests/releases/run"]
fn upgrade_leaves_a_store_to_8164da6_until_its_first_collection() {
    with_cluster(Builder::new(1), UPGRADE_LIMIT, async |cluster| {
        let node = cluster.node_mut(0)?;
        let store = node.data_dir().join("store");
        let inspect = async || {
            let mut command = program_of(SECOND, "caskctl")?.command();
            command.args(["store", "inspect", "--verify"]).arg(&store);
            run_for(command, STEP_MAX).await
        };
        node.client().await?.set("string", "value").await?;
        node.stop().await?;
        inspect().await?.success()?;

        node.restart().await?;
        node.client().await?.ask::<u64>(redis::cmd("RPUSH").arg("list").arg("element")).await?;
        node.stop().await?;
        let before = files_of(&store)?;
        node.set_caskd(Some(program_of(SECOND, "caskd")?));
        node.spawn()?;
        for refusal in [node.wait_end(STEP_MAX).await?.refusal()?, inspect().await?.refusal()?] {
            ensure!(refusal.contains("its format version is 2") && !refusal.contains("damaged"), "{refusal}");
        }
        ensure!(files_of(&store)? == before, "the release has changed the store");

        node.set_caskd(None);
        node.restart().await?;
        ensure!(node.client().await?.ask::<u64>(redis::cmd("LLEN").arg("list")).await? == 1);
        Ok(())
    });
}
