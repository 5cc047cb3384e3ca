//! Reads a large or cold record without its value, for a caller that is about to remove it.
//!
//! No checksum covers the header alone. So it counts only if it agrees with the keydir, and with the key.

use bytes::Bytes;

use super::Store;
use crate::cold::Loaded;
use crate::data_file::{Caching, Location};
use crate::format::{Header, Kind, RECORD_HEADER_LEN};
use crate::keydir::table::Entry;
use crate::record::Record;

/// Length of a record up to which reading all of it costs no more.
const WHOLE_BYTES_MAX: u32 = 8 << 10;

/// The result of [`Store::read_outline`].
#[derive(Debug)]
#[doc(hidden)]
pub enum Outline {
    /// The record of a plain value, which is empty here.
    Found(Record),
    /// Its header is not in the page cache.
    Cold,
    /// The record has to be read whole: it is short, a head, absent or damaged.
    Unknown,
}

impl Store {
    /// Reads the newest record of a key, without its value. `may_wait`: also from the disk.
    #[doc(hidden)]
    pub fn read_outline(&self, key: &[u8], may_wait: bool) -> Outline {
        let Some((entry, at)) = self.header_of(key) else { return Outline::Unknown };
        if !may_wait && self.0.files.is_cold(at) {
            return Outline::Cold;
        }
        let bytes = self.0.files.read_unverified(at).unwrap_or_default();
        let Ok(Header { kind, key_len, version, expiry_ms, user_flags, .. }) = Header::decode(&bytes) else {
            return Outline::Unknown;
        };
        let agrees = matches!(kind, Kind::Value | Kind::Packed)
            && user_flags & crate::HEAD == 0
            && (version, expiry_ms != 0) == (entry.version(), entry.expires())
            && usize::from(key_len) == key.len()
            && bytes.get(RECORD_HEADER_LEN..) == Some(key);
        let (key, value) = (Bytes::copy_from_slice(key), Some(Bytes::new()));
        if agrees {
            Outline::Found(Record { key, version, expiry_ms, user_flags, value })
        } else {
            Outline::Unknown
        }
    }

    /// Returns the newest record of a key without value and flags, if a walk has read its name ahead. It may
    /// be a head. Reads no disk.
    #[doc(hidden)]
    #[inline]
    pub fn named_record(&self, key: &[u8]) -> Option<Record> {
        self.0.names.has_windows().then_some(())?;
        let known = self.0.names.take_known(&mut self.found(key).as_slice().to_vec(), false);
        let (_, stored) = known.into_iter().find(|(_, stored)| stored.key() == key)?;
        Some(Record { user_flags: 0, ..stored.into_record() })
    }

    /// Does what [`Store::load`] does, but brings only the headers of large records into the page cache.
    #[doc(hidden)]
    pub fn load_outlines<'a>(&self, keys: impl IntoIterator<Item = &'a [u8]>, loaded: &mut Loaded) {
        let (mut headers, mut short) = (Vec::new(), Vec::new());
        for key in keys {
            match self.header_of(key) {
                Some((_, at)) => headers.push(at),
                None => short.push(key),
            }
        }
        drop(self.0.files.read_all(&headers, Caching::Always));
        self.load(short, loaded);
    }

    /// Returns the entry of a key with a large record, and the place of its header and key.
    fn header_of(&self, key: &[u8]) -> Option<(Entry, Location)> {
        let found = self.found(key);
        let [entry] = found.as_slice() else { return None };
        let (at, len) = (entry.location(), u32::try_from(RECORD_HEADER_LEN + key.len()).ok()?);
        (at.len > WHOLE_BYTES_MAX + len).then_some((*entry, Location { len, ..at }))
    }
}
