//! Commands on one key. Nodes exchange these enumerations in bincode: after the first release, new variants
//! are added at their end.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::{
    BitRange, Call, Deadline, Entry, ExpiryPolicy, Fetch, Field, Fresh, Increase, Recache, Transaction,
    TransactionId, TwoPhase,
};

/// Comparison of the present value of a key, as in Redis 8.4 (IFEQ, IFNE, IFDEQ, IFDNE).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Comparison {
    /// The key is present and has this value.
    Equal(Bytes),
    /// The key is absent or has another value.
    NotEqual(Bytes),
    /// The key is present and its value has this [`digest`].
    DigestEqual(u64),
    /// The key is absent or its value has another [`digest`].
    DigestNotEqual(u64),
}

impl Comparison {
    /// Returns whether the value fits; `None`: the key is absent.
    #[inline]
    pub fn holds(&self, value: Option<&Bytes>) -> bool {
        match self {
            Self::Equal(wanted) => value == Some(wanted),
            Self::NotEqual(unwanted) => value != Some(unwanted),
            Self::DigestEqual(wanted) => value.is_some_and(|value| digest(value) == *wanted),
            Self::DigestNotEqual(unwanted) => value.is_none_or(|value| digest(value) != *unwanted),
        }
    }

    fn bytes(&self) -> u64 {
        match self {
            Self::Equal(value) | Self::NotEqual(value) => value.len() as u64,
            Self::DigestEqual(_) | Self::DigestNotEqual(_) => 0,
        }
    }
}

/// Returns the digest of a value, XXH3 of 64 bits, as the command DIGEST does.
pub fn digest(value: &[u8]) -> u64 {
    xxhash_rust::xxh3::xxh3_64(value)
}

/// Condition of a write.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Condition {
    /// None: the write always happens.
    Always,
    /// The key is absent (NX).
    Absent,
    /// The key is present (XX).
    Present,
    /// The present value fits.
    Value(Comparison),
}

impl Condition {
    /// Returns whether a write may replace this value; `None`: the key is absent.
    #[inline]
    pub fn holds(&self, value: Option<&Bytes>) -> bool {
        match self {
            Self::Always => true,
            Self::Absent => value.is_none(),
            Self::Present => value.is_some(),
            Self::Value(comparison) => comparison.holds(value),
        }
    }
}

