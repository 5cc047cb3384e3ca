//! Executes a slice, piece after piece.
//!
//! Invariants (rule R23): a piece starts when the one before it has ended, or is ordered in the partition of
//! its scripts. The commands that take effect are a prefix of the slice, apart from those that fail for a
//! reason of their own. A piece that fails is halved until such a command runs alone.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use caskade_base::mutation::{Mutation, planted};
use caskade_base::pool::Share;
use caskade_kv::{Action, ActionError, Answer, Failure, Outcome};
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::here::Sequencer;
use super::intake::Intake;
use super::item::{Item, Results, Steps, What, as_one, behind_failure, impossible};
use super::reads::Unchecked;
use super::unpublished::Unpublished;
use crate::route::commit::committer::Committer;
use crate::route::commit::permits::is_short;
use crate::route::driver::{Abort, Done, Part, Piece, Work};
use crate::route::presence::Presence;
use crate::route::way::{Kind, Way, next_piece, stops_pipeline};

/// Number of the commands that succeed for each one by which a window grows.
const GROWTH_COMMANDS: usize = 4;
/// Bytes that the reads of a forwarded write should answer. These cannot be dropped, and fill a receipt.
const RIDING_BYTES: usize = 256 << 10;

/// The state of a connection that outlasts its slices.
pub(super) struct Flow {
    pub(super) presence: Presence,
    pub(super) intake: Arc<Intake>,
    /// The *window*, times [`GROWTH_COMMANDS`]: the most commands of a piece that takes locks. Contention
    /// halves it, so that busy keys end up in pieces without locks.
    credit: AtomicUsize,
}

impl Default for Flow {
    fn default() -> Self {
        Self { presence: Presence::default(), intake: Arc::default(), credit: AtomicUsize::new(usize::MAX) }
    }
}

impl Flow {
    fn window(&self) -> usize {
        self.credit.load(Ordering::Relaxed) / GROWTH_COMMANDS
    }

    fn grow(&self, commands: usize) {
        self.credit.store(self.credit.load(Ordering::Relaxed).saturating_add(commands), Ordering::Relaxed);
    }

    fn halve(&self, commands: usize) {
        self.credit.store((commands / 2).max(1) * GROWTH_COMMANDS, Ordering::Relaxed);
    }
}

/// Scripts that have arrived after the start of their slice. A slice may wait long for a busy key, and takes
/// them along when it has its turn.
#[derive(Default)]
pub(super) struct Tail {
    pub(super) items: VecDeque<Item>,
    /// Number of those that the running transaction has taken.
    taken: usize,
    /// Set when the slice has ended: whether further commands may run.
    pub(super) ended: Option<bool>,
    /// Notified when it grows.
    pub(super) arrivals: Arc<Notify>,
}

/// The commands of a started slice that have no answer yet.
pub(super) struct Running {
    pub(super) sequencer: Arc<Sequencer>,
    pub(super) flow: Arc<Flow>,
    pub(super) items: VecDeque<Item>,
    pub(super) tail: Option<Arc<Mutex<Tail>>>,
    pub(super) unpublished: Unpublished,
    /// Whether writes of the connection may be pending in this node's log.
    pub(super) is_behind: bool,
    /// Upper bound of the values that are read together.
    pub(super) bytes_max: usize,
}

