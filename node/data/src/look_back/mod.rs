//! Looks back: returns what keys were, from the history that this node's own store keeps.
//!
//! A replica that was away, or was copied to this node, lacks what had changed before it was complete. So
//! this module notes since when each copy has received every write. Invariant: that time is never too early.
//! A new period of a copy is noted on disk before the copy receives anything in it, and the time of its begin
//! only after the copy is in-sync. A crash between them makes the time later. All periods begin again
//! after a start on a store that may have lost records. While this node does not know cluster time, the
//! engine writes records without times, and lets its history begin again afterwards. A copy that has
//! inherited the history of its primary ([`heir`]) is complete since an earlier time.

mod heir;
mod pages;
mod returned;

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use caskade_api::{KeyHistory, KeyVersion};
use caskade_base::host::blocking;
use caskade_base::id::{Epoch, NodeId, Partition};
use caskade_base::mutation::{Mutation, planted};
use caskade_base::pool::{READ_COPIES, Share};
use caskade_base::sealed;
use caskade_cluster::state::events::Severity;
use caskade_cluster::state::{ClusterState, Replica, ReplicaRole};
use caskade_engine::history::HistoryLimits;
use caskade_engine::past::{ChangedKeys, ChangedPage, ChangedWalk, Spools};
use caskade_engine::replicated::Store;
use caskade_engine::slots::{PARTITIONS, partition_of};
use caskade_engine::spaces::is_internal;
use caskade_engine::{ReadError, Record, SyncPolicy, Version};
use caskade_kv::Failure;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::{Semaphore, oneshot};

use self::returned::{Returned, as_registered, registration_between};
use super::shared::Shared;
use crate::maintenance::survey::tree_in;
use crate::partition::DataBug;
use crate::shared::metadata::read_metadata;

/// Name of the engine's metadata entry with the periods.
const NAME: &str = "history";
/// First bytes of the entry. Epoch and time of each partition follow.
const MAGIC: [u8; 8] = *b"CASKHST1";
/// First bytes of the entry once a copy has inherited, which needs protocol 2. Each partition has
/// [`Period::store_ms`] as a third number.
const MAGIC_INHERITED: [u8; 8] = *b"CASKHST2";
/// Time of a copy that is not complete yet.
const NOT_YET: u64 = u64::MAX;
/// Time of a copy that is complete: it begins when this node knows cluster time.
const AT_ONCE: u64 = u64::MAX - 1;
/// Lookups that read the disk at one time; more wait.
const LOOKUPS_MAX: usize = 2;
/// Upper bound of the walks over changed keys that are kept for their next pages; the oldest is dropped.
const WALKS_MAX: usize = 8;
/// Time for which a walk is kept for its next page.
const WALK_KEPT_MS: u64 = 60_000;

/// A time in which a copy receives every write.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Period {
    /// [`Replica::syncing_since`] of the copy.
    begun: Epoch,
    /// Cluster time from which on the copy has every change.
    since_ms: u64,
    /// Time since which the store's history was complete when the copy inherited one; 0: it has not. While
    /// the store keeps this time, it has lost nothing of the inheritance but the files that it removed.
    store_ms: u64,
}

impl Period {
    /// Returns the time from which on the copy has every change, if its store has since `store_ms`.
    fn complete_since_ms(&self, store_ms: u64) -> Option<u64> {
        let lost_ms = if store_ms == self.store_ms { 0 } else { store_ms };
        (self.since_ms < AT_ONCE).then_some(self.since_ms.max(lost_ms))
    }

    /// Follows the committed state of the copy; returns whether the period is a new one, which must be noted
    /// before the copy receives anything. `now_ms`: cluster time, if it is known.
    fn follow(&mut self, replica: &Replica, now_ms: Option<u64>) -> bool {
        if replica.role == ReplicaRole::Away {
            return false;
        }
        let is_new = self.begun != replica.syncing_since && !replica.complete;
        if is_new {
            (self.since_ms, self.store_ms) = (NOT_YET, 0);
        }
        self.begun = replica.syncing_since;
        if replica.role == ReplicaRole::InSync && self.since_ms == NOT_YET {
            self.since_ms = now_ms.unwrap_or(AT_ONCE);
        }
        is_new
    }
}

