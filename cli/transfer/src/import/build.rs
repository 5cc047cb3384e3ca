//! Builds a collection of any size from its elements. Memory holds its changed pages up to a bound.

use std::io::{self, Read};
use std::ops::ControlFlow;

use bytes::Bytes;
use caskade_api::rdb::RdbInput;
use caskade_commands::{content, dump};
use caskade_kv::collection::{Collection, Element, Kind, PAGE_BYTES};

use super::spill::Spill;

/// Bytes of added elements and of read pages after which the changed pages leave the memory.
const CHANGED_BYTES_MAX: u64 = 128 << 20;

/// Result of building a collection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Built {
    Head(Bytes),
    /// It has no element, and so is no key.
    Empty,
    /// Its elements make no collection, for this reason.
    Unfit(&'static str),
}

/// A collection that is being built.
pub(super) struct Builder<'s> {
    spill: &'s Spill,
    /// The collection, or the result that no further element changes.
    state: Result<Collection<'s>, anyhow::Result<Built>>,
    added_bytes: u64,
    /// The bytes that the spill had read when the collection was opened.
    read_before: u64,
    changed_bytes_max: u64,
}

impl<'s> Builder<'s> {
    pub(super) fn new(kind: Kind, spill: &'s Spill) -> Self {
        let state = Ok(Collection::new(&Bytes::new(), kind, spill, PAGE_BYTES));
        Self {
            spill,
            state,
            added_bytes: 0,
            read_before: spill.read_bytes(),
            changed_bytes_max: CHANGED_BYTES_MAX,
        }
    }

    /// Adds an element. [`Builder::finish`] reports a failure.
    pub(super) fn add(&mut self, element: Element) {
        let Ok(collection) = &mut self.state else { return };
        let kind = collection.kind();
        self.added_bytes += dump::weight(&element) + size_of::<Bytes>() as u64;
        if content::add(collection, element).is_err() {
            let unfit = Built::Unfit("collection whose elements repeat or contradict each other");
            self.state = Err(self.spill.check().map(|()| unfit));
        } else if self.added_bytes + self.spill.read_bytes() - self.read_before > self.changed_bytes_max {
            self.state = match self.store() {
                Ok(Built::Head(head)) => open(kind, head, self.spill).map_err(Err),
                other => Err(other),
            };
            (self.added_bytes, self.read_before) = (0, self.spill.read_bytes());
        }
    }

    /// Stores the collection.
    ///
    /// # Errors
    /// The temporary file has failed.
    pub(super) fn finish(mut self) -> anyhow::Result<Built> {
        self.store()
    }

    fn store(&mut self) -> anyhow::Result<Built> {
        let collection = match std::mem::replace(&mut self.state, Err(Ok(Built::Empty))) {
            Ok(collection) => collection,
            Err(result) => return result,
        };
        Ok(store(collection, self.spill)?.map_or(Built::Empty, Built::Head))
    }
}

/// Stores the changed pages of a collection, and returns its head; `None` if it is empty.
pub(super) fn store(collection: Collection<'_>, spill: &Spill) -> anyhow::Result<Option<Bytes>> {
    let mut writes = collection.finish(|| spill.new_id());
    let head = writes.pop().and_then(|(_, head)| head);
    for (key, entry) in writes {
        spill.put(&key, entry.as_ref().map(|entry| &entry.value[..]))?;
    }
    Ok(head.map(|head| head.value))
}

/// Opens a collection that was built.
pub(super) fn open(kind: Kind, head: Bytes, spill: &Spill) -> anyhow::Result<Collection<'_>> {
    let entry = caskade_kv::NewEntry { value: head, user_flags: kind.flags(), expiry_ms: 0 };
    Ok(Collection::open(&Bytes::new(), &entry, spill, PAGE_BYTES)?)
}

/// A collection that was read in Redis's format.
pub(super) struct Decoded {
    pub(super) kind: Kind,
    pub(super) built: Built,
    /// Whether it had ids of producers, which it has lost.
    pub(super) had_producers: bool,
}

/// Builds the value with this encoding; `None`, and reads nothing, if it is no collection.
///
/// # Errors
/// The outer one: the temporary file has failed. The inner one: the input is damaged, or has failed.
pub(super) fn decode<R: Read>(
    encoding: u8,
    input: &mut RdbInput<R>,
    spill: &Spill,
) -> anyhow::Result<io::Result<Option<Decoded>>> {
    let Some(kind) = dump::kind_of(encoding, input) else { return Ok(Ok(None)) };
    let mut builder = Builder::new(kind, spill);
    let remarks = dump::decode(encoding, input, u64::MAX, &mut |element| {
        builder.add(element);
        ControlFlow::Continue(())
    });
    let built = builder.finish()?;
    Ok(remarks.map(|remarks| {
        let built =
            if remarks.is_too_long { Built::Unfit("collection with an element over 64 MiB") } else { built };
        Some(Decoded { kind, built, had_producers: remarks.producer_ids > 0 })
    }))
}

/// Builds the collection in a payload of DUMP; `None` if the payload is damaged, or has no known collection.
pub(super) fn decode_payload(payload: &[u8], spill: &Spill) -> anyhow::Result<Option<Decoded>> {
    let Some(mut input) = caskade_api::dump::input(payload) else { return Ok(None) };
    let Ok(encoding) = input.byte() else { return Ok(None) };
    Ok(decode(encoding, &mut input, spill)?.ok().flatten().filter(|_| input.byte().is_err()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::collections::digest::Digest;

    #[test]
    fn collection_beyond_the_memory_is_built_and_copied() {
        let (spill, mut expected) = (Spill::default(), Digest::new(Kind::SortedSet, 0));
        let mut builder = Builder { changed_bytes_max: 50_000, ..Builder::new(Kind::SortedSet, &spill) };
        for number in 0..5000 {
            let element = Element::Scored(format!("member {number}").into(), f64::from(number % 77));
            expected.add(&element);
            builder.add(element);
        }
        assert!(spill.read_bytes() > 0, "no page has left the memory");
        let Ok(Built::Head(head)) = builder.finish() else { panic!("nothing was built") };
        for head in [spill.copy(&head).unwrap().into(), head] {
            let collection = open(Kind::SortedSet, head, &spill).unwrap();
            collection.check().unwrap();
            assert!(Digest::of(&collection, 0).unwrap().equals(&expected, 0));
        }
    }
}
