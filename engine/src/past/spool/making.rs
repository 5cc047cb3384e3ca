//! Makes a spool in steps: lists the records that a walk will want, and copies them in the order of their
//! files.

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::ops::Range;
use std::time::{Duration, Instant};

use super::{LOADED_MAX, Part, Point, Spool};
use crate::cold::bytes_ahead;
use crate::core::Core;
use crate::file_system::passing::read_in_passing;
use crate::format::Salt;
use crate::past::sources::{Place, retry};
use crate::past::{ChangedKeys, ChangedWalk};
use crate::slots::{PARTITIONS, Partition};
use crate::stretches::{BYTES_PER_COST, Extent, extent_of, is_dense, stretches};

/// Time after which a step ends, because a client waits for it.
const STEP_MAX: Duration = Duration::from_secs(1);
/// Listings and reads after which it ends in a model.
const MODEL_STEP_MAX: usize = 64;
/// Lower bound of the bytes that one call writes into a part.
const WRITE_BYTES_MIN: u64 = 16 << 10;
/// Free bytes of the disk for each byte that a spool may take.
const FREE_PER_BYTE: u64 = 8;
/// Keys of a large store for each record of a spool, whose list so takes two bytes for each key.
const KEYS_PER_RECORD: u64 = 8;

/// A record to copy. Ordered as the files are.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Wanted {
    /// Its place in [`Making::files`].
    file: u32,
    offset: u32,
    len: u32,
    part: u32,
}

impl Extent for Wanted {
    fn extent(&self) -> Range<u64> {
        self.offset.into()..u64::from(self.offset) + u64::from(self.len)
    }
}

/// A spool that is not complete. While it is listed, its `points` and the `bytes` of its parts grow. Then
/// these `bytes` are emptied, and grow again with the copied records.
#[derive(Debug)]
pub(super) struct Making {
    pub(super) spool: Spool,
    /// The partitions that are left to list, from the one in which the spool ends so far.
    unlisted: VecDeque<Partition>,
    /// Number of the records of the partition that was listed last.
    records: usize,
    /// Any place in each file that has wanted records, and the numbers of the files by their ids.
    files: (Vec<Place>, BTreeMap<(u64, u64), u32>),
    wanted: Vec<Wanted>,
    /// Number of the wanted records that are copied, or passed over.
    copied: usize,
    /// For each part, what is not written yet.
    buffers: Vec<Vec<u8>>,
    /// Bytes for the buffers, and later for the parts in memory.
    memory: u64,
    records_max: usize,
    bytes_max: u64,
}

impl Making {
    pub(super) fn begin(
        core: &Core,
        (first, question): (Partition, &ChangedKeys),
        expected: &[Partition],
    ) -> Self {
        let memory = bytes_ahead(core);
        let begin = (first, question.from);
        let keys: u64 = expected.iter().map(|it| core.keydir.stats(*it).live_keys).sum();
        let room = core.space().map_or(0, |space| space.free_bytes / FREE_PER_BYTE);
        let spool = Spool {
            question: ChangedKeys { from: 0, ..question.clone() },
            points: begin..begin,
            eras: BTreeMap::new(),
            file: None,
            parts: Vec::new(),
            idle_rounds: 0,
        };
        Self {
            spool,
            unlisted: [first].into_iter().chain(expected.iter().copied().filter(|it| *it > first)).collect(),
            records: 0,
            files: Default::default(),
            wanted: Vec::new(),
            copied: 0,
            buffers: Vec::new(),
            memory,
            records_max: (memory / size_of::<Wanted>() as u64).max(keys / KEYS_PER_RECORD) as usize,
            bytes_max: room.min(memory / WRITE_BYTES_MIN * memory / LOADED_MAX as u64),
        }
    }

    /// Works for a moment. Returns the spool if it is complete, which it is also after a failure.
    pub(super) fn step(mut self, core: &Core) -> Result<Spool, Box<Self>> {
        let is_model = core.directory.file_system().models_cache();
        let began = Instant::now();
        self.spool.idle_rounds = 0;
        for _ in (0..)
            .take_while(|done| if is_model { *done < MODEL_STEP_MAX } else { began.elapsed() < STEP_MAX })
        {
            let is_complete = match self.unlisted.front() {
                Some(&partition) => self.list(core, partition).map(|()| false),
                None => self.copy(core),
            };
            match is_complete {
                Ok(false) => {}
                Ok(true) => return Ok(self.spool),
                Err(error) => {
                    tracing::warn!(%error, "cannot sort former records ahead; an undo reads them one by one");
                    let points = self.spool.points.start..(PARTITIONS, 0);
                    return Ok(Spool { points, file: None, ..self.spool });
                }
            }
        }
        Err(Box::new(self))
    }

