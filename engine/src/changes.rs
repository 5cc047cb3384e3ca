//! The records of a partition that are newer than a version, in the order of their versions.
//!
//! A reader that applies page after page, and begins each after the end of the last one, has the same live
//! keys and versions as the partition at the end of the last page. This holds as long as no merge has dropped
//! a tombstone that the reader had not received yet; see
//! [`Store::collected`](crate::replicated::Store::collected).

use std::convert::Infallible;

use crate::core::Core;
use crate::error::ReadError;
use crate::record::{Record, Version};
use crate::scrub::read_version;
use crate::slots::Partition;

/// A page of changes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Changes {
    /// The records, tombstones included, in the order of their versions.
    pub records: Vec<Record>,
    /// Version up to which these are all changes.
    pub up_to: Version,
    /// Whether there are newer ones.
    pub more: bool,
}

/// Returns the published records of a partition with a higher version than `after`: at least `bytes_min`
/// bytes of them, if there are as many. Leaves out a record that is replaced meanwhile: the next one of its
/// key has a higher version.
pub(crate) fn changes(
    core: &Core,
    partition: Partition,
    after: Version,
    bytes_min: u64,
) -> Result<Changes, ReadError> {
    page(core, partition, after, bytes_min, Err)
}

/// Returns a page like [`changes`] without the records that cannot be read, and their number.
pub(crate) fn readable_changes(
    core: &Core,
    partition: Partition,
    after: Version,
    bytes_min: u64,
) -> (Changes, u64) {
    let mut unreadable = 0;
    let count = |_| {
        unreadable += 1;
        Ok::<(), Infallible>(())
    };
    let Ok(page) = page(core, partition, after, bytes_min, count);
    (page, unreadable)
}

fn page<E>(
    core: &Core,
    partition: Partition,
    after: Version,
    bytes_min: u64,
    mut on_unreadable: impl FnMut(ReadError) -> Result<(), E>,
) -> Result<Changes, E> {
    let has_newer = core.keydir.stats(partition).highest_version > after;
    let mut entries = if has_newer { core.inventory(partition) } else { Vec::new() };
    entries.retain(|entry| entry.version > after);
    entries.sort_unstable_by_key(|entry| entry.version);
    let mut changes = Changes { up_to: after, ..Changes::default() };
    let mut bytes = 0;
    for entry in entries {
        if bytes >= bytes_min {
            changes.more = true;
            break;
        }
        match read_version(core, partition, entry.position, entry.version) {
            Ok(Some(record)) => {
                bytes += record.stored_bytes();
                changes.records.push(record);
            }
            Ok(None) => {}
            Err(error) => on_unreadable(error)?,
        }
        changes.up_to = entry.version;
    }
    Ok(changes)
}
