//! The locks of one attempt to execute a transaction, which may learn its keys one after the other: [`Hold`].
//!
//! Invariants: it waits for a lock only while it has none in that partition or a higher one, so no two wait
//! for each other. It commits only if each key has been locked since it was read. Each of its waits can be
//! cancelled; it must then be dropped, and leaves no lock behind (rule R26).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use caskade_base::exchange::Ticket;
use caskade_base::host::Heavy;
use caskade_base::id::{Partition, Term};
use caskade_base::mutation::{Mutation, planted};
use caskade_base::pool::{Meter, Part};
use caskade_engine::slots::partition_of;
use caskade_kv::{Answer, Concluded, Entry, Failure, Outcome, TransactionId, TwoPhase, beyond_limit};
use futures::future::join_all;
use futures::stream::FuturesUnordered;
use futures::{FutureExt as _, StreamExt as _};
use tokio::sync::watch;
use tokio::time::timeout;
use xxhash_rust::xxh3::xxh3_64;

use super::committer::Committer;
use super::rounds::{WAVE_KEYS, is_settled, settle};
use super::two_phase::{KeysByPartition, Terms, by_partition};
use crate::message::{self, Request};
use crate::partition::{
    BATCH_BYTES_MAX, OUTCOME_BYTES_MAX, READ_BYTES_MAX, SEQUENCE_MAX, TOO_MUCH, needs_of_lock,
};
use crate::route::way::Primaries as _;

/// Number of the partitions above which a transaction asks busy ones again before it gives any lock up.
pub(crate) const WIDE: usize = 32;
/// Upper bound of those repetitions.
const REPEATS_MAX: usize = 3;
/// Part of a calm pool that a round takes for values of unknown size, which spares it a second round.
const GUESSED_PARTS: u64 = 1024;
const UNLOCK: TwoPhase = TwoPhase::Finish { committed: false };

/// The locked keys of a transaction.
#[derive(Default)]
pub(crate) struct Locked {
    /// The records of those that are present.
    pub(crate) entries: BTreeMap<Bytes, Entry>,
    /// Time of the transaction in the history: not before that of any write that it has seen or replaces.
    pub(super) time_ms: Option<u64>,
    /// The latest time that TIME has shown to an earlier writer, in microseconds.
    shown_us: Option<i64>,
    /// The newest version of each partition when it granted its locks.
    versions: Vec<(Partition, u64)>,
    /// Pages that the keys have written lately.
    pub(crate) pages: Vec<(Bytes, Option<Bytes>)>,
    /// The partitions in which another transaction has a key, ascending.
    busy: Vec<Partition>,
}

impl Locked {
    /// Adds the answer of a partition that has granted the locks of these keys.
    fn add(&mut self, partition: Partition, keys: &[Bytes], outcomes: impl Iterator<Item = Outcome>) {
        for (place, outcome) in outcomes.enumerate() {
            match (keys.get(place), outcome) {
                (Some(key), Outcome::Entry(Some(entry))) => drop(self.entries.insert(key.clone(), entry)),
                (None, Outcome::Integer(time_ms)) => {
                    self.time_ms = self.time_ms.max(Some(time_ms.cast_unsigned()))
                }
                (None, Outcome::Set { version: Some(version), .. }) => {
                    self.versions.push((partition, version))
                }
                (None, Outcome::Integers(shown)) => {
                    self.shown_us = shown.into_iter().fold(self.shown_us, Option::max)
                }
                (None, Outcome::Pages(pages)) => self.pages.extend(pages),
                _ => {}
            }
        }
    }
}

/// The end of a request for locks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Asked {
    Granted,
    /// Another transaction has a key in this partition, and none has one in a lower partition.
    Busy(Partition),
    /// An answer or an earlier lock was lost.
    Lost,
}

