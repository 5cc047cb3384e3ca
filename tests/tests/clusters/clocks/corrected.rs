//! A node starts with a wall clock that is two hours off, and NTP then corrects it. Every absolute time that
//! enters or leaves the node follows, and relative TTLs keep their length.

mod during_copy;
mod earlier;
mod kinds;

use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use caskade_tests::object_store::ObjectStore;
use caskade_tests::{Builder, Client, Cluster, Faketime, Program, binary, eventually, run_for, with_cluster};
use redis::{Cmd, Value, cmd};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;

use super::LIMIT;

const TTL_MS: i64 = 1_800_000;
/// Far above the duration of a test, and far below the error of the clock.
const TOLERANCE_MS: i64 = 600_000;

fn now_ms() -> i64 {
    jiff::Timestamp::now().as_millisecond()
}

fn command(line: &str) -> Cmd {
    let mut command = Cmd::new();
    command.arg(line.split(' ').collect::<Vec<_>>());
    command
}

/// Returns the first number of a reply.
fn number(reply: &Value) -> Option<i64> {
    match reply {
        Value::Array(items) => number(items.first()?),
        Value::BulkString(text) => str::from_utf8(text).ok()?.split('-').next()?.parse().ok(),
        Value::Int(number) => Some(*number),
        _ => None,
    }
}

fn check_near(what: &str, found_ms: i64, due_ms: i64) -> Result<()> {
    ensure!((found_ms - due_ms).abs() < TOLERANCE_MS, "{what}: {found_ms} instead of {due_ms}");
    Ok(())
}

async fn check(client: &mut Client, question: &str, unit_ms: i64, due_ms: i64) -> Result<()> {
    let reply: Value = client.ask(&command(question)).await?;
    check_near(question, number(&reply).with_context(|| format!("{question}: {reply:?}"))? * unit_ms, due_ms)
}

/// Checks the keys that [`with_clock`] has written, on a node whose time is `ahead_s` ahead.
async fn check_first_keys(client: &mut Client, ahead_s: i64) -> Result<()> {
    for question in ["PTTL first", "HPTTL small FIELDS 1 f0", "HPTTL large FIELDS 1 f999", "PTTL large"] {
        check(client, question, 1, TTL_MS).await?;
    }
    check(client, "HPEXPIRETIME large FIELDS 1 f5", 1, now_ms() + ahead_s * 1000 + TTL_MS).await
}

/// The file that a node's wall clock follows.
struct WallClock(PathBuf);

impl WallClock {
    fn set(&self, ahead_s: i64) -> Result<()> {
        let next = self.0.with_extension("next");
        std::fs::write(&next, format!("{ahead_s:+}s"))?;
        Ok(std::fs::rename(next, &self.0)?)
    }

    /// Sets the clock, and waits until the node follows.
    async fn correct(&self, cluster: &Cluster, ahead_s: i64) -> Result<()> {
        self.set(ahead_s)?;
        let mut client = cluster.node(0)?.client().await?;
        let follows = async || check(&mut client, "TIME", 1000, now_ms() + ahead_s * 1000).await;
        eventually("TIME follows the wall clock", Duration::from_secs(30), follows).await?;
        check_first_keys(&mut client, ahead_s).await
    }
}

/// Starts a node whose clock is off, and writes the first keys.
fn with_clock(ahead_s: i64, test: impl AsyncFnOnce(&mut Cluster, &WallClock) -> Result<()>) -> Result<()> {
    let Some(faketime) = Faketime::find()? else { return Ok(()) };
    let folder = tempfile::tempdir()?;
    let clock = WallClock(folder.path().join("clock"));
    clock.set(ahead_s)?;
    let mut builder = Builder::new(1).arg("--history-keep-s", "3600");
    for (name, value) in faketime.variables_of_file(&clock.0) {
        builder = builder.node_variable(0, name, &value);
    }
    with_cluster(builder, LIMIT, async |cluster| {
        let mut client = cluster.node(0)?.client().await?;
        let fields = String::from_iter((0..1000).map(|number| format!(" f{number} value")));
        for line in [
            format!("SET first old PX {TTL_MS}"),
            format!("HSETEX small PX {TTL_MS} FIELDS 1 f0 value"),
            format!("HSETEX large PX {TTL_MS} FIELDS 1000{fields}"),
            format!("PEXPIRE large {TTL_MS}"),
        ] {
            client.ask::<Value>(&command(&line)).await?;
        }
        check(&mut client, "TIME", 1000, now_ms() + ahead_s * 1000).await?;
        test(cluster, &clock).await
    });
    Ok(())
}

