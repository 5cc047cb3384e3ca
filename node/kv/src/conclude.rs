//! The evaluation of a transaction: the effect of each kind of step on a [`Draft`].

use std::cell::RefCell;

use bytes::Bytes;
use caskade_engine::slots::partition_of;
use caskade_engine::spaces::{page_key, space_of, tree_of};

use crate::budget::Budget;
use crate::collection::{self, Head, PageCache, Pointer, Source, Writes};
use crate::draft::{Draft, Expected, Key, TreeIds};
use crate::footprint::Footprint;
use crate::limit::{check_not_refused, shrunk};
use crate::refusals::Refused;
use crate::staging::Originals;
use crate::view::{Changes, CountedPages, Named, View};
use crate::window::Window;
use crate::{
    Action, ActionError, At, Bitwise, Call, DraftBug, Effect, Entry, Event, Failure, Functions, KeyEvent,
    KeyMap, NewEntry, Operation, Outcome, Reply, Step, Stop, TOO_LARGE_TO_COPY, Transaction, bits, evaluate,
    events, is_head, paged,
};

/// Upper bound of the bytes of new values and of answers while a transaction is evaluated. A command of a few
/// bytes, such as SETRANGE, can create a value of the largest size.
// docs/limits.md#transactions: Size of the strings that one transaction creates or returns, with those that
// it overwrites again | error; nothing is changed
const CREATED_BYTES_MAX: usize = 192 << 20;
/// The same for pages, and for the replies of commands on collections.
// docs/limits.md#transactions: Size of the elements that one transaction writes or returns | error; nothing
// is changed
const ELEMENT_BYTES_MAX: u64 = 2 << 30;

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
    // A simulation must still have room for the pages of one small command.
    let bytes_max = shrunk(CREATED_BYTES_MAX as u64).max(64 << 10);
    if bytes as u64 > bytes_max { Err(crate::beyond_limit(text)) } else { Ok(()) }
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
    Draft::new(origin, functions, *at).conclude(transaction, read)
}

impl Draft {
    /// Evaluates a whole transaction.
    ///
    /// # Errors
    /// Those of [`conclude_with`], or it is long.
    pub fn conclude<E: From<Failure>>(
        self,
        transaction: &Transaction,
        mut read: impl FnMut(&Bytes) -> Result<Option<Entry>, E>,
    ) -> Result<Concluded, E> {
        let (mut draft, mut outcomes) = (self, None);
        if draft.has_versions(&transaction.watched, &mut read)? {
            let outcomes = outcomes.insert(Vec::with_capacity(transaction.steps.len()));
            for step in &transaction.steps {
                let outcome = draft.step(step, &mut read)?;
                outcome.iter().try_for_each(|outcome| draft.keep_answer(outcome).map(drop))?;
                // A command by itself has its refusal as its reply.
                if transaction.steps.len() > 1 {
                    check_not_refused(step, &outcome)?;
                }
                outcomes.push(outcome);
            }
        }
        let (effects, events) = draft.into_effects();
        Ok(Concluded { effects, outcome: Outcome::Transaction(outcomes), events })
    }

