//! Routes requests to the primaries of their partitions: [`router`]. [`forwards`] bounds the wait for their
//! answers, [`runs`] keeps the order of writes of one key, [`stale`] reads without a lease, [`two_phase`]
//! executes transactions over several partitions.

mod forwards;
mod router;
mod runs;
mod stale;
mod two_phase;

pub(crate) use router::Router;
#[cfg(test)]
pub(crate) use runs::RUN_BYTES_MAX;
