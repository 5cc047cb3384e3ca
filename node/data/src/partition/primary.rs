//! The order of one partition's writes at its primary. Pure: no I/O, no clock.
//!
//! A write has one record, or several that become visible together. It gets the next sequences and is
//! *pending* until this node's own append is durable and every follower has acknowledged it. Then it is
//! *published*, in order. Reads see published records only; writes that read the key see its newest
//! pending record. Invariants: the sequences of `pending` are consecutive, one for each record. The last
//! sequence of a write identifies it. No write is published before all present followers have
//! acknowledged it (promise P1).

mod alone;
mod appends;
mod overdue;

use std::collections::VecDeque;

use caskade_base::id::{NodeId, Term};
use caskade_base::mutation::{Mutation, planted};
use caskade_engine::Record;
use caskade_engine::replicated::prefetch_to_write;
use caskade_engine::spaces::{Space, space_of};
use smallvec::SmallVec;

use self::alone::CopyRule;
use super::action::{self, PrimaryAction, Writes};
use super::assignment::Alone;
use super::capacity::Usage;
use super::event::{PrimaryEvent, Rejection};
use super::follower::{AssignedFollower, Follower, Place};
use super::locks::Locks;
use super::pending::{FILTERED_WRITES, KeyFilter, Pending, Records, records_bytes};
use super::recovery::{Next, Recovery, RecoveryStep, StepFailure};
use super::version::version;

/// Pause before a hand-over is proposed again: the proposal may have been lost.
const HAND_OVER_PAUSE_MS: u64 = 1_000;

/// Phase of a primary: whether it serves requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Phase {
    /// Recovers the writes of former terms; does not serve yet.
    Recovering,
    /// Merges the copies that the committed state awaits; does not serve yet (rule R17).
    Merging,
    /// Serves requests.
    Serving,
    /// Gives the partition up: serves no requests, completes pending writes, never resumes by itself
    /// (rule R3).
    Stopped,
}

/// One partition's writes under one term. `A` is the handle of a local append, `W` waits for an outcome,
/// `D` for a digest.
///
/// Methods put their actions into a list; [`Primary::take_actions`] returns it. The owner performs the
/// actions before it unlocks the partition.
#[derive(Debug)]
pub(crate) struct Primary<A, W, D> {
    term: Term,
    phase: Phase,
    /// The steps before it serves, until they are done.
    pub(super) recovery: Option<Recovery>,
    /// When the hand-over is proposed again, if one is due; milliseconds of the monotonic clock.
    hand_over_ms: Option<u64>,
    /// If a flush has stopped it: the time up to which the requests of its receipts may be repeated.
    pub(super) empties: Option<u64>,
    /// Whether it is stopped and nothing was pending since.
    settled: bool,
    /// Replicas that must acknowledge every write.
    followers: Vec<Follower>,
    /// Replicas whose own writes are not merged yet. A write sent to one would replace the only copy of an
    /// acknowledged write there, while this node may still lose the new one.
    unmerged: Vec<AssignedFollower>,
    rule: CopyRule,
    /// The sequence that was published at the last clean mark.
    marked: u64,
    pending: VecDeque<Pending<A, W>>,
    /// Covers all of `pending`, from the time at which that grows long until it is empty.
    filter: Option<KeyFilter>,
    /// Sequence of the newest published record; the sequences of `pending` follow it.
    published: u64,
    digest_waiters: Vec<(u64, D)>,
    /// When the failed appends are repeated; milliseconds of the monotonic clock.
    retry_ms: Option<u64>,
    /// Number of the chain of its appends in the log.
    chain: u64,
    /// Number of pending writes whose local append found no disk space and has not succeeded yet.
    failed: usize,
    /// Whether it gave the partition up for lack of disk space: true until a committed state ends its
    /// term (rule R3).
    steps_down: bool,
    /// The transactions over several partitions that have keys in this one.
    pub(super) locks: Locks,
    /// The databases that have a limit; `None` without any, and before the first count of the term.
    pub(super) usage: Option<Box<Usage>>,
    /// The latest cluster time of a write: later writes get no earlier one.
    pub(super) latest_ms: u64,
    /// Number of the newest session or transfer.
    sessions: u64,
    /// The latest time for which a wake-up was requested and is not reached.
    wake_ms: Option<u64>,
    actions: Vec<PrimaryAction<A, W, D>>,
}

