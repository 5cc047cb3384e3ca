//! The effects of the settings of merges, verification, history and free space.

use anyhow::{Context, Result, ensure};
use caskade_api::{KeyHistory, StoreFile, WorkAnswer};
use caskade_tests::{Node, eventually, with_cluster};
use redis::cmd;
use serde::de::DeserializeOwned;

use super::{EFFECT_MAX, LIMIT, Unobserved, has_event, say, set, starting_with};

pub(super) const KEYS: &[&str] = &[
    "background_bytes_per_s",
    "compression",
    "disk_low",
    "disk_minimum",
    "history_bytes",
    "history_keep_s",
    "merge_bytes_per_s",
    "merge_small_file",
    "merge_trigger",
    "merge_trigger_bytes",
    "merge_window",
    "scrub_bytes_per_s",
];

const NOTHING_RUNS: &[(&str, &str)] = &[
    ("background_bytes_per_s", "1"),
    ("disk_low", "0"),
    ("disk_minimum", "0"),
    ("max_file_size", "1M"),
    ("max_value_bytes", "64K"),
    ("merge_bytes_per_s", "1"),
    ("merge_small_file", "0"),
    ("merge_trigger", "100"),
    ("merge_trigger_bytes", "1024G"),
    ("merge_window", "never"),
    ("scrub_bytes_per_s", "0"),
];

async fn answer<T: DeserializeOwned>(node: &Node, words: &[&str]) -> Result<T> {
    let json: String = node.client().await?.ask(redis::Cmd::new().arg(words)).await?;
    Ok(serde_json::from_str(&json)?)
}

async fn complete_files(node: &Node) -> Result<Vec<StoreFile>> {
    let files: Vec<StoreFile> = answer(node, &["CASK.FILES"]).await?;
    Ok(files.into_iter().filter(|file| file.state == "complete").collect())
}

/// Writes 3 MiB, and overwrites every other key. Returns the name of a new file that is half dead.
async fn half_dead_file(node: &Node, prefix: &str) -> Result<String> {
    let (mut client, before) = (node.client().await?, complete_files(node).await?);
    for step in [1, 2] {
        for key in (0..96).step_by(step) {
            client.set(&format!("{prefix}:{key}"), &"v".repeat(32 << 10)).await?;
        }
    }
    let is_new = |file: &StoreFile| before.iter().all(|old| old.name != file.name);
    let is_half_dead = |file: &StoreFile| (40..60).contains(&(file.dead_bytes() * 100 / file.bytes));
    let files = complete_files(node).await?;
    let file = files.iter().find(|file| is_new(file) && is_half_dead(file));
    Ok(file.with_context(|| format!("no file is half dead: {files:?}"))?.name.clone())
}

async fn is_merged(node: &Node, name: &str) -> Result<()> {
    ensure!(complete_files(node).await?.iter().all(|file| file.name != name), "{name} exists");
    Ok(())
}

async fn has_scrubbed(node: &Node, bytes_min: u64) -> Result<()> {
    let info: String = node.client().await?.ask(&cmd("INFO")).await?;
    let bytes = info.lines().find_map(|line| line.strip_prefix("caskade_scrubbed_bytes:"));
    ensure!(bytes.context("no such field")?.parse::<u64>()? >= bytes_min, "{bytes:?}");
    Ok(())
}

/// Completes the active file, and merges all files with dead bytes.
async fn merge_now(node: &Node) -> Result<()> {
    for (words, is_done) in [
        (&["CASK.WORK", "merge", "NOW"][..], (|work| work.begun) as fn(&WorkAnswer) -> bool),
        (&["CASK.WORK", "merge"][..], |work| !work.running),
    ] {
        eventually("the merge proceeds", EFFECT_MAX, async || {
            ensure!(is_done(&answer(node, words).await?));
            Ok(())
        })
        .await?;
    }
    Ok(())
}

