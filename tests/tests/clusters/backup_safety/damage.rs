//! `verify` passes exactly if `restore` does, and the rescue of a damaged backup writes nothing wrong.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use caskade_tests::{Builder, Client, with_cluster};
use redis::cmd;
use serde_json::json;

use super::{Desk, LIMIT, contents, data_files, flip_a_bit, stored_backups};

const KEYS: usize = 300;
/// Keys that the second backup has with other values, and keys that only the first one has.
const CHANGED: usize = 20;
const DELETED: usize = 10;

/// Makes two backups in `b`, and returns the keys of the second.
async fn two_backups(desk: &Desk, client: &mut Client) -> Result<BTreeMap<String, String>> {
    let records = |keys, value| (0..keys).map(|key| (format!("key-{key}"), value)).collect::<Vec<_>>();
    client.set_all(&records(KEYS, "old")).await?;
    desk.backup("create b", 0).await?;
    client.set_all(&records(CHANGED, "new")).await?;
    let deleted: Vec<String> = (KEYS - DELETED..KEYS).map(|key| format!("key-{key}")).collect();
    client.ask::<()>(cmd("DEL").arg(deleted)).await?;
    desk.backup("create b", 0).await?;
    contents(client).await
}

fn newest_file(desk: &Desk) -> Result<PathBuf> {
    data_files(&desk.path("c/2"))?.pop().context("a data file")
}

/// Flips a bit in the first new value of a file. Elsewhere in a compressed file, a flipped bit may leave all
/// records as they are.
fn flip_a_value(path: &Path) -> Result<()> {
    let mut bytes = fs::read(path)?;
    let value = bytes.windows(3).position(|window| window == b"new").context("a new value")?;
    bytes[value] ^= 1;
    Ok(fs::write(path, bytes)?)
}

/// A change of backup 2 in `c`.
type Change = fn(&Desk) -> Result<()>;

/// The changes: name, whether the backup is still whole, and the fewest keys that a rescue restores.
const CHANGES: [(&str, Change, bool, usize); 12] = [
    ("foreign data file", |desk| desk.write("c/2/0000000099.data", "foreign"), true, 0),
    ("damaged hint", |desk| Ok(fs::write(newest_file(desk)?.with_extension("hint"), "x")?), true, 0),
    ("newest file gone", |desk| Ok(fs::remove_file(newest_file(desk)?)?), false, KEYS - CHANGED - DELETED),
    (
        "newest file and its hint gone",
        |desk| {
            let file = newest_file(desk)?;
            let _ = fs::remove_file(file.with_extension("hint"));
            Ok(fs::remove_file(file)?)
        },
        false,
        KEYS / 2,
    ),
    ("flipped bit", |desk| flip_a_value(&newest_file(desk)?), false, KEYS - CHANGED - DELETED),
    ("marker gone", |desk| Ok(fs::remove_file(desk.path("c/2/snapshot"))?), false, KEYS - DELETED),
    ("damaged eras", |desk| flip_a_bit(&desk.path("c/2/eras")), false, KEYS - DELETED),
    ("description gone", |desk| Ok(fs::remove_file(desk.path("c/2.json"))?), false, KEYS - DELETED),
    ("empty description", |desk| desk.write("c/2.json", ""), false, KEYS - DELETED),
    (
        "changed digest",
        |desk| {
            desk.write(
                "c/2.json",
                &fs::read_to_string(desk.path("c/2.json"))?.replacen("st\": 0", "st\": 1", 1),
            )
        },
        false,
        KEYS - DELETED,
    ),
    (
        "changed digest without a checksum",
        |desk| desk.describe_as_8164da6("c/2.json", |it| it["partitions"][7]["digest"] = 1.into()),
        false,
        KEYS / 2,
    ),
    (
        "files of the older backup",
        |desk| {
            fs::remove_dir_all(desk.path("c/2"))?;
            desk.copy("c/1", "c/2")
        },
        false,
        KEYS / 2,
    ),
];

