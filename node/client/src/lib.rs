//! The client side that `caskctl` and `casktop` share.
//!
//! [`target`] chooses the addresses, and [`login`] connects to a node or to a [`collected`] file. [`units`]
//! formats numbers and times, and [`ring`] judges a partition. [`private`] writes files for their owner only.
//! [`stream`] opens a connection without the client library. [`scan`] asks for the keys of all nodes.
//! [`members`] remembers the other nodes of the cluster at the usual address.

mod address;
mod cluster_id;
pub mod collected;
pub mod key_names;
pub mod login;
pub mod members;
pub mod private;
pub mod redis_flags;
pub mod ring;
pub mod scan;
pub mod slots;
pub mod stream;
mod surroundings;
pub mod target;
pub mod units;
