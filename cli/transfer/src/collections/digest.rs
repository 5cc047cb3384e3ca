//! A sum of a collection's elements, for comparisons that ignore pages and encodings.
//!
//! Only the order of a list counts. The times of consumers and deliveries do not: reading changes them, and
//! servers tell them as ages.

use caskade_kv::Stop;
use caskade_kv::collection::{Collection, Element, EntryId, Kind};
use xxhash_rust::xxh3::{Xxh3Default, xxh3_128};

/// The sum of the elements so far.
#[derive(Clone, Debug)]
pub(crate) struct Digest {
    kind: Kind,
    /// Time up to which fields count as expired, in milliseconds since 1970.
    pub(crate) expired_ms: u64,
    count: u64,
    sum: u128,
    /// The earliest expiry of a field.
    first_ms: Option<u64>,
    /// Sums over the expiring fields: of the hashes of their names, and of these times their expiries.
    expiring: (u128, u128),
}

fn hash(texts: &[&[u8]], numbers: &[u64]) -> u128 {
    let mut hasher = Xxh3Default::new();
    for text in texts {
        hasher.update(&text.len().to_le_bytes());
        hasher.update(text);
    }
    numbers.iter().for_each(|number| hasher.update(&number.to_le_bytes()));
    hasher.digest128()
}

impl Digest {
    /// Begins a sum without the fields that have expired at a time.
    pub(crate) fn new(kind: Kind, expired_ms: u64) -> Self {
        Self { kind, expired_ms, count: 0, sum: 0, first_ms: None, expiring: (0, 0) }
    }

    /// Returns the sum of a collection.
    pub(crate) fn of(collection: &Collection<'_>, expired_ms: u64) -> Result<Self, Stop> {
        let mut digest = Self::new(collection.kind(), expired_ms);
        for element in caskade_commands::content::elements(collection) {
            digest.add(&element?);
        }
        Ok(digest)
    }

    pub(crate) fn add(&mut self, element: &Element) {
        let tagged = |tag: u64, (ms, sequence): EntryId, number: u64| [tag, ms, sequence, number];
        let hash = match element {
            Element::Member(member) => {
                hash(&[member], &[if self.kind == Kind::List { self.count } else { 0 }])
            }
            Element::Field { expiry_ms, .. } if (1..=self.expired_ms).contains(expiry_ms) => return,
            Element::Field { name, value, expiry_ms } => {
                if *expiry_ms != 0 {
                    let (of_name, (names, times)) = (xxh3_128(name), self.expiring);
                    let timed = of_name.wrapping_mul((*expiry_ms).into());
                    self.expiring = (names.wrapping_add(of_name), times.wrapping_add(timed));
                    self.first_ms = Some(self.first_ms.unwrap_or(u64::MAX).min(*expiry_ms));
                }
                hash(&[name, value], &[(*expiry_ms != 0).into()])
            }
            // The sum makes 0 of -0.
            Element::Scored(member, score) => hash(&[member], &[(score + 0.0).to_bits()]),
            Element::Entry(id, fields) => {
                let texts: Vec<&[u8]> = fields.iter().flat_map(|(name, value)| [&name[..], value]).collect();
                hash(&texts, &tagged(0, *id, 0))
            }
            Element::Stream { last_id, max_deleted_id, entries_added } => {
                hash(&[], &[tagged(1, *last_id, *entries_added), tagged(1, *max_deleted_id, 0)].concat())
            }
            Element::Group { name, last_id, entries_read } => {
                hash(&[name], &tagged(2, *last_id, entries_read.unwrap_or(u64::MAX)))
            }
            // Dumps have this consumer for the entries that XNACK has released, and servers do not.
            Element::Consumer { name, .. } if name.is_empty() => return,
            Element::Consumer { group, name, .. } => hash(&[group, name], &[3]),
            Element::Pending { group, id, consumer, deliveries, .. } => {
                hash(&[group, consumer], &tagged(4, *id, *deliveries))
            }
        };
        (self.count, self.sum) = (self.count + 1, self.sum.wrapping_add(hash));
    }

    /// Returns whether it has no element.
    pub(crate) fn is_empty(&self) -> bool {
        self.count == 0
    }

    /// Returns whether two collections are equal. The expiries of their fields may all differ by one amount,
    /// of at most `expiry_off_ms`.
    pub(crate) fn equals(&self, other: &Self, expiry_off_ms: u64) -> bool {
        let first_ms = |digest: &Self| digest.first_ms.unwrap_or(0);
        let sums = |digest: &Self| {
            let (names, times) = digest.expiring;
            (
                digest.kind,
                digest.count,
                digest.sum,
                times.wrapping_sub(names.wrapping_mul(first_ms(digest).into())),
            )
        };
        sums(self) == sums(other) && first_ms(self).abs_diff(first_ms(other)) <= expiry_off_ms
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn digest(kind: Kind, elements: impl IntoIterator<Item = Element>) -> Digest {
        let mut digest = Digest::new(kind, 10);
        elements.into_iter().for_each(|element| digest.add(&element));
        digest
    }

    #[test]
    fn order_counts_in_lists_only() {
        let members =
            |kind, names: [&'static str; 2]| digest(kind, names.map(|name| Element::Member(name.into())));
        assert!(members(Kind::Set, ["a", "b"]).equals(&members(Kind::Set, ["b", "a"]), 0));
        assert!(!members(Kind::List, ["a", "b"]).equals(&members(Kind::List, ["b", "a"]), 0));
    }

    #[test]
    fn expiries_of_fields_may_differ_by_one_small_amount() {
        let hash = |times_ms: [u64; 3]| {
            let field = |(name, expiry_ms): (&'static str, _)| Element::Field {
                name: name.into(),
                value: "v".into(),
                expiry_ms,
            };
            digest(Kind::Hash, ["a", "b", "c"].into_iter().zip(times_ms).map(field))
        };
        for (other, is_equal) in [
            ([105, 205, 1], true),
            ([106, 206, 5], false),
            ([100, 900, 5], false),
            ([200, 100, 5], false),
            ([100, 200, 0], false),
        ] {
            assert_eq!(hash([100, 200, 5]).equals(&hash(other), 5), is_equal, "{other:?}");
        }
    }
}
