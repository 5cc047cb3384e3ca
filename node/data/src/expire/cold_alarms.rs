//! Answers many cold alarms without disk requests for each: reads them in the order of the files, and then
//! the records of their hashes, level by level.
//!
//! Invariant: it only does work ahead of the passes. It passes over records that lie far apart, and over any
//! obstacle, so a pass follows it. The primary uses a record only if that is still the newest (rule R13).

use std::sync::Arc;

use bytes::Bytes;
use caskade_base::exchange::AnswerSender;
use caskade_base::id::Partition;
use caskade_engine::Record;
use caskade_engine::replicated::{FileWalk, Store};
use caskade_engine::slots::partition_of;
use caskade_engine::spaces::{Space, is_alarm};
use caskade_kv::{Action, Operation, Tuning, answer_alarm};

use super::pass::Wave;
use crate::cells::execute::{Executed, Readable};
use crate::cells::{Cells, Reply};

/// Number of the due alarms from which on a walk may pay.
pub(super) const ALARMS_MIN: u64 = 32;
/// Upper bound of the due records that one walk examines.
const LISTED_MAX: usize = 1 << 20;
/// Upper bound of its further listings. Its own writes start merges, which move the listed records.
const LISTINGS_MAX: usize = 4;
/// Upper bound of the records that it reads for one hash.
const HASH_RECORDS_MAX: usize = 16;
/// Hashes whose records it reads together. The older pages of fewer ones would lie too far apart.
const BATCH_HASHES: usize = 2048;
/// Upper bound of the bytes that it keeps for these. A pass does the rest.
const KEPT_BYTES_MAX: u64 = 16 << 20;

/// The answer to an alarm, and the records that were read for it.
struct DueHash {
    operation: Operation,
    known: Vec<Record>,
}

impl DueHash {
    fn bytes(&self) -> u64 {
        self.known.iter().map(Record::stored_bytes).sum()
    }

    fn may_read(&self, key: &[u8]) -> bool {
        self.known.len() < HASH_RECORDS_MAX && self.known.iter().all(|record| record.key != key)
    }
}

/// Hashes that each lack a record, and the walk over these records.
#[derive(Default)]
struct Level {
    hashes: Vec<Option<DueHash>>,
    /// With the places of their hashes.
    records: FileWalk<usize>,
}

#[derive(Default)]
pub(super) struct ColdAlarms {
    partitions: Vec<Partition>,
    until_ms: u64,
    further_listings: usize,
    /// Writes since the last listing.
    answered: u64,
    alarms: FileWalk<()>,
    /// The hashes that may have all their records.
    ready: Vec<DueHash>,
    reading: Level,
    next: Level,
    /// At least the bytes of the records that the hashes of both levels have.
    kept_bytes: u64,
}

impl ColdAlarms {
    /// Lists the alarms of these partitions that are due. Returns the number of the examined records, and
    /// the walk unless the alarms are few, or their hashes are likely to be cached. Blocks.
    pub(super) fn begin(engine: &Store, partitions: &[Partition], until_ms: u64) -> (usize, Option<Self>) {
        let mut walk = Self { partitions: partitions.to_vec(), until_ms, ..Self::default() };
        let listed = walk.list(engine);
        let pays = walk.alarms.left() as u64 >= ALARMS_MIN
            && (engine.exceeds_cache() || walk.alarms.has_cold(engine));
        (listed, pays.then_some(walk))
    }

    fn list(&mut self, engine: &Store) -> usize {
        self.alarms = FileWalk::default();
        self.answered = 0;
        let mut listed = 0;
        for partition in &self.partitions {
            let limit = LISTED_MAX.saturating_sub(listed);
            listed += self.alarms.add_due(engine, (*partition, Space::Other), (self.until_ms, limit), ());
        }
        listed
    }

    /// Tries one hash, or reads one stretch. Returns whether another step follows. Blocks.
    pub(super) fn step(&mut self, cells: &Arc<Cells>, wave: &mut Wave) -> bool {
        let engine = &cells.shared.engine;
        if let Some(hash) = self.ready.pop() {
            self.answer(cells, hash, wave);
        } else if let Some(found) = self.reading.records.step(engine) {
            found.into_iter().for_each(|(record, place)| self.keep(&record, place));
        } else if self.takes_alarms()
            && let Some(alarms) = self.alarms.step(engine)
        {
            self.ready.extend(alarms.iter().filter_map(|(alarm, ())| due_hash(alarm)));
        } else if !self.reading.hashes.is_empty() || !self.next.hashes.is_empty() {
            self.reading = std::mem::take(&mut self.next);
            self.kept_bytes = self.reading.hashes.iter().flatten().map(DueHash::bytes).sum();
        } else if self.answered >= ALARMS_MIN && self.further_listings < LISTINGS_MAX {
            self.further_listings += 1;
            self.list(engine);
        } else {
            return false;
        }
        true
    }

    /// Returns whether it collects the next batch.
    fn takes_alarms(&self) -> bool {
        self.reading.hashes.is_empty() && self.next.hashes.len() < BATCH_HASHES
    }

    /// Orders the write, or queues the record that it lacks.
    fn answer(&mut self, cells: &Arc<Cells>, hash: DueHash, wave: &mut Wave) {
        let partition = partition_of(&hash.operation.key);
        let (sender, answer) = AnswerSender::new();
        let known = Readable::Known(&hash.known);
        match cells.execute_on(partition, &hash.operation, Reply::Local(sender), known) {
            Executed::Ordered => {
                self.answered += 1;
                wave.add_single(answer, None);
            }
            Executed::Cold(key, _) if hash.may_read(&key) && self.kept_bytes <= KEPT_BYTES_MAX => {
                self.kept_bytes += hash.known.last().map_or(0, Record::stored_bytes);
                self.next.records.add_key(&cells.shared.engine, &key, self.next.hashes.len());
                self.next.hashes.push(Some(hash));
            }
            _ => {}
        }
    }

    fn keep(&mut self, record: &Record, place: usize) {
        if let Some(mut hash) = self.reading.hashes[place].take() {
            hash.known.push(detached(record));
            self.ready.push(hash);
        }
    }
}

/// Returns `None` for a receipt.
fn due_hash(record: &Record) -> Option<DueHash> {
    let alarm = is_alarm(&record.key).then(|| detached(record))?;
    let action =
        Action::Transaction(answer_alarm(alarm.key.clone(), alarm.value.clone()?, Tuning::default()));
    Some(DueHash { operation: Operation { key: alarm.key.clone(), action }, known: vec![alarm] })
}

/// Returns a copy that does not keep the whole stretch in memory.
fn detached(record: &Record) -> Record {
    let value = record.value.as_deref().map(Bytes::copy_from_slice);
    Record { key: Bytes::copy_from_slice(&record.key), value, ..record.clone() }
}
