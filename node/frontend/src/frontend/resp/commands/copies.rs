//! The keys of a script, as its commands change them: copies, until all of its effects are written together.
//!
//! A run that needs a key without a copy *guesses* its state, and continues in order to find further keys.
//! Such a run is void unless the locked records confirm all its guesses.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use caskade_engine::spaces::is_internal;

use super::copied_pages::CopiedPages;
use crate::channels::Message;
use crate::frontend::keyspace::Keyspace;
use crate::kv::{
    Answer, At, Concluded, Effect, Entry, Failure, Newest, Outcome, Reply, Step, Stop, Transaction,
    beyond_limit, check_created, conclude_as, evaluate,
};

/// Copies of the keys of a script.
pub(in crate::frontend::resp) struct Copies {
    /// Sorted by key. A list, so that the next run reuses its memory.
    entries: Vec<(Bytes, Option<Entry>)>,
    /// The keys that this run has guessed, as it has left them.
    pub(super) guessed: BTreeMap<Bytes, Option<Entry>>,
    /// The same keys, as they were guessed.
    guesses: Vec<(Bytes, Option<Entry>)>,
    /// The messages that are sent if the run counts.
    pub(super) messages: Vec<Message>,
    /// The error of a step that no Redis would have refused. The script then has no effect.
    pub(super) refused: Option<Failure>,
    /// The begin of the present script.
    mark: Mark,
    /// The steps that changed something.
    pub(super) steps: Vec<Step>,
    /// Bytes by which the values have grown in this run; negative if they have shrunk.
    growth: isize,
    at: At,
    pub(super) pages: CopiedPages,
    /// Whether a page did not fit its head in this run, so that its result counts only if no key has changed.
    pub(super) is_in_doubt: bool,
}

/// The state before a script, as far as the script has changed it.
#[derive(Default)]
struct Mark {
    steps: usize,
    messages: usize,
    growth: isize,
    /// The former state of each record that it has written, oldest first; `None` inside: a page that was not
    /// written.
    former: Vec<(Bytes, Option<Option<Entry>>)>,
}

impl Copies {
    /// Creates copies of no key. `value_bytes_max`: upper bound of a value.
    pub(super) fn new(value_bytes_max: u64) -> Self {
        let at = At { now_ms: 0, version: 0, value_bytes_max };
        Self {
            entries: Vec::new(),
            guessed: BTreeMap::new(),
            guesses: Vec::new(),
            messages: Vec::new(),
            refused: None,
            mark: Mark::default(),
            steps: Vec::new(),
            growth: 0,
            at,
            pages: CopiedPages::default(),
            is_in_doubt: false,
        }
    }

    /// Lets the steps read the pages of collections from a keyspace.
    pub(super) fn with_pages(self, keyspace: &Arc<dyn Keyspace>) -> Self {
        Self { pages: CopiedPages::of(Arc::clone(keyspace)), ..self }
    }

    /// Begins a run on these keys.
    pub(super) fn begin(&mut self, newest: &Newest, now_ms: u64) {
        self.entries.clone_from(&newest.entries);
        self.entries.sort_unstable_by(|(a, _), (b, _)| a.cmp(b));
        self.entries.dedup_by(|(a, _), (b, _)| a == b);
        self.guessed.clear();
        self.guesses.clear();
        self.pages.written.clear();
        self.steps.clear();
        self.messages.clear();
        (self.growth, self.at.now_ms, self.is_in_doubt) = (0, now_ms, false);
        self.begin_script();
    }

    /// Notes the state to which [`Copies::roll_back`] returns.
    pub(super) fn begin_script(&mut self) {
        self.mark.former.clear();
        (self.mark.steps, self.mark.messages, self.mark.growth) =
            (self.steps.len(), self.messages.len(), self.growth);
        (self.pages.lacked, self.refused) = (None, None);
    }

    /// Drops the effects of the present script. Its guesses stay.
    pub(super) fn roll_back(&mut self) {
        while let Some((key, former)) = self.mark.former.pop() {
            match former {
                Some(former) => *self.slot(&key) = former,
                None => drop(self.pages.written.remove(&key)),
            }
        }
        self.steps.truncate(self.mark.steps);
        self.messages.truncate(self.mark.messages);
        (self.growth, self.refused, self.pages.lacked) = (self.mark.growth, None, None);
    }

    /// Returns whether the run has had all keys and pages that it needed so far.
    pub(super) fn is_whole(&self) -> bool {
        self.guessed.is_empty() && self.pages.lacked.is_none()
    }

    /// Returns the number of the steps and messages of the present script.
    pub(super) fn effects_of_script(&self) -> usize {
        self.steps.len() - self.mark.steps + self.messages.len() - self.mark.messages
    }

    /// Returns the number of the keys, guessed ones included.
    pub(super) fn key_count(&self) -> usize {
        self.entries.len() + self.guessed.len()
    }

    /// Returns the keys, guessed ones included.
    pub(super) fn keys(&self) -> impl Iterator<Item = &Bytes> {
        self.entries.iter().map(|(key, _)| key).chain(self.guessed.keys())
    }

