//! Removes the keys of some databases, or of all, at one moment (rule R34).
//!
//! A flush stops the commands on keys ([`Standstill`]), and commits itself as a part of the held numbering.
//! Then it deletes each key; a large flush first has whole partitions dropped. Invariant: no client uses a
//! flushed database before that has ended. If the flushing node fails, another one completes the flush.
//! A flush that has begun gives up only at a damaged partition. An empty database needs no walk and no write.
//! The clients of this node that cache values get one invalidation of all keys before the walk.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use caskade_base::databases::{Flush, Namespace, Numbering};
use caskade_base::tracking::Invalidation;
use caskade_data::{DatabaseSizes, Listing, Plane};
use caskade_engine::replicated::position_of;
use caskade_kv::{Action, Failure, Operation, Outcome};
use tokio::time::{Instant, sleep};

use super::standstill::Standstill;
use crate::node::Node;

/// Keys of one step of the walk: their deletes are in flight at the same time.
const IN_FLIGHT_MAX: usize = 256;
/// Keys from which on partitions are dropped. That gives readers of changes a gap.
const LARGE_KEYS: u64 = 50_000;
/// Longest time for which a node tries a flush without removing a key. It outlasts a failover. Then the
/// client gets `UNKNOWN`, and the next node continues the flush.
const STUCK_MAX: Duration = Duration::from_secs(15);
/// Pause after a failed count or walk.
const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// Removes the keys of a stored database; `None`: of all. Returns how many existed.
///
/// # Errors
/// No key was removed, unless the failure is [`Failure::Unknown`].
pub(crate) async fn flush(node: &dyn Node, only: Option<u16>) -> Result<u64, Failure> {
    let plane = node.plane();
    if plane.numberings().is_empty(only).await {
        plane.tracking().invalidate(&Invalidation::All);
        return Ok(0);
    }
    let number = only.map(|stored| plane.directory().present().databases.number_of(stored));
    let standstill = prepare(node).await?;
    // A SWAPDB may have come first.
    let stored = number.map(|number| BTreeSet::from([standstill.numbering().databases.stored(number)]));
    conclude(standstill, Flush { stored, ..Flush::default() }, Vec::new()).await
}

/// Stops the other clients, once all partitions have a primary.
///
/// # Errors
/// No key has changed.
pub(crate) async fn prepare(node: &dyn Node) -> Result<Standstill<'_>, Failure> {
    let deadline = Instant::now() + Duration::from_millis(node.plane().limits().request_timeout_ms);
    while let Err(failure) = node.plane().walker().count_databases().await {
        if Instant::now() >= deadline {
            return Err(failure);
        }
        sleep(RETRY_PAUSE).await;
    }
    Standstill::begin(node).await
}

/// Removes the keys of a flush but those at the `kept` positions, and ends the standstill. Returns how many
/// existed.
///
/// # Errors
/// No key was removed, unless the failure is [`Failure::Unknown`].
pub(crate) async fn conclude(
    standstill: Standstill<'_>,
    mut flush: Flush,
    kept: Vec<u64>,
) -> Result<u64, Failure> {
    let has_effect = standstill.numbering().flush.is_some();
    // A flush that keeps nothing may drop all partitions, and its receipt with them.
    let needless = flush.receipt.take_if(|_| kept.is_empty());
    flush.awaits_commit = false;
    if !standstill.commit(flush.clone()).await {
        return Err(lost());
    }
    forget(&standstill, needless.as_deref()).await;
    complete(standstill, &flush, kept.into_iter().collect(), has_effect).await
}

/// Removes the keys of database 0 for the delayed flush, which the same entry ends. Fails as [`conclude`].
pub(super) async fn conclude_delayed(standstill: Standstill<'_>) -> Result<u64, Failure> {
    let stored = BTreeSet::from([standstill.numbering().databases.stored(0)]);
    let flush = Flush { stored: Some(stored), ..Flush::default() };
    let begin = |hold: &mut Numbering| (hold.flush, hold.flush_due_ms) = (Some(flush.clone()), None);
    if standstill.write(begin).await != Ok(true) {
        return Err(lost());
    }
    complete(standstill, &flush, BTreeSet::new(), true).await
}

/// Adds the flush of a transaction to the hold, before that transaction commits.
///
/// # Errors
/// The transaction must not commit. If the failure is [`Failure::Unknown`], the flush may still count.
pub(crate) async fn announce(standstill: &Standstill<'_>, flush: &Flush) -> Result<(), Failure> {
    let is_confirmed = standstill.commit(Flush { awaits_commit: true, ..flush.clone() }).await;
    if is_confirmed { Ok(()) } else { Err(lost()) }
}

