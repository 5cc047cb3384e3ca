//! Executes scripts, and transactions that have scripts or watch absent keys, under the locks of their keys.
//!
//! The entry node locks and reads the keys that it knows, and runs everything on copies. If a run has guessed
//! further keys, it locks these, too, and runs again unless all guesses were right. So the rounds follow the
//! depth of the dependencies at most. It then commits the steps of the last run. Where nothing can be locked,
//! the commit is void if a key has changed.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures::future::{BoxFuture, join_all};

use super::copies::Copies;
use super::errors::unfitting;
use crate::data::Hold;
use crate::frontend::monitor::ScriptLines;
use crate::frontend::resp::reply::{Later, Refusal};
use crate::frontend::resp::state::ServerState;
use crate::frontend::resp::watched::Watches;
use crate::kv::{
    Action, ActionError, Entry, KEYS_MAX, Newest, Operation, Outcome, Step, Transaction, beyond_limit,
};

/// Longest time for which a script is repeated because other clients take its keys.
pub(super) const REPEAT_MAX: Duration = Duration::from_secs(5);
/// Number of the attempts that are made in any case, however long each takes.
const ATTEMPTS_MIN: u32 = 4;
/// Upper bound of the rounds of one attempt.
const ROUNDS_MAX: usize = 1024;
/// Time of a round after which the further scripts of a group are left to the next one.
const GROUP_TIME_MAX: Duration = Duration::from_millis(200);
const CONTENDED: &str = "TRYAGAIN other clients keep changing the keys of the script; nothing was changed";
const AFTER_FLUSH: &str = "ERR a script after FLUSHALL or FLUSHDB in a transaction needs all keys declared; \
                           nothing was changed; flush before MULTI";

/// The outcomes of a transaction's steps.
pub(super) type Outcomes = Vec<Result<Outcome, ActionError>>;

/// Something that runs on copies of keys, any number of times.
pub(super) trait Run: Send + Sync {
    /// Runs once. `read`: the keys as their primaries have them.
    fn run<'a>(&'a self, copies: &'a mut Copies, read: &'a Newest) -> BoxFuture<'a, Ran>;
}

/// A script, and the stored keys that it is known to use.
pub(super) struct Script {
    pub(super) keys: Vec<Bytes>,
    pub(super) run: Box<dyn Run>,
    /// Whether a flush precedes it in its transaction. That removes the undeclared keys only in the end.
    pub(super) follows_flush: bool,
}

/// The encoded reply of a script, and its commands for monitors.
pub(super) type Ran = (Later, ScriptLines);