/// The periods of all partitions.
#[derive(Default)]
struct Periods {
    of: Vec<Period>,
    /// Whether the disk has other ones.
    is_unsaved: bool,
    /// Whether the disk lacks a period that a primary has changed: it is noted before the next state.
    is_urgent: bool,
    /// Whether this process has noted the begin of the store's history on disk.
    has_saved_store: bool,
    /// Whether this process has known cluster time.
    has_begun: bool,
    /// Whether the store may have lost records since the former process.
    has_lost: bool,
    returned: Returned,
    /// Their metadata entry, as the disk has it.
    saved_bases: Option<Vec<u8>>,
}

impl Periods {
    /// Begins the periods that waited for cluster time. All begin again if the store may have lost records.
    fn begin(&mut self, now_ms: u64) {
        if self.has_begun {
            return;
        }
        self.has_begun = true;
        let begins = |since_ms| since_ms == AT_ONCE || self.has_lost && since_ms != NOT_YET;
        for period in self.of.iter_mut().filter(|period| begins(period.since_ms)) {
            (period.since_ms, period.store_ms) = (now_ms, 0);
            self.is_unsaved = true;
        }
        if self.has_lost {
            self.returned = Returned::default();
        }
    }
}

/// Returns the periods of the metadata entry; `None` if it is damaged.
fn decode(bytes: &[u8]) -> Option<Vec<Period>> {
    let period = |numbers: &[u64]| match *numbers {
        [begun, since_ms] => Some(Period { begun, since_ms, store_ms: 0 }),
        [begun, since_ms, store_ms] => Some(Period { begun, since_ms, store_ms }),
        _ => None,
    };
    [(MAGIC, 2), (MAGIC_INHERITED, 3)].into_iter().find_map(|(magic, each)| {
        sealed::decode_numbers(magic, bytes, each * usize::from(PARTITIONS))?
            .chunks(each)
            .map(period)
            .collect()
    })
}

fn encode(periods: &[Period]) -> Vec<u8> {
    let has_inherited = periods.iter().any(|period| period.store_ms != 0);
    let (magic, each) = if has_inherited { (MAGIC_INHERITED, 3) } else { (MAGIC, 2) };
    let of = |period: &Period| [period.begun, period.since_ms, period.store_ms].into_iter().take(each);
    sealed::encode_numbers(magic, periods.iter().flat_map(of))
}

/// Returns the limits of the history that the settings give under a committed state.
type ConfiguredLimits = Box<dyn Fn(&ClusterState) -> HistoryLimits + Send + Sync>;

/// The part of the data plane that looks back.
pub struct LookBack {
    shared: Arc<Shared>,
    periods: Mutex<Periods>,
    lookups: Semaphore,
    /// Permits of the lookups for inheritances, which never make a client wait.
    inheritances: Semaphore,
    /// Walks that have a next page, newest first, each with the monotonic time of its last page.
    walks: Mutex<VecDeque<(u64, ChangedWalk)>>,
    /// The former records that were sorted ahead for them, and for inheritances.
    pub(super) spools: Arc<Spools>,
    /// [`HistoryStatus::given_up_bytes`](caskade_engine::history::HistoryStatus::given_up_bytes) that was
    /// reported.
    reported_bytes: Mutex<u64>,
    /// The settings, until limits are set or this node is a member.
    configured: Mutex<Option<ConfiguredLimits>>,
    /// Members that were reported to keep no history.
    without_history: Mutex<BTreeSet<NodeId>>,
}

