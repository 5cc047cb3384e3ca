//! Reads the data files once, in their order, and sends each record to the copies that lack it.
//!
//! A pass only saves disk requests. It may miss records, for example those that a merge moves meanwhile: the
//! comparison after it finds them. It sends the messages of an ordinary transfer, each for one partition, so
//! it collects records until they are worth a message.
//!
//! Invariants: a record is read after its transfer has begun, so a clean mark voids it (rule R12). A copy
//! continues only when its last message is answered.

use std::collections::VecDeque;
use std::sync::Arc;

use caskade_engine::Record;
use caskade_engine::replicated::file_order::RecordId;
use caskade_engine::slots::PARTITIONS;
use parking_lot::Mutex;
use tokio::sync::{Semaphore, oneshot};

use super::copier::{Copier, DueCopy};
use super::lacking::{Lacking, Spread};
use super::transfer::{CopyError, Sent, Transfer};

/// Upper bound of the memory of the collected records, beside those of one step. Beyond it, they are sent.
const COLLECTED_BYTES_MAX: u64 = 32 << 20;
/// Memory of a collected record beside its stored bytes.
const RECORD_OVERHEAD_BYTES: u64 = 96;
/// Upper bound of the bytes of unanswered messages; a quarter as many while the pass yields to clients.
/// Beyond it, the pass waits.
const UNANSWERED_BYTES_MAX: u32 = 8 << 20;
/// Bytes that the smallest message counts in that bound.
const MESSAGE_BYTES_MIN: u64 = 16 << 10;

/// The end of a pass for one copy.
#[derive(Debug, Default)]
pub(super) enum Outcome {
    /// The pass has sent all that it found.
    #[default]
    Passed,
    /// The copy is to read its records by position.
    ByPosition,
    /// The copy is paused, is no longer due, or has failed.
    Ended(CopyError),
}

/// A copy in a pass. The pass and the copy's unanswered messages share it; the copy continues when it is
/// dropped.
pub(super) struct Rider {
    copy: DueCopy,
    transfer: Transfer,
    pub(super) lacking: Arc<Lacking>,
    /// The first reason for which the copy has left the pass.
    left: Mutex<Option<Outcome>>,
    sent: Mutex<Sent>,
    waiter: Option<oneshot::Sender<(Outcome, Sent)>>,
}

impl Rider {
    /// Creates the rider of a copy that waits for `waiter`.
    pub(super) fn new(
        copy: DueCopy,
        transfer: Transfer,
        lacking: Lacking,
        waiter: oneshot::Sender<(Outcome, Sent)>,
    ) -> Self {
        let lacking = Arc::new(lacking);
        Self { copy, transfer, lacking, left: Mutex::default(), sent: Mutex::default(), waiter: Some(waiter) }
    }

    /// Takes the copy out of the pass, unless it has left already.
    pub(super) fn leave(&self, outcome: Outcome) {
        self.left.lock().get_or_insert(outcome);
    }

    /// Returns whether the copy is still to get records; takes it out of the pass if it is not.
    pub(super) fn stays(&self, copier: &Copier) -> bool {
        if !copier.is_due(self.copy) {
            self.leave(Outcome::Ended(CopyError::Void));
        } else if copier.shared.damage.is_in(self.copy.partition) {
            self.leave(Outcome::Ended(CopyError::Lost));
        } else if copier.must_wait(self.copy) {
            self.leave(Outcome::Ended(CopyError::Paused));
        } else if copier.is_critical(self.copy) {
            // Its next attempt asks for room.
            self.leave(Outcome::ByPosition);
        }
        self.left.lock().is_none()
    }
}

impl Drop for Rider {
    fn drop(&mut self) {
        if let Some(waiter) = self.waiter.take() {
            let _ = waiter.send((self.left.get_mut().take().unwrap_or_default(), *self.sent.get_mut()));
        }
    }
}

/// A rider, and the records that are collected for it with their times.
#[derive(Default)]
struct Seat {
    /// `None` after the rider has left.
    rider: Option<Arc<Rider>>,
    records: VecDeque<(Record, u64)>,
    spread: Spread,
}

/// For each partition: what its riders lack, each with the index of its seat.
struct Wanted(Vec<Vec<(Arc<Lacking>, usize)>>);

impl Wanted {
    fn seats_of(&self, id: RecordId) -> impl Iterator<Item = usize> {
        let riders = self.0[usize::from(id.partition)].iter();
        riders.filter(move |(lacking, _)| lacking.covers(id.position, id.version)).map(|(_, seat)| *seat)
    }
}

struct Message {
    rider: Arc<Rider>,
    records: Vec<(Record, u64)>,
    bytes: u64,
}

/// One pass over the data files.
pub(super) struct FilePass {
    copier: Arc<Copier>,
    seats: Vec<Seat>,
    wanted: Arc<Wanted>,
    /// Index of the seat whose records are sent next.
    next: usize,
    /// Memory of the records of all seats.
    collected_bytes: u64,
    /// Permits for the bytes of unanswered messages.
    unanswered: Arc<Semaphore>,
    /// Whether one of the copies restores redundancy.
    restores: bool,
}

impl FilePass {
    /// Creates a pass for these copies.
    pub(super) fn new(copier: &Arc<Copier>, riders: Vec<Rider>) -> Self {
        let mut wanted = vec![Vec::new(); usize::from(PARTITIONS)];
        for (seat, rider) in riders.iter().enumerate() {
            wanted[usize::from(rider.copy.partition)].push((Arc::clone(&rider.lacking), seat));
        }
        let seat = |rider| Seat { rider: Some(Arc::new(rider)), ..Seat::default() };
        Self {
            copier: Arc::clone(copier),
            seats: riders.into_iter().map(seat).collect(),
            wanted: Arc::new(Wanted(wanted)),
            next: 0,
            collected_bytes: 0,
            unanswered: Arc::new(Semaphore::new(UNANSWERED_BYTES_MAX as usize)),
            restores: false,
        }
    }

