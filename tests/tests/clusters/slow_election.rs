//! Elections among voters whose syncs take longer than the times of an election.

#![expect(clippy::print_stdout, reason = "prints the measured times")]

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use caskade_tests::{Builder, Cluster, SlowDisks, eventually, keys_led_by, with_own_nodes};

const LIMIT: Duration = Duration::from_secs(120);
const SYNC: Duration = Duration::from_millis(500);
/// Time from the kill until every node's keys take writes.
const FAILOVER_MAX: Duration = Duration::from_secs(30);

/// Writes a key of each node, and returns the keys.
async fn write_keys(cluster: &Cluster) -> Result<Vec<String>> {
    let (mut client, ring) = (cluster.node(0)?.client().await?, cluster.ring(0).await?);
    let mut keys = Vec::new();
    for id in cluster.ids().await? {
        keys.extend(keys_led_by(&mut client, &ring, &id, 1).await?);
    }
    client.set_all(&keys.iter().map(|key| (key, "old")).collect::<Vec<_>>()).await?;
    Ok(keys)
}

/// Slows the disks of the first `slow` survivors down, and kills the coordinator.
fn fails_over(nodes: usize, lease_ms: &str, slow: usize) {
    with_own_nodes(LIMIT, async || {
        let disks = SlowDisks::new().await?;
        let mut cluster = disks.under(Builder::new(nodes).arg("--lease-ms", lease_ms)).start().await?;
        let (keys, victim) = (write_keys(&cluster).await?, cluster.coordinator().await?);
        let survivor = |number: usize| (victim + 1 + number) % nodes;
        (0..slow).try_for_each(|number| disks.delay(survivor(number), SYNC, Duration::ZERO))?;
        cluster.node_mut(victim)?.kill9()?;
        let killed = Instant::now();

        let serves = async {
            cluster.wait_coordinator(FAILOVER_MAX).await?;
            let elected = killed.elapsed();
            for key in &keys {
                let write = async || cluster.node(survivor(0))?.client().await?.set(key, "new").await;
                eventually(&format!("{key} takes a write"), FAILOVER_MAX, write).await?;
            }
            let served = killed.elapsed();
            println!("{slow} of {nodes} slow, lease {lease_ms}: elected {elected:.1?}, written {served:.1?}");
            ensure!(served < FAILOVER_MAX, "the keys took writes after {served:?}");
            Ok(())
        };
        serves.await.inspect_err(|_| cluster.print_logs())
    });
}

#[test]
fn dead_coordinator_has_a_successor_although_syncs_are_slow() {
    fails_over(3, "2000", 2);
}

#[test]
fn slow_syncs_prevent_no_election_with_a_short_lease() {
    fails_over(3, "1000", 2);
}

#[test]
fn one_slow_voter_of_the_majority_prevents_no_election() {
    fails_over(3, "1000", 1);
}

#[test]
fn four_slow_voters_agree_on_a_successor() {
    fails_over(5, "1000", 4);
}

#[test]
fn quick_voter_that_lacks_entries_lets_the_slow_one_win() {
    with_own_nodes(LIMIT, async || {
        let disks = SlowDisks::new().await?;
        let mut cluster = disks.under(Builder::new(3).arg("--lease-ms", "1000")).start().await?;
        let victim = cluster.coordinator().await?;
        let (slow, quick) = ((victim + 1) % 3, (victim + 2) % 3);
        let id = cluster.ids().await?.remove(quick);
        cluster.node_mut(quick)?.kill9()?;
        // The entry that declares it down is committed without it, and so with the other voter.
        cluster.wait_member_state(&id, "down", FAILOVER_MAX).await?;
        disks.delay(slow, SYNC, Duration::ZERO)?;
        cluster.node_mut(victim)?.kill9()?;
        cluster.node_mut(quick)?.spawn()?;
        let started = Instant::now();
        let leads = eventually("the slow voter leads", FAILOVER_MAX, async || {
            let status = cluster.node(slow)?.status().await?;
            ensure!(
                status.coordinator.as_ref() == Some(&status.node_id),
                "the coordinator is {:?}",
                status.coordinator
            );
            Ok(())
        });
        leads.await.inspect_err(|_| cluster.print_logs())?;
        println!("1 of 3 slow, lease 1000, the other lacks entries: elected {:.1?}", started.elapsed());
        Ok(())
    });
}
