//! Backups, undos and the feed hold collections of all types, in all databases. Pages have 64 bytes, so each
//! collection is a deep tree.

mod damage;
mod feed;
pub(crate) mod state;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use caskade_tests::object_store::ObjectStore;
use caskade_tests::{Builder, Client, Cluster, Finished, eventually, run_for, with_cluster};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use redis::cmd;
use serde_json::{Value, json};
use tempfile::TempDir;

use self::state::{DATABASES, State, ask, change, client_in, ensure_state};

const LIMIT: Duration = Duration::from_secs(600);
const WAIT_MAX: Duration = Duration::from_secs(180);
const BUCKET: &str = "s3://backups/app";
/// Lists in different partitions, between which clients move their elements.
const QUEUES: [&str; 4] = ["q:a", "q:b", "q:c", "q:d"];
const JOBS: usize = 400;

fn builder(nodes: usize) -> Builder {
    Builder::new(nodes).variable("CASKADE_PAGE_BYTES", "64").variable("CASKADE_HISTORY_KEEP_S", "3600")
}

/// The places of the backups, and the node that `caskctl` asks.
struct Tools {
    store: ObjectStore,
    folder: TempDir,
    addr: String,
}

impl Tools {
    fn new(cluster: &Cluster) -> Result<Self> {
        Ok(Self { store: ObjectStore::start()?, folder: tempfile::tempdir()?, addr: cluster.node(0)?.addr() })
    }

    async fn run(&self, line: &str) -> Result<Finished> {
        let mut command = self.store.caskctl()?;
        command.current_dir(self.folder.path()).args(["--addr", &self.addr]).args(line.split(' '));
        run_for(command, WAIT_MAX).await
    }

    /// Runs a command that must end with this exit code, and returns its answer.
    async fn json(&self, line: &str, code: i32) -> Result<Value> {
        let done = self.run(&format!("--json {line}")).await?;
        ensure!(done.code == Some(code), "{line}: {:?}\n{}\n{}", done.code, done.stdout, done.stderr);
        Ok(serde_json::from_str(&done.stdout)?)
    }
}

/// Returns a time in the form of `--at` that is after all writes so far, and before all later ones.
pub(crate) async fn moment(client: &mut Client) -> Result<String> {
    let mut now_ms = async || {
        let (seconds, micros): (i64, i64) = client.ask(&cmd("TIME")).await?;
        anyhow::Ok(seconds * 1000 + micros / 1000)
    };
    // The nodes' estimates of cluster time differ a little.
    let time_ms = now_ms().await? + 100;
    eventually("the time has passed", WAIT_MAX, async || {
        ensure!(now_ms().await? > time_ms + 100, "not yet");
        Ok(())
    })
    .await?;
    Ok(jiff::Timestamp::from_millisecond(time_ms)?.strftime("%FT%T%.3fZ").to_string())
}

/// Removes all keys, and waits until their pages are swept.
async fn flush(cluster: &Cluster) -> Result<()> {
    let mut client = cluster.node(0)?.client().await?;
    let partitions = feed::partitions_with_pages(&mut client, 0..1024).await?;
    ensure!(!partitions.is_empty(), "no collection has pages");
    ask::<()>(&mut client, "FLUSHALL").await?;
    eventually("the pages are swept", WAIT_MAX, async || {
        let left = feed::partitions_with_pages(&mut client, partitions.iter().copied()).await?;
        ensure!(left.is_empty(), "partitions {left:?} have pages");
        Ok(())
    })
    .await
}

#[test]
fn backups_and_undos_bring_back_all_types_in_all_databases_also_after_their_pages_were_swept() {
    with_cluster(builder(1), LIMIT, async |cluster| {
        let (tools, mut rng) = (Tools::new(cluster)?, StdRng::seed_from_u64(35));
        let (addr, mut client) = (&tools.addr, cluster.node(0)?.client().await?);
        let mut rounds = Vec::new();
        for commands in [600, 20] {
            change(addr, &mut rng, commands).await?;
            let (state, at) = (State::read(addr).await?, moment(&mut client).await?);
            let mut copied = 0;
            for place in ["backups", BUCKET] {
                let made = tools.json(&format!("backup create {place} --rate full"), 0).await?;
                ensure!(made["keys"] == state.0.len(), "{made} of {} keys", state.0.len());
                copied = copied.max(made["copied_records"].as_u64().context("a number")?);
            }
            rounds.push((state, at, copied));
        }
        let [(first, first_at, all), (second, second_at, changed)] = &rounds[..] else { unreachable!() };
        ensure!(first != second && changed * 2 < *all, "the second backup copied {changed} of {all} records");

        let undo = |at: &str| format!("restore --prefix= --rate full --yes --at {at}");
        tools.json(&undo(first_at), 0).await?;
        ensure_state(addr, first).await.context("the undo of changes")?;
        flush(cluster).await?;
        let undone = tools.json(&undo(second_at), 0).await?;
        ensure!(undone["created"] == second.0.len(), "{undone}");
        ensure_state(addr, second).await.context("the undo of FLUSHALL")?;

        let kept = tools.json("backup restore backups 1 --rate full", 1).await?;
        ensure!(kept["different"] == first.differences(second).len(), "{kept}");
        ensure_state(addr, second).await.context("a restore without --replace")?;
        tools.json("backup restore backups 1 --rate full --replace", 0).await?;
        ensure_state(addr, first).await.context("a restore with --replace")?;

        ask::<()>(&mut client, "FLUSHALL").await?;
        let one = tools.json(&format!("--db 3 backup restore {BUCKET} --rate full --match *set"), 0).await?;
        let mut selected = second.clone();
        selected.0.retain(|(database, key), _| *database == 3 && key.ends_with("set"));
        ensure!(one["written"] == 2, "{one}");
        ensure_state(addr, &selected).await.context("a restore of some keys")?;
        tools.json(&format!("backup restore {BUCKET} --rate full"), 0).await?;
        ensure_state(addr, second).await.context("a restore from the bucket")
    });
}

