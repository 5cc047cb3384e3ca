//! Answers of a node about itself alone: its kept load, its settings.

use serde::{Deserialize, Serialize};

/// `CASK.FIGURES`: the load of the asked node over the time that it keeps. Lists of equal length, oldest
/// first.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct LoadHistory {
    /// Age of each sample in seconds.
    pub age_s: Vec<u64>,
    /// Commands per second.
    pub ops_per_s: Vec<f64>,
    /// Bytes per second read from and written to clients.
    pub bytes_per_s: Vec<f64>,
    /// Median latency in microseconds.
    pub latency_p50_us: Vec<f64>,
    /// 99th percentile of the latency in microseconds; of a minute, the highest one.
    pub latency_p99_us: Vec<f64>,
    /// Open client connections.
    pub connections: Vec<f64>,
    /// Memory of the process, without mapped files.
    pub memory_bytes: Vec<f64>,
    /// Free bytes of the file system of the data directory.
    pub disk_free_bytes: Vec<f64>,
}

/// `CASK.HISTORY KEY`: the versions of a key that the asked node has.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct KeyHistory {
    /// Time, in milliseconds since 1970, from which on the node knows every change of the key; `None`
    /// if it has no complete copy or keeps no history.
    pub complete_since_ms: Option<u64>,
    /// The versions, the newest first.
    pub versions: Vec<KeyVersion>,
}

/// A present or former version of a key.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct KeyVersion {
    /// The version.
    pub version: u64,
    /// Time at which the node stored it, in milliseconds since 1970; 0: before its history began.
    pub written_ms: u64,
    /// Bytes of the record, as it is stored.
    pub bytes: u64,
    /// Whether it deleted the key.
    pub is_deletion: bool,
}

/// The value of a setting, and its source. `CASK.CONFIG GET` returns them by name.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct SettingValue {
    /// The value in use.
    pub value: String,
    /// Its source: `default`, a line of the settings file, a variable or flag of the node, `cluster`, `CONFIG
    /// SET, until this node stops`, or `fixed` for Redis parameters that describe Caskade.
    pub source: String,
}

/// `CASK.PARTITIONS`: load and size of the partitions that the asked node is primary of. Lists of equal
/// length, in the order of the partitions.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct PartitionLoads {
    /// Numbers of the partitions.
    pub partitions: Vec<u16>,
    /// Live keys.
    pub keys: Vec<u64>,
    /// Bytes of their records.
    pub bytes: Vec<u64>,
    /// Estimates of the operations per second, by a sample of the last seconds.
    pub ops_per_s: Vec<f64>,
    /// Age in milliseconds of the oldest write that not all copies have; 0: all have all writes.
    pub write_age_ms: Vec<u64>,
}

/// One data file in the answer of `CASK.FILES`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct StoreFile {
    /// Its name in the folder of the store.
    pub name: String,
    /// `active`: the node appends to it; `complete`; `damaged`: it is kept until its records are healed.
    pub state: String,
    /// Its bytes, without preallocated space.
    pub bytes: u64,
    /// Bytes of the live records in it.
    pub live_bytes: u64,
    /// Bytes of the tombstones in it that are the newest record of their key.
    pub tombstone_bytes: u64,
}

impl StoreFile {
    /// Returns the bytes that are neither live records nor such tombstones. A merge drops them.
    pub fn dead_bytes(&self) -> u64 {
        self.bytes.saturating_sub(self.live_bytes + self.tombstone_bytes)
    }
}
