//! Rate of all copies from this node, and their pause by an operator.
//!
//! Invariant: the limits of an operator hold for every copy. The latency of clients slows a copy that
//! restores redundancy only down to its [floor](super::floor).

use std::sync::Arc;
use std::time::Duration;

use caskade_base::id::{NodeId, Partition};
use caskade_cluster::state::ReplicaRole;
use caskade_engine::options::Budget;
use parking_lot::Mutex;
use tokio::time::Instant;

use super::floor::{Counters, Floor};
use super::transfer::CopyError;
use crate::message::BULK_BYTES;
use crate::shared::Shared;

/// Number of parts into which the bytes of one second are divided while the rate is limited: copies
/// ([`COPIES_MAX`](super::permits)) take turns part by part.
const PACE_PARTS_PER_S: u64 = 16;

/// Bytes of a message of a copy that neither a setting nor the clients slow down.
const FREE_STEP_BYTES: u64 = 512 << 10;

/// Upper bound of the bytes for which a pass over the files waits at once.
const TURN_BYTES_MAX: u64 = 1 << 20;
/// Number of turns whose bytes one step of a pass reads.
const TURNS_PER_STEP: u64 = 4;
/// Rate limit below which copies read by position. They then make few disk requests a second, and their
/// partitions become complete one after the other, instead of all at the end.
const PASS_BYTES_PER_S_MIN: u64 = 1 << 20;

/// Rate limit that all copies from this node share.
pub(crate) struct Pace {
    shared: Arc<Shared>,
    /// Time from which the next bytes may be sent.
    next: Mutex<Option<Instant>>,
    /// Budget of the copies that restore redundancy: a part of that of all background work.
    restoring: Budget,
    floor: Mutex<Floor>,
}

impl Pace {
    /// Creates the rate limit of a node that copies nothing yet.
    pub(super) fn new(shared: &Arc<Shared>) -> Self {
        let restoring = shared.background.whole().part(0);
        Self { shared: Arc::clone(shared), next: Mutex::default(), restoring, floor: Mutex::default() }
    }

    /// Returns whether a copy of this partition restores redundancy: fewer replicas are in-sync than the ring
    /// names.
    pub(super) fn restores(&self, partition: Partition) -> bool {
        let state = self.shared.state();
        let replicas = state.partition(partition).into_iter().flat_map(|entry| &entry.replicas);
        let in_sync =
            replicas.filter(|replica| replica.role == ReplicaRole::InSync && state.is_up(replica.node));
        in_sync.count() < state.ring.replicas(partition).len()
    }

    /// Sets the rate of the copies that restore redundancy to the pacer's limit of copies, or to their floor
    /// if that is higher. Returns the bytes a second that they need now; 0 without a limit.
    pub(crate) fn limit_restoring(&self, limit: Option<u64>) -> u64 {
        let mut floor = self.floor.lock();
        floor.note(Counters {
            now_ms: self.shared.host.monotonic_ms(),
            appended_bytes: self.shared.engine.appended_bytes(),
            restored_bytes: self.restoring.taken(),
        });
        let bytes_per_s = limit.map_or(0, |limit| limit.max(floor.bytes_per_s()));
        if bytes_per_s != self.restoring.bytes_per_s() {
            self.restoring.set_bytes_per_s(bytes_per_s);
        }
        if floor.is_used() { bytes_per_s } else { 0 }
    }

    fn budget(&self, restores: bool) -> &Budget {
        if restores { &self.restoring } else { &self.shared.background }
    }

    /// Returns whether the rate limit of copies is high enough for a pass over the files.
    pub(super) fn suits_passes(&self) -> bool {
        !(1..PASS_BYTES_PER_S_MIN).contains(&self.bytes_per_s())
    }