impl Running {
    pub(super) async fn run(mut self) {
        let mut size = usize::MAX;
        let mut has_waited = false;
        while self.has_more() {
            if self.reply_window().is_some() && self.unpublished.newest().is_none() {
                self.flow.intake.until_taken().await;
            }
            let (mut count, way) = self.plan(size);
            if self.unpublished.newest().is_some() && !self.may_follow(count, size) {
                self.await_unpublished().await;
                continue;
            }
            let piece = || self.items.iter().take(count);
            let writes = piece().any(|item| item.kind != Kind::Read);
            // Stamps show only what is published, and the walks and messages of a script are in no log.
            let needs_log =
                way == Way::ValidatedRead || way == Way::Locked && piece().any(|it| it.kind != Kind::Write);
            if needs_log && std::mem::take(&mut self.is_behind) && !self.sequencer.driver.wait_for_log().await
            {
                return self.stop(&behind_failure());
            }
            let takes_tail = self.takes_tail(count, size);
            size = size.saturating_mul(2);
            // Boxed, so that the task of a slice is small.
            let result = match way {
                _ if count == 1 && !takes_tail => Box::pin(self.alone()).await,
                Way::ValidatedRead => Box::pin(self.read(count, &mut size)).await,
                Way::Locked => Box::pin(self.locked(&mut count, takes_tail)).await,
                Way::Here | Way::Forward(_) | Way::KeyQueue => self.at_one_primary(count, way).await,
            };
            match result {
                Ok(()) => {}
                Err(Abort::Failed(failure)) if count > 1 && failure.is_long() => size = count.div_ceil(2),
                Err(Abort::Failed(failure)) if stops_pipeline(&failure) && writes => {
                    self.items
                        .drain(..if count == 1 { 0 } else { count })
                        .for_each(|it| it.fail(failure.clone()));
                    if !planted(Mutation::ContinueAfterUnknown) {
                        self.stop(&behind_failure());
                    }
                }
                Err(Abort::Failed(failure)) if stops_pipeline(&failure) => {
                    let has_no_culprit = count > 1 && self.items.iter().all(|item| self.is_served(item));
                    self.fail_unserved(&failure, std::mem::replace(&mut has_waited, true) || has_no_culprit);
                }
                Err(_) => size = count.div_ceil(2),
            }
        }
    }

    /// Returns whether the piece of the first commands also takes the scripts that arrive in time.
    fn takes_tail(&self, count: usize, size: usize) -> bool {
        let may_grow = count == self.items.len() && size.min(self.flow.window()) > count;
        self.tail.is_some() && may_grow && self.items.back().is_some_and(|last| !last.is_long())
    }

    /// Returns whether that piece may begin before the unpublished ones have ended.
    fn may_follow(&self, count: usize, size: usize) -> bool {
        let partition = self.unpublished.newest().map(|commit| commit.sequence.0);
        let is_near =
            |item: &Item| item.kind == Kind::Script && item.as_command().partitions == partition.as_slice();
        self.takes_tail(count, size) && self.items.iter().all(is_near)
    }

    /// Ends the unpublished pieces, unless no command waits and a script arrives first.
    async fn await_unpublished(&mut self) {
        let arrivals = self.tail.as_ref().map(|tail| Arc::clone(&tail.lock().arrivals));
        if let Some(arrivals) = arrivals.filter(|_| self.items.is_empty()) {
            tokio::select! {
                biased;
                () = self.unpublished.answer_published() => {}
                () = arrivals.notified() => return,
            }
        }
        self.settle().await;
    }

    async fn settle(&mut self) {
        if !self.unpublished.settle(&mut self.items).await && !planted(Mutation::ContinueAfterUnknown) {
            self.stop(&behind_failure());
        }
    }

    /// Returns the next piece, of at most `size` commands.
    fn plan(&self, size: usize) -> (usize, Way) {
        let committer = self.committer();
        let plan = |size| next_piece(self.items.iter().take(size).map(Item::as_command), &**committer);
        match plan(size) {
            (count, Way::Locked) if count > self.flow.window() => plan(self.flow.window()),
            (count, Way::Forward(_) | Way::KeyQueue) if let Some(place) = self.excess_rider(count) => {
                plan(place)
            }
            piece => piece,
        }
    }

    /// Returns the place of the first read that is too many for a forwarded piece of `count` commands.
    fn excess_rider(&self, count: usize) -> Option<usize> {
        let kinds = || self.items.iter().take(count).map(|item| item.kind);
        let mut reads = kinds().enumerate().filter(|(_, kind)| *kind == Kind::Read);
        let (place, _) = reads.nth(self.flow.intake.reads_within(RIDING_BYTES))?;
        kinds().any(|kind| kind != Kind::Read).then_some(place)
    }