impl<A, W, D> Primary<A, W, D> {
    /// Creates a primary that has ordered nothing in `term` yet. It serves after the recovery, or at once
    /// without one. It numbers sessions and transfers from the number after `sessions`, which is above all
    /// numbers that this node used before.
    pub(crate) fn new(term: Term, recovery: Option<Recovery>, sessions: u64) -> Self {
        Self {
            term,
            phase: if recovery.is_some() { Phase::Recovering } else { Phase::Serving },
            rule: CopyRule::new(recovery.as_ref().is_some_and(Recovery::awaits_start)),
            recovery,
            hand_over_ms: None,
            empties: None,
            settled: false,
            followers: Vec::new(),
            unmerged: Vec::new(),
            marked: 0,
            pending: VecDeque::new(),
            filter: None,
            published: 0,
            digest_waiters: Vec::new(),
            retry_ms: None,
            chain: sessions,
            failed: 0,
            steps_down: false,
            locks: Locks::default(),
            usage: None,
            latest_ms: 0,
            sessions,
            wake_ms: None,
            actions: Vec::new(),
        }
    }

    /// Begins to load the oldest pending write, or the place of the next one, and the first follower into the
    /// processor's cache. Changes only the time that the next call takes.
    pub(crate) fn prefetch_pending(&self) {
        prefetch_to_write(self.pending.as_slices().0.as_ptr());
        if let Some(follower) = self.followers.first() {
            prefetch_to_write(follower);
        }
    }

    /// Returns the term under which it orders.
    pub(crate) fn term(&self) -> Term {
        self.term
    }

    /// Returns whether it serves requests.
    pub(crate) fn phase(&self) -> Phase {
        self.phase
    }

    /// Returns whether this node's store still lacks records that syncing replicas have (R5): no copy may be
    /// made equal to it.
    pub(crate) fn lacks_tail(&self) -> bool {
        self.recovery.as_ref().is_some_and(Recovery::lacks_tail)
    }

    /// Returns whether appends of former roles may still add records to this node's store.
    pub(crate) fn awaits_former_appends(&self) -> bool {
        self.recovery.as_ref().is_some_and(Recovery::is_appending)
    }

    /// Returns the in-sync replicas that may still differ from this copy in writes of earlier terms.
    pub(crate) fn unreconciled(&self) -> Vec<NodeId> {
        self.recovery.as_ref().map_or_else(Vec::new, |recovery| recovery.unreconciled(&self.followers))
    }

    /// Returns the replicas that must acknowledge every write.
    pub(crate) fn followers(&self) -> &[Follower] {
        &self.followers
    }

    /// Returns the follower on a node, if any.
    pub(crate) fn follower(&self, node: NodeId) -> Option<&Follower> {
        self.followers.iter().find(|follower| follower.node() == node)
    }

    /// Returns the copy on a node that is a follower, or will be one after a merge.
    pub(crate) fn copy_on(&self, node: NodeId) -> Option<&AssignedFollower> {
        let copies = self.followers.iter().map(Follower::copy).chain(&self.unmerged);
        copies.into_iter().find(|copy| copy.name.node == node)
    }

    /// Returns the sequence of the newest ordered record.
    pub(crate) fn last(&self) -> u64 {
        self.pending.back().map_or(self.published, |pending| pending.last)
    }

    /// Returns the sequence of the newest published record.
    pub(crate) fn published(&self) -> u64 {
        self.published
    }

    /// Returns the number of pending writes.
    pub(crate) fn pending_len(&self) -> usize {
        self.pending.len()
    }

    /// Returns the newest pending record of a key.
    pub(crate) fn newest_pending(&self, key: &[u8]) -> Option<&Record> {
        self.newest_write(key).map(|(_, record)| record)
    }

