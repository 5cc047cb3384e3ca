//! The write of a string that keeps its meaning, which a command that only reads may make.

use bytes::Bytes;

use super::View;
use crate::NewEntry;

impl View<'_> {
    /// Replaces a present string by one of the same length and meaning, such as a HyperLogLog with its count
    /// remembered. Does nothing for any other record. Notes no event.
    pub fn put_equivalent(&mut self, key: &Bytes, entry: NewEntry) {
        if self.string(key).ok().flatten().is_some_and(|present| present.value.len() == entry.value.len())
            && let Ok(place) = self.place(key)
        {
            self.write(place, Some(entry));
        }
    }
}
