//! A node detects flipped bits in its data files, by a read or by the scrubber, and heals them from the other
//! copy.

use std::os::unix::fs::FileExt as _;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use caskade_tests::{Builder, Cluster, binary, eventually, keys_led_by, run_for, with_cluster};

const LIMIT: Duration = Duration::from_secs(120);
const HEALED_MAX: Duration = Duration::from_secs(40);
const CONVERGED_MAX: Duration = Duration::from_secs(40);
const KEYS: usize = 4000;
const NODE: usize = 1;

#[test]
fn flipped_bits_are_healed_when_their_records_are_read() {
    let builder = Builder::new(3)
        .arg("--max-file-size", "1MiB")
        .arg("--max-value-bytes", "64KiB")
        .arg("--scrub-bytes-per-s", "0");
    with_cluster(builder, LIMIT, async |cluster| {
        write_all(cluster).await?;
        let damaged = flip_bits(cluster)?;
        read_all(cluster, 0).await?;
        healed(cluster, &damaged).await?;
        // The damaged data was replaced: the node starts without damage.
        cluster.node_mut(NODE)?.restart().await?;
        cluster.wait_converged(CONVERGED_MAX).await?;
        cluster.assert_copies_equal(2).await?;
        read_all(cluster, NODE).await
    });
}

#[test]
fn flipped_bits_that_nobody_reads_are_healed_by_the_scrubber() {
    let builder = Builder::new(3)
        .arg("--max-file-size", "1MiB")
        .arg("--max-value-bytes", "64KiB")
        .arg("--scrub-bytes-per-s", "64MiB");
    with_cluster(builder, LIMIT, async |cluster| {
        write_all(cluster).await?;
        let damaged = flip_bits(cluster)?;
        scrubbed_since_now(cluster).await?;
        healed(cluster, &damaged).await
    });
}

#[test]
fn backup_succeeds_with_a_flipped_bit_in_the_active_file_of_either_copy_which_heals() {
    const VALUE: &str = "the value with the flipped bit";
    for primary in [0, NODE] {
        with_cluster(Builder::new(2).arg("--scrub-bytes-per-s", "0"), LIMIT, async |cluster| {
            let (mut client, addr) = (cluster.node(0)?.client().await?, cluster.node(0)?.addr());
            let (ring, ids) = (cluster.ring(0).await?, cluster.ids().await?);
            let key = keys_led_by(&mut client, &ring, &ids[primary], 1).await?.remove(0);
            client.set(&key, VALUE).await?;
            let path = cluster.node(NODE)?.data_dir().join("store/0000000001.data");
            let at = std::fs::read(&path)?.windows(VALUE.len()).position(|it| it == VALUE.as_bytes());
            let file = std::fs::OpenOptions::new().write(true).open(path)?;
            file.write_all_at(b"T", at.context("the value is in the file")? as u64)?;

            let folder = tempfile::tempdir()?;
            let backup = async |verb: &str| {
                let mut command = std::process::Command::new(binary("caskctl")?);
                command.args(["--addr", &addr, "backup", verb, "--rate", "full"]).arg(folder.path());
                run_for(command, LIMIT).await?.success()
            };
            backup("create").await?;
            ensure!(client.ask::<Vec<String>>(redis::cmd("KEYS").arg("*")).await? == [key.as_str()]);
            cluster.wait_event(NODE, "1 records were restored from other copies", HEALED_MAX).await?;
            client.ask::<()>(redis::cmd("DEL").arg(&key)).await?;
            backup("restore").await?;
            ensure!(client.get(&key).await?.as_deref() == Some(VALUE));
            Ok(())
        });
    }
}

/// Waits until the scrubber has verified all complete data files in a round that begins from now on: the
/// present round may have passed a flipped bit.
async fn scrubbed_since_now(cluster: &Cluster) -> Result<()> {
    let mut bytes = 0;
    for path in complete_files(cluster)? {
        bytes += std::fs::metadata(path)?.len();
    }
    let before = scrubbed_bytes(cluster).await?;
    eventually("two rounds of the scrubber", HEALED_MAX, async || {
        let scrubbed = scrubbed_bytes(cluster).await? - before;
        ensure!(scrubbed >= 2 * bytes, "{scrubbed} of 2 * {bytes} bytes are verified");
        Ok(())
    })
    .await
}

