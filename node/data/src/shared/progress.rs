//! Wakes requests and tasks that wait for a change of this node's state.

use std::time::Duration;

use tokio::sync::watch;

/// Counter of events that may let a waiting request or task proceed. Clones share it.
#[derive(Clone, Debug, Default)]
pub(crate) struct Progress(watch::Sender<u64>);

impl Progress {
    /// Counts an event.
    pub(crate) fn note(&self) {
        self.0.send_modify(|count| *count += 1);
    }

    /// Returns a receiver that changes with every event.
    pub(crate) fn watch(&self) -> watch::Receiver<u64> {
        self.0.subscribe()
    }

    /// Waits until `done` returns true. Checks it at every event.
    pub(crate) async fn until(&self, done: impl Fn() -> bool) {
        let mut progress = self.watch();
        loop {
            progress.mark_unchanged();
            if done() || progress.changed().await.is_err() {
                return;
            }
        }
    }

    /// Waits until `done` returns true, at most for `timeout`. Checks it at every event.
    pub(crate) async fn wait_until(&self, timeout: Duration, done: impl Fn() -> bool) {
        let _ = tokio::time::timeout(timeout, self.until(done)).await;
    }
}
