//! The keys of a [`Call`] as its function sees and changes them.
//!
//! Invariants: changes stay in the view until the function has returned a reply. A view rejects keys that the
//! call does not name, writes of a call that only reads, and work beyond the limits of one command.

mod equivalent;
pub(crate) mod series;

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;

use bytes::Bytes;
use caskade_engine::Flaw;
use caskade_engine::spaces::TreeId;
use xxhash_rust::xxh3::{xxh3_64_with_seed, xxh3_128_with_seed};

use self::series::Series;
use super::budget::{EDIT_COST, page_cost, sized};
use super::call::{Call, Tuning};
use super::collection::{Collection, Kind, Source, Writes};
use super::event::{Event, KeyEvent};
use super::expiry::Correction;
use super::footprint::ELEMENT_BYTES;
use super::limit::shrunk;
use super::outcome::{ActionError, NewEntry, Reply};
use super::paged;
use super::stop::Stop;
use crate::tree::InnerPages;

/// Upper bound of the elements that one command returns, or stores as its result.
pub const ELEMENTS_MAX: u64 = 1 << 24;
/// Upper bound of the bytes of the pages that one command reads, and so may keep in memory.
pub const PAGES_READ_BYTES_MAX: u64 = 1 << 30;

/// A command. Its arguments begin with its name, and fit its arity.
pub type Function = fn(&[Bytes], &mut View<'_>) -> Result<Reply, Stop>;

/// The lookup of a [`Function`] by the lower-case name of its command.
pub type Functions = fn(&[u8]) -> Option<Function>;

/// Draws the ids of new trees.
#[derive(Debug)]
pub(super) struct TreeIds {
    /// A number that no other evaluation has whose records are written.
    origin: u128,
    drawn: u64,
}

impl TreeIds {
    pub(super) fn new(origin: u128) -> Self {
        Self { origin, drawn: 0 }
    }

    pub(super) fn draw(&mut self) -> TreeId {
        self.drawn += 1;
        xxh3_128_with_seed(&self.origin.to_le_bytes(), self.drawn)
    }
}

/// The pages of a call: those that it has written, over those of its transaction.
pub(super) struct Overlay<'a> {
    below: &'a dyn Source,
    /// Records that are no keys of clients.
    written: RefCell<BTreeMap<Bytes, Option<NewEntry>>>,
    read_bytes: Cell<u64>,
    /// Whether the present reads keep nothing, and so do not count.
    is_searching: Cell<bool>,
}

impl<'a> Overlay<'a> {
    pub(super) fn new(below: &'a dyn Source) -> Self {
        Self { below, written: RefCell::default(), read_bytes: Cell::new(0), is_searching: Cell::new(false) }
    }
}

impl Source for Overlay<'_> {
    fn inner_pages(&self) -> Option<&InnerPages> {
        self.below.inner_pages()
    }

    fn reads_batches(&self) -> bool {
        self.below.reads_batches()
    }

    fn reads_ranges(&self) -> bool {
        self.below.reads_ranges()
    }

    fn expect(&self, pages: Vec<Bytes>) {
        self.below.expect(pages);
    }

    fn spend(&self, cost: u64) -> Result<(), Stop> {
        self.below.spend(cost)
    }

    fn reserve_memory(&self, bytes: u64) -> Result<(), Stop> {
        self.below.reserve_memory(bytes)
    }

    fn page(&self, key: &Bytes) -> Result<Option<Bytes>, Stop> {
        if let Some(written) = self.written.borrow().get(key) {
            return Ok(written.as_ref().map(|entry| entry.value.clone()));
        }
        // Checked before the read, so that an element of any size can be read.
        if self.read_bytes.get() > shrunk(PAGES_READ_BYTES_MAX) {
            return Err(Stop::too_large());
        }
        let page = self.below.page(key)?;
        let bytes = page.as_ref().map_or(0, Bytes::len);
        self.spend(page_cost(bytes))?;
        if !self.is_searching.get() {
            self.read_bytes.set(self.read_bytes.get() + bytes as u64);
        }
        Ok(page)
    }
}

/// The keys of a call, with the changes of its function.
pub struct View<'a> {
    call: &'a Call,
    now_ms: u64,
    correction: Correction,
    value_bytes_max: u64,
    pages: &'a Overlay<'a>,
    ids: &'a mut TreeIds,
    /// `None`: the key is absent.
    entries: BTreeMap<Bytes, Option<NewEntry>>,
    written: Vec<Bytes>,
    events: Vec<KeyEvent>,
    /// Number of the random numbers so far.
    draws: u64,
    series: Option<Box<Series<'a>>>,
}

