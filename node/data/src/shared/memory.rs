//! The state of this node's memory by measurement, and that of other nodes by their reports.
//!
//! Only *lasting* memory counts towards a state: all but that of the requests. These get the rest as their
//! [pool](caskade_base::pool). The pool must stay large enough to rewrite the largest value, so a node
//! that has a large value is full earlier.
//!
//! A primary refuses a write that adds data while its own memory or that of a follower is full. Deleted keys
//! leave free places in the index, which the system still counts. These count as room, short of the critical
//! mark, so that writes resume after deletions.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use caskade_api::pressure::{MemoryState, MemoryUses, Pressure};
use caskade_base::id::NodeId;
use caskade_base::pool::Pool;
use caskade_base::pool::kept::Kept;
use caskade_cluster::state::ClusterState;
use caskade_cluster::state::events::Severity;
use caskade_engine::replicated::Store;
use caskade_kv::collection::PageCache;
use parking_lot::Mutex;
use tokio::time::Instant;

use super::notices::Notices;

/// Bytes of a place in the index.
const PLACE_BYTES: u64 = 27;
/// Bytes by which a record is expected to change the lasting memory.
const RECORD_BYTES: u64 = 37;
/// Bytes that the engine reads from a file at a time.
const SCAN_BYTES: usize = 1 << 20;
/// Percentage of the limit for the lasting memory and the pool. The rest is for the allocator's waste.
const USABLE_PERCENT: u64 = 90;
/// Percentage and bytes that the pool has at least, so that a full node still reads and deletes.
const POOL_PERCENT_MIN: u64 = 8;
const POOL_BYTES_MIN: u64 = 4 << 20;
/// Part of the pool's size that the decoded pages of collections may have.
const CACHE_PARTS: u64 = 32;
/// Size of a pool that can read a value or change its expiry, as a multiple of the value.
const VALUE_COPIES: u64 = 4;
/// Upper bound of that size in percent. A value that needs more was accepted under a higher limit. A full
/// node cannot change the expiry of such a value.
const VALUE_PERCENT_MAX: u64 = 64;
/// Percentage down to which caches evict while keys arrive slowly, and its lower bound while they do not.
const CACHES_PERCENT: u64 = 60;
const CACHES_PERCENT_MIN: u64 = 30;
/// Time for which the tombstone of an evicted key may stay, and so for which new keys need further memory.
const EVICTION_LAG: Duration = Duration::from_secs(30);
/// Percentage below which the index is no reason to evict.
const INDEX_PERCENT_MIN: u64 = 5;
/// Measurements for which the allocator may keep the memory of a grant that has ended.
const PEAKS: usize = 16;
/// A state improves only so many percent of the limit below its mark.
const HYSTERESIS_PERCENT: u64 = 2;

/// The memory of all nodes.
pub struct Memory {
    node: NodeId,
    engine: Store,
    notices: Notices,
    pool: Arc<Pool>,
    kept: Arc<Kept>,
    /// It counts as lasting memory, so the pool shrinks by its size.
    pub(crate) page_cache: Arc<PageCache>,
    own: Mutex<Gauge>,
    /// The nodes that are short of memory, this one included.
    short: Mutex<BTreeMap<NodeId, MemoryState>>,
    /// Whether one of them is full, which every write asks.
    has_full: AtomicBool,
    /// Bytes of the largest value that this process has appended.
    largest_value_bytes: AtomicUsize,
}

#[derive(Debug, Default)]
struct Gauge {
    pressure: Pressure,
    /// The most records since the process was last below its low mark.
    records_max: u64,
    /// The lasting memory and the records at the last measurement.
    lasting: Option<(u64, u64)>,
    /// The kernel's buffers for sockets, and their sum with the clients' state at the last measurement.
    socket_bytes: u64,
    counted_bytes: u64,
    /// The memory that stays free for the largest value, beyond the pool of any full node.
    spared_bytes: u64,
    /// The most that was granted before each of the last measurements.
    peaks: [u64; PEAKS],
    /// Whether a database may evict keys.
    has_caches: bool,
    /// The records that were added within about [`EVICTION_LAG`], and the time of that figure.
    added: Option<(f64, Instant)>,
    /// The most records since the process was last below [`CACHES_PERCENT_MIN`].
    places: u64,
}

