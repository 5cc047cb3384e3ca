//! Figures of an open store, of one of its partitions, and of its file system.

pub use crate::file_system::Space;
use crate::record::Version;

/// Upper bounds of the buckets of [`Durations`], in microseconds.
const BOUNDS_US: [u64; 17] = [
    50, 100, 250, 500, 1_000, 2_500, 5_000, 10_000, 25_000, 50_000, 100_000, 250_000, 500_000, 1_000_000,
    2_500_000, 5_000_000, 10_000_000,
];

/// Number of durations in each of a row of buckets, and their sum.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Durations {
    /// Durations up to each of [`BOUNDS_US`] and above the bound before; the last ones are above all bounds.
    counts: [u64; BOUNDS_US.len() + 1],
    sum_us: u64,
}

impl Durations {
    /// Adds `count` equal durations of this many microseconds.
    pub fn record(&mut self, micros: u64, count: u64) {
        if let Some(bucket) = self.counts.get_mut(BOUNDS_US.partition_point(|bound| *bound < micros)) {
            *bucket += count;
        }
        self.sum_us = self.sum_us.saturating_add(micros.saturating_mul(count));
    }

    /// Returns the number of durations.
    pub fn count(&self) -> u64 {
        self.counts.iter().sum()
    }

    /// Returns their sum, in seconds.
    pub fn sum_s(&self) -> f64 {
        self.sum_us as f64 / 1e6
    }

    /// Returns the upper bound of each bucket, in seconds, and the number of its durations.
    pub fn buckets(&self) -> Vec<(f64, u64)> {
        let bounds = BOUNDS_US.iter().map(|bound| *bound as f64 / 1e6).chain([f64::INFINITY]);
        bounds.zip(self.counts).collect()
    }
}

/// Figures of one data file.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DataFileStats {
    /// Name of the file.
    pub name: String,
    /// Bytes of the file, without preallocated space.
    pub bytes: u64,
    /// Bytes of the live keys' records in it; an estimate if it is compressed.
    pub live_bytes: u64,
    /// Bytes of its tombstones that are their key's newest record.
    pub tombstone_bytes: u64,
    /// Whether records are appended to it.
    pub is_active: bool,
    /// Whether it is known to be damaged.
    pub is_damaged: bool,
}

/// Figures of a store.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct EngineStats {
    /// Number of records in the data files, including dead ones and tombstones.
    pub records_total: u64,
    /// Number of keys with a live record.
    pub live_keys: u64,
    /// Number of keys whose newest record is a tombstone.
    pub tombstones: u64,
    /// Bytes of the data files, without preallocated space.
    pub disk_bytes: u64,
    /// Bytes of the live keys' records, before any compression.
    pub live_bytes: u64,
    /// Bytes by which compression has shortened them: an estimate in files that have dead records too.
    pub saved_bytes: u64,
    /// Number of data files.
    pub data_files: u64,
    /// Number of data files that are open.
    pub open_files: u64,
    /// Number of appends since the store was opened: calls of [`Store::append`], and writes of an [`Engine`].
    ///
    /// [`Store::append`]: crate::replicated::Store::append
    /// [`Engine`]: crate::Engine
    pub appends: u64,
    /// Number of syncs of data files since the store was opened.
    pub syncs: u64,
    /// Bytes of appends that wait for the disk.
    pub waiting_bytes: u64,
    /// Bytes that the reserve holds: see [`Options::reserve_bytes`](crate::Options::reserve_bytes).
    pub reserve_bytes: u64,
    /// Bytes of the history files: see [`HistoryLimits`](crate::history::HistoryLimits).
    pub history_bytes: u64,
}

impl EngineStats {
    /// Returns the bytes that the live records take in the data files.
    pub fn stored_live_bytes(&self) -> u64 {
        self.live_bytes.saturating_sub(self.saved_bytes)
    }

    /// Returns the bytes of the data files for every 100 bytes of live records; 0 if no record is live.
    pub fn disk_per_live_percent(&self) -> u64 {
        self.disk_bytes.saturating_mul(100).checked_div(self.stored_live_bytes()).unwrap_or(0)
    }
}

/// Figures of one partition; every publication updates them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PartitionStats {
    /// Number of keys whose newest record is a value, expired or not.
    pub live_keys: u64,
    /// Number of live keys whose record has an expiry, past or not.
    pub expiring_keys: u64,
    /// Number of keys whose newest record is a tombstone.
    pub tombstones: u64,
    /// Bytes of the live keys' records, including headers and keys.
    pub live_bytes: u64,
    /// Highest version published in the partition since it was last dropped.
    pub highest_version: Version,
    /// Sum of a hash of position and version of each live key: equal for equal sets of live keys and
    /// versions.
    pub digest: u64,
}

/// Figures of one [space](crate::spaces::Space) of a partition, or of several.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SpaceStats {
    /// Number of keys whose newest record is a value, expired or not.
    pub live_keys: u64,
    /// Number of live keys whose record has an expiry, past or not.
    pub expiring_keys: u64,
    /// Bytes of the live keys' records, including headers and keys.
    pub live_bytes: u64,
}

impl SpaceStats {
    /// Returns the figures of two disjoint sets of keys.
    #[must_use]
    pub fn plus(self, other: Self) -> Self {
        Self {
            live_keys: self.live_keys + other.live_keys,
            expiring_keys: self.expiring_keys + other.expiring_keys,
            live_bytes: self.live_bytes + other.live_bytes,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_duration_is_in_the_bucket_of_the_next_higher_bound() {
        let mut durations = Durations::default();
        for (micros, count) in [(50, 1), (51, 2), (20_000_000, 4)] {
            durations.record(micros, count);
        }
        let filled: Vec<_> = durations.buckets().into_iter().filter(|(_, count)| *count > 0).collect();
        assert_eq!(filled, [(50e-6, 1), (100e-6, 2), (f64::INFINITY, 4)]);
        assert_eq!((durations.count(), durations.sum_s()), (7, 80.000_152));
    }
}
