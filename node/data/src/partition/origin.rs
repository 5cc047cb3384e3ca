//! The *origins* of records whose versions are newer than their contents (rule R32). Pure.
//!
//! In a merge by value, a record of the present generation wins. That is wrong for one that no client of this
//! generation has asked for: the result of an earlier merge, an expiry, the return of a pop, or a share that
//! was already open. Such a record is written with an origin, which is replicated like it:
//!
//! ```text
//! version of the key here, or 0 without a record | version of its content | 0, unless it was merged
//! ```
//!
//! Versions are big-endian. An open share has an origin under the hash of its transaction. The origin of the
//! partition has the version up to which the merged copies have had every record. Invariant: it lives while
//! any other origin of the partition does.

use bytes::Bytes;
use caskade_base::id::Partition;
use caskade_base::mutation::{Mutation, planted};
use caskade_engine::Record;
use caskade_engine::replicated::position_of;
use caskade_engine::slots::partition_of;
use caskade_engine::spaces::{is_alarm, is_internal, origin_key};
use caskade_kv::{Action, Effect, TransactionId};

use super::execute::{Waiter, record};
use super::locks::is_journal;
use super::pending::Records;
use super::primary::Primary;
use super::surroundings::{Conditions, Surroundings};
use super::transaction::{BATCH_BYTES_MAX, batch_bytes};
use super::version::version;

/// Number of the origins in each further write, if they do not fit beside their records.
const ORIGINS_PER_WRITE: usize = 64 << 10;

/// The version by which a merge judges a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Origin {
    /// It had this version in a merged copy.
    Merged(u64),
    /// It stands for this copy's own record of this version; 0: for none.
    Own(u64),
}

impl Origin {
    pub(crate) fn version(self) -> u64 {
        let (Self::Merged(version) | Self::Own(version)) = self;
        version
    }

    /// Returns its record, for the key at a position whose record has the version `here`.
    pub(crate) fn encode(self, partition: Partition, position: Option<u64>, here: u64) -> Record {
        let mut value = [here.to_be_bytes(), self.version().to_be_bytes()].concat();
        value.extend(matches!(self, Self::Own(_)).then_some(0));
        let effect = Effect::Write { value: value.into(), user_flags: 0, expiry_ms: 0 };
        record(origin_key(partition, position).into(), effect)
    }

    /// Returns its record for the share of a transaction.
    pub(crate) fn of_share(self, partition: Partition, id: TransactionId) -> Record {
        self.encode(partition, Some(position_of_share(id)), 0)
    }

    /// Returns the origin in a record, unless its key was written since.
    pub(crate) fn decode(origin: Option<Record>, here: u64) -> Option<Self> {
        let value = origin?.value?;
        let (version, rest) = value.strip_prefix(&here.to_be_bytes())?.split_first_chunk()?;
        let kind = if rest.is_empty() { Self::Merged } else { Self::Own };
        Some(kind(u64::from_be_bytes(*version)))
    }
}

/// Returns the position under which the share of a transaction has its origin.
pub(crate) fn position_of_share(id: TransactionId) -> u64 {
    position_of(&id.0.to_be_bytes())
}

/// The reason of a write.
#[derive(Clone, Copy)]
pub(super) enum Cause {
    /// A client's request. Only the removals of expired keys are no changes.
    Request,
    /// The share of a transaction, which may have been open before this generation.
    Share(TransactionId),
    /// The primary's own upkeep, such as the removal of expired keys, or the return of popped elements.
    Upkeep,
}

impl Cause {
    pub(super) fn of(action: &Action) -> Self {
        match action {
            Action::TwoPhase(id, _) => Self::Share(*id),
            Action::Transaction(it) if it.keys().next().is_some_and(|key| is_alarm(key)) => Self::Upkeep,
            Action::Once(once) if once.transaction().is_none() && !planted(Mutation::ReturnIsNew) => {
                Self::Upkeep
            }
            action if action.writes() => Self::Request,
            _ => Self::Upkeep,
        }
    }
}

