//! Commits a transaction in one sync, as its entry node: all its partitions vote at one time.
//!
//! Invariants: once all votes have arrived, the entry node never aborts. While a vote is unknown, only the
//! decider can. The keys stay locked until the transaction's messages are sent.

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use caskade_base::exchange::Ticket;
use caskade_base::id::Partition;
use caskade_base::mutation::{Mutation, planted};
use caskade_engine::slots::all_partitions;
use caskade_kv::{Failure, Outcome, Share, TransactionId, TwoPhase};
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout};

use super::committer::Committer;
use super::events::Gathered;
use super::ordered::{Fate, Ordered};
use super::rounds::{WAVE_KEYS, answers, is_settled, settle, settle_all};
use super::two_phase::{DecisionQuestion, Firsts, Shares, Terms, in_doubt};
use crate::partition::{Awaits, DataBug, UNFINISHED_MS};

/// Upper bound of the bytes of a share that votes. A larger one is not worth writing twice. It takes the
/// serial commit.
const VOTE_BYTES_MAX: u64 = 1 << 20;
/// The same bound in a transaction with messages: only a vote keeps all keys locked until these are sent.
const PUBLISHING_VOTE_BYTES_MAX: u64 = 8 << 20;
/// Rate at which a vote may travel and reach its disks without being late.
const SLOWEST_BYTES_PER_US: u64 = 4;
/// Attempts to reach a decider whose answers are lost.
const DECISION_TRIES: usize = 3;

thread_local! {
    static IS_SERIAL: Cell<bool> = const { Cell::new(false) };
}

/// For the simulator: lets the small transactions of this thread commit as large ones do. Has no effect in a
/// build without debug assertions.
pub fn commit_serially(is_serial: bool) {
    IS_SERIAL.set(is_serial);
}

impl Committer {
    /// Returns whether a transaction commits in parallel. A single partition needs only one write anyway.
    pub(super) fn can_vote(&self, shares: &Shares, terms: &Terms<'_>, event_bytes: u64) -> bool {
        let publishes = !terms.messages.is_empty() && !DataBug::MessagesFollowLargeCommit.is_planted();
        let bytes_max = if publishes { PUBLISHING_VOTE_BYTES_MAX } else { VOTE_BYTES_MAX };
        let bytes_max = bytes_max.min(self.shared.limits.value_bytes_max / 4);
        (shares.len() > 1 || !terms.messages.is_empty())
            && !(cfg!(debug_assertions) && IS_SERIAL.get())
            && event_bytes <= bytes_max
            && shares.values().all(|share| share.bytes() <= bytes_max)
    }

    /// Commits shares whose keys are locked. Returns `None` if a lock was lost.
    ///
    /// # Errors
    /// Nothing was done, or the outcome is unknown, as the failure says.
    pub(super) async fn commit_in_parallel(
        self: &Arc<Self>,
        id: TransactionId,
        mut shares: Shares,
        mut terms: Terms<'_>,
        mut events: Gathered,
    ) -> Result<Option<Firsts>, Failure> {
        let all = Vec::from_iter(shares.keys().copied());
        // A decider on this node can always be asked, and one with writes stores its decision with them.
        let rank = |(partition, share): &(&Partition, &Share)| {
            (!self.is_primary(**partition), share.writes.is_empty())
        };
        let Some((&decider, _)) = shares.iter().min_by_key(rank) else { return Ok(None) };
        let patience = terms.patience.as_ref().map(|(patience, _)| *patience);
        let early = events.take_early(terms.events_before);
        let least = if events.give_to(decider, &mut shares) { Awaits::Decision } else { Awaits::Votes };
        let locked_until = Instant::now() + Duration::from_millis(UNFINISHED_MS);
        let awaits = match self.collect_votes(id, (decider, &all), &mut shares, &mut terms).await {
            Ok(Some(awaits)) => awaits.max(least),
            Err(doubt @ Failure::Unknown(_)) => {
                self.shared.abandon_events(early.into_events());
                return Err(doubt);
            }
            denied => return denied.map(|_| None),
        };
        self.send_messages(&mut terms, early, locked_until).await;
        let mut firsts = Firsts::new();
        if awaits == Awaits::Decision {
            firsts.extend(self.publish_decision(id, decider).await?.map(|first| (decider, first)));
        }
        let is_early = awaits == Awaits::Votes && !terms.shows_versions && terms.keys <= WAVE_KEYS;
        let finish = if is_early { TwoPhase::Apply } else { TwoPhase::Finish { committed: true } };
        let mut tickets = self.start_waves((id, terms.keys), all.iter().map(|it| (*it, finish.clone())));
        let may_leave = !is_early && !terms.shows_versions && terms.keys <= WAVE_KEYS;
        let mut published = None;
        if let Some((patience, late_shares)) = patience.zip(terms.late_shares).filter(|_| may_leave)
            && timeout(patience / 4, settle_all(&mut tickets)).await.is_err()
        {
            let (sender, fate) = oneshot::channel();
            *late_shares = Some((unsettled(&mut tickets, &all), Ordered::unchained(fate)));
            published = Some(sender);
        }
        let finished = Arc::clone(self).forget_after(id, (all, tickets), terms.remembers.then_some(shares));
        if is_early || published.is_some() {
            self.shared.host.spawn_here(async move {
                finished.await;
                drop(published.map(|sender| sender.send(Fate::Published)));
            });
        } else {
            firsts.extend(finished.await);
        }
        Ok(Some(firsts))
    }