impl std::fmt::Debug for View<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("View").field("entries", &self.entries).finish_non_exhaustive()
    }
}

impl<'a> View<'a> {
    /// Creates the view of a call on the live states of its keys.
    pub(super) fn new(
        call: &'a Call,
        entries: BTreeMap<Bytes, Option<NewEntry>>,
        at: &super::At,
        pages: &'a Overlay<'a>,
        ids: &'a mut TreeIds,
    ) -> Self {
        let (now_ms, value_bytes_max) = (call.time_ms(at.now_ms), at.value_bytes_max);
        let (correction, (written, events, draws, series)) = (at.correction, Default::default());
        Self {
            call,
            now_ms,
            correction,
            value_bytes_max,
            pages,
            ids,
            entries,
            written,
            events,
            draws,
            series,
        }
    }

    /// Runs the function of its call.
    pub(super) fn run(&mut self, function: Function) -> Result<Reply, Stop> {
        self.pages.spend(self.call.args.len() as u64 * sized(EDIT_COST, 0))?;
        function(&self.call.args, self)
    }

    /// Returns the final states of the changed records, keys of clients first, and the events.
    pub(super) fn end(mut self) -> (Writes, Vec<KeyEvent>) {
        let mut writes: Writes =
            self.written.iter().filter_map(|key| self.entries.remove_entry(key)).collect();
        writes.extend(self.pages.written.take());
        (writes, self.events)
    }

    /// Returns cluster time, in milliseconds since 1970. It stands still during a command.
    pub fn now_ms(&self) -> u64 {
        self.now_ms
    }

    /// Returns the same moment as Unix time, which clients name and see.
    pub fn unix_ms(&self) -> u64 {
        self.correction.to_unix_ms(self.now_ms)
    }

    /// Returns the distance between the two.
    pub fn correction(&self) -> Correction {
        self.correction
    }

    /// Returns the settings of the call.
    pub fn tuning(&self) -> Tuning {
        self.call.tuning
    }

    /// Returns a random number below `bound`, or 0. Every evaluation of the call gets the same numbers.
    pub fn random_below(&mut self, bound: u64) -> u64 {
        self.draws += 1;
        let random = xxh3_64_with_seed(&self.draws.to_le_bytes(), self.call.seed);
        ((u128::from(random) * u128::from(bound)) >> u64::BITS) as u64
    }

    /// Returns the record of a key of any type; `None` if it is absent, or had expired when the command
    /// began.
    ///
    /// # Errors
    /// The view lacks the key.
    pub fn get(&self, key: &Bytes) -> Result<Option<&NewEntry>, Stop> {
        self.check_all_stored()?;
        self.stored(key)
    }

    /// Returns the record of a key. In a series, the value of a head may be outdated.
    fn stored(&self, key: &Bytes) -> Result<Option<&NewEntry>, Stop> {
        self.entries.get(key).map(Option::as_ref).ok_or_else(|| Stop::Missing(key.clone()))
    }

    /// Returns the record of a string.
    ///
    /// # Errors
    /// The view lacks the key, or it has another type.
    pub fn string(&self, key: &Bytes) -> Result<Option<&NewEntry>, Stop> {
        match self.get(key)? {
            Some(entry) if super::is_head(entry.user_flags) => Err(Stop::wrong_type()),
            entry => Ok(entry),
        }
    }

    /// Returns a string as a plain one, also if it is in pages.
    pub fn whole_string(&self, key: &Bytes) -> Result<Option<NewEntry>, Stop> {
        match self.get(key)? {
            Some(head) if paged::is_paged(head.user_flags) => paged::whole(key, head, self.pages).map(Some),
            _ => Ok(self.string(key)?.cloned()),
        }
    }

    /// Announces that the command will return so many elements, or do as much work.
    pub fn announce(&self, elements: u64) -> Result<(), Stop> {
        self.pages.spend(elements.saturating_mul(super::budget::ITEM_COST))?;
        self.pages.reserve_memory(elements.saturating_mul(ELEMENT_BYTES))
    }

    /// Announces memory that the command is about to allocate beside its pages and elements.
    pub fn keep(&self, bytes: u64) -> Result<(), Stop> {
        self.pages.reserve_memory(bytes)
    }

    /// Runs a walk that keeps no element, and so may read any number of pages.
    pub fn search<T>(&self, walk: impl FnOnce() -> T) -> T {
        self.pages.is_searching.set(true);
        let found = walk();
        self.pages.is_searching.set(false);
        found
    }

