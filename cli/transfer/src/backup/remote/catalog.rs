//! The backups of a place, ordered by their time; and the writing of a manifest, which completes one.
//!
//! A manifest replaces only one of the same backup. A higher number is never an older backup unless it was
//! uploaded later, so a damaged manifest with a lower number than the newest backup's is not the newest.

use std::collections::BTreeSet;

use anyhow::{Context as _, anyhow, bail, ensure};
use serde_json::Value;
use sha2::{Digest as _, Sha256};

use super::super::bucket::{Bucket, Put};
use super::super::description::{Description, seal, sort_by_time};
use super::manifest::{Manifest, name_of};
use super::notes::Claim;
use super::objects;

/// Longest manifest, in bytes. It names about a million segments.
const MANIFEST_BYTES_MAX: u64 = 256 << 20;
/// Maximum number of numbers that a new backup tries while other commands take them.
const NUMBERS_MAX: u32 = 8;

/// A manifest that was asked for, with its number.
pub(super) enum Chosen {
    Whole(u32, Box<Manifest>),
    /// It cannot be read, for this reason.
    Damaged(u32, String),
}

impl Chosen {
    /// Returns number and manifest; fails if it is damaged.
    pub(super) fn whole(self, bucket: &Bucket) -> anyhow::Result<(u32, Manifest)> {
        match self {
            Self::Whole(number, manifest) => Ok((number, *manifest)),
            Self::Damaged(number, reason) => Err(anyhow!(
                "cannot use {bucket}{}: {reason}; nothing was written; even --damaged needs this manifest; \
                 choose another backup from `caskctl backup list {bucket}`, by its number",
                name_of(number)
            )),
        }
    }
}

/// Reads the manifest of a number; `None` if there is none, or the object is of another program.
pub(super) fn read_one(bucket: &Bucket, number: u32) -> anyhow::Result<Option<Chosen>> {
    let name = name_of(number);
    let Some(text) = bucket.read(&name, MANIFEST_BYTES_MAX)? else { return Ok(None) };
    Ok(match Manifest::decode(&text) {
        Ok(manifest) => Some(Chosen::Whole(number, Box::new(manifest))),
        Err(_) if is_foreign(&text) && bucket.marker(&name)?.is_none() => None,
        Err(error) => Some(Chosen::Damaged(number, format!("{error:#}"))),
    })
}

/// Returns whether damage cannot have made this text of a manifest: it is whole JSON with other content.
fn is_foreign(text: &[u8]) -> bool {
    match serde_json::from_slice(text) {
        Ok(Value::Object(fields)) => {
            let has_partitions = |part: &Value| part.get("partitions").or(part.get("cluster_id")).is_some();
            !fields.is_empty() && !fields.values().any(has_partitions)
        }
        Ok(Value::Array(_)) => true,
        _ => false,
    }
}

/// Returns the marker of a backup's manifest.
fn marker_of(description: &Description) -> String {
    hex::encode(Sha256::digest(description.identity()))
}

#[derive(Default)]
pub(super) struct Catalog {
    /// The backups, the newest last.
    pub(super) backups: Vec<(u32, Manifest)>,
    /// The manifests that cannot be read, with the reason, by number.
    pub(super) damaged: Vec<(u32, String)>,
    /// Numbers of all objects that are named like a manifest.
    taken: BTreeSet<u32>,
}

impl Catalog {
    pub(super) fn read(bucket: &Bucket) -> anyhow::Result<Self> {
        let mut catalog = Self::default();
        for (name, listed) in bucket.list("")? {
            let number = name.strip_suffix(".json").and_then(|number| number.parse().ok());
            let Some(number) = number.filter(|number| name_of(*number) == name) else { continue };
            catalog.taken.insert(number);
            if listed.bytes > MANIFEST_BYTES_MAX {
                continue;
            }
            match read_one(bucket, number)? {
                Some(Chosen::Whole(_, manifest)) => catalog.backups.push((number, *manifest)),
                Some(Chosen::Damaged(_, reason)) => catalog.damaged.push((number, reason)),
                None => {}
            }
        }
        sort_by_time(&mut catalog.backups, |(number, manifest)| (*number, &manifest.description));
        catalog.damaged.sort_unstable();
        Ok(catalog)
    }

    pub(super) fn descriptions(&self) -> Vec<(u32, Description)> {
        self.backups.iter().map(|(number, manifest)| (*number, manifest.description.clone())).collect()
    }

    /// Returns the newest backup, or a damaged manifest that may be newer.
    pub(super) fn newest(mut self, bucket: &Bucket) -> anyhow::Result<Chosen> {
        let clusters = BTreeSet::from_iter(self.backups.iter().map(|(_, it)| &it.description.cluster_id));
        ensure!(clusters.len() <= 1, "{bucket} has backups of several clusters; name one by its number");
        match (self.backups.pop(), self.damaged.pop()) {
            (Some((number, manifest)), damaged) if damaged.as_ref().is_none_or(|it| it.0 < number) => {
                Ok(Chosen::Whole(number, Box::new(manifest)))
            }
            (_, Some((number, reason))) => Ok(Chosen::Damaged(number, reason)),
            _ => bail!("{bucket} has no backup; `caskctl backup create {bucket}` makes one"),
        }
    }

