//! Moves a future off its thread once it turns out to compute for long between its waits.

use std::future::{pending, poll_fn};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::Poll;

use tokio::sync::oneshot;

use super::{Host, blocking};

/// The mark of such a future. Clones share it.
#[derive(Clone, Debug, Default)]
pub struct Heavy(Arc<AtomicBool>);

impl Heavy {
    /// Returns whether it is set.
    pub fn is_set(&self) -> bool {
        self.0.load(Ordering::Relaxed)
    }

    /// Sets it. The future moves at its next wait.
    pub fn set(&self) {
        self.0.store(true, Ordering::Relaxed);
    }

    /// Sets it, and lets the calling future move now.
    pub async fn leave_thread(&self) {
        if !self.0.swap(true, Ordering::Relaxed) {
            tokio::task::yield_now().await;
        }
    }

    /// Runs a future. Once the mark is set, no other task waits for the thread that polls it.
    pub async fn run<T: Send + 'static>(
        self,
        host: &Host,
        work: impl Future<Output = T> + Send + 'static,
    ) -> T {
        let mut work = Box::pin(work);
        let here =
            poll_fn(|cx| if self.is_set() { Poll::Ready(None) } else { work.as_mut().poll(cx).map(Some) });
        if let Some(result) = here.await {
            return result;
        }
        let (sender, result) = oneshot::channel();
        host.spawn(async move { drop(sender.send(poll_fn(|cx| blocking(|| work.as_mut().poll(cx))).await)) });
        match result.await {
            Ok(result) => result,
            // The node is ending.
            Err(_) => pending().await,
        }
    }
}
