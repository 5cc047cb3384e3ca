//! A hold of the numbering during which only its author uses keys, for as long as the author renews it.
//!
//! Another node replaces a hold only after it has seen no renewal for [`HOLD_MAX`]. Invariant: each deletion
//! of the author is void from a time before that, and from a time before the author's own release. So no
//! deletion meets a write that follows the hold, even if its author was suspended (rule R34).

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use caskade_base::databases::{Flush, Numbering};
use caskade_base::documents::DocumentName;
use caskade_kv::Failure;
use futures::future::join;
use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep, timeout};

use super::{HOLD_MAX, WAIT_MAX, beyond_flush, held, release, replace};
use crate::node::Node;

/// Difference between the cluster times of two nodes that a hold tolerates.
const MARGIN_MS: u64 = 1_000;
/// Time after the proposal of a hold or a renewal at which its deletions become void.
const VALID_MS: u64 = HOLD_MAX.as_secs() * 1_000 - MARGIN_MS;
/// Pause between two renewals.
const RENEWAL_PAUSE: Duration = Duration::from_secs(1);
/// Pause between two attempts to stop the nodes, and between two looks for a renewal.
const PAUSE: Duration = Duration::from_millis(100);
/// The time limit of a hold that another node may have replaced.
const LOST: u64 = 0;

/// A hold and its author.
pub(crate) struct Standstill<'a> {
    pub(super) node: &'a dyn Node,
    held: Mutex<Numbering>,
    /// Cluster time up to which no other node replaces the hold, or [`LOST`].
    until_ms: Arc<AtomicU64>,
}

impl<'a> Standstill<'a> {
    /// Stops the commands on keys of all other connections, and waits for those in flight. The caller is the
    /// only command in flight of its connection. Another client may change the databases during the call.
    ///
    /// # Errors
    /// The nodes cannot be stopped now. No key has changed.
    pub(crate) async fn begin(node: &'a dyn Node) -> Result<Self, Failure> {
        let directory = node.plane().directory();
        let (_excuse, mut deadline, mut since) = (directory.excuse(), None, 0);
        loop {
            let free = directory.wait_for(move |found| !found.is_held && found.since >= since);
            let free = beyond_flush(directory, WAIT_MAX, free).await?;
            let deadline = *deadline.get_or_insert_with(|| Instant::now() + WAIT_MAX);
            let standstill = Self::of(node, Numbering::clone(&free));
            let written = standstill.write(|hold| hold.is_held = true).await;
            let failure = match written {
                Ok(true) => match standstill.during(standstill.settle()).await {
                    Ok(()) => return Ok(standstill),
                    Err(failure) => {
                        standstill.end().await;
                        failure
                    }
                },
                Ok(false) => {
                    since = free.since + 1;
                    if Instant::now() < deadline {
                        continue;
                    }
                    held()
                }
                Err(_) => held(),
            };
            if Instant::now() >= deadline {
                return Err(failure);
            }
            sleep(PAUSE).await;
        }
    }

    /// Waits for the commands in flight. The hold lasts meanwhile, so that no further long command begins.
    async fn settle(&self) -> Result<(), Failure> {
        let (since, deadline) = (self.numbering().since, Instant::now() + HOLD_MAX);
        loop {
            let settled = self.node.plane().numberings().settle_those_up(since).await;
            if settled.is_ok() || Instant::now() >= deadline {
                return settled;
            }
            sleep(PAUSE).await;
        }
    }

    /// Continues a hold that its author has abandoned. Returns `None` if another node may have done that.
    pub(super) async fn take_over(node: &'a dyn Node, abandoned: Numbering) -> Option<Self> {
        let standstill = Self::of(node, abandoned);
        standstill.renew().await.then_some(standstill)
    }

    fn of(node: &'a dyn Node, mut numbering: Numbering) -> Self {
        numbering.author = Some(node.plane().numberings().new_author());
        Self { node, held: Mutex::new(numbering), until_ms: Arc::new(LOST.into()) }
    }

