//! Reads and builds a collection of any type by its [`Element`]s, for dumps, exports and imports.

use bytes::Bytes;
use caskade_engine::Record;
use caskade_kv::collection::{Collection, Element, Head, Kind};
use caskade_kv::{Correction, NewEntry, Stop};

pub use crate::collections::elements::Elements;
use crate::collections::elements::unfitting;
use crate::hash::fields;
pub use crate::hash::fields::fields_due_before;
use crate::list::layout;

/// Returns the elements of a collection, in an order in which [`add`] builds an equal one.
pub fn elements<'c>(collection: &'c Collection<'_>) -> Elements<'c> {
    match collection.kind() {
        Kind::List => {
            Box::new(layout::range(collection, 0..u64::MAX).map(|value| value.map(Element::Member)))
        }

        Kind::Set => crate::set::elements(collection),
        Kind::Hash => fields::elements(collection),
        Kind::SortedSet => crate::sorted_set::elements(collection),
        Kind::Stream => crate::stream::elements(collection),
    }
}

/// Adds an element to a collection; to a list at its end.
///
/// # Errors
/// The element is of another type, is present already, or contradicts earlier ones. A page cannot be read.
pub fn add(collection: &mut Collection<'_>, element: Element) -> Result<(), Stop> {
    match collection.kind() {
        Kind::List => match element {
            Element::Member(value) => layout::append(collection, &value),
            _ => Err(unfitting()),
        },
        Kind::Set => match element {
            Element::Member(member) => crate::set::add(collection, &member),
            _ => Err(unfitting()),
        },
        Kind::Hash => match element {
            Element::Field { name, value, expiry_ms } => fields::add(collection, &name, &value, expiry_ms),
            _ => Err(unfitting()),
        },
        Kind::SortedSet => crate::sorted_set::add(collection, element),
        Kind::Stream => crate::stream::add(collection, element),
    }
}

/// Returns the number of a collection's elements, as its command for the length replies it.
pub fn len(collection: &Collection<'_>) -> u64 {
    match collection.kind() {
        Kind::List => layout::len(collection),
        Kind::Hash => fields::len(collection),
        _ => collection.trees[0].len(),
    }
}

/// Returns the value of a record after the deadlines of its fields have moved.
pub fn shifted_value(value: &Bytes, user_flags: u64, by: Correction) -> Bytes {
    let has_moved = by != Correction::NONE && user_flags == Kind::Hash.flags();
    let Some(mut head) = has_moved.then(|| Head::decode(value)).flatten() else { return value.clone() };
    fields::shift_deadlines(&mut head.alarm_ms, &mut head.numbers, by);
    head.encode()
}

/// Returns a record with Unix times, as programs outside the cluster get it.
pub fn in_unix_time(record: &Record, correction: Correction) -> Record {
    Record {
        value: record.value.as_ref().map(|value| shifted_value(value, record.user_flags, correction)),
        expiry_ms: correction.to_unix_ms(record.expiry_ms),
        key: record.key.clone(),
        ..*record
    }
}

/// Returns the entry to store for one with Unix times.
pub fn in_cluster_time(entry: &NewEntry, correction: Correction) -> NewEntry {
    NewEntry {
        value: shifted_value(&entry.value, entry.user_flags, correction.reversed()),
        expiry_ms: correction.to_cluster_ms(entry.expiry_ms),
        user_flags: entry.user_flags,
    }
}
