//! Backups of a whole cluster, in a directory on this machine or in an object store.

mod bucket;
mod create;
mod folder;
mod remote;
mod restore;

use anyhow::Context as _;
use caskade_engine::inspect::Sample;
use caskade_tui::target::TargetArgs;
use caskade_tui::units;
use serde_json::json;
use tokio::task::block_in_place;

use self::folder::{Description, Folder};
use self::remote::{Remote, Transferred};
use crate::args::{BackupCommand, Place, TransferArgs};
use crate::client::Addr;
use crate::command::store;
use crate::exit::Exit;
use crate::output::{Output, count, table};

/// Connections that copy partitions concurrently.
const CONNECTIONS: usize = 8;

/// Runs one command on backups.
pub(crate) async fn run(
    command: &BackupCommand,
    target: &TargetArgs,
    out: &mut Output,
) -> anyhow::Result<Exit> {
    match command {
        BackupCommand::Create(args) => create::run(&Addr::of(target.read()?).await, args, out).await,
        BackupCommand::Restore(args) => restore::run(&Addr::of(target.read()?).await, args, out).await,
        BackupCommand::List { place } => list(&block_in_place(|| backups_in(place))?, out),
        BackupCommand::Verify { place, number, sample } => {
            let sample = Sample { percent: *sample, seed: rand::random() };
            block_in_place(|| match place {
                Place::Directory(directory) => verify(&Folder::open(directory)?, *number, sample, out),
                Place::Bucket(url) => verify_remote(&Remote::open(url, 0)?, *number, sample, out),
            })
        }
        BackupCommand::Purge { place, keep } => {
            let removed = block_in_place(|| match place {
                Place::Directory(directory) => Folder::open(directory)?.purge(*keep as usize),
                Place::Bucket(url) => Remote::open(url, 0)?.purge(*keep as usize),
            })?;
            out.either(&format!("{} backups removed", removed.len()), &json!({ "removed": removed }))?;
            out.flush()?;
            Ok(Exit::Done)
        }
        BackupCommand::Upload { directory, transfer } => transferred("uploaded", transfer, out, |remote| {
            let failed =
                "the backup is not uploaded; former ones are unchanged; repeat the command to continue";
            remote.upload(&Folder::open(directory)?, transfer.number).context(failed)
        }),
        BackupCommand::Download { directory, transfer } => {
            transferred("downloaded", transfer, out, |remote| {
                remote.download(&Folder::create(directory)?, transfer.number)
            })
        }
    }
}

/// Copies a backup, and prints what was `done`.
fn transferred(
    done: &str,
    args: &TransferArgs,
    out: &mut Output,
    copy: impl FnOnce(&Remote) -> anyhow::Result<(u32, Transferred)>,
) -> anyhow::Result<Exit> {
    let (number, Transferred { files, bytes, known }) =
        block_in_place(|| copy(&Remote::open(&args.url, args.bytes_per_s)?))?;
    let size = units::bytes(bytes as f64);
    out.either(
        &format!("backup {number}: {done} {files} files, {size}; {known} were there already"),
        &json!({ "number": number, "files": files, "bytes": bytes, "known": known }),
    )?;
    out.flush()?;
    Ok(Exit::Done)
}

fn verify_remote(
    remote: &Remote,
    number: Option<u32>,
    sample: Sample,
    out: &mut Output,
) -> anyhow::Result<Exit> {
    let (number, read, damaged) = remote.verify(number, sample)?;
    let mut text = format!("backup {number}: read {} files, {}", read.files, units::bytes(read.bytes as f64));
    if damaged.is_empty() {
        text.push_str("; all are whole");
    }
    damaged.iter().for_each(|name| text.push_str(&format!("\ndamaged or missing: {name}")));
    out.either(
        &text,
        &json!({ "number": number, "files": read.files, "bytes": read.bytes, "damaged": damaged }),
    )?;
    out.flush()?;
    Ok(Exit::yes(damaged.is_empty()))
}

fn backups_in(place: &Place) -> anyhow::Result<Vec<(u32, Description)>> {
    match place {
        Place::Directory(directory) => Folder::open(directory)?.list(),
        Place::Bucket(url) => Remote::open(url, 0)?.list(),
    }
}

fn list(backups: &[(u32, Description)], out: &mut Output) -> anyhow::Result<Exit> {
    if out.json {
        let rows = backups.iter().map(|(number, backup)| {
            json!({
                "number": number,
                "began_ms": backup.began_ms,
                "ended_ms": backup.ended_ms,
                "cluster_id": backup.cluster_id,
                "keys": backup.keys,
                "bytes": backup.bytes,
            })
        });
        out.line(&json!(rows.collect::<Vec<_>>()).to_string())?;
    } else {
        let rows = backups.iter().map(|(number, backup)| {
            vec![
                number.to_string(),
                units::date_and_time(backup.began_ms),
                count(backup.keys),
                units::bytes(backup.bytes as f64),
                backup.members.len().to_string(),
            ]
        });
        out.line(&table(&[">NUMBER", "BEGUN (UTC)", ">KEYS", ">BYTES", ">NODES"], rows))?;
    }
    out.flush()?;
    Ok(Exit::Done)
}

fn verify(folder: &Folder, number: Option<u32>, sample: Sample, out: &mut Output) -> anyhow::Result<Exit> {
    let (number, description) = folder.choose(number)?;
    let exit = store::verify(&folder.snapshot(number), description.keys, sample, out)?;
    out.flush()?;
    Ok(exit)
}
