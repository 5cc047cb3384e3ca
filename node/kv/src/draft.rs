//! The states of a transaction's keys and pages between its steps: [`Draft`].
//!
//! Invariants: each written record is listed once, in the order of the first writes. A savepoint keeps one
//! former state of each record, however often the steps after it write that record. A collection stays
//! open between the steps, and is encoded when its bytes are needed or the open ones take too much memory.

use std::sync::{Arc, Mutex, PoisonError};

use bytes::Bytes;
use caskade_engine::Flaw;
use caskade_engine::spaces::{TreeId, is_internal};
use xxhash_rust::xxh3::xxh3_128_with_seed;

use crate::budget::{Budget, sized};
use crate::collection::{Open, PAGE_BYTES, PageCache, Source};
use crate::footprint::{DraftMeter, Footprint};
use crate::staging::Originals;
use crate::view::{Changes, Named};
use crate::{At, Call, DraftBug, Effect, Entry, Event, Functions, KeyEvent, KeyMap, Stop};

/// Memory of the open collections above which they are closed.
const OPEN_BYTES_MAX: u64 = 1 << 20;
/// Memory of an open collection beside its nodes.
const OPEN_BYTES: u64 = 768;
/// Memory of a record that a draft knows, up to the end of its commit.
const RECORD_BYTES: u64 = 384;

/// State of a record after the steps executed so far.
#[derive(Clone, Debug, Default)]
pub(super) struct Key {
    pub(super) entry: Option<Entry>,
    pub(super) open: Option<Arc<Open>>,
    /// Its index among the written records.
    place: Option<usize>,
    /// Number of the last savepoint that has its former state.
    saved_in: u64,
}

/// Draws the ids of new trees.
#[derive(Debug)]
pub(super) struct TreeIds {
    /// A number that no other evaluation has whose records are written.
    origin: u128,
    drawn: u64,
}

impl TreeIds {
    pub(super) fn draw(&mut self) -> TreeId {
        self.drawn += 1;
        xxh3_128_with_seed(&self.origin.to_le_bytes(), self.drawn)
    }
}

/// The source of a collection that is only stored.
struct OnlyCache<'a>(Option<&'a PageCache>);

impl Source for OnlyCache<'_> {
    fn page(&self, _: &Bytes) -> Result<Option<Bytes>, Stop> {
        Err(Stop::Damaged)
    }

    fn cache(&self) -> Option<&PageCache> {
        self.0
    }
}

/// Bytes of the written values, and of the answers that are kept until the commit.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Created {
    /// Those of keys, and of the actions on strings.
    pub(super) values: usize,
    /// Those of pages, and of the replies of calls.
    pub(super) elements: usize,
    /// The part of `values` that is the first answer of a key. Whoever has read these values counts them,
    /// too, but only once.
    pub(super) answered: usize,
    /// Number of the keys at the last answer.
    pub(super) answered_keys: usize,
}

/// The state to which [`Draft::roll_back`] returns.
#[derive(Debug)]
struct Savepoint {
    written: usize,
    events: usize,
    created: Created,
    open_bytes: u64,
    /// The records that were written both before and after it. All others can be read again.
    former: Vec<(Bytes, Key)>,
}

/// The pages of one tree that an evaluation is about to read. It shares them with the reader of its pages.
#[derive(Clone, Debug, Default)]
pub struct Expected {
    pages: Arc<Mutex<Vec<Bytes>>>,
    /// Whether walks through ranges name their next pages, too. A reader on another node guesses them itself.
    pub(super) has_ranges: bool,
}

impl Expected {
    /// Creates the list for a reader of the disk.
    pub fn with_ranges() -> Self {
        Self { has_ranges: true, ..Self::default() }
    }

    pub(super) fn set(&self, pages: Vec<Bytes>) {
        *self.pages.lock().unwrap_or_else(PoisonError::into_inner) = pages;
    }

