//! A move, as exports, backups, standbys, `watch`, a WATCH and a second mover see it.

use std::path::Path;

use anyhow::{Result, ensure};
use caskade_tests::conformance::wire::Wire;
use caskade_tests::{Builder, Cluster, Program, eventually, with_cluster};
use rustix::process::Signal;

use super::{LIMIT, WAIT, check_placed, listed, reach, succeeds, versions};
use crate::databases::{ask, caskctl, shown, talk};

async fn check_filled(cluster: &Cluster, numbers: &[u16]) -> Result<()> {
    let rows = listed(cluster).await?;
    ensure!(rows.iter().map(|row| &row["database"]).eq(numbers), "{rows:?}");
    Ok(())
}

/// Waits until the standby has a moment that is later than this call.
async fn catch_up(source: &Cluster, standby: &Cluster) -> Result<()> {
    let mut wire = Wire::connect(&source.node(0)?.addr())?;
    let round = ask(&mut wire, "SELECT 1").and_then(|_| ask(&mut wire, "INCR round"))?;
    eventually("the standby follows", WAIT, async || {
        talk(&mut Wire::connect(&standby.node(0)?.addr())?, &[("SELECT 1", "OK"), ("GET round", &round)])
    })
    .await
}

async fn export_and_watch_lack_the_copy(source: &Cluster, folder: &Path) -> Result<()> {
    let exported = succeeds(source, "export --format jsonl").await?.stdout;
    ensure!(exported.matches("\"doubled\"").count() == 1, "{exported}");
    let addr = source.node(0)?.addr();
    let mut watch = Program::start(caskctl(&addr, "watch --all")?, &folder.join("watch"))?;
    watch.wait_for_line(WAIT, |line| line.contains("doubled")).await?;
    talk(&mut Wire::connect(&addr)?, &[("SELECT 1", "OK"), ("SET last 1", "OK")])?;
    watch.wait_for_line(WAIT, |line| line.contains("\"last\"")).await?;
    ensure!(watch.output().matches("doubled").count() == 1, "{}", watch.output());
    Ok(())
}

async fn switch(wire: &mut Wire, pass: u16) -> Result<()> {
    let switch = format!("CASK.DATABASES SWITCH {pass} {}", versions(wire)?);
    eventually("the nodes switch", WAIT, async || {
        talk(wire, &[(&format!("CASK.DATABASES PAUSE {pass}"), "OK")])?;
        let reply = shown(&wire.ask(&Vec::from_iter(switch.split(' ')))?);
        ensure!(reply == "OK", "{reply}");
        Ok(())
    })
    .await
}

async fn movers_say_why_they_end(cluster: &Cluster, folder: &Path) -> Result<()> {
    let mut wire = Wire::connect(&cluster.node(0)?.addr())?;
    let (placement, mut former) = reach(cluster, folder, "reading database").await?;
    former.signal(Signal::STOP)?;
    succeeds(cluster, &format!("database {placement} 0 --move")).await?;
    former.signal(Signal::CONT)?;
    let has_succeeded = former.wait(WAIT).await?.success();
    let output = former.output();
    ensure!(!output.contains("out of range") && (has_succeeded || output.contains("move over")), "{output}");

    talk(&mut wire, &[("WATCH absent", "OK")])?;
    let (placement, mut mover) = reach(cluster, folder, "removing the former copy").await?;
    // It may have ended.
    drop(mover.signal(Signal::TERM));
    ensure!(
        mover.wait(WAIT).await?.success() || mover.output().contains("is in force"),
        "{}",
        mover.output()
    );
    talk(&mut Wire::connect(&cluster.node(0)?.addr())?, &[("SET absent 1", "OK"), ("DEL absent", "1")])?;
    talk(&mut wire, &[("MULTI", "OK"), ("SET absent 2", "QUEUED"), ("EXEC", "null")])?;
    succeeds(cluster, &format!("database {placement} 0 --move")).await?;
    check_placed(cluster, placement, &[0, 1, 15]).await
}

