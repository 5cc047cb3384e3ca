//! Backups, exports and undos hold one moment of the whole cluster, while clients move amounts between
//! accounts, a node is killed and another one joins.

use std::collections::BTreeMap;
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use caskade_tests::balancer::Balancer;
use caskade_tests::{Builder, Client, Cluster, Finished, binary, eventually, run_for, size, with_cluster};
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use redis::{Value, cmd};

const ROUND_LIMIT: Duration = Duration::from_secs(120);
const HEAL_MAX: Duration = Duration::from_secs(60);
const ACCOUNTS: usize = 200;
const BALANCE: i64 = 1_000;
const CLIENTS: u64 = 4;
/// Number of keys that the relay writes in turn.
const STATIONS: u64 = 16;

/// The values of the accounts and stations.
type Values = BTreeMap<String, i64>;

/// The clients of the test.
#[derive(Default)]
struct Load {
    stops: AtomicBool,
    transfers: AtomicU64,
    /// Number of the relay's acknowledged writes.
    relayed: AtomicU64,
}

impl Load {
    /// Moves amounts between accounts, in transactions through any node.
    async fn transfer(self: Arc<Self>, addrs: Vec<String>, seed: u64) {
        let mut rng = StdRng::seed_from_u64(seed);
        while let Some(mut client) = self.connect(&addrs, &mut rng).await {
            for _ in 0..20 {
                let (mut transfer, amount) = (redis::pipe(), rng.random_range(1..100));
                let [from, to] = [(); 2].map(|()| account(rng.random_range(0..ACCOUNTS)));
                transfer.atomic().decr(from, amount).incr(to, amount);
                if client.pipeline::<Value>(&transfer).await.is_err() {
                    break;
                }
                self.transfers.fetch_add(1, Ordering::SeqCst);
            }
        }
    }

    /// Writes to one station after the other, each time after the former write was acknowledged. A write has
    /// the same effect however often and however late it is executed.
    async fn relay(self: Arc<Self>, addrs: Vec<String>) {
        let mut rng = StdRng::seed_from_u64(0);
        while let Some(mut client) = self.connect(&addrs, &mut rng).await {
            for _ in 0..20 {
                let number = self.relayed.load(Ordering::SeqCst);
                let mut write = cmd("SETRANGE");
                write.arg(station(number % STATIONS)).arg(number / STATIONS).arg("x");
                if client.ask::<u64>(&write).await.is_err() {
                    break;
                }
                self.relayed.fetch_add(1, Ordering::SeqCst);
                tokio::time::sleep(Duration::from_millis(rng.random_range(0..4))).await;
            }
        }
    }

    /// Connects to any node that runs; `None` at the end of the load.
    async fn connect(&self, addrs: &[String], rng: &mut StdRng) -> Option<Client> {
        while !self.stops.load(Ordering::SeqCst) {
            match Client::try_connect(addrs.choose(rng)?).await {
                Ok(client) => return Some(client),
                Err(_) => tokio::time::sleep(Duration::from_millis(20)).await,
            }
        }
        None
    }

    /// Waits until the clients have done some more work.
    async fn proceed(&self) -> Result<()> {
        let counts = || [&self.transfers, &self.relayed].map(|count| count.load(Ordering::SeqCst));
        let before = counts();
        eventually("the clients make progress", HEAL_MAX, async || {
            ensure!(counts().iter().zip(before).all(|(now, before)| *now > before + 20), "{:?}", counts());
            Ok(())
        })
        .await
    }
}

fn account(number: usize) -> String {
    format!("bank:account-{number}")
}

fn station(number: u64) -> String {
    format!("bank:station-{number}")
}

/// Returns the balance of an account, or the number of writes that a station has.
fn number(key: &str, value: &str) -> Result<i64> {
    if key.contains("station") { Ok(value.len() as i64) } else { Ok(value.parse()?) }
}

fn check_sum(values: &Values, what: &str) -> Result<()> {
    let sum: i64 = (0..ACCOUNTS).filter_map(|number| values.get(&account(number))).sum();
    ensure!(sum == ACCOUNTS as i64 * BALANCE, "the accounts of {what} have {sum} together");
    Ok(())
}

/// Checks that the stations have the first writes of the relay, at least `least` of them, and no others.
fn check_relay(values: &Values, least: u64, what: &str) -> Result<()> {
    let found: Vec<u64> = (0..STATIONS).map(|at| values.get(&station(at)).map_or(0, |n| *n as u64)).collect();
    let writes: u64 = found.iter().sum();
    let first = (0..STATIONS).map(|at| (writes + STATIONS - 1 - at) / STATIONS);
    ensure!(first.eq(found.iter().copied()), "{what} has a write without an earlier one: {found:?}");
    ensure!(writes >= least, "{what} has {writes} writes of the relay; {least} were acknowledged before it");
    Ok(())
}

