//! Takes the collections among the writes that a store has lost (R5), each by its head.
//!
//! The source is a syncing replica, so it may lack pages, and it may fail at any moment. Invariant: a newer
//! head is stored only if every page that it reaches is here or at the source, and no record of its tree is
//! stored without it. Otherwise the collection keeps its older state, as a string whose write is lost.

use std::collections::BTreeMap;

use bytes::Bytes;
use caskade_engine::Record;
use caskade_engine::spaces::{TreeId, anchor_key, page_key, tree_of};

use crate::data::copy::head_of;
use crate::id::Partition;
use crate::kv::collection::{Anchor, PageWalk};
use crate::partition::{BATCH_BYTES_MAX, batch_bytes};

/// Pages that are read between two pauses for other tasks.
const PAGES_PER_TURN: u32 = 256;

/// Position and version of a record.
pub(super) type Place = (u64, u64);

/// The two copies of a partition.
pub(super) trait Copies {
    /// Reason why a call failed.
    type Error;

    /// Returns this store's record of a key; `None` also if it is damaged.
    fn own(&self, key: &[u8]) -> Result<Option<Record>, Self::Error>;

    /// Returns a record of the source.
    async fn fetch(&self, place: Place) -> Result<Record, Self::Error>;

    /// Stores records as one batch.
    async fn store(&self, records: Vec<Record>) -> Result<(), Self::Error>;
}

/// The newer records of a source that must not be stored alone.
#[derive(Debug, Default)]
pub(super) struct TailOfCollections {
    /// The heads with pages.
    heads: Vec<Place>,
    /// Pages, anchors and scraps, by tree and key.
    parts: BTreeMap<TreeId, BTreeMap<Bytes, Place>>,
}

fn tree_id(record: &Record) -> Option<TreeId> {
    Some(head_of(record)?.paging?.id)
}

impl TailOfCollections {
    /// Notes a record if it must not be stored alone; returns whether it did.
    pub(super) fn holds_back(&mut self, record: &Record, place: Place) -> bool {
        if let Some((id, _)) = tree_of(&record.key) {
            // Copied, so that a key does not keep its value in memory.
            self.parts.entry(id).or_default().insert(Bytes::copy_from_slice(&record.key), place);
        } else if tree_id(record).is_some() {
            self.heads.push(place);
        } else {
            return false;
        }
        true
    }

    /// Stores the collections that are whole, after all other records; returns the number of stored records.
    pub(super) async fn take<C: Copies>(self, copies: &C, partition: Partition) -> Result<usize, C::Error> {
        let (mut taken, mut left, none) = (0, self.heads, BTreeMap::new());
        // A renamed collection must wait until its former key has another head.
        loop {
            let before = left.len();
            for place in std::mem::take(&mut left) {
                let head = copies.fetch(place).await?;
                let Some(id) = tree_id(&head) else { continue };
                let tree = Tree { copies, partition, id, parts: self.parts.get(&id).unwrap_or(&none) };
                if tree.is_whole(&head).await? {
                    taken += tree.store(head).await?;
                } else {
                    left.push(place);
                }
            }
            if left.is_empty() || left.len() == before {
                break;
            }
        }
        if !left.is_empty() {
            tracing::warn!(
                partition,
                collections = left.len(),
                "this store lost the last writes of \
                collections, and the other copy has only parts of them; they keep their former state"
            );
        }
        Ok(taken)
    }
}

/// The records of one tree id in both copies.
struct Tree<'a, C> {
    copies: &'a C,
    partition: Partition,
    id: TreeId,
    /// Those that are newer at the source.
    parts: &'a BTreeMap<Bytes, Place>,
}

impl<C: Copies> Tree<'_, C> {
    /// Returns the value that a key will have after the newer records are stored.
    async fn newest(&self, key: &[u8]) -> Result<Option<Bytes>, C::Error> {
        match self.parts.get(key) {
            Some(place) => Ok(self.copies.fetch(*place).await?.value),
            None => Ok(self.copies.own(key)?.and_then(|record| record.value)),
        }
    }

    /// Returns whether the head will have its anchor and all its pages, and share them with no other key.
    async fn is_whole(&self, head: &Record) -> Result<bool, C::Error> {
        let anchor = anchor_key(self.partition, self.id);
        let owner_in = |value: Option<Bytes>| Some(Anchor::decode(&value?)?.owner);
        let holder = owner_in(self.copies.own(&anchor)?.and_then(|record| record.value));
        let held = holder.as_ref().map(|owner| self.copies.own(owner)).transpose()?.flatten();
        let holder = holder.filter(|_| held.as_ref().and_then(tree_id) == Some(self.id));
        let walk = head_of(head).and_then(|head| PageWalk::new(&head).ok());
        let Some(mut walk) = walk.filter(|_| holder.as_ref().is_none_or(|holder| *holder == head.key)) else {
            return Ok(false);
        };
        if owner_in(self.newest(&anchor).await?).as_ref() != Some(&head.key) {
            return Ok(false);
        }
        for turn in 1_u32.. {
            let Some(pointer) = walk.waiting().next().copied() else { break };
            let key = page_key(self.partition, self.id, pointer.number);
            let page = self.newest(&key).await?;
            let is_unchanged = !self.parts.contains_key(&key[..]) && holder.is_some();
            if is_unchanged && page.as_ref().is_some_and(|page| pointer.fits(page)) {
                // Its checksum covers the pages below it, which the former head reaches too.
                walk.skip();
            } else if walk.advance(page).is_err() {
                return Ok(false);
            }
            if turn.is_multiple_of(PAGES_PER_TURN) {
                tokio::task::yield_now().await;
            }
        }
        Ok(true)
    }

    /// Stores the newer records and the head as one batch; returns their number. If they exceed a batch,
    /// those that replace no value go first.
    async fn store(&self, head: Record) -> Result<usize, C::Error> {
        let (mut replacing, mut new) = (Vec::new(), Vec::new());
        for (key, place) in self.parts {
            match self.copies.own(key)?.and_then(|record| record.value) {
                Some(_) => replacing.push(place),
                None => new.push(place),
            }
        }
        let (mut batch, mut bytes, mut first_replacing) = (Vec::new(), batch_bytes(&head), new.len());
        for place in new.into_iter().chain(replacing) {
            let record = self.copies.fetch(*place).await?;
            if bytes + batch_bytes(&record) > BATCH_BYTES_MAX && !batch.is_empty() {
                let count = if first_replacing > 0 { first_replacing.min(batch.len()) } else { batch.len() };
                first_replacing = first_replacing.saturating_sub(count);
                let full: Vec<Record> = batch.drain(..count).collect();
                bytes -= full.iter().map(batch_bytes).sum::<u64>();
                self.copies.store(full).await?;
            }
            bytes += batch_bytes(&record);
            batch.push(record);
        }
        batch.push(head);
        self.copies.store(batch).await?;
        Ok(self.parts.len() + 1)
    }
}

#[cfg(test)]
mod tests;
