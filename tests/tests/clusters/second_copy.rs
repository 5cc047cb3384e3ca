//! A second node gets a whole store, whose sender reads the data files in their order.

use std::time::Duration;

use anyhow::{Result, ensure};
use caskade_tests::{
    Builder, Client, Cluster, eventually, preload, with_cluster, with_own_nodes, without_io_uring,
};
use redis::cmd;

use crate::cold_data::cool;

const LIMIT: Duration = Duration::from_secs(400);
const RECORDS: usize = 20_000;
const VALUE_BYTES: usize = 2000;

fn with_files_of(size: &str) -> Builder {
    Builder::new(1).arg("--max-file-size", size).arg("--max-value-bytes", "256K")
}

fn records() -> Vec<(String, String)> {
    (0..RECORDS).map(|number| (format!("key-{number}"), format!("{number:VALUE_BYTES$}"))).collect()
}

async fn write(client: &mut Client, records: &[(String, String)]) -> Result<()> {
    for part in records.chunks(1000) {
        eventually("the node takes writes", LIMIT, async || client.set_all(part).await).await?;
    }
    Ok(())
}

#[test]
fn second_copy_takes_one_disk_request_for_many_records() {
    with_own_nodes(LIMIT, async || {
        let library_folder = tempfile::tempdir()?;
        let sandbox_folder = tempfile::tempdir()?;
        let reads = library_folder.path().join("reads");
        let counter = include_str!("second_copy/count_reads.c");
        let source = format!("#define _GNU_SOURCE\n#define READS \"{}\"\n{counter}", reads.display());
        let counter = preload::compile(&source, library_folder.path()).await?;
        // Without io_uring, each request for a cold record is a call that the library sees.
        let libraries = format!("{} {}", counter.display(), without_io_uring(sandbox_folder.path()).await?);
        let builder = with_files_of("16M").arg("--scrub-bytes-per-s", "0");
        let mut cluster = builder.node_variable(0, "LD_PRELOAD", &libraries).start().await?;
        write(&mut cluster.node(0)?.client().await?, &records()).await?;
        cool(&mut cluster).await?;

        std::fs::write(&reads, "")?;
        cluster.add_node().await?;
        cluster.wait_converged(LIMIT).await?;
        let lengths = std::fs::read_to_string(&reads)?;
        let requests = lengths.lines().count();
        let bytes = lengths.lines().map(str::parse::<usize>).sum::<Result<usize, _>>()?;
        ensure!(requests <= RECORDS / 16, "{requests} requests for {RECORDS} records");
        ensure!(bytes >= RECORDS * VALUE_BYTES, "the library has seen only {bytes} bytes");
        ensure!(cluster.assert_copies_equal(2).await? == RECORDS as u64);
        Ok(())
    });
}

async fn plan(cluster: &Cluster, words: &[&str]) -> Result<()> {
    let ask = async || cluster.node(0)?.client().await?.plan(words).await.map(drop);
    eventually("the cluster takes the command", LIMIT, ask).await
}

#[test]
fn second_copy_is_equal_after_writes_merges_a_pause_and_a_crash_in_its_course() {
    let builder = with_files_of("1M").sync("never");
    with_cluster(builder, LIMIT, async |cluster| {
        let mut records = records();
        let mut client = cluster.node(0)?.client().await?;
        write(&mut client, &records).await?;
        // The lowest rate at which a pass over the files begins. The pass continues at any rate.
        plan(cluster, &["THROTTLE", "1048576"]).await?;
        let joiner = cluster.add_node().await?;
        eventually("the first records are copied", LIMIT, async || {
            let tasks = client.tasks().await?;
            ensure!(tasks.iter().any(|task| task.kind == "migration" && task.keys_done > 0), "{tasks:?}");
            Ok(())
        })
        .await?;
        plan(cluster, &["THROTTLE", "65536"]).await?;

        // Most of the first and of the last files dies, so merges move records on both sides of the pass.
        let is_changed =
            |number: usize| !(2000..RECORDS - 2000).contains(&number) && !number.is_multiple_of(4);
        let mut changed = Vec::new();
        for (_, record) in records.iter_mut().enumerate().filter(|(number, _)| is_changed(*number)) {
            record.1 = "newer".to_owned();
            changed.push(record.clone());
        }
        write(&mut client, &changed).await?;
        let deleted = Vec::from_iter(records.drain(2000..2100).map(|(key, _)| key));
        let delete = async || Ok(client.ask::<u64>(cmd("DEL").arg(&deleted)).await?);
        eventually("the node takes deletions", LIMIT, delete).await?;
        plan(cluster, &["PAUSE"]).await?;
        plan(cluster, &["RESUME"]).await?;
        cluster.node_mut(joiner)?.kill9()?;
        cluster.node_mut(joiner)?.restart().await?;
        plan(cluster, &["THROTTLE", "DEFAULT"]).await?;
        cluster.wait_converged(LIMIT).await?;

        ensure!(cluster.assert_copies_equal(2).await? == records.len() as u64);
        let (keys, values): (Vec<String>, Vec<String>) = records.into_iter().unzip();
        let found = cluster.node(joiner)?.client().await?.get_all(&keys).await?;
        ensure!(found.into_iter().eq(values.into_iter().map(|value| Some(value.into_bytes()))));
        Ok(())
    });
}
