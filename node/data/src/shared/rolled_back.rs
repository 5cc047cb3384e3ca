//! The keys of the transactions that this node has rolled back although a client may have had the reply.
//!
//! Invariant: a name is escaped and bounded before it is kept, because keys are the text of users.

use caskade_api::{RolledBack, escape};
use parking_lot::Mutex;

/// Upper bound of the keys that an event or the status names. Further ones are only counted.
const NAMED_MAX: usize = 20;
/// Upper bound of the bytes of a key that its name shows.
const NAME_BYTES_MAX: usize = 128;

/// Returns a key in quotes, and cut if it is long.
pub(crate) fn name_of_key(key: &[u8]) -> String {
    match key.get(..NAME_BYTES_MAX).filter(|begin| begin.len() < key.len()) {
        Some(begin) => format!("{}...", escape::quoted(begin)),
        None => escape::quoted(key),
    }
}

/// Counts of such keys, and the first names.
#[derive(Debug, Default)]
pub(crate) struct RollBacks(Mutex<Lists>);

#[derive(Debug, Default)]
struct Lists {
    /// The keys since the last event.
    unreported: RolledBack,
    /// The keys that the status shows.
    shown: RolledBack,
    /// Time of the last one, in milliseconds of the monotonic clock.
    last_ms: u64,
}

impl Lists {
    fn expire(&mut self, now_ms: u64) {
        self.shown.age_s = now_ms.saturating_sub(self.last_ms) / 1000;
        if self.shown.age_s > RolledBack::SHOWN_S {
            self.shown = RolledBack::default();
        }
    }
}

impl RollBacks {
    /// Adds `count` keys, of which these are the first.
    pub(crate) fn add(&self, count: usize, names: &[String], now_ms: u64) {
        let lists = &mut *self.0.lock();
        lists.expire(now_ms);
        lists.last_ms = now_ms;
        for list in [&mut lists.unreported, &mut lists.shown] {
            list.count += count as u64;
            list.keys.extend(names.iter().take(NAMED_MAX - list.keys.len()).cloned());
        }
    }

    /// Removes and returns the keys that no event has named.
    pub(crate) fn take_unreported(&self) -> Option<RolledBack> {
        Some(std::mem::take(&mut self.0.lock().unreported)).filter(|list| list.count > 0)
    }

    /// Returns the keys for the status.
    pub(crate) fn shown(&self, now_ms: u64) -> Option<RolledBack> {
        let mut lists = self.0.lock();
        lists.expire(now_ms);
        (lists.shown.count > 0).then(|| lists.shown.clone())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_escaped_and_bounded_and_leave_the_status_after_a_day() {
        assert_eq!(name_of_key(b"a\x1b\"\xff"), r#""a\x1b\"\xff""#);
        assert_eq!(name_of_key(&[b'x'; 1000]), format!("\"{}\"...", "x".repeat(NAME_BYTES_MAX)));
        let roll_backs = RollBacks::default();
        for _ in 0..2 {
            roll_backs.add(15, &vec![name_of_key(b"key"); 15], 0);
        }
        let reported = roll_backs.take_unreported().unwrap();
        assert_eq!((reported.count, reported.keys.len()), (30, NAMED_MAX));
        assert_eq!(roll_backs.take_unreported(), None);
        assert_eq!(roll_backs.shown(5_000), Some(RolledBack { age_s: 5, ..reported }));
        assert_eq!(roll_backs.shown((RolledBack::SHOWN_S + 1) * 1000), None);
    }
}
