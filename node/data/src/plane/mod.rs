//! The data plane of one node: the interface for the node's loops, the front ends and the simulator.

pub(crate) mod numbering;
mod pause;

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use caskade_api::pressure::Pressure;
use caskade_api::{HotKeys, PartitionLoads, StoreFile, Task};
use caskade_base::channels::Channels;
use caskade_base::databases::Directory;
use caskade_base::disk::DiskState;
use caskade_base::exchange::Ticket;
use caskade_base::id::{Incarnation, NodeId, Partition};
use caskade_base::pool::kept::Kept;
use caskade_base::tracking::Tracking;
use caskade_cluster::net::Refusals;
use caskade_cluster::state::ClusterState;
use caskade_cluster::state::standing::Standing;
use caskade_cluster::state::time::TimeReport;
use caskade_engine::SyncPolicy;
use caskade_engine::options::Budget;
use caskade_engine::replicated::Store;
use caskade_engine::slots::all_partitions;
use caskade_engine::stats::{DataFileStats, Durations, EngineStats};
use caskade_kv::{Correction, Failure, Functions, Operation, ScanPage};
use futures::future::BoxFuture;

use self::numbering::Numberings;
use super::capacity::Capacity;
use super::cells::Cells;
use super::copy::{Copier, Reconciler};
use super::heal::Healer;
use super::look_back::LookBack;
use super::maintenance::Maintenance;
use super::message::{ChangesQuery, NewRecords};
use super::moment::Moments;
use super::monitor::Monitors;
use super::roles::Roles;
use super::route::{Blocking, Committer, Driver, Reading, Router, Together, request_path};
use super::shared::{
    ClusterTime, DataLimits, DiskWaits, Disks, Notice, OwnLease, Parts, Redundancy, Shared, Waited,
};
use super::walk::Walker;
use crate::maintenance::tasks::TaskBoard;
use crate::peers::front_ends::FrontEnds;
use crate::subscribers::listen::Listener;
use crate::subscribers::notify::Notifications;

/// The data plane of one node. Its parts are in the order of their layers: none calls one that is below it in
/// this list.
pub struct Plane {
    pub(super) shared: Arc<Shared>,
    look_back: Arc<LookBack>,
    pub(super) cells: Arc<Cells>,
    tasks: Arc<TaskBoard>,
    pub(super) walker: Walker,
    moments: Arc<Moments>,
    pub(super) healer: Arc<Healer>,
    pub(super) router: Arc<Router>,
    pub(super) committer: Arc<Committer>,
    pub(super) reconciler: Arc<Reconciler>,
    copier: Arc<Copier>,
    roles: Arc<Roles>,
    maintenance: Maintenance,
    listener: Arc<Listener>,
    monitors: Arc<Monitors>,
    numberings: Numberings,
    capacity: Arc<Capacity>,
    blocking: Blocking,
    front_ends: FrontEnds,
}

impl Plane {
    /// Creates a data plane that holds no role yet.
    pub fn new(parts: Parts) -> Arc<Self> {
        let is_damaged = parts.damage.is_some();
        let shared = Shared::new(parts);
        let cells = Cells::new(Arc::clone(&shared));
        let tasks = Arc::new(TaskBoard::default());
        let healer = Healer::new(&cells, &tasks);
        let look_back = Arc::new(LookBack::new(&shared, is_damaged));
        let reconciler = Reconciler::new(&cells, &tasks, &look_back);
        let copier = Copier::new(&cells, &reconciler, &tasks);
        let committer = request_path(&cells, &healer);
        let router = Arc::clone(&committer.router);
        Arc::new(Self {
            shared,
            walker: Walker::new(&cells),
            moments: Moments::new(&cells),
            blocking: Blocking::new(&committer),
            front_ends: FrontEnds::new(&cells.shared),
            router,
            committer,
            roles: Roles::new(&cells, &copier, &reconciler, &look_back),
            maintenance: Maintenance::new(&cells),
            look_back,
            listener: Listener::new(&cells.shared),
            monitors: Monitors::new(&cells.shared),
            numberings: Numberings::new(&cells),
            capacity: Capacity::new(&cells),
            cells,
            tasks,
            healer,
            reconciler,
            copier,
        })
    }