/// Returns the positions that a flush keeps; `None` if its transaction has not committed, or it has ended.
async fn kept_by(plane: &Plane, flush: &Flush) -> Result<Option<Vec<u64>>, Failure> {
    let Some(receipt) = &flush.receipt else { return Ok(Some(Vec::new())) };
    let deadline = Instant::now() + STUCK_MAX;
    loop {
        match plane.driver().kept_by_flush(receipt).await {
            Err(_) if Instant::now() < deadline => sleep(RETRY_PAUSE).await,
            kept => return kept,
        }
    }
}

/// Completes the flush of a hold that its author has abandoned, unless another node does.
pub(super) async fn take_over(node: &dyn Node, abandoned: Numbering) {
    if let Some(standstill) = Standstill::take_over(node, abandoned).await {
        resume(standstill).await;
    }
}

/// Completes the flush of a hold, unless its transaction has not committed, and ends the standstill.
pub(crate) async fn resume(standstill: Standstill<'_>) {
    let Some(flush) = standstill.numbering().flush else { return standstill.end().await };
    let kept = match standstill.during(kept_by(standstill.node.plane(), &flush)).await {
        Ok(Some(kept)) => kept,
        Ok(None) | Err(Failure::Damaged(_)) => return standstill.end().await,
        Err(failure) => return leave(standstill, flush, &failure).await,
    };
    if let Ok(keys) = conclude(standstill, flush, kept).await {
        tracing::info!(keys, "completed a flush that was interrupted");
    }
}

/// Leaves a flush to the next node that finds its hold abandoned. Only its databases stay stopped.
async fn leave(standstill: Standstill<'_>, flush: Flush, failure: &Failure) {
    tracing::warn!(%failure, "a flush cannot end, and the clients of its databases get TRYAGAIN; retrying");
    standstill.commit(Flush { is_long: true, is_stuck: true, ..flush }).await;
}

/// Checks that a command which does not wait for a database may use its keys.
///
/// # Errors
/// A long flush removes them.
pub(crate) fn check_unflushed(numbering: &Numbering, number: u16) -> Result<(), Failure> {
    if !numbering.is_flushing(number) {
        return Ok(());
    }
    Err(Failure::Refused(format!(
        "a flush is removing the keys of database {number}; nothing was done; retry"
    )))
}

/// `has_effect`: whether a part of the flush, or its transaction, may have taken effect before.
async fn complete(
    standstill: Standstill<'_>,
    flush: &Flush,
    kept: BTreeSet<u64>,
    has_effect: bool,
) -> Result<u64, Failure> {
    let plane = standstill.node.plane();
    plane.tracking().invalidate(&Invalidation::All);
    let mut removal = Removal { standstill: &standstill, plane, flush, kept, removed: 0, doubted_ms: None };
    let result = standstill.during(removal.run()).await;
    let removed = removal.removed;
    let has_effect = has_effect || removed > 0 || removal.doubted_ms.is_some();
    // A release could overtake the node that continues, and its deletions would then meet later writes.
    if standstill.is_lost() {
        return Err(lost());
    }
    let Some(failure) = result.clone().err().filter(|_| has_effect) else {
        end(standstill, flush).await;
        return result.map(|()| removed);
    };
    let why = match failure.is_no_replicas() {
        // That text promises that nothing has changed.
        true => "some partitions have too few copies for min_replicas_to_write".to_owned(),
        false => failure.to_string(),
    };
    // The remedies for damage need the database.
    if matches!(failure, Failure::Damaged(_)) {
        end(standstill, flush).await;
        tracing::warn!(%failure, removed, "a flush has left keys; send it again");
        return Err(partly(&why));
    }
    leave(standstill, flush.clone(), &failure).await;
    Err(Failure::Unknown(format!(
        "the flush has begun, and the nodes complete it when they can; until then its databases are \
         unavailable: {why}"
    )))
}

/// Drops the receipt of a flush, so that no other node continues that, and ends the standstill.
async fn end(standstill: Standstill<'_>, flush: &Flush) {
    forget(&standstill, flush.receipt.as_deref()).await;
    standstill.end().await;
}

async fn forget(standstill: &Standstill<'_>, receipt: Option<&str>) {
    if let Some(name) = receipt {
        standstill.during(standstill.node.plane().driver().forget_flush(name)).await;
    }
}

/// Returns whether a repetition would probably fail in the same way.
fn is_lasting(failure: &Failure) -> bool {
    failure.is_no_replicas() || !matches!(failure, Failure::Refused(_) | Failure::Unknown(_))
}

fn partly(why: &str) -> Failure {
    Failure::Unknown(format!("some keys were removed, not all: {why}"))
}

pub(super) fn lost() -> Failure {
    Failure::Unknown(
        "the coordinator did not confirm the flush in time; it may or may not take effect; DBSIZE shows which"
            .to_owned(),
    )
}