    /// Returns whether a key has at least so many pending writes.
    pub(crate) fn has_pending(&self, key: &[u8], count: usize) -> bool {
        self.pending.len() >= count
            && self.newest_write(key).is_some()
            && self.pending.iter().filter_map(|it| it.record_of(key)).take(count).count() == count
    }

    /// Returns the records of the newest pending write of a key.
    pub(super) fn written_with(&self, key: &[u8]) -> Option<(u64, &[Record])> {
        let write = self.pending.get(self.newest_write(key)?.0)?;
        Some((write.last, &write.records))
    }

    /// Returns the record of a key in a share that is pending, but durable by its votes. It counts as
    /// published.
    #[inline]
    pub(super) fn revealed(&self, key: &[u8]) -> Option<&Record> {
        self.locks.revealed().filter(|_| !planted(Mutation::ReadPastShare)).find_map(|last| {
            let index = self.pending.binary_search_by_key(&last, |pending| pending.last).ok()?;
            self.pending[index].record_of(key)
        })
    }

    /// Returns whether the newest record of a key is pending, and could still be lost (R6).
    pub(super) fn is_in_doubt(&self, key: &[u8]) -> bool {
        self.written_with(key).is_some_and(|(last, _)| self.locks.revealed().all(|other| other != last))
    }

    /// Returns the waiter that has ordered the newest write, if that follows this sequence.
    pub(crate) fn writer_after(&self, sequence: u64) -> Option<&W> {
        self.pending.back().filter(|write| write.last > sequence)?.waiters.first()
    }

    fn newest_write(&self, key: &[u8]) -> Option<(usize, &Record)> {
        let count = match self.filter.as_ref().map(|filter| filter.bound(key)) {
            Some(bound) if bound <= self.published => return None,
            Some(bound) => self.pending.partition_point(|write| write.last <= bound),
            None => self.pending.len(),
        };
        let writes = self.pending.range(..count).enumerate();
        writes.rev().find_map(|(index, write)| Some((index, write.record_of(key)?)))
    }

    /// Returns these pending writes, oldest first, each with its last sequence and its time in the history.
    pub(crate) fn pending(&self, writes: Writes) -> impl Iterator<Item = (u64, &[Record], Option<u64>)> {
        let from = self.pending.partition_point(|pending| pending.last < writes.first);
        let those = self.pending.range(from..).take_while(move |pending| pending.last <= writes.last);
        those.map(|pending| (pending.last, &pending.records[..], pending.time_ms))
    }

    /// Returns the place of the next frame to a follower; `None` while its session is broken.
    pub(crate) fn place(&self, node: NodeId) -> Option<Place> {
        let follower = self.follower(node).filter(|follower| !follower.is_broken())?;
        Some(follower.place(self.last()))
    }

    /// Returns whether a write found no room on this disk and is not on it yet: nothing after it can be
    /// published.
    pub(crate) fn is_stuck(&self) -> bool {
        self.failed > 0
    }

    /// Returns a number for a session or transfer, greater than all before it.
    pub(crate) fn next_session(&mut self) -> u64 {
        self.sessions += 1;
        self.sessions
    }

    /// Returns the actions of all calls since the last time. The owner performs them in their order.
    pub(crate) fn take_actions(&mut self) -> Vec<PrimaryAction<A, W, D>> {
        std::mem::take(&mut self.actions)
    }

    /// Takes an emptied list for its actions, so that the memory of that list is used again.
    pub(crate) fn reuse(&mut self, emptied: Vec<PrimaryAction<A, W, D>>) {
        action::move_into(emptied, &mut self.actions);
    }

    /// Orders records that no operation decided, for instance to make a copy equal. They may include the
    /// journal of transactions. `cluster_ms`: cluster time, if this primary gives times. See
    /// [`Primary::order_decided`].
    pub(crate) fn order(
        &mut self,
        records: Vec<Record>,
        now_ms: u64,
        cluster_ms: Option<u64>,
        waiter: Option<W>,
    ) {
        if records.iter().any(|record| space_of(&record.key) == Space::Other) {
            self.locks.read_again();
        }
        let time_ms = cluster_ms.map(|cluster_ms| cluster_ms.max(self.latest_ms));
        self.order_decided(records.into(), now_ms, time_ms, waiter);
    }