    /// Sets, once, the lookup of the functions that calls name. Without it, every call is refused.
    pub fn set_functions(&self, functions: Functions) {
        self.shared.functions.get_or_init(|| functions);
    }

    /// Takes on the roles of a newly committed state. `incarnation` is this process's: while the state names
    /// another one, this node holds no role (rule R2).
    pub fn follow(&self, state: Arc<ClusterState>, incarnation: Incarnation) {
        self.router.receipts.incarnation.store(incarnation, std::sync::atomic::Ordering::Relaxed);
        self.look_back.follow(&state);
        self.capacity.follow(&state);
        self.listener.begin_change(&state, incarnation);
        self.roles.follow(Arc::clone(&state), incarnation);
        self.numberings.follow(&state, incarnation);
        self.listener.end_change();
    }

    /// Waits until [`Plane::follow`] can take this state without breaking the order of a pipeline.
    pub async fn prepare_to_follow(&self, state: &ClusterState) {
        if self.roles.end_sole_order(state) {
            // After a time-out the clients of these writes have an error.
            self.driver().wait_for_log().await;
        }
    }

    /// Waits until this node's store has every acknowledged write of the partitions that it serves.
    ///
    /// # Errors
    /// A transaction stays unfinished.
    pub async fn settle_shares(&self) -> Result<(), Failure> {
        self.walker.settle(&self.cells.serving()).await
    }

    /// Returns the memory for this node's requests.
    pub fn pool(&self) -> &Arc<caskade_base::pool::Pool> {
        &self.shared.pool
    }

    /// Sets whether forwarded writes of strings get a receipt, so that they can be repeated.
    pub fn repeat_writes(&self, repeats: bool) {
        self.router.receipts.repeats_writes.store(repeats, std::sync::atomic::Ordering::Relaxed);
    }

    /// Sets whether all reads may be stale while a cluster of at most two data nodes gives this one no lease.
    pub fn allow_stale_reads_in_pair(&self, allows: bool) {
        self.committer.reader.is_stale_in_pair.store(allows, Ordering::Relaxed);
    }

    /// Returns whether all clients get stale reads now (rule R11).
    #[inline]
    pub fn reads_stale(&self) -> bool {
        self.committer.reader.reads_stale()
    }

    /// Returns whether the last followed state is to be followed again: the disk had no room to adopt all of
    /// it.
    pub fn follows_again(&self) -> bool {
        self.roles.follows_again()
    }

    /// Prepares a planned stop: stops serving all partitions, and waits at most `timeout` for pending writes.
    pub async fn stop_all(&self, timeout: Duration) {
        self.roles.stop_all(timeout).await;
    }

    /// Returns the committed state that this node has applied.
    pub fn state(&self) -> Arc<ClusterState> {
        self.shared.state()
    }

    /// Returns the store.
    pub fn engine(&self) -> &Store {
        &self.shared.engine
    }

    /// Returns statistics of the store, in which only the keys of clients count as live.
    pub fn store_stats(&self) -> EngineStats {
        EngineStats { live_keys: self.engine().client_keys(), ..self.engine().stats() }
    }

    /// Returns the limits with which the node started.
    pub fn limits(&self) -> &DataLimits {
        &self.shared.limits
    }

    /// Takes the request time-out, the rates, the interval of repairs and the marks of the disk from
    /// `limits`. The other limits stay.
    pub fn change_limits(&self, limits: &DataLimits) {
        self.shared.live.set(limits);
        self.shared.disks.set_marks((limits.disk_low, limits.disk_minimum));
    }

    /// Ends the waits of all background work for its budget, after a change of that budget's rate.
    pub fn release_background_work(&self) {
        self.shared.engine.budget().whole().release_waiters();
        self.shared.live.end_pauses();
    }

    /// Returns the rate budget of copies and verifications.
    pub fn copies_budget(&self) -> &Budget {
        &self.shared.background
    }

