//! Commits the effects of a transaction whose keys are locked, as its entry node: the two-phase commit of
//! [`TwoPhase`].
//!
//! Invariant: an attempt that is not committed has no effect, and is repeated under a new id. The serial
//! commit here serves a single partition and large shares. All other transactions commit in
//! [parallel](super::parallel).

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use caskade_base::channels::Message;
use caskade_base::exchange::Ticket;
use caskade_base::host::Heavy;
use caskade_base::id::Partition;
use caskade_base::mutation::{Mutation, planted};
use caskade_engine::slots::partition_of;
use caskade_engine::spaces::is_internal;
use caskade_kv::{Concluded, Effect, Failure, Outcome, Share, TransactionId, TwoPhase};
use smallvec::SmallVec;
use tokio::sync::{oneshot, watch};

use super::committer::Committer;
use super::ordered::{Fate, Ordered};
use super::parallel::note_firsts;
use super::rounds::answers;
use crate::partition::{DataBug, SENT_BYTES_MAX, check_share, is_early_denial};

/// Stands for the version of the first written record while a transaction is evaluated; the others follow. No
/// record has such a version.
pub(crate) const UNNUMBERED: u64 = u64::MAX << 32;

/// Time after the begin of a commit for which an answer "not committed" is trusted. Shorter than the time for
/// which the decider keeps a decision.
const DECISION_KNOWN_MS: u64 = 50_000;
/// Pause before a decider is asked again that could not tell yet, as one that has just taken over.
const EARLY_PAUSE: Duration = Duration::from_millis(50);
/// Time within which the partitions of a doubted transaction must confirm their copies.
const COPIES_WAIT: Duration = Duration::from_secs(2);

/// Pause between two renewals of the locks that are kept for long.
const RENEWAL_PAUSE: Duration = Duration::from_millis(500);
/// Time for which such a renewal keeps the keys of a large transaction, whose commit may take seconds.
const HEAVY_HOLD_MS: u64 = 4_000;
/// Upper bound of the decider's keys that a participant without writes keeps in its journal.
const READER_KEYS_MAX: usize = 64;

/// Number of the partitions without writes from which on they are unlocked before the others vote.
pub(crate) const UNVOTED_READERS: usize = 3;

/// The keys of a transaction by partition.
pub(crate) type KeysByPartition = BTreeMap<Partition, SmallVec<Bytes, 1>>;
/// Its writes by partition, with an entry for every partition in which it has keys.
pub(crate) type Shares = BTreeMap<Partition, Share>;
/// The version of its first record in each partition that has reported one.
pub(crate) type Firsts = BTreeMap<Partition, u64>;

/// The conditions of a commit.
#[derive(Default)]
pub(crate) struct Terms<'a> {
    /// Time of the transaction in the history.
    pub(crate) time_ms: Option<u64>,
    /// Whether its locks hide their keys, so that it can take effect before its votes.
    pub(crate) is_hidden: bool,
    /// Number of its keys.
    pub(crate) keys: usize,
    /// Whether later transactions may guess from its writes.
    pub(crate) remembers: bool,
    /// Whether the caller needs the versions of the written records.
    pub(crate) shows_versions: bool,
    /// Whether all its steps are reads, so that its writes only remove what has expired.
    pub(crate) only_reads: bool,
    /// The transaction's messages.
    pub(crate) messages: &'a [Message],
    /// For each of them, the number of the keyspace events before it.
    pub(crate) events_before: &'a [usize],
    /// Their place among those of other transactions: see `Request::Announce`.
    pub(crate) places: Vec<(u64, u64)>,
    /// Whether all nodes have the declaration of their channels.
    pub(crate) is_declared: bool,
    /// Gets their sending, if the commit begins it. Otherwise the caller does.
    pub(crate) sending: Option<&'a mut Option<crate::subscribers::batch::Sending>>,
    /// Time for which the votes may take, and a list that gets the partitions whose votes took longer.
    pub(crate) patience: Option<(Duration, &'a mut Vec<Partition>)>,
    /// If present, a commit of one partition may end when it is ordered. This then gets its fate.
    pub(crate) fate: Option<&'a mut Option<oneshot::Receiver<Fate>>>,
    /// If present, a committed transaction waits for its shares only briefly. This then gets the
    /// partitions that are late, and a handle of the rest of that wait.
    pub(crate) late_shares: Option<&'a mut Option<(Vec<Partition>, Ordered)>>,
}

