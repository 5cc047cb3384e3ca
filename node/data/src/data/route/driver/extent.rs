//! Measures the distinct data that one run of a script meets, by which it earns time and memory.
//!
//! Invariant: the measure is bounded by the stored data that the run reads and by the data that it adds. So a
//! loop that reads or writes the same data again stops earning.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use caskade_engine::spaces::TreeId;
use xxhash_rust::xxh3::xxh3_64;

/// Bytes of a stored page that count as one element, which the run may replace or remove.
const ELEMENT_BYTES: usize = 16;

/// The distinct data of one run.
#[derive(Default)]
pub(super) struct Extent {
    /// Hashes of the stored pages that were read, and of the keys of long steps.
    met: BTreeSet<u64>,
    /// Length of `met` after the last step.
    met_before: usize,
    page_bytes: usize,
    /// The first tree that the run has written for each key, by the key's hash.
    trees: BTreeMap<u64, TreeId>,
    /// The most bytes that the written records have had together.
    written_bytes_max: usize,
    /// Number of the steps that raised that maximum.
    growing_writes: usize,
    /// Cost of the long steps that met new data.
    pub(super) long_cost: u64,
}

impl Extent {
    /// Notes that the present step has read a stored page.
    pub(super) fn note_page(&mut self, page: &[u8], bytes: usize) {
        if self.met.insert(xxh3_64(page)) {
            self.page_bytes += bytes;
        }
    }

    /// Ends a step on `keys`, after which the written records have `written_bytes`. `long_cost` is 0 for a
    /// short step. `tree_of` returns the tree of a written key that has pages.
    pub(super) fn end_step(
        &mut self,
        keys: &[&Bytes],
        tree_of: impl Fn(&Bytes) -> Option<TreeId>,
        written_bytes: usize,
        long_cost: u64,
    ) {
        // The pages of a replaced tree stay written, so the next tree only seems to add data.
        let mut is_rebuilt = false;
        for key in keys {
            let Some(tree) = tree_of(key) else { continue };
            is_rebuilt |= *self.trees.entry(xxh3_64(key)).or_insert(tree) != tree;
        }
        let has_grown = written_bytes > self.written_bytes_max && !is_rebuilt;
        self.written_bytes_max = self.written_bytes_max.max(written_bytes);
        self.growing_writes += usize::from(has_grown);
        if long_cost > 0 {
            self.met.extend(keys.iter().map(|key| xxh3_64(key)));
        }
        if has_grown || self.met.len() > self.met_before {
            self.long_cost = self.long_cost.saturating_add(long_cost);
        }
        self.met_before = self.met.len();
    }

    /// Returns the most writes that can have changed distinct data, in a run on this number of keys.
    pub(super) fn writes_max(&self, keys: usize) -> usize {
        keys + self.growing_writes + self.page_bytes / ELEMENT_BYTES
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the measure after 1,000 long steps on one key. `step` gives page, tree and written bytes.
    fn after(step: impl Fn(usize) -> (usize, usize, usize)) -> (usize, u64) {
        let mut extent = Extent::default();
        for (page, tree, written_bytes) in (0..1000).map(step) {
            extent.note_page(&page.to_le_bytes(), 10 * ELEMENT_BYTES);
            extent.end_step(&[&Bytes::from_static(b"key")], |_| Some(tree as TreeId), written_bytes, 7);
        }
        (extent.writes_max(1), extent.long_cost)
    }

    #[test]
    fn only_new_pages_and_added_bytes_count() {
        assert_eq!(after(|_| (0, 0, 5)), (12, 7), "it rewrites one element");
        assert_eq!(after(|step| (0, 0, 5 * (1 - step % 2))), (12, 7), "it adds and removes one");
        assert_eq!(after(|step| (0, step, step + 1)), (12, 7), "it replaces the key");
        assert_eq!(after(|step| (step % 2, 0, 0)), (21, 14), "it reads two pages in turn");
        assert_eq!(after(|step| (0, 0, step + 1)), (1011, 7000), "it appends");
        assert_eq!(after(|step| (step, 0, 0)), (10_001, 7000), "it walks a large key");
    }
}