    /// Takes the pacer's limit of copies, at a steady interval. Returns the bytes a second that the copies
    /// which restore redundancy need in the budget of all background work.
    pub fn limit_restoring(&self, limit: Option<u64>) -> u64 {
        self.reconciler.pace.limit_restoring(limit)
    }

    /// Returns this node's part in keeping each write on several disks.
    pub fn redundancy(&self) -> &Redundancy {
        &self.shared.redundancy
    }

    /// Returns the standing of this node's copies in a topology log that it has given up.
    pub fn standing(&self) -> Option<&Standing> {
        self.shared.standing.as_ref()
    }

    /// Returns the standing to keep before this node gives up the topology log with this state.
    pub fn standing_in(&self, state: &ClusterState) -> Option<Standing> {
        self.roles.standing_in(state)
    }

    /// Returns this node's lease.
    pub fn lease(&self) -> &OwnLease {
        &self.shared.lease
    }

    /// Returns whether this node may answer as a primary now.
    #[inline]
    pub fn has_lease(&self) -> bool {
        self.shared.lease.is_held()
    }

    /// Returns the times that were left of the lease when it was extended, since the start.
    pub fn lease_margins(&self) -> Durations {
        self.shared.lease.margins()
    }

    /// Returns the times from ordering a write to its last acknowledgement, of a sample since the start.
    pub fn replication_times(&self) -> Durations {
        self.shared.ack_times.durations()
    }

    /// Returns the commands that this node records, and the monitors that it serves.
    #[inline]
    pub fn monitors(&self) -> &Arc<Monitors> {
        &self.monitors
    }

    /// Returns the numbering of the databases.
    pub fn numberings(&self) -> &Numberings {
        &self.numberings
    }

    /// Returns the numbering that this node has applied, and its users.
    pub fn directory(&self) -> &Arc<Directory> {
        &self.shared.databases
    }

    /// Returns the limits of the databases.
    pub fn capacity(&self) -> &Arc<Capacity> {
        &self.capacity
    }

    /// Returns the part that serves blocked clients.
    #[inline]
    pub fn blocking(&self) -> &Blocking {
        &self.blocking
    }

    /// Returns the front ends of all nodes.
    pub fn front_ends(&self) -> &FrontEnds {
        &self.front_ends
    }

    /// Returns the driver of the transactions that enter at this node.
    pub fn driver(&self) -> Driver {
        Driver::of(&self.committer)
    }

    /// Returns whether the store failed a write: the node must not stay in any in-sync set (rule R8).
    pub fn store_failed(&self) -> bool {
        self.cells.store_failed()
    }

    /// Returns whether the store works, and its disk takes new data.
    pub fn can_write(&self) -> bool {
        !self.store_failed() && matches!(self.shared.disks.own_state(), DiskState::Ok | DiskState::Low)
    }

    /// Returns whether this node is the primary of a partition whose last writes it has yet to collect.
    pub fn is_recovering(&self) -> bool {
        self.cells.is_recovering()
    }

    /// Returns the partitions that this node serves now.
    pub fn serving(&self) -> Vec<Partition> {
        self.cells.serving()
    }

    /// Returns the bytes of pending writes and waiting requests, and the number of waiting requests.
    pub fn in_flight(&self) -> (u64, usize) {
        self.shared.in_flight.counts()
    }

    /// Returns the keys of the transactions that this node has rolled back after a loss of data.
    pub fn rolled_back(&self) -> Option<caskade_api::RolledBack> {
        self.shared.roll_backs.shown(self.shared.host.monotonic_ms())
    }

    /// Removes and returns the queued notices.
    pub fn take_notices(&self) -> Vec<Notice> {
        let mut notices = self.shared.notices.take();
        // The disk and the store report without a committed state.
        for notice in &mut notices {
            notice.message = self.state().with_name_of(notice.node, &notice.message);
        }
        notices
    }

    /// Returns the counters of rejected messages.
    pub fn refusals(&self) -> &Arc<Refusals> {
        &self.shared.refusals
    }

    /// Returns this node's estimate of cluster time, in milliseconds since 1970, which expiries are compared
    /// with. It never decreases while the node has a lease.
    pub fn cluster_ms(&self) -> u64 {
        self.shared.time.now_ms()
    }