/// The message by which an entry node learns the outcome of a commit whose answer it has missed.
pub(super) struct DecisionQuestion<'a> {
    pub(super) decider: Partition,
    pub(super) message: TwoPhase,
    /// All partitions of the transaction.
    pub(super) partitions: &'a [Partition],
}

/// Returns the failure of a transaction whose decider has not answered.
pub(crate) fn in_doubt() -> Failure {
    Failure::Unknown(
        "the partition that decides this transaction did not answer in time; the transaction may or may not \
         have been applied; read its keys to find out"
            .to_owned(),
    )
}

/// Returns keys by their partitions, each once.
pub(super) fn by_partition<'a>(keys: impl Iterator<Item = &'a Bytes>) -> KeysByPartition {
    let mut all = KeysByPartition::new();
    keys.for_each(|key| all.entry(partition_of(key)).or_default().push(key.clone()));
    for keys in all.values_mut() {
        keys.sort_unstable();
        keys.dedup();
    }
    all
}

/// An evaluated transaction.
struct Evaluated {
    outcome: Outcome,
    shares: Shares,
    /// Partition of each written record, and its place among the records there.
    places: Vec<(Partition, u64)>,
}

impl Evaluated {
    fn of(Concluded { effects, outcome, events }: Concluded, keys: &KeysByPartition) -> Self {
        let mut shares: BTreeMap<Partition, Share> =
            keys.keys().map(|part| (*part, Share::default())).collect();
        let mut places = Vec::with_capacity(effects.len());
        for (key, effect) in effects {
            let partition = partition_of(&key);
            let share = shares.entry(partition).or_default();
            places.push((partition, share.writes.len() as u64));
            if effect != Effect::Nothing {
                share.writes.push((key, effect));
            }
        }
        for event in events {
            shares.entry(partition_of(&event.0)).or_default().events.push(event);
        }
        Self { outcome, shares, places }
    }

    /// Returns the partition whose write commits the transaction; `None` if it writes nothing. That is the
    /// one with the most mebibytes, and then pages, because the decider's share passes through no journal.
    fn decider(&self) -> Option<Partition> {
        let pages = |share: &Share| share.writes.iter().filter(|(key, _)| is_internal(key)).count();
        let writers = self.shares.iter().filter(|(_, share)| !share.writes.is_empty());
        writers
            .min_by_key(|(_, share)| std::cmp::Reverse((share.bytes() >> 20, pages(share))))
            .map(|(partition, _)| *partition)
    }

    /// Returns the outcome, given the versions of the first records. A version that no node reported is 0,
    /// which fits no present record.
    fn numbered(mut self, first: &BTreeMap<Partition, u64>) -> Outcome {
        let version_of = |version: u64| match version.checked_sub(UNNUMBERED) {
            None => version,
            Some(index) => {
                let place = self.places.get(index as usize);
                place.and_then(|(partition, place)| Some(first.get(partition)? + place)).unwrap_or(0)
            }
        };
        self.outcome.renumber(&version_of);
        self.outcome
    }
}

impl Committer {
    /// Renews the locks of a transaction in the partitions that the returned sender names, until it is
    /// dropped.
    pub(super) fn keep_locked(
        self: &Arc<Self>,
        id: TransactionId,
        heavy: Heavy,
    ) -> watch::Sender<Vec<Partition>> {
        let (committer, (sender, mut partitions)) = (Arc::clone(self), watch::channel(Vec::new()));
        self.shared.host.spawn(async move {
            while tokio::time::timeout(RENEWAL_PAUSE, partitions.wait_for(|_| false)).await.is_err() {
                let hold_ms = if heavy.is_set() { HEAVY_HOLD_MS } else { 0 };
                let renewal = TwoPhase::Fetch { wanted: None, bytes_max: 0, hold_ms };
                // Nobody waits for the answers: one slow partition must not cost the locks of the others.
                let partitions = partitions.borrow().clone();
                committer.start_in_each(id, &partitions, &renewal);
            }
        });
        sender
    }