#[test]
fn backup_has_the_numbers_of_swapped_databases_and_fields_expire_after_its_restore() {
    with_cluster(builder(1), LIMIT, async |cluster| {
        let tools = Tools::new(cluster)?;
        let (addr, mut client) = (&tools.addr, cluster.node(0)?.client().await?);
        ask::<()>(&mut client, "CASK.DATABASES TOGETHER 3").await?;
        change(addr, &mut StdRng::seed_from_u64(3), 100).await?;
        let before_swap = moment(&mut client).await?;
        ask::<()>(&mut client, "SWAPDB 0 3").await?;
        // The field may expire at any step: the restore and its comparison must agree at each.
        ask::<()>(&mut client, "HSET hash brief 1").await?;
        ask::<()>(&mut client, "HPEXPIRE hash 2000 FIELDS 1 brief").await?;
        tools.json("backup create backups --rate full", 0).await?;
        eventually("the field has expired", WAIT_MAX, async || {
            ensure!(!ask::<bool>(&mut client, "HEXISTS hash brief").await?, "it exists");
            Ok(())
        })
        .await?;
        let state = State::read(addr).await?;
        let plan = tools.json(&format!("restore --prefix= --at {before_swap}"), 1).await?;
        ensure!(plan["databases_swapped_ms"].is_u64(), "{plan}");

        let at = moment(&mut client).await?;
        ask::<()>(&mut client, "DEL list").await?;
        tools.json(&format!("key restore list --at {at}"), 0).await?;
        ensure_state(addr, &state).await.context("the return of one key")?;
        ensure!(tools.json("key where list", 0).await?["value"]["type"] == "list");

        ask::<()>(&mut client, "FLUSHALL").await?;
        ask::<()>(&mut client, "SWAPDB 0 7").await?;
        let planned = tools.json("backup restore backups --rate full --dry-run", 0).await?;
        ensure!(planned["would_write"] == state.0.len(), "{planned}");
        tools.json("backup restore backups --rate full", 0).await?;
        ensure_state(addr, &state).await
    });
}

/// Moves jobs between the lists of a database until it is stopped, and counts the moves.
async fn move_jobs(mut client: Client, database: u16, load: Arc<(AtomicBool, AtomicU64)>) -> Result<()> {
    let mut rng = StdRng::seed_from_u64(database.into());
    while !load.0.load(Ordering::SeqCst) {
        let [from, to] = [(); 2].map(|()| QUEUES[rng.random_range(0..QUEUES.len())]);
        // One that fails, because a moment or another move holds its keys too long, is whole or absent.
        let moved = ask::<Option<String>>(&mut client, &format!("LMOVE {from} {to} LEFT RIGHT")).await;
        load.1.fetch_add(moved.is_ok().into(), Ordering::SeqCst);
    }
    Ok(())
}

/// Checks that the lists with this text before their names have each job once.
async fn ensure_all_jobs(addr: &str, under: &str) -> Result<()> {
    for database in DATABASES {
        let (mut client, mut jobs) = (client_in(addr, database).await?, Vec::new());
        for queue in QUEUES {
            jobs.extend(ask::<Vec<usize>>(&mut client, &format!("LRANGE {under}{queue} 0 -1")).await?);
        }
        jobs.sort_unstable();
        ensure!(jobs == Vec::from_iter(0..JOBS), "database {database} has the jobs {jobs:?}");
    }
    Ok(())
}

#[test]
fn each_backup_and_undo_has_every_job_once_while_clients_move_them_between_partitions() {
    with_cluster(builder(2), LIMIT, async |cluster| {
        let tools = Tools::new(cluster)?;
        let (load, mut movers) = (Arc::<(AtomicBool, AtomicU64)>::default(), tokio::task::JoinSet::new());
        for (database, addr) in DATABASES.into_iter().zip(cluster.addrs()) {
            let mut client = client_in(&addr, database).await?;
            for (queue, jobs) in QUEUES.iter().zip(Vec::from_iter(0..JOBS).chunks(JOBS / QUEUES.len())) {
                state::when_offered(&mut client, cmd("RPUSH").arg(queue).arg(jobs)).await?;
            }
            movers.spawn(move_jobs(client, database, Arc::clone(&load)));
        }
        let (mut client, mut at) = (cluster.node(0)?.client().await?, String::new());
        for _ in 0..2 {
            let before = load.1.load(Ordering::SeqCst);
            eventually("the clients make progress", WAIT_MAX, async || {
                ensure!(load.1.load(Ordering::SeqCst) > before + 50, "too few moves");
                Ok(())
            })
            .await?;
            at = moment(&mut client).await?;
            tools.json("backup create backups --rate full", 0).await?;
        }
        load.0.store(true, Ordering::SeqCst);
        movers.join_all().await.into_iter().collect::<Result<()>>()?;
        for number in [1, 2] {
            tools.json(&format!("backup restore backups {number} --rate full --under {number}:"), 0).await?;
            ensure_all_jobs(&tools.addr, &format!("{number}:")).await.context(number)?;
        }
        let undone = tools.json(&format!("restore --prefix q: --rate full --yes --at {at}"), 0).await?;
        ensure!(undone["set_back"] != json!(0), "{undone}");
        ensure_all_jobs(&tools.addr, "").await.context("the undo")
    });
}
