//! Backups in an object store: runs the commands, and prints their results.
//!
//! ```text
//! 7.json        the manifest of backup 7: its description and its objects; written last, removed first
//! files/SUM     a file of uploaded backups, by its SHA-256
//! segments/SUM  records of backups that were created here, by their SHA-256
//! notes/ID      a running or interrupted command
//! ```
//!
//! Backups share objects, so only changes are sent. A command that adds a backup reads the objects that it
//! shares, so that it inherits no damage. See docs/design/tools.md#backups-in-object-stores.

mod catalog;
mod index;
mod manifest;
mod notes;
mod objects;
mod purge;
mod replay;
mod segment;
mod sink;
mod snapshot;
mod transfer;
mod verify;

use std::path::Path;
use std::sync::Arc;

use anyhow::Context as _;
use caskade_client::target::TargetArgs;
use caskade_client::units;
use caskade_engine::inspect::Sample;
use caskade_engine::options::Budget;
use serde_json::json;

use self::catalog::{Catalog, Chosen};
use self::manifest::{Manifest, Origin, name_of};
use self::objects::Objects;
use self::purge::{NewIsDamaged, Purged, purge};
use self::sink::Sink;
use self::transfer::Transferred;
use self::verify::Verified;
use super::bucket::Bucket;
use super::create::{self, Begun};
use super::folder::Folder;
use super::{listing, restore};
use crate::args::{BackupCommand, BucketUrl, CreateArgs, RestoreArgs, TransferArgs};
use crate::client::Addr;
use crate::clock::block_in_place;
use crate::collections::names::NAMED_MAX;
use crate::exit::Exit;
use crate::mirror;
use crate::mirror::continuity::{Era, runs};
use crate::output::Output;
use crate::warning::warn;

/// Runs one command on the backups in an object store.
pub(super) async fn run(
    url: &BucketUrl,
    command: &BackupCommand,
    target: &TargetArgs,
    out: &mut Output,
) -> anyhow::Result<Exit> {
    let bucket = &Arc::new(block_in_place(|| Bucket::open(url))?);
    match command {
        BackupCommand::Create(args) => create(bucket, &Addr::of(target.find().await?).await, args, out).await,
        BackupCommand::Restore(args) => {
            restore(bucket, &Addr::of(target.find().await?).await, args, out).await
        }
        BackupCommand::List { .. } => {
            let catalog = block_in_place(|| Catalog::read(bucket))?;
            listing::print(&catalog.descriptions(), &catalog.damaged, out)
        }
        BackupCommand::Verify { number, sample, .. } => {
            let sample = Sample { percent: *sample, seed: rand::random() };
            block_in_place(|| verify(bucket, *number, sample, out))
        }
        BackupCommand::Purge { keep, .. } => {
            print_purged(block_in_place(|| purge(bucket, *keep as usize, None))?, out)
        }
        BackupCommand::Upload { directory, transfer, trust } => {
            let done = block_in_place(|| upload(bucket, directory, transfer, *trust));
            let failed = "the backup is not uploaded; former ones are unchanged";
            print_transferred("uploaded", &done.context(failed)?, out)
        }
        BackupCommand::Download { directory, transfer } => {
            let done = block_in_place(|| download(bucket, directory, transfer));
            print_transferred("downloaded", &done.context("the backup is not downloaded")?, out)
        }
    }
}

fn upload(
    bucket: &Arc<Bucket>,
    from: &Path,
    args: &TransferArgs,
    trusts: bool,
) -> anyhow::Result<Transferred> {
    let backup = Folder::open(from)?.choose(args.number)?;
    transfer::upload(bucket, &backup, &Budget::new(args.bytes_per_s), trusts)
}

fn download(bucket: &Arc<Bucket>, to: &Path, args: &TransferArgs) -> anyhow::Result<Transferred> {
    let (number, manifest) = choose(bucket, args.number)?.whole(bucket)?;
    let objects = Objects::open(bucket, manifest.objects(), Budget::new(args.bytes_per_s))?;
    transfer::download(&objects, number, &manifest, &Folder::create(to)?)
}

/// Returns the backup of this number, or the newest.
fn choose(bucket: &Bucket, number: Option<u32>) -> anyhow::Result<Chosen> {
    let Some(number) = number else {
        let catalog = Catalog::read(bucket)?;
        for (number, reason) in &catalog.damaged {
            warn(&format!("cannot use {bucket}{}: {reason}", name_of(*number)));
        }
        return catalog.newest(bucket);
    };
    catalog::read_one(bucket, number)?.with_context(|| format!("{bucket} has no backup {number}"))
}

