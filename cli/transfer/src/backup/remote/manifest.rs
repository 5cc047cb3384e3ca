//! The manifest of a backup in an object store: a JSON document with its checksum.
//!
//! An uploaded backup has `files`, as in release 8164da6; one that was created in the store has `chain`.
//! Rejects names that lead out of a backup's directory, or to objects outside of the two folders.

use std::collections::BTreeSet;
use std::path::Path;

use anyhow::{Context as _, ensure};
use caskade_engine::slots::{Partition, all_partitions};
use serde::{Deserialize, Serialize};

use super::super::description::{Description, check_seal};
use crate::mirror::continuity::Era;

/// The folders with the objects of backups.
pub(super) const FILES: &str = "files/";
pub(super) const SEGMENTS: &str = "segments/";
const SUM_DIGITS: usize = 64;
/// Digits of a random name.
pub(super) const ID_DIGITS: usize = 32;

/// Returns the name of a backup's manifest.
pub(super) fn name_of(number: u32) -> String {
    format!("{number}.json")
}

/// Returns a name that nothing else has.
pub(super) fn random_id() -> String {
    format!("{:032x}", rand::random::<u128>())
}

/// Returns whether a text consists of this many lower-case hexadecimal digits.
pub(super) fn is_hex(text: &str, digits: usize) -> bool {
    text.len() == digits && text.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'))
}

/// Returns whether an object of a backup can have this name. That proves nothing about its owner.
pub(super) fn is_name_of_object(name: &str) -> bool {
    let Some(name) = name.strip_prefix(FILES).or(name.strip_prefix(SEGMENTS)) else { return false };
    match name.split_once('.') {
        Some((sum, copy)) => is_hex(sum, SUM_DIGITS) && is_hex(copy, ID_DIGITS),
        None => is_hex(name, SUM_DIGITS),
    }
}

/// An object that a backup needs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Object {
    pub(super) name: String,
    pub(super) bytes: u64,
    /// SHA-256 of its content, in hexadecimal digits.
    pub(super) sum: String,
}

/// A file of an uploaded backup.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct BackupFile {
    pub(super) name: String,
    pub(super) bytes: u64,
    pub(super) sum: String,
    /// End of its object's name, where the plain name was not free.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) copy: Option<String>,
}

impl BackupFile {
    pub(super) fn object(&self) -> Object {
        let copy = self.copy.as_ref().map(|copy| format!(".{copy}")).unwrap_or_default();
        Object { name: format!("{FILES}{}{copy}", self.sum), bytes: self.bytes, sum: self.sum.clone() }
    }
}

/// An object with records.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Segment {
    pub(super) sum: String,
    pub(super) bytes: u64,
    /// Bytes of all its records, as a description counts them.
    pub(super) record_bytes: u64,
    /// The partitions whose records count; the others were copied again since.
    pub(super) partitions: Partitions,
}

impl Segment {
    pub(super) fn object(&self) -> Object {
        Object { name: format!("{SEGMENTS}{}", self.sum), bytes: self.bytes, sum: self.sum.clone() }
    }
}

/// Partitions; in JSON one text, which is shorter than an array with a line for each.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub(super) struct Partitions(pub(super) BTreeSet<Partition>);

impl TryFrom<String> for Partitions {
    type Error = &'static str;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        let parse = |word: &str| word.parse().ok().filter(|partition| all_partitions().contains(partition));
        text.split(' ').map(parse).collect::<Option<_>>().map(Self).ok_or("a partition is wrong")
    }
}

impl From<Partitions> for String {
    fn from(partitions: Partitions) -> Self {
        Vec::from_iter(partitions.0.iter().map(Partition::to_string)).join(" ")
    }
}

/// The segments of a backup, in the order in which they were written.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Chain {
    pub(super) segments: Vec<Segment>,
    /// Number of commands that wrote them.
    pub(super) runs: u32,
    /// The cluster at the last of these commands.
    pub(super) origin: Origin,
}

/// A cluster, as far as it decides whether a version still has the content that it had.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Origin {
    pub(super) cluster_id: String,
    #[serde(flatten)]
    pub(super) era: Era,
    /// The `run_id` of each node; empty if the user may not ask for it.
    pub(super) processes: Vec<String>,
}

impl Origin {
    /// Returns whether this is a later state of `earlier`. After a takeover, or a start of all nodes from
    /// older copies of their directories, versions are used again; a process that has run since excludes the
    /// latter.
    pub(super) fn continues(&self, earlier: &Self) -> bool {
        self.cluster_id == earlier.cluster_id
            && self.era == earlier.era
            && (self.processes.is_empty() || self.processes.iter().any(|it| earlier.processes.contains(it)))
    }
}

impl Chain {
    pub(super) fn objects(&self) -> Vec<Object> {
        self.segments.iter().map(Segment::object).collect()
    }

    /// Drops the records of a partition, and the segments that have no others.
    pub(super) fn forget(&mut self, partition: Partition) {
        self.segments.retain_mut(|segment| {
            segment.partitions.0.remove(&partition);
            !segment.partitions.0.is_empty()
        });
    }
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct Manifest {
    pub(super) description: Description,
    /// Absent beside a chain, so that release 8164da6 rejects the backup and does not take it for empty.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) files: Option<Vec<BackupFile>>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) chain: Option<Chain>,
}

impl Manifest {
    /// Reads a manifest of this release or of an earlier one.
    pub(super) fn decode(text: &[u8]) -> anyhow::Result<Self> {
        let is_sealed = check_seal(text)?;
        let found: Self = serde_json::from_slice(text).context("it is damaged, or of another program")?;
        found.description.check(is_sealed)?;
        ensure!(found.files.is_some() != found.chain.is_some(), "it is damaged: it names no objects");
        let is_plain = |file: &BackupFile| Path::new(&file.name).file_name() == Some(file.name.as_ref());
        let are_right = found.files.iter().flatten().all(is_plain)
            && found.objects().iter().all(|object| is_name_of_object(&object.name));
        ensure!(are_right, "it is damaged: it has wrong names of files");
        Ok(found)
    }

    /// Returns its objects, in the order of its files or segments.
    pub(super) fn objects(&self) -> Vec<Object> {
        let files = self.files.iter().flatten().map(BackupFile::object);
        files.chain(self.chain.iter().flat_map(Chain::objects)).collect()
    }
}
