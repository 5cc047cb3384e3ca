//! `CASK.STAGE`: loads a collection that has pages, as a backup or the feed has them.
//!
//! - `CASK.STAGE BEGIN key` returns the id of a new stage.
//! - `CASK.STAGE PAGES key id number page ...` adds pages, in any order, and renews the stage.
//! - `CASK.STAGE ATTACH key id KEEP|REPLACE expiry_ms flags head` gives the stage to the key in one write,
//!   and returns whether it did. The stage takes no page after it.
//! - `CASK.STAGE PATCH key expiry_ms flags head number page ...` needs no stage: it keeps the pages that the
//!   key has already. It returns as ATTACH does, or writes nothing and returns the numbers of further pages.
//!
//! Rejects a head unless it reaches each page of its stage exactly once, with the right checksum and counts.
//! The head gets the stage's tree id, so it cannot name the pages of another collection.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use caskade_data::Plane;
use caskade_engine::spaces::TreeId;
use caskade_kv::collection::{Head, Kind, PATCH_BYTES_MAX, PageWalk, Pointer, check_foreign};
use caskade_kv::refusals::Refused;
use caskade_kv::{Action, Failure, NewEntry, Operation, Outcome, PageRequest, is_head, paged};

use super::context::{Context, Handled, later};
use super::errors::integer;
use crate::resp::parser::Args;
use crate::resp::reply::Refusal;

/// Upper bound of the bytes of the pages of one command, unless it has only one.
const STAGED_BYTES_MAX: u64 = 4 << 20;
/// Upper bound of a staged page's number. The sweeper has to look up every lower one.
const STAGED_NUMBER_MAX: u64 = 1 << 40;
/// Batches of pages that are checked between two renewals of their stage.
const RENEWAL_BATCHES: u64 = 8;

const USAGE: &str = "ERR CASK.STAGE takes BEGIN key, PAGES key id number page ..., ATTACH key id \
                     KEEP|REPLACE expiry_ms flags head, or PATCH key expiry_ms flags head number page ...";
const NO_PATCH: &str = "ERR the head and its pages do not continue the collection of this key; the key was \
                        not changed; load it through a stage";
const NO_STAGE: &str = "this key has no open stage with this id: it has ended, or was unused for too long";
const NO_HEAD: &str = "ERR the value is not the head of a collection of this type; nothing was written";
const OTHER_PAGES: &str = "the stage does not have exactly the pages that this head names";

/// Returns whether a head may have these flags.
pub(super) fn are_of_head(flags: u64) -> bool {
    Kind::of(flags).is_some()
        || paged::is_paged(flags) && paged::plain_flags(flags) <= caskade_engine::USER_FLAGS_MAX
}

/// Checks a head, and returns whether it has pages.
fn has_pages(context: &Context<'_>, head: &NewEntry) -> Result<bool, Refusal> {
    let has_pages = check_foreign(head).filter(|_| are_of_head(head.user_flags)).ok_or(NO_HEAD)?;
    if paged::is_paged(head.user_flags)
        && paged::len(&head.value) > context.server.front_end.limits.value_bytes_max as u64
    {
        return Err("ERR the string is longer than max_value_bytes; nothing was written".into());
    }
    Ok(has_pages)
}

/// Checks a value of CASK.LOAD: a head must be whole without pages.
pub(super) fn check_loaded(context: &Context<'_>, entry: &NewEntry) -> Result<(), Refusal> {
    if is_head(entry.user_flags) && has_pages(context, entry)? {
        return Err("ERR the collection has pages; nothing was written; load it with CASK.STAGE".into());
    }
    Ok(())
}

/// The stages of one key.
struct Stages {
    plane: Arc<Plane>,
    key: Bytes,
}

