//! Finds the former records of collections, and selects the keys of a question in all databases.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::Spools;
use super::sources::{Place, Sources, retry};
use crate::core::Core;
use crate::error::ReadError;
use crate::record::Version;
use crate::slots::{Partition, is_reserved};
use crate::spaces::{Space, client_key, space_of};

/// Number of a key's values that are tried on each side of a version. One that is ordered again gets a newer
/// version, and a void one may stand in between.
const TRIED_MAX: usize = 4;

/// Returns whether a question with this prefix concerns a stored key: a client's key by its name in any
/// database, and a part of a collection only if the prefix is reserved.
pub(super) fn selects(prefix: &[u8], key: &[u8]) -> bool {
    match client_key(key) {
        _ if is_reserved(prefix) => key.starts_with(prefix),
        Some((.., name)) => name.starts_with(prefix),
        None => space_of(key) == Space::Other && key.starts_with(prefix),
    }
}

/// The values of a key that are nearest to a version.
#[derive(Default)]
struct Near {
    up_to: BTreeMap<Version, Place>,
    after: BTreeMap<Version, Place>,
}

impl Near {
    fn note(&mut self, is_after: bool, version: Version, place: Place) {
        if is_after {
            self.after.insert(version, place);
            (self.after.len() > TRIED_MAX).then(|| self.after.pop_last());
        } else {
            self.up_to.insert(version, place);
            (self.up_to.len() > TRIED_MAX).then(|| self.up_to.pop_first());
        }
    }
}

/// Reads the hints of a partition once, and returns the values of each key that are nearest to a version.
fn list<'k>(
    core: &Core,
    partition: Partition,
    keys: &'k [Bytes],
    version: Version,
) -> Result<BTreeMap<&'k [u8], Near>, ReadError> {
    let new = || keys.iter().map(|key| (&key[..], Near::default())).collect::<BTreeMap<_, _>>();
    Sources::list_for_many(core, partition)?.fold(new, |found, place, entry, _| {
        if let Some(near) = found.get_mut(entry.key).filter(|_| entry.bound.is_none()) {
            near.note(entry.version > version, entry.version, place);
        }
    })
}

/// Implements [`Store::read_near`](crate::replicated::Store::read_near).
pub(crate) fn read_near(
    (core, spools): (&Core, &Spools),
    (partition, keys): (Partition, &[Bytes]),
    version: Version,
    bytes_min: usize,
    accepts: impl Fn(usize, &[u8]) -> bool,
) -> Result<Vec<Option<Bytes>>, ReadError> {
    retry(|| {
        let (mut values, mut bytes, mut listed) = (Vec::new(), 0, None);
        for (index, key) in keys.iter().enumerate() {
            let accepted = |value: Result<Option<Bytes>, ReadError>| match value {
                Err(ReadError::Damaged { .. }) => Ok(None),
                value => value.map(|value| value.filter(|value| accepts(index, value))),
            };
            let mut value = accepted(Ok(spools.page(partition, key, version).and_then(|it| it.value)))?;
            if value.is_none() {
                value = accepted(core.read(key).map(|found| found.and_then(|record| record.value)))?;
            }
            if value.is_none() && listed.is_none() {
                listed = Some(list(core, partition, keys, version)?);
            }
            let near = listed.as_ref().and_then(|listed| listed.get(&key[..]));
            for place in near.iter().flat_map(|near| near.up_to.values().rev().chain(near.after.values())) {
                if value.is_none() {
                    value = accepted(place.read(core).map(|record| record.value))?;
                }
            }
            bytes += value.as_ref().map_or(0, Bytes::len);
            values.push(value);
            if bytes >= bytes_min {
                break;
            }
        }
        Ok(values)
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::spaces::{Placement, anchor_key, page_key, stored_key};

    #[test]
    fn prefix_selects_names_in_all_databases_and_no_part_of_a_collection() {
        for key in [b"ab".to_vec(), stored_key(3, Placement::Together, b"ab")] {
            assert!(selects(b"", &key) && selects(b"a", &key) && !selects(b"b", &key));
        }
        assert!(!selects(b"", &page_key(3, 1, 0)) && !selects(b"", &anchor_key(3, 1)));
    }
}
