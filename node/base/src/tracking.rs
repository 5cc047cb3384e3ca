//! Client-side caching: the clients of this node that cache values, and the invalidations for them.
//!
//! A client's read is *remembered* before it is sent. A change of the key removes the memory and invalidates
//! the key. When the reply is written and its read is no longer remembered, the key is invalidated after it
//! ([`Tracker::confirm`]): the reply may have the old value. So a client never keeps a value without an
//! invalidation to come. While this node cannot hear of all changes, it remembers nothing.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use bytes::Bytes;
use caskade_engine::slots::{Partition, partition_of};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::Notify;

use crate::databases::name_of;
use crate::pool::kept::{Holder, Kept};

/// Memory of remembered keys, unless that of the node sets a lower bound. Beyond it, keys are invalidated as
/// if they had changed.
const REMEMBERED_BYTES_MAX: usize = 128 << 20;
/// Bytes that a remembered or an invalid key takes beside its own, and that each reader of a key takes.
const KEY_OVERHEAD_BYTES: usize = 192;
const READER_BYTES: usize = 112;
/// Copies of a prefix: its connection, this table, and the calls to the other nodes have them.
const PREFIX_COPIES: usize = 8;
/// Part of a client's keys that is invalidated at once for want of room.
const EVICTED_PARTS: usize = 64;
/// Upper bound of the keys of that part.
const EVICTED_MAX: usize = 64;
/// Bytes of invalid keys that may wait for one client. Beyond them, all keys are invalidated in their place.
const WAITING_BYTES_MAX: usize = 1 << 20;
/// Prefixes of one client.
// docs/limits.md#connections: Prefixes of one client with CLIENT TRACKING BCAST | error
pub const PREFIXES_MAX: usize = 1024;

/// Keys whose cached values are no longer valid.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Invalidation {
    /// These keys: they have changed.
    Keys(Vec<Bytes>),
    /// All keys of these partitions: changes may have been missed.
    Partitions(Vec<Partition>),
    /// All keys: changes may have been missed.
    All,
}

/// Invalidations that a connection has not written yet.
#[derive(Debug, Default)]
pub struct Inbox {
    waiting: Mutex<Invalid>,
    /// The memory of the invalid keys, while there are any. It changes only under the lock of `waiting`.
    memory: Mutex<Option<Holder>>,
    /// Whether there is something to take: read without the lock.
    has_some: AtomicBool,
    is_closed: AtomicBool,
    /// Wakes the connection.
    pub wake: Notify,
    /// Wakes the task that sends them on, if the connection is one of another node.
    relay: Option<Arc<Notify>>,
}

/// Invalid keys of one client.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Invalid {
    /// Whether all keys are invalid.
    pub all: bool,
    /// The keys, unless all are: those of each message, oldest first.
    pub messages: Vec<Vec<Bytes>>,
    /// The same keys, so that none waits twice.
    keys: BTreeSet<Bytes>,
    /// Whether another client has redirected its invalidations here.
    pub is_redirected: bool,
    /// The client whose connection should have got the invalidations, and is gone.
    pub lost_target: Option<u64>,
    bytes: usize,
}

impl Invalid {
    fn add(&mut self, mut keys: Vec<Bytes>) {
        // A key may be a slice of a large buffer, which a client that does not read would keep in memory.
        keys.iter_mut().for_each(|key| *key = Bytes::copy_from_slice(key));
        keys.retain(|key| !self.all && self.keys.insert(key.clone()));
        self.bytes += keys.iter().map(Bytes::len).sum::<usize>();
        self.messages.extend((!keys.is_empty()).then_some(keys));
        if self.bytes > WAITING_BYTES_MAX {
            self.add_all();
        }
    }

    fn add_all(&mut self) {
        (self.all, self.messages, self.keys, self.bytes) = (true, Vec::new(), BTreeSet::new(), 0);
    }
}

impl Inbox {
    /// Creates the inbox for a connection of another node.
    pub fn relayed_by(relay: &Arc<Notify>) -> Self {
        Self { relay: Some(Arc::clone(relay)), ..Self::default() }
    }

