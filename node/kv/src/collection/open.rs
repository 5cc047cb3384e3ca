//! A decoded collection between the commands of a transaction.
//!
//! Invariant: it never changes. A command works on a [`Collection`] that shares its nodes, so a command that
//! stops, and a run that is void, leave no trace.

use bytes::Bytes;
use caskade_engine::slots::{Partition, partition_of};

use super::{Collection, Head, Kind, NUMBERS, PAGE_BYTES_MIN, Paging, Source, TREES, Tree};
use crate::tree::{Content, Pages};
use crate::{NewEntry, Stop};

#[derive(Clone, Debug)]
pub(crate) struct Open {
    trees: [Content; TREES],
    numbers: [u64; NUMBERS],
    alarm_ms: u64,
    stored_alarm_ms: u64,
    kind: Kind,
    partition: Partition,
    paging: Option<Paging>,
    /// Whether it has yet to be stored. The record of its key then has no value.
    pub(crate) is_changed: bool,
}

impl Open {
    pub(super) fn empty(key: &Bytes, kind: Kind) -> Self {
        let (trees, numbers, alarm_ms, stored_alarm_ms, paging, is_changed) = Default::default();
        Self {
            trees,
            numbers,
            alarm_ms,
            stored_alarm_ms,
            kind,
            partition: partition_of(key),
            paging,
            is_changed,
        }
    }

    /// Decodes a head.
    pub(crate) fn of_head(key: &Bytes, entry: &NewEntry) -> Result<Self, Stop> {
        let (kind, head) = Kind::of(entry.user_flags).zip(Head::decode(&entry.value)).ok_or(Stop::Damaged)?;
        let Head { alarm_ms, numbers, paging, trees } = head;
        let mut open =
            Self { numbers, alarm_ms, stored_alarm_ms: alarm_ms, paging, ..Self::empty(key, kind) };
        for (tree, stored) in open.trees.iter_mut().zip(trees) {
            *tree = Content::decode(stored).ok_or(Stop::Damaged)?;
        }
        Ok(open)
    }

    /// Keeps the changes of a command.
    pub(crate) fn of_changed(collection: Collection<'_>) -> Self {
        let Collection { trees, numbers, alarm_ms, stored_alarm_ms, kind, partition, paging, .. } =
            collection;
        let trees = trees.map(Tree::into_content);
        Self { trees, numbers, alarm_ms, stored_alarm_ms, kind, partition, paging, is_changed: true }
    }

    /// Returns the collection for a command. `page_bytes`: see [`PAGE_BYTES`](super::PAGE_BYTES).
    pub(crate) fn lend<'a>(
        self,
        (key, expiry_ms): (&Bytes, u64),
        source: &'a dyn Source,
        page_bytes: u32,
    ) -> Collection<'a> {
        let Self { trees, numbers, alarm_ms, stored_alarm_ms, kind, partition, paging, .. } = self;
        let id = paging.as_ref().map_or(0, |paging| paging.id);
        let pages = Pages { source, partition, id, page_bytes: page_bytes.max(PAGE_BYTES_MIN) as usize };
        let (trees, key) = (trees.map(|content| Tree::of(pages, content)), key.clone());
        Collection { trees, numbers, expiry_ms, alarm_ms, key, kind, stored_alarm_ms, partition, paging }
    }

    /// Returns the stored bytes of the items of all its trees.
    pub(crate) fn bytes(&self) -> u64 {
        self.trees.iter().map(Content::bytes).sum()
    }
}
