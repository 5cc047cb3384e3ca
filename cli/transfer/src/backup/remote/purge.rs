//! Removes the old backups of a place, and the objects that no other backup needs.
//!
//! An object is removed only with a proof that this program wrote it: its marker, or a manifest that named
//! it. None is removed while a manifest cannot be read or another command writes, because these may need any.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use caskade_engine::inspect::Sample;
use caskade_engine::options::Budget;

use super::super::bucket::{Bucket, Listed};
use super::catalog::Catalog;
use super::manifest::{Manifest, is_name_of_object, name_of};
use super::notes::{self, Activity, Claim, Found, Note};
use super::objects::{self, Objects};
use super::verify::verify;

/// Result of a purge.
#[derive(Debug, Default)]
pub(super) struct Purged {
    /// Numbers of the removed backups.
    pub(super) backups: Vec<u32>,
    /// Number and bytes of the removed objects.
    pub(super) files: u64,
    pub(super) bytes: u64,
    /// Number of objects that no known backup needs, and that stay for a later purge.
    pub(super) waiting: u64,
    /// Lines about what stays, and why.
    pub(super) notes: Vec<String>,
    /// The error that ended it.
    pub(super) failure: Option<anyhow::Error>,
}

impl Purged {
    pub(super) fn failed(error: anyhow::Error) -> Self {
        Self { failure: Some(error), ..Self::default() }
    }
}

/// Error of a purge that finds damage in the backup that its command has just made.
#[derive(Debug, thiserror::Error)]
#[error("the object store has lost a part of the new backup {0}; older ones stay; repeat the command")]
pub(super) struct NewIsDamaged(u32);

/// Removes all backups of each cluster but the newest `keep` whole ones. Backup `checked` is new, and is not
/// read again.
///
/// # Errors
/// The place cannot be read, or [`NewIsDamaged`]; nothing was removed. A later failure is part of the
/// result.
pub(super) fn purge(bucket: &Arc<Bucket>, keep: usize, checked: Option<u32>) -> anyhow::Result<Purged> {
    let (catalog, there, found) = (Catalog::read(bucket)?, objects::list(bucket)?, notes::read(bucket)?);
    let mut purged = Purged::default();
    let old = outdated(bucket, &catalog, &there, (keep, checked), &mut purged.notes)?;
    let (gone, kept): (Vec<_>, Vec<_>) = catalog.backups.iter().partition(|(number, _)| old.contains(number));
    let (needed, mut released) = (names_in(kept), names_in(gone));
    released.extend(found.iter().flat_map(|found| found.note.released.iter().cloned()));
    released.retain(|name| there.contains_key(name) && !needed.contains(name));
    let mut garbage = BTreeSet::new();
    for name in there.keys().filter(|name| is_name_of_object(name) && !needed.contains(*name)) {
        if released.contains(name) || bucket.marker(name)?.is_some() {
            garbage.insert(name.clone());
        }
    }
    let is_writing = |found: &Found| found.note.activity == Activity::Writing && !found.is_abandoned;
    let obstacle = obstacle(bucket, &catalog, found.iter().any(is_writing));
    let abandoned: Vec<_> = found.iter().filter(|found| found.is_abandoned && obstacle.is_none()).collect();
    if old.is_empty() && abandoned.is_empty() && (garbage.is_empty() || obstacle.is_some()) {
        purged.leave(&garbage, obstacle);
        return Ok(purged);
    }
    let doomed = if obstacle.is_none() { garbage.clone() } else { BTreeSet::new() };
    let note = Note { activity: Activity::Purging, doomed, released: released.clone(), ..Note::default() };
    let mut claim = Claim::begin(bucket, note)?;
    let remove = || {
        for number in old {
            bucket.remove(&name_of(number))?;
            purged.backups.push(number);
        }
        abandoned.iter().try_for_each(|found| bucket.remove(&found.name))?;
        match obstacle {
            None if !garbage.is_empty() => collect(bucket, &mut claim, &there, &mut garbage, &mut purged),
            obstacle => Ok(obstacle),
        }
    };
    match remove() {
        Ok(obstacle) => purged.leave(&garbage, obstacle),
        Err(error) => purged.failure = Some(error.context("the purge is incomplete; repeat it")),
    }
    released.retain(|name| garbage.contains(name));
    claim.end((!released.is_empty()).then(|| Note { released, ..Note::default() }));
    Ok(purged)
}

