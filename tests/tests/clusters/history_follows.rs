//! The history follows its partition through joins, leaves, failovers and restarts, and an undo never touches
//! a key whose past is unknown.

use std::collections::BTreeMap;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use caskade_engine::slots::partition_of;
use caskade_tests::{Builder, Client, Cluster, Finished, binary, eventually, run_for, with_cluster};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use redis::cmd;
use serde_json::Value;

const LIMIT: Duration = Duration::from_secs(900);
const HEAL_MAX: Duration = Duration::from_secs(180);
const KEYS: usize = 600;
const KEEP: &str = "CASKADE_HISTORY_KEEP_S";
/// More than the error of cluster time between nodes on one machine.
const MARGIN: Duration = Duration::from_millis(300);

type Model = BTreeMap<String, String>;

async fn caskctl(cluster: &Cluster, args: &[&str]) -> Result<Finished> {
    let node = cluster.nodes().iter().find(|node| node.is_running()).context("a node that runs")?;
    let mut command = Command::new(binary("caskctl")?);
    command.args(["--json", "--addr", &node.addr()]).args(args);
    run_for(command, LIMIT).await
}

/// Runs `caskctl`, checks its exit code, and returns its answer.
async fn answer(cluster: &Cluster, args: &[&str], code: i32) -> Result<Value> {
    let done = caskctl(cluster, args).await?;
    ensure!(done.code == Some(code), "{args:?}: {done:?}");
    serde_json::from_str(&done.stdout).with_context(|| format!("{args:?}: {done:?}"))
}

async fn client(cluster: &Cluster) -> Result<Client> {
    cluster.nodes().iter().find(|node| node.is_running()).context("a node that runs")?.client().await
}

/// Returns cluster time in the form of `--at`: after all writes before the call, and before all later ones.
async fn now(cluster: &Cluster) -> Result<String> {
    tokio::time::sleep(MARGIN).await;
    let (seconds, micros): (i64, i64) = client(cluster).await?.ask(&cmd("TIME")).await?;
    tokio::time::sleep(MARGIN).await;
    Ok(jiff::Timestamp::from_millisecond(seconds * 1000 + micros / 1000)?.strftime("%F %T%.3f").to_string())
}

fn key(number: usize) -> String {
    format!("key:{number}")
}

/// Writes the first keys; the others stay absent.
async fn fill(cluster: &Cluster) -> Result<Model> {
    let records: Vec<_> = (0..KEYS).map(|number| (key(number), format!("first {number}"))).collect();
    client(cluster).await?.set_all(&records).await?;
    Ok(records.into_iter().collect())
}

async fn check(cluster: &Cluster, model: &Model) -> Result<()> {
    let (mut client, keys) = (client(cluster).await?, (0..2 * KEYS).map(key).collect::<Vec<_>>());
    for (key, found) in keys.iter().zip(client.get_all(&keys).await?) {
        let found = found.map(String::from_utf8).transpose()?;
        ensure!(found.as_ref() == model.get(key), "{key} is {found:?}, not {:?}", model.get(key));
    }
    Ok(())
}

async fn restart_one_by_one(cluster: &mut Cluster) -> Result<()> {
    for node in 0..cluster.nodes().len() {
        cluster.node_mut(node)?.restart().await?;
        cluster.wait_converged(HEAL_MAX).await?;
    }
    Ok(())
}

async fn join(cluster: &mut Cluster) -> Result<()> {
    cluster.add_node().await?;
    cluster.wait_converged(HEAL_MAX).await
}

/// Lets the node with index 1 leave: others join through the first one.
async fn leave(cluster: &mut Cluster) -> Result<()> {
    let id = cluster.node(1)?.status().await?.node_id;
    client(cluster).await?.plan_and_commit(&["LEAVE", &id]).await?;
    cluster.take_node(1)?.wait_end(HEAL_MAX).await?;
    cluster.wait_converged(HEAL_MAX).await
}

#[test]
fn one_of_600_keys_is_set_back_after_a_rolling_restart_a_join_and_a_leave() {
    with_cluster(Builder::new(3), LIMIT, async |cluster| {
        // The node that joins has no setting of its own.
        answer(cluster, &["config", "set", "history_keep_s", "3600", "--all"], 0).await?;
        let model = fill(cluster).await?;
        let at = now(cluster).await?;
        client(cluster).await?.set(&key(7), "changed").await?;
        restart_one_by_one(cluster).await?;
        join(cluster).await?;
        leave(cluster).await?;
        let plan = answer(cluster, &["restore", "--prefix", "", "--at", &at, "--incomplete"], 0).await?;
        ensure!(plan["deleted"] == 0 && plan["unknown"] == 0, "{plan}");
        let undone = answer(cluster, &["restore", "--prefix", "", "--at", &at, "--yes"], 0).await?;
        ensure!(undone["set_back"] == 1 && undone["created"] == 0 && undone["deleted"] == 0, "{undone}");
        check(cluster, &model).await
    });
}

