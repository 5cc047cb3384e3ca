//! The parts that evaluations of all actions share: expiries, writes and removals.

use bytes::Bytes;

use super::collection::bytes_in_pages;
use super::collection::string;
use super::{ActionError, Correction, Deadline, Effect, Entry, ExpiryPolicy, Fresh, Meta, Outcome, is_head};

/// Time, version and limit of an evaluation.
#[derive(Clone, Copy, Debug)]
pub struct At {
    /// Cluster time, in milliseconds since 1970.
    pub now_ms: u64,
    /// Version of the record that the action may write.
    pub version: u64,
    /// Maximum length of a new value, bytes.
    pub value_bytes_max: u64,
    /// Distance of the times that clients name from cluster time.
    pub correction: Correction,
}

impl At {
    /// Returns the expiry to store for a deadline.
    pub(super) fn expiry_ms(&self, deadline: Deadline) -> u64 {
        self.correction.expiry_ms(deadline, self.now_ms)
    }

    /// Returns the cluster time of a stored expiry.
    pub(super) fn due_ms(&self, expiry_ms: u64) -> u64 {
        self.correction.due_ms(expiry_ms)
    }

    /// Returns whether a stored expiry has passed.
    #[inline]
    pub fn has_expired(&self, expiry_ms: u64) -> bool {
        self.correction.has_expired(expiry_ms, self.now_ms)
    }
}

/// Effect and answer of an action.
pub(super) type Evaluated = Result<(Effect, Outcome), ActionError>;

/// Returns the entry without its value.
pub(super) fn meta(entry: &Entry, at: &At) -> Meta {
    let value_len = match entry.user_flags {
        flags if string::is_paged(flags) => string::len(&entry.value),
        flags if is_head(flags) => entry.value.len() as u64 + bytes_in_pages(&entry.value),
        _ => entry.value.len() as u64,
    };
    Meta {
        // Only a collection can exceed the field's limit.
        value_len: u32::try_from(value_len).unwrap_or(u32::MAX),
        user_flags: string::plain_flags(entry.user_flags),
        expiry_ms: at.due_ms(entry.expiry_ms),
        now_ms: at.now_ms,
        version: entry.version,
    }
}

/// Returns the expiry of a written value, or `None` if it would expire at once.
pub(super) fn expiry_of(policy: ExpiryPolicy, live: Option<&Entry>, at: &At) -> Option<u64> {
    match policy {
        ExpiryPolicy::Clear => Some(0),
        ExpiryPolicy::Keep => Some(live.map_or(0, |entry| entry.expiry_ms)),
        ExpiryPolicy::Until(deadline) => Some(at.expiry_ms(deadline)).filter(|ms| at.due_ms(*ms) > at.now_ms),
    }
}

/// Returns the expiry of a key that the action creates. A past expiry is kept: the next action on the key
/// removes it.
pub(super) fn fresh_expiry(fresh: Fresh, at: &At) -> u64 {
    match fresh.expiry {
        ExpiryPolicy::Clear | ExpiryPolicy::Keep => 0,
        // 0 would mean never.
        ExpiryPolicy::Until(deadline) => at.expiry_ms(deadline).max(1),
    }
}

/// Returns a write of the value, or a removal if the value would expire at once.
pub(super) fn write(
    value: &Bytes,
    user_flags: u64,
    expiry: ExpiryPolicy,
    current: Option<&Entry>,
    live: Option<&Entry>,
    at: &At,
) -> Effect {
    match expiry_of(expiry, live, at) {
        Some(expiry_ms) => Effect::Write { value: value.clone(), user_flags, expiry_ms },
        None => remove(current),
    }
}

/// Returns the removal of a record, also of an expired one: it must stay absent under a later primary, whose
/// estimate of cluster time may be lower.
pub(super) fn remove(current: Option<&Entry>) -> Effect {
    current.map_or(Effect::Nothing, |_| Effect::Remove)
}