/// `CASK.STAGE BEGIN key | PAGES key id (number page)... | ATTACH key id KEEP|REPLACE expiry_ms flags head |
/// PATCH key expiry_ms flags head (number page)...`
pub(super) fn stage(context: &mut Context<'_>, args: Args<'_>) -> Handled {
    if context.within.is_some() {
        return Err("ERR CASK.STAGE is not allowed in a transaction; send it alone".into());
    }
    let stages = Stages { plane: Arc::clone(&context.server.plane), key: args.bytes(2) };
    let id = || args.get(3).try_into().map(TreeId::from_be_bytes).map_err(|_| lost(NO_STAGE));
    match (&args.get(1).to_ascii_lowercase()[..], args.len()) {
        (b"begin", 3) => later(context, async move { stages.begin().await }, |id, to| to.bulk(&id)),
        (b"pages", count) if count >= 6 && count.is_multiple_of(2) => {
            let id = id()?;
            let pages = pages(args, 4, STAGED_BYTES_MAX)?;
            later(context, async move { stages.put(id, pages, false).await }, |(), to| to.ok())
        }
        (b"attach", 8) => {
            let replace = args.get(4).eq_ignore_ascii_case(b"replace");
            if !replace && !args.get(4).eq_ignore_ascii_case(b"keep") {
                return Err(USAGE.into());
            }
            let id = id()?;
            let entry = head(context, args, 5)?;
            context.client.written.note(&stages.key);
            later(context, async move { stages.attach(id, entry, replace).await }, |count, to| {
                to.integer(count)
            })
        }
        (b"patch", count) if count >= 6 && count.is_multiple_of(2) => {
            let entry = head(context, args, 3)?;
            let pages = pages(args, 6, PATCH_BYTES_MAX)?;
            context.client.written.note(&stages.key);
            later(context, async move { stages.patch(entry, pages).await }, |patched, to| match patched {
                Patched::Loaded(count) => to.integer(count),
                Patched::Lacks(numbers) => {
                    to.array(numbers.len());
                    numbers.into_iter().for_each(|number| to.integer(number));
                }
            })
        }
        _ => Err(USAGE.into()),
    }
}

/// The reply to PATCH.
enum Patched {
    /// The number of written keys.
    Loaded(i64),
    /// The numbers of the pages that it needs.
    Lacks(Vec<i64>),
}

/// Reads the expiry, the flags and a head with pages, from this argument on.
fn head(context: &Context<'_>, args: Args<'_>, at: usize) -> Result<NewEntry, Refusal> {
    let expiry_ms = number(args.get(at))?;
    let entry = NewEntry { value: args.bytes(at + 2), user_flags: number(args.get(at + 1))?, expiry_ms };
    if !has_pages(context, &entry)? {
        return Err("ERR the collection has no pages; nothing was written; use CASK.LOAD".into());
    }
    Ok(caskade_commands::content::with_stored_times(&entry, context.server.plane.correction())?)
}

fn number(text: &[u8]) -> Result<u64, Refusal> {
    u64::try_from(integer(text)?).map_err(|_| "ERR numbers of CASK.STAGE are integers from 0 on".into())
}

/// Reads numbers and pages, from the argument `first` on.
fn pages(args: Args<'_>, first: usize, bytes_max: u64) -> Result<Vec<(u64, Bytes)>, Refusal> {
    let page = |at| {
        let (number, page) = (number(args.get(at))?, args.bytes(at + 1));
        if number > STAGED_NUMBER_MAX || Pointer::all_in(&page).is_none() {
            return Err("ERR a page is malformed, or its number is too high; nothing was written".into());
        }
        Ok((number, page))
    };
    let pages = (first..args.len()).step_by(2).map(page).collect::<Result<Vec<_>, Refusal>>()?;
    if pages.len() > 1 && pages.iter().map(|(_, page)| page.len() as u64).sum::<u64>() > bytes_max {
        let mib = bytes_max >> 20;
        return Err(format!("ERR the pages have more than {mib} MiB; nothing was written; send fewer").into());
    }
    Ok(pages)
}

impl Stages {
    async fn request(&self, request: PageRequest) -> Result<Outcome, Failure> {
        self.plane.submit(request.about(self.key.clone())).wait().await
    }