impl Gauge {
    /// Returns the lasting part of the resident memory. Grants are upper bounds, so a measurement beside them
    /// gives only a range. Within that, the estimate follows the records.
    fn lasting(&mut self, resident: u64, granted: u64, records: u64) -> u64 {
        self.peaks.rotate_right(1);
        self.peaks[0] = granted;
        let least = resident.saturating_sub(self.peaks.into_iter().max().unwrap_or(0));
        let follow = |(bytes, former): (u64, u64)| {
            (bytes + records * RECORD_BYTES).saturating_sub(former * RECORD_BYTES)
        };
        let bytes = self.lasting.map_or(resident, follow).clamp(least, resident);
        self.lasting.insert((bytes, records)).0
    }

    /// Lets the estimate follow the lasting memory whose size is known, which large grants would hide.
    fn note_counted(&mut self, counted_bytes: u64) {
        let former = std::mem::replace(&mut self.counted_bytes, counted_bytes);
        if let Some((bytes, _)) = &mut self.lasting {
            *bytes = (*bytes + counted_bytes).saturating_sub(former);
        }
    }

    /// Notes the state for this lasting memory and largest value. Returns the size of the pool.
    fn divide(&mut self, limit: u64, (lasting, records): (u64, u64), value_bytes: u64) -> u64 {
        let percent = limit / 100;
        let usable = percent * USABLE_PERCENT;
        let for_value = (VALUE_COPIES * value_bytes).min(percent * VALUE_PERCENT_MAX);
        self.spared_bytes = for_value.saturating_sub(usable - MemoryState::Full.mark(limit));
        self.note(limit, lasting, records);
        // Writes pass the mark between two measurements.
        let for_value = for_value.min(limit.saturating_sub(lasting));
        usable.saturating_sub(lasting).max(for_value).max(percent * POOL_PERCENT_MIN).max(POOL_BYTES_MIN)
    }

    /// Notes the growth since the last call of [`Self::lasting`].
    fn note_growth(&mut self, limit: u64, records: u64, now: Instant) {
        let (bytes, former) = self.lasting.unwrap_or((0, records));
        let (added, then) = self.added.unwrap_or((0.0, now));
        let left = (-(now - then).div_duration_f64(EVICTION_LAG)).exp();
        self.added = Some((added * left + records.saturating_sub(former) as f64, now));
        self.places =
            if bytes < limit / 100 * CACHES_PERCENT_MIN { records } else { self.places.max(records) };
    }

    /// Returns the bytes that caches must free, so that the next keys fit. Free places of the index are room.
    fn surplus(&self) -> u64 {
        let (percent, (bytes, records)) =
            (self.pressure.memory_limit_bytes / 100, self.lasting.unwrap_or_default());
        let coming = self.added.map_or(0, |(added, _)| added as u64 * RECORD_BYTES);
        let mark = (percent * CACHES_PERCENT).saturating_sub(coming).max(percent * CACHES_PERCENT_MIN);
        (bytes + self.spared_bytes).saturating_sub(mark + self.places.saturating_sub(records) * RECORD_BYTES)
    }

    /// Returns whether the caches need the memory of their tombstones.
    fn is_tight(&self) -> bool {
        self.has_caches && self.surplus() > 0
    }

    fn note(&mut self, limit: u64, resident: u64, records: u64) {
        let former = self.pressure.memory_state;
        let slack = |state| if former >= state { limit / 100 * HYSTERESIS_PERCENT } else { 0 };
        let reaches = |(state, bytes): &(MemoryState, u64)| bytes + slack(*state) >= state.mark(limit);
        let claimed = resident + self.spared_bytes;
        self.records_max =
            if reaches(&(MemoryState::Low, claimed)) { self.records_max.max(records) } else { records };
        let used = claimed.saturating_sub((self.records_max - records) * PLACE_BYTES);
        let marks = [(MemoryState::Critical, resident), (MemoryState::Full, used), (MemoryState::Low, used)];
        let (memory_state, memory_used_bytes) =
            marks.into_iter().find(reaches).unwrap_or((MemoryState::Ok, used));
        self.pressure =
            Pressure { memory_limit_bytes: limit, memory_used_bytes, memory_state, ..Pressure::default() };
    }
}

impl Memory {
    pub(super) fn new(
        node: NodeId,
        engine: &Store,
        notices: &Notices,
        pool: &Arc<Pool>,
        kept: &Arc<Kept>,
    ) -> Self {
        Self {
            node,
            engine: engine.clone(),
            notices: notices.clone(),
            pool: Arc::clone(pool),
            kept: Arc::clone(kept),
            page_cache: Arc::new(PageCache::new(pool.size() / CACHE_PARTS)),
            own: Mutex::default(),
            short: Mutex::default(),
            has_full: AtomicBool::default(),
            largest_value_bytes: AtomicUsize::default(),
        }
    }

