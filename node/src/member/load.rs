//! The load of this node over the last day, for operators who look after an incident: ten minutes by the
//! second, a day by the minute. Figures and times are arguments; only [`LoadFile`] does I/O.

mod file;

use std::collections::VecDeque;

use serde::{Deserialize, Serialize};

pub(crate) use self::file::LoadFile;
use caskade_api::LoadHistory;
use caskade_api::sorting::IndexSort;
use caskade_frontend::stats::Snapshot;

/// Maximum of samples by the second: ten minutes.
const SECONDS_MAX: usize = 600;
/// Maximum of samples by the minute: a day.
const MINUTES_MAX: usize = 1440;
/// Shortest time between two samples: a timer of a second may fire a little early.
const SECOND_MS: u64 = 950;
const MINUTE_MS: u64 = 60_000;
/// Lead of the samples' times over the monotonic clock, so that those of former processes are not negative.
const LEAD_MS: u64 = MINUTES_MAX as u64 * MINUTE_MS;

/// The figures of a second, or of a minute.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
struct Sample {
    at_ms: u64,
    ops_per_s: f64,
    bytes_per_s: f64,
    latency_p50_us: f64,
    latency_p99_us: f64,
    connections: f64,
    memory_bytes: f64,
    disk_free_bytes: f64,
}

/// A sample on disk: its time is that of the wall clock.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct Dated {
    is_minute: bool,
    sample: Sample,
}

/// The kept samples, oldest first.
#[derive(Debug, Default)]
pub(super) struct Load {
    /// Time, commands and bytes at the last sample.
    before: Option<(u64, u64, u64)>,
    seconds: VecDeque<Sample>,
    minutes: VecDeque<Sample>,
    /// Time of the last sample that is on disk.
    written_ms: u64,
}

impl Load {
    /// Takes a sample, if the last one is a second old.
    pub(super) fn note(&mut self, now_ms: u64, now: &Snapshot, memory_bytes: u64, disk_free_bytes: u64) {
        let now_ms = now_ms + LEAD_MS;
        let (commands, bytes) = (now.tally.commands, now.tally.bytes_in + now.tally.bytes_out);
        let Some((then_ms, commands_then, bytes_then)) = self.before else {
            self.before = Some((now_ms, commands, bytes));
            return;
        };
        if now_ms < then_ms + SECOND_MS {
            return;
        }
        self.before = Some((now_ms, commands, bytes));
        let rate = |now: u64, then: u64| now.saturating_sub(then) as f64 * 1000.0 / (now_ms - then_ms) as f64;
        let sample = Sample {
            at_ms: now_ms,
            ops_per_s: rate(commands, commands_then),
            bytes_per_s: rate(bytes, bytes_then),
            latency_p50_us: now.latency_p50_us as f64,
            latency_p99_us: now.latency_p99_us as f64,
            connections: now.connections as f64,
            memory_bytes: memory_bytes as f64,
            disk_free_bytes: disk_free_bytes as f64,
        };
        push(&mut self.seconds, sample, SECONDS_MAX);
        self.note_minute(now_ms);
    }

    /// Makes one sample of those since the last minute, once that is over.
    fn note_minute(&mut self, now_ms: u64) {
        let first_ms = self.seconds.front().map_or(now_ms, |first| first.at_ms);
        let begin_ms = self.minutes.back().map_or(first_ms, |last| last.at_ms);
        if now_ms < begin_ms + MINUTE_MS {
            return;
        }
        // Seconds from before a restart belong to no present minute.
        let begin_ms = begin_ms.max(now_ms - 2 * MINUTE_MS);
        let since: Vec<&Sample> = self.seconds.iter().filter(|sample| sample.at_ms > begin_ms).collect();
        let mean = |figure: fn(&Sample) -> f64| {
            since.iter().map(|sample| figure(sample)).sum::<f64>() / since.len().max(1) as f64
        };
        let minute = Sample {
            at_ms: now_ms,
            ops_per_s: mean(|sample| sample.ops_per_s),
            bytes_per_s: mean(|sample| sample.bytes_per_s),
            latency_p50_us: mean(|sample| sample.latency_p50_us),
            latency_p99_us: since.iter().map(|sample| sample.latency_p99_us).fold(0.0, f64::max),
            ..since.last().copied().copied().unwrap_or_default()
        };
        push(&mut self.minutes, minute, MINUTES_MAX);
    }