    /// Takes the keys of those that follow this page; none if it is not expected.
    pub fn take_after(&self, page: &Bytes) -> Vec<Bytes> {
        let mut pages = std::mem::take(&mut *self.pages.lock().unwrap_or_else(PoisonError::into_inner));
        pages.iter().position(|key| key == page).map_or_else(Vec::new, |at| pages.split_off(at + 1))
    }
}

/// The uncommitted effects of a transaction, to which [`Draft::step`] adds one step at a time.
#[derive(Debug)]
pub struct Draft {
    pub(super) at: At,
    pub(super) functions: Functions,
    pub(super) keys: KeyMap<Key>,
    pub(super) events: Vec<KeyEvent>,
    pub(super) created: Created,
    pub(super) budget: Budget,
    pub(super) footprint: Footprint,
    /// Bytes of the steps' arguments. Their connection has reserved the memory for writing them.
    pub prepaid_bytes: u64,
    /// Whether a plain string may get pages.
    pub divides_strings: bool,
    /// The decoded pages of its node.
    pub cache: Option<Arc<PageCache>>,
    /// The large copies so far, whose pages the caller has to stage. `None`: it cannot, so they are refused.
    pub originals: Option<Originals>,
    /// Set if the caller reads many pages together faster than one by one.
    pub expected: Option<Expected>,
    pub(super) ids: TreeIds,
    written: Vec<Bytes>,
    /// The keys that may be open, and an upper bound of their memory.
    opened: Vec<Bytes>,
    open_bytes: u64,
    changes: u64,
    savepoint: Option<Savepoint>,
    savepoints: u64,
}

impl Draft {
    /// Creates a draft without effects. The arguments are those of [`conclude_as`](crate::conclude_as).
    pub fn new(origin: u128, functions: Functions, at: At) -> Self {
        Self {
            at,
            functions,
            keys: KeyMap::default(),
            events: Vec::new(),
            created: Created::default(),
            budget: Budget { spent: 0.into(), limit: u64::MAX },
            footprint: Footprint::default(),
            prepaid_bytes: 0,
            divides_strings: false,
            cache: None,
            originals: None,
            expected: None,
            ids: TreeIds { origin, drawn: 0 },
            written: Vec::new(),
            opened: Vec::new(),
            open_bytes: 0,
            changes: 0,
            savepoint: None,
            savepoints: 0,
        }
    }

    /// Returns the cluster time that its next step sees, in milliseconds since 1970.
    pub fn now_ms(&self) -> u64 {
        self.at.now_ms
    }

    /// Returns whether the steps see a stored expiry as passed.
    pub fn has_expired(&self, expiry_ms: u64) -> bool {
        self.at.has_expired(expiry_ms)
    }

    /// Lets the further steps see a later time.
    pub fn advance_to(&mut self, now_ms: u64) {
        self.at.now_ms = self.at.now_ms.max(now_ms);
    }

    /// Lets the further steps fail as [long](crate::Failure::is_long) beyond this cost.
    pub fn set_budget(&mut self, limit: u64) {
        self.budget = Budget { spent: 0.into(), limit };
    }

    /// Lets the further steps ask for their memory, and fail as [long](crate::Failure::is_long) without it.
    pub fn set_meter(&mut self, meter: Arc<dyn DraftMeter>) {
        self.footprint.meter = Some(meter);
    }

    /// Lets a draft without a meter fail in the same way beyond so much memory.
    pub fn limit_memory(&mut self, bytes: u64) {
        self.footprint.bytes_max = Some(bytes);
    }

    /// Returns the memory of the steps that have ended, with one copy of each for a message or a reply.
    pub(super) fn memory_bytes(&self) -> u64 {
        let Created { values, elements, answered, .. } = self.created;
        let created = ((values + elements) as u64).saturating_sub(self.prepaid_bytes);
        (2 * created).saturating_sub(answered as u64)
            + RECORD_BYTES * self.keys.len() as u64
            + if DraftBug::OpenCollectionsAreFree.is_planted() { 0 } else { self.open_bytes }
    }

