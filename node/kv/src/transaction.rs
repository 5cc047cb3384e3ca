//! Several actions as one atomic operation: MULTI and EXEC, scripts, and atomic commands on several keys.
//!
//! Invariants: each step sees the effects of the steps before it, and no other operation sees a state between
//! two steps. A step that is not possible changes nothing and does not prevent the others, as in Redis. The
//! transaction writes one record for each changed key, in the order of the keys' first writes. If a changed
//! key is absent in the end, its record is a tombstone.

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use smallvec::SmallVec;

use super::call::Call;
use super::{Action, Bitwise, NewEntry, Operation};

/// Maximum number of steps of one transaction.
// docs/limits.md#transactions: Keys of one MSET, MGET, DEL, UNLINK, EXISTS or TOUCH | error; nothing is
// changed
// docs/limits.md#transactions: Commands of one transaction | error; nothing is changed
pub const STEPS_MAX: usize = 128 * 1024;
/// Upper bound of the keys of one transaction. Pages do not count.
// docs/limits.md#transactions: Keys of one transaction | error; nothing is changed
// docs/limits.md#transactions: Keys of one SORT, with those that its patterns name | error; nothing is
// changed
// docs/limits.md#transactions: Keys that one connection watches; their names together must fit into one
// request | error; the next EXEC fails
pub const KEYS_MAX: usize = 1 << 20;

/// Several steps, and the watched keys.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Transaction {
    /// Keys and the versions they must still have (0: absent). If one differs, no step is executed.
    pub watched: Vec<(Bytes, u64)>,
    /// The steps, in order of execution.
    pub steps: Vec<Step>,
}

/// A step of a [`Transaction`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Step {
    /// An action on one key.
    One(#[serde(deserialize_with = "crate::nesting::bounded")] Operation),
    /// Copies a key's value, flags and expiry to another key. Answers
    /// [`Outcome::Changed`](crate::Outcome::Changed), or [`Outcome::Absent`](crate::Outcome::Absent) if the
    /// source is absent.
    Give {
        /// Source key.
        from: Bytes,
        /// Target key.
        to: Bytes,
        /// Whether to remove the source (RENAME) or keep it (COPY).
        remove: bool,
        /// Whether to overwrite a present target.
        replace: bool,
    },
    /// Writes all pairs if none of the keys is present (MSETNX). Answers
    /// [`Outcome::Changed`](crate::Outcome::Changed).
    SetAllIfAbsent(Vec<(Bytes, Bytes)>),
    /// Writes values with their flags and expiry (CASK.LOAD), except those that have expired. Answers the
    /// number of written ones, [`Outcome::Integer`](crate::Outcome::Integer).
    Load {
        /// The values, by key.
        entries: Vec<(Bytes, NewEntry)>,
        /// Whether to overwrite keys that are present.
        replace: bool,
    },
    /// Combines values bit by bit into another key (BITOP). Answers the length of the result,
    /// [`Outcome::Integer`](crate::Outcome::Integer).
    Combine {
        /// The bitwise operation.
        how: Bitwise,
        /// Source keys.
        from: Vec<Bytes>,
        /// Target key; removed if the result is empty.
        to: Bytes,
    },
}

impl From<Call> for Step {
    fn from(call: Call) -> Self {
        let key = call.keys().next().cloned().unwrap_or_default();
        Self::One(Operation { key, action: Action::Call(Box::new(call)) })
    }
}

impl Step {
    /// Returns the keys that the step reads or writes.
    pub fn keys(&self) -> Vec<&Bytes> {
        self.few_keys().into_vec()
    }

    /// Returns the same, mostly without an allocation.
    #[inline]
    pub fn few_keys(&self) -> SmallVec<&Bytes, 2> {
        match self {
            Self::One(Operation { action: Action::Call(call), .. }) => call.keys().collect(),
            Self::One(operation) => SmallVec::from([&operation.key]),
            Self::Give { from, to, .. } => SmallVec::from([from, to]),
            Self::SetAllIfAbsent(pairs) => pairs.iter().map(|(key, _)| key).collect(),
            Self::Load { entries, .. } => entries.iter().map(|(key, _)| key).collect(),
            Self::Combine { from, to, .. } => from.iter().chain([to]).collect(),
        }
    }

    /// Returns whether the step is a call.
    pub fn is_call(&self) -> bool {
        matches!(self, Self::One(Operation { action: Action::Call(_), .. }))
    }

    /// Returns whether it can write.
    pub fn writes(&self) -> bool {
        match self {
            Self::One(operation) => operation.action.writes(),
            Self::Give { .. } | Self::SetAllIfAbsent(_) | Self::Load { .. } | Self::Combine { .. } => true,
        }
    }

    /// Returns the bytes of its keys and values.
    pub fn bytes(&self) -> u64 {
        let keys = self.few_keys().iter().map(|key| key.len() as u64).sum::<u64>();
        keys + match self {
            Self::One(operation) => operation.action.bytes(),
            Self::SetAllIfAbsent(pairs) => pairs.iter().map(|(_, value)| value.len() as u64).sum(),
            Self::Load { entries, .. } => entries.iter().map(|(_, entry)| entry.value.len() as u64).sum(),
            Self::Give { .. } | Self::Combine { .. } => 0,
        }
    }
}

impl Transaction {
    /// Returns the budget of its evaluation under a partition's lock.
    pub fn budget(&self) -> u64 {
        let arguments = |step: &Step| match step {
            Step::One(Operation { action: Action::Call(call), .. }) => call.args.len() as u64,
            _ => 1,
        };
        super::budget::for_arguments(self.steps.iter().map(arguments).sum())
    }

    /// Creates a transaction of one step.
    pub fn of(step: Step) -> Self {
        Self { watched: Vec::new(), steps: vec![step] }
    }

    /// Returns all keys that it watches, reads or writes.
    pub fn keys(&self) -> impl Iterator<Item = &Bytes> {
        let watched = self.watched.iter().map(|(key, _)| key);
        watched.chain(self.steps.iter().flat_map(Step::few_keys))
    }

    /// Returns whether it has a call, and so needs version 2 of the peer protocol.
    pub fn has_calls(&self) -> bool {
        self.steps.iter().any(Step::is_call)
    }

    /// Returns whether it can write.
    pub fn writes(&self) -> bool {
        self.steps.iter().any(Step::writes)
    }

    /// Returns the bytes of its keys and values.
    pub fn bytes(&self) -> u64 {
        let watched = self.watched.iter().map(|(key, _)| key.len() as u64).sum::<u64>();
        watched + self.steps.iter().map(Step::bytes).sum::<u64>()
    }
}