    fn reply_window(&self) -> Option<usize> {
        self.flow.intake.window(&self.committer().shared.pool)
    }

    fn committer(&self) -> &Arc<Committer> {
        &self.sequencer.driver.committer
    }

    /// Adds the tail to the commands, and ends the slice if there are none.
    fn has_more(&mut self) -> bool {
        let is_published = self.unpublished.newest().is_none();
        if let Some(mut tail) = self.tail.as_ref().map(|tail| tail.lock()) {
            self.items.append(&mut tail.items);
            tail.ended = tail.ended.or((self.items.is_empty() && is_published).then_some(true));
        }
        !self.items.is_empty() || !is_published
    }

    /// Refuses all further commands.
    fn stop(&mut self, failure: &Failure) {
        self.tail.iter().for_each(|tail| tail.lock().ended = Some(false));
        self.has_more();
        self.items.drain(..).for_each(|item| item.fail(failure.clone()));
    }

    fn is_served(&self, item: &Item) -> bool {
        self.sequencer.driver.can_serve(item.keys())
    }

    /// Ends the commands on keys without a primary, or `all`, so that their time-outs do not add up.
    fn fail_unserved(&mut self, failure: &Failure, all: bool) {
        let failure = if let Failure::Refused(_) = failure { failure.clone() } else { behind_failure() };
        if all || self.items.iter().any(|item| item.kind != Kind::Read && !self.is_served(item)) {
            return self.stop(&failure);
        }
        for item in std::mem::take(&mut self.items) {
            if self.is_served(&item) { self.items.push_back(item) } else { item.fail(failure.clone()) }
        }
    }

    /// Executes the first command, and answers it also if it fails.
    async fn alone(&mut self) -> Result<(), Abort> {
        let Some(item) = self.items.pop_front() else { return Ok(()) };
        self.flow.grow(1);
        let failure = match item.what {
            What::Steps(mut steps @ Steps { alone: Some(_), .. }) => {
                let alone = steps.alone.take().ok_or_else(impossible)?;
                // Its command waits for the end of this channel.
                drop(steps);
                alone.into_inner().await.then(|| behind_failure().into())
            }
            What::Steps(mut steps) if steps.is_multi => {
                let done = self.execute(steps.steps.drain(..).map(Part::Step).collect()).await;
                let failure = done.as_ref().err().cloned();
                steps.end(match done {
                    Ok(done) => Ok(Outcome::Transaction(Some(done.outcomes))),
                    Err(Abort::Failed(failure)) => Err(failure),
                    Err(Abort::Reply(_) | Abort::NeedsStandstill(_)) => Err(ActionError::Impossible.into()),
                });
                failure
            }
            What::Parts(parts, sender) => {
                let done = self.execute(parts).await;
                let failure = done.as_ref().err().cloned();
                drop(sender.send(done));
                failure
            }
            What::Steps(mut steps) => {
                let taken = std::mem::take(&mut steps.steps);
                let ticket = self.committer().reader.submit(steps.operation(taken));
                if item.kind == Kind::Write && planted(Mutation::ReadsStartEarly) && self.reads_next() {
                    self.sequencer.host.spawn(async move { steps.end(ticket.wait().await) });
                    return Ok(());
                }
                let answer = ticket.wait().await;
                let failure = answer.as_ref().err().cloned();
                steps.end(answer);
                failure.map(Abort::Failed)
            }
            What::Script(body, sender) => {
                let ran = self.sequencer.run_body(body, Some(self.flow.presence.clone())).await;
                let failure = ran.as_ref().err().cloned();
                drop(sender.send(ran));
                failure
            }
        };
        failure.map_or(Ok(()), Err)
    }

    async fn execute(&mut self, parts: Vec<Part>) -> Result<Done, Abort> {
        let work = Work { presence: Some(self.flow.presence.clone()), ..Work::of(parts) };
        self.sequencer.driver.execute(work).await?.ok_or_else(impossible)
    }

