//! The argument and the result of the driver: the parts of a transaction, and their outcomes.

use std::any::Any;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use bytes::Bytes;
use caskade_base::channels::Message;
use caskade_engine::slots::partition_of;
use caskade_kv::{ActionError, Outcome, Stamped, Step};
use futures::future::BoxFuture;
use smallvec::SmallVec;

use super::workspace::{Abort, Published, SharedWorkspace};
use crate::route::commit::ordered::Ordered;
use crate::route::presence::Presence;

/// The result of a body, of a type that its caller knows.
pub type Output = Box<dyn Any + Send>;

type LateParts = Box<dyn FnOnce(&mut Vec<Part>) + Send + Sync>;

/// The result of some work; `None`: a watched key has changed.
pub(super) type Ended = Result<Option<Done>, Abort>;

/// Code that finds its steps while it runs, such as a script. It has effects only through its workspace, so
/// it can run any number of times. The last run counts.
pub trait Body: Send + Sync {
    /// Returns the stored keys that it is known to use.
    fn keys(&self) -> &[Bytes];
    /// Returns whether a run has taken too long for a transaction that it shares with others.
    fn is_long(&self) -> bool {
        false
    }
    /// Returns whether it will probably need no locks, if this node is the primary of its keys.
    fn tries_without_locks(&self) -> bool {
        false
    }
    /// Runs once.
    fn run<'a>(&'a self, workspace: &'a SharedWorkspace) -> BoxFuture<'a, Output>;
}

/// A part of a transaction. It sees the effects of the parts before it.
#[derive(Clone)]
pub enum Part {
    /// A step whose outcome the caller needs.
    Step(Step),
    /// Code.
    Body(Arc<dyn Body>),
    /// Empties a stored database, or all, for the following parts. The caller stops all other clients,
    /// and after the commit removes all its keys that are not in [`Done::kept`].
    Flush(Option<u16>),
    /// A message that leaves with the commit.
    Message(Message),
}

impl Part {
    /// Returns the stored keys that it is known to use.
    pub fn keys(&self) -> SmallVec<&Bytes, 2> {
        match self {
            Self::Step(step) => step.few_keys(),
            Self::Body(body) => body.keys().iter().collect(),
            Self::Flush(_) | Self::Message(_) => SmallVec::new(),
        }
    }
}

/// A transaction for the driver.
#[derive(Default)]
pub struct Work {
    /// The parts, in their order.
    pub parts: Vec<Part>,
    /// Keys and the versions that they must still have (0: absent).
    pub watched: Vec<(Bytes, u64)>,
    /// Watched keys that must have been absent ever since these stamps.
    pub absences: Vec<(Bytes, Stamped)>,
    /// Whether the caller uses the versions of written records. Otherwise they may show as 0.
    pub shows_versions: bool,
    /// Whether the parts are independent commands. If they take long, the driver ends before a body. If they
    /// would have to wait for long, it executes none, as if a watched key had changed.
    pub is_divisible: bool,
    /// Keys that were read without locks. They must still have these stamps when all locks are held.
    pub early_reads: Vec<(Bytes, Stamped)>,
    /// The state of its client.
    pub presence: Option<Presence>,
    /// Whether it must follow the writes of its keys that this node has begun before the first poll.
    pub follows_runs: bool,
    /// May be called when it has its first locks, to add the parts that have arrived meanwhile.
    pub late_parts: Option<LateParts>,
    /// Its place if it has to wait for memory.
    pub arrival: caskade_base::pool::Arrival,
    /// Whether all other clients are stopped while it runs.
    pub has_standstill: AtomicBool,
    /// Its receipt, if it is the piece of another node, a blocking pop, or has a flush.
    pub receipt: Option<Box<caskade_kv::Once>>,
}

impl Work {
    /// Creates a transaction that watches no key.
    pub fn of(parts: Vec<Part>) -> Self {
        Self { parts, ..Self::default() }
    }

    /// Returns the known keys.
    pub(super) fn keys(&self) -> impl Iterator<Item = &Bytes> {
        self.parts.iter().flat_map(Part::keys).chain(self.watched.iter().map(|(key, _)| key))
    }

    pub(super) fn spans_partitions(&self) -> bool {
        let mut partitions = self.keys().map(|key| partition_of(key));
        partitions.next().is_some_and(|first| partitions.any(|other| other != first))
    }

    /// Returns whether it is nothing but a [`Transaction`](caskade_kv::Transaction).
    pub(super) fn is_plain(&self) -> bool {
        self.absences.is_empty() && self.parts.iter().all(|part| matches!(part, Part::Step(_)))
    }

    /// Returns whether its caller can execute it in smaller pieces instead.
    pub(super) fn can_divide(&self) -> bool {
        self.is_divisible && self.parts.len() > 1
    }

    /// Returns whether it can share its records with other work.
    pub(super) fn can_share(&self) -> bool {
        !self.shows_versions && !self.has_flush()
    }

    pub(super) fn has_flush(&self) -> bool {
        self.parts.iter().any(|part| matches!(part, Part::Flush(_)))
    }

    /// Returns the bytes of the keys and values of its steps.
    pub(super) fn bytes(&self) -> u64 {
        self.parts.iter().map(|part| if let Part::Step(step) = part { step.bytes() } else { 0 }).sum()
    }
}

/// The results of a committed transaction.
#[derive(Default)]
pub struct Done {
    /// The outcome of each [`Part::Step`].
    pub outcomes: Vec<Result<Outcome, ActionError>>,
    /// The result of each [`Part::Body`].
    pub bodies: Vec<Output>,
    /// The number of the receivers of each [`Part::Message`].
    pub receivers: Vec<u64>,
    /// Of a transaction with a [`Part::Flush`]: the positions of the keys to which it has given a value.
    pub kept: Vec<u64>,
    /// All its messages.
    pub(in crate::route) messages: Vec<Published>,
    /// Set if the commit is only ordered. The results count once it is published.
    pub(in crate::route) ordered: Option<Ordered>,
}

/// The place of some work in its pipeline.
#[derive(Clone, Default)]
pub(in crate::route) struct Piece {
    /// The commit of the piece before it, while that may be unpublished. If that fails, the work ends as if a
    /// watched key had changed.
    pub(in crate::route) after: Option<Ordered>,
    /// The places of the parts that are atomic with the part before them, ascending.
    pub(in crate::route) joined: Vec<usize>,
}
