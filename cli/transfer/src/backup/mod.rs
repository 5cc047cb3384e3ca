//! Backups of a whole cluster, in a directory on this machine or in an object store.

mod bucket;
mod contents;
mod create;
mod description;
mod directory;
mod folder;
mod listing;
mod newest;
mod owner;
mod purge;
mod records;
mod remote;
mod restore;
pub(super) mod setup;
mod sums;
mod trees;

use caskade_client::target::TargetArgs;

use crate::args::{BackupCommand, Place};
use crate::exit::Exit;
use crate::output::Output;

/// Runs one command on backups.
pub async fn run(command: &BackupCommand, target: &TargetArgs, out: &mut Output) -> anyhow::Result<Exit> {
    match command.place() {
        Place::Directory(path) => directory::run(&path, command, target, out).await,
        Place::Bucket(url) => remote::run(&url, command, target, out).await,
    }
}
