//! Stable sorts whose code is compiled once.
//!
//! The sorts of the standard library are compiled again for each type and each closure, at many kilobytes
//! apiece. These sort indexes through `dyn`, at the price of an indirect call for each comparison. They are
//! for tables and lists that people read, and not for the path of a request.

use std::cmp::Ordering;

/// Stable sorts of a slice that add little code at each call.
pub trait IndexSort<T> {
    /// Gives the result of [`slice::sort_by`].
    fn index_sort_by(&mut self, compare: impl FnMut(&T, &T) -> Ordering);

    /// Gives the result of [`slice::sort_by_cached_key`].
    fn index_sort_by_key<K: Ord>(&mut self, key_of: impl FnMut(&T) -> K);
}

impl<T> IndexSort<T> for [T] {
    fn index_sort_by(&mut self, mut compare: impl FnMut(&T, &T) -> Ordering) {
        let sources = sorted_indexes(self.len(), &mut |a, b| compare(&self[a], &self[b]));
        rearrange(sources, &mut |a, b| self.swap(a, b));
    }

    fn index_sort_by_key<K: Ord>(&mut self, mut key_of: impl FnMut(&T) -> K) {
        let mut keys = Vec::with_capacity(self.len());
        for item in &*self {
            keys.push(key_of(item));
        }
        let sources = sorted_indexes(keys.len(), &mut |a, b| keys[a].cmp(&keys[b]));
        rearrange(sources, &mut |a, b| self.swap(a, b));
    }
}

#[inline(never)]
fn sorted_indexes(len: usize, compare: &mut dyn FnMut(usize, usize) -> Ordering) -> Vec<usize> {
    let mut indexes: Vec<usize> = (0..len).collect();
    indexes.sort_by(|a, b| compare(*a, *b));
    indexes
}

/// Brings the item at `sources[i]` to `i`, one cycle of the permutation after the other.
#[inline(never)]
fn rearrange(mut sources: Vec<usize>, swap: &mut dyn FnMut(usize, usize)) {
    for start in 0..sources.len() {
        let mut at = start;
        loop {
            let source = std::mem::replace(&mut sources[at], at);
            if source == start {
                break;
            }
            swap(at, source);
            at = source;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_short_list_is_sorted_as_the_standard_library_sorts_it() {
        for len in 0..=6 {
            for digits in 0..4_usize.pow(len) {
                let list: Vec<_> = (0..len).map(|place| (digits / 4_usize.pow(place) % 4, place)).collect();
                let mut expected = list.clone();
                let mut compared = list.clone();
                let mut keyed = list;
                expected.sort_by_key(|item| item.0);
                compared.index_sort_by(|a, b| a.0.cmp(&b.0));
                keyed.index_sort_by_key(|item| item.0);
                assert_eq!(compared, expected);
                assert_eq!(keyed, expected);
            }
        }
    }
}