    /// Commits the effects of a transaction whose keys are locked, and ends the locks. Returns `None` if a
    /// lock was lost.
    pub(crate) async fn complete(
        self: &Arc<Self>,
        (id, keys): (TransactionId, &KeysByPartition),
        mut concluded: Concluded,
        mut terms: Terms<'_>,
    ) -> Result<Option<Outcome>, Failure> {
        let events = self.gather(&mut concluded.events, !terms.messages.is_empty());
        let (mut evaluated, value_bytes_max) =
            (Evaluated::of(concluded, keys), self.shared.limits.value_bytes_max);
        let fits = evaluated.shares.values().try_for_each(|share| check_share(share, value_bytes_max));
        fits.inspect_err(|_| self.release(id, keys))?;
        let Some(decider) = evaluated.decider() else {
            // The keys were read at one moment if all locks have lasted until now.
            let have_lasted = self.unlock(id, &Vec::from_iter(keys.keys().copied())).await;
            return Ok(have_lasted.then_some(evaluated.outcome));
        };
        let mut shares = std::mem::take(&mut evaluated.shares);
        if terms.is_hidden && !self.unlock_readers(id, &mut shares, &mut terms).await {
            self.release(id, keys);
            return Ok(None);
        }
        self.counters.votes.add(shares.len());
        self.counters.commits.add(1);
        self.counters.wide_commits.add((keys.len() > 1).into());
        let readers = terms.only_reads.then(|| Vec::from_iter(shares.keys().copied()));
        let committed = if self.can_vote(&shares, &terms, events.bytes()) {
            self.commit_in_parallel(id, shares, terms, events).await
        } else if let Some(fate) = terms.fate.take().filter(|_| shares.len() == 1 && self.is_primary(decider))
        {
            let share = shares.remove(&decider).unwrap_or_default();
            self.commit_until_ordered(id, decider, share, terms.time_ms, fate).await
        } else {
            // The decider's write sends the events, and unlocks its keys, before any message can leave.
            let keeps_order = terms.messages.is_empty() || DataBug::MessagesFollowLargeCommit.is_planted();
            if keeps_order && shares.get(&decider).map_or(0, Share::bytes) + events.bytes() <= SENT_BYTES_MAX
            {
                events.give_to(decider, &mut shares);
            } else {
                self.shared.abandon_events(events.into_events());
            }
            self.commit_serially(id, decider, &shares, terms).await
        };
        if let Some(readers) = readers
            && committed.as_ref().is_err_and(Failure::is_no_replicas)
        {
            // The expired keys stay until there are enough copies for their tombstones.
            return Ok(self.unlock(id, &readers).await.then_some(evaluated.outcome));
        }
        if !matches!(committed, Ok(Some(_)) | Err(Failure::Unknown(_))) {
            self.release(id, keys);
        }
        Ok(committed?.map(|firsts| evaluated.numbered(&firsts)))
    }

    /// Ends the locks of partitions without writes. Returns whether all have lasted until now.
    async fn unlock(self: &Arc<Self>, id: TransactionId, partitions: &[Partition]) -> bool {
        let unlocked =
            answers(self.start_in_each(id, partitions, &TwoPhase::Finish { committed: false })).await;
        unlocked.into_iter().all(|answer| answer == Ok(Outcome::Changed(true)))
    }

    /// Takes the partitions that were only read out of a commit, if so many are worth a round trip. Their
    /// votes would only keep their locks through a failover. A transaction whose keys are hidden needs its
    /// locks for just one moment, at which it takes effect. Returns `false` if a lock was lost, or is late.
    async fn unlock_readers(
        self: &Arc<Self>,
        id: TransactionId,
        shares: &mut Shares,
        terms: &mut Terms<'_>,
    ) -> bool {
        let is_reader = |share: &Share| *share == Share::default();
        let readers = Vec::from_iter(shares.iter().filter(|(_, share)| is_reader(share)).map(|(it, _)| *it));
        let Some((patience, late)) = terms.patience.as_mut().filter(|_| readers.len() >= UNVOTED_READERS)
        else {
            return true;
        };
        shares.retain(|_, share| !is_reader(share));
        let unlocked = tokio::time::timeout(*patience, self.unlock(id, &readers)).await;
        unlocked.inspect_err(|_| late.extend(&readers)).unwrap_or(false)
    }

