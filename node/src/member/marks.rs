//! The mark of this node's directory, and the last marks that the other members reported: the evidence that a
//! directory went back ([`caskade_cluster::state::starts`]).
//!
//! ```text
//! store/marks.kept | "CASKMRK1" 8 | crc u32 of the rest, little-endian | bincode of `Kept` |
//! from protocol 5  | "CASKMRK2" 8 | the same | bincode of `Confirmed` |
//! ```
//! Invariant: a mark is reported only once it is durable, so that no crash makes a directory look older. A
//! damaged file is evidence of nothing. The file exists from version 2 of the peer protocol on.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::time::{Duration, UNIX_EPOCH};

use caskade_base::host::blocking;
use caskade_base::id::NodeId;
use caskade_base::sealed;
use caskade_cluster::net::wire;
use caskade_cluster::state::ClusterState;
use caskade_cluster::state::starts::Mark;
use caskade_data::{Confirmed, Plane};
use caskade_engine::replicated::Store;
use caskade_engine::slots::all_partitions;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

/// Name of the store's metadata entry.
const NAME: &str = "marks";
const MAGIC: [u8; 8] = *b"CASKMRK1";
const MAGIC_CONFIRMED: [u8; 8] = *b"CASKMRK2";
/// Time for which an idle node does not record that it still serves, in milliseconds.
const SERVED_STEP_MS: u64 = 60_000;
/// Maximum of bytes that the decoded file takes. A larger file counts as damaged.
const KEPT_BYTES_MAX: usize = 1 << 20;

/// Contents of the file.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Kept {
    /// The mark of this directory.
    own: u64,
    /// Time at which the file system created the node's key file, if it reports one.
    born: Option<Duration>,
    /// The last mark of each other member.
    reported: BTreeMap<NodeId, Mark>,
    /// The progress of the data plane. It shares this file, so that it needs no sync of its own.
    #[serde(skip)]
    confirmed: Option<Confirmed>,
}

impl Kept {
    fn encode(&self) -> Vec<u8> {
        match &self.confirmed {
            None => sealed::encode_crc_first(MAGIC, &wire::encode(self)),
            Some(confirmed) => sealed::encode_crc_first(MAGIC_CONFIRMED, &wire::encode(&(self, confirmed))),
        }
    }

    fn decode(bytes: &[u8]) -> Option<Self> {
        if let Some(body) = sealed::decode_crc_first(MAGIC, bytes) {
            return wire::decode::<Self, KEPT_BYTES_MAX>(body).ok();
        }
        let body = sealed::decode_crc_first(MAGIC_CONFIRMED, bytes)?;
        let (kept, confirmed) = wire::decode::<(Self, Confirmed), KEPT_BYTES_MAX>(body).ok()?;
        Some(Self { confirmed: Some(confirmed), ..kept })
    }
}

/// The marks that this node knows.
pub(super) struct Marks {
    /// Contents of the next write; `own` is the durable mark.
    kept: Mutex<Kept>,
    /// Contents of the last write, and the store's count of appends then. Locked during a write.
    written: Mutex<(Kept, u64)>,
    /// The members that have reported a mark to this process.
    heard: Mutex<BTreeSet<NodeId>>,
    /// Whether the file was whole, or did not exist.
    is_readable: bool,
    /// The present value for [`Kept::born`].
    born: Option<Duration>,
}

impl Marks {
    /// Reads the file. Blocks.
    pub(super) fn load(engine: &Store, data_dir: &Path) -> Self {
        let kept = match engine.read_metadata(NAME) {
            Ok(None) => Some(Kept::default()),
            Ok(Some(bytes)) => Kept::decode(&bytes),
            Err(_) => None,
        };
        let is_readable = kept.is_some();
        if !is_readable {
            tracing::warn!("cannot read `marks.kept`; this start cannot detect an older copy of a directory");
        }
        // A node never replaces its key file, and no copy of a file keeps the time of its creation.
        let created = std::fs::metadata(data_dir.join("node.key")).and_then(|file| file.created());
        let born = created.ok().and_then(|time| time.duration_since(UNIX_EPOCH).ok());
        let kept = kept.unwrap_or_default();
        Self {
            written: Mutex::new((kept.clone(), 0)),
            kept: Mutex::new(kept),
            heard: Mutex::default(),
            is_readable,
            born,
        }
    }