async fn create(
    bucket: &Arc<Bucket>,
    addr: &Addr,
    args: &CreateArgs,
    out: &mut Output,
) -> anyhow::Result<Exit> {
    let begun = Begun::at(addr).await?;
    let origin = Origin {
        cluster_id: begun.status.cluster_id.clone(),
        era: Era::of(&begun.status),
        processes: runs(addr, &begun.status).await,
    };
    let (sink, earlier) = block_in_place(|| Sink::open(bucket, origin))?;
    let made = async {
        let (addr, budget) = &crate::pace::begin(addr, args.rate.pace);
        let updated = mirror::update(addr, "backup", &sink, budget).await?;
        let (contents, chain) = block_in_place(|| sink.finish())?;
        let mut description = begun.describe(addr, contents, &updated, &earlier).await?;
        let broken = block_in_place(|| sink.broken(&chain, &description))?;
        description.damaged_collections = broken.keys.count;
        let manifest = Manifest { description, files: None, chain: Some(chain) };
        let number = block_in_place(|| sink.publish(&manifest))?;
        anyhow::Ok((number, manifest.description, updated.copied, broken))
    };
    let made = made.await;
    block_in_place(|| sink.close(made.is_ok()));
    let (number, description, copied, broken) =
        made.context("no backup was made; former ones are unchanged; repeat the command to continue")?;
    if description.damaged_collections > 0 {
        return create::finish_damaged(number, &description, copied, &broken, out);
    }
    let purged = args.keep.map(|keep| block_in_place(|| purge(bucket, keep as usize, Some(number))));
    let purged = match purged.transpose() {
        Ok(purged) => purged.unwrap_or_default(),
        Err(error) if error.is::<NewIsDamaged>() => return Err(error),
        Err(error) => Purged::failed(error),
    };
    let exit = create::finish(addr, args, (number, &description), copied, &purged.backups, out).await?;
    purged.notes.iter().for_each(|note| warn(note));
    let failed = format!("backup {number} is complete, but older ones are not removed");
    purged.failure.map_or(Ok(exit), |error| Err(error.context(failed)))
}

async fn restore(
    bucket: &Arc<Bucket>,
    addr: &Addr,
    args: &RestoreArgs,
    out: &mut Output,
) -> anyhow::Result<Exit> {
    let (number, manifest) = block_in_place(|| choose(bucket, args.number))?.whole(bucket)?;
    let objects = block_in_place(|| Objects::open(bucket, manifest.objects(), Budget::default()))?;
    let opened = block_in_place(|| verify::open(&objects, number, &manifest, args.damaged))?;
    let exit = restore::run(addr, opened, args, out).await;
    objects.check_reads().and(exit)
}

fn verify(
    bucket: &Arc<Bucket>,
    number: Option<u32>,
    sample: Sample,
    out: &mut Output,
) -> anyhow::Result<Exit> {
    let (number, Verified { files, bytes, damaged, broken }) = match choose(bucket, number)? {
        Chosen::Damaged(number, _) => {
            (number, Verified { damaged: vec![name_of(number)], ..Verified::default() })
        }
        Chosen::Whole(number, manifest) => {
            let objects = Objects::open(bucket, manifest.objects(), Budget::default())?;
            (number, verify::verify(&objects, number, &manifest, sample)?)
        }
    };
    let mut text = format!("backup {number}: read {files} files, {}", units::bytes(bytes as f64));
    if damaged.is_empty() {
        text.push_str("; all are intact");
    }
    damaged.iter().for_each(|name| text.push_str(&format!("\ndamaged or missing: {name}")));
    if let Some(problem) = broken.problem() {
        text.push_str(&format!(": {problem}"));
    } else if damaged.contains(&name_of(number)) {
        text.push_str(" cannot be read, or the records are not those that it describes");
    }
    if !damaged.is_empty() {
        text.push_str(
            "\nthis backup cannot be restored in full; `caskctl backup create` makes an intact one, and a \
             new `upload` mends one that was uploaded",
        );
    }
    let mut json = json!({ "number": number, "files": files, "bytes": bytes, "damaged": damaged });
    json["damaged_collections"] = broken.keys.json(NAMED_MAX);
    out.either(&text, &json)?;
    out.flush()?;
    Ok(Exit::yes(damaged.is_empty()))
}

fn print_transferred(done: &str, transferred: &Transferred, out: &mut Output) -> anyhow::Result<Exit> {
    let Transferred { number, files, bytes, known, mended } = *transferred;
    let size = units::bytes(bytes as f64);
    let mut text = format!("backup {number}: {done} {files} files, {size}; {known} were there already");
    if mended > 0 {
        text.push_str(&format!("\n{mended} files were damaged in the object store, and are replaced"));
    }
    let json = json!({ "number": number, "files": files, "bytes": bytes, "known": known, "mended": mended });
    out.either(&text, &json)?;
    out.flush()?;
    Ok(Exit::Done)
}

fn print_purged(purged: Purged, out: &mut Output) -> anyhow::Result<Exit> {
    let Purged { backups, files, bytes, waiting, notes, failure } = purged;
    let size = units::bytes(bytes as f64);
    let mut text = format!("{}, and {files} files, {size}", listing::removed_text(&backups));
    notes.iter().for_each(|note| text.push_str(&format!("\n{note}")));
    let json = json!({
        "removed": backups,
        "removed_files": files,
        "removed_bytes": bytes,
        "waiting_files": waiting,
        "notes": notes,
    });
    out.either(&text, &json)?;
    out.flush()?;
    failure.map_or(Ok(Exit::yes(waiting == 0)), Err)
}