/// A part of what is executed as one.
#[derive(Clone, Copy)]
pub(super) enum Part<'a> {
    Step(&'a Step),
    Script(&'a Script),
}

/// The results of the steps, and of the scripts.
#[derive(Default)]
pub(super) struct Done {
    pub(super) outcomes: Outcomes,
    pub(super) scripts: Vec<Ran>,
}

/// Reads keys at one moment, wherever they are.
pub(super) async fn read(server: &ServerState, keys: &[Bytes]) -> Result<Newest, Refusal> {
    let step = |key: &Bytes| Step::One(Operation { key: key.clone(), action: Action::ReadRecord });
    let transaction = Transaction { watched: Vec::new(), steps: keys.iter().map(step).collect() };
    let entry = |outcome| if let Ok(Outcome::Entry(entry)) = outcome { entry } else { None };
    let entries = commit(server, transaction).await?.into_iter().flatten().map(entry);
    Ok(Newest { entries: keys.iter().cloned().zip(entries).collect(), is_pending: false })
}

/// Returns each key with its version; 0 for an absent one.
pub(super) fn versions(read: Newest) -> Vec<(Bytes, u64)> {
    read.entries.into_iter().map(|(key, entry)| (key, entry.map_or(0, |entry| entry.version))).collect()
}

/// Sends a transaction to its primaries. Returns `None` if a watched key had changed.
///
/// # Errors
/// The transaction was refused, or its outcome is unknown.
pub(super) async fn commit(
    server: &ServerState,
    transaction: Transaction,
) -> Result<Option<Outcomes>, Refusal> {
    let Some(key) = transaction.keys().next().cloned() else { return Ok(Some(Vec::new())) };
    let outcome =
        server.keyspace.submit(Operation { key, action: Action::Transaction(transaction) }).wait().await;
    outcomes_of(outcome.map_err(|failure| Refusal::of_write(&failure))?)
}

fn outcomes_of(outcome: Outcome) -> Result<Option<Outcomes>, Refusal> {
    if let Outcome::Transaction(outcomes) = outcome { Ok(outcomes) } else { Err(unfitting(&outcome)) }
}

/// Executes a transaction. Returns `None` if a watched key has changed.
///
/// # Errors
/// The keys cannot be read or written, or other clients keep taking them.
pub(super) async fn execute(
    server: &ServerState,
    watches: &Watches,
    parts: &[Part<'_>],
) -> Result<Option<Done>, Refusal> {
    Execution::new(server, watches, parts, false).run().await
}

/// Executes the first scripts of a queue as one transaction: at least one, and all unless they take long.
///
/// # Errors
/// As [`execute`].
pub(super) async fn execute_group(server: &ServerState, scripts: &[Part<'_>]) -> Result<Vec<Ran>, Refusal> {
    let done = Execution::new(server, &Watches::default(), scripts, true).run().await?;
    done.map(|done| done.scripts).ok_or_else(|| CONTENDED.into())
}

/// Returns the record of a locked key, unless it has expired.
fn live(hold: &Hold, key: &Bytes, now_ms: u64) -> Option<Entry> {
    hold.entry(key).filter(|entry| entry.expiry_ms == 0 || entry.expiry_ms > now_ms).cloned()
}

/// The end of an attempt.
enum Attempt {
    Done(Done),
    WatchedChanged,
    /// It had no effect, because another transaction had a key.
    Void,
}

struct Execution<'a> {
    server: &'a ServerState,
    watches: &'a Watches,
    parts: &'a [Part<'a>],
    /// Whether the parts are independent, so that the last ones can be left out.
    is_group: bool,
    /// The keys that are known, each once; the first key of the first part comes first.
    keys: Vec<Bytes>,
}

impl<'a> Execution<'a> {
    fn new(server: &'a ServerState, watches: &'a Watches, parts: &'a [Part<'a>], is_group: bool) -> Self {
        let of_parts = parts.iter().flat_map(|part| match part {
            Part::Step(step) => step.keys(),
            Part::Script(script) => script.keys.iter().collect(),
        });
        let mut known = BTreeSet::new();
        let keys =
            of_parts.chain(watches.versions.iter().map(|(key, _)| key)).filter(|key| known.insert(*key));
        Self { server, watches, parts, is_group, keys: keys.cloned().collect() }
    }

    async fn run(mut self) -> Result<Option<Done>, Refusal> {
        let (end, mut attempts) = (Instant::now() + REPEAT_MAX, 0);
        while attempts < ATTEMPTS_MIN || Instant::now() < end {
            // Waiting for each partition in turn is slow, but ends however busy the keys are.
            match self.attempt(attempts >= 2).await? {
                Attempt::Done(done) => return Ok(Some(done)),
                Attempt::WatchedChanged => return Ok(None),
                Attempt::Void => attempts += 1,
            }
        }
        Err(CONTENDED.into())
    }

    async fn attempt(&mut self, is_patient: bool) -> Result<Attempt, Refusal> {
        let (keyspace, mut hold) = (&self.server.keyspace, self.server.keyspace.hold());
        if self.keys.len() > KEYS_MAX {
            return Err(beyond_limit(&format!("the transaction has more than {KEYS_MAX} keys")).into());
        }
        if let Some(hold) = &mut hold
            && !hold.begin(&self.keys, is_patient).await?
        {
            return Ok(Attempt::Void);
        }
        let mut copies =
            Copies::new(self.server.front_end.limits.value_bytes_max as u64).with_pages(keyspace);
        for round in 0..ROUNDS_MAX {
            let now_ms = keyspace.cluster_ms();
            let mut read = self.read(hold.as_ref(), now_ms).await?;
            copies.begin(&read, now_ms);
            if round == 0 && self.has_watched_changed(&copies, hold.as_ref()).await? {
                return Ok(Attempt::WatchedChanged);
            }
            let (steps, own, scripts) = self.draft(&mut copies, &read, now_ms).await?;
            let guessed: Vec<Bytes> = copies.guessed.keys().cloned().collect();
            if !guessed.is_empty() {
                if self.parts.iter().any(|part| matches!(part, Part::Script(script) if script.follows_flush))
                {
                    return Err(AFTER_FLUSH.into());
                }
                self.keys.extend_from_slice(&guessed);
                let Some(hold) = &mut hold else { continue };
                if self.keys.len() > KEYS_MAX || !hold.add(&guessed).await? {
                    return Ok(Attempt::Void);
                }
                if !copies.has_guessed_right(|key| live(hold, key, now_ms)) {
                    continue;
                }
                read.entries.extend(guessed.iter().map(|key| (key.clone(), live(hold, key, now_ms))));
            }
            let Some(all) = self.commit(hold, read, steps).await? else { return Ok(Attempt::Void) };
            join_all(copies.messages.into_iter().map(|message| keyspace.publish(message))).await;
            let outcomes = all.into_iter().zip(own).filter_map(|(outcome, is_own)| is_own.then_some(outcome));
            return Ok(Attempt::Done(Done { outcomes: outcomes.collect(), scripts }));
        }
        Err(beyond_limit(&format!("the script finds its keys in more than {ROUNDS_MAX} steps")).into())
    }

    /// Returns the live states of the keys. The commit removes those that have expired.
    async fn read(&self, hold: Option<&Hold>, now_ms: u64) -> Result<Newest, Refusal> {
        let Some(hold) = hold else { return read(self.server, &self.keys).await };
        let entries = self.keys.iter().map(|key| (key.clone(), live(hold, key, now_ms)));
        Ok(Newest { entries: entries.collect(), is_pending: false })
    }

    async fn has_watched_changed(&self, copies: &Copies, hold: Option<&Hold>) -> Result<bool, Refusal> {
        let Watches { versions, absences, .. } = self.watches;
        if versions.iter().any(|(key, version)| copies.get(key).map_or(0, |entry| entry.version) != *version)
        {
            return Ok(true);
        }
        // A key that has expired since was written. Its stamp would wait for this lock, to remove it.
        if absences.iter().any(|(key, _)| hold.is_some_and(|hold| hold.entry(key).is_some())) {
            return Ok(true);
        }
        let stamp = |key: &Bytes| Operation { key: key.clone(), action: Action::Stamp { with_value: false } };
        let tickets: Vec<_> =
            absences.iter().map(|(key, _)| self.server.keyspace.submit(stamp(key))).collect();
        for (ticket, (_, earlier)) in tickets.into_iter().zip(absences) {
            if !matches!(ticket.wait().await?, Outcome::Stamped(now) if now.is_unchanged_since(earlier)) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Runs each script on the effects of all that precedes it. Returns all steps in their order, whether
    /// each is a part itself, and the results of the scripts.
    async fn draft(
        &mut self,
        copies: &mut Copies,
        read: &Newest,
        now_ms: u64,
    ) -> Result<(Vec<Step>, Vec<bool>, Vec<Ran>), Refusal> {
        let (began, (mut steps, mut own, mut scripts)) =
            (Instant::now(), <(Vec<Step>, Vec<bool>, Vec<Ran>)>::default());
        let (parts, last_script) =
            (self.parts, self.parts.iter().rposition(|part| matches!(part, Part::Script(_))));
        for (place, part) in parts.iter().enumerate() {
            match *part {
                Part::Script(_) if self.is_group && place > 0 && began.elapsed() > GROUP_TIME_MAX => {
                    self.parts = &parts[..place];
                    break;
                }
                Part::Script(script) => {
                    copies.steps.clear();
                    scripts.push(script.run.run(copies, read).await);
                    steps.append(&mut copies.steps);
                }
                Part::Step(step) => {
                    let mut step = step.clone();
                    // The scripts see the effects of a call at this time. The commit computes its outcome.
                    step.fix_time(now_ms);
                    while Some(place) < last_script {
                        drop(copies.execute(step.clone()));
                        let Some(fetch) = copies.pages.fetch(read) else { break };
                        copies.pages.add(fetch.await?);
                    }
                    steps.push(step);
                }
            }
            own.resize(steps.len(), matches!(part, Part::Step(_)));
        }
        Ok((steps, own, scripts))
    }

    /// Commits steps. Returns `None` if a key is no longer as it was read, for instance because it has
    /// expired.
    async fn commit(
        &self,
        hold: Option<Hold>,
        read: Newest,
        steps: Vec<Step>,
    ) -> Result<Option<Outcomes>, Refusal> {
        let transaction = Transaction { watched: versions(read), steps };
        let Some(hold) = hold else { return commit(self.server, transaction).await };
        let outcome = hold.commit(&transaction).await.map_err(|failure| Refusal::of_write(&failure))?;
        Ok(outcome.map(outcomes_of).transpose()?.flatten())
    }
}
