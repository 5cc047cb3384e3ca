//! Takes the collections among the writes that a store has lost (R5), each by its head.
//!
//! The source is a syncing replica, so it may lack pages, and it may fail at any moment. Invariant: a newer
//! head is stored only if every page that it reaches is here or at the source, and no record of its tree is
//! stored without it. Otherwise the collection keeps its older state, as a string whose write is lost.
//! The same holds for the heads in the journal, which prepared transactions are going to write. A journal
//! is stored after its slots, and no other record replaces a slot that it names.
//!
//! After a give-up, this store's own trees may have gaps and [strays](crate::recovery), too. A head then also
//! gets the records that strays have replaced, if it is of a later term than these. A collection that still
//! lacks a page is [`broken`].

mod broken;

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use caskade_engine::Record;
use caskade_engine::spaces::{Space, TreeId, anchor_key, page_key, space_of, tree_of};

pub(super) use self::broken::{ChangedCollections, Past};
use caskade_base::id::Partition;
use caskade_kv::collection::{Anchor, PageWalk, Scrap};

use crate::partition::{
    BATCH_BYTES_MAX, batch_bytes, is_journal, is_slot, journal_key, keys_of_paged_shares, names_slot,
    slot_keys, take_paged, with_slots_inline,
};
use crate::recovery::head_of;

/// Pages that are read between two pauses for other tasks.
const PAGES_PER_TURN: u32 = 256;

/// Position and version of a record.
pub(super) type Place = (u64, u64);

/// The records that prepared transactions are going to write, by key.
type Prepared = BTreeMap<Bytes, Record>;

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
    heads: Vec<Part>,
    journal: Option<Record>,
    slots: Vec<Place>,
    /// The keys that the newer anchors name.
    owners: BTreeSet<Bytes>,
    /// Pages, anchors and scraps, by tree and key.
    parts: BTreeMap<TreeId, BTreeMap<Bytes, Part>>,
    /// After a give-up: the records that would take the strays back.
    reversals: Option<BTreeMap<Bytes, Record>>,
    /// The trees whose heads were not taken, because they lack a page.
    pub(super) refused: BTreeSet<TreeId>,
}

/// A record of a tree that this store lacks.
#[derive(Clone, Debug)]
enum Part {
    AtSource(Place),
    Here(Box<Record>),
}

impl Part {
    async fn record<C: Copies>(&self, copies: &C) -> Result<Record, C::Error> {
        match self {
            Self::AtSource(place) => copies.fetch(*place).await,
            Self::Here(record) => Ok(Record::clone(record)),
        }
    }
}

/// Returns the tree of a head that has pages.
pub(super) fn tree_id(record: &Record) -> Option<TreeId> {
    Some(head_of(record)?.paging?.id)
}

fn owner_in(anchor: Option<Bytes>) -> Option<Bytes> {
    Some(Anchor::decode(&anchor?)?.owner)
}

/// Returns a journal that has its shares with pages in itself. This store has its slots already.
fn with_paged_slots_inline<C: Copies>(copies: &C, journal: &Record) -> Result<Record, C::Error> {
    // The value of a slot is a journal with one entry.
    let has_pages = |slot: &Record| {
        !keys_of_paged_shares(&Record { key: journal.key.clone(), ..slot.clone() }).is_empty()
    };
    let mut paged = Vec::new();
    for key in slot_keys(journal) {
        paged.extend(copies.own(&key)?.filter(has_pages));
    }
    Ok(with_slots_inline(journal.clone(), &paged))
}

impl TailOfCollections {
    /// Creates the tail of a store that was not complete.
    pub(super) fn after_give_up(reversals: BTreeMap<Bytes, Record>) -> Self {
        Self { reversals: Some(reversals), ..Self::default() }
    }

    /// Notes a record if it must not be stored alone; returns whether it did.
    pub(super) fn holds_back(&mut self, record: &Record, place: Place) -> bool {
        if let Some((id, number)) = tree_of(&record.key) {
            if number.is_none() {
                self.owners.extend(owner_in(record.value.clone()).map(|it| Bytes::copy_from_slice(&it)));
            }
            // Copied, so that a key does not keep its value in memory.
            self.parts
                .entry(id)
                .or_default()
                .insert(Bytes::copy_from_slice(&record.key), Part::AtSource(place));
        } else if tree_id(record).is_some() {
            self.heads.push(Part::AtSource(place));
        } else if is_slot(&record.key) {
            self.slots.push(place);
        } else if is_journal(&record.key) {
            self.journal = Some(record.clone());
        } else {
            return false;
        }
        true
    }

