//! Reads the objects of one backup: as a whole, with their checksums, or in pieces, of which a bounded number
//! stays in memory. Nothing is written to a disk.

use std::collections::{BTreeMap, VecDeque};
use std::io::{self, Read, Write};
use std::ops::Range;
use std::sync::Arc;
use std::{fmt, thread};

use anyhow::{Context as _, anyhow};
use bytes::Bytes;
use caskade_engine::options::Budget;
use indicatif::ProgressBar;
use parking_lot::Mutex;
use sha2::{Digest as _, Sha256};

use super::super::bucket::{Bucket, Listed};
use super::manifest::{FILES, Object, SEGMENTS};

/// Bytes that one request reads of an object.
const PIECE_BYTES: u64 = 1 << 20;
/// Maximum number of pieces in memory. A dropped one is read again.
const PIECES_MAX: usize = 128;
/// Bytes that pass at a time, so that a low rate makes no pause that a store takes for a stall.
const STEP_BYTES: usize = 16 << 10;
/// Number of times that an object with a wrong checksum is read: the damage may be of the transfer.
const READS: u32 = 2;

/// Returns the objects in the folders of backups, of whatever owner.
pub(super) fn list(bucket: &Bucket) -> anyhow::Result<BTreeMap<String, Listed>> {
    let mut there = bucket.list(FILES)?;
    there.append(&mut bucket.list(SEGMENTS)?);
    Ok(there)
}

/// A piece, by the index of its object and its own; empty until a thread has read it.
type Piece = ((usize, u64), Arc<Mutex<Option<Bytes>>>);

/// The objects of a backup. Several threads may read at one time.
pub(super) struct Objects {
    bucket: Arc<Bucket>,
    /// Each object, and its length in the store.
    objects: Vec<(Object, Option<u64>)>,
    budget: Budget,
    /// The pieces read last, the newest first.
    pieces: Mutex<VecDeque<Piece>>,
    /// The first failure of [`Objects::read`], which its callers may take for damage.
    failure: Mutex<Option<String>>,
}

impl fmt::Debug for Objects {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.bucket)
    }
}

impl Objects {
    /// Looks for the objects in the store. They are read at the pace of the budget.
    pub(super) fn open(
        bucket: &Arc<Bucket>,
        objects: Vec<Object>,
        budget: Budget,
    ) -> anyhow::Result<Arc<Self>> {
        let there = list(bucket)?;
        let with_len = |object: Object| {
            let len = there.get(&object.name).map(|listed| listed.bytes);
            (object, len)
        };
        let (bucket, objects) = (Arc::clone(bucket), objects.into_iter().map(with_len).collect());
        Ok(Arc::new(Self { bucket, objects, budget, pieces: Mutex::default(), failure: Mutex::default() }))
    }

    /// Returns the objects, in the order of their indices.
    pub(super) fn all(&self) -> impl ExactSizeIterator<Item = &Object> {
        self.objects.iter().map(|(object, _)| object)
    }

    /// Returns the length of an object in the store; `None` if it is missing.
    pub(super) fn len_of(&self, index: usize) -> Option<u64> {
        self.objects.get(index)?.1
    }

    /// Reads an object, and returns whether it is whole.
    pub(super) fn check(&self, index: usize, bar: &ProgressBar) -> anyhow::Result<bool> {
        self.copy(index, bar, || Ok(io::sink()))
    }

    /// Copies an object, for each try to the writer that `open` returns. Returns whether it is whole.
    pub(super) fn copy<W: Write>(
        &self,
        index: usize,
        bar: &ProgressBar,
        open: impl Fn() -> io::Result<W>,
    ) -> anyhow::Result<bool> {
        let Some((object, _)) = self.objects.get(index).filter(|(it, len)| *len == Some(it.bytes)) else {
            return Ok(false);
        };
        let keep = |place, piece: Bytes| *self.piece((index, place), true).lock() = Some(piece);
        fetch(&self.bucket, object, Pace { budget: &self.budget, bar }, open, keep)
    }

    /// Returns a range of an object's bytes; fewer at its end.
    pub(super) fn read(&self, index: usize, range: Range<u64>) -> anyhow::Result<Bytes> {
        let (mut at, end) = (range.start, range.end.min(self.len_of(index).unwrap_or(0)));
        let mut parts = Vec::new();
        while at < end {
            let (place, skip) = (at / PIECE_BYTES, at % PIECE_BYTES);
            let len = (end - at).min(PIECE_BYTES - skip);
            parts.push(self.read_piece(index, place)?.slice(skip as usize..(skip + len) as usize));
            at += len;
        }
        Ok(if parts.len() == 1 { parts.swap_remove(0) } else { parts.concat().into() })
    }

