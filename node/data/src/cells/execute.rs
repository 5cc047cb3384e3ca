//! Executes operations on the partitions that this node serves: reads the store, the lease and the limits
//! for [`Primary::execute`](crate::partition::Primary::execute), which decides.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use caskade_base::id::{Partition, Term};
use caskade_base::mutation::{Mutation, planted};
use caskade_base::pool::{Meter, Share};
use caskade_engine::cold::Loaded;
use caskade_engine::replicated::{Outline, PREFETCH_GROUP, Store, position_of, prefetch_to_write};
use caskade_engine::scan::KeyInfo;
use caskade_engine::slots::{PARTITIONS, partition_of};
use caskade_engine::spaces::{Space, alarm_key, is_alarm, is_receipt, space_of};
use caskade_engine::{ReadError, Record};
use caskade_kv::collection::PageCache;
use caskade_kv::{
    Action, ActionError, Entry, Failure, Functions, Operation, Outcome, Stamped, Step, TransactionId,
    TwoPhase, is_head,
};
use smallvec::SmallVec;

use super::cold_bookkeeping::keys_to_load;
use super::metering::{Metering, keep_seen};
use super::{Cells, PrimaryState, Reply, Role};
use crate::partition::{
    self, Certainty, Conditions, Cut, Doubt, Look, Primary, Seen, Surroundings, Swept, Unfinished, Unknown,
    Writes, entry,
};
use crate::peers::ask::damaged;
use crate::shared::{Lease, Shared, full, is_near_whole_second};

/// Request time-outs for which a stage lasts without a renewal.
const STAGE_TIMEOUTS: u64 = 24;
/// Upper bound of the records that one operation of a background job loads. Each load repeats its evaluation.
/// The rest is read under the lock.
const BACKGROUND_LOADS_MAX: usize = 512;

/// Immediate result of an operation at its primary.
pub(crate) type Executed = partition::Executed<Reply, ReadError>;

/// The records that an execution may read under the partition's lock.
#[derive(Clone, Copy)]
pub(crate) enum Readable<'a> {
    /// Of clients' keys, pages, alarms and receipts only those in the page cache. The callers load the others
    /// first.
    Cache,
    /// The same, and those of these that are still the newest.
    Loaded(&'a Loaded),
    /// The same for records that were read in any way.
    Known(&'a [Record]),
    /// All, but first those of these that are still the newest.
    LoadedOrDisk(&'a Loaded),
    /// All.
    Disk,
    /// All, but this record for its key: see [`Mutation::ColdReadUnchecked`].
    Stale(&'a Record),
}

impl Readable<'_> {
    /// Returns the newest record of a key, if the caller has read it ahead.
    fn at_hand(self, engine: &Store, key: &[u8]) -> Option<Record> {
        let is_newest = |it: &&Record| engine.has_version(partition_of(key), position_of(key), it.version);
        match self {
            Self::Loaded(loaded) | Self::LoadedOrDisk(loaded) => engine.read_loaded(key, loaded),
            Self::Known(known) => known.iter().find(|it| it.key == key).filter(is_newest).cloned(),
            Self::Cache | Self::Disk | Self::Stale(_) => None,
        }
    }

    /// Returns whether the caller has to load the record of a key first.
    pub(crate) fn lacks(self, engine: &Store, key: &[u8]) -> bool {
        matches!(self, Self::Cache | Self::Loaded(_) | Self::Known(_))
            && self.at_hand(engine, key).is_none()
            && engine.is_cold(key)
    }
}

/// This node as an execution sees it.
pub(crate) struct Here<'a> {
    shared: &'a Shared,
    partition: Partition,
    /// The lease at the begin of the execution.
    lease: Option<Lease>,
    readable: Readable<'a>,
    memory: Metering<'a>,
}

impl Here<'_> {
    fn proven(&self, found: Option<Record>) -> Result<Option<Record>, Unknown<ReadError>> {
        if !self.shared.damage.proves(self.partition, found.as_ref().map(|record| record.version)) {
            return Err(Unknown::Lost(self.shared.damage.lost(&self.shared.state(), self.partition)));
        }
        Ok(found)
    }

    /// Returns the reason why a record has no memory. Work that can never get it must not be tried again.
    #[cold]
    fn no_memory(&self) -> Unknown<ReadError> {
        let largest = self.shared.pool.largest(Share::Peers);
        match self.memory.lacking().filter(|needed| *needed > largest && self.memory.is_final()) {
            Some(needed) => Unknown::Lost(Failure::beyond_memory(needed, largest)),
            None => Unknown::NoMemory,
        }
    }
}