/// A command on one key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Action {
    /// Reads the value. Answers [`Outcome::Entry`](super::Outcome::Entry).
    Read,
    /// Reads everything but the value. Answers [`Outcome::Meta`](super::Outcome::Meta).
    Inspect,
    /// Writes a value. Answers its version, [`Outcome::Set`](super::Outcome::Set).
    Set {
        /// The new value.
        value: Bytes,
        /// The new flags.
        user_flags: u64,
        /// The new expiry.
        expiry: ExpiryPolicy,
        /// Condition of the write.
        condition: Condition,
        /// Whether to answer the former value.
        return_old: bool,
    },
    /// Removes the key. Answers [`Outcome::Changed`](super::Outcome::Changed).
    Delete,
    /// Adds to the value, a decimal integer; an absent key counts as 0; keeps the expiry. Answers
    /// [`Outcome::Integer`](super::Outcome::Integer).
    Add(i64),
    /// Sets the expiry of a present key on a condition; a time not in the future removes it. Answers
    /// [`Outcome::Changed`](super::Outcome::Changed).
    Expire(Deadline, ExpireCondition),
    /// Removes the expiry of a present key. Answers [`Outcome::Changed`](super::Outcome::Changed).
    Persist,
    /// Executes the inner action if the key's record has this version (compare-and-set). Else answers
    /// [`Outcome::Unmet`](super::Outcome::Unmet), or [`Outcome::Absent`](super::Outcome::Absent). As in
    /// memcached, a count that creates an absent key does so with any version.
    IfVersion(u64, #[serde(deserialize_with = "crate::nesting::bounded")] Box<Action>),
    /// Reads the value and removes the key. Answers [`Outcome::Entry`](super::Outcome::Entry).
    Take,
    /// Reads the value and sets its expiry. Answers [`Outcome::Entry`](super::Outcome::Entry).
    ReadUntil(ExpiryPolicy),
    /// Adds bytes to the value, at its end or its beginning; keeps flags and expiry. Answers
    /// [`Outcome::Wrote`](super::Outcome::Wrote), or [`Outcome::Absent`](super::Outcome::Absent) if the key
    /// is absent and `fresh` is `None`.
    Extend {
        /// The added bytes.
        value: Bytes,
        /// Whether to add them before the present value.
        before: bool,
        /// Flags and expiry of an absent key that the action creates; `None`: it creates none.
        fresh: Option<Fresh>,
    },
    /// Overwrites a part of the value, which grows with zeros as needed. Answers the length of the value,
    /// [`Outcome::Integer`](super::Outcome::Integer).
    SetRange {
        /// Bytes before the part.
        offset: u64,
        /// The part.
        value: Bytes,
    },
    /// Adds to the value, a decimal number, in x87's extended precision as Redis does. Answers
    /// [`Outcome::Value`](super::Outcome::Value).
    AddFloat(Bytes),
    /// Adds to the value, an unsigned integer, or subtracts from it, as memcached does. Answers the new
    /// state, [`Outcome::Entry`](super::Outcome::Entry), or [`Outcome::Absent`](super::Outcome::Absent).
    Count {
        /// The added or subtracted number.
        delta: u64,
        /// Whether to subtract; the result is at least 0.
        down: bool,
        /// Initial number, flags and expiry of an absent key that the action creates; `None`: it creates
        /// none.
        fresh: Option<(u64, Fresh)>,
    },
    /// Reads the bytes from a first to a last index, both inclusive; negative indices count from the end.
    /// Answers [`Outcome::Value`](super::Outcome::Value).
    ReadRange(i64, i64),
    /// Sets or clears a bit of the value, which grows with zeros as needed. Answers the former bit,
    /// [`Outcome::Integer`](super::Outcome::Integer).
    SetBit(u64, bool),
    /// Reads a bit. Answers [`Outcome::Integer`](super::Outcome::Integer).
    ReadBit(u64),
    /// Counts the set bits of the whole value or of a range. Answers
    /// [`Outcome::Integer`](super::Outcome::Integer).
    CountBits(Option<BitRange>),
    /// Finds the first set or first clear bit. Answers its index,
    /// [`Outcome::Integer`](super::Outcome::Integer), or -1 if there is no such bit.
    FindBit {
        /// Whether to find a set bit.
        bit: bool,
        /// Range of the search; `None`: the whole value.
        range: Option<BitRange>,
        /// Whether the search ends with the range; else the bits after it count as clear.
        bounded: bool,
    },
    /// Reads and writes integers of 1 to 64 bits, one after the other. Answers
    /// [`Outcome::Integers`](super::Outcome::Integers).
    Fields(Vec<Field>),
    /// Several actions, as one. Answers [`Outcome::Transaction`](super::Outcome::Transaction).
    Transaction(Transaction),
    /// Removes the key if it is present and its value fits. Answers
    /// [`Outcome::Changed`](super::Outcome::Changed).
    DeleteIf(Comparison),
    /// A message of a transaction over several partitions, to the partition of this key, which is reserved
    /// for it.
    TwoPhase(TransactionId, TwoPhase),
    /// Adds to the value within bounds. Answers [`Outcome::Sum`](super::Outcome::Sum).
    Increase(Increase),
    /// Reads the value or its metadata, and may win the right to recache it. Answers the state after it, with
    /// the marks in the flags.
    Fetch(Fetch),
    /// Marks the value as stale and sets its expiry. Answers [`Outcome::Changed`](super::Outcome::Changed).
    Invalidate(ExpiryPolicy),
    /// Writes a value if the key's record has a version. If the record is newer, writes it as a stale one.
    /// Answers as [`Action::IfVersion`] with [`Action::Set`].
    Recache(Recache),
    /// A command that is a pure function, on the keys that it names. Only as a step of a transaction. Answers
    /// [`Outcome::Reply`](super::Outcome::Reply). Protocol 2.
    Call(Box<Call>),
    /// Reads the record of a key of any type: of a collection, its head. Answers
    /// [`Outcome::Entry`](super::Outcome::Entry). Protocol 2.
    ReadRecord,
    /// A request about the pages of the key's collection. Protocol 2.
    Pages(Box<super::PageRequest>),
    /// Reads a key of any type, and the version of its last change. Answers
    /// [`Outcome::Stamped`](super::Outcome::Stamped). Protocol 2.
    Stamp {
        /// Whether to answer the value of a string.
        with_value: bool,
    },
    /// A transaction with a receipt, or the end of a receipt. Protocol 2.
    Once(#[serde(deserialize_with = "crate::nesting::bounded")] Box<Once>),
    /// Reads as [`Action::ReadRecord`] does, but a string in pages as a plain one. Protocol 3.
    ReadWhole,
    /// Counts as [`Action::Count`] does, and sets the expiry of a present key. Protocol 7.
    CountUntil {
        /// The added or subtracted number.
        delta: u64,
        /// Whether to subtract.
        down: bool,
        /// As in [`Action::Count`].
        fresh: Option<(u64, Fresh)>,
        /// The new expiry.
        expiry: ExpiryPolicy,
    },
    /// Deletes as [`Action::Delete`] does, up to this cluster time. Afterwards it changes nothing, and
    /// answers [`Outcome::Unmet`](super::Outcome::Unmet). It has no event. Protocol 7.
    DeleteUntil(u64),
    /// Orders writes, unless a key has changed since their evaluation or is locked. Answers
    /// [`Outcome::Changed`](super::Outcome::Changed). It never leaves its node, and so must stay the last.
    #[serde(skip)]
    Evaluated(Box<super::Evaluated>),
}

/// Condition for setting an expiry.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ExpireCondition {
    /// None: the expiry is always set.
    Always,
    /// The key has no expiry (NX).
    None,
    /// The key has an expiry (XX).
    Some,
    /// The new expiry is later than the key's (GT); a key without expiry counts as the latest.
    Later,
    /// The new expiry is sooner than the key's (LT), or the key has none.
    Sooner,
    /// The key has an expiry, and the new one is sooner (XX LT).
    SoonerThanSome,
}