    /// Orders records as one write, with consecutive versions: sends it to the followers and appends it
    /// here. On every copy it is one frame and one batch of the engine (R14).
    ///
    /// The caller passes at least one record and each key once, and no more than the sequences that are
    /// left. `time_ms`: the time of the write in the history.
    pub(super) fn order_decided(
        &mut self,
        mut records: Records,
        now_ms: u64,
        time_ms: Option<u64>,
        waiter: Option<W>,
    ) {
        let has_pages = || records.iter().any(|record| space_of(&record.key) == Space::Pages);
        if (planted(Mutation::SplitBatch) || planted(Mutation::HeadApart) && has_pages())
            && records.len() > 1
            && let Some(last) = records.pop()
        {
            self.order_decided(records, now_ms, time_ms, None);
            return self.order_decided(SmallVec::from([last]), now_ms, time_ms, waiter);
        }
        self.latest_ms = self.latest_ms.max(time_ms.unwrap_or(0));
        let previous = self.last();
        for (record, sequence) in records.iter_mut().zip(previous + 1..) {
            record.version = version(self.term, sequence);
        }
        let last = previous + records.len() as u64;
        let pending = Pending {
            bytes: records_bytes(&records),
            last,
            records,
            by_key: Default::default(),
            ordered_ms: now_ms,
            time_ms,
            appended: None,
            failed_ms: None,
            appending: true,
            sent: !self.followers.is_empty(),
            waiters: waiter.into_iter().collect(),
        };
        self.actions.push(PrimaryAction::Ordered { bytes: pending.bytes });
        let writes = pending.writes();
        self.filter.iter_mut().for_each(|filter| filter.add(&pending, self.published));
        self.pending.push_back(pending);
        if self.filter.is_none() && self.pending.len() >= FILTERED_WRITES {
            self.filter = Some(KeyFilter::of(self.pending.iter()));
        }
        for follower in self.followers.iter().filter(|follower| !follower.is_broken()) {
            let (to, place) = (follower.node(), follower.place(previous));
            self.actions.push(PrimaryAction::Send { to, place, writes });
        }
        self.actions.push(PrimaryAction::Append(writes));
    }

    /// Notes that an operation found its key expired, and removes or replaces it.
    pub(super) fn note_expired(&mut self) {
        self.actions.push(PrimaryAction::Expired);
    }

    /// Lets an answer wait for the newest pending write of a key, which the operation saw (R6).
    ///
    /// # Errors
    /// No write of the key is pending: the waiter is returned.
    pub(crate) fn wait_for_newest(&mut self, key: &[u8], waiter: W) -> Result<(), W> {
        let newest = self.newest_write(key).map(|(index, _)| index);
        match newest.and_then(|index| self.pending.get_mut(index)) {
            Some(pending) if !planted(Mutation::RevealUnpublished) => {
                pending.waiters.push(waiter);
                Ok(())
            }
            _ => Err(waiter),
        }
    }

    /// Lets an answer wait for all pending writes: publication is in order, so it waits for the newest.
    ///
    /// # Errors
    /// No write is pending: the waiter is returned.
    pub(crate) fn wait_for_all(&mut self, waiter: W) -> Result<(), W> {
        match self.pending.back_mut() {
            Some(pending) => {
                pending.waiters.push(waiter);
                Ok(())
            }
            None => Err(waiter),
        }
    }

    /// Requests the partition's digest between the publications of the newest ordered write and the next
    /// one.
    pub(crate) fn digest_after_last(&mut self, waiter: D) {
        match self.pending.is_empty() {
            true => self.actions.push(PrimaryAction::Digest(waiter)),
            false => self.digest_waiters.push((self.last(), waiter)),
        }
    }

    /// Stops serving for good: only a committed state grants the partition again, under another term
    /// (R3).
    pub(crate) fn stop(&mut self) {
        self.phase = Phase::Stopped;
        self.settle();
    }

