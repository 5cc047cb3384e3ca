//! Keys that no client reads expire, at a cost that depends only on those that are due.

use std::ops::Range;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use caskade_tests::{Builder, Client, eventually, with_cluster};
use redis::cmd;

const LIMIT: Duration = Duration::from_secs(400);
const WAIT: Duration = Duration::from_secs(120);
const WEEK_MS: u64 = 7 * 24 * 3600 * 1000;

/// Writes keys with values of this length, and with this TTL unless it is 0.
async fn write(
    client: &mut Client,
    name: &str,
    numbers: Range<usize>,
    len: usize,
    ttl_ms: u64,
) -> Result<()> {
    let value = "x".repeat(len);
    for chunk in Vec::from_iter(numbers).chunks(((1 << 20) / len).min(500)) {
        let mut pipeline = redis::pipe();
        for number in chunk {
            pipeline.cmd("SET").arg(format!("{name}:{number}")).arg(&value);
            if ttl_ms > 0 {
                pipeline.arg("PX").arg(ttl_ms);
            }
        }
        eventually("keys are written", WAIT, async || client.pipeline::<()>(&pipeline).await).await?;
    }
    Ok(())
}

/// Waits until the database has this many keys. DBSIZE reads none, and counts expired ones too.
async fn until_size(client: &mut Client, keys: u64) -> Result<()> {
    let has_size = async || {
        let size: u64 = client.ask(&cmd("DBSIZE")).await?;
        ensure!(size == keys, "{size} keys, not {keys}");
        Ok(())
    };
    eventually("only the keys that are not due are left", WAIT, has_size).await
}

fn figure_in(text: &str, name: &str) -> Result<u64> {
    let figure = text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':'));
    Ok(figure.with_context(|| format!("no {name} in {text}"))?.trim().parse()?)
}

async fn info(client: &mut Client, name: &str) -> Result<u64> {
    figure_in(&client.ask::<String>(&cmd("INFO")).await?, name)
}

#[cfg(target_os = "linux")]
#[test]
fn restarted_node_reads_no_cold_value_that_is_not_due() {
    use rustix::fs::{Advice, fadvise};

    const VALUES: usize = 60;
    const VALUE_BYTES: usize = 1_000_000;
    let builder = Builder::new(1).sync("never").arg("--max-file-size", "4M").arg("--scrub-bytes-per-s", "0");
    with_cluster(builder.arg("--max-value-bytes", "1M"), LIMIT, async |cluster| {
        let store = cluster.node(0)?.data_dir().join("store");
        let files = |end: &str| -> Result<Vec<_>> {
            let paths = std::fs::read_dir(&store)?.flatten().map(|entry| entry.path());
            Ok(paths.filter(|path| path.extension().is_some_and(|it| it == end)).collect())
        };
        write(&mut cluster.node(0)?.client().await?, "cold", 0..VALUES, VALUE_BYTES, WEEK_MS).await?;
        let has_hints = async || {
            ensure!(files("hint")?.len() + 1 == files("data")?.len());
            Ok(())
        };
        eventually("all complete files have hints", WAIT, has_hints).await?;
        cluster.node_mut(0)?.stop().await?;
        for path in files("data")? {
            let file = std::fs::File::open(path)?;
            file.sync_all()?;
            fadvise(&file, 0, None, Advice::DontNeed)?;
        }
        cluster.restart_all().await?;

        let mut client = cluster.node(0)?.client().await?;
        // A search that passed the other keys would pass all of them between two expiries of one key.
        for _ in 0..2 {
            write(&mut client, "brief", 0..1, 1, 1).await?;
            until_size(&mut client, VALUES as u64).await?;
        }
        let process = info(&mut client, "process_id").await?;
        let read = figure_in(&std::fs::read_to_string(format!("/proc/{process}/io"))?, "read_bytes")?;
        // The start reads the active file.
        ensure!(read < (VALUES * VALUE_BYTES / 2) as u64, "the node has read {read} bytes");
        Ok(())
    });
}

#[test]
fn keys_expire_on_all_copies_after_a_flush_a_restart_a_join_and_a_failover() {
    with_cluster(Builder::new(3).sync("never"), LIMIT, async |cluster| {
        let mut client = cluster.node(1)?.client().await?;
        write(&mut client, "flushed", 0..1000, 10, 2000).await?;
        eventually("a flush", WAIT, async || Ok(client.ask::<()>(&cmd("FLUSHALL")).await?)).await?;
        // These keys lose their TTL, and those get a shorter one.
        write(&mut client, "flushed", 0..500, 10, 1000).await?;
        write(&mut client, "flushed", 0..500, 10, 0).await?;
        write(&mut client, "week", 0..2000, 10, WEEK_MS).await?;
        write(&mut client, "week", 1000..2000, 10, 3000).await?;
        cluster.node_mut(2)?.restart().await?;
        cluster.wait_converged(WAIT).await?;
        write(&mut client, "copied", 0..2000, 10, 3000).await?;
        cluster.add_node().await?;
        cluster.wait_converged(WAIT).await?;
        write(&mut client, "{one}", 0..5000, 10, 1500).await?;
        write(&mut client, "inherited", 0..2000, 10, 1500).await?;
        cluster.node_mut(0)?.kill9()?;
        until_size(&mut client, 1500).await?;
        cluster.node_mut(0)?.restart().await?;
        cluster.wait_converged(WAIT).await?;
        cluster.assert_copies_equal(2).await?;
        until_size(&mut client, 1500).await
    });
}

#[test]
fn tombstones_of_expired_keys_go_although_older_files_have_no_dead_bytes() {
    const KEYS: usize = 60_000;
    let builder = Builder::new(1).sync("never").arg("--max-file-size", "1M").arg("--tombstone-keep-s", "0");
    with_cluster(builder.arg("--max-value-bytes", "1M"), LIMIT, async |cluster| {
        let mut client = cluster.node(0)?.client().await?;
        write(&mut client, "lasting", 0..300, 10_000, 0).await?;
        write(&mut client, &"limiter".repeat(10), 0..KEYS, 1, 100).await?;
        until_size(&mut client, 300).await?;
        let are_gone = async || {
            // The active file has room for fewer than 9,000 of them.
            let tombstones = info(&mut client, "caskade_tombstones").await?;
            ensure!(tombstones < KEYS as u64 / 3, "{tombstones} tombstones");
            Ok(())
        };
        eventually("merges drop the tombstones", WAIT, are_gone).await?;
        ensure!(info(&mut client, "expired_keys").await? == KEYS as u64);
        Ok(())
    });
}
