//! One disk is lost while nodes stop, crash and start: no acknowledged write is lost, and no operator is
//! needed.

mod impostors;
mod older_directory;
mod replacement;
mod sequences;
mod two_disks;

use std::collections::BTreeMap;
use std::ops::Range;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use caskade_tests::{Builder, Cluster, Finished, Node, binary, eventually, run_for, with_cluster};
use redis::cmd;

use crate::bootstrap::copy_folder;

const LIMIT: Duration = Duration::from_secs(400);
const SOON: Duration = Duration::from_secs(60);

/// The last acknowledged state of each key.
#[derive(Default)]
struct Written(BTreeMap<String, Option<String>>);

impl Written {
    /// Sets the keys with these numbers, or deletes them without a value. Repeats that until it is
    /// acknowledged.
    async fn put(&mut self, cluster: &Cluster, numbers: Range<usize>, value: Option<&str>) -> Result<()> {
        let mut writes = redis::pipe();
        for key in numbers.map(|number| format!("key:{number}")) {
            match value {
                Some(value) => writes.cmd("SET").arg(&key).arg(value),
                None => writes.cmd("DEL").arg(&key),
            };
            self.0.insert(key, value.map(str::to_owned));
        }
        eventually("the writes are acknowledged", SOON, async || {
            running(cluster)?.client().await?.pipeline::<()>(&writes).await
        })
        .await
    }

    /// Waits until all keys can be read. The first answer must be the right one.
    async fn check(&self, cluster: &Cluster) -> Result<()> {
        let keys = Vec::from_iter(self.0.keys().cloned());
        let found = eventually("all keys are served", SOON, async || {
            running(cluster)?.client().await?.get_all(&keys).await
        })
        .await?;
        let wrong = self
            .0
            .iter()
            .zip(found)
            .filter(|((_, value), found)| value.as_deref().map(str::as_bytes) != found.as_deref());
        let wrong = Vec::from_iter(wrong.map(|((key, _), _)| key));
        ensure!(wrong.is_empty(), "{} of {} keys are wrong, such as {}", wrong.len(), keys.len(), wrong[0]);
        Ok(())
    }

    async fn first(cluster: &Cluster) -> Result<Self> {
        let mut written = Self::default();
        written.put(cluster, 0..400, Some("first")).await?;
        Ok(written)
    }

    /// Deletes some of the first keys, overwrites others, and adds new ones.
    async fn change(&mut self, cluster: &Cluster) -> Result<()> {
        self.put(cluster, 0..100, None).await?;
        self.put(cluster, 350..450, Some("second")).await
    }
}

fn running(cluster: &Cluster) -> Result<&Node> {
    cluster.nodes().iter().find(|node| node.is_running()).context("no node runs")
}

async fn caskctl(cluster: &Cluster, args: &[&str]) -> Result<Finished> {
    let mut command = Command::new(binary("caskctl")?);
    command.args(["--addr", &running(cluster)?.addr()]).args(args);
    run_for(command, 2 * SOON).await
}

fn lose_disk(cluster: &mut Cluster, index: usize) -> Result<()> {
    let node = cluster.node_mut(index)?;
    if node.is_running() {
        node.kill9()?;
    }
    Ok(std::fs::remove_dir_all(node.data_dir())?)
}

async fn start(cluster: &mut Cluster, nodes: &[usize]) -> Result<()> {
    nodes.iter().try_for_each(|index| cluster.node_mut(*index)?.spawn())?;
    for index in nodes {
        cluster.node_mut(*index)?.wait_ready().await?;
    }
    Ok(())
}

/// Gives all nodes one bootstrap list for their next start.
fn list_all(cluster: &mut Cluster) {
    let list = Vec::from_iter(cluster.nodes().iter().map(Node::peer_addr)).join(",");
    cluster.nodes_mut().iter_mut().for_each(|node| node.set_bootstrap(Some(list.clone())));
}

async fn drop_tombstones(cluster: &Cluster, index: usize, id: &str) -> Result<()> {
    eventually("the tombstones are gone", SOON, async || {
        caskctl(cluster, &["node", "merge", id, "--now", "--wait"]).await?.success()?;
        let info: String = cluster.node(index)?.client().await?.ask(cmd("INFO").arg("everything")).await?;
        let count = info
            .lines()
            .find_map(|line| line.split_once("tombstones:"))
            .context("no count")?
            .1
            .parse::<u32>()?;
        ensure!(count < 100, "{count} are left");
        Ok(())
    })
    .await
}

