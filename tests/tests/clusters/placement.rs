//! `database together --move` and `spread --move`: a database changes its placement under its clients.

mod continuity;
mod load;
mod tools;

use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use caskade_tests::conformance::wire::Wire;
use caskade_tests::{Builder, Cluster, Finished, Program, eventually, run_for, with_cluster};
use redis::cmd;
use rustix::process::Signal;
use serde_json::{Value, json};

use self::load::{Load, STRINGS, contents, fill};
use crate::caches::beside_queue::start_bullmq;
use crate::databases::{ask, caskctl, shown, talk};

/// Includes the time to install BullMQ.
const LIMIT: Duration = Duration::from_secs(900);
const WAIT: Duration = Duration::from_secs(180);
/// The notes with which the steps of a move begin.
const STEPS: [&str; 4] = ["reading database", "copying", "pausing the clients", "removing the former copy"];

async fn finished(cluster: &Cluster, words: &str) -> Result<Finished> {
    run_for(caskctl(&cluster.node(0)?.addr(), words)?, WAIT).await
}

async fn is_refused(cluster: &Cluster, words: &str, why: &str) -> Result<()> {
    eventually(words, WAIT, async || {
        let found = finished(cluster, words).await?;
        ensure!(found.code == Some(2) && found.stderr.contains(why), "{found:?}");
        Ok(())
    })
    .await
}

/// Runs a command. Repeats it if a busy machine has made a node late before the command did anything.
async fn succeeds(cluster: &Cluster, words: &str) -> Result<Finished> {
    loop {
        let found = finished(cluster, words).await?;
        let is_late = ["TRYAGAIN", "a move needs all nodes"].iter().any(|why| found.stderr.contains(why));
        if found.code == Some(0) || !is_late {
            ensure!(found.code == Some(0), "{words}: {found:?}");
            return Ok(found);
        }
        cluster.wait_converged(WAIT).await?;
    }
}

async fn listed(cluster: &Cluster) -> Result<Vec<Value>> {
    let list =
        async || Ok(serde_json::from_str(&finished(cluster, "database list --json").await?.success()?)?);
    eventually("the databases are listed", WAIT, list).await
}

/// Checks that database 0 has a placement, that only these databases are in use, and that no move is left.
async fn check_placed(cluster: &Cluster, placement: &str, numbers: &[u16]) -> Result<()> {
    eventually("the move has ended", WAIT, async || {
        let rows = listed(cluster).await?;
        let has_ended = rows.iter().all(|row| row["move"].is_null());
        ensure!(rows.iter().map(|row| &row["database"]).eq(numbers) && has_ended, "{rows:?}");
        ensure!(rows[0]["placement"] == placement, "{rows:?}");
        Ok(())
    })
    .await
}

