//! The keys, pages and answers of other nodes that the runs of one attempt read: [`Inputs`].
//!
//! A key that is not locked is *guessed*, so that the run continues and finds further keys. Any other missing
//! input is fetched. A run on a thread of its own waits for the fetch. Any other run *lacks* the input: it is
//! void, and the driver repeats it after the fetch. Invariant: an input stays the same for all runs of the
//! attempt, unless it was a wrong guess. So a repeated run gets at least as far.

use std::any::Any;
use std::collections::BTreeMap;
use std::future::ready;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use caskade_base::exchange::{Ticket, abandoned};
use caskade_base::id::Partition;
use caskade_base::pool::{Meter, Part, Share};
use caskade_engine::slots::partition_of;
use caskade_engine::spaces::{Space, space_of, tree_of};
use caskade_kv::{
    Action, Entry, Expected, Failure, KeyHasher, KeyMap, Operation, Outcome, PageRequest, beyond_limit,
};
use futures::FutureExt as _;
use futures::future::{BoxFuture, join_all};
use indexmap::IndexSet;
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::handle::{Driver, PageList};
use super::pages::{Pages, Wanted};
use crate::partition::{READ_BYTES_MAX, TOO_MUCH, check_key_count};

/// Memory of a locked key, with its parts in the messages of the commit.
pub(super) const KEY_BYTES: u64 = 512;
/// Part of the pool that the fetched pages of one attempt may fill.
const CACHED_PARTS: u64 = 16;
/// Upper bound of the time for which one attempt fetches inputs, and so keeps writers waiting.
// docs/limits.md#transactions: Time in which a transaction reads from other nodes and disks | error; nothing
// is changed
const FETCHING_MAX: Duration = Duration::from_secs(30);
/// The same for an attempt with many pages or keys.
// docs/limits.md#transactions: Time in which a transaction with many keys or large collections reads | error;
// nothing is changed
const HEAVY_FETCHING_MAX: Duration = Duration::from_secs(600);
/// Bytes of fetched pages from which on an attempt has many.
const HEAVY_BYTES: u64 = 1 << 20;
/// Longest wait for the read of an unlocked key. The read of an expired key needs a tombstone, and so may
/// wait for a transaction that waits for this one.
const GUESS_WAIT_MAX: Duration = Duration::from_secs(1);
/// Upper bound of the unlocked keys that are read at one time.
const READS_MAX: usize = 512;

/// An answer of other nodes, of a type that the asking command knows.
pub(super) type Kept = Arc<dyn Any + Send + Sync>;

/// The result of a fetch.
pub(super) enum Fetched {
    Pages(PageList),
    Guesses(Vec<(Bytes, Option<Entry>)>),
    Answer {
        question: Vec<u8>,
        answer: Kept,
        bytes: usize,
    },
    /// The run only has to be repeated.
    Nothing,
}

pub(super) type Fetch = BoxFuture<'static, Result<Fetched, Failure>>;

/// The conditions of a run.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Mode {
    /// It shares its thread with other tasks.
    Task,
    /// It has a thread of its own.
    Thread,
}

/// The inputs of one attempt.
pub(super) struct Inputs {
    pub(super) driver: Driver,
    /// The stored record of each known key, which may have expired.
    pub(super) keys: KeyMap<Option<Entry>>,
    /// The known keys that are not locked.
    pub(super) guessed: Vec<Bytes>,
    /// Those that the present member has used, also if an earlier one has found them.
    pub(super) used_guesses: IndexSet<Bytes, KeyHasher>,
    pub(super) answers: BTreeMap<Vec<u8>, Kept>,
    /// Bytes of the keys' values and of the answers.
    pub(super) bytes: usize,
    /// Whether a key without a copy on this node is read from its primary, to make the guess a good one.
    pub(super) reads_guesses: bool,
    pub(super) mode: Mode,
    /// Whether the attempt takes no locks. It then aborts unless this node has all inputs at hand.
    pub(super) is_unlocked: bool,
    /// The partition of all keys of such an attempt, once it has one.
    pub(super) partition: Option<Partition>,
    /// Longest wait for a fetch, if the locks are also those of other commands.
    pub(super) patience: Option<Duration>,
    /// The fetch after which the present run, which is void, must be repeated.
    pub(super) lack: Option<Fetch>,
    pub(super) wants_thread: bool,
    /// Whether the present run has spent time on waiting for fetches.
    pub(super) has_waited: bool,
    pub(super) expected: Expected,
    pages: Pages,
    has_guessed_page: bool,
    /// Whether a guessed page may have been wrong, so that all further ones are fetched.
    distrusts_copies: bool,
    pub(super) meter: Arc<Meter>,
    first_fetch: Option<Instant>,
}

/// Returns the error of the steps of a void run. No client sees it.
pub(super) fn void() -> Failure {
    Failure::Refused("this run of the transaction is void, and is repeated".to_owned())
}

