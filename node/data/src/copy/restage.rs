//! Copies the pages of a collection from a replica to its primary, for a merge by value.
//!
//! Both sides may have used the same page numbers, and even the same tree id, for other contents. So the
//! pages get a new tree id, and no key reaches them until one write attaches the head. Invariants: each page
//! is exactly what its parent names. A stage protects the pages from the sweeper, which removes them if the
//! merge ends early.

use std::collections::BTreeMap;

use bytes::Bytes;
use caskade_base::mutation::{Mutation, planted};
use caskade_engine::Record;
use caskade_engine::replicated::position_of;
use caskade_engine::spaces::{TreeId, anchor_key, page_key};
use caskade_kv::collection::{Anchor, Head, PageWalk, Paging, Stage, Writes, attach, plain};
use caskade_kv::{Effect, NewEntry};

use super::transfer::{CopyError, POSITIONS_PER_ASK, ROOM_PAUSE, Transfer, Transfers, unexpected};
use crate::cells::PrimaryState;
use crate::message::{BulkAction, BulkAnswer};
use crate::partition::{Phase, SEQUENCE_MAX, record, version};
use crate::recovery::{has_same_content, head_of};

/// Bytes of pages after which they are written; a single page may be larger.
const WRITE_BYTES: usize = 256 << 10;
/// Time for which a write of pages protects them all, milliseconds.
const STAGE_MS: u64 = 60_000;

/// Returns the records by which a key gets the state of another copy's record. `id`: the tree id of the
/// pages here, if it is a head with pages.
pub(super) fn records_for(theirs: &Record, id: TreeId) -> Vec<Record> {
    let head = head_of(theirs).filter(|_| !planted(Mutation::MergePages));
    let Some(head) = head else { return vec![theirs.clone()] };
    let like = NewEntry { value: Bytes::new(), user_flags: theirs.user_flags, expiry_ms: theirs.expiry_ms };
    records_of(attach(&theirs.key, head, &like, id))
}

fn records_of(writes: Writes) -> Vec<Record> {
    let effect = |NewEntry { value, user_flags, expiry_ms }| Effect::Write { value, user_flags, expiry_ms };
    writes.into_iter().map(|(key, entry)| record(key, entry.map_or(Effect::Remove, effect))).collect()
}

/// The pages that were copied so far.
pub(super) struct Staged {
    /// Their tree id.
    pub(super) id: TreeId,
    /// The last record of their stage.
    stage: Record,
}

impl Transfers {
    /// Calls `write` under the partition's lock, as soon as there is room for a write of so many records.
    pub(super) async fn when_room<T>(
        &self,
        Transfer { partition, term, .. }: Transfer,
        records: usize,
        write: impl Fn(&mut PrimaryState) -> Result<T, CopyError>,
    ) -> Result<T, CopyError> {
        loop {
            let room = !self.shared.has_many_writes();
            let done = self.cells.with_primary(partition, term, |primary| {
                let may_write = matches!(primary.phase(), Phase::Serving | Phase::Merging);
                if !may_write || primary.last() + records as u64 > SEQUENCE_MAX {
                    return Err(CopyError::Void);
                }
                let has_room = room && primary.pending_len() < self.shared.limits.pending_max;
                has_room.then(|| write(primary)).transpose()
            });
            match done.unwrap_or(Err(CopyError::Void))? {
                Some(done) => return Ok(done),
                None => tokio::time::sleep(ROOM_PAUSE).await,
            }
        }
    }

