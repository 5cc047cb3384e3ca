//! Routes requests to the primaries of their partitions: [`router`]. [`way`] chooses how, by their
//! [`shape`] and the [`placement`], also for the commands of a [`pipeline`].
//!
//! - Forwarding: [`forwards`] bounds the wait for answers, [`reads`] and [`looks`] leave together, [`writes`]
//!   gathers writes for [`shared_calls`], and [`runs`] keeps the order of writes of one key. [`once`] repeats
//!   writes with receipts, and [`versions`] keeps from old nodes what they cannot decode.
//! - Reads: [`stamps`] reads several keys at one moment, [`stale`] reads without a lease, and [`cold`] loads
//!   records from the disk.
//! - Transactions: the [`driver`] executes them, and the [`long`] work of primaries, within the limits of
//!   [`contention`]. It locks keys by a [`hold`], spares round trips by [`guesses`], and commits by
//!   [`two_phase`], after [`staged`] pages. A transaction sends its messages in [`rounds`], commits in
//!   [`parallel`] if it can, leaves [`forgets`] to later rounds, and may stay [`unfinished`]. [`counts`]
//!   shows all that.
//! - Waiting: [`parked`] keeps the requests that wait for a lock, and [`blocking`] the blocked clients.

mod blocking;
mod cold;
mod cold_queue;
mod contention;
mod counts;
mod driver;
mod forgets;
mod forwards;
mod guesses;
mod hold;
mod lanes;
mod long;
mod looks;
mod once;
mod ordered;
mod own_loads;
mod parallel;
mod parked;
mod pipeline;
mod placement;
mod reads;
mod recent;
mod rounds;
mod router;
mod runs;
mod shape;
mod shared_calls;
mod staged;
mod stale;
mod stamps;
mod two_phase;
mod unfinished;
mod versions;
mod way;
mod writes;

pub use blocking::{Blocking, Delivery, Turn, Waiter};
pub use counts::TransactionCounts;
pub use driver::{
    Abort, Body, Done, Driver, Output, Part, Presence, SharedWorkspace, Store, Work, Workspace,
};
pub use pipeline::{Alone, InFlight, Sequencer, Slice, behind_failure, stops_pipeline};
#[cfg(test)]
pub(crate) use reads::{READS_MAX, VALUE_BYTES_MAX};
pub(crate) use router::Router;
#[cfg(test)]
pub(crate) use runs::RUN_BYTES_MAX;
pub use stamps::{Reading, Together};