    /// Puts the samples of former processes before the own ones, but none from the future and none that is
    /// too old to be kept.
    pub(super) fn restore(&mut self, mut former: Vec<Dated>, now_ms: u64, wall_ms: u64) {
        former.index_sort_by_key(|dated| dated.sample.at_ms);
        for Dated { is_minute, sample } in former.into_iter().rev() {
            let (samples, most, step_ms) = match is_minute {
                true => (&mut self.minutes, MINUTES_MAX, MINUTE_MS),
                false => (&mut self.seconds, SECONDS_MAX, 1000),
            };
            let age_ms = wall_ms.checked_sub(sample.at_ms).filter(|age_ms| *age_ms < most as u64 * step_ms);
            let Some(at_ms) = age_ms.map(|age_ms| now_ms + LEAD_MS - age_ms) else { continue };
            if samples.len() < most && samples.front().is_none_or(|next| at_ms < next.at_ms) {
                samples.push_front(Sample { at_ms, ..sample });
                self.written_ms = self.written_ms.max(at_ms);
            }
        }
    }

    /// Returns the samples to write to disk: all, or those that no call has returned yet.
    pub(super) fn unwritten(&mut self, all: bool, now_ms: u64, wall_ms: u64) -> Vec<Dated> {
        let mut unwritten = Vec::new();
        for (is_minute, samples) in [(true, &self.minutes), (false, &self.seconds)] {
            for sample in samples.iter().filter(|sample| all || sample.at_ms > self.written_ms) {
                let at_ms = wall_ms.saturating_sub((now_ms + LEAD_MS).saturating_sub(sample.at_ms));
                unwritten.push(Dated { is_minute, sample: Sample { at_ms, ..*sample } });
            }
        }
        self.written_ms = self.seconds.back().map_or(self.written_ms, |last| last.at_ms);
        unwritten
    }

    /// Returns the samples by the minute, or by the second.
    pub(super) fn history(&self, now_ms: u64, by_minute: bool) -> LoadHistory {
        let now_ms = now_ms + LEAD_MS;
        let samples = if by_minute { &self.minutes } else { &self.seconds };
        let figures =
            |figure: fn(&Sample) -> f64| samples.iter().map(|sample| figure(sample).round()).collect();
        LoadHistory {
            age_s: samples.iter().map(|sample| now_ms.saturating_sub(sample.at_ms) / 1000).collect(),
            ops_per_s: figures(|sample| sample.ops_per_s),
            bytes_per_s: figures(|sample| sample.bytes_per_s),
            latency_p50_us: figures(|sample| sample.latency_p50_us),
            latency_p99_us: figures(|sample| sample.latency_p99_us),
            connections: figures(|sample| sample.connections),
            memory_bytes: figures(|sample| sample.memory_bytes),
            disk_free_bytes: figures(|sample| sample.disk_free_bytes),
        }
    }
}

fn push(samples: &mut VecDeque<Sample>, sample: Sample, most: usize) {
    if samples.len() == most {
        samples.pop_front();
    }
    samples.push_back(sample);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_day_by_the_minute_and_ten_minutes_by_the_second_are_kept() {
        let (mut load, mut now) = (Load::default(), Snapshot::default());
        let seconds = 26 * 3600;
        for second in 0..=seconds {
            // 100 commands a second, and 700 in each tenth one.
            now.tally.commands += if second % 10 == 0 { 700 } else { 100 };
            now.latency_p99_us = if second % 60 == 7 { 9000 } else { 50 };
            load.note(second * 1000, &now, 1 << 20, 5);
            load.note(second * 1000 + 400, &now, 1 << 20, 5);
        }
        let (by_second, by_minute) =
            (load.history(seconds * 1000, false), load.history(seconds * 1000, true));
        assert_eq!((by_second.age_s.len(), by_minute.age_s.len()), (SECONDS_MAX, MINUTES_MAX));
        assert_eq!((by_second.age_s.first(), by_second.age_s.last()), (Some(&599), Some(&0)));
        assert!(by_minute.age_s.first().is_some_and(|age| (86_340..=86_460).contains(age)));
        assert!(by_second.ops_per_s.contains(&700.0) && by_second.ops_per_s.contains(&100.0));
        assert!(by_minute.ops_per_s.iter().all(|rate| *rate == 160.0), "{:?}", by_minute.ops_per_s);
        assert!(by_minute.latency_p99_us.iter().all(|latency| *latency == 9000.0));
        assert_eq!(by_minute.memory_bytes.last(), Some(&1_048_576.0));
    }
}
