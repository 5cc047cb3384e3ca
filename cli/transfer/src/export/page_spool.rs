//! Brings the head of each large key together with its pages, without a disk request for each page.
//!
//! The pages of a key are scattered over the files of a store. So one walk deals heads and pages out to the
//! *buckets* of a temporary file, by their tree, and then each bucket is read whole. Invariant: a bucket has
//! all heads of its trees. A page that it lacks is read from the store.

use std::collections::HashMap;
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::Path;

use bytes::{Buf as _, BufMut as _, Bytes};
use caskade_engine::Record;
use caskade_engine::replicated::Store;
use caskade_engine::slots::{Partition, all_partitions};
use caskade_engine::spaces::{Space, TreeId, space_of, tree_of};
use caskade_kv::Stop;
use caskade_kv::collection::Source;
use rustix::process::{Resource, getrlimit};
use xxhash_rust::xxh3::xxh3_64;

use crate::collections::{StoredPages, tree_id};
use crate::platform::is_in_memory;

/// Bytes of a bucket that are written and read together.
const CHUNK_BYTES: usize = 64 << 10;
/// Lower bound of the bytes of pages that a bucket is planned for.
const BUCKET_BYTES_MIN: u64 = 16 << 20;
/// Multiple of its planned size beyond which a bucket takes no page. Further pages are read singly.
const OVERFILL_MAX: u64 = 4;
/// Free bytes that the file needs for each live byte of the store, because the output may share its disk.
const FREE_PER_BYTE: u64 = 4;
/// Pages of which it examines whether they are cold.
const SAMPLES: usize = 64;
/// Pages for each cold one up to which the two further passes over their bytes pay.
const PAGES_PER_COLD: usize = 8;

/// A stretch of the file, with whole records.
struct Chunk {
    offset: u64,
    len: usize,
    checksum: u32,
}

#[derive(Default)]
struct Bucket {
    chunks: Vec<Chunk>,
    unwritten: Vec<u8>,
    page_bytes: u64,
    has_heads: bool,
}

pub(super) struct PageSpool {
    file: File,
    len: u64,
    buckets: Vec<Bucket>,
    page_bytes_max: u64,
    /// Whether a write has failed, so that heads are missing.
    has_failed: bool,
}

/// The pages of a bucket, and behind them those of the store.
pub(super) struct BucketPages<'a> {
    loaded: HashMap<Bytes, Bytes>,
    stored: StoredPages<'a>,
}

impl Source for BucketPages<'_> {
    fn page(&self, key: &Bytes) -> Result<Option<Bytes>, Stop> {
        self.loaded.get(key).map_or_else(|| self.stored.page(key), |page| Ok(Some(page.clone())))
    }
}

impl PageSpool {
    /// Creates a file without a name in this directory. Returns `None` if the pages are cached, or if the
    /// directory has no room on a disk.
    pub(super) fn begin(store: &Store, directory: &Path) -> Option<Self> {
        if !has_cold_pages(store) {
            return None;
        }
        let file = tempfile::tempfile_in(directory).ok().filter(|file| !is_in_memory(file))?;
        let disk = rustix::fs::fstatvfs(&file).ok()?;
        let page_bytes: u64 = all_partitions().map(|it| store.space_stats(it, Space::Pages).live_bytes).sum();
        let key_bytes: u64 = all_partitions().map(|it| store.client_stats(it).live_bytes).sum();
        // With this size, a bucket takes as much memory as the unwritten chunks of all buckets.
        let bucket_bytes = page_bytes.saturating_mul(CHUNK_BYTES as u64).isqrt().max(BUCKET_BYTES_MIN);
        // A write beyond `ulimit -f` does not fail: its signal ends the program.
        let file_bytes_max = getrlimit(Resource::Fsize).current.unwrap_or(u64::MAX);
        let free_bytes = disk.f_bavail.saturating_mul(disk.f_frsize).min(file_bytes_max);
        let has_room = free_bytes / FREE_PER_BYTE >= page_bytes + key_bytes;
        has_room.then(|| Self::new(file, page_bytes.div_ceil(bucket_bytes), OVERFILL_MAX * bucket_bytes))
    }

    pub(super) fn new(file: File, buckets: u64, page_bytes_max: u64) -> Self {
        let buckets = Vec::from_iter((0..buckets.max(1)).map(|_| Bucket::default()));
        Self { file, len: 0, buckets, page_bytes_max, has_failed: false }
    }

