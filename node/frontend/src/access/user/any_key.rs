//! The right to read keys that a command finds by itself, as the patterns of SORT do.

use super::{Asked, KeyAccess, Selector, User};

impl User {
    /// Returns whether one selector allows a command on its keys, and also the reading of every key.
    pub fn may_read_any_key<'k, K>(&self, asked: &Asked<'_>, keys: K) -> bool
    where
        K: Iterator<Item = (&'k [u8], KeyAccess)> + Clone,
    {
        let reads_all = |selector: &&Selector| {
            selector.all_keys || selector.keys.iter().any(|rule| rule.reads && rule.pattern == b"*")
        };
        let mut selectors = std::iter::once(&self.root).chain(&self.selectors).filter(reads_all);
        selectors.any(|selector| selector.check(asked, keys.clone()).is_ok())
    }
}