    /// Notes the sizes of records that are about to be appended.
    #[inline]
    pub(crate) fn note_appending(&self, records: &[caskade_engine::Record]) {
        for value in records.iter().filter_map(|it| it.value.as_ref()).filter(|it| it.len() > SCAN_BYTES) {
            self.largest_value_bytes.fetch_max(value.len(), Ordering::Relaxed);
        }
    }

    /// Returns the memory for reading the newest file, which has no hints: it takes each record whole.
    pub(crate) fn scan_bytes(&self) -> u64 {
        self.largest_value_bytes.load(Ordering::Relaxed).max(SCAN_BYTES) as u64
    }

    /// Notes the bytes of the kernel's buffers for sockets that count towards the limit.
    pub fn note_sockets(&self, bytes: u64) {
        self.own.lock().socket_bytes = bytes;
    }

    /// Takes a measurement of this process, in bytes.
    pub fn note_own(&self, limit: u64, resident: u64) {
        let stats = self.engine.stats();
        let records = stats.live_keys + stats.tombstones;
        let former = self.of(self.node).min(MemoryState::Full);
        let value_bytes = self.engine.largest_record_bytes();
        let (is_tight, spared_bytes) = {
            let mut own = self.own.lock();
            own.note_growth(limit, records, Instant::now());
            let socket_bytes = own.socket_bytes;
            own.note_counted(socket_bytes + self.kept.bytes() + self.page_cache.bytes());
            let lasting = own.lasting(resident + socket_bytes, self.pool.take_peak(), records);
            self.pool.resize(own.divide(limit, (lasting, records), value_bytes));
            (own.is_tight(), own.spared_bytes)
        };
        self.page_cache.resize(self.pool.size() / CACHE_PARTS);
        let Pressure { memory_state, memory_used_bytes, .. } = self.own();
        self.note(self.node, memory_state);
        self.engine.set_memory_short(is_tight || memory_state >= MemoryState::Full);
        let remedy = "delete keys, add a node, or give it more memory";
        let (severity, effect) = match memory_state.min(MemoryState::Full) {
            same if same == former => return,
            MemoryState::Ok => (Severity::Info, "it has room again".to_owned()),
            MemoryState::Low => {
                (Severity::Warning, format!("it takes writes up to three quarters; {remedy}"))
            }
            _ => (Severity::Error, format!("writes that add data get OOM, reads and deletes work; {remedy}")),
        };
        let spared = match spared_bytes >> 20 {
            0 => String::new(),
            mib => format!(", of which {mib} MiB stay free for its largest value"),
        };
        let message = format!(
            "node {} uses {} of its {} MiB of memory{spared}: {effect}",
            self.node.short(),
            memory_used_bytes >> 20,
            limit >> 20
        );
        self.notices.report(severity, self.node, message);
    }

    /// Notes whether a database may evict keys.
    pub(crate) fn note_caches(&self, has_any: bool) {
        self.own.lock().has_caches = has_any;
    }

    /// Returns whether the caches need the memory of their tombstones: here, or on a node that is up.
    pub(crate) fn is_tight(&self, state: &ClusterState) -> bool {
        let worst = self.worst(state);
        let own = self.own.lock();
        own.is_tight() || own.has_caches && worst >= MemoryState::Low
    }

    /// Returns the millionths of its live records that this node wants to lose to the eviction of caches.
    pub(crate) fn surplus_ppm(&self) -> u64 {
        let limit = self.own().memory_limit_bytes;
        let surplus = self.own.lock().surplus();
        if surplus == 0 {
            return 0;
        }
        let stats = self.engine.stats();
        let (index, leaving) = (stats.live_keys * RECORD_BYTES, stats.tombstones * RECORD_BYTES);
        let surplus = surplus.saturating_sub(leaving).min(index);
        if index < limit / 100 * INDEX_PERCENT_MIN { 0 } else { 1_000_000 * surplus / index.max(1) }
    }

    /// Returns where the memory of this node is.
    pub fn uses(&self) -> MemoryUses {
        let (stats, pool) = (self.engine.stats(), self.pool.figures());
        MemoryUses {
            index_bytes: (stats.live_keys + stats.tombstones) * RECORD_BYTES,
            pool_bytes: pool.size_bytes,
            requests_bytes: pool.granted_bytes,
            waiting_requests: pool.waiting,
            waiting_bytes: pool.waiting_bytes,
        }
    }

    /// Notes the state of a node.
    pub fn note(&self, node: NodeId, state: MemoryState) {
        let mut short = self.short.lock();
        short.insert(node, state);
        short.retain(|_, state| *state != MemoryState::Ok);
        self.has_full.store(short.values().any(|state| *state >= MemoryState::Full), Ordering::Relaxed);
    }

