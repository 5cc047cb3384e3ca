//! Fits the process to its memory limit, and measures its use.

#![expect(unsafe_code, reason = "the allocator has no safe calls for its options and its free memory")]

use std::ffi::{c_int, c_long};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use caskade_api::machine::{memory_limit, rlimit_bytes, socket_bytes};
use caskade_base::disk::Mark;
use caskade_base::machine;
use caskade_base::pool::Pool;
use caskade_config::{Settings, Source};
use caskade_data::Plane;
use mimalloc as _;
use tokio::time::Instant;

/// Part of the limit that the default size of a data file may have, and the lower bound of that size.
const FILE_PARTS: u64 = 8;
const FILE_BYTES_MIN: u64 = 8 << 20;
/// Memory from which on the process uses huge pages. They speed a large index up, and waste about 100 MiB.
const HUGE_PAGES_FROM_BYTES: u64 = 1 << 30;
/// Limit up to which the guard always measures often.
const SMALL_LIMIT_BYTES: u64 = 1 << 30;
/// Limit from which on the guard leaves enough room for a failover, a compaction or many deletions.
const ADVISED_LIMIT_BYTES: u64 = 256 << 20;
/// Pause between two measurements once half of the limit is used, or if it is small.
const NEAR_PAUSE: Duration = Duration::from_millis(100);
/// The same pause otherwise, and between two readings of the limit.
const FAR_PAUSE: Duration = Duration::from_secs(1);
/// Part of the limit by which the process may grow before the allocator has to return its free memory.
const UNCOLLECTED_PARTS: u64 = 32;
/// Bytes of an rlimit for each of `worker_threads`. Stacks and the allocator's pages take a tenth of them.
const WORKER_BYTES: u64 = 100 << 20;

/// Whether `memory_limit` was `auto` before it got its size.
static FOLLOWS_MACHINE: AtomicBool = AtomicBool::new(false);

/// Milliseconds for which the allocator keeps freed memory while the guard measures often, and otherwise. In
/// a second, large requests leave a quarter of a small limit behind.
const NEAR_PURGE_MS: c_long = 10;
const FAR_PURGE_MS: c_long = 1000;
/// Part of the limit in requests from which on it keeps none. The next large one begins when another ends.
const PURGING_PARTS: u64 = 4;

/// The numbers of mimalloc's options `arena_eager_commit`, `purge_delay`, `arena_reserve` and
/// `arena_purge_min_size`.
const EAGER_COMMIT: c_int = 4;
const PURGE_DELAY: c_int = 15;
const ARENA_KIB: c_int = 23;
const PURGE_MIN_KIB: c_int = 44;

unsafe extern "C" {
    safe fn mi_collect(force: bool);
    safe fn mi_option_set(option: c_int, value: c_long);
}

/// Makes the allocator return freed memory. Under an rlimit, it also maps only the memory that it uses,
/// instead of 1 GiB or else 128 MiB at a time. Must precede the first allocation.
pub(crate) fn fit_allocator() {
    // By default only whole huge pages return, so a full node would stay full after its keys are deleted.
    mi_option_set(PURGE_MIN_KIB, 64);
    if rlimit_bytes().is_some() {
        mi_option_set(EAGER_COMMIT, 0);
        mi_option_set(ARENA_KIB, 32 << 10);
    }
}

/// Returns the limit that the settings state, in bytes.
pub(super) fn limit_of(settings: &Settings) -> Option<u64> {
    if let Mark::Bytes(bytes @ 1..) = settings.memory_limit { Some(bytes) } else { None }
}

/// Returns the node's pool, with a size that serves until the guard has measured the process.
pub(super) fn first_pool(settings: &Settings) -> Arc<Pool> {
    let pool = Arc::new(Pool::default());
    if let Some(limit) = limit_of(settings) {
        pool.resize(limit.max(ADVISED_LIMIT_BYTES) / 4 * 3);
    }
    pool
}