#[test]
fn keys_whose_past_is_unknown_stay_and_are_named() {
    // The second node keeps no history when it receives its copies.
    let builder = Builder::new(1).replicas(1).node_variable(0, KEEP, "3600");
    with_cluster(builder, LIMIT, async |cluster| {
        let first = fill(cluster).await?;
        let at = now(cluster).await?;
        join(cluster).await?;
        cluster.node_mut(1)?.set_variable(KEEP, Some("3600"));
        cluster.node_mut(1)?.restart().await?;
        cluster.wait_converged(HEAL_MAX).await?;
        let changed: Vec<_> =
            (0..KEYS).step_by(6).map(|number| (key(number), "changed".to_owned())).collect();
        client(cluster).await?.set_all(&changed).await?;
        let restore = ["restore", "--prefix", "", "--at", &at, "--yes"];
        let refused = caskctl(cluster, &restore).await?;
        ensure!(refused.code == Some(2) && refused.stderr.contains("known only since"), "{refused:?}");

        let undone = answer(cluster, &[&restore[..], &["--incomplete"]].concat(), 1).await?;
        let unknown: Vec<String> = serde_json::from_value(undone["unknown_keys"].clone())?;
        ensure!(undone["deleted"] == 0 && undone["unknown"] == unknown.len(), "{undone}");
        ensure!(undone["set_back"] == changed.len() - unknown.len() && undone["set_back"] != 0, "{undone}");
        let mut model = first;
        model.extend(unknown.iter().map(|key| (key.clone(), "changed".to_owned())));
        let one = unknown.first().context("half of the partitions have moved")?;
        let left = answer(cluster, &["key", "restore", one, "--at", &at], 1).await?;
        ensure!(left["unknown"] == 1, "{left}");
        check(cluster, &model).await
    });
}

#[test]
fn key_with_more_versions_than_its_list_has_is_set_back_and_not_deleted() {
    with_cluster(Builder::new(1).variable(KEEP, "3600"), LIMIT, async |cluster| {
        let mut client = client(cluster).await?;
        client.set("counter", "5").await?;
        let at = now(cluster).await?;
        let later: Vec<_> = (0..1100).map(|number| ("counter", number.to_string())).collect();
        client.set_all(&later).await?;
        answer(cluster, &["key", "restore", "counter", "--at", &at], 0).await?;
        ensure!(client.get("counter").await?.as_deref() == Some("5"));
        Ok(())
    });
}

#[test]
fn undo_continues_after_a_failover_and_names_a_key_that_a_client_wrote_meanwhile() {
    with_cluster(Builder::new(3).variable(KEEP, "3600"), LIMIT, async |cluster| {
        let mut model = fill(cluster).await?;
        let at = now(cluster).await?;
        let mut keys: Vec<String> = model.keys().cloned().collect();
        keys.sort_by_key(|key| partition_of(key.as_bytes()));
        let mut client = client(cluster).await?;
        client.set_all(&keys.iter().map(|key| (key, "changed")).collect::<Vec<_>>()).await?;
        let (first, last) = keys.first().zip(keys.last()).context("there are keys")?;

        // At this rate it reaches the last partition 20 s after the first one.
        let mut command = Command::new(binary("caskctl")?);
        command.args(["--json", "--addr", &cluster.node(0)?.addr(), "restore", "--prefix", "", "--yes"]);
        command.args(["--at", &at, "--rate", "8K"]);
        let meanwhile = async {
            eventually("the undo begins", HEAL_MAX, async || {
                ensure!(client.get(first).await?.as_ref() == model.get(first));
                Ok(())
            })
            .await?;
            client.set(last, "meanwhile").await?;
            // The node that the command was given.
            cluster.node_mut(0)?.kill9()
        };
        let (done, ()) = tokio::try_join!(run_for(command, LIMIT), meanwhile)?;
        let undone: Value = serde_json::from_str(&done.stdout).with_context(|| format!("{done:?}"))?;
        ensure!(done.code == Some(1) && undone["set_back"] == KEYS - 1, "{done:?}");
        ensure!(undone["changed_meanwhile_keys"] == serde_json::json!([last]), "{undone}");
        model.insert(last.clone(), "meanwhile".to_owned());
        check(cluster, &model).await
    });
}