/// The deletions of one node for a flush.
struct Removal<'a> {
    standstill: &'a Standstill<'a>,
    plane: &'a Plane,
    flush: &'a Flush,
    /// The positions of the keys that stay.
    kept: BTreeSet<u64>,
    removed: u64,
    /// Cluster time up to which a deletion without an answer may take effect.
    doubted_ms: Option<u64>,
}

impl Removal<'_> {
    /// Walks until no key is left. Then waits until no deletion can follow, also after a failure.
    async fn run(&mut self) -> Result<(), Failure> {
        let (mut deadline, mut may_drop) = (Instant::now() + STUCK_MAX, self.kept.is_empty());
        let result = loop {
            let before = self.removed;
            let walked = self.walk(std::mem::take(&mut may_drop)).await;
            if self.removed > before {
                deadline = Instant::now() + STUCK_MAX;
            }
            match walked {
                Ok(false) => break Ok(()),
                Err(failure) if is_lasting(&failure) || self.standstill.is_lost() => break Err(failure),
                Err(failure) if Instant::now() >= deadline => break Err(failure),
                Ok(true) if Instant::now() >= deadline => {
                    break Err(Failure::Refused("the primaries receive the deletions too late".to_owned()));
                }
                Ok(true) => {}
                Err(_) => sleep(RETRY_PAUSE).await,
            }
        };
        if let Some(until_ms) = self.doubted_ms {
            self.standstill.outlast(until_ms).await;
        }
        result
    }

    /// Deletes the keys that exist from the begin of the call to its end. Returns whether it has found any.
    async fn walk(&mut self, may_drop: bool) -> Result<bool, Failure> {
        let mut sizes: DatabaseSizes = self.plane.walker().count_databases().await?;
        sizes.retain(|stored, size| size.keys > 0 && self.flush.covers(*stored));
        let keys: u64 = sizes.values().map(|size| size.keys).sum();
        let is_dropped = may_drop && keys >= LARGE_KEYS && self.drop_partitions().await?;
        let (before, mut has_found) = (self.removed, false);
        // Without a walk of its own, a partition that has lost records would pass for empty (rule R4).
        let named = self.flush.stored.clone().unwrap_or_else(|| BTreeSet::from([0]));
        for stored in named.into_iter().chain(sizes.into_keys()).collect::<BTreeSet<u16>>() {
            let walked = self.remove(stored).await;
            if is_dropped {
                self.removed = before + keys;
            }
            has_found |= walked?;
        }
        Ok(has_found)
    }

    /// Returns whether a partition may have been dropped.
    async fn drop_partitions(&mut self) -> Result<bool, Failure> {
        let only = match &self.flush.stored {
            Some(stored) if stored.len() > 1 => return Ok(false),
            stored => stored.as_ref().and_then(BTreeSet::first).copied(),
        };
        let until_ms = self.standstill.until_ms().await.ok_or_else(lost)?;
        let stopped = self.plane.walker().empty_partitions(only, until_ms).await;
        if stopped.is_err() {
            self.doubted_ms = Some(until_ms);
        }
        Ok(stopped != Ok(0))
    }

    async fn remove(&mut self, stored: u16) -> Result<bool, Failure> {
        // In all partitions: a write whose outcome was unknown may have arrived after a change of the
        // placement.
        let listing = Listing { namespace: Namespace { stored, is_together: false }, type_flags: None };
        let (mut has_found, mut cursor) = (false, 0);
        loop {
            let mut page = self.plane.walker().scan_of(listing, cursor, IN_FLIGHT_MAX).await?;
            page.keys.retain(|key| !self.kept.contains(&position_of(key)));
            has_found |= !page.keys.is_empty();
            // A page may be longer than requested.
            for keys in page.keys.chunks(IN_FLIGHT_MAX) {
                self.delete(keys).await?;
            }
            cursor = page.next;
            if cursor == 0 {
                return Ok(has_found);
            }
        }
    }

    async fn delete(&mut self, keys: &[Bytes]) -> Result<(), Failure> {
        let until_ms = self.standstill.until_ms().await.ok_or_else(lost)?;
        let action =
            if self.plane.state().uses_protocol_7() { Action::DeleteUntil(until_ms) } else { Action::Delete };
        let submit = |key: &Bytes| self.plane.submit(Operation { key: key.clone(), action: action.clone() });
        let mut result = Ok(());
        for ticket in Vec::from_iter(keys.iter().map(submit)) {
            match ticket.wait().await {
                Ok(outcome) => self.removed += u64::from(outcome == Outcome::Changed(true)),
                Err(failure) => {
                    if matches!(failure, Failure::Unknown(_)) {
                        self.doubted_ms = Some(until_ms);
                    }
                    result = result.and(Err(failure));
                }
            }
        }
        result
    }
}
