//! `caskctl backup`: a cluster is copied while clients write and a node dies, and restored into others.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::LazyLock;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use caskade_tests::{
    Builder, Client, Cluster, Finished, Program, Workload, binary, eventually, run_for, standstill,
    with_cluster,
};
use redis::cmd;
use serde_json::Value;

const LIMIT: Duration = Duration::from_secs(240);
/// Keys that exist before the first backup.
static KEYS: LazyLock<usize> = LazyLock::new(|| caskade_tests::size("CASKADE_BACKUP_KEYS", 20_000));

/// Returns a rate at which the keys take as long as 20,000 of them take at this many MiB a second.
fn rate(mebibytes: usize) -> String {
    format!("{}M", mebibytes * KEYS.div_ceil(20_000))
}

fn value(key: usize, round: u32) -> String {
    format!("{key}-{round}-").repeat(key % 9 + 1)
}

/// Runs `caskctl backup` at a node, and returns its JSON answer and its exit code.
async fn backup(addr: &str, args: &[&str]) -> Result<(Value, Option<i32>)> {
    let finished = backup_text(addr, args).await?;
    let json = serde_json::from_str(&finished.stdout);
    Ok((json.with_context(|| format!("{args:?}: {finished:?}"))?, finished.code))
}

/// Runs `caskctl` at a node, and returns its JSON answer.
async fn json(addr: &str, args: &[&str]) -> Result<Value> {
    let mut command = Command::new(binary("caskctl")?);
    command.args(["--json", "--addr", addr]).args(args);
    Ok(serde_json::from_str(&run_for(command, LIMIT).await?.success()?)?)
}

/// Returns the same command once more.
fn again(command: &Command) -> Command {
    let mut again = Command::new(command.get_program());
    again.args(command.get_args());
    again
}

async fn backup_text(addr: &str, args: &[&str]) -> Result<Finished> {
    let mut command = Command::new(binary("caskctl")?);
    command.args(["--json", "--addr", addr, "backup"]).args(args);
    if matches!(args, ["create" | "restore", ..]) && !args.contains(&"--rate") {
        command.args(["--rate", &rate(4)]);
    }
    run_for(command, LIMIT).await
}

async fn write(client: &mut Client, keys: impl Iterator<Item = usize>, round: u32) -> Result<()> {
    let records: Vec<(String, String)> = keys.map(|key| (format!("key-{key}"), value(key, round))).collect();
    client.set_all(&records).await
}

/// Deletes the keys in batches: one FLUSHALL of a million can take longer than the client waits.
async fn delete_all(client: &mut Client) -> Result<()> {
    let keys: Vec<String> = (0..*KEYS).map(|key| format!("key-{key}")).collect();
    for batch in keys.chunks(1000) {
        client.ask::<()>(cmd("DEL").arg(batch)).await?;
    }
    Ok(())
}

/// Checks that the keys have the values of these rounds; `None`: absent.
async fn check(client: &mut Client, round_of: impl Fn(usize) -> Option<u32>) -> Result<()> {
    let keys: Vec<String> = (0..*KEYS).map(|key| format!("key-{key}")).collect();
    for (key, found) in client.get_all(&keys).await?.into_iter().enumerate() {
        let expected = round_of(key).map(|round| value(key, round).into_bytes());
        ensure!(found == expected, "key-{key} is {found:?}");
    }
    Ok(())
}

async fn restored(cluster: &Cluster, directory: &str, number: &str) -> Result<Client> {
    let addr = cluster.node(0)?.addr();
    let (answer, code) = backup(&addr, &["restore", directory, number]).await?;
    ensure!(code == Some(0) && answer["different"] == 0 && answer["absent"] == 0, "{answer}");
    Client::connect(&addr).await
}