    /// Returns the bytes for which a pass should wait at once: few enough that it notices a change soon.
    pub(super) fn turn_bytes(&self, restores: bool) -> u64 {
        let budget = self.budget(restores);
        let limits = [self.bytes_per_s(), budget.bytes_per_s(), budget.whole().bytes_per_s()];
        let lowest = limits.into_iter().filter(|limit| *limit > 0).min().unwrap_or(u64::MAX);
        (lowest / PACE_PARTS_PER_S).clamp(BULK_BYTES as u64, TURN_BYTES_MAX)
    }

    /// Returns the bytes that a pass reads at once.
    pub(super) fn read_bytes(&self, restores: bool) -> u64 {
        TURNS_PER_STEP * self.turn_bytes(restores)
    }

    /// Returns whether this copy belongs to a paused plan. A pause does not stop the copies to a returned
    /// node, nor those that a failure made necessary.
    pub(super) fn is_paused(&self, partition: Partition, node: NodeId) -> bool {
        let state = self.shared.state();
        let Some(plan) = state.plans.running.as_ref().filter(|_| state.plans.paused) else {
            return false;
        };
        let replica = state.partition(partition).and_then(|placed| placed.replica(node));
        let planned = state.ring.replicas(partition).contains(&node);
        planned && replica.is_some_and(|replica| replica.is_new_since(plan.epoch))
    }

    /// Returns the present rate limit of all copies from this node, bytes per second; 0: none.
    pub(crate) fn bytes_per_s(&self) -> u64 {
        self.shared.state().throttle_bytes_per_s.unwrap_or(self.shared.live.migration_bytes_per_s())
    }

    /// Returns whether neither a setting nor the clients slow copies down.
    pub(super) fn is_free(&self) -> bool {
        self.bytes_per_s() == 0 && self.shared.background.bytes_per_s() == 0
    }

    /// Returns the bytes of records that the next message of a copy should have.
    pub(super) fn step_bytes(&self) -> u64 {
        if self.is_free() { FREE_STEP_BYTES } else { BULK_BYTES as u64 }
    }

    /// Waits until so many bytes may be sent by the rate limit of copies and by the budget of all background
    /// work. Takes the bytes in small parts, so that a new rate or a pause applies at once.
    pub(super) async fn wait(&self, partition: Partition, node: NodeId, bytes: u64) -> Result<(), CopyError> {
        self.wait_unless(self.restores(partition), bytes, || self.is_paused(partition, node)).await
    }

    /// Waits like [`Self::wait`] for the bytes of several copies.
    ///
    /// # Errors
    /// [`CopyError::Paused`], as soon as `is_paused` returns true.
    pub(super) async fn wait_unless(
        &self,
        restores: bool,
        bytes: u64,
        is_paused: impl Fn() -> bool,
    ) -> Result<(), CopyError> {
        let mut left = bytes;
        while left > 0 {
            if is_paused() {
                return Err(CopyError::Paused);
            }
            let bytes_per_s = self.bytes_per_s();
            let part = if bytes_per_s == 0 { left } else { left.min(bytes_per_s / PACE_PARTS_PER_S + 1) };
            if bytes_per_s > 0 {
                self.take(part, bytes_per_s).await;
            }
            self.wait_for_budget(restores, part).await;
            left -= part;
        }
        Ok(())
    }

    /// Waits until the budget of background work allows these bytes.
    pub(super) async fn wait_for_budget(&self, restores: bool, bytes: u64) {
        self.shared.live.pause(|| self.budget(restores).take(bytes)).await;
    }

    /// Waits until `bytes` may be sent at a rate of `bytes_per_s`.
    async fn take(&self, bytes: u64, bytes_per_s: u64) {
        let cost = Duration::from_secs_f64(bytes as f64 / bytes_per_s as f64);
        let due = {
            let mut next = self.next.lock();
            let due = next.unwrap_or_else(Instant::now).max(Instant::now());
            *next = Some(due + cost);
            due
        };
        tokio::time::sleep_until(due).await;
    }
}