/// Locked keys and their records. The locks end with the commit, or when this is dropped.
///
/// The methods that lock return `false` if the hold must be dropped, and fail if a key cannot be read.
pub(crate) struct Hold {
    pub(crate) committer: Arc<Committer>,
    pub(crate) id: TransactionId,
    heavy: Heavy,
    keys: KeysByPartition,
    pub(crate) locked: Locked,
    /// The keys that the transaction overwrites before it reads them.
    pub(crate) blind: BTreeSet<Bytes>,
    /// Those that it deletes before it reads them.
    pub(crate) deleted: BTreeSet<Bytes>,
    /// The memory of its attempt, which has the values of its keys.
    meter: Arc<Meter>,
    /// Whether its locks hide their keys from reads.
    pub(crate) hides: bool,
    /// Whether each partition gets a call of its own, so that a late answer shows its cause.
    pub(crate) asks_apart: bool,
    /// The partition in which the present [`Self::acquire`] has last met another transaction. All partitions
    /// had answered then.
    pub(crate) line: Option<Partition>,
    /// The messages whose answers it waits for.
    awaited: Vec<(Partition, Ticket)>,
    /// The partitions whose locks are renewed.
    renewed: Option<watch::Sender<Vec<Partition>>>,
}

impl Hold {
    /// Returns a hold without keys; `None` while the node starts.
    pub(crate) fn new(committer: &Arc<Committer>, heavy: &Heavy, meter: &Arc<Meter>) -> Option<Self> {
        Some(Self {
            committer: Arc::clone(committer),
            id: committer.next_transaction()?,
            heavy: heavy.clone(),
            keys: KeysByPartition::new(),
            locked: Locked::default(),
            blind: BTreeSet::new(),
            deleted: BTreeSet::new(),
            meter: Arc::clone(meter),
            hides: false,
            asks_apart: false,
            line: None,
            awaited: Vec::new(),
            renewed: None,
        })
    }

    /// Returns whether it has asked for no lock yet.
    pub(crate) fn is_empty(&self) -> bool {
        self.keys.is_empty()
    }

    /// Returns the partition of all its locks and the term of their grant, if it has only one partition.
    pub(crate) fn sequence(&self) -> Option<(Partition, Term)> {
        let (partition, version) = self.locked.versions.last().filter(|_| self.keys.len() == 1)?;
        Some((*partition, (version / (SEQUENCE_MAX + 1)) as Term))
    }

    /// Renews its locks from now on.
    pub(crate) fn keep(&mut self) {
        if self.renewed.is_none() {
            self.renewed
                .insert(self.committer.keep_locked(self.id, self.heavy.clone()))
                .send_replace(self.keys.keys().copied().collect());
        }
    }

    /// Takes its first locks: those of these keys that are in one partition. It may wait there for long.
    pub(crate) async fn take_turn(&mut self, home: Partition, keys: &[Bytes]) -> Result<bool, Failure> {
        let wanted = by_partition(keys.iter().filter(|key| partition_of(key) == home));
        Ok(self.ask(wanted, true).await? == Asked::Granted)
    }

    /// Locks all these keys, which include those that it has. Nothing must have read their records yet: it
    /// may unlock them in between.
    pub(crate) async fn acquire(&mut self, keys: &[Bytes]) -> Result<bool, Failure> {
        let mut repeats = 0;
        self.line = None;
        loop {
            let busy = match self.ask(self.lacking(keys), false).await? {
                // The other one probably gives way, which costs it less.
                Asked::Busy(_) if self.keys.len() > WIDE && repeats < REPEATS_MAX => {
                    repeats += 1;
                    self.drop_busy();
                    continue;
                }
                Asked::Busy(busy) => busy,
                asked => return Ok(asked == Asked::Granted),
            };
            self.line = Some(busy);
            let mut given_up = self.keys.split_off(&busy);
            self.locked.entries.retain(|key, _| partition_of(key) < busy);
            self.locked.pages.retain(|(key, _)| partition_of(key) < busy);
            self.keep();
            let partitions = Vec::from_iter(given_up.keys().copied());
            let tickets = self.committer.start_in_each(self.id, &partitions, &UNLOCK);
            // An unlock that is still on its way could end a later lock, or drop a vote.
            if !self.answers(partitions.into_iter().zip(tickets)).await.iter().all(Result::is_ok) {
                return Ok(false);
            }
            given_up.retain(|partition, _| *partition == busy);

            if self.ask(given_up, true).await? != Asked::Granted {
                return Ok(false);
            }
        }
    }

    /// Lets the partitions that have refused its last request be asked again. It may have an earlier lock
    /// there, so they stay among those that it unlocks.
    fn drop_busy(&mut self) {
        for partition in &self.locked.busy {
            self.keys.entry(*partition).or_default().clear();
        }
        self.locked.entries.retain(|key, _| self.locked.busy.binary_search(&partition_of(key)).is_err());
    }

