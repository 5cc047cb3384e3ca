//! The writes that a database takes at its limit, and the refusal of the others.

use bytes::Bytes;

use crate::collection::{Collection, Kind, NoPages, PAGE_BYTES};
use crate::{Failure, NewEntry};

/// Redis's text behind the code `OOM`.
const OUT_OF_MEMORY: &str = "command not allowed when used memory > 'maxmemory'.";

/// The text of Redis for a write that would have too few copies.
const NO_REPLICAS: &str = "Not enough good replicas to write.";

impl Failure {
    /// Returns the refusal of a write for which its database has no room.
    #[doc(hidden)]
    pub fn database_full() -> Self {
        Self::NoRoom(OUT_OF_MEMORY.to_owned())
    }

    /// Returns whether the limit of a database has refused the write.
    pub fn is_database_full(&self) -> bool {
        matches!(self, Self::NoRoom(text) if text == OUT_OF_MEMORY)
    }

    /// Returns the failure of a write that fewer nodes would take than `min_replicas_to_write` demands.
    pub fn no_replicas() -> Self {
        Self::NoRoom(NO_REPLICAS.to_owned())
    }

    /// Returns whether this is [`Failure::no_replicas`].
    pub fn is_no_replicas(&self) -> bool {
        matches!(self, Self::NoRoom(text) if text == NO_REPLICAS)
    }
}

/// Returns whether both records are heads, and the new one has no more bytes of elements. The groups of a
/// stream do not count, so that their consumers can empty it.
pub fn adds_no_elements(old: &NewEntry, new: &NewEntry) -> bool {
    let bytes = |entry| {
        let open = Collection::open(&Bytes::new(), entry, &NoPages, PAGE_BYTES).ok()?;
        Some(if open.kind() == Kind::Stream { open.trees[0].bytes() } else { open.bytes() })
    };
    bytes(old).zip(bytes(new)).is_some_and(|(old, new)| new <= old)
}