impl Surroundings for Here<'_> {
    type Damage = ReadError;

    fn published(&self, key: &[u8]) -> Result<Option<Record>, Unknown<ReadError>> {
        let (engine, is_of_client) =
            (&self.shared.engine, matches!(space_of(key), Space::Keys(_) | Space::Pages));
        let found = match self.readable {
            Readable::Cache if is_of_client => {
                let found = engine.read_cached_if(key, &|len| self.memory.admits(len.into()));
                found.ok_or_else(|| self.memory.lacking().map_or(Unknown::Cold, |_| self.no_memory()))?
            }
            _ if is_of_client && !self.memory.admits(engine.record_bytes(key)) => {
                return Err(self.no_memory());
            }
            _ if let Some(record) = self.readable.at_hand(engine, key) => Ok(Some(record)),
            Readable::Loaded(_) | Readable::Known(_) if is_of_client => {
                engine.read_cached(key).ok_or(Unknown::Cold)?
            }
            Readable::Stale(record) if record.key == key => Ok(Some(record.clone())),
            // The tombstone of a receipt stays for long, and so may be cold.
            _ if is_receipt(key) && !engine.is_live(key) && !self.shared.damage.is_in(self.partition) => {
                Ok(None)
            }
            Readable::Cache | Readable::Loaded(_) if is_receipt(key) || is_alarm(key) => {
                engine.read_cached(key).ok_or(Unknown::Cold)?
            }
            _ => engine.read(key),
        };
        self.proven(found.map_err(Unknown::Damaged)?)
    }

    fn outline(&self, key: &[u8]) -> Result<Option<Record>, Unknown<ReadError>> {
        let engine = &self.shared.engine;
        if !engine.is_live(key) && !self.shared.damage.is_in(self.partition) {
            return Ok(None);
        }
        // A flush or an undo deletes the keys that it has just listed. A head is removed like a string, as a
        // blind write replaces it, unless the expiry of its fields may have ended its key.
        if let Some(record) = engine.named_record(key).filter(|_| !engine.is_live(&alarm_key(key))) {
            return self.proven(Some(record));
        }
        let may_wait = !matches!(self.readable, Readable::Cache | Readable::Loaded(_));
        match engine.read_outline(key, may_wait) {
            Outline::Found(record) => self.proven(Some(record)),
            Outline::Cold => Err(Unknown::Cold),
            Outline::Unknown => self.published(key),
        }
    }

    fn stored_bytes(&self, key: &[u8]) -> u64 {
        self.shared.engine.record_bytes(key)
    }

    fn meter(&self) -> Option<Arc<dyn caskade_kv::DraftMeter>> {
        Some(Arc::<Meter>::clone(self.memory.meter()?))
    }

    #[inline]
    fn keep(&self, action: &Action, result: &mut Result<Outcome, Failure>, records: &mut [Record]) {
        self.memory.keep(action, result, records);
    }

    fn stored(&self, key: &[u8]) -> Result<Option<Record>, Unknown<ReadError>> {
        let engine = &self.shared.engine;
        let at_hand = self.readable.at_hand(engine, key);
        at_hand.map_or_else(|| engine.read(key).map_err(Unknown::Damaged), |record| Ok(Some(record)))
    }

    fn removed(&self, key: &[u8], needs_expiry: bool) -> Option<(u64, u64)> {
        let engine = &self.shared.engine;
        if let Some(entry) = engine.sole_entry(key).filter(|it| !(it.expires && needs_expiry)) {
            return Some((entry.version, 0));
        }
        let outline =
            || if let Outline::Found(it) = engine.read_outline(key, false) { Some(it) } else { None };
        let found =
            engine.named_record(key).or_else(outline).map_or_else(|| self.stored(key), |it| Ok(Some(it)));
        Some(found.ok()?.map_or((0, 0), |it| (it.version, it.expiry_ms)))
    }

    fn is_live(&self, key: &[u8]) -> bool {
        self.shared.engine.is_live(key)
    }

    fn is_newest(&self, key: &[u8], version: u64) -> bool {
        // A damaged store may lack the write that has removed a key's expiry (R4).
        self.shared.engine.has_version(self.partition, position_of(key), version)
            && self.shared.damage.proves(self.partition, Some(version))
    }

    fn horizon(&self) -> u64 {
        self.shared.horizon(self.partition)
    }

    fn dropped_receipts_until_ms(&self) -> u64 {
        self.shared.dropped_receipts_until_ms.load(Ordering::Acquire)
    }

    fn has_caching_clients(&self) -> bool {
        !self.shared.tracking.is_idle() || !self.shared.listeners.is_idle()
    }

    fn expects_moment(&self, now_ms: u64) -> bool {
        self.shared.pause.is_announced(now_ms)
    }

    fn is_denial_early(&self, id: TransactionId, term: Term) -> bool {
        let state = self.shared.state();
        // A primary begins before the view has the state that gave it its term.
        state.partition(self.partition).is_some_and(|entry| entry.term < term)
            || Doubt::of(&state, id).denial(self.partition) == Certainty::Early
    }

    fn generation_start(&self) -> Option<u64> {
        self.shared.view.generation_start(self.partition)
    }

    fn keep_room(&self, bytes: u64) -> Option<partition::KeptRoom> {
        self.shared.disks.keep_room(bytes)
    }

    #[inline]
    fn gate(&self) -> Option<&dyn partition::Gate> {
        self.shared.allowances.gate()
    }

    #[inline]
    fn shown_time_us(&self, cluster_ms: u64) -> Option<u64> {
        self.shared.time.shown_us(cluster_ms)
    }

    fn followers_min(&self) -> Option<usize> {
        self.shared.redundancy.followers_min()
    }

    fn expects_follower(&self) -> bool {
        let state = self.shared.state();
        let mut away = state.partition(self.partition).into_iter().flat_map(|entry| entry.away());
        away.any(|node| state.is_up(node) && !self.shared.probations.lock().keeps_out(node))
    }

    fn stage_ms(&self) -> u64 {
        STAGE_TIMEOUTS * self.shared.live.request_timeout_ms()
    }

    fn page_cache(&self) -> Option<Arc<PageCache>> {
        Some(Arc::clone(&self.shared.memory.page_cache))
    }

    fn functions(&self) -> Functions {
        self.shared.functions()
    }

    fn kept_lease(&self) -> bool {
        self.lease.is_some_and(|lease| self.shared.lease.held_until_now(lease))
    }

    fn check_in_flight(&self) -> Result<(), Failure> {
        // A pending write that has timed out outlasts the grant of its request.
        if self.shared.in_flight.counts().0 <= self.shared.pool.size() { Ok(()) } else { Err(full()) }
    }

    fn check_room<A, W, D>(&self, primary: &Primary<A, W, D>, need: partition::Need) -> Result<(), Failure> {
        if need == partition::Need::Data
            && self.shared.memory.refuses(primary.followers().iter().map(partition::Follower::node))
        {
            return Err(Failure::database_full());
        }
        let disks = &self.shared.disks;
        disks.check_room(primary, need).map_err(|node| disks.refused(&self.shared.state(), node))
    }
}

