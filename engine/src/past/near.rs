//! Finds the former pages of a collection.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::Spools;
use super::sources::{Place, Sources, retry};
use crate::core::Core;
use crate::error::ReadError;
use crate::record::Version;
use crate::slots::Partition;

/// Number of a key's values that are tried on each side of a version. One that is ordered again gets a newer
/// version, and a void one may stand in between. After them, the former page is unknown.
const TRIED_MAX: usize = 4;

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
