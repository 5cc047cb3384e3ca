//! Nodes that compress differently hold equal copies, and none compresses while it may return to 0.5.0.

use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use caskade_api::{PROTOCOL_MAX, WorkAnswer};
use caskade_tests::{Builder, Node, eventually, with_cluster};
use redis::cmd;

const LIMIT: Duration = Duration::from_secs(120);
const SOON: Duration = Duration::from_secs(30);
const CAP: &str = "CASKADE_PROTOCOL_MAX";

fn records() -> Vec<(String, String)> {
    let value = |number: u32| format!(r#"{{"order":{number},"items":[{}]}}"#, r#"{"count":1},"#.repeat(40));
    (0..500).map(|number| (format!("order:{number}"), value(number))).collect()
}

async fn has_records(node: &Node) -> Result<()> {
    let (keys, values): (Vec<String>, Vec<String>) = records().into_iter().unzip();
    let found = node.client().await?.get_all(&keys).await?;
    ensure!(found.into_iter().eq(values.into_iter().map(|value| Some(value.into_bytes()))));
    Ok(())
}

/// Merges all files of a node, and returns the percentage of its live bytes that is left.
async fn merged_percent(node: &Node) -> Result<u64> {
    let mut client = node.client().await?;
    let answer: String = client.ask(cmd("CASK.WORK").arg("merge").arg("NOW")).await?;
    ensure!(serde_json::from_str::<WorkAnswer>(&answer)?.begun, "{answer}");
    eventually("the merge ends", SOON, async || {
        let answer: String = node.client().await?.ask(cmd("CASK.WORK").arg("merge")).await?;
        ensure!(!serde_json::from_str::<WorkAnswer>(&answer)?.running);
        Ok(())
    })
    .await?;
    let info: String = client.ask(&cmd("INFO")).await?;
    let field = |name: &str| -> Result<u64> {
        Ok(info.lines().find_map(|line| line.strip_prefix(name)).context("no such field")?.parse()?)
    };
    Ok(100 * field("caskade_live_compressed_bytes:")? / field("caskade_live_bytes:")?)
}

#[test]
fn node_compresses_once_the_way_back_is_closed_and_equals_a_copy_that_does_not() {
    let builder = Builder::new(2).sync("never").node_variable(0, CAP, "6");
    with_cluster(builder.node_variable(0, "CASKADE_COMPRESSION", "on"), LIMIT, async |cluster| {
        cluster.node(0)?.client().await?.set_all(&records()).await?;
        ensure!(merged_percent(cluster.node(0)?).await? == 100);

        cluster.node_mut(0)?.set_variable(CAP, None);
        cluster.node_mut(0)?.restart().await?;
        eventually("the newest version is in use", SOON, async || {
            ensure!(cluster.node(0)?.status().await?.protocol == PROTOCOL_MAX);
            Ok(())
        })
        .await?;
        cluster.wait_converged(SOON).await?;
        ensure!(merged_percent(cluster.node(0)?).await? < 50);
        ensure!(merged_percent(cluster.node(1)?).await? == 100, "by default a small store stays as it is");
        eventually("the other node shows the gain", SOON, async || {
            let rows = cluster.node(1)?.client().await?.nodes().await?.nodes;
            ensure!(rows.iter().all(|row| (row.saved_bytes > 0) != row.asked), "{rows:?}");
            Ok(())
        })
        .await?;

        cluster.node_mut(0)?.restart().await?;
        cluster.wait_converged(SOON).await?;
        has_records(cluster.node(0)?).await?;
        cluster.assert_copies_equal(2).await?;
        Ok(())
    });
}
