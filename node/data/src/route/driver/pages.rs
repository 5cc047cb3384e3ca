//! The pages that a transaction has fetched, and the choice of those that it reads ahead.
//!
//! A fetch takes no lock: the evaluation checks each page by the checksum in its parent. Invariant: the
//! read-ahead in a large tree is proportional to the pages that were used. So a walk through the tree takes
//! few round trips, and scattered reads transfer few bytes.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use caskade_base::id::Partition;
use caskade_engine::slots::partition_of;
use caskade_engine::spaces::{TreeId, page_key, tree_of};
use caskade_kv::collection::Head;
use caskade_kv::{Entry, KeyMap, is_head};

use super::handle::PageList;

/// Bytes of neighbours that every fetch may bring.
const NEAR_BYTES: u64 = 8 << 10;
/// Upper bound of the bytes of neighbours of one fetch.
const NEAR_BYTES_MAX: u64 = 4 << 20;
/// Fetched bytes of a tree for each used one.
const AHEAD_FACTOR: u64 = 3;
/// A reader counts as one of the whole tree after so many misses, and one for each so many bytes of it.
const SCATTERED_MISSES: u64 = 64;
const SCATTERED_BYTES: u64 = 128 << 10;
/// Number of the trees with a miss from which on the other small trees of the transaction are fetched, too.
const MISSED_TREES: usize = 4;
/// Bytes of the elements of a small tree.
const SMALL_TREE_BYTES: u64 = 64 << 10;
/// Upper bound of the trees of one fetch.
const TREES_MAX: usize = 256;
/// Bytes of fetched pages above which they are dropped. An evaluation that has read so much waits for its
/// fetches, and is not repeated after each.
const CACHED_BYTES_MAX: u64 = 256 << 20;

/// A request for a page of the collection of `owner`, and for its neighbours.
pub(super) struct Wanted {
    pub(super) owner: Bytes,
    pub(super) page: Bytes,
    pub(super) bytes_max: u64,
}

type TreeName = (Partition, TreeId);

#[derive(Default)]
struct Tree {
    owner: Bytes,
    /// The fetched pages, and whether each was used.
    pages: KeyMap<(Option<Bytes>, bool)>,
    fetched_bytes: u64,
    used_bytes: u64,
    misses: u64,
    /// Bytes of its elements.
    bytes: u64,
}

/// The page cache of one attempt.
#[derive(Default)]
pub(super) struct Pages {
    /// Keys and heads that are not decoded yet: most transactions miss no page.
    heads: Vec<(Bytes, Bytes)>,
    trees: BTreeMap<TreeName, Tree>,
    /// Requests for all pages of each small tree.
    small: VecDeque<(TreeName, Wanted)>,
    missed_trees: usize,
    pub(super) bytes: u64,
}

fn tree_name(page: &[u8]) -> Option<TreeName> {
    Some((partition_of(page), tree_of(page)?.0))
}

fn bytes_of(page: Option<&Bytes>) -> u64 {
    page.map_or(0, |page| page.len() as u64)
}

impl Pages {
    /// Notes the record of a key, whose pages may be needed.
    pub(super) fn note(&mut self, key: &Bytes, entry: &Entry) {
        if is_head(entry.user_flags) {
            self.heads.push((key.clone(), entry.value.clone()));
        }
    }

    /// Drops the pages that were fetched for a head that has proved outdated.
    pub(super) fn forget(&mut self, key: &Bytes, entry: &Entry) {
        let head = is_head(entry.user_flags).then(|| Head::decode(&entry.value)).flatten();
        let name = head.and_then(|head| Some((partition_of(key), head.paging?.id)));
        if let Some(tree) = name.and_then(|name| self.trees.get_mut(&name)) {
            tree.pages.clear();
        }
    }

    pub(super) fn has(&self, key: &Bytes) -> bool {
        tree_name(key).and_then(|name| self.trees.get(&name)).is_some_and(|tree| tree.pages.contains_key(key))
    }

