//! Requests about many keys: pages in key-hash order ([`scan`]) and in key order ([`range`]), counts and
//! sizes ([`sums`]), records that are newer than a version ([`changes`]). Each primary answers for its
//! partitions, after the transactions that were open at the request's arrival ([`shares`]). A large flush
//! has whole partitions dropped ([`empty`]). Walks skip the partitions without keys ([`vacant`]). A
//! [`census`] counts or lists the keys as one state.

mod census;
mod changes;
mod empty;
pub(crate) mod key_range;
mod range;
pub(crate) mod scan;
mod shares;
mod sums;
mod vacant;
mod walker;

pub use range::KeysInOrder;
pub(crate) use shares::Awaited;
pub use walker::Reach;
pub(crate) use walker::Walker;