impl LookBack {
    /// Creates it with the periods that were noted last. `is_damaged`: the store was found damaged.
    pub(super) fn new(shared: &Arc<Shared>, is_damaged: bool) -> Self {
        let noted = read_metadata(&shared.engine, NAME, decode).unwrap_or_else(|error| {
            tracing::warn!(%error, "cannot read the times of the history; it begins again now");
            None
        });
        let none = || vec![Period { since_ms: NOT_YET, ..Period::default() }; PARTITIONS.into()];
        let of = noted.unwrap_or_else(none);
        let saved_bases = shared.engine.read_metadata(returned::NAME).unwrap_or_default();
        let returned = Returned::decode(saved_bases.as_deref().unwrap_or_default(), &of);
        shared.engine.set_clock(clock_of(shared));
        // With weaker sync, a reboot may have taken records that were not synced.
        let has_rebooted = shared.time.with_clock(|clock, _| clock.is_guess());
        let has_lost = is_damaged || has_rebooted && shared.engine.sync_policy() != SyncPolicy::Always;
        Self {
            shared: Arc::clone(shared),
            periods: Mutex::new(Periods { of, has_lost, returned, saved_bases, ..Periods::default() }),
            lookups: Semaphore::new(LOOKUPS_MAX),
            inheritances: Semaphore::new(LOOKUPS_MAX),
            walks: Mutex::default(),
            spools: Arc::new(Spools::new(tree_in)),
            reported_bytes: Mutex::default(),
            configured: Mutex::default(),
            without_history: Mutex::default(),
        }
    }

    /// Lets a node that joins begin its history by its settings. The front end applies them only after the
    /// first records have arrived, and those must keep their times.
    pub fn begin_by(&self, limits: impl Fn(&ClusterState) -> HistoryLimits + Send + Sync + 'static) {
        *self.configured.lock() = Some(Box::new(limits));
    }

    /// Lets a history begin that waits for cluster time. Call it before the first client writes.
    pub fn begin(&self) {
        drop(self.begun_periods());
        // The store's own time begins when its status is read.
        self.shared.engine.history();
    }

    /// Returns the limits of the history.
    pub fn limits(&self) -> HistoryLimits {
        self.shared.engine.history().limits
    }

    /// Changes the limits of the history.
    pub fn set_limits(&self, limits: HistoryLimits) {
        self.configured.lock().take();
        // Under this lock, because `save` stores the present limits again.
        let periods = self.periods.lock();
        self.store_limits(limits);
        drop(periods);
        self.follow(&self.shared.state());
    }

    fn store_limits(&self, limits: HistoryLimits) {
        if let Err(error) = blocking(|| self.shared.engine.set_history(limits)) {
            tracing::warn!(%error, "cannot note the limits of the history: they hold until this node stops");
        }
    }

    /// Notes in which periods the copies of this node are by this state. Call it before the copies receive
    /// anything under it.
    pub(super) fn follow(&self, state: &ClusterState) {
        let configured = self.configured.lock().take_if(|_| state.member(self.shared.node).is_some());
        if let Some(limits) = configured.map(|configured| configured(state))
            && limits.keep_ms > 0
            && self.limits().keep_ms == 0
            && !DataBug::HistoryAwaitsClients.is_planted()
        {
            self.store_limits(limits);
        }
        if self.limits().keep_ms == 0 {
            return;
        }
        let now_ms = known_ms(&self.shared);
        let mut periods = self.periods.lock();
        let before = periods.of.clone();
        let mut has_new = false;
        let Periods { of, returned, .. } = &mut *periods;
        let keeps_past =
            DataBug::ReturnedCopyKeepsPast.is_planted() || DataBug::ClaimsUncomparedPast.is_planted();
        let absences = state.absences();
        // A node follows no state between its registration and the check of its directory.
        let registration = registration_between(&self.shared.state(), state, self.shared.node);
        for ((partition, entry), period) in state.partitions().zip(of) {
            let Some(replica) = entry.replica(self.shared.node) else { continue };
            let digest = || self.shared.engine.partition_stats(partition).digest;
            let highest = || self.shared.engine.partition_stats(partition).highest_version;
            let presumed =
                returned.presume(partition, replica, absences.is_base(partition, self.shared.node), highest);
            for replica in as_registered(replica, registration).iter().chain([&presumed]) {
                has_new |= match keeps_past {
                    false => returned.follow((partition, period), replica, now_ms, || (digest(), highest())),
                    true => period.follow(replica, now_ms),
                };
            }
        }
        periods.is_unsaved |= periods.of != before;
        // The state may make an heir the only copy that has the history.
        if has_new || periods.is_urgent {
            self.save(&mut periods);
        }
        // The coordinator may promote a complete copy, and this process may end before it learns of that.
        if periods.saved_bases.is_some() || has_new && !DataBug::BaseForgetsPast.is_planted() {
            self.save_bases(&mut periods);
        }
        // With the former periods, the next process would claim changes that a copy has missed.
        if has_new
            && periods.is_unsaved
            && let Err(error) = blocking(|| self.shared.engine.remove_metadata(NAME))
        {
            tracing::error!(%error, "cannot remove outdated times of the history; after a restart an undo \
                may miss changes; check the disk");
        }
    }

