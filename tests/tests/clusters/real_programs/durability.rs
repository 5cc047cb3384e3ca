//! Programs check at their start that their writes are durable, and save after important ones.

use std::time::Duration;

use anyhow::{Result, ensure};
use caskade_tests::conformance::reference::Reference;
use caskade_tests::conformance::wire::Wire;
use caskade_tests::{Builder, SlowDisks, with_cluster};
use tokio::task::block_in_place;

use super::{LIMIT, pipeline, wait_until_ready};
use crate::calls::{ask, shown, talk};

/// Commands whose replies are those of a Redis with an append-only file and no replica.
const AS_REDIS: &str = "CONFIG GET appendfsync; CONFIG SET appendfsync always; SET k v; WAITAOF 1 0 0; \
    WAITAOF 0 0 0; WAITAOF 2 0 0; WAITAOF x 0 0; WAITAOF 1 -1 0; WAITAOF 1 x 0; WAITAOF 1 0 -1; \
    WAITAOF 1 0 x; WAITAOF 1 0; MULTI; WAITAOF 1 1 0; EXEC; SAVE; SAVE x; BGSAVE x; BGSAVE SCHEDULE x; \
    MULTI; SAVE; EXEC; BGSAVE SCHEDULE";

#[test]
fn one_node_answers_about_durability_as_redis_does_and_writes_no_dump() {
    with_cluster(Builder::new(1).sync("always"), LIMIT, async |cluster| {
        let redis = Reference::start_newer().await?;
        let theirs = &mut Wire::connect(redis.addr())?;
        let ours = &mut Wire::connect(&cluster.node(0)?.addr())?;
        talk(theirs, &[("CONFIG SET appendonly yes appendfsync always", "OK")])?;
        let is_rewritten = async || {
            let info = ask(theirs, "INFO persistence")?;
            ensure!(info.contains("aof_rewrite_in_progress:0") && info.contains("aof_rewrite_scheduled:0"));
            Ok(())
        };
        caskade_tests::eventually("Redis has its append-only file", super::WAIT, is_rewritten).await?;
        for line in AS_REDIS.split("; ") {
            let expected = ask(theirs, line)?;
            talk(ours, &[(line, &expected)])?;
        }
        ensure!(!cluster.node(0)?.data_dir().join("dump.rdb").exists());
        Ok(())
    });
}

#[test]
fn synced_write_is_confirmed_however_short_the_time_out_is() {
    with_cluster(Builder::new(3).sync("always"), LIMIT, async |cluster| {
        wait_until_ready(cluster).await?;
        let wire = &mut Wire::connect(&cluster.node(0)?.addr())?;
        (0..300).try_for_each(|key| talk(wire, &[(&format!("SET {key} v"), "OK"), ("WAITAOF 1 0 1", "1 0")]))
    });
}

#[test]
fn category_blocking_has_the_commands_that_wait_for_copies() {
    with_cluster(Builder::new(1), LIMIT, async |cluster| {
        let wire = &mut Wire::connect(&cluster.node(0)?.addr())?;
        talk(wire, &[("ACL SETUSER worker on nopass +@blocking", "OK"), ("AUTH worker any", "OK")])?;
        talk(wire, &[("WAIT 0 0", "0"), ("WAITAOF 1 0 0", "1 0")])
    });
}

#[test]
fn weak_sync_of_any_node_is_confirmed_only_after_its_disk_has_the_writes() {
    caskade_tests::with_own_nodes(LIMIT, async || {
        let disks = SlowDisks::new().await?;
        let mut builder = Builder::new(3).variable("CASKADE_DISK_TIMEOUT_MS", "3600000");
        for (node, sync) in ["always", "interval:1000", "never"].into_iter().enumerate() {
            builder = builder.node_variable(node, "CASKADE_SYNC", sync);
        }
        let cluster = disks.under(builder).start().await?;
        wait_until_ready(&cluster).await?;
        block_in_place(|| confirms_after_syncs(&cluster.addrs(), &disks))
            .inspect_err(|_| cluster.print_logs())
    });
}

fn confirms_after_syncs(addrs: &[String], disks: &SlowDisks) -> Result<()> {
    for (addr, value) in addrs.iter().zip(["always", "everysec", "no"]) {
        let wire = &mut Wire::connect(addr)?;
        talk(wire, &[("CONFIG GET appendfsync", &format!("appendfsync {value}")), ("WAITAOF 1 1 0", "1 1")])?;
    }
    let wire = &mut Wire::connect(&addrs[0])?;
    talk(wire, &[("MULTI", "OK"), ("WAITAOF 1 2 0", "QUEUED"), ("BGSAVE", "QUEUED")])?;
    talk(wire, &[("EXEC", "1 1 Background saving scheduled")])?;
    pipeline(wire, (0..30).map(|key| format!("SET {key} v")))?;
    disks.delay(2, SlowDisks::HUNG, Duration::ZERO)?;
    let mut savers = Vec::new();
    for (addr, command) in addrs.iter().zip(["SAVE", "BGSAVE", "SAVE"]) {
        let mut saver = Wire::connect(addr)?;
        saver.send(format!("{command}\r\nSET saved 1\r\n").as_bytes())?;
        savers.push(saver);
    }
    talk(wire, &[("WAITAOF 1 1 300", "0 0"), ("GET saved", "null")])?;
    disks.delay(2, Duration::ZERO, Duration::ZERO)?;
    for (saver, expected) in savers.iter_mut().zip(["OK", "Background saving started", "OK"]) {
        let reply = shown(&saver.read()?);
        ensure!(reply == expected, "{reply}");
    }
    talk(wire, &[("WAITAOF 1 1 0", "1 1")])
}
