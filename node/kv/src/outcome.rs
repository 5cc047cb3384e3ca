//! Results of actions: effects, answers and errors.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

/// Returns whether a record with these flags is a head: of a collection, or of a string in pages.
#[inline]
pub fn is_head(user_flags: u64) -> bool {
    user_flags & caskade_engine::HEAD != 0
}

/// The live record of a key, without the key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Entry {
    /// The value.
    pub value: Bytes,
    /// Opaque flags of the client (memcached's).
    pub user_flags: u64,
    /// Expiry, in milliseconds of cluster time since 1970; 0: never.
    pub expiry_ms: u64,
    /// Version of the record.
    pub version: u64,
}

/// A value with its flags and expiry, without a version.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NewEntry {
    /// The value.
    pub value: Bytes,
    /// Flags of a memcached client.
    pub user_flags: u64,
    /// Expiry in milliseconds since 1970; 0: none.
    pub expiry_ms: u64,
}

impl From<Entry> for NewEntry {
    fn from(Entry { value, user_flags, expiry_ms, .. }: Entry) -> Self {
        Self { value, user_flags, expiry_ms }
    }
}

impl From<Option<NewEntry>> for Effect {
    fn from(entry: Option<NewEntry>) -> Self {
        entry.map_or(Self::Remove, |NewEntry { value, user_flags, expiry_ms }| Self::Write {
            value,
            user_flags,
            expiry_ms,
        })
    }
}

/// The live record of a key without its value.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Meta {
    /// Bytes of the value; of a collection, those of its head and its elements, at most `u32::MAX`.
    pub value_len: u32,
    /// Opaque flags of the client.
    pub user_flags: u64,
    /// Expiry, in milliseconds of cluster time since 1970; 0: never.
    pub expiry_ms: u64,
    /// Cluster time at the primary when it evaluated the action; the remaining time is counted from it.
    pub now_ms: u64,
    /// Version of the record.
    pub version: u64,
}

/// Answer to an action.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Outcome {
    /// To [`Action::Read`](super::Action::Read); to other actions, the state after them.
    Entry(Option<Entry>),
    /// To [`Action::Inspect`](super::Action::Inspect).
    Meta(Option<Meta>),
    /// To [`Action::Set`](super::Action::Set).
    Set {
        /// Version of the written record; `None`: the condition did not hold, and nothing was written.
        version: Option<u64>,
        /// The former value, if requested.
        old: Option<Entry>,
    },
    /// To [`Action::Add`](super::Action::Add) and other actions whose answer is a number.
    Integer(i64),
    /// To actions without another answer: whether the key was present and changed.
    Changed(bool),
    /// A computed value or a part of a value; `None` if [`Action::ReadRange`](super::Action::ReadRange) found
    /// no key.
    Value(Option<Bytes>),
    /// To [`Action::Fields`](super::Action::Fields): one number for each field, `None` if an overflow
    /// prevented its write.
    Integers(Vec<Option<i64>>),
    /// To [`Action::Extend`](super::Action::Extend): a value was written.
    Wrote {
        /// Version of the record.
        version: u64,
        /// Bytes of the value.
        len: u64,
    },
    /// The condition did not hold; nothing was written.
    Unmet,
    /// The key is absent, and the action needs it; nothing was written.
    Absent,
    /// To a transaction: the result of each step. `None`: a watched key had changed, so nothing was done.
    Transaction(
        #[serde(deserialize_with = "crate::nesting::bounded")] Option<Vec<Result<Outcome, ActionError>>>,
    ),
    /// To [`Action::Increase`](super::Action::Increase).
    Sum {
        /// The number of the key after the action.
        value: Bytes,
        /// The number that was added; 0 if the sum was beyond a bound.
        added: Bytes,
    },
    /// To [`Action::Call`](super::Action::Call). Protocol 2.
    Reply(Reply),
    /// Keys and values of pages; `None`: the page is absent. Protocol 2.
    Pages(Vec<(Bytes, Option<Bytes>)>),
    /// To [`Action::Stamp`](super::Action::Stamp). Protocol 2.
    Stamped(Box<Stamped>),
}

/// A read by which a later one proves that the key has not changed, even if it is absent both times.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Stamped {
    /// The live record. It has its value only if that was requested, and is a string.
    pub entry: Option<Entry>,
    /// No change of the key so far has a higher version.
    pub changed: u64,
    /// Each later change has a higher version.
    pub now: u64,
}