    /// Copies all pages of a replica's head. `voted` has those that are only in a vote. Returns `None` if
    /// neither copy has one of them.
    pub(super) async fn restage(
        &self,
        transfer: Transfer,
        owner: &Bytes,
        (head, paging): (&Head, &Paging),
        voted: &[Record],
    ) -> Result<Option<Staged>, CopyError> {
        let Ok(mut walk) = PageWalk::new(head) else { return Ok(None) };
        let mut staged = None;
        let mut fetched =
            BTreeMap::from_iter(voted.iter().map(|page| (page.key.clone(), page.value.clone())));
        let (mut pages, mut bytes) = (Vec::new(), 0);
        while let Some(number) = { walk.waiting().next().map(|pointer| pointer.number) } {
            let found = self.next_page(transfer, paging.id, &walk, &mut fetched).await?;
            let Ok(page) = walk.advance(found) else { return Ok(None) };
            bytes += page.len();
            pages.push((number, page));
            if bytes >= WRITE_BYTES {
                let written = self.write_pages(transfer, (owner, paging), staged.as_ref(), &pages).await?;
                (staged, pages, bytes) = (Some(written), Vec::new(), 0);
                self.published(transfer.partition, transfer.term).await?;
            }
        }
        self.write_pages(transfer, (owner, paging), staged.as_ref(), &pages).await.map(Some)
    }

    /// Returns the next page of a walk: this node's if that is the same, else the replica's. `fetched` keeps
    /// the following pages that came with it.
    async fn next_page(
        &self,
        transfer: Transfer,
        id: TreeId,
        walk: &PageWalk,
        fetched: &mut BTreeMap<Bytes, Option<Bytes>>,
    ) -> Result<Option<Bytes>, CopyError> {
        let key_of = |number| Bytes::from(page_key(transfer.partition, id, number));
        let Some(next) = walk.waiting().next() else { return Ok(None) };
        let key = key_of(next.number);
        if let Some(page) = fetched.remove(&key) {
            return Ok(page);
        }
        self.warm(std::slice::from_ref(&key)).await;
        let own = self.shared.engine.read(&key).ok().flatten().and_then(|record| record.value);
        if let Some(page) = own.filter(|page| next.fits(page)) {
            return Ok(Some(page));
        }
        let keys = walk.waiting().take(POSITIONS_PER_ASK).map(|pointer| key_of(pointer.number));
        let positions = keys.filter(|key| !fetched.contains_key(key)).map(|key| position_of(&key)).collect();
        match self.bulk(transfer, BulkAction::Records(positions)).await? {
            BulkAnswer::Records { records, positions } if positions > 0 => {
                fetched.extend(records.into_iter().map(|record| (record.key, record.value)));
                Ok(fetched.remove(&key).flatten())
            }
            other => Err(unexpected(&other)),
        }
    }

    /// Orders pages together with their stage, which is begun or renewed.
    async fn write_pages(
        &self,
        transfer: Transfer,
        (owner, paging): (&Bytes, &Paging),
        staged: Option<&Staged>,
        pages: &[(u64, Bytes)],
    ) -> Result<Staged, CopyError> {
        let Transfer { partition, term, .. } = transfer;
        let write = |primary: &mut PrimaryState| {
            let id = match staged {
                Some(staged) => self.check_stage(primary, staged).map(|()| staged.id)?,
                // No other write has this version. Other ids are hashes.
                None => version(term, primary.last() + 1).into(),
            };
            let (anchor, until_ms) = (
                Anchor { ceiling: paging.ceiling, owner: owner.clone() },
                self.shared.time.now_ms() + STAGE_MS,
            );
            // Sealed, so that no request adds pages. Only requests need their number.
            let value = Stage { anchor, until_ms, pages: 0, is_sealed: true }.encode();
            let stage = record(
                anchor_key(partition, id).into(),
                Effect::Write { value, user_flags: 0, expiry_ms: 0 },
            );
            let page = |(number, page): &(u64, Bytes)| {
                (page_key(partition, id, *number).into(), Some(plain(page.clone())))
            };
            let mut records = records_of(pages.iter().map(page).collect());
            records.push(stage.clone());
            self.order(primary, records);
            Ok(Staged { id, stage })
        };
        self.when_room(transfer, pages.len() + 1, write).await
    }

    /// Fails if the sweeper has begun to remove the pages.
    pub(super) fn check_stage(&self, primary: &PrimaryState, staged: &Staged) -> Result<(), CopyError> {
        let found = self.newest_record(primary, &staged.stage.key)?;
        if found.is_some_and(|found| has_same_content(&found, &staged.stage)) {
            return Ok(());
        }
        Err(CopyError::Unreachable("it sent the pages of a collection too slowly".to_owned()))
    }
}
