//! Checks a backup in an object store, and opens it for a restore. Both apply the same tests: each object has
//! its checksum, the records are those of the description, and each collection has its pages.

use std::path::Path;
use std::sync::Arc;

use anyhow::ensure;
use caskade_engine::inspect::Sample;

use super::super::contents::{check as check_records, open as open_records};
use super::super::restore::Opened;
use super::super::trees::Broken;
use super::manifest::{Chain, Manifest, name_of};
use super::objects::Objects;
use super::replay::Replay;
use super::snapshot::{DIRECTORY, file_system};
use crate::output::bytes_bar;

/// Result of [`verify`].
#[derive(Debug, Default)]
pub(super) struct Verified {
    /// Number and bytes of the objects that were read.
    pub(super) files: u64,
    pub(super) bytes: u64,
    /// Names of the objects that are damaged or missing; that of the manifest if it describes other records.
    pub(super) damaged: Vec<String>,
    /// The collections that lack a page, if there is no other damage. They count as damage of the manifest.
    pub(super) broken: Broken,
}

/// Reads a sample of a backup's objects, and checks the lengths of all.
pub(super) fn verify(
    objects: &Arc<Objects>,
    number: u32,
    manifest: &Manifest,
    sample: Sample,
) -> anyhow::Result<Verified> {
    let is_all = (0..objects.all().len()).all(|index| sample.has(index, objects.all().len()));
    if let Some(chain) = manifest.chain.as_ref().filter(|_| is_all) {
        let (replay, mut damaged) = replay(objects, number, manifest, chain)?;
        let broken = damaged.is_empty().then(|| Broken::find(&replay, &manifest.description));
        let broken = broken.transpose()?.unwrap_or_default();
        damaged.extend(broken.problem().map(|_| name_of(number)));
        let (files, bytes) = (objects.all().len() as u64, objects.all().map(|object| object.bytes).sum());
        return Ok(Verified { files, bytes, damaged, broken });
    }
    let mut verified = check_sums(objects, sample)?;
    if let Some(files) = manifest.files.as_ref().filter(|_| is_all && verified.damaged.is_empty()) {
        let (files, all) = (file_system(objects, files), Sample::default());
        let checked = check_records(&files, Path::new(DIRECTORY), &manifest.description, all);
        objects.check_reads()?;
        let checked = checked?;
        verified.damaged.extend((!checked.is_whole()).then(|| name_of(number)));
        verified.broken = checked.broken;
    }
    Ok(verified)
}

fn check_sums(objects: &Objects, sample: Sample) -> anyhow::Result<Verified> {
    let mut verified = Verified::default();
    let reads = |index: usize| sample.has(index, objects.all().len());
    let chosen = objects.all().enumerate().filter(|(index, _)| reads(*index));
    let bar = bytes_bar("check", chosen.map(|(_, object)| object.bytes).sum());
    for (index, object) in objects.all().enumerate() {
        if objects.len_of(index) != Some(object.bytes) || reads(index) && !objects.check(index, &bar)? {
            verified.damaged.push(object.name.clone());
        }
        if reads(index) {
            (verified.files, verified.bytes) = (verified.files + 1, verified.bytes + object.bytes);
        }
    }
    bar.finish_and_clear();
    Ok(verified)
}

/// Reads all segments. Returns their records, and the names for [`Verified::damaged`].
fn replay(
    objects: &Arc<Objects>,
    number: u32,
    manifest: &Manifest,
    chain: &Chain,
) -> anyhow::Result<(Replay, Vec<String>)> {
    let replay = Replay::read(objects, chain, || Ok(()))?;
    let mut damaged: Vec<_> = replay.damaged.iter().map(|segment| segment.object().name).collect();
    if damaged.is_empty() && !replay.matches(&manifest.description) {
        damaged.push(name_of(number));
    }
    Ok((replay, damaged))
}

/// Checks a backup, and returns its records. With `may_be_damaged` it returns those that are certain.
pub(super) fn open<'a>(
    objects: &Arc<Objects>,
    number: u32,
    manifest: &'a Manifest,
    may_be_damaged: bool,
) -> anyhow::Result<Opened<'a>> {
    let description = &manifest.description;
    let check = |damaged: &[String]| {
        ensure!(
            may_be_damaged || damaged.is_empty(),
            "backup {number} is damaged in the object store ({}); nothing was written; a restore with \
             --damaged writes the keys that are certain",
            damaged.join(", ")
        );
        Ok(damaged.iter().map(|name| format!("damaged or missing: {name}")).collect::<Vec<_>>())
    };
    if let Some(chain) = &manifest.chain {
        let (mut replay, damaged) = replay(objects, number, manifest, chain)?;
        let notes = check(&damaged)?;
        if !may_be_damaged {
            check(&Vec::from_iter(Broken::find(&replay, description)?.problem()))?;
        }
        let missing = description.keys.saturating_sub(replay.keep_certain(description)?);
        let notes = if missing == 0 { Vec::new() } else { notes };
        return Ok(Opened { number, description, records: Arc::new(replay), missing, notes });
    }
    check(&check_sums(objects, Sample::default())?.damaged)?;
    let files = file_system(objects, manifest.files.as_deref().unwrap_or_default());
    let opened = open_records(&files, Path::new(DIRECTORY), number, description, may_be_damaged);
    objects.check_reads().and(opened)
}