async fn check_commands(cluster: &mut Cluster, clock: &WallClock) -> Result<()> {
    clock.correct(cluster, 0).await?;
    let client = &mut cluster.node(0)?.client().await?;
    let end_s = (now_ms() + TTL_MS) / 1000;
    let end_ms = end_s * 1000;
    for line in [
        format!("SET k 1 EXAT {end_s}"),
        format!("SET k 1 PXAT {end_ms}"),
        format!("GETEX k PXAT {end_ms}"),
        format!("EXPIREAT k {end_s}"),
        format!("PEXPIREAT k {end_ms}"),
        format!("MSETEX 1 k 1 PXAT {end_ms}"),
        format!("INCREX k PXAT {end_ms}"),
        format!("EVAL redis.call('PEXPIREAT',KEYS[1],{end_ms}) 1 k"),
    ] {
        client.ask::<Value>(&command("SET k 1")).await?;
        client.ask::<Value>(&command(&line)).await?;
        check(client, "PTTL k", 1, TTL_MS).await.context(line)?;
        ensure!(client.ask::<i64>(&command("PEXPIRETIME k")).await? == end_ms);
        ensure!(client.ask::<i64>(&command("EXPIRETIME k")).await? == end_s);
    }
    for line in [
        format!("HEXPIREAT h {end_s} FIELDS 1 f"),
        format!("HPEXPIREAT h {end_ms} FIELDS 1 f"),
        format!("HGETEX h EXAT {end_s} FIELDS 1 f"),
        format!("HSETEX h PXAT {end_ms} FIELDS 1 f 1"),
    ] {
        client.ask::<Value>(&command("HSET h f 1")).await?;
        client.ask::<Value>(&command(&line)).await?;
        check(client, "HPTTL h FIELDS 1 f", 1, TTL_MS).await.context(line)?;
        ensure!(client.ask::<[i64; 1]>(&command("HEXPIRETIME h FIELDS 1 f")).await? == [end_s]);
    }
    for key in ["k", "h"] {
        let dump: Vec<u8> = client.ask(cmd("DUMP").arg(key)).await?;
        ensure!(key == "k" || dump[1..9] == end_ms.to_le_bytes(), "the payload has another deadline");
        client
            .ask::<()>(cmd("RESTORE").arg("copy").arg(end_ms).arg(dump).arg(&["REPLACE", "ABSTTL"]))
            .await?;
        check(client, "PTTL copy", 1, TTL_MS).await?;
    }
    check(client, "HPTTL copy FIELDS 1 f", 1, TTL_MS).await?;

    check(client, "XADD s * f 1", 1, now_ms()).await?;
    client.ask::<Value>(&command("XGROUP CREATE s g 0")).await?;
    let entries: Value = client.ask(&command("XREADGROUP GROUP g c STREAMS s >")).await?;
    let (_, id, ..): (u64, String, String, Value) = client.ask(&command("XPENDING s g")).await?;
    client.ask::<Value>(&command(&format!("XCLAIM s g c 0 {id} TIME {}", now_ms() - TTL_MS))).await?;
    let [(_, _, idle_ms, _)]: [(String, String, i64, u64); 1] =
        client.ask(&command("XPENDING s g - + 1")).await.with_context(|| format!("{entries:?}"))?;
    check_near("the idle time", idle_ms, TTL_MS)?;

    let mut memcached = BufReader::new(TcpStream::connect(cluster.node(0)?.memcached_addr()).await?);
    memcached.write_all(format!("set m 0 {end_s} 1\r\n1\r\n").as_bytes()).await?;
    memcached.read_line(&mut String::new()).await?;
    check(client, "PTTL m", 1, TTL_MS).await?;

    eventually("the clock counts as right", Duration::from_secs(30), async || {
        let warnings = client.status().await?.warnings;
        ensure!(!warnings.iter().any(|text| text.contains("wall clock")), "{warnings:?}");
        Ok(())
    })
    .await?;
    cluster.wait_event(0, "to follow the wall clocks", Duration::from_secs(30)).await?;
    cluster.node_mut(0)?.kill9()?;
    cluster.node_mut(0)?.restart().await?;
    let client = &mut cluster.node(0)?.client().await?;
    ensure!(client.ask::<i64>(&command("PEXPIRETIME m")).await? == end_ms);
    check_first_keys(client, 0).await
}

#[test]
fn absolute_times_of_commands_follow_a_clock_that_was_fast() -> Result<()> {
    with_clock(7200, check_commands)
}

#[test]
fn absolute_times_of_commands_follow_a_clock_that_was_slow() -> Result<()> {
    with_clock(-7200, check_commands)
}

