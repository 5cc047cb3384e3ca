//! The walks of clients and of `caskctl`. Each checks that it has reached all keys.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering;

use caskade_engine::slots::all_partitions;
use caskade_transfer::args::{BackupCommand, Moment, UndoArgs, WatchArgs};
use caskade_transfer::client::Addr;
use caskade_transfer::exit::Exit;
use caskade_transfer::output::Output;
use caskade_transfer::{backup, largest, undo, watch};
use clap::Parser;
use futures::future::try_join;

use super::{ColdCluster, KEYS, VALUE_BYTES, texts};
use crate::faults::Fault;
use crate::resp::former_bugs::cluster::sleep_ms;
use crate::resp::reply::Reply;
use crate::resp::stage::demand;

fn has_all(keys: impl IntoIterator<Item = String>) -> Result<(), String> {
    let count = BTreeSet::from_iter(keys).len();
    demand(count == KEYS, || format!("it returns {count} keys"))
}

pub(super) async fn scan(cluster: &ColdCluster) -> Result<(), String> {
    scan_with(cluster, 100, "").await?;
    // Such pages take whole partitions.
    scan_with(cluster, 1_000, "").await
}

pub(super) async fn scan_by_type(cluster: &ColdCluster) -> Result<(), String> {
    scan_with(cluster, 100, "TYPE string").await
}

async fn scan_with(cluster: &ColdCluster, count: usize, options: &str) -> Result<(), String> {
    let mut keys = Vec::new();
    let mut cursor = "0".to_owned();
    loop {
        let mut page = texts(cluster.ask(&format!("SCAN {cursor} COUNT {count} {options}")).await?);
        cursor = page.remove(0);
        demand(page.len() <= count * 5 / 4, || format!("COUNT {count} gives {} keys", page.len()))?;
        keys.extend(page);
        if cursor == "0" {
            return has_all(keys);
        }
    }
}

pub(super) async fn keys(cluster: &ColdCluster) -> Result<(), String> {
    has_all(texts(cluster.ask("KEYS *").await?))
}

/// Asks each node for its digests, as `caskctl verify` does.
pub(super) async fn digests(cluster: &ColdCluster) -> Result<(), String> {
    for node in 0..3 {
        let digests = texts(cluster.scene.ask(node, "CASK.DIGESTS").await?).concat();
        demand(digests.contains("\"primary\","), || format!("node {node} answers {digests}"))?;
    }
    Ok(())
}

pub(super) async fn counts(cluster: &ColdCluster) -> Result<(), String> {
    let commands = "RANDOMKEY; CASK.CLUSTER GETKEYSINSLOT 7 100; CASK.DATABASES; DBSIZE";
    let size = cluster.ask(commands).await?;
    demand(size == Reply::Int(KEYS as i64), || format!("DBSIZE is {size:?}"))
}

pub(super) async fn range(cluster: &ColdCluster) -> Result<(), String> {
    for command in ["CASK.RANGE - + LIMIT 10000", "CASK.PREFIX key: LIMIT 10000"] {
        has_all(texts(cluster.ask(command).await?).into_iter().filter(|key| key.starts_with("key:")))?;
    }
    Ok(())
}

async fn run_backup(cluster: &ColdCluster, command: &str, options: &[&str]) -> Result<(), String> {
    #[derive(Parser)]
    struct Line {
        #[command(subcommand)]
        command: BackupCommand,
    }
    let folder = cluster.backups.path().to_string_lossy();
    let words = ["backup", command, &folder, "--rate", "full"].into_iter().chain(options.iter().copied());
    let line = Line::try_parse_from(words).map_err(|error| error.to_string())?;
    let target = cluster.scene.site.target(0).into();
    let exit = Box::pin(backup::run(&line.command, &target, &mut Output::unseen())).await;
    let exit = exit.map_err(|error| format!("{error:#}"));
    demand(exit == Ok(Exit::Done), || format!("{command} ends with {exit:?}"))
}

/// A node that pauses keeps the backup of spread keys in its rounds, so that it reports their progress.
pub(super) async fn backup(cluster: &ColdCluster) -> Result<(), String> {
    if cluster.is_together {
        return run_backup(cluster, "create", &[]).await;
    }
    let paused = cluster.scene.site.copies_of("key:0").1.into_iter().find(|node| *node != 0).unwrap_or(1);
    let watch_task = async {
        cluster
            .scene
            .until("the first round is read", || cluster.reads[0].load(Ordering::Relaxed) > 0)
            .await?;
        cluster.scene.apply(&[Fault::Pause(paused)]);
        sleep_ms(1_200).await;
        cluster.scene.apply(&[Fault::Resume(paused)]);
        let tasks = texts(cluster.ask("CASK.TASKS").await?).concat();
        let total = format!("\"partitions_total\":{}", all_partitions().len());
        demand(tasks.contains(&total), || format!("the tasks are {tasks}"))
    };
    try_join(run_backup(cluster, "create", &[]), watch_task).await.map(drop)
}