#[test]
fn backups_under_writes_hold_each_moment_and_are_restored_into_clusters_of_other_sizes() {
    let folder = tempfile::tempdir().unwrap();
    let directory = folder.path().join("backups");
    let directory = directory.to_str().unwrap();
    with_cluster(Builder::new(3), LIMIT, async |cluster| {
        let mut client = Client::connect(&cluster.node(0)?.addr()).await?;
        write(&mut client, 0..*KEYS, 1).await?;
        client.ask::<()>(cmd("SET").arg("brief").arg("x").arg("EX").arg(3600)).await?;
        client.ask::<()>(cmd("SET").arg("gone").arg("x").arg("PX").arg(4000)).await?;
        let load = Workload::new(cluster.addrs(), 4).start();
        // Slow enough that a node dies meanwhile.
        let addr = cluster.node(1)?.addr();
        let slow = ["create", directory, "--rate", &rate(1)];
        let creating = backup(&addr, &slow);
        let killing = async {
            tokio::time::sleep(Duration::from_secs(1)).await;
            cluster.node_mut(2)?.kill9()
        };
        let ((first, code), killed) = tokio::join!(async { creating.await.unwrap() }, killing);
        killed?;
        ensure!(code == Some(0) && first["keys"].as_u64() >= Some(*KEYS as u64), "{first}");
        drop(load.stop().await?);
        write(&mut client, (0..*KEYS).step_by(10), 2).await?;
        client.ask::<()>(cmd("DEL").arg("key-5").arg("key-6")).await?;
        let (second, code) = backup(&addr, &["create", directory]).await?;
        let copied = second["copied_records"].as_u64().context("a number")?;
        ensure!(code == Some(0) && copied < *KEYS as u64, "only what changed is copied: {second}");
        Ok(())
    });
    // A node with the rules of Redis Cluster takes the commands of a restore, too.
    with_cluster(Builder::new(1).arg("--redirect", "cluster"), LIMIT, async |cluster| {
        check(&mut restored(cluster, directory, "1").await?, |_| Some(1)).await
    });
    with_cluster(Builder::new(4), LIMIT, async |cluster| {
        let mut client = restored(cluster, directory, "2").await?;
        let round = |key: usize| Some(if key.is_multiple_of(10) { 2 } else { 1 });
        check(&mut client, |key| round(key).filter(|_| key != 5 && key != 6)).await?;
        let left: u64 = client.ask(cmd("TTL").arg("brief")).await?;
        ensure!((3000..=3600).contains(&left), "{left}");
        // A value of the backup that has expired since replaces nothing.
        client.set("gone", "newer").await?;
        let addr = cluster.node(3)?.addr();
        backup(&addr, &["restore", directory, "1", "--prefix", "gone", "--replace"]).await?;
        ensure!(client.get("gone").await?.as_deref() == Some("newer"));
        // A restore changes existing keys only with `--replace`.
        client.set("key-7", "newer").await?;
        let (kept, code) = backup(&addr, &["restore", directory, "--prefix", "key-7"]).await?;
        ensure!(code == Some(1) && kept["different"] == 1 && kept["written"] == 0, "{kept}");
        let (replaced, code) =
            backup(&addr, &["restore", directory, "--prefix", "key-7", "--replace"]).await?;
        ensure!(code == Some(0) && replaced["different"] == 0, "{replaced}");
        // Under new names, which are in other partitions.
        let (renamed, code) =
            backup(&addr, &["restore", directory, "--match", "key-1?", "--under", "old:"]).await?;
        ensure!(code == Some(0) && renamed["equal"] == 10 && renamed["written"] == 10, "{renamed}");
        ensure!(client.get("old:key-12").await?.is_some_and(|found| found == value(12, 1)));
        let refused = backup_text(&addr, &["create", directory]).await?.refusal()?;
        ensure!(refused.contains("another cluster"), "{refused}");
        Ok(())
    });
}

/// Returns the largest data file of a snapshot.
fn data_file(snapshot: &Path) -> Result<PathBuf> {
    let mut files = Vec::new();
    for entry in fs::read_dir(snapshot)? {
        let path = entry?.path();
        if path.extension().is_some_and(|extension| extension == "data") {
            files.push((fs::metadata(&path)?.len(), path));
        }
    }
    Ok(files.into_iter().max().context("there is a data file")?.1)
}

/// The first bytes of a compressed data file. The length of its first block follows.
const COMPRESSED: &[u8] = b"CKADZST\x01";