    /// Reads and sends until the files end, or all copies have left.
    pub(super) async fn run(mut self) {
        let copier = Arc::clone(&self.copier);
        let pace = &copier.reconciler.pace;
        let mut walk = copier.shared.engine.walk_files();
        while self.check_riders() {
            let engine = copier.shared.engine.clone();
            let wanted = Arc::clone(&self.wanted);
            let bytes = pace.read_bytes(self.restores);
            let step = move || {
                let walked =
                    engine.continue_walk(&mut walk, bytes, |id| wanted.seats_of(id).next().is_some());
                Some((walked?, walk))
            };
            let Some((walked, continued)) = copier.shared.readers.run(step).await else { break };
            walk = continued;
            copier.tasks.note_reading();
            // The other bytes count when they are sent.
            let unwanted_bytes = walked.bytes.saturating_sub(self.collect(walked.records));
            pace.wait_for_budget(self.restores, unwanted_bytes).await;
            self.send_down_to(COLLECTED_BYTES_MAX).await;
        }
        self.send_down_to(0).await;
    }

    /// Releases the copies that are to get no more records. Returns whether one is left.
    fn check_riders(&mut self) -> bool {
        let pace = &self.copier.reconciler.pace;
        let mut has_riders = false;
        self.restores = false;
        for seat in &mut self.seats {
            match &seat.rider {
                Some(rider) if rider.stays(&self.copier) => {
                    has_riders = true;
                    self.restores = self.restores || pace.restores(rider.copy.partition);
                }
                _ => {
                    self.collected_bytes -=
                        seat.records.iter().map(|(record, _)| memory_of(record)).sum::<u64>();
                    *seat = Seat::default();
                }
            }
        }
        has_riders
    }

    /// Adds records to the seats that lack them. Returns the stored bytes of all that it has added.
    fn collect(&mut self, records: Vec<(RecordId, Record, u64)>) -> u64 {
        let mut bytes = 0;
        for (id, record, time_ms) in records {
            let mut seats = self.wanted.seats_of(id).peekable();
            let mut rest = Some(record);
            while let Some(index) = seats.next() {
                // The first clone of a record allocates, and most records have one receiver.
                let record = if seats.peek().is_some() { rest.clone() } else { rest.take() };
                let seat = &mut self.seats[index];
                let Some((record, rider)) = record.zip(seat.rider.as_ref()) else { continue };
                if seat.spread.is_crowded_by(id.position) {
                    rider.leave(Outcome::ByPosition);
                }
                bytes += record.stored_bytes();
                self.collected_bytes += memory_of(&record);
                seat.records.push_back((record, time_ms));
            }
        }
        bytes
    }

    /// Sends records until at most so many bytes are collected. Waits for the rate limits once for each
    /// *turn* of messages, because a timer for each message would keep the pass below these limits.
    async fn send_down_to(&mut self, kept_bytes: u64) {
        let copier = Arc::clone(&self.copier);
        let pace = &copier.reconciler.pace;
        while self.collected_bytes > kept_bytes {
            let turn_bytes = pace.turn_bytes(self.restores);
            let message_bytes = pace.step_bytes();
            let mut turn = Vec::new();
            let mut bytes = 0;
            while bytes < turn_bytes && self.collected_bytes > kept_bytes {
                if let Some(message) = self.next_message(message_bytes).filter(|it| it.rider.stays(&copier)) {
                    bytes += message.bytes;
                    turn.push(message);
                }
            }
            let is_over = || !turn.iter().any(|message| message.rider.stays(&copier));
            if pace.wait_unless(self.restores, bytes, is_over).await.is_ok() {
                for message in turn {
                    self.send(message).await;
                }
            }
        }
    }

    /// Takes about `bytes_min` bytes of the next seat's records. The seats take turns, and each is emptied in
    /// its turn, so that its next message is as large as the memory allows.
    fn next_message(&mut self, bytes_min: u64) -> Option<Message> {
        let seat = &mut self.seats[self.next];
        let mut records = Vec::new();
        let mut bytes = 0;
        while bytes < bytes_min
            && let Some((record, time_ms)) = seat.records.pop_front()
        {
            bytes += record.stored_bytes();
            self.collected_bytes -= memory_of(&record);
            records.push((record, time_ms));
        }
        let rider = seat.rider.clone().filter(|_| !records.is_empty());
        if seat.records.is_empty() {
            // Otherwise each seat would keep the memory of its longest list.
            seat.records = VecDeque::new();
            self.next = (self.next + 1) % self.seats.len();
        }
        Some(Message { rider: rider?, records, bytes })
    }

    /// Sends a message as soon as there is room for it, and does not wait for the answer.
    async fn send(&self, Message { rider, records, bytes }: Message) {
        let copier = Arc::clone(&self.copier);
        let weight = if self.restores || copier.reconciler.pace.is_free() { 1 } else { 4 };
        let permits = (weight * bytes.max(MESSAGE_BYTES_MIN)).min(UNANSWERED_BYTES_MAX.into());
        let permit = Arc::clone(&self.unanswered).acquire_many_owned(permits as u32).await;
        if !rider.stays(&copier) {
            return;
        }
        self.copier.shared.host.spawn(async move {
            match copier.reconciler.send_batch(rider.transfer, records).await {
                Ok(sent) => *rider.sent.lock() += sent,
                Err(error) => rider.leave(Outcome::Ended(error)),
            }
            drop(permit);
        });
    }
}

fn memory_of(record: &Record) -> u64 {
    record.stored_bytes() + RECORD_OVERHEAD_BYTES
}