    /// Adds the invalid keys of a client of another node; `None`: all keys.
    pub fn add_redirected(&self, kept: &Arc<Kept>, keys: Option<Vec<Bytes>>) {
        self.add(kept, |waiting| {
            waiting.is_redirected = true;
            match keys {
                Some(keys) => waiting.add(keys),
                None => waiting.add_all(),
            }
        });
    }

    /// Notes that the client which should have got the invalidations is gone.
    pub fn lose_target(&self, id: u64) {
        self.change(|waiting| waiting.lost_target = Some(id));
    }

    /// Returns whether the connection has ended.
    pub fn is_closed(&self) -> bool {
        self.is_closed.load(Ordering::Acquire)
    }

    /// Returns whether invalidations wait.
    #[inline]
    pub fn has_some(&self) -> bool {
        self.has_some.load(Ordering::Acquire)
    }

    /// Takes all of them.
    pub fn take(&self) -> Invalid {
        let mut waiting = self.waiting.lock();
        self.has_some.store(false, Ordering::Release);
        *self.memory.lock() = None;
        std::mem::take(&mut *waiting)
    }

    /// Notes that the connection has ended.
    pub fn close(&self) {
        self.is_closed.store(true, Ordering::Release);
    }

    /// Adds invalid keys. Without memory for them, all keys are invalidated in their place.
    fn add(&self, kept: &Arc<Kept>, add: impl FnOnce(&mut Invalid)) {
        self.change(|waiting| {
            add(waiting);
            let bytes = waiting.bytes + KEY_OVERHEAD_BYTES * waiting.keys.len();
            let mut memory = self.memory.lock();
            if !memory.get_or_insert_with(|| kept.of_client()).try_set(bytes) {
                waiting.add_all();
                *memory = None;
            }
        });
    }

    fn change(&self, change: impl FnOnce(&mut Invalid)) {
        let mut waiting = self.waiting.lock();
        change(&mut waiting);
        self.has_some.store(true, Ordering::Release);
        drop(waiting);
        self.relay.as_deref().unwrap_or(&self.wake).notify_one();
    }
}

/// A client that caches values.
#[derive(Debug)]
struct Caching {
    kept: Arc<Kept>,
    inbox: Arc<Inbox>,
    /// Whether it gets invalidations. As in Redis, its reads stay remembered while it does not.
    is_on: bool,
    /// The client that gets the invalidations in its place.
    target: Option<(u64, Arc<Inbox>)>,
    /// Prefixes of the keys of which the client wants all changes; `None`: of the keys that it has read.
    prefixes: Option<BTreeSet<Bytes>>,
    /// Keys that the client is writing, whose invalidations wait for its replies: the number of these writes,
    /// and of the changes that are not reported.
    writing: BTreeMap<Bytes, (usize, usize)>,
    /// Its remembered keys by the time of their first read, and their memory if it were their only reader.
    reads: BTreeSet<(u64, Bytes)>,
    read_bytes: usize,
}

impl Caching {
    /// Returns whether the key has one of the client's prefixes, in whichever database.
    fn wants(&self, key: &Bytes) -> bool {
        self.prefixes.as_ref().is_some_and(|prefixes| prefix_of(key, prefixes).is_some())
    }

    fn forget(&mut self, first_read: u64, key: &Bytes) {
        self.reads.remove(&(first_read, key.clone()));
        self.read_bytes -= key.len() + KEY_OVERHEAD_BYTES;
    }

    fn invalidate(&mut self, mut keys: Vec<Bytes>) {
        keys.retain(|key| self.writing.get_mut(key).map(|(_, changes)| *changes += 1).is_none());
        self.report(&keys);
    }

    /// Reports keys in Redis's messages: one for each prefix, or else one for each key.
    fn report(&self, keys: &[Bytes]) {
        if keys.is_empty() {
            return;
        }
        let Some(prefixes) = &self.prefixes else {
            return self.notify(|waiting| keys.iter().for_each(|key| waiting.add(vec![key.clone()])));
        };
        let mut by_prefix: BTreeMap<Option<&Bytes>, Vec<Bytes>> = BTreeMap::new();
        for key in keys {
            by_prefix.entry(prefix_of(key, prefixes)).or_default().push(key.clone());
        }
        self.notify(|waiting| by_prefix.into_values().for_each(|keys| waiting.add(keys)));
    }