    /// Returns the copy of this backup.
    pub(super) fn find(&self, description: &Description) -> Option<&(u32, Manifest)> {
        let identity = description.identity();
        self.backups.iter().find(|(_, manifest)| manifest.description.identity() == identity)
    }

    /// Checks that a backup of this cluster may be added. Release 8164da6 mixed clusters: the newest counts.
    pub(super) fn check_cluster(&self, bucket: &Bucket, own: &str) -> anyhow::Result<()> {
        let Some((number, newest)) = self.backups.last() else { return Ok(()) };
        let other = &newest.description.cluster_id;
        ensure!(
            other == own,
            "backup {number} in {bucket} is of another cluster ({other}, this one is {own}); use a place of \
             its own for each cluster"
        );
        Ok(())
    }

    /// Returns the number for a new backup: the wished one if it is free and fits the order of the times.
    fn number_for(&self, description: &Description, wished: Option<u32>) -> Option<u32> {
        let fits = |wished: &u32| {
            let is_in_order = |(number, other): &(u32, Manifest)| {
                (number < wished) == (other.description.order_ms() <= description.order_ms())
            };
            !self.taken.contains(wished) && self.backups.iter().all(is_in_order)
        };
        let numbers = self.backups.iter().map(|it| it.0).chain(self.damaged.iter().map(|it| it.0));
        let next = numbers.max().unwrap_or(0).checked_add(1);
        wished.filter(fits).or_else(|| (next?..=u32::MAX).find(|number| !self.taken.contains(number)))
    }

    /// Returns the number of the manifest of this backup, whole or damaged.
    fn number_of(&self, bucket: &Bucket, description: &Description) -> anyhow::Result<Option<u32>> {
        for (number, _) in &self.damaged {
            if bucket.marker(&name_of(*number))? == Some(marker_of(description)) {
                return Ok(Some(*number));
            }
        }
        Ok(self.find(description).map(|(number, _)| *number))
    }
}

/// Checks that the store lists each object of a backup, with its length.
fn check_objects(bucket: &Bucket, claim: &Claim, manifest: &Manifest) -> anyhow::Result<()> {
    let there = objects::list(bucket)?;
    for object in manifest.objects() {
        if there.get(&object.name).is_none_or(|listed| listed.bytes != object.bytes) {
            // A purge that took the claim is the better explanation.
            claim.confirm()?;
            bail!("the object store has lost {bucket}{}, or a part of it; check the store", object.name);
        }
    }
    Ok(())
}

/// Completes a backup whose objects were written or checked under this claim, and returns its number.
pub(super) fn publish(
    bucket: &Bucket,
    claim: &Claim,
    manifest: &Manifest,
    wished: Option<u32>,
) -> anyhow::Result<u32> {
    let (text, description) = (seal(manifest)?, &manifest.description);
    ensure!(text.len() as u64 <= MANIFEST_BYTES_MAX, "the backup has too many objects for one manifest");
    check_objects(bucket, claim, manifest)?;
    let marker = marker_of(description);
    for _ in 0..NUMBERS_MAX {
        let catalog = Catalog::read(bucket)?;
        claim.confirm()?;
        // An earlier upload wrote it, or a try whose answer was lost.
        if let Some((number, _)) = catalog.find(description).filter(|(_, there)| there == manifest) {
            return Ok(*number);
        }
        let own = catalog.number_of(bucket, description)?;
        if own.is_none() {
            catalog.check_cluster(bucket, &description.cluster_id)?;
        }
        let number = own.or_else(|| catalog.number_for(description, wished)).context("no number is free")?;
        let name = name_of(number);
        let put = Put { only_new: own.is_none(), ..Put::of(&name, &marker, &text) };
        if !bucket.put(put, || Ok(&text[..]))? && bucket.marker(&name)?.as_ref() != Some(&marker) {
            continue;
        }
        // A purge removes the claim before it reads the manifests: with the claim there, it reads this one.
        if own.is_none() && !claim.holds()? {
            bucket.remove(&name)?;
        }
        claim.confirm()?;
        let is_stored = match read_one(bucket, number)? {
            Some(Chosen::Whole(_, there)) => there.description.identity() == description.identity(),
            _ => false,
        };
        ensure!(is_stored, "the object store has lost {bucket}{name}, or a part of it; check the store");
        return Ok(number);
    }
    bail!("other commands took {NUMBERS_MAX} numbers in {bucket}, one after another; repeat the command")
}
