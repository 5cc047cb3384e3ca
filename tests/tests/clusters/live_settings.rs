//! Settings change while a node runs: each changeable one has its effect, and a change can last.
//!
//! A node starts with a value under which the effect never occurs. So no observation depends on speed.

mod clients;
mod sources;
mod store;

use std::collections::BTreeSet;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use caskade_tests::{
    Builder, Node, SlowDisks, binary, eventually, keys_led_by, run, with_cluster, with_limit, with_own_nodes,
};
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::TcpStream;

const LIMIT: Duration = Duration::from_secs(300);
const EFFECT_MAX: Duration = Duration::from_secs(60);

const OF_PEERS: &[&str] = &["migration_bytes_per_s", "min_replicas_to_write", "request_timeout_ms"];
const OF_SLOW_DISKS: &[&str] = &["disk_timeout_ms"];

/// Sends one line on a new connection, and returns the first line of the reply.
pub(crate) async fn say(addr: &str, line: &str) -> Result<String> {
    let mut stream = BufReader::new(TcpStream::connect(addr).await?);
    stream.write_all(format!("{line}\r\n").as_bytes()).await?;
    let mut reply = String::new();
    stream.read_line(&mut reply).await?;
    Ok(reply.trim_end().to_owned())
}

/// Changes a setting. Retries, because some settings close connections.
async fn set(node: &Node, key: &str, value: &str) -> Result<()> {
    eventually(&format!("{key} is set to {value}"), EFFECT_MAX, async || {
        let reply = say(&node.addr(), &format!("CONFIG SET {key} {value}")).await?;
        ensure!(reply == "+OK", "{reply}");
        Ok(())
    })
    .await
}

/// The settings whose effects a test has yet to observe.
struct Unobserved(BTreeSet<&'static str>);

impl Unobserved {
    fn of(keys: &[&'static str]) -> Self {
        Self(keys.iter().copied().collect())
    }

    /// Changes a setting, and waits for its effect.
    async fn change(
        &mut self,
        node: &Node,
        (key, value): (&str, &str),
        effect: impl AsyncFnMut() -> Result<()>,
    ) -> Result<()> {
        set(node, key, value).await?;
        self.observe(key, effect).await
    }

    /// Waits for the effect of a setting that was changed.
    async fn observe(&mut self, key: &str, effect: impl AsyncFnMut() -> Result<()>) -> Result<()> {
        eventually(&format!("the change of {key} has its effect"), EFFECT_MAX, effect).await?;
        ensure!(self.0.remove(key), "{key} is not in the list of this test");
        Ok(())
    }

    fn finish(self) -> Result<()> {
        ensure!(self.0.is_empty(), "not observed: {:?}", self.0);
        Ok(())
    }
}

/// Returns a builder whose nodes start with these settings.
fn starting_with(nodes: usize, settings: &[(&str, &str)]) -> Builder {
    settings.iter().fold(Builder::new(nodes), |builder, (key, value)| {
        builder.arg(&format!("--{}", key.replace('_', "-")), value)
    })
}

async fn has_event(node: &Node, text: &str) -> Result<()> {
    let events = node.client().await?.events().await?;
    ensure!(events.iter().any(|event| event.message.contains(text)), "{events:?}");
    Ok(())
}

#[test]
fn every_setting_that_the_table_calls_changeable_has_an_observation() {
    with_limit(LIMIT, async || {
        let mut caskd = Command::new(binary("caskd")?);
        caskd.arg("--help");
        let help = run(caskd).await?.success()?.split_whitespace().collect::<Vec<_>>().join(" ");
        let rows = help.split("[variable: CASKADE_").skip(1).filter_map(|row| row.split_once(']'));
        let changeable: BTreeSet<String> = rows
            .filter(|(_, rest)| rest.starts_with(" [changes"))
            .map(|(key, _)| key.to_lowercase())
            .collect();
        let observed = [store::KEYS, clients::KEYS, OF_PEERS, OF_SLOW_DISKS].concat();
        let observed: BTreeSet<String> = observed.into_iter().map(str::to_owned).collect();
        let differ: Vec<_> = changeable.symmetric_difference(&observed).collect();
        ensure!(differ.is_empty(), "either changeable or observed, but not both: {differ:?}");
        Ok(())
    });
}

#[test]
fn rate_of_copies_and_time_out_of_requests_change() {
    let slow = [("migration_bytes_per_s", "64K"), ("request_timeout_ms", "600000")];
    with_cluster(starting_with(1, &slow).replicas(1).sync("never"), LIMIT, async |cluster| {
        let mut unobserved = Unobserved::of(OF_PEERS);
        let node = cluster.node(0)?;
        let refuses = async || {
            let reply = say(&node.addr(), "SET single copy").await?;
            ensure!(reply.starts_with("-NOREPLICAS"), "{reply}");
            Ok(())
        };
        unobserved.change(node, ("min_replicas_to_write", "1"), refuses).await?;
        set(node, "min_replicas_to_write", "0").await?;
        let mut client = cluster.node(0)?.client().await?;
        // Half of these 24 MiB take three minutes at the rate of the start.
        for batch in 0..24 {
            let records: Vec<_> =
                (0..32).map(|key| (format!("{batch}:{key}"), vec![7_u8; 32 << 10])).collect();
            client.set_all(&records).await?;
        }
        cluster.add_node().await?;
        let joiner = cluster.node(1)?.status().await?.node_id;
        let copied = async || cluster.wait_converged(EFFECT_MAX).await;
        unobserved.change(cluster.node(0)?, ("migration_bytes_per_s", "1G"), copied).await?;

        let keys = keys_led_by(&mut client, &cluster.ring(0).await?, &joiner, 1).await?;
        let key = keys.first().context("the joiner is primary of no key")?;
        cluster.node_mut(1)?.kill9()?;
        let node = cluster.node(0)?;
        let timed_out = async || {
            let reply = say(&node.addr(), &format!("GET {key}")).await?;
            ensure!(reply.starts_with('-') && reply.contains(" 150 ms"), "{reply}");
            Ok(())
        };
        unobserved.change(node, ("request_timeout_ms", "150"), timed_out).await?;
        unobserved.finish()
    });
}

#[test]
fn time_out_of_the_disk_changes() {
    with_own_nodes(LIMIT, async || {
        let disks = SlowDisks::new().await?;
        let cluster = disks.under(starting_with(1, &[("disk_timeout_ms", "3600000")])).start().await?;
        let (node, mut unobserved) = (cluster.node(0)?, Unobserved::of(OF_SLOW_DISKS));
        set(node, "disk_timeout_ms", "1000").await?;
        disks.delay(0, SlowDisks::HUNG, Duration::ZERO)?;
        unobserved.observe("disk_timeout_ms", async || has_event(node, "is overdue").await).await?;
        unobserved.finish()
    });
}