    /// Handles an event, then publishes every write that all copies have and continues a recovery or a
    /// hand-over.
    pub(crate) fn on_event(&mut self, event: PrimaryEvent<A>) {
        match event {
            PrimaryEvent::Assigned(copies) => self.assign(copies),
            PrimaryEvent::Merged { node } => {
                let merged = self.unmerged.extract_if(.., |copy| copy.name.node == node).next();
                merged.into_iter().for_each(|copy| self.follow(copy));
            }
            PrimaryEvent::Appended { sequence, append } => self.on_appended(sequence, append),
            PrimaryEvent::AppendFailed { sequence, failure, now_ms } => {
                self.on_append_failed(sequence, failure, now_ms);
            }
            PrimaryEvent::Acknowledged { node, session, sequence } => {
                if let Some(follower) = self.in_session(node, session) {
                    follower.acknowledge(sequence);
                }
            }
            PrimaryEvent::Rejected { node, session, rejection, now_ms } => {
                self.on_rejected(node, session, rejection, now_ms);
            }
            PrimaryEvent::GapBeforeDigest { node, session } => {
                if self.in_session(node, session).is_some() {
                    self.open_session(node);
                }
            }
            PrimaryEvent::MarkedClean { node, session, up_to } => {
                if let Some(follower) = self.in_session(node, session) {
                    follower.mark_clean(up_to);
                }
            }
            PrimaryEvent::FormerAppendsEnded => {
                if let Some(recovery) = &mut self.recovery {
                    recovery.former_appends_ended();
                }
            }
            PrimaryEvent::Recovered(step) => {
                if let Some(recovery) = &mut self.recovery {
                    recovery.succeeded(step);
                }
            }
            PrimaryEvent::RecoveryFailed { step, failure, now_ms } => {
                self.on_recovery_failed(step, failure, now_ms);
            }
            PrimaryEvent::TailSettled { is_shared } => self.on_tail_settled(is_shared),
            PrimaryEvent::HandOverDue { now_ms } => self.hand_over(now_ms),
            PrimaryEvent::Tick { now_ms } => self.on_tick(now_ms),
        }
        self.publish();
        self.recover();
        self.settle();
    }

    /// Returns whether this primary gives the partition up, because a write found no room for
    /// `patience_ms`. From then on it serves nothing and the answer stays the same, also when there is
    /// room again: a proposal may get lost, and only a committed state may end its term (rule R3).
    pub(crate) fn steps_down(&mut self, now_ms: u64, patience_ms: u64) -> bool {
        if self.stuck_since_ms().is_some_and(|since_ms| now_ms >= since_ms + patience_ms) {
            (self.phase, self.steps_down) = (Phase::Stopped, true);
        }
        self.steps_down
    }

    /// Returns since when the oldest write that found no room waits for it, in milliseconds of the
    /// monotonic clock.
    fn stuck_since_ms(&self) -> Option<u64> {
        if !self.is_stuck() {
            return None;
        }
        self.pending.iter().filter_map(|pending| pending.failed_ms).min()
    }

    /// Marks the partition as clean up to the newest published write, and at most up to the version `limit`,
    /// if all `copies` of the committed state are in-sync and their sessions whole (R12). `storing`: records
    /// of a transfer are being appended here.
    pub(crate) fn mark_clean(&mut self, copies: usize, storing: bool, limit: u64) {
        let whole = |follower: &Follower| follower.is_in_sync() && !follower.is_broken();
        // The role may be of a newer state than `copies`: both must have the same number.
        let all = self.followers.len() + 1 == copies && self.followers.iter().all(whole);
        if !(all || planted(Mutation::CleanWhileAway)) || self.phase != Phase::Serving || storing {
            return;
        }
        let (up_to, last) = (version(self.term, self.published).min(limit), self.last());
        self.actions.push(PrimaryAction::MarkClean { up_to });
        // Without a further write, only a mark shows the followers that the last one is published.
        let has_news = std::mem::replace(&mut self.marked, self.published) != self.published;
        for follower in self.followers.iter().filter(|follower| has_news || !follower.is_clean_up_to(up_to)) {
            self.sessions += 1;
            let (to, place, transfers_from) = (follower.node(), follower.place(last), self.sessions);
            self.actions.push(PrimaryAction::SendMark { to, place, up_to, transfers_from });
        }
    }

