//! Lets a walk wait for the transactions over several partitions that were acknowledged before it began.
//!
//! A client may have its reply while a share of its transaction is only prepared: the keydir then lacks the
//! share's writes. Invariant: a primary reads for a walk only after each share that was open at the request's
//! arrival is published or dropped. It does not wait for later shares, so a steady load of transactions
//! cannot starve a walk. Rejects the request with [`Answer::Locked`] if a share stays open.

use std::time::Duration;

use caskade_base::id::Partition;
use caskade_base::mutation::{Mutation, planted};
use caskade_engine::slots::all_partitions;
use caskade_kv::{Failure, TransactionId};
use tokio::time::Instant;

use super::walker::Walker;
use crate::message::Answer;

/// Longest pause between two looks at the open shares of a partition; a publication ends it earlier.
const SHARES_PAUSE: Duration = Duration::from_millis(20);
/// Number of waits at a primary that fit into the time limit of a request, so that its answer is in time.
const WAITS_PER_REQUEST: u64 = 3;

/// The transactions that a request waits for, by partition.
pub(crate) type Awaited = Vec<(Partition, Vec<TransactionId>)>;

impl Walker {
    /// Returns the transactions that have an open share in these partitions now.
    ///
    /// # Errors
    /// The answer to the request: this node does not serve a partition, or cannot read its journal.
    pub(crate) fn awaited(&self, partitions: &[Partition]) -> Result<Awaited, Answer> {
        let mut awaited = Awaited::new();
        let has_lease: bool = self.shared.lease.is_held();
        for &partition in partitions {
            // Nearly all partitions are idle, and this check costs a fraction of the full one.
            let is_idle = || self.cells.read_primary(partition, |it| it.serves_without_transactions());
            if has_lease && all_partitions().contains(&partition) && is_idle() == Some(true) {
                continue;
            }
            let open = self.open_shares(partition)?;
            if !open.is_empty() && !planted(Mutation::WalkPastPrepared) {
                awaited.push((partition, open));
            }
        }
        Ok(awaited)
    }

    /// Waits until the shares of these transactions are published or dropped.
    ///
    /// # Errors
    /// The answer to the request: as [`Walker::awaited`], or a share stays open.
    pub(crate) async fn wait_for(&self, awaited: Awaited) -> Result<(), Answer> {
        let wait_ms = self.shared.live.request_timeout_ms() / WAITS_PER_REQUEST;
        let deadline = Instant::now() + Duration::from_millis(wait_ms);
        for (partition, transactions) in awaited {
            loop {
                // Created before the check, so that it receives a publication that follows the check.
                let published = self.cells.cell(partition).published.notified();
                if !self.open_shares(partition)?.iter().any(|id| transactions.contains(id)) {
                    break;
                }
                if Instant::now() >= deadline {
                    return Err(Answer::Locked);
                }
                let _ = tokio::time::timeout(SHARES_PAUSE, published).await;
            }
        }
        Ok(())
    }

    /// Waits until the keydir has every write of these partitions that is acknowledged now.
    ///
    /// # Errors
    /// As [`Walker::wait_for`].
    pub(super) async fn wait_for_shares(&self, partitions: &[Partition]) -> Result<(), Answer> {
        let awaited = self.awaited(partitions)?;
        self.wait_for(awaited).await
    }

    /// Waits like [`Walker::wait_for_shares`], in those partitions whose journal this node can read.
    pub(crate) async fn settle(&self, partitions: &[Partition]) -> Result<(), Failure> {
        for partition in partitions {
            if matches!(self.wait_for_shares(&[*partition]).await, Err(Answer::Locked)) {
                return Err(self.blocked());
            }
        }
        Ok(())
    }

    /// Returns the answer of `read` after [`Walker::wait_for_shares`].
    pub(super) async fn after_shares(
        &self,
        partitions: &[Partition],
        read: impl Fn(&Self) -> Answer + Send + 'static,
    ) -> Answer {
        match self.wait_for_shares(partitions).await {
            Ok(()) => self.step(read).await,
            Err(answer) => answer,
        }
    }

    fn open_shares(&self, partition: Partition) -> Result<Vec<TransactionId>, Answer> {
        let open = all_partitions().contains(&partition).then(|| self.cells.open_shares(partition));
        open.flatten().ok_or_else(|| self.shared.not_primary())?.map_err(Answer::Failed)
    }

    /// Returns the failure of a walk that a share has blocked for the time limit of a request.
    pub(super) fn blocked(&self) -> Failure {
        Failure::Refused(format!(
            "a transaction over several slots is not finished (waited {} ms), so its keys cannot be listed; \
             nothing was done; retry; if that lasts, `caskctl status` shows which nodes are down",
            self.shared.live.request_timeout_ms()
        ))
    }
}
