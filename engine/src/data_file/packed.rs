//! Reads [packed files](crate::format::packed).
//!
//! The keydir has the length of a record as it was written, so limits and reservations of memory do not
//! depend on packing. That length covers the packed record, so one request reads it. Invariants: a record is
//! unpacked only after its checksum was compared; a prepared dictionary lives only while its file is open.

use std::cell::RefCell;
use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering;
use std::sync::{Arc, OnceLock};

use zstd::zstd_safe::{DCtx, DDict};

use super::{Content, DataFile, FileTable, Location, Stored};
use crate::error::{IoError, ReadError};
use crate::file_system::FileHandle;
use crate::format::packed::decode_dictionary;
use crate::format::{FileHeader, FileKind, Header, Kind, Parsed, RECORD_HEADER_LEN};

thread_local! {
    /// Creating it takes longer than unpacking a short value.
    static CONTEXT: RefCell<DCtx<'static>> = RefCell::new(DCtx::create());
}

/// The knowledge of merges about the gain of packing a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Packing {
    /// It was not sampled, and has had about these live bytes for so many rounds.
    Unknown { live_bytes: u64, rounds: u32 },
    /// The gain is worth a rewrite.
    Pays,
    /// It is packed, or the gain is too small.
    Settled,
}

impl Packing {
    pub(super) fn of(kind: FileKind) -> Self {
        if kind.is_packed() { Self::Settled } else { Self::Unknown { live_bytes: 0, rounds: 0 } }
    }
}

/// The means to unpack the records of one open file. It reads the dictionary when that is first needed.
pub(crate) struct Unpacker {
    handle: Arc<dyn FileHandle>,
    path: PathBuf,
    header: FileHeader,
    len: u64,
    prepared: OnceLock<DDict<'static>>,
}

impl fmt::Debug for Unpacker {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Unpacker").field("path", &self.path).finish_non_exhaustive()
    }
}

impl Unpacker {
    /// Creates it for a complete file of this length, which need not be packed. Reads no disk.
    pub(crate) fn new(handle: &Arc<dyn FileHandle>, path: &Path, header: &FileHeader, len: u64) -> Self {
        let handle = Arc::clone(handle);
        Self { handle, path: path.to_owned(), header: *header, len, prepared: OnceLock::new() }
    }

    /// Returns the dictionary from its first whole copy. May wait for the disk.
    pub(crate) fn dictionary(&self) -> Result<&DDict<'static>, ReadError> {
        if let Some(prepared) = self.prepared.get() {
            return Ok(prepared);
        }
        let offsets = self.header.kind.dictionary_offsets(self.len);
        let mut bytes = vec![0; self.header.kind.dictionary_record_len().min(self.len) as usize];
        let mut failure = self.damaged(offsets[0], "both copies of the dictionary of its file are damaged");
        for offset in offsets {
            match self.handle.read_exact_at(&mut bytes, offset) {
                Ok(()) => {
                    let dictionary = decode_dictionary(&self.header, &bytes);
                    if let Some(prepared) = dictionary.and_then(DDict::try_create) {
                        return Ok(self.prepared.get_or_init(|| prepared));
                    }
                }
                // The file was cut.
                Err(error) if error.kind() == std::io::ErrorKind::UnexpectedEof => {}
                Err(error) => failure = IoError::new("read", &self.path, error).into(),
            }
        }
        Err(failure)
    }

    /// Unpacks the packed record from this offset.
    pub(crate) fn unpack(&self, offset: u64, record: &Parsed<'_>) -> Result<Stored, ReadError> {
        let len = record.unpacked_len().map_err(|bad| self.damaged(offset, bad))?;
        let dictionary = self.dictionary()?;
        let value_at = RECORD_HEADER_LEN + record.key.len();
        let mut bytes = vec![0; value_at + len];
        let (head, value) = bytes.split_at_mut(value_at);
        head[RECORD_HEADER_LEN..].copy_from_slice(record.key);
        let unpacked =
            CONTEXT.with_borrow_mut(|it| it.decompress_using_ddict(value, record.value, dictionary));
        if unpacked != Ok(len) {
            return Err(self.damaged(offset, "its value cannot be unpacked"));
        }
        let value_len = record.header.value_len + (len - record.value.len()) as u32;
        Ok(Stored { header: Header { kind: Kind::Value, value_len, ..record.header }, bytes: bytes.into() })
    }

    /// Calls `show` with the record from this offset as it was written.
    pub(crate) fn with_plain<T>(
        &self,
        offset: u64,
        record: &Parsed<'_>,
        show: impl FnOnce(&Parsed<'_>) -> T,
    ) -> Result<T, ReadError> {
        match record.header.kind {
            Kind::Packed => Ok(show(&self.unpack(offset, record)?.as_parsed())),
            _ => Ok(show(record)),
        }
    }

    fn damaged(&self, offset: u64, reason: impl ToString) -> ReadError {
        ReadError::Damaged { path: self.path.clone(), offset, reason: reason.to_string() }
    }

    pub(super) fn is_prepared(&self) -> bool {
        self.prepared.get().is_some()
    }

    /// Returns whether [`Self::dictionary`] is unlikely to wait for the disk.
    fn is_at_hand(&self) -> bool {
        let [first, _] = self.header.kind.dictionary_offsets(self.len);
        self.is_prepared() || self.handle.is_cached(first, self.header.kind.dictionary_record_len() as usize)
    }
}