    /// Locks further keys, unless another transaction has one of them.
    pub(crate) async fn add(&mut self, keys: &[Bytes]) -> Result<bool, Failure> {
        Ok(self.ask(self.lacking(keys), planted(Mutation::LateLockWaits)).await? == Asked::Granted)
    }

    /// Asks for all its locks again, and reads these further records with them. A lock that has ended
    /// meanwhile does no harm if its keys are unchanged.
    pub(super) async fn lock_again(&mut self, further: &[Bytes]) -> Result<bool, Failure> {
        let keys = by_partition(self.keys.values().flatten().chain(further));
        Ok(self.ask(keys, false).await? == Asked::Granted)
    }

    /// Moves its time in the history to the present, for work that has begun after its locks.
    pub(crate) async fn renew_time(&mut self) -> Result<bool, Failure> {
        let has_time = self.locked.time_ms.is_some() && !planted(Mutation::TimeOfFirstLock);
        let first = self.keys.iter().take(has_time.into()).map(|(it, keys)| (*it, keys.clone())).collect();
        Ok(self.ask(first, false).await? == Asked::Granted)
    }

    /// Passes the time that its scripts have seen on to the primaries of its keys, for the next holders.
    ///
    /// # Errors
    /// The partitions whose primaries have not confirmed that within `patience`, ascending.
    pub(crate) async fn pass_time(&mut self, time_us: u64, patience: Duration) -> Result<(), Vec<Partition>> {
        let shared = &self.committer.shared;
        if planted(Mutation::TimeOfOwnNode) {
            return Ok(());
        }
        let others =
            Vec::from_iter(self.keys.keys().filter_map(|it| Some((*it, self.committer.other_primary(*it)?))));
        let pass = async |node| {
            let answer = timeout(patience, shared.ask(node, &Request::ShownTime(time_us))).await;
            (!matches!(answer, Ok(message::Answer::Count(_)))).then_some(node)
        };
        let silent =
            join_all(BTreeSet::from_iter(others.iter().map(|(_, node)| *node)).into_iter().map(pass)).await;
        let late = Vec::from_iter(
            others.into_iter().filter(|(_, node)| silent.contains(&Some(*node))).map(|(it, _)| it),
        );
        if late.is_empty() { Ok(()) } else { Err(late) }
    }

    /// Returns the partitions whose answers a cancelled wait has lacked.
    pub(crate) fn unanswered(&mut self) -> Vec<Partition> {
        self.awaited.iter_mut().filter_map(|(it, ticket)| (!is_settled(ticket)).then_some(*it)).collect()
    }

    async fn answers(&mut self, tickets: impl IntoIterator<Item = (Partition, Ticket)>) -> Vec<Answer> {
        self.awaited.extend(tickets);
        for (_, ticket) in &mut self.awaited {
            settle(ticket).await;
        }
        let answer = |(_, ticket)| if let Ticket::Ready(answer) = ticket { Some(answer) } else { None };
        self.awaited.drain(..).filter_map(answer).collect()
    }

    /// Returns the keys that it has not locked. A lock replaces the one that the transaction has in a
    /// partition, so those keys are named again.
    fn lacking(&self, keys: &[Bytes]) -> KeysByPartition {
        let mut wanted = by_partition(keys.iter());
        wanted.retain(|partition, keys| {
            let Some(held) = self.keys.get(partition) else { return true };
            keys.extend(held.iter().cloned());
            keys.sort_unstable();
            keys.dedup();
            keys.len() > held.len()
        });
        wanted
    }

