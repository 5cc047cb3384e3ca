//! Gives a new primary its first notes of [owners](super::owners) without two disk requests for each
//! collection: reads all anchors in the order of the files, and then all their heads.
//!
//! Invariant: a survey only finds anchors in use. It leaves all others to the pass that follows it.

use caskade_engine::Record;
use caskade_engine::replicated::{FileWalk, Store, position_of};
use caskade_engine::slots::partition_of;
use caskade_engine::spaces::{Space, TreeId, tree_of};

use super::owners::Owners;
use crate::id::Partition;
use crate::kv::collection::{Anchor, Head, Stage};
use crate::kv::is_head;
use crate::partition::Owned;

/// Number of the roots from which on a survey pays.
const ROOTS_MIN: u64 = 64;

/// Position and version of an anchor, and its tree id. As bytes, that needs no padding.
type AnchorNote = ((u64, u64), [u8; size_of::<TreeId>()]);

pub(super) struct Survey {
    /// `None` once they are read.
    anchors: Option<FileWalk<()>>,
    heads: FileWalk<AnchorNote>,
}

impl Survey {
    /// Returns `None` if these partitions have few roots, or cached ones. Blocks.
    pub(super) fn begin(engine: &Store, partitions: &[Partition]) -> Option<Self> {
        let roots: u64 = partitions.iter().map(|it| engine.space_stats(*it, Space::Roots).live_keys).sum();
        (roots >= ROOTS_MIN).then_some(())?;
        let mut anchors: FileWalk<()> = FileWalk::default();
        partitions.iter().for_each(|partition| anchors.add_space(engine, (*partition, Space::Roots), ()));
        anchors.has_cold(engine).then(|| Self { anchors: Some(anchors), heads: FileWalk::default() })
    }

    /// Reads one stretch of a file. Returns the number of its records; `None` after the last one. Blocks.
    pub(super) fn step(&mut self, engine: &Store, owners: &Owners) -> Option<usize> {
        if let Some(anchors) = self.anchors.as_mut().and_then(|walk| walk.step(engine)) {
            for (anchor, note) in anchors.iter().filter_map(|(record, ())| anchor_in(record)) {
                self.heads.add_key(engine, &anchor.owner, note);
            }
            return Some(anchors.len());
        }
        self.anchors = None;
        let heads: Vec<(Record, AnchorNote)> = self.heads.step(engine)?;
        for (record, (anchor, id)) in &heads {
            let head: Option<Head> =
                record.value.as_ref().filter(|_| is_head(record.user_flags)).and_then(Head::decode);
            if head.and_then(|head| head.paging).is_some_and(|paging| paging.id.to_be_bytes() == *id) {
                let owned = Owned { anchor: *anchor, head: (position_of(&record.key), record.version) };
                owners.note(partition_of(&record.key), &[owned]);
            }
        }
        Some(heads.len())
    }
}

/// Returns `None` for a scrap, and for a stage, whose end depends on the time.
fn anchor_in(record: &Record) -> Option<(Anchor, AnchorNote)> {
    let (id, None) = tree_of(&record.key)? else { return None };
    let value = record.value.as_ref().filter(|value| Stage::decode(value).is_none())?;
    Some((Anchor::decode(value)?, ((position_of(&record.key), record.version), id.to_be_bytes())))
}
