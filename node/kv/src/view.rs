//! The keys of a [`Call`] as its function sees and changes them.
//!
//! Invariants: changes stay in the view until the function has returned a reply. A view rejects keys that the
//! call does not name, writes of a call that only reads, and work beyond the limits of one command.

mod equivalent;

use std::cell::{Cell, OnceCell};
use std::sync::Arc;

use bytes::Bytes;
use smallvec::SmallVec;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::budget::{EDIT_COST, page_cost, sized};
use super::call::{Call, Tuning};
use super::collection::{Collection, Kind, Open, PageCache, Source, Writes};
use super::event::{Event, KeyEvent};
use super::expiry::Correction;
use super::footprint::ELEMENT_BYTES;
use super::limit::shrunk;
use super::outcome::{ActionError, NewEntry, Reply};
use super::paged;
use super::stop::Stop;

/// Upper bound of the elements that one command returns, or stores as its result.
// docs/limits.md#collections-and-databases: Elements that one command returns or stores | error; nothing is
// changed
pub const ELEMENTS_MAX: u64 = 1 << 24;
/// Upper bound of the bytes of the pages that one command reads, and so may keep in memory.
// docs/limits.md#collections-and-databases: Pages that one command reads, unless it searches a list | error;
// nothing is changed; use smaller ranges or a scan
pub const PAGES_READ_BYTES_MAX: u64 = 1 << 30;

/// A command. Its arguments begin with its name, and fit its arity.
pub type Function = fn(&[Bytes], &mut View<'_>) -> Result<Reply, Stop>;

/// The lookup of a [`Function`] by the lower-case name of its command.
pub type Functions = fn(&[u8]) -> Option<Function>;

/// The pages of a call. It counts those that the call reads.
pub(super) struct CountedPages<'a> {
    below: &'a dyn Source,
    only_reads: bool,
    read_bytes: Cell<u64>,
    /// Whether the present reads keep nothing, and so do not count.
    is_searching: Cell<bool>,
}

impl<'a> CountedPages<'a> {
    pub(super) fn new(below: &'a dyn Source, call: &Call) -> Self {
        Self { below, only_reads: !call.writes, read_bytes: Cell::new(0), is_searching: Cell::new(false) }
    }
}

impl Source for CountedPages<'_> {
    fn cache(&self) -> Option<&PageCache> {
        self.below.cache()
    }

    fn only_reads(&self) -> bool {
        self.only_reads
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

/// A key that a call names.
#[derive(Debug)]
pub(super) struct Named {
    /// The place of its key among the arguments.
    pub(super) argument: usize,
    /// Its index in the draft.
    pub(super) index: usize,
    /// `None`: the key is absent.
    pub(super) entry: Option<NewEntry>,
    pub(super) open: OnceCell<Arc<Open>>,
    pub(super) is_written: bool,
}

/// The keys of a call, and what its function has done to them.
#[derive(Debug, Default)]
pub(super) struct Changes {
    /// Each key once, in ascending order.
    pub(super) keys: SmallVec<Named, 2>,
    /// The places of the written ones, in the order of their first writes.
    pub(super) written: SmallVec<usize, 2>,
    /// The removals of the pages and alarms of collections that have ended.
    pub(super) removed: Writes,
}

/// The keys of a call, with the changes of its function.
pub struct View<'a> {
    call: &'a Call,
    now_ms: u64,
    correction: Correction,
    value_bytes_max: u64,
    pages: &'a CountedPages<'a>,
    changes: &'a mut Changes,
    events: &'a mut Vec<KeyEvent>,
    /// Number of the random numbers so far.
    draws: u64,
}

impl std::fmt::Debug for View<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("View").field("changes", &self.changes).finish_non_exhaustive()
    }
}

impl<'a> View<'a> {
    /// Runs the function of a call on the live states of its keys. If it stops, `changes` and the new
    /// `events` must be dropped.
    pub(super) fn run(
        (call, function): (&'a Call, Function),
        at: &super::At,
        pages: &'a CountedPages<'a>,
        (changes, events): (&'a mut Changes, &'a mut Vec<KeyEvent>),
    ) -> Result<Reply, Stop> {
        pages.spend(call.args.len() as u64 * sized(EDIT_COST, 0))?;
        let (now_ms, correction, value_bytes_max) =
            (call.time_ms(at.now_ms), at.correction, at.value_bytes_max);
        let mut view = Self { call, now_ms, correction, value_bytes_max, pages, changes, events, draws: 0 };
        function(&call.args, &mut view)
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
    /// began. The value of a collection may be empty: [`View::open`] has its content.
    ///
    /// # Errors
    /// The view lacks the key.
    pub fn get(&self, key: &Bytes) -> Result<Option<&NewEntry>, Stop> {
        Ok(self.changes.keys[self.place(key)?].entry.as_ref())
    }

    #[inline]
    fn place(&self, key: &Bytes) -> Result<usize, Stop> {
        let found = self.changes.keys.binary_search_by(|named| {
            let name = &self.call.args[named.argument];
            if std::ptr::eq(name, key) { std::cmp::Ordering::Equal } else { name.cmp(key) }
        });
        found.map_err(|_| Stop::Missing(key.clone()))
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
        let Named { entry, open, .. } = &self.changes.keys[self.place(key)?];
        let Some(entry) = entry else { return Ok(None) };
        if entry.user_flags != kind.flags() {
            return Err(Stop::wrong_type());
        }
        let open = match open.get() {
            Some(open) => Open::clone(open),
            // A change would have to copy the nodes that the view keeps.
            None if self.call.writes => Open::of_head(key, entry)?,
            None => Open::of_head(key, entry).inspect(|it| drop(open.set(Arc::new(it.clone()))))?,
        };
        Ok(Some(open.lend((key, entry.expiry_ms), self.pages, self.tuning().page_bytes)))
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
        let (place, has_ended) = (self.place(collection.key())?, collection.has_ended());
        let is_new = self.changes.keys[place].entry.is_none();
        if is_new && has_ended {
            return Ok(());
        }
        let (new, ended) = (is_new.then_some(&Event::New), has_ended.then_some(&Event::Delete));
        new.into_iter().chain(events).chain(ended).for_each(|event| self.notify(collection.key(), *event));
        if has_ended {
            // It has no page, and so needs no id. The last record is its head.
            self.changes.removed.append(&mut collection.finish(|| 0));
            self.changes.removed.pop();
            self.write(place, None);
        } else {
            let (user_flags, expiry_ms) = (collection.kind().flags(), collection.expiry_ms);
            self.write(place, Some(NewEntry { value: Bytes::new(), user_flags, expiry_ms }));
            self.changes.keys[place].open = Arc::new(Open::of_changed(collection)).into();
        }
        Ok(())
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
        self.write(self.place(key)?, Some(entry));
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
            self.write(self.place(key)?, None);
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

    fn write(&mut self, place: usize, entry: Option<NewEntry>) {
        let named = &mut self.changes.keys[place];
        (named.entry, named.open) = (entry, OnceCell::new());
        if !std::mem::replace(&mut named.is_written, true) {
            self.changes.written.push(place);
        }
    }
}