    async fn ask(&mut self, asked: KeysByPartition, waits: bool) -> Result<Asked, Failure> {
        if asked.is_empty() {
            return Ok(Asked::Granted);
        }
        let again = Vec::from_iter(
            asked.iter().filter_map(|(it, keys)| self.keys.insert(*it, keys.clone())).flatten(),
        );
        if let Some(renewed) = &self.renewed {
            renewed.send_replace(self.keys.keys().copied().collect());
        }
        let Some(mut locked) = self.lock(&asked, waits).await? else { return Ok(Asked::Lost) };
        if let Some(time_us) = locked.shown_us {
            self.committer.shared.time.note_shown(time_us.cast_unsigned());
        }
        let busy = locked.busy.first().copied();
        if let Some(busy) = busy {
            let contended = &self.committer.contention.contended;
            // Otherwise the new mark would outlast that of its turn, and the nodes would queue in different
            // places.
            self.keys.keys().find(|it| contended.has(**it)).inspect(|it| contended.mark(**it));
            contended.mark(busy);
        }
        // The former lock may have ended meanwhile.
        let version = |locked: &Locked, key| locked.entries.get(key).map(|entry| entry.version);
        let mut granted = again.iter().filter(|key| locked.busy.binary_search(&partition_of(key)).is_err());
        let is_kept = granted.all(|key| version(&locked, key) == version(&self.locked, key));
        self.locked.entries.append(&mut locked.entries);
        self.locked.pages.append(&mut locked.pages);
        self.locked.versions.append(&mut locked.versions);
        self.locked.time_ms = self.locked.time_ms.max(locked.time_ms);
        self.locked.busy = locked.busy;
        Ok(if is_kept { busy.map_or(Asked::Granted, Asked::Busy) } else { Asked::Lost })
    }

    /// Returns the request for the locks of keys of one partition.
    fn message(&self, keys: &[Bytes], waits: bool, bytes_max: u64) -> TwoPhase {
        let places = || keys.iter().zip(0..);
        let blind = places().filter(|(key, _)| self.blind.contains(*key)).map(|(_, place)| place);
        let deleted = places().filter(|(key, _)| self.deleted.contains(*key));
        let blind = blind.chain(deleted.map(|(_, place)| place | TwoPhase::DELETED));
        let blind = blind.collect();
        match self.hides {
            false => TwoPhase::Acquire { keys: keys.to_vec(), blind, waits, bytes_max },
            true => TwoPhase::Hide { keys: keys.to_vec(), blind, waits, bytes_max },
        }
    }

    /// Locks keys, and reads those that are not blind. Returns `None` if an answer is lost.
    async fn lock(&mut self, keys: &KeysByPartition, waits: bool) -> Result<Option<Locked>, Failure> {
        if keys.values().any(|keys| keys.iter().map(|key| key.len() as u64).sum::<u64>() > BATCH_BYTES_MAX) {
            return Err(beyond_limit(
                "the names of the transaction's keys in one partition are too long together",
            ));
        }
        self.committer.counters.locks.add(keys.len());
        let counted = self.meter.of(Part::Inputs);
        // All answers of a round fit into one message. A partition that needs more is asked again.
        let wanted = BATCH_BYTES_MAX.min(self.committer.shared.pool.size() / GUESSED_PARTS);
        let room = self.meter.spare(wanted).min(BATCH_BYTES_MAX);
        let count: usize = keys.values().map(|keys| keys.len()).sum();
        let part = |keys: &[Bytes]| room * keys.len() as u64 / count.max(1) as u64;
        let rooms = Vec::from_iter(keys.iter().map(|(partition, keys)| (*partition, part(keys))));
        let mut answers = self.round(keys, &rooms, waits).await;
        self.ask_for_larger(keys, &mut answers, waits).await?;
        let mut locked = Locked::default();
        let mut room = READ_BYTES_MAX;
        for ((&partition, keys), mut answer) in keys.iter().zip(answers) {
            if locked.busy.is_empty() && answer.as_ref().is_err_and(Failure::is_beyond_limit) {
                let message = self.message(keys, waits, room.min(OUTCOME_BYTES_MAX) as u64);
                let ticket = self.committer.start_apart(self.id, partition, message);
                answer = self.answers([(partition, ticket)]).await.pop().unwrap_or(answer);
            }
            room = room.saturating_sub(answer.as_ref().map_or(0, Outcome::bytes));
            match answer {
                // A lock with an unknown outcome ends by itself; the next attempt has another id.
                Err(Failure::Unknown(_)) => return Ok(None),
                Err(failure) if locked.busy.is_empty() || !failure.is_beyond_limit() => return Err(failure),
                Ok(Outcome::Transaction(Some(outcomes))) => {
                    locked.add(partition, keys, outcomes.into_iter().map(|it| it.unwrap_or(Outcome::Unmet)));
                }
                _ => locked.busy.push(partition),
            }
        }
        let fits = self.meter.set(Part::Inputs, counted + (READ_BYTES_MAX - room) as u64);
        if fits { Ok(Some(locked)) } else { Err(Failure::short_of_memory()) }
    }

