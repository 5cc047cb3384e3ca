//! Decides [`PageRequest`]s at the primary: reads of pages, patches, and the writes that build a stage. Also
//! decides the writes of shadow pages. Pure: no I/O, no clock.
//!
//! Invariants: a patch writes its pages with their head (R19). All other pages are added only to a stage of
//! the request's key. Each addition rewrites the stage's anchor, whose ceiling stays above all its pages. A
//! stage that the sweeper has touched cannot be attached. Rejects internal keys as owners.

use std::collections::BTreeMap;

use bytes::Bytes;
use caskade_base::id::Partition;
use caskade_engine::Record;
use caskade_engine::slots::partition_of;
use caskade_engine::spaces::{Space, TreeId, anchor_key, is_internal, page_key, space_of, tree_of};
use caskade_kv::collection::{Anchor, Head, Paging, Patch, Patched, Stage, pages_near, patch};
use caskade_kv::{
    ActionError, Entry, Failure, NewEntry, Outcome, PageRequest, Share, Step, Transaction, TransactionId,
    is_head,
};
use xxhash_rust::xxh3::xxh3_128;

use super::execute::{Decided, Stopped, Waiter, record, reserved};
use super::need::Need;
use super::primary::Primary;
use super::surroundings::{Conditions, Surroundings};
use super::transaction::{OUTCOME_BYTES_MAX, TOO_MUCH, check_write, refused};

/// Upper bound of the bytes of the neighbours of a page that one request reads.
const NEAR_BYTES_MAX: u64 = 16 << 20;

impl<A, R, D> Primary<A, Waiter<R>, D> {
    /// Decides a request about the pages of the key `owner`.
    pub(super) fn decide_pages<N: Surroundings>(
        &self,
        node: &N,
        now: &Conditions,
        owner: &Bytes,
        request: &PageRequest,
    ) -> Result<Decided, Stopped<N::Damage>> {
        if is_internal(owner) {
            return Err(reserved().into());
        }
        // A stage may grow while its owner is locked.
        let attaches = matches!(request, PageRequest::Attach { .. } | PageRequest::Patch { .. });
        if attaches && self.locks.blocks(None, [owner].into_iter(), true)
            || !request.writes() && self.locks.hides_pages(owner)
        {
            return Err(Stopped::Locked);
        }
        let until_ms = now.cluster_ms + node.stage_ms();
        let decided = match request {
            PageRequest::Near { page, bytes_max } => self.read_near(node, owner, page, *bytes_max)?,
            PageRequest::Read { id, numbers } => self.read_pages(node, owner, *id, numbers)?,
            PageRequest::Begin => {
                // No other write has this version.
                let id = xxh3_128(&self.next_at(now).version.to_be_bytes());
                let anchor = Anchor { ceiling: 0, owner: owner.clone() };
                let stage = Stage { anchor, until_ms, pages: 0, is_sealed: false };
                let outcome = Outcome::Value(Some(id.to_be_bytes().to_vec().into()));
                Decided::of(outcome, vec![anchor_record(owner, id, stage.encode())])
            }
            PageRequest::Put { id, pages, seals } => match self.stage(node, owner, *id)? {
                Some(stage) if pages.is_empty() || !stage.is_sealed => self.put(
                    node,
                    *id,
                    Stage { until_ms, is_sealed: stage.is_sealed || *seals, ..stage },
                    pages,
                ),
                _ => no_stage(),
            },
            PageRequest::Abandon(id) => self.stage(node, owner, *id)?.map_or_else(no_stage, |stage| {
                Decided::of(Outcome::Changed(true), vec![anchor_record(owner, *id, stage.anchor.encode())])
            }),
            PageRequest::Attach { id, entry, pages, replace } => match self.stage(node, owner, *id)? {
                Some(stage) if stage.is_sealed && stage.pages == *pages => {
                    self.attach(node, now, (*id, &stage), entry, *replace)?
                }
                Some(_) => Decided { saw_pending: true, ..Decided::of(Outcome::Unmet, Vec::new()) },
                None => no_stage(),
            },
            PageRequest::Patch { entry, pages } => self.patch((node, now), owner, entry, pages)?,
        };
        check_write(&decided.records, now.value_bytes_max)?;
        Ok(decided)
    }