    fn reads_next(&self) -> bool {
        self.items.front().is_some_and(|next| next.kind == Kind::Read)
    }

    /// Executes the first `count` commands, which only read, or as many as find their keys unchanged. Sets
    /// the `size` of the next piece if they are fewer.
    async fn read(&mut self, count: usize, size: &mut usize) -> Result<(), Abort> {
        let (intake, window) = (&self.flow.intake, self.reply_window());
        let count = window.map_or(count, |window| count.min(intake.reads_within(window)));
        let reader = &self.sequencer.driver.committer.reader;
        let pool = &self.sequencer.driver.shared().pool;
        // Otherwise all connections of a burst would find the part empty.
        let expected = window.map_or(intake.expected_bytes(count).min(self.bytes_max) as u64, |_| 0);
        let expected = (expected > pool.uncounted()).then(|| pool.count(Share::Clients, expected));
        let mut answers =
            reader.read_validated(&self.items.make_contiguous()[..count], self.bytes_max).await?;
        drop(expected);
        intake.note_answers(answers.len(), answers.iter().flatten());
        if let Some(window) = intake.window(pool) {
            reader.keep_first(&mut answers, window);
        }
        if answers.len() < count {
            *size = (2 * answers.len()).max(1);
        }
        for (item, answer) in self.items.drain(..answers.len()).zip(answers) {
            if let What::Steps(steps) = item.what {
                steps.end(answer);
            }
        }
        Ok(())
    }

    /// Executes the first `count` commands, whose keys are of one partition, as one operation.
    async fn at_one_primary(&mut self, count: usize, way: Way) -> Result<(), Abort> {
        let mut all = Vec::with_capacity(count);
        for item in self.items.iter_mut().take(count) {
            if let What::Steps(steps) = &mut item.what {
                all.extend(steps.steps.drain(..));
            }
        }
        let steps = all.len();
        let operation = Arc::new(as_one(all));
        let committer = self.committer();
        let answer = if way == Way::KeyQueue && is_short(steps) {
            committer.router.submit_in_run(Arc::clone(&operation)).wait().await
        } else {
            let start = |operation| match way {
                Way::KeyQueue => committer.router.submit_in_run(Arc::new(operation)),
                _ => committer.reader.submit(operation),
            };
            Box::pin(committer.in_turn((*operation).clone(), start)).await
        };
        if let Ok(Outcome::Transaction(Some(outcomes))) = answer {
            let reads = self.items.iter().take(count).filter(|item| item.kind == Kind::Read).count();
            self.flow.intake.note_answers(reads, outcomes.iter().flatten());
            self.answer(Done { outcomes, ..Done::default() }, Vec::new());
            return Ok(());
        }
        if let Action::Transaction(transaction) = Arc::unwrap_or_clone(operation).action {
            let mut all = transaction.steps.into_iter();
            for item in self.items.iter_mut().take(count) {
                if let What::Steps(steps) = &mut item.what {
                    steps.steps.extend(all.by_ref().take(steps.count));
                }
            }
        }
        Err(answer.err().map_or_else(impossible, Abort::Failed))
    }

