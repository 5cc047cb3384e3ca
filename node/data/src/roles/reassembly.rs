//! Makes this node's copy complete while its primary is down, and proposes it as the next one (rule R31).
//!
//! The committed state proves that the base and its sources lack no published write. The base must also take
//! its [strays](crate::recovery) back. If it cannot, the partition waits for its primary, or for an operator.

use std::sync::Arc;
use std::time::Duration;

use caskade_base::id::{Partition, Term};
use caskade_cluster::state::absence::TermStart;
use caskade_cluster::state::reassembly::Reassembly;
use caskade_cluster::state::{Change, ReplicaRef};
use tokio::time::{Instant, sleep};

use super::fetch::Newer;
use super::follow::Roles;
use crate::copy::{CopyError, Transfer};
use crate::partition::{DataBug, is_reversal};
use crate::recovery::{Evidence, WaitReason, check_unshared_tails};

/// Pause before the second attempt. A source may not have followed the state yet.
const PAUSE_MIN: Duration = Duration::from_millis(20);
/// Longest pause between two attempts.
const PAUSE_MAX: Duration = Duration::from_secs(1);
/// Time for which the primary may return, if the partition's history would not survive a reassembly.
const HISTORY_PATIENCE: Duration = Duration::from_secs(30);

/// A reassembly that the committed state asks of this node.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Due {
    partition: Partition,
    term: Term,
    base: ReplicaRef,
    copies: Reassembly,
    starts: Vec<TermStart>,
}

/// Result of one attempt.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Attempt {
    /// The copy has every published write.
    Complete {
        /// Whether some of its keys have another version than the primary has published.
        has_reversals: bool,
    },
    /// The records do not fit the starts of the terms.
    Unproven(WaitReason),
    /// Nothing was fetched, because that would end the partition's history.
    Costly,
}

impl Roles {
    /// Starts the reassemblies that the committed state asks of this node.
    pub(super) fn schedule_reassemblies(self: &Arc<Self>) {
        for &partition in self.shared.view.load_full().absences.0.keys() {
            self.schedule_reassembly(partition);
        }
    }

    fn schedule_reassembly(self: &Arc<Self>, partition: Partition) {
        if let Some(due) = self.due(partition)
            && self.reassembling.lock().insert(partition)
        {
            let roles = Arc::clone(self);
            self.shared.host.spawn(async move {
                roles.reassemble(&due).await;
                roles.reassembling.lock().remove(&partition);
                roles.schedule_reassembly(partition);
            });
        }
    }

    fn due(&self, partition: Partition) -> Option<Due> {
        let view = self.shared.view.load();
        let node = self.shared.node;
        let absence = view.absences.of(partition)?;
        let copies = view.state.reassembly(partition, absence).filter(|copies| copies.base == node)?;
        let entry = view.state.partition(partition)?;
        let base = ReplicaRef {
            node,
            incarnation: view.takes_part?,
            syncing_since: entry.replica(node)?.syncing_since,
        };
        Some(Due { partition, term: entry.term, base, copies, starts: absence.starts.clone() })
    }

    async fn reassemble(&self, due: &Due) {
        let Due { partition, term, base, .. } = *due;
        let began = Instant::now();
        let mut pause = PAUSE_MIN;
        let mut last = None;
        let mut has_tails = false;
        while self.due(partition).as_ref() == Some(due) {
            let is_patient = began.elapsed() < HISTORY_PATIENCE;
            if last.is_none() || last == Some(Attempt::Costly) && !is_patient {
                let attempt = self.attempt(due, is_patient, &mut has_tails).await;
                last = attempt
                    .inspect_err(
                        |error| tracing::debug!(partition, %error, "cannot reassemble yet; retrying"),
                    )
                    .ok();
                if let Some(Attempt::Unproven(reason)) = last {
                    tracing::warn!(
                        partition,
                        %reason,
                        "the running copies differ from the primary that is down in writes that were in \
                         flight at a crash; start that node, or see `caskctl partition give-up all`"
                    );
                }
            }
            if let Some(Attempt::Complete { has_reversals }) = last {
                self.look_back.prepare_promotion();
                self.shared.propose(if has_reversals {
                    Change::ReassembledWithGap { partition, term, base }
                } else {
                    Change::Reassembled { partition, term, base }
                });
            }
            sleep(if last.is_some() { PAUSE_MAX } else { pause }).await;
            pause = (2 * pause).min(PAUSE_MAX);
        }
    }

    /// Checks and fetches the records. `has_tails` outlasts an attempt, because a fetch changes the digest.
    async fn attempt(&self, due: &Due, is_patient: bool, has_tails: &mut bool) -> Result<Attempt, CopyError> {
        let partition = due.partition;
        let _permit = self.reassemblies.acquire().await;
        if self.cells.appends(partition).is_any()
            || self.cells.copy_of(partition).is_none()
            || !self.shared.lease.is_held()
        {
            return Err(CopyError::Void);
        }
        let digest = self.shared.engine.partition_stats(partition).digest;
        if !*has_tails && let Err(reason) = check_unshared_tails(&due.copies, digest) {
            return Ok(Attempt::Unproven(reason));
        }
        *has_tails = true;
        let state = self.shared.state();
        let sources =
            due.copies.sources.iter().map(|node| Transfer::beside(&state, partition, due.term, *node));
        let sources = sources.collect::<Result<_, _>>()?;
        let newer = Newer::list(&self.cells, partition, due.term, sources, &due.starts).await?;
        let reversals = match newer.reversals(Evidence::DigestOfBase).await? {
            Ok(reversals) => Vec::from_iter(reversals.into_values()),
            Err(reason) => return Ok(Attempt::Unproven(reason)),
        };
        let changes = !reversals.is_empty() || !newer.is_empty();
        if is_patient && self.look_back.ends_at_promotion(partition, changes) {
            return Ok(Attempt::Costly);
        }
        newer.store_in_batches(reversals).await?;
        newer.take_all().await?;
        self.reconciler.transfers.sync_taken().await?;
        let has_reversals = self.has_reversals(due).await && !DataBug::ReversalsEscapeFeed.is_planted();
        Ok(Attempt::Complete { has_reversals })
    }

    /// Returns whether this copy has a live record that took a stray of the absence back. The store is asked,
    /// because an interrupted reassembly, here or on a source, may have written it.
    async fn has_reversals(&self, due: &Due) -> bool {
        let Some(first) = due.starts.first() else { return false };
        let mut next = Some(0);
        while let Some(from) = next {
            let entries;
            (entries, next) = self.shared.engine.inventory_page(due.partition, from);
            if entries
                .iter()
                .any(|it| !it.tombstone && it.version > first.tail.highest && is_reversal(it.version))
            {
                return true;
            }
            tokio::task::yield_now().await;
        }
        false
    }
}
