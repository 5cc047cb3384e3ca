//! Verifies the complete data files in the background, at a bounded rate, and heals the damage it finds.
//!
//! Files in which a read or a merge found damage have priority. The scrubber reads a file from its beginning
//! to its end in small steps. The active file is verified only after it is complete, which it is as soon as a
//! read finds damage in it. Reads count against the budget that all background work shares.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::time::Duration;

use super::healer::Healer;
use crate::data::tasks::Work;
use crate::host::blocking;

/// Bytes verified in one step: so few that no request waits noticeably.
const STEP_BYTES: u64 = 128 << 10;
/// Minimum of the scrubber's own rate for a file that is known to be damaged, or if an operator asked. The
/// shared budget may allow less.
const URGENT_BYTES_PER_S: u64 = 64 << 20;
/// Pause when there is nothing to do.
const IDLE_PAUSE: Duration = Duration::from_millis(500);
/// Shortest pause between two rounds over all files.
const ROUND_PAUSE_MS: u64 = 5_000;
/// Longest such pause.
const ROUND_PAUSE_MS_MAX: u64 = 24 * 3_600_000;
/// Verified bytes for each millisecond of the pause after their round: an hour for 100 MB.
const BYTES_PER_PAUSE_MS: u64 = 28;
/// Bytes of a round that cost too little to lengthen its pause.
const SMALL_BYTES: u64 = 4 << 20;
/// Pause before the healing of a file is retried.
const RETRY_PAUSE_MS: u64 = 10_000;

/// Progress of the scrubber.
#[derive(Debug, Default)]
struct Round {
    /// The file verified last.
    last: u64,
    /// Start of the next round, by the monotonic clock.
    next_ms: u64,
    /// Time of the next search for copies of damaged records that no node had.
    missing_ms: u64,
    /// Bytes of the files that this round has verified.
    bytes: u64,
    /// Whether an operator has asked for this round.
    asked: bool,
    /// Files whose healing failed, with the time of the next attempt.
    failed: BTreeMap<u64, u64>,
}

/// The scrubber's next step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Next {
    /// Verifies this file; `damaged`: it is known to be damaged.
    File {
        id: u64,
        damaged: bool,
    },
    Nothing,
}

impl Round {
    /// Begins a round that an operator asked for, from the first file on.
    fn begin_asked(&mut self) {
        (self.asked, self.last, self.next_ms) = (true, 0, 0);
    }

    fn next(&mut self, damaged: &[u64], sealed: &[u64], scrubs: bool, now_ms: u64) -> Next {
        self.failed.retain(|id, _| damaged.contains(id));
        let is_due = |id: &&u64| self.failed.get(id).is_none_or(|&due_ms| now_ms >= due_ms);
        if let Some(&id) = damaged.iter().find(is_due) {
            return Next::File { id, damaged: true };
        }
        if !scrubs || now_ms < self.next_ms {
            return Next::Nothing;
        }
        match sealed.iter().find(|id| **id > self.last && !damaged.contains(id)) {
            Some(&id) => {
                self.last = id;
                Next::File { id, damaged: false }
            }
            None => {
                let pause_ms =
                    std::mem::take(&mut self.bytes).saturating_sub(SMALL_BYTES) / BYTES_PER_PAUSE_MS;
                (self.last, self.next_ms) = (0, now_ms + pause_ms.clamp(ROUND_PAUSE_MS, ROUND_PAUSE_MS_MAX));
                Next::Nothing
            }
        }
    }
}

impl Healer {
    /// Begins to verify all complete data files now, at the urgent rate ([`URGENT_BYTES_PER_S`]). Returns
    /// `false` if such a verification is running.
    pub fn begin_scrub(&self) -> bool {
        !self.scrub_asked.swap(true, Ordering::AcqRel)
    }

    /// Returns whether a verification that [`Healer::begin_scrub`] has begun is running.
    pub fn is_scrub_asked(&self) -> bool {
        self.scrub_asked.load(Ordering::Acquire)
    }

