//! Decides when a walk reads [names](crate::names) ahead, how many, and from which source of each data file.
//!
//! A hint lists a partition in the order of its file. So a walk through one huge partition, or through
//! scattered expiries, reads all hints for each window. Its windows therefore grow with the store.

mod part;

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use self::part::Part;
use super::stretches;
use crate::core::Core;
use crate::names::{KEY_BYTES_MAX, Paid};
use crate::slots::{Partition, all_partitions};
use crate::table::Entry;

/// Upper bound of the records of a usual window; fewer for the small stores of tests.
const WINDOW_RECORDS_MAX: (usize, usize) = (64 << 10, 2 << 10);
/// Keys of the store for each record of a large window, which so takes about three bytes for each key.
const KEYS_PER_RECORD: usize = 32;
/// Records of a usual window for each unit of its cost, and those of a large one.
const RECORDS_PER_COST: (usize, usize) = (32, 8);
/// Records of a large window for each that walks must have read one by one, because its plan takes long.
const RECORDS_PER_PAID: usize = 128;
/// Upper bound of the cost of one step of filling a window: half a second of a cloud volume.
const STEP_COST_MAX: u64 = 1024;
/// Time after which a step ends on a slower volume, because a client waits for it.
const STEP_MAX: Duration = Duration::from_secs(1);
/// Cold records that walks read one by one before they plan a window; fewer for the small stores of tests.
const PLAN_AFTER: (u64, u64) = (64, 2);
/// Records of a file of which a large plan examines whether they are cold.
const SAMPLES: usize = 16;

/// The records that a walk will need after the present ones.
pub(crate) struct Upcoming<'a> {
    /// Returns at most about so many of them. Reads no disk.
    pub(crate) list: &'a dyn Fn(usize) -> Vec<(Partition, Entry)>,
    /// Whether the walk is sure to reach them. A client may stop at any page.
    pub(crate) is_certain: bool,
    /// Whether it needs their flags, which hints lack.
    pub(crate) needs_flags: bool,
}

/// Counts cold records that a walk is about to read, and does a step of filling a window if that pays. Blocks.
pub(super) fn read_ahead(core: &Core, records: usize, upcoming: &Upcoming<'_>) {
    let is_model = core.directory.file_system().models_cache();
    let mut paid = core.names.paid.lock();
    if paid.filling.is_none() {
        paid.records += records as u64;
        if paid.records >= paid.awaited.max(if is_model { PLAN_AFTER.1 } else { PLAN_AFTER.0 }) {
            let usual = if is_model { WINDOW_RECORDS_MAX.1 } else { WINDOW_RECORDS_MAX.0 };
            plan(core, &mut paid, upcoming, usual);
        }
    }
    let began = Instant::now();
    paid.filling =
        paid.filling.take().and_then(|it| it.step(core, || is_model || began.elapsed() < STEP_MAX));
}

/// Begins the filling of a window, or notes when to try again. `usual`: the records of a usual window.
fn plan(core: &Core, paid: &mut Paid, upcoming: &Upcoming<'_>, usual: usize) {
    let mut wanted = (upcoming.list)(usual);
    wanted.retain(|(_, entry)| core.files.is_cold(entry.location()));
    let (cold, mut planned) = (wanted.len(), usual);
    let mut filling = Filling::plan(core, wanted, upcoming, (usual / RECORDS_PER_COST.0) as u64);
    if cold >= usual / 2 && filling.records() < cold / 2 {
        let keys: u64 = all_partitions().map(|partition| core.keydir.stats(partition).live_keys).sum();
        planned = usual.max(keys as usize / KEYS_PER_RECORD);
        paid.awaited = (planned / RECORDS_PER_PAID) as u64;
        if paid.records < paid.awaited {
            return;
        }
        let cost_max = (planned / RECORDS_PER_COST.1) as u64;
        filling = Filling::plan(core, (upcoming.list)(planned), upcoming, cost_max);
    }
    if filling.parts.is_empty() {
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

/// The reads that fill a window.
#[derive(Debug)]
pub(crate) struct Filling {
    /// The most rewarding last.
    parts: Vec<Part>,
    key_bytes_left: usize,
}

impl Filling {
    /// Leaves out the records that are cheaper to read one by one. Reads the headers of hints.
    fn plan(core: &Core, wanted: Vec<(Partition, Entry)>, upcoming: &Upcoming<'_>, cost_max: u64) -> Self {
        let mut by_file = BTreeMap::<_, (Vec<Entry>, Partition, Partition)>::new();
        for (partition, entry) in wanted {
            let (entries, first, last) =
                by_file.entry(entry.location().file).or_insert((Vec::new(), partition, partition));
            entries.push(entry);
            *first = partition.min(*first);
            *last = partition.max(*last);
        }
        let mut parts = Vec::new();
        for (slot, (entries, first, last)) in by_file {
            let hinted = (!upcoming.needs_flags).then_some(usize::from(first)..usize::from(last) + 1);
            let file = core.files.get(slot).filter(|_| stretches::has_cold(core, &entries, SAMPLES));
            parts.extend(file.and_then(|file| Part::cheapest(core, file, entries, hinted, cost_max)));
        }
        parts.sort_by_key(|part| (part.cost << 20) / part.records() as u64);
        let mut cost = 0;
        parts.retain(|part| {
            let fits = cost + part.cost <= cost_max;
            cost += if fits { part.cost } else { 0 };
            fits
        });
        parts.reverse();
        Self { parts, key_bytes_left: 0 }
    }

    fn records(&self) -> usize {
        self.parts.iter().map(Part::records).sum()
    }

    fn cost(&self) -> u64 {
        self.parts.iter().map(|part| part.cost).sum()
    }

    /// Does some reads, for as long as `continues`. Returns the rest, if there is any.
    fn step(mut self, core: &Core, continues: impl Fn() -> bool) -> Option<Self> {
        let mut cost = 0;
        while cost < STEP_COST_MAX && continues() {
            let part = self.parts.last_mut()?;
            match part.read_on(core, self.key_bytes_left) {
                Some(read) => cost += read,
                None => {
                    let (file, names) = self.parts.pop()?.into_names();
                    self.key_bytes_left = self.key_bytes_left.saturating_sub(names.key_bytes());
                    core.names.keep(file, names);
                }
            }
        }
        Some(self)
    }
}
