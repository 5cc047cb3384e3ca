//! The content of a collection, independent of its pages: what dumps, exports and imports exchange.

use bytes::Bytes;

/// The id of a stream's entry: milliseconds, and a sequence number within them.
pub type EntryId = (u64, u64);

/// A part of a collection.
///
/// The parts of a stream come in this order: its entries, [`Element::Stream`], and for each group
/// [`Element::Group`], its consumers and its pending entries.
#[derive(Clone, Debug, PartialEq)]
pub enum Element {
    /// An element of a list, or a member of a set.
    Member(Bytes),
    /// A field of a hash.
    Field {
        /// Its name.
        name: Bytes,
        /// Its value.
        value: Bytes,
        /// Its expiry, in milliseconds since 1970; 0: none.
        expiry_ms: u64,
    },
    /// A member of a sorted set, and its score.
    Scored(Bytes, f64),
    /// An entry of a stream, with the names and values of its fields.
    Entry(EntryId, Vec<(Bytes, Bytes)>),
    /// The facts about a stream's past.
    Stream {
        /// Highest id that it has had.
        last_id: EntryId,
        /// Highest id that XDEL has removed.
        max_deleted_id: EntryId,
        /// Number of all entries that were ever added.
        entries_added: u64,
    },
    /// A consumer group.
    Group {
        /// Its name.
        name: Bytes,
        /// Id of the last entry that it has delivered.
        last_id: EntryId,
        /// Number of the entries that it has read, if that is known.
        entries_read: Option<u64>,
    },
    /// A consumer of a group.
    Consumer {
        /// Name of the group.
        group: Bytes,
        /// Its name.
        name: Bytes,
        /// Time of its last attempt to read, in milliseconds since 1970.
        seen_ms: u64,
        /// Time at which it last received an entry, if it has.
        active_ms: Option<u64>,
    },
    /// An entry that a consumer has received and not acknowledged.
    Pending {
        /// Name of the group.
        group: Bytes,
        /// Id of the entry.
        id: EntryId,
        /// Name of the consumer.
        consumer: Bytes,
        /// Time of the last delivery, in milliseconds since 1970.
        delivered_ms: u64,
        /// Number of its deliveries.
        deliveries: u64,
    },
}