    /// Notes the former periods of the bases on disk, because a promotion may commit after this process ends.
    pub(super) fn prepare_promotion(&self) {
        if !DataBug::BaseForgetsPast.is_planted() {
            self.save_bases(&mut self.periods.lock());
        }
    }

    fn save_bases(&self, periods: &mut Periods) {
        let bases = periods.returned.encode(&periods.of);
        if bases == periods.saved_bases {
            return;
        }
        // A promoted base has its period back, and leaves the entry.
        if periods.is_unsaved {
            self.save(periods);
        }
        let saved = blocking(|| match &bases {
            Some(bytes) => self.shared.engine.write_metadata(returned::NAME, bytes),
            None => self.shared.engine.remove_metadata(returned::NAME),
        });
        match saved {
            Ok(()) => periods.saved_bases = bases,
            Err(error) => tracing::warn!(%error, "cannot note since when the returned copies are complete"),
        }
    }

    fn save(&self, periods: &mut Periods) {
        // An inherited period counts only with the begin of the store's history. If that has waited for
        // cluster time, the engine would note it only at its next maintenance.
        let has_inherited = periods.of.iter().any(|period| period.store_ms != 0);
        if periods.is_urgent
            && has_inherited
            && !std::mem::replace(&mut periods.has_saved_store, true)
            && !DataBug::InheritsWithoutStoreTime.is_planted()
        {
            self.store_limits(self.limits());
        }
        match blocking(|| self.shared.engine.write_metadata(NAME, &encode(&periods.of))) {
            Ok(()) => (periods.is_unsaved, periods.is_urgent) = (false, false),
            Err(error) => tracing::warn!(%error, "cannot note since when the copies are complete"),
        }
    }

    /// Does the periodic work: notes the periods, and reports history that was given up for lack of space.
    pub(super) fn maintain(&self) {
        let mut periods = self.begun_periods();
        if periods.is_unsaved {
            self.save(&mut periods);
        }
        drop(periods);
        let monotonic_ms = self.shared.host.monotonic_ms();
        self.walks.lock().retain(|(used_ms, _)| monotonic_ms < used_ms + WALK_KEPT_MS);
        self.spools.age(self.shared.engine.is_space_low());
        let given_up = self.shared.engine.history().given_up_bytes;
        let mut reported = self.reported_bytes.lock();
        if given_up > *reported {
            let message = format!(
                "node {} removed {} MiB of the history of keys: its disk is low on space, or was damaged",
                self.shared.name_of(self.shared.node),
                (given_up - *reported) >> 20
            );
            *reported = given_up;
            self.shared.report(Severity::Warning, self.shared.node, message);
        }
    }

    /// Returns the cluster time from which on this node knows every change of a partition; `None` if it has
    /// no complete copy or keeps no history.
    pub fn complete_since_ms(&self, partition: Partition) -> Option<u64> {
        let view = self.shared.view.load();
        // Before this process is registered, the state may not show that the copy misses writes.
        view.takes_part?;
        let replica = view.state.partition(partition)?.replica(self.shared.node)?;
        let period = self.period(partition)?;
        let is_known = replica.role == ReplicaRole::InSync && period.begun == replica.syncing_since;
        self.claim_of(&period).filter(|_| is_known)
    }

    /// Returns whether a reassembly would end the history of a partition. `fetches`: the copy has missed
    /// writes.
    pub(super) fn ends_at_promotion(&self, partition: Partition, fetches: bool) -> bool {
        let stats = self.shared.engine.partition_stats(partition);
        let is_unchanged =
            || self.periods.lock().returned.is_unchanged(partition, stats.digest, stats.highest_version);
        self.shared.engine.keeps_history() && (fetches || !is_unchanged())
    }

