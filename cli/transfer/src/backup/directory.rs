//! The commands on backups in a directory of this machine.

use std::path::Path;
use std::sync::Arc;

use anyhow::{Context as _, bail};
use caskade_client::target::TargetArgs;
use caskade_engine::error::SnapshotError;
use caskade_engine::inspect::Sample;

use super::contents::{self, Checked};
use super::create::{self, Begun, Contents};
use super::description::Description;
use super::folder::{DamagedDescription, Folder, Survey};
use super::listing;
use super::newest::Newest;
use super::purge::{self, purge};
use super::restore::{self, Opened};
use super::trees::Broken;
use crate::args::{BackupCommand, CreateArgs, RestoreArgs};
use crate::client::Addr;
use crate::clock::block_in_place;
use crate::compressed::file_system;
use crate::exit::Exit;
use crate::output::Output;
use crate::warning::warn;

/// Runs one command on the backups in a directory.
pub(super) async fn run(
    path: &Path,
    command: &BackupCommand,
    target: &TargetArgs,
    out: &mut Output,
) -> anyhow::Result<Exit> {
    match command {
        BackupCommand::Create(args) => create(&Addr::of(target.find().await?).await, path, args, out).await,
        BackupCommand::Restore(args) => restore(&Addr::of(target.find().await?).await, path, args, out).await,
        BackupCommand::List { .. } => {
            let survey = Folder::open(path)?.survey()?;
            listing::print(&survey.complete, &survey.damaged, out)
        }
        BackupCommand::Verify { number, sample, .. } => {
            let sample = Sample { percent: *sample, seed: rand::random() };
            block_in_place(|| verify(&Folder::open(path)?, *number, sample))?.print(out)
        }
        BackupCommand::Purge { keep, .. } => {
            listing::print_removed(&block_in_place(|| purge(&Folder::lock(path)?, *keep as usize))?, out)
        }
        BackupCommand::Upload { .. } | BackupCommand::Download { .. } => {
            bail!("a transfer needs a place in an object store")
        }
    }
}

async fn create(addr: &Addr, path: &Path, args: &CreateArgs, out: &mut Output) -> anyhow::Result<Exit> {
    let begun = Begun::at(addr).await?;
    let folder = Folder::create(path)?;
    let survey = folder.survey()?;
    folder.check_cluster(&survey, &begun.status.cluster_id)?;
    let mut newest = block_in_place(|| Newest::open(&folder, &begun.status, &survey.complete))?;
    let damaged_ms = survey.damaged.iter().filter_map(|it| folder.owner(it.0)).map(|it| it.order_ms).max();
    let mut is_first_attempt = true;
    let (number, description, copied, broken) = loop {
        let (addr, budget) = &crate::pace::begin(addr, args.rate.pace);
        let updated = newest.update(addr, &begun.status, budget).await?;
        let described = begun.describe(addr, Contents::of(&newest.store), &updated, &survey.complete).await;
        let mut description = described.context("no backup was made; repeat the command")?;
        description.follows_ms = description.follows_ms.max(damaged_ms);
        match block_in_place(|| add(&folder, &survey, &newest, &mut description, !is_first_attempt))? {
            Ok((number, broken)) => break (number, description, updated.copied, broken),
            Err(damage) if is_first_attempt => {
                warn(&format!(
                    "the records of earlier backups are damaged ({damage}); copying all keys again"
                ));
                (newest, is_first_attempt) = (block_in_place(|| newest.clear())?, false);
            }
            Err(damage) => bail!("the new files are damaged ({damage}); no backup was made; check the disk"),
        }
    };
    drop(newest);
    if description.damaged_collections > 0 {
        return create::finish_damaged(number, &description, copied, &broken, out);
    }
    let removed = block_in_place(|| args.keep.map_or(Ok(Vec::new()), |keep| purge(&folder, keep as usize)));
    let removed = removed.with_context(|| format!("backup {number} is complete, but older ones stay"))?;
    create::finish(addr, args, (number, &description), copied, &removed, out).await
}

