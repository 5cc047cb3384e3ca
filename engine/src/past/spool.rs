//! Spares a walk through changed keys a disk request for each of their cold records.
//!
//! The walk goes by partition and position, so its records are scattered over all files. A *spool* is a
//! temporary file into which they are copied from long stretches of those files. It has *parts*, each with
//! the records of adjacent positions, so the walk reads one part after the other.
//!
//! Invariant: a spool only advises. A record counts only for its key and version, in the era in which it was
//! listed, and after its checksum. What a spool lacks, for whatever reason, the walk reads itself.

mod making;

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;
use std::sync::Arc;

use parking_lot::Mutex;

use self::making::Making;
use super::sources::record_of;
use super::{ChangedKeys, ChangedWalk};
use crate::core::Core;
use crate::file_system::FileHandle;
use crate::file_system::passing::read_in_passing;
use crate::format::{Era, Kind, Parsed, Salt};
use crate::keydir::position_of;
use crate::record::{Record, Version};
use crate::slots::Partition;

/// Upper bound of the spools: one for each connection of an undo.
const SPOOLS_MAX: usize = 4;
/// Upper bound of the parts in memory. Together they take as much as a round.
const LOADED_MAX: usize = 8;
/// Calls of [`Spools::age`] without a use after which a spool is freed.
const IDLE_ROUNDS_MAX: u32 = 60;
/// Records of a partition for each wanted one up to which a spool may pay.
const RECORDS_PER_WANTED: usize = 1024;
/// Wanted records of which a walk examines whether they are cold.
const SAMPLES: usize = 4;
/// Partitions by which a connection of an undo may lag behind the one for which a spool was made.
const LAG_MAX: Partition = 8;

/// A partition, and a position in it.
type Point = (Partition, u64);

/// Records of adjacent positions, in no order. Each follows the salt of the file that had it.
#[derive(Debug)]
struct Part {
    first: Point,
    /// Its place in the spool.
    bytes: Range<u64>,
}

#[derive(Debug)]
struct Spool {
    /// Its `from` is 0.
    question: ChangedKeys,
    points: Range<Point>,
    eras: BTreeMap<Partition, Era>,
    /// It has no name, so it vanishes with the process. `None`: there was nothing to copy, or no way to.
    file: Option<Arc<dyn FileHandle>>,
    parts: Vec<Part>,
    idle_rounds: u32,
}

impl Spool {
    fn answers(&self, question: &ChangedKeys) -> bool {
        let own = &self.question;
        (own.after_ms, own.until_ms, &own.prefix) == (question.after_ms, question.until_ms, &question.prefix)
    }
}

/// A part in memory.
#[derive(Debug)]
struct LoadedPart {
    /// The file of its spool, and its number there.
    id: (std::sync::Weak<dyn FileHandle>, usize),
    bytes: Vec<u8>,
    /// Position and version of each value, with its offset; sorted.
    index: Vec<((u64, Version), u32)>,
}

impl LoadedPart {
    /// Reads a part. It ends before a record that cannot be read.
    fn read(file: &Arc<dyn FileHandle>, number: usize, part: &Part) -> Self {
        let mut bytes = vec![0; (part.bytes.end - part.bytes.start) as usize];
        if read_in_passing(&**file, &mut bytes, part.bytes.start).is_err() {
            bytes.clear();
        }
        let mut index = Vec::new();
        let mut at = 0;
        while let Some(record) = parse(&bytes[at..]) {
            index.push(((position_of(record.key), record.header.version), at as u32));
            at += size_of::<Salt>() + record.header.record_len() as usize;
        }
        index.sort_unstable();
        Self { id: (Arc::downgrade(file), number), bytes, index }
    }

    fn get(&self, key: &[u8], version: Version) -> Option<Record> {
        let place = self.index.binary_search_by_key(&(position_of(key), version), |(it, _)| *it).ok()?;
        let record = parse(&self.bytes[self.index[place].1 as usize..])?;
        (record.key == key && record.header.kind == Kind::Value).then(|| record_of(&record))
    }
}

fn parse(bytes: &[u8]) -> Option<Parsed<'_>> {
    let (salt, record) = bytes.split_first_chunk()?;
    Parsed::parse(record, Salt(u64::from_le_bytes(*salt))).ok()
}

