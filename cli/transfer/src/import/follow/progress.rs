//! The line that shows how far the cluster is behind its source, and how long `--finish` would take.

use std::io;
use std::time::{Duration, Instant};

use caskade_client::units;
use serde_json::json;

use crate::collections::names::Key;
use crate::follow::push::{Pushed, REPORT_EVERY};
use crate::follow::time::QUIET;
use crate::output::{Output, count};

/// Size from which the text names the largest key, in bytes.
const NAMED_BYTES_MIN: u64 = 1 << 20;

/// The rounds since the last line.
#[derive(Default)]
struct Rounds {
    written: u64,
    lag: Duration,
    /// The longest one without its check. A round with a whole database predicts no other.
    longest: Duration,
    largest: Option<(u64, Key)>,
}

pub(super) struct Progress {
    /// The time up to which the cluster has all received writes.
    current: Instant,
    /// The time that the last check took.
    checking: Duration,
    printed: Option<Instant>,
    rounds: Rounds,
}

impl Progress {
    pub(super) fn new() -> Self {
        Self { current: Instant::now(), checking: Duration::ZERO, printed: None, rounds: Rounds::default() }
    }

    /// Counts a round. `is_current`: it has pushed all that the source had sent at its begin.
    pub(super) fn add(&mut self, began: Instant, pushed: Pushed, is_current: bool) {
        let rounds = &mut self.rounds;
        rounds.written += pushed.keys;
        rounds.lag = rounds.lag.max(self.current.elapsed());
        if is_current {
            self.current = began;
        }
        if !pushed.had_database {
            rounds.longest = rounds.longest.max(began.elapsed().saturating_sub(pushed.checking));
            rounds.largest = rounds.largest.take().max(pushed.largest);
            if pushed.is_equal {
                self.checking = pushed.checking;
            }
        }
    }

    /// Prints the line if it is due, and if a round allows an estimate.
    pub(super) fn print(&mut self, keys: u64, is_linked: bool, out: &mut Output) -> io::Result<()> {
        if self.rounds.longest.is_zero()
            || self.printed.is_some_and(|printed| printed.elapsed() < REPORT_EVERY)
        {
            return Ok(());
        }
        self.printed = Some(Instant::now());
        let Rounds { written, lag, longest, largest } = std::mem::take(&mut self.rounds);
        // `--finish` waits for the running round, and then runs the last one.
        let pause = longest + QUIET.max(longest + self.checking);
        let mut text = format!(
            "{}: {} keys, {} written, lag {:.1}s, expected pause {:.1}s",
            if is_linked { "following" } else { "waiting for the source" },
            count(keys),
            count(written),
            lag.as_secs_f64(),
            pause.as_secs_f64()
        );
        if let Some((bytes @ NAMED_BYTES_MIN.., key)) = &largest {
            text.push_str(&format!("; the largest changed key is {key} ({})", units::bytes(*bytes as f64)));
        }
        let json = json!({
            "following": is_linked,
            "keys": keys,
            "written": written,
            "lag_ms": lag.as_millis() as u64,
            "expected_pause_ms": pause.as_millis() as u64,
            "largest": largest.map(|(bytes, key)| json!({ "key": key.json(), "bytes": bytes })),
        });
        out.either(&text, &json)?;
        out.flush()
    }
}
