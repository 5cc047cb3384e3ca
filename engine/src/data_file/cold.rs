//! Cold records, of which the page cache lacks a part: detects them, and reads many at once.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use xxhash_rust::xxh3::xxh3_64;

use super::{Content, DataFile, Direct, FileTable, Location, Stored, probing};
use crate::file_system::batch::{Read, read_all};
use crate::file_system::platform;

/// Length from which on filling the page cache costs several times as much as the read itself.
pub(crate) const LARGE_BYTES: u32 = 32 << 10;
/// One in so many reads of large records fills the page cache. So a popular one is soon cached, and one that
/// is read once displaces nothing ("bimodal insertion", Qureshi et al. 2007).
const READS_PER_ADMISSION: u64 = 8;
/// Bytes around a small record that a bulk read brings into a cache with room for all. The records of a
/// partition are scattered, so their neighbours would otherwise take one request each.
const AROUND_BYTES: u64 = 256 << 10;
/// Cold records after which a walk through the changes of a tiny store reads in bulk.
const BULK_AFTER: u64 = 64;

/// The claim of a read on the page cache.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Caching {
    /// A client may read the record again.
    Client,
    /// The record is to be in the page cache afterwards.
    Always,
    /// The read must not displace the records of clients.
    Background,
    /// The same, but much of the store will be read soon.
    Bulk,
}

/// A record in an open file.
struct Stretch {
    at: Location,
    file: Arc<DataFile>,
    content: Arc<Content>,
    direct: Option<Arc<Direct>>,
    /// Whether the record is to be in the page cache afterwards.
    is_kept: bool,
}

impl DataFile {
    /// Returns offset and length of a record, within the written bytes.
    pub(super) fn extent(&self, at: Location) -> (u64, usize) {
        let offset = u64::from(at.offset);
        (offset, u64::from(at.len).min(self.len().saturating_sub(offset)) as usize)
    }
}

impl Content {
    /// Returns whether the page cache has the bytes at this place.
    #[inline]
    pub(super) fn is_cached(&self, file: &DataFile, at: Location) -> bool {
        let (offset, len) = file.extent(at);
        match &self.mapping {
            Some(mapping) => mapping.is_cached(offset, len),
            None => self.handle.is_cached(offset, len),
        }
    }

    /// Makes sure that bytes which were just read are in the page cache. ZFS keeps them in a cache of its
    /// own, and fills the page cache only for a mapping, so a popular record would stay cold.
    pub(super) fn keep_cached(&self, offset: u64, len: usize) {
        if let Some(mapping) = self.mapping.as_ref().filter(|mapping| !mapping.is_cached(offset, len)) {
            // The next read meets any error again.
            let _ = mapping.copy(offset, len, &mut Vec::new());
        }
    }
}

impl FileTable {
    pub(crate) fn set_cacheable_bytes(&self, bytes: u64) {
        self.cacheable_bytes.store(bytes, Ordering::Relaxed);
    }

    /// Returns whether the record at this place is known to be outside the page cache.
    #[inline]
    pub(crate) fn is_cold(&self, at: Location) -> bool {
        if self.probes_each { !self.is_cached(at) } else { probing::is_cold(at.len, || self.is_cached(at)) }
    }

    fn is_cached(&self, at: Location) -> bool {
        let found = self.with_file(at, |file| {
            Ok(self.with_content(file, |content| match content.unpacker {
                Some(_) => Ok(content.has_packed_cached(file, at)),
                None => Ok(content.is_cached(file, at)),
            })?)
        });
        found.unwrap_or(true)
    }

    /// Reads and verifies the records at these places, with overlapping requests; `None` where that fails.
    pub(crate) fn read_all(&self, places: &[Location], caching: Caching) -> Vec<Option<Stored>> {
        let is_background = matches!(caching, Caching::Background | Caching::Bulk);
        let are_direct = is_background && self.cacheable_bytes_if_exceeded().is_some();
        let open = |&at: &Location| {
            let file = self.get(at.file)?;
            let content = self.with_content(&file, |content| Ok(Arc::clone(content))).ok()?;
            content.prepare();
            let handle = &content.handle;
            let is_direct = handle.as_file().is_some()
                && caching != Caching::Always
                && (are_direct || !self.admits(at.len));
            if let Some(file) = handle.as_file().filter(|_| caching == Caching::Bulk && !is_direct) {
                let start = u64::from(at.offset) / AROUND_BYTES * AROUND_BYTES;
                platform::read_ahead(file, start, AROUND_BYTES);
            }
            let direct = is_direct.then(|| self.direct(&file, &content)).flatten();
            let is_kept = !is_direct && matches!(caching, Caching::Client | Caching::Always);
            Some(Stretch { at, file, content, direct, is_kept })
        };
        let (mut records, mut stretches) = (Vec::with_capacity(places.len()), Vec::new());
        for at in places {
            stretches.push(open(at));
            if !self.has_room() {
                records.extend(self.read_together(&std::mem::take(&mut stretches)));
            }
        }
        records.extend(self.read_together(&stretches));
        records
    }

