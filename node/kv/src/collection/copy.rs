//! Walks through all pages of a collection, and gives a collection to another key.
//!
//! A page names others by number and checksum only. So a copy has the same pages under another tree id.

use bytes::Bytes;
use caskade_engine::slots::partition_of;
use caskade_engine::spaces::{TreeId, anchor_key, page_key};

use super::string::{Paged, is_paged};
use super::{Anchor, Collection, Head, PAGE_BYTES, Pointer, Source, Writes, alarm, plain};
use crate::{NewEntry, Stop, is_head, sized};

/// Upper bound of the bytes of the elements that a copy holds in memory. A larger copy is staged.
pub const COPY_BYTES_MAX: u64 = 4 << 20;
/// Upper bound of the pages of one batch of a walk.
const BATCH_PAGES_MAX: usize = 1024;
/// Bytes of leaves after which a batch ends.
const BATCH_BYTES: u64 = 1 << 20;

/// The pages that a head reaches, parents before their children. Holds the pointers of one path only.
#[derive(Clone, Debug)]
pub struct PageWalk {
    /// The pages that are still to be read, the next one last.
    waiting: Vec<Pointer>,
}

impl PageWalk {
    /// Begins a walk.
    ///
    /// # Errors
    /// The head is damaged.
    pub fn new(head: &Head) -> Result<Self, Stop> {
        let mut waiting = head.pointers().ok_or(Stop::Damaged)?;
        waiting.reverse();
        Ok(Self { waiting })
    }

    /// Returns the pages that can be read now, the next one first. There are none at the end of the walk.
    pub fn waiting(&self) -> impl Iterator<Item = &Pointer> {
        self.waiting.iter().rev()
    }

    /// Takes the value of the next page's record, and returns the page.
    ///
    /// # Errors
    /// It is not the page that its parent names.
    pub fn advance(&mut self, page: Option<Bytes>) -> Result<Bytes, Stop> {
        let (pointer, page) = self.waiting.pop().zip(page).ok_or(Stop::Damaged)?;
        self.waiting.extend(pointer.children_in(&page).ok_or(Stop::Damaged)?.into_iter().rev());
        Ok(page)
    }

    /// Leaves out the next page, and all below it.
    pub fn skip(&mut self) {
        self.waiting.pop();
    }

    /// Removes as many waiting pages as one request should read. The caller passes each to
    /// [`PageWalk::accept`]. There are none at the end of the walk.
    pub fn next_batch(&mut self) -> Vec<Pointer> {
        let (mut batch, mut bytes) = (Vec::new(), 0);
        while batch.len() < BATCH_PAGES_MAX
            && let Some(next) = self.waiting.last()
        {
            bytes += if next.height == 0 { next.bytes } else { 0 };
            if bytes > sized(BATCH_BYTES, 400) && !batch.is_empty() {
                break;
            }
            batch.extend(self.waiting.pop());
        }
        batch
    }

    /// Takes the value of the record of a page of a batch, and returns the page.
    ///
    /// # Errors
    /// It is not the page that the pointer names.
    pub fn accept(&mut self, pointer: Pointer, page: Option<Bytes>) -> Result<Bytes, Stop> {
        self.waiting.push(pointer);
        self.advance(page)
    }
}

/// The pages of a collection that is opened for its head only.
pub(crate) struct NoPages;

impl Source for NoPages {
    fn page(&self, _: &Bytes) -> Result<Option<Bytes>, Stop> {
        Ok(None)
    }
}

/// Checks a head that a client has sent, without its pages. Returns whether it has pages; `None` if no
/// command could have written it.
pub fn check_foreign(entry: &NewEntry) -> Option<bool> {
    let collection = match is_paged(entry.user_flags) {
        true => Paged::open(&Bytes::new(), entry, &NoPages).ok()?.chunks,
        false => Collection::open(&Bytes::new(), entry, &NoPages, PAGE_BYTES).ok()?,
    };
    let has_pages = !collection.is_inline();
    let are_roots_sound = collection.trees.iter().all(|tree| !tree.is_inline() || tree.check().is_ok());
    (are_roots_sound && !collection.has_ended() && has_pages == collection.paging.is_some())
        .then_some(has_pages)
}

/// Returns whether both records are heads, and the new one has fewer bytes of elements.
pub fn shrinks(old: &NewEntry, new: &NewEntry) -> bool {
    let bytes = |entry| Collection::open(&Bytes::new(), entry, &NoPages, PAGE_BYTES).map(|open| open.bytes());
    matches!((bytes(old), bytes(new)), (Ok(old), Ok(new)) if new < old)
}

/// Returns the records that store a value of any type. The pages of a head must exist under its tree id.
pub(crate) fn load(key: &Bytes, entry: NewEntry) -> Writes {
    let Some(head) = is_head(entry.user_flags).then(|| Head::decode(&entry.value)).flatten() else {
        return vec![(key.clone(), Some(entry))];
    };
    let id = head.paging.as_ref().map_or(0, |paging| paging.id);
    attach(key, head, &entry, id)
}

/// Returns the records by which the key `to` gets a head whose pages, if it has any, exist under this id:
/// anchor, alarm, and last the head.
pub fn attach(to: &Bytes, mut head: Head, like: &NewEntry, id: TreeId) -> Writes {
    let mut writes = Writes::new();
    if let Some(paging) = &mut head.paging {
        paging.id = id;
        let anchor = Anchor { ceiling: paging.ceiling, owner: to.clone() };
        writes.push((anchor_key(partition_of(to), id).into(), Some(plain(anchor.encode()))));
    }
    writes.extend((head.alarm_ms != 0).then(|| alarm(to, head.alarm_ms)));
    writes.push((to.clone(), Some(NewEntry { value: head.encode(), ..*like })));
    writes
}

/// Returns the records that give the collection of the key `from` to the key `to`, the head last. `moves`:
/// the caller removes `from`, so that within a partition the pages stay.
///
/// Returns `None` if that needs a copy of more than [`COPY_BYTES_MAX`].
pub(crate) fn give(
    (from, entry): (&Bytes, &NewEntry),
    to: &Bytes,
    moves: bool,
    source: &dyn Source,
    new_id: TreeId,
) -> Result<Option<Writes>, Stop> {
    let head = Head::decode(&entry.value).ok_or(Stop::Damaged)?;
    let (here, there) = (partition_of(from), partition_of(to));
    let id = head.paging.as_ref().map_or(new_id, |paging| paging.id);
    if moves && here == there {
        return Ok(Some(attach(to, head, entry, id)));
    }
    let (mut walk, mut writes) = (PageWalk::new(&head)?, Writes::new());
    let bytes: u64 = walk.waiting().map(|pointer| pointer.bytes).sum();
    if bytes > sized(COPY_BYTES_MAX, 200) || caskade_engine::test_stages_copy(bytes) {
        return Ok(None);
    }
    source.spend(bytes)?;
    while let Some(number) = { walk.waiting().next().map(|pointer| pointer.number) } {
        let page = walk.advance(source.page(&page_key(here, id, number).into())?)?;
        writes.push((page_key(there, new_id, number).into(), Some(plain(page))));
    }
    writes.extend(attach(to, head, entry, new_id));
    Ok(Some(writes))
}
