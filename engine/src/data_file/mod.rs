//! Data files for readers: verified reads, and a limit of open files.
//!
//! A file is read through a mapping if the file system supports it, else by positioned reads. The mapping of
//! the active file covers the size it may reach; reads stop where the written bytes end. Invariants: no byte
//! is returned before its record's checksum was compared, on a private copy; the active file stays open; at
//! most `max_open_files` sealed files are open, and the least recently used one is closed first. A file with
//! unpublished records is not merged: see [`Pin`]. (The count of file openings serves as the clock of uses,
//! so that a read of an open file writes no shared memory.)

mod cold;
mod direct;
pub(crate) mod file_scan;
mod header;
mod packed;
pub(crate) mod probing;
mod stored;
mod unawaited;

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU64, AtomicUsize, Ordering};

use arc_swap::{ArcSwap, ArcSwapOption};
use parking_lot::Mutex;

pub(crate) use self::cold::{Caching, LARGE_BYTES};
use self::direct::Direct;
pub(crate) use self::packed::{Packing, Unpacker};
pub(crate) use self::stored::{Stored, record_of};
pub(crate) use self::unawaited::RecordReads;
use crate::error::{IoError, ReadError};
use crate::file_system::{FileHandle, FileSystem, Mapping, OpenMode};
use crate::format::{FileHeader, FileKind, Header, Kind, RECORD_HEADER_LEN, Salt};
use crate::history::kept_states::KeptInFile;
use crate::options::Options;

/// Bytes that a read without the value has in memory at a time. Any key and any packed record fit.
pub(crate) const PIECE_BYTES: u32 = 512 << 10;

/// A file's number in memory, reused after the file is removed; 0: no file.
pub(crate) type FileSlot = u16;

/// The place of a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Location {
    pub(crate) file: FileSlot,
    pub(crate) offset: u32,
    /// Bytes to read so that the whole record is covered; the record may be shorter. Of a packed
    /// record it is the length that it has when unpacked.
    pub(crate) len: u32,
}

/// A data file.
#[derive(Debug)]
pub(crate) struct DataFile {
    pub(crate) slot: FileSlot,
    pub(crate) id: u64,
    pub(crate) path: PathBuf,
    pub(crate) salt: Salt,
    pub(crate) kind: FileKind,
    /// Bytes of the file; of the active file the written ones, without preallocated space.
    len: AtomicU64,
    /// Number of times that written records were taken back.
    cuts: AtomicU64,
    content: ArcSwapOption<Content>,
    /// Value of the openings count at the last use.
    last_used: AtomicU64,
    /// Whether this is the active file, which is not closed.
    is_active: AtomicBool,
    /// Number of appends to this file that are not published yet.
    pins: AtomicUsize,
    /// State of the hint file and of damage: one of the constants below.
    hint: AtomicU8,
    /// Upper bound of the bounds of its tombstones.
    bound: AtomicU64,
    /// Lower limit of the bounds of tombstones that may have an older record of their key in this file: see
    /// `merge`.
    reach: AtomicU64,
    pub(crate) kept: Mutex<KeptInFile>,
    /// Bytes by which packing has shortened its records, dead ones included.
    pub(crate) saved_bytes: AtomicU64,
    pub(crate) packing: Mutex<Packing>,
}

// In ascending precedence: a state is replaced only by a later one, except that a damaged or lost file may
// become a healed one.
const NO_HINT: u8 = 0;
const HAS_HINT: u8 = 1;
/// The file was damaged, and no current record is in its damaged parts any more.
const HEALED: u8 = 2;
/// Damage was found while the store was open: the keydir still has the file's current records.
const DAMAGED: u8 = 3;
/// The file was damaged when the store was opened: the records it held are unknown.
const LOST: u8 = 4;

/// The access to an open file.
#[derive(Debug)]
struct Content {
    mapping: Option<Mapping>,
    handle: Arc<dyn FileHandle>,
    /// Opened by a read that wants it, and closed ahead of any file.
    direct: ArcSwapOption<Direct>,
    /// `None`: the file is not packed.
    unpacker: Option<Arc<Unpacker>>,
}