impl Action {
    /// Returns whether the action can write.
    pub fn writes(&self) -> bool {
        match self {
            Self::Read
            | Self::ReadRecord
            | Self::ReadWhole
            | Self::Inspect
            | Self::Stamp { .. }
            | Self::ReadRange(..)
            | Self::ReadBit(_)
            | Self::CountBits(_)
            | Self::FindBit { .. } => false,
            Self::IfVersion(_, action) => action.writes(),
            Self::Fields(fields) => fields.iter().any(Field::writes),
            Self::Transaction(transaction) => transaction.writes(),
            Self::TwoPhase(_, message) => message.writes(),
            Self::Fetch(fetch) => fetch.writes(),
            Self::Call(call) => call.writes,
            Self::Pages(request) => request.writes(),
            Self::Evaluated(evaluated) => !evaluated.share.writes.is_empty(),
            _ => true,
        }
    }

    /// Returns whether the action is a count that creates an absent key.
    pub(super) fn creates_counter(&self) -> bool {
        matches!(self, Self::Count { fresh: Some(_), .. } | Self::CountUntil { fresh: Some(_), .. })
    }

    /// Returns whether the action is possible on a key of any type.
    pub(super) fn takes_any_type(&self) -> bool {
        match self {
            Self::Set { condition, return_old, .. } => {
                !return_old && !matches!(condition, Condition::Value(_))
            }
            Self::ReadWhole | Self::ReadRecord | Self::Inspect | Self::Stamp { .. } => true,
            Self::Delete | Self::DeleteUntil(_) | Self::Expire(..) | Self::Persist => true,
            // The inner action is checked when it is evaluated.
            Self::IfVersion(..) => true,
            _ => false,
        }
    }

    /// Returns whether the action concerns the key of its operation only.
    #[inline]
    pub fn is_of_one_key(&self) -> bool {
        !matches!(
            self,
            Self::Transaction(_)
                | Self::TwoPhase(..)
                | Self::Call(_)
                | Self::Pages(_)
                | Self::Once(_)
                | Self::Evaluated(_)
        )
    }

    /// Returns whether the action concerns one key and never writes.
    #[inline]
    pub fn reads_one_key(&self) -> bool {
        self.is_of_one_key() && !self.writes()
    }

