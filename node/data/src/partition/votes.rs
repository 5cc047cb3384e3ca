//! The parallel commit at the primary of one partition. Pure: no I/O, no clock.
//!
//! All partitions of a transaction write their shares into their journals at one time: they *vote*. The entry
//! node may reply once all votes are published. If it fails, the decider polls the others.
//!
//! Invariants (rule R14): a partition that denies its vote never gives it. A participant that has applied its
//! share keeps a note until the decider's decision is published. The decider aborts only after a denial, or
//! at the request of an entry node that has not replied.

use bytes::Bytes;
use caskade_base::id::Partition;
use caskade_base::mutation::{Mutation, planted};
use caskade_engine::replicated::Urgency;
use caskade_kv::{Outcome, Share, TransactionId};

use super::execute::{Decided, Stopped, Waiter};
use super::locks::{Held, Stage};
use super::pending::Records;
use super::primary::Primary;
use super::surroundings::{Conditions, Surroundings};
use super::version::version;

/// The condition for a transaction's reply. Each vote answers one as its number, and the highest counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Awaits {
    /// Only the votes.
    Votes = 0,
    /// The publication of the shares: client caches, keyspace events and the history follow that.
    Shares = 1,
    /// The publication of the decision, and then that of the other shares. A moment is near, and counts a
    /// transaction only by its decision.
    Decision = 2,
}

impl Awaits {
    /// Returns the demand of a vote's answer; `None` if the vote was denied.
    pub(crate) fn of(answer: &Outcome) -> Option<Self> {
        let all = [Self::Votes, Self::Shares, Self::Decision];
        all.into_iter().find(|awaits| *answer == Outcome::Integer(*awaits as i64))
    }
}

impl<A, R, D> Primary<A, Waiter<R>, D> {
    pub(super) fn vote<N: Surroundings>(
        &mut self,
        (node, now): (&N, &Conditions),
        (partition, id): (Partition, TransactionId),
        (decider, participants): (Partition, &[Partition]),
        (share, time_ms): (&Share, Option<u64>),
    ) -> Result<Decided, Stopped<N::Damage>> {
        let mut share = share.clone();
        share.events.retain(|(_, event)| now.notified.select(*event));
        let awaits = if partition == decider && node.expects_moment(now.now_ms) {
            Awaits::Decision
        } else if now.gives_times || !share.events.is_empty() || node.has_caching_clients() {
            Awaits::Shares
        } else {
            Awaits::Votes
        };
        let answer = Outcome::Integer(awaits as i64);
        if planted(Mutation::UnlockAtPrepare) && share.writes.is_empty() && partition != decider {
            self.locks.remove(id);
            return Ok(Decided::of(answer, Vec::new()));
        }
        let stage = if partition == decider {
            let (participants, is_awaited) = (participants.to_vec(), awaits == Awaits::Decision);
            // The first sequence of a write is published together with its last.
            Stage::Deciding { participants, share, last: self.last() + 1, is_awaited }
        } else {
            Stage::Voted { decider, share }
        };
        // Other partitions have copies on the same disks, and their votes are on the way.
        let urgency = if self.followers().is_empty() { Urgency::Now } else { Urgency::Soon };
        self.prepare((node, now), (partition, id), (stage, answer), (time_ms, urgency))
    }

    /// Applies the share of a committed transaction. `is_early`: all votes are published, and the entry node
    /// will not abort, so the share is durable already.
    pub(super) fn finish_committed(
        &mut self,
        now: &Conditions,
        partition: Partition,
        id: TransactionId,
        is_early: bool,
    ) -> Decided {
        let has_share = self.locks.stage(id).and_then(Stage::share).is_some();
        let Some(Held { keys, stage, time_ms, room, .. }) =
            has_share.then(|| self.locks.remove(id)).flatten()
        else {
            // The sender forgets the transaction after this answer, so an earlier finish must be published.
            return Decided::after_pending(Outcome::Changed(false));
        };
        let first = version(self.term(), self.last() + 1);
        let writes = stage.share().map_or(0, |share| share.writes.len() as u64);
        let last = self.last() + writes + self.locks.journal_records();
        let only_reads = matches!(&stage, Stage::Voted { share, .. } if *share == Share::default());
        let (share, note) = match stage {
            Stage::Deciding { participants, share, .. } => {
                (share, Some(Stage::Committed { participants, version: first, last }))
            }
            Stage::Voted { decider, share } => {
                (share, (!planted(Mutation::FinishWithoutNote)).then_some(Stage::Noted { decider }))
            }
            Stage::Prepared { share, .. } => (share, None),
            Stage::Committed { .. } | Stage::Noted { .. } | Stage::Locked { .. } => (Share::default(), None),
        };
        if let Some(note) = note {
            self.locks.hold(id, Vec::new(), note, now.now_ms);
        }
        if only_reads {
            // A successor that still finds the vote asks the decider, and has nothing to write either way.
            self.locks.outdated_ms.get_or_insert(now.now_ms);
            return Decided::of(Outcome::Changed(true), Vec::new());
        }
        self.locks.note_applied(id, last, (!is_early).then_some(keys), room);
        let time_ms = time_ms.filter(|_| !planted(Mutation::ShareAtOwnTime));
        let urgency = if is_early { Urgency::Late } else { Urgency::Now };
        let mut decided = self.apply(now, partition, share, (time_ms, urgency));
        if writes == 0 {
            decided.result = Ok(Outcome::Changed(true));
        }
        decided
    }

    pub(super) fn poll(&mut self, partition: Partition, id: TransactionId) -> Decided {
        if matches!(self.locks.stage(id), Some(Stage::Voted { .. } | Stage::Noted { .. })) {
            let saw_pending = !planted(Mutation::PollUnpublished);
            return Decided { saw_pending, ..Decided::of(Outcome::Changed(true), Vec::new()) };
        }
        if !planted(Mutation::PollKeepsLock) {
            self.locks.remove(id);
        }
        // This journal supersedes a vote that only an absent disk has.
        Decided::writing(Outcome::Unmet, self.locks.write(partition, Records::new(), Urgency::Now))
    }

    /// Returns the keys whose records an abort must supersede: an earlier primary may have applied the
    /// decider's share without publishing it.
    pub(super) fn keys_in_doubt(&self, id: TransactionId) -> Vec<Bytes> {
        match self.locks.stage(id) {
            Some(Stage::Deciding { share, last: 0, .. }) => {
                share.writes.iter().map(|it| it.0.clone()).collect()
            }
            _ => Vec::new(),
        }
    }

    /// Returns whether a client may have the reply of a transaction that this partition has not decided.
    pub(crate) fn has_undecided(&self) -> bool {
        self.locks.held.iter().any(|held| matches!(held.stage, Stage::Deciding { is_awaited: false, .. }))
            && !planted(Mutation::MomentIgnoresVotes)
    }
}
