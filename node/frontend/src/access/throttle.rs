//! Limit on the rate at which one address can guess passwords.
//!
//! Each address has a level. A failed log-in raises it by 1, and it falls by 1 every ten seconds. Above 3,
//! the reply to a failure is delayed, longer with each failure. Above 9, log-ins are rejected unchecked until
//! the level has fallen. So an address gets about ten guesses at once, and then six per minute. A successful
//! log-in does not change the level: a client that knows one password must not gain guesses of others.
//!
//! A wrong password counts once, however often the address repeats it: that is no new guess.
//!
//! The first 64 bits of an IPv6 address count as the address, because one machine usually has all of its
//! lower 64 bits. The table is bounded: when it is full, the address with the lowest level is dropped.

use std::collections::{HashMap, VecDeque};
use std::net::IpAddr;
use std::time::{Duration, Instant};

/// Level up to which replies to failures are not delayed.
const UNDELAYED_UP_TO: f64 = 3.0;
/// Level above which log-ins are rejected unchecked: one more failure would make it ten.
const TRIED_UP_TO: f64 = 9.0;
/// Time in which the level falls by 1.
const FORGIVEN_IN: Duration = Duration::from_secs(10);
/// Additional delay of the reply for each failure above `UNDELAYED_UP_TO`.
const DELAY_STEP: Duration = Duration::from_millis(250);
/// Maximum number of addresses in the table. The one with the fewest failures is dropped.
const ADDRESSES_MAX: usize = 4096;
/// Upper bound of the wrong passwords that are remembered for one address. The oldest is forgotten, and
/// counts again.
const REMEMBERED_MAX: usize = 64;

/// A user's name and a password, as a log-in has sent them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Guess {
    /// A hash of both, under a random key of this process.
    pub(super) hash: u64,
    /// Number of the changes of the users before its check. A later change can make it right.
    pub(super) changes: u64,
}

/// The failed log-ins of one address.
#[derive(Debug)]
struct Failures {
    /// The level at `since`.
    level: f64,
    since: Instant,
    /// The most recently sent one is last.
    wrong: VecDeque<Guess>,
}

impl Failures {
    fn level_at(&self, now: Instant) -> f64 {
        let fallen = now.saturating_duration_since(self.since).as_secs_f64() / FORGIVEN_IN.as_secs_f64();
        (self.level - fallen).max(0.0)
    }
}

/// Failed log-ins by address.
#[derive(Debug, Default)]
pub(super) struct Throttle {
    addresses: HashMap<IpAddr, Failures>,
}

impl Throttle {
    /// Returns how long the address must wait until a log-in is checked; `None` if it need not wait.
    pub(super) fn wait(&self, address: IpAddr, now: Instant) -> Option<Duration> {
        let over = self.addresses.get(&network(address))?.level_at(now) - TRIED_UP_TO;
        (over > 0.0).then(|| FORGIVEN_IN.mul_f64(over).max(Duration::from_secs(1)))
    }

    /// Returns whether this guess of the address has failed since the last change of the users.
    pub(super) fn is_known_wrong(&self, address: IpAddr, guess: Guess) -> bool {
        self.addresses.get(&network(address)).is_some_and(|failures| failures.wrong.contains(&guess))
    }

    /// Counts a failure, unless it repeats an earlier one. Returns the delay of its reply.
    pub(super) fn failed(&mut self, address: IpAddr, guess: Guess, now: Instant) -> Duration {
        let address = network(address);
        if self.addresses.len() >= ADDRESSES_MAX && !self.addresses.contains_key(&address) {
            self.make_room(now);
        }
        let first = || Failures { level: 0.0, since: now, wrong: VecDeque::new() };
        let failures = self.addresses.entry(address).or_insert_with(first);
        let known = failures.wrong.iter().position(|wrong| wrong.hash == guess.hash);
        if let Some(place) = known {
            failures.wrong.remove(place);
        } else {
            failures.level = failures.level_at(now) + 1.0;
            failures.since = now;
            if failures.wrong.len() == REMEMBERED_MAX {
                failures.wrong.pop_front();
            }
        }
        failures.wrong.push_back(guess);
        DELAY_STEP.mul_f64((failures.level_at(now) - UNDELAYED_UP_TO).clamp(0.0, TRIED_UP_TO))
    }

