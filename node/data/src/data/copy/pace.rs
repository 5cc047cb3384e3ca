//! Rate of all copies from this node, and their pause by an operator.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use super::transfer::CopyError;
use crate::data::message::BULK_BYTES;
use crate::data::shared::Shared;
use crate::id::{NodeId, Partition};

/// Number of parts into which the bytes of one second are divided while the rate is limited: copies
/// ([`COPIES_MAX`](super::copier)) take turns part by part.
const PACE_PARTS_PER_S: u64 = 16;

/// Bytes of a message of a copy that neither a setting nor the clients slow down.
const FREE_STEP_BYTES: u64 = 512 << 10;

/// Rate limit that all copies from this node share.
pub(crate) struct Pace {
    shared: Arc<Shared>,
    /// Time from which the next bytes may be sent.
    next: Mutex<Option<Instant>>,
}

impl Pace {
    /// Creates the rate limit of a node that copies nothing yet.
    pub(super) fn new(shared: &Arc<Shared>) -> Self {
        Self { shared: Arc::clone(shared), next: Mutex::default() }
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
        let mut left = bytes;
        while left > 0 {
            if self.is_paused(partition, node) {
                return Err(CopyError::Paused);
            }
            let bytes_per_s = self.bytes_per_s();
            let part = if bytes_per_s == 0 { left } else { left.min(bytes_per_s / PACE_PARTS_PER_S + 1) };
            if bytes_per_s > 0 {
                self.take(part, bytes_per_s).await;
            }
            self.shared.live.pause(|| self.shared.background.take(part)).await;
            left -= part;
        }
        Ok(())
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