    /// Stores the collections that are whole, after all other records; returns the number of stored records.
    pub(super) async fn take<C: Copies>(
        &mut self,
        copies: &C,
        partition: Partition,
    ) -> Result<usize, C::Error> {
        let mut taken = self.take_slots(copies, partition).await?;
        self.add_own_heads(copies, partition)?;
        let Some(journal) = self.journal.take() else {
            let own = copies
                .own(&journal_key(partition))?
                .map(|own| with_paged_slots_inline(copies, &own))
                .transpose()?;
            return Ok(taken + self.take_heads(copies, partition, own.as_ref()).await?);
        };
        let whole = with_paged_slots_inline(copies, &journal)?;
        if keys_of_paged_shares(&whole).is_empty() {
            copies.store(vec![journal]).await?;
            return Ok(taken + 1 + self.take_heads(copies, partition, None).await?);
        }
        // The former journal may have shares that would overwrite the newer heads. Its substitute has a lower
        // version, so that the whole journal can replace it, or else a reconcile finds the difference.
        let mut substitute = Record { version: journal.version - 1, ..whole.clone() };
        let prepared =
            Prepared::from_iter(take_paged(&mut substitute).into_iter().map(|it| (it.key.clone(), it)));
        if copies.own(&journal.key)?.is_none_or(|own| own.version < substitute.version) {
            copies.store(vec![substitute]).await?;
        }
        taken += self.take_heads(copies, partition, Some(&whole)).await?;
        for (head, id) in prepared.values().filter_map(|record| Some((record, tree_id(record)?))) {
            let parts = self.parts.remove(&id).unwrap_or_default();
            let tree = Tree {
                copies,
                partition,
                id,
                parts: &parts,
                prepared: &prepared,
                is_sound: self.reversals.is_none(),
            };
            let steps = Tree { parts: &tree.parts_of_steps().await?, ..tree };
            if !steps.is_whole(head).await? {
                tracing::warn!(
                    partition,
                    "this store lost pages that a prepared transaction needs, and the other \
                    copy lacks them; its keys in this partition keep their former state"
                );
                return Ok(taken);
            }
            taken += steps.store(None).await?;
        }
        copies.store(vec![journal]).await?;
        Ok(taken + 1)
    }

    /// Stores the slots of the journal that this store is going to have; returns their number.
    async fn take_slots<C: Copies>(&self, copies: &C, partition: Partition) -> Result<usize, C::Error> {
        if self.slots.is_empty() {
            return Ok(0);
        }
        // An earlier source may have had the journal without its slots.
        let own = copies.own(&journal_key(partition))?;
        let Some(journal) = self.journal.as_ref().or(own.as_ref()) else { return Ok(0) };
        let named = slot_keys(journal);
        let mut taken = 0;
        for place in &self.slots {
            let slot = copies.fetch(*place).await?;
            if names_slot(journal, &slot) || slot.value.is_none() && !named.contains(&slot.key) {
                copies.store(vec![slot]).await?;
                taken += 1;
            }
        }
        Ok(taken)
    }

    /// Adds the heads of this store whose trees may be incomplete. A copy that was catching up has followed
    /// the newest writes, and lacks earlier ones.
    fn add_own_heads<C: Copies>(&mut self, copies: &C, partition: Partition) -> Result<(), C::Error> {
        let Some(reversals) = &self.reversals else { return Ok(()) };
        let mut ids = BTreeSet::from_iter(self.parts.keys().copied());
        ids.extend(reversals.keys().filter_map(|key| Some(tree_of(key)?.0)));
        let mut owners = BTreeSet::from_iter(
            reversals.values().filter(|it| tree_id(it).is_some()).map(|it| it.key.clone()),
        );
        owners.append(&mut self.owners);
        for id in ids {
            let anchor = anchor_key(partition, id);
            let anchors = copies.own(&anchor)?.into_iter().chain(reversals.get(&anchor[..]).cloned());
            owners.extend(anchors.filter_map(|anchor| owner_in(anchor.value)));
        }
        for owner in owners {
            self.heads.extend(copies.own(&owner)?.map(|head| Part::Here(Box::new(head))));
        }
        Ok(())
    }

    /// Stores a head or its reversal, whichever is whole. Returns the number of stored records.
    async fn take_head<C: Copies>(
        &mut self,
        copies: &C,
        partition: Partition,
        head: Record,
        journal: Option<&Record>,
    ) -> Result<Option<usize>, C::Error> {
        let own = copies.own(&head.key)?.map_or(0, |own| own.version);
        let reversal = self.reversals.as_ref().and_then(|it| it.get(&head.key)).cloned();
        // A vote of a later term builds on the state without the stray.
        let is_void = reversal.as_ref().zip(journal).is_some_and(|(reversal, journal)| {
            journal.version > reversal.version && keys_of_paged_shares(journal).contains(&head.key)
        });
        if own > head.version || tree_id(&head).is_none() && !is_void {
            return Ok(Some(0));
        }
        for head in (!is_void).then_some(head).into_iter().chain(reversal) {
            let Some(id) = tree_id(&head) else { continue };
            let mut parts = self.parts.get(&id).cloned().unwrap_or_default();
            let reversals = self.reversals.iter().flatten().filter(|(key, reversal)| {
                reversal.version <= head.version && tree_of(key).is_some_and(|(tree, _)| tree == id)
            });
            parts.extend(
                reversals.map(|(key, reversal)| (key.clone(), Part::Here(Box::new(reversal.clone())))),
            );
            let is_sound = self.reversals.is_none();
            let tree = Tree { copies, partition, id, parts: &parts, prepared: &Prepared::new(), is_sound };
            if tree.is_whole(&head).await? {
                self.parts.remove(&id);
                return tree.store((head.version > own).then_some(head)).await.map(Some);
            }
        }
        Ok(None)
    }