    /// Returns the held numbering.
    pub(crate) fn numbering(&self) -> Numbering {
        self.held.lock().clone()
    }

    /// Changes and renews the hold. Returns `false` if another numbering has replaced it. Repeats a
    /// write that is not confirmed, so that a flush outlasts a change of the coordinator.
    pub(super) async fn write(&self, change: impl FnOnce(&mut Numbering)) -> Result<bool, String> {
        let (plane, former) = (self.node.plane(), self.numbering());
        let (first_ms, deadline) = (plane.cluster_ms(), Instant::now() + WAIT_MAX);
        let mut new = Numbering { held_since: former.standstill_since(), ..former.clone() };
        change(&mut new);
        let (held, proposed_ms) = loop {
            let proposed_ms = plane.cluster_ms();
            let written = replace(self.node, &former, new.clone()).await;
            let found = Numbering::read(&self.node.document(DocumentName::DATABASES));
            let is_own = found.replaces == former.since && found.author == new.author;
            match written {
                Ok(Some(held)) => break (held, proposed_ms),
                // An attempt has succeeded without a confirmation.
                _ if is_own => break (found, first_ms),
                Err(_) if Instant::now() < deadline => sleep(PAUSE).await,
                _ => {
                    self.until_ms.store(LOST, Ordering::Relaxed);
                    return written.map(|_| false);
                }
            }
        };
        *self.held.lock() = held;
        self.until_ms.store(proposed_ms + VALID_MS, Ordering::Relaxed);
        Ok(true)
    }

    async fn renew(&self) -> bool {
        // The transaction of a flush may use any database.
        let prolong = |flush: &mut Flush| flush.is_long |= !flush.awaits_commit;
        self.write(|hold| hold.flush.iter_mut().for_each(prolong)).await == Ok(true)
    }

    /// Returns the cluster time up to which no other node replaces the hold. It rises with each renewal.
    pub(crate) fn limit(&self) -> Arc<AtomicU64> {
        Arc::clone(&self.until_ms)
    }

    /// Commits a flush, which another node completes if this one fails. Returns whether that is confirmed.
    pub(super) async fn commit(&self, flush: Flush) -> bool {
        self.write(|hold| hold.flush = Some(flush)).await == Ok(true)
    }

    /// Renews the hold until the work has ended.
    pub(crate) async fn during<T>(&self, work: impl Future<Output = T>) -> T {
        let (running, mut ended) = oneshot::channel::<()>();
        let work = async {
            let _running = running;
            work.await
        };
        // A renewal is never cancelled, because the next write needs its result.
        let renewals =
            async { while timeout(RENEWAL_PAUSE, &mut ended).await.is_err() && self.renew().await {} };
        join(work, renewals).await.0
    }

    /// Returns the cluster time at which the next deletions must become void; `None` if the hold is lost.
    /// Waits for a renewal that is late.
    pub(super) async fn until_ms(&self) -> Option<u64> {
        loop {
            match self.until_ms.load(Ordering::Relaxed) {
                LOST => return None,
                until_ms if self.node.plane().cluster_ms() + MARGIN_MS < until_ms => return Some(until_ms),
                _ => sleep(PAUSE).await,
            }
        }
    }

    /// Waits until every primary has passed a time of [`Standstill::until_ms`].
    pub(super) async fn outlast(&self, until_ms: u64) {
        let left_ms = (until_ms + MARGIN_MS).saturating_sub(self.node.plane().cluster_ms());
        if left_ms > 0 {
            sleep(Duration::from_millis(left_ms)).await;
        }
    }

    /// Returns whether another node may continue the hold.
    pub(super) fn is_lost(&self) -> bool {
        self.until_ms.load(Ordering::Relaxed) == LOST
    }

    /// Lets the other connections continue.
    pub(crate) async fn end(self) {
        release(self.node, &self.numbering()).await;
    }
}
