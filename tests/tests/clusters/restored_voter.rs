//! Nodes that start from an older copy of their data directory: no fork stays unnoticed, and no acknowledged
//! key is lost while a node still has it.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use caskade_tests::{Builder, Cluster, Node, binary, eventually, run, wait_for_log, with_cluster};

const LIMIT: Duration = Duration::from_secs(400);
const SOON: Duration = Duration::from_secs(120);
/// Number of keys of each kind.
const KEYS: usize = 300;
/// Part of the event about a directory that went back.
const WENT_BACK: &str = "started from a copy of its data directory";
const FORKED: &str = "the topology log has forked";
const A: usize = 0;
const B: usize = 1;
const C: usize = 2;

#[test]
fn copied_directory_forms_no_majority_with_a_stale_node_and_names_the_one_that_it_needs() {
    with_cluster(Builder::new(3), LIMIT, async |cluster| {
        go_back(cluster).await?;
        cluster.node_mut(B)?.spawn()?;
        cluster.node_mut(C)?.spawn()?;
        let refusal = eventually("the restored node names its wait", SOON, async || {
            let written = cluster.node(B)?.client().await?.set("changed:0", "stale").await;
            let refusal = written.err().map(|error| format!("{error:#}"));
            ensure!(refusal.as_ref().is_none_or(|text| text.contains("directory is a copy")), "{refusal:?}");
            Ok(refusal)
        })
        .await?;
        ensure!(refusal.context("a write was acknowledged")?.contains("--serve-alone"));
        let mut refusals = String::new();
        for index in [B, C] {
            refusals += &ctl(cluster.node(index)?, &["cluster", "takeover"]).await?;
        }
        for advice in
            [ctl(cluster.node(B)?, &["doctor"]).await?, ctl(cluster.node(B)?, &["status"]).await?, refusals]
        {
            ensure!(advice.contains("--serve-alone"), "{advice}");
        }
        cluster.node_mut(A)?.spawn()?;
        ensure_reunited(cluster, &Later { only: Vec::new(), both: Vec::new() }).await?;
        for node in cluster.nodes() {
            expect(node, &names("both"), Some("lost")).await?;
            ensure!(!node.complete_log().await?.contains("forked"));
        }
        Ok(())
    });
}

#[test]
fn node_of_the_lost_branch_returns_with_its_keys_and_its_user() {
    with_cluster(Builder::new(3), LIMIT, async |cluster| {
        let later = fork(cluster).await?;
        cluster.node_mut(A)?.spawn()?;
        ensure_reunited(cluster, &later).await?;
        cluster.wait_event(C, "returns from the other branch", SOON).await
    });
}

#[test]
fn branches_without_a_majority_name_the_fork_and_a_takeover_ends_it() {
    with_cluster(Builder::new(3), LIMIT, async |cluster| {
        let later = fork(cluster).await?;
        cluster.node_mut(C)?.kill9()?;
        eventually("the restored node has no lease", SOON, async || {
            ensure!(cluster.node(B)?.status().await?.state == "no-lease");
            Ok(())
        })
        .await?;
        cluster.node_mut(A)?.spawn()?;
        for index in [A, B] {
            let node = cluster.node(index)?;
            wait_for_log(FORKED, SOON, || node.log()).await?;
            eventually("errors, health and doctor name the fork and the remedy", SOON, async || {
                let written = node.client().await?.set("k", "v").await;
                let refused = format!("{:#}", written.err().context("a write was acknowledged")?);
                for text in [refused, ctl(node, &["health"]).await?, ctl(node, &["doctor"]).await?] {
                    ensure!(text.contains("forked") && text.contains("takeover"), "{text}");
                }
                Ok(())
            })
            .await?;
        }
        let output = ctl(cluster.node(B)?, &["cluster", "takeover", "--yes"]).await?;
        eventually("the takeover is done", SOON, async || {
            ensure!(cluster.node(B)?.status().await?.generation == 1, "{output}");
            Ok(())
        })
        .await?;
        cluster.node_mut(C)?.spawn()?;
        ensure_reunited(cluster, &later).await
    });
}

