//! The records that this node has served to `mg` with the flags `h` or `l`: when, and with which cas value.
//!
//! A read writes no record, so each node keeps these facts in tables of a fixed size. Records that share a
//! place displace each other. A displaced one counts as not read before, and its cas value fits no record.
//!
//! Such a read gets a *token* of 32 bits as its cas value. meta-memcache sends these flags, drops a longer
//! value, and then writes without any condition. Every version is longer. So an `ms` with the flags of its
//! `set_cas` gets a token, too.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering};

use xxhash_rust::xxh3::xxh3_64_with_seed;

/// Places of each table, of 8 bytes each.
const PLACES: usize = 1 << 16;

/// A table that is allocated at its first use.
#[derive(Default)]
struct Table(OnceLock<Box<[AtomicU64]>>);

impl Table {
    fn place(&self, hash: u64) -> &AtomicU64 {
        &self.0.get_or_init(|| (0..PLACES).map(|_| AtomicU64::new(0)).collect())[hash as usize % PLACES]
    }
}

/// The tables of a node.
#[derive(Default)]
pub(super) struct LastReads {
    /// 32 bits of a record's hash, and 32 of seconds.
    times: Table,
    /// The version that a token stands for.
    versions: Table,
}

/// Returns the token of a record. It is never 0, which means no cas value.
fn token_of(key: &[u8], version: u64) -> u64 {
    (xxh3_64_with_seed(key, version) >> 32).max(1)
}

impl LastReads {
    /// Returns the token of a record, and remembers its version.
    pub(super) fn token(&self, key: &[u8], version: u64) -> u64 {
        let token = token_of(key, version);
        self.versions.place(token).store(version, Ordering::Relaxed);
        token
    }

    /// Returns the version of a cas value that is a remembered token; any other one unchanged.
    pub(super) fn version(&self, key: &[u8], cas: u64) -> u64 {
        let version = (cas >> 32 == 0).then(|| self.versions.place(cas).load(Ordering::Relaxed));
        version.filter(|version| token_of(key, *version) == cas).unwrap_or(cas)
    }

    /// Returns the seconds since the last read of a record, if one is known. Notes this read if it `counts`.
    pub(super) fn idle_s(&self, (key, version): (&[u8], u64), now_ms: u64, counts: bool) -> Option<u64> {
        let hash = xxh3_64_with_seed(key, version);
        let place = self.times.place(hash);
        let now_s = (now_ms / 1000) as u32;
        let before = place.load(Ordering::Relaxed);
        if counts {
            place.store(hash >> 32 << 32 | u64::from(now_s), Ordering::Relaxed);
        }
        (before >> 32 == hash >> 32).then(|| now_s.saturating_sub(before as u32).into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn token_stands_only_for_the_record_that_was_read_on_this_node() {
        let reads = LastReads::default();
        let version = (1 << 40) + 7;
        let token = reads.token(b"k", version);
        assert!(u32::try_from(token).is_ok());
        assert_eq!([reads.version(b"k", token), reads.version(b"k", version)], [version; 2]);
        assert_eq!([reads.version(b"other", token), LastReads::default().version(b"k", token)], [token; 2]);
    }

    #[test]
    fn time_counts_from_the_last_counted_read_of_the_same_record() {
        let reads = LastReads::default();
        assert_eq!(reads.idle_s((b"k", 1), 10_000, true), None);
        assert_eq!(reads.idle_s((b"k", 1), 13_000, false), Some(3));
        assert_eq!(reads.idle_s((b"k", 1), 15_000, true), Some(5));
        assert_eq!(reads.idle_s((b"k", 1), 15_000, true), Some(0));
        assert_eq!(reads.idle_s((b"k", 2), 15_000, true), None);
    }
}
