//! The time at which each counter of trouble last rose. A count since the start cannot tell `caskctl doctor`
//! whether the trouble has ended.

use std::collections::BTreeMap;
use std::time::Duration;

use caskade_cluster::net::Refused;
use caskade_config::logging;

use super::Admin;

/// Pause between two readings of the counters.
const PAUSE: Duration = Duration::from_secs(1);

/// The last value of each counter and the time of its last rise, by its name in INFO.
#[derive(Debug, Default)]
pub(super) struct CounterAges(BTreeMap<&'static str, (u64, Option<u64>)>);

impl CounterAges {
    fn note(&mut self, name: &'static str, count: u64, now_ms: u64) {
        let (known, rose_ms) = self.0.entry(name).or_default();
        // CONFIG RESETSTAT lowers a counter; all that it has counted afterwards is new.
        if count != *known && count > 0 {
            *rose_ms = Some(now_ms);
        }
        *known = count;
    }

    /// Returns the seconds since the last rise of each counter that ever rose.
    pub(super) fn ages_s(&self, now_ms: u64) -> BTreeMap<String, u64> {
        let age_s = |rose_ms: u64| now_ms.saturating_sub(rose_ms) / 1000;
        self.0
            .iter()
            .filter_map(|(name, (_, rose_ms))| Some(((*name).to_owned(), age_s((*rose_ms)?))))
            .collect()
    }
}

impl Admin {
    /// Reads the counters every second, for ever. `of_clients` returns the rejected connections and the
    /// delayed log-ins.
    pub(crate) async fn watch_counters(&self, of_clients: impl Fn() -> (u64, u64)) -> ! {
        loop {
            let (rejected, throttled) = of_clients();
            for (name, count) in [
                ("rejected_connections", rejected),
                ("caskade_auth_throttled", throttled),
                ("caskade_log_lines_dropped", logging::dropped_lines()),
                ("caskade_peer_refused_secret", self.peers.refusals().of(Refused::Secret)),
                ("caskade_peer_refused_other_cluster", self.peers.refusals().of(Refused::OtherCluster)),
            ] {
                self.counter_ages.lock().note(name, count, self.host.monotonic_ms());
            }
            tokio::time::sleep(PAUSE).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn age_is_that_of_the_last_rise() {
        let mut ages = CounterAges::default();
        let mut age_after = |count, now_ms| {
            ages.note("wrong", count, now_ms);
            ages.ages_s(now_ms).get("wrong").copied()
        };
        assert_eq!(age_after(0, 1000), None);
        assert_eq!(age_after(3, 2000), Some(0));
        assert_eq!(age_after(3, 72_000), Some(70));
        assert_eq!(age_after(0, 73_000), Some(71));
        assert_eq!(age_after(1, 74_000), Some(0));
    }
}