/// Returns the failure of a read as that of its transaction, which has done nothing.
pub(super) fn of_read(failure: Failure) -> Failure {
    match failure {
        Failure::Unknown(why) => {
            Failure::Refused(format!("nothing was changed, but there was no answer: {why}"))
        }
        failure => failure,
    }
}

impl Inputs {
    pub(super) fn new(driver: Driver) -> Self {
        Self {
            meter: Meter::new(&driver.shared().pool, Share::Work),
            driver,
            keys: KeyMap::default(),
            guessed: Vec::new(),
            used_guesses: IndexSet::default(),
            answers: BTreeMap::new(),
            bytes: 0,
            reads_guesses: false,
            mode: Mode::Task,
            is_unlocked: false,
            partition: None,
            patience: None,
            lack: None,
            wants_thread: false,
            has_waited: false,
            expected: Expected::default(),
            pages: Pages::default(),
            has_guessed_page: false,
            distrusts_copies: false,
            first_fetch: None,
        }
    }

    /// Frees the inputs of a run that has fetched nothing.
    pub(super) fn clear(&mut self) {
        (self.keys, self.guessed, self.answers, self.pages) = Default::default();
        self.used_guesses.clear();
        self.partition = None;
        (self.bytes, self.has_guessed_page, self.distrusts_copies) = (0, false, false);
    }

    /// Sets the stored record of a key. Returns whether the runs so far have assumed just that record.
    pub(super) fn set(&mut self, key: &Bytes, entry: Option<Entry>) -> bool {
        match self.keys.insert(key.clone(), entry.clone()) {
            Some(assumed) if assumed == entry => return true,
            Some(Some(assumed)) => {
                self.bytes -= assumed.value.len();
                self.pages.forget(key, &assumed);
            }
            _ => {}
        }
        if let Some(entry) = &entry {
            self.bytes += entry.value.len();
            self.pages.note(key, entry);
        }
        false
    }

    pub(super) fn check_size(&self) -> Result<(), Failure> {
        check_key_count(self.keys.len())?;
        if self.bytes > READ_BYTES_MAX {
            return Err(beyond_limit(TOO_MUCH));
        }
        let bytes = self.bytes as u64 + self.pages.bytes + KEY_BYTES * self.keys.len() as u64;
        if self.meter.set(Part::Inputs, bytes) { Ok(()) } else { Err(Failure::short_of_memory()) }
    }

    /// Begins a step on these keys, and guesses the unknown ones.
    pub(super) fn begin_step(&mut self, keys: &[&Bytes]) -> Result<(), Failure> {
        let mut unread = Vec::new();
        for &key in keys {
            let place = self.keys.get_index_of(key);
            // The guessed keys are the last ones.
            if place.is_none_or(|place| place + self.guessed.len() >= self.keys.len()) {
                self.used_guesses.insert(key.clone());
            }
            if place.is_some() {
                continue;
            }
            if self.is_unlocked && !self.is_at_hand(key) {
                return Err(void());
            }
            match self.driver.committer.in_copy(key) {
                Some(entry) => self.guess(key, entry)?,
                None if self.is_unlocked => return Err(void()),
                None if self.reads_guesses => unread.push(key.clone()),
                None => self.guess(key, self.driver.committer.recently_written(key))?,
            }
        }
        unread.chunks(READS_MAX).try_for_each(|keys| self.obtain(|inputs| inputs.read_unlocked(keys)))
    }

    /// Returns whether an attempt without locks can use a key. Its first key decides its partition.
    pub(super) fn is_at_hand(&mut self, key: &[u8]) -> bool {
        let partition: Partition = partition_of(key);
        self.partition =
            self.partition.or_else(|| self.driver.committer.is_primary(partition).then_some(partition));
        self.partition == Some(partition)
    }

    /// Returns the stored record of a key of the present step, or of a page.
    pub(super) fn read(&mut self, key: &Bytes) -> Result<Option<Entry>, Failure> {
        if space_of(key) != Space::Pages {
            return Ok(self.keys.get(key).cloned().flatten());
        }
        let page = self.page(key)?;
        Ok(page.map(|value| Entry { value, user_flags: 0, expiry_ms: 0, version: 0 }))
    }

    /// Ends the guessing of pages after one that did not fit. Returns whether a guess can be the cause.
    pub(super) fn distrust_copies(&mut self) -> bool {
        self.distrusts_copies = true;
        std::mem::take(&mut self.has_guessed_page)
    }

    /// Makes the present run void.
    pub(super) fn repeat(&mut self) -> Failure {
        self.lack.get_or_insert_with(|| ready(Ok(Fetched::Nothing)).boxed());
        void()
    }