impl DataFile {
    fn new(slot: FileSlot, path: PathBuf, header: &FileHeader, content: Option<Content>) -> Self {
        Self {
            slot,
            id: header.id,
            path,
            salt: header.salt,
            kind: header.kind,
            len: AtomicU64::new(0),
            cuts: AtomicU64::new(0),
            is_active: AtomicBool::new(content.is_some()),
            content: ArcSwapOption::from(content.map(Arc::new)),
            last_used: AtomicU64::new(0),
            pins: AtomicUsize::new(0),
            hint: AtomicU8::new(NO_HINT),
            bound: AtomicU64::new(if header.kind == FileKind::Log { header.id } else { 0 }),
            reach: AtomicU64::new(header.id),
            kept: Mutex::default(),
            saved_bytes: AtomicU64::new(0),
            packing: Mutex::new(Packing::of(header.kind)),
        }
    }

    /// Creates the file that is being appended to, with its length and the length to map, if it is mapped. It
    /// stays open until [`FileTable::seal`].
    pub(crate) fn active(
        slot: FileSlot,
        path: PathBuf,
        header: &FileHeader,
        file: Arc<dyn FileHandle>,
        (len, map_len): (u64, Option<u64>),
    ) -> Self {
        let mapping = map_len.and_then(|len| file.map(len).ok().flatten());
        let content = Content { mapping, handle: file, direct: None.into(), unpacker: None };
        let active = Self::new(slot, path, header, Some(content));
        active.grown_to(len);
        active
    }

    /// Creates a complete file of this length; the first read opens it.
    pub(crate) fn sealed(slot: FileSlot, path: PathBuf, header: &FileHeader, len: u64) -> Self {
        let file = Self::new(slot, path, header, None);
        file.len.store(len, Ordering::Relaxed);
        file
    }

    /// Returns the file's header.
    pub(crate) fn header(&self) -> FileHeader {
        FileHeader { kind: self.kind, id: self.id, salt: self.salt }
    }

    pub(crate) fn is_log(&self) -> bool {
        self.kind == FileKind::Log
    }

    pub(crate) fn is_active(&self) -> bool {
        self.is_active.load(Ordering::Acquire)
    }

    /// Returns the bytes of the file, without preallocated space.
    pub(crate) fn len(&self) -> u64 {
        self.len.load(Ordering::Acquire)
    }

    /// Sets the length of the active file.
    pub(crate) fn grown_to(&self, len: u64) {
        self.len.store(len, Ordering::Release);
    }

    /// Notes that the records from this offset on were taken back.
    pub(crate) fn cut_to(&self, len: u64) {
        self.len.store(len, Ordering::Release);
        self.cuts.fetch_add(1, Ordering::AcqRel);
    }

    /// Returns the number of times that written records were taken back.
    pub(crate) fn cuts(&self) -> u64 {
        self.cuts.load(Ordering::Acquire)
    }

    /// Returns whether records of the file may still be published.
    pub(crate) fn is_pinned(&self) -> bool {
        self.pins.load(Ordering::Acquire) > 0
    }

    pub(crate) fn may_merge(&self) -> bool {
        !self.is_active() && !self.is_pinned() && !self.is_damaged()
    }

    /// Returns whether the file is complete and has no hint file yet.
    pub(crate) fn lacks_hint(&self) -> bool {
        !self.is_active() && self.hint.load(Ordering::Acquire) == NO_HINT
    }

    pub(crate) fn set_has_hint(&self) {
        self.hint.fetch_max(HAS_HINT, Ordering::AcqRel);
    }

    /// Returns whether the file is known to be damaged. Such a file is kept unchanged until the damage is
    /// healed.
    pub(crate) fn is_damaged(&self) -> bool {
        self.hint.load(Ordering::Acquire) >= DAMAGED
    }

    fn set_damaged(&self) {
        self.hint.fetch_max(DAMAGED, Ordering::AcqRel);
    }

    /// Marks the file as damaged, and logs the damage. It stays unchanged, so that the next opening of the
    /// store finds the damage again.
    pub(crate) fn found_damaged(&self, offset: u64, reason: &str) {
        tracing::error!(file = %self.path.display(), offset, reason,
            "a data file is damaged: it stays unchanged; restore its keys from another copy");
        self.set_damaged();
    }

    /// Reports damage like [`Self::found_damaged`], once.
    pub(crate) fn flag_damaged(&self, offset: u64, reason: &str) {
        if !self.is_damaged() {
            self.found_damaged(offset, reason);
        }
    }

    /// Marks the file as damaged when the store was opened.
    pub(crate) fn set_lost(&self) {
        self.hint.store(LOST, Ordering::Release);
    }

