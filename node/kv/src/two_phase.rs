//! Two-phase commit: the messages by which one transaction changes keys of several partitions.
//!
//! The entry node locks and reads the keys at the primary of each partition, evaluates the transaction
//! ([`conclude`](super::conclude())), and lets each partition *prepare* its share, which makes the share
//! durable and hides the keys. One of the partitions, the *decider*, prepares nothing: its own write commits
//! the transaction. Then the others apply their shares. See Gray and Lamport, "Consensus on Transaction
//! Commit" (2006), section 3; here each participant is itself replicated, and so is the decision.
//!
//! From peer protocol 3 on, all partitions *vote* at one time, and the transaction is committed once all
//! votes are durable. See Taft et al., "CockroachDB: The Resilient Geo-Distributed SQL Database" (2020), on
//! parallel commits.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::event::KeyEvent;
use super::{Effect, Outcome};

/// Identifies one attempt to execute a transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TransactionId(pub u128);

/// The writes of a transaction in one partition.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Share {
    /// The written keys, each once. Their records get consecutive versions.
    pub writes: Vec<(Bytes, Effect)>,
    /// Events that clients are notified of when the share is applied.
    pub events: Vec<KeyEvent>,
}

impl Share {
    /// Returns the bytes of its keys and values.
    pub fn bytes(&self) -> u64 {
        let value = |effect: &Effect| if let Effect::Write { value, .. } = effect { value.len() } else { 0 };
        self.writes.iter().map(|(key, effect)| (key.len() + value(effect)) as u64).sum()
    }
}

/// A message to one partition. `Partition` numbers are those of [`caskade_engine::slots`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum TwoPhase {
    /// No node sends it. It keeps the numbers of the other messages.
    Retired,
    /// Makes a share durable without applying it. From now on the keys are hidden from reads, too. Answers
    /// [`Outcome::Changed`], or [`Outcome::Unmet`] if the keys are no longer locked.
    Prepare {
        /// The partition whose write commits the transaction.
        decider: u16,
        /// The keys of that write, for [`TwoPhase::Resolve`].
        decider_keys: Vec<Bytes>,
        /// The writes of this partition.
        share: Share,
    },
    /// Commits the transaction: applies the decider's share together with a note of the decision. Answers
    /// [`Outcome::Set`] with the version of the first record, or [`Outcome::Unmet`] if the keys are no longer
    /// locked: then the transaction can never be committed.
    Commit {
        /// The other partitions, which have prepared their shares.
        participants: Vec<u16>,
        /// The writes of the decider itself.
        share: Share,
    },
    /// Ends the transaction in a partition that is not the decider: applies its share, or drops it, and
    /// unlocks the keys. Answers [`Outcome::Set`] as `Commit` does if it has written records, else whether
    /// there was something to end.
    Finish {
        /// Whether the transaction is committed.
        committed: bool,
    },
    /// Asks the decider whether the transaction is committed, and makes sure that it never will be if it is
    /// not. Answers as `Commit` does.
    Resolve {
        /// The keys that `Commit` would have written.
        keys: Vec<Bytes>,
    },
    /// Drops the decider's note, because all other partitions have applied their shares.
    Forget,
    /// [`TwoPhase::Prepare`] of a transaction that has one time in the history of all partitions.
    PrepareAt {
        /// The partition whose write commits the transaction.
        decider: u16,
        /// The keys of that write.
        decider_keys: Vec<Bytes>,
        /// The writes of this partition.
        share: Share,
        /// Cluster time, in milliseconds since 1970.
        time_ms: u64,
    },
    /// [`TwoPhase::Commit`] of such a transaction.
    CommitAt {
        /// The other partitions.
        participants: Vec<u16>,
        /// The writes of the decider itself.
        share: Share,
        /// Cluster time, in milliseconds since 1970.
        time_ms: u64,
    },
    /// Renews the lock, and reads pages of a locked collection as [`PageRequest::Near`](super::PageRequest)
    /// does. Answers [`Outcome::Pages`], or [`Outcome::Unmet`] if the keys are no longer locked.
    Fetch {
        /// Key of the collection and key of the page; `None`: the message only renews the lock.
        wanted: Option<(Bytes, Bytes)>,
        /// About as many bytes of neighbours are read.
        bytes_max: u64,
        /// Time for which the keys stay locked, if the primary allows that much.
        hold_ms: u64,
    },
    /// Locks these keys against writes, and reads them. Answers [`Outcome::Transaction`] with an
    /// [`Outcome::Entry`] for each, or [`Outcome::Unmet`] if another transaction has locked one. A primary
    /// that gives writes their time in the history adds the earliest one, as an [`Outcome::Integer`].
    ///
    /// It does not wait for pending writes, because its transaction's next message does. Adds their pages to
    /// the answer, as an [`Outcome::Pages`], and the partition's newest version, as an [`Outcome::Set`].
    #[doc(hidden)]
    Acquire {
        keys: Vec<Bytes>,
        /// The places of the keys that the transaction overwrites unread, ascending. They may show as absent.
        /// Then those of the keys that it deletes, each plus [`TwoPhase::DELETED`]. Their values may show as
        /// empty.
        blind: Vec<u32>,
        /// Whether to wait until other transactions have unlocked the keys.
        waits: bool,
        /// Upper bound of the bytes of the values.
        bytes_max: u64,
    },
    /// Prepares a share for a parallel commit. Only the decider gets the other `participants`. Answers an
    /// [`Outcome::Integer`] that says what the client's reply must wait for, or [`Outcome::Unmet`].
    #[doc(hidden)]
    Vote { decider: u16, participants: Vec<u16>, share: Share, time_ms: Option<u64> },
    /// A [`TwoPhase::Finish`] after all votes. It reveals the share and unlocks at once, and syncs late.
    #[doc(hidden)]
    Apply,
    /// Asks whether a partition has voted, and makes sure that it never will if it has not. Answers
    /// [`Outcome::Changed`] or [`Outcome::Unmet`].
    #[doc(hidden)]
    Poll,
    /// A [`TwoPhase::Resolve`] that aborts a parallel commit without a decision. `Resolve` answers
    /// [`Outcome::Absent`] there.
    #[doc(hidden)]
    Abort,
    /// Writes pages of a locked collection that no head reaches yet. `shrinks`: the commit will free more.
    /// Answers the earliest time of that commit in the history, or 0, as an [`Outcome::Integer`]; or
    /// [`Outcome::Unmet`].
    #[doc(hidden)]
    Shadow { share: Share, shrinks: bool },
    /// A [`TwoPhase::Acquire`] that also hides its keys from reads, and waits for their pending writes. So
    /// its transaction can take effect at any moment from then on. Protocol 4.
    #[doc(hidden)]
    Hide { keys: Vec<Bytes>, blind: Vec<u32>, waits: bool, bytes_max: u64 },
    /// Asks whether all earlier writes of a partition have the copies that `min_replicas_to_write` demands.
    /// Answers [`Outcome::Changed`]. Protocol 6.
    #[doc(hidden)]
    CheckCopies,
}

