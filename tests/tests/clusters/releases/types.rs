//! The tools of release 8164da6 meet collections and databases, and this build's tools meet the nodes of the
//! last release.

use std::process::Command;

use anyhow::{Result, ensure};
use caskade_tests::{Builder, Cluster, binary, run_for, with_cluster, with_prepared};
use rand::SeedableRng;
use rand::rngs::StdRng;

use super::{LAST, SECOND, STEP_MAX, UPGRADE_LIMIT, caskctl, program_of, use_release};
use crate::backup_types::state::{State, ask, change, ensure_state};

fn words(line: &str) -> Vec<&str> {
    line.split(' ').collect()
}

#[test]
#[ignore = "needs the programs of a release: bash tests/releases/run"]
fn caskctl_of_8164da6_rejects_collections_and_databases_and_its_backups_are_continued() {
    let builder =
        Builder::new(1).variable("CASKADE_PAGE_BYTES", "64").variable("CASKADE_HISTORY_KEEP_S", "3600");
    with_cluster(builder, UPGRADE_LIMIT, async |cluster| {
        let (addr, folder) = (cluster.node(0)?.addr(), tempfile::tempdir()?);
        let new =
            async |line| caskctl(Command::new(binary("caskctl")?), folder.path(), &addr, &words(line)).await;
        let old = async |line: &str| -> Result<_> {
            let mut command = program_of(SECOND, "caskctl")?.command();
            command.current_dir(folder.path()).env("CASKADE_ADDR", &addr).args(words(line));
            run_for(command, STEP_MAX).await
        };
        let mut client = cluster.node(0)?.client().await?;
        client.set("text", "first").await?;
        old("backup create backups --rate full").await?.success()?;
        new("backup create backups --rate full").await?;
        old("backup restore backups 2 --rate full").await?.success()?;

        change(&addr, &mut StdRng::seed_from_u64(1), 100).await?;
        for line in ["backup create other", "export", "watch --all", "restore --prefix= --at 1s --yes"] {
            let refused = old(line).await?;
            ensure!(refused.code == Some(2), "{line}: {:?}", refused.code);
            ensure!(refused.stderr.contains("use a newer caskctl"), "{line}: {}", refused.stderr);
        }
        let state = State::read(&addr).await?;
        new("backup create backups --rate full").await?;
        for line in ["backup restore backups", "backup verify backups", "backup create backups"] {
            let refused = old(line).await?;
            ensure!(
                refused.code == Some(2) && refused.stderr.contains("format 2"),
                "{line}: {}",
                refused.stderr
            );
        }
        ask::<()>(&mut client, "FLUSHALL").await?;
        new("backup restore backups --rate full").await?;
        ensure_state(&addr, &state).await
    });
}

#[test]
#[ignore = "needs the programs of a release: bash tests/releases/run"]
fn backup_restore_and_undo_of_this_build_work_with_nodes_of_the_last_release() {
    let prepare = |cluster: &mut Cluster| use_release(cluster, Some(LAST));
    let builder = Builder::new(1).variable("CASKADE_HISTORY_KEEP_S", "3600");
    with_prepared(builder, UPGRADE_LIMIT, prepare, async |cluster| {
        let (addr, folder) = (cluster.node(0)?.addr(), tempfile::tempdir()?);
        let run = async |line: &str| {
            caskctl(Command::new(binary("caskctl")?), folder.path(), &addr, &words(line)).await
        };
        let mut client = cluster.node(0)?.client().await?;
        client.set("text", "first").await?;
        run("backup create backups --rate full").await?;
        let at = crate::backup_types::moment(&mut client).await?;
        let undo = format!("restore --prefix t --yes --at {at}");
        let one = format!("key restore text --at {at}");
        for line in
            ["backup restore backups --replace", "backup restore backups --replace --prefix t", &undo, &one]
        {
            client.set("text", "second").await?;
            run(line).await?;
            ensure!(client.get("text").await?.as_deref() == Some("first"), "{line}");
        }
        Ok(())
    });
}