impl DataFile {
    /// Returns the bytes of the file that belong to records of this length, as the keydir counts it. In a
    /// packed file that is an estimate: it assumes that all records have shrunk alike.
    pub(crate) fn stored_share(&self, plain_bytes: u64) -> u64 {
        if !self.kind.is_packed() || plain_bytes == 0 {
            return plain_bytes;
        }
        let stored = self.len().saturating_sub(self.kind.frame_len());
        let plain = u128::from(stored + self.saved_bytes.load(Ordering::Relaxed)).max(1);
        // Rounded down, so that a single dead record leaves dead bytes.
        ((u128::from(plain_bytes) * u128::from(stored) / plain) as u64).clamp(1, stored.max(1))
    }
}

impl Content {
    /// Reads the dictionary, so that later reads of this file need not wait for it.
    pub(super) fn prepare(&self) {
        // A record that needs it meets the error again.
        let _ = self.unpacker.as_ref().map(|unpacker| unpacker.dictionary());
    }

    /// Returns the place with the length that the record has in a packed file, if a mapping shows it.
    fn narrowed(&self, file: &DataFile, at: Location) -> Location {
        let (offset, len) = file.extent(Location { len: RECORD_HEADER_LEN as u32, ..at });
        let mut bytes = Vec::new();
        let is_read = self.mapping.as_ref().is_some_and(|it| it.copy(offset, len, &mut bytes).is_ok());
        let stored = Header::decode(&bytes).ok().filter(|_| is_read).map(|header| header.record_len());
        Location { len: stored.map_or(at.len, |len| len.min(at.len.into()) as u32), ..at }
    }

    /// Returns whether a read of a record in a packed file needs no disk.
    pub(super) fn has_packed_cached(&self, file: &DataFile, at: Location) -> bool {
        let header = Location { len: RECORD_HEADER_LEN as u32, ..at };
        self.unpacker.as_ref().is_some_and(|unpacker| unpacker.is_at_hand())
            && (self.is_cached(file, at)
                || self.is_cached(file, header) && self.is_cached(file, self.narrowed(file, at)))
    }
}

impl FileTable {
    /// Reads and verifies a record of a packed file.
    #[inline(never)]
    pub(super) fn read_packed(&self, file: &Arc<DataFile>, at: Location) -> Result<Stored, ReadError> {
        self.with_content(file, |content| {
            content.prepare();
            let len: u32 = content.narrowed(file, at).len;
            let mut bytes: Vec<u8> = Vec::new();
            let read = self.read_bytes(file, at.offset, len, &mut bytes);
            Ok(read.and_then(|()| Stored::verify(file, content.unpacker.as_deref(), at.offset, bytes.into())))
        })?
    }

    /// Returns the unpacker of the data file with this header, if the store still has that file.
    pub(crate) fn unpacker_of(&self, header: &FileHeader) -> Option<Arc<Unpacker>> {
        let file = self.files.load().iter().flatten().find(|file| file.header() == *header).cloned()?;
        self.with_content(&file, |content| Ok(content.unpacker.clone())).ok()?
    }
}