    /// Prepares all shares but the decider's, and commits. Returns the version of the decider's first record.
    /// If a lock was lost, does nothing and returns `None`.
    ///
    /// # Errors
    /// Nothing was done, or the outcome is unknown, as the failure says.
    async fn commit(
        self: &Arc<Self>,
        id: TransactionId,
        decider: Partition,
        shares: &BTreeMap<Partition, Share>,
        (time_ms, count): (Option<u64>, usize),
    ) -> Result<Option<u64>, Failure> {
        let others = || shares.iter().filter(|(partition, _)| **partition != decider);
        let share = shares.get(&decider).cloned().unwrap_or_default();
        let keys: Vec<Bytes> = share.writes.iter().map(|(key, _)| key.clone()).collect();
        let prepare = |(partition, share): (&Partition, &Share)| {
            // These keys protect against half a transaction, which a participant without writes cannot
            // cause. A large result from many inputs would otherwise cost the product of both.
            let needs_keys = !share.writes.is_empty() || keys.len() <= READER_KEYS_MAX;
            let decider_keys = if needs_keys { keys.clone() } else { Vec::new() };
            let prepare = TwoPhase::Prepare { decider, decider_keys, share: share.clone() };
            (*partition, prepare.at(time_ms))
        };
        let tickets = self.start_waves((id, count), others().map(prepare));
        for prepared in answers(tickets).await {
            match prepared {
                Ok(Outcome::Changed(true)) => {}
                // Without a decision, a share that may be prepared has no effect.
                Ok(_) | Err(Failure::Unknown(_)) => return Ok(None),
                Err(failure) => return Err(failure),
            }
        }
        let participants = others().map(|(partition, _)| *partition).collect();
        let began_ms = self.shared.host.monotonic_ms();
        let ticket = self.start_apart(id, decider, TwoPhase::Commit { participants, share }.at(time_ms));
        let partitions = &SmallVec::<Partition, 8>::from_iter(shares.keys().copied());
        let question = DecisionQuestion { decider, message: TwoPhase::Resolve { keys }, partitions };
        self.await_decision(id, ticket, question, began_ms).await
    }

    /// Commits the only share, and returns as soon as this node has ordered it.
    async fn commit_until_ordered(
        self: &Arc<Self>,
        id: TransactionId,
        decider: Partition,
        share: Share,
        time_ms: Option<u64>,
        fate: &mut Option<oneshot::Receiver<Fate>>,
    ) -> Result<Option<Firsts>, Failure> {
        let keys = share.writes.iter().map(|(key, _)| key.clone()).collect();
        let began_ms = self.shared.host.monotonic_ms();
        let ticket =
            self.start_apart(id, decider, TwoPhase::Commit { participants: Vec::new(), share }.at(time_ms));
        let is_ordered = matches!(ticket, Ticket::Waiting { ordered: true, .. });
        let node = Arc::clone(self);
        let decided = async move {
            let question =
                DecisionQuestion { decider, message: TwoPhase::Resolve { keys }, partitions: &[decider] };
            let version = node.await_decision(id, ticket, question, began_ms).await?;
            Ok(version.map(|_| {
                drop(node.start_apart(id, decider, TwoPhase::Forget));
                Firsts::new()
            }))
        };
        if !is_ordered {
            return decided.await;
        }
        let (sender, receiver) = oneshot::channel();
        *fate = Some(receiver);
        self.shared.host.spawn_here(async move {
            drop(sender.send(
                decided.await.map_or_else(Fate::Failed, |it| it.map_or(Fate::Lost, |_| Fate::Published)),
            ));
        });
        Ok(Some(Firsts::new()))
    }