/// Starts to move database 0 to the other placement. Returns that and the process when it has reached a step.
/// It may be further by then.
async fn reach(cluster: &Cluster, folder: &Path, step: &str) -> Result<(&'static str, Program)> {
    loop {
        cluster.wait_converged(WAIT).await?;
        let placement =
            if listed(cluster).await?[0]["placement"] == "spread" { "together" } else { "spread" };
        let mut command = caskctl(&cluster.node(0)?.addr(), &format!("database {placement} 0 --move"))?;
        command.env("TMPDIR", folder);
        let mut mover = Program::start(command, &folder.join("mover"))?;
        while mover.ended()?.is_none() && !mover.output().contains(step) {
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
        let output = mover.output();
        if output.contains(step) {
            return Ok((placement, mover));
        }
        // A node was late, or the switch of a killed process has arrived meanwhile.
        let may_repeat =
            ["TRYAGAIN", "needs all nodes", "unfinished move"].iter().any(|it| output.contains(it));
        ensure!(may_repeat, "{output}");
    }
}

#[test]
fn database_moves_both_ways_with_its_keys_its_limit_and_every_acknowledged_write() {
    with_cluster(Builder::new(3).arg("--history-keep-s", "3600"), LIMIT, async |cluster| {
        fill(cluster).await?;
        let before = contents(cluster).await?;
        ensure!(before.len() == STRINGS + 12, "{} keys", before.len());
        succeeds(cluster, "database limit 0 1G").await?;
        // Database 15 has a key and 14 a client, so 13 is the first spare one.
        let addr = cluster.node(1)?.addr();
        let mut other = Wire::connect(&addr)?;
        talk(&mut other, &[("SELECT 15", "OK"), ("SET foreign 1", "OK"), ("SELECT 14", "OK")])?;
        talk(&mut other, &[("CONFIG SET notify-keyspace-events KA", "OK")])?;
        let mut events = Wire::connect(&addr)?;
        ask(&mut events, "PSUBSCRIBE __keyspace@1[23]__:*")?;
        is_refused(cluster, "database together 0", "with --move").await?;
        is_refused(cluster, "database together 0 --move --spare 15", "it has keys").await?;

        let load = Load::default();
        let moves = async {
            let mut has_restarted = false;
            for (placement, spare) in [("together", 13), ("spread", 12)] {
                let moved = succeeds(cluster, &format!("database {placement} 0 --move --json")).await?;
                has_restarted |= moved.stderr.contains("did not confirm");
                let report: Value = serde_json::from_str(&moved.stdout)?;
                ensure!(report["keys"].as_u64() > Some(before.len() as u64), "{moved:?}");
                ensure!(
                    moved.stderr.contains(&format!("into database {spare}")) || has_restarted,
                    "{moved:?}"
                );
                check_placed(cluster, placement, &[0, 15]).await?;
                ensure!(listed(cluster).await?[0]["limit"]["limit_bytes"] == 1 << 30, "the limit is gone");
                ensure!(contents(cluster).await? == before, "the keys have changed");
                load.progress().await?;
            }
            Ok(())
        };
        load.during(&cluster.addrs(), moves).await?;
        is_refused(cluster, "database together 0 --move --spare 13", "in the last 15 minutes").await?;
        let errors = load.errors.take();
        ensure!(!errors.iter().any(|error| error.contains("database")), "{errors:?}");

        talk(
            &mut other,
            &[("SELECT 15", "OK"), ("GET foreign", "1"), ("SELECT 13", "OK"), ("SET free 1", "OK")],
        )?;
        let first = shown(&events.read()?);
        ensure!(first.ends_with(":free set"), "the move has caused the event {first}");
        for words in ["restore --prefix still: --at 1h --incomplete --yes", "key restore still:1 --at 1h"] {
            is_refused(cluster, words, "begins with a change of placement").await?;
        }
        Ok(())
    });
}

#[test]
fn move_loses_no_write_when_caskctl_or_a_node_is_killed_at_any_step() {
    with_cluster(Builder::new(3).arg("--databases", "64"), LIMIT, async |cluster| {
        fill(cluster).await?;
        let before = contents(cluster).await?;
        let folder = tempfile::tempdir()?;
        let addrs = cluster.addrs();
        let load = Load::default();
        let moves = async {
            for (round, step) in STEPS.into_iter().enumerate() {
                reach(cluster, folder.path(), step).await?.1.kill9()?;
                load.progress().await?;
                // This move first removes what the killed one has left.
                let (placement, mut mover) = reach(cluster, folder.path(), step).await?;
                cluster.node_mut(round % 3)?.kill9()?;
                cluster.node_mut(round % 3)?.restart().await?;
                let has_succeeded = mover.wait(WAIT).await?.success();
                cluster.wait_converged(WAIT).await?;
                if !has_succeeded {
                    succeeds(cluster, &format!("database {placement} 0 --move")).await?;
                }
                check_placed(cluster, placement, &[0]).await?;
                ensure!(contents(cluster).await? == before, "the keys have changed at the step {step}");
            }
            Ok(())
        };
        load.during(&addrs, moves).await?;
        let victim = cluster.node(2)?.status().await?.node_id;
        cluster.node_mut(2)?.kill9()?;
        cluster.wait_member_state(&victim, "down", WAIT).await?;
        is_refused(cluster, "database spread 0 --move", "a move needs all nodes").await
    });
}

/// Returns the newest version of each partition, as SWITCH takes them.
fn versions(wire: &mut Wire) -> Result<String> {
    let newest = |partition| {
        let page = ask(wire, &format!("CASK.CHANGES {partition} FROM $ TYPES"))?;
        Ok(page.split(' ').next().context("an empty page")?.to_owned())
    };
    Ok((0..1024).map(newest).collect::<Result<Vec<_>>>()?.join(","))
}

#[test]
fn unfinished_move_takes_no_foreign_write_switches_past_none_and_can_be_given_up() {
    with_cluster(Builder::new(1), LIMIT, async |cluster| {
        let addr = cluster.node(0)?.addr();
        talk(&mut Wire::connect(&addr)?, &[("SET k 1", "OK")])?;
        let mut wire = Wire::connect(&addr)?;
        let begin = async || Ok(ask(&mut Wire::connect(&addr)?, "CASK.DATABASES MOVE 0 15")?.parse::<u16>()?);
        let former = eventually("the move begins", WAIT, begin).await?;
        let mut mover = Wire::connect(&addr)?;
        talk(&mut mover, &[(&format!("SELECT {former}"), "OK"), ("SET k 1", "OK")])?;
        let pass = ask(&mut wire, "CASK.DATABASES MOVE 0 15")?;
        talk(&mut mover, &[("DEL k", "~another caskctl"), (&format!("SELECT {former}"), "~out of range")])?;

        let script = "EVAL redis.call('SELECT',15);return(redis.call('SET','k',2)) 0";
        for line in ["MOVE k 15", "COPY k k DB 15 REPLACE", script] {
            talk(&mut wire, &[(line, "~holds a copy of database 0")])?;
        }
        for line in ["SWAPDB 0 1", "SWAPDB 1 15", "CASK.DATABASES SPREAD 15", "CASK.DATABASES MOVE 1 14"] {
            talk(&mut wire, &[(line, "~is changing its placement")])?;
        }
        is_refused(cluster, "database limit 15 1M", "holds a copy of database 0").await?;
        is_refused(
            cluster,
            "database together 99 --move",
            "no database 99; nothing was changed; name one from 0 to 15",
        )
        .await?;
        is_refused(cluster, "database together 0 --move --spare 16", "--spare 16 names no database").await?;
        let found = finished(cluster, "doctor").await?;
        ensure!(found.stdout.contains("copied into database 15 (database-move)"), "{found:?}");
        talk(&mut wire, &[("SELECT 15", "OK")])?;
        for line in ["SET k 2", "GET k", "FLUSHDB", "SCAN 0", "BLPOP q 0"] {
            talk(&mut wire, &[(line, "~holds a copy of database 0")])?;
        }
        let state = json!({ "database": 0, "spare": 15, "switched": false });
        ensure!(listed(cluster).await?.iter().map(|row| &row["move"]).eq([&state; 2]), "no move is listed");
        let table = succeeds(cluster, "database list").await?.stdout;
        ensure!(table.contains("is being copied into database 15"), "{table}");

        // A client of another database gets past the pause.
        talk(&mut wire, &[("SELECT 1", "OK")])?;
        let switch = format!("CASK.DATABASES SWITCH {pass} {}", versions(&mut wire)?);
        let pause = format!("CASK.DATABASES PAUSE {pass}");
        talk(
            &mut wire,
            &[(&pause, "OK"), ("SET k 3", "OK"), ("COPY k k DB 0 REPLACE", "1"), ("DEL k", "1")],
        )?;
        eventually("the switch is refused", WAIT, async || {
            talk(&mut wire, &[(&pause, "OK")])?;
            let reply = wire.ask(&Vec::from_iter(switch.split(' ')))?;
            let text = shown(&reply);
            ensure!(text.contains("keys have changed"), "{text}");
            Ok(())
        })
        .await?;
        // The pause ends by itself.
        talk(&mut wire, &[("SELECT 0", "OK"), ("INCR k", "4")])?;
        succeeds(cluster, "database spread 0 --move").await?;
        check_placed(cluster, "spread", &[0]).await?;
        talk(&mut wire, &[("GET k", "4"), ("SELECT 15", "OK"), ("DBSIZE", "0")])
    });
}

#[test]
fn keys_stay_deleted_although_the_nodes_forget_their_deletion_during_a_move() {
    const HOME: u16 = 627;
    let builder = Builder::new(1).arg("--together", "0").arg("--tombstone-keep-s", "0");
    let builder = builder.arg("--max-file-size", "2M").arg("--max-value-bytes", "1500K");
    with_cluster(builder, LIMIT, async |cluster| {
        fill(cluster).await?;
        let mut expected = contents(cluster).await?;
        let folder = tempfile::tempdir()?;
        let (_, mut mover) = reach(cluster, folder.path(), "copying").await?;
        mover.signal(Signal::STOP)?;
        let mut client = cluster.node(0)?.client().await?;
        let deleted = Vec::from_iter((0..STRINGS).step_by(2).map(|number| format!("still:{number}")));
        let mut wire = Wire::connect(&cluster.node(0)?.addr())?;
        talk(&mut wire, &[(&format!("DEL {}", deleted.join(" ")), &deleted.len().to_string())])?;
        expected.retain(|key, _| !deleted.contains(key));
        let changes = cmd("CASK.CHANGES").arg(HOME).arg(&["FROM", "$", "TYPES"]).to_owned();
        let (newest, ..): (u64, redis::Value, u64, redis::Value) = client.ask(&changes).await?;
        eventually("a merge drops the tombstones", WAIT, async || {
            client.set("filler", &"x".repeat(1 << 20)).await?;
            drop(client.ask::<redis::Value>(cmd("CASK.WORK").arg("MERGE").arg("NOW")).await);
            let (_, _, horizon, _): (u64, redis::Value, u64, redis::Value) = client.ask(&changes).await?;
            let has_switched = listed(cluster).await?[0]["placement"] == "spread";
            ensure!(horizon >= newest || has_switched, "the horizon is {horizon}, not {newest}");
            Ok(())
        })
        .await?;
        mover.signal(Signal::CONT)?;
        ensure!(mover.wait(WAIT).await?.success(), "{}", mover.output());
        check_placed(cluster, "spread", &[0]).await?;
        ensure!(contents(cluster).await? == expected, "the keys differ");
        let left = std::fs::read_dir(folder.path())?.flatten().filter(|it| it.path().is_dir()).count();
        ensure!(left == 0, "the temporary copy is left");
        Ok(())
    });
}

#[test]
fn bullmq_loses_no_job_while_its_database_moves_both_ways() {
    with_cluster(Builder::new(3).arg("--together", "0"), LIMIT, async |cluster| {
        let queue = start_bullmq(cluster).await?;
        let mut client = cluster.node(0)?.client().await?;
        let mut completed = 0;
        for placement in [None, Some("spread"), Some("together")] {
            if let Some(placement) = placement {
                succeeds(cluster, &format!("database {placement} 0 --move")).await?;
                check_placed(cluster, placement, &[0]).await?;
                completed = 0;
            }
            eventually("jobs are completed", WAIT, async || {
                let count: u64 = client.ask(cmd("ZCARD").arg("bull:jobs:completed")).await?;
                completed = if completed == 0 { count } else { completed };
                ensure!(count >= completed + 20, "{count} jobs");
                Ok(())
            })
            .await?;
        }
        let ended = queue.wait_with_output().await?;
        let jobs = String::from_utf8([ended.stderr, ended.stdout].concat())?;
        ensure!(ended.status.success() && !jobs.contains("database"), "{jobs}");
        Ok(())
    });
}