impl TwoPhase {
    /// Returns the message for a transaction with this time in the history.
    #[doc(hidden)]
    pub fn at(self, time_ms: Option<u64>) -> Self {
        match (self, time_ms) {
            (Self::Prepare { decider, decider_keys, share }, Some(time_ms)) => {
                Self::PrepareAt { decider, decider_keys, share, time_ms }
            }
            (Self::Commit { participants, share }, Some(time_ms)) => {
                Self::CommitAt { participants, share, time_ms }
            }
            (message, _) => message,
        }
    }

    /// Returns the time of its transaction in the history, if it has one.
    #[doc(hidden)]
    pub fn time_ms(&self) -> Option<u64> {
        match self {
            Self::PrepareAt { time_ms, .. } | Self::CommitAt { time_ms, .. } => Some(*time_ms),
            Self::Vote { time_ms, .. } => *time_ms,
            _ => None,
        }
    }

    /// Returns whether it counts as a write: its outcome is unknown after a lost answer.
    pub fn writes(&self) -> bool {
        !self.locks()
            && !matches!(
                self,
                Self::Resolve { .. } | Self::Fetch { .. } | Self::Poll | Self::Abort | Self::CheckCopies
            )
    }

    /// The mark of a deleted key's place in a request for locks. An earlier release finds no such place.
    #[doc(hidden)]
    pub const DELETED: u32 = 1 << 31;

    /// Returns whether it asks for locks.
    #[doc(hidden)]
    pub fn locks(&self) -> bool {
        matches!(self, Self::Acquire { .. } | Self::Hide { .. })
    }

    /// Returns the bytes of its keys and values.
    pub fn bytes(&self) -> u64 {
        match self {
            Self::Acquire { keys, .. } | Self::Hide { keys, .. } | Self::Resolve { keys } => {
                keys.iter().map(|key| key.len() as u64).sum()
            }
            Self::Prepare { share, .. }
            | Self::Vote { share, .. }
            | Self::Shadow { share, .. }
            | Self::Commit { share, .. }
            | Self::PrepareAt { share, .. }
            | Self::CommitAt { share, .. } => share.bytes(),
            Self::Retired
            | Self::Finish { .. }
            | Self::Forget
            | Self::Fetch { .. }
            | Self::Apply
            | Self::Poll
            | Self::CheckCopies
            | Self::Abort => 0,
        }
    }
}

impl Outcome {
    /// Replaces the version of every record in the outcome of a transaction.
    pub fn renumber(&mut self, version_of: &impl Fn(u64) -> u64) {
        match self {
            Self::Entry(Some(entry)) => entry.version = version_of(entry.version),
            Self::Meta(Some(meta)) => meta.version = version_of(meta.version),
            Self::Set { version, old } => {
                *version = version.map(version_of);
                if let Some(old) = old {
                    old.version = version_of(old.version);
                }
            }
            Self::Wrote { version, .. } => *version = version_of(*version),
            Self::Transaction(Some(outcomes)) => {
                outcomes.iter_mut().flatten().for_each(|outcome| outcome.renumber(version_of));
            }
            _ => {}
        }
    }
}
