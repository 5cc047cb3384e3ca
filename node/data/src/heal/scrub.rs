//! Verifies the complete data files in the background, at a bounded rate, and heals the damage it finds.
//!
//! The scrubber works in turns. Files in which a read or a merge found damage have priority; else it
//! continues its [`Round`] in small steps. The active file is verified only after it is complete, which it is
//! as soon as a read finds damage in it. Reads count against the budget that all background work shares.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::time::Duration;

use caskade_api::backlog::Job;
use caskade_base::disk::DiskState;
use caskade_base::host::blocking;
use caskade_engine::replicated::{DamagedStretch, Scrubbed};

use super::healer::Healer;
use super::round::{Place, Round};
use crate::maintenance::tasks::Work;

/// Name of the engine's metadata entry with the progress of the round.
const NAME: &str = "scrub";
/// Bytes verified in one step: so few that no request waits noticeably.
const STEP_BYTES: u64 = 128 << 10;
/// Minimum of the scrubber's own rate for a file that is known to be damaged, or if an operator asked. The
/// shared budget may allow less.
const URGENT_BYTES_PER_S: u64 = 64 << 20;
/// Length of a turn, and of the pause when there is nothing to do.
const TURN_MS: u64 = 500;
/// Shortest pause before the healing of a file is retried.
const RETRY_PAUSE_MS: u64 = 10_000;
/// Time for the round in proportion to that for retries, which read their whole files.
const ROUND_PER_RETRY: u64 = 4;
/// Time between two saves of the progress during a round: a restart repeats that much.
const SAVE_PAUSE_MS: u64 = 5_000;
/// The same between two rounds, when only the time changes.
const IDLE_SAVE_PAUSE_MS: u64 = 60_000;
/// Time that each file adds to these pauses, because it adds to the saved bytes.
const SAVE_PAUSE_PER_FILE_MS: u64 = 5;

/// The damaged files whose healing failed, with the time of the next attempt.
#[derive(Debug, Default)]
struct Retries(BTreeMap<u64, u64>);

impl Retries {
    /// Returns the damaged file that is to be healed now.
    fn due(&mut self, damaged: &[u64], now_ms: u64) -> Option<u64> {
        self.0.retain(|id, _| damaged.contains(id));
        let due_ms = |id: &u64| self.0.get(id).copied().unwrap_or(0);
        damaged.iter().copied().min_by_key(due_ms).filter(|id| due_ms(id) <= now_ms)
    }

    /// Notes a failed attempt. Files that stay damaged must leave time for the round (R27).
    fn postpone(&mut self, id: u64, took_ms: u64, now_ms: u64) {
        let files = self.0.len() as u64 + 1;
        self.0.insert(id, now_ms + RETRY_PAUSE_MS.max(took_ms * files * ROUND_PER_RETRY));
    }
}

/// The state of the scrubber's task. Its times are readings of the monotonic clock.
struct Scrubber<'a> {
    healer: &'a Healer,
    round: Round,
    retries: Retries,
    /// Whether an operator has asked for this round.
    is_asked: bool,
    /// Time and appended bytes at the start of the last turn.
    turn_ms: u64,
    appended_bytes: u64,
    /// Time of the next search for copies of damaged records that no node had.
    missing_ms: u64,
    saved_ms: u64,
    /// Whether the round has advanced since then.
    has_advanced: bool,
}

impl Healer {
    /// Begins to verify all complete data files now, at the urgent rate ([`URGENT_BYTES_PER_S`]). Returns
    /// `false` if such a verification is running.
    pub fn begin_scrub(&self) -> bool {
        let begins = !self.scrub_asked.swap(true, Ordering::AcqRel);
        if begins {
            self.shared.live.end_pauses();
        }
        begins
    }

    /// Returns whether a verification that [`Healer::begin_scrub`] has begun is running.
    pub fn is_scrub_asked(&self) -> bool {
        self.scrub_asked.load(Ordering::Acquire)
    }

    /// Runs the scrubber; never returns.
    pub(crate) async fn run_scrub(&self) {
        let saved = blocking(|| self.shared.engine.read_metadata(NAME)).unwrap_or_else(|error| {
            tracing::debug!(%error, "cannot read the progress of the scrub; a new round begins");
            None
        });
        let now_ms = self.shared.host.monotonic_ms();
        let mut scrubber = Scrubber {
            healer: self,
            round: saved.and_then(|bytes| Round::decode(&bytes)).unwrap_or_else(Round::first),
            retries: Retries::default(),
            is_asked: false,
            turn_ms: now_ms,
            appended_bytes: self.shared.engine.appended_bytes(),
            missing_ms: now_ms,
            saved_ms: now_ms,
            has_advanced: false,
        };
        loop {
            scrubber.take_turn().await;
        }
    }

    /// Returns the rate at which a file is verified now, in bytes per second; 0: it is not verified.
    fn scrub_bytes_per_s(&self, is_damaged: bool) -> u64 {
        let rate = self.shared.live.scrub_bytes_per_s();
        if is_damaged || self.is_scrub_asked() { rate.max(URGENT_BYTES_PER_S) } else { rate }
    }

    /// Verifies the next bytes of a file, and waits for the time that they cost.
    async fn scrub_step(&self, id: u64, from: u64, is_damaged: bool) -> Scrubbed {
        let step = blocking(|| self.shared.engine.scrub(id, from, STEP_BYTES));
        if step.next == Some(from) {
            // No file descriptor is left.
            tokio::time::sleep(Duration::from_millis(TURN_MS)).await;
        }
        self.counters.scrubbed_bytes.fetch_add(step.bytes, Ordering::Relaxed);
        self.counters.damaged_stretches.fetch_add(step.damaged.len() as u64, Ordering::Relaxed);
        let pause = || match self.scrub_bytes_per_s(is_damaged || !step.damaged.is_empty()) {
            0 => Duration::ZERO,
            rate => {
                let own = Duration::from_secs_f64(step.bytes as f64 / rate as f64);
                own.max(self.shared.background.take(step.bytes))
            }
        };
        self.shared.live.pause(pause).await;
        step
    }
}