impl Purged {
    /// Notes the objects that stay because of an obstacle.
    fn leave(&mut self, garbage: &BTreeSet<String>, obstacle: Option<String>) {
        if let Some(obstacle) = obstacle.filter(|_| !garbage.is_empty()) {
            self.waiting = garbage.len() as u64;
            self.notes.push(format!("{} files stay for a later purge, because {obstacle}", self.waiting));
        }
    }
}

fn names_in<'a>(backups: impl IntoIterator<Item = &'a (u32, Manifest)>) -> BTreeSet<String> {
    backups.into_iter().flat_map(|(_, manifest)| manifest.objects()).map(|object| object.name).collect()
}

/// Returns the reason why no object may be removed.
fn obstacle(bucket: &Bucket, catalog: &Catalog, is_writing: bool) -> Option<String> {
    let damaged = catalog.damaged.first().map(|(number, _)| {
        format!("{bucket}{} cannot be read and may need them; mend or remove that object", name_of(*number))
    });
    damaged.or(is_writing.then(|| "another command writes a backup, or was interrupted in it".to_owned()))
}

/// Returns the numbers of the backups to remove, the oldest first.
///
/// A backup that lacks an object does not count. One backup of each cluster is read in full, so that the last
/// whole one is never removed in favour of damaged ones.
fn outdated(
    bucket: &Arc<Bucket>,
    catalog: &Catalog,
    there: &BTreeMap<String, Listed>,
    (keep, checked): (usize, Option<u32>),
    notes: &mut Vec<String>,
) -> anyhow::Result<Vec<u32>> {
    let (mut counted, mut old) = (BTreeMap::<&str, usize>::new(), Vec::new());
    if catalog.backups.len() <= keep {
        return Ok(old);
    }
    for (number, manifest) in catalog.backups.iter().rev() {
        let count = counted.entry(&manifest.description.cluster_id).or_default();
        if *count >= keep {
            old.insert(0, *number);
            continue;
        }
        let objects = manifest.objects();
        let mut is_whole =
            objects.iter().all(|it| there.get(&it.name).is_some_and(|at| at.bytes == it.bytes));
        if !is_whole && checked == Some(*number) {
            return Err(NewIsDamaged(*number).into());
        }
        is_whole &= manifest.description.damaged_collections == 0;
        if is_whole && *count == 0 && checked != Some(*number) {
            let objects = Objects::open(bucket, objects, Budget::default())?;
            is_whole = verify(&objects, *number, manifest, Sample::default())?.damaged.is_empty();
        }
        *count += usize::from(is_whole);
        notes.extend(
            (!is_whole).then(|| format!("backup {number} is damaged, and does not count for --keep")),
        );
    }
    Ok(old)
}

/// Removes the objects of `garbage`, which the claim names, from the store and from that set. Returns the
/// reason if it must not.
fn collect(
    bucket: &Bucket,
    claim: &mut Claim,
    there: &BTreeMap<String, Listed>,
    garbage: &mut BTreeSet<String>,
    purged: &mut Purged,
) -> anyhow::Result<Option<String>> {
    // In this order: a writer whose note is gone has written its manifest, or will fail.
    let is_writing = notes::read(bucket)?.iter().any(|found| found.note.activity == Activity::Writing);
    let catalog = Catalog::read(bucket)?;
    let needed = names_in(&catalog.backups);
    garbage.retain(|name| !needed.contains(name));
    if let Some(obstacle) = obstacle(bucket, &catalog, is_writing) {
        return Ok(Some(obstacle));
    }
    while let Some(name) = garbage.first().cloned() {
        claim.renew()?;
        bucket.remove(&name)?;
        garbage.remove(&name);
        purged.files += 1;
        purged.bytes += there.get(&name).map_or(0, |listed| listed.bytes);
    }
    Ok(None)
}