    /// Returns the time at which the store has begun its history again, and the copies that were complete
    /// earlier. Returns `None` if there are none, or if their earlier changes would be removed by now.
    pub(super) fn lost(&self) -> Option<(u64, Vec<Partition>)> {
        let engine = &self.shared.engine;
        let history = engine.history();
        let store_ms = history
            .complete_since_ms
            .filter(|it| *it > engine.history_removed_ms() && !engine.is_space_low())?;
        known_ms(&self.shared).filter(|now_ms| *now_ms < store_ms.saturating_add(history.limits.keep_ms))?;
        let state = self.shared.state();
        let periods = self.periods.lock();
        let has_lost = |partition: &Partition| {
            let period = periods.of[usize::from(*partition)];
            period.store_ms != store_ms && (period.since_ms < store_ms || periods.has_lost)
        };
        let lost = Vec::from_iter(
            state.replicas_on(self.shared.node).map(|(partition, _)| partition).filter(has_lost),
        );
        (!lost.is_empty()).then_some((store_ms, lost))
    }

    /// Returns the time from which on the store still has every change of a period.
    fn claim_of(&self, period: &Period) -> Option<u64> {
        let since_ms = period.complete_since_ms(self.shared.engine.history().complete_since_ms?)?;
        let removed_ms = self.shared.engine.history_removed_ms();
        if planted(Mutation::HistoryEndsAtLimit) && removed_ms > 0 {
            return Some(self.shared.time.now_ms());
        }
        if DataBug::ClaimsRemovedInheritance.is_planted() {
            return Some(since_ms);
        }
        Some(since_ms.max(removed_ms))
    }

    /// Returns whether a history is kept, and cluster time is not known yet. Until then this node can pass no
    /// history on, and a write of its own would end the one that it has. Its first lease brings the time.
    pub(super) fn awaits_time(&self) -> bool {
        self.shared.engine.keeps_history()
            && known_ms(&self.shared).is_none()
            && !DataBug::CopiesWithoutTime.is_planted()
    }