    /// Starts a fetch, and adds its result.
    ///
    /// # Errors
    /// The fetch has failed, or the run cannot wait for it and is void.
    pub(super) fn obtain(&mut self, start: impl FnOnce(&mut Self) -> Fetch) -> Result<(), Failure> {
        if self.is_unlocked {
            return Err(void());
        }
        let time_max = if self.driver.heavy.is_set() { HEAVY_FETCHING_MAX } else { FETCHING_MAX };
        if self.first_fetch.get_or_insert_with(Instant::now).elapsed() > time_max {
            let seconds = time_max.as_secs();
            return Err(beyond_limit(&format!(
                "the transaction has read from nodes and disks for {seconds} s"
            )));
        }
        let mut fetch = start(self);
        if let Some(patience) = self.patience {
            let ended = async move { tokio::time::timeout(patience, fetch).await };
            fetch = ended.map(|fetched| fetched.unwrap_or_else(|_| Err(Failure::long()))).boxed();
        }
        let fetched = match (&mut fetch).now_or_never() {
            Some(fetched) => fetched,
            None if self.mode == Mode::Thread => {
                // A task, because a runtime that stops drops its tasks, and so ends this wait.
                let (sender, fetched) = oneshot::channel();
                tokio::spawn(async move { drop(sender.send(fetch.await)) });
                self.has_waited = true;
                fetched.blocking_recv().unwrap_or_else(|_| Err(abandoned()))
            }
            None => {
                self.lack = Some(fetch);
                return Err(void());
            }
        };
        self.add(fetched)
    }

    pub(super) fn add(&mut self, fetched: Result<Fetched, Failure>) -> Result<(), Failure> {
        match fetched.map_err(of_read)? {
            Fetched::Pages(pages) => {
                self.pages.add(pages, self.driver.shared().pool.size() / CACHED_PARTS);
                // Already during a step, which may fetch from a slow disk for long.
                if self.pages.bytes > HEAVY_BYTES {
                    self.driver.heavy.set();
                }
            }
            Fetched::Guesses(guesses) => {
                guesses.into_iter().try_for_each(|(key, it)| self.guess(&key, it))?
            }
            Fetched::Answer { question, answer, bytes } => {
                self.bytes += question.len() + bytes;
                self.answers.insert(question, answer);
            }
            Fetched::Nothing => {}
        }
        self.check_size()
    }

    fn guess(&mut self, key: &Bytes, entry: Option<Entry>) -> Result<(), Failure> {
        if !self.keys.contains_key(key) {
            self.set(key, entry);
            self.guessed.push(key.clone());
        }
        self.check_size()
    }

    fn read_unlocked(&self, keys: &[Bytes]) -> Fetch {
        let reads = Vec::from_iter(keys.iter().cloned().map(|key| {
            let ticket = self
                .driver
                .committer
                .router
                .submit(Operation { key: key.clone(), action: Action::ReadRecord });
            async move {
                // Any guess is safe, and the key's lock reports a failure that lasts.
                match tokio::time::timeout(GUESS_WAIT_MAX, ticket.wait()).await {
                    Ok(Ok(Outcome::Entry(entry))) => (key, entry),
                    _ => (key, None),
                }
            }
        }));
        Box::pin(async move { Ok(Fetched::Guesses(join_all(reads).await)) })
    }

    fn page(&mut self, key: &Bytes) -> Result<Option<Bytes>, Failure> {
        if let Some(page) = self.pages.get(key) {
            return Ok(page);
        }
        if !self.distrusts_copies
            && let Some(page) = self.driver.guess_page(key)
        {
            self.has_guessed_page = true;
            return Ok(Some(page));
        }
        let batch = self.expected.take_after(key);
        let Some(wanted) = self.pages.wanted(key, !batch.is_empty()) else { return Ok(None) };
        self.obtain(|inputs| inputs.fetch_pages(wanted, &batch))?;
        Ok(self.pages.get(key).flatten())
    }

    /// Starts to read those of these pages of one tree that were not fetched yet.
    fn read_batch(&self, owner: &Bytes, batch: &[Bytes]) -> Option<Ticket> {
        let lacking = batch.iter().filter(|page| !self.pages.has(page));
        let (id, _) = tree_of(lacking.clone().next()?)?;
        let numbers = lacking.filter_map(|page| tree_of(page)?.1).collect();
        Some(self.driver.committer.router.submit(PageRequest::Read { id, numbers }.about(owner.clone())))
    }

    fn fetch_pages(&mut self, wanted: Wanted, batch: &[Bytes]) -> Fetch {
        let batch = self.read_batch(&wanted.owner, batch);
        let start = |Wanted { owner, page, bytes_max }| self.driver.read_pages(owner, page, bytes_max);
        let ahead = self.pages.ahead(|page| !self.distrusts_copies && self.driver.guess_page(page).is_some());
        let (key, needed, ahead) =
            (wanted.page.clone(), start(wanted), join_all(ahead.into_iter().map(start)));
        Box::pin(async move {
            let mut pages = needed.await?;
            // Absent, unless the answer has it: every fetch must bring the run further.
            pages.push((key, None));
            pages.extend(ahead.await.into_iter().flatten().flatten());
            // After a failure each page is fetched by itself.
            if let Some(batch) = batch
                && let Ok(Outcome::Pages(found)) = batch.wait().await
            {
                pages.extend(found);
            }
            Ok(Fetched::Pages(pages))
        })
    }
}