    /// Asks partitions for their locks, each with the room for its values.
    async fn round(
        &mut self,
        keys: &KeysByPartition,
        rooms: &[(Partition, u64)],
        waits: bool,
    ) -> Vec<Answer> {
        let count = rooms.iter().map(|(partition, _)| keys[partition].len()).sum();
        let messages = rooms.iter().map(|(it, room)| (*it, self.message(&keys[it], waits, *room)));
        let is_too_large = rooms.iter().map(|(_, room)| room).sum::<u64>() > BATCH_BYTES_MAX;
        let tickets = if self.asks_apart && count <= WAVE_KEYS || is_too_large {
            messages
                .map(|(partition, message)| self.committer.start_apart(self.id, partition, message))
                .collect()
        } else {
            self.committer.start_waves((self.id, count), messages)
        };
        self.answers(rooms.iter().map(|(partition, _)| *partition).zip(tickets)).await
    }

    /// Reserves the memory of the values that a round had no room for, and asks for them again.
    async fn ask_for_larger(
        &mut self,
        keys: &KeysByPartition,
        answers: &mut [Answer],
        waits: bool,
    ) -> Result<(), Failure> {
        let needs = |answer: &Answer| needs_of_lock(answer.as_ref().err()?);
        // A value may grow meanwhile.
        let room = |bytes: u64| (bytes + bytes / 64 + 1024).min(OUTCOME_BYTES_MAX as u64);
        let refused = keys.keys().zip(&*answers).filter_map(|(it, answer)| Some((*it, room(needs(answer)?))));
        let rooms = Vec::from_iter(refused);
        if rooms.is_empty() {
            return Ok(());
        }
        let received: usize = answers.iter().flatten().map(Outcome::bytes).sum();
        let bytes = received as u64 + rooms.iter().map(|(_, room)| room).sum::<u64>();
        // The sizes are a little too high.
        if bytes > READ_BYTES_MAX as u64 / 8 * 9 {
            return Err(beyond_limit(TOO_MUCH));
        }
        if !self.meter.add(Part::Inputs, bytes) {
            return Err(Failure::short_of_memory());
        }
        let again = self.round(keys, &rooms, waits).await;
        answers
            .iter_mut()
            .filter(|answer| needs(answer).is_some())
            .zip(again)
            .for_each(|(old, new)| *old = new);
        Ok(())
    }

    /// Writes effects on its keys, and returns their outcome. Returns `None` if a lock was lost: nothing was
    /// done.
    ///
    /// # Errors
    /// Nothing was done, or the outcome is unknown, as the failure states.
    pub(crate) async fn commit(
        mut self,
        concluded: Concluded,
        terms: Terms<'_>,
    ) -> Result<Option<Outcome>, Failure> {
        let keys = std::mem::take(&mut self.keys);
        let mut places = Vec::new();
        let count = keys.values().map(|keys| keys.len()).sum();
        // The last grant of a partition counts.
        let versions = self.locked.versions.iter().filter(|_| !terms.messages.is_empty()).copied();
        for (partition, version) in &BTreeMap::from_iter(versions) {
            places.extend(keys.get(partition).into_iter().flatten().map(|key| (xxh3_64(key), *version)));
        }
        self.committer
            .complete(
                (self.id, &keys),
                concluded,
                Terms { time_ms: self.locked.time_ms, is_hidden: self.hides, places, keys: count, ..terms },
            )
            .await
    }
}

impl Drop for Hold {
    fn drop(&mut self) {
        if !self.keys.is_empty() {
            self.committer.release(self.id, &self.keys);
        }
        if self.awaited.is_empty() || planted(Mutation::RepeatAbandonedLock) {
            return;
        }
        let committer = Arc::clone(&self.committer);
        let id = self.id;
        let answer = |(partition, ticket): (Partition, Ticket)| ticket.wait().map(move |it| (partition, it));
        let mut open = FuturesUnordered::from_iter(self.awaited.drain(..).map(answer));
        committer.router.abandoned.lock().insert(id.0);
        // The unlock may overtake a request that waits for a disk or for its next attempt.
        self.committer.shared.host.spawn(async move {
            while let Some((partition, answer)) = open.next().await {
                if let Ok(Outcome::Transaction(_)) = answer {
                    committer.start_in_each(id, &[partition], &UNLOCK);
                }
            }
            committer.router.abandoned.lock().remove(&id.0);
        });
    }
}