    /// Keeps a page, or a head that has pages. Returns whether the record is one of these.
    pub(super) fn add(&mut self, record: &Record) -> bool {
        let is_page = space_of(&record.key) == Space::Pages;
        let tree = if is_page { tree_of(&record.key).map(|(id, _)| id) } else { tree_id(record) };
        let Some(tree) = tree else { return false };
        let number = self.number_of(tree);
        let bucket = &mut self.buckets[number];
        bucket.page_bytes += if is_page { record.stored_bytes() } else { 0 };
        bucket.has_heads |= !is_page;
        if !self.has_failed && (!is_page || bucket.page_bytes <= self.page_bytes_max) {
            encode(record, &mut bucket.unwritten);
            if bucket.unwritten.len() >= CHUNK_BYTES {
                self.write_chunk(number);
            }
        }
        true
    }

    fn number_of(&self, tree: TreeId) -> usize {
        (xxh3_64(&tree.to_be_bytes()) % self.buckets.len() as u64) as usize
    }

    fn write_chunk(&mut self, number: usize) {
        let bucket = &mut self.buckets[number];
        let bytes = std::mem::take(&mut bucket.unwritten);
        self.has_failed = self.has_failed || self.file.write_all_at(&bytes, self.len).is_err();
        bucket.chunks.push(Chunk { offset: self.len, len: bytes.len(), checksum: crc32fast::hash(&bytes) });
        self.len += bytes.len() as u64;
    }

    /// Writes the rest. Returns `None`, and frees the file, if it lacks records.
    pub(super) fn finish(mut self) -> Option<Self> {
        (0..self.buckets.len()).for_each(|number| self.write_chunk(number));
        (!self.has_failed).then_some(self)
    }

    pub(super) fn buckets(&self) -> usize {
        self.buckets.len()
    }

    /// Returns the heads of a bucket, and their pages.
    ///
    /// # Errors
    /// The file cannot be read, or has changed.
    pub(super) fn read<'a>(
        &self,
        number: usize,
        store: &'a Store,
    ) -> io::Result<(Vec<Record>, BucketPages<'a>)> {
        let mut heads: Vec<Record> = Vec::new();
        let mut pages = BucketPages { loaded: HashMap::new(), stored: StoredPages(store) };
        let bucket = &self.buckets[number];
        for chunk in bucket.chunks.iter().filter(|_| bucket.has_heads) {
            let mut bytes = vec![0; chunk.len];
            self.file.read_exact_at(&mut bytes, chunk.offset)?;
            if crc32fast::hash(&bytes) != chunk.checksum {
                return Err(io::Error::new(io::ErrorKind::InvalidData, "a checksum is wrong"));
            }
            let mut rest = Bytes::from(bytes);
            while !rest.is_empty() {
                let record = decode(&mut rest);
                if space_of(&record.key) == Space::Pages {
                    pages.loaded.insert(record.key, record.value.unwrap_or_default());
                } else {
                    heads.push(record);
                }
            }
        }
        Ok((heads, pages))
    }
}

pub(super) fn has_cold_pages(store: &Store) -> bool {
    let has_pages = |partition: &Partition| store.space_stats(*partition, Space::Pages).live_keys > 0;
    let partitions = Vec::from_iter(all_partitions().filter(has_pages));
    let each = SAMPLES.div_ceil(partitions.len().max(1));
    let samples_of = |partition: Partition| {
        let (entries, _) = store.live_entries(partition, Space::Pages, 0, each);
        entries.into_iter().take(each).map(move |entry| store.is_cold_at(partition, entry.position))
    };
    let step = partitions.len().div_ceil(SAMPLES).max(1);
    let are_cold = Vec::from_iter(partitions.into_iter().step_by(step).flat_map(samples_of));
    PAGES_PER_COLD * are_cold.iter().filter(|is_cold| **is_cold).count() > are_cold.len()
}

fn encode(record: &Record, bytes: &mut Vec<u8>) {
    for part in [&record.key[..], record.value.as_deref().unwrap_or_default()] {
        bytes.put_u64(part.len() as u64);
        bytes.put_slice(part);
    }
    [record.version, record.expiry_ms, record.user_flags].into_iter().for_each(|it| bytes.put_u64(it));
}

/// Takes a record from bytes of [`encode`] whose checksum is right.
fn decode(bytes: &mut Bytes) -> Record {
    let [key, value] = [(); 2].map(|()| {
        let len = bytes.get_u64();
        bytes.split_to(len as usize)
    });
    let [version, expiry_ms, user_flags] = [(); 3].map(|()| bytes.get_u64());
    Record { key, version, expiry_ms, user_flags, value: Some(value) }
}
