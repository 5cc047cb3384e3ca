//! The evaluation of a transaction: the states of its keys and pages from step to step.

use std::cell::RefCell;
use std::collections::BTreeMap;

use bytes::Bytes;
use caskade_engine::spaces::space_of;

use crate::collection::{self, Source, Writes};
use crate::view::{Overlay, TreeIds, View};
use crate::{
    Action, ActionError, At, Bitwise, Call, Effect, Entry, Event, Failure, Functions, KeyEvent, NewEntry,
    Operation, Outcome, Reply, Step, Stop, TOO_LARGE_TO_COPY, Transaction, bits, evaluate, events, is_head,
};

/// Upper bound of the bytes of new values and of answers while a transaction is evaluated. A command of a few
/// bytes, such as SETRANGE, can create a value of the largest size.
const CREATED_BYTES_MAX: usize = 192 << 20;

/// Effects and answer of a transaction.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Concluded {
    /// The records to write, each key once. Their versions are consecutive, from `at.version` of [`conclude`]
    /// on.
    pub effects: Vec<(Bytes, Effect)>,
    /// The answer: [`Outcome::Transaction`].
    pub outcome: Outcome,
    /// The events of all steps, in their order.
    pub events: Vec<KeyEvent>,
}

/// Evaluates a transaction. `at.version` is the version of the first written record. `read` returns the
/// newest record of a key, published or pending, or `None` if it is a tombstone, as for
/// [`evaluate`](crate::evaluate()).
///
/// # Errors
/// Those of `read` and of [`check_created`]. Refuses a transaction with a call: see [`conclude_with`].
pub fn conclude<E: From<Failure>>(
    transaction: &Transaction,
    at: &At,
    read: impl FnMut(&Bytes) -> Result<Option<Entry>, E>,
) -> Result<Concluded, E> {
    conclude_with(|_| None, transaction, at, read)
}

/// Evaluates a transaction as [`conclude`] does, and its calls by these functions. `read` is also asked for
/// the pages of collections, for each any number of times.
///
/// # Errors
/// Those of `read` and of [`check_created`]. Refuses a transaction with a call that has no function.
pub fn conclude_with<E: From<Failure>>(
    functions: Functions,
    transaction: &Transaction,
    at: &At,
    read: impl FnMut(&Bytes) -> Result<Option<Entry>, E>,
) -> Result<Concluded, E> {
    conclude_as(at.version.into(), functions, transaction, at, read)
}

/// Checks the bytes that the evaluation of a transaction has created so far.
///
/// # Errors
/// They exceed [`CREATED_BYTES_MAX`].
pub fn check_created(bytes: usize) -> Result<(), Failure> {
    let text = "the values that one transaction writes and returns are too large together";
    if bytes > CREATED_BYTES_MAX { Err(crate::beyond_limit(text)) } else { Ok(()) }
}

/// Evaluates a transaction as [`conclude_with`] does, where `at.version` is no version
/// that a primary gives. The ids of new trees derive from `origin`, which no other evaluation may have whose
/// records are written.
///
/// # Errors
/// Those of [`conclude_with`].
pub fn conclude_as<E: From<Failure>>(
    origin: u128,
    functions: Functions,
    transaction: &Transaction,
    at: &At,
    read: impl FnMut(&Bytes) -> Result<Option<Entry>, E>,
) -> Result<Concluded, E> {
    let ((keys, written, events), ids) = (Default::default(), TreeIds::new(origin));
    let mut run = Run { at: *at, functions, read, keys, written, events, created_bytes: 0, ids };
    for (key, version) in &transaction.watched {
        if run.live(key)?.map_or(0, |entry| entry.version) != *version {
            return Ok(run.concluded(None));
        }
    }
    let mut outcomes = Vec::with_capacity(transaction.steps.len());
    for step in &transaction.steps {
        let outcome = run.step(step)?;
        run.created_bytes += outcome.as_ref().map_or(0, Outcome::bytes);
        check_created(run.created_bytes)?;
        outcomes.push(outcome);
    }
    Ok(run.concluded(Some(outcomes)))
}

/// State of a key after the steps executed so far.
struct Key {
    entry: Option<Entry>,
    /// Its index among the written keys.
    place: Option<usize>,
}

/// The pages as the steps so far have left them.
struct PagesOfRun<'r, R, E> {
    keys: &'r BTreeMap<Bytes, Key>,
    read: RefCell<&'r mut R>,
    /// The error of `read`, which a [`Stop`] cannot carry.
    failure: RefCell<Option<E>>,
}

impl<E, R: FnMut(&Bytes) -> Result<Option<Entry>, E>> Source for PagesOfRun<'_, R, E> {
    fn page(&self, key: &Bytes) -> Result<Option<Bytes>, Stop> {
        if let Some(state) = self.keys.get(key) {
            return Ok(state.entry.as_ref().map(|entry| entry.value.clone()));
        }
        let entry = self.read.borrow_mut()(key).map_err(|failure| {
            self.failure.replace(Some(failure));
            Stop::Missing(key.clone())
        })?;
        Ok(entry.map(|entry| entry.value))
    }
}

