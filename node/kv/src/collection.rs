//! Collections: keys whose value is a head with up to [`TREES`] trees. Pure.
//!
//! Invariants: every change rewrites the head, so that WATCH, locks, expiry and tracking need the head only.
//! Head and pages of a change are one write. Pages have no expiry. A collection with pages has an [`Anchor`],
//! so a write that replaces its head need not read it: the sweeper of its primary finds the pages. A *scrap*
//! names pages that a collection has given up.

mod copy;
mod element;
mod head;
mod near;
mod open;
mod patch;
mod records;
mod scrap;
pub(crate) mod string;

use bytes::Bytes;
use caskade_engine::Flaw;
use caskade_engine::slots::Partition;
use caskade_engine::spaces::{TreeId, alarm_key, anchor_key, client_key, page_key, page_keys, scrap_key};

pub use self::copy::{COPY_BYTES_MAX, PageWalk, attach, check_foreign, shrinks};
pub(crate) use self::copy::{NoPages, give, load};
pub use self::element::{Element, EntryId};
pub use self::head::{Anchor, Head, Kind, Paging, Stage};
pub use self::near::pages_near;
pub(crate) use self::open::Open;
pub use self::patch::{PATCH_BYTES_MAX, PATCH_PAGES_MAX, Patch, Patched, patch};
pub use self::records::{add_content, needs_types};
pub use self::scrap::Scrap;
pub use crate::tree::{Item, Items, Pointer, Source, Tree};
pub use crate::tree::{PageCache, is_leaf_page};
pub use crate::varint::{pack, unpack};
use crate::{NewEntry, Stop};

/// Number of the trees of a collection. Those that its type does not use are empty, and take no byte.
pub const TREES: usize = 6;
/// Number of the numbers in a head. Nodes of peer protocol 6 read eight.
pub const NUMBERS: usize = 10;
/// Size up to which leaves are filled by default, bytes. A head holds twice as much.
pub const PAGE_BYTES: u32 = 2048;
/// Smallest such size, bytes.
pub const PAGE_BYTES_MIN: u32 = 64;

/// Records to write, in their order; a later one replaces an earlier one of its key. `None` removes a key.
pub type Writes = Vec<(Bytes, Option<NewEntry>)>;

/// Returns the name by which clients know a stored key.
pub fn name_of(key: &Bytes) -> Bytes {
    client_key(key).map_or_else(|| key.clone(), |(_, _, name)| key.slice(key.len() - name.len()..))
}

/// Returns the bytes of the elements that a head has in pages.
pub fn bytes_in_pages(head: &Bytes) -> u64 {
    let pointers = Head::decode(head).filter(|head| head.paging.is_some()).and_then(|head| head.pointers());
    pointers.iter().flatten().map(|pointer| pointer.bytes).sum()
}

/// Returns a record without flags and expiry.
pub fn plain(value: Bytes) -> NewEntry {
    NewEntry { value, user_flags: 0, expiry_ms: 0 }
}

/// Returns the record that expires at this time and names a collection; its removal if the time is 0.
fn alarm(key: &Bytes, expiry_ms: u64) -> (Bytes, Option<NewEntry>) {
    (alarm_key(key).into(), (expiry_ms != 0).then(|| NewEntry { expiry_ms, ..plain(key.clone()) }))
}

/// A collection with its unsaved changes.
#[derive(Debug)]
pub struct Collection<'a> {
    /// Its trees. Their use depends on the type.
    pub trees: [Tree<'a>; TREES],
    /// Numbers whose meaning depends on the type; 0 in a new collection.
    pub numbers: [u64; NUMBERS],
    /// Expiry of its key, in milliseconds since 1970; 0: none.
    pub expiry_ms: u64,
    /// Time at which its first element expires; 0: none does.
    pub alarm_ms: u64,
    key: Bytes,
    kind: Kind,
    /// The alarm in its stored head.
    stored_alarm_ms: u64,
    partition: Partition,
    paging: Option<Paging>,
}

impl<'a> Collection<'a> {
    /// Creates an empty collection for a stored key. `page_bytes`: see [`PAGE_BYTES`].
    pub fn new(key: &Bytes, kind: Kind, source: &'a dyn Source, page_bytes: u32) -> Self {
        Open::empty(key, kind).lend((key, 0), source, page_bytes)
    }