/// Damage to the bytes of a file; `None`: it is removed.
type Damage = fn(Vec<u8>) -> Option<Vec<u8>>;

/// Flips one bit of one record of a data file. In a compressed file that is the last byte of the first block,
/// which LZ4 always stores as it is. Many other bits there can flip without a change of the original bytes.
pub(crate) fn flip_a_record(mut bytes: Vec<u8>) -> Option<Vec<u8>> {
    let end = match bytes.strip_prefix(COMPRESSED).and_then(<[u8]>::first_chunk) {
        Some(length) => COMPRESSED.len() + length.len() + u32::from_le_bytes(*length) as usize,
        None => bytes.len(),
    };
    bytes[end - 1] ^= 1;
    Some(bytes)
}

pub(crate) fn damage(file: &Path, how: Damage) -> Result<()> {
    match how(fs::read(file)?) {
        // In place: the newest records share the file.
        Some(bytes) => Ok(fs::write(file, bytes)?),
        None => Ok(fs::remove_file(file)?),
    }
}

fn copy_folder(from: &Path, to: &Path) -> Result<()> {
    fs::create_dir(to)?;
    for entry in fs::read_dir(from)? {
        let entry = entry?;
        match entry.file_type()?.is_dir() {
            true => copy_folder(&entry.path(), &to.join(entry.file_name()))?,
            false => drop(fs::copy(entry.path(), to.join(entry.file_name()))?),
        }
    }
    Ok(())
}

/// Damages a copy of the backups. Checks that `verify` names the file, and that the other keys are restored.
async fn expect_found(addr: &str, backups: &Path, copy: &Path, how: Damage, why: &str) -> Result<()> {
    copy_folder(backups, copy)?;
    let file = data_file(&copy.join("1"))?;
    damage(&file, how)?;
    let (found, code) = backup(addr, &["verify", copy.to_str().context("a path")?]).await?;
    let places = found["damage"].as_array().context("a list")?;
    let named = places.iter().any(|place| {
        place["file"].as_str() == file.to_str() && place["reason"].as_str().is_some_and(|r| r.contains(why))
    });
    ensure!(code == Some(1) && named, "{why}: {found}");
    let mut client = Client::connect(addr).await?;
    delete_all(&mut client).await?;
    let (left, code) = backup(addr, &["restore", copy.to_str().context("a path")?, "1", "--damaged"]).await?;
    let (written, missing) = (left["written"].as_u64(), left["missing"].as_u64());
    ensure!(code == Some(1) && missing > Some(0), "{why}: {left}");
    ensure!(written.zip(missing).map(|(a, b)| a + b) == Some(*KEYS as u64), "{why}: {left}");
    ensure!(written > Some(0) || why == "is missing", "{why}: {left}");
    Ok(())
}

#[test]
fn damaged_backup_is_named_and_not_restored_and_the_next_one_is_whole() {
    let folder = tempfile::tempdir().unwrap();
    let backups = folder.path().join("backups");
    let directory = backups.to_str().unwrap();
    with_cluster(Builder::new(1), LIMIT, async |cluster| {
        let addr = cluster.node(0)?.addr();
        let mut client = Client::connect(&addr).await?;
        write(&mut client, 0..*KEYS, 1).await?;
        ensure!(backup(&addr, &["create", directory]).await?.1 == Some(0));
        ensure!(backup(&addr, &["verify", directory]).await?.1 == Some(0));
        let described: Value = serde_json::from_slice(&fs::read(backups.join("1.json"))?)?;
        ensure!(described["setup"]["users"].to_string().contains("user default"), "{}", described["setup"]);
        let cut = |mut bytes: Vec<u8>| {
            bytes.truncate(bytes.len() / 2);
            Some(bytes)
        };
        for (name, how, why) in [
            ("flipped", flip_a_record as Damage, "checksum"),
            ("cut", cut, "bytes instead of"),
            ("missing", |_| None, "is missing"),
        ] {
            expect_found(&addr, &backups, &folder.path().join(name), how, why).await?;
        }
        delete_all(&mut client).await?;
        write(&mut client, 0..*KEYS, 1).await?;
        // A restore opens the newest records, which writes their hint files: later starts trust those.
        ensure!(backup(&addr, &["restore", directory]).await?.1 == Some(0));
        damage(&data_file(&backups.join("1"))?, flip_a_record)?;
        let refused = backup_text(&addr, &["restore", directory, "--replace"]).await?.refusal()?;
        ensure!(refused.contains("the backup is damaged; nothing was written"), "{refused}");
        ensure!(backup(&addr, &["create", directory, "--keep", "1"]).await?.1 == Some(0));
        ensure!(backup(&addr, &["verify", directory]).await?.1 == Some(0));
        let listed = backup(&addr, &["list", directory]).await?.0;
        ensure!(listed.as_array().is_some_and(|rows| rows.len() == 1), "{listed}");
        Ok(())
    });
}

