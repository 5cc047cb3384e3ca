//! One pass over the due records of a partition, in steps that each hold its lock for a short time.
//!
//! The keys of a page get their tombstones together. An *alarm* stands for the due fields of a hash, and a
//! *receipt* may have elements to put back, so each of these has a step of its own. A pass reads without the
//! partition's lock, and the primary checks each record again (rule R13). A record that is locked, damaged or
//! being written is passed over: the next pass finds it if it is still due.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use caskade_base::exchange::AnswerSender;
use caskade_base::id::Partition;
use caskade_engine::replicated::DueCursor;
use caskade_engine::scan::KeyInfo;
use caskade_engine::spaces::{is_alarm, is_receipt};
use caskade_kv::{Action, Failure, Once, Operation, Outcome, Purpose, Tuning, answer_alarm};
use tokio::sync::oneshot;

use crate::cells::execute::Executed;
use crate::cells::{Cells, Reply};

/// Due records that one step reads. One write removes about so many keys.
const PAGE_RECORDS: usize = 256;
/// Bytes of keys that count as one further record of a wave.
const KEY_BYTES_PER_RECORD: usize = 256;
/// Records of a wave for which the write of an alarm or a receipt counts. It may change pages.
const RECORDS_PER_SINGLE: u64 = 8;

type Answer = oneshot::Receiver<Result<Outcome, Failure>>;

/// A write that a step has ordered.
struct Ordered {
    answer: Answer,
    /// Its partition, if more is likely to be due there after it.
    busy: Option<Partition>,
}

/// The writes that a worker orders before it waits.
#[derive(Default)]
pub(super) struct Wave {
    /// Their size, in short tombstones.
    pub(super) records: u64,
    writes: Vec<Ordered>,
}

impl Wave {
    /// Adds the write of an alarm or a receipt. `busy`: see [`Ordered::busy`].
    pub(super) fn add_single(&mut self, answer: Answer, busy: Option<Partition>) {
        self.records += RECORDS_PER_SINGLE;
        self.writes.push(Ordered { answer, busy });
    }

    /// Waits until each write is published or has failed. Returns the partitions in which more may be due.
    pub(super) async fn published(self) -> BTreeSet<Partition> {
        let mut partitions = BTreeSet::new();
        for Ordered { answer, busy } in self.writes {
            if matches!(answer.await, Ok(Ok(_))) {
                partitions.extend(busy);
            }
        }
        partitions
    }
}

/// A pass over the records of one partition that were due at its beginning.
pub(super) struct Pass {
    partition: Partition,
    /// Cluster time of its beginning.
    until_ms: u64,
    ends_receipts: bool,
    /// The place of its next page; `None` after the last one.
    next: Option<DueCursor>,
    /// Whether it has more than one page.
    is_long: bool,
    /// The keys of clients that it has read and not removed yet.
    keys: Vec<KeyInfo>,
    /// The same of alarms and receipts.
    singles: VecDeque<Bytes>,
}

impl Pass {
    /// Creates a pass that has read nothing yet.
    pub(super) fn new(partition: Partition, until_ms: u64, ends_receipts: bool) -> Self {
        Self {
            partition,
            until_ms,
            ends_receipts,
            next: Some(DueCursor::default()),
            is_long: false,
            keys: Vec::new(),
            singles: VecDeque::new(),
        }
    }

    /// Returns a pass that searches for no other records than those of these keys, which are due.
    pub(super) fn only_of(mut self, keys: Vec<KeyInfo>) -> Self {
        self.add(keys, None);
        self
    }

    pub(super) fn partition(&self) -> Partition {
        self.partition
    }

    /// Takes the next step, and returns whether another one follows. Blocks.
    pub(super) fn step(&mut self, cells: &Arc<Cells>, wave: &mut Wave) -> bool {
        if !cells.serves(self.partition) {
            return false;
        }
        if let Some(from) = self.next.filter(|_| self.keys.is_empty() && self.singles.is_empty()) {
            let page = cells.shared.engine.due_page(self.partition, self.until_ms, from, PAGE_RECORDS);
            self.add(page.keys, page.next);
        }
        if !self.keys.is_empty() && self.remove_keys(cells, wave).is_none() {
            // After any other obstacle, the next round begins a new pass.
            return cells.pauses_writes();
        }
        if let Some(key) = self.singles.pop_front() {
            self.end_single(cells, key, wave);
        }
        self.next.is_some() || !self.singles.is_empty()
    }

    fn add(&mut self, found: Vec<KeyInfo>, next: Option<DueCursor>) {
        self.next = next;
        self.is_long |= next.is_some();
        for due in found {
            match is_receipt(&due.key) {
                true if !self.ends_receipts => {}
                false if !is_alarm(&due.key) => self.keys.push(due),
                _ => self.singles.push_back(due.key),
            }
        }
    }

    /// Orders the tombstones of the keys. Returns `None`, and keeps the keys, if the primary cannot write.
    fn remove_keys(&mut self, cells: &Arc<Cells>, wave: &mut Wave) -> Option<()> {
        let (sender, answer) = AnswerSender::new();
        let removed = cells.expire(self.partition, &self.keys, Reply::Local(sender))?;
        let key_bytes: usize = self.keys.drain(..).map(|due| due.key.len()).sum();
        if removed > 0 {
            wave.records += (removed + key_bytes / KEY_BYTES_PER_RECORD) as u64;
            wave.writes.push(Ordered { answer, busy: self.is_long.then_some(self.partition) });
        }
        Some(())
    }

    /// Answers an alarm, or ends a receipt.
    fn end_single(&self, cells: &Arc<Cells>, key: Bytes, wave: &mut Wave) {
        // One answer removes a bounded number of fields, and may set an alarm that is due at once.
        let busy = (self.is_long || is_alarm(&key)).then_some(self.partition);
        let action = if is_alarm(&key) {
            let Some(hash) = cells.shared.engine.read(&key).ok().flatten().and_then(|alarm| alarm.value)
            else {
                return;
            };
            Action::Transaction(answer_alarm(key.clone(), hash, Tuning::default()))
        } else {
            Action::Once(Box::new(Once {
                key: key.clone(),
                number: 0,
                until_ms: 0,
                purpose: Purpose::Expire,
            }))
        };
        let (sender, answer) = AnswerSender::new();
        let operation = Operation { key, action };
        let executed = cells.execute_loading(self.partition, &operation, Reply::Local(sender));
        if matches!(executed, Executed::Ordered) {
            wave.add_single(answer, busy);
        }
    }
}
