//! The order rule of a pipeline: which operations of one connection may be in flight at the same time.
//!
//! Invariant: each command of a connection sees the effects of the commands before it. An operation that
//! completes at once needs no tracking. In the order by key, one in flight holds a *claim* on its key:
//! - a read waits for every write of the same key, because reads see only published writes. If those writes
//!   have their place in the key's order, the read may instead *follow* them: see [`following`];
//! - a write waits for reads and writes of the same key that do not have their place in the key's order yet.
//!
//! Keys are compared by a hash of 62 bits: a false match costs time, never order.

use std::collections::VecDeque;
use std::sync::Arc;

use caskade_data::{InFlight, Sequencer, Slice};
use caskade_kv::{Action, Answer, Failure, Operation, Outcome, Step, Transaction};
use xxhash_rust::xxh3::xxh3_64;

use super::protocol::Halt;
use crate::limits::ClientLimits;

const WRITES: u64 = 1;
const ORDERED: u64 = 2;
const FLAGS: u64 = WRITES | ORDERED;

/// Bytes of arguments from which on a slice takes no further command.
pub(crate) const SLICE_BYTES_MAX: usize = 1 << 20;
/// Part of the pool that the values of one piece may fill. A larger piece is halved.
const READ_PARTS: u64 = 32;
/// Bytes of input up to which a connection reads on while its commands wait in their order.
pub(super) const GATHERED_BYTES_MAX: usize = 32 << 10;

/// The order of a connection's commands.
#[derive(Debug, Default)]
pub(crate) struct Order {
    /// Whether the client wants all its commands in order, and not only those of a key.
    pub(crate) is_wanted: bool,
    /// Whether that holds for the commands in flight.
    pub(crate) is_total: bool,
    pub(crate) in_flight: InFlight,
    /// The commands behind those.
    pub(crate) slice: Slice,
    /// Bytes of their arguments.
    pub(crate) slice_bytes: usize,
    /// Memory of the transactions among them.
    pub(crate) queued_weight: u64,
    /// Whether the running command must join the slice, unless it ends at once or enters the log.
    pub(crate) is_pipelined: bool,
    /// Whether a write has failed, so that the commands that have arrived with it are refused.
    pub(crate) is_broken: bool,
    /// Whether any command has, so that they do not wait for a primary again.
    pub(crate) has_waited: bool,
    /// Bytes of input that are not parsed.
    pub(crate) unparsed_bytes: usize,
}

impl Order {
    /// Starts the slice after the last command that could join it, and returns the connection's halt.
    #[inline]
    pub(crate) fn end_starts(
        &mut self,
        sequencer: &Arc<Sequencer>,
        limits: &ClientLimits,
        halt: Halt,
    ) -> Halt {
        if !self.slice.is_empty() {
            let bytes_max = limits.message_bytes_max().min((limits.pool.size() / READ_PARTS) as usize);
            self.in_flight = self.slice.start(sequencer, self.in_flight, bytes_max);
            // If the slice has no pending reply, nothing else would wake the next command.
            return if halt == Halt::MustWait { Halt::GoOn } else { halt };
        }
        let gathers = matches!(self.in_flight, InFlight::Closed | InFlight::Scripts | InFlight::Logged)
            && !self.has_waited
            && self.unparsed_bytes < GATHERED_BYTES_MAX;
        if halt == Halt::MustWait && gathers { Halt::Gathering } else { halt }
    }

    /// Lets all further commands wait for those that have started.
    pub(crate) fn seal(&mut self) {
        self.slice_bytes = SLICE_BYTES_MAX;
    }
}

/// Hash by which claims identify a key; its two lowest bits are zero.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct KeyHash(u64);

impl KeyHash {
    pub(crate) fn of(key: &[u8]) -> Self {
        Self(xxh3_64(key) & !FLAGS)
    }
}

/// Claims of the operations in flight, oldest first.
#[derive(Debug, Default)]
pub(crate) struct Claims(VecDeque<u64>);

impl Claims {
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn push(&mut self, key: KeyHash, writes: bool, ordered: bool) {
        let flags = if writes { WRITES } else { 0 } | if ordered { ORDERED } else { 0 };
        self.0.push_back(key.0 | flags);
    }

    /// Removes the `count` oldest claims.
    pub(crate) fn pop(&mut self, count: usize) {
        self.0.drain(..count.min(self.0.len()));
    }

    /// Returns whether an operation on the key has to wait.
    pub(crate) fn bar(&self, key: KeyHash, writes: bool) -> bool {
        self.0.iter().any(|&claim| {
            let claimed_by_write = claim & WRITES != 0;
            let ordered = claim & ORDERED != 0;
            claim & !FLAGS == key.0 && if writes { !ordered } else { claimed_by_write }
        })
    }
}

/// Returns a read as a transaction of one step, which is ordered like a write and must be claimed as one. It
/// sees the pending writes before it, and its answer waits for their publication (R6). So a read between two
/// writes does not make them wait for a sync each.
///
/// Not for a read whose reply shows the version: writes that are forwarded together share one record.
pub(crate) fn following(read: Operation) -> Operation {
    Operation { key: read.key.clone(), action: Action::Transaction(Transaction::of(Step::One(read))) }
}

/// Returns the answer to the step of a transaction that has one; any other answer as it is.
pub(crate) fn of_only_step(answer: Answer) -> Answer {
    match answer {
        Ok(Outcome::Transaction(Some(mut outcomes))) if outcomes.len() == 1 => {
            outcomes.remove(0).map_err(Failure::Action)
        }
        answer => answer,
    }
}

/// Returns these answers, with those of its steps in place of a transaction's.
pub(crate) fn of_steps(answers: impl Iterator<Item = Answer>) -> Vec<Answer> {
    let mut all = Vec::with_capacity(answers.size_hint().0);
    for answer in answers {
        match answer {
            Ok(Outcome::Transaction(Some(outcomes))) => {
                all.extend(outcomes.into_iter().map(|outcome| outcome.map_err(Failure::Action)));
            }
            answer => all.push(answer),
        }
    }
    all
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_wait_for_writes_and_writes_wait_for_operations_without_a_place() {
        let (a, b) = (KeyHash::of(b"a"), KeyHash::of(b"b"));
        let barred = |writes, ordered| {
            let mut claims = Claims::default();
            claims.push(a, writes, ordered);
            assert!(!claims.bar(b, true) && !claims.bar(b, false));
            (claims.bar(a, false), claims.bar(a, true))
        };
        assert_eq!(barred(true, true), (true, false));
        assert_eq!(barred(true, false), (true, true));
        assert_eq!(barred(false, false), (false, true));
        assert_eq!(barred(false, true), (false, false));
    }

    #[test]
    fn answered_operations_block_nothing() {
        let (mut claims, a) = (Claims::default(), KeyHash::of(b"a"));
        claims.push(a, true, false);
        claims.push(a, true, false);
        claims.pop(1);
        assert!(claims.bar(a, true));
        claims.pop(1);
        assert!(!claims.bar(a, true) && claims.is_empty());
    }
}