    pub(crate) fn own(&self) -> Pressure {
        self.own.lock().pressure
    }

    /// Returns the state of a node, as far as this one knows it.
    pub fn of(&self, node: NodeId) -> MemoryState {
        self.short.lock().get(&node).copied().unwrap_or_default()
    }

    /// Returns the worst state of a member that is up.
    pub(crate) fn worst(&self, state: &ClusterState) -> MemoryState {
        self.short
            .lock()
            .iter()
            .filter(|(node, _)| state.is_up(**node))
            .map(|(_, it)| *it)
            .max()
            .unwrap_or_default()
    }

    /// Returns whether this node or one of these followers is full.
    #[inline]
    pub(crate) fn refuses(&self, followers: impl Iterator<Item = NodeId>) -> bool {
        self.has_full.load(Ordering::Relaxed)
            && followers.chain([self.node]).any(|node| self.of(node) >= MemoryState::Full)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn memory_of_requests_does_not_last_and_that_of_records_does() {
        const MIB: u64 = 1 << 20;
        let mut gauge = Gauge::default();
        assert_eq!(gauge.lasting(40 * MIB, 0, 0), 40 * MIB);
        assert_eq!(gauge.lasting(200 * MIB, 190 * MIB, 0), 40 * MIB);
        assert_eq!(gauge.lasting(200 * MIB, 0, MIB), 77 * MIB, "the allocator still has that memory");
        (0..PEAKS).for_each(|_| _ = gauge.lasting(120 * MIB, 20 * MIB, MIB));
        assert_eq!(gauge.lasting(120 * MIB, 20 * MIB, MIB), 100 * MIB, "no grant explains it");
        assert_eq!(gauge.lasting(50 * MIB, 20 * MIB, MIB), 50 * MIB);
    }

    #[test]
    fn state_of_clients_and_buffers_of_sockets_count_beside_large_grants() {
        let mut gauge = Gauge::default();
        assert_eq!(gauge.lasting(40, 0, 0), 40);
        gauge.note_counted(30);
        assert_eq!(gauge.lasting(200, 190, 0), 70);
        gauge.note_counted(0);
        assert_eq!(gauge.lasting(200, 190, 0), 40);
    }

    #[test]
    fn node_is_full_before_its_pool_is_too_small_for_its_largest_value() {
        for value_bytes in (0..=16).map(|percent| percent << 20) {
            let mut gauge = Gauge::default();
            let is_full = |lasting: &u64| {
                let pool = gauge.divide(100 << 20, (*lasting, 0), value_bytes);
                assert!(pool >= VALUE_COPIES * value_bytes && lasting + pool <= 91 << 20, "{value_bytes}");
                gauge.pressure.memory_state == MemoryState::Full
            };
            let lasting = (0..100).map(|percent| percent << 20).find(is_full);
            assert_eq!(lasting, Some(u64::min(75 << 20, (90 << 20) - VALUE_COPIES * value_bytes)));
        }
    }

    #[test]
    fn caches_evict_the_earlier_the_faster_keys_arrive() {
        let first_surplus_at_percent = |keys_per_s: u64| {
            let (limit, began, mut gauge) = (256 << 20, Instant::now(), Gauge::default());
            (0..).find_map(|second| {
                let (records, now) = (second * keys_per_s, began + Duration::from_secs(second));
                gauge.note_growth(limit, records, now);
                let lasting = gauge.lasting(records * RECORD_BYTES, 0, records);
                gauge.note(limit, lasting, records);
                (gauge.surplus() > 0).then_some(100 * lasting / limit)
            })
        };
        let [slow, fast, flood] = [100, 30_000, 200_000].map(|rate| first_surplus_at_percent(rate).unwrap());
        assert!(slow >= 59 && (40..50).contains(&fast) && (30..34).contains(&flood), "{slow} {fast} {flood}");
    }

    #[test]
    fn places_of_deleted_keys_are_room_short_of_the_critical_mark() {
        use MemoryState::{Critical, Full, Low, Ok};
        let mut gauge = Gauge::default();
        for (resident, records, state) in [
            (64_000, 1600, Ok),
            (65_000, 1700, Low),
            (75_000, 2000, Full),
            (74_000, 2000, Full),
            (75_000, 1900, Low),
            (75_000, 2000, Full),
            (75_000, 1000, Ok),
            (88_000, 1000, Critical),
            (30_000, 500, Ok),
            (75_000, 500, Full),
        ] {
            gauge.note(100_000, resident, records);
            assert_eq!(gauge.pressure.memory_state, state, "{resident} bytes, {records} records");
        }
    }
}