    /// Returns whether these keys have these versions; 0 stands for an absent key.
    ///
    /// # Errors
    /// Those of `read`, which is that of [`conclude`].
    pub fn has_versions<E: From<Failure>>(
        &mut self,
        watched: &[(Bytes, u64)],
        read: impl FnMut(&Bytes) -> Result<Option<Entry>, E>,
    ) -> Result<bool, E> {
        let mut run = Run { draft: self, read };
        for (key, version) in watched {
            if run.live(key)?.map_or(0, |entry| entry.version) != *version {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Executes a step.
    ///
    /// # Errors
    /// Those of [`conclude_with`]. If a page was unreadable or wrong, the step has only removed expired keys,
    /// and can be executed again.
    pub fn step<E: From<Failure>>(
        &mut self,
        step: &Step,
        read: impl FnMut(&Bytes) -> Result<Option<Entry>, E>,
    ) -> Result<Result<Outcome, ActionError>, E> {
        let outcome = Run { draft: self, read }.step(step)?;
        self.bound_open();
        self.check_created()?;
        Ok(outcome)
    }

    /// Counts an answer that stays in memory until the commit, and returns its bytes.
    ///
    /// # Errors
    /// That of [`check_created`].
    pub fn keep_answer(&mut self, outcome: &Outcome) -> Result<usize, Failure> {
        let bytes = outcome.bytes();
        let is_first = std::mem::replace(&mut self.created.answered_keys, self.keys.len()) < self.keys.len();
        self.created.answered += if is_first && !matches!(outcome, Outcome::Reply(_)) { bytes } else { 0 };
        *if let Outcome::Reply(_) = outcome {
            &mut self.created.elements
        } else {
            &mut self.created.values
        } += bytes;
        self.check_created().map(|()| bytes)
    }

    fn check_created(&self) -> Result<(), Failure> {
        if self.created.elements as u64 > shrunk(ELEMENT_BYTES_MAX).max(64 << 10) {
            return Err(crate::beyond_limit(
                "the elements that one transaction writes and returns exceed 2 GiB",
            ));
        }
        check_created(self.created.values)?;
        if self.footprint.end_step(self.memory_bytes()) { Ok(()) } else { Err(Failure::long()) }
    }
}

/// The pages as the steps so far have left them.
struct PagesOfRun<'r, R, E> {
    keys: &'r KeyMap<Key>,
    originals: Option<&'r Originals>,
    budget: &'r Budget,
    footprint: &'r Footprint,
    expected: Option<&'r Expected>,
    cache: Option<&'r PageCache>,
    read: RefCell<&'r mut R>,
    /// The error of `read`, which a [`Stop`] cannot carry.
    failure: RefCell<Option<E>>,
}

impl<R, E> PagesOfRun<'_, R, E> {
    /// Returns the stored page for an unwritten page of a large copy.
    fn original(&self, key: &[u8]) -> Option<Bytes> {
        let originals = self.originals.filter(|originals| !originals.is_empty())?;
        let (id, number) = tree_of(key)?;
        let (owner, id) = originals.get(&(partition_of(key), id))?;
        Some(page_key(partition_of(owner), *id, number?).into())
    }
}

impl<E, R: FnMut(&Bytes) -> Result<Option<Entry>, E>> Source for PagesOfRun<'_, R, E> {
    fn cache(&self) -> Option<&PageCache> {
        self.cache
    }

    fn reads_batches(&self) -> bool {
        self.expected.is_some()
    }

    fn reads_ranges(&self) -> bool {
        self.expected.is_some_and(|expected| expected.has_ranges)
    }

    fn expect(&self, pages: Vec<Bytes>) {
        if let Some(expected) = self.expected {
            let stored = pages.into_iter().filter(|key| !self.keys.contains_key(key));
            expected.set(stored.map(|key| self.original(&key).unwrap_or(key)).collect());
        }
    }

    fn spend(&self, cost: u64) -> Result<(), Stop> {
        self.budget.spend(cost)
    }

    fn reserve_memory(&self, bytes: u64) -> Result<(), Stop> {
        if self.footprint.keep(bytes) { Ok(()) } else { Err(Refused::LONG.0.into()) }
    }

    fn page(&self, key: &Bytes) -> Result<Option<Bytes>, Stop> {
        if let Some(state) = self.keys.get(key) {
            return Ok(state.entry.as_ref().map(|entry| entry.value.clone()));
        }
        let original = self.original(key);
        let entry = self.read.borrow_mut()(original.as_ref().unwrap_or(key)).map_err(|failure| {
            self.failure.replace(Some(failure));
            Stop::Missing(key.clone())
        })?;
        let page = entry.map(|entry| entry.value);
        let fits = page.as_ref().is_none_or(|page| self.footprint.keep_page(page));
        if fits { Ok(page) } else { Err(Refused::LONG.0.into()) }
    }
}

fn damage(stop: Stop) -> Failure {
    Failure::Damaged(stop.to_string())
}

