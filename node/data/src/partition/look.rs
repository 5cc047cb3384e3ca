//! Answers a read of one key, if that needs no wait and no write. Pure: no I/O, no clock.
//!
//! Invariant: a stamp is the one that [`Action::Stamp`](caskade_kv::Action::Stamp) would return.

use bytes::Bytes;
use caskade_engine::Record;
use caskade_engine::spaces::is_internal;
use caskade_kv::{Draft, Failure, Outcome, Reply, Stamped, Step, is_head, sized};
use serde::{Deserialize, Serialize};

use super::execute::{Waiter, entry};
use super::primary::{Phase, Primary};
use super::surroundings::{Conditions, Surroundings, Unknown};
use super::version::version;

/// Upper bound of the budget of a call that is answered without a grant.
const CALL_COST_MAX: u64 = 128 << 10;
/// Upper bound of its memory. A larger read runs as a transaction.
const CALL_BYTES_MAX: u64 = 64 << 10;

/// A question about a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Look {
    /// Its stamp, perhaps with the value of a string.
    Read { with_value: bool },
    /// Whether it has changed. `since`: [`Stamped::now`] of the read, unless time alone can change the key.
    Check { since: Option<u64> },
}

/// The keys that a round looks at on one primary. They share one buffer, so that none needs an allocation.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Looks {
    keys: Bytes,
    /// The length of each key, and the question about it.
    looks: Vec<(u32, Look)>,
}

impl Looks {
    /// Packs keys and their questions.
    pub(crate) fn of<'a>(asked: impl Iterator<Item = (&'a [u8], Look)> + Clone) -> Self {
        let mut keys = Vec::with_capacity(asked.clone().map(|(key, _)| key.len()).sum());
        asked.clone().for_each(|(key, _)| keys.extend_from_slice(key));
        Self { keys: keys.into(), looks: asked.map(|(key, look)| (key.len() as u32, look)).collect() }
    }

    /// Returns the number of the keys.
    pub(crate) fn count(&self) -> usize {
        self.looks.len()
    }

    /// Returns the keys with their questions, up to the first length that does not fit.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (&[u8], Look)> + Clone {
        self.looks
            .iter()
            .scan(&self.keys[..], |rest, (length, look)| Some((rest.split_off(..*length as usize)?, *look)))
    }
}

/// The answer to a [`Look`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Seen {
    /// Only an operation can tell.
    Nothing,
    /// The partition has published no write since the read.
    Unchanged,
    /// The published state of the key.
    Stamped(Stamped),
}

impl<A, W, D> Primary<A, W, D> {
    /// Returns the record of a key that reads see.
    #[inline]
    pub(super) fn visible<N: Surroundings>(
        &self,
        node: &N,
        key: &[u8],
    ) -> Result<Option<Record>, Unknown<N::Damage>> {
        self.revealed(key).map_or_else(|| node.published(key), |record| Ok(Some(record.clone())))
    }

    fn shows(&self, now: &Conditions, key: &[u8]) -> bool {
        self.phase() == Phase::Serving && now.leased && !is_internal(key) && !self.locks.may_hide(key)
    }

    /// Looks at a key. The answer holds only if the node has kept its lease until afterwards.
    pub(crate) fn look_at<N: Surroundings>(
        &self,
        node: &N,
        now: &Conditions,
        key: &[u8],
        look: Look,
    ) -> Seen {
        if !self.shows(now, key) {
            return Seen::Nothing;
        }
        let published = version(self.term(), self.published());
        if look == (Look::Check { since: Some(published) }) && self.revealed(key).is_none() {
            return Seen::Unchanged;
        }
        let Ok(found) = self.visible(node, key) else { return Seen::Nothing };
        if let (Some(usage), Look::Read { with_value: true }) = (&self.usage, look) {
            usage.note_use(key);
        }
        let changed = found.as_ref().map_or_else(|| node.horizon(), |record| record.version);
        let mut entry = found.and_then(entry);
        if let Some(entry) = &mut entry {
            if now.has_expired(entry.expiry_ms) {
                return Seen::Nothing;
            }
            if look != (Look::Read { with_value: true }) || is_head(entry.user_flags) {
                entry.value = Bytes::new();
            }
        }
        Seen::Stamped(Stamped { entry, changed, now: changed.max(published) })
    }
}

impl<A, R, D> Primary<A, Waiter<R>, D> {
    /// Evaluates a call that reads one key on the records that reads see. The reply holds as that of
    /// [`Self::look_at`] does.
    pub(crate) fn answer_call<N: Surroundings>(
        &self,
        node: &N,
        now: &Conditions,
        key: &[u8],
        step: &Step,
    ) -> Option<Reply> {
        if !self.shows(now, key) {
            return None;
        }
        let mut draft = Draft::new(0, node.functions(), self.next_at(now));
        draft.cache = node.page_cache();
        draft.set_budget(sized(CALL_COST_MAX, 2_000));
        draft.limit_memory(CALL_BYTES_MAX);
        let read =
            |key: &Bytes| self.visible(node, key).map(|it| it.and_then(entry)).map_err(|_| Failure::long());
        let outcome = draft.step(step, read).ok()?.ok()?;
        // Only an ordered write expires a key or a field (R13).
        let has_written = draft.changes() > 0;
        if has_written || outcome.has_replies_above(CALL_BYTES_MAX as usize) {
            return None;
        }
        self.usage.iter().for_each(|usage| usage.note_use(key));
        if let Outcome::Reply(reply) = outcome {
            Some(reply).filter(|it| !matches!(it, Reply::Error(_)))
        } else {
            None
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_of_a_round_come_back_up_to_a_length_that_does_not_fit() {
        let asked = [&b"ab"[..], b"", b"cde"].map(|key| (key, Look::Check { since: Some(7) }));
        let mut looks = Looks::of(asked.into_iter());
        assert_eq!(Vec::from_iter(looks.iter()), asked);
        looks.keys.truncate(4);
        assert_eq!(Vec::from_iter(looks.iter()), asked[..2]);
    }
}
