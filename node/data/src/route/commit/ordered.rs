//! A commit that has its place in the sequence of a partition on this node, and is not published yet.
//!
//! The next transaction need not wait for its sync. Invariant (rules R6, R23): no client gets a result, and
//! nothing outside that sequence depends on the commit, before its [`Fate`] is known.

use caskade_base::exchange::abandoned;
use caskade_base::id::{Partition, Term};
use caskade_kv::Failure;
use futures::FutureExt as _;
use futures::future::{BoxFuture, Shared};
use tokio::sync::oneshot;

use crate::partition::DataBug;

/// The end of an ordered commit.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Fate {
    Published,
    /// The next primary lacks it, and so all later writes of its term. It may be repeated.
    Lost,
    /// It was taken back, or its outcome is unknown.
    Failed(Failure),
}

/// A handle of an ordered commit.
#[derive(Clone)]
pub(crate) struct Ordered {
    /// The sequence that orders it.
    pub(crate) sequence: (Partition, Term),
    fate: Shared<BoxFuture<'static, Fate>>,
}

impl Ordered {
    pub(crate) fn new(
        sequence: (Partition, Term),
        fate: impl Future<Output = Fate> + Send + 'static,
    ) -> Self {
        Self { sequence, fate: fate.boxed().shared() }
    }

    /// Returns the handle of a commit whose end a task reports.
    pub(crate) fn reported(sequence: (Partition, Term), fate: oneshot::Receiver<Fate>) -> Self {
        Self::new(sequence, fate.map(|fate| fate.unwrap_or_else(|_| Fate::Failed(abandoned()))))
    }

    /// Returns the handle of a commit of several partitions. No sequence orders a later one behind it.
    pub(crate) fn unchained(fate: oneshot::Receiver<Fate>) -> Self {
        Self::reported((Partition::MAX, Term::MAX), fate)
    }

    /// Waits for its end. Cancel safe.
    pub(crate) async fn fate(&self) -> Fate {
        self.fate.clone().await
    }

    pub(crate) fn is_published(&self) -> bool {
        self.known_fate() == Some(Fate::Published)
    }

    /// Returns whether it has ended without being published. Its sequence may go on all the same.
    pub(crate) fn has_failed(&self) -> bool {
        self.known_fate().is_some_and(|fate| fate != Fate::Published)
            && !DataBug::PieceAfterFailedPiece.is_planted()
    }

    fn known_fate(&self) -> Option<Fate> {
        tokio::task::coop::unconstrained(self.fate()).now_or_never()
    }
}