    /// Reads the records at these places of one file by one request, which the page cache need not keep.
    pub(crate) fn read_dense(&self, places: &[Location]) -> Option<Vec<Option<Stored>>> {
        let (first, end) =
            (*places.first()?, places.iter().map(|at| at.offset.saturating_add(at.len)).max()?);
        let file = self.get(first.file)?;
        let whole = Location { len: end - first.offset, ..first };
        let (content, (offset, len)) =
            (self.with_content(&file, |content| Ok(Arc::clone(content))).ok()?, file.extent(whole));
        let bytes = match content.handle.as_file() {
            Some(plain) => {
                let direct = self.direct(&file, &content);
                let source = direct.as_ref().map_or(plain, |direct| &direct.file);
                read_all(vec![Read::new(source, offset, len, direct.is_some())]).next()?
            }
            None => {
                content.handle.load(offset, len);
                Bytes::from(self.read_unverified(whole).ok()?)
            }
        };
        let verify = |at: &Location| {
            let start = Some((at.offset - first.offset) as usize).filter(|start| *start < bytes.len())?;
            Stored::verify(&file, content.unpacker.as_deref(), at.offset, bytes.slice(start..)).ok()
        };
        Some(places.iter().map(verify).collect())
    }

    /// Counts cold records that a walk through whole partitions reads. Returns how it should read them: in
    /// bulk, once reading all files would have taken fewer requests.
    pub(crate) fn caching_of_changes(&self, records: usize) -> Caching {
        let read = self.cold_changes.fetch_add(records as u64, Ordering::Relaxed);
        if read > self.bytes() / AROUND_BYTES + BULK_AFTER { Caching::Bulk } else { Caching::Background }
    }

    /// Lets the count of [`Self::caching_of_changes`] fade, so that a trickle of reads never adds up.
    pub(crate) fn age_changes(&self) {
        let _ = self.cold_changes.try_update(Ordering::Relaxed, Ordering::Relaxed, |it| Some(it / 8 * 7));
    }

    fn bytes(&self) -> u64 {
        self.files.load().iter().flatten().map(|file| file.len()).sum()
    }

    fn read_together(&self, stretches: &[Option<Stretch>]) -> Vec<Option<Stored>> {
        let reads = stretches.iter().flatten().filter_map(|Stretch { at, file, content, direct, .. }| {
            let source = direct.as_ref().map(|direct| &direct.file).or(content.handle.as_file())?;
            let (offset, len) = file.extent(*at);
            Some(Read::new(source, offset, len, direct.is_some()))
        });
        let mut read = read_all(reads.collect());
        let finish = |stretch: &Option<Stretch>| {
            let Stretch { at, file, content, is_kept, .. } = stretch.as_ref()?;
            let bytes = content.handle.as_file().and_then(|_| read.next());
            if let Some(bytes) = bytes.as_ref().filter(|_| *is_kept) {
                content.keep_cached(at.offset.into(), bytes.len());
            }
            let verify = |bytes| Stored::verify(file, content.unpacker.as_deref(), at.offset, bytes).ok();
            bytes.and_then(verify).or_else(|| {
                content.handle.load(at.offset.into(), at.len as usize);
                self.read(*at).ok()
            })
        };
        stretches.iter().map(finish).collect()
    }

    /// Returns the bytes for which the page cache has room.
    pub(crate) fn cacheable_bytes(&self) -> u64 {
        self.cacheable_bytes.load(Ordering::Relaxed)
    }

    /// Returns the bytes for which the page cache has room, if the files have more.
    pub(crate) fn cacheable_bytes_if_exceeded(&self) -> Option<u64> {
        Some(self.cacheable_bytes()).filter(|cacheable| self.bytes() > *cacheable)
    }

    /// Returns whether this read of a cold record fills the page cache.
    fn admits(&self, len: u32) -> bool {
        // Hashed, so that keys that are read in a cycle all get their turn.
        let drawn = || xxh3_64(&self.large_reads.fetch_add(1, Ordering::Relaxed).to_le_bytes());
        len < LARGE_BYTES || drawn().is_multiple_of(READS_PER_ADMISSION)
    }
}
