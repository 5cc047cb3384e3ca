//! Drives `caskctl playground` in a terminal: its keys, its prompt, its samples and its verdicts.

use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use caskade_tests::{Client, Terminal, binary, eventually, free_port, run, with_own_nodes};
use futures::FutureExt as _;

const LIMIT: Duration = Duration::from_secs(300);
const SOON: Duration = Duration::from_secs(90);
/// Client ports of the first four nodes.
const PORTS: [u16; 4] = [7900, 7910, 7920, 7930];

#[test]
fn no_write_is_lost_while_nodes_are_added_killed_and_brought_back() {
    with_own_nodes(LIMIT, async || {
        let ip = own_ip()?;
        let mut playground = Playground::start(&ip, &[])?;
        playground.writes_go_on().await?;
        playground.press("A", &format!("{ip}:7930")).await?;
        all_four_are_whole(&ip).await?;

        playground.0.type_keys("K")?;
        eventually("one node dies", SOON, async || {
            ensure!(listening(&ip) == 3, "{}", playground.0.screen());
            Ok(())
        })
        .await?;
        playground.0.wait_for("● failover ", SOON).await?;
        playground.writes_go_on().await?;
        playground.0.type_keys("B")?;
        all_four_are_whole(&ip).await?;
        playground.writes_go_on().await?;

        // Only without a load is every write read back: a round ends with writes.
        playground.0.type_keys("LL")?;
        playground.wait_for_counts(|counts| counts.checked == counts.acknowledged).await?;
        let counts = playground.quit().await?;
        ensure!(counts.lost == 0 && counts.checked > 0, "{counts:?}");
        ensure!(listening(&ip) == 0, "a node still runs");
        Ok(())
    });
}

#[test]
fn playground_opens_healthy_undoes_a_flush_and_its_verdict_counts_a_lost_write() {
    with_own_nodes(LIMIT, async || {
        let ip = own_ip()?;
        let mut playground = Playground::start(&ip, &[])?;
        let first = playground.0.wait_for("nodes 3/3 up", SOON).await?;
        let cluster = first.split("Nodes 3 of 3").next().unwrap_or_default();
        ensure!(cluster.contains("│ ● ") && !cluster.contains('▲'), "{first}");

        // Without a load, nothing reads or writes the key that this test deletes before the kill.
        playground.writes_go_on().await?;
        playground.press("LL", "load 0 writes/s").await?;
        playground.wait_for_counts(|counts| counts.checked == counts.acknowledged).await?;
        playground.press(":\t\r", "1) \"Nancy\"").await?;
        playground.press("SELECT 2\rRPUSH mine a b c\r", "(integer) 3").await?;
        playground.press("SUBSCRIBE news\r", "1) \"subscribe\"").await?;
        playground.press("\x03LLEN queue:emails\r", "(integer) 8").await?;

        playground.press("exit\rF", "● FLUSHALL undone in ").await?;
        let mut client = Client::connect(&format!("{ip}:7900")).await?;
        let keys = client.ask::<u64>(&redis::cmd("DBSIZE")).await? + 1;
        playground.0.wait_for(&format!(" {keys} of {keys} keys are back"), SOON).await?;
        let mut history = Command::new(binary("caskctl")?);
        history.args(["--addr", &format!("{ip}:7900"), "--db", "2", "key", "history", "mine"]);
        let history = run(history).await?.success()?;
        ensure!(history.contains("deleted"), "the key was not flushed:\n{history}");

        ensure!(client.ask::<bool>(redis::cmd("DEL").arg("playground:000")).await?);
        let before = playground.wait_for_counts(|_| true).await?;
        ensure!(before.lost == 0, "{before:?}");
        playground.press("K", "✖ failover ").await?;
        playground.0.wait_for(" s, 1 of ", SOON).await?;
        ensure!(playground.quit().await?.lost == 1);
        Ok(())
    });
}