    /// Returns whether the file is damaged and all its current records are known.
    pub(crate) fn is_healable(&self) -> bool {
        self.hint.load(Ordering::Acquire) == DAMAGED
    }

    /// Returns whether the next merge may remove the file, because no current record is in its damaged parts.
    pub(crate) fn is_healed(&self) -> bool {
        self.hint.load(Ordering::Acquire) == HEALED
    }

    /// Marks a damaged file as healed: no current record is in its damaged parts; returns whether the file is
    /// healed now.
    pub(crate) fn set_healed(&self) -> bool {
        let exchanged = self.hint.compare_exchange(DAMAGED, HEALED, Ordering::AcqRel, Ordering::Acquire);
        exchanged.is_ok() || self.is_healed()
    }

    /// Returns whether the file was damaged when the store was opened, and was not given up yet.
    pub(crate) fn is_lost(&self) -> bool {
        self.hint.load(Ordering::Acquire) == LOST
    }

    /// Gives up the unknown records of a file that was damaged when the store was opened.
    pub(crate) fn give_up_lost(&self) {
        let _ = self.hint.compare_exchange(LOST, HEALED, Ordering::AcqRel, Ordering::Acquire);
    }

    pub(crate) fn bound(&self) -> u64 {
        self.bound.load(Ordering::Acquire)
    }

    /// Raises the bound for a tombstone of this bound.
    pub(crate) fn raise_bound(&self, bound: u64) {
        self.bound.fetch_max(bound, Ordering::AcqRel);
    }

    pub(crate) fn reach(&self) -> u64 {
        self.reach.load(Ordering::Acquire)
    }

    /// Lowers the reach: tombstones from this bound on may have older records in this file.
    pub(crate) fn lower_reach(&self, bound: u64) {
        self.reach.fetch_min(bound, Ordering::AcqRel);
    }

    pub(crate) fn damaged(&self, offset: u32, reason: impl ToString) -> ReadError {
        ReadError::Damaged { path: self.path.clone(), offset: offset.into(), reason: reason.to_string() }
    }
}

/// Keeps a data file from being merged while it holds an append that is not published yet. A merge would
/// treat that append as dead.
#[derive(Debug)]
pub(crate) struct Pin(Arc<DataFile>);

impl Pin {
    pub(crate) fn new(file: &Arc<DataFile>) -> Self {
        file.pins.fetch_add(1, Ordering::AcqRel);
        Self(file.clone())
    }

    pub(crate) fn file(&self) -> &Arc<DataFile> {
        &self.0
    }
}

impl Clone for Pin {
    fn clone(&self) -> Self {
        Self::new(&self.0)
    }
}

impl Drop for Pin {
    fn drop(&mut self) {
        self.0.pins.fetch_sub(1, Ordering::AcqRel);
    }
}

/// All data files of a store.
#[derive(Debug)]
pub(crate) struct FileTable {
    file_system: Arc<dyn FileSystem>,
    /// The files by slot.
    files: ArcSwap<Vec<Option<Arc<DataFile>>>>,
    max_open: usize,
    maps: bool,
    /// See [`FileSystem::models_cache`].
    probes_each: bool,
    /// Cold records that walks through changes have read lately.
    cold_changes: AtomicU64,
    /// Size limit of a file in bytes; only a single record that is longer may exceed it.
    max_file_size: u64,
    openings: AtomicU64,
    /// Bytes of the files up to which background work may fill the page cache with them.
    cacheable_bytes: AtomicU64,
    /// Number of reads of large cold records.
    large_reads: AtomicU64,
    /// Sealed files that are open. Its lock also serialises opening and closing, and inserting and removing.
    open: Mutex<Vec<Arc<DataFile>>>,
    /// Whether reads in flight have kept more files open than the limit.
    is_crowded: AtomicBool,
    last_slot: Mutex<FileSlot>,
}

impl FileTable {
    pub(crate) fn new(file_system: Arc<dyn FileSystem>, options: &Options) -> Self {
        Self {
            probes_each: file_system.models_cache(),
            cold_changes: AtomicU64::new(0),
            file_system,
            files: ArcSwap::from_pointee(vec![None]),
            max_open: options.max_open_files,
            maps: options.map_files,
            max_file_size: options.max_file_size,
            openings: AtomicU64::new(0),
            cacheable_bytes: AtomicU64::new(u64::MAX),
            large_reads: AtomicU64::new(0),
            open: Mutex::default(),
            is_crowded: AtomicBool::new(false),
            last_slot: Mutex::new(0),
        }
    }