/// The spools of a store.
#[derive(Debug, Default)]
#[doc(hidden)]
pub struct Spools {
    /// The complete ones, and the parts in memory; the oldest first.
    ready: Mutex<(Vec<Spool>, VecDeque<LoadedPart>)>,
    /// Held during a step, so that the memory does not grow with the number of walks.
    making: Mutex<Option<Making>>,
}

impl Spools {
    /// Returns whether a walk should take its next page now. Otherwise this call has worked on a spool for
    /// about a second, and the walk asks again.
    pub(super) fn prepare(
        &self,
        core: &Core,
        (walk, expected): (&ChangedWalk, &[Partition]),
        at: (Partition, &ChangedKeys),
    ) -> bool {
        if expected.is_empty() || core.merges.is_space_low() || self.covers(at) || !pays(core, walk) {
            return true;
        }
        let mut making = self.making.lock();
        if !self.covers(at) {
            let unfinished = making.take().unwrap_or_else(|| Making::begin(core, at, expected));
            match unfinished.step(core) {
                Ok(spool) => self.keep(spool),
                Err(unfinished) => *making = Some(*unfinished),
            }
        }
        self.covers(at)
    }

    fn covers(&self, (partition, question): (Partition, &ChangedKeys)) -> bool {
        self.ready.lock().0.iter().any(|spool| {
            let first = spool.points.start.0;
            let lags = (first.saturating_sub(LAG_MAX)..first).contains(&partition);
            spool.answers(question) && (lags || spool.points.contains(&(partition, question.from)))
        })
    }

    fn keep(&self, spool: Spool) {
        let spools = &mut self.ready.lock().0;
        spools.sort_by_key(|spool| std::cmp::Reverse(spool.idle_rounds));
        spools.drain(..(spools.len() + 1).saturating_sub(SPOOLS_MAX));
        spools.push(spool);
    }

    /// Returns the position after a question's at which its spool ends. A page stops there.
    pub(super) fn end(&self, partition: Partition, question: &ChangedKeys) -> Option<u64> {
        let spools = &self.ready.lock().0;
        let own = spools
            .iter()
            .filter(|it| it.answers(question) && it.points.contains(&(partition, question.from)));
        own.map(|spool| spool.points.end).max().filter(|end| end.0 == partition).map(|end| end.1)
    }

    /// Returns this version of a key, if it is a value that a spool has.
    pub(super) fn get(
        &self,
        (partition, era): (Partition, Era),
        key: &[u8],
        version: Version,
    ) -> Option<Record> {
        let (spools, loaded) = &mut *self.ready.lock();
        let point = (partition, position_of(key));
        let is_usable = |it: &&mut Spool| it.points.contains(&point) && it.eras.get(&partition) == Some(&era);
        spools.iter_mut().rev().filter(is_usable).find_map(|spool| {
            spool.idle_rounds = 0;
            let file = spool.file.as_ref()?;
            let number = spool.parts.partition_point(|part| part.first <= point).checked_sub(1)?;
            let is_it = |part: &LoadedPart| part.id.1 == number && part.id.0.ptr_eq(&Arc::downgrade(file));
            let part = loaded.iter().position(is_it).and_then(|place| loaded.remove(place));
            loaded.drain(..(loaded.len() + 1).saturating_sub(LOADED_MAX));
            loaded.push_back(part.unwrap_or_else(|| LoadedPart::read(file, number, &spool.parts[number])));
            loaded.back()?.get(key, version)
        })
    }

    /// Call it twice a second. Frees what nobody uses any more, or all on a low disk.
    pub fn age(&self, is_space_low: bool) {
        let stays = |spool: &mut Spool| {
            spool.idle_rounds += 1;
            spool.idle_rounds <= IDLE_ROUNDS_MAX && !is_space_low
        };
        if let Some(mut making) = self.making.try_lock() {
            making.take_if(|making| !stays(&mut making.spool));
        }
        if let Some(mut ready) = self.ready.try_lock() {
            ready.0.retain_mut(stays);
            ready.1.retain(|part| part.id.0.strong_count() > 0);
        }
    }
}

/// Returns whether a walk is about to read many cold records.
fn pays(core: &Core, walk: &ChangedWalk) -> bool {
    let wanted = walk.wanted().count();
    let mut samples = walk.wanted().step_by(wanted.div_ceil(SAMPLES).max(1));
    wanted * RECORDS_PER_WANTED >= walk.records && samples.any(|(_, place)| place.is_cold(core))
}