    /// Returns the distance of Unix time, which clients see, from cluster time.
    pub fn correction(&self) -> Correction {
        self.shared.correction()
    }

    /// Returns by how many milliseconds this node's wall clock is ahead of the time that clients see; `None`
    /// while the node only guesses that time.
    pub fn clock_offset_ms(&self) -> Option<i64> {
        Some(self.shared.time.report().offset_ms?.saturating_sub(self.correction().ahead_ms))
    }

    /// Returns this node's estimate of cluster time.
    pub fn time(&self) -> &ClusterTime {
        &self.shared.time
    }

    /// Returns whether a restart of this process would remember cluster time: it has a record of this boot.
    pub fn has_recorded_time(&self) -> bool {
        self.shared.time.with_clock(|clock, _| !clock.is_guess() && !clock.lacks_record())
    }

    /// Returns this node's report about its clocks.
    pub fn time_report(&self) -> TimeReport {
        self.shared.time.report()
    }

    /// Starts an operation; never blocks. One that completes later sends its answer exactly once, or drops
    /// the sender: the outcome is then unknown.
    #[inline]
    pub fn submit(&self, operation: Operation) -> Ticket {
        self.committer.reader.submit(operation)
    }

    /// Starts an operation like [`Plane::submit`], but answers reads from this node's own copy while it has
    /// no lease.
    pub fn submit_stale(&self, operation: Operation) -> Ticket {
        self.committer.reader.submit_stale(operation)
    }