    /// Returns the cost of the steps since then.
    pub fn spent(&self) -> u64 {
        self.budget.spent.get()
    }

    /// Returns a number that grows with each write.
    pub fn changes(&self) -> u64 {
        self.changes
    }

    /// Returns the keys of the written records, with the pages of closed collections.
    pub fn written(&self) -> &[Bytes] {
        &self.written
    }

    /// Returns the number of the events of all steps so far.
    pub fn event_count(&self) -> usize {
        self.events.len()
    }

    /// Returns the state of a record if a step has written it. The value of a collection may be empty.
    pub fn written_state(&self, key: &[u8]) -> Option<Option<&Entry>> {
        self.keys.get(key).filter(|state| state.place.is_some()).map(|state| state.entry.as_ref())
    }

    /// Sets the savepoint, in the place of an earlier one.
    pub fn save(&mut self) {
        let (written, events, created) = (self.written.len(), self.events.len(), self.created);
        self.savepoint =
            Some(Savepoint { written, events, created, open_bytes: self.open_bytes, former: Vec::new() });
        self.savepoints += 1;
    }

    /// Drops all effects after the savepoint, which stays set.
    pub fn roll_back(&mut self) {
        let Some(savepoint) = &mut self.savepoint else { return };
        if DraftBug::VoidRunStaysInCollection.is_planted() {
            savepoint.former.retain(|(_, state)| state.open.is_none());
        }
        let reopened = savepoint.former.iter().filter(|(_, state)| state.open.is_some());
        self.opened.extend(reopened.map(|(key, _)| key.clone()));
        self.open_bytes = self.open_bytes.max(savepoint.open_bytes);
        self.keys.extend(savepoint.former.drain(..));
        self.written.drain(savepoint.written..).for_each(|key| drop(self.keys.swap_remove(&key)));
        self.events.truncate(savepoint.events);
        self.created = savepoint.created;
    }

    /// Returns the records to write, each key once, and the events of all steps.
    pub fn into_effects(mut self) -> (Vec<(Bytes, Effect)>, Vec<KeyEvent>) {
        self.savepoint = None;
        self.close_all();
        let mut effects = Vec::from_iter(self.written.into_iter().map(|key| (key, Effect::Remove)));
        for key in self.keys.into_values() {
            if let (Some(place), Some(Entry { value, user_flags, expiry_ms, .. })) = (key.place, key.entry) {
                effects[place].1 = Effect::Write { value, user_flags, expiry_ms };
            }
        }
        (effects, self.events)
    }

    /// Notes the stored state of a key, and returns its index.
    pub(super) fn add_read(&mut self, key: &Bytes, entry: Option<Entry>) -> usize {
        self.keys.insert_full(key.clone(), Key { entry, ..Key::default() }).0
    }

    /// Returns the version of a key's record if it is written already, else the version it would get.
    pub(super) fn version(&self, index: usize) -> u64 {
        self.at.version + self.keys[index].place.unwrap_or(self.written.len()) as u64
    }

    /// Writes a record, also one that no step has read.
    pub(super) fn write(&mut self, key: &Bytes, effect: Effect) {
        if effect != Effect::Nothing {
            let entry = self.keys.entry(key.clone());
            let index = entry.index();
            entry.or_default();
            self.write_at(index, effect);
        }
    }