    /// Fails if a call of [`Objects::read`] has failed.
    pub(super) fn check_reads(&self) -> anyhow::Result<()> {
        self.failure.lock().clone().map_or(Ok(()), |failure| Err(anyhow!(failure)))
    }

    fn read_piece(&self, index: usize, place: u64) -> anyhow::Result<Bytes> {
        let Some((object, Some(len))) = self.objects.get(index) else { return Ok(Bytes::new()) };
        let range = place * PIECE_BYTES..(*len).min((place + 1) * PIECE_BYTES);
        let bytes = (range.end - range.start) as usize;
        let piece = self.piece((index, place), false);
        // Held during the request, so that other threads wait for this piece and do not ask for it too.
        let mut piece = piece.lock();
        if let Some(known) = piece.as_ref().filter(|known| known.len() == bytes) {
            return Ok(known.clone());
        }
        self.check_reads()?;
        let read = self.bucket.get(&object.name, Some(range), |content| {
            let (mut read, bar) = (vec![0; bytes], ProgressBar::hidden());
            Pace { budget: &self.budget, bar: &bar }.of(content).read_exact(&mut read).map(|()| read)
        });
        let gone = || format!("{}{} was removed meanwhile", self.bucket, object.name);
        let read = read.and_then(|read| read.with_context(gone));
        let read = read.inspect_err(|error| *self.failure.lock() = Some(format!("{error:#}")))?;
        Ok(piece.insert(read.into()).clone())
    }

    /// Returns the place of a piece in memory; with `is_new` an empty one.
    fn piece(&self, key: (usize, u64), is_new: bool) -> Arc<Mutex<Option<Bytes>>> {
        let mut pieces = self.pieces.lock();
        let known = pieces.iter().position(|(other, _)| *other == key).and_then(|at| pieces.remove(at));
        let piece = known.filter(|_| !is_new).map(|(_, piece)| piece).unwrap_or_default();
        pieces.truncate(PIECES_MAX - 1);
        pieces.push_front((key, Arc::clone(&piece)));
        piece
    }
}

/// Copies an object like [`Objects::copy`], and calls `keep` with the index and the bytes of each piece.
pub(super) fn fetch<W: Write>(
    bucket: &Bucket,
    object: &Object,
    pace: Pace<'_>,
    open: impl Fn() -> io::Result<W>,
    keep: impl Fn(u64, Bytes),
) -> anyhow::Result<bool> {
    let before = pace.bar.position();
    let take = |content: &mut dyn Read| {
        pace.bar.set_position(before);
        let (mut content, mut to, mut hash) =
            (pace.of(content).take(object.bytes + 1), open()?, Sha256::new());
        for place in 0.. {
            let mut piece = Vec::with_capacity(PIECE_BYTES.min(content.limit()) as usize);
            if (&mut content).take(PIECE_BYTES).read_to_end(&mut piece)? == 0 {
                break;
            }
            hash.update(&piece);
            to.write_all(&piece)?;
            keep(place, piece.into());
        }
        Ok(hex::encode(hash.finalize()) == object.sum)
    };
    for _ in 0..READS {
        if bucket.get(&object.name, None, take)? == Some(true) {
            return Ok(true);
        }
    }
    Ok(false)
}

/// The rate of a transfer, and its progress.
#[derive(Clone, Copy)]
pub(super) struct Pace<'a> {
    pub(super) budget: &'a Budget,
    pub(super) bar: &'a ProgressBar,
}

impl<'a> Pace<'a> {
    /// Returns content that is read at this pace.
    pub(super) fn of<R: Read>(self, inner: R) -> Paced<'a, R> {
        Paced { inner, pace: self }
    }
}

pub(super) struct Paced<'a, R> {
    inner: R,
    pace: Pace<'a>,
}

impl<R: Read> Read for Paced<'_, R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let step =
            if self.pace.budget.bytes_per_s() == 0 { buffer.len() } else { buffer.len().min(STEP_BYTES) };
        let bytes = self.inner.read(buffer.split_at_mut(step).0)?;
        thread::sleep(self.pace.budget.take(bytes as u64));
        self.pace.bar.inc(bytes as u64);
        Ok(bytes)
    }
}
