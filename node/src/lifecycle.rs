//! How the service of this process ends: in a planned stop, or because it can never get a lease again.
//!
//! Invariants: nothing extends the lease once a stop or a refusal has begun. A process is refused once, for
//! the first reason, and its supervisor starts the node again if that reason allows it.

mod dismissal;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use caskade_base::host::{Host, blocking};
use caskade_cluster::state::ClusterState;
use caskade_cluster::state::standing::STANDING_NOTE;
use caskade_data::Plane;
use parking_lot::Mutex;
use tokio::sync::watch;

/// The steps towards the end of this process's service. None of them is ever taken back.
pub struct Lifecycle {
    host: Host,
    plane: Arc<Plane>,
    /// Set when a planned stop begins.
    stopping: Latch,
    /// Set when a refusal begins, which may be before its reason is known.
    refusing: Latch,
    /// Whether the node hands over, or has handed over, its roles for a planned stop.
    leaving: AtomicBool,
    /// Reason why this process can never get a lease again, once that is known.
    refusal: watch::Sender<Option<Refusal>>,
    dismissal: dismissal::Dismissal,
}

/// Reason why a process can never get a lease again, and what its supervisor has to do.
#[derive(Clone, Debug, thiserror::Error)]
pub enum Refusal {
    /// The coordinator refused the process for good: an operator has to act.
    #[error("{0}")]
    Final(String),
    /// The node left its cluster, or was removed from it: it must not be started again as it is.
    #[error("{0}")]
    Removed(String),
    /// The node follows another topology log after its next start, which should be immediate.
    #[error("{0}; start the node again")]
    Restart(String),
}

impl Lifecycle {
    /// Creates the lifecycle of a process that serves under the leases of `plane`.
    pub fn new(host: Host, plane: Arc<Plane>) -> Self {
        Self {
            host,
            plane,
            stopping: Latch::default(),
            refusing: Latch::default(),
            leaving: AtomicBool::default(),
            refusal: watch::Sender::default(),
            dismissal: dismissal::Dismissal::default(),
        }
    }

    /// Records that the node hands over its roles; returns whether this call is the first.
    pub(crate) fn begin_leaving(&self) -> bool {
        !self.leaving.swap(true, Ordering::AcqRel)
    }

    /// Returns whether the node hands over, or has handed over, its roles for a planned stop.
    pub(crate) fn is_leaving(&self) -> bool {
        self.leaving.load(Ordering::Acquire)
    }

    /// Begins the stop: the lease is not extended any more.
    pub(crate) fn begin_stop(&self) {
        self.stopping.set();
    }

    /// Returns whether the stop has begun.
    pub(crate) fn is_stopping(&self) -> bool {
        self.stopping.is_set()
    }

    /// Returns whether the node was asked to stop, or can never get a lease again.
    pub fn is_ending(&self) -> bool {
        self.is_leaving() || self.is_stopping() || self.is_refused()
    }

    /// Extends the lease until that reading of the monotonic clock; returns `false` if a stop or a refusal
    /// has begun.
    pub(crate) fn extend_lease(&self, until_ms: u64) -> bool {
        let extend = || self.refusing.unless_set(|| self.plane.lease().extend(until_ms));
        let extended = self.stopping.unless_set(extend).flatten().is_some();
        // A failing store reports it before it ends the lease: one of the two ends the lease after this
        // extension.
        if self.plane.store_failed() {
            self.plane.lease().end();
        }
        extended
    }

    /// Returns whether this process has a lease.
    pub(crate) fn has_lease(&self) -> bool {
        self.plane.has_lease()
    }

    /// Keeps a note for the node's next process in the store, or removes it. Blocks until that is durable.
    pub(crate) fn keep_note(&self, name: &str, note: Option<&[u8]>) -> anyhow::Result<()> {
        let engine = self.plane.engine();
        Ok(blocking(|| match note {
            Some(bytes) => engine.write_metadata(name, bytes),
            None => engine.remove_metadata(name),
        })?)
    }

    /// Keeps the standing of this node's copies in its store, because the surviving log may not know them.
    /// Blocks.
    pub(crate) fn keep_standing(&self, state: &ClusterState) -> anyhow::Result<()> {
        self.plane.standing_in(state).map_or(Ok(()), |it| self.keep_note(STANDING_NOTE, Some(&it.encode())))
    }

    /// Records that this process can never get a lease again: it serves nothing from now on, and should stop.
    /// A reason after the first has no effect.
    pub(crate) fn refuse(&self, refusal: Refusal) {
        self.refuse_after(|| refusal);
    }