/// The nodes forget a deletion in each partition, so the backup must copy all of them again.
pub(super) async fn later_backup(cluster: &ColdCluster) -> Result<(), String> {
    cluster.for_keys(KEYS / 8, |key| format!("SET gone:{key} 1")).await?;
    run_backup(cluster, "create", &[]).await?;
    cluster.for_keys(KEYS / 8, |key| format!("DEL gone:{key}")).await?;
    super::jobs::drop_tombstones(cluster).await?;
    cluster.cool();
    run_backup(cluster, "create", &[]).await
}

pub(super) async fn comparison_with_backup(cluster: &ColdCluster) -> Result<(), String> {
    run_backup(cluster, "restore", &["--dry-run"]).await
}

pub(super) async fn watch(cluster: &ColdCluster) -> Result<(), String> {
    let addr = Addr::of(cluster.scene.site.target(0)).await;
    let args = WatchArgs { prefix: "key:".into(), all: true, state: None };
    let mut out = Output::unseen();
    tokio::select! {
        biased;
        ended = Box::pin(watch::run(&addr, &args, &mut out)) => return Err(format!("it ends: {ended:?}")),
        () = sleep_ms(5_000) => {}
    }
    has_all(out.into_text().lines().map(str::to_owned))
}

pub(super) async fn largest_keys(cluster: &ColdCluster) -> Result<(), String> {
    cluster.ask(&format!("SET key:77 {:01$} KEEPTTL", 0, VALUE_BYTES + 50)).await?;
    let addr = Addr::of(cluster.scene.site.target(0)).await;
    let found = Box::pin(largest::candidates(&addr, 1)).await.map_err(|error| format!("{error:#}"))?;
    demand(found == Some(vec![b"key:77".to_vec()]), || format!("it finds {found:?}"))
}

/// Lets the nodes keep a history, and returns a time in it.
pub(super) async fn begin_history(cluster: &ColdCluster) -> Result<Moment, String> {
    // The first connection to a process applies the settings with which it was started.
    let nodes = cluster.scene.world().nodes.len();
    for node in 0..nodes {
        cluster.scene.ask(node, "PING").await?;
    }
    cluster.scene.world().keep_whole_histories(3600);
    sleep_ms(2_000).await;
    let time = texts(cluster.ask("TIME").await?);
    let seconds: u64 = time.first().and_then(|it| it.parse().ok()).ok_or(format!("TIME is {time:?}"))?;
    sleep_ms(1_000).await;
    Ok(Moment::Time { ms: seconds * 1_000, has_zone: true })
}

pub(super) async fn set_back(cluster: &ColdCluster, at: Moment) -> Result<(), String> {
    #[derive(Parser)]
    struct Line {
        #[command(flatten)]
        args: UndoArgs,
    }
    let addr = Addr::of(cluster.scene.site.target(0)).await;
    let line = Line::try_parse_from(["restore", "--prefix=", "--at=1s", "--yes", "--rate=full"]);
    let args = UndoArgs { at, ..line.map_err(|error| error.to_string())?.args };
    let exit =
        Box::pin(undo::restore(&addr, args, &mut Output::unseen())).await.map_err(|it| format!("{it:#}"));
    demand(exit == Ok(Exit::Done), || format!("restore ends with {exit:?}"))
}

/// A third of the keys was deleted, a third has other values, and as many were created.
pub(super) async fn undo(cluster: &ColdCluster) -> Result<(), String> {
    let at = begin_history(cluster).await?;
    let harm = |key: usize| match key % 3 {
        0 => format!("DEL key:{key}"),
        1 => format!("SET key:{key} {:0VALUE_BYTES$}", key + 1),
        _ => format!("SET new:{key} {key:0VALUE_BYTES$}"),
    };
    cluster.for_keys(KEYS, harm).await?;
    sleep_ms(1_000).await;
    cluster.cool();
    set_back(cluster, at).await?;
    let found = texts(cluster.ask("MGET key:3 key:4 new:5").await?);
    demand(found == [3, 4].map(|key| format!("{key:0VALUE_BYTES$}")), || format!("it leaves {found:?}"))?;
    cluster.scene.world().keep_whole_histories(0);
    let size = cluster.ask("DBSIZE").await?;
    demand(size == Reply::Int(KEYS as i64), || format!("DBSIZE is {size:?}"))
}

pub(super) async fn change_of_placement(cluster: &ColdCluster) -> Result<(), String> {
    cluster.scene.site.run_mover(0, 0, !cluster.is_together).await?;
    cluster.until_reply("DBSIZE", |size| *size == Reply::Int(KEYS as i64)).await
}

pub(super) async fn flush(cluster: &ColdCluster) -> Result<(), String> {
    cluster.write_all("").await?;
    // Only a database that shares its partitions is emptied key by key.
    cluster.for_keys(KEYS / 8, |key| format!("SELECT 1; SET other:{key} 1")).await?;
    cluster.cool();
    let size = cluster.ask("FLUSHDB; FLUSHALL; DBSIZE").await?;
    demand(size == Reply::Int(0), || format!("DBSIZE is {size:?}"))
}
