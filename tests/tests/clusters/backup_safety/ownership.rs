//! A backup command removes only what a backup command made, and only what newer whole backups replace.

use std::fs;
use std::os::unix::fs::symlink;

use anyhow::{Context, Result, ensure};
use caskade_engine::{Engine, Options};
use caskade_tests::{Builder, Program, eventually, with_cluster};
use serde_json::json;

use super::{Desk, LIMIT, data_files, stored_backups, tree};
use crate::backup::{damage, flip_a_record};

/// Fills `b` with foreign files that have the names of backups, and returns these names.
fn plant(desk: &Desk) -> Result<Vec<&'static str>> {
    for name in ["b/2025/taxes.txt", "b/007/notes", "b/+8/notes", "b/restoring-x/notes", "elsewhere/eras"] {
        desk.write(name, "foreign")?;
    }
    symlink(desk.path("elsewhere"), desk.path("b/4"))?;
    let (engine, _) = Engine::open(Options::new(desk.path("b/records")))?;
    engine.put(b"foreign", b"store")?;
    engine.snapshot(&desk.path("b/5"))?;
    Ok(vec!["b/2025", "b/007", "b/+8", "b/restoring-x", "elsewhere", "b/4", "b/records", "b/5"])
}

#[test]
fn foreign_files_stay_whatever_their_names_and_an_incomplete_backup_is_removed() {
    with_cluster(Builder::new(1), LIMIT, async |cluster| {
        let desk = Desk::at(cluster)?;
        cluster.node(0)?.client().await?.set("a", "1").await?;
        let mut foreign = plant(&desk)?;
        let trees =
            |names: &[&str]| names.iter().map(|name| tree(&desk.path(name))).collect::<Result<Vec<_>>>();
        let before = trees(&foreign)?;
        let first = desk.backup("create b --keep 14", 0).await?;
        ensure!(trees(&foreign)? == before && first["number"] == 1 && first["keys"] == 1, "{first}");

        desk.write("b/2.json", r#"{"invoice": 2}"#)?;
        desk.write("b/1/notes.txt", "foreign")?;
        desk.write("b/1/0000000099.data", "foreign")?;
        // A person's copy of a backup, to keep it.
        desk.copy("b/1", "b/0")?;
        desk.copy("b/1.json", "b/0.json")?;
        foreign.extend(["b/2.json", "b/1/notes.txt", "b/1/0000000099.data", "b/0", "b/0.json"]);
        let before = trees(&foreign)?;
        ensure!(desk.backup("create b", 0).await?["number"] == 3);
        // The state after a kill before the last step.
        fs::rename(desk.path("b/3.json"), desk.path("b/3/backup-description.tmp"))?;
        let last = desk.backup("create b --keep 1", 0).await?;
        ensure!(
            last["number"] == 6 && last["removed"] == json!([1, 3]) && last["copied_records"] == 0,
            "{last}"
        );
        ensure!(!desk.path("b/3").exists() && fs::read_dir(desk.path("b/1"))?.count() == 2);
        ensure!(desk.backup("purge b --keep 1", 0).await?["removed"] == json!([]));
        ensure!(trees(&foreign)? == before && desk.numbers("b").await? == [0, 6]);
        desk.backup("verify b", 0).await.map(drop)
    });
}

#[test]
fn purge_goes_by_time_and_counts_only_whole_backups() {
    with_cluster(Builder::new(1), LIMIT, async |cluster| {
        let (desk, mut client) = (Desk::at(cluster)?, cluster.node(0)?.client().await?);
        for round in ["1", "2", "3"] {
            client.set("a", round).await?;
            desk.backup("create b", 0).await?;
        }
        desk.copy("b", "damaged")?;
        damage(data_files(&desk.path("damaged/3"))?.last().context("a data file")?, flip_a_record)?;
        ensure!(desk.backup("purge damaged --keep 1", 0).await?["removed"] == json!([1]));

        // Machines with wrong clocks made them, and the one with the lowest number is the newest.
        for (name, time_ms) in [("b/1.json", 7_258_118_400_000_u64), ("b/2.json", 2000), ("b/3.json", 1000)] {
            desk.describe_as_8164da6(name, |description| description["began_ms"] = time_ms.into())?;
        }
        ensure!(desk.numbers("b").await? == [3, 2, 1]);
        ensure!(desk.backup("restore b --dry-run", 0).await?["number"] == 1);
        ensure!(desk.backup("purge b --keep 2", 0).await?["removed"] == json!([3]));
        ensure!(desk.backup("create b --keep 1", 0).await?["removed"] == json!([1, 2]));
        Ok(())
    });
}

#[test]
fn second_writer_is_refused_and_a_purge_spares_a_backup_that_is_being_restored() {
    with_cluster(Builder::new(1), LIMIT, async |cluster| {
        let (desk, mut client) = (Desk::at(cluster)?, cluster.node(0)?.client().await?);
        // At a rate of 1 KiB a second, the first record takes longer than the test.
        let fill = |letter: &str| [("a", letter.repeat(1 << 20))];
        client.set_all(&fill("x")).await?;
        desk.backup("create b", 0).await?;
        desk.backup("create b", 0).await?;
        client.set_all(&fill("y")).await?;
        let started = async |kind: &str, words: &str| {
            let program = Program::start(desk.command(words)?, &desk.path(kind))?;
            eventually("it is a task", LIMIT, async || {
                let tasks = client.clone().tasks().await?;
                ensure!(tasks.iter().any(|task| task.kind == kind), "{tasks:?}");
                Ok(())
            })
            .await?;
            anyhow::Ok(program)
        };
        let mut restoring = started("restore", "backup restore b 1 --rate 1K").await?;
        ensure!(desk.backup("purge b --keep 1", 0).await?["removed"] == json!([]));
        restoring.kill9()?;

        let mut creating = Program::start(desk.command("backup create b --rate 1K")?, &desk.path("create"))?;
        eventually("the directory is locked", LIMIT, async || {
            ensure!(fs::read_to_string(desk.path("b/records/lock"))?.trim() == creating.id().to_string());
            Ok(())
        })
        .await?;
        desk.refused("backup purge b --keep 1", "is changing b").await?;
        desk.refused("backup create b", "is changing b").await?;
        desk.backup("verify b 1", 0).await?;
        creating.kill9()?;
        ensure!(desk.backup("create b --keep 1", 0).await?["removed"] == json!([1, 2]));
        Ok(())
    });
}

#[test]
fn commands_that_only_read_write_nothing() {
    with_cluster(Builder::new(1), LIMIT, async |cluster| {
        let desk = Desk::at(cluster)?;
        desk.copy(stored_backups(), "files/old")?;
        desk.copy(stored_backups().join("records"), "files/store")?;
        fs::remove_file(desk.path("files/store/lock"))?;
        desk.backup("restore files/old", 0).await?;
        desk.backup("create files/new", 0).await?;
        let before = tree(&desk.path("files"))?;
        for directory in ["files/old", "files/new"] {
            for words in ["list DIR", "verify DIR", "restore DIR", "restore DIR --dry-run --damaged"] {
                desk.backup(&words.replace("DIR", directory), 0).await?;
                ensure!(tree(&desk.path("files"))? == before, "{words} has changed {directory}");
            }
        }
        for words in ["store inspect files/store --verify", "store dump files/old/records 1"] {
            desk.run(words).await?.success()?;
            ensure!(tree(&desk.path("files"))? == before, "{words} has changed its store");
        }
        Ok(())
    });
}