/// Makes a backup of the newest records, and checks it. Returns its number or, inside `Ok`, the damage for
/// which it was removed again. `is_fresh`: all records were just copied, so a collection that lacks a page
/// does so in the cluster.
fn add(
    folder: &Folder,
    survey: &Survey,
    newest: &Newest,
    description: &mut Description,
    is_fresh: bool,
) -> anyhow::Result<Result<(u32, Broken), String>> {
    newest.complete_files()?;
    let new = folder.begin(survey, description)?;
    let mut checked = match newest.store.snapshot(&new.path) {
        Err(damage @ SnapshotError::Unreadable { .. }) => Checked::damaged(&damage),
        Err(error) => return Err(error.into()),
        Ok(_) => contents::check(&file_system(), &new.path, description, Sample::default())?,
    };
    let broken = std::mem::take(&mut checked.broken);
    description.damaged_collections = broken.keys.count;
    if let Some(damage) = checked.whole().err().filter(|_| !is_fresh || broken.keys.count == 0) {
        purge::remove(folder, new.number, None)?;
        return Ok(Err(damage.to_string()));
    }
    folder.complete_checked(&new, description)?;
    Ok(Ok((new.number, broken)))
}

fn verify(folder: &Folder, number: Option<u32>, sample: Sample) -> anyhow::Result<Checked> {
    match folder.choose(number) {
        Ok(backup) => contents::check(&file_system(), &backup.path, &backup.description, sample),
        Err(error) => Ok(Checked::damaged(&error.downcast::<DamagedDescription>()?)),
    }
}

async fn restore(addr: &Addr, path: &Path, args: &RestoreArgs, out: &mut Output) -> anyhow::Result<Exit> {
    let folder = Folder::open(path)?;
    let backup = match folder.choose(args.number) {
        Ok(backup) => backup,
        Err(error) => {
            let damaged: DamagedDescription = error.downcast()?;
            if !args.damaged {
                bail!("{damaged}, or restore the files of this one with --damaged; nothing was written");
            }
            return restore_undescribed(addr, &folder, damaged.number, args, out).await;
        }
    };
    let (number, description) = (backup.number, &backup.description);
    let mut opened =
        block_in_place(|| contents::open(&file_system(), &backup.path, number, description, args.damaged))?;
    if opened.missing > 0 {
        let complete = folder.survey()?.complete;
        let is_older = |other: &Description| other.order_ms() < description.order_ms();
        let older =
            complete.iter().rfind(|(_, other)| other.cluster_id == description.cluster_id && is_older(other));
        opened.notes.extend(older.map(|(older, _)| {
            format!(
                "a restore of backup {older} without --replace adds the other keys as they were then, also \
                 those that were deleted since"
            )
        }));
    }
    restore::run(addr, opened, args, out).await
}

/// Restores a backup whose description is damaged. Without digests, only whole files prove that no record is
/// outdated.
async fn restore_undescribed(
    addr: &Addr,
    folder: &Folder,
    number: u32,
    args: &RestoreArgs,
    out: &mut Output,
) -> anyhow::Result<Exit> {
    let _held = folder.hold(number)?;
    let checked = block_in_place(|| {
        contents::check_files(&file_system(), &folder.snapshot(number), Sample::default())
    })?;
    let store = checked.whole().with_context(|| {
        format!(
            "description and files of backup {number} are damaged; nothing was written; use another backup"
        )
    })?;
    let note =
        "the files of the backup are intact, but its description is damaged and does not confirm them; \
        after a SWAPDB, the databases have the numbers that they had before it"
            .to_owned();
    let description = &Description::default();
    let opened = Opened { number, description, records: Arc::new(store), missing: 0, notes: vec![note] };
    restore::run(addr, opened, args, out).await
}
