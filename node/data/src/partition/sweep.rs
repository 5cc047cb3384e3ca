//! Decides which pages no key needs, and removes them in bounded writes. Pure: no I/O, no clock.
//!
//! The pages of an anchor are garbage if its owner has another tree id, or none. They go from the highest
//! number down, and each write lowers the anchor's ceiling. The pages of a scrap go from the leaves up. The
//! anchor or scrap goes last, so any primary can continue at any time.
//!
//! Invariants: only the published record of an owner that no transaction has locked condemns pages. An owner
//! that has expired keeps them until its tombstone (R13), and one that is damaged or may be lost keeps them,
//! too. A stage keeps them until it ends.

use std::collections::BTreeMap;
use std::ops::Range;

use bytes::Bytes;
use caskade_base::id::Partition;
use caskade_base::mutation::{Mutation, planted};
use caskade_engine::Record;
use caskade_engine::replicated::position_of;
use caskade_engine::spaces::{TreeId, anchor_key, page_key, tree_of};
use caskade_kv::collection::{Anchor, Head, Pointer, Scrap, Stage};
use caskade_kv::{Entry, Outcome, is_head};

use super::execute::{Waiter, entry};
use super::need::Need;
use super::pages::plain_record;
use super::primary::{Phase, Primary};
use super::surroundings::{Conditions, Surroundings, Unknown};
use super::transaction::RECORDS_MAX;
use super::version::SEQUENCE_MAX;

/// Number of records after which a write of the sweeper removes no further page.
const SWEPT_RECORDS_MAX: usize = 512;
/// Upper bound of the page numbers that are looked up for one write.
const PROBES_MAX: usize = 8 * 1024;

/// Result of one step of the sweeper.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Swept {
    /// Number of the anchors and scraps that it has looked at.
    pub(crate) roots: usize,
    /// Number of the page numbers that it has looked up.
    pub(crate) probes: usize,
    /// Number of the records of its write.
    pub(crate) records: usize,
    /// Whether these roots need another step.
    pub(crate) has_more: bool,
    /// Whether one of them could not be judged now.
    pub(crate) has_undecided: bool,
    /// Cluster time at which the first of their open stages ends.
    pub(crate) stage_ends_ms: Option<u64>,
    /// The keys of the cold records without which some of them could not be judged.
    pub(crate) cold: Vec<Bytes>,
    /// The anchors whose owners need their pages.
    pub(crate) owned: Vec<Owned>,
}

/// An anchor and the head that names its tree. It is needed while both records are the newest of their keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Owned {
    /// Position and version of the anchor.
    pub(crate) anchor: (u64, u64),
    /// The same of the head.
    pub(crate) head: (u64, u64),
}

/// State of an anchor or a scrap after a step.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Root {
    /// It is needed, or gone.
    Settled,
    /// The write is full.
    Unfinished,
}

/// One write of the sweeper. Its methods return `None` if a root cannot be judged now.
struct Sweep<'a, N, A, R, D> {
    primary: &'a Primary<A, Waiter<R>, D>,
    node: &'a N,
    partition: Partition,
    cluster_ms: u64,
    /// The values by key; `None`: a tombstone.
    records: BTreeMap<Bytes, Option<Bytes>>,
    probes: usize,
    stage_ends_ms: Option<u64>,
    cold: Vec<Bytes>,
    owned: Vec<Owned>,
}