    /// Decides a write of shadow pages. Their numbers are unused only while the head stays locked (R25).
    pub(super) fn shadow<N: Surroundings>(
        &self,
        (node, now): (&N, &Conditions),
        (partition, id): (Partition, TransactionId),
        share: &Share,
        shrinks: bool,
    ) -> Result<Decided, Stopped<N::Damage>> {
        if !self.locks.is_locked(id) {
            return Ok(Decided::unmet());
        }
        let records = records_of(share);
        if records
            .iter()
            .any(|record| tree_of(&record.key).is_none() || partition_of(&record.key) != partition)
        {
            return Err(impossible());
        }
        check_write(&records, now.value_bytes_max)?;
        node.check_room(self, if shrinks { Need::Much } else { Need::Data })?;
        Ok(Decided::of(Outcome::Integer(self.next_time_ms(now).unwrap_or(0).cast_signed()), records))
    }

    /// Reads a page of the key `owner`, and about `bytes_max` of its neighbours.
    pub(super) fn read_near<N: Surroundings>(
        &self,
        node: &N,
        owner: &Bytes,
        key: &Bytes,
        bytes_max: u64,
    ) -> Result<Decided, Stopped<N::Damage>> {
        let partition = partition_of(owner);
        let is_page = space_of(key) == Space::Pages && partition_of(key) == partition;
        let Some((id, Some(number))) = tree_of(key).filter(|_| is_page) else { return Err(impossible()) };
        let mut saw_pending = false;
        let page = self.newest_entry(node, key, &mut saw_pending)?.map(|entry| entry.value);
        let head = self.newest_entry(node, owner, &mut saw_pending)?.as_ref().and_then(head_of);
        let mut pages = vec![(key.clone(), page.clone())];
        if let Some((head, page)) = head.zip(page)
            && head.paging.as_ref().is_some_and(|paging| paging.id == id)
        {
            let key = |number| Bytes::from(page_key(partition, id, number));
            let read = |number| Some(self.newest_entry(node, &key(number), &mut saw_pending).ok()??.value);
            let near = pages_near(&head, (number, &page), bytes_max.min(NEAR_BYTES_MAX), read);
            // A page of the largest size fills a message alone.
            let is_small = page.len() as u64 + NEAR_BYTES_MAX <= OUTCOME_BYTES_MAX as u64;
            pages.extend(
                near.into_iter().filter(|_| is_small).map(|(number, page)| (key(number), Some(page))),
            );
        }
        Ok(Decided { saw_pending, ..Decided::of(Outcome::Pages(pages), Vec::new()) })
    }

    fn read_pages<N: Surroundings>(
        &self,
        node: &N,
        owner: &Bytes,
        id: TreeId,
        numbers: &[u64],
    ) -> Result<Decided, Stopped<N::Damage>> {
        let (partition, mut saw_pending, mut room) = (partition_of(owner), false, OUTCOME_BYTES_MAX);
        let mut pages = Vec::with_capacity(numbers.len());
        for number in numbers {
            let key = page_key(partition, id, *number).into();
            let page = self.newest_entry(node, &key, &mut saw_pending)?.map(|entry| entry.value);
            room = room.checked_sub(page.as_ref().map_or(0, Bytes::len)).ok_or_else(|| refused(TOO_MUCH))?;
            pages.push((key, page));
        }
        Ok(Decided { saw_pending, ..Decided::of(Outcome::Pages(pages), Vec::new()) })
    }

    /// Returns the stage with this id, if it is one of this key. It may be overdue: its pages are all there.
    fn stage<N: Surroundings>(
        &self,
        node: &N,
        owner: &Bytes,
        id: TreeId,
    ) -> Result<Option<Stage>, Stopped<N::Damage>> {
        let anchor = self.newest_entry(node, &anchor_key(partition_of(owner), id).into(), &mut false)?;
        Ok(anchor.and_then(|entry| Stage::decode(&entry.value)).filter(|stage| stage.anchor.owner == *owner))
    }

    fn put<N: Surroundings>(
        &self,
        node: &N,
        id: TreeId,
        mut stage: Stage,
        pages: &[(u64, Bytes)],
    ) -> Decided {
        let (partition, mut records) =
            (partition_of(&stage.anchor.owner), Vec::with_capacity(pages.len() + 1));
        for (number, page) in pages.iter().cloned().collect::<BTreeMap<_, _>>() {
            let key = page_key(partition, id, number);
            stage.pages += u64::from(!self.is_live(node, &key));
            stage.anchor.ceiling = stage.anchor.ceiling.max(number.saturating_add(1));
            records.push(plain_record(key.into(), Some(page)));
        }
        records.push(anchor_record(&stage.anchor.owner, id, stage.encode()));
        Decided::of(Outcome::Changed(true), records)
    }