    /// Adds invalidations for the client, or for the one that gets them in its place.
    fn notify(&self, add: impl FnOnce(&mut Invalid)) {
        match &self.target {
            _ if !self.is_on => {}
            Some((id, target)) if target.is_closed() => self.inbox.lose_target(*id),
            Some((_, target)) => target.add(&self.kept, |waiting| {
                waiting.is_redirected = true;
                add(waiting);
            }),
            None => self.inbox.add(&self.kept, add),
        }
    }
}

/// All clients of a node that cache values, and the keys that they have read.
#[derive(Debug, Default)]
pub struct Tracking {
    kept: Arc<Kept>,
    clients: AtomicUsize,
    table: Mutex<Table>,
}

/// A client that has read a key, with the times of its first and last read since the key changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Reader {
    id: u64,
    first: u64,
    last: u64,
}

#[derive(Debug, Default)]
struct Table {
    clients: BTreeMap<u64, Caching>,
    /// Readers of each key, ascending by id. No key is without a reader. Their times are those of `clock`.
    readers: BTreeMap<(Partition, Bytes), Vec<Reader>>,
    memory: Holder,
    keys_max: Option<usize>,
    clock: u64,
    /// Whether this node hears of all changes.
    hears: bool,
    /// Time of the last invalidation that names no keys, by `clock`.
    lost_at: u64,
}

impl Table {
    fn reader(&self, id: u64, key: &Bytes) -> Option<Reader> {
        let readers = self.readers.get(&(partition_of(key), key.clone()))?;
        readers.get(readers.binary_search_by_key(&id, |reader| reader.id).ok()?).copied()
    }

    /// Notes that a client reads a key at the present time.
    fn add(&mut self, id: u64, key: &Bytes) {
        let Some(client) = self.clients.get_mut(&id) else { return };
        let partition = partition_of(key);
        let known = self.readers.get_key_value(&(partition, key.clone())).map(|((_, key), _)| key.clone());
        let added = if known.is_some() { 0 } else { key.len() + KEY_OVERHEAD_BYTES };
        // A slice of the client's read buffer would keep all of that in memory.
        let key = known.unwrap_or_else(|| Bytes::copy_from_slice(key));
        let readers = self.readers.entry((partition, key.clone())).or_insert_with(|| Vec::with_capacity(1));
        match readers.binary_search_by_key(&id, |reader| reader.id) {
            Ok(at) => readers[at].last = self.clock,
            Err(at) => {
                readers.insert(at, Reader { id, first: self.clock, last: self.clock });
                self.memory.set(self.memory.bytes() + added + READER_BYTES);
                client.read_bytes += key.len() + KEY_OVERHEAD_BYTES;
                client.reads.insert((self.clock, key));
            }
        }
    }

    /// Forgets that a client has read a key, without an invalidation.
    fn forget(&mut self, id: u64, key: &Bytes) {
        let place = (partition_of(key), key.clone());
        let Some(readers) = self.readers.get_mut(&place) else { return };
        let Ok(at) = readers.binary_search_by_key(&id, |reader| reader.id) else { return };
        let first = readers.remove(at).first;
        let mut freed = READER_BYTES;
        if readers.is_empty() {
            self.readers.remove(&place);
            freed += key.len() + KEY_OVERHEAD_BYTES;
        } else {
            readers.shrink_to(2 * readers.len());
        }
        self.memory.set(self.memory.bytes() - freed);
        if let Some(client) = self.clients.get_mut(&id) {
            client.forget(first, key);
        }
    }