async fn caskctl(cluster: &Cluster, args: &[&str]) -> Result<Finished> {
    let mut command = Command::new(binary("caskctl")?);
    command.args(["--addr", &cluster.node(0)?.addr()]).args(args);
    run_for(command, ROUND_LIMIT).await
}

/// Reads the accounts and stations, with this text before their names.
async fn read(client: &mut Client, under: &str) -> Result<Values> {
    let keys: Vec<String> = (0..ACCOUNTS).map(account).chain((0..STATIONS).map(station)).collect();
    let found = client.get_all(&keys.iter().map(|key| format!("{under}{key}")).collect::<Vec<_>>()).await?;
    let present = keys.into_iter().zip(found).filter_map(|(key, value)| Some((key, value?)));
    present.map(|(key, value)| Ok((key.clone(), number(&key, str::from_utf8(&value)?)?))).collect()
}

async fn export(cluster: &Cluster) -> Result<Values> {
    let lines = caskctl(cluster, &["export", "--format", "jsonl"]).await?.success()?;
    let entry = |line: &str| -> Option<(String, i64)> {
        let line: serde_json::Value = serde_json::from_str(line).ok()?;
        let key = line["key"].as_str()?;
        Some((key.to_owned(), number(key, line["value"].as_str()?).ok()?))
    };
    Ok(lines.lines().filter_map(entry).collect())
}

/// Returns a time of the load that has passed: a whole second, or any millisecond.
async fn time_for_undo(client: &mut Client, is_whole: bool) -> Result<u64> {
    let (seconds, micros): (u64, u64) = client.ask(&cmd("TIME")).await?;
    Ok(seconds * 1000 + if is_whole { 0 } else { micros / 1000 })
}

/// Does the faults of a round: they meet its backup.
async fn disturb(cluster: &mut Cluster, round: u32, rounds: u32) -> Result<()> {
    if round == rounds / 4 {
        cluster.node_mut(2)?.kill9()?;
    } else if round == rounds / 2 {
        cluster.node_mut(2)?.restart().await?;
    } else if round == 3 * rounds / 4 {
        cluster.add_node().await?;
    }
    Ok(())
}

#[test]
fn sum_of_the_accounts_is_right_in_every_backup_export_and_undo_through_a_kill_and_a_join() {
    let rounds = size("CASKADE_MOMENT_ROUNDS", 4);
    let builder = Builder::new(3).variable("CASKADE_HISTORY_KEEP_S", "3600");
    with_cluster(builder, rounds * ROUND_LIMIT, async |cluster| {
        let folder = tempfile::tempdir()?;
        let backups = folder.path().join("backups");
        let backups = backups.to_str().context("a path")?;
        let mut client = cluster.node(0)?.client().await?;
        let accounts: Vec<_> = (0..ACCOUNTS).map(|number| (account(number), BALANCE.to_string())).collect();
        client.set_all(&accounts).await?;
        let load = Arc::new(Load::default());
        let mut clients = tokio::task::JoinSet::new();
        for seed in 0..CLIENTS {
            clients.spawn(load.clone().transfer(cluster.addrs(), seed));
        }
        clients.spawn(load.clone().relay(cluster.addrs()));
        // The first whole second must be one of the load.
        tokio::time::sleep(Duration::from_secs(1)).await;
        let mut taken = Vec::new();
        for round in 0..rounds {
            load.proceed().await?;
            disturb(cluster, round, rounds).await?;
            let relayed = load.relayed.load(Ordering::SeqCst);
            caskctl(cluster, &["backup", "create", backups, "--rate", "full"]).await?.success()?;
            taken.push((relayed, time_for_undo(&mut client, round % 2 == 0).await?));
            let relayed = load.relayed.load(Ordering::SeqCst);
            let (exported, what) = (export(cluster).await?, format!("export {round}"));
            check_sum(&exported, &what).and(check_relay(&exported, relayed, &what))?;
        }
        load.stops.store(true, Ordering::SeqCst);
        clients.join_all().await;
        cluster.wait_converged(HEAL_MAX).await?;
        for (number, (relayed, time_ms)) in (1..).zip(taken) {
            let (under, what) = (format!("{number}:"), format!("backup {number}"));
            let restore =
                ["backup", "restore", backups, &number.to_string(), "--rate", "full", "--under", &under];
            caskctl(cluster, &restore).await?.success()?;
            let restored = read(&mut client, &under).await?;
            check_sum(&restored, &what).and(check_relay(&restored, relayed, &what))?;
            let at =
                jiff::Timestamp::from_millisecond(time_ms.cast_signed())?.strftime("%F %T%.3f").to_string();
            let undo = ["restore", "--prefix", "bank:", "--at", &at, "--rate", "full", "--yes"];
            caskctl(cluster, &undo).await?.success()?;
            let (undone, what) = (read(&mut client, "").await?, format!("the undo to {at}"));
            check_sum(&undone, &what)?;
            if time_ms.is_multiple_of(1000) {
                check_relay(&undone, 0, &what)?;
            }
        }
        Ok(())
    });
}

