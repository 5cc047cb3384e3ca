//! Flushes, KEYS and DBSIZE act at one moment beside other clients (R34, R35).

use anyhow::{Result, ensure};
use caskade_tests::{Builder, Client, with_cluster};
use futures::future::try_join_all;
use redis::{Value, cmd};

use super::LIMIT;
use crate::backup_types::state::ask;

const JOBS: usize = 20;

/// Waits for the effect of a flush, and then writes keys. Returns them.
async fn write_after_effect(client: &mut Client, old: &[String]) -> Result<Vec<String>> {
    let exists = cmd("EXISTS").arg(old).clone();
    while client.ask::<usize>(&exists).await? == old.len() && client.get("generation").await?.is_none() {}
    let left: usize = client.ask(&exists).await?;
    ensure!(left == 0, "a client has seen the flush, and then {left} old keys");
    let new = Vec::from_iter((0..20).map(|number| format!("new{number}")));
    for key in &new {
        client.set(key, "v").await?;
    }
    Ok(new)
}

#[test]
fn flush_keeps_each_write_that_follows_its_effect() {
    with_cluster(Builder::new(3).sync("never"), LIMIT, async |cluster| {
        let (mut flusher, mut writer) = (cluster.node(0)?.client().await?, cluster.node(1)?.client().await?);
        let old = Vec::from_iter((0..5_000).map(|number| (format!("old{number}"), "v")));
        let sample = Vec::from_iter(old.iter().take(50).map(|(key, _)| key.clone()));
        let alone = redis::pipe().cmd("FLUSHDB").clone();
        let within = redis::pipe().atomic().cmd("FLUSHDB").set("generation", 2).clone();
        for (flush, own_keys) in [(alone, 0), (within, 1)] {
            flusher.set_all(&old).await?;
            let (_, new) = tokio::try_join!(
                flusher.pipeline::<Value>(&flush),
                write_after_effect(&mut writer, &sample)
            )?;
            let kept: usize = writer.ask(cmd("EXISTS").arg(&new)).await?;
            ensure!(kept == new.len(), "the flush has left {kept} of {} later writes", new.len());
            ensure!(ask::<usize>(&mut writer, "DBSIZE").await? == kept + own_keys);
        }
        Ok(())
    });
}

async fn keep_renaming(addr: &str, job: usize) -> Result<()> {
    let mut client = Client::connect(addr).await?;
    for (from, to) in [("new", "running"), ("running", "done"), ("done", "new")].into_iter().cycle() {
        ask::<()>(&mut client, &format!("RENAME {from}:{job} {to}:{job}")).await?;
    }
    Ok(())
}

#[test]
fn keys_and_dbsize_find_each_job_once_while_the_jobs_are_renamed() {
    with_cluster(Builder::new(3).sync("never"), LIMIT, async |cluster| {
        let (addrs, mut client) = (cluster.addrs(), cluster.node(0)?.client().await?);
        client.set_all(&Vec::from_iter((0..JOBS).map(|job| (format!("new:{job}"), "v")))).await?;
        let workers = try_join_all((0..JOBS).map(|job| keep_renaming(&addrs[job % addrs.len()], job)));
        let monitor = async {
            for _ in 0..15 {
                let keys: Vec<String> = ask(&mut client, "KEYS *").await?;
                let mut jobs: Vec<usize> =
                    Vec::from_iter(keys.iter().filter_map(|key| key.split_once(':')?.1.parse().ok()));
                jobs.sort_unstable();
                ensure!(jobs == Vec::from_iter(0..JOBS), "KEYS returns {keys:?}");
                let size: usize = ask(&mut client, "DBSIZE").await?;
                ensure!(size == JOBS, "DBSIZE is {size}");
            }
            Ok(())
        };
        tokio::select! {
            renamed = workers => renamed.map(drop),
            watched = monitor => watched,
        }
    });
}
