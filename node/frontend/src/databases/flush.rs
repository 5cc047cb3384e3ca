//! Removes every key of a database, or of all: a walk over all keys that deletes each with its own operation.
//! A large flush first has whole partitions dropped.
//!
//! A command could move data behind the walk, so all other commands on keys wait during it ([`Standstill`]).
//! A flush of many keys first walks beside the clients, and stops them only for the keys that are left. If
//! the nodes cannot be stopped, it repeats the walk instead. An empty database needs no walk and no write.
//! The number of in-flight operations is bounded. The clients of this node that cache values get one
//! invalidation of all keys before the walk.

use std::collections::HashSet;

use bytes::Bytes;
use caskade_base::databases::Namespace;
use caskade_base::tracking::Invalidation;
use caskade_data::Listing;
use caskade_kv::{Action, Failure, Operation, Outcome};

use crate::databases::Standstill;
use crate::node::Node;

/// Keys of one step of the walk: their deletes are in flight at the same time.
const IN_FLIGHT_MAX: usize = 256;
/// Keys from which on partitions are dropped. That pauses their requests, and gives readers of changes a gap.
const LARGE_KEYS: u64 = 50_000;
/// Upper bound of the keys of a flush for whose whole walk the other clients wait.
const AT_ONCE_KEYS_MAX: u64 = 4096;
/// Upper bound of the last walks of a flush that could not stop the other clients.
const WALKS_MAX: usize = 3;
/// Attempts to count the keys. Each waits a second for a primary, so together they outlast a failover.
const COUNT_TRIES: usize = 4;

/// Removes all keys but those of `kept`. Returns how many existed.
///
/// # Errors
/// The first failure of a scan or a delete. Keys before it are removed, keys after it are not. The caller may
/// retry.
pub async fn flush(node: &dyn Node, kept: &HashSet<Bytes>) -> Result<u64, Failure> {
    flush_of(node, None, kept).await
}

/// Removes the keys of one stored database as [`flush`] does.
pub(crate) async fn flush_database(
    node: &dyn Node,
    stored: u16,
    kept: &HashSet<Bytes>,
) -> Result<u64, Failure> {
    flush_of(node, Some(stored), kept).await
}

async fn flush_of(node: &dyn Node, only: Option<u16>, kept: &HashSet<Bytes>) -> Result<u64, Failure> {
    node.plane().tracking().invalidate(&Invalidation::All);
    if node.plane().numberings().is_empty(only).await {
        return Ok(0);
    }
    let counted = count(node, only).await;
    match remove_counted(node, only, kept, counted).await {
        // That error promises that nothing has changed, but other partitions may have had enough copies.
        Err(failure)
            if failure.is_no_replicas() && (counted.is_none() || count(node, only).await != counted) =>
        {
            Err(Failure::Refused("some partitions have too few copies for min_replicas_to_write".to_owned()))
        }
        result => result,
    }
}

async fn remove_counted(
    node: &dyn Node,
    only: Option<u16>,
    kept: &HashSet<Bytes>,
    counted: Option<u64>,
) -> Result<u64, Failure> {
    let mut removed = 0;
    // Without a count the walk reports the cause, and no other client waits for that.
    if counted.is_none_or(|keys| keys > AT_ONCE_KEYS_MAX) {
        let dropped = counted.filter(|keys| *keys >= LARGE_KEYS && kept.is_empty());
        if dropped.is_some() {
            node.plane().walker().empty_partitions(only).await?;
        }
        removed = walk(node, only, kept).await?.max(dropped.unwrap_or(0));
        if node.plane().numberings().is_empty(only).await {
            return Ok(removed);
        }
    }
    let directory = node.plane().directory();
    let number = only.map(|stored| directory.present().databases.number_of(stored));
    let standstill = Standstill::begin(node).await;
    // A SWAPDB may have come first. A flush that has had no effect yet then follows it.
    let stored = number.map(|number| directory.present().databases.stored(number));
    let rest = match stored == only || removed == 0 && kept.is_empty() {
        true => last_walks(node, stored, kept, standstill.as_ref()).await,
        false => Err(Failure::Refused("SWAPDB has given the other keys another number".to_owned())),
    };
    if let Some(standstill) = standstill {
        standstill.end(node).await;
    }
    Ok(removed + rest?)
}

async fn count(node: &dyn Node, only: Option<u16>) -> Option<u64> {
    let (mut counted, mut tries) = (node.plane().walker().count_databases().await, 1..COUNT_TRIES);
    while counted.is_err() && tries.next().is_some() {
        counted = node.plane().walker().count_databases().await;
    }
    let mut sizes = counted.ok()?;
    sizes.retain(|stored, _| only.is_none_or(|only| only == *stored));
    Some(sizes.values().map(|size| size.keys).sum())
}

/// Walks once in a standstill, and otherwise until a walk finds no key, at most [`WALKS_MAX`] times.
async fn last_walks(
    node: &dyn Node,
    only: Option<u16>,
    kept: &HashSet<Bytes>,
    standstill: Option<&Standstill>,
) -> Result<u64, Failure> {
    let mut removed = 0;
    for _ in 0..WALKS_MAX {
        let found = walk(node, only, kept).await?;
        removed += found;
        if found == 0 || standstill.is_some_and(|it| it.is_unbroken(node)) {
            break;
        }
    }
    Ok(removed)
}

/// Removes the keys that exist from the begin of the call to its end.
async fn walk(node: &dyn Node, only: Option<u16>, kept: &HashSet<Bytes>) -> Result<u64, Failure> {
    // This walk waits for a failover, which the count does not.
    let mut removed = remove(node, only.unwrap_or(0), kept).await?;
    if only.is_none() {
        for stored in node.plane().walker().count_databases().await?.into_keys().filter(|stored| *stored != 0)
        {
            removed += remove(node, stored, kept).await?;
        }
    }
    Ok(removed)
}

async fn remove(node: &dyn Node, stored: u16, kept: &HashSet<Bytes>) -> Result<u64, Failure> {
    // In all partitions: a write whose outcome was unknown may have arrived after a change of the placement.
    let listing = Listing { namespace: Namespace { stored, is_together: false }, type_flags: None };
    let (mut removed, mut cursor) = (0, 0);
    loop {
        let page = node.plane().walker().scan_of(listing, cursor, IN_FLIGHT_MAX).await?;
        let mut keys = page.keys.into_iter().filter(|key| !kept.contains(key)).peekable();
        // A page may be longer than requested.
        while keys.peek().is_some() {
            let step = keys.by_ref().take(IN_FLIGHT_MAX);
            let tickets: Vec<_> =
                step.map(|key| node.plane().submit(Operation { key, action: Action::Delete })).collect();
            // No deletion may follow the reply, even after a failure.
            let mut outcomes = Vec::with_capacity(tickets.len());
            for ticket in tickets {
                outcomes.push(ticket.wait().await);
            }
            for outcome in outcomes {
                removed += u64::from(outcome? == Outcome::Changed(true));
            }
        }
        cursor = page.next;
        if cursor == 0 {
            return Ok(removed);
        }
    }
}