    async fn begin(&self) -> Result<Bytes, Refusal> {
        match self.request(PageRequest::Begin).await? {
            Outcome::Value(Some(id)) => Ok(id),
            _ => Err(lost(NO_STAGE)),
        }
    }

    async fn put(&self, id: TreeId, pages: Vec<(u64, Bytes)>, seals: bool) -> Result<(), Refusal> {
        match self.request(PageRequest::Put { id, pages, seals }).await? {
            Outcome::Changed(true) => Ok(()),
            _ => Err(lost(NO_STAGE)),
        }
    }

    async fn attach(&self, id: TreeId, entry: NewEntry, replace: bool) -> Result<i64, Refusal> {
        if self.is_attached(id).await {
            return Ok(1);
        }
        let pages = self.check_pages(id, &Head::decode(&entry.value).ok_or(NO_HEAD)?).await?;
        match self.request(PageRequest::Attach { id, entry, pages, replace }).await {
            Ok(Outcome::Transaction(Some(loaded))) => Ok((loaded == [Ok(Outcome::Integer(1))]).into()),
            Ok(Outcome::Unmet) => Err(self.abandon(id).await),
            Ok(_) => Err(lost(NO_STAGE)),
            Err(Failure::Unknown(why)) => {
                let text = format!("UNKNOWN the outcome of this write is not known: {why}");
                Err(Refusal(text.into_bytes().into()))
            }
            Err(failure) => Err(failure.into()),
        }
    }

    async fn patch(&self, entry: NewEntry, pages: Vec<(u64, Bytes)>) -> Result<Patched, Refusal> {
        match self.request(PageRequest::Patch { entry, pages }).await {
            Ok(Outcome::Transaction(Some(loaded))) => {
                Ok(Patched::Loaded((loaded == [Ok(Outcome::Integer(1))]).into()))
            }
            Ok(Outcome::Integers(numbers)) => Ok(Patched::Lacks(numbers.into_iter().flatten().collect())),
            Ok(_) => Err(NO_PATCH.into()),
            Err(failure) => Err(Refusal::of_write(&failure)),
        }
    }

    /// Ends a sealed stage that does not fit its head, and returns that refusal.
    async fn abandon(&self, id: TreeId) -> Refusal {
        // If this fails, the stage ends by its time.
        drop(self.request(PageRequest::Abandon(id)).await);
        lost(OTHER_PAGES)
    }

    /// Returns whether the key has this stage already: the reply to an earlier ATTACH may have been lost.
    async fn is_attached(&self, id: TreeId) -> bool {
        let read = Operation { key: self.key.clone(), action: Action::ReadRecord };
        let Ok(Outcome::Entry(Some(entry))) = self.plane.submit(read).wait().await else { return false };
        let paging = || Head::decode(&entry.value)?.paging;
        is_head(entry.user_flags) && paging().is_some_and(|paging| paging.id == id)
    }

    /// Seals the stage, reads all pages that a head reaches, and returns their number.
    async fn check_pages(&self, id: TreeId, head: &Head) -> Result<u64, Refusal> {
        let (mut walk, mut seen) = (PageWalk::new(head).map_err(|_| NO_HEAD)?, BTreeSet::new());
        for round in 0_u64.. {
            if round.is_multiple_of(RENEWAL_BATCHES) {
                self.put(id, Vec::new(), true).await?;
            }
            let batch = walk.next_batch();
            if batch.is_empty() {
                break;
            }
            let read =
                PageRequest::Read { id, numbers: batch.iter().map(|pointer| pointer.number).collect() };
            let Outcome::Pages(pages) = self.request(read).await? else {
                return Err(lost(NO_STAGE));
            };
            let mut pages = pages.into_iter().map(|(_, page)| page);
            for pointer in batch {
                if !seen.insert(pointer.number) || walk.accept(pointer, pages.next().flatten()).is_err() {
                    return Err(self.abandon(id).await);
                }
            }
        }
        Ok(seen.len() as u64)
    }
}

fn lost(why: &str) -> Refusal {
    format!("ERR {why}; {}", Refused::STAGE_LOST.0).into()
}
