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

/// Returns the value of a record after a change of the times in its head, if it is a hash with deadlines.
fn with_deadlines(value: &Bytes, user_flags: u64, change: impl FnOnce(&mut Head)) -> Bytes {
    let head = (user_flags == Kind::Hash.flags()).then(|| Head::decode(value)).flatten();
    let Some(mut head) = head.filter(|head| head.alarm_ms != 0) else { return value.clone() };
    change(&mut head);
    head.encode()
}

/// Returns the value of a record with Unix times, as programs outside the cluster get it.
pub fn value_in_unix_time(value: &Bytes, user_flags: u64, correction: Correction) -> Bytes {
    with_deadlines(value, user_flags, |head| {
        fields::to_unix_time(&mut head.alarm_ms, &mut head.numbers, correction);
    })
}

/// Does the same for a whole record.
pub fn in_unix_time(record: &Record, correction: Correction) -> Record {
    Record {
        value: record.value.as_ref().map(|value| value_in_unix_time(value, record.user_flags, correction)),
        expiry_ms: correction.to_unix_ms(record.expiry_ms),
        key: record.key.clone(),
        ..*record
    }
}

/// Returns the entry to store for one with Unix times.
pub fn with_absolute_times(entry: &NewEntry, correction: Correction) -> NewEntry {
    let change = |head: &mut Head| fields::to_absolute(&mut head.alarm_ms, &mut head.numbers, correction);
    NewEntry {
        value: with_deadlines(&entry.value, entry.user_flags, change),
        expiry_ms: correction.absolute(entry.expiry_ms),
        user_flags: entry.user_flags,
    }
}
