//! Keeps decoded inner pages for lookups of single items.
//!
//! Invariant: an entry is found only by a pointer with its checksum and totals, so no write has to remove it.

use std::sync::{Mutex, PoisonError};

use bytes::Bytes;
use caskade_engine::spaces::{TreeId, page_key};

use super::node::{Inner, Node};
use super::pages::{Pages, Pointer};
use crate::Stop;
use crate::budget::page_cost;

/// Number of the entries. Each page has one place among them.
const CACHED_PAGES: usize = 1024;
/// Upper bound of the bytes of a cached page.
const CACHED_BYTES_MAX: usize = 4 << 10;

#[derive(Debug)]
struct Cached {
    id: TreeId,
    pointer: Pointer,
    bytes: usize,
    inner: Inner,
}

/// The inner pages that one node has read lately.
#[derive(Debug)]
pub struct InnerPages(Box<[Mutex<Option<Box<Cached>>>]>);

impl Default for InnerPages {
    fn default() -> Self {
        Self((0..CACHED_PAGES).map(|_| Mutex::default()).collect())
    }
}

impl InnerPages {
    /// Calls `search` with the inner node that a pointer names. It costs the same budget if it is cached.
    pub(super) fn search<T>(
        &self,
        pages: &Pages<'_>,
        pointer: Pointer,
        search: impl FnOnce(&Inner) -> T,
    ) -> Result<T, Stop> {
        let name =
            (pages.id ^ pages.id >> 64) as u64 ^ pointer.number << 20 ^ u64::from(pages.partition) << 10;
        let place = &self.0[xxhash_rust::xxh3::xxh3_64(&name.to_le_bytes()) as usize % CACHED_PAGES];
        let lock = || place.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(cached) = lock().as_ref().filter(|it| it.id == pages.id && it.pointer == pointer) {
            pages.source.spend(page_cost(cached.bytes))?;
            return Ok(search(&cached.inner));
        }
        let page = pages.source.page(&page_key(pages.partition, pages.id, pointer.number).into())?;
        let page = page.ok_or(Stop::Damaged)?;
        let bytes = page.len();
        // A copy, because the page may share the memory of a larger read.
        let page = if bytes <= CACHED_BYTES_MAX { Bytes::copy_from_slice(&page) } else { page };
        let Some(Node::Inner(inner)) = pointer.node_of(page) else { return Err(Stop::Damaged) };
        let found = search(&inner);
        if bytes <= CACHED_BYTES_MAX {
            *lock() = Some(Box::new(Cached { id: pages.id, pointer, bytes, inner }));
        }
        Ok(found)
    }
}