impl<A, R, D> Primary<A, Waiter<R>, D> {
    /// Orders one write that removes garbage of these anchors and scraps, if they have any. `reply` is
    /// answered when it is published. Returns `None` unless this primary can write now.
    pub(crate) fn sweep<N: Surroundings>(
        &mut self,
        node: &N,
        now: &Conditions,
        partition: Partition,
        roots: &[Bytes],
        reply: R,
    ) -> Option<Swept> {
        self.begin_removal(node, now, partition)?;
        let (records, cluster_ms) = (BTreeMap::new(), now.cluster_ms);
        let (probes, stage_ends_ms, cold, owned) = Default::default();
        let mut sweep =
            Sweep { primary: self, node, partition, cluster_ms, records, probes, stage_ends_ms, cold, owned };
        let mut swept = Swept::default();
        for root in roots {
            swept.roots += 1;
            match sweep.root(root) {
                None => swept.has_undecided = true,
                Some(Root::Settled) => {}
                Some(Root::Unfinished) => {
                    swept.has_more = true;
                    break;
                }
            }
        }
        let Sweep { records, probes, stage_ends_ms, cold, owned, .. } = sweep;
        (swept.stage_ends_ms, swept.cold, swept.owned) = (stage_ends_ms, cold, owned);
        (swept.records, swept.probes) = (records.len(), probes);
        if !records.is_empty() {
            let records = records.into_iter().map(|(key, value)| plain_record(key, value)).collect();
            let waiter = Waiter::of(Ok(Outcome::Changed(true)), reply, Vec::new());
            self.order_decided(records, now.now_ms, self.next_time_ms(now), Some(waiter));
        }
        Some(swept)
    }

    /// Reads the locks for a removal that no client has requested. Returns `None` unless it can be ordered.
    pub(super) fn begin_removal<N: Surroundings>(
        &mut self,
        node: &N,
        now: &Conditions,
        partition: Partition,
    ) -> Option<()> {
        let has_place = self.pending_len() < now.pending_max && self.last() + RECORDS_MAX < SEQUENCE_MAX;
        self.set_followers_min(node.followers_min());
        if self.phase() != Phase::Serving
            || !now.leased
            || now.is_paused
            || !has_place
            || self.pauses_upkeep()
        {
            return None;
        }
        // The write frees more than it adds, so a disk below its minimum takes it.
        node.check_room(self, Need::Nothing).ok()?;
        // A prepared share may give any tree to its owner.
        if self.has_damaged_journal(node, partition) || self.read_locks(node, now, partition).is_err() {
            return None;
        }
        Some(())
    }
}

