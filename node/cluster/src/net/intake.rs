//! Reserves the memory for the frames that a link receives. Without it, the link is not read.

use std::sync::Arc;

use caskade_base::pool::{Grant, Pool, READ_COPIES, Share, WRITTEN_COPIES};

use super::Class;
use super::wire::FrameReader;

/// The memory of one reading end.
pub(super) struct Intake {
    /// That of the frame that is being received.
    grant: Grant,
    share: Share,
    /// The copies that a body gets while it is handled; 0 if the link must never wait.
    copies: u64,
    /// Answers never wait: their callers have reserved memory or drop them, and wait for the later ones.
    may_wait: bool,
}

impl Intake {
    pub(super) fn of_calls(pool: &Arc<Pool>, class: Class) -> Self {
        let (share, copies) = match class {
            Class::Control => (Share::Peers, 0),
            Class::Requests => (Share::Peers, WRITTEN_COPIES),
            // A follower sends no frame of its own.
            Class::Replication => (Share::Replication, WRITTEN_COPIES - 1),
            Class::Bulk => (Share::Peers, WRITTEN_COPIES - 1),
        };
        Self { grant: pool.grant(share), share, copies, may_wait: true }
    }

    pub(super) fn of_answers(pool: &Arc<Pool>, class: Class) -> Self {
        let copies = if class == Class::Control { 0 } else { READ_COPIES };
        Self { grant: pool.grant(Share::Peers), share: Share::Peers, copies, may_wait: false }
    }

    /// Waits for the memory of the frame that has begun, and returns that of the frames before it.
    pub(super) async fn reserve(&mut self, frames: &FrameReader) {
        let bytes = self.weight(frames.awaited().unwrap_or(0));
        if !self.may_wait {
            self.grant.set(bytes);
        } else if !self.grant.try_set_for_link(bytes) {
            // These shares always get their memory in the end.
            let _ = Box::pin(self.grant.wait_for(bytes)).await;
        }
    }

    /// Returns the memory of a complete call, which lasts until its answer.
    pub(super) fn take(&mut self, len: usize) -> Option<Grant> {
        let bytes = Some(self.weight(len)).filter(|bytes| *bytes > 0)?;
        let empty = self.grant.pool().grant(self.share);
        let mut grant = std::mem::replace(&mut self.grant, empty);
        grant.set(bytes);
        Some(grant)
    }

    fn weight(&self, len: usize) -> u64 {
        if len as u64 > self.grant.pool().uncounted() { self.copies * len as u64 } else { 0 }
    }
}
