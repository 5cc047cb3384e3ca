//! Reads and builds a collection of any type by its [`Element`]s, for dumps, exports and imports.

use caskade_kv::Stop;
use caskade_kv::collection::{Collection, Element, Kind};

pub use crate::elements::Elements;
use crate::elements::unfitting;
use crate::hash::fields;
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
