//! The ways to change a setting: for one node or all, by SIGHUP, and over restarts.

use std::process::Command;

use anyhow::{Result, ensure};
use caskade_tests::{Builder, Finished, Node, binary, eventually, run, with_cluster};
use rustix::process::Signal;

use super::{EFFECT_MAX, LIMIT, has_event, say};

async fn config(node: &Node, words: &str) -> Result<Finished> {
    let mut caskctl = Command::new(binary("caskctl")?);
    caskctl.args(["--addr", &node.addr(), "config"]).args(words.split(' '));
    run(caskctl).await
}

/// Waits until the node has this value in effect, from a source with this text.
async fn has(node: &Node, key: &str, value: &str, source: &str) -> Result<()> {
    eventually("the node has the value", EFFECT_MAX, async || {
        let shown = config(node, &format!("get {key}")).await?.success()?;
        ensure!(shown.starts_with(&format!("{key} = {value}  #")) && shown.contains(source), "{shown}");
        let pair: Vec<String> = node.client().await?.ask(redis::cmd("CONFIG").arg("GET").arg(key)).await?;
        ensure!(pair == [key, value], "{pair:?}");
        Ok(())
    })
    .await
}

async fn refusals(node: &Node) -> Result<()> {
    for (command, reason) in [
        ("CONFIG SET merge_bytes_per_s 5M merge_trigger 0", "must be 1 to 100"),
        ("CONFIG SET merge_bytes_per_s 5M sync never", "sync needs a restart: set it in the settings file"),
        ("CASK.CONFIG SET merge_bytes_per_s 5M merge_window 01:00-01:00", "two times of the day"),
        ("CASK.CONFIG SAVE merge_bytes_per_s 5M log_level loud", "must be error, warn"),
        ("CASK.CONFIG SAVE merge_bytes_per_s 5M slowlog-max-len 5", "--all"),
        ("CONFIG SET replicas 3", "only when a cluster is created"),
        ("CONFIG SET log_file elsewhere", "send SIGHUP"),
    ] {
        let reply = say(&node.addr(), command).await?;
        ensure!(reply.starts_with("-ERR") && reply.contains(reason), "{command}: {reply}");
    }
    has(node, "merge_bytes_per_s", "0", "default").await
}

#[test]
fn changes_reach_all_nodes_last_over_restarts_and_can_be_taken_back() {
    const FILE: &str = "# The operator's own.\nmerge_trigger = 30\n";
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("caskd.toml");
    std::fs::write(&file, FILE).unwrap();
    let builder = Builder::new(2).arg("--config", file.to_str().unwrap()).arg("--scrub-bytes-per-s", "1M");
    with_cluster(builder, LIMIT, async |cluster| {
        let (first, second) = (cluster.node(0)?, cluster.node(1)?);
        refusals(second).await?;
        config(first, "set merge_window 01:00-05:00 --all").await?.success()?;
        config(first, "set busy-reply-threshold 100 --all").await?.success()?;
        let saved = config(second, "set scrub_bytes_per_s 2M --save").await?.success()?;
        ensure!(saved.contains("= 2M") && saved.contains("saved-settings.toml"), "{saved}");
        for command in ["CONFIG SET merge_trigger 40 merge_small_file 1M", "CONFIG REWRITE"] {
            ensure!(say(&second.addr(), command).await? == "+OK", "{command}");
        }
        config(second, "set repair_interval_ms 7000").await?.success()?;
        let differ = config(first, "diff repair*").await?.success()?;
        ensure!(differ.contains("7000 (CONFIG SET") && differ.contains("3600000 (default)"), "{differ}");
        ensure!(std::fs::read_to_string(&file)? == FILE, "the node wrote the operator's file");

        cluster.node_mut(1)?.restart().await?;
        let (first, second) = (cluster.node(0)?, cluster.node(1)?);
        has(second, "merge_window", "01:00-05:00", "cluster").await?;
        has(second, "lua-time-limit", "100", "cluster").await?;
        has(second, "scrub_bytes_per_s", "2M", "saved-settings.toml").await?;
        has(second, "merge_trigger", "40", "saved-settings.toml").await?;
        has(second, "repair_interval_ms", "3600000", "default").await?;
        has(first, "merge_small_file", "1M", "cluster").await?;
        has(first, "merge_trigger", "30", "caskd.toml").await?;
        let mut caskd = Command::new(binary("caskd")?);
        caskd.args(second.command_line()).arg("config");
        let shown = run(caskd).await?;
        let is_saved = |line: &str| line.starts_with("merge_trigger = 40") && line.contains("saved-settings");
        ensure!(shown.stdout.lines().any(is_saved), "{shown:?}");
        ensure!(shown.stderr.contains("config reset merge_trigger --saved"), "{shown:?}");

        std::fs::write(&file, "merge_trigger = 35\ndisk_low = '1000000G'\n")?;
        cluster.node_mut(1)?.signal(Signal::HUP)?;
        let second = cluster.node(1)?;
        eventually("SIGHUP has its effect", EFFECT_MAX, async || has_event(second, "is low").await).await?;
        has(second, "merge_trigger", "40", "saved-settings.toml").await?;
        config(second, "reset merge_trigger scrub_bytes_per_s --saved").await?.success()?;
        has(second, "merge_trigger", "35", "caskd.toml").await?;
        has(second, "scrub_bytes_per_s", "1M", "--scrub-bytes-per-s").await?;
        config(second, "reset merge_window").await?.success()?;
        has(cluster.node(0)?, "merge_window", "always", "default").await
    });
}
