//! Keeps the order in which the fields of a hash were added, as far as Redis does with its default settings.
//!
//! A hash in its head has that order anyway. Beyond that, tree 3 has one item: a short digest of each name.
//! Invariant: it decides nothing but the order, so a node of an older release may leave it outdated.

use std::collections::BTreeMap;

use bytes::Bytes;
use caskade_kv::collection::{Collection, Item};
use caskade_kv::{Stop, digest};

const VALUES: usize = 0;
const ORDER: usize = 3;
/// Redis's `hash-max-listpack-entries`.
const ORDERED_FIELDS_MAX: u64 = 512;
/// Redis's `hash-max-listpack-value`.
const ORDERED_TEXT_BYTES_MAX: usize = 64;

type Mark = [u8; 6];

fn mark(name: &[u8]) -> Mark {
    let [_, _, mark @ ..] = digest(name).to_be_bytes();
    mark
}

fn marks(hash: &Collection<'_>) -> Result<Bytes, Stop> {
    Ok(hash.trees[ORDER].at(0)?.map(|item| item.value).unwrap_or_default())
}

fn is_short(name: &[u8], value: &[u8]) -> bool {
    name.len().max(value.len()) <= ORDERED_TEXT_BYTES_MAX
}

/// Returns whether the order of the map's items is not the one to show.
pub(super) fn is_apart(hash: &Collection<'_>) -> bool {
    !hash.trees[ORDER].is_empty() && hash.trees[VALUES].len() <= ORDERED_FIELDS_MAX
}

/// Sets the value of a name, and returns whether the name is new.
pub(super) fn insert(hash: &mut Collection<'_>, name: &[u8], value: &[u8]) -> Result<bool, Stop> {
    if hash.trees[ORDER].is_empty()
        && is_short(name, value)
        && hash.trees[VALUES].map_loses_order(name.len() + value.len() + 2)
    {
        let items = hash.trees[VALUES].map_iter().collect::<Result<Vec<_>, _>>()?;
        if items.iter().all(|item| is_short(&item.key, &item.value)) {
            hash.trees[ORDER].insert_at(0, &Vec::from_iter(items.iter().flat_map(|item| mark(&item.key))))?;
        }
    }
    let is_new = hash.trees[VALUES].map_insert(name, value)?.is_none();
    if !is_apart(hash) || !is_short(name, value) {
        hash.trees[ORDER].remove_range(0..1)?;
    } else if is_new {
        let marks = [&marks(hash)?[..], &mark(name)].concat();
        hash.trees[ORDER].set_at(0, &marks)?;
    }
    Ok(is_new)
}

/// Removes a name, and returns its value.
pub(super) fn remove(hash: &mut Collection<'_>, name: &[u8]) -> Result<Option<Bytes>, Stop> {
    let value = hash.trees[VALUES].map_remove(name)?;
    if value.is_some() && is_apart(hash) {
        let (mut marks, removed) = (marks(hash)?.as_chunks().0.to_vec(), mark(name));
        marks.retain(|mark| *mark != removed);
        hash.trees[ORDER].set_at(0, marks.as_flattened())?;
    }
    Ok(value)
}

/// Returns all names and values, in the order to show.
pub(super) fn items<'c>(hash: &'c Collection<'_>) -> impl Iterator<Item = Result<Item, Stop>> + use<'c> {
    let [values, ..] = &hash.trees;
    let mut items = values.map_iter();
    let mut sorted = Vec::new();
    if is_apart(hash) {
        let places: BTreeMap<Mark, usize> =
            marks(hash).unwrap_or_default().as_chunks().0.iter().copied().zip(0..).collect();
        sorted.extend(items.by_ref());
        sorted.sort_by_cached_key(|item| {
            item.as_ref().ok().map(|item| places.get(&mark(&item.key)).unwrap_or(&usize::MAX))
        });
    }
    sorted.into_iter().chain(items)
}
