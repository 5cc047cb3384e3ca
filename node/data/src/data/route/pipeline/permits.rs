//! Bounds the commands that the pipelines of this node have in flight in one partition.
//!
//! Invariant (rule R26): overload is a queue in front of the request time-out. A piece waits here for as long
//! as its primary answers others.

use std::pin::pin;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::time::{Instant, timeout, timeout_at};

use super::item::stops_pipeline;
use crate::data::route::forward::forwards::unanswered;
use crate::kv::Answer;

/// Upper bound of the steps of short pieces in flight, and of those of long ones.
const PERMITS_MAX: usize = 4096;
/// Upper bound of the steps of a short piece.
const SHORT_MAX: usize = 32;
/// Longest time for which a piece keeps its permits, because it may be waiting for a locked key.
const HELD_MAX: Duration = Duration::from_secs(1);

/// The permits of one partition.
pub(super) struct Permits {
    /// Short pieces have their own, so that they never queue behind bulk loads.
    short: Semaphore,
    long: Semaphore,
    answered: Mutex<Option<Instant>>,
}

impl Permits {
    pub(super) fn new() -> Self {
        Self {
            short: Semaphore::new(PERMITS_MAX),
            long: Semaphore::new(PERMITS_MAX),
            answered: Mutex::default(),
        }
    }

    /// Runs a piece in its turn. Refuses it if the primary answers nothing for `timeout_ms` until then.
    pub(super) async fn run(
        &self,
        steps: usize,
        timeout_ms: u64,
        piece: impl Future<Output = Answer>,
    ) -> Answer {
        let permits = self.take(steps, Duration::from_millis(timeout_ms)).await;
        let permits = permits.ok_or_else(|| unanswered(false, timeout_ms))?;
        let mut piece = pin!(piece);
        let prompt = timeout(HELD_MAX, &mut piece).await;
        drop(permits);
        let answer = if let Ok(answer) = prompt { answer } else { piece.await };
        if !answer.as_ref().is_err_and(stops_pipeline) {
            *self.answered.lock() = Some(Instant::now());
        }
        answer
    }

    async fn take(&self, steps: usize, silence: Duration) -> Option<SemaphorePermit<'_>> {
        let permits = if steps <= SHORT_MAX { &self.short } else { &self.long };
        let count = steps.min(PERMITS_MAX) as u32;
        if let Ok(taken) = permits.try_acquire_many(count) {
            return Some(taken);
        }
        let mut turn = pin!(permits.acquire_many(count));
        let mut since = Instant::now();
        loop {
            match timeout_at(since + silence, &mut turn).await {
                Ok(taken) => return taken.ok(),
                Err(_) => since = self.answered.lock().filter(|answered| *answered > since)?,
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::future::join_all;
    use tokio::time::sleep;

    use super::*;
    use crate::kv::{Failure, Outcome};

    const TIMEOUT: Duration = Duration::from_secs(5);

    /// Sends a million steps and then a short piece to a primary. Returns the answers, and their times.
    async fn crowd(per_step: Duration) -> Vec<(Answer, Duration)> {
        let permits = Permits::new();
        let primary = tokio::sync::Mutex::new(());
        let began = Instant::now();
        let send = async |steps: u32| {
            let served = async {
                let _turn = primary.lock().await;
                sleep(per_step * steps).await;
                Outcome::Absent
            };
            let piece = async { timeout(TIMEOUT, served).await.map_err(|_| unanswered(true, 5000)) };
            (permits.run(steps as usize, 5000, piece).await, began.elapsed())
        };
        join_all(std::iter::repeat_n(500, 2000).chain([16]).map(send)).await
    }

    #[tokio::test(start_paused = true)]
    async fn crowd_waits_beyond_the_time_out_without_an_error_and_a_short_piece_passes_it() {
        let answers = crowd(Duration::from_micros(20)).await;
        assert!(answers.iter().all(|(answer, _)| answer.is_ok()));
        assert!(answers[1999].1 > 3 * TIMEOUT && answers[2000].1 < HELD_MAX);
    }

    #[tokio::test(start_paused = true)]
    async fn time_outs_at_a_silent_primary_do_not_add_up() {
        let answers = crowd(TIMEOUT).await;
        assert!(answers.iter().all(|(_, took)| *took < 2 * TIMEOUT + HELD_MAX));
        assert!(matches!(answers[1999].0, Err(Failure::Refused(_))));
    }
}
