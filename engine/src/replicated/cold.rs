//! Reads of a [`Store`] that leave the waiting for the disk to another thread.
//!
//! A record is *cold* if the page cache lacks a part of it. Loading changes no content and fails silently:
//! the read that follows meets any error again.

use super::Store;
use crate::data_file::Location;
use crate::error::ReadError;
use crate::keydir::position_of;
use crate::record::Record;
use crate::slots::partition_of;
use crate::spaces::space_of;

impl Store {
    /// Reads like [`Store::read`], or returns `None` for a cold record. A thread that has long found no cold
    /// one examines only a sample of its reads, so a few of them may wait for the disk.
    #[inline]
    pub fn read_cached(&self, key: &[u8]) -> Option<Result<Option<Record>, ReadError>> {
        self.0.read_cached(key)
    }

    /// Asks the disk for the whole record of a key, and does not wait. So the requests of many keys overlap.
    pub fn begin_load(&self, key: &[u8]) {
        self.for_places(key, |at| self.0.files.load(at, false));
    }

    /// Waits until the record of a key is in the page cache.
    pub fn finish_load(&self, key: &[u8]) {
        self.for_places(key, |at| self.0.files.load(at, true));
    }

    fn for_places(&self, key: &[u8], load: impl Fn(Location)) {
        let found = self.0.keydir.entries_in(partition_of(key), space_of(key), position_of(key));
        found.as_slice().iter().for_each(|entry| load(entry.location()));
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use bytes::Bytes;

    use super::*;
    use crate::file_system::FaultyFileSystem;
    use crate::options::Options;

    #[test]
    fn cold_record_is_read_once_it_is_loaded_and_an_absent_key_is_never_cold() {
        let file_system = FaultyFileSystem::new();
        let (store, _) = Store::open_on(Arc::new(file_system.clone()), Options::new("/store")).unwrap();
        let record = |key: &'static str, version| Record {
            key: key.into(),
            version,
            expiry_ms: 0,
            user_flags: 0,
            value: Some(Bytes::from(key)),
        };
        store.apply(vec![record("a", 1), record("b", 2)]).unwrap();
        assert_eq!(store.read_cached(b"a").unwrap().unwrap(), Some(record("a", 1)));
        file_system.evict();
        assert_eq!(store.read_cached(b"absent").unwrap().unwrap(), None);
        store.begin_load(b"a");
        assert!(store.read_cached(b"a").is_none());
        store.finish_load(b"a");
        assert_eq!(store.read_cached(b"a").unwrap().unwrap(), Some(record("a", 1)));
        assert!(store.read_cached(b"b").is_none());
        assert_eq!(store.read(b"b").unwrap(), Some(record("b", 2)));
    }
}