    /// Returns whether one record may have the effects of this write and of others. Not where the client uses
    /// the version of the record later: as a fencing token, or for a compare-and-set.
    #[inline]
    pub fn shares_record(&self) -> bool {
        matches!(
            self,
            Self::Set { condition: Condition::Always, .. }
                | Self::Add(_)
                | Self::AddFloat(_)
                | Self::Delete
                | Self::DeleteIf(_)
                | Self::Expire(..)
                | Self::Fields(_)
                | Self::Increase(_)
                | Self::Persist
                | Self::SetBit(..)
                | Self::SetRange { .. }
                | Self::Take
        )
    }

    /// Returns whether a reading action writes all the same if it finds the key in this state.
    #[inline]
    pub fn marks(&self, entry: &Entry) -> bool {
        matches!(self, Self::Fetch(_)) && Fetch::wins_stale(entry)
    }

    /// Returns the action with every relative time made absolute by adding it to `now_ms`.
    ///
    /// Only the planted bug `EntryNodeClock` calls this: normally the primary adds relative times.
    #[inline]
    pub fn anchored(mut self, now_ms: u64) -> Self {
        let anchor = |deadline: &mut Deadline| *deadline = Deadline::At(deadline.at_ms(now_ms));
        match &mut self {
            Self::Set { expiry: ExpiryPolicy::Until(deadline), .. }
            | Self::ReadUntil(ExpiryPolicy::Until(deadline))
            | Self::Increase(Increase { expiry: ExpiryPolicy::Until(deadline), .. })
            | Self::Expire(deadline, _) => anchor(deadline),
            _ => {}
        }
        self
    }

    /// Returns the bytes of its values and of keys other than the operation's.
    pub fn bytes(&self) -> u64 {
        match self {
            Self::Set { value, condition: Condition::Value(comparison), .. } => {
                value.len() as u64 + comparison.bytes()
            }
            Self::DeleteIf(comparison) => comparison.bytes(),
            Self::Increase(increase) => increase.bytes(),
            Self::Set { value, .. }
            | Self::Extend { value, .. }
            | Self::SetRange { value, .. }
            | Self::Recache(Recache { value, .. })
            | Self::AddFloat(value) => value.len() as u64,
            Self::IfVersion(_, action) => action.bytes(),
            Self::Fields(fields) => size_of_val(fields.as_slice()) as u64,
            Self::Transaction(transaction) => transaction.bytes(),
            Self::TwoPhase(_, message) => message.bytes(),
            Self::Call(call) => call.bytes(),
            Self::Pages(request) => request.bytes(),
            Self::Evaluated(evaluated) => evaluated.share.bytes(),
            Self::Once(once) => once.transaction().map_or(0, Transaction::bytes),
            _ => 0,
        }
    }
}

/// An action and its key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Operation {
    /// Up to 65535 bytes. Redis allows the empty key.
    pub key: Bytes,
    /// The command.
    pub action: Action,
}

/// A request that takes effect once, however often it is sent: its write also stores a *receipt* with its
/// outcome. A *lane* of an entry node carries one request at a time, so one record serves all its requests.
/// Protocol 2.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Once {
    /// Key of the receipt.
    pub key: Bytes,
    /// Number of the request, higher than that of each earlier one of its lane.
    pub number: u64,
    /// Cluster time after which it is not executed, in milliseconds since 1970. Its receipt lasts longer.
    pub until_ms: u64,
    /// The work of the request.
    pub purpose: Purpose,
}

/// The use that a request makes of a receipt.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Purpose {
    /// Executes a transaction, or answers its stored outcome. Answers
    /// [`Outcome::Unmet`](crate::Outcome::Unmet) if it can do neither.
    Execute {
        /// The transaction.
        transaction: Transaction,
        /// Whether the request has been sent before, so that another try may be under way.
        is_repeat: bool,
        /// Of a pop whose elements return unless their delivery is confirmed: the command that adds them.
        undo: Option<Bytes>,
    },
    /// Notes that a client has the elements.
    Confirm,
    /// Puts the elements back, because no client has them.
    Return,
    /// Removes an expired receipt, and puts back the elements that nobody has confirmed.
    Expire,
}

impl Once {
    /// Returns the transaction that it executes.
    pub fn transaction(&self) -> Option<&Transaction> {
        if let Purpose::Execute { transaction, .. } = &self.purpose { Some(transaction) } else { None }
    }
}