    /// Returns a page if it was fetched.
    pub(super) fn get(&mut self, key: &Bytes) -> Option<Option<Bytes>> {
        let tree = self.trees.get_mut(&tree_name(key)?)?;
        let (page, is_used) = tree.pages.get_mut(key)?;
        if !std::mem::replace(is_used, true) {
            tree.used_bytes += bytes_of(page.as_ref());
        }
        Some(page.clone())
    }

    /// Returns the request for a missing page; `None` if no key of the transaction has its tree.
    /// A page of a batch needs no neighbours.
    pub(super) fn wanted(&mut self, page: &Bytes, is_in_batch: bool) -> Option<Wanted> {
        self.decode_heads();
        let tree = self.trees.get_mut(&tree_name(page)?)?;
        self.missed_trees += usize::from(tree.fetched_bytes == 0);
        if is_in_batch {
            return Some(Wanted { owner: tree.owner.clone(), page: page.clone(), bytes_max: 0 });
        }
        tree.misses += 1;
        let ahead_bytes = (AHEAD_FACTOR * tree.used_bytes).saturating_sub(tree.fetched_bytes);
        let reads_all = tree.misses > SCATTERED_MISSES.max(tree.bytes / SCATTERED_BYTES);
        let bytes_max =
            ahead_bytes.clamp(if reads_all { NEAR_BYTES_MAX / 2 } else { NEAR_BYTES }, NEAR_BYTES_MAX);
        Some(Wanted { owner: tree.owner.clone(), page: page.clone(), bytes_max })
    }

    /// Returns requests that can share the round trip of a miss. Each tree is offered once.
    pub(super) fn ahead(&mut self, is_at_hand: impl Fn(&Bytes) -> bool) -> Vec<Wanted> {
        if self.missed_trees < MISSED_TREES || self.bytes > CACHED_BYTES_MAX / 2 {
            return Vec::new();
        }
        let is_new = |name: &TreeName| self.trees.get(name).is_some_and(|tree| tree.fetched_bytes == 0);
        let small = std::iter::from_fn(|| self.small.pop_front());
        let lacking = small.filter(|(name, wanted)| is_new(name) && !is_at_hand(&wanted.page));
        lacking.map(|(_, wanted)| wanted).take(TREES_MAX).collect()
    }

    /// Adds pages, after it has dropped all others if these have more than `bytes_max`.
    pub(super) fn add(&mut self, pages: PageList, bytes_max: u64) {
        self.decode_heads();
        if self.bytes > CACHED_BYTES_MAX.min(bytes_max) {
            self.trees.values_mut().for_each(|tree| tree.pages.clear());
            self.bytes = 0;
        }
        for (key, page) in pages {
            let Some(tree) = tree_name(&key).and_then(|name| self.trees.get_mut(&name)) else { continue };
            tree.pages.entry(key).or_insert_with(|| {
                tree.fetched_bytes += bytes_of(page.as_ref());
                self.bytes += bytes_of(page.as_ref());
                (page, false)
            });
        }
    }

    fn decode_heads(&mut self) {
        for (owner, head) in std::mem::take(&mut self.heads) {
            self.add_tree(owner, &head);
        }
    }

    fn add_tree(&mut self, owner: Bytes, head: &Bytes) {
        let Some(head) = Head::decode(head) else { return };
        let Some(paging) = &head.paging else { return };
        let (name, roots) = ((partition_of(&owner), paging.id), head.pointers().unwrap_or_default());
        let tree = self.trees.entry(name).or_default();
        (tree.owner, tree.bytes) = (owner.clone(), roots.iter().map(|root| root.bytes).sum());
        if let Some(first) = roots.first()
            && tree.bytes <= SMALL_TREE_BYTES
        {
            let page = page_key(name.0, name.1, first.number).into();
            self.small.push_back((name, Wanted { owner, page, bytes_max: 2 * SMALL_TREE_BYTES }));
        }
    }
}
