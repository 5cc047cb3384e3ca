//! The answer of `CASK.NODES`.
//!
//! Invariant: [`NodeRow`] is also a part of the reports between peers, whose bytes must not change. So a new
//! field of it is `json_only`.

use serde::{Deserialize, Serialize};

/// `CASK.NODES`: one row for each member, from the last report it gossiped.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Nodes {
    /// Wall clock of the asked node, milliseconds since 1970.
    pub now_ms: u64,
    /// The members.
    pub nodes: Vec<NodeRow>,
}

/// One node's counters and sizes. Counters count from the node's start.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct NodeRow {
    /// PeerId.
    pub id: String,
    /// As [`MemberStatus::name`](crate::MemberStatus::name).
    #[serde(with = "json_only")]
    pub name: String,
    /// `up`, `down`, or `joining`, by the committed state.
    pub state: String,
    /// As [`MemberStatus::condition`](crate::MemberStatus::condition), or `joining`.
    #[serde(with = "json_only")]
    pub condition: String,
    /// Whether it is the coordinator.
    pub coordinator: bool,
    /// Whether it is the asked node.
    pub asked: bool,
    /// Address for clients, `host:port`.
    pub client_addr: String,
    /// Failure zone.
    pub zone: String,
    /// Weight: its share of the data relative to other members.
    pub weight: u32,
    /// Version of its build.
    pub build: String,
    /// Age of its last report in milliseconds; absent if the asked node received no report.
    pub report_age_ms: Option<u64>,
    /// Epoch of the committed state it holds.
    pub epoch: u64,
    /// Seconds since it started.
    pub uptime_s: u64,
    /// Resident memory without mapped data files, bytes.
    pub memory_bytes: u64,
    /// Open client connections.
    pub connections: u64,
    /// Records in its data files, including dead records and tombstones.
    pub records_total: u64,
    /// Live records in its data files, one for each key of each copy it holds.
    pub records_live: u64,
    /// Bytes of its data files.
    pub disk_bytes: u64,
    /// Commands that read keys.
    pub gets: u64,
    /// Commands that wrote keys.
    pub sets: u64,
    /// Commands that deleted keys.
    pub deletes: u64,
    /// Reads that found their key.
    pub hits: u64,
    /// Reads that did not find their key.
    pub misses: u64,
    /// Bytes read from clients.
    pub bytes_in: u64,
    /// Bytes written to clients.
    pub bytes_out: u64,
    /// Commands per second, over the last report interval.
    pub ops_per_s: f64,
    /// Bytes per second read from clients, over the last report interval.
    pub bytes_in_per_s: f64,
    /// Bytes per second written to clients, over the last report interval.
    pub bytes_out_per_s: f64,
    /// Median latency of commands over the last report interval, microseconds.
    pub latency_p50_us: u64,
    /// 99th percentile of the latency of commands over the last report interval, microseconds.
    pub latency_p99_us: u64,
    /// Partitions it holds or receives a copy of, out of 1024.
    pub partitions: u32,
    /// Partitions it serves as their primary; 0 if it is down, silent or without a lease.
    pub primaries: u32,
    /// Its share of all copies the ring names, 0..1.
    pub ring_share: f64,
    /// Milliseconds by which its wall clock is ahead of cluster time; absent while it has no estimate of
    /// cluster time.
    pub clock_offset_ms: Option<i64>,
    /// Bytes of live records in its data files, before any compression.
    pub live_bytes: u64,
    /// Bytes by which compression has shortened them.
    #[serde(with = "json_only")]
    pub saved_bytes: u64,
    /// Free bytes of the file system of its data directory; 0 before the first measurement.
    pub disk_free_bytes: u64,
    /// Size in bytes of the file system of its data directory; 0 before the first measurement.
    pub disk_total_bytes: u64,
    /// Free bytes below which the node warns; 0: never.
    pub disk_low_bytes: u64,
    /// Free bytes below which the node refuses writes that add data; 0: never.
    pub disk_minimum_bytes: u64,
    /// `ok`, `low` (below the low mark), `minimum` (the node refuses writes that add data), `full` (a write
    /// found no space); empty if the node does not report it. [`DISK_SLOW`](crate::DISK_SLOW) and
    /// [`DISK_OVERDUE`](crate::DISK_OVERDUE) replace these.
    pub disk_state: String,
    /// Days until the free space reaches the minimum; absent if no measured rate leads there.
    pub disk_days_left: Option<f64>,
    /// Seconds over which the rate for `disk_days_left` was measured: at least a twelfth of that time.
    pub disk_trend_s: u64,
    /// Partitions it is primary of although its store, which was damaged when it was opened, may lack records
    /// of them.
    pub damaged_partitions: u32,
    /// Records of its store that are damaged and that no copy that answers has whole.
    pub damaged_records: u64,
    /// Its memory limit, the copies that wait for room, and its recent crashes.
    #[serde(with = "json_only")]
    pub pressure: crate::pressure::Pressure,
    /// The uses of its memory; `None` below peer protocol 6.
    #[serde(with = "json_only")]
    pub memory_uses: Option<crate::pressure::MemoryUses>,
    /// Its `min_replicas_to_write`; `None` below peer protocol 6.
    #[serde(with = "json_only")]
    pub followers_min: Option<usize>,
    /// Keys of clients in the partitions of which it is the primary; `None` below peer protocol 5.
    #[serde(with = "json_only")]
    pub keys: Option<u64>,
    /// CPU time of its process over the last report interval; 100 is one core. `None` below peer protocol 7.
    #[serde(with = "json_only")]
    pub cpu_percent: Option<f64>,
}

impl NodeRow {
    /// Returns the bytes that its live records take in its data files.
    pub fn stored_live_bytes(&self) -> u64 {
        self.live_bytes.saturating_sub(self.saved_bytes)
    }
}

/// A text that JSON has, and that takes no byte in a binary format.
mod json_only {
    use serde::{Deserialize, Deserializer, Serialize, Serializer};

    pub(super) fn serialize<S: Serializer>(value: &impl Serialize, to: S) -> Result<S::Ok, S::Error> {
        if to.is_human_readable() { value.serialize(to) } else { to.serialize_unit() }
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>, T: Deserialize<'de> + Default>(
        from: D,
    ) -> Result<T, D::Error> {
        if from.is_human_readable() { T::deserialize(from) } else { Ok(T::default()) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn name_and_condition_are_in_json_and_not_in_the_reports_between_peers() {
        let plain = NodeRow { id: "a".into(), state: "up".into(), ..NodeRow::default() };
        let row = NodeRow { name: "db1".into(), condition: "silent".into(), ..plain.clone() };
        assert_eq!(serde_json::from_str::<NodeRow>(&serde_json::to_string(&row).unwrap()).unwrap(), row);
        let format = bincode::config::standard();
        let bytes = bincode::serde::encode_to_vec(&row, format).unwrap();
        // In version 1 of the peer protocol, 40 fields follow id and state. Four are floats of 8 bytes.
        assert_eq!(bytes, [&b"\x01a\x02up"[..], &[0; 36 + 4 * 8]].concat());
        assert_eq!(bincode::serde::decode_from_slice(&bytes, format).unwrap(), (plain, bytes.len()));
    }
}