#[test]
fn other_tools_leave_the_spare_database_out_and_a_watch_notices_the_switch() {
    with_cluster(Builder::new(1), LIMIT, async |source| {
        let target = Builder::new(1).sync("never").start().await?;
        let folder = tempfile::tempdir()?;
        let path = folder.path().display();
        let addr = source.node(0)?.addr();
        let mut wire = Wire::connect(&addr)?;
        talk(&mut wire, &[("SET doubled 1", "OK")])?;
        let select =
            async || talk(&mut Wire::connect(&addr)?, &[("SELECT 15", "OK"), ("SET former 1", "OK")]);
        eventually("the node has databases", WAIT, select).await?;
        let follow = format!("export --to redis://{} --follow {path}/standby", target.node(0)?.addr());
        let command = caskctl(&addr, &format!("{follow} --every 100ms"))?;
        let follower = Program::start(command, &folder.path().join("follower"))?;
        catch_up(source, &target).await?;

        talk(&mut wire, &[("SELECT 15", "OK"), ("DEL former", "1"), ("SELECT 0", "OK")])?;
        let begin = async || Ok(ask(&mut Wire::connect(&addr)?, "CASK.DATABASES MOVE 0 15")?.parse::<u16>()?);
        let pass = eventually("the move begins", WAIT, begin).await?;
        let mut mover = Wire::connect(&addr)?;
        talk(&mut mover, &[(&format!("SELECT {pass}"), "OK"), ("SET doubled 1", "OK")])?;
        catch_up(source, &target).await?;
        eventually("the standby lacks the copy", WAIT, async || check_filled(&target, &[0, 1]).await).await?;
        export_and_watch_lack_the_copy(source, folder.path()).await?;

        switch(&mut wire, pass).await?;
        talk(&mut wire, &[("INCR doubled", "2")])?;
        catch_up(source, &target).await?;
        check_filled(&target, &[0, 1]).await?;
        let created = succeeds(source, &format!("backup create {path}/backups --rate full")).await?;
        ensure!(created.stdout.contains(": 3 keys"), "{created:?}");

        talk(&mut mover, &[("DEL doubled", "1")])?;
        talk(
            &mut wire,
            &[(&format!("CASK.DATABASES END {pass}"), "OK"), ("SELECT 15", "OK"), ("SET own 1", "OK")],
        )?;
        catch_up(source, &target).await?;
        succeeds(source, &format!("{follow} --finish")).await?;
        drop(follower);
        let mut promoted = Wire::connect(&target.node(0)?.addr())?;
        talk(
            &mut promoted,
            &[("GET doubled", "2"), ("SELECT 15", "OK"), ("KEYS *", "own"), ("FLUSHALL", "OK")],
        )?;
        let restored =
            succeeds(&target, &format!("backup restore {path}/backups 1 --rate full")).await?.stdout;
        ensure!(restored.contains("wrote 3 keys") && restored.contains("copy of a move"), "{restored}");
        check_filled(&target, &[0, 1]).await?;
        movers_say_why_they_end(source, folder.path()).await
    });
}

#[test]
fn backup_after_a_move_shares_the_records_that_a_backup_during_it_has_copied() {
    with_cluster(Builder::new(1), LIMIT, async |cluster| {
        let folder = tempfile::tempdir()?;
        let create = format!("--json backup create {} --rate full", folder.path().display());
        let back_up = async || {
            let report: serde_json::Value = serde_json::from_str(&succeeds(cluster, &create).await?.stdout)?;
            ensure!(report["keys"] == 1, "{report}");
            Ok(report["copied_bytes"].as_u64().map(|bytes| bytes / 10_000))
        };
        let mut wire = Wire::connect(&cluster.node(0)?.addr())?;
        let write = format!("SET doubled {}", "x".repeat(10_000));
        talk(&mut wire, &[(&write, "OK")])?;
        ensure!(back_up().await? == Some(1));
        let begin = async || Ok(ask(&mut wire, "CASK.DATABASES MOVE 0 15")?.parse::<u16>()?);
        let pass = eventually("the move begins", WAIT, begin).await?;
        let mut mover = Wire::connect(&cluster.node(0)?.addr())?;
        talk(&mut mover, &[(&format!("SELECT {pass}"), "OK"), (&write, "OK")])?;
        ensure!(back_up().await? == Some(1));
        switch(&mut wire, pass).await?;
        talk(&mut mover, &[("DEL doubled", "1")])?;
        talk(&mut wire, &[(&format!("CASK.DATABASES END {pass}"), "OK")])?;
        ensure!(back_up().await? == Some(0));
        Ok(())
    });
}