impl Cells {
    /// Begins to load the partitions of those keys into the processor's cache whose primary this node is.
    /// `with_records`: also their records.
    pub(crate) fn prefetch(&self, keys: &[&[u8]], with_records: bool) {
        let (view, own) = (self.shared.view.load(), Some(self.shared.node));
        self.shared.engine.prefetch(keys, |partition| {
            let is_own = view.primaries[usize::from(partition)] == own;
            if is_own {
                prefetch_to_write(self.cell(partition));
            }
            is_own && with_records
        });
    }

    /// Executes an operation if this node serves its partition. Neither restores damaged records nor loads
    /// cold ones.
    #[inline]
    pub(crate) fn execute_once(
        self: &Arc<Self>,
        partition: Partition,
        operation: &Operation,
        reply: Reply,
    ) -> Executed {
        self.execute_on(partition, operation, reply, Readable::Cache)
    }

    /// Executes an operation as [`Cells::execute_once`] does, on the records that `readable` allows.
    pub(crate) fn execute_on(
        self: &Arc<Self>,
        partition: Partition,
        operation: &Operation,
        reply: Reply,
        readable: Readable<'_>,
    ) -> Executed {
        self.with_role(partition, |role| {
            let executed = match role {
                Role::Primary(primary) => {
                    self.execute_as_primary(partition, primary, operation, reply, readable)
                }
                _ => Executed::NotPrimary(reply),
            };
            match executed {
                Executed::NotPrimary(reply)
                    if planted(Mutation::StaleReads)
                        && operation.action == Action::Read
                        && matches!(role, Role::Replica(_) | Role::Primary(_)) =>
                {
                    let found = self.shared.engine.read(&operation.key).map(|found| found.and_then(entry));
                    Executed::Done(found.map(Outcome::Entry).map_err(|error| damaged(&error)), reply)
                }
                executed => executed,
            }
        })
    }

