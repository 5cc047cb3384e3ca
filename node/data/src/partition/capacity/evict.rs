//! Chooses the victims of an eviction by their ranks, and orders their tombstones.
//!
//! The keydir has no keys, so the caller reads the chosen keys without the lock. Invariant (rule R24): a
//! key is evicted only if it still has that record, no transaction has locked it, and the present policy of
//! its database allows it.

use bytes::Bytes;
use caskade_base::id::Partition;
use caskade_base::mutation::{Mutation, planted};
use caskade_engine::replicated::LiveEntry;
use caskade_engine::scan::KeyInfo;
use caskade_engine::spaces::Database;
use caskade_kv::{Effect, Event, Outcome};

use super::gate::Gate;
use super::recency::{OLDEST, READ, Rank, shifted};
use super::usage::database_of;
use crate::partition::execute::{Waiter, record};
use crate::partition::pending::Records;
use crate::partition::primary::Primary;
use crate::partition::surroundings::{Conditions, Surroundings};

/// A key as it was at its choice.
#[derive(Debug)]
pub(crate) struct Victim {
    key: Bytes,
    version: u64,
    expiry_ms: u64,
    bytes: u64,
}

impl Victim {
    /// Returns the victim with this key. `bytes`: those of its record and its pages.
    pub(crate) fn of(KeyInfo { key, version, expiry_ms }: KeyInfo, bytes: u64) -> Self {
        Self { key, version, expiry_ms, bytes }
    }
}

/// The result of an eviction.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Evicted {
    /// The removed keys that had not expired.
    pub(crate) keys: u64,
    /// The bytes of all removed keys, with their pages.
    pub(crate) bytes: u64,
}

/// The victims that a step of the hand looks for.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Wanted {
    pub(crate) database: Database,
    pub(crate) bytes: u64,
    /// A reading of the monotonic clock.
    pub(crate) now_ms: u64,
}

/// The highest rank that the hand evicts. It rises only after a whole turn has chosen all keys of that rank.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Threshold {
    rank: Rank,
    /// The lowest rank of the keys that the present turn has passed and left.
    lowest_left: Rank,
    /// The lowest rank of the keys that the last step has chosen.
    lowest_chosen: Rank,
}

impl Default for Threshold {
    fn default() -> Self {
        Self { rank: OLDEST, lowest_left: READ, lowest_chosen: READ }
    }
}

impl Threshold {
    pub(crate) fn rank(self) -> Rank {
        self.rank
    }

    /// Notes that victims of the last step were evicted. If the threshold has risen while they could not be,
    /// it returns to them. A key that can never be evicted does not hold it down.
    pub(crate) fn note_eviction(&mut self) {
        self.rank = self.rank.min(self.lowest_chosen);
    }

    /// Notes that the hand has passed the last partition.
    pub(crate) fn end_turn(&mut self) {
        self.rank = std::mem::replace(&mut self.lowest_left, READ);
    }

    /// Follows a shift of the ranks.
    pub(crate) fn shift(&mut self, kept: Rank) {
        self.rank = shifted(self.rank, kept);
        self.lowest_left = shifted(self.lowest_left, kept);
    }
}

fn allows(gate: &dyn Gate, database: Database, expires: bool) -> bool {
    gate.policy(database).is_some_and(|it| it.may_evict(expires || planted(Mutation::EvictPersistent)))
}

impl<A, R, D> Primary<A, Waiter<R>, D> {
    /// Moves the hand over the entries between two positions, until it has found the wanted bytes in keys up
    /// to the threshold. Returns their entries, and the hand's position; `None` at the end of the partition.
    pub(crate) fn choose_victims(
        &self,
        gate: &dyn Gate,
        (wanted, threshold): (Wanted, &mut Threshold),
        entries: &[LiveEntry],
        (from, mut next): (u64, Option<u64>),
    ) -> Option<(Vec<LiveEntry>, Option<u64>)> {
        let tracked = self.usage.as_ref()?.databases.get(&wanted.database)?;
        let allowed = [false, true].map(|expires| allows(gate, wanted.database, expires));
        let candidates = entries.iter().filter(|entry| allowed[usize::from(entry.expires)]);
        let ranked = candidates.map(|entry| (entry, tracked.ranks.of(entry.position, wanted.now_ms)));
        let ranked = Vec::from_iter(ranked);
        tracked.ranks.separate(&Vec::from_iter(entries.iter().map(|entry| entry.position)), (from, next));
        let mut chosen = Vec::new();
        let mut bytes = 0;
        threshold.lowest_chosen = READ;
        for (entry, (rank, is_spared)) in ranked {
            if bytes >= wanted.bytes {
                next = Some(entry.position);
                break;
            }
            if rank > threshold.rank || is_spared {
                threshold.lowest_left = threshold.lowest_left.min(rank);
            } else {
                let with_pages = entry.bytes + tracked.page_bytes_at(entry.position).unwrap_or(0);
                bytes += with_pages;
                threshold.lowest_chosen = threshold.lowest_chosen.min(rank);
                chosen.push(LiveEntry { bytes: with_pages, ..*entry });
            }
        }
        Some((chosen, next))
    }

    /// Orders one write that removes those of the victims that may still be evicted. Returns `None` unless
    /// this primary can write now.
    pub(crate) fn evict<N: Surroundings>(
        &mut self,
        (node, now): (&N, &Conditions),
        partition: Partition,
        victims: &[Victim],
        reply: R,
    ) -> Option<Evicted> {
        let gate = node.gate()?;
        self.begin_removal(node, now, partition)?;
        let (mut evicted, mut records, mut events) = (Evicted::default(), Records::new(), Vec::new());
        for victim in victims {
            if !self.may_evict(gate, victim) {
                continue;
            }
            let event = if now.has_expired(victim.expiry_ms) {
                self.note_expired();
                Event::Expired
            } else {
                evicted.keys += 1;
                Event::Evicted
            };
            evicted.bytes += victim.bytes;
            events.extend(now.notified.select(event).then(|| (victim.key.clone(), event)));
            records.push(record(victim.key.clone(), Effect::Remove));
        }
        if !records.is_empty() {
            let waiter = Waiter::of(Ok(Outcome::Changed(true)), reply, events);
            self.order_decided(records, now.now_ms, self.next_time_ms(now), Some(waiter));
        }
        Some(evicted)
    }

    fn may_evict(&self, gate: &dyn Gate, Victim { key, version, expiry_ms, .. }: &Victim) -> bool {
        let is_unchanged = self.newest_pending(key).is_none() && gate.has_version(key, *version);
        let is_free = !self.locks.blocks(None, [key].into_iter(), true);
        (is_unchanged || planted(Mutation::EvictRewritten))
            && (is_free || planted(Mutation::EvictLocked))
            && database_of(key).is_some_and(|database| allows(gate, database, *expiry_ms != 0))
    }
}