    /// Executes the first `count` commands as a transaction, or as many as take little time. `takes_tail`:
    /// the count grows by the scripts that arrive in time. If it fails, it answers only a single command.
    async fn locked(&mut self, count: &mut usize, takes_tail: bool) -> Result<(), Abort> {
        let places = self.unlocked_reads(*count);
        let Unchecked { answers, keys, stamps } = self.read_early(&places).await?;
        let mut work = Work {
            is_divisible: true,
            early_reads: keys.into_iter().zip(stamps).collect(),
            presence: Some(self.flow.presence.clone()),
            ..Work::of(Vec::with_capacity(*count))
        };
        let mut piece = Piece { after: self.unpublished.newest().cloned(), joined: Vec::new() };
        for (place, item) in self.items.iter().take(*count).enumerate() {
            if places.binary_search(&place).is_err() {
                let first = work.parts.len();
                item.add_parts(&mut work.parts);
                piece.joined.extend(first + 1..work.parts.len());
            }
        }
        if let Some(tail) = self.tail.clone().filter(|_| takes_tail) {
            work.late_parts = Some(Box::new(move |parts| {
                let mut tail = tail.lock();
                tail.items.iter().for_each(|item| item.add_parts(parts));
                tail.taken = tail.items.len();
            }));
        }
        let follows = piece.after.is_some();
        let done = self.unpublished.beside(self.sequencer.driver.execute_piece(work, Some(piece))).await;
        *count += self.tail.as_ref().map_or(0, |tail| std::mem::take(&mut tail.lock().taken));
        self.has_more();
        if follows && !matches!(done, Ok(Some(_))) {
            // A commit without an answer is never repeated.
            if let Err(Abort::Failed(failure @ Failure::Unknown(_))) = &done {
                self.items.drain(..*count).for_each(|item| item.fail(failure.clone()));
                self.settle().await;
                self.stop(&behind_failure());
                return Ok(());
            }
            let before = self.items.len();
            self.settle().await;
            // Its commands were refused, or wait behind lost ones, or have only waited for these pieces.
            if self.items.len() != before || done.is_ok() {
                return Ok(());
            }
        }
        if *count == 1 && matches!(done, Err(Abort::NeedsStandstill(_))) {
            return Box::pin(self.alone()).await;
        }
        let done = done.inspect_err(|abort| {
            if let Some(Item { what: What::Script(_, sender), .. }) = self.items.pop_front_if(|_| *count == 1)
            {
                drop(sender.send(Err(abort.clone())));
            }
        })?;
        match done {
            Some(done) => self.answer(done, places.into_iter().zip(answers).collect()),
            None => self.flow.halve(*count),
        }
        Ok(())
    }

    /// Returns the places of those reads among the first `count` commands that need no lock.
    fn unlocked_reads(&self, count: usize) -> Vec<usize> {
        let piece = || self.items.iter().take(count);
        if piece().all(|item| item.kind != Kind::Read) {
            return Vec::new();
        }
        // A read that names a locked key must see the writes of the piece, and so locks its other keys, too.
        let mut locked = BTreeSet::from_iter(piece().filter(|it| it.kind != Kind::Read).flat_map(Item::keys));
        let mut places = Vec::from_iter((0..count).filter(|place| self.items[*place].kind == Kind::Read));
        loop {
            let before = locked.len();
            places.retain(|place| {
                let is_apart = self.items[*place].keys().all(|key| !locked.contains(key));
                locked.extend(self.items[*place].keys().filter(|_| !is_apart));
                is_apart
            });
            if locked.len() == before {
                return places;
            }
        }
    }

    /// Executes the reads at these places. If any fails, the piece is halved until that one leads it.
    async fn read_early(&mut self, places: &[usize]) -> Result<Unchecked, Abort> {
        if places.is_empty() {
            return Ok(Unchecked::default());
        }
        let items = Vec::from_iter(places.iter().map(|place| &self.items[*place]));
        match self.committer().reader.read_early(&items, self.bytes_max).await {
            Ok(read) if read.answers.len() == places.len() => Ok(read),
            // A time-out would be repeated for each half.
            Err(failure) if stops_pipeline(&failure) && items.iter().all(|item| self.is_served(item)) => {
                Err(Failure::Refused(failure.to_string()).into())
            }
            _ => Err(Failure::long().into()),
        }
    }

    /// Answers the commands that these results belong to. `early`: the places and answers of further reads.
    fn answer(&mut self, mut done: Done, early: Vec<(usize, Answer)>) {
        let ordered = done.ordered.take();
        let results = Results::new(done, early);
        let count = results.count(self.items.iter());
        match ordered {
            Some(commit) => self.unpublished.push(commit, self.items.drain(..count).collect(), results),
            None => results.answer(self.items.drain(..count)),
        }
        self.flow.grow(count);
    }
}
