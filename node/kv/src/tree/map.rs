//! A tree as a map from names to values, with a cursor for scans.
//!
//! While the tree is in its head, its items are in the order of their insertion. Beyond that, each key is a
//! hash of the name followed by the name. The hash is the cursor: it stays valid through every change, so a
//! scan returns each name that is present throughout. Rejects nothing.

use std::ops::Range;

use bytes::Bytes;
use smallvec::SmallVec;
use xxhash_rust::xxh3::xxh3_64;

use super::edit::Edit;
use super::node::Node;
use super::{Item, Tree};
use crate::{CURSOR_MAX, Stop};

/// Bytes of the hash before a name.
const HASH_LEN: usize = 7;

fn hash_bytes(hash: u64) -> [u8; HASH_LEN] {
    let [_, bytes @ ..] = hash.to_be_bytes();
    bytes
}

fn hash_in(key: &[u8]) -> u64 {
    key.iter().take(HASH_LEN).fold(0, |hash, byte| hash << 8 | u64::from(*byte))
}

fn hash_of(name: &[u8]) -> u64 {
    xxh3_64(name) & CURSOR_MAX
}

pub(super) fn hashed(name: &[u8]) -> SmallVec<u8, 64> {
    let mut key = SmallVec::from(&hash_bytes(hash_of(name)));
    key.extend(name);
    key
}

impl Tree<'_> {
    /// Returns the rank of a name in a tree that is still in the order of insertion.
    fn rank_in_head(&self, name: &[u8]) -> Option<u64> {
        let Node::Leaf(leaf) = &*self.root else { return None };
        leaf.find(name).map(|index| index as u64)
    }

    fn named(&self, mut item: Item) -> Item {
        if self.is_hashed {
            let hash_len = HASH_LEN.min(item.key.len());
            bytes::Buf::advance(&mut item.key, hash_len);
        }
        item
    }

    /// Returns the value of a name.
    pub fn map_get(&self, name: &[u8]) -> Result<Option<Bytes>, Stop> {
        if self.is_hashed {
            return self.get(&hashed(name));
        }
        let Node::Leaf(leaf) = &*self.root else { return Ok(None) };
        Ok(leaf.find(name).and_then(|index| leaf.value(index)))
    }

    /// Sets the value of a name, and returns the former one.
    pub fn map_insert(&mut self, name: &[u8], value: &[u8]) -> Result<Option<Bytes>, Stop> {
        if self.is_hashed {
            return self.insert(&hashed(name), value);
        }
        let Node::Leaf(leaf) = &*self.root else { return Err(Stop::Damaged) };
        let found = leaf.find(name);
        let former = found.and_then(|index| leaf.value(index));
        if former.as_deref() == Some(value) {
            return Ok(former);
        }
        let Node::Leaf(leaf) = &mut *self.root else { return Err(Stop::Damaged) };
        leaf.splice(found.map_or(leaf.len()..leaf.len(), |index| index..index + 1), Some((name, value)));
        if self.root.exceeds(Edit::root_weight(self.pages.page_bytes, 0)) {
            let items = self
                .iter()
                .map(|item| item.map(|item| (item.key, item.value)))
                .collect::<Result<Vec<_>, _>>()?;
            self.fill_hashed(&items)?;
        }
        Ok(former)
    }

    /// Returns whether it is in the order of insertion, and would lose that with so many further bytes.
    pub fn map_loses_order(&self, added_bytes: usize) -> bool {
        !self.is_hashed && self.root.weight() + added_bytes > Edit::root_weight(self.pages.page_bytes, 0)
    }

    /// Gives an empty map these distinct names and their values.
    pub fn map_fill(&mut self, items: &[(Bytes, impl AsRef<[u8]>)]) -> Result<(), Stop> {
        self.is_hashed = false;
        if self.map_loses_order(items.iter().map(|(name, value)| name.len() + value.as_ref().len()).sum()) {
            return self.fill_hashed(items);
        }
        items.iter().try_for_each(|(name, value)| self.map_insert(name, value.as_ref()).map(drop))
    }

    fn fill_hashed(&mut self, items: &[(Bytes, impl AsRef<[u8]>)]) -> Result<(), Stop> {
        let mut sorted = Vec::from_iter(items.iter().map(|item| (hash_of(&item.0), item)));
        sorted.sort_unstable_by_key(|(hash, item)| (*hash, &item.0));
        self.is_hashed = true;
        self.fill(sorted.into_iter().map(|(_, (name, value))| (hashed(name), value)))
    }

    /// Removes a name, and returns its value.
    pub fn map_remove(&mut self, name: &[u8]) -> Result<Option<Bytes>, Stop> {
        if self.is_hashed {
            return self.remove(&hashed(name));
        }
        let removed = self.rank_in_head(name).map(|rank| self.remove_at(rank));
        Ok(removed.transpose()?.flatten().map(|item| item.value))
    }

    /// Removes names in the order of their pages, which spares cache misses.
    pub fn map_remove_all(&mut self, mut names: Vec<Bytes>) -> Result<(), Stop> {
        names.sort_by_cached_key(|name| hash_of(name));
        self.map_preload(&names)?;
        names.iter().try_for_each(|name| self.map_remove(name).map(drop))
    }

    /// Returns name and value at a rank. The ranks of a map are in no particular order.
    pub fn map_at(&self, rank: u64) -> Result<Option<Item>, Stop> {
        Ok(self.at(rank)?.map(|item| self.named(item)))
    }

    /// Returns the names and values of a range of ranks.
    pub fn map_range(&self, ranks: Range<u64>) -> impl DoubleEndedIterator<Item = Result<Item, Stop>> {
        self.range(ranks).map(|item| item.map(|item| self.named(item)))
    }

    /// Returns all names and values.
    pub fn map_iter(&self) -> impl DoubleEndedIterator<Item = Result<Item, Stop>> {
        self.map_range(0..self.len())
    }

    /// Returns about `count` names and values from a cursor on, and the next cursor; 0 is the first and the
    /// last. A map in its head is returned whole, as Redis does with small ones.
    pub fn map_scan(&self, cursor: u64, count: u64) -> Result<(u64, Vec<Item>), Stop> {
        if !self.is_hashed {
            return Ok((0, self.iter().collect::<Result<_, _>>()?));
        }
        let first = self.rank(&hash_bytes(cursor.min(CURSOR_MAX + 1)))?;
        let (mut page, mut last_hash) = (Vec::new(), 0);
        for item in self.range(first..self.len()) {
            let item = item?;
            let hash = hash_in(&item.key);
            // Names with one hash are in one page: a cursor cannot point between them.
            if page.len() as u64 >= count && hash != last_hash {
                return Ok((hash, page));
            }
            last_hash = hash;
            page.push(self.named(item));
        }
        Ok((0, page))
    }
}