    /// Runs the scrubber; never returns.
    pub(crate) async fn run_scrub(&self) {
        let mut round = Round::default();
        loop {
            if self.is_scrub_asked() && !round.asked {
                self.tasks.finish_work(Work::Scrub);
                round.begin_asked();
            }
            if let Err(error) = blocking(|| self.shared.engine.seal_if_damaged()) {
                tracing::debug!(%error, "cannot complete a damaged data file; retrying");
            }
            let scrubs = round.asked || self.shared.live.scrub_bytes_per_s() > 0;
            let (damaged, sealed) = (self.shared.engine.damaged_files(), self.shared.engine.sealed_files());
            match round.next(&damaged, &sealed, scrubs, self.shared.host.monotonic_ms()) {
                Next::Nothing => {
                    self.tasks.finish_work(Work::Scrub);
                    if std::mem::take(&mut round.asked) {
                        self.scrub_asked.store(false, Ordering::Release);
                    }
                    tokio::time::sleep(IDLE_PAUSE).await;
                    if self.shared.host.monotonic_ms() >= round.missing_ms {
                        round.missing_ms = self.shared.host.monotonic_ms() + RETRY_PAUSE_MS;
                        self.look_for_missing().await;
                    }
                }
                Next::File { id, damaged } => {
                    if !damaged && !self.tasks.has(Work::Scrub) {
                        let bytes = self.shared.engine.stats().disk_bytes;
                        self.tasks.add_work(Work::Scrub, "scrub", "verification of all data files", 0, bytes);
                    }
                    if !self.scrub_file(id, damaged, &mut round.bytes).await {
                        round.failed.insert(id, self.shared.host.monotonic_ms() + RETRY_PAUSE_MS);
                    }
                }
            }
        }
    }

    /// Returns the rate at which a file is verified now, in bytes per second; 0: it is not verified.
    fn scrub_bytes_per_s(&self, known_damaged: bool) -> u64 {
        let rate = self.shared.live.scrub_bytes_per_s();
        if known_damaged || self.is_scrub_asked() { rate.max(URGENT_BYTES_PER_S) } else { rate }
    }

    /// Verifies one file and heals it. Returns whether it is whole or marked for replacement.
    async fn scrub_file(&self, id: u64, known_damaged: bool, verified_bytes: &mut u64) -> bool {
        let (mut from, mut stretches) = (0, Vec::new());
        loop {
            let step = blocking(|| self.shared.engine.scrub(id, from, STEP_BYTES));
            if step.next == Some(from) {
                // No file descriptor is left.
                tokio::time::sleep(IDLE_PAUSE).await;
            }
            self.counters.scrubbed_bytes.fetch_add(step.bytes, Ordering::Relaxed);
            self.counters.damaged_stretches.fetch_add(step.damaged.len() as u64, Ordering::Relaxed);
            stretches.extend(step.damaged);
            if !known_damaged {
                *verified_bytes += step.bytes;
                self.tasks.advance(Work::Scrub, 0, step.bytes);
            }
            // Damage is healed even if the scrubber was switched off after it found that damage.
            let bytes_per_s = || match self.scrub_bytes_per_s(known_damaged) {
                0 if !stretches.is_empty() => URGENT_BYTES_PER_S,
                rate => rate,
            };
            let pause = || match bytes_per_s() {
                0 => Duration::ZERO,
                rate => {
                    let own = Duration::from_secs_f64(step.bytes as f64 / rate as f64);
                    own.max(self.shared.background.take(step.bytes))
                }
            };
            self.shared.live.pause(pause).await;
            match step.next.filter(|_| bytes_per_s() > 0) {
                Some(next) => from = next,
                None => break,
            }
        }
        if stretches.is_empty() && !known_damaged {
            return true;
        }
        self.heal_file(id, &stretches).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pause_after_a_round_grows_with_its_bytes_up_to_a_day() {
        let minutes = [1 << 20, 100 << 20, 1 << 40].map(|bytes| {
            let mut round = Round { last: 3, bytes, ..Round::default() };
            assert_eq!(round.next(&[], &[3], true, 0), Next::Nothing);
            assert_eq!(round.next(&[3], &[3], true, 1), Next::File { id: 3, damaged: true });
            round.next_ms / 60_000
        });
        assert_eq!(minutes, [0, 59, 24 * 60]);
    }

    #[test]
    fn damaged_files_come_first_and_those_that_cannot_be_healed_wait() {
        let mut round = Round::default();
        let whole = |id| Next::File { id, damaged: false };
        assert_eq!(round.next(&[], &[3, 5, 7], true, 1), whole(3));
        assert_eq!(round.next(&[7], &[3, 5, 7], true, 1), Next::File { id: 7, damaged: true });
        round.failed.insert(7, 100);
        assert_eq!(round.next(&[7], &[3, 5, 7], true, 1), whole(5));
        assert_eq!(round.next(&[7], &[3, 5, 7], true, 1), Next::Nothing, "the round is done");
        assert_eq!(round.next(&[7], &[3, 5, 7], true, 2), Next::Nothing);
        assert_eq!(round.next(&[7], &[3, 5, 7], true, 100), Next::File { id: 7, damaged: true });
        assert_eq!(round.next(&[], &[3], true, 2 + ROUND_PAUSE_MS), whole(3));
        assert_eq!(round.next(&[], &[3], false, u64::MAX), Next::Nothing, "scrubbing is switched off");
        round.begin_asked();
        assert_eq!(
            round.next(&[], &[3, 5], true, 0),
            whole(3),
            "a round that was asked for waits for nothing"
        );
    }
}