    /// Opens the collection of a key; `None` if the key is absent. Its changes count once it is saved. Of two
    /// that are open on one key, only the one that was opened after the last save may be used further.
    ///
    /// # Errors
    /// The view lacks the key, or it has another type.
    pub fn open(&self, key: &Bytes, kind: Kind) -> Result<Option<Collection<'a>>, Stop> {
        match self.stored(key)? {
            None => Ok(None),
            Some(entry) if entry.user_flags != kind.flags() => Err(Stop::wrong_type()),
            Some(_) if let Some(unsaved) = self.open_unsaved() => unsaved.map(Some),
            Some(entry) => Collection::open(key, entry, self.pages, self.tuning().page_bytes).map(Some),
        }
    }

    /// Opens the collection of a key, or an empty one if the key is absent.
    ///
    /// # Errors
    /// The view lacks the key, or it has another type.
    pub fn open_or_create(&self, key: &Bytes, kind: Kind) -> Result<Collection<'a>, Stop> {
        Ok(self.open(key, kind)?.unwrap_or_else(|| self.create(key, kind)))
    }

    /// Returns an empty collection without expiry. When it is saved, it replaces whatever the key has.
    pub fn create(&self, key: &Bytes, kind: Kind) -> Collection<'a> {
        Collection::new(key, kind, self.pages, self.tuning().page_bytes)
    }

    /// Writes a changed collection. Notes [`Event::New`] if its key was absent, then these events, and then
    /// [`Event::Delete`] if it has ended. Does nothing for an empty collection whose key is absent.
    ///
    /// # Errors
    /// The view lacks the key, or the call only reads.
    pub fn save(&mut self, collection: Collection<'_>, events: &[Event]) -> Result<(), Stop> {
        self.check_may_write()?;
        self.save_expired(collection, events)
    }

    /// Saves a collection from which expired elements were removed. A call that only reads may do so: it must
    /// not reply that they are absent before their removal is published (R13).
    ///
    /// # Errors
    /// The view lacks the key.
    pub fn save_expired(&mut self, collection: Collection<'_>, events: &[Event]) -> Result<(), Stop> {
        let (key, has_ended) = (collection.key().clone(), collection.has_ended());
        let stored = self.stored(&key)?.map(|entry| (entry.user_flags, entry.expiry_ms));
        let is_new = stored.is_none();
        if is_new && has_ended {
            return Ok(());
        }
        let (new, ended) = (is_new.then_some(&Event::New), has_ended.then_some(&Event::Delete));
        new.into_iter().chain(events).chain(ended).for_each(|event| self.notify(&key, *event));
        let may_wait = !has_ended && stored == Some((collection.kind().flags(), collection.expiry_ms));
        self.keep_or_write(collection, may_wait)
    }

    fn write_collection(&mut self, collection: Collection<'_>) {
        let pages = self.write_head(collection);
        self.pages.written.borrow_mut().extend(pages);
    }

    /// Writes the head of a collection, and returns its other records.
    fn write_head(&mut self, collection: Collection<'_>) -> Writes {
        let of_key = Flaw::TreeIdOfKey.is_planted().then(|| xxh3_128_with_seed(collection.key(), 0));
        let mut writes = collection.finish(|| of_key.unwrap_or_else(|| self.ids.draw()));
        if let Some((key, head)) = writes.pop() {
            self.write(&key, head);
        }
        writes
    }

    /// Writes a string, and notes [`Event::New`] if its key was absent.
    ///
    /// # Errors
    /// The view lacks the key, the call only reads, or the value is too long.
    pub fn put(&mut self, key: &Bytes, entry: NewEntry) -> Result<(), Stop> {
        if entry.value.len() as u64 > self.value_bytes_max {
            return Err(format!("ERR {}", ActionError::TooLong).into());
        }
        if self.get(key)?.is_none() {
            self.notify(key, Event::New);
        }
        self.check_may_write()?;
        self.write(key, Some(entry));
        Ok(())
    }

    /// Removes a key of any type. Returns whether it was present.
    ///
    /// # Errors
    /// The view lacks the key, or the call only reads.
    pub fn remove(&mut self, key: &Bytes) -> Result<bool, Stop> {
        let is_present = self.get(key)?.is_some();
        if is_present {
            self.check_may_write()?;
            self.write(key, None);
        }
        Ok(is_present)
    }

    /// Notes an event of a changed key. Clients are notified when the change is published.
    pub fn notify(&mut self, key: &Bytes, event: Event) {
        self.events.push((key.clone(), event));
    }

    fn check_may_write(&self) -> Result<(), Stop> {
        let text = "ERR internal error: a command that only reads has written; nothing was changed";
        if self.call.writes { Ok(()) } else { Err(text.into()) }
    }

    fn write(&mut self, key: &Bytes, entry: Option<NewEntry>) {
        self.entries.insert(key.clone(), entry);
        self.written.push(key.clone());
    }
}
