//! Decides when a walk reads [names](crate::read_ahead::names) ahead, and how many.
//!
//! A hint lists a partition in the order of its file. So a walk through one huge partition, or through
//! scattered expiries, reads all hints for each window. Its windows therefore grow with the store.

use std::time::{Duration, Instant};

use crate::core::Core;
use crate::keydir::table::Entry;
use crate::read_ahead::names::{Filling, KEY_BYTES_MAX, Paid, Sources};
use crate::slots::{Partition, all_partitions};

/// Upper bound of the records of a usual window.
const WINDOW_RECORDS_MAX: usize = 64 << 10;
/// Those for the small stores of tests.
const MODEL_WINDOW_RECORDS: usize = 2 << 10;
/// Keys of the store for each record of a large window, which so takes about three bytes for each key.
const KEYS_PER_RECORD: usize = 32;
/// Records of a usual window for each unit of its cost.
const RECORDS_PER_COST: usize = 32;
/// Those of a large one.
const LARGE_RECORDS_PER_COST: usize = 8;
/// Records of a large window for each that walks must have read one by one, because its plan takes long.
const RECORDS_PER_PAID: usize = 128;
/// Time after which a step ends on a slower volume, because a client waits for it.
const STEP_MAX: Duration = Duration::from_secs(1);
/// Cold records that walks read one by one before they plan a window; fewer for the small stores of tests.
const PLAN_AFTER: (u64, u64) = (64, 2);

/// The records that a walk will need after the present ones.
pub(crate) struct Upcoming<'a> {
    /// Returns at most about so many of them. Reads no disk.
    pub(crate) list: &'a dyn Fn(usize) -> Vec<(Partition, Entry)>,
    /// Whether the walk is sure to reach them. A client may stop at any page.
    pub(crate) is_certain: bool,
    /// Whether it needs their flags, which the hints of releases up to 0.4.0 lack.
    pub(crate) needs_flags: bool,
}

/// Counts cold records that a walk is about to read, and fills a window a little if that pays. Blocks.
pub(super) fn read_ahead(core: &Core, records: usize, upcoming: &Upcoming<'_>) {
    let is_model = core.directory.file_system().models_cache();
    let mut paid = core.names.paid.lock();
    if paid.filling.is_none() {
        paid.records += records as u64;
        if paid.records >= paid.awaited.max(if is_model { PLAN_AFTER.1 } else { PLAN_AFTER.0 }) {
            let usual = if is_model { MODEL_WINDOW_RECORDS } else { WINDOW_RECORDS_MAX };
            plan(core, &mut paid, upcoming, usual);
        }
    }
    let began = Instant::now();
    paid.filling = paid
        .filling
        .take()
        .and_then(|it| it.step(sources_of(core), &core.names, || is_model || began.elapsed() < STEP_MAX));
}

/// Begins the filling of a window, or notes when to try again. `usual`: the records of a usual window.
fn plan(core: &Core, paid: &mut Paid, upcoming: &Upcoming<'_>, usual: usize) {
    let mut wanted = (upcoming.list)(usual);
    wanted.retain(|(_, entry)| core.files.is_cold(entry.location()));
    let cold = wanted.len();
    let mut planned = usual;
    let mut filling =
        Filling::plan(sources_of(core), wanted, upcoming.needs_flags, (usual / RECORDS_PER_COST) as u64);
    if cold >= usual / 2 && filling.records() < cold / 2 {
        let keys: u64 = all_partitions().map(|partition| core.keydir.stats(partition).live_keys).sum();
        planned = usual.max(keys as usize / KEYS_PER_RECORD);
        paid.awaited = (planned / RECORDS_PER_PAID) as u64;
        if paid.records < paid.awaited {
            return;
        }
        let cost_max = (planned / LARGE_RECORDS_PER_COST) as u64;
        filling = Filling::plan(sources_of(core), (upcoming.list)(planned), upcoming.needs_flags, cost_max);
    }
    if filling.records() == 0 {
        // Planning takes time too, so it becomes rarer while it finds nothing.
        *paid = Paid { awaited: (2 * paid.records).min(planned as u64 / 8), ..Paid::default() };
        return;
    }
    // So a walk that ends early has wasted at most twice what it has paid anyway.
    paid.awaited = if upcoming.is_certain { 0 } else { filling.cost() / 2 };
    if paid.records >= paid.awaited {
        core.names.begin_window(upcoming.needs_flags);
        filling.key_bytes_left = planned * KEY_BYTES_MAX;
        *paid = Paid { filling: Some(filling), ..Paid::default() };
    }
}

fn sources_of(core: &Core) -> Sources<'_> {
    Sources { files: &core.files, directory: &core.directory }
}