#[test]
fn outage_loses_no_write_and_a_deleted_key_loses_one() {
    with_own_nodes(LIMIT, async || {
        let ip = own_ip()?;
        let mut playground = Playground::start(&ip, &["--nodes", "1"])?;
        playground.writes_go_on().await?;
        playground.press("MK", "no majority (1 of 1 voters dead)").await?;
        playground.0.type_keys("B")?;
        playground.0.wait_for("● outage ", SOON).await?;
        ensure!(playground.writes_go_on().await?.lost == 0, "{}", playground.0.screen());

        // The key's newest write may have had no acknowledgement, so one deletion may not suffice.
        eventually("the deletion is noticed", SOON, async || {
            let mut client = Client::connect(&format!("{ip}:7900")).await?;
            client.ask::<u8>(redis::cmd("DEL").arg("playground:000")).await?;
            let screen = playground.0.screen();
            ensure!(screen.contains("lost: playground:000"), "{screen}");
            Ok(())
        })
        .await?;
        ensure!(playground.quit().await?.lost > 0);
        Ok(())
    });
}

#[test]
fn samples_come_with_the_dashboard_only_and_leave_the_keys_of_a_user_alone() {
    with_own_nodes(LIMIT, async || {
        let (ip, folder) = (own_ip()?, tempfile::tempdir()?);
        let addr = format!("{ip}:7900");
        let kept = ["--nodes", "1", "--keep", folder.path().to_str().context("a path")?];
        // The first is the oldest value of that sample.
        let own = [("config:theme", "light"), ("welcome", "mine"), ("playground:000", "mine too")];

        let mut playground = Playground::start(&ip, &[&kept[..], &["--no-dashboard"]].concat())?;
        playground.0.wait_for("Ctrl-C stops", SOON).await?;
        let mut client = Client::connect(&addr).await?;
        ensure!(client.ask::<u64>(&redis::cmd("DBSIZE")).await? == 0, "the cluster is not empty");
        client.set_all(&own).await?;
        client.ask::<()>(redis::cmd("RPUSH").arg("queue:emails").arg("mine")).await?;
        playground.stop().await?;

        for is_first in [true, false] {
            let mut playground = Playground::start(&ip, &kept)?;
            playground.writes_go_on().await?;
            playground.press("F", "nothing flushed: --keep").await?;
            let mut client = Client::connect(&addr).await?;
            for (key, value) in own {
                ensure!(client.get(key).await?.as_deref() == Some(value), "{key} was replaced");
            }
            ensure!(client.ask::<u64>(redis::cmd("LLEN").arg("queue:emails")).await? == 1, "the queue grew");
            let deleted: bool = client.ask(redis::cmd("DEL").arg("user:1002")).await?;
            ensure!(deleted == is_first, "the samples were not written exactly once");
            let mut command = Command::new(binary("caskctl")?);
            command.args(["--addr", &addr, "key", "history", "user:1001"]);
            let history = run(command).await?.success()?;
            let versions = history.lines().filter(|line| line.starts_with(|c: char| c.is_ascii_digit()));
            ensure!(versions.count() == 3, "{history}");
            ensure!(playground.quit().await?.lost == 0);
        }
        Ok(())
    });
}

#[test]
fn playground_has_standalone_nodes_keeps_its_database_together_and_flushes_only_with_a_history() {
    with_own_nodes(LIMIT, async || {
        let ip = own_ip()?;
        let flags = ["--nodes", "1", "--together"];
        let mut playground = Playground::start(&ip, &flags)?;
        playground.writes_go_on().await?;
        playground.0.wait_for("database 0: together, primary node1", SOON).await?;
        let info: String = Client::connect(&format!("{ip}:7900")).await?.ask(&redis::cmd("INFO")).await?;
        ensure!(info.contains("redis_mode:standalone"), "{info}");
        playground.press(":CONFIG SET history_keep_s 0\r", "OK").await?;
        playground.press("exit\rF", "nothing flushed: the undo needs history_keep_s").await?;
        ensure!(playground.quit().await?.lost == 0);
        Ok(())
    });
}