    /// Invalidates a key for its readers.
    fn remove(&mut self, place: &(Partition, Bytes)) {
        let Some(readers) = self.readers.remove(place) else { return };
        let key = &place.1;
        self.memory.set(self.memory.bytes() - key.len() - KEY_OVERHEAD_BYTES - READER_BYTES * readers.len());
        for reader in readers {
            if let Some(client) = self.clients.get_mut(&reader.id) {
                client.forget(reader.first, key);
                client.invalidate(vec![key.clone()]);
            }
        }
    }

    fn invalidate_all(&mut self) {
        self.note_loss();
        self.readers.clear();
        self.memory.set(0);
        for client in self.clients.values_mut() {
            client.reads.clear();
            client.read_bytes = 0;
            client.notify(Invalid::add_all);
        }
    }

    fn note_loss(&mut self) {
        self.clock += 1;
        self.lost_at = self.clock;
    }

    /// Returns whether a read of the key at this time leads to an invalidation when the key changes.
    fn will_report(&self, id: u64, client: &Caching, key: &Bytes, read_at: u64) -> bool {
        if client.prefixes.is_some() {
            return !client.wants(key) || self.hears && self.lost_at <= read_at;
        }
        self.reader(id, key).is_some_and(|reader| reader.first <= read_at)
    }

    fn invalidate_keys(&mut self, keys: &[Bytes]) {
        keys.iter().for_each(|key| self.remove(&(partition_of(key), key.clone())));
        for client in self.clients.values_mut().filter(|client| client.prefixes.is_some()) {
            client.invalidate(keys.iter().filter(|key| client.wants(key)).cloned().collect());
        }
    }

    fn invalidate_partition(&mut self, partition: Partition) {
        let of_it = self.readers.range((partition, Bytes::new())..(partition + 1, Bytes::new()));
        let keys: Vec<_> = of_it.map(|(key, _)| key.clone()).collect();
        keys.iter().for_each(|key| self.remove(key));
    }

    fn is_overfull(&self) -> bool {
        let bytes = self.memory.bytes();
        bytes > REMEMBERED_BYTES_MAX
            || !self.memory.may_have(bytes)
            || self.keys_max.is_some_and(|max| self.readers.len() > max)
    }

    /// Invalidates the oldest keys of the client that has the most, until the others are within the bounds.
    fn make_room(&mut self) {
        while self.is_overfull() {
            let largest = self.clients.values().max_by_key(|client| client.read_bytes);
            let Some(reads) = largest.map(|client| &client.reads).filter(|it| !it.is_empty()) else { return };
            // Several keys at once, so that not every read searches the clients.
            let oldest = reads.iter().take((reads.len() / EVICTED_PARTS).clamp(1, EVICTED_MAX));
            let oldest = Vec::from_iter(oldest.map(|(_, key)| (partition_of(key), key.clone())));
            oldest.iter().for_each(|place| self.remove(place));
        }
    }
}

impl Tracking {
    /// Creates a table whose keys, prefixes and invalidations count as kept state.
    pub fn within(kept: &Arc<Kept>) -> Self {
        let table = Table { memory: kept.of_table(), ..Table::default() };
        Self { kept: Arc::clone(kept), clients: AtomicUsize::new(0), table: Mutex::new(table) }
    }

    /// Returns whether no client caches values.
    #[inline]
    pub fn is_idle(&self) -> bool {
        self.count() == 0
    }

    /// Returns the number of clients that cache values.
    pub fn count(&self) -> usize {
        self.clients.load(Ordering::Acquire)
    }

    /// Returns the prefixes of which clients want the changes, without those that begin with another.
    pub fn prefixes(&self) -> BTreeSet<Bytes> {
        let table = self.table.lock();
        shortest(
            table.clients.values().flat_map(|client| client.prefixes.iter().flatten()).cloned().collect(),
        )
    }

    /// Returns the number of the remembered keys, and that of their readers together.
    pub fn remembered(&self) -> (usize, usize) {
        let table = self.table.lock();
        (table.readers.len(), table.readers.values().map(Vec::len).sum())
    }

    /// Bounds the number of the remembered keys. Further ones are invalidated as if they had changed.
    pub fn set_keys_max(&self, keys_max: Option<usize>) {
        let mut table = self.table.lock();
        table.keys_max = keys_max;
        table.make_room();
    }