    /// Locks the periods. They begin if cluster time is known by now.
    fn begun_periods(&self) -> MutexGuard<'_, Periods> {
        let now_ms = known_ms(&self.shared);
        let mut periods = self.periods.lock();
        if let Some(now_ms) = now_ms {
            periods.begin(now_ms);
        }
        periods
    }

    /// Returns the period of a copy; `None` before this process has known cluster time.
    fn period(&self, partition: Partition) -> Option<Period> {
        let periods = self.begun_periods();
        periods.of.get(usize::from(partition)).filter(|_| periods.has_begun).copied()
    }

    /// Reports once that a member receives copies without their history.
    pub(super) fn report_without_history(&self, node: NodeId) {
        let (state, mut reported) = (self.shared.state(), self.without_history.lock());
        reported.retain(|node| state.member(*node).is_some());
        if reported.insert(node) {
            let message = format!(
                "node {} keeps no history, but node {} does: keys cannot be set back once all their copies \
                 are on nodes without one; set history_keep_s on all nodes (caskctl config set --all)",
                self.shared.name_of(node),
                self.shared.name_of(self.shared.node)
            );
            self.shared.report(Severity::Warning, node, message);
        }
    }

    /// Runs a lookup for an inheritance. It blocks the calling task, so that a simulation can run it.
    pub(super) async fn read<T>(&self, read: impl FnOnce(&Store) -> T) -> T {
        let _permit = self.inheritances.acquire().await;
        blocking(|| read(&self.shared.engine))
    }

    /// Returns the versions of a key that this node has.
    ///
    /// # Errors
    /// The disk failed.
    pub async fn versions(self: Arc<Self>, key: Bytes) -> Result<KeyHistory, Failure> {
        let complete_since_ms = self.complete_since_ms(partition_of(&key));
        let versions = self.look_up_key(key, |engine, key| engine.versions_of(key)).await?;
        let version = |version: caskade_engine::past::KeyVersion| KeyVersion {
            version: version.version,
            written_ms: version.written_ms,
            bytes: version.bytes,
            is_deletion: version.is_deletion,
        };
        Ok(KeyHistory { complete_since_ms, versions: versions.into_iter().map(version).collect() })
    }

    /// Returns a version of a key, if this node has it.
    ///
    /// # Errors
    /// The record is damaged, or the disk failed.
    pub async fn record(self: Arc<Self>, key: Bytes, version: Version) -> Result<Option<Record>, Failure> {
        self.look_up_key(key, move |engine, key| engine.read_past(key, version)).await
    }

    /// Returns keys that have changed in a time, and the time from which on the answer is complete.
    ///
    /// # Errors
    /// A record is damaged, or the disk failed.
    pub async fn changed(
        self: Arc<Self>,
        partition: Partition,
        question: ChangedKeys,
    ) -> Result<(Option<u64>, ChangedPage), Failure> {
        let (since_ms, page, _) = self.changed_and_later(partition, question).await?;
        Ok((since_ms, page))
    }

    /// Returns keys like [`Self::changed`], and those that it leaves out because of a later change.
    pub async fn changed_and_later(
        self: Arc<Self>,
        partition: Partition,
        question: ChangedKeys,
    ) -> Result<(Option<u64>, ChangedPage, Vec<Bytes>), Failure> {
        // Read first, too: a copy that becomes complete meanwhile may have lacked records at first.
        let before_ms = self.complete_since_ms(partition);
        let mut walk = self.take_walk(partition, &question).unwrap_or_default();
        walk.expect(self.asked_with(partition), &self.spools);
        let page = self.look_up(move |shared| {
            shared.engine.walk_changed_keys(partition, &question, &mut walk).map(|page| (page, walk))
        });
        let (mut page, mut walk) = page.await?;
        let mut later = walk.take_later();
        later.retain(|key| !is_internal(key));
        if page.next.is_some() && before_ms.is_some() {
            let mut walks = self.walks.lock();
            walks.push_front((self.shared.host.monotonic_ms(), walk));
            walks.truncate(WALKS_MAX);
        }
        page.keys.retain(|changed| !is_internal(&changed.key));
        // Read last: what a merge removed during the lookup makes the time later.
        let since_ms = before_ms.zip(self.complete_since_ms(partition));
        Ok((since_ms.map(|(before_ms, after_ms)| before_ms.max(after_ms)), page, later))
    }

    /// Returns the partitions about which an undo is likely to ask this node, if it asks about this one. It
    /// asks primaries first.
    fn asked_with(&self, partition: Partition) -> Vec<Partition> {
        let (state, node) = (self.shared.state(), self.shared.node);
        let is_primary = |partition| state.primary(partition) == Some(node);
        let held = state.replicas_on(node).map(|(partition, _)| partition);
        held.filter(|other| is_primary(*other) == is_primary(partition)).collect()
    }

    /// Removes and returns the walk that a question continues.
    fn take_walk(&self, partition: Partition, question: &ChangedKeys) -> Option<ChangedWalk> {
        let mut walks = self.walks.lock();
        let index = walks.iter().position(|(_, walk)| walk.continues_with(partition, question))?;
        walks.remove(index).map(|(_, walk)| walk)
    }

    /// Looks the past of a key up, and counts the memory of records like its present one meanwhile.
    async fn look_up_key<T: Send + 'static>(
        self: &Arc<Self>,
        key: Bytes,
        look_up: impl FnOnce(&Store, &[u8]) -> Result<T, ReadError> + Send + 'static,
    ) -> Result<T, Failure> {
        self.look_up(move |shared| {
            let bytes = shared.memory.scan_bytes() + READ_COPIES * shared.engine.record_bytes(&key);
            let _memory = shared.pool.count(Share::Peers, bytes);
            look_up(&shared.engine, &key)
        })
        .await
    }

    /// Runs a lookup on a thread that may block.
    async fn look_up<T: Send + 'static>(
        self: &Arc<Self>,
        look_up: impl FnOnce(&Shared) -> Result<T, ReadError> + Send + 'static,
    ) -> Result<T, Failure> {
        let _permit = self.lookups.acquire().await;
        let shared = Arc::clone(&self.shared);
        let (sender, found) = oneshot::channel();
        self.shared.host.spawn_reader(move || drop(sender.send(look_up(&shared))));
        let found =
            found.await.map_err(|_| Failure::Refused("the lookup failed; try it again".to_owned()))?;
        found.map_err(|error| match error {
            ReadError::Damaged { .. } => Failure::Damaged(error.to_string()),
            ReadError::Io(_) => Failure::Refused(error.to_string()),
        })
    }
}

