//! The keys of a script, as its commands change them: copies, until all of its effects are written together.

use std::sync::Arc;

use bytes::Bytes;
use caskade_engine::spaces::is_internal;

use super::copied_pages::CopiedPages;
use crate::frontend::keyspace::Keyspace;
use crate::kv::{
    Answer, At, Concluded, Effect, Entry, Failure, Newest, Outcome, Step, Transaction, check_created,
    conclude_as, evaluate,
};

/// Copies of the keys of a script.
pub(in crate::frontend::resp) struct Copies {
    /// Sorted by key. A list, so that the next run reuses its memory.
    entries: Vec<(Bytes, Option<Entry>)>,
    /// The steps that changed something.
    pub(super) steps: Vec<Step>,
    /// Bytes by which the values have grown in this run; negative if they have shrunk.
    growth: isize,
    at: At,
    pub(super) pages: CopiedPages,
    /// Whether a page did not fit its head in this run, so that its result counts only if no key has changed.
    pub(super) is_in_doubt: bool,
}

impl Copies {
    /// Creates copies of no key. `value_bytes_max`: upper bound of a value.
    pub(super) fn new(value_bytes_max: u64) -> Self {
        let at = At { now_ms: 0, version: 0, value_bytes_max };
        Self {
            entries: Vec::new(),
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

    /// Begins a run of a script with these keys, and with the pages among them that earlier steps have
    /// written.
    pub(super) fn begin(&mut self, newest: &Newest, now_ms: u64) {
        self.entries.clone_from(&newest.entries);
        self.pages.written = self.entries.extract_if(.., |(key, _)| is_internal(key)).collect();
        (self.pages.lacked, self.is_in_doubt) = (None, false);
        self.entries.sort_unstable_by(|(a, _), (b, _)| a.cmp(b));
        self.entries.dedup_by(|(a, _), (b, _)| a == b);
        self.steps.clear();
        (self.growth, self.at.now_ms) = (0, now_ms);
    }

    /// Returns whether the script has declared the key.
    pub(super) fn has(&self, key: &[u8]) -> bool {
        self.place(key).is_some()
    }

    fn place(&self, key: &[u8]) -> Option<usize> {
        self.entries.binary_search_by(|(known, _)| known[..].cmp(key)).ok()
    }

    /// Returns the present state of a key.
    pub(super) fn get(&self, key: &[u8]) -> Option<&Entry> {
        self.entries.get(self.place(key)?)?.1.as_ref()
    }

    /// Ends a run: frees the copies, and returns the steps that changed something.
    pub(super) fn end(&mut self) -> Vec<Step> {
        self.entries.clear();
        self.pages.written.clear();
        self.pages.forget_fetched();
        std::mem::take(&mut self.steps)
    }

    /// Executes a step, and keeps it if it changed something.
    pub(super) fn execute(&mut self, step: Step) -> Answer {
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
        let read =
            |key: &Bytes| if is_internal(key) { self.pages.read(key) } else { Ok(self.get(key).cloned()) };
        let concluded = conclude_as(origin, caskade_commands::function, &transaction, &at, read);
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
        let entry = match self.place(key).and_then(|place| self.entries.get_mut(place)) {
            Some((_, entry)) => entry,
            None if is_internal(key) => self.pages.written.entry(key.clone()).or_default(),
            None => return,
        };
        let len = |entry: &Option<Entry>| entry.as_ref().map_or(0, |entry| entry.value.len() as isize);
        let before = len(entry);
        match effect {
            Effect::Nothing => {}
            Effect::Write { value, user_flags, expiry_ms } => {
                *entry = Some(Entry { value, user_flags, expiry_ms, version: self.at.version });
            }
            Effect::Remove => *entry = None,
        }
        self.growth += len(entry) - before;
    }
}
