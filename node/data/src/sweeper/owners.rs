//! The anchors that the sweeper has found in use, so that it reads none of them again while nothing changes.
//!
//! Invariant: an anchor is passed over only while the keydir has the two versions that the sweeper has
//! judged. No version has two contents, so failovers do no harm. A new primary has no notes.

use std::collections::BTreeMap;

use caskade_base::id::Partition;
use caskade_engine::replicated::{LiveEntry, Store};
use parking_lot::Mutex;

use crate::partition::Owned;

/// By partition, and by the position of the anchor.
#[derive(Default)]
pub(super) struct Owners(Mutex<BTreeMap<Partition, BTreeMap<u64, Note>>>);

/// The version of an anchor, and position and version of its owner's head.
type Note = (u64, (u64, u64));

impl Owners {
    pub(super) fn note(&self, partition: Partition, found: &[Owned]) {
        let notes =
            found.iter().map(|Owned { anchor: (position, version), head }| (*position, (*version, *head)));
        self.0.lock().entry(partition).or_default().extend(notes);
    }

    /// Returns whether a partition has had no pass since this node serves it, and notes that it gets one.
    pub(super) fn is_new(&self, partition: Partition) -> bool {
        let mut all = self.0.lock();
        !all.contains_key(&partition) && all.insert(partition, BTreeMap::new()).is_none()
    }

    /// Returns whether a root is an anchor with a note that still holds.
    pub(super) fn holds(&self, engine: &Store, partition: Partition, root: &LiveEntry) -> bool {
        let note = self.0.lock().get(&partition).and_then(|notes| notes.get(&root.position).copied());
        note.is_some_and(|(version, head)| {
            version == root.version && engine.has_version(partition, head.0, head.1)
        })
    }

    /// Drops the notes that no longer hold between two positions, where the partition has the `listed` roots.
    /// Returns the positions of the roots without a note.
    pub(super) fn forget_changed(
        &self,
        engine: &Store,
        partition: Partition,
        (from, next): (u64, Option<u64>),
        listed: &[LiveEntry],
    ) -> Vec<u64> {
        let mut all = self.0.lock();
        let notes = all.entry(partition).or_default();
        let is_changed = |anchor: &u64, (version, (head, head_version)): &mut Note| {
            let first = listed.partition_point(|root| root.position < *anchor);
            // A position that two roots share keeps no note.
            let mut roots = listed[first..].iter().take_while(|root| root.position == *anchor);
            let is_same = roots.next().is_some_and(|root| root.version == *version) && roots.next().is_none();
            !is_same || !engine.has_version(partition, *head, *head_version)
        };
        notes.extract_if(from..=next.map_or(u64::MAX, |next| next - 1), is_changed).for_each(drop);
        let mut unknown =
            Vec::from_iter(listed.iter().map(|root| root.position).filter(|it| !notes.contains_key(it)));
        unknown.dedup();
        unknown
    }

    /// Drops the notes of the other partitions.
    pub(super) fn retain(&self, is_kept: impl Fn(Partition) -> bool) {
        let partitions = Vec::from_iter(self.0.lock().keys().copied());
        partitions.into_iter().filter(|it| !is_kept(*it)).for_each(|it| drop(self.0.lock().remove(&it)));
    }
}