    /// Ends the role: the outcome of every pending write is unknown (R7). Its records enter the keydir, so
    /// that the next primary sees them when it compares the copies. Otherwise a restart would reveal them.
    pub(crate) fn abandon(&mut self) {
        self.digest_waiters.clear();
        (self.failed, self.retry_ms) = (0, None);
        for pending in self.pending.drain(..) {
            self.actions.push(PrimaryAction::Released { bytes: pending.bytes });
            let appended = pending.appended.filter(|_| !planted(Mutation::HideAbandoned));
            self.actions.extend(appended.map(PrimaryAction::Index));
            self.actions.extend(pending.waiters.into_iter().map(PrimaryAction::Abandon));
        }
    }

    /// Keeps the sessions of followers that stay. New followers begin to follow once nothing of theirs is
    /// to be merged.
    fn assign(&mut self, copies: Vec<AssignedFollower>) {
        let mut former = std::mem::take(&mut self.followers);
        let former_count = former.len();
        self.unmerged.clear();
        for copy in copies {
            match former.iter_mut().position(|follower| follower.stays(&copy)) {
                Some(index) => self.followers.push(former.swap_remove(index)),
                None if copy.unmerged.is_some() && !planted(Mutation::OverwriteUnmerged) => {
                    self.unmerged.push(copy);
                }
                None => self.follow(copy),
            }
        }
        self.follow_count(former_count);
    }

    /// Adds a follower. Its session starts at the last published write: the copy brings it all earlier
    /// writes, and the session all later ones.
    fn follow(&mut self, copy: AssignedFollower) {
        let begins = if planted(Mutation::PendingPastStandIn) { self.last() } else { self.published };
        let mut follower = Follower::new(copy, begins);
        // These writes may have waited long for another node.
        follower.owes_since_ms.take_if(|_| !self.pending.is_empty());
        self.followers.push(follower);
        self.open_session(copy.name.node);
    }

    fn on_rejected(&mut self, node: NodeId, session: u64, rejection: Rejection, now_ms: u64) {
        let Some(follower) = self.in_session(node, session).filter(|follower| !follower.is_broken()) else {
            return;
        };
        let (at_ms, name) = (follower.break_off(rejection, now_ms), follower.name());
        if rejection == Rejection::NoRoom {
            self.actions.push(PrimaryAction::Suspend(name));
        }
        self.wake_at(at_ms);
    }

    /// Opens a new session to a follower and sends it all pending writes that it has not acknowledged.
    fn open_session(&mut self, node: NodeId) {
        let (session, last) = (self.next_session(), self.last());
        let Some(follower) = self.followers.iter_mut().find(|follower| follower.node() == node) else {
            return;
        };
        follower.open(session);
        let acked = follower.acked();
        if acked < last {
            let (place, writes) = (follower.place(acked), Writes { first: acked + 1, last });
            self.actions.push(PrimaryAction::Send { to: node, place, writes });
        }
        self.pending.iter_mut().for_each(|pending| pending.sent = true);
    }

    fn on_tick(&mut self, now_ms: u64) {
        self.wake_ms = self.wake_ms.filter(|at_ms| *at_ms > now_ms);
        self.repeat_appends(now_ms);
        while let Some(due) = self.followers.iter().find(|follower| follower.is_due(now_ms)) {
            self.open_session(due.node());
        }
        if let Some(recovery) = &mut self.recovery {
            recovery.tick(now_ms);
        }
        if self.hand_over_ms.is_some_and(|at_ms| at_ms <= now_ms) {
            self.hand_over(now_ms);
        }
    }

    fn on_recovery_failed(&mut self, step: RecoveryStep, failure: StepFailure, now_ms: u64) {
        let Some(recovery) = &mut self.recovery else { return };
        let at_ms = recovery.failed(now_ms);
        self.wake_at(at_ms);
        if let (RecoveryStep::Reconcile(node), StepFailure::TooMuch) = (step, failure) {
            self.suspend(node);
        }
    }