struct Run<R> {
    at: At,
    functions: Functions,
    read: R,
    keys: BTreeMap<Bytes, Key>,
    written: Vec<Bytes>,
    events: Vec<KeyEvent>,
    /// Bytes of the written keys' values, and of the answers.
    created_bytes: usize,
    ids: TreeIds,
}

impl<E: From<Failure>, R: FnMut(&Bytes) -> Result<Option<Entry>, E>> Run<R> {
    /// Returns the present state of the key. Removes an expired key at once: only an ordered tombstone
    /// expires a key (rule R13).
    fn live(&mut self, key: &Bytes) -> Result<Option<Entry>, E> {
        if !self.keys.contains_key(key) {
            let entry = (self.read)(key)?;
            self.keys.insert(key.clone(), Key { entry, place: None });
        }
        let now_ms = self.at.now_ms;
        let entry = self.keys.get(key).and_then(|key| key.entry.clone());
        if entry.as_ref().is_some_and(|entry| entry.expiry_ms != 0 && entry.expiry_ms <= now_ms) {
            self.write(key, Effect::Remove);
            self.note(key, [Event::Expired]);
            return Ok(None);
        }
        Ok(entry)
    }

    /// Returns the version of the key's record if it is written already, else the version it would get.
    fn version(&self, key: &Bytes) -> u64 {
        let place = self.keys.get(key).and_then(|key| key.place).unwrap_or(self.written.len());
        self.at.version + place as u64
    }

    fn write(&mut self, key: &Bytes, effect: Effect) {
        let version = self.version(key);
        let entry = match effect {
            Effect::Nothing => return,
            Effect::Write { value, user_flags, expiry_ms } => {
                Some(Entry { value, user_flags, expiry_ms, version })
            }
            Effect::Remove => None,
        };
        if let Some(state) = self.keys.get_mut(key) {
            self.created_bytes += entry.as_ref().map_or(0, |entry| entry.value.len());
            let former = std::mem::replace(&mut state.entry, entry);
            if state.place.is_some() {
                self.created_bytes -= former.map_or(0, |entry| entry.value.len());
            } else {
                state.place = Some(self.written.len());
                self.written.push(key.clone());
            }
        }
    }

    fn note(&mut self, key: &Bytes, events: impl IntoIterator<Item = Event>) {
        self.events.extend(events.into_iter().map(|event| (key.clone(), event)));
    }

    fn step(&mut self, step: &Step) -> Result<Result<Outcome, ActionError>, E> {
        match step {
            Step::One(Operation { action: Action::Call(call), .. }) => self.call(call).map(Ok),
            Step::One(operation) => self.one(operation),
            Step::Give { from, to, remove, replace } => self.give(from, to, *remove, *replace).map(Ok),
            Step::SetAllIfAbsent(pairs) => self.set_all_if_absent(pairs).map(Ok),
            Step::Load { entries, replace } => self.load(entries, *replace).map(Ok),
            Step::Combine { how, from, to } => self.combine(*how, from, to),
        }
    }

    fn one(&mut self, operation: &Operation) -> Result<Result<Outcome, ActionError>, E> {
        let live = self.live(&operation.key)?;
        let at = At { version: self.version(&operation.key), ..self.at };
        Ok(evaluate(&operation.action, live.as_ref(), &at).map(|(effect, outcome)| {
            self.note(&operation.key, events(&operation.action, live.as_ref(), &effect));
            self.write(&operation.key, effect);
            outcome
        }))
    }

    fn call(&mut self, call: &Call) -> Result<Outcome, E> {
        let Some(function) = call.args.first().and_then(|name| (self.functions)(name)) else {
            let text =
                "the node that executes this command does not have it; nothing was done; upgrade all nodes";
            return Err(Failure::Refused(text.into()).into());
        };
        let mut entries = BTreeMap::new();
        for key in call.keys() {
            // Without its version, which differs between a script's copy and the primary.
            let entry =
                |Entry { value, user_flags, expiry_ms, .. }| NewEntry { value, user_flags, expiry_ms };
            entries.insert(key.clone(), self.live(key)?.map(entry));
        }
        let at = self.at;
        let called = self.with_pages(|pages, ids| {
            let pages = Overlay::new(pages);
            let mut view = View::new(call, entries, &at, &pages, ids);
            function(&call.args, &mut view).map(|reply| (reply, view.end()))
        })?;
        Ok(Outcome::Reply(match called {
            Ok((reply, (writes, events))) => {
                self.write_all(writes);
                self.events.extend(events);
                reply
            }
            Err(stop) => Reply::Error(stop.to_string().into()),
        }))
    }

    /// Runs a function that reads pages. A page that cannot be read, or is wrong, ends the transaction.
    fn with_pages<T>(
        &mut self,
        function: impl FnOnce(&dyn Source, &mut TreeIds) -> Result<T, Stop>,
    ) -> Result<Result<T, Stop>, E> {
        let (read, failure) = (RefCell::new(&mut self.read), RefCell::new(None));
        let pages = PagesOfRun { keys: &self.keys, read, failure };
        let result = function(&pages, &mut self.ids);
        match (pages.failure.into_inner(), result) {
            (Some(failure), _) => Err(failure),
            (None, Err(Stop::Damaged)) => Err(Failure::Damaged(Stop::Damaged.to_string()).into()),
            (None, result) => Ok(result),
        }
    }