impl Stamped {
    /// Returns what the live record alone shows. A primary also knows when the key was removed.
    pub(super) fn outcome(live: Option<&Entry>, with_value: bool) -> Outcome {
        let shown = |entry: &Entry| match with_value && !is_head(entry.user_flags) {
            true => entry.clone(),
            false => Entry { value: Bytes::new(), ..*entry },
        };
        let version = live.map_or(0, |entry| entry.version);
        Outcome::Stamped(Box::new(Self { entry: live.map(shown), changed: version, now: version }))
    }

    /// Returns whether the key is as it was at an earlier read, and has been so ever since.
    pub fn is_unchanged_since(&self, earlier: &Self) -> bool {
        self.changed <= earlier.now && self.entry.is_some() == earlier.entry.is_some()
    }
}

/// The reply of a command or script, in the types of RESP3. The front end encodes it for RESP2 as Redis does.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Reply {
    /// A status, such as `OK`.
    Status(Bytes),
    /// An error, code first.
    Error(Bytes),
    /// An integer.
    Integer(i64),
    /// A string.
    Bulk(Bytes),
    /// A double, as decimal digits.
    Decimal(String),
    /// No string.
    Null,
    /// No array, which differs from `Null` in RESP2.
    NullArray,
    /// Replies in order.
    Array(#[serde(deserialize_with = "crate::nesting::bounded")] Vec<Reply>),
    /// Replies without order.
    Set(#[serde(deserialize_with = "crate::nesting::bounded")] Vec<Reply>),
    /// Names with values.
    Map(#[serde(deserialize_with = "crate::nesting::bounded")] Vec<(Reply, Reply)>),
    /// Pairs, such as members with their scores: arrays of two in RESP3, one flat array in RESP2.
    Pairs(#[serde(deserialize_with = "crate::nesting::bounded")] Vec<(Reply, Reply)>),
    /// Names with values: a map in RESP3, arrays of two in RESP2, as XREAD replies.
    Keyed(#[serde(deserialize_with = "crate::nesting::bounded")] Vec<(Reply, Reply)>),
    /// True or false. Only scripts create this and the next types, so no peer receives them.
    Boolean(bool),
    /// An integer of any size, as decimal digits.
    BigNumber(Bytes),
    /// A format of three letters, and a text.
    Verbatim(Box<[Bytes; 2]>),
}

impl Reply {
    /// Creates an error; `text` begins with the code.
    pub fn error(text: impl Into<String>) -> Self {
        Self::Error(text.into().into())
    }

    /// Returns its bytes in memory.
    pub fn bytes(&self) -> usize {
        let mut room = usize::MAX;
        self.fits(&mut room);
        usize::MAX - room
    }

    fn last_text(&mut self) -> Option<&mut Bytes> {
        match self {
            Self::Bulk(text) => Some(text),
            Self::Array(replies) | Self::Set(replies) => replies.iter_mut().rev().find_map(Self::last_text),
            Self::Map(pairs) | Self::Pairs(pairs) | Self::Keyed(pairs) => pairs
                .iter_mut()
                .rev()
                .find_map(|(name, value)| value.last_text().or_else(|| name.last_text())),
            _ => None,
        }
    }

    /// Takes its bytes from `room`, and returns whether any are left.
    fn fits(&self, room: &mut usize) -> bool {
        let own = match self {
            Self::Status(text) | Self::Error(text) | Self::Bulk(text) | Self::BigNumber(text) => text.len(),
            Self::Verbatim(texts) => texts.iter().map(Bytes::len).sum(),
            Self::Decimal(digits) => digits.len(),
            _ => 0,
        };
        *room = room.saturating_sub(size_of::<Self>() + own);
        *room > 0
            && match self {
                Self::Array(replies) | Self::Set(replies) => replies.iter().all(|reply| reply.fits(room)),
                Self::Map(pairs) | Self::Pairs(pairs) | Self::Keyed(pairs) => {
                    pairs.iter().all(|(name, value)| name.fits(room) && value.fits(room))
                }
                _ => true,
            }
    }
}

impl Outcome {
    /// Returns whether the replies of its calls take more than so many bytes. Looks no further than that.
    pub fn has_replies_above(&self, mut bytes: usize) -> bool {
        let mut exceeds = |outcome: &Self| matches!(outcome, Self::Reply(reply) if !reply.fits(&mut bytes));
        if let Self::Transaction(Some(outcomes)) = self {
            outcomes.iter().flatten().any(exceeds)
        } else {
            exceeds(self)
        }
    }

    /// Returns the last of its values or elements, which lives about as long as the whole outcome.
    pub fn last_text(&mut self) -> Option<&mut Bytes> {
        match self {
            Self::Entry(Some(entry)) | Self::Set { old: Some(entry), .. } => Some(&mut entry.value),
            Self::Value(value) => value.as_mut(),
            Self::Reply(reply) => reply.last_text(),
            Self::Stamped(stamped) => stamped.entry.as_mut().map(|entry| &mut entry.value),
            Self::Pages(pages) => pages.iter_mut().rev().find_map(|(_, page)| page.as_mut()),
            Self::Transaction(Some(outcomes)) => {
                outcomes.iter_mut().flatten().rev().find_map(Self::last_text)
            }
            _ => None,
        }
    }

    /// Returns the bytes of the values it holds.
    #[inline]
    pub fn bytes(&self) -> usize {
        match self {
            Self::Entry(Some(entry)) | Self::Set { old: Some(entry), .. } => entry.value.len(),
            Self::Value(Some(value)) => value.len(),
            Self::Sum { value, added } => value.len() + added.len(),
            Self::Reply(reply) => reply.bytes(),
            Self::Stamped(stamped) => stamped.entry.as_ref().map_or(0, |entry| entry.value.len()),
            Self::Pages(pages) => pages.iter().flat_map(|(_, page)| page).map(Bytes::len).sum(),
            Self::Integers(numbers) => size_of_val(numbers.as_slice()),
            Self::Transaction(Some(outcomes)) => outcomes.iter().flatten().map(Self::bytes).sum(),
            _ => 0,
        }
    }
}

/// The record that an action writes, if any.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Effect {
    /// Nothing.
    Nothing,
    /// A new record.
    Write {
        /// Value.
        value: Bytes,
        /// Opaque flags of the client.
        user_flags: u64,
        /// Expiry, in milliseconds of cluster time since 1970; 0: never.
        expiry_ms: u64,
    },
    /// A tombstone.
    Remove,
}

/// Reason why an action is not possible on the present value. Nothing was changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error, Serialize, Deserialize)]
pub enum ActionError {
    /// The value is not a decimal integer of 64 bits.
    #[error("value is not an integer or out of range")]
    NotAnInteger,
    /// The sum does not fit 64 bits.
    #[error("increment or decrement would overflow")]
    Overflow,
    /// The value is not a decimal number.
    #[error("value is not a valid float")]
    NotAFloat,
    /// The sum is not a finite number.
    #[error("increment would produce NaN or Infinity")]
    NotFinite,
    /// The new value would exceed the maximum length.
    #[error("string exceeds maximum allowed size (proto-max-bulk-len)")]
    TooLong,
    /// The value is not an unsigned number as memcached reads it.
    #[error("cannot increment or decrement non-numeric value")]
    NotACount,
    /// A transaction contains a transaction, or a bit field is invalid. No front end produces such actions.
    #[error("the action is invalid")]
    Impossible,
    /// The command needs keys in order, and a node has no ordered index.
    #[error(
        "not every node keeps its keys in order: set index = \"ordered\" on each and restart it; nothing was \
         read"
    )]
    NoOrderedIndex,
    /// The difference to a bound does not fit 64 bits.
    #[error("applied increment would overflow")]
    AddedOverflow,
    /// The difference to a bound is not a finite number.
    #[error("applied increment would be Infinity")]
    AddedInfinite,
    /// The value is an infinity.
    #[error("value cannot be Infinity")]
    ValueInfinite,
    /// The key is a collection, and the action is one on strings. Protocol 2.
    #[error("Operation against a key holding the wrong kind of value")]
    WrongType,
}

/// Reason why an operation failed. The variant states the consequence for the data.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error, Serialize, Deserialize)]
pub enum Failure {
    /// The action is not possible on the present value. Nothing was changed.
    #[error(transparent)]
    Action(#[from] ActionError),
    /// The operation was not done, and can be retried.
    #[error("{0}")]
    Refused(String),
    /// The operation may or may not have been done.
    #[error("{0}")]
    Unknown(String),
    /// The record is damaged on the node that read it, so its value is not known. Nothing was changed.
    #[error("{0}")]
    Damaged(String),
    /// A write that adds data was not done: a node that would hold it has no disk space.
    #[error("{0}")]
    NoRoom(String),
}