async fn scrubbed_bytes(cluster: &Cluster) -> Result<u64> {
    let info: String = cluster.node(NODE)?.client().await?.ask(&redis::cmd("INFO")).await?;
    let field = info.lines().find_map(|line| line.strip_prefix("caskade_scrubbed_bytes:"));
    Ok(field.context("INFO has the scrubbed bytes")?.trim().parse()?)
}

/// Waits for an event about the healing of each of these files, then checks that all copies are equal and
/// each is readable by itself.
async fn healed(cluster: &mut Cluster, files: &[u64]) -> Result<()> {
    eventually("the damage is healed, with events", HEALED_MAX, async || {
        let events = cluster.node(NODE)?.client().await?.events().await?;
        for file in files {
            let parts = [&format!("data file {file} of node"), "were restored from other copies"];
            let reported = events.iter().any(|event| parts.iter().all(|part| event.message.contains(part)));
            ensure!(reported, "no event about the healing of file {file}: {events:#?}");
        }
        Ok(())
    })
    .await?;
    cluster.assert_copies_equal(2).await?;
    read_all(cluster, NODE).await?;
    // Stop each node in turn: the remaining copies must be complete.
    for gone in 0..3 {
        cluster.node_mut(gone)?.stop().await?;
        let other = (gone + 1) % 3;
        read_all(cluster, other).await?;
        cluster.node_mut(gone)?.restart().await?;
        cluster.wait_converged(CONVERGED_MAX).await?;
    }
    Ok(())
}

fn key(number: usize) -> String {
    format!("key:{number}")
}

fn value(number: usize) -> String {
    format!("value {number} ").repeat(80)
}

async fn write_all(cluster: &Cluster) -> Result<()> {
    let records: Vec<(String, String)> = (0..KEYS).map(|number| (key(number), value(number))).collect();
    let records: Vec<(&String, &str)> = records.iter().map(|(key, value)| (key, value.as_str())).collect();
    cluster.node(0)?.client().await?.set_all(&records).await
}

async fn read_all(cluster: &Cluster, node: usize) -> Result<()> {
    let keys: Vec<String> = (0..KEYS).map(key).collect();
    let found = cluster.node(node)?.client().await?.get_all(&keys).await?;
    for (number, found) in found.into_iter().enumerate() {
        ensure!(
            found.as_deref() == Some(value(number).as_bytes()),
            "{} is not what was written",
            key(number)
        );
    }
    Ok(())
}

/// Returns the data files of the node without the last one, to which it still appends.
fn complete_files(cluster: &Cluster) -> Result<Vec<PathBuf>> {
    let mut files: Vec<PathBuf> = Vec::new();
    for entry in std::fs::read_dir(cluster.node(NODE)?.data_dir().join("store"))? {
        let path = entry?.path();
        files.extend(Some(path).filter(|path| path.extension().is_some_and(|suffix| suffix == "data")));
    }
    files.sort();
    files.pop().context("the node has no data files")?;
    Ok(files)
}

/// Flips bits in the complete data files of a running node; returns the ids of these files.
fn flip_bits(cluster: &Cluster) -> Result<Vec<u64>> {
    let mut damaged = Vec::new();
    for path in complete_files(cluster)? {
        let file = std::fs::OpenOptions::new().read(true).write(true).open(&path)?;
        for at in (8192..file.metadata()?.len().saturating_sub(8192)).step_by(50_000) {
            let mut byte = [0];
            file.read_exact_at(&mut byte, at)?;
            file.write_all_at(&[byte[0] ^ 4], at)?;
        }
        damaged.push(path.file_stem().context("a file name")?.to_string_lossy().parse()?);
    }
    ensure!(!damaged.is_empty(), "the node has no complete data file");
    Ok(damaged)
}