#[test]
fn restored_coordinator_and_restored_learner_return_into_a_living_cluster() {
    with_cluster(Builder::new(4), LIMIT, async |cluster| {
        let (ids, voters) = (cluster.ids().await?, cluster.node(A)?.status().await?.voters);
        let learner = ids.iter().position(|id| !voters.contains(id)).context("no learner")?;
        for (index, kind) in [(cluster.coordinator().await?, "first"), (learner, "second")] {
            let copy = snapshot(cluster.node_mut(index)?)?;
            // The copy is then two incarnations behind.
            for _ in 0..2 {
                cluster.node_mut(index)?.kill9()?;
                cluster.node_mut(index)?.restart().await?;
            }
            cluster.wait_converged(SOON).await?;
            write(cluster.node(index)?, &names(kind), "new").await?;
            cluster.node_mut(index)?.kill9()?;
            restore(cluster.node(index)?, &copy)?;
            cluster.node_mut(index)?.restart().await?;
            cluster.wait_converged(SOON).await?;
            expect(cluster.node(index)?, &names(kind), Some("new")).await?;
            cluster.wait_event(index, WENT_BACK, SOON).await?;
        }
        cluster.assert_copies_equal(2).await.map(drop)
    });
}

#[test]
fn restored_last_copy_does_not_replace_the_keys_of_a_node_that_returns_later() {
    with_cluster(Builder::new(3), LIMIT, async |cluster| {
        let ids = cluster.ids().await?;
        write(cluster.node(A)?, &names("changed"), "old").await?;
        let copy = snapshot(cluster.node_mut(B)?)?;
        write(cluster.node(A)?, &names("changed"), "new").await?;
        cluster.node_mut(A)?.kill9()?;
        cluster.wait_member_state(&ids[A], "down", SOON).await?;
        write(cluster.node(C)?, &names("stood-in"), "new").await?;
        cluster.node_mut(B)?.kill9()?;
        restore(cluster.node(B)?, &copy)?;
        cluster.node_mut(B)?.serve_alone();
        cluster.node_mut(B)?.restart().await?;
        cluster.node_mut(A)?.spawn()?;
        cluster.wait_converged(SOON).await?;
        expect(cluster.node(B)?, &names("changed"), Some("new")).await?;
        expect(cluster.node(B)?, &names("stood-in"), Some("new")).await?;
        cluster.wait_event(C, WENT_BACK, SOON).await?;
        cluster.assert_copies_equal(2).await.map(drop)
    });
}

#[test]
fn crashes_and_restarts_are_never_taken_for_an_older_copy() {
    with_cluster(Builder::new(3), LIMIT, async |cluster| {
        let ids = cluster.ids().await?;
        cluster.node_mut(C)?.kill9()?;
        cluster.wait_member_state(&ids[C], "down", SOON).await?;
        write(cluster.node(A)?, &names("key"), "value").await?;
        cluster.node_mut(A)?.kill9()?;
        cluster.node_mut(B)?.kill9()?;
        cluster.node_mut(B)?.spawn()?;
        cluster.node_mut(C)?.restart().await?;
        cluster.node_mut(A)?.spawn()?;
        cluster.wait_converged(SOON).await?;
        cluster.node_mut(B)?.restart().await?;
        cluster.wait_converged(SOON).await?;
        for node in cluster.nodes() {
            expect(node, &names("key"), Some("value")).await?;
            let events = node.client().await?.events().await?;
            ensure!(!events.iter().any(|event| event.message.contains(WENT_BACK)), "{events:#?}");
            let log = node.complete_log().await?;
            ensure!(!log.contains("forked"), "{log}");
        }
        Ok(())
    });
}

/// The keys that the branch of B and C has acknowledged.
struct Later {
    only: Vec<String>,
    both: Vec<String>,
}

/// Lets A and B commit a user and keys without C. Then all are down, and B has an older copy.
async fn go_back(cluster: &mut Cluster) -> Result<()> {
    let ids = cluster.ids().await?;
    for kind in ["old", "changed", "deleted"] {
        write(cluster.node(A)?, &names(kind), "old").await?;
    }
    let copy = snapshot(cluster.node_mut(B)?)?;
    cluster.node_mut(C)?.kill9()?;
    cluster.wait_member_state(&ids[C], "down", SOON).await?;
    let mut client = cluster.node(A)?.client().await?;
    let _: String = client.ask(redis::cmd("ACL").arg(&["SETUSER", "alice", "on", ">secret", "+get"])).await?;
    // These keys are first on both branches, so that equal versions get different values.
    for kind in ["both", "changed", "lost"] {
        write(cluster.node(A)?, &names(kind), "lost").await?;
    }
    // The last transaction may be stored only as its votes.
    let _: i64 = client.ask(redis::cmd("DEL").arg(names("deleted"))).await?;
    cluster.node_mut(A)?.kill9()?;
    cluster.node_mut(B)?.kill9()?;
    restore(cluster.node(B)?, &copy)?;
    Ok(())
}

