//! The marks of memcached's meta commands: stale values, and the client that is to recache a value.
//!
//! An invalidation marks a value as stale instead of removing it. The first client that then reads the value
//! wins: it is to write a new one, while others use the stale value. The marks are bits of the record's user
//! flags above those of a client, so that every write of a new value ends them.

use std::cmp::Ordering;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::effects::{expiry_of, fresh_expiry, meta, remove, write};
use super::{At, Deadline, Effect, Entry, ExpiryPolicy, Fresh, Outcome};

/// Bits of the user flags that belong to the client.
pub const CLIENT_FLAGS: u64 = u32::MAX as u64;
/// Mark of a stale value.
pub const STALE: u64 = 1 << 32;
/// Mark of a value that a client is to recache.
pub const WIN_SENT: u64 = 1 << 33;
/// Mark in the answer to the client that won. No record has it.
pub const WON: u64 = 1 << 34;

/// A read that takes part in recaching.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Fetch {
    /// Whether the answer has the value: [`Outcome::Entry`], else [`Outcome::Meta`].
    pub value: bool,
    /// The new expiry.
    pub expiry: ExpiryPolicy,
    /// Expiry of the empty value that is written if the key is absent; `None`: none is.
    pub vivify: Option<ExpiryPolicy>,
    /// The client wins a value that expires before this moment.
    pub recache: Option<Deadline>,
}

impl Fetch {
    /// Returns whether the read can write whatever the key's marks are.
    pub(super) fn writes(&self) -> bool {
        self.expiry != ExpiryPolicy::Keep || self.vivify.is_some() || self.recache.is_some()
    }

    /// Returns whether a client that reads this record wins because it is stale.
    pub(super) fn wins_stale(entry: &Entry) -> bool {
        entry.user_flags & (STALE | WIN_SENT) == STALE
    }

    /// Evaluates the read as [`evaluate`](super::evaluate()) does.
    pub(super) fn evaluate(&self, live: Option<&Entry>, at: &At) -> (Effect, Outcome) {
        let Some(entry) = live else { return self.create(at) };
        let Some(expiry_ms) = expiry_of(self.expiry, live, at) else {
            return (Effect::Remove, self.answer(entry.clone(), at));
        };
        let won = entry.user_flags & WIN_SENT == 0 && (Self::wins_stale(entry) || self.is_due(expiry_ms, at));
        if !won && expiry_ms == entry.expiry_ms {
            return (Effect::Nothing, self.answer(entry.clone(), at));
        }
        let user_flags = entry.user_flags | if won { WIN_SENT } else { 0 };
        self.write(Entry { user_flags, expiry_ms, version: at.version, ..entry.clone() }, won, at)
    }

    fn create(&self, at: &At) -> (Effect, Outcome) {
        let Some(expiry) = self.vivify else {
            let absent = if self.value { Outcome::Entry(None) } else { Outcome::Meta(None) };
            return (Effect::Nothing, absent);
        };
        let expiry_ms = fresh_expiry(Fresh { user_flags: 0, expiry }, at);
        let entry = Entry { value: Bytes::new(), user_flags: WIN_SENT, expiry_ms, version: at.version };
        self.write(entry, true, at)
    }

    /// Returns whether a value with this expiry is to be recached. As in memcached, whole seconds count.
    fn is_due(&self, expiry_ms: u64, at: &At) -> bool {
        let left_ms = at.due_ms(expiry_ms).saturating_sub(at.now_ms).div_ceil(1000) * 1000;
        expiry_ms != 0
            && self.recache.is_some_and(|until| at.now_ms + left_ms < at.due_ms(at.expiry_ms(until)))
    }

    fn write(&self, entry: Entry, won: bool, at: &At) -> (Effect, Outcome) {
        let Entry { value, user_flags, expiry_ms, .. } = entry.clone();
        let shown = if won { user_flags | WON } else { user_flags };
        let answer = self.answer(Entry { user_flags: shown, ..entry }, at);
        (Effect::Write { value, user_flags, expiry_ms }, answer)
    }

    fn answer(&self, entry: Entry, at: &At) -> Outcome {
        if self.value { Outcome::Entry(Some(entry)) } else { Outcome::Meta(Some(meta(&entry, at))) }
    }
}

/// Marks the value as stale, with this expiry. Returns whether the key was present.
pub(super) fn invalidate(expiry: ExpiryPolicy, live: Option<&Entry>, at: &At) -> (Effect, Outcome) {
    let Some(entry) = live else { return (Effect::Nothing, Outcome::Changed(false)) };
    let effect = match expiry_of(expiry, live, at) {
        Some(expiry_ms) => {
            let user_flags = (entry.user_flags | STALE) & !WIN_SENT;
            Effect::Write { value: entry.value.clone(), user_flags, expiry_ms }
        }
        None => remove(live),
    };
    (effect, Outcome::Changed(true))
}

