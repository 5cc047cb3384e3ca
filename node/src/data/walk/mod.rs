//! Requests about many keys: pages in key-hash order ([`scan`]) and in key order ([`range`]), counts and
//! sizes ([`sums`]), records that are newer than a version ([`changes`]). Each primary answers for its
//! partitions.

mod changes;
mod range;
mod scan;
mod sums;
mod walker;

pub use range::KeysInOrder;
pub(crate) use walker::Walker;