impl<A, R, D> Primary<A, Waiter<R>, D> {
    /// Orders a write, with the origins that it needs.
    #[inline]
    pub(super) fn order_with_origins<N: Surroundings>(
        &mut self,
        (node, now): (&N, &Conditions),
        cause: impl FnOnce() -> Cause,
        mut records: Records,
        time_ms: Option<u64>,
        waiter: Waiter<R>,
    ) {
        let Some(began) = node.generation_start() else {
            return self.order_decided(records, now.now_ms, time_ms, Some(waiter));
        };
        let mut origins = self.origins_of((node, now), began, cause(), &records);
        if records.iter().chain(&origins).map(batch_bytes).sum::<u64>() <= BATCH_BYTES_MAX {
            self.locks.lengthen_write(self.last() + records.len() as u64, origins.len() as u64);
            // The journal must stay the last record.
            let place = records.len() - usize::from(records.last().is_some_and(|it| is_journal(&it.key)));
            records.splice(place..place, origins.drain(..));
        }
        self.order_decided(records, now.now_ms, time_ms, Some(waiter));
        for origins in origins.chunks(ORIGINS_PER_WRITE) {
            self.order_decided(origins.into(), now.now_ms, time_ms, None);
        }
    }

    /// Gives origins to the shares in a journal of this version, before it is written again.
    pub(super) fn inherit_shares<N: Surroundings>(
        &mut self,
        (node, now): (&N, &Conditions),
        partition: Partition,
        journal: u64,
    ) {
        if node.generation_start().is_none_or(|began| journal >= began)
            || planted(Mutation::InheritedShareIsNew)
        {
            return;
        }
        let open = self.locks.held.iter().filter(|held| held.stage.share().is_some());
        let origins = open.map(|held| Origin::Own(journal).of_share(partition, held.id));
        let origins = origins.filter(|origin| !self.is_live(node, &origin.key)).collect();
        let origins = self.with_origin_of_partition(node, partition, origins);
        if !origins.is_empty() {
            self.order_decided(origins.into(), now.now_ms, self.next_time_ms(now), None);
        }
    }

    /// Returns the origins of the next write. A key whose record cannot be read counts as changed.
    #[cold]
    fn origins_of<N: Surroundings>(
        &self,
        (node, now): (&N, &Conditions),
        began: u64,
        cause: Cause,
        records: &[Record],
    ) -> Vec<Record> {
        let Some(partition) = records.first().map(|record| partition_of(&record.key)) else {
            return Vec::new();
        };
        let newest = |key: &[u8]| self.newest_pending(key).cloned().or_else(|| node.stored(key).ok()?);
        let stored = |position, here| Origin::decode(newest(&origin_key(partition, Some(position))), here);
        let of_share = if let Cause::Share(id) = cause { stored(position_of_share(id), 0) } else { None };
        let is_upkeep = matches!(cause, Cause::Upkeep);
        let inherited = |key: &Bytes, is_removal: bool| {
            let (here, expiry_ms) = match self.newest_pending(key) {
                Some(pending) => (pending.version, pending.expiry_ms),
                // A job removes many keys without their records.
                None if is_removal => node.removed(key, !is_upkeep)?,
                None => (node.stored(key).ok()?.map_or(0, |it| it.version), 0),
            };
            if !(is_upkeep || now.has_expired(expiry_ms)) || planted(Mutation::ExpiryIsNew) {
                return None;
            }
            stored(position_of(key), here).or((here < began).then_some(Origin::Own(here)))
        };
        let of_clients =
            records.iter().zip(self.last() + 1..).filter(|(record, _)| !is_internal(&record.key));
        let origins = of_clients.filter_map(|(Record { key, value, .. }, sequence)| {
            let is_removal = value.is_none();
            let origin =
                of_share.or_else(|| (is_upkeep || is_removal).then(|| inherited(key, is_removal))?)?;
            Some(origin.encode(partition, Some(position_of(key)), version(self.term(), sequence)))
        });
        self.with_origin_of_partition(node, partition, origins.collect())
    }

    fn with_origin_of_partition<N: Surroundings>(
        &self,
        node: &N,
        partition: Partition,
        mut origins: Vec<Record>,
    ) -> Vec<Record> {
        if !origins.is_empty() && !self.is_live(node, &origin_key(partition, None)) {
            origins.insert(0, Origin::Merged(0).encode(partition, None, 0));
        }
        origins
    }
}