/// Returns the settings with the limit of this process, and with defaults that fit it.
pub(crate) fn within_memory(mut settings: Settings) -> Settings {
    let is_default = |settings: &Settings, key: &str| settings.source(key) == Some(&Source::Default);
    if settings.memory_limit == Mark::Auto {
        settings.memory_limit = Mark::Bytes(memory_limit().unwrap_or(0));
        FOLLOWS_MACHINE.store(true, Ordering::Relaxed);
    }
    settings.worker_threads =
        rlimit_bytes().map_or(settings.worker_threads, |bytes| workers_within(&settings, bytes));
    // A start holds the keys of the newest file in memory.
    if let Some(limit) = limit_of(&settings).filter(|_| is_default(&settings, "max_file_size")) {
        // Whole MiB, for people who read the settings.
        settings.max_file_size =
            settings.max_file_size.min((limit / FILE_PARTS) >> 20 << 20).max(FILE_BYTES_MIN);
    }
    // Mapped files would use up the address space.
    settings.map_files &= !machine::fit_address_space() || !is_default(&settings, "map_files");
    // Only the guard allows them again.
    machine::allow_huge_pages(limit_of(&settings).is_none());
    settings
}

/// Returns the setting `worker_threads` for an rlimit, which counts the memory that a thread only reserves.
fn workers_within(settings: &Settings, rlimit_bytes: u64) -> u32 {
    let most = u32::try_from(rlimit_bytes / WORKER_BYTES).unwrap_or(u32::MAX).max(1);
    let processors = std::thread::available_parallelism().map_or(1, |count| count.get() as u32);
    match settings.worker_threads {
        0 if processors > most => most.min(processors.div_ceil(2)),
        wanted if wanted > most => {
            tracing::warn!(
                "the rlimit of memory allows only {most} of the {wanted} worker_threads; raise it"
            );
            most
        }
        wanted => wanted,
    }
}

/// The limit of the process, which its container may change while it runs.
struct Limit {
    bytes: u64,
    /// The last reading, and its time.
    read_bytes: u64,
    read_at: Instant,
}

impl Limit {
    /// Reads the limit and the buffers for sockets if that is due. Returns the limit in bytes.
    fn follow(&mut self, plane: &Plane) -> u64 {
        if self.read_at.elapsed() < FAR_PAUSE {
            return self.bytes;
        }
        self.read_at = Instant::now();
        if let Some(read_bytes) = FOLLOWS_MACHINE.load(Ordering::Relaxed).then(memory_limit).flatten() {
            // A file that cannot be read hides its limit, so only two readings in a row raise it.
            let bytes = std::mem::replace(&mut self.read_bytes, read_bytes).min(read_bytes);
            if std::mem::replace(&mut self.bytes, bytes) != bytes {
                tracing::info!("the memory limit is now {} MiB", bytes >> 20);
            }
        }
        plane.memory().note_sockets(socket_bytes(self.bytes));
        self.bytes
    }
}

/// Reports the use of the limit to the data plane, for as long as the node runs. `limit`: that of its start.
pub(super) async fn run_memory_guard(plane: Arc<Plane>, limit: u64) {
    if limit < ADVISED_LIMIT_BYTES {
        tracing::warn!(
            "the memory limit is only {} MiB; a failover, a compaction or many deletions can exceed it, and \
             the system may then end this process; give the node at least {} MiB (memory_limit)",
            limit >> 20,
            ADVISED_LIMIT_BYTES >> 20
        );
    }
    let mut has_huge_pages = false;
    let mut collected = 0;
    let mut present = Limit { bytes: limit, read_bytes: limit, read_at: Instant::now() };
    loop {
        let limit = present.follow(&plane);
        let uncollected = machine::memory().own;
        let is_near = uncollected > limit / 2;
        // An idle allocator keeps its free memory for good, and the pool would shrink by that.
        let collects = is_near || uncollected > collected + limit / UNCOLLECTED_PARTS;
        if collects {
            mi_collect(true);
        }
        let own = machine::memory().own;
        // The memory of a request that runs now is freed later.
        let granted = plane.pool().figures().granted_bytes;
        let is_calm = granted < limit / UNCOLLECTED_PARTS;
        collected = if collects && is_calm { own } else { collected.min(own) };
        plane.memory().note_own(limit, own);
        if !has_huge_pages && plane.pressure().memory_used_bytes > HUGE_PAGES_FROM_BYTES {
            has_huge_pages = true;
            machine::allow_huge_pages(true);
        }
        let is_tight = is_near || limit <= SMALL_LIMIT_BYTES;
        let purge_ms = if is_tight { NEAR_PURGE_MS } else { FAR_PURGE_MS };
        mi_option_set(PURGE_DELAY, if granted > limit / PURGING_PARTS { 0 } else { purge_ms });
        tokio::time::sleep(if is_tight { NEAR_PAUSE } else { FAR_PAUSE }).await;
    }
}
