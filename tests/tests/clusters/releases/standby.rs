//! The directory of an `export --follow`, which releases from 4eb06182 on leave together with its target.

use std::path::Path;
use std::process::Command;

use anyhow::{Context as _, Result, ensure};
use caskade_tests::{Builder, Cluster, Node, Program, binary, with_own_nodes};
use serde_json::Value;

use super::{
    FOURTH, LIMIT, RELEASES, STEP_MAX, at_stored_host, caskctl, check_keys, copy_folder, ensure_all_read,
    is_since, program_of, start_stored, stored, stored_cluster, use_release,
};
use crate::backup_types::state::ask;

/// The folders of the follower and of its target's node.
const FOLLOWER: &str = "follow";
const TARGET: &str = "standby-node";

/// Starts a follower in this folder, and returns it with the report of its first round. It then rests.
async fn follow(
    mut caskctl: Command,
    folder: &Path,
    source: &Node,
    target: &Node,
) -> Result<(Program, Value)> {
    caskctl.current_dir(folder).env("CASKADE_ADDR", source.addr());
    caskctl.args(["--json", "export", "--every", "1h", "--follow", FOLLOWER, "--to"]).arg(url_of(target));
    let mut follower = Program::start(caskctl, &target.data_dir().with_file_name("follower"))?;
    let report = follower.wait_for_line(STEP_MAX, |line| line.contains("\"following\"")).await?;
    ensure_all_read(&follower.output())?;
    Ok((follower, serde_json::from_str(&report)?))
}

fn url_of(node: &Node) -> String {
    format!("redis://{}", node.addr())
}

/// Starts an empty node of a release.
pub(super) async fn new_target(release: &str) -> Result<Cluster> {
    let mut cluster = at_stored_host(Builder::new(1))?;
    use_release(&mut cluster, Some(release))?;
    cluster.restart_all().await?;
    Ok(cluster)
}

/// Starts a node on a copy of a stored directory.
pub(super) async fn node_from(directory: &Path) -> Result<Cluster> {
    let mut cluster = Builder::new(1).prepare()?;
    copy_folder(directory, &cluster.node(0)?.data_dir(), &|_| true)?;
    start_stored(&mut cluster).await?;
    Ok(cluster)
}

/// Leaves the directories of a killed follower and of its stopped target in the folder `made`.
pub(super) async fn make(release: &str, source: &Node, made: &Path) -> Result<()> {
    let mut cluster = new_target(release).await?;
    let target = cluster.node_mut(0)?;
    let (mut follower, _) = follow(program_of(release, "caskctl")?.command(), made, source, target).await?;
    follower.kill9()?;
    target.stop().await?;
    Ok(std::fs::rename(target.data_dir(), made.join(TARGET))?)
}

/// Starts the stored target, and copies the directory of its follower into a folder.
async fn stored_target(release: &str, folder: &Path) -> Result<Cluster> {
    copy_folder(&stored(release).join(FOLLOWER), &folder.join(FOLLOWER), &|_| true)?;
    node_from(&stored(release).join(TARGET)).await
}

async fn finish(folder: &Path, source: &str, target: &Node, flags: &[&str]) -> Result<()> {
    let url = url_of(target);
    let args = [&["export", "--follow", FOLLOWER, "--to", &url, "--finish"], flags].concat();
    caskctl(Command::new(binary("caskctl")?), folder, source, &args).await.map(drop)
}

fn with_each_release(test: impl AsyncFn(&'static str) -> Result<()>) {
    for release in RELEASES.into_iter().filter(|release| is_since(release, FOURTH)) {
        with_own_nodes(LIMIT, async || test(release).await.context(release));
    }
}

#[test]
fn stored_follower_continues_with_the_changes_alone() {
    with_each_release(async |release| {
        let folder = tempfile::tempdir()?;
        let standby = stored_target(release, folder.path()).await?;
        let mut cluster = stored_cluster(release)?;
        start_stored(&mut cluster).await?;
        cluster.wait_converged(STEP_MAX).await?;
        let source = cluster.node(0)?;
        let target = standby.node(0)?;
        source.client().await?.set("later", "written").await?;

        let (_follower, report) =
            follow(Command::new(binary("caskctl")?), folder.path(), source, target).await?;
        // The later key, and the two lists of the transaction that was open.
        ensure!(report["written"] == 3, "{report}");
        finish(folder.path(), &source.addr(), target, &[]).await?;
        check_keys(release, target).await?;
        super::collections::check_transaction(release, target).await?;
        ensure!(target.client().await?.get("later").await?.as_deref() == Some("written"));
        Ok(())
    });
}

#[test]
fn stored_follower_fills_a_flushed_target_without_its_source() {
    with_each_release(async |release| {
        for phase in ["push", "rest", "pull"] {
            let folder = tempfile::tempdir()?;
            let standby = stored_target(release, folder.path()).await?;
            let target = standby.node(0)?;
            // As if the follower had died at the beginning of this phase.
            let path = folder.path().join(FOLLOWER).join("state.json");
            let mut state: Value = serde_json::from_slice(&std::fs::read(&path)?)?;
            state["content"]["phase"] = phase.into();
            std::fs::write(path, state.to_string())?;
            ask::<()>(&mut target.client().await?, "FLUSHALL").await?;

            let lost_source = format!("127.0.0.1:{}", caskade_tests::free_port()?);
            finish(folder.path(), &lost_source, target, &["--accept-loss"]).await?;
            check_keys(release, target).await.context(phase)?;
        }
        Ok(())
    });
}