    /// Executes an operation of a background job. Loads its cold records between two attempts, so that no
    /// client waits for them under the partition's lock. Blocks.
    pub(crate) fn execute_loading(
        self: &Arc<Self>,
        partition: Partition,
        operation: &Operation,
        mut reply: Reply,
    ) -> Executed {
        let (mut loaded, mut tried) = (Loaded::default(), BTreeSet::new());
        loop {
            match self.execute_on(partition, operation, reply, Readable::Loaded(&loaded)) {
                Executed::Cold(key, returned)
                    if tried.len() < BACKGROUND_LOADS_MAX && tried.insert(key.clone()) =>
                {
                    let keys = keys_to_load(&self.shared.engine, key);
                    self.shared.engine.load(keys.iter().map(|key| &key[..]), &mut loaded);
                    reply = returned;
                }
                // Only a read under the lock reports a damaged record.
                Executed::Cold(_, reply) => {
                    return self.execute_on(partition, operation, reply, Readable::LoadedOrDisk(&loaded));
                }
                executed => return executed,
            }
        }
    }

    /// Executes an operation as [`Cells::execute_once`] does. If it has to wait for a write, `look` gets the
    /// primary, and its last sequence before the operation.
    #[inline]
    pub(crate) fn execute_and_look(
        self: &Arc<Self>,
        partition: Partition,
        operation: &Operation,
        reply: Reply,
        look: impl FnOnce(&PrimaryState, u64),
    ) -> Executed {
        self.with_role(partition, |role| {
            let Role::Primary(primary) = role else { return Executed::NotPrimary(reply) };
            let last = primary.last();
            let executed = self.execute_as_primary(partition, primary, operation, reply, Readable::Cache);
            if matches!(executed, Executed::Ordered) {
                look(primary, last);
            }
            executed
        })
    }

    fn execute_as_primary(
        &self,
        partition: Partition,
        primary: &mut PrimaryState,
        operation: &Operation,
        reply: Reply,
        readable: Readable<'_>,
    ) -> Executed {
        if primary.lacks_journal()
            && let Some(key) = self.cold_journal(partition, primary, readable)
        {
            return Executed::Cold(key, reply);
        }
        if operation.action.writes() {
            primary.prefetch_pending();
            // For an open moment, the publication reads the record that it replaces.
            let is_kept = matches!(readable, Readable::Cache) && self.shared.frozen.has(partition);
            if is_kept && self.shared.engine.is_cold(&operation.key) {
                return Executed::Cold(operation.key.clone(), reply);
            }
            if let Some(key) = self.cold_origin(partition, operation, readable) {
                return Executed::Cold(key, reply);
            }
        }
        self.shared.heat.note_operation(partition, operation, &self.shared.host);
        let (here, now) = self.surroundings(partition);
        let two_phase = match &operation.action {
            Action::TwoPhase(id, message) => Some((*id, message, primary.last() + 1)),
            _ => None,
        };
        let memory = Metering::of(&self.shared.pool, &operation.action, matches!(reply, Reply::Local(_)));
        let executed = primary.execute(&Here { readable, memory, ..here }, &now, operation, reply);
        let Some((id, message, first)) = two_phase else { return executed };
        if primary.last() >= first {
            self.shared.frozen.note_share(partition, first, id);
        }
        if let TwoPhase::Apply = message {
            let share = primary.pending(Writes { first, last: u64::MAX });
            share.for_each(|(_, records, _)| self.give_turns_of(partition, records));
        }
        let unlocks = matches!(
            message,
            TwoPhase::Apply | TwoPhase::Finish { .. } | TwoPhase::Commit { .. } | TwoPhase::CommitAt { .. }
        );
        // A parked request that has to wait again must not wake itself.
        if unlocks && !matches!(executed, Executed::Locked(_)) {
            self.cell(partition).unlocked.notify_waiters();
        }
        executed
    }

    /// Returns whether writes have to wait at this instant, in all partitions.
    pub(crate) fn pauses_writes(&self) -> bool {
        let (_, now) = self.surroundings(0);
        now.leased && now.is_paused
    }