    /// Returns the length for which an active file is mapped, if it is mapped.
    pub(crate) fn active_map_len(&self) -> Option<u64> {
        self.maps.then_some(self.max_file_size)
    }

    /// Inserts one file, made with its allotted slot; `None` if there are too many files.
    pub(crate) fn insert(&self, make: impl Fn(FileSlot) -> DataFile) -> Option<Arc<DataFile>> {
        self.insert_all(1, |_, slot| Some(Arc::new(make(slot))))?.pop()
    }

    /// Inserts `count` files at once; `None` if there are too many files, or `make` returns `None`.
    pub(crate) fn insert_all(
        &self,
        count: usize,
        make: impl Fn(usize, FileSlot) -> Option<Arc<DataFile>>,
    ) -> Option<Vec<Arc<DataFile>>> {
        let mut last = self.last_slot.lock();
        let mut files = Vec::clone(&self.files.load());
        let mut inserted = Vec::with_capacity(count);
        for index in 0..count {
            // Slots are reused as late as possible.
            let after = (*last..FileSlot::MAX).map(|slot| slot + 1);
            let is_free = |&slot: &FileSlot| files.get(usize::from(slot)).is_none_or(Option::is_none);
            let slot = after.chain(1..=*last).find(is_free)?;
            let file = make(index, slot)?;
            if files.len() <= usize::from(slot) {
                files.resize(usize::from(slot) + 1, None);
            }
            if let Some(place) = files.get_mut(usize::from(slot)) {
                *place = Some(file.clone());
            }
            inserted.push(file);
            *last = slot;
        }
        self.files.store(Arc::new(files));
        Some(inserted)
    }

    /// Removes a file that no reader of the keydir can find any more.
    pub(crate) fn remove(&self, file: &DataFile) {
        let _last = self.last_slot.lock();
        let mut files = Vec::clone(&self.files.load());
        if let Some(place) = files.get_mut(usize::from(file.slot)) {
            *place = None;
        }
        self.files.store(Arc::new(files));
        let mut open = self.open.lock();
        open.retain(|other| other.slot != file.slot);
        file.content.store(None);
    }

    /// Returns all files, ordered by id.
    pub(crate) fn all(&self) -> Vec<Arc<DataFile>> {
        let mut all: Vec<_> = self.files.load().iter().flatten().cloned().collect();
        all.sort_unstable_by_key(|file| file.id);
        all
    }

    /// Returns the file in this slot.
    pub(crate) fn get(&self, slot: FileSlot) -> Option<Arc<DataFile>> {
        self.files.load().get(usize::from(slot)).cloned().flatten()
    }

    /// Returns the number of files, and the number of open ones.
    pub(crate) fn counts(&self) -> (usize, usize) {
        let files = self.files.load();
        let active = files.iter().flatten().filter(|file| file.is_active()).count();
        (files.iter().flatten().count(), active + self.open.lock().len())
    }

    /// Turns the active file into a sealed one of this length, which may be closed.
    pub(crate) fn seal(&self, file: &Arc<DataFile>, len: u64) {
        file.grown_to(len);
        file.is_active.store(false, Ordering::Release);
        // The next read opens the file again: then it can be mapped in its final length.
        file.content.store(None);
    }

    /// Begins to load the records at these places into the processor's cache, if their files are mapped.
    pub(crate) fn prefetch(&self, places: &mut [Location]) {
        places.sort_unstable_by_key(|at| at.file);
        let files = self.files.load();
        for in_file in places.chunk_by(|a, b| a.file == b.file) {
            if let Some(Some(file)) = in_file.first().and_then(|at| files.get(usize::from(at.file)))
                && let Some(Content { mapping: Some(mapping), .. }) = file.content.load().as_deref()
            {
                in_file.iter().for_each(|at| mapping.prefetch(at.offset));
            }
        }
    }

    /// Reads and verifies the record at this place.
    pub(crate) fn read(&self, at: Location) -> Result<Stored, ReadError> {
        self.with_file(at, |file| {
            if file.kind.is_packed() {
                return self.read_packed(file, at);
            }
            let mut bytes = Vec::with_capacity(at.len as usize);
            self.read_bytes(file, at.offset, at.len, &mut bytes)?;
            Stored::verify(file, None, at.offset, bytes.into())
        })
    }

