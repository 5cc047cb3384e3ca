//! The settings that must agree belong to the cluster.

use std::time::Duration;

use anyhow::{Result, ensure};
use caskade_tests::{Builder, Cluster, eventually, with_cluster};
use redis::cmd;

const LIMIT: Duration = Duration::from_secs(120);
const SOON: Duration = Duration::from_secs(30);

async fn mode(cluster: &Cluster, node: usize) -> Result<String> {
    let info: String = cluster.node(node)?.client().await?.ask(cmd("INFO").arg("server")).await?;
    Ok(info.lines().filter_map(|line| line.strip_prefix("redis_mode:")).collect())
}

async fn restart_with(cluster: &mut Cluster, node: usize, redirect: Option<&str>) -> Result<()> {
    let node = cluster.node_mut(node)?;
    node.stop().await?;
    node.set_variable("CASKADE_REDIRECT", redirect);
    node.restart().await
}

#[test]
fn node_that_names_no_value_takes_those_of_the_founder() {
    let named = [
        ("CASKADE_SINGLE_MASTER", "true"),
        ("CASKADE_DATABASES", "40"),
        ("CASKADE_SENTINEL_MASTER", "orders"),
        ("CASKADE_NOTIFY_KEYSPACE_EVENTS", "Ex"),
    ];
    let builder = named.iter().fold(Builder::new(3), |it, (name, value)| it.node_variable(0, name, value));
    with_cluster(builder, LIMIT, async |cluster| {
        for node in cluster.nodes() {
            let mut client = node.client().await?;
            // This combines the sources of all settings anew.
            client.ask::<()>(cmd("CASK.CONFIG").arg(&["SAVE", "timeout", "0"])).await?;
            client.ask::<()>(cmd("SELECT").arg(39)).await?;
            let masters: Vec<Vec<String>> = client.ask(cmd("SENTINEL").arg("MASTERS")).await?;
            ensure!(masters[0][..2] == ["name", "orders"], "{masters:?}");
            let events: Vec<String> =
                client.ask(cmd("CONFIG").arg(&["GET", "notify-keyspace-events"])).await?;
            ensure!(events[1] == "xE", "{events:?}");
        }
        eventually("one node is the master", SOON, async || {
            let mut masters = 0;
            for node in cluster.nodes() {
                let info: String = node.client().await?.ask(cmd("INFO").arg("replication")).await?;
                masters += usize::from(info.contains("role:master"));
            }
            ensure!(masters == 1, "{masters} masters");
            Ok(())
        })
        .await
    });
}

#[test]
fn value_of_the_cluster_changes_only_when_all_members_name_another() {
    with_cluster(Builder::new(3).node_variable(0, "CASKADE_REDIRECT", "cluster"), LIMIT, async |cluster| {
        ensure!(mode(cluster, 2).await? == "cluster");
        restart_with(cluster, 0, Some("standalone")).await?;
        restart_with(cluster, 1, Some("standalone")).await?;
        restart_with(cluster, 2, None).await?;
        ensure!(mode(cluster, 1).await? == "standalone" && mode(cluster, 2).await? == "cluster");

        let mut client = cluster.node(0)?.client().await?;
        let mut changes = async || {
            let events: String = client.ask(&cmd("CASK.EVENTS")).await?;
            anyhow::Ok(events.matches("whole cluster: settings").count())
        };
        let before = changes().await?;
        restart_with(cluster, 2, Some("standalone")).await?;
        eventually("the cluster has the new value", SOON, async || {
            ensure!(changes().await? > before);
            Ok(())
        })
        .await?;
        let new = cluster.add_node().await?;
        ensure!(mode(cluster, new).await? == "standalone");
        Ok(())
    });
}
