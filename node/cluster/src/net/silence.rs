//! Decides when a connection counts as silent. Pure: it takes events and the time, so that the network and
//! the simulator's model of it decide alike.
//!
//! A firewall that loses its state drops the packets of open connections, and neither side sees an error.
//! Only an answer proves that both directions work, because a peer that receives nothing still sends. Each
//! node therefore pings, which nodes of every release answer.
//!
//! Invariants: a connection that delivers data in bulk is not silent, although its answers wait behind that
//! data. Time in which this process did not run does not count.

use caskade_base::mutation::{Mutation, planted};

/// The silence of one connection, as one of its ends observes it.
#[derive(Clone, Debug)]
pub struct Silence {
    /// Time of the last check, in milliseconds of a monotonic clock.
    checked_ms: u64,
    /// Milliseconds that count as silent, up to the last check.
    silent_ms: u64,
    /// Bytes received since the last sign of life, below [`Self::BUSY_BYTES`].
    received_bytes: usize,
    /// Whether the connection gave a sign of life since the last check.
    is_alive: bool,
}

impl Silence {
    /// Time without a sign of life after which a connection is closed. An election and new leases follow
    /// within 10 s of the loss; a peer may stand still for this time less one ping interval.
    pub const SILENCE_MS_MAX: u64 = 5_000;
    /// Pause between the answer to a ping and the next ping.
    pub const PING_INTERVAL_MS: u64 = 1_000;
    /// Interval at which the owner of a connection calls [`Self::check`].
    pub const CHECK_INTERVAL_MS: u64 = 500;
    /// Received bytes that count as an answer. They exceed the heartbeats and gossip of
    /// [`Self::SILENCE_MS_MAX`], and flow control soon stops a peer that receives nothing.
    pub const BUSY_BYTES: usize = 64 * 1024;

    /// Creates the state of a connection that opened at `now_ms`.
    pub fn new(now_ms: u64) -> Self {
        Self { checked_ms: now_ms, silent_ms: 0, received_bytes: 0, is_alive: false }
    }

    /// Records that the peer answered a ping or a call of this node.
    pub fn on_answer(&mut self) {
        self.received_bytes = 0;
        self.is_alive = true;
    }

    /// Records bytes that the peer sent unasked: its own calls, pings and gossip.
    pub fn on_received(&mut self, bytes: usize) {
        self.received_bytes = self.received_bytes.saturating_add(bytes);
        if self.received_bytes >= Self::BUSY_BYTES {
            self.on_answer();
        }
    }

    /// Returns whether the connection is silent at `now_ms`; its owner then closes it.
    pub fn check(&mut self, now_ms: u64) -> bool {
        // A late check means that this process stood still: the answers may wait unread in its socket.
        let passed_ms = now_ms.saturating_sub(self.checked_ms).min(2 * Self::CHECK_INTERVAL_MS);
        self.checked_ms = now_ms;
        self.silent_ms = if std::mem::take(&mut self.is_alive) { 0 } else { self.silent_ms + passed_ms };
        self.silent_ms >= Self::SILENCE_MS_MAX && !planted(Mutation::TrustSilence)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MINUTE_MS: u64 = 60_000;

    /// Checks a connection for a minute, with `events` before each check; returns when it is silent.
    fn silent_at(mut events: impl FnMut(&mut Silence, u64)) -> Option<u64> {
        let mut silence = Silence::new(0);
        (0..=MINUTE_MS).step_by(Silence::CHECK_INTERVAL_MS as usize).find(|now_ms| {
            events(&mut silence, *now_ms);
            silence.check(*now_ms)
        })
    }

    #[test]
    fn connection_is_silent_five_seconds_after_its_last_answer() {
        let answers_until_20_s = |silence: &mut Silence, now_ms| {
            if now_ms <= 20_000 {
                silence.on_answer();
            }
        };
        assert_eq!(silent_at(answers_until_20_s), Some(25_000));
    }

    #[test]
    fn heartbeats_of_a_peer_that_receives_nothing_keep_no_connection() {
        assert_eq!(silent_at(|silence, _| silence.on_received(1_000)), Some(Silence::SILENCE_MS_MAX));
    }

    #[test]
    fn connection_that_delivers_bulk_needs_no_answer() {
        assert_eq!(silent_at(|silence, _| silence.on_received(8 * 1024)), None);
    }

    #[test]
    fn peer_may_stand_still_for_four_seconds_before_each_ping() {
        let answers_late = |silence: &mut Silence, now_ms: u64| {
            if now_ms.is_multiple_of(4_000 + Silence::PING_INTERVAL_MS) {
                silence.on_answer();
            }
        };
        assert_eq!(silent_at(answers_late), None);
    }

    #[test]
    fn time_in_which_this_process_stood_still_does_not_count() {
        let mut silence = Silence::new(0);
        assert!(!silence.check(MINUTE_MS));
        assert!(!silence.check(MINUTE_MS + Silence::CHECK_INTERVAL_MS));
    }
}