    /// Verifies the value at this place piece by piece, and returns its record with an empty value.
    pub(crate) fn read_without_value(&self, at: Location) -> Result<Stored, ReadError> {
        self.with_file(at, |file| {
            let (mut first, mut piece, mut hasher) = (Vec::new(), Vec::new(), file.salt.hasher());
            self.read_bytes(file, at.offset, at.len.min(PIECE_BYTES), &mut first)?;
            let header = Header::decode(&first).map_err(|bad| file.damaged(at.offset, bad))?;
            // The length of a place is rounded up.
            let len = u32::try_from(header.record_len()).ok().filter(|len| *len <= at.len);
            let Some(len) = len.filter(|_| header.kind == Kind::Value) else {
                return Err(file.damaged(at.offset, "another record is there"));
            };
            first.truncate(len as usize);
            let (checksum, rest) = first.split_at(size_of::<u32>());
            hasher.update(rest);
            for done in (PIECE_BYTES..len).step_by(PIECE_BYTES as usize) {
                piece.clear();
                self.read_bytes(file, at.offset + done, PIECE_BYTES.min(len - done), &mut piece)?;
                hasher.update(&piece);
            }
            if checksum != hasher.finalize().to_le_bytes() {
                return Err(file.damaged(at.offset, crate::format::Bad::Checksum));
            }
            Ok(Stored { header: header.without_value(), bytes: first.into() })
        })
    }

    /// Returns the bytes at this place as they are on disk.
    pub(crate) fn read_unverified(&self, at: Location) -> Result<Vec<u8>, ReadError> {
        let mut bytes = Vec::new();
        self.with_file(at, |file| self.read_bytes(file, at.offset, at.len, &mut bytes)).map(|()| bytes)
    }

    /// Returns the key at this place as it is on disk, whether or not the record's checksum matches.
    pub(crate) fn read_key_unverified(&self, at: Location) -> Result<Vec<u8>, ReadError> {
        self.with_file(at, |file| {
            let longest = (RECORD_HEADER_LEN + usize::from(u16::MAX)) as u32;
            // Most keys are short: one small read is enough.
            for guess in [256, longest] {
                let mut bytes = Vec::new();
                self.read_bytes(file, at.offset, at.len.min(guess), &mut bytes)?;
                let header = Header::decode(&bytes).map_err(|bad| file.damaged(at.offset, bad))?;
                let end = RECORD_HEADER_LEN + usize::from(header.key_len);
                if end <= bytes.len() {
                    bytes.truncate(end);
                    bytes.drain(..RECORD_HEADER_LEN);
                    return Ok(bytes);
                }
            }
            Err(file.damaged(at.offset, "its key is longer than the record"))
        })
    }

    /// Returns the error for a whole record that is not the expected one.
    pub(crate) fn misplaced(&self, at: Location) -> ReadError {
        self.with_file(
            at,
            |file| Ok(file.damaged(at.offset, "the record of another key or version is there")),
        )
        .unwrap_or_else(|error| error)
    }

    /// Runs `read` on the file without cloning its `Arc`: all readers would write to the shared count.
    fn with_file<T>(
        &self,
        at: Location,
        read: impl FnOnce(&Arc<DataFile>) -> Result<T, ReadError>,
    ) -> Result<T, ReadError> {
        let files = self.files.load();
        match files.get(usize::from(at.file)) {
            Some(Some(file)) => read(file),
            _ => Err(ReadError::Damaged {
                path: PathBuf::from(format!("data file in slot {}", at.file)),
                offset: at.offset.into(),
                reason: "the file is gone".to_owned(),
            }),
        }
    }

    /// Appends up to `len` bytes to `buffer`; fewer where the file ends.
    fn read_bytes(
        &self,
        file: &Arc<DataFile>,
        offset: u32,
        len: u32,
        buffer: &mut Vec<u8>,
    ) -> Result<(), ReadError> {
        let offset = u64::from(offset);
        let failed = |e| IoError::new("read", &file.path, e);
        self.with_content(file, |content| {
            if let Some(mapping) = &content.mapping {
                // Limited to the written bytes: beyond them the mapping may have no file behind it.
                let len = u64::from(len).min(file.len().saturating_sub(offset));
                if mapping.copy(offset, len as usize, buffer).is_ok() {
                    return Ok(());
                }
            }
            // If the mapping has failed, a read returns the error of the page, or perhaps succeeds.
            read_through(&*content.handle, offset, len as usize, buffer).map_err(failed)
        })?;
        Ok(())
    }