    /// Reads keys of any partitions at one moment, without a lock.
    ///
    /// # Errors
    /// A key cannot be read.
    pub fn read_together<'a>(
        &'a self,
        keys: &'a [Bytes],
        reading: Reading,
    ) -> BoxFuture<'a, Result<Together, Failure>> {
        let may_be_stale = reading.may_be_stale || self.reads_stale();
        Box::pin(self.committer.reader.read_together(keys, Reading { may_be_stale, ..reading }))
    }

    /// Begins to load those of the keys into the processor's cache whose primary this node is.
    /// `with_records`: the next operations read their keys.
    #[inline]
    pub fn prefetch(&self, keys: &[&[u8]], with_records: bool) {
        self.cells.prefetch(keys, with_records);
    }

    /// Returns the number of keys that this node, as their primary, found expired and removed or replaced
    /// since its start. A plain SET does not read the key, so it is not counted.
    pub fn expired_keys(&self) -> u64 {
        self.shared.expired_keys.load(Ordering::Relaxed)
    }

    /// Returns at most `count` of the hottest keys that this node is primary of, the hottest first.
    pub fn hot_keys(&self, count: usize) -> HotKeys {
        self.shared.heat.hottest(count, &self.shared.databases.present(), &self.shared.host)
    }

    /// Returns the data files of this node's store, the oldest first.
    pub fn data_files(&self) -> Vec<StoreFile> {
        let file = |file: DataFileStats| StoreFile {
            name: file.name,
            state: match (file.is_damaged, file.is_active) {
                (true, _) => "damaged",
                (_, true) => "active",
                _ => "complete",
            }
            .to_owned(),
            bytes: file.bytes,
            live_bytes: file.live_bytes,
            tombstone_bytes: file.tombstone_bytes,
        };
        self.shared.engine.data_files().into_iter().map(file).collect()
    }

    /// Returns load and size of the partitions that this node is primary of.
    pub fn partition_loads(&self) -> PartitionLoads {
        let (host, mut loads) = (&self.shared.host, PartitionLoads::default());
        let ops_per_s = self.shared.heat.by_partition(host);
        for partition in all_partitions() {
            let Some(write_age_ms) = self.cells.oldest_write_ms(partition) else { continue };
            let stats = self.shared.engine.partition_stats(partition);
            loads.partitions.push(partition);
            loads.keys.push(self.shared.engine.client_stats(partition).live_keys);
            loads.bytes.push(stats.live_bytes);
            loads.ops_per_s.push(ops_per_s.get(usize::from(partition)).copied().unwrap_or(0.0));
            loads.write_age_ms.push(write_age_ms);
        }
        loads
    }

    /// Returns this node's role for a partition, its number of keys and its digest; `None` if it has no copy.
    pub fn copy_of(&self, partition: Partition) -> Option<(&'static str, u64, u64)> {
        self.cells.copy_of(partition)
    }

    /// Returns the tasks of this node, and the merge of its store if one is running.
    pub fn report_tasks(&self) -> Vec<Task> {
        self.tasks.report(&self.shared)
    }

    /// Returns the board of these tasks.
    pub fn tasks(&self) -> &TaskBoard {
        &self.tasks
    }

    /// Returns the subscribers on this node.
    pub fn channels(&self) -> &Arc<Channels> {
        &self.shared.channels
    }

    /// Returns the memory of the state that clients leave between their requests.
    pub fn kept(&self) -> &Arc<Kept> {
        &self.shared.kept
    }

    /// Returns the clients of this node that cache values.
    #[inline]
    pub fn tracking(&self) -> &Arc<Tracking> {
        &self.shared.tracking
    }

    /// Listens to the changes on other nodes for the clients of this node that cache values. Call it after
    /// such a client or its prefixes were added.
    pub fn listen(&self) {
        self.listener.listen();
    }

    /// Notes that a client that caches values reads these keys next.
    pub fn note_reads(&self, keys: &[Bytes]) {
        self.listener.note_reads(keys);
    }

    /// Returns the events that subscribers are notified of.
    pub fn notifications(&self) -> &Notifications {
        &self.shared.notifications
    }

    /// Returns the part that answers what keys were.
    pub fn look_back(&self) -> &Arc<LookBack> {
        &self.look_back
    }

    /// Returns the part that takes and reads moments of the whole cluster.
    pub fn moments(&self) -> &Arc<Moments> {
        &self.moments
    }

    /// Returns the part that answers requests about many keys.
    pub fn walker(&self) -> &Walker {
        &self.walker
    }

    /// Returns whether a thread holds the lock of any partition. For tests.
    pub fn has_locked_partition(&self) -> bool {
        self.cells.has_locked_partition()
    }

    /// Lets all partitions write origins, as they do after a give-up (rule R32). For tests.
    pub fn assume_give_up(&self) {
        self.cells.shared.view.assume_give_up();
    }

    /// Returns the records of a partition that are newer than a version, from its primary.
    ///
    /// # Errors
    /// No node serves the partition, or a record is damaged.
    pub async fn changes(&self, query: ChangesQuery) -> Result<NewRecords, Failure> {
        self.walker.changes(query).await
    }

    /// Returns a page of live keys from a SCAN cursor on.
    ///
    /// # Errors
    /// No node serves the partition of the cursor.
    pub async fn scan(&self, cursor: u64, limit: usize) -> Result<ScanPage, Failure> {
        self.walker.scan(cursor, limit).await
    }

    /// Returns the SCAN cursors for a partition: the first one, and the one after the last.
    pub fn cursors_of(partition: Partition) -> (u64, u64) {
        Walker::cursors_of(partition)
    }

    /// Returns the free disk space of this node and of others.
    pub fn disks(&self) -> &Disks {
        &self.shared.disks
    }

    /// Returns the waits of this node for its own disk.
    pub fn disk_waits(&self) -> &DiskWaits {
        &self.shared.disk_waits
    }

    /// Samples these waits; one of `limit_ms` makes the disk overdue.
    pub fn sample_disk(&self, limit_ms: u64) -> Waited {
        let Shared { engine, disks, disk_waits, host, .. } = &*self.shared;
        // Appends to a full disk fail quickly, and add no bytes.
        let is_busy =
            (engine.waiting_bytes() > 0 || disks.lacks_descriptors()) && disks.own_state() != DiskState::Full;
        let waited =
            disk_waits.sample(is_busy.then(|| engine.appended_bytes()), host.monotonic_ms(), limit_ms);
        if waited.overdue_since_ms.is_some() && !is_busy && engine.sync_policy() == SyncPolicy::Always {
            // A node that has resigned receives no writes: its log must prove its speed with empty groups.
            engine.append(Vec::new(), drop);
        }
        waited
    }

    /// Answers the requests that have waited too long for a pending write.
    pub fn answer_overdue_writes(&self) {
        if self.in_flight().0 > 0 {
            self.maintenance.answer_overdue_writes();
        }
    }

    /// Returns whether another node proves that it is quick. Needs version 2 of the peer protocol.
    pub async fn probe(&self, node: NodeId) -> bool {
        self.shared.probe(node, 0).await
    }

    /// Notes whether another node reports an overdue disk. Returns whether that has changed.
    pub fn note_overdue(&self, node: NodeId, is_overdue: bool) -> bool {
        self.shared.probations.lock().note_overdue(node, is_overdue)
    }

    /// Returns whether another node reports an overdue disk.
    pub fn is_overdue(&self, node: NodeId) -> bool {
        self.shared.probations.lock().is_overdue(node)
    }

    /// Returns the memory of all nodes.
    pub fn memory(&self) -> &super::shared::Memory {
        &self.shared.memory
    }

    /// Returns the figures of this node's memory and of the copies that wait for it.
    pub fn pressure(&self) -> Pressure {
        Pressure { copies_without_room: self.shared.copies_without_room(), ..self.shared.memory.own() }
    }

    /// Lets the primaries of a simulation begin a new term at this sequence.
    pub fn renew_terms_at(&self, sequence: u64) {
        self.shared.renewed_at.store(sequence, Ordering::Relaxed);
    }

    /// Measures this node's disk, for as long as the node runs.
    pub async fn run_measurements(self: Arc<Self>) {
        self.shared.disks.run_measurements().await;
    }

    /// Returns whether the store was found damaged at its opening and is not healed yet.
    pub fn is_damaged(&self) -> bool {
        self.shared.damage.is_anywhere()
    }

    /// Returns the part that restores damaged records.
    pub fn healer(&self) -> &Arc<Healer> {
        &self.healer
    }

    /// Begins to compare all partitions that this node serves now with their copies. Returns `false` if such
    /// a comparison is running.
    pub fn begin_comparison(&self) -> bool {
        self.copier.begin_comparison()
    }

    /// Returns whether a comparison that [`Plane::begin_comparison`] has begun is running.
    pub fn is_comparing(&self) -> bool {
        self.copier.is_comparing()
    }

    /// Verifies the store's data files and restores damaged records, for as long as the node runs.
    pub async fn run_scrub(self: Arc<Self>) {
        self.healer.run_scrub().await;
    }

    /// Compares the in-sync copies of this node's partitions, for as long as the node runs.
    pub async fn run_repair(self: Arc<Self>) {
        self.copier.run_repair().await;
    }

    /// Does the periodic work on this node's partitions. `cleans`: also marks the clean ones.
    pub fn maintain(&self, cleans: bool) {
        self.maintenance.run(cleans);
        self.look_back.maintain();
        self.moments.maintain();
        let now_ms = self.shared.host.monotonic_ms();
        self.shared.frozen.end_censuses(|census| census.until_ms <= now_ms);
        self.copier.resume_replicas();
        self.reconciler.regain_history();
        self.reconciler.rejoiner.origins.remove_unneeded();
        self.copier.note_backlog();
        self.committer.finish_transactions();
        self.shared.damage.give_up_lost_files(&self.shared.engine, &self.shared.notices);
    }

    /// Reports returned nodes whose data of an older generation are merged.
    pub fn report_merged(&self) {
        self.reconciler.rejoiner.report_merged();
    }

    /// Returns the present rate limit of all copies from this node, bytes per second; 0: none.
    pub fn pace_bytes_per_s(&self) -> u64 {
        self.reconciler.pace.bytes_per_s()
    }

    /// Drops the data of partitions in which this node has held no role for `grace_ms`.
    pub fn drop_released(&self, grace_ms: u64) {
        self.cells.drop_released(grace_ms);
    }
}

#[cfg(any(test, feature = "internals"))]
pub(super) mod samples;
#[cfg(test)]
pub(super) mod tests;
