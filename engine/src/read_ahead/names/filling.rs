//! Chooses the files from which a window gets its names, and reads them in steps.

use std::collections::BTreeMap;

use super::Names;
use super::part::{Part, Sources};
use crate::keydir::table::Entry;
use crate::slots::Partition;
use crate::stretches;

/// Upper bound of the cost of one step of filling a window: half a second of a cloud volume.
const STEP_COST_MAX: u64 = 1024;
/// Records of a file of which a plan examines whether they are cold.
const SAMPLES: usize = 16;

/// The reads that fill a window.
#[derive(Debug)]
pub(crate) struct Filling {
    /// The most rewarding last.
    parts: Vec<Part>,
    pub(crate) key_bytes_left: usize,
}

impl Filling {
    /// Leaves out the records that are cheaper to read one by one. Reads the headers of hints.
    pub(crate) fn plan(
        sources: Sources<'_>,
        wanted: Vec<(Partition, Entry)>,
        needs_flags: bool,
        cost_max: u64,
    ) -> Self {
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
            let hinted = (usize::from(first)..usize::from(last) + 1, needs_flags);
            let file =
                sources.files.get(slot).filter(|_| stretches::has_cold(sources.files, &entries, SAMPLES));
            parts.extend(file.and_then(|file| Part::cheapest(sources, file, entries, hinted, cost_max)));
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

    pub(crate) fn records(&self) -> usize {
        self.parts.iter().map(Part::records).sum()
    }

    pub(crate) fn cost(&self) -> u64 {
        self.parts.iter().map(|part| part.cost).sum()
    }

    /// Does some reads, for as long as `continues`. Returns the rest, if there is any.
    pub(crate) fn step(
        mut self,
        sources: Sources<'_>,
        windows: &Names,
        continues: impl Fn() -> bool,
    ) -> Option<Self> {
        let mut cost = 0;
        while cost < STEP_COST_MAX && continues() {
            let part = self.parts.last_mut()?;
            match part.read_on(sources, self.key_bytes_left) {
                Some(read) => cost += read,
                None => {
                    let (file, names) = self.parts.pop()?.into_names();
                    self.key_bytes_left = self.key_bytes_left.saturating_sub(names.key_bytes());
                    windows.keep(file, names);
                }
            }
        }
        Some(self)
    }
}
