//! Keys are set back to an earlier time after deletions, FLUSHALL, merges, a crash and a join; nothing comes
//! back by itself.

use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use caskade_tests::{Builder, Client, Cluster, Finished, binary, eventually, run_for, tools, with_cluster};
use redis::cmd;
use serde_json::Value;

const LIMIT: Duration = Duration::from_secs(240);
const HEAL_MAX: Duration = Duration::from_secs(60);
const KEYS: usize = 5_000;

async fn caskctl(cluster: &Cluster, args: &[&str]) -> Result<Finished> {
    let mut command = Command::new(binary("caskctl")?);
    command.args(["--json", "--addr", &cluster.node(0)?.addr()]).args(args);
    run_for(command, LIMIT).await
}

/// Runs `caskctl` and returns its answer.
async fn answer(cluster: &Cluster, args: &[&str]) -> Result<Value> {
    let text = caskctl(cluster, args).await?.success()?;
    serde_json::from_str(&text).with_context(|| format!("{args:?}: {text}"))
}

/// Returns cluster time in the form of `--at`, a moment after all writes before the call.
async fn now(client: &mut Client) -> Result<String> {
    tokio::time::sleep(Duration::from_millis(50)).await;
    let (seconds, micros): (u64, u64) = client.ask(&cmd("TIME")).await?;
    tokio::time::sleep(Duration::from_millis(50)).await;
    let time = format!("@{seconds}.{micros:06}");
    let date = tools::command("date")?.args(["-u", "-d", &time, "+%F %T.%3N"]).output()?;
    Ok(String::from_utf8(date.stdout)?.trim().to_owned())
}

fn value(key: usize, round: u32) -> String {
    format!("{round}-{key}-").repeat(20)
}

async fn write(client: &mut Client, keys: impl Iterator<Item = usize>, round: u32) -> Result<()> {
    let records: Vec<_> = keys.map(|key| (format!("cart:{key}"), value(key, round))).collect();
    client.set_all(&records).await
}

/// Checks that the keys have the values of these rounds; `None`: absent.
async fn check(client: &mut Client, round_of: impl Fn(usize) -> Option<u32>) -> Result<()> {
    let keys: Vec<String> = (0..KEYS).map(|key| format!("cart:{key}")).collect();
    for (key, found) in client.get_all(&keys).await?.into_iter().enumerate() {
        let expected = round_of(key).map(|round| value(key, round).into_bytes());
        ensure!(found == expected, "cart:{key} is {:?}", found.map(String::from_utf8));
    }
    Ok(())
}

/// Merges all files of all nodes, so that what is deleted is only in the history.
async fn merge(cluster: &Cluster) -> Result<()> {
    for node in cluster.nodes() {
        let done = caskctl(cluster, &["node", "merge", &node.addr(), "--now", "--wait"]).await?;
        done.success()?;
    }
    Ok(())
}

#[test]
fn keys_are_set_back_to_a_time_before_deletions_a_flush_a_crash_and_a_join() {
    with_cluster(Builder::new(3), LIMIT, async |cluster| {
        let mut client = Client::connect(&cluster.node(0)?.addr()).await?;
        write(&mut client, 0..KEYS, 1).await?;
        let before_history = now(&mut client).await?;
        let refused =
            caskctl(cluster, &["restore", "--prefix", "", "--at", &before_history]).await?.refusal()?;
        ensure!(refused.contains("history_keep_s"), "{refused}");
        answer(cluster, &["config", "set", "history_keep_s", "3600", "--all"]).await?;
        tokio::time::sleep(Duration::from_secs(1)).await;

        let first = now(&mut client).await?;
        write(&mut client, (0..KEYS).step_by(3), 2).await?;
        client.set("other", "1").await?;
        client.set("cart:new", "1").await?;
        let second = now(&mut client).await?;
        client.ask::<()>(&cmd("FLUSHALL")).await?;
        merge(cluster).await?;
        cluster.node_mut(1)?.kill9()?;
        cluster.node_mut(1)?.restart().await?;
        cluster.wait_converged(HEAL_MAX).await?;
        ensure!(client.ask::<u64>(&cmd("DBSIZE")).await? == 0, "nothing comes back by itself");

        let plan = answer(cluster, &["restore", "--prefix", "cart:", "--at", &second]).await?;
        ensure!(plan["created"] == KEYS + 1 && plan["executed"] == false, "{plan}");
        ensure!(client.ask::<u64>(&cmd("DBSIZE")).await? == 0, "a plan changes nothing");
        answer(cluster, &["restore", "--prefix", "cart:", "--at", &second, "--yes"]).await?;
        check(&mut client, |key| Some(if key.is_multiple_of(3) { 2 } else { 1 })).await?;
        ensure!(client.get("other").await?.is_none(), "it has another prefix");

        cluster.add_node().await?;
        cluster.wait_converged(HEAL_MAX).await?;
        let undone = answer(cluster, &["restore", "--prefix", "", "--at", &first, "--yes"]).await?;
        ensure!(undone["deleted"] == 1 && undone["set_back"] == KEYS.div_ceil(3), "{undone}");
        check(&mut client, |_| Some(1)).await?;
        let again = answer(cluster, &["restore", "--prefix", "", "--at", &first]).await?;
        ensure!(again["deleted"] == 0 && again["set_back"] == 0 && again["created"] == 0, "{again}");
        let refused =
            caskctl(cluster, &["restore", "--prefix", "", "--at", &before_history]).await?.refusal()?;
        ensure!(refused.contains("known only since"), "{refused}");
        cluster.assert_copies_equal(2).await?;
        Ok(())
    });
}