impl<N: Surroundings, A, R, D> Sweep<'_, N, A, R, D> {
    fn root(&mut self, key: &Bytes) -> Option<Root> {
        let Some(Entry { value, version, .. }) = self.published(key)? else { return Some(Root::Settled) };
        match tree_of(key)? {
            (id, None) => self.anchor(key, id, &value, version),
            (id, Some(number)) => {
                let root = match Scrap::decode(&value)? {
                    Scrap::Subtree(height) => self.subtree(id, number, height)?,
                    Scrap::Pages(_) if self.is_full() => Root::Unfinished,
                    Scrap::Pages(numbers) => {
                        numbers.into_iter().for_each(|number| self.remove(id, number));
                        Root::Settled
                    }
                    Scrap::Reserve(first) => self.reserve(key, id, first..number)?,
                };
                if root == Root::Settled {
                    self.records.insert(key.clone(), None);
                }
                Some(root)
            }
        }
    }

    fn anchor(&mut self, key: &Bytes, id: TreeId, value: &Bytes, version: u64) -> Option<Root> {
        let mut anchor = Anchor::decode(value)?;
        if let Some(stage) = Stage::decode(value).filter(|stage| stage.until_ms > self.cluster_ms)
            && !planted(Mutation::SweepStage)
        {
            // Only a write or its end changes a stage, and both bring the sweeper back.
            self.stage_ends_ms = self.stage_ends_ms.into_iter().chain([stage.until_ms]).min();
            return Some(Root::Settled);
        }
        let (owner, is_pending) = self.newest(&anchor.owner)?;
        let is_string = |owner: &Record| owner.value.is_some() && !is_head(owner.user_flags);
        if planted(Mutation::OnlyDeleteFrees) && owner.as_ref().is_some_and(is_string) {
            return Some(Root::Settled);
        }
        if let Some(owner) = owner.filter(|owner| is_head(owner.user_flags))
            && let Some(head) = owner.value
            && Head::decode(&head)?.paging.is_some_and(|paging| paging.id == id)
        {
            // A later write of the owner brings the sweeper back.
            let head = (position_of(&anchor.owner), owner.version);
            self.owned.push(Owned { anchor: (position_of(key), version), head });
            return Some(Root::Settled);
        }
        let may_change = is_pending || self.primary.locks.blocks(None, [&anchor.owner].into_iter(), true);
        if may_change && !planted(Mutation::SweepStage) {
            return None;
        }
        while anchor.ceiling > 0 && !self.is_full() {
            anchor.ceiling -= 1;
            self.remove(id, anchor.ceiling);
        }
        self.records.insert(key.clone(), (anchor.ceiling > 0).then(|| anchor.encode()));
        Some(if anchor.ceiling > 0 { Root::Unfinished } else { Root::Settled })
    }

    /// Removes the shadow pages of a transaction that has ended without its commit (R25).
    fn reserve(&mut self, key: &Bytes, id: TreeId, numbers: Range<u64>) -> Option<Root> {
        let mut first = numbers.start;
        if let Some(anchor) = self.published(&anchor_key(self.partition, id))? {
            let owner = Anchor::decode(&anchor.value)?.owner;
            if self.primary.locks.blocks(None, [&owner].into_iter(), true) && !planted(Mutation::SweepShadows)
            {
                return None;
            }
            if let Some(head) = self.published(&owner)?.filter(|owner| is_head(owner.user_flags)) {
                // Later writes have overwritten the pages whose numbers they took.
                let paging = Head::decode(&head.value)?.paging.filter(|paging| paging.id == id);
                first = first.max(paging.map_or(0, |paging| paging.next));
            }
        }
        for number in first..numbers.end {
            if self.is_full() {
                self.records.insert(key.clone(), Some(Scrap::Reserve(number).encode()));
                return Some(Root::Unfinished);
            }
            self.remove(id, number);
        }
        Some(Root::Settled)
    }

    /// Returns the record of a key; `None` if it has a pending write, or cannot be read.
    fn published(&mut self, key: &[u8]) -> Option<Option<Entry>> {
        let (found, is_pending) = self.newest(key)?;
        (!is_pending).then(|| found.and_then(entry))
    }

    /// Returns the newest record of a key, and whether it is pending. Notes a cold one.
    fn newest(&mut self, key: &[u8]) -> Option<(Option<Record>, bool)> {
        let found = self.primary.newest(self.node, key);
        if let Err(Unknown::Cold) = found {
            self.cold.push(Bytes::copy_from_slice(key));
        }
        found.ok()
    }

    fn remove(&mut self, id: TreeId, number: u64) {
        if let Some(page) = self.live_page(id, number) {
            self.records.insert(page, None);
        }
    }

    /// Removes a page after its descendants, so an absent page has no descendants left.
    fn subtree(&mut self, id: TreeId, number: u64, height: u8) -> Option<Root> {
        let Some(key) = self.live_page(id, number) else { return Some(Root::Settled) };
        if height > 0 {
            let page = self.newest(&key)?.0?.value?;
            for child in Pointer::all_in(&page)? {
                if self.subtree(id, child.number, child.height.min(height - 1))? == Root::Unfinished {
                    return Some(Root::Unfinished);
                }
            }
        }
        if self.records.len() >= SWEPT_RECORDS_MAX {
            return Some(Root::Unfinished);
        }
        self.records.insert(key, None);
        Some(Root::Settled)
    }

    /// Returns the key of a page that exists.
    fn live_page(&mut self, id: TreeId, number: u64) -> Option<Bytes> {
        self.probes += 1;
        let key = page_key(self.partition, id, number);
        (!self.records.contains_key(&key[..]) && self.primary.is_live(self.node, &key)).then(|| key.into())
    }

    fn is_full(&self) -> bool {
        self.records.len() >= SWEPT_RECORDS_MAX || self.probes >= PROBES_MAX
    }
}