#[test]
fn restore_is_complete_although_a_node_and_caskctl_were_killed_during_it() {
    let folder = tempfile::tempdir().unwrap();
    let directory = folder.path().join("backups");
    let directory = directory.to_str().unwrap();
    with_cluster(Builder::new(1), LIMIT, async |cluster| {
        let addr = cluster.node(0)?.addr();
        write(&mut Client::connect(&addr).await?, 0..*KEYS, 1).await?;
        ensure!(backup(&addr, &["create", directory]).await?.1 == Some(0));
        Ok(())
    });
    with_cluster(Builder::new(3), LIMIT, async |cluster| {
        let addr = cluster.node(0)?.addr();
        let mut client = Client::connect(&addr).await?;
        // Slow enough that the deaths come in the middle.
        let slow = ["restore", directory, "--rate", &rate(1)];
        let mut command = Command::new(binary("caskctl")?);
        command.args(["--addr", &addr, "backup"]).args(slow);
        let mut cancelled = Program::start(again(&command), &folder.path().join("cancelled"))?;
        let id = eventually("the restore is a task", Duration::from_secs(30), async || {
            let tasks = json(&addr, &["tasks"]).await?;
            let restore =
                tasks.as_array().and_then(|tasks| tasks.iter().find(|task| task["kind"] == "restore"));
            Ok(restore.and_then(|task| task["id"].as_str()).context("there is no such task")?.to_owned())
        });
        let id = id.await?;
        ensure!(json(&addr, &["tasks", "--pause", &id]).await?["found"] == true);
        let count = async || client.ask::<usize>(&cmd("DBSIZE")).await.map_err(Into::into);
        let paused = standstill(Duration::from_secs(2), Duration::from_secs(30), count).await?;
        ensure!(paused < *KEYS, "the restore went on to its end");
        ensure!(json(&addr, &["tasks", "--resume", &id]).await?["found"] == true);
        eventually("the restore continues", Duration::from_secs(10), async || {
            ensure!(client.clone().ask::<usize>(&cmd("DBSIZE")).await? > paused);
            Ok(())
        })
        .await?;
        ensure!(json(&addr, &["tasks", "--cancel", &id]).await?["found"] == true);
        let ended = cancelled.wait(Duration::from_secs(10)).await?;
        ensure!(!ended.success() && cancelled.output().contains("an operator cancelled it"), "{ended}");
        client.ask::<()>(&cmd("FLUSHALL")).await?;
        let mut killed = Program::start(command, &folder.path().join("killed"))?;
        let some = async || match client.ask::<usize>(&cmd("DBSIZE")).await? {
            0 => anyhow::bail!("there are no keys yet"),
            keys => Ok(keys),
        };
        let keys = eventually("keys are restored", Duration::from_secs(30), some).await?;
        killed.kill9()?;
        ensure!(keys < *KEYS, "caskctl was killed too late");
        let killing = async {
            tokio::time::sleep(Duration::from_secs(1)).await;
            cluster.node_mut(2)?.kill9()
        };
        let (restored, killed) = tokio::join!(backup(&addr, &slow), killing);
        killed?;
        let (answer, code) = restored?;
        ensure!(code == Some(0) && answer["equal"] == *KEYS, "{answer}");
        check(&mut client, |_| Some(1)).await
    });
}
