//! The writes that a database takes at its limit, and the refusal of the others.

use bytes::Bytes;

use crate::collection::{Collection, Kind, NoPages, PAGE_BYTES};
use crate::refusals::Refused;
use crate::{Failure, NewEntry};

impl Failure {
    /// Returns the refusal of a write for which its database has no room.
    pub fn database_full() -> Self {
        Self::NoRoom(Refused::OUT_OF_MEMORY.0.to_owned())
    }

    /// Returns whether the limit of a database has refused the write.
    pub fn is_database_full(&self) -> bool {
        matches!(self, Self::NoRoom(text) if text == Refused::OUT_OF_MEMORY.0)
    }

    /// Returns the failure of a write that fewer nodes would take than `min_replicas_to_write` demands.
    pub fn no_replicas() -> Self {
        Self::NoRoom(Refused::NO_REPLICAS.0.to_owned())
    }

    /// Returns whether this is [`Failure::no_replicas`].
    pub fn is_no_replicas(&self) -> bool {
        matches!(self, Self::NoRoom(text) if text == Refused::NO_REPLICAS.0)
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
