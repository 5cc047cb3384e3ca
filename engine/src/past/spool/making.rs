//! Makes a spool in steps: lists the records that a walk will want, and lets a [`Sorter`] copy them. Then it
//! does the same for the pages of the former heads among them.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io;
use std::time::{Duration, Instant};

use super::sorted::SortedFile;
use super::sorter::Sorter;
use super::{Purpose, Spool, Walker};
use crate::core::Core;
use crate::format::standing::Standing;
use crate::past::offer::{Start, former_places};
use crate::past::sources::{Place, Sources, retry};
use crate::past::{ChangedKeys, ChangedWalk};
use crate::record::{Record, Version};
use crate::slots::{PARTITIONS, Partition};
use crate::spaces::{Space, TreeId, space_of, tree_of};

/// Time after which a step ends, because a client waits for it.
const STEP_MAX: Duration = Duration::from_secs(1);
/// Listings and reads after which it ends in a model.
const MODEL_STEP_MAX: usize = 64;
/// Records in the list of a sorter that take as much memory as the note of one head, or of one page.
const RECORDS_PER_NOTE: usize = 8;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    Records,
    Pages,
    Complete,
}

/// A spool that is not complete.
#[derive(Debug)]
pub(super) struct Making {
    pub(super) spool: Spool,
    stage: Stage,
    sorter: Sorter,
    /// The partitions that are left to list in this stage.
    unlisted: VecDeque<Partition>,
    /// The order at which the listing of the first of them continues.
    from: u128,
    /// The same for an inheritance, once it has listed a part of that partition.
    start: Option<Start>,
    /// Number of the records of that partition, once it has listed a part of it.
    records: usize,
    /// Live keys of the walk's partitions.
    keys: u64,
    tree_in: fn(&Record) -> Option<TreeId>,
}

impl Making {
    /// Begins a spool at the place of a walk. It ends before the first partition of any other spool of that
    /// walk, because a connection that lags behind the others needs no more.
    pub(super) fn begin(
        core: &Core,
        walker: &Walker<'_>,
        other_firsts: &[Partition],
        tree_in: fn(&Record) -> Option<TreeId>,
    ) -> Self {
        let first = walker.partition;
        let spool = Spool {
            purpose: walker.purpose.clone(),
            first,
            points: (0, walker.order)..(PARTITIONS, 0),
            eras: BTreeMap::new(),
            has_failed: false,
            records: SortedFile::default(),
            pages: SortedFile::default(),
            trees: BTreeMap::new(),
            idle_rounds: 0,
        };
        let mut later = Vec::from_iter(walker.expected.iter().copied().filter(|it| *it != first));
        later.sort_unstable_by_key(|partition| spool.point(*partition, 0));
        let later = later.into_iter().take_while(|partition| !other_firsts.contains(partition));
        let unlisted = VecDeque::from_iter([first].into_iter().chain(later));
        let keys = unlisted.iter().map(|it| core.keydir.stats(*it).live_keys).sum();
        let sorter = Sorter::new(core, keys);
        let from = walker.order;
        Self { spool, stage: Stage::Records, sorter, unlisted, from, start: None, records: 0, keys, tree_in }
    }

    /// Returns whether the spool is complete, which it is also after a failure.
    pub(super) fn is_complete(&self) -> bool {
        self.stage == Stage::Complete
    }

    /// Works for a moment, and returns the bytes that it has read of records.
    pub(super) fn step(&mut self, core: &Core, bytes_max: u64) -> u64 {
        let is_model = core.directory.file_system().models_cache();
        let began = Instant::now();
        let is_in_time = |done| if is_model { done < MODEL_STEP_MAX } else { began.elapsed() < STEP_MAX };
        self.spool.idle_rounds = 0;
        let mut bytes = 0;
        for done in 0.. {
            if self.is_complete() || bytes >= bytes_max || !is_in_time(done) {
                break;
            }
            bytes += self.list_or_copy(core).unwrap_or_else(|error| {
                tracing::warn!(%error, "cannot sort former records ahead; they are read one by one");
                self.spool.has_failed = true;
                self.stage = Stage::Complete;
                0
            });
        }
        bytes
    }

    fn list_or_copy(&mut self, core: &Core) -> io::Result<u64> {
        let Some(&partition) = self.unlisted.front() else { return self.copy(core) };
        let next = match (self.stage, self.spool.purpose.clone()) {
            (Stage::Pages, Purpose::Undo(question)) => self.list_pages(core, partition, question.after_ms)?,
            (_, Purpose::Undo(question)) => self.list_changed(core, partition, question)?,
            (_, Purpose::Inheritance { since_ms, lacks_from_ms }) => {
                self.list_former(core, partition, (since_ms, lacks_from_ms))?
            }
        };
        self.from = next.unwrap_or(0);
        if next.is_none() {
            self.unlisted.pop_front();
            self.records = 0;
        }
        Ok(0)
    }

    /// Adds a record to the sorter. If that is full, the spool ends before it, and this returns `false`.
    fn add(&mut self, (partition, order): (Partition, u128), place: &Place, is_shown: bool) -> bool {
        let point = self.spool.point(partition, order);
        let is_added = self.sorter.add(point, place, is_shown);
        if !is_added {
            self.spool.points.end = point;
            self.unlisted.clear();
        }
        is_added
    }