#[test]
fn verify_passes_exactly_if_restore_does_and_a_rescue_writes_only_current_values() {
    with_cluster(Builder::new(1).sync("never"), LIMIT, async |cluster| {
        let (desk, mut client) = (Desk::at(cluster)?, cluster.node(0)?.client().await?);
        let model = two_backups(&desk, &mut client).await?;
        fs::remove_dir_all(desk.path("b/records"))?;
        let mut wrong = Vec::new();
        for (name, change, is_whole, rescued_min) in CHANGES {
            desk.copy("b", "c")?;
            change(&desk)?;
            client.ask::<()>(&cmd("FLUSHALL")).await?;
            let (verified, restored) =
                (desk.run("backup verify c").await?, desk.run("backup restore c").await?);
            let codes = if is_whole { (Some(0), Some(0)) } else { (Some(1), Some(2)) };
            let expected = if is_whole { model.clone() } else { BTreeMap::new() };
            if (verified.code, restored.code) != codes || contents(&mut client).await? != expected {
                wrong.push(format!("{name}: verify {:?}, restore {:?}", verified.code, restored.code));
            }
            if !is_whole {
                let (rescue, found) =
                    (desk.run("backup restore c --damaged").await?, contents(&mut client).await?);
                let outdated = found.iter().filter(|(key, value)| model.get(*key) != Some(value)).count();
                if outdated > 0 || found.len() < rescued_min || rescue.code == Some(0) && found != model {
                    wrong.push(format!(
                        "{name}: {} keys rescued, {outdated} outdated: {rescue:?}",
                        found.len()
                    ));
                }
            }
            fs::remove_dir_all(desk.path("c"))?;
        }
        ensure!(wrong.is_empty(), "{wrong:#?}");

        desk.copy(stored_backups(), "old")?;
        flip_a_bit(&desk.path("old/1/0000000001.data"))?;
        ensure!(desk.run("store restore old/1 copy").await?.code == Some(1), "the copy has the flipped bit");
        Ok(())
    });
}

#[test]
fn damaged_description_stops_only_its_own_backup_and_is_never_passed_over() {
    with_cluster(Builder::new(1), LIMIT, async |cluster| {
        let (desk, mut client) = (Desk::at(cluster)?, cluster.node(0)?.client().await?);
        two_backups(&desk, &mut client).await?;
        desk.write("b/1.json", "")?;
        let listed = desk.backup("list b", 0).await?;
        ensure!(
            listed[0]["number"] == 2 && listed[1]["number"] == 1 && listed[1]["damaged"].is_string(),
            "{listed}"
        );
        desk.backup("verify b", 0).await?;
        desk.backup("verify b 1", 1).await?;
        client.set("key-0", "other").await?;
        client.ask::<()>(cmd("DEL").arg("key-1")).await?;
        ensure!(desk.backup("restore b --dry-run", 0).await?["would_write"] == 1);
        let dry = desk.backup("restore b --dry-run --replace", 0).await?;
        ensure!(desk.backup("restore b --replace", 0).await?["written"] == dry["would_write"], "{dry}");

        ensure!(desk.backup("create b", 0).await?["number"] == 3);
        desk.write("b/3.json", "{")?;
        desk.backup("verify b", 1).await?;
        desk.refused("backup restore b", "backup 3 has a damaged description").await?;
        desk.backup("restore b 2", 0).await?;
        ensure!(desk.backup("purge b --keep 1", 0).await?["removed"] == json!([]));
        ensure!(desk.backup("create b --keep 1", 0).await?["removed"] == json!([2]));
        ensure!(desk.backup("restore b", 0).await?["number"] == 4);
        Ok(())
    });
}

#[test]
fn backup_whose_description_is_lost_is_listed_and_outlives_a_purge() {
    with_cluster(Builder::new(1), LIMIT, async |cluster| {
        let (desk, mut client) = (Desk::at(cluster)?, cluster.node(0)?.client().await?);
        two_backups(&desk, &mut client).await?;
        fs::remove_file(desk.path("b/2.json"))?;
        let listed = desk.backup("list b", 0).await?;
        ensure!(listed[1]["number"] == 2 && listed[1]["damaged"].is_string(), "{listed}");
        desk.refused("backup restore b", "2.json: it is missing").await?;
        ensure!(desk.backup("purge b --keep 14", 0).await?["removed"] == json!([]));
        ensure!(desk.backup("create b --keep 1", 0).await?["removed"] == json!([1]));
        ensure!(desk.backup("restore b", 0).await?["number"] == 3);
        ensure!(desk.backup("restore b 2 --damaged", 1).await?["equal"] == KEYS - DELETED);
        Ok(())
    });
}

#[test]
fn exit_code_tells_of_damage_although_nobody_reads_the_output() {
    with_cluster(Builder::new(1), LIMIT, async |cluster| {
        let desk = Desk::at(cluster)?;
        cluster.node(0)?.client().await?.set("key", "value").await?;
        desk.backup("create b", 0).await?;
        for entry in fs::read_dir(desk.path("b/1"))? {
            let path = entry?.path();
            if path.extension().is_some_and(|extension| extension == "data") {
                fs::remove_file(path)?;
            }
        }
        for words in ["backup verify b", "backup restore b --damaged"] {
            let (reader, writer) = std::io::pipe()?;
            drop(reader);
            let ended = desk.command(words)?.stdout(writer).output()?;
            ensure!(ended.status.code() == Some(1), "{words}: {ended:?}");
        }
        Ok(())
    });
}