    /// Writes the record with this index. Returns the collection that was open there.
    pub(super) fn write_at(&mut self, index: usize, effect: Effect) -> Option<Arc<Open>> {
        let written = match effect {
            Effect::Nothing => return None,
            Effect::Write { value, user_flags, expiry_ms } => Some((value, user_flags, expiry_ms)),
            Effect::Remove => None,
        };
        let (key, state) = self.keys.get_index_mut(index)?;
        let created = if is_internal(key) { &mut self.created.elements } else { &mut self.created.values };
        if let Some(place) = state.place {
            *created -= state.entry.as_ref().map_or(0, |entry| entry.value.len());
            if let Some(savepoint) = &mut self.savepoint
                && place < savepoint.written
                && state.saved_in != self.savepoints
            {
                savepoint.former.push((key.clone(), state.clone()));
                state.saved_in = self.savepoints;
            }
        }
        let place = *state.place.get_or_insert_with(|| {
            self.written.push(key.clone());
            self.written.len() - 1
        });
        let version = self.at.version + place as u64;
        state.entry =
            written.map(|(value, user_flags, expiry_ms)| Entry { value, user_flags, expiry_ms, version });
        *created += state.entry.as_ref().map_or(0, |entry| entry.value.len());
        self.changes += 1;
        state.open.take()
    }

    /// Takes the changes of a call, and keeps its collections open.
    pub(super) fn apply(&mut self, call: &Call, Changes { keys, written, removed }: &mut Changes) {
        let mut has_open = false;
        for Named { argument, index, open, .. } in keys.iter_mut() {
            let Some(open) = open.get() else { continue };
            let state = &mut self.keys[*index];
            has_open = true;
            if state.open.is_none() {
                self.opened.push(call.args[*argument].clone());
                self.open_bytes +=
                    OPEN_BYTES + 2 * state.entry.as_ref().map_or(0, |it| it.value.len() as u64);
                state.open = (!open.is_changed).then(|| Arc::clone(open));
            }
        }
        for place in written.iter() {
            let Named { index, entry, open, .. } = &mut keys[*place];
            self.write_at(*index, entry.take().into());
            self.keys[*index].open = open.take();
        }
        removed.drain(..).for_each(|(key, entry)| self.write(&key, entry.into()));
        self.count_open_memory(has_open);
        // A map in its head has not reserved memory for its new items: their request has.
        self.open_bytes += if has_open && !written.is_empty() { call.bytes() } else { 0 };
    }

    /// Counts the memory of the present step, if it may stay in open collections: its pages and items.
    pub(super) fn count_open_memory(&mut self, has_open: bool) {
        self.open_bytes += if has_open { self.footprint.step_bytes() } else { 0 };
    }

    /// Closes all collections if they take too much memory.
    pub(super) fn bound_open(&mut self) {
        if self.open_bytes > sized(OPEN_BYTES_MAX, 8 << 10) {
            self.close_all();
        }
    }

    fn close_all(&mut self) {
        for key in std::mem::take(&mut self.opened) {
            self.keys.get_index_of(&key).into_iter().for_each(|index| self.close(index));
        }
        self.open_bytes = 0;
    }

    /// Closes the collection with this index, if it is open. Its records are then up to date.
    pub(super) fn close(&mut self, index: usize) {
        let Some((key, state)) = self.keys.get_index_mut(index) else { return };
        state.open.take_if(|open| !open.is_changed);
        let Some(expiry_ms) = state.open.as_ref().and(state.entry.as_ref()).map(|it| it.expiry_ms) else {
            return;
        };
        let (key, changes) = (key.clone(), self.changes);
        let Some(open) = self.write_at(index, Effect::Remove) else { return };
        let of_key = Flaw::TreeIdOfKey.is_planted().then(|| xxh3_128_with_seed(&key, 0));
        let source = OnlyCache(self.cache.as_deref());
        let collection = Arc::unwrap_or_clone(open).lend((&key, expiry_ms), &source, PAGE_BYTES);
        let mut writes = collection.finish(|| of_key.unwrap_or_else(|| self.ids.draw()));
        self.write_at(index, writes.pop().and_then(|(_, head)| head).into());
        self.keys.reserve(writes.len());
        writes.into_iter().for_each(|(key, entry)| self.write(&key, entry.into()));
        self.changes = changes;
    }

    pub(super) fn note(&mut self, key: &Bytes, events: impl IntoIterator<Item = Event>) {
        self.events.extend(events.into_iter().map(|event| (key.clone(), event)));
    }
}