    /// Waits for the answer to a commit, with the results of [`Self::commit`].
    async fn await_decision(
        self: &Arc<Self>,
        id: TransactionId,
        ticket: Ticket,
        question: DecisionQuestion<'_>,
        began_ms: u64,
    ) -> Result<Option<u64>, Failure> {
        match ticket.wait().await {
            Ok(Outcome::Set { version, .. }) => Ok(version),
            Ok(_) => Ok(None),
            Err(Failure::Unknown(_)) => self.ask_decider(id, question, began_ms).await,
            Err(failure) => Err(failure),
        }
    }

    /// Ends the doubt about a commit that began at this monotonic time, with the results of [`Self::commit`].
    pub(super) async fn ask_decider(
        self: &Arc<Self>,
        id: TransactionId,
        question: DecisionQuestion<'_>,
        began_ms: u64,
    ) -> Result<Option<u64>, Failure> {
        let DecisionQuestion { decider, message: question, partitions } = question;
        let end_ms = self.shared.host.monotonic_ms() + self.shared.live.request_timeout_ms();
        let mut answer = self.send_to(id, decider, question.clone()).await;
        while is_early_denial(&answer) && self.shared.host.monotonic_ms() < end_ms {
            tokio::time::sleep(EARLY_PAUSE).await;
            answer = self.send_to(id, decider, question.clone()).await;
        }
        match answer {
            Ok(Outcome::Set { version, .. }) => {
                if self.has_enough_copies(id, partitions).await {
                    Ok(version)
                } else {
                    Err(in_doubt())
                }
            }
            Ok(_) if self.shared.host.monotonic_ms() < began_ms + DECISION_KNOWN_MS => Ok(None),
            _ => Err(in_doubt()),
        }
    }

    /// Returns whether a committed transaction has the copies that `min_replicas_to_write` demands. Its
    /// decider has vouched only for its own partition.
    pub(in crate::route) async fn has_enough_copies(
        self: &Arc<Self>,
        id: TransactionId,
        partitions: &[Partition],
    ) -> bool {
        if partitions.len() == 1 || self.shared.redundancy.followers_min_in(&self.shared.state()) == 0 {
            return true;
        }
        // A new primary confirms nothing until a follower has its tail.
        let confirming = async {
            while !answers(self.start_in_each(id, partitions, &TwoPhase::CheckCopies))
                .await
                .iter()
                .all(|answer| *answer == Ok(Outcome::Changed(true)))
            {
                tokio::time::sleep(EARLY_PAUSE).await;
            }
        };
        !DataBug::DoubtOutlastsFailover.is_planted()
            && tokio::time::timeout(COPIES_WAIT, confirming).await.is_ok()
    }

    /// Commits by the write of the decider, and lets the other partitions apply their shares.
    async fn commit_serially(
        self: &Arc<Self>,
        id: TransactionId,
        decider: Partition,
        shares: &Shares,
        terms: Terms<'_>,
    ) -> Result<Option<Firsts>, Failure> {
        let Some(version) = self.commit(id, decider, shares, (terms.time_ms, terms.keys)).await? else {
            return Ok(None);
        };
        if let Some(sending) = terms.sending.filter(|_| !terms.messages.is_empty()) {
            *sending = Some(self.shared.announce(terms.messages, &terms.places, terms.is_declared));
        }
        if planted(Mutation::ForgetEarly) {
            drop(self.send_to(id, decider, TwoPhase::Forget).await);
        }
        let others = Vec::from_iter(shares.keys().copied().filter(|partition| *partition != decider));
        let mut firsts = Firsts::from([(decider, version)]);
        let tickets = self.start_waves(
            (id, terms.keys),
            others.iter().map(|it| (*it, TwoPhase::Finish { committed: true })),
        );
        if note_firsts(&mut firsts, &others, tickets).await {
            self.start_in_each(id, &[decider], &TwoPhase::Forget);
        }
        if terms.remembers {
            self.remember(shares, &firsts);
        }
        Ok(Some(firsts))
    }

    /// Unlocks the keys of an attempt that will never be committed, and drops its shares.
    pub(crate) fn release(self: &Arc<Self>, id: TransactionId, keys: &KeysByPartition) {
        let (committer, partitions) = (Arc::clone(self), keys.keys().copied().collect::<Vec<_>>());
        self.shared.host.spawn(async move {
            committer.start_in_each(id, &partitions, &TwoPhase::Finish { committed: false });
        });
    }
}