#[test]
fn backups_under_writes_need_only_a_load_balancer() {
    caskade_tests::with_own_nodes(3 * ROUND_LIMIT, async || {
        // The nodes name an address at which none of them listens.
        let closed = format!("127.0.0.1:{}", caskade_tests::free_port()?);
        let cluster = Builder::new(3).variable("CASKADE_ADVERTISE_CLIENTS", &closed).start().await?;
        let balancer = Balancer::start(cluster.addrs())?;
        let folder = tempfile::tempdir()?;
        let backups = folder.path().join("backups");
        let backups = backups.to_str().context("a path")?;
        let backup = async |addr: &str, args: &[&str]| {
            let mut command = Command::new(binary("caskctl")?);
            command.args(["--addr", addr, "backup"]).args(args).args(["--rate", "full"]);
            run_for(command, ROUND_LIMIT).await?.success()
        };
        let mut client = cluster.node(0)?.client().await?;
        let accounts: Vec<_> = (0..ACCOUNTS).map(|number| (account(number), BALANCE.to_string())).collect();
        client.set_all(&accounts).await?;
        let load = Arc::new(Load::default());
        let mut clients = tokio::task::JoinSet::new();
        clients.spawn(load.clone().transfer(cluster.addrs(), 0));
        clients.spawn(load.clone().relay(cluster.addrs()));
        for _ in 0..3 {
            load.proceed().await?;
            backup(balancer.addr(), &["create", backups]).await?;
        }
        load.stops.store(true, Ordering::SeqCst);
        clients.join_all().await;
        let target = Builder::new(1).start().await?;
        backup(&target.node(0)?.addr(), &["restore", backups, "3"]).await?;
        check_sum(&read(&mut target.node(0)?.client().await?, "").await?, "the backup")
    });
}

/// Reads all records of a partition at a moment: key and value.
async fn read_moment(
    client: &mut Client,
    id: u64,
    partition: u16,
) -> Result<BTreeMap<String, Option<String>>> {
    type Page = (Option<u64>, Vec<(String, Option<Vec<u8>>, u64, u64, u64)>);
    let (mut found, mut next) = (BTreeMap::new(), Some(0));
    while let Some(after) = next {
        let page: Page = client.ask(cmd("CASK.MOMENT").arg("READ").arg(id).arg(partition).arg(after)).await?;
        // Forwarded writes leave receipts, which every reader skips.
        for (key, value, ..) in page.1.into_iter().filter(|(key, ..)| !key.starts_with("\0caskade:")) {
            let value = value.map(String::from_utf8).transpose()?;
            ensure!(found.insert(key.clone(), value).is_none(), "{key} is returned twice");
        }
        next = page.0;
    }
    Ok(found)
}

#[test]
fn moment_stays_as_it_was_while_keys_change_and_their_partition_is_handed_over() {
    with_cluster(Builder::new(2), ROUND_LIMIT, async |cluster| {
        let mut client = cluster.node(0)?.client().await?;
        let partition = caskade_engine::slots::partition_of(b"{one}");
        let records = |round: usize, step: usize| -> Vec<(String, String)> {
            let record = |key| (format!("{{one}}{key}"), format!("{round}-{key}-").repeat(200));
            (0..1_000).step_by(step).map(record).collect()
        };
        client.set_all(&records(1, 1)).await?;
        let id = eventually("a moment is taken", HEAL_MAX, async || {
            let (id, ..): (u64, u64, Value, Value) = client.ask(cmd("CASK.MOMENT").arg("TAKE")).await?;
            Ok(id)
        })
        .await?;
        client.set_all(&records(2, 2)).await?;
        client.ask::<()>(cmd("DEL").arg("{one}1").arg("{one}2")).await?;
        client.set("{one}new", "later").await?;
        let expected = records(1, 1).into_iter().map(|(key, value)| (key, Some(value))).collect();
        // Each node is a follower for one of the two later writes.
        for (round, node) in (3..).zip(cluster.ids().await?) {
            caskctl(cluster, &["node", "drain", &node, "--wait"]).await?.success()?;
            client.set_all(&records(round, 2 * round - 3)).await?;
            ensure!(read_moment(&mut client, id, partition).await? == expected, "the moment has changed");
            caskctl(cluster, &["node", "undrain", &node]).await?.success()?;
        }
        ensure!(client.ask::<bool>(cmd("CASK.MOMENT").arg("END").arg(id)).await?, "it was not open");
        let ended = read_moment(&mut client, id, partition).await.err().context("it is still open")?;
        ensure!(ended.to_string().contains("take another one"), "{ended}");
        Ok(())
    });
}