async fn caskctl(cluster: &Cluster, args: &[&str]) -> Result<String> {
    let mut command = Command::new(binary("caskctl")?);
    command.args(["--addr", &cluster.node(0)?.addr()]).args(args);
    run_for(command, LIMIT).await?.success().with_context(|| format!("{args:?}"))
}

/// Empties a cluster, fills it by a command of `caskctl`, and checks its keys.
async fn refill(cluster: &Cluster, args: &[&str]) -> Result<()> {
    let mut client = cluster.node(0)?.client().await?;
    client.ask::<()>(&cmd("FLUSHALL")).await?;
    caskctl(cluster, args).await?;
    check_first_keys(&mut client, 0).await.with_context(|| format!("{args:?}"))
}

#[test]
fn backups_exports_and_undo_carry_the_corrected_times() -> Result<()> {
    with_clock(7200, async |corrected, clock| {
        clock.correct(corrected, 0).await?;
        let (plain, folder) = (Cluster::start(1).await?, tempfile::tempdir()?);
        let [backup, back, export, rescued] = ["backup", "back", "keys.jsonl", "rescued.jsonl"]
            .map(|it| folder.path().join(it).display().to_string());
        caskctl(corrected, &["backup", "create", &backup]).await?;
        caskctl(corrected, &["export", "--output", &export]).await?;
        refill(&plain, &["import", &export]).await?;
        refill(&plain, &["backup", "restore", &backup, "--keys-only"]).await?;
        caskctl(&plain, &["backup", "create", &back]).await?;
        refill(corrected, &["import", &export]).await?;
        refill(corrected, &["backup", "restore", &back, "--keys-only"]).await?;

        tokio::time::sleep(Duration::from_millis(1100)).await;
        let (at_s, _): (i64, u64) = corrected.node(0)?.client().await?.ask(&cmd("TIME")).await?;
        tokio::time::sleep(Duration::from_millis(100)).await;
        refill(
            corrected,
            &["restore", "--prefix", "", "--at", &jiff::Timestamp::from_second(at_s)?.to_string(), "--yes"],
        )
        .await?;

        corrected.node_mut(0)?.stop().await?;
        let store = corrected.node(0)?.data_dir().display().to_string();
        caskctl(&plain, &["export", "--store", &store, "--output", &rescued]).await?;
        refill(&plain, &["import", &rescued]).await
    })
}

#[test]
fn next_backup_has_the_corrected_expiries_of_unchanged_keys() -> Result<()> {
    with_clock(-7200, async |source, clock| {
        let (plain, store, folder) = (Cluster::start(1).await?, ObjectStore::start()?, tempfile::tempdir()?);
        let backup = async |cluster: &Cluster, args: &[&str]| {
            let mut command = store.caskctl()?;
            command
                .current_dir(folder.path())
                .args(["--addr", &cluster.node(0)?.addr(), "backup"])
                .args(args);
            run_for(command, LIMIT).await?.success()
        };
        let places = ["directory", "s3://backups/app"];
        for place in places {
            backup(source, &["create", place]).await?;
        }
        clock.correct(source, 0).await?;
        let mut client = plain.node(0)?.client().await?;
        for place in places {
            backup(source, &["create", place]).await?;
            client.ask::<()>(&cmd("FLUSHALL")).await?;
            backup(&plain, &["restore", place, "--keys-only"]).await?;
            check_first_keys(&mut client, 0).await.context(place)?;
        }
        Ok(())
    })
}

#[test]
fn standby_gets_the_expiries_that_a_correction_has_moved() -> Result<()> {
    with_clock(0, async |source, clock| {
        let (standby, folder) = (Cluster::start(1).await?, tempfile::tempdir()?);
        let target = format!("redis://{}", standby.node(0)?.addr());
        let mut follow = Command::new(binary("caskctl")?);
        follow.current_dir(folder.path()).args(["--addr", &source.node(0)?.addr()]);
        follow.args(["export", "--follow", "copy", "--to", &target, "--every", "1s"]);
        let _following = Program::start(follow, &folder.path().join("follow"))?;
        let mut client = standby.node(0)?.client().await?;
        let mut has_expiries = async |ahead_s: i64| {
            eventually("the standby has the expiries", Duration::from_secs(60), async || {
                for question in ["PEXPIRETIME first", "HPEXPIRETIME large FIELDS 1 f5"] {
                    check(&mut client, question, 1, now_ms() + ahead_s * 1000 + TTL_MS).await?;
                }
                Ok(())
            })
            .await
        };
        has_expiries(0).await?;
        clock.correct(source, 7200).await?;
        has_expiries(7200).await
    })
}