    /// Writes records, also those that no step has read.
    fn write_all(&mut self, writes: Writes) {
        for (key, entry) in writes {
            self.keys.entry(key.clone()).or_insert(Key { entry: None, place: None });
            let write =
                |NewEntry { value, user_flags, expiry_ms }| Effect::Write { value, user_flags, expiry_ms };
            self.write(&key, entry.map_or(Effect::Remove, write));
        }
    }

    fn give(&mut self, from: &Bytes, to: &Bytes, remove: bool, replace: bool) -> Result<Outcome, E> {
        let Some(entry) = self.live(from)? else { return Ok(Outcome::Absent) };
        if from == to {
            return Ok(Outcome::Changed(replace));
        }
        if self.live(to)?.is_some() && !replace {
            return Ok(Outcome::Changed(false));
        }
        let Entry { value, user_flags, expiry_ms, .. } = entry;
        if is_head(user_flags) {
            let entry = NewEntry { value, user_flags, expiry_ms };
            let given = self
                .with_pages(|pages, ids| collection::give((from, &entry), to, remove, pages, ids.draw()))?;
            self.write_all(given.ok().flatten().ok_or_else(|| Failure::Refused(TOO_LARGE_TO_COPY.into()))?);
        } else {
            self.write(to, Effect::Write { value, user_flags, expiry_ms });
        }
        // Redis removes the target first, so that it is always new.
        self.note(to, [Event::New]);
        if remove {
            self.write(from, Effect::Remove);
            let is_move = space_of(from) != space_of(to);
            self.note(from, [if is_move { Event::MoveFrom } else { Event::RenameFrom }]);
            self.note(to, [if is_move { Event::MoveTo } else { Event::RenameTo }]);
        } else {
            self.note(to, [Event::CopyTo]);
        }
        Ok(Outcome::Changed(true))
    }

    fn set_all_if_absent(&mut self, pairs: &[(Bytes, Bytes)]) -> Result<Outcome, E> {
        for (key, _) in pairs {
            if self.live(key)?.is_some() {
                return Ok(Outcome::Changed(false));
            }
        }
        for (key, value) in pairs {
            self.write(key, Effect::Write { value: value.clone(), user_flags: 0, expiry_ms: 0 });
            self.note(key, [Event::New, Event::Set]);
        }
        Ok(Outcome::Changed(true))
    }

    fn load(&mut self, entries: &[(Bytes, NewEntry)], replace: bool) -> Result<Outcome, E> {
        let mut written = 0;
        for (key, NewEntry { value, user_flags, expiry_ms }) in entries {
            let there = self.live(key)?.is_some();
            let has_expired = *expiry_ms != 0 && *expiry_ms <= self.at.now_ms;
            if has_expired || there && !replace {
                continue;
            }
            let (value, user_flags, expiry_ms) = (value.clone(), *user_flags, *expiry_ms);
            self.write_all(collection::load(key, NewEntry { value, user_flags, expiry_ms }));
            self.note(key, (!there).then_some(Event::New));
            self.note(key, [Event::Set]);
            written += 1;
        }
        Ok(Outcome::Integer(written))
    }

    fn combine(
        &mut self,
        how: Bitwise,
        from: &[Bytes],
        to: &Bytes,
    ) -> Result<Result<Outcome, ActionError>, E> {
        let mut values = Vec::with_capacity(from.len());
        for key in from {
            let entry = self.live(key)?;
            if entry.as_ref().is_some_and(|entry| is_head(entry.user_flags)) {
                return Ok(Err(ActionError::WrongType));
            }
            values.push(entry.map(|entry| entry.value).unwrap_or_default());
        }
        let there = self.live(to)?.is_some();
        let slices: Vec<&[u8]> = values.iter().map(|value| &value[..]).collect();
        let value = bits::combine(how, &slices);
        let len = value.len() as i64;
        if value.is_empty() && there {
            self.write(to, Effect::Remove);
            self.note(to, [Event::Delete]);
        } else if !value.is_empty() {
            self.write(to, Effect::Write { value: value.into(), user_flags: 0, expiry_ms: 0 });
            self.note(to, (!there).then_some(Event::New));
            self.note(to, [Event::Set]);
        }
        Ok(Ok(Outcome::Integer(len)))
    }

    fn concluded(mut self, outcomes: Option<Vec<Result<Outcome, ActionError>>>) -> Concluded {
        let effect = |key: &Bytes| match self.keys.get(key).and_then(|state| state.entry.clone()) {
            None => Effect::Remove,
            Some(Entry { value, user_flags, expiry_ms, .. }) => {
                Effect::Write { value, user_flags, expiry_ms }
            }
        };
        let effects = self.written.iter().map(|key| (key.clone(), effect(key))).collect();
        self.written.clear();
        Concluded { effects, outcome: Outcome::Transaction(outcomes), events: self.events }
    }
}

#[cfg(test)]
mod tests;
