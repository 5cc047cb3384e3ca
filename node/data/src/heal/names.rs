//! The names under which operators see stored keys.

use bytes::Bytes;
use caskade_engine::replicated::Store;
use caskade_engine::slots::partition_of;
use caskade_engine::spaces::{anchor_key, client_key, is_part_of_collection, tree_of};
use caskade_kv::collection::Anchor;

/// Returns the client's key of a stored key, followed by its database unless that is 0.
pub(crate) fn shown(key: &[u8]) -> Bytes {
    match client_key(key) {
        Some((database @ 1.., _, name)) => {
            [name, format!(" (database {database})").as_bytes()].concat().into()
        }
        _ => Bytes::copy_from_slice(key),
    }
}

/// Returns the stored key of the collection that a page or a scrap belongs to, if its anchor is readable.
pub(super) fn owner_of(engine: &Store, key: &[u8]) -> Option<Bytes> {
    let (id, _) = tree_of(key)?;
    let anchor = engine.read(&anchor_key(partition_of(key), id)).ok()??;
    Some(Anchor::decode(&anchor.value?)?.owner)
}

/// Returns the key that is concerned by the damage of a record; `None` if that is not known.
pub(super) fn concerned(engine: &Store, key: &[u8]) -> Option<Bytes> {
    if is_part_of_collection(key) {
        owner_of(engine, key).map(|owner| shown(&owner))
    } else {
        Some(shown(key))
    }
}