    /// Notes that the run uses a stored key.
    pub(super) fn need(&mut self, key: &[u8]) {
        if self.place(key).is_none() && !self.guessed.contains_key(key) {
            let is_live = |entry: &Entry| entry.expiry_ms == 0 || entry.expiry_ms > self.at.now_ms;
            let (key, entry) = (Bytes::copy_from_slice(key), self.pages.guess_key(key).filter(is_live));
            self.guesses.push((key.clone(), entry.clone()));
            self.guessed.insert(key, entry);
        }
    }

    /// Returns whether each guess of this run is the live state that `actual` returns.
    pub(super) fn has_guessed_right(&self, actual: impl Fn(&Bytes) -> Option<Entry>) -> bool {
        // A key that was written without being needed has no guess to compare.
        self.guesses.len() == self.guessed.len() && self.guesses.iter().all(|(key, it)| actual(key) == *it)
    }

    fn place(&self, key: &[u8]) -> Option<usize> {
        self.entries.binary_search_by(|(known, _)| known[..].cmp(key)).ok()
    }

    /// Returns the present state of a key.
    pub(super) fn get(&self, key: &[u8]) -> Option<&Entry> {
        self.place(key).map_or_else(|| self.guessed.get(key), |place| Some(&self.entries[place].1))?.as_ref()
    }

    fn slot(&mut self, key: &Bytes) -> &mut Option<Entry> {
        match self.place(key) {
            Some(place) => &mut self.entries[place].1,
            None if is_internal(key) => self.pages.written.entry(key.clone()).or_default(),
            None => self.guessed.entry(key.clone()).or_default(),
        }
    }

    /// Ends a run: frees the copies, and returns the steps that changed something.
    pub(super) fn end(&mut self) -> Vec<Step> {
        self.entries.clear();
        self.guessed.clear();
        self.guesses.clear();
        self.mark.former.clear();
        self.pages.written.clear();
        std::mem::take(&mut self.steps)
    }

    /// Executes a step, and keeps it if it changed something.
    pub(super) fn execute(&mut self, step: Step) -> Answer {
        match &step {
            Step::One(operation) if !step.is_call() => self.need(&operation.key),
            _ => step.keys().into_iter().for_each(|key| self.need(key)),
        }
        let answer = self.evaluate(step);
        let refused = match &answer {
            Ok(Outcome::Reply(Reply::Error(text))) if *text == Stop::too_large().to_string() => {
                Some(beyond_limit("a command of the script would read, return or store too many elements"))
            }
            Ok(_) | Err(Failure::Action(_)) => None,
            Err(failure) => Some(failure.clone()),
        };
        self.refused = self.refused.take().or(refused);
        answer
    }

    fn evaluate(&mut self, step: Step) -> Answer {
        check_created(self.growth.try_into().unwrap_or(0))?;
        let has_expired = |entry: &Entry| entry.expiry_ms != 0 && entry.expiry_ms <= self.at.now_ms;
        let operation = match &step {
            // Even a read of an expired key is a change: it needs a tombstone (R13).
            Step::One(operation) if !step.is_call() && !self.get(&operation.key).is_some_and(has_expired) => {
                operation
            }
            _ => return self.execute_as_transaction(step),
        };
        let evaluated = evaluate(&operation.action, self.get(&operation.key), &self.at);
        let (effect, outcome) = evaluated.map_err(Failure::Action)?;
        if effect != Effect::Nothing {
            self.apply(&operation.key, effect);
            self.steps.push(step);
        }
        Ok(outcome)
    }

    fn execute_as_transaction(&mut self, mut step: Step) -> Answer {
        step.fix_time(self.at.now_ms);
        let mut transaction = Transaction::of(step);
        // The ids of new trees stay in the copies: the primary draws its own.
        let (origin, at) = (rand::random(), self.at);
        let concluded = loop {
            let read = |key: &Bytes| {
                if is_internal(key) { self.pages.read(key) } else { Ok(self.get(key).cloned()) }
            };
            match conclude_as(origin, caskade_commands::function, &transaction, &at, read) {
                Err(Failure::Damaged(_)) if self.pages.guessed.give_up() => {}
                concluded => break concluded,
            }
        };
        self.is_in_doubt |= matches!(concluded, Err(Failure::Damaged(_)));
        let Concluded { effects, outcome, .. } = concluded?;
        if !effects.is_empty() {
            self.steps.append(&mut transaction.steps);
        }
        effects.into_iter().for_each(|(key, effect)| self.apply(&key, effect));
        match outcome {
            Outcome::Transaction(Some(outcomes)) => {
                outcomes.into_iter().next().unwrap_or(Ok(Outcome::Absent)).map_err(Failure::Action)
            }
            other => Ok(other),
        }
    }

    fn apply(&mut self, key: &Bytes, effect: Effect) {
        let entry = match effect {
            Effect::Nothing => return,
            Effect::Write { value, user_flags, expiry_ms } => {
                Some(Entry { value, user_flags, expiry_ms, version: self.at.version })
            }
            Effect::Remove => None,
        };
        let len = |entry: &Option<Entry>| entry.as_ref().map_or(0, |entry| entry.value.len() as isize);
        let is_new_page = is_internal(key) && !self.pages.written.contains_key(key);
        self.growth += len(&entry);
        let former = std::mem::replace(self.slot(key), entry);
        self.growth -= len(&former);
        self.mark.former.push((key.clone(), (!is_new_page).then_some(former)));
    }
}