    /// Begins the next step of the recovery. Serves after the last one, unless it was stopped meanwhile.
    fn recover(&mut self) {
        let Some(recovery) = self.recovery.as_mut().filter(|_| self.phase != Phase::Stopped) else {
            return;
        };
        match recovery.next(&self.followers) {
            Next::Wait => {}
            Next::Begin(step) => self.actions.push(PrimaryAction::Recover(step)),
            Next::Merge => self.phase = Phase::Merging,
            Next::Serve => {
                (self.phase, self.recovery) = (Phase::Serving, None);
                self.actions.push(PrimaryAction::NoteProgress);
                if self.hand_over_ms.is_some() {
                    self.consent();
                }
            }
        }
    }

    /// Hands the partition over, now and again after each pause until a committed state ends the term. The
    /// new term begins as settled, so an unfinished recovery prevents it.
    fn hand_over(&mut self, now_ms: u64) {
        let again_ms = now_ms + HAND_OVER_PAUSE_MS;
        self.hand_over_ms = Some(again_ms);
        self.wake_at(again_ms);
        if self.recovery.is_none() {
            self.consent();
        }
    }

    /// Stops serving; proposes the hand-over once nothing is pending (R3).
    fn consent(&mut self) {
        if self.settled || planted(Mutation::NoConsent) {
            self.actions.push(self.last_proposal());
        } else {
            self.stop();
        }
    }

    /// Notes that a stopped primary has no pending write any more.
    fn settle(&mut self) {
        if self.phase != Phase::Stopped || self.settled || !self.pending.is_empty() {
            return;
        }
        self.settled = true;
        self.actions.push(PrimaryAction::NoteProgress);
        if self.hand_over_ms.is_some() && self.recovery.is_none() {
            self.actions.push(self.last_proposal());
        }
    }

    fn last_proposal(&self) -> PrimaryAction<A, W, D> {
        self.empties
            .map_or(PrimaryAction::HandOver, |receipts_until_ms| PrimaryAction::Empty { receipts_until_ms })
    }

    fn wake_at(&mut self, at_ms: u64) {
        if self.wake_ms != Some(at_ms) {
            self.wake_ms = Some(at_ms);
            self.actions.push(PrimaryAction::Wake { at_ms });
        }
    }

    /// Publishes, in order, every write that is durable on all copies, and releases the answers and
    /// digests that waited for it.
    fn publish(&mut self) {
        if self.is_held() {
            return self.ask_to_write_alone();
        }
        while self.is_oldest_complete()
            && let Some(pending) = self.pending.pop_front()
        {
            self.published = pending.last;
            self.note_published();
            if let Some(usage) = &mut self.usage {
                usage.note_published(&pending.records);
            }
            self.actions.push(PrimaryAction::Released { bytes: pending.bytes });
            self.actions.extend(pending.appended.map(PrimaryAction::Publish));
            let due = self.digest_waiters.extract_if(.., |(sequence, _)| *sequence == pending.last);
            self.actions.extend(due.map(|(_, waiter)| PrimaryAction::Digest(waiter)));
            self.actions.extend(pending.waiters.into_iter().map(PrimaryAction::Answer));
        }
        if self.pending.is_empty() {
            // Rewinds the ring buffer, so that the next write takes a slot that is in the cache.
            self.pending.clear();
            self.filter = None;
        }
    }

    /// Returns whether the oldest pending write is durable on all copies.
    fn is_oldest_complete(&self) -> bool {
        let Some(oldest) = self.pending.front() else { return false };
        let has_it = |follower: &Follower| {
            follower.acked() >= oldest.last || (follower.is_broken() && planted(Mutation::OwnSuspension))
        };
        let acknowledged = self.followers.iter().all(has_it) || planted(Mutation::EarlyAcknowledgement);
        oldest.appended.is_some() && acknowledged
    }

    /// Returns the follower on a node, if the session is its present one.
    fn in_session(&mut self, node: NodeId, session: u64) -> Option<&mut Follower> {
        self.followers.iter_mut().find(|follower| follower.node() == node && follower.is_in(session))
    }

    fn at(&mut self, sequence: u64) -> Option<&mut Pending<A, W>> {
        let index = self.pending.binary_search_by_key(&sequence, |pending| pending.last).ok()?;
        self.pending.get_mut(index)
    }
}
