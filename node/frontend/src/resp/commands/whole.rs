//! Gives the readers of the feed and of the history a string in pages as a plain record.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use caskade_data::{LookBack, NewRecords, Plane};
use caskade_engine::Record;
use caskade_engine::past::ChangedPage;
use caskade_engine::replicated::position_of;
use caskade_engine::slots::partition_of;
use caskade_engine::spaces::page_key;
use caskade_kv::collection::{Head, PageWalk};
use caskade_kv::paged::{self, is_paged};
use caskade_kv::{Action, Entry, Failure, NewEntry, Operation, Outcome, Stop};

/// Bytes of such strings after which a reply takes no further record.
const WHOLE_BYTES_MAX: u64 = 4 << 20;

fn paged_len(record: &Record) -> u64 {
    record.value.as_ref().filter(|_| is_paged(record.user_flags)).map_or(0, paged::len)
}

/// Replaces the heads of strings in a page of the feed. Pages are overwritten in place, so a string that has
/// changed since comes in its newer state, at the end. A later page has that record again.
pub(super) async fn of_feed(plane: &Plane, page: &mut NewRecords) -> Result<(), Failure> {
    let mut bytes = 0;
    for record in std::mem::take(&mut page.records) {
        if bytes > WHOLE_BYTES_MAX {
            (page.up_to, page.digest) = (record.version - 1, None);
            break;
        }
        if !is_paged(record.user_flags) {
            page.records.push(record);
            continue;
        }
        let read = plane.submit(Operation { key: record.key.clone(), action: Action::ReadWhole });
        let present = if let Outcome::Entry(present) = read.wait().await? { present } else { None };
        page.digest.take_if(|_| present.as_ref().is_none_or(|present| present.version != record.version));
        if let Some(Entry { value, user_flags, expiry_ms, version }) = present {
            bytes += value.len() as u64;
            page.records.push(Record { key: record.key, version, expiry_ms, user_flags, value: Some(value) });
        }
    }
    page.records.sort_by_key(|record| record.version);
    Ok(())
}

/// Does the same for a page of the history, and shortens `later` with it.
pub(super) async fn of_history(
    look_back: &Arc<LookBack>,
    page: &mut ChangedPage,
    later: &mut Vec<Bytes>,
) -> Result<(), Failure> {
    let mut bytes = 0;
    for mut changed in std::mem::take(&mut page.keys) {
        if bytes > WHOLE_BYTES_MAX {
            let next = *page.next.insert(position_of(&changed.key));
            later.retain(|key| position_of(key) < next);
            break;
        }
        if let Some(record) = &mut changed.then {
            bytes += paged_len(record);
            of_former(look_back, record).await?;
        }
        page.keys.push(changed);
    }
    Ok(())
}

/// Replaces a former head of a string, if this node still has all its pages. Another node may have the rest.
pub(super) async fn of_former(look_back: &Arc<LookBack>, record: &mut Record) -> Result<(), Failure> {
    let Some(value) = record.value.clone().filter(|_| is_paged(record.user_flags)) else { return Ok(()) };
    let damaged = || Failure::Damaged(Stop::Damaged.to_string());
    let head = Head::decode(&value).ok_or_else(damaged)?;
    let (partition, id) = (partition_of(&record.key), head.paging.as_ref().map_or(0, |paging| paging.id));
    let (mut walk, mut pages) = (PageWalk::new(&head).map_err(|_| damaged())?, BTreeMap::new());
    while let batch @ [_, ..] = &walk.next_batch()[..] {
        let wanted = batch.iter().map(|pointer| (pointer.number, pointer.checksum)).collect();
        let mut found =
            Arc::clone(look_back).pages((partition, id), record.version, wanted).await?.into_iter();
        for pointer in batch {
            let Ok(page) = walk.accept(*pointer, found.next().flatten()) else { return Ok(()) };
            pages.insert(Bytes::from(page_key(partition, id, pointer.number)), page);
        }
    }
    let head = NewEntry { value, user_flags: record.user_flags, expiry_ms: 0 };
    let whole = paged::whole(&record.key, &head, &pages).map_err(|_| damaged())?;
    (record.value, record.user_flags) = (Some(whole.value), whole.user_flags);
    Ok(())
}