    /// See [`Primary::read_unlocked`]. The keys are of this partition.
    pub(crate) fn read_unlocked(
        self: &Arc<Self>,
        partition: Partition,
        keys: &[Bytes],
    ) -> Option<Vec<Option<Entry>>> {
        let (here, now) = self.surroundings(partition);
        let here = Here { readable: Readable::Cache, memory: Metering::of_reads(&self.shared.pool), ..here };
        self.read_primary(partition, |primary| primary.read_unlocked(&here, &now, keys))?
    }

    /// Answers questions about keys, up to the one at which the values have `bytes_max`.
    pub(crate) fn look_at<'a>(
        self: &Arc<Self>,
        mut asked: impl Iterator<Item = (&'a [u8], Look)> + Clone,
        bytes_max: usize,
    ) -> Vec<Seen> {
        // One reading of the lease and the clocks serves all keys.
        let (here, now) = self.surroundings(0);
        let mut here =
            Here { readable: Readable::Cache, memory: Metering::of_reads(&self.shared.pool), ..here };
        let (mut answers, mut bytes) = (Vec::with_capacity(asked.clone().count()), 0);
        loop {
            let group: SmallVec<_, PREFETCH_GROUP> = asked.by_ref().take(PREFETCH_GROUP).collect();
            let Some((_, first)) = group.first().filter(|_| bytes < bytes_max) else { break };
            let reads = matches!(first, Look::Read { .. });
            self.prefetch(&SmallVec::<_, PREFETCH_GROUP>::from_iter(group.iter().map(|it| it.0)), reads);
            for (key, look) in group {
                here.partition = partition_of(key);
                let seen = self
                    .read_primary(here.partition, |primary| primary.look_at(&here, &now, key, look))
                    .unwrap_or(Seen::Nothing);
                if let (Seen::Stamped(stamped), true) = (&seen, reads) {
                    self.shared.heat.note(here.partition, key, &self.shared.host);
                    bytes += stamped.entry.as_ref().map_or(0, |entry| entry.value.len());
                }
                answers.push(seen);
                if bytes >= bytes_max {
                    break;
                }
            }
        }
        keep_seen(&self.shared.pool, &mut answers);
        if here.kept_lease() { answers } else { Vec::new() }
    }

    /// See `Sequencer::read_here`.
    pub(crate) fn read_strings(
        self: &Arc<Self>,
        keys: &[&[u8]],
        take: &mut dyn FnMut(Option<&[u8]>) -> bool,
    ) -> usize {
        let (view, own) = (self.shared.view.load(), Some(self.shared.node));
        let partitions = keys.iter().map(|key| partition_of(key));
        let partitions: SmallVec<_, PREFETCH_GROUP> =
            partitions.take_while(|it| view.primaries[usize::from(*it)] == own).collect();
        if partitions.is_empty() {
            return 0;
        }
        self.prefetch(&keys[..partitions.len()], true);
        let (here, now) = self.surroundings(0);
        let (mut here, mut count) = (Here { readable: Readable::Cache, ..here }, 0);
        for (key, partition) in keys.iter().zip(partitions) {
            here.memory = Metering::of_reads(&self.shared.pool);
            here.partition = partition;
            let seen = self
                .read_primary(partition, |it| it.look_at(&here, &now, key, Look::Read { with_value: true }));
            let Some(Seen::Stamped(Stamped { entry, .. })) = &seen else { break };
            if entry.as_ref().is_some_and(|it| is_head(it.user_flags))
                || !take(entry.as_ref().map(|it| &it.value[..]))
            {
                break;
            }
            self.shared.heat.note(partition, key, &self.shared.host);
            count += 1;
        }
        if here.kept_lease() { count } else { 0 }
    }

    /// See `Sequencer::call_here`.
    pub(crate) fn read_call(
        self: &Arc<Self>,
        partition: Partition,
        step: &Step,
    ) -> Option<caskade_kv::Reply> {
        let Step::One(Operation { key, .. }) = step else { return None };
        let (here, now) = self.surroundings(partition);
        let here = Here { readable: Readable::Cache, memory: Metering::of_reads(&self.shared.pool), ..here };
        let reply = self.read_primary(partition, |primary| primary.answer_call(&here, &now, key, step))??;
        self.shared.heat.note(partition, key, &self.shared.host);
        here.kept_lease().then_some(reply)
    }