#[test]
fn one_key_has_a_history_and_returns_to_any_version_of_it() {
    with_cluster(Builder::new(2).variable("CASKADE_HISTORY_KEEP_S", "3600"), LIMIT, async |cluster| {
        let mut client = Client::connect(&cluster.node(0)?.addr()).await?;
        client.set("k", "one").await?;
        let first = now(&mut client).await?;
        client.ask::<()>(cmd("SET").arg("k").arg("two").arg("EX").arg(3600)).await?;
        client.ask::<()>(cmd("DEL").arg("k")).await?;
        merge(cluster).await?;
        let history = answer(cluster, &["key", "history", "k"]).await?;
        let versions = history["versions"].as_array().context("a list")?;
        let deletions: Vec<_> = versions.iter().map(|version| version["is_deletion"] == true).collect();
        ensure!(deletions == [true, false, false], "{history}");
        answer(cluster, &["key", "restore", "k", "--at", &first]).await?;
        ensure!(client.get("k").await?.as_deref() == Some("one"));
        answer(cluster, &["key", "restore", "k", "--at", &versions[1]["version"].to_string()]).await?;
        ensure!(client.get("k").await?.as_deref() == Some("two"));
        let left: u64 = client.ask(cmd("TTL").arg("k")).await?;
        ensure!((3000..=3600).contains(&left), "{left}");
        // Without the history, its files are removed.
        caskctl(cluster, &["call", "--all", "CONFIG", "SET", "history_keep_s", "0"]).await?.success()?;
        eventually("the end of the history", HEAL_MAX, async || {
            let text = caskctl(cluster, &["key", "history", "k"]).await?.success()?;
            let history: Value = serde_json::from_str(&text)?;
            ensure!(history["versions"].as_array().map(Vec::len) < Some(5), "{history}");
            Ok(())
        })
        .await
    });
}

#[test]
fn plan_of_an_undo_counts_the_pages_of_a_collection() {
    with_cluster(Builder::new(1).variable("CASKADE_HISTORY_KEEP_S", "3600"), LIMIT, async |cluster| {
        let mut client = Client::connect(&cluster.node(0)?.addr()).await?;
        client.ask::<()>(cmd("RPUSH").arg("list").arg(vec!["e".repeat(100); 500])).await?;
        let at = now(&mut client).await?;
        client.ask::<()>(cmd("DEL").arg("list")).await?;
        let plan = answer(cluster, &["restore", "--prefix", "", "--at", &at]).await?;
        ensure!(plan["bytes"].as_u64().is_some_and(|bytes| (50_000..60_000).contains(&bytes)), "{plan}");
        Ok(())
    });
}

#[test]
fn plan_prints_a_command_that_works_later_and_a_time_ago_that_changes_nothing_is_no_success() {
    with_cluster(Builder::new(1).variable("CASKADE_HISTORY_KEEP_S", "3600"), LIMIT, async |cluster| {
        let mut client = Client::connect(&cluster.node(0)?.addr()).await?;
        let (prefix, key) = ("-it's a:", "-it's a:1");
        client.ask::<()>(cmd("SELECT").arg(3)).await?;
        client.set(key, "apple").await?;
        let at = now(&mut client).await?;
        client.ask::<()>(&cmd("FLUSHALL")).await?;
        let restore = ["--db", "3", "restore", &format!("--prefix={prefix}"), "--at"];
        let plan = answer(cluster, &[&restore[..], &[&at]].concat()).await?;
        let command = plan["command"].as_str().context("no command")?;
        ensure!(command.contains(&format!("--at '{at}Z'")), "{command}");

        now(&mut client).await?;
        for words in [[&restore[..], &["1ms", "--yes"]].concat(), vec!["key", "restore", "k", "--at", "1ms"]]
        {
            let mut missed = Command::new(binary("caskctl")?);
            missed.args(["--addr", &cluster.node(0)?.addr()]).args(words);
            let missed = run_for(missed, LIMIT).await?;
            ensure!(missed.code == Some(1) && missed.stdout.contains("choose an earlier time"), "{missed:?}");
        }
        for report in ["1 created again", "nothing to restore"] {
            let mut shell = tools::Tool::shell("sh", &[])?.command();
            shell.args(["-c", &command.replacen("caskctl", "\"$0\"", 1)]).arg(binary("caskctl")?);
            let done = run_for(shell, LIMIT).await?.success()?;
            ensure!(done.contains(report), "{done}");
            ensure!(client.get(key).await?.as_deref() == Some("apple"));
        }
        Ok(())
    });
}

#[test]
fn one_key_is_not_set_back_to_a_time_before_a_swap() {
    with_cluster(Builder::new(1).variable("CASKADE_HISTORY_KEEP_S", "3600"), LIMIT, async |cluster| {
        let mut client = Client::connect(&cluster.node(0)?.addr()).await?;
        client.set("k", "one").await?;
        let at = now(&mut client).await?;
        client.ask::<()>(cmd("SWAPDB").arg(0).arg(1)).await?;
        let refused = caskctl(cluster, &["key", "restore", "k", "--at", &at]).await?.refusal()?;
        ensure!(refused.contains("databases were swapped"), "{refused}");
        Ok(())
    });
}
