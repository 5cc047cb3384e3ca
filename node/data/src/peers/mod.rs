//! Questions to other nodes, and the answers to theirs, apart from replication and copies.

pub(crate) mod ask;
pub(crate) mod authorize;
pub(crate) mod durability;
pub(crate) mod front_ends;
pub(crate) mod probe;
pub(crate) mod serve;
mod stragglers;
pub(crate) mod uses;