impl Scrubber<'_> {
    fn now_ms(&self) -> u64 {
        self.healer.shared.host.monotonic_ms()
    }

    async fn take_turn(&mut self) {
        let healer = self.healer;
        if self.now_ms() >= self.missing_ms {
            healer.look_for_missing().await;
            self.missing_ms = self.now_ms() + RETRY_PAUSE_MS;
        }
        self.follow_store();
        if healer.is_scrub_asked() && !self.is_asked {
            healer.tasks.finish_work(Work::Scrub);
            self.is_asked = true;
            self.round.begin();
        }
        let place = if healer.scrub_bytes_per_s(false) > 0 { self.round.next() } else { None };
        healer.shared.backlogs.note(Job::Scrub, self.round.backlog());
        self.save_if_due();
        let damaged = healer.shared.engine.damaged_files();
        let now_ms = self.now_ms();
        match (self.retries.due(&damaged, now_ms), place) {
            (Some(id), _) => self.heal(id, Some(0), Vec::new()).await,
            // Its last attempt at healing has verified it.
            (None, Some(place)) if damaged.contains(&place.file.id) => self.round.advance(place.file, None),
            (None, Some(place)) => self.verify(place).await,
            (None, None) => {
                healer.tasks.finish_work(Work::Scrub);
                if std::mem::take(&mut self.is_asked) {
                    healer.scrub_asked.store(false, Ordering::Release);
                }
                tokio::time::sleep(Duration::from_millis(TURN_MS)).await;
            }
        }
    }

    /// Completes the active file if it is damaged or old, and passes the time and the files on to the round.
    fn follow_store(&mut self) {
        let engine = &self.healer.shared.engine;
        let seals = self.healer.scrub_bytes_per_s(false) > 0 && self.round.seals();
        let sealed =
            blocking(|| if seals { engine.complete_active_file() } else { engine.seal_if_damaged() });
        if let Err(error) = sealed {
            tracing::debug!(%error, "cannot complete the active data file; retrying");
        }
        let now_ms = self.now_ms();
        let passed_ms = now_ms - std::mem::replace(&mut self.turn_ms, now_ms);
        let appended = engine.appended_bytes();
        let new_bytes = appended.saturating_sub(std::mem::replace(&mut self.appended_bytes, appended));
        self.round.follow(passed_ms, new_bytes, &engine.complete_files());
    }

    fn save_if_due(&mut self) {
        let shared = &self.healer.shared;
        let pause_ms = if self.has_advanced { SAVE_PAUSE_MS } else { IDLE_SAVE_PAUSE_MS };
        let due_ms = self.saved_ms + pause_ms + self.round.files() * SAVE_PAUSE_PER_FILE_MS;
        // On a full disk the write would draw on the reserve, which deletions need.
        if self.now_ms() < due_ms || shared.disks.own_state() == DiskState::Full {
            return;
        }
        if let Err(error) = blocking(|| shared.engine.write_metadata(NAME, &self.round.encode())) {
            tracing::debug!(%error, "cannot save the progress of the scrub; retrying");
        }
        self.saved_ms = self.now_ms();
        self.has_advanced = false;
    }

    /// Continues the round in one file for a turn. Damage is healed at once, with the rest of its file.
    async fn verify(&mut self, place: Place) {
        let healer = self.healer;
        if !healer.tasks.has(Work::Scrub) {
            let bytes = self.round.backlog().amount;
            healer.tasks.add_work(Work::Scrub, "scrub", "verification of all data files", 0, bytes);
        }
        let end_ms = self.now_ms() + TURN_MS;
        let mut next = Some(place.offset);
        while let Some(from) = next {
            let step = healer.scrub_step(place.file.id, from, false).await;
            healer.tasks.advance(Work::Scrub, 0, step.bytes);
            next = step.next;
            if !step.damaged.is_empty() {
                self.heal(place.file.id, next.take(), step.damaged).await;
            }
            if self.now_ms() >= end_ms || healer.scrub_bytes_per_s(false) == 0 {
                break;
            }
        }
        self.round.advance(place.file, next);
        self.has_advanced = true;
    }

    /// Verifies a damaged file from the offset `next` on, and heals these stretches and the earlier ones.
    async fn heal(&mut self, id: u64, mut next: Option<u64>, mut stretches: Vec<DamagedStretch>) {
        let began_ms = self.now_ms();
        while let Some(from) = next {
            let step = self.healer.scrub_step(id, from, true).await;
            stretches.extend(step.damaged);
            next = step.next;
        }
        let took_ms = self.now_ms() - began_ms;
        if !self.healer.heal_file(id, &stretches).await {
            let now_ms = self.now_ms();
            self.retries.postpone(id, took_ms, now_ms);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn new_damage_comes_first_and_files_that_cannot_be_healed_leave_time_for_the_round() {
        let mut retries = Retries::default();
        assert_eq!(retries.due(&[3, 7], 0), Some(3));
        retries.postpone(3, 1, 0);
        assert_eq!(retries.due(&[3, 7], RETRY_PAUSE_MS), Some(7));
        retries.postpone(7, 16_000, 0);
        assert_eq!(retries.due(&[3, 7], RETRY_PAUSE_MS - 1), None);
        assert_eq!(retries.due(&[3, 7], RETRY_PAUSE_MS), Some(3));
        assert_eq!([127_999, 128_000].map(|now_ms| retries.due(&[7], now_ms)), [None, Some(7)]);
    }
}
