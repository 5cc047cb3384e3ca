//! Estimates the memory of an evaluation before it is allocated, and asks a meter for it.

use std::cell::{Cell, RefCell};
use std::sync::Arc;

use bytes::Bytes;

use crate::Failure;
use crate::refusals::Refused;

/// Memory of an element in a reply, beside its text.
pub(crate) const ELEMENT_BYTES: u64 = 64;
/// Memory of a page that is taken apart, beside its bytes.
const PAGE_BYTES: u64 = 128;
/// Bytes of pages that a step reads before it looks which of them it has dropped.
const UNWATCHED_BYTES: u64 = 256 << 10;

const SHORT: &str = "other requests keep the memory of this node; nothing was done; retry later, or give \
                     the node more memory (memory_limit)";
const TOO_LARGE: &str = "out of memory: the request needs at least";

/// The giver of the memory of a [`Draft`](crate::Draft).
pub trait DraftMeter: Send + Sync + std::fmt::Debug {
    /// Returns whether the draft may have so many bytes.
    fn cover(&self, bytes: u64) -> bool;

    /// Returns whether it has refused any memory.
    fn has_refused(&self) -> bool;
}

impl Failure {
    /// Returns the refusal of work for which its node has no memory at present.
    pub fn short_of_memory() -> Self {
        Self::Refused(SHORT.into())
    }

    /// Returns whether this is that refusal. Nothing was done.
    pub fn is_short_of_memory(&self) -> bool {
        matches!(self, Self::Refused(text) if text == SHORT)
    }

    /// Returns the refusal of work that needs more memory than its node gives to any.
    pub fn beyond_memory(needed: u64, largest: u64) -> Self {
        Self::Refused(format!(
            "{TOO_LARGE} {} MiB, and the node has {} MiB for it; memory_limit raises that{}",
            needed.div_ceil(1 << 20),
            largest >> 20,
            Refused::BEYOND_LIMIT.0
        ))
    }
}

/// The memory of a draft.
#[derive(Debug, Default)]
pub(crate) struct Footprint {
    pub(crate) meter: Option<Arc<dyn DraftMeter>>,
    /// Its bound without a meter.
    pub(crate) bytes_max: Option<u64>,
    /// That of the steps that have ended.
    lasting: Cell<u64>,
    /// That of the present step, with its pages.
    step: Cell<u64>,
    /// The pages that the step may still refer to. A walk drops most of those that it reads.
    pages: RefCell<Vec<Bytes>>,
    /// The value of `step` at which they are examined next.
    examined_at: Cell<u64>,
    /// The memory that the meter has allowed.
    covered: Cell<u64>,
    is_short: Cell<bool>,
}

impl Footprint {
    /// Returns whether the meter has refused memory.
    pub(crate) fn is_short(&self) -> bool {
        self.is_short.get()
    }

    /// Returns the memory of the present step.
    pub(crate) fn step_bytes(&self) -> u64 {
        self.step.get()
    }

    /// Counts memory that lasts until the end of the step. Returns whether there is room for it.
    #[inline]
    pub(crate) fn keep(&self, bytes: u64) -> bool {
        self.step.set(self.step.get().saturating_add(bytes));
        self.check()
    }

    /// Counts a page for as long as the step refers to it. Returns whether there is room for it.
    #[inline]
    pub(crate) fn keep_page(&self, page: &Bytes) -> bool {
        if self.step.get() > UNWATCHED_BYTES && self.meter.is_some() {
            self.watch(page);
        }
        self.keep(weight(page))
    }

    /// Ends a step, after which the draft has so much memory. Returns whether there is room for it.
    #[inline]
    pub(crate) fn end_step(&self, lasting: u64) -> bool {
        if self.step.replace(0) > UNWATCHED_BYTES {
            self.pages.take();
            self.examined_at.set(0);
            self.covered.set(0);
        }
        self.lasting.set(lasting);
        self.check()
    }

    fn watch(&self, page: &Bytes) {
        let mut pages = self.pages.borrow_mut();
        if self.step.get() >= self.examined_at.get() {
            let dropped: u64 = pages.extract_if(.., |page| page.is_unique()).map(|page| weight(&page)).sum();
            self.step.set(self.step.get() - dropped);
            self.examined_at.set(self.step.get() + self.step.get() / 8 + UNWATCHED_BYTES);
        }
        pages.push(page.clone());
    }

    #[inline]
    fn check(&self) -> bool {
        let bytes = self.lasting.get().saturating_add(self.step.get());
        if bytes > self.covered.get()
            && let Some(meter) = &self.meter
        {
            self.is_short.set(self.is_short() || !meter.cover(bytes));
            self.covered.set(bytes);
        } else if self.bytes_max.is_some_and(|max| bytes > max) {
            self.is_short.set(true);
        }
        !self.is_short()
    }
}

fn weight(page: &Bytes) -> u64 {
    page.len() as u64 + PAGE_BYTES
}