    /// Reads the file, and gives the data plane its former progress. Blocks.
    pub(super) fn restore(plane: &Plane, data_dir: &Path, wall_ms: u64) -> Self {
        let marks = Self::load(plane.engine(), data_dir);
        marks.kept.lock().confirmed.take().iter().for_each(|former| plane.redundancy().restore(former));
        // The mark of its first start then has a time, even if the node dies before the next save.
        if marks.found() == Some(0)
            && all_partitions().all(|it| plane.engine().partition_stats(it).highest_version == 0)
        {
            plane.redundancy().restore(&Confirmed { served_ms: wall_ms, ..Confirmed::default() });
        }
        marks
    }

    /// Returns the durable mark of this directory.
    pub(super) fn own(&self) -> u64 {
        self.kept.lock().own
    }

    /// Returns the durable mark, unless the file was damaged.
    pub(super) fn found(&self) -> Option<u64> {
        self.is_readable.then(|| self.own())
    }

    /// Returns whether the directory was copied file by file since its node last had a role.
    pub(super) fn is_copy(&self) -> bool {
        self.kept.lock().born.zip(self.born).is_some_and(|(then, now)| then != now)
    }

    /// Makes the present files the original ones, once the cluster knows of this start.
    pub(super) fn adopt_files(&self) {
        self.kept.lock().born = self.born;
    }

    /// Returns the last mark that a member reported.
    pub(super) fn reported(&self, node: NodeId) -> Option<Mark> {
        self.kept.lock().reported.get(&node).copied()
    }

    /// Returns whether a member has reported a mark since this process began.
    pub(super) fn has_heard(&self, node: NodeId) -> bool {
        self.heard.lock().contains(&node)
    }

    /// Records a member's mark, if `followed` has its start: the former mark was compared with that start.
    pub(super) fn note(&self, followed: &ClusterState, node: NodeId, mark: Mark) {
        self.heard.lock().insert(node);
        if self.reported(node) != Some(mark)
            && followed.starts(node).last().is_some_and(|start| start.incarnation == mark.incarnation)
        {
            let reported = &mut self.kept.lock().reported;
            if reported.insert(node, mark).is_none() {
                reported.retain(|node, _| followed.members.contains_key(node));
            }
        }
    }

    /// Writes the file if anything has changed. The own mark grows if the store has, or with `advance`.
    /// Blocks; after a failure the next call tries again.
    pub(super) fn save(&self, plane: &Plane, advance: bool) {
        let progress = || Some(plane.redundancy().progress());
        self.save_with(plane.engine(), advance, progress);
    }

    fn save_with(&self, engine: &Store, advance: bool, progress: impl FnOnce() -> Option<Confirmed>) {
        blocking(|| {
            let mut written = self.written.lock();
            let (mut next, appends) = (self.kept.lock().clone(), engine.stats().appends);
            next.own += u64::from(advance || appends != written.1);
            let progress = progress();
            let is_known = |(new, old): (&Confirmed, &Confirmed)| {
                new.versions == old.versions && new.served_ms.abs_diff(old.served_ms) < SERVED_STEP_MS
            };
            next.confirmed.clone_from(&written.0.confirmed);
            if next == written.0
                && (progress.is_none()
                    || progress.as_ref().zip(next.confirmed.as_ref()).is_some_and(is_known))
            {
                return;
            }
            next.confirmed = progress.or(next.confirmed);
            match engine.write_metadata(NAME, &next.encode()) {
                Ok(()) => {
                    self.kept.lock().own = next.own;
                    *written = (next, appends);
                }
                Err(error) => tracing::debug!(%error, "cannot record the marks of directories; retrying"),
            }
        });
    }
}

#[cfg(test)]
mod tests {
    use caskade_engine::Options;

    use super::*;

    #[test]
    fn mark_survives_a_restart_and_a_damaged_file_proves_nothing() {
        let dir = tempfile::tempdir().unwrap();
        let (engine, _) = Store::open(Options::new(dir.path())).unwrap();
        let marks = Marks::load(&engine, dir.path());
        marks.save_with(&engine, true, || None);
        marks.save_with(&engine, false, || Some(Confirmed::default()));
        assert_eq!(Marks::load(&engine, dir.path()).found(), Some(1), "an idle store keeps its mark");
        let mut bytes = engine.read_metadata(NAME).unwrap().unwrap();
        *bytes.last_mut().unwrap() ^= 1;
        engine.write_metadata(NAME, &bytes).unwrap();
        assert_eq!(Marks::load(&engine, dir.path()).found(), None);
    }
}
