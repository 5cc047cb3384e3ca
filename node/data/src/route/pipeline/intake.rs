//! Lets a connection fetch replies no faster than its client takes them, while memory for them is short.
//!
//! Invariant (rule R33): a connection then has about one *window* of answers and one of output. The window
//! follows what its own client has taken, so slow clients do not shrink that of a prompt one.

use std::num::NonZero;
use std::sync::Arc;
use std::sync::atomic::Ordering::{Relaxed, SeqCst};
use std::sync::atomic::{AtomicBool, AtomicUsize};

use caskade_base::pool::Pool;
use caskade_kv::Outcome;
use tokio::sync::Notify;

/// The smallest and the largest window, in bytes.
const WINDOWS: [usize; 2] = [16 << 10, 256 << 10];
/// Bytes that a client takes for each byte of its window. A socket takes some that nobody reads.
const TAKEN_PER_BYTE: usize = 16;
/// Bytes that the reads of a new connection are expected to answer, each.
const FIRST_ANSWER_BYTES: usize = 16 << 10;

/// The pace at which one client takes its replies.
#[derive(Debug, Default)]
pub struct Intake {
    /// The bytes since the client last kept its connection waiting.
    taken_bytes: AtomicUsize,
    /// The mean bytes of the last answers to reads; 0 before the first.
    answer_bytes: AtomicUsize,
    is_writing: AtomicBool,
    /// Whether a slice waits for the end of that write.
    is_awaited: AtomicBool,
    written: Notify,
}

/// A write to the client, until it is dropped.
#[derive(Debug)]
pub struct Writing(Arc<Intake>);

impl Drop for Writing {
    fn drop(&mut self) {
        self.0.release();
    }
}

impl Intake {
    /// Returns the bytes of replies that the connection may fetch at a time; `None` if memory is not short.
    #[inline]
    pub fn window(&self, pool: &Pool) -> Option<usize> {
        let [least, most] = WINDOWS;
        pool.are_replies_rationed()
            .then(|| (self.taken_bytes.load(Relaxed) / TAKEN_PER_BYTE).clamp(least, most))
    }

    /// Notes bytes that the client has taken.
    #[inline]
    pub fn note_taken(&self, bytes: usize) {
        self.taken_bytes.store(self.taken_bytes.load(Relaxed).saturating_add(bytes), Relaxed);
    }

    /// Notes that the client keeps its connection waiting.
    pub fn note_stall(&self) {
        self.taken_bytes.store(0, Relaxed);
    }

    /// Notes the begin of a write, while commands are in flight.
    pub fn begin_writing(self: &Arc<Self>) -> Writing {
        self.is_writing.store(true, Relaxed);
        Writing(Arc::clone(self))
    }

    /// Lets the commands in flight continue, whether or not the write has ended.
    pub fn release(&self) {
        self.is_writing.store(false, SeqCst);
        if self.is_awaited.load(SeqCst) {
            self.written.notify_one();
        }
    }

    /// Returns whether the commands in flight wait for the client.
    pub fn is_awaited(&self) -> bool {
        self.is_awaited.load(Relaxed) && self.is_writing.load(Relaxed)
    }

    /// Notes the outcomes of so many reads.
    pub(super) fn note_answers<'a>(&self, reads: usize, outcomes: impl Iterator<Item = &'a Outcome>) {
        if let Some(reads) = NonZero::new(reads) {
            self.answer_bytes.store(outcomes.map(Outcome::bytes).sum::<usize>() / reads + 1, Relaxed);
        }
    }

    /// Returns the bytes that so many reads will probably answer.
    pub(super) fn expected_bytes(&self, reads: usize) -> usize {
        reads * Some(self.answer_bytes.load(Relaxed)).filter(|bytes| *bytes > 0).unwrap_or(FIRST_ANSWER_BYTES)
    }

    /// Returns how many reads will probably answer these bytes, and at least one.
    pub(super) fn reads_within(&self, bytes: usize) -> usize {
        (bytes / self.expected_bytes(1)).max(1)
    }

    /// Waits until the client has taken the replies so far. The caller runs on the connection's thread.
    pub(super) async fn until_taken(&self) {
        self.is_awaited.store(true, SeqCst);
        // The connection has yet to see the newest answers.
        tokio::task::yield_now().await;
        while self.is_writing.load(SeqCst) {
            self.written.notified().await;
        }
        self.is_awaited.store(false, Relaxed);
    }
}
