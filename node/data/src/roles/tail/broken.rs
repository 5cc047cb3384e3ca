//! Returns the broken collections of a promoted copy to its last [whole state](super::super::whole_state).
//!
//! A copy that is catching up follows the newest writes and lacks earlier ones. If no other copy has these
//! after a give-up, its heads name pages that exist nowhere. Invariants: a whole collection stays as it is. A
//! returned key has an [origin](Origin), so that a later merge still takes any newer state that is whole.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use caskade_base::id::{Partition, Term};
use caskade_engine::Record;
use caskade_engine::replicated::position_of;
use caskade_engine::spaces::{TreeId, alarm_key, anchor_key, origin_key, tree_of};

use super::{Copies, Part, Prepared, Tree, owner_in, tree_id, with_paged_slots_inline};
use crate::partition::{DataBug, Origin, journal_key, reversal_version, take_paged};
use crate::recovery::RecordVersion;

/// A store that finds replaced records in its files.
pub(in crate::roles) trait Past: Copies {
    /// Returns the newest records up to a version, with a tombstone for a key that had none yet.
    async fn newest_up_to(
        &self,
        up_to: RecordVersion,
        positions: BTreeSet<u64>,
    ) -> Result<Vec<Record>, Self::Error>;
}

/// The collections of a promoted copy that have changed since its last whole state.
pub(in crate::roles) struct ChangedCollections<'a, C> {
    copies: &'a C,
    partition: Partition,
    /// The term that the give-up has begun.
    term: Term,
    whole: RecordVersion,
    heads: BTreeSet<Bytes>,
    /// The positions of the changed pages, anchors and scraps.
    trees: BTreeMap<TreeId, BTreeSet<u64>>,
    /// The trees whose newest heads stay on another copy. This one may have the deletion of their former key.
    refused: BTreeSet<TreeId>,
}

impl<'a, C: Past> ChangedCollections<'a, C> {
    pub(in crate::roles) fn new(
        copies: &'a C,
        partition: Partition,
        term: Term,
        whole: RecordVersion,
        refused: BTreeSet<TreeId>,
    ) -> Self {
        let trees = refused.iter().map(|id| (*id, BTreeSet::new())).collect();
        Self { copies, partition, term, whole, heads: BTreeSet::new(), trees, refused }
    }

    /// Notes a record that is newer than the whole state.
    pub(in crate::roles) fn note(&mut self, record: &Record) {
        if let Some((id, _)) = tree_of(&record.key) {
            self.trees.entry(id).or_default().insert(position_of(&record.key));
        } else if let Some(id) = tree_id(record) {
            self.trees.entry(id).or_default();
            // Copied, so that a key does not keep its value in memory.
            self.heads.insert(Bytes::copy_from_slice(&record.key));
        }
    }

    /// Returns each collection that lacks a page to the whole state, and drops the prepared writes that
    /// would break one. It can be repeated after an interruption.
    pub(in crate::roles) async fn return_broken(&self) -> Result<(), C::Error> {
        let owners = self.owners().await?;
        let mut broken = Prepared::new();
        for key in BTreeSet::from_iter(self.heads.iter().chain(owners.values().flatten())) {
            if let Some(head) = self.copies.own(key)?
                && !self.is_whole(&head, &Prepared::new()).await?
            {
                broken.insert(key.clone(), head);
            }
        }
        let former = self.former_heads(&broken, &owners).await?;
        if !former.is_empty() {
            self.return_heads(&broken, former).await?;
        }
        self.drop_broken_shares().await
    }

    async fn former(&self, positions: impl IntoIterator<Item = u64>) -> Result<Vec<Record>, C::Error> {
        let positions = BTreeSet::from_iter(positions);
        if positions.is_empty() {
            return Ok(Vec::new());
        }
        self.copies.newest_up_to(self.whole, positions).await
    }

    /// Gives a record a version above those of all earlier terms, and below each write of this one.
    fn renewed(&self, record: Record) -> Record {
        Record { version: reversal_version(self.term, &record.key), ..record }
    }