    /// Returns what the reply waits for; `None` if the transaction will never be committed.
    async fn collect_votes(
        self: &Arc<Self>,
        id: TransactionId,
        (decider, all): (Partition, &[Partition]),
        shares: &mut Shares,
        terms: &mut Terms<'_>,
    ) -> Result<Option<Awaits>, Failure> {
        let Terms { time_ms, remembers, .. } = *terms;
        let bytes: u64 = shares.values().map(Share::bytes).sum();
        let votes = shares.iter_mut().map(|(&partition, share)| {
            let others = || all.iter().copied().filter(|other| *other != decider).collect();
            let participants = if partition == decider { others() } else { Vec::new() };
            let share = if remembers { share.clone() } else { std::mem::take(share) };
            (partition, TwoPhase::Vote { decider, participants, share, time_ms })
        });
        let began = Instant::now();
        let began_ms = self.shared.host.monotonic_ms();
        let mut tickets = self.start_waves((id, terms.keys), votes);
        let abort = DecisionQuestion { decider, message: TwoPhase::Abort, partitions: all };
        if let Some((patience, late)) = terms.patience.take().filter(|_| !planted(Mutation::PatientVotes)) {
            let patience = patience + Duration::from_micros(bytes / SLOWEST_BYTES_PER_US);
            *late = late_voters(&mut tickets, all, decider, patience).await;
            // The keys of the other partitions are hidden meanwhile.
            if !late.is_empty() {
                self.mark_primaries_of(late);
                return Ok(self.ask_decider(id, abort, began_ms).await?.map(|_| Awaits::Shares));
            }
            self.contention.note_round(began.elapsed());
        }
        let mut awaits = Awaits::Votes;
        let mut is_unknown = false;
        for answer in answers(tickets).await {
            match answer.map(|outcome| Awaits::of(&outcome)) {
                Ok(Some(more)) => awaits = awaits.max(more),
                Err(Failure::Unknown(_)) => is_unknown = true,
                // A vote is sent once, so a denied one never comes.
                denied => return denied,
            }
        }
        if !is_unknown {
            return Ok(Some(awaits));
        }
        if planted(Mutation::AbortAlone) {
            return Ok(None);
        }
        Ok(self.ask_decider(id, abort, began_ms).await?.map(|_| Awaits::Shares))
    }

    /// Marks all partitions of these partitions' primaries as stalled, because they share a disk.
    fn mark_primaries_of(&self, late: &[Partition]) {
        let primaries = &self.shared.view.load().primaries;
        let slow = BTreeSet::from_iter(late.iter().map(|partition| primaries[usize::from(*partition)]));
        let stalled = all_partitions().filter(|partition| slow.contains(&primaries[usize::from(*partition)]));
        stalled.for_each(|partition| self.contention.stalled.mark(partition));
    }

    /// Lets the decider apply its share. Returns the version of its first record, if that is known.
    async fn publish_decision(
        self: &Arc<Self>,
        id: TransactionId,
        decider: Partition,
    ) -> Result<Option<u64>, Failure> {
        for _ in 0..DECISION_TRIES {
            match self.send_to(id, decider, TwoPhase::Finish { committed: true }).await {
                Ok(Outcome::Set { version, .. }) => return Ok(version),
                Ok(_) => return Ok(None),
                Err(Failure::Unknown(_)) => {}
                Err(_) => break,
            }
        }
        Err(in_doubt())
    }

    /// Waits for the finishes, and lets the partitions drop their notes if all are published.
    async fn forget_after(
        self: Arc<Self>,
        id: TransactionId,
        (partitions, tickets): (Vec<Partition>, Vec<Ticket>),
        remembered: Option<Shares>,
    ) -> Firsts {
        let mut firsts = BTreeMap::new();
        if note_firsts(&mut firsts, &partitions, tickets).await || planted(Mutation::ForgetEarly) {
            self.forget_later(id, &partitions);
        }
        if let Some(shares) = remembered {
            self.remember(&shares, &firsts);
        }
        firsts
    }
}

/// Waits for the votes of these partitions, and returns those that are late. An abort needs the decider's
/// disks, too. So the patience begins with its vote, and the others may take twice as long as that.
async fn late_voters(
    tickets: &mut [Ticket],
    all: &[Partition],
    decider: Partition,
    patience: Duration,
) -> Vec<Partition> {
    let began = Instant::now();
    if let Ok(place) = all.binary_search(&decider) {
        settle(&mut tickets[place]).await;
    }
    if timeout(patience + began.elapsed(), settle_all(tickets)).await.is_ok() {
        return Vec::new();
    }
    unsettled(tickets, all)
}

/// Returns the partitions of a round that have not answered.
fn unsettled(tickets: &mut [Ticket], all: &[Partition]) -> Vec<Partition> {
    let round = all.iter().zip(tickets);
    round.filter_map(|(partition, ticket)| (!is_settled(ticket)).then_some(*partition)).collect()
}

/// Waits for the finishes of these partitions, and notes their versions. Returns whether all are published.
pub(super) async fn note_firsts(firsts: &mut Firsts, partitions: &[Partition], tickets: Vec<Ticket>) -> bool {
    let answers = answers(tickets).await;
    for (partition, answer) in partitions.iter().zip(&answers) {
        if let Ok(Outcome::Set { version: Some(version), .. }) = answer {
            firsts.insert(*partition, *version);
        }
    }
    answers.iter().all(Result::is_ok)
}
