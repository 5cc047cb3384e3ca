//! A primary that is up but does not answer: waiting requests fail within the request time-out.

use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use caskade_tests::conformance::wire::Wire;
use caskade_tests::{Builder, eventually, keys_led_by, with_cluster};

use crate::calls::talk;

const LIMIT: Duration = Duration::from_secs(60);
/// The configured time-out, plus time for a slow machine.
const ANSWER_MAX: Duration = Duration::from_secs(4);

#[test]
fn request_to_a_silent_primary_ends_with_the_request_time_out() {
    // With a long lease the paused node stays the primary of its partitions.
    let builder = Builder::new(3).arg("--lease-ms", "30000").arg("--request-timeout-ms", "1000");
    with_cluster(builder, LIMIT, async |cluster| {
        let victim = (cluster.coordinator().await? + 1) % 3;
        let other = (victim + 1) % 3;
        let victims_id = cluster.node(victim)?.status().await?.node_id;
        let ring = cluster.ring(other).await?;
        cluster.node_mut(victim)?.pause()?;
        let mut client = cluster.node(other)?.client().await?;
        let key = keys_led_by(&mut client, &ring, &victims_id, 1).await?.pop().context("a key")?;
        let (mut get, mut set) = (redis::cmd("GET"), redis::cmd("SET"));
        get.arg(&key);
        set.arg(&key).arg("value");
        for (command, expected) in [(get, "TRYAGAIN"), (set, "UNKNOWN")] {
            let begun = Instant::now();
            let reply: redis::RedisResult<redis::Value> = client.ask(&command).await;
            let Err(error) = reply else { anyhow::bail!("a silent primary answered") };
            ensure!(begun.elapsed() < ANSWER_MAX, "the error arrived after {:?}", begun.elapsed());
            ensure!(error.code() == Some(expected), "{expected}, not {error:?}");
        }
        cluster.node_mut(victim)?.resume()
    });
}

#[test]
fn change_of_all_nodes_fails_while_one_is_silent() {
    let builder = Builder::new(3).arg("--lease-ms", "30000").arg("--request-timeout-ms", "1000");
    with_cluster(builder, LIMIT, async |cluster| {
        let victim = (cluster.coordinator().await? + 1) % 3;
        let mut wire = Wire::connect(&cluster.node((victim + 1) % 3)?.addr())?;
        let changes = ["SCRIPT FLUSH", "CONFIG SET notify-keyspace-events KEA"];
        cluster.node_mut(victim)?.pause()?;
        talk(&mut wire, &changes.map(|line| (line, "UNKNOWN node *")))?;
        cluster.node_mut(victim)?.resume()?;
        eventually("all nodes answer", LIMIT, async || talk(&mut wire, &changes.map(|line| (line, "OK"))))
            .await
    });
}
