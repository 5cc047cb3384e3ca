//! The data files of one machine in the search: all records of two keys, and which of them are compacted.

use std::collections::BTreeMap;

use bytes::Bytes;
use caskade_data::recovery::{FormerLookup, ListedRecord, RecordVersion};
use caskade_engine::Record;
use caskade_engine::history::kept_states::{KeptStates, ReplacedRecord};
use caskade_engine::replicated::digest_of;

/// The names of the keys.
pub(super) const KEYS: [&[u8]; 2] = [b"a", b"b"];

/// The value of each key.
pub(super) type KeyValues = [Option<Bytes>; KEYS.len()];

#[derive(Clone, Debug, Default)]
pub(super) struct ModelStore {
    /// Ascending by version.
    pub(super) records: Vec<Record>,
    /// Only a check reads these: no recovery may depend on one.
    compacted: Vec<Record>,
    /// The newest version that it knows as published.
    pub(super) confirmed: u64,
    /// By the version of a merged record, the one that it had in its copy.
    pub(super) origins: BTreeMap<u64, RecordVersion>,
}

pub(super) fn record(key: &'static [u8], value: Option<Bytes>) -> Record {
    Record { key: Bytes::from_static(key), version: 0, expiry_ms: 0, user_flags: 0, value }
}

impl ModelStore {
    pub(super) fn append(&mut self, records: impl IntoIterator<Item = Record>) {
        self.records.extend(records);
        self.records.sort_by_key(|record| record.version);
        self.records.dedup();
    }

    pub(super) fn highest(&self) -> u64 {
        self.records.last().map_or(0, |record| record.version)
    }

    /// Returns the newest record of each key up to a version, or a tombstone of version 0.
    pub(super) fn state_at(&self, up_to: u64) -> [Record; KEYS.len()] {
        let newest = |key: &[u8]| self.records.iter().rfind(|it| it.key == key && it.version <= up_to);
        KEYS.map(|key| newest(key).cloned().unwrap_or_else(|| record(key, None)))
    }

    pub(super) fn newest(&self) -> impl Iterator<Item = Record> + use<> {
        self.state_at(u64::MAX).into_iter().filter(|record| record.version > 0)
    }

    pub(super) fn values(&self) -> KeyValues {
        self.state_at(u64::MAX).map(|record| record.value)
    }

    pub(super) fn digest_at(&self, up_to: u64) -> u64 {
        digest_of(self.state_at(up_to).iter().filter(|record| record.value.is_some()))
    }

    pub(super) fn inventory(&self) -> Vec<ListedRecord> {
        let mut inventory = Vec::from_iter(self.newest().map(|record| ListedRecord::from(&record)));
        inventory.sort_unstable();
        inventory
    }

    pub(super) fn look_up(&self, lookup: &FormerLookup) -> Vec<Record> {
        let is_asked = |record: &Record| lookup.positions.contains(&ListedRecord::from(record).position);
        self.state_at(lookup.up_to.0).into_iter().filter(is_asked).collect()
    }

    /// Drops every record that a compaction may drop.
    pub(super) fn compact(&mut self, states: &KeptStates) {
        let all = self.records.clone();
        let is_dropped = |record: &mut Record| {
            let version = record.version;
            let mut later = all.iter().filter(|it| it.key == record.key && it.version > version);
            let Some(successor_max) = later.next().map(|it| it.version) else { return false };
            let newest = later.next_back().map_or(successor_max, |it| it.version);
            states.needing(ReplacedRecord { version, successor_max, newest }).is_none()
        };
        self.compacted.extend(self.records.extract_if(.., is_dropped));
    }

    pub(super) fn without_compactions(&self) -> Self {
        let mut whole = self.clone();
        whole.append(self.compacted.clone());
        whole
    }
}