/// The states of a cluster at earlier times.
struct Past {
    rng: StdRng,
    present: Model,
    moments: Vec<(String, Model)>,
}

impl Past {
    /// Changes, creates and deletes keys, and notes the state afterwards.
    async fn change(&mut self, cluster: &Cluster) -> Result<()> {
        let mut pipeline = redis::pipe();
        for step in 0..KEYS {
            let key = key(self.rng.random_range(0..2 * KEYS));
            if self.rng.random_ratio(1, 3) {
                pipeline.del(&key).ignore();
                self.present.remove(&key);
            } else {
                let value = format!("{} {step}", self.moments.len());
                pipeline.set(&key, &value).ignore();
                self.present.insert(key, value);
            }
        }
        let write = async || client(cluster).await?.pipeline::<()>(&pipeline).await;
        // The writes fail until a killed node is declared down. A repetition leaves the same state.
        eventually("the writes", HEAL_MAX, write).await?;
        self.moments.push((now(cluster).await?, self.present.clone()));
        Ok(())
    }

    /// Sets all keys back to the moment with this number, and compares them with the model.
    async fn undo(&mut self, cluster: &Cluster, moment: usize) -> Result<()> {
        let (at, then) = self.moments.get(moment).context("no such moment")?;
        let undone = answer(cluster, &["restore", "--prefix", "", "--at", at, "--yes"], 0).await?;
        let deleted = self.present.keys().filter(|key| !then.contains_key(*key)).count();
        let created = then.keys().filter(|key| !self.present.contains_key(*key)).count();
        ensure!(undone["deleted"] == deleted && undone["created"] == created, "to {moment}: {undone}");
        self.present = then.clone();
        check(cluster, then).await.with_context(|| format!("after the undo to moment {moment}"))
    }
}

#[test]
fn undo_follows_a_model_after_a_kill_a_return_a_join_a_leave_and_a_restart_of_all() {
    with_cluster(Builder::new(3).variable(KEEP, "3600"), LIMIT, async |cluster| {
        let mut past =
            Past { rng: StdRng::seed_from_u64(32), present: fill(cluster).await?, moments: Vec::new() };
        past.change(cluster).await?;
        cluster.node_mut(1)?.kill9()?;
        past.change(cluster).await?;
        past.change(cluster).await?;
        past.undo(cluster, 0).await.context("with the survivors")?;

        cluster.node_mut(1)?.restart().await?;
        cluster.wait_converged(HEAL_MAX).await?;
        // The returned node alone knows a third of the partitions now, for a time in which it was away.
        cluster.node_mut(2)?.kill9()?;
        past.change(cluster).await?;
        past.undo(cluster, 1).await.context("after a return")?;

        cluster.node_mut(2)?.restart().await?;
        join(cluster).await?;
        past.undo(cluster, 3).await.context("after a join")?;
        for node in cluster.nodes() {
            caskctl(cluster, &["node", "merge", &node.addr(), "--now", "--wait"]).await?.success()?;
        }
        leave(cluster).await?;
        past.undo(cluster, 2).await.context("after merges and a leave")?;

        cluster.kill9_all()?;
        cluster.restart_all().await?;
        cluster.wait_converged(HEAL_MAX).await?;
        check(cluster, &past.present).await.context("nothing comes back by itself")?;
        past.undo(cluster, 0).await.context("after a restart of all nodes")?;
        cluster.assert_copies_equal(2).await.map(drop)
    });
}

#[test]
fn node_with_a_damaged_store_receives_the_history_again_and_passes_it_on() {
    with_cluster(Builder::new(2).variable(KEEP, "3600"), LIMIT, async |cluster| {
        let mut model = fill(cluster).await?;
        client(cluster).await?.set(&key(0), "a value to damage").await?;
        model.insert(key(0), "a value to damage".to_owned());
        let at = now(cluster).await?;
        let changed: Vec<_> = (1..KEYS).step_by(6).map(|number| (key(number), "changed")).collect();
        client(cluster).await?.set_all(&changed).await?;
        cluster.node_mut(1)?.kill9()?;
        crate::give_up::flip(cluster, 1, "a value to damage")?;
        cluster.node_mut(1)?.restart().await?;
        cluster.wait_event(1, "was found damaged", HEAL_MAX).await?;
        cluster.wait_converged(HEAL_MAX).await?;
        cluster.wait_event(1, "has fetched the history", HEAL_MAX).await?;
        cluster.node_mut(0)?.restart().await?;
        cluster.wait_converged(HEAL_MAX).await?;
        answer(cluster, &["restore", "--prefix", "", "--at", &at, "--yes"], 0).await?;
        check(cluster, &model).await
    });
}