    /// Invalidates keys for the clients that have cached them.
    pub fn invalidate(&self, invalid: &Invalidation) {
        if self.is_idle() && *invalid != Invalidation::All {
            return;
        }
        let mut table = self.table.lock();
        match invalid {
            Invalidation::Keys(keys) => table.invalidate_keys(keys),
            Invalidation::Partitions(partitions) => {
                table.note_loss();
                partitions.iter().for_each(|partition| table.invalidate_partition(*partition));
                let with_prefixes = table.clients.values().filter(|client| client.prefixes.is_some());
                with_prefixes.for_each(|client| client.notify(Invalid::add_all));
            }
            Invalidation::All => table.invalidate_all(),
        }
    }

    /// Remembers no reads until [`Tracking::resume`], since this node may not hear of all changes.
    pub fn suspend(&self) {
        self.table.lock().hears = false;
    }

    /// Invalidates everything and remembers no reads until [`Tracking::resume`]: changes have been missed.
    pub fn lose(&self) {
        let mut table = self.table.lock();
        table.hears = false;
        table.invalidate_all();
    }

    /// Remembers reads from now on: this node hears of all changes.
    pub fn resume(&self) {
        let mut table = self.table.lock();
        if !std::mem::replace(&mut table.hears, true) {
            table.note_loss();
        }
    }
}

/// Returns the prefixes that do not begin with another one.
pub fn shortest(mut prefixes: Vec<Bytes>) -> BTreeSet<Bytes> {
    prefixes.sort_unstable();
    prefixes.dedup_by(|longer, shorter| longer.starts_with(shorter));
    prefixes.into_iter().collect()
}

/// Returns the prefix of a key's name. No prefix may begin with another one, except with the empty one.
pub fn prefix_of<'p>(key: &[u8], prefixes: &'p BTreeSet<Bytes>) -> Option<&'p Bytes> {
    let name = name_of(key);
    let nearest = prefixes.range::<[u8], _>((Bound::Unbounded, Bound::Included(name))).next_back();
    prefixes.first().into_iter().chain(nearest).find(|prefix| name.starts_with(prefix))
}

/// Returns the memory of a client's prefixes.
pub fn memory_of(prefixes: &BTreeSet<Bytes>) -> usize {
    prefixes.iter().map(|prefix| PREFIX_COPIES * prefix.len() + KEY_OVERHEAD_BYTES).sum()
}

/// A client that caches values, as its connection holds it. Dropping it ends the invalidations.
#[derive(Debug)]
pub struct Tracker {
    tracking: Arc<Tracking>,
    id: u64,
}

impl Tracker {
    /// Begins to track what a client caches. `inbox` is that of its connection, `target` the client to which
    /// its invalidations go instead.
    pub fn new(tracking: &Arc<Tracking>, id: u64, inbox: Arc<Inbox>) -> Self {
        let caching = Caching {
            kept: Arc::clone(&tracking.kept),
            inbox,
            is_on: true,
            target: None,
            prefixes: None,
            writing: BTreeMap::new(),
            reads: BTreeSet::new(),
            read_bytes: 0,
        };
        tracking.table.lock().clients.insert(id, caching);
        tracking.clients.fetch_add(1, Ordering::AcqRel);
        Self { tracking: Arc::clone(tracking), id }
    }

    /// Sets the client that gets the invalidations, and the prefixes of the keys of which all changes are
    /// wanted (`None`: of the keys that the client reads).
    pub fn configure(&self, target: Option<(u64, Arc<Inbox>)>, prefixes: Option<BTreeSet<Bytes>>) {
        if let Some(caching) = self.tracking.table.lock().clients.get_mut(&self.id) {
            (caching.target, caching.prefixes) = (target, prefixes);
        }
    }

    /// Ends the invalidations for the client, or begins them again.
    pub fn switch(&self, is_on: bool) {
        let mut table = self.tracking.table.lock();
        if let Some(caching) = table.clients.get_mut(&self.id).filter(|caching| caching.is_on != is_on) {
            caching.is_on = is_on;
            caching.target = None;
            caching.prefixes = None;
            caching.writing.clear();
            self.tracking.clients.fetch_add(if is_on { 1 } else { usize::MAX }, Ordering::AcqRel);
        }
    }

