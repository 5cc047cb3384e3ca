//! The commands on backups in a directory of this machine.

use std::path::Path;
use std::sync::Arc;

use anyhow::bail;
use caskade_engine::inspect::Sample;
use caskade_tui::target::TargetArgs;
use tokio::task::block_in_place;

use super::create::{self, Begun, Contents};
use super::folder::Folder;
use super::{listing, restore};
use crate::args::{BackupCommand, CreateArgs};
use crate::client::Addr;
use crate::command::store;
use crate::exit::Exit;
use crate::mirror;
use crate::output::Output;

/// Runs one command on the backups in a directory.
pub(super) async fn run(
    path: &Path,
    command: &BackupCommand,
    target: &TargetArgs,
    out: &mut Output,
) -> anyhow::Result<Exit> {
    match command {
        BackupCommand::Create(args) => create(&Addr::of(target.read()?).await, path, args, out).await,
        BackupCommand::Restore(args) => {
            let folder = Folder::open(path)?;
            let backup = folder.choose(args.number)?;
            let (number, description) = (backup.number, &backup.description);
            let (records, _copy, missing) = block_in_place(|| match args.damaged {
                true => folder.open_damaged(number, description),
                false => folder.open_backup(number, description).map(|(records, copy)| (records, copy, 0)),
            })?;
            let records = Arc::new((records, args.damaged));
            let backup = restore::Opened { number, description, records, missing, notes: Vec::new() };
            restore::run(&Addr::of(target.read()?).await, backup, args, out).await
        }
        BackupCommand::List { .. } => listing::print(&Folder::open(path)?.list()?, &[], out),
        BackupCommand::Verify { number, sample, .. } => block_in_place(|| {
            let backup = Folder::open(path)?.choose(*number)?;
            let sample = Sample { percent: *sample, seed: rand::random() };
            let exit = store::verify(&backup.path, backup.description.keys, sample, out)?;
            out.flush()?;
            Ok(exit)
        }),
        BackupCommand::Purge { keep, .. } => {
            listing::print_removed(&block_in_place(|| Folder::open(path)?.purge(*keep as usize))?, out)
        }
        BackupCommand::Upload { .. } | BackupCommand::Download { .. } => {
            bail!("a transfer needs a place in an object store")
        }
    }
}

async fn create(addr: &Addr, path: &Path, args: &CreateArgs, out: &mut Output) -> anyhow::Result<Exit> {
    let folder = Folder::create(path)?;
    let begun = Begun::at(addr).await?;
    let earlier = folder.list()?;
    begun.check_cluster(&path.display(), &earlier)?;
    let records = block_in_place(|| folder.open_records())?;
    let updated = mirror::update(addr, "backup", &records, args.rate.bytes_per_s).await?;
    let description = begun.describe(addr, Contents::of(&records), &updated, &earlier).await?;
    let number = block_in_place(|| folder.add(&records, &description))?;
    let removed = args.keep.map_or(Ok(Vec::new()), |keep| folder.purge(keep as usize))?;
    create::finish(addr, number, &description, updated.copied, &removed, out).await
}
