//! Routes requests to the primaries of their partitions: [`router`]. [`forwards`] bounds the wait for their
//! answers, [`reads`] sends reads together, [`runs`] keeps the order of writes of one key, [`stale`] reads
//! without a lease. The [`driver`] executes transactions: it locks keys by a [`hold`], and commits by
//! [`two_phase`], after [`staged`] pages. It also takes on [`long`] work from primaries.
//! [`versions`] keeps from old nodes what they cannot decode. [`parked`]
//! keeps the requests that wait for a lock, [`once`] repeats writes with receipts, [`blocking`] has the lines
//! of blocked clients, and [`stamps`] reads several keys at one moment. [`guesses`] spare round trips.
//! [`cold`] loads records from the disk. [`writes`] gathers writes for [`shared_calls`].
//! A transaction sends its messages in [`rounds`], commits in [`parallel`] if it can, and may stay
//! [`unfinished`].

mod blocking;
mod cold;
mod cold_queue;
mod contention;
mod driver;
mod forwards;
mod guesses;
mod hold;
mod lanes;
mod long;
mod looks;
mod once;
mod own_loads;
mod parallel;
mod parked;
mod reads;
mod recent;
mod rounds;
mod router;
mod runs;
mod shared_calls;
mod staged;
mod stale;
mod stamps;
mod two_phase;
mod unfinished;
mod versions;
mod writes;

pub use blocking::{Blocking, Delivery, Turn, Waiter};
pub use driver::{Abort, Body, Done, Driver, Output, Part, SharedWorkspace, Store, Work, Workspace};
#[cfg(test)]
pub(crate) use reads::{READS_MAX, VALUE_BYTES_MAX};
pub(crate) use router::Router;
#[cfg(test)]
pub(crate) use runs::RUN_BYTES_MAX;
pub use stamps::{Reading, Together};