    fn tree<'t>(&'t self, id: TreeId, parts: &'t BTreeMap<Bytes, Part>, others: &'t Prepared) -> Tree<'t, C> {
        Tree { copies: self.copies, partition: self.partition, id, parts, prepared: others, is_sound: false }
    }

    async fn is_whole(&self, head: &Record, prepared: &Prepared) -> Result<bool, C::Error> {
        let Some(id) = tree_id(head) else { return Ok(true) };
        self.tree(id, &BTreeMap::new(), prepared).is_whole(head).await
    }

    /// Returns the keys that the anchors name, now and in the whole state. The head of such a key may be old,
    /// because the copy has missed its deletion and not the removal of its pages.
    async fn owners(&self) -> Result<BTreeMap<TreeId, BTreeSet<Bytes>>, C::Error> {
        let mut anchors = Vec::new();
        let mut changed = Vec::new();
        for (id, positions) in &self.trees {
            let key = anchor_key(self.partition, *id);
            anchors.extend(self.copies.own(&key)?);
            changed.extend(positions.get(&position_of(&key)).copied());
        }
        anchors.extend(self.former(changed).await?);
        let mut owners = BTreeMap::<_, BTreeSet<_>>::new();
        for anchor in anchors {
            if let Some((id, None)) = tree_of(&anchor.key) {
                owners.entry(id).or_default().extend(owner_in(anchor.value));
            }
        }
        Ok(owners)
    }

    /// Returns the former record of each broken key, with that of its alarm. A collection that was renamed
    /// since returns to its former key, unless that has another value by now.
    async fn former_heads(
        &self,
        broken: &Prepared,
        owners: &BTreeMap<TreeId, BTreeSet<Bytes>>,
    ) -> Result<Vec<(Record, Option<Record>)>, C::Error> {
        let mut renamed = BTreeSet::new();
        let refused = self.refused.iter().copied().filter(|_| !DataBug::TakesHalfOfRenaming.is_planted());
        for id in broken.values().filter_map(tree_id).chain(refused) {
            for owner in owners.get(&id).into_iter().flatten() {
                if self.copies.own(owner)?.is_none_or(|own| own.value.is_none()) {
                    renamed.insert((owner.clone(), id));
                }
            }
        }
        let keys = broken.keys().chain(renamed.iter().map(|(key, _)| key));
        let positions = Vec::from_iter(keys.flat_map(|key| [position_of(key), position_of(&alarm_key(key))]));
        let found =
            Prepared::from_iter(self.former(positions).await?.into_iter().map(|it| (it.key.clone(), it)));
        let returns = |head: &&Record| {
            broken.contains_key(&head.key)
                || tree_id(head).is_some_and(|id| renamed.contains(&(head.key.clone(), id)))
        };
        let with_alarm = |head: &Record| (head.clone(), found.get(&alarm_key(&head.key)[..]).cloned());
        Ok(found.values().filter(returns).map(with_alarm).collect())
    }

    async fn return_heads(
        &self,
        broken: &Prepared,
        former: Vec<(Record, Option<Record>)>,
    ) -> Result<(), C::Error> {
        let ids = broken.values().chain(former.iter().map(|(head, _)| head)).filter_map(tree_id);
        let positions = Vec::from_iter(ids.filter_map(|id| self.trees.get(&id)).flatten().copied());
        let mut trees = BTreeMap::<_, BTreeMap<_, _>>::new();
        for record in self.former(positions).await? {
            if let Some((id, _)) = tree_of(&record.key) {
                let key = record.key.clone();
                trees.entry(id).or_default().insert(key, Part::Here(Box::new(self.renewed(record))));
            }
        }
        let mut left_trees = Vec::new();
        let mut damaged = 0;
        let count = former.len();
        for (head, alarm) in former {
            let present = broken.get(&head.key).and_then(tree_id);
            let parts = tree_id(&head).and_then(|id| trees.get(&id));
            if self.return_head(head, alarm, parts.unwrap_or(&BTreeMap::new()), broken).await? {
                left_trees.extend(present);
            } else {
                damaged += 1;
            }
        }
        // The sweeper would miss these pages if the copy lacks their newest anchor.
        for (id, parts) in left_trees.into_iter().filter_map(|id| Some((id, trees.get(&id)?))) {
            let tree = self.tree(id, parts, broken);
            if tree.holder()?.is_none() {
                tree.store(None).await?;
            }
        }
        tracing::warn!(
            partition = self.partition,
            returned = count - damaged,
            damaged,
            "no remaining copy has all pages of some collections; they return to the last state that this \
             copy had whole; if its files lack that state, they are absent or stay damaged"
        );
        Ok(())
    }

    /// Stores a former head with the former parts of its tree; returns `false` if they do not fit.
    async fn return_head(
        &self,
        mut head: Record,
        alarm: Option<Record>,
        parts: &BTreeMap<Bytes, Part>,
        broken: &Prepared,
    ) -> Result<bool, C::Error> {
        let mut tree = tree_id(&head).map(|id| self.tree(id, parts, broken));
        let holder = tree.as_ref().map(Tree::holder).transpose()?.flatten();
        if holder.is_some_and(|(key, _)| !broken.contains_key(&key)) {
            // The collection is whole under another name, so this key has been absent in between.
            head = Record { value: None, user_flags: 0, expiry_ms: 0, ..head };
            tree = None;
        }
        if let Some(tree) = &tree
            && !tree.is_whole(&head).await?
        {
            return Ok(false);
        }
        // No merge may repeat the deletion that was half of a renaming.
        let deletion = self.copies.own(&head.key)?.filter(|own| own.value.is_none());
        let origin = Origin::Own(deletion.map_or(head.version, |own| own.version));
        let head = self.renewed(head);
        // An origin has no effect until its key has this version, so it may be stored first.
        let mut records = vec![origin.encode(self.partition, Some(position_of(&head.key)), head.version)];
        if self.copies.own(&origin_key(self.partition, None))?.is_none_or(|own| own.value.is_none()) {
            records.push(Origin::Merged(0).encode(self.partition, None, 0));
        }
        records.extend(alarm);
        self.copies.store(records.into_iter().map(|record| self.renewed(record)).collect()).await?;
        match tree {
            Some(tree) => tree.store(Some(head)).await.map(drop)?,
            None => self.copies.store(vec![head]).await?,
        }
        Ok(true)
    }

    /// Takes the shares with pages out of the journal, if one of them builds on a page that this copy lacks.
    async fn drop_broken_shares(&self) -> Result<(), C::Error> {
        let Some(own) = self.copies.own(&journal_key(self.partition))? else { return Ok(()) };
        let mut journal = with_paged_slots_inline(self.copies, &own)?;
        let prepared =
            Prepared::from_iter(take_paged(&mut journal).into_iter().map(|it| (it.key.clone(), it)));
        for head in prepared.values() {
            if !self.is_whole(head, &prepared).await? {
                tracing::warn!(
                    partition = self.partition,
                    "no remaining copy has all pages that a prepared transaction needs; its keys in this \
                     partition keep their former state"
                );
                return self.copies.store(vec![self.renewed(journal)]).await;
            }
        }
        Ok(())
    }
}
