//! The large keys as they were at the last push: their heads, and the pages that pulls have overwritten.
//!
//! Invariant: a kept head is the record that its key had at that push. A kept page needs no such rule,
//! because its parent has its checksum. Memory is bounded: a key whose head or page is missing is written
//! whole.

use std::collections::HashMap;

use bytes::Bytes;
use caskade_engine::Record;
use caskade_engine::spaces::{Space, TreeId, space_of, tree_of};
use caskade_kv::paged::is_paged;

use crate::collections::tree_id;

/// Bytes of memory for the former heads.
// docs/limits.md#following-and-standby: Push to Redis: memory for the large keys that changed since the last
// push | further keys are written whole
const FORMER_HEADS_BYTES_MAX: usize = 64 << 20;
/// Bytes of memory for the former pages.
// docs/limits.md#following-and-standby: Push to Redis: memory for the pages that were overwritten since the
// last push | their key is written whole
const FORMER_PAGES_BYTES_MAX: usize = 128 << 20;
/// Bytes that a kept record takes besides its key and its value.
const OVERHEAD_BYTES: usize = 200;

/// Returns whether a record is the head of a value that may be much larger than the head.
fn is_large(record: &Record) -> bool {
    record.value.is_some() && is_paged(record.user_flags) || tree_id(record).is_some()
}

#[derive(Default)]
pub(super) struct Formers {
    /// The head of each changed key that was or is large; `None`: it was absent or small, or is written.
    heads: HashMap<Bytes, Option<Record>>,
    /// Never falls: a head that was kept after an omitted one might be of a later time.
    heads_bytes: usize,
    /// The overwritten pages of each tree; `None`: the tree has met the bound.
    pages: HashMap<TreeId, Option<HashMap<Bytes, Bytes>>>,
    pages_bytes: usize,
}

fn page_bytes(key: &[u8], page: &[u8]) -> usize {
    key.len() + page.len() + OVERHEAD_BYTES
}

impl Formers {
    /// Returns whether the present record of a key should be passed to [`Formers::keep`] before it changes.
    pub(super) fn wants(&self, key: &[u8]) -> bool {
        match space_of(key) {
            Space::Keys(_) => self.heads_bytes < FORMER_HEADS_BYTES_MAX && !self.heads.contains_key(key),
            Space::Pages => tree_of(key)
                .and_then(|(id, _)| self.pages.get(&id))
                .is_none_or(|pages| pages.as_ref().is_some_and(|pages| !pages.contains_key(key))),
            Space::Roots | Space::Other => false,
        }
    }

    /// Keeps the live record of a key that it [wants](Formers::wants). `next` is about to replace that
    /// record.
    pub(super) fn keep(&mut self, key: &[u8], present: Option<Record>, next: Option<&Record>) {
        if space_of(key) == Space::Pages {
            if let Some(((id, _), page)) = tree_of(key).zip(present.and_then(|record| record.value)) {
                self.keep_page(id, key, page);
            }
            return;
        }
        let head = present.filter(is_large);
        if head.is_some() || next.is_some_and(is_large) {
            let value_bytes = head.as_ref().and_then(|head| head.value.as_ref()).map_or(0, Bytes::len);
            self.heads_bytes += 2 * key.len() + value_bytes + OVERHEAD_BYTES;
            self.heads.insert(Bytes::copy_from_slice(key), head);
        }
    }

    fn keep_page(&mut self, id: TreeId, key: &[u8], page: Bytes) {
        let bytes = page_bytes(key, &page);
        if self.pages_bytes + bytes > FORMER_PAGES_BYTES_MAX {
            // Gives the room of this tree to the others. The deletion of a large key ends here.
            let pages = self.pages.get_mut(&id).and_then(Option::take);
            self.pages_bytes -=
                pages.iter().flatten().map(|(key, page)| page_bytes(key, page)).sum::<usize>();
        } else if let Some(pages) = self.pages.entry(id).or_insert_with(|| Some(HashMap::new())) {
            pages.insert(Bytes::copy_from_slice(key), page);
            self.pages_bytes += bytes;
        }
    }

    pub(super) fn take_head(&mut self, key: &[u8]) -> Option<Record> {
        self.heads.get_mut(key)?.take()
    }

    pub(super) fn page(&self, key: &[u8]) -> Option<Bytes> {
        self.pages.get(&tree_of(key)?.0)?.as_ref()?.get(key).cloned()
    }
}

#[cfg(test)]
mod tests {
    use caskade_engine::spaces::page_key;

    use super::*;

    #[test]
    fn tree_that_meets_the_bound_leaves_its_room_to_the_others() {
        let mut formers = Formers::default();
        let page = Bytes::from(vec![0; FORMER_PAGES_BYTES_MAX / 4]);
        for (id, number) in [(1, 0), (2, 0), (2, 1), (2, 2), (1, 1)] {
            formers.keep_page(id, &page_key(0, id, number), page.clone());
        }
        assert!(formers.page(&page_key(0, 1, 0)).is_some() && formers.page(&page_key(0, 1, 1)).is_some());
        assert!(formers.page(&page_key(0, 2, 0)).is_none() && !formers.wants(&page_key(0, 2, 3)));
        assert!(!formers.wants(&page_key(0, 1, 1)) && formers.wants(&page_key(0, 1, 2)));
    }
}
