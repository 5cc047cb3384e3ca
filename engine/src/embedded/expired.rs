//! Finds the expired records of a store by the timers of its keydir, and reads no others.
//!
//! Invariant: a timer only proposes a record; the verified record decides. A record that cannot be read is
//! left out, and its damage is noted.

use std::ops::Range;

use crate::core::Core;
use crate::expiry::has_passed;
use crate::keydir::DueCursor;
use crate::keydir::table::Entry;
use crate::record::Version;
use crate::slots::{Partition, all_partitions};

/// Upper bound of the keys of one batch. Their locks are held during one sync.
const BATCH_KEYS_MAX: usize = 256;
/// Bytes of keys at which a batch ends, so that it fits into the smallest append buffer.
const BATCH_KEY_BYTES: usize = 16 << 10;

/// The key and version of an expired record.
pub(super) struct Expired {
    pub(super) key: Box<[u8]>,
    pub(super) version: Version,
}

/// One pass over all partitions, which yields batches of expired records.
pub(super) struct Search<'a> {
    core: &'a Core,
    now_ms: u64,
    partitions: Range<Partition>,
    partition: Partition,
    /// The place of the next step in `partition`; `None`: the next partition follows.
    from: Option<DueCursor>,
    /// The positions of `partition` that are yet to be read.
    positions: Vec<u64>,
}

impl<'a> Search<'a> {
    /// Creates a search for the records that expire up to this time, in milliseconds since 1970.
    pub(super) fn new(core: &'a Core, now_ms: u64) -> Self {
        Self { core, now_ms, partitions: all_partitions(), partition: 0, from: None, positions: Vec::new() }
    }

    fn next_position(&mut self) -> Option<u64> {
        let keydir = &self.core.keydir;
        while self.positions.is_empty() {
            if self.from.is_none() {
                self.partition = self.partitions.next()?;
                // The hints of release 0.2.0 lack expiries, so their timers are not due until they are read.
                if keydir.undated(self.partition) > 0 {
                    self.positions = keydir.next_undated(self.partition, BATCH_KEYS_MAX);
                }
            }
            let (from, positions) = (self.from.unwrap_or_default(), &mut self.positions);
            self.from = keydir.due_step(self.partition, self.now_ms, from, BATCH_KEYS_MAX, |timer| {
                positions.push(timer.position);
            });
        }
        self.positions.pop()
    }

    /// Returns the expired records of a position. If there are none, corrects its timer.
    fn read(&self, position: u64) -> Vec<Expired> {
        let read = |entries: &[Entry]| -> Result<Vec<_>, _> {
            entries.iter().filter(|entry| entry.expires()).map(|entry| self.core.read_key_of(entry)).collect()
        };
        let records = self.core.read_at(self.partition, position, read).unwrap_or_default();
        let expired = records.iter().filter(|record| has_passed(record.header.expiry_ms, self.now_ms, 0));
        let expired =
            Vec::from_iter(expired.map(|it| Expired { key: it.key().into(), version: it.header.version }));
        if expired.is_empty() {
            let times = Vec::from_iter(records.iter().map(|it| (it.header.version, it.header.expiry_ms)));
            self.core.keydir.date(self.partition, position, &times);
        }
        expired
    }
}

impl Iterator for Search<'_> {
    type Item = Vec<Expired>;

    fn next(&mut self) -> Option<Self::Item> {
        let (mut batch, mut bytes) = (Vec::new(), 0);
        while batch.len() < BATCH_KEYS_MAX
            && bytes < BATCH_KEY_BYTES
            && let Some(position) = self.next_position()
        {
            for expired in self.read(position) {
                bytes += expired.key.len();
                batch.push(expired);
            }
        }
        (!batch.is_empty()).then_some(batch)
    }
}