    /// Refuses the process for the reason that `prepare` returns. Only the first refusal runs its `prepare`,
    /// and the process serves nothing while it runs, so it may write the files for the next start.
    pub(crate) fn refuse_after(&self, prepare: impl FnOnce() -> Refusal) {
        let is_first = self.refusing.set();
        self.plane.lease().end();
        if !is_first {
            return;
        }
        let refusal = prepare();
        self.host.supervisor().release();
        match &refusal {
            Refusal::Removed(reason) => {
                tracing::warn!(reason, "this node is no longer a member of its cluster; it stops");
            }
            Refusal::Final(reason) | Refusal::Restart(reason) => {
                tracing::error!(reason, "this node serves no more requests; it stops");
            }
        }
        self.refusal.send_replace(Some(refusal));
    }

    /// Returns whether this process can never get a lease again.
    pub(crate) fn is_refused(&self) -> bool {
        self.refusal.borrow().is_some()
    }

    /// Waits until this process can never get a lease again, and returns the reason. The caller should then
    /// stop the node.
    pub async fn refused(&self) -> Refusal {
        let mut refusals = self.refusal.subscribe();
        loop {
            if let Some(refusal) = refusals.borrow_and_update().clone() {
                return refusal;
            }
            if refusals.changed().await.is_err() {
                // Unreachable: the sender belongs to the borrowed lifecycle.
                std::future::pending().await
            }
        }
    }

    /// Returns whether the node must be started again after it was [refused](Self::refused).
    pub fn must_restart(&self) -> bool {
        matches!(*self.refusal.borrow(), Some(Refusal::Restart(_)))
    }
}

/// A flag that is set once and never cleared. An action through [`Latch::unless_set`] happens before that or
/// not at all: an answer in flight cannot restore a lease that was given up after the flag was set.
#[derive(Debug, Default)]
struct Latch(Mutex<bool>);

impl Latch {
    /// Sets the flag; returns whether this call is the first.
    fn set(&self) -> bool {
        !std::mem::replace(&mut self.0.lock(), true)
    }

    fn is_set(&self) -> bool {
        *self.0.lock()
    }

    /// Runs `f`, which must be short, unless the flag is set.
    fn unless_set<T>(&self, f: impl FnOnce() -> T) -> Option<T> {
        let is_set = self.0.lock();
        (!*is_set).then(f)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU64, Ordering};
    use std::sync::{Arc, Barrier};

    use super::*;

    #[test]
    fn lease_given_up_at_a_planned_stop_is_not_restored_by_a_renewal_in_flight() {
        for _ in 0..200 {
            let stopping = Arc::new(Latch::default());
            let lease_until_ms = Arc::new(AtomicU64::new(1000));
            let together = Arc::new(Barrier::new(2));
            let renewal = std::thread::spawn({
                let (stopping, lease, together) =
                    (stopping.clone(), lease_until_ms.clone(), together.clone());
                move || {
                    together.wait();
                    stopping.unless_set(|| lease.store(2000, Ordering::SeqCst))
                }
            });
            together.wait();
            stopping.set();
            lease_until_ms.store(0, Ordering::SeqCst);
            renewal.join().unwrap();
            assert_eq!(lease_until_ms.load(Ordering::SeqCst), 0);
        }
        assert!(!Latch::default().is_set());
    }

    fn serving() -> Lifecycle {
        let (host, plane) = caskade_data::serving_alone();
        assert!(plane.has_lease());
        Lifecycle::new(host, plane)
    }

    #[tokio::test]
    async fn second_refusal_neither_prepares_beside_the_first_nor_replaces_its_reason() {
        let lifecycle = serving();
        lifecycle.refuse_after(|| {
            lifecycle.refuse_after(|| unreachable!("both would write the same file"));
            Refusal::Restart("another node took over".to_owned())
        });
        lifecycle.refuse(Refusal::Final("a later reason".to_owned()));
        assert!(lifecycle.must_restart());
    }

    #[tokio::test]
    async fn renewal_in_flight_does_not_restore_the_lease_of_a_refused_process() {
        let lifecycle = serving();
        let stays_without_lease = || !lifecycle.extend_lease(u64::MAX) && !lifecycle.plane.has_lease();
        lifecycle.refuse_after(|| {
            assert!(stays_without_lease(), "while it writes its files");
            Refusal::Restart("another node took over".to_owned())
        });
        assert!(stays_without_lease());
    }
}