/// Returns a cluster that keeps database 0 together, and rebuilds copies at once.
fn together() -> Builder {
    Builder::new(3).arg("--together", "0").arg("--rebuild-delay-ms", "1000").arg("--tombstone-keep-s", "0")
}

/// Kills a node of database 0, and waits until its copies are rebuilt. Returns it, its partner and the
/// stand-in.
async fn outdate_holder(cluster: &mut Cluster) -> Result<[usize; 3]> {
    let mut keys = Vec::new();
    let digests = cluster.digests().await?;
    for (index, id) in cluster.ids().await?.iter().enumerate() {
        keys.push((digests[id].iter().flatten().map(|(_, keys, ..)| keys).sum::<u64>(), index));
    }
    keys.sort_unstable();
    let [stand_in, partner, absent] = [0, 1, 2].map(|at| keys[at].1);
    cluster.node_mut(absent)?.kill9()?;
    cluster.wait_event(partner, "the rebuilt copies replace", SOON).await?;
    eventually("all copies are rebuilt", SOON, async || {
        ensure!(cluster.node(partner)?.status().await?.partitions_under_replicated == 0);
        Ok([absent, partner, stand_in])
    })
    .await
}

#[test]
fn stand_in_that_stops_keeps_its_writes_and_completes_the_returning_node() {
    with_cluster(Builder::new(3), LIMIT, async |cluster| {
        let mut written = Written::first(cluster).await?;
        cluster.node_mut(0)?.stop().await?;
        written.change(cluster).await?;
        cluster.node_mut(1)?.stop().await?;
        lose_disk(cluster, 2)?;
        start(cluster, &[0, 1]).await?;
        written.check(cluster).await?;
        let events = running(cluster)?.client().await?.events().await?;
        ensure!(events.iter().all(|event| !event.message.contains("data loss accepted")), "{events:#?}");
        Ok(())
    });
}

#[test]
fn rebuilt_stand_in_that_stops_keeps_a_database_that_is_kept_together() {
    with_cluster(together(), LIMIT, async |cluster| {
        let mut written = Written::first(cluster).await?;
        let [absent, partner, stand_in] = outdate_holder(cluster).await?;
        written.change(cluster).await?;
        cluster.node_mut(stand_in)?.stop().await?;
        lose_disk(cluster, partner)?;
        start(cluster, &[absent, stand_in]).await?;
        written.check(cluster).await
    });
}

#[test]
fn stand_in_that_a_takeover_did_not_know_decides_which_keys_exist() {
    with_cluster(together(), LIMIT, async |cluster| {
        let mut written = Written::first(cluster).await?;
        let ids = cluster.ids().await?;
        let [absent, partner, stand_in] = outdate_holder(cluster).await?;
        written.change(cluster).await?;
        drop_tombstones(cluster, stand_in, &ids[stand_in]).await?;
        lose_disk(cluster, partner)?;
        cluster.node_mut(stand_in)?.kill9()?;
        cluster.node_mut(absent)?.spawn()?;
        eventually("the preview names the age of the data", SOON, async || {
            let preview = caskctl(cluster, &["cluster", "takeover", "--json"]).await?;
            ensure!(preview.stdout.contains("data are up to"), "{preview:?}");
            Ok(())
        })
        .await?;
        caskctl(cluster, &["cluster", "takeover", "--yes"]).await?.success()?;
        written.put(cluster, 0..5, Some("after the takeover")).await?;
        start(cluster, &[stand_in]).await?;
        cluster.wait_event(absent, "merged it by value", SOON).await?;
        written.check(cluster).await
    });
}

#[test]
fn two_nodes_serve_all_keys_after_a_stop_of_all_and_after_a_crash_of_two() {
    with_cluster(Builder::new(3), LIMIT, async |cluster| {
        let mut written = Written::first(cluster).await?;
        for node in cluster.nodes_mut() {
            node.stop().await?;
        }
        start(cluster, &[0, 1]).await?;
        written.check(cluster).await?;
        start(cluster, &[2]).await?;
        cluster.wait_converged(SOON).await?;
        written.change(cluster).await?;
        cluster.node_mut(1)?.kill9()?;
        cluster.node_mut(2)?.kill9()?;
        start(cluster, &[1]).await?;
        written.check(cluster).await
    });
}

