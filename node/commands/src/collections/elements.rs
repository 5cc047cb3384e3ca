//! The walk over a collection's elements, which each family provides for [`content`](crate::content).

use caskade_kv::Stop;
use caskade_kv::collection::Element;

/// The elements of a collection. Holds a few pages in memory, whatever its size.
pub type Elements<'c> = Box<dyn Iterator<Item = Result<Element, Stop>> + 'c>;

/// Returns Redis's error for elements that make no collection.
pub(crate) fn unfitting() -> Stop {
    "ERR Bad data format".into()
}