    /// Opens the collection whose head is this record.
    ///
    /// # Errors
    /// The record is no head.
    pub fn open(
        key: &Bytes,
        entry: &NewEntry,
        source: &'a dyn Source,
        page_bytes: u32,
    ) -> Result<Self, Stop> {
        Ok(Open::of_head(key, entry)?.lend((key, entry.expiry_ms), source, page_bytes))
    }

    /// Returns its stored key.
    pub fn key(&self) -> &Bytes {
        &self.key
    }

    /// Returns its type.
    pub fn kind(&self) -> Kind {
        self.kind
    }

    /// Returns the stored bytes of the items of all its trees.
    pub fn bytes(&self) -> u64 {
        self.trees.iter().map(Tree::bytes).sum()
    }

    /// Returns whether it has no page.
    pub fn is_inline(&self) -> bool {
        self.trees.iter().all(Tree::is_inline)
    }

    /// Returns whether saving it removes its key. As in Redis, only a stream can be empty.
    pub fn has_ended(&self) -> bool {
        self.kind != Kind::Stream && self.trees.iter().all(Tree::is_empty)
    }

    /// Reads all pages, and checks their checksums, counts and order.
    ///
    /// # Errors
    /// A page is absent or wrong.
    pub fn check(&self) -> Result<(), Stop> {
        self.trees.iter().try_for_each(Tree::check)
    }

    /// Returns the records that store its changes, the head last. `new_id` must return a tree id that no
    /// collection of the partition has had.
    pub fn finish(mut self, new_id: impl FnOnce() -> TreeId) -> Writes {
        let (partition, is_inline, mut writes) = (self.partition, self.is_inline(), Writes::new());
        let mut paging = self.paging.take().or_else(|| (!is_inline).then(|| Paging::new(new_id())));
        let (mut pages, has_ended) = (Vec::new(), self.has_ended());
        if let Some(paging) = &mut paging {
            self.trees.iter_mut().for_each(|tree| give_up(tree, paging, partition, &mut writes));
        }
        let used = self.trees.iter().rposition(|tree| !tree.is_empty()).map_or(0, |last| last + 1);
        let mut allocate = || paging.as_mut().map_or(0, Paging::allocate);
        let trees = self.trees[..used].iter_mut().map(|tree| tree.store(&mut allocate, &mut pages)).collect();
        if let Some(paging) = &mut paging {
            let id = paging.id;
            let expiry_ms = if Flaw::ExpiringPages.is_planted() { self.expiry_ms } else { 0 };
            let entry = |page| NewEntry { expiry_ms, ..plain(page) };
            let keys = page_keys(partition, id, pages.iter().map(|(number, _)| *number));
            writes.reserve(pages.len() + 1);
            writes.extend(keys.into_iter().zip(pages).map(|(key, (_, page))| (key, Some(entry(page)))));
            if paging.settle() || is_inline {
                let anchor = Anchor { ceiling: paging.ceiling, owner: self.key.clone() };
                writes.push((anchor_key(partition, id).into(), (!is_inline).then(|| plain(anchor.encode()))));
            }
        }

        let alarm_ms = if has_ended { 0 } else { self.alarm_ms };
        writes.extend((alarm_ms != self.stored_alarm_ms).then(|| alarm(&self.key, alarm_ms)));
        let head = Head { alarm_ms, numbers: self.numbers, paging: paging.filter(|_| !is_inline), trees };
        let entry =
            || NewEntry { value: head.encode(), user_flags: self.kind.flags(), expiry_ms: self.expiry_ms };
        let entry = (!has_ended).then(entry);
        writes.push((self.key, entry));
        writes
    }
}

/// Removes the pages that a tree no longer uses, and writes a scrap for each such subtree. The numbers in a
/// subtree are never used again, so the sweeper can remove them without a look at the head.
fn give_up(tree: &mut Tree<'_>, paging: &mut Paging, partition: u16, writes: &mut Writes) {
    let (Some(unused), id) = (tree.take_unused(), paging.id) else { return };
    paging.release(&unused.pages);
    writes.extend(unused.pages.iter().map(|number| (page_key(partition, id, *number).into(), None)));
    for Pointer { number, height, .. } in unused.subtrees {
        writes.push((scrap_key(partition, id, number).into(), Some(plain(Scrap::Subtree(height).encode()))));
    }
}