/// Returns cluster time; `None` while this node only guesses it.
fn known_ms(shared: &Shared) -> Option<u64> {
    shared.time.with_clock(|clock, monotonic_ms| (!clock.is_guess()).then(|| clock.now_ms(monotonic_ms)))
}

/// Returns the clock of the history: cluster time, and the last reading after this node has stopped.
fn clock_of(shared: &Arc<Shared>) -> impl Fn() -> Option<u64> + Send + Sync + 'static {
    let (shared, last_ms) = (Arc::downgrade(shared), Mutex::new(None));
    move || {
        let mut last_ms = last_ms.lock();
        if let Some(shared) = shared.upgrade() {
            *last_ms = known_ms(&shared);
        }
        *last_ms
    }
}

#[cfg(test)]
mod tests {
    use caskade_cluster::state::samples::node;

    use super::*;

    pub(super) fn replica(role: ReplicaRole, syncing_since: Epoch, complete: bool) -> Replica {
        let node = node(1);
        Replica { node, role, assigned: 1, syncing_since, stand_in: None, complete, unmerged: None }
    }

    #[test]
    fn history_of_a_copy_begins_when_it_is_in_sync_and_outlives_a_restart_without_missed_writes() {
        use ReplicaRole::{Away, InSync, Syncing};
        let mut period = Period::default();
        for (role, begun, complete, now_ms, is_new, since_ms) in [
            (Syncing, 3, false, 10, true, NOT_YET),
            (InSync, 3, false, 20, false, 20),
            (InSync, 3, false, 30, false, 20),
            // It restarted, and no write passed it by.
            (Syncing, 5, true, 40, false, 20),
            (InSync, 5, false, 50, false, 20),
            (Away, 5, false, 60, false, 20),
            (Syncing, 7, false, 70, true, NOT_YET),
            // It restarted before it was in-sync again.
            (Syncing, 8, false, 80, true, NOT_YET),
            (InSync, 8, false, 90, false, 90),
            // A state was missed.
            (InSync, 9, false, 99, true, 99),
        ] {
            assert_eq!(period.follow(&replica(role, begun, complete), Some(now_ms)), is_new, "at {now_ms}");
            assert_eq!(period, Period { begun, since_ms, store_ms: 0 }, "at {now_ms}");
        }
    }

    #[test]
    fn inherited_time_holds_until_the_store_loses_something_and_is_noted_in_a_layout_of_its_own() {
        let heir = Period { begun: 3, since_ms: 100, store_ms: 500 };
        assert_eq!([500, 501].map(|store_ms| heir.complete_since_ms(store_ms)), [Some(100), Some(501)]);
        let plain = Period { store_ms: 0, ..heir };
        assert_eq!([50, 500].map(|store_ms| plain.complete_since_ms(store_ms)), [Some(100), Some(500)]);
        let mut periods = vec![plain; PARTITIONS.into()];
        for magic in [MAGIC, MAGIC_INHERITED] {
            assert!(encode(&periods).starts_with(&magic));
            assert_eq!(decode(&encode(&periods)).as_ref(), Some(&periods));
            periods[7] = heir;
        }
    }

    #[test]
    fn copies_that_became_in_sync_before_cluster_time_was_known_are_complete_from_then_on() {
        let mut period = Period { begun: 3, since_ms: NOT_YET, store_ms: 0 };
        assert!(!period.follow(&replica(ReplicaRole::InSync, 3, true), None));
        let since = [700, NOT_YET, period.since_ms];
        for (has_lost, expected) in [(false, [700, NOT_YET, 9_000]), (true, [9_000, NOT_YET, 9_000])] {
            let of = since.map(|since_ms| Period { begun: 3, since_ms, store_ms: 0 }).to_vec();
            let mut periods = Periods { of, has_lost, ..Periods::default() };
            periods.begin(9_000);
            periods.begin(10_000);
            assert_eq!(periods.of.iter().map(|period| period.since_ms).collect::<Vec<_>>(), expected);
            assert!(periods.has_begun && periods.is_unsaved);
        }
    }
}