    /// Returns the newest record of a key that this node has ordered, unless it is published.
    pub(crate) fn newest_pending(self: &Arc<Self>, key: &[u8]) -> Option<Record> {
        self.read_primary(partition_of(key), |primary| primary.newest_pending(key).cloned())?
    }

    /// Removes pages of these anchors and scraps that no key needs; `None` unless this node serves the
    /// partition. `reply` is answered when that write is published, or is dropped if there is none.
    pub(crate) fn sweep(
        self: &Arc<Self>,
        partition: Partition,
        (roots, readable): (&[Bytes], Readable<'_>),
        reply: Reply,
    ) -> Option<Swept> {
        self.with_journal(partition, |primary| {
            let (here, now) = self.surroundings(partition);
            primary.sweep(&Here { readable, ..here }, &now, partition, roots, reply)
        })
    }

    /// Removes those of these keys that have expired, and returns their number; `None` unless this node can
    /// write the partition. `reply` is answered when that write is published, or is dropped if there is none.
    pub(crate) fn expire(
        self: &Arc<Self>,
        partition: Partition,
        keys: &[KeyInfo],
        reply: Reply,
    ) -> Option<usize> {
        self.load_origins(partition, keys);
        self.with_journal(partition, |primary| {
            let (here, now) = self.surroundings(partition);
            primary.expire((&here, &now), partition, keys, reply)
        })
    }

    /// Returns the transactions over several partitions that this node has to finish as the partition's
    /// primary.
    pub(crate) fn unfinished(self: &Arc<Self>, partition: Partition) -> Vec<(TransactionId, Unfinished)> {
        let unfinished = self.with_journal(partition, |primary| {
            let (here, now) = primary.has_transactions().then(|| self.surroundings(partition))?;
            Some(primary.unfinished(&here, &now, partition))
        });
        unfinished.unwrap_or_default()
    }

    /// Returns the transactions whose writes in a partition may be acknowledged and are not published;
    /// `None` unless this node serves it.
    ///
    /// # Errors
    /// The partition's journal cannot be read.
    pub(crate) fn open_shares(
        self: &Arc<Self>,
        partition: Partition,
    ) -> Option<Result<Vec<TransactionId>, Failure>> {
        let open = self.with_journal(partition, |primary| {
            let (here, now) = self.surroundings(partition);
            primary.open_shares(&here, &now, partition)
        })?;
        Some(open.map_err(|unknown| match unknown {
            Unknown::Damaged(error) => damaged(&error),
            Unknown::Cold | Unknown::NoMemory => ActionError::Impossible.into(),
            Unknown::Lost(failure) => failure,
        }))
    }

    /// Cuts a partition after its newest ordered write, and runs `then` before anything else happens to it.
    /// Returns `None` unless this node serves it.
    pub(crate) fn cut(
        self: &Arc<Self>,
        partition: Partition,
        then: impl FnOnce(&mut PrimaryState, &Cut),
    ) -> Option<Cut> {
        self.with_journal(partition, |primary| {
            let (here, now) = self.surroundings(partition);
            primary.cut(&here, &now, partition).inspect(|cut| then(primary, cut))
        })
    }

    /// Returns this node and its conditions at the begin of an execution.
    pub(crate) fn surroundings(&self, partition: Partition) -> (Here<'_>, Conditions) {
        let lease = self.shared.lease.now();
        // Without a lease nothing is executed, so the times do not matter.
        let now_ms = lease.map_or(0, |lease| lease.now_ms);
        let view = self.shared.view.load();
        let gives_times = self.shared.engine.keeps_history();
        let (cluster_ms, error_ms) = self.shared.time.at_ms_with_error(now_ms);
        let waits_for_moment = self.shared.pause.is_on(now_ms) && !planted(Mutation::MomentWithoutPause);
        let now = Conditions {
            leased: lease.is_some(),
            now_ms,
            cluster_ms,
            correction: view.correction,
            pending_max: self.shared.limits.pending_max.saturating_mul(PARTITIONS.into()),
            value_bytes_max: self.shared.limits.value_bytes_max,
            notified: self.shared.notifications.classes(),
            is_paused: waits_for_moment || gives_times && is_near_whole_second(cluster_ms, error_ms),
            gives_times,
        };
        let memory = Metering::off(&self.shared.pool);
        (Here { shared: &self.shared, partition, lease, readable: Readable::Disk, memory }, now)
    }
}
