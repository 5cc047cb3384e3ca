//! The description of one backup, and the checksum with which a JSON document guards itself.
//!
//! ```text
//! {
//!   "sha256": "<64 hexadecimal digits: the SHA-256 of all bytes after them>",
//!   "format": 3, ...
//! ```
//!
//! Release 8164da6 writes neither checksum nor id. A description with an id and no checksum is damaged.

use anyhow::{Context as _, bail, ensure};
use caskade_api::MemberStatus;
use caskade_api::databases::Databases;
use caskade_api::sorting::IndexSort;
use caskade_engine::slots::all_partitions;
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};

/// Version of the layout of a backup and of [`Description`]. Version 1 has only strings of database 0.
/// Version 3 has zstd blocks, which an older `caskctl` would report as damage.
pub(super) const FORMAT: u32 = 3;
/// Bytes of a sealed document before its checksum.
const SEAL_BEGIN: &[u8] = b"{\n  \"sha256\": \"";
const SEAL_DIGITS: usize = 64;

/// The description of one backup.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct Description {
    pub(super) format: u32,
    /// Random name of the backup, equal in all its copies; empty in those of release 8164da6.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub(super) id: String,
    /// Compression of the snapshot's data files; a file that would not shrink is as it was.
    pub(super) compression: String,
    /// Times on the clock of the machine that made the backup, in milliseconds since 1970.
    pub(super) began_ms: u64,
    pub(super) ended_ms: u64,
    /// Cluster time of the one moment whose state the backup has; `None`: each partition is of another one.
    pub(super) moment_ms: Option<u64>,
    /// Cluster time at the begin of the backup; `None`: the node did not report it.
    pub(super) cluster_ms: Option<u64>,
    /// Time of the newest backup that its place had at its begin: it is newer, whatever the clocks showed.
    pub(super) follows_ms: Option<u64>,
    /// Id of the cluster, and the number of its takeovers.
    pub(super) cluster_id: String,
    pub(super) generation: u32,
    /// Version of the node that described the cluster.
    pub(super) build: String,
    pub(super) replication_factor: u8,
    pub(super) members: Vec<MemberStatus>,
    /// Settings, users, functions and ring, each as a node answered it.
    #[serde(default)]
    pub(super) setup: serde_json::Map<String, serde_json::Value>,
    /// The numbers by which clients selected the stored databases.
    #[serde(default)]
    pub(super) databases: Databases,
    /// Number of the collections that lacked a page in the cluster already.
    #[serde(default)]
    pub(super) damaged_collections: u64,
    /// Number of live keys of clients: see [`Description::counts_reserved_keys`].
    pub(super) keys: u64,
    /// Number of those that are the second copy of a move, and so are not shown.
    #[serde(default)]
    pub(super) spare_keys: u64,
    /// Bytes of the keys' records.
    pub(super) bytes: u64,
    pub(super) partitions: Vec<PartitionState>,
}

/// The state of a partition that a backup has.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct PartitionState {
    /// Version of its last write.
    pub(super) version: u64,
    /// Digest of keys and versions, as the primary computed it at that version.
    pub(super) digest: u64,
}

impl Description {
    pub(super) fn shown_keys(&self) -> u64 {
        self.keys.saturating_sub(self.spare_keys)
    }

    /// Returns the text of the description, with its checksum.
    pub(super) fn encode(&self) -> anyhow::Result<Vec<u8>> {
        seal(self)
    }

    /// Reads a description of this release or of an earlier one.
    ///
    /// # Errors
    /// The text is damaged, of another program or of another format.
    pub(super) fn decode(text: &[u8]) -> anyhow::Result<Self> {
        let is_sealed = check_seal(text)?;
        let found: Self = serde_json::from_slice(text).context("it is damaged, or of another program")?;
        found.check(is_sealed)?;
        Ok(found)
    }

    /// Checks a description that was part of a document, of which [`check_seal`] returned `is_sealed`.
    pub(super) fn check(&self, is_sealed: bool) -> anyhow::Result<()> {
        ensure!(
            matches!(self.format, 1..=FORMAT),
            "it has format {}; this caskctl reads formats 1 to {FORMAT}",
            self.format
        );
        ensure!(is_sealed || self.id.is_empty(), "it is damaged: it has lost its checksum");
        ensure!(self.partitions.len() == all_partitions().len(), "it is damaged: it lacks partitions");
        Ok(())
    }