#[test]
fn newer_one_of_two_decides_after_a_takeover_from_a_copy_of_the_first_moments() {
    with_cluster(
        Builder::new(1).arg("--together", "0").arg("--tombstone-keep-s", "0"),
        LIMIT,
        async |cluster| {
            let mut written = Written::first(cluster).await?;
            let founder = cluster.ids().await?.remove(0);
            cluster.add_node_with(&[]).await?;
            cluster.wait_converged(SOON).await?;
            cluster.node_mut(1)?.kill9()?;
            let copy = tempfile::tempdir()?;
            copy_folder(&cluster.node(1)?.data_dir(), copy.path())?;
            start(cluster, &[1]).await?;
            cluster.wait_converged(SOON).await?;
            written.change(cluster).await?;
            drop_tombstones(cluster, 0, &founder).await?;
            cluster.node_mut(0)?.kill9()?;
            lose_disk(cluster, 1)?;
            copy_folder(copy.path(), &cluster.node(1)?.data_dir())?;
            cluster.node_mut(1)?.spawn()?;
            let answer = eventually("the node takes over", SOON, async || {
                caskctl(cluster, &["cluster", "takeover", "--yes", "--json"]).await?.success()
            })
            .await?;
            ensure!(answer.contains("data are up to"), "{answer}");
            written.put(cluster, 0..5, Some("after the takeover")).await?;
            start(cluster, &[0]).await?;
            cluster.wait_event(1, "merged it by value", SOON).await?;
            written.check(cluster).await
        },
    );
}

#[test]
fn own_minimum_of_one_node_counts_for_a_stop_and_for_a_flush_at_another() {
    with_cluster(Builder::new(1), LIMIT, async |cluster| {
        Written::first(cluster).await?;
        cluster.add_node_with(&[("--min-replicas-to-write", "2")]).await?;
        cluster.wait_converged(SOON).await?;
        let refused = caskctl(cluster, &["node", "can-stop", &cluster.ids().await?[0]]).await?;
        ensure!(refused.code == Some(1) && refused.stdout.contains("min_replicas_to_write"), "{refused:?}");
        let mut client = cluster.node(0)?.client().await?;
        let error = client.ask::<()>(&cmd("FLUSHALL")).await.err().context("all keys were removed")?;
        ensure!(error.to_string().contains("the nodes complete it"), "{error}");
        let half = client.ask::<usize>(&cmd("DBSIZE")).await;
        ensure!(half.as_ref().is_err_and(|it| it.to_string().contains("a flush")), "{half:?}");
        caskctl(cluster, &["node", "drain", &cluster.ids().await?[1], "--wait"]).await?.success()?;
        eventually("the flush ends", SOON, async || {
            ensure!(client.ask::<usize>(&cmd("DBSIZE")).await? == 0);
            Ok(())
        })
        .await
    });
}

#[test]
fn no_node_can_stop_while_the_settings_of_the_others_cannot_be_read() {
    with_cluster(Builder::new(3), LIMIT, async |cluster| {
        let id = cluster.ids().await?.remove(1);
        eventually("the node can stop", SOON, async || {
            caskctl(cluster, &["node", "can-stop", &id]).await?.success()
        })
        .await?;
        let mut client = cluster.node(0)?.client().await?;
        client.ask::<()>(cmd("ACL").arg(&["SETUSER", "default", "-cask.config"])).await?;
        let refused = caskctl(cluster, &["node", "can-stop", &id]).await?;
        ensure!(refused.code == Some(1), "{refused:?}");
        Ok(())
    });
}

#[test]
fn minimum_of_a_node_with_another_password_is_taken_from_its_report() {
    with_cluster(Builder::new(3), LIMIT, async |cluster| {
        let id = cluster.ids().await?.remove(0);
        let node = cluster.node_mut(2)?;
        node.set_variable("CASKADE_REQUIREPASS", Some("another password"));
        for (minimum, verdict) in [("0", "can stop now"), ("2", "min_replicas_to_write is 2")] {
            let node = cluster.node_mut(2)?;
            node.stop().await?;
            node.set_variable("CASKADE_MIN_REPLICAS_TO_WRITE", Some(minimum));
            node.restart().await?;
            eventually(verdict, SOON, async || {
                let answer = caskctl(cluster, &["node", "can-stop", &id]).await?;
                ensure!(answer.stdout.contains(verdict), "{answer:?}");
                Ok(())
            })
            .await?;
        }
        Ok(())
    });
}
