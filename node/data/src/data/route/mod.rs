//! Routes requests to the primaries of their partitions: [`router`]. [`forwards`] bounds the wait for their
//! answers, [`reads`] sends reads together, [`runs`] keeps the order of writes of one key, [`stale`] reads
//! without a lease, [`two_phase`] executes transactions over several partitions. These [`fetch`] the pages
//! that they need, or make a [`staged`] copy. [`versions`] keeps from old nodes what they cannot decode.

mod fetch;
mod forwards;
mod reads;
mod router;
mod runs;
mod staged;
mod stale;
mod two_phase;
mod versions;

#[cfg(test)]
pub(crate) use reads::{READS_MAX, VALUE_BYTES_MAX};
pub(crate) use router::Router;
#[cfg(test)]
pub(crate) use runs::RUN_BYTES_MAX;