    /// Returns a text that is equal in the copies of one backup, and in no other backup.
    pub(super) fn identity(&self) -> String {
        if self.id.is_empty() {
            format!("{}-{}-{}", self.cluster_id, self.began_ms, self.ended_ms)
        } else {
            self.id.clone()
        }
    }

    /// Returns whether `keys` includes the records that only nodes use, as in backups of release 8164da6.
    pub(super) fn counts_reserved_keys(&self) -> bool {
        self.id.is_empty()
    }

    /// Returns the time of the backup in milliseconds since 1970: cluster time, if the backup has it.
    pub(super) fn time_ms(&self) -> u64 {
        self.moment_ms.or(self.cluster_ms).unwrap_or(self.began_ms)
    }

    /// Returns the time by which backups are ordered, the newest last.
    pub(super) fn order_ms(&self) -> u64 {
        self.time_ms().max(self.follows_ms.map_or(0, |earlier| earlier.saturating_add(1)))
    }

    /// Orders a new backup after those that its place had at its begin.
    pub(super) fn follow<'a>(&mut self, earlier: impl IntoIterator<Item = &'a Self>) {
        self.follows_ms = earlier.into_iter().map(Self::order_ms).max();
    }
}

/// Orders backups by their time, the newest last. `of` returns number and description of an item.
pub(super) fn sort_by_time<T>(backups: &mut [T], of: impl Fn(&T) -> (u32, &Description)) {
    backups.index_sort_by_key(|backup| {
        let (number, description) = of(backup);
        (description.order_ms(), number)
    });
}

/// Returns a struct as JSON whose first field is the checksum of the rest.
pub(super) fn seal(document: &impl Serialize) -> anyhow::Result<Vec<u8>> {
    let text = serde_json::to_vec_pretty(document)?;
    let Some(fields) = text.strip_prefix(b"{\n") else { bail!("a document without fields has no checksum") };
    let rest = [b"\",\n", fields, b"\n"].concat();
    Ok([SEAL_BEGIN, sha256(&rest).as_bytes(), &rest].concat())
}

/// Returns whether a text begins like a result of [`seal`].
pub(super) fn is_sealed(text: &[u8]) -> bool {
    text.starts_with(SEAL_BEGIN)
}

/// Returns whether a text has a checksum.
///
/// # Errors
/// It has one, which does not match.
pub(super) fn check_seal(text: &[u8]) -> anyhow::Result<bool> {
    if !is_sealed(text) {
        return Ok(false);
    }
    let parts = text.get(SEAL_BEGIN.len()..).and_then(|sealed| sealed.split_at_checked(SEAL_DIGITS));
    let matches = parts.is_some_and(|(sum, rest)| sum == sha256(rest).as_bytes());
    ensure!(matches, "it is damaged: its checksum does not match");
    Ok(true)
}

fn sha256(bytes: &[u8]) -> String {
    hex::encode(Sha256::digest(bytes))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn description(id: &str) -> Description {
        let partitions = vec![PartitionState::default(); all_partitions().len()];
        Description { format: FORMAT, id: id.to_owned(), partitions, ..Description::default() }
    }

    #[test]
    fn description_reads_back_and_no_flipped_bit_or_cut_passes() {
        let text = description("a1").encode().unwrap();
        assert_eq!(Description::decode(&text).unwrap(), description("a1"));
        for bit in (0..200 * 8).step_by(3).chain((0..text.len() * 8).step_by(9973)) {
            let mut flipped = text.clone();
            flipped[bit / 8] ^= 1 << (bit % 8);
            assert!(Description::decode(&flipped).is_err(), "bit {bit}");
            assert!(Description::decode(&text[..bit / 8]).is_err(), "cut at {}", bit / 8);
        }
    }

    #[test]
    fn only_a_description_without_an_id_needs_no_checksum() {
        let decode = |id| Description::decode(&serde_json::to_vec(&description(id)).unwrap());
        assert!(decode("").is_ok() && decode("a1").is_err());
    }

    #[test]
    fn cluster_time_orders_backups_and_a_new_one_follows_one_from_the_future() {
        let of = |began_ms, moment_ms| Description { began_ms, moment_ms, ..description("") };
        let mut backups = vec![(1, of(0, Some(30))), (2, of(99, Some(10))), (3, of(20, None))];
        let mut new = of(0, Some(15));
        new.follow(backups.iter().map(|(_, description)| description));
        backups.insert(0, (0, new));
        sort_by_time(&mut backups, |(number, description)| (*number, description));
        assert_eq!(backups.iter().map(|(number, _)| *number).collect::<Vec<_>>(), [2, 3, 1, 0]);
    }
}
