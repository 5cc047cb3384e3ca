//! Finds the owners of many cold anchors without two disk requests for each: reads the anchors in the order
//! of the files, and then their owners.
//!
//! Invariant: a survey only advises. It leaves out records that lie far apart, and those that it returns may
//! have been replaced. So a walk through the anchors follows it.

use bytes::Bytes;
use caskade_base::id::Partition;
use caskade_engine::replicated::{FileWalk, LiveEntry, Store};
use caskade_engine::slots::partition_of;
use caskade_engine::spaces::{Space, TreeId, anchor_key, tree_of};
use caskade_engine::{Record, Version};
use caskade_kv::collection::{Anchor, Head, Stage};
use caskade_kv::is_head;

/// Number of the roots from which on a survey may pay.
pub(crate) const ROOTS_MIN: usize = 64;

/// An anchor whose owner is still to be read.
#[derive(Clone, Copy)]
struct AnchorNote {
    version: Version,
    /// As bytes, it needs no padding.
    id: [u8; size_of::<TreeId>()],
    /// Begin and length of its value in [`Survey::values`].
    value: (u32, u32),
}

/// An anchor and the record of its owner.
pub(crate) struct Surveyed {
    pub(crate) id: TreeId,
    pub(crate) anchor: Record,
    /// `None`: the store has none, not even a tombstone.
    pub(crate) owner: Option<Record>,
}

pub(crate) struct Survey {
    /// `None` once they are read.
    anchors: Option<FileWalk<()>>,
    owners: FileWalk<AnchorNote>,
    values: Vec<u8>,
}

impl Survey {
    /// Begins a survey of the wanted roots of these partitions; `None` if they are few, or cached. Blocks.
    pub(crate) fn begin(
        engine: &Store,
        partitions: impl IntoIterator<Item = Partition>,
        is_wanted: impl Fn(Partition, &LiveEntry) -> bool,
    ) -> Option<Self> {
        let mut anchors: FileWalk<()> = FileWalk::default();
        for partition in partitions {
            anchors.add_space(engine, (partition, Space::Roots), |root| {
                is_wanted(partition, root).then_some(())
            });
        }
        let pays = anchors.left() >= ROOTS_MIN && anchors.has_cold(engine);
        pays.then(|| Self { anchors: Some(anchors), owners: FileWalk::default(), values: Vec::new() })
    }

    /// Reads one stretch of a file; `None` after the last one. Blocks.
    pub(crate) fn step(&mut self, engine: &Store) -> Option<Vec<Surveyed>> {
        if let Some(anchors) = self.anchors.as_mut().and_then(|walk| walk.step(engine)) {
            return Some(anchors.into_iter().filter_map(|(root, ())| self.follow(engine, root)).collect());
        }
        self.anchors = None;
        let owners = self.owners.step(engine)?;
        Some(owners.into_iter().filter_map(|(owner, note)| self.with_anchor(owner, note)).collect())
    }

    /// Queues the owner of an anchor, or returns the anchor if it has none. Passes over a scrap, and a stage,
    /// whose end depends on the time.
    fn follow(&mut self, engine: &Store, root: Record) -> Option<Surveyed> {
        let (id, None) = tree_of(&root.key)? else { return None };
        let value = root.value.as_ref().filter(|value| Stage::decode(value).is_none())?;
        let place = (u32::try_from(self.values.len()).ok()?, value.len() as u32);
        let note = AnchorNote { version: root.version, id: id.to_be_bytes(), value: place };
        if self.owners.add_key(engine, &Anchor::decode(value)?.owner, note) == 0 {
            return Some(Surveyed { id, anchor: root, owner: None });
        }
        self.values.extend_from_slice(value);
        None
    }

    /// Returns `None` for another key at the position of the owner.
    fn with_anchor(&self, owner: Record, AnchorNote { version, id, value }: AnchorNote) -> Option<Surveyed> {
        let value = Bytes::copy_from_slice(&self.values[value.0 as usize..][..value.1 as usize]);
        (Anchor::decode(&value)?.owner == owner.key).then_some(())?;
        let id = TreeId::from_be_bytes(id);
        let key = anchor_key(partition_of(&owner.key), id).into();
        let anchor = Record { key, version, expiry_ms: 0, user_flags: 0, value: Some(value) };
        Some(Surveyed { id, anchor, owner: Some(owner) })
    }
}

/// Returns the tree of a record that is a head with pages.
pub(crate) fn tree_in(record: &Record) -> Option<TreeId> {
    let value = record.value.as_ref().filter(|_| is_head(record.user_flags))?;
    Some(Head::decode(value)?.paging?.id)
}
