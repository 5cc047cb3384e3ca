//! Removes every key of a database, or of all: a walk over all keys that deletes each with its own operation.
//! A large flush first has whole partitions dropped.
//!
//! The walk removes every key that exists from its beginning to its end. It is not a snapshot: a key written
//! during the walk may be removed or stay. Other clients may see some keys removed and others not yet. The
//! number of in-flight operations is bounded. The clients of this node that cache values get one
//! invalidation of all keys before the walk.

use std::collections::HashSet;

use bytes::Bytes;

use crate::data::Listing;
use crate::databases::Namespace;
use crate::frontend::keyspace::Keyspace;
use crate::kv::{Action, Failure, Operation, Outcome};
use crate::tracking::Invalidation;

/// Keys of one step of the walk: their deletes are in flight at the same time.
const IN_FLIGHT_MAX: usize = 256;
/// Keys from which on partitions are dropped. That pauses their requests, and gives readers of changes a gap.
const LARGE_KEYS: u64 = 50_000;
/// Attempts to count the keys. Each waits a second for a primary, so together they outlast a failover.
const COUNT_TRIES: usize = 4;

/// Removes all keys but those of `kept`. Returns how many existed.
///
/// # Errors
/// The first failure of a scan or a delete. Keys before it are removed, keys after it are not. The caller may
/// retry.
pub async fn flush(keyspace: &dyn Keyspace, kept: &HashSet<Bytes>) -> Result<u64, Failure> {
    keyspace.tracking().invalidate(&Invalidation::All);
    let dropped = drop_partitions(keyspace, None, kept).await?;
    let mut removed = remove(keyspace, 0, kept).await?;
    for stored in keyspace.count_databases().await?.into_keys().filter(|stored| *stored != 0) {
        removed += remove(keyspace, stored, kept).await?;
    }
    Ok(removed.max(dropped))
}

/// Removes the keys of one stored database as [`flush`] does.
pub(super) async fn flush_database(
    keyspace: &dyn Keyspace,
    stored: u16,
    kept: &HashSet<Bytes>,
) -> Result<u64, Failure> {
    keyspace.tracking().invalidate(&Invalidation::All);
    let dropped = drop_partitions(keyspace, Some(stored), kept).await?;
    Ok(remove(keyspace, stored, kept).await?.max(dropped))
}

/// Has partitions dropped if the flush is large, and returns the number of its keys then; otherwise 0.
async fn drop_partitions(
    keyspace: &dyn Keyspace,
    only: Option<u16>,
    kept: &HashSet<Bytes>,
) -> Result<u64, Failure> {
    if !kept.is_empty() {
        return Ok(0);
    }
    let (mut counted, mut tries) = (keyspace.count_databases().await, 1..COUNT_TRIES);
    while counted.is_err() && tries.next().is_some() {
        counted = keyspace.count_databases().await;
    }
    // Without a count the walk does all, or reports the cause.
    let mut sizes = counted.unwrap_or_default();
    sizes.retain(|stored, _| only.is_none_or(|only| only == *stored));
    match sizes.values().map(|size| size.keys).sum() {
        keys @ LARGE_KEYS.. => keyspace.empty_partitions(only).await.map(|()| keys),
        _ => Ok(0),
    }
}

async fn remove(keyspace: &dyn Keyspace, stored: u16, kept: &HashSet<Bytes>) -> Result<u64, Failure> {
    // In all partitions: a write whose outcome was unknown may have arrived after a change of the placement.
    let listing = Listing { namespace: Namespace { stored, is_together: false }, type_flags: None };
    let (mut removed, mut cursor) = (0, 0);
    loop {
        let page = keyspace.scan_of(listing, cursor, IN_FLIGHT_MAX).await?;
        let mut keys = page.keys.into_iter().filter(|key| !kept.contains(key)).peekable();
        // A page may be longer than requested.
        while keys.peek().is_some() {
            let step = keys.by_ref().take(IN_FLIGHT_MAX);
            let tickets: Vec<_> =
                step.map(|key| keyspace.submit(Operation { key, action: Action::Delete })).collect();
            for ticket in tickets {
                removed += u64::from(ticket.wait().await? == Outcome::Changed(true));
            }
        }
        cursor = page.next;
        if cursor == 0 {
            return Ok(removed);
        }
    }
}