struct Run<'d, R> {
    draft: &'d mut Draft,
    read: R,
}

impl<E: From<Failure>, R: FnMut(&Bytes) -> Result<Option<Entry>, E>> Run<'_, R> {
    /// Returns the index of a key in the draft. Removes an expired key at once: only an ordered tombstone
    /// expires a key (rule R13).
    fn find(&mut self, key: &Bytes) -> Result<usize, E> {
        let index = match self.draft.keys.get_index_of(key) {
            Some(index) => index,
            None => (self.read)(key).map(|entry| self.draft.add_read(key, entry))?,
        };
        if self.draft.keys[index].entry.as_ref().is_some_and(|it| self.draft.at.has_expired(it.expiry_ms)) {
            self.draft.write_at(index, Effect::Remove);
            self.draft.note(key, [Event::Expired]);
        }
        Ok(index)
    }

    /// Returns the present state of a key. The value of a collection may be empty.
    fn live(&mut self, key: &Bytes) -> Result<Option<Entry>, E> {
        self.find(key).map(|index| self.draft.keys[index].entry.clone())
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
        let (Operation { key, action }, index) = (operation, self.find(&operation.key)?);
        if matches!(action, Action::ReadRecord | Action::ReadWhole | Action::IfVersion(..)) {
            self.draft.close(index);
        }
        let live = self.draft.keys[index].entry.clone();
        let at = At { version: self.draft.version(index), ..self.draft.at };
        if paged::needs_pages(action, live.as_ref(), || self.draft.divides_strings) {
            return self.in_pages(operation, live.as_ref(), &at);
        }
        let window = live.as_ref().and_then(|entry| Window::of(action, entry, &at));
        Ok(match (window, live) {
            (Some(window), Some(entry)) => self.in_place(key, entry, &window, &at),
            (_, live) => evaluate(action, live.as_ref(), &at).map(|(effect, mut outcome)| {
                self.draft.note(key, events(action, live.as_ref(), &effect));
                let only_expires =
                    matches!((action, &effect), (Action::Expire(..) | Action::Persist, Effect::Write { .. }));
                let open = self.draft.write_at(index, effect);
                let state = &mut self.draft.keys[index];
                if only_expires {
                    state.open = open;
                }
                if let (Outcome::Meta(Some(meta)), Some(open)) = (&mut outcome, &state.open)
                    && open.is_changed
                {
                    // This lacks the few bytes of its head: EXISTS must not encode that.
                    meta.value_len = u32::try_from(open.bytes()).unwrap_or(u32::MAX);
                }
                outcome
            }),
        })
    }

    fn in_pages(
        &mut self,
        Operation { key, action }: &Operation,
        live: Option<&Entry>,
        at: &At,
    ) -> Result<Result<Outcome, ActionError>, E> {
        let evaluated =
            self.with_pages(|pages, ids| paged::evaluate((key, action), live, at, pages, || ids.draw()))?;
        let (evaluated, writes) = evaluated.map_err(damage)?;
        Ok(evaluated.map(|(effect, outcome)| {
            self.draft.note(key, events(action, live, &effect));
            self.draft.write(key, effect);
            self.write_all(writes);
            outcome
        }))
    }

    fn in_place(
        &mut self,
        key: &Bytes,
        entry: Entry,
        window: &Window,
        at: &At,
    ) -> Result<Outcome, ActionError> {
        let (part, at) = window.cut(&entry, at);
        let (effect, outcome) = evaluate(&window.action, Some(&part), &at)?;
        self.draft.note(key, events(&window.action, Some(&part), &effect));
        if let Effect::Write { value, user_flags, expiry_ms } = effect {
            // These two release their references, so that only the first change of a value copies it.
            drop(part);
            self.draft.write(key, Effect::Remove);
            let value = window.paste(entry.value, &value);
            self.draft.write(key, Effect::Write { value, user_flags, expiry_ms });
        }
        Ok(window.widen(outcome))
    }

    fn call(&mut self, call: &Call) -> Result<Outcome, E> {
        let Some(function) = call.args.first().and_then(|name| (self.draft.functions)(name)) else {
            let text =
                "the node that executes this command does not have it; nothing was done; upgrade all nodes";
            return Err(Failure::Refused(text.into()).into());
        };
        let mut changes = Changes::default();
        for argument in call.key_places.iter().map(|place| *place as usize) {
            let Some(key) = call.args.get(argument) else { continue };
            let index = self.find(key)?;
            let Key { entry, open, .. } = &self.draft.keys[index];
            let entry = entry.clone().map(NewEntry::from);
            let open = open.clone().map(Into::into).unwrap_or_default();
            changes.keys.push(Named { argument, index, entry, open, is_written: false });
        }
        if changes.keys.len() > 1 {
            changes.keys.sort_unstable_by_key(|named| &call.args[named.argument]);
            changes.keys.dedup_by_key(|named| named.index);
        }
        let (at, mut events) = (self.draft.at, std::mem::take(&mut self.draft.events));
        let earlier_events = events.len();
        let called = self.with_pages(|pages, _| {
            View::run((call, function), &at, &CountedPages::new(pages, call), (&mut changes, &mut events))
        });
        if matches!(called, Ok(Ok(_))) {
            self.draft.apply(call, &mut changes);
        } else {
            events.truncate(earlier_events);
            self.draft.count_open_memory(changes.keys.iter().any(|named| named.open.get().is_some()));
        }
        self.draft.events = events;
        Ok(Outcome::Reply(called?.unwrap_or_else(|stop| Reply::Error(stop.to_string().into()))))
    }

    /// Runs a function that reads pages. A page that cannot be read, or is wrong, ends the transaction.
    fn with_pages<T>(
        &mut self,
        function: impl FnOnce(&dyn Source, &mut TreeIds) -> Result<T, Stop>,
    ) -> Result<Result<T, Stop>, E> {
        let (read, failure) = (RefCell::new(&mut self.read), RefCell::new(None));
        let Draft { keys, originals, budget, footprint, ids, expected, cache, .. } = &mut *self.draft;
        let pages = PagesOfRun {
            keys,
            originals: originals.as_ref(),
            budget,
            footprint,
            expected: expected.as_ref(),
            cache: cache.as_deref(),
            read,
            failure,
        };
        let result = function(&pages, ids);
        match (pages.failure.into_inner(), result) {
            (Some(failure), _) => Err(failure),
            _ if budget.is_exceeded() || footprint.is_short() => Err(Failure::long().into()),
            (None, Err(Stop::Damaged)) => Err(damage(Stop::Damaged).into()),
            (None, result) => Ok(result),
        }
    }

    fn write_all(&mut self, writes: Writes) {
        self.draft.keys.reserve(writes.len());
        for (key, entry) in writes {
            self.draft.write(&key, entry.into());
        }
    }

    fn give(&mut self, from: &Bytes, to: &Bytes, remove: bool, replace: bool) -> Result<Outcome, E> {
        let index = self.find(from)?;
        if !DraftBug::GivesOpenCollection.is_planted() {
            self.draft.close(index);
        }
        let Some(entry) = self.draft.keys[index].entry.clone() else { return Ok(Outcome::Absent) };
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
            let writes = given.map_err(damage)?.map_or_else(|| self.copy_lazily((from, &entry), to), Ok)?;
            self.write_all(writes);
        } else {
            self.draft.write(to, Effect::Write { value, user_flags, expiry_ms });
        }
        // Redis removes the target first, so that it is always new.
        self.draft.note(to, [Event::New]);
        if remove {
            self.draft.write(from, Effect::Remove);
            let is_move = space_of(from) != space_of(to);
            self.draft.note(from, [if is_move { Event::MoveFrom } else { Event::RenameFrom }]);
            self.draft.note(to, [if is_move { Event::MoveTo } else { Event::RenameTo }]);
        } else {
            self.draft.note(to, [Event::CopyTo]);
        }
        Ok(Outcome::Changed(true))
    }

    /// Returns the records of a large copy. It shares all pages that no step has written with a stored tree.
    fn copy_lazily(&mut self, (from, entry): (&Bytes, &NewEntry), to: &Bytes) -> Result<Writes, Failure> {
        let Draft { keys, originals: Some(originals), ids, .. } = &mut *self.draft else {
            return Err(Failure::Refused(TOO_LARGE_TO_COPY.into()));
        };
        let head = Head::decode(&entry.value).ok_or_else(|| damage(Stop::Damaged))?;
        let (id, new_id) = (head.paging.as_ref().map_or(0, |paging| paging.id), ids.draw());
        let (here, there) = (partition_of(from), partition_of(to));
        let original = originals.get(&(here, id)).cloned().unwrap_or_else(|| (from.clone(), id));
        originals.insert((there, new_id), original);
        let (mut waiting, mut writes) = (head.pointers().unwrap_or_default(), Writes::new());
        while let Some(Pointer { number, height, .. }) = waiting.pop() {
            if let Some(Key { entry: Some(page), .. }) = keys.get(&page_key(here, id, number)[..]) {
                waiting
                    .extend((height > 0).then(|| Pointer::all_in(&page.value)).flatten().unwrap_or_default());
                writes.push((page_key(there, new_id, number).into(), Some(page.clone().into())));
            }
        }
        writes.extend(collection::attach(to, head, entry, new_id));
        Ok(writes)
    }

    fn set_all_if_absent(&mut self, pairs: &[(Bytes, Bytes)]) -> Result<Outcome, E> {
        for (key, _) in pairs {
            if self.live(key)?.is_some() {
                return Ok(Outcome::Changed(false));
            }
        }
        for (key, value) in pairs {
            let new = self.live(key)?.is_none().then_some(Event::New);
            self.draft.write(key, Effect::Write { value: value.clone(), user_flags: 0, expiry_ms: 0 });
            self.draft.note(key, new.into_iter().chain([Event::Set]));
        }
        Ok(Outcome::Changed(true))
    }

    fn load(&mut self, entries: &[(Bytes, NewEntry)], replace: bool) -> Result<Outcome, E> {
        let mut written = 0;
        for (key, NewEntry { value, user_flags, expiry_ms }) in entries {
            let there = self.live(key)?.is_some();
            if self.draft.at.has_expired(*expiry_ms) || there && !replace {
                continue;
            }
            let (value, user_flags, expiry_ms) = (value.clone(), *user_flags, *expiry_ms);
            self.write_all(collection::load(key, NewEntry { value, user_flags, expiry_ms }));
            self.draft.note(key, (!there).then_some(Event::New));
            self.draft.note(key, [Event::Set]);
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
            let value = match self.live(key)?.map(NewEntry::from) {
                Some(head) if paged::is_paged(head.user_flags) => {
                    self.with_pages(|pages, _| paged::whole(key, &head, pages))?.map_err(damage)?.value
                }
                Some(head) if is_head(head.user_flags) => return Ok(Err(ActionError::WrongType)),
                entry => entry.map(|entry| entry.value).unwrap_or_default(),
            };
            self.draft.budget.spend(value.len() as u64 / 16).map_err(|_| Failure::long())?;
            values.push(value);
        }
        if !self.draft.footprint.keep(values.iter().map(|value| value.len() as u64).max().unwrap_or(0)) {
            return Err(Failure::long().into());
        }
        let there = self.live(to)?.is_some();
        let slices: Vec<&[u8]> = values.iter().map(|value| &value[..]).collect();
        let value = bits::combine(how, &slices);
        let len = value.len() as i64;
        if value.is_empty() && there {
            self.draft.write(to, Effect::Remove);
            self.draft.note(to, [Event::Delete]);
        } else if !value.is_empty() {
            self.draft.write(to, Effect::Write { value: value.into(), user_flags: 0, expiry_ms: 0 });
            self.draft.note(to, (!there).then_some(Event::New));
            self.draft.note(to, [Event::Set]);
        }
        Ok(Ok(Outcome::Integer(len)))
    }
}

#[cfg(test)]
mod draft_tests;
#[cfg(test)]
mod tests;