/// Returns a loopback address that no other test uses, so that the usual ports are free and stay so.
fn own_ip() -> Result<String> {
    let [high, low] = free_port()?.to_be_bytes();
    Ok(format!("127.251.{high}.{low}"))
}

/// Waits until four nodes with the playground's names serve, and all copies are in their places.
async fn all_four_are_whole(ip: &str) -> Result<()> {
    eventually("four nodes are whole", SOON, async || {
        for (number, port) in (1..).zip(PORTS) {
            let status = Client::connect(&format!("{ip}:{port}")).await?.status().await?;
            let own = status.members.iter().find(|member| member.id == status.node_id);
            ensure!(own.is_some_and(|own| own.name == format!("node{number}")), "{status:?}");
            let unsettled = status.partitions_moving + status.partitions_under_replicated;
            ensure!(status.state == "serving" && unsettled == 0 && status.voters.len() == 3, "{status:?}");
        }
        Ok(())
    })
    .await
}

/// Returns the number of the first four nodes that accept a connection.
fn listening(ip: &str) -> usize {
    PORTS.into_iter().filter(|&port| std::net::TcpStream::connect((ip, port)).is_ok()).count()
}

#[derive(Clone, Copy, Debug)]
struct Counts {
    acknowledged: u64,
    checked: u64,
    lost: u64,
}

impl Counts {
    fn on(screen: &str) -> Option<Self> {
        let (_, line) = screen.split_once("writes: ")?;
        let (acknowledged, rest) = line.split_once(" acknowledged, ")?;
        let (checked, rest) = rest.split_once(" read back, ")?;
        let (lost, _) = rest.split_once(" lost")?;
        let [acknowledged, checked, lost] = [acknowledged, checked, lost].map(|text| text.parse().ok());
        Some(Self { acknowledged: acknowledged?, checked: checked?, lost: lost? })
    }
}

/// A playground in a terminal. Dropping it types Ctrl-C: a killed playground could not stop its nodes.
struct Playground(Terminal);

impl Playground {
    fn start(ip: &str, flags: &[&str]) -> Result<Self> {
        let mut command = Command::new(binary("caskctl")?);
        command.args(["playground", "--ip", ip]).args(flags).env_remove("CASKD");
        Ok(Self(Terminal::start(command, 120, 40)?))
    }

    async fn press(&self, keys: &str, answer: &str) -> Result<()> {
        self.0.type_keys(keys)?;
        self.0.wait_for(answer, SOON).await.map(drop)
    }

    async fn wait_for_counts(&self, fits: impl Fn(Counts) -> bool) -> Result<Counts> {
        eventually("the count of writes", SOON, async || {
            let screen = self.0.screen();
            Counts::on(&screen).filter(|counts| fits(*counts)).context(screen)
        })
        .await
    }

    /// Waits until more writes were read back than are acknowledged or in flight now.
    async fn writes_go_on(&self) -> Result<Counts> {
        let before = self.wait_for_counts(|_| true).await?;
        self.wait_for_counts(|counts| counts.checked > before.acknowledged + 40).await
    }

    async fn stop(&mut self) -> Result<()> {
        self.0.type_keys("\x03")?;
        ensure!(self.0.ended(SOON).await? == Some(0), "{}", self.0.screen());
        Ok(())
    }

    /// Leaves the dashboard, and returns the totals that the playground prints.
    async fn quit(&mut self) -> Result<Counts> {
        self.press("q", "stopping the nodes").await?;
        ensure!(self.0.ended(SOON).await? == Some(0), "{}", self.0.screen());
        self.wait_for_counts(|_| true).await
    }
}

impl Drop for Playground {
    fn drop(&mut self) {
        for _ in 0..200 {
            let has_ended = matches!(self.0.ended(Duration::ZERO).now_or_never(), Some(Ok(_)));
            if has_ended || self.0.type_keys("\x03").is_err() {
                break;
            }
            std::thread::sleep(Duration::from_millis(100));
        }
    }
}
