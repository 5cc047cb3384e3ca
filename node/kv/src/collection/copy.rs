//! Walks through all pages of a collection, and gives a collection to another key.
//!
//! A page names others by number and checksum only. So a copy has the same pages under another tree id.

use bytes::Bytes;
use caskade_engine::slots::partition_of;
use caskade_engine::spaces::{TreeId, anchor_key, page_key};

use super::{Anchor, Head, Pointer, Source, Writes, alarm, plain};
use crate::{NewEntry, Stop};

/// Upper bound of the bytes of the elements that one step of a transaction copies.
pub const COPY_BYTES_MAX: u64 = 4 << 20;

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

/// Returns the records that give the collection of the key `from` to the key `to`, the head last. `moves`: the
/// caller removes `from`, so that within a partition the pages stay.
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
    if walk.waiting().map(|pointer| pointer.bytes).sum::<u64>() > COPY_BYTES_MAX {
        return Ok(None);
    }
    while let Some(number) = { walk.waiting().next().map(|pointer| pointer.number) } {
        let page = walk.advance(source.page(&page_key(here, id, number).into())?)?;
        writes.push((page_key(there, new_id, number).into(), Some(plain(page))));
    }
    writes.extend(attach(to, head, entry, new_id));
    Ok(Some(writes))
}