    /// Drops the addresses whose level has fallen to 0. If there are none, drops the address with the lowest
    /// level.
    fn make_room(&mut self, now: Instant) {
        self.addresses.retain(|_, failures| failures.level_at(now) > 0.0);
        if self.addresses.len() >= ADDRESSES_MAX {
            let lowest =
                self.addresses.iter().min_by(|(_, a), (_, b)| a.level_at(now).total_cmp(&b.level_at(now)));
            if let Some(address) = lowest.map(|(address, _)| *address) {
                self.addresses.remove(&address);
            }
        }
    }
}

/// Returns the address under which a client is counted: for IPv6, its /64 network.
fn network(address: IpAddr) -> IpAddr {
    match address.to_canonical() {
        IpAddr::V6(v6) => IpAddr::V6((v6.to_bits() & !u128::from(u64::MAX)).into()),
        v4 => v4,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn address(text: &str) -> IpAddr {
        text.parse().unwrap()
    }

    fn guess(hash: u64) -> Guess {
        Guess { hash, changes: 0 }
    }

    #[test]
    fn repeated_guess_counts_once_and_stays_remembered_among_many_others() {
        let mut throttle = Throttle::default();
        let peer = address("10.0.0.1");
        let mut now = Instant::now();
        for other in 1..=3 * REMEMBERED_MAX as u64 {
            for changes in 0..20 {
                throttle.failed(peer, Guess { hash: 0, changes }, now);
            }
            assert_eq!(throttle.failed(peer, guess(other), now), Duration::ZERO);
            now += FORGIVEN_IN;
        }
        assert!(throttle.is_known_wrong(peer, Guess { hash: 0, changes: 19 }));
        assert!(!throttle.is_known_wrong(peer, Guess { hash: 0, changes: 20 }), "it may be right now");
        assert_eq!(throttle.addresses[&peer].wrong.len(), REMEMBERED_MAX);
    }

    #[test]
    fn failures_are_delayed_then_refused_then_forgiven() {
        let (mut throttle, peer, now) = (Throttle::default(), address("10.0.0.1"), Instant::now());
        let delays: Vec<_> =
            (0..10).map(|hash| throttle.failed(peer, guess(hash), now).as_millis()).collect();
        assert_eq!(delays, [0, 0, 0, 250, 500, 750, 1000, 1250, 1500, 1750]);
        assert!(throttle.wait(peer, now).is_some());
        assert!(throttle.wait(address("10.0.0.2"), now).is_none(), "other addresses must not wait");
        assert!(throttle.wait(peer, now + FORGIVEN_IN).is_none());
        throttle.failed(peer, guess(10), now + FORGIVEN_IN);
        assert!(throttle.wait(peer, now + FORGIVEN_IN).is_some(), "the level must fall by 1 only");
        assert!(throttle.wait(peer, now + 12 * FORGIVEN_IN).is_none());
        assert_eq!(throttle.failed(peer, guess(11), now + 12 * FORGIVEN_IN), Duration::ZERO);
    }

    #[test]
    fn neighbours_in_ipv6_are_one_address() {
        let (mut throttle, now) = (Throttle::default(), Instant::now());
        for host in 0..10 {
            throttle.failed(address(&format!("2001:db8::{host}")), guess(host), now);
        }
        assert!(throttle.wait(address("2001:db8::ffff"), now).is_some());
        assert!(throttle.wait(address("2001:db8:0:1::1"), now).is_none());
    }

    #[test]
    fn the_table_is_bounded_and_keeps_the_worst() {
        let (mut throttle, now) = (Throttle::default(), Instant::now());
        let worst = address("9.9.9.9");
        for hash in 0..10 {
            throttle.failed(worst, guess(hash), now);
        }
        for number in 0..2 * ADDRESSES_MAX as u32 {
            throttle.failed(IpAddr::V4(number.into()), guess(0), now);
        }
        assert!(throttle.addresses.len() <= ADDRESSES_MAX);
        assert!(throttle.wait(worst, now).is_some());
    }
}