/// Forks the log: the older copy of B and C serve without A.
async fn fork(cluster: &mut Cluster) -> Result<Later> {
    let ids = cluster.ids().await?;
    go_back(cluster).await?;
    cluster.node_mut(B)?.serve_alone();
    cluster.node_mut(B)?.spawn()?;
    cluster.node_mut(C)?.spawn()?;
    eventually("B and C serve without A", SOON, async || {
        for index in [B, C] {
            let status = cluster.node(index)?.status().await?;
            let is_down = status.members.iter().any(|member| member.id == ids[A] && member.state == "down");
            ensure!(status.state == "serving" && is_down, "{status:#?}");
        }
        Ok(())
    })
    .await?;
    let node = cluster.node(C)?;
    let later =
        Later { both: served(node, "both", &ids[A]).await?, only: served(node, "later", &ids[A]).await? };
    write(node, &later.both, "later").await?;
    write(node, &later.only, "later").await?;
    Ok(later)
}

/// Checks that all nodes agree, and have the user and the keys of both branches.
async fn ensure_reunited(cluster: &Cluster, later: &Later) -> Result<()> {
    cluster.wait_converged(SOON).await?;
    for node in cluster.nodes() {
        let users: Vec<String> = node.client().await?.ask(redis::cmd("ACL").arg("USERS")).await?;
        ensure!(users.contains(&"alice".to_owned()), "{} has the users {users:?}", node.addr());
        expect(node, &names("old"), Some("old")).await?;
        expect(node, &names("changed"), Some("lost")).await?;
        expect(node, &names("lost"), Some("lost")).await?;
        expect(node, &names("deleted"), None).await?;
        expect(node, &later.only, Some("later")).await?;
        expect(node, &later.both, Some("later")).await?;
    }
    cluster.assert_copies_equal(2).await.map(drop)
}

/// Copies the data directory of a running node at one moment, as a snapshot of its machine does.
fn snapshot(node: &mut Node) -> Result<PathBuf> {
    let copy = node.data_dir().with_file_name("copy");
    node.pause()?;
    copy_folder(&node.data_dir(), &copy)?;
    node.resume()?;
    Ok(copy)
}

fn restore(node: &Node, copy: &Path) -> Result<()> {
    std::fs::remove_dir_all(node.data_dir())?;
    Ok(std::fs::rename(copy, node.data_dir())?)
}

fn copy_folder(from: &Path, to: &Path) -> Result<()> {
    std::fs::create_dir(to)?;
    for entry in std::fs::read_dir(from)? {
        let entry = entry?;
        let target = to.join(entry.file_name());
        if entry.file_type()?.is_dir() {
            copy_folder(&entry.path(), &target)?;
        } else if let Err(error) = std::fs::copy(entry.path(), target) {
            // The last call of the paused process may still rename a temporary file.
            ensure!(error.kind() == std::io::ErrorKind::NotFound, error);
        }
    }
    Ok(())
}

fn names(kind: &str) -> Vec<String> {
    (0..KEYS).map(|number| format!("{kind}:{number}")).collect()
}

/// Returns the keys of a kind whose partitions do not wait for the node `down`.
async fn served(node: &Node, kind: &str, down: &str) -> Result<Vec<String>> {
    let mut client = node.client().await?;
    let (ring, mut keys) = (client.ring().await?, Vec::new());
    for key in names(kind) {
        let slot: usize = client.ask(redis::cmd("CASK.CLUSTER").arg("KEYSLOT").arg(&key)).await?;
        let partition = &ring.partitions[slot * ring.partitions.len() / 16_384];
        if ring.shares[partition.replicas[0].0].id != down {
            keys.push(key);
        }
    }
    ensure!(!keys.is_empty(), "no partition is served");
    Ok(keys)
}

/// Writes the keys; repeats that while primaries change.
async fn write(node: &Node, keys: &[String], value: &str) -> Result<()> {
    let records: Vec<(&String, &str)> = keys.iter().map(|key| (key, value)).collect();
    eventually("the keys are written", SOON, async || node.client().await?.set_all(&records).await).await
}

async fn expect(node: &Node, keys: &[String], value: Option<&str>) -> Result<()> {
    let found =
        eventually("the keys are read", SOON, async || node.client().await?.get_all(keys).await).await?;
    let wrong = keys.iter().zip(&found).filter(|(_, found)| found.as_deref() != value.map(str::as_bytes));
    let wrong: Vec<_> =
        wrong.map(|(key, found)| (key, found.as_deref().map(String::from_utf8_lossy))).collect();
    ensure!(wrong.is_empty(), "{} keys are not {value:?}; the first: {:?}", wrong.len(), wrong.first());
    Ok(())
}

/// Returns all output of `caskctl` at a node.
async fn ctl(node: &Node, args: &[&str]) -> Result<String> {
    let mut command = Command::new(binary("caskctl")?);
    command.args(["--addr", &node.addr()]).args(args);
    let finished = run(command).await?;
    Ok(finished.stdout + &finished.stderr)
}
