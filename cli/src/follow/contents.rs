//! Compares the elements of a collection in a target with those in the origin.
//!
//! Fields that are about to expire do not count, because each side removes them at its own time. Neither do
//! the counters from which a stream computes its lag: servers differ in the values that they can hold.

use caskade_commands::content;
use caskade_engine::slots::slot_of;
use caskade_kv::Stop;
use caskade_kv::collection::{Collection, Element};
use redis::{cmd, from_redis_value};

use super::faults::{is_denied, may_pass};
use crate::client::ClientError;
use crate::collections::digest::Digest;
use crate::collections::fetch;
use crate::router::Router;

/// Time that the first reading of a hash may take, in milliseconds.
const READING_MS: u64 = 1000;
/// Maximum number of readings of a hash whose fields expire faster than it is read.
const READINGS_MAX: u32 = 4;

/// Adds the parts of an element that count.
pub(crate) fn add(digest: &mut Digest, mut element: Element) {
    match &mut element {
        Element::Stream { max_deleted_id, entries_added, .. } => {
            *max_deleted_id = (0, 0);
            *entries_added = 0;
        }
        Element::Group { entries_read, .. } => *entries_read = None,
        _ => {}
    }
    digest.add(&element);
}

/// Returns the sum of a collection, without the fields that expire up to a time. Blocks.
pub(crate) fn digest(collection: &Collection<'_>, expired_ms: u64) -> Result<Digest, Stop> {
    let mut digest = Digest::new(collection.kind(), expired_ms);
    for element in content::elements(collection) {
        add(&mut digest, element?);
    }
    Ok(digest)
}

/// Returns whether the key of this name has the elements of a collection. An absent key has none.
pub(crate) async fn has_elements(
    router: &mut Router,
    name: &[u8],
    wanted: &Collection<'_>,
) -> anyhow::Result<bool> {
    let mut allowed_ms = READING_MS;
    for _ in 0..READINGS_MAX {
        let began_ms = time_ms(router, name).await?;
        let expired_ms = began_ms + allowed_ms;
        let mut found = Digest::new(wanted.kind(), expired_ms);
        let take = &mut |element| add(&mut found, element);
        if !was_read(fetch::elements(router, (name, wanted.kind()), 0, take).await)? {
            return Ok(false);
        }
        let ended_ms = time_ms(router, name).await?;
        let is_equal = digest(wanted, expired_ms)?.equals(&found, 0);
        if is_equal || wanted.alarm_ms == 0 || ended_ms <= expired_ms {
            return Ok(is_equal);
        }
        allowed_ms = 2 * (ended_ms - began_ms);
    }
    Ok(false)
}

/// Returns whether a reading has succeeded; `false` if the server has refused it, as for another type.
pub(crate) fn was_read(outcome: Result<(), ClientError>) -> anyhow::Result<bool> {
    let is_refusal = matches!(outcome, Err(ClientError::Refused { .. }));
    match outcome.map_err(anyhow::Error::from) {
        Err(error) if is_refusal && !may_pass(&error) && !is_denied(&error) => Ok(false),
        outcome => outcome.map(|()| true),
    }
}

async fn time_ms(router: &mut Router, name: &[u8]) -> anyhow::Result<u64> {
    let (seconds, micros): (u64, u64) =
        from_redis_value(router.ask(&cmd("TIME"), Some(slot_of(name))).await?)?;
    Ok(seconds * 1000 + micros / 1000)
}
