//! Fits the process to its memory limit, and measures its use.

#![expect(unsafe_code, reason = "the allocator has no safe call that returns free memory to the system")]

use std::sync::Arc;
use std::time::Duration;

use mimalloc as _;

use crate::config::{Settings, Source};
use crate::data::Plane;
use crate::disk::Mark;
use crate::frontend::limits::ClientLimits;
use crate::machine;

/// Part of the limit that each kind of buffers may take by default.
const BUFFER_PARTS: u64 = 8;
/// Size below which no default shrinks.
const BUFFER_BYTES_MIN: u64 = 8 << 20;
/// Limit up to which the process uses no huge pages, which waste some tens of MiB.
const SMALL_LIMIT_BYTES: u64 = 1 << 30;
/// Limit from which on the guard leaves enough room for a failover, a compaction or many deletions.
const ADVISED_LIMIT_BYTES: u64 = 256 << 20;
/// Percentage of the limit up to which clients may take more memory.
const CLIENTS_PERCENT: u64 = 85;
/// Pause between two measurements once half of the limit is used, or if it is small.
const NEAR_PAUSE: Duration = Duration::from_millis(100);
/// The same pause otherwise.
const FAR_PAUSE: Duration = Duration::from_secs(1);

unsafe extern "C" {
    safe fn mi_collect(force: bool);
}

/// Returns the limit that the settings state, in bytes.
pub(super) fn limit_of(settings: &Settings) -> Option<u64> {
    if let Mark::Bytes(bytes @ 1..) = settings.memory_limit { Some(bytes) } else { None }
}

/// Returns the size of a buffer whose default is `bytes`.
pub(super) fn fitted(settings: &Settings, bytes: u64) -> u64 {
    // Whole MiB, for people who read the settings.
    limit_of(settings)
        .map_or(bytes, |limit| bytes.min((limit / BUFFER_PARTS) >> 20 << 20).max(BUFFER_BYTES_MIN))
}

/// Returns the settings with the limit of this process, and with defaults that fit it.
pub(crate) fn within_memory(mut settings: Settings) -> Settings {
    let is_default = |settings: &Settings, key: &str| settings.source(key) == Some(&Source::Default);
    if settings.memory_limit == Mark::Auto {
        settings.memory_limit = Mark::Bytes(caskade_api::machine::memory_limit().unwrap_or(0));
    }
    if is_default(&settings, "client_buffer_bytes") {
        settings.client_buffer_bytes = fitted(&settings, settings.client_buffer_bytes);
    }
    // A start holds the keys of the newest file in memory.
    if is_default(&settings, "max_file_size") {
        settings.max_file_size = fitted(&settings, settings.max_file_size);
    }
    // Mapped files would use up the address space.
    settings.map_files &= !machine::fit_address_space() || !is_default(&settings, "map_files");
    if limit_of(&settings).is_some_and(|limit| limit <= SMALL_LIMIT_BYTES) {
        machine::avoid_huge_pages();
    }
    settings
}

/// Tells the data plane and the front ends the use of this limit, for as long as the node runs.
pub(super) async fn run_memory_guard(plane: Arc<Plane>, clients: Arc<ClientLimits>, limit: u64) {
    if limit < ADVISED_LIMIT_BYTES {
        tracing::warn!(
            "the memory limit is only {} MiB; a failover, a compaction or many deletions can exceed it, and \
             the system may then end this process; give the node at least {} MiB (memory_limit)",
            limit >> 20,
            ADVISED_LIMIT_BYTES >> 20
        );
    }
    loop {
        let is_near = machine::memory().own > limit / 2;
        if is_near {
            // An idle allocator keeps its free memory for good.
            mi_collect(true);
        }
        let own = machine::memory().own;
        plane.memory().note_own(limit, own);
        clients.note_free_memory((limit / 100 * CLIENTS_PERCENT).saturating_sub(own));
        tokio::time::sleep(if is_near || limit <= SMALL_LIMIT_BYTES { NEAR_PAUSE } else { FAR_PAUSE }).await;
    }
}
