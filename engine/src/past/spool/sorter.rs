//! Writes a temporary file of a spool: takes the places of records in the order of a walk, and copies them in
//! the order of their files.

use std::collections::BTreeMap;
use std::io;
use std::ops::Range;

use super::sorted::{LOADED_MAX, Part, Point, SortedFile};
use crate::cold::bytes_ahead;
use crate::core::Core;
use crate::data_file::record_of;
use crate::file_system::passing::read_in_passing;
use crate::format::{Parsed, Salt, encode_record};
use crate::past::sources::Place;
use crate::record::Record;
use crate::stretches::{BYTES_PER_COST, Extent, extent_of, is_dense, stretches};

/// Lower bound of the bytes that one call writes into a part.
const WRITE_BYTES_MIN: u64 = 16 << 10;
/// Free bytes of the disk for each byte that a file may take.
const FREE_PER_BYTE: u64 = 8;
/// Keys of a large store for each record of a file, whose list so takes two bytes for each key.
const KEYS_PER_RECORD: u64 = 8;

/// A record to copy. Ordered as the files are.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Wanted {
    /// Its place in [`Sorter::files`].
    file: u32,
    offset: u32,
    len: u32,
    part: u16,
    /// Whether it is shown to the caller, and so is read even if it lies apart.
    is_shown: bool,
}

impl Extent for Wanted {
    fn extent(&self) -> Range<u64> {
        self.offset.into()..u64::from(self.offset) + u64::from(self.len)
    }
}

/// A file that is not complete. While records are added, the `bytes` of its parts grow. Then these are
/// emptied, and grow again with the copied records.
#[derive(Debug)]
pub(super) struct Sorter {
    pub(super) sorted: SortedFile,
    /// Any place in each file that has wanted records, and the numbers of the files by their ids.
    files: (Vec<Place>, BTreeMap<(u64, u64), u32>),
    wanted: Vec<Wanted>,
    /// The point of the record that was added last.
    last: Option<Point>,
    /// Number of the wanted records that are copied, or passed over.
    copied: usize,
    /// For each part, what is not written yet.
    buffers: Vec<Vec<u8>>,
    /// Bytes for the buffers, and later for the parts in memory.
    memory: u64,
    pub(super) records_max: usize,
    bytes_max: u64,
}

impl Sorter {
    /// Creates it for a walk through so many keys.
    pub(super) fn new(core: &Core, keys: u64) -> Self {
        let memory = bytes_ahead(core);
        let room = core.space().map_or(0, |space| space.free_bytes / FREE_PER_BYTE);
        Self {
            sorted: SortedFile::default(),
            files: Default::default(),
            wanted: Vec::new(),
            last: None,
            copied: 0,
            buffers: Vec::new(),
            memory,
            records_max: (memory / size_of::<Wanted>() as u64).max(keys / KEYS_PER_RECORD) as usize,
            bytes_max: room.min(memory / WRITE_BYTES_MIN * memory / LOADED_MAX as u64),
        }
    }

    /// Returns the bytes after which a part takes no further point.
    pub(super) fn part_bytes(&self) -> u64 {
        self.memory / LOADED_MAX as u64
    }

    /// Reserves room for a record, unless it is so large that its own request costs little. Returns `false`
    /// if the file takes no further point. It takes at least one, so that its walk gets on.
    pub(super) fn add(&mut self, point: Point, place: &Place, is_shown: bool) -> bool {
        if u64::from(place.plain_len) >= BYTES_PER_COST {
            return true;
        }
        let is_new = self.last != Some(point);
        let Range { start, end } = self.sorted.parts.last().map_or(0..0, |last| last.bytes.clone());
        if is_new && self.last.is_some() && (end >= self.bytes_max || self.wanted.len() >= self.records_max) {
            return false;
        }
        if self.last.is_none() || is_new && end - start >= self.part_bytes() {
            self.sorted.parts.push(Part { first: point, bytes: end..end });
        }
        self.last = Some(point);
        let part = self.sorted.parts.len() - 1;
        self.sorted.parts[part].bytes.end += size_of::<Salt>() as u64 + u64::from(place.plain_len);
        let (places, numbers) = &mut self.files;
        let file = *numbers.entry((place.file().id, place.file().salt.0)).or_insert_with(|| {
            places.push(place.clone());
            places.len() as u32 - 1
        });
        self.wanted.push(Wanted { file, offset: place.offset, len: place.len, part: part as u16, is_shown });
        true
    }

    /// Copies the records of the next stretch that pays, and returns its bytes; `None` if none is left.
    pub(super) fn copy(&mut self, core: &Core, mut show: impl FnMut(Record)) -> io::Result<Option<u64>> {
        if self.buffers.len() < self.sorted.parts.len() {
            self.wanted.sort_unstable();
            self.buffers.resize(self.sorted.parts.len(), Vec::new());
            self.sorted.parts.iter_mut().for_each(|part| part.bytes.end = part.bytes.start);
        }
        let Some(stretch) = self.next_stretch() else {
            return (0..self.buffers.len()).try_for_each(|part| self.write(core, part)).map(|()| None);
        };
        let Range { start, end } = extent_of(&stretch);
        let place = &self.files.0[stretch[0].file as usize];
        let salt = place.file().salt;
        let mut bytes = vec![0; (end - start) as usize];
        // A merge may have removed the file. The walk finds its records elsewhere.
        let file = place.open(core).ok().filter(|file| read_in_passing(&**file, &mut bytes, start).is_ok());
        let Some(unpacker) = file.map(|file| place.unpacker(core, &file)) else { return Ok(Some(0)) };
        let buffer_bytes = (self.memory / 2) as usize / self.buffers.len();
        for wanted in stretch {
            let part = usize::from(wanted.part);
            let record = &bytes[(wanted.extent().start - start) as usize..][..wanted.len as usize];
            // The walk reads a record by itself that is left out here, and reports its damage.
            let Ok(record) = Parsed::parse(record, salt) else { continue };
            // The spool outlives the file, and so cannot use its dictionary.
            let _ = unpacker.with_plain(wanted.offset.into(), &record, |plain| {
                if wanted.is_shown {
                    show(record_of(plain));
                }
                self.buffers[part].extend_from_slice(&salt.0.to_le_bytes());
                encode_record(&mut self.buffers[part], salt, plain.header, plain.key, plain.value);
            });
            if self.buffers[part].len() >= buffer_bytes.max(WRITE_BYTES_MIN as usize) {
                self.write(core, part)?;
            }
        }
        Ok(Some(end - start))
    }

    /// Returns the records that the next request reads.
    fn next_stretch(&mut self) -> Option<Vec<Wanted>> {
        loop {
            let left = &self.wanted[self.copied..];
            let file = left.first()?.file;
            let stretch = stretches(&left[..left.partition_point(|it| it.file == file)]).next()?;
            let is_dense = is_dense(stretch);
            let taken = if is_dense { stretch } else { &stretch[..1] };
            self.copied += taken.len();
            if is_dense || taken[0].is_shown {
                return Some(taken.to_vec());
            }
        }
    }

    /// Appends its buffer to a part.
    fn write(&mut self, core: &Core, part: usize) -> io::Result<()> {
        let buffer = std::mem::take(&mut self.buffers[part]);
        if buffer.is_empty() {
            return Ok(());
        }
        let file = match &mut self.sorted.file {
            Some(file) => file,
            none => none.insert(core.directory.create_nameless().map_err(io::Error::other)?),
        };
        let written = &mut self.sorted.parts[part].bytes;
        file.write_all_at(&buffer, written.end)?;
        written.end += buffer.len() as u64;
        Ok(())
    }
}
