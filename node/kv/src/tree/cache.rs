//! Keeps the decoded pages that a node uses again and again.
//!
//! Invariant: an entry is found only by a pointer with its checksum and totals, so no write has to remove it.
//! A page enters at its second miss in a row of its place. So a key that exceeds the cache displaces little.
//! An inner page, which many lookups share, takes a free place at once while half of the memory is free.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicU64, AtomicUsize};
use std::sync::{Mutex, MutexGuard, OnceLock, PoisonError};

use caskade_engine::spaces::TreeId;

use super::node::Node;
use super::pages::Pointer;

/// Upper bound of the places. Each page has one among them.
const CACHED_PAGES_MAX: usize = 1 << 14;
/// Upper bound of the bytes of a cached page.
const CACHED_BYTES_MAX: usize = 4 << 10;
/// Memory of an entry with a leaf of the usual size.
const USUAL_BYTES: u64 = 2 << 10;

#[derive(Debug)]
struct Cached {
    id: TreeId,
    pointer: Pointer,
    node: Node,
}

impl Cached {
    fn memory_bytes(&self) -> u64 {
        (size_of::<Self>() + self.node.memory_bytes()) as u64
    }
}

#[derive(Debug, Default)]
struct Place {
    cached: Option<Box<Cached>>,
    /// The name of the page that was last missed here, unless a hit has followed.
    missed: Option<usize>,
}

/// The decoded pages of one node.
#[derive(Debug)]
pub struct PageCache {
    places: OnceLock<Box<[Mutex<Place>]>>,
    bytes: AtomicU64,
    bytes_max: AtomicU64,
    /// Counts the places that it has emptied to make room.
    hand: AtomicUsize,
}

/// Ids are hashes. The pages of one tree get neighbouring places, and so do not displace each other.
fn name_of(id: TreeId, pointer: &Pointer) -> usize {
    (id as usize).wrapping_add(pointer.number as usize)
}

impl PageCache {
    /// Creates a cache that may have so much memory.
    pub fn new(bytes_max: u64) -> Self {
        Self { places: OnceLock::new(), bytes: 0.into(), bytes_max: bytes_max.into(), hand: 0.into() }
    }

    /// Returns the memory of its entries.
    pub fn bytes(&self) -> u64 {
        self.bytes.load(Relaxed)
    }

    /// Changes the memory that it may have.
    pub fn resize(&self, bytes_max: u64) {
        self.bytes_max.store(bytes_max, Relaxed);
        self.trim();
    }

    fn trim(&self) {
        while self.bytes() > self.bytes_max.load(Relaxed) {
            self.set(&mut self.lock(self.hand.fetch_add(1, Relaxed) % CACHED_PAGES_MAX), None);
        }
    }

    fn lock(&self, index: usize) -> MutexGuard<'_, Place> {
        let places = self.places.get_or_init(|| (0..CACHED_PAGES_MAX).map(|_| Mutex::default()).collect());
        places[index].lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The places in use are a power of two, so that a small change of the size moves no page.
    fn place(&self, name: usize) -> MutexGuard<'_, Place> {
        let places = (self.bytes_max.load(Relaxed) / USUAL_BYTES).clamp(1, CACHED_PAGES_MAX as u64);
        self.lock(name & ((1 << places.ilog2()) - 1))
    }

    fn set(&self, place: &mut Place, cached: Option<Cached>) {
        self.bytes.fetch_add(cached.as_ref().map_or(0, Cached::memory_bytes), Relaxed);
        let former = std::mem::replace(&mut place.cached, cached.map(Box::new));
        self.bytes.fetch_sub(former.map_or(0, |it| it.memory_bytes()), Relaxed);
    }

    /// Calls `read` with the node that a pointer names, if it has that node.
    pub(super) fn look<T>(&self, id: TreeId, pointer: &Pointer, read: impl FnOnce(&Node) -> T) -> Option<T> {
        let place = &mut *self.place(name_of(id, pointer));
        let cached = place.cached.as_ref().filter(|it| it.id == id && it.pointer == *pointer)?;
        place.missed = None;
        Some(read(&cached.node))
    }

    /// Notes a miss of a page with so many bytes. Returns whether the page should enter.
    pub(super) fn note_miss(&self, id: TreeId, pointer: &Pointer, bytes: usize) -> bool {
        let name = name_of(id, pointer);
        bytes <= CACHED_BYTES_MAX && {
            let mut place = self.place(name);
            let has_room = place.cached.is_none() && self.bytes() < self.bytes_max.load(Relaxed) / 2;
            place.missed.replace(name) == Some(name) || pointer.height > 0 && has_room
        }
    }

    /// Takes a node that fits its pointer.
    pub(super) fn insert(&self, id: TreeId, pointer: Pointer, node: Node) {
        self.set(&mut self.place(name_of(id, &pointer)), Some(Cached { id, pointer, node }));
        self.trim();
    }

    /// Takes the new content of a page, if it has an older one.
    pub(super) fn update(&self, id: TreeId, pointer: Pointer, node: Node) {
        let mut place = self.place(name_of(id, &pointer));
        if place.cached.as_ref().is_some_and(|it| it.id == id && it.pointer.number == pointer.number) {
            let fits = node.page_len() <= CACHED_BYTES_MAX;
            self.set(&mut place, fits.then_some(Cached { id, pointer, node }));
            drop(place);
            self.trim();
        }
    }
}