/// A write of a client that read the value before.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Recache {
    /// The version that the client read.
    pub version: u64,
    /// The new value.
    pub value: Bytes,
    /// The new flags.
    pub user_flags: u64,
    /// The new expiry, unless the value is stale.
    pub expiry: ExpiryPolicy,
}

impl Recache {
    /// Evaluates the write as [`evaluate`](super::evaluate()) does. The value is stale if the client read an
    /// older version than the present one; the key then keeps its expiry.
    pub(super) fn evaluate(
        &self,
        current: Option<&Entry>,
        live: Option<&Entry>,
        at: &At,
    ) -> (Effect, Outcome) {
        let Some(present) = live else { return (Effect::Nothing, Outcome::Absent) };
        let effect = match self.version.cmp(&present.version) {
            Ordering::Equal => write(&self.value, self.user_flags, self.expiry, current, live, at),
            Ordering::Less => {
                let user_flags = self.user_flags | STALE | present.user_flags & WIN_SENT;
                Effect::Write { value: self.value.clone(), user_flags, expiry_ms: present.expiry_ms }
            }
            Ordering::Greater => return (Effect::Nothing, Outcome::Unmet),
        };
        (effect, Outcome::Set { version: Some(at.version), old: None })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Action, evaluate};

    const NOW: u64 = 1_000_000;
    const PLAIN: Fetch = Fetch { value: true, expiry: ExpiryPolicy::Keep, vivify: None, recache: None };

    /// Evaluates an action on a record, and replaces the record by the written one.
    fn run(record: &mut Option<Entry>, action: &Action) -> Outcome {
        let version = record.as_ref().map_or(1, |entry| entry.version + 1);
        let at = At { now_ms: NOW, version, value_bytes_max: 1 << 20, correction: crate::Correction::NONE };
        let (effect, outcome) = evaluate(action, record.as_ref(), &at).unwrap();
        match effect {
            Effect::Nothing => {}
            Effect::Remove => *record = None,
            Effect::Write { value, user_flags, expiry_ms } => {
                *record = Some(Entry { value, user_flags, expiry_ms, version });
            }
        }
        outcome
    }

    /// Returns the marks that a client sees.
    fn seen(record: &mut Option<Entry>, fetch: Fetch) -> Option<u64> {
        match run(record, &Action::Fetch(fetch)) {
            Outcome::Entry(entry) => entry.map(|entry| entry.user_flags & !CLIENT_FLAGS),
            outcome => panic!("{outcome:?}"),
        }
    }

    fn present(expiry_ms: u64) -> Option<Entry> {
        Some(Entry { value: "v".into(), user_flags: 7, expiry_ms, version: 5 })
    }

    #[test]
    fn one_client_wins_a_stale_value_and_a_new_one_ends_the_marks() {
        let mut record = present(0);
        assert_eq!(seen(&mut record, PLAIN), Some(0));
        assert_eq!(run(&mut record, &Action::Invalidate(ExpiryPolicy::Keep)), Outcome::Changed(true));
        assert_eq!(seen(&mut record, PLAIN), Some(STALE | WIN_SENT | WON));
        assert_eq!(seen(&mut record, PLAIN), Some(STALE | WIN_SENT));
        assert_eq!(record.as_ref().unwrap().user_flags & CLIENT_FLAGS, 7);
        let version = record.as_ref().unwrap().version;
        let write = |version| {
            let expiry = ExpiryPolicy::Clear;
            Action::Recache(Recache { version, value: "w".into(), user_flags: 1, expiry })
        };
        // An older version: the client read the value before the invalidation.
        assert!(matches!(run(&mut record, &write(version - 1)), Outcome::Set { version: Some(_), .. }));
        assert_eq!(seen(&mut record, PLAIN), Some(STALE | WIN_SENT));
        assert_eq!(run(&mut record, &write(version + 9)), Outcome::Unmet);
        assert!(matches!(run(&mut record, &write(version + 1)), Outcome::Set { version: Some(_), .. }));
        assert_eq!((seen(&mut record, PLAIN), record.unwrap().user_flags), (Some(0), 1));
    }

    #[test]
    fn one_client_wins_an_absent_key_or_one_that_expires_soon() {
        let mut record = None;
        assert_eq!(seen(&mut record, PLAIN), None);
        let vivify = Fetch { vivify: Some(ExpiryPolicy::Until(Deadline::In(30_000))), ..PLAIN };
        assert_eq!(seen(&mut record, vivify.clone()), Some(WIN_SENT | WON));
        assert_eq!(seen(&mut record, vivify), Some(WIN_SENT));
        assert_eq!(record.unwrap().expiry_ms, NOW + 30_000);
        let recache = |ms| Fetch { recache: Some(Deadline::In(ms)), ..PLAIN };
        let mut record = present(NOW + 20_000);
        assert_eq!(seen(&mut record, recache(20_000)), Some(0));
        assert_eq!(seen(&mut record, recache(21_000)), Some(WIN_SENT | WON));
        assert_eq!(seen(&mut record, recache(21_000)), Some(WIN_SENT));
        assert_eq!(seen(&mut present(0), recache(21_000)), Some(0));
    }
}