    /// Lists the next keys of a partition, as the walk will.
    fn list(&mut self, core: &Core, partition: Partition) -> io::Result<()> {
        let from = Some(self.spool.points.end).filter(|end| end.0 == partition).map_or(0, |end| end.1);
        let question = ChangedKeys { from, ..self.spool.question.clone() };
        let records = if from == 0 { 0 } else { self.records };
        let walk =
            retry(|| ChangedWalk::list(core, partition, &question, records)).map_err(io::Error::other)?;
        self.records = walk.records;
        self.spool.eras.entry(partition).or_insert(walk.era);
        let mut last = None;
        for (position, place) in walk.wanted().filter(|(_, place)| u64::from(place.len) < BYTES_PER_COST) {
            let is_new = last.replace(position) != Some(position);
            if is_new && self.is_full() {
                self.spool.points.end = (partition, position);
                self.unlisted.clear();
                return Ok(());
            }
            self.want((partition, position), is_new, place);
        }
        self.spool.points.end = walk.window.end.map_or((partition + 1, 0), |end| (partition, end));
        if walk.window.end.is_none() {
            self.unlisted.pop_front();
        }
        Ok(())
    }

    /// Returns whether the spool takes no further key. It takes at least one, so that its walk gets on.
    fn is_full(&self) -> bool {
        let has_all_bytes = self.spool.parts.last().is_some_and(|last| last.bytes.end >= self.bytes_max);
        has_all_bytes || self.wanted.len() >= self.records_max
    }

    /// Reserves room for a record. `is_new`: it is the first one at its point, and so may begin a part.
    fn want(&mut self, point: Point, is_new: bool, place: &Place) {
        let parts = &mut self.spool.parts;
        let Range { start, end } = parts.last().map_or(0..0, |last| last.bytes.clone());
        if parts.is_empty() || is_new && end - start >= self.memory / LOADED_MAX as u64 {
            parts.push(Part { first: point, bytes: end..end });
        }
        let part = parts.len() - 1;
        parts[part].bytes.end += size_of::<Salt>() as u64 + u64::from(place.len);
        let (places, numbers) = &mut self.files;
        let file = *numbers.entry((place.file().id, place.file().salt.0)).or_insert_with(|| {
            places.push(place.clone());
            places.len() as u32 - 1
        });
        self.wanted.push(Wanted { file, offset: place.offset, len: place.len, part: part as u32 });
    }

    /// Copies the records of the next stretch that pays; returns whether none is left.
    fn copy(&mut self, core: &Core) -> io::Result<bool> {
        if self.buffers.len() < self.spool.parts.len() {
            self.wanted.sort_unstable();
            self.buffers.resize(self.spool.parts.len(), Vec::new());
            self.spool.parts.iter_mut().for_each(|part| part.bytes.end = part.bytes.start);
        }
        let left = &self.wanted[self.copied..];
        let Some(first) = left.first() else {
            return (0..self.buffers.len()).try_for_each(|part| self.write(core, part)).map(|()| true);
        };
        let of_file = &left[..left.partition_point(|it| it.file == first.file)];
        let stretch = stretches(of_file).inspect(|it| self.copied += it.len()).find(|it| is_dense(it));
        let Some(stretch) = stretch.map(<[Wanted]>::to_vec) else { return Ok(false) };
        let (place, Range { start, end }) = (&self.files.0[first.file as usize], extent_of(&stretch));
        let salt = place.file().salt;
        let mut bytes = vec![0; (end - start) as usize];
        // A merge may have removed the file. The walk finds its records elsewhere.
        if !place.open(core).is_ok_and(|file| read_in_passing(&*file, &mut bytes, start).is_ok()) {
            return Ok(false);
        }
        let buffer_bytes = (self.memory / 2) as usize / self.buffers.len();
        for wanted in stretch {
            let part = wanted.part as usize;
            let at = (wanted.extent().start - start) as usize;
            self.buffers[part].extend_from_slice(&salt.0.to_le_bytes());
            self.buffers[part].extend_from_slice(&bytes[at..at + wanted.len as usize]);
            if self.buffers[part].len() >= buffer_bytes.max(WRITE_BYTES_MIN as usize) {
                self.write(core, part)?;
            }
        }
        Ok(false)
    }

    /// Appends its buffer to a part.
    fn write(&mut self, core: &Core, part: usize) -> io::Result<()> {
        let buffer = std::mem::take(&mut self.buffers[part]);
        if buffer.is_empty() {
            return Ok(());
        }
        let file = match &mut self.spool.file {
            Some(file) => file,
            none => none.insert(core.directory.create_nameless().map_err(io::Error::other)?),
        };
        let written = &mut self.spool.parts[part].bytes;
        file.write_all_at(&buffer, written.end)?;
        written.end += buffer.len() as u64;
        Ok(())
    }
}