    /// Runs `read` on the content, after opening the file if necessary.
    fn with_content<T>(
        &self,
        file: &Arc<DataFile>,
        read: impl FnOnce(&Arc<Content>) -> Result<T, IoError>,
    ) -> Result<T, IoError> {
        if let Some(content) = &*file.content.load() {
            let now = self.openings.load(Ordering::Relaxed);
            if file.last_used.load(Ordering::Relaxed) != now {
                file.last_used.store(now, Ordering::Relaxed);
            }
            return read(content);
        }
        let content = self.open(file)?;
        read(&content)
    }

    fn open(&self, file: &Arc<DataFile>) -> Result<Arc<Content>, IoError> {
        let mut open = self.open.lock();
        if let Some(content) = file.content.load_full() {
            return Ok(content);
        }
        let handle = self.open_handle(file)?;
        let mapping = if self.maps { handle.map(file.len()).ok().flatten() } else { None };
        let unpacker = || Arc::new(Unpacker::new(&handle, &file.path, &file.header(), file.len()));
        let unpacker = file.kind.is_packed().then(unpacker);
        let content = Arc::new(Content { mapping, handle, direct: None.into(), unpacker });
        file.content.store(Some(content.clone()));
        self.admit(&mut open, file.clone());
        Ok(content)
    }

    fn open_handle(&self, file: &DataFile) -> Result<Arc<dyn FileHandle>, IoError> {
        open_to_read(&*self.file_system, &file.path)
    }

    /// Adds a sealed file to the open ones, and closes the least recently used ones above the limit.
    fn admit(&self, open: &mut Vec<Arc<DataFile>>, file: Arc<DataFile>) {
        self.make_room(open, 1);
        let now = self.openings.fetch_add(1, Ordering::Relaxed) + 1;
        file.last_used.store(now, Ordering::Relaxed);
        open.push(file);
    }

    /// Closes files that no read holds, until so many more descriptors fit. Returns whether they do.
    fn make_room(&self, open: &mut Vec<Arc<DataFile>>, more: usize) -> bool {
        let is_idle = |file: &DataFile| file.content.load().iter().all(|it| Arc::strong_count(it) == 1);
        let fits = loop {
            if open.iter().map(|file| file.descriptors()).sum::<usize>() + more <= self.max_open {
                break true;
            }
            if open.iter().any(|file| is_idle(file) && file.close_direct()) {
                continue;
            }
            let idle = open.iter().enumerate().filter(|(_, file)| is_idle(file));
            let oldest = idle.min_by_key(|(_, file)| file.last_used.load(Ordering::Relaxed));
            let Some((index, _)) = oldest else { break false };
            open.swap_remove(index).content.store(None);
        };
        self.is_crowded.store(!fits, Ordering::Relaxed);
        fits
    }

    /// Returns whether another read may hold its file open while it is in flight.
    fn has_room(&self) -> bool {
        !self.is_crowded.load(Ordering::Relaxed) || self.make_room(&mut self.open.lock(), 0)
    }
}

/// Appends up to `len` bytes to `buffer`; fewer where the file ends.
fn read_through(
    handle: &dyn FileHandle,
    offset: u64,
    len: usize,
    buffer: &mut Vec<u8>,
) -> std::io::Result<()> {
    let before = buffer.len();
    buffer.resize(before + len, 0);
    let mut filled = before;
    while let Some(room) = buffer.get_mut(filled..).filter(|room| !room.is_empty()) {
        match handle.read_at(room, offset + (filled - before) as u64) {
            Ok(0) => break,
            Ok(read) => filled += read,
            Err(e) if e.kind() == std::io::ErrorKind::Interrupted => {}
            Err(e) => {
                buffer.truncate(before);
                return Err(e);
            }
        }
    }
    buffer.truncate(filled);
    Ok(())
}

pub(crate) fn open_to_read(
    file_system: &dyn FileSystem,
    path: &std::path::Path,
) -> Result<Arc<dyn FileHandle>, IoError> {
    file_system.open(path, OpenMode::Read).map_err(|e| IoError::new("open", path, e))
}
