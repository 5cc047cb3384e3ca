//! Removes the old backups of a directory.
//!
//! A backup is removed only if the wanted number of newer ones, of its cluster, are whole. Only its own files
//! are removed, and only if its marker or its content proves that the folder belongs to its description.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::path::Path;

use anyhow::Context as _;
use caskade_engine::replicated::listed::{MARKER, files_by_name, snapshot_files};

use super::contents::difference;
use super::description::Description;
use super::folder::{Folder, check, files_of};
use super::owner::{Owner, PENDING_NAME, give_up, is_real_folder, is_taken, remove_files};
use super::sums::Sums;
use crate::compressed::file_system;
use crate::read_only;
use crate::warning::warn;

/// Removes all backups that are older than the newest `keep` whole ones, and incomplete ones. Returns their
/// numbers. Reports on standard error each one that has to stay. The folder must be locked.
pub(super) fn purge(folder: &Folder, keep: usize) -> anyhow::Result<Vec<u32>> {
    let survey = folder.survey()?;
    for (number, reason) in &survey.damaged {
        warn(&format!(
            "backup {number} stays, because its description is damaged ({reason}); remove it by hand"
        ));
    }
    let clusters: BTreeSet<&String> = survey.complete.iter().map(|(_, it)| &it.cluster_id).collect();
    let mut old = Vec::new();
    for cluster_id in &clusters {
        let backups = survey.complete.iter().filter(|(_, it)| it.cluster_id == **cluster_id);
        old.extend(older_than_whole_ones(folder, backups.collect(), keep));
    }
    let mut removed = Vec::new();
    for (number, description) in old {
        if !belongs_to(folder, *number, description) {
            warn(&format!(
                "backup {number} stays, because nothing proves that caskctl made {}; remove it by hand",
                folder.snapshot(*number).display()
            ));
        } else if remove(folder, *number, Some(description))? {
            removed.push(*number);
        }
    }
    // Without any complete backup, an incomplete one is all that is left of a cluster.
    for (number, _) in survey.incomplete.iter().filter(|(_, owner)| clusters.contains(&owner.cluster_id)) {
        if remove(folder, *number, None)? {
            removed.push(*number);
        }
    }
    removed.sort_unstable();
    Ok(removed)
}

/// Returns those of these backups, which are ordered by time, that are older than `keep` whole ones.
fn older_than_whole_ones<'a>(
    folder: &Folder,
    mut backups: Vec<&'a (u32, Description)>,
    keep: usize,
) -> Vec<&'a (u32, Description)> {
    if backups.len() <= keep {
        return Vec::new();
    }
    // Two copies of one backup count once.
    let (mut whole, mut sums) = (BTreeSet::new(), Sums::default());
    while whole.len() < keep
        && let Some((number, description)) = backups.pop()
    {
        let path = folder.snapshot(*number);
        let mut is_unchanged = |owner: Owner| {
            let found = files_of(&path).ok().and_then(|names| sums.of(&path, &names).ok());
            owner.identity == description.id
                && found == Some(owner.files)
                && description.damaged_collections == 0
        };
        let checked = match folder.owner(*number).is_some_and(&mut is_unchanged) {
            true => Ok(()),
            false => check(&path, description),
        };
        match checked {
            Ok(()) => drop(whole.insert(description.identity())),
            Err(error) => {
                warn(&format!("backup {number} is damaged, and does not count for --keep: {error:#}"))
            }
        }
    }
    backups
}

/// Returns whether the folder of this number is that of the description, or does not exist.
fn belongs_to(folder: &Folder, number: u32, description: &Description) -> bool {
    let path = folder.snapshot(number);
    if !fs::symlink_metadata(folder.description(number)).is_ok_and(|found| found.is_file()) {
        return false;
    }
    if !is_real_folder(&path) {
        return !is_taken(&path);
    }
    match Owner::read(&path) {
        Some(owner) => owner.number == Some(number) && owner.identity == description.identity(),
        // Release 8164da6 writes no marker. No other snapshot has the digests of all partitions.
        None => {
            path.join(MARKER).exists()
                && read_only::open(&path).is_ok_and(|(store, _)| difference(&store, description).is_none())
        }
    }
}

/// Removes a backup of ours; `description` is `None` for an incomplete one. Returns `false` if another
/// command reads it.
pub(super) fn remove(
    folder: &Folder,
    number: u32,
    description: Option<&Description>,
) -> anyhow::Result<bool> {
    let path = folder.snapshot(number);
    let lock = File::open(&path).ok();
    if lock.as_ref().is_some_and(|lock| lock.try_lock().is_err()) {
        warn(&format!("backup {number} stays, because another command reads it"));
        return Ok(false);
    }
    let remove = || {
        if let Some(description) = description {
            if lock.is_some() && Owner::read(&path).is_none() {
                // The marker lets the next purge continue an interrupted one. A full disk must not stop this.
                let _ = Owner::of(number, description).write(&path);
            }
            // The rest is an incomplete backup then. The rename fails if the folder is gone.
            let described = folder.description(number);
            fs::rename(&described, path.join(PENDING_NAME)).or_else(|_| fs::remove_file(&described))?;
            File::open(&folder.path)?.sync_all()?;
        }
        if is_taken(&path) && !remove_snapshot(&path)? {
            warn(&format!("{} stays, because it has files that caskctl did not make", path.display()));
        }
        anyhow::Ok(true)
    };
    remove().with_context(|| format!("cannot remove backup {number}"))
}

/// Removes the files of a snapshot in a folder of ours. Returns whether the folder is gone.
fn remove_snapshot(path: &Path) -> anyhow::Result<bool> {
    let files = file_system();
    // Only a complete snapshot lists its files.
    let mut names = snapshot_files(&*files, path).or_else(|_| files_by_name(&*files, path))?;
    names.extend([format!("{MARKER}.tmp"), MARKER.to_owned()]);
    remove_files(path, names)?;
    Ok(give_up(path)?)
}