    /// Returns whether the client that should get the invalidations is gone.
    pub fn has_lost_target(&self) -> bool {
        let table = self.tracking.table.lock();
        let target = table.clients.get(&self.id).and_then(|client| client.target.as_ref());
        target.is_some_and(|(_, inbox)| inbox.is_closed())
    }

    /// Remembers that the client reads these keys now. Returns the time of the read, for
    /// [`Tracker::confirm`].
    pub fn remember(&self, keys: &[Bytes]) -> u64 {
        let mut table = self.tracking.table.lock();
        table.clock += 1;
        let now = table.clock;
        let has_prefixes = table.clients.get(&self.id).is_some_and(|client| client.prefixes.is_some());
        if table.hears && !has_prefixes {
            keys.iter().for_each(|key| table.add(self.id, key));
            table.make_room();
        }
        now
    }

    /// Takes back [`Tracker::remember`] for keys that the client has not read after all.
    pub fn forget(&self, keys: &[Bytes], read_at: u64) {
        let mut table = self.tracking.table.lock();
        for key in keys {
            if table.reader(self.id, key) == Some(Reader { id: self.id, first: read_at, last: read_at }) {
                table.forget(self.id, key);
            }
        }
    }

    /// Returns the writer of a command that may change these keys.
    pub fn writer(&self, keys: Vec<Bytes>) -> Writer {
        Writer { tracking: Arc::clone(&self.tracking), id: self.id, keys }
    }

    /// Invalidates those of the keys whose read at this time will lead to no invalidation. Call it after the
    /// reply was written.
    pub fn confirm(&self, keys: &[Bytes], read_at: u64) {
        let table = self.tracking.table.lock();
        let Some(client) = table.clients.get(&self.id) else { return };
        let unsure = keys.iter().filter(|key| !table.will_report(self.id, client, key, read_at));
        client.report(&Vec::from_iter(unsure.cloned()));
    }
}

/// The keys that a command of a client may change. While it runs, their invalidations wait for its reply.
#[derive(Clone, Debug)]
pub struct Writer {
    tracking: Arc<Tracking>,
    id: u64,
    keys: Vec<Bytes>,
}

impl Writer {
    /// Returns the keys.
    pub fn keys(&self) -> &[Bytes] {
        &self.keys
    }

    /// Notes that the command begins, or is tried again.
    pub fn begin(&self) {
        if let Some(client) = self.tracking.table.lock().clients.get_mut(&self.id) {
            self.keys.iter().for_each(|key| client.writing.entry(key.clone()).or_default().0 += 1);
        }
    }

    /// Notes the end of the command or of a try, and reports the changes since its begin. Without
    /// `reports_all`, one change of each key counts as the command's own, and is left out.
    pub fn end(&self, reports_all: bool) {
        let mut table = self.tracking.table.lock();
        let Some(client) = table.clients.get_mut(&self.id) else { return };
        let mut due = Vec::new();
        for key in &self.keys {
            let Some((writes, changes)) = client.writing.get_mut(key) else { continue };
            *writes -= 1;
            *changes = changes.saturating_sub(usize::from(!reports_all));
            // The writes that are still in flight may have made as many changes.
            if *changes > if reports_all { 0 } else { *writes } {
                *changes = 0;
                due.push(key.clone());
            }
            if *writes == 0 {
                client.writing.remove(key);
            }
        }
        client.report(&due);
    }
}

impl Drop for Tracker {
    fn drop(&mut self) {
        self.switch(false);
        let client = self.tracking.table.lock().clients.remove(&self.id);
        // One lock for each key, so that the writes of other clients do not wait for all of them.
        for (_, key) in client.into_iter().flat_map(|client| client.reads) {
            self.tracking.table.lock().forget(self.id, &key);
        }
    }
}

#[cfg(test)]
mod tests;
