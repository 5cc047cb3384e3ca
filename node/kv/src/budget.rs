//! Bounds the work of an evaluation that others wait for. Work beyond its budget is *long*: it ends without
//! an effect, and its entry node repeats it on a thread of its own.
//!
//! Costs are counts, not times, so that all evaluations of a command agree. A unit is about 2 ns.

use std::cell::Cell;

use crate::refusals::Refused;
use crate::{Answer, Failure, Stop};

/// Cost of an element in a reply.
pub(crate) const ITEM_COST: u64 = 32;
/// Cost of one change of a tree whose pages are read.
pub(crate) const EDIT_COST: u64 = 256;
/// Budget of an evaluation under a partition's lock: about a thousand pages.
const SHORT_COST: u64 = 2 << 20;
/// Further budget for each argument, because each member that a command names may have pages of its own.
const ARGUMENT_BUDGET: u64 = 4 << 10;
/// Upper bound of that budget. Beyond it, the entry node takes the work.
pub const SHORT_COST_MAX: u64 = 8 << 20;

impl Failure {
    /// Returns the refusal of long work.
    pub fn long() -> Self {
        Self::Refused(Refused::LONG.0.into())
    }

    /// Returns whether an evaluation has ended because it is long. Nothing was done.
    pub fn is_long(&self) -> bool {
        matches!(self, Self::Refused(text) if text == Refused::LONG.0)
    }
}

/// Returns whether an answer refuses long work.
#[inline]
pub fn is_long(answer: &Answer) -> bool {
    answer.as_ref().is_err_and(|failure| failure.is_long() || failure.is_too_large_to_copy())
}

/// Returns the budget under a partition's lock for commands with so many arguments.
pub(crate) fn for_arguments(count: u64) -> u64 {
    sized((SHORT_COST + ARGUMENT_BUDGET * count).min(SHORT_COST_MAX), 2_000)
}

/// The work of an evaluation so far, and its limit.
#[derive(Debug)]
pub(crate) struct Budget {
    pub(crate) spent: Cell<u64>,
    pub(crate) limit: u64,
}

impl Budget {
    pub(crate) fn is_exceeded(&self) -> bool {
        self.spent.get() > self.limit
    }

    #[inline]
    pub(crate) fn spend(&self, cost: u64) -> Result<(), Stop> {
        self.spent.set(self.spent.get().saturating_add(cost));
        if self.is_exceeded() { Err(Refused::LONG.0.into()) } else { Ok(()) }
    }
}

/// Returns the cost of reading a page. Beyond the usual size it has a single element, which is only copied.
pub(crate) fn page_cost(bytes: usize) -> u64 {
    (bytes.min(2048) + bytes / 16) as u64
}

thread_local! {
    static IS_SMALL: Cell<bool> = const { Cell::new(false) };
}

/// Lets small keys count as large ones on this thread, for a simulation. Has no effect without debug
/// assertions.
pub fn use_small_sizes(is_small: bool) {
    IS_SMALL.set(is_small);
}

/// Returns a size, or its counterpart after [`use_small_sizes`].
#[inline]
pub fn sized(normal: u64, small: u64) -> u64 {
    if cfg!(debug_assertions) && IS_SMALL.get() { small } else { normal }
}
