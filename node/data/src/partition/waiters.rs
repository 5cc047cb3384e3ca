//! The lines of blocked clients that wait for keys of one partition, at its primary. Pure: no I/O, no clock.
//!
//! A *turn* lets the oldest client of a line try its command. It is only a hint, so a lost one costs time and
//! never an element. Invariant: of all nodes that want the same of a key, one has the turn at a time.

use std::collections::BTreeMap;

use bytes::Bytes;
use caskade_base::id::NodeId;
use caskade_kv::{Wait, Wanted};

/// Pause after which an entry node reports a line again.
pub(crate) const RENEWAL_MS: u64 = 1_000;
/// Time for which a report holds, and a turn lasts: its node may have died.
const HOLDS_MS: u64 = RENEWAL_MS * 3 / 2;

/// A line of one entry node.
#[derive(Debug)]
struct Line<R> {
    node: NodeId,
    wait: Wait,
    until_ms: u64,
    /// Receives its turn; `None` while it has the turn.
    reply: Option<R>,
}

/// The lines of a partition, by key. `R` receives a turn.
#[derive(Debug)]
pub(crate) struct Waiters<R>(BTreeMap<Bytes, Vec<Line<R>>>);

impl<R> Default for Waiters<R> {
    fn default() -> Self {
        Self(BTreeMap::new())
    }
}

impl<R> Waiters<R> {
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the numbers of the lines of a key, and of those that have the turn.
    pub(crate) fn count(&self, key: &[u8]) -> (usize, usize) {
        let lines = self.0.get(key).map_or(&[][..], Vec::as_slice);
        (lines.len(), lines.iter().filter(|line| line.reply.is_none()).count())
    }

    /// Returns the keys with lines whose reports or turns have ended by this time.
    pub(crate) fn keys_to_expire(&self, now_ms: u64) -> Vec<Bytes> {
        let due = self.0.iter().filter(|(_, lines)| lines.iter().any(|line| line.until_ms <= now_ms));
        due.map(|(key, _)| key.clone()).collect()
    }

    /// Replaces a node's line, which ends its turn. Returns the receivers that get no turn.
    pub(crate) fn report(&mut self, node: NodeId, wait: Wait, reply: R, now_ms: u64) -> Vec<R> {
        let mut idle = self.remove(&wait.key, |line| line.node == node && line.wait.wanted == wait.wanted);
        if wait.since_ms.is_some() {
            let lines = self.0.entry(wait.key.clone()).or_default();
            let place = lines.partition_point(|line| line.wait.since_ms <= wait.since_ms);
            lines.insert(place, Line { node, wait, until_ms: now_ms + HOLDS_MS, reply: Some(reply) });
        } else {
            idle.push(reply);
        }
        idle
    }

    /// Removes the lines of a key whose reports or turns have ended by this time; returns their receivers.
    pub(crate) fn expire(&mut self, key: &[u8], now_ms: u64) -> Vec<R> {
        self.remove(key, |line| line.until_ms <= now_ms)
    }

    /// Returns the receivers that get a turn, given the version and the flags of the published key.
    pub(crate) fn wake(&mut self, key: &[u8], state: (u64, Option<u64>), now_ms: u64) -> Vec<R> {
        let is_ready =
            |line: &Line<R>| line.wait.seen != Some(state.0) && line.wait.wanted.may_be_in(state.1);
        let mut woken = self.remove(key, |line| line.wait.wanted == Wanted::Entries && is_ready(line));
        let Some(lines) = self.0.get_mut(key) else { return woken };
        let with_turn = lines.iter().filter(|line| line.reply.is_none());
        let mut served: Vec<Wanted> = with_turn.map(|line| line.wait.wanted.clone()).collect();
        for line in lines {
            if is_ready(line) && !served.contains(&line.wait.wanted) {
                served.push(line.wait.wanted.clone());
                woken.extend(line.reply.take());
                line.until_ms = now_ms + HOLDS_MS;
            }
        }
        woken
    }

    fn remove(&mut self, key: &[u8], ends: impl Fn(&Line<R>) -> bool) -> Vec<R> {
        let Some(lines) = self.0.get_mut(key) else { return Vec::new() };
        let replies = lines.extract_if(.., |line| ends(line)).filter_map(|line| line.reply).collect();
        if lines.is_empty() {
            self.0.remove(key);
        }
        replies
    }
}

#[cfg(test)]
mod tests {
    use caskade_kv::collection::Kind;

    use super::*;

    fn report(waiters: &mut Waiters<u8>, node: u8, wanted: Wanted, since_ms: Option<u64>) -> Vec<u8> {
        let wait = Wait { key: "k".into(), wanted, seen: Some(1), since_ms };
        waiters.report(NodeId::from_bytes([node; 32]), wait, node, 0)
    }

    #[test]
    fn turn_goes_to_the_oldest_line_and_on_when_it_reports_or_is_silent() {
        let (mut waiters, list) = (Waiters::default(), (2, Some(Kind::List.flags())));
        for (node, since_ms) in [(1, 30), (2, 10), (3, 20)] {
            assert_eq!(report(&mut waiters, node, Wanted::List, Some(since_ms)), [0_u8; 0]);
        }
        for idle in [(0, None), (2, Some(0)), (1, list.1)] {
            assert_eq!(waiters.wake(b"k", idle, 0), [0_u8; 0], "absent, a string, or as it was");
        }
        assert_eq!((waiters.wake(b"k", list, 0), waiters.wake(b"k", list, 0)), (vec![2], vec![]));
        assert_eq!(report(&mut waiters, 2, Wanted::List, None), [2]);
        assert_eq!((waiters.wake(b"k", list, 0), waiters.count(b"k")), (vec![3], (2, 1)));
        assert_eq!((waiters.expire(b"k", HOLDS_MS), waiters.is_empty()), (vec![1], true));
    }

    #[test]
    fn entry_of_a_stream_wakes_all_readers_and_one_line_of_each_group() {
        let (mut waiters, group) = (Waiters::default(), |name: &'static str| Wanted::Group(name.into()));
        for (node, wanted) in
            (1..).zip([Wanted::Entries, Wanted::Entries, group("a"), group("a"), group("b")])
        {
            report(&mut waiters, node, wanted, Some(node.into()));
        }
        assert_eq!(waiters.wake(b"k", (2, Some(Kind::Stream.flags())), 0), [1, 2, 3, 5]);
    }
}
