//! A node that stays away keeps no tombstones in the memory of the others, and the voters follow the zones.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use caskade_tests::{Builder, Node, eventually, with_cluster};

const LIMIT: Duration = Duration::from_secs(240);
const STEP_MAX: Duration = Duration::from_secs(90);
const KEYS: usize = 4200;
/// Keys that are not deleted.
const KEPT: usize = 200;

#[test]
fn tombstones_go_while_a_node_is_away_and_no_deleted_key_returns_with_it() {
    let builder = Builder::new(3).arg("--rebuild-delay-ms", "500").arg("--tombstone-keep-s", "0");
    with_cluster(builder, LIMIT, async |cluster| {
        let keys: Vec<String> = (0..KEYS).map(|number| format!("key:{number}")).collect();
        let records: Vec<_> = keys.iter().map(|key| (key, "value")).collect();
        let mut client = cluster.node(0)?.client().await?;
        client.set_all(&records).await?;
        let id = cluster.node(2)?.status().await?.node_id;
        cluster.node_mut(2)?.kill9()?;
        cluster.wait_member_state(&id, "down", STEP_MAX).await?;
        let (deleted, kept) = keys.split_at(KEYS - KEPT);
        for keys in deleted.chunks(1000) {
            let delete = async || Ok(client.ask::<u64>(redis::cmd("DEL").arg(keys)).await?);
            eventually("the keys are deleted", STEP_MAX, delete).await?;
        }
        eventually("merges drop the tombstones", STEP_MAX, async || {
            // A tombstone waits for all older files, and a merge takes only those with dead records.
            client.set_all(&records[deleted.len()..]).await?;
            let held = tombstones_after_merge(cluster.node(0)?).await?;
            let held = held + tombstones_after_merge(cluster.node(1)?).await?;
            // Two thirds of the deleted keys had a copy on the absent node, and each has two tombstones.
            // Receipts and journals leave further ones, also later.
            ensure!(held < deleted.len() / 2, "the nodes have {held}");
            Ok(())
        })
        .await?;
        cluster.wait_event(0, "the rebuilt copies replace those on", STEP_MAX).await?;

        cluster.node_mut(2)?.restart().await?;
        cluster.wait_converged(STEP_MAX).await?;
        cluster.assert_copies_equal(2).await?;
        let mut client = cluster.node(2)?.client().await?;
        ensure!(client.get_all(deleted).await?.iter().all(Option::is_none), "a deleted key is back");
        ensure!(client.get_all(kept).await?.iter().all(Option::is_some), "a key is lost");
        Ok(())
    });
}

#[test]
fn node_of_a_further_zone_gets_a_vote_of_the_zone_that_has_the_majority() {
    with_cluster(Builder::new(3).zones(&["a", "a", "b", "c"]), LIMIT, async |cluster| {
        let wait_for_zones = async |node: &Node, wanted: &[&str]| {
            eventually("the voters are in their zones", STEP_MAX, async || {
                let status = node.status().await?;
                let voters = status.members.iter().filter(|member| status.voters.contains(&member.id));
                let zones: BTreeSet<&str> = voters.map(|member| member.zone.as_str()).collect();
                ensure!(status.voters.len() == 3 && zones.iter().eq(wanted), "they are in {zones:?}");
                Ok(())
            })
            .await
        };
        wait_for_zones(cluster.node(0)?, &["a", "b"]).await?;
        cluster.add_node_with(&[("--weight", "0")]).await?;
        wait_for_zones(cluster.node(3)?, &["a", "b", "c"]).await
    });
}

/// Begins a merge unless one runs, and returns the number of tombstones that the node has now.
async fn tombstones_after_merge(node: &Node) -> Result<usize> {
    let mut client = node.client().await?;
    client.ask::<String>(redis::cmd("CASK.WORK").arg("MERGE").arg("NOW")).await?;
    let info: String = client.ask(redis::cmd("INFO").arg("everything")).await?;
    let count = info.lines().find_map(|line| line.strip_prefix("caskade_tombstones:"));
    Ok(count.context("INFO shows no tombstones")?.trim().parse()?)
}

/// Kills all nodes at once, and starts all but the last one. They must serve every key without an operator.
fn serves_without_the_last_node(nodes: usize, flags: &[&str]) {
    // The long lease lets even a slow node speak up before the coordinator judges.
    let builder = Builder::new(nodes).arg("--lease-ms", "6000");
    let builder = if nodes == 2 { builder.arg("--min-replicas-to-write", "0") } else { builder };
    with_cluster(builder, LIMIT, async |cluster| {
        let keys: Vec<String> = (0..KEPT).map(|number| format!("key:{number}")).collect();
        let records: Vec<_> = keys.iter().map(|key| (key, "value")).collect();
        cluster.node(0)?.client().await?.set_all(&records).await?;
        cluster.kill9_all()?;
        let returning = &mut cluster.nodes_mut()[..nodes - 1];
        for node in returning.iter_mut() {
            flags.iter().for_each(|flag| node.set_variable(flag, Some("true")));
            node.spawn()?;
        }
        for node in returning {
            node.wait_ready().await?;
        }
        eventually("every key is served", STEP_MAX, async || {
            let mut client = cluster.node(0)?.client().await?;
            ensure!(client.get_all(&keys).await?.iter().all(Option::is_some), "a key is lost");
            client.set_all(&records).await
        })
        .await
    });
}

#[test]
fn majority_serves_every_key_after_a_power_failure_from_which_one_node_never_returns() {
    serves_without_the_last_node(3, &[]);
}

#[test]
fn voter_of_a_pair_serves_alone_after_both_have_died_together() {
    serves_without_the_last_node(2, &["CASKADE_SERVE_ALONE"]);
}