    fn attach<N: Surroundings>(
        &self,
        node: &N,
        now: &Conditions,
        (id, stage): (TreeId, &Stage),
        entry: &NewEntry,
        replace: bool,
    ) -> Result<Decided, Stopped<N::Damage>> {
        let (owner, mut head) = (&stage.anchor.owner, Head::decode(&entry.value).ok_or_else(impossible)?);
        let partition = partition_of(owner);
        let has_page = |number| self.is_live(node, &page_key(partition, id, number));
        let foreign = head.paging.take().unwrap_or_default();
        head.paging = Some(Paging::of_stage(id, stage).with_free_of(&foreign, has_page));
        let entries = vec![(owner.clone(), NewEntry { value: head.encode(), ..*entry })];
        let load = Transaction::of(Step::Load { entries, replace });
        let mut decided = self.decide_transaction(node, now, partition, &load)?;
        // If the key keeps its value, the stage ends all the same.
        let anchor = anchor_record(owner, id, stage.anchor.encode());
        if decided.records.iter().all(|record| record.key != anchor.key) {
            decided.records.push(anchor);
        }
        Ok(decided)
    }

    fn patch<N: Surroundings>(
        &self,
        (node, now): (&N, &Conditions),
        owner: &Bytes,
        entry: &NewEntry,
        pages: &[(u64, Bytes)],
    ) -> Result<Decided, Stopped<N::Damage>> {
        let new = Head::decode(&entry.value).filter(|_| is_head(entry.user_flags)).ok_or_else(impossible)?;
        let mut saw_pending = false;
        let stored = self.newest_entry(node, owner, &mut saw_pending)?.as_ref().and_then(head_of);
        let answer = |outcome| Ok(Decided { saw_pending, ..Decided::of(outcome, Vec::new()) });
        let Some((id, stored)) = stored.and_then(|head| Some((head.paging.as_ref()?.id, head))) else {
            return answer(Outcome::Unmet);
        };
        let partition = partition_of(owner);
        let key = |number| Bytes::from(page_key(partition, id, number));
        // A pending write of a page is also one of its head.
        let read = |number| {
            self.newest_entry(node, &key(number), &mut false).map(|page| page.map(|page| page.value))
        };
        let Patch { head, written, removed } = match patch(&stored, new, pages, read)? {
            Patched::Whole(patch) => patch,
            Patched::Lacks(numbers) => {
                let numbers = numbers.into_iter().map(|number| Some(number.cast_signed()));
                return answer(Outcome::Integers(numbers.collect()));
            }
            Patched::Unfit => return answer(Outcome::Unmet),
        };
        let entries = vec![(owner.clone(), NewEntry { value: head.encode(), ..*entry })];
        let load = Transaction::of(Step::Load { entries, replace: true });
        let mut decided = self.decide_transaction(node, now, partition, &load)?;
        // A head that has expired is not written.
        if decided.records.iter().any(|record| record.key == *owner && record.value.is_some()) {
            let removed = removed.into_iter().map(key).filter(|key| self.is_live(node, key));
            decided.records.extend(removed.map(|key| plain_record(key, None)));
            let written = written.into_iter().map(|(number, page)| plain_record(key(number), Some(page)));
            decided.records.extend(written);
        }
        Ok(decided)
    }
}

pub(super) fn records_of(share: &Share) -> Vec<Record> {
    share.writes.iter().cloned().map(|(key, effect)| record(key, effect)).collect()
}

fn head_of(entry: &Entry) -> Option<Head> {
    is_head(entry.user_flags).then(|| Head::decode(&entry.value)).flatten()
}

/// Returns a record without flags and expiry; a tombstone if it has no value.
pub(super) fn plain_record(key: Bytes, value: Option<Bytes>) -> Record {
    Record { key, version: 0, expiry_ms: 0, user_flags: 0, value }
}

fn anchor_record(owner: &[u8], id: TreeId, value: Bytes) -> Record {
    plain_record(anchor_key(partition_of(owner), id).into(), Some(value))
}

/// Returns the answer that a stage is gone. The write that has ended it may be pending.
fn no_stage() -> Decided {
    Decided { saw_pending: true, ..Decided::of(Outcome::Absent, Vec::new()) }
}

fn impossible<E>() -> Stopped<E> {
    Failure::Action(ActionError::Impossible).into()
}