    /// Lists the next keys of a partition, as an undo will. Returns the order at which further ones follow.
    fn list_changed(
        &mut self,
        core: &Core,
        partition: Partition,
        question: ChangedKeys,
    ) -> io::Result<Option<u128>> {
        let question = ChangedKeys { from: self.from as u64, ..question };
        let walk = retry(|| ChangedWalk::list(core, partition, &question, self.records));
        let walk = walk.map_err(io::Error::other)?;
        self.records = walk.records;
        self.spool.eras.entry(partition).or_insert(walk.era);
        // Only a head with pages is worth a request of its own.
        let has_pages = walk.has_pages;
        let has_room = walk.wanted().all(|(position, place, is_former)| {
            self.add((partition, position.into()), place, has_pages && is_former && place.is_head)
        });
        Ok(walk.window.end.filter(|_| has_room).map(u128::from))
    }

    /// Does the same for an inheritance.
    fn list_former(
        &mut self,
        core: &Core,
        partition: Partition,
        times_ms: (u64, u64),
    ) -> io::Result<Option<u128>> {
        let start = self.start.take().unwrap_or_else(|| Start::at(self.from));
        let former = former_places(core, partition, times_ms, start).map_err(io::Error::other)?;
        self.spool.eras.entry(partition).or_insert(former.era);
        // The first listing begins with the newest version of the walk's key.
        let from = self.from;
        let mut places = former.places.iter().filter(|(order, _)| *order >= from);
        let has_room = places.all(|(order, place)| self.add((partition, *order), place, false));
        self.start = former.next.filter(|_| has_room);
        Ok(self.start.map(|_| from))
    }

    /// Does the same for the pages of the former heads: of each, the version that it had at a time.
    fn list_pages(&mut self, core: &Core, partition: Partition, time_ms: u64) -> io::Result<Option<u128>> {
        let listed = retry(|| {
            Sources::list_for_many(core, partition)?.fold(Pages::default, |pages, place, entry, standing| {
                if space_of(entry.key) == Space::Pages
                    && let Some((id, Some(number))) = tree_of(entry.key)
                    && let Some(&(owner, _)) = self.spool.trees.get(&(partition, id))
                    && u128::from(owner) >= self.from
                    && entry.written_ms <= time_ms
                    && standing != Standing::Void
                {
                    let place = entry.bound.is_none().then_some(place);
                    pages.note((owner, number), entry.version, place, self.sorter.records_max);
                }
            })
        });
        let Pages { newest, end } = listed.map_err(io::Error::other)?;
        let live = newest.into_iter().filter_map(|((owner, _), (_, place))| Some((owner, place?)));
        for pages in Vec::from_iter(live).chunk_by(|one, other| one.0 == other.0) {
            // A part has to fit into memory.
            let fits =
                pages.iter().map(|(_, it)| u64::from(it.plain_len)).sum::<u64>() <= self.sorter.part_bytes();
            if fits && !pages.iter().all(|(owner, it)| self.add((partition, (*owner).into()), it, false)) {
                return Ok(None);
            }
        }
        // One collection may have more pages than a listing takes.
        Ok(end.map(|end| u128::from(end).max(self.from + 1)))
    }

    /// Copies the next stretch, or begins the next stage.
    fn copy(&mut self, core: &Core) -> io::Result<u64> {
        let trees_max = self.sorter.records_max / RECORDS_PER_NOTE;
        let note_tree = |head: Record| {
            (self.tree_in)(&head).into_iter().for_each(|id| self.spool.note_tree(id, &head, trees_max));
        };
        if let Some(bytes) = self.sorter.copy(core, note_tree)? {
            return Ok(bytes);
        }
        let sorted = std::mem::replace(&mut self.sorter, Sorter::new(core, self.keys)).sorted;
        if self.stage == Stage::Pages {
            self.spool.pages = sorted;
            self.stage = Stage::Complete;
            return Ok(0);
        }
        self.spool.records = sorted;
        let partitions = BTreeSet::from_iter(self.spool.trees.keys().map(|(partition, _)| *partition));
        self.unlisted = partitions.into_iter().collect();
        self.unlisted.make_contiguous().sort_unstable_by_key(|it| self.spool.point(*it, 0));
        self.stage = Stage::Pages;
        Ok(0)
    }
}

/// The pages of the heads with the lowest positions.
#[derive(Default)]
struct Pages {
    /// By the position of the head and the page number; without a place: a tombstone.
    newest: BTreeMap<(u64, u64), (Version, Option<Place>)>,
    /// Position from which on heads were left out.
    end: Option<u64>,
}

impl Pages {
    fn note(&mut self, page: (u64, u64), version: Version, place: Option<Place>, records_max: usize) {
        if self.end.is_some_and(|end| page.0 >= end) {
            return;
        }
        let newest = self.newest.entry(page).or_default();
        // The end of an inherited value is a tombstone of its version.
        if (version, place.is_none()) > (newest.0, newest.1.is_none()) {
            *newest = (version, place);
        }
        if self.newest.len() > records_max / RECORDS_PER_NOTE {
            self.end = self.newest.last_key_value().map(|((owner, _), _)| *owner);
            self.newest.split_off(&(self.end.unwrap_or(0), 0));
        }
    }
}
