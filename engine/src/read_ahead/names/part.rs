//! Reads the names of some records of one data file from the cheaper source, one request at a time.

use std::ops::Range;
use std::sync::Arc;

use super::FileNames;
use crate::data_file::{DataFile, FileSlot, FileTable};
use crate::directory::Directory;
use crate::format::hint::{HintEntry, section_entries};
use crate::hints::hint_file::{HintSource, SectionWalk};
use crate::keydir::position_of;
use crate::keydir::table::Entry;
use crate::stretches::{self, BYTES_PER_COST, GAIN_MIN, stretches};

/// Upper bound of the bytes of a hint that are in memory at once.
const HINT_BYTES_MAX: u64 = 1 << 20;

/// The parts of a store that have names.
#[derive(Clone, Copy)]
pub(crate) struct Sources<'a> {
    pub(crate) files: &'a FileTable,
    pub(crate) directory: &'a Directory,
}

/// The reads that are left.
#[derive(Debug)]
enum Left {
    /// The sections of these partitions in the file's hint, and the progress in a large first one.
    Hint(Range<usize>, Option<SectionWalk>),
    /// The stretches of the file from this entry on.
    Records(usize),
}

/// The wanted records of one file.
#[derive(Debug)]
pub(super) struct Part {
    file: Arc<DataFile>,
    /// By their offsets.
    entries: Vec<Entry>,
    source: Left,
    /// Open only while the part is read.
    hint: Option<HintSource>,
    names: FileNames,
    pub(super) cost: u64,
}

impl Part {
    /// Returns `None` if the records are cheaper to read one by one. `partitions`: theirs.
    pub(super) fn cheapest(
        sources: Sources<'_>,
        file: Arc<DataFile>,
        mut entries: Vec<Entry>,
        (partitions, needs_flags): (Range<usize>, bool),
        cost_max: u64,
    ) -> Option<Self> {
        entries.sort_unstable_by_key(|entry| entry.location().offset);
        let mut dense = Vec::new();
        let mut cost = 0;
        for stretch in stretches(&entries).filter(|it| stretches::is_dense(it)) {
            if cost + stretches::cost_of(stretch) > cost_max {
                break;
            }
            cost += stretches::cost_of(stretch);
            dense.extend_from_slice(stretch);
        }
        let without_hint = cost + (entries.len() - dense.len()) as u64;
        // The header of a hint is one further read.
        let by_hint = (without_hint > 2).then_some(partitions).and_then(|partitions| {
            let hint = open_hint(sources, &file).filter(|hint| hint.has_flags || !needs_flags)?;
            let cost = 2 + partitions.clone().map(|it| hint.bytes_of(it)).sum::<u64>() / BYTES_PER_COST;
            let pays = cost < without_hint.min(cost_max) && GAIN_MIN * cost <= entries.len() as u64;
            pays.then_some((Left::Hint(partitions, None), cost))
        });
        let (entries, (source, cost)) = match by_hint {
            Some(by_hint) => (entries, by_hint),
            None if dense.is_empty() => return None,
            None => (dense, (Left::Records(0), cost)),
        };
        Some(Self { file, entries, source, hint: None, names: FileNames::default(), cost })
    }

    pub(super) fn records(&self) -> usize {
        self.entries.len()
    }

    pub(super) fn into_names(self) -> (FileSlot, FileNames) {
        (self.file.slot, self.names)
    }

    /// Does the next read, and returns its cost; `None` after the last. Keeps at most so many bytes of keys.
    pub(super) fn read_on(&mut self, sources: Sources<'_>, key_bytes_max: usize) -> Option<u64> {
        let Self { entries, names, .. } = self;
        let mut add = |entry: &Entry, key: &[u8], expiry_ms, user_flags| {
            if names.key_bytes() + key.len() <= key_bytes_max {
                names.add(*entry, key, expiry_ms, user_flags);
            }
        };
        match &mut self.source {
            Left::Records(next) => {
                let stretch = stretches(entries.get(*next..)?).next()?;
                *next += stretch.len();
                for (entry, stored) in
                    stretches::read(sources.files, stretch).filter(|(it, _)| !it.is_tombstone())
                {
                    add(entry, stored.key(), stored.header.expiry_ms, stored.header.user_flags);
                }
                Some(stretches::cost_of(stretch))
            }
            Left::Hint(partitions, _) if Range::is_empty(partitions) => None,
            Left::Hint(partitions, walk) => {
                self.hint = self.hint.take().or_else(|| open_hint(sources, &self.file));
                let take = |hinted: HintEntry<'_>| {
                    let place = entries.binary_search_by_key(&hinted.offset, |it| it.location().offset);
                    if let Some(entry) = place.ok().map(|at| &entries[at]).filter(|it| states(&hinted, it)) {
                        add(entry, hinted.key, hinted.expiry_ms, hinted.user_flags);
                    }
                };
                let read = read_hint(sources, self.hint.as_ref()?, (partitions, walk), take);
                if read.is_none() {
                    // Some may be of a section that fails its checksum.
                    self.names = FileNames::default();
                }
                Some(read?.div_ceil(BYTES_PER_COST).max(1))
            }
        }
    }
}

/// Reads the next small sections of a hint, or a piece of a large one. Returns its bytes; `None`: damage.
fn read_hint(
    sources: Sources<'_>,
    hint: &HintSource,
    (partitions, walk): (&mut Range<usize>, &mut Option<SectionWalk>),
    mut take: impl FnMut(HintEntry<'_>),
) -> Option<u64> {
    let file_system = &**sources.directory.file_system();
    let first = partitions.start;
    let mut bytes = hint.bytes_of(first);
    if bytes > HINT_BYTES_MAX {
        let mut unfinished = walk.take().unwrap_or_else(|| SectionWalk::new(first));
        bytes = hint.continue_section(file_system, &mut unfinished, take).ok()?;
        *walk = (bytes > 0).then_some(unfinished);
        partitions.start += usize::from(bytes == 0);
        return Some(bytes);
    }
    partitions.start += 1;
    while !Range::is_empty(partitions) && bytes + hint.bytes_of(partitions.start) <= HINT_BYTES_MAX {
        bytes += hint.bytes_of(partitions.next()?);
    }
    for (head, section) in hint.read(file_system, first..partitions.start).ok()? {
        for hinted in section_entries(&head, &section).ok()? {
            take(hinted.ok()?);
        }
    }
    Some(bytes)
}

/// Returns whether a hint has the name of an entry. The hints of release 0.2.0 lack expiries.
fn states(hinted: &HintEntry<'_>, entry: &Entry) -> bool {
    (hinted.version, position_of(hinted.key)) == (entry.version(), entry.position)
        && hinted.bound.is_none()
        && hinted.expires == (hinted.expiry_ms != 0)
}

fn open_hint(sources: Sources<'_>, file: &DataFile) -> Option<HintSource> {
    let path = (!file.is_active() && !file.lacks_hint()).then(|| sources.directory.hint_path(file.id))?;
    HintSource::open(&**sources.directory.file_system(), &path, &file.header(), file.len()).ok()
}