    /// `journal` is the newest one, with its shares.
    async fn take_heads<C: Copies>(
        &mut self,
        copies: &C,
        partition: Partition,
        journal: Option<&Record>,
    ) -> Result<usize, C::Error> {
        let mut taken = 0;
        let mut left = std::mem::take(&mut self.heads);
        // A renamed collection must wait until its former key has another head.
        loop {
            let before = left.len();
            self.refused.clear();
            for head in std::mem::take(&mut left) {
                let record = head.record(copies).await?;
                let id = tree_id(&record);
                match self.take_head(copies, partition, record, journal).await? {
                    Some(count) => taken += count,
                    None => {
                        self.refused.extend(id);
                        left.push(head);
                    }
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
    parts: &'a BTreeMap<Bytes, Part>,
    prepared: &'a Prepared,
    /// Whether this store's own head has all its pages.
    is_sound: bool,
}

impl<C: Copies> Tree<'_, C> {
    /// Returns the value that a key will have after the newer records are stored.
    async fn newest(&self, key: &[u8]) -> Result<Option<Bytes>, C::Error> {
        if let Some(record) = self.prepared.get(key) {
            return Ok(record.value.clone());
        }
        match self.parts.get(key) {
            Some(part) => Ok(part.record(self.copies).await?.value),
            None => Ok(self.copies.own(key)?.and_then(|record| record.value)),
        }
    }

    /// Returns the key that has the tree in this store, and the lowest page number that it has not used.
    fn holder(&self) -> Result<Option<(Bytes, u64)>, C::Error> {
        let anchor = self.copies.own(&anchor_key(self.partition, self.id))?;
        let Some(owner) = owner_in(anchor.and_then(|record| record.value)) else { return Ok(None) };
        let paging = self.copies.own(&owner)?.and_then(|record| head_of(&record)?.paging);
        Ok(paging.filter(|paging| paging.id == self.id).map(|paging| (owner, paging.next)))
    }

    /// Returns the newer records that change no collection of this store: a stage, or shadow pages (R25).
    async fn parts_of_steps(&self) -> Result<BTreeMap<Bytes, Part>, C::Error> {
        let (Some((_, next)), mut steps) = (self.holder()?, BTreeMap::new()) else {
            return Ok(self.parts.clone());
        };
        let is_reserve =
            |record: Record| matches!(record.value.as_ref().and_then(Scrap::decode), Some(Scrap::Reserve(_)));
        for (key, part) in self.parts {
            if tree_of(key).is_some_and(|(_, number)| number >= Some(next))
                && (space_of(key) == Space::Pages || is_reserve(part.record(self.copies).await?))
            {
                steps.insert(key.clone(), part.clone());
            }
        }
        Ok(steps)
    }

    /// Returns whether the head will have its anchor and all its pages, and share them with no other key.
    async fn is_whole(&self, head: &Record) -> Result<bool, C::Error> {
        let anchor = anchor_key(self.partition, self.id);
        let (holder, next) = self.holder()?.unzip();
        let gives_way = |holder: Bytes| holder == head.key || self.prepared.contains_key(&holder);
        let walk = head_of(head).and_then(|head| PageWalk::new(&head).ok());
        let Some(mut walk) = walk.filter(|_| holder.is_none_or(gives_way)) else {
            return Ok(false);
        };
        if owner_in(self.newest(&anchor).await?).as_ref() != Some(&head.key) {
            return Ok(false);
        }
        for turn in 1_u32.. {
            let Some(pointer) = walk.waiting().next().copied() else { break };
            let key = page_key(self.partition, self.id, pointer.number);
            let page = self.newest(&key).await?;
            let is_unchanged = self.is_sound
                && !self.parts.contains_key(&key[..])
                && !self.prepared.contains_key(&key[..])
                && Some(pointer.number) < next;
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
    async fn store(&self, head: Option<Record>) -> Result<usize, C::Error> {
        let (mut replacing, mut new) = (Vec::new(), Vec::new());
        for (key, part) in self.parts {
            match self.copies.own(key)?.and_then(|record| record.value) {
                Some(_) => replacing.push(part),
                None => new.push(part),
            }
        }
        let (mut batch, mut bytes, mut first_replacing) =
            (Vec::new(), head.as_ref().map_or(0, batch_bytes), new.len());
        for part in new.into_iter().chain(replacing) {
            let record = part.record(self.copies).await?;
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
        let count = self.parts.len() + usize::from(head.is_some());
        batch.extend(head);
        if !batch.is_empty() {
            self.copies.store(batch).await?;
        }
        Ok(count)
    }
}

#[cfg(test)]
mod tests;
