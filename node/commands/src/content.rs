//! Reads and builds a collection of any type by its [`Element`]s, for dumps, exports and imports.

use bytes::Bytes;
use caskade_engine::{Record, expiry};
use caskade_kv::collection::{Collection, Element, Head, Kind};
use caskade_kv::{Correction, NewEntry, Stop, marked_relative, unmarked};

pub use crate::collections::elements::Elements;
use crate::collections::elements::unfitting;
pub use crate::hash::fields::fields_due_before;
pub use crate::hash::schedule::have_same_shifts;
use crate::hash::{fields, schedule};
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

/// Returns the head of a record, if it is that of a hash with deadlines.
fn head_with_deadlines(value: &Bytes, user_flags: u64) -> Option<Head> {
    (user_flags == Kind::Hash.flags()).then(|| Head::decode(value))?.filter(|head| head.alarm_ms != 0)
}

/// The conversion of stored expiries to the Unix times that programs outside the cluster get.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct UnixTimes {
    correction: Correction,
    marks_relative: bool,
}

impl UnixTimes {
    /// Creates it. With `marks_relative`, a relative expiry is relative again after [`with_stored_times`].
    pub fn new(correction: Correction, marks_relative: bool) -> Self {
        // A node of peer protocol 6 would take the mark for a part of the time.
        Self { correction, marks_relative: marks_relative && correction.stores_absolute }
    }

    /// Converts the expiry of a key.
    pub fn of_expiry(self, expiry_ms: u64) -> u64 {
        let unix_ms = self.correction.to_unix_ms(expiry_ms);
        if self.marks_relative && expiry::unix_ms(expiry_ms).is_none() {
            marked_relative(unix_ms)
        } else {
            unix_ms
        }
    }

    /// Converts the value of a key.
    pub fn of_value(self, value: &Bytes, user_flags: u64) -> Bytes {
        let Some(mut head) = head_with_deadlines(value, user_flags) else { return value.clone() };
        schedule::to_unix_time(&mut head.alarm_ms, &mut head.numbers, self.correction, self.marks_relative);
        head.encode()
    }

    /// Converts a whole record.
    pub fn of_record(self, record: &Record) -> Record {
        Record {
            value: record.value.as_ref().map(|value| self.of_value(value, record.user_flags)),
            expiry_ms: self.of_expiry(record.expiry_ms),
            key: record.key.clone(),
            ..*record
        }
    }
}

/// Returns the entry to store for one with Unix times. They become absolute, unless they are marked.
///
/// # Errors
/// The nodes cannot store it yet.
pub fn with_stored_times(entry: &NewEntry, correction: Correction) -> Result<NewEntry, &'static str> {
    let mut value = entry.value.clone();
    if let Some(mut head) = head_with_deadlines(&value, entry.user_flags) {
        schedule::to_stored(&mut head.alarm_ms, &mut head.numbers, correction).ok_or(
            "ERR a hash with both relative and absolute expiries of fields needs peer protocol 7; nothing \
             was written; finish the upgrade of this cluster, and unset protocol_max",
        )?;
        value = head.encode();
    }
    let expiry_ms = match unmarked(entry.expiry_ms) {
        unix_ms if unix_ms == entry.expiry_ms => correction.absolute(unix_ms),
        unix_ms => correction.to_cluster_ms(unix_ms),
    };
    Ok(NewEntry { value, expiry_ms, user_flags: entry.user_flags })
}