async fn rates(node: &Node, unobserved: &mut Unobserved) -> Result<()> {
    let file = half_dead_file(node, "rates").await?;
    unobserved.change(node, ("scrub_bytes_per_s", "1G"), async || has_scrubbed(node, 1).await).await?;
    // The scrubber waits for the budget after its first step, for more than a day.
    let scrubbed = async || has_scrubbed(node, 2 << 20).await;
    unobserved.change(node, ("background_bytes_per_s", "0"), scrubbed).await?;
    ensure!(answer::<WorkAnswer>(node, &["CASK.WORK", "merge", "NOW"]).await?.begun);
    unobserved.change(node, ("merge_bytes_per_s", "0"), async || is_merged(node, &file).await).await?;
    merge_now(node).await
}

async fn triggers(node: &Node, unobserved: &mut Unobserved) -> Result<()> {
    let file = half_dead_file(node, "window").await?;
    set(node, "merge_trigger", "25").await?;
    unobserved.change(node, ("merge_window", "always"), async || is_merged(node, &file).await).await?;
    set(node, "merge_trigger", "100").await?;
    for (key, value, never) in [("merge_trigger", "25", "100"), ("merge_trigger_bytes", "100K", "1024G")] {
        let file = half_dead_file(node, key).await?;
        unobserved.change(node, (key, value), async || is_merged(node, &file).await).await?;
        set(node, key, never).await?;
    }
    let small = async || -> Result<usize> {
        Ok(complete_files(node).await?.iter().filter(|file| file.bytes < 64 << 10).count())
    };
    while small().await? < 2 {
        node.client().await?.set(&format!("small:{}", rand::random::<u64>()), "v").await?;
        merge_now(node).await?;
    }
    let joined = async || {
        ensure!(small().await? < 2);
        Ok(())
    };
    unobserved.change(node, ("merge_small_file", "64K"), joined).await
}

async fn history(node: &Node, unobserved: &mut Unobserved) -> Result<()> {
    let versions = async || -> Result<usize> {
        Ok(answer::<KeyHistory>(node, &["CASK.HISTORY", "KEY", "past"]).await?.versions.len())
    };
    let survives_a_merge = async || {
        for value in ["old", "new"] {
            node.client().await?.set("past", value).await?;
        }
        merge_now(node).await?;
        ensure!(versions().await? >= 2);
        Ok(())
    };
    unobserved.change(node, ("history_keep_s", "3600"), survives_a_merge).await?;
    let is_dropped = async || {
        ensure!(versions().await? == 1);
        Ok(())
    };
    unobserved.change(node, ("history_bytes", "0"), is_dropped).await
}

async fn compression(node: &Node, unobserved: &mut Unobserved) -> Result<()> {
    let bytes =
        async || -> Result<u64> { Ok(complete_files(node).await?.iter().map(|file| file.bytes).sum()) };
    merge_now(node).await?;
    let before = bytes().await?;
    let has_shrunk = async || {
        merge_now(node).await?;
        ensure!(bytes().await? < before / 2);
        Ok(())
    };
    unobserved.change(node, ("compression", "on"), has_shrunk).await
}

#[test]
fn rates_merges_history_and_marks_of_the_disk_change() {
    with_cluster(starting_with(1, NOTHING_RUNS).sync("never"), LIMIT, async |cluster| {
        let (node, mut unobserved) = (cluster.node(0)?, Unobserved::of(KEYS));
        rates(node, &mut unobserved).await?;
        triggers(node, &mut unobserved).await?;
        history(node, &mut unobserved).await?;
        compression(node, &mut unobserved).await?;
        unobserved.change(node, ("disk_low", "1000000G"), async || has_event(node, "is low").await).await?;
        let is_rejected = async || {
            let reply = say(&node.addr(), "SET k v").await?;
            ensure!(reply.starts_with("-MISCONF"), "{reply}");
            Ok(())
        };
        unobserved.change(node, ("disk_minimum", "1000000G"), is_rejected).await?;
        unobserved.finish()
    });
}
