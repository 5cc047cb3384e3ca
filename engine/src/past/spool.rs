//! Spares a walk through former records a disk request for each cold one.
//!
//! An undo and an inheritance go by partition and key, so their records are scattered over all files. A
//! *spool* has copies of them in temporary files, in the order of the walk ([`sorted`]).
//!
//! Invariant: a spool only advises. A record counts only for its key and version, in the era in which it was
//! listed, and after its checksum. What a spool lacks, for whatever reason, the walk reads itself.

mod making;
mod sorted;
mod sorter;

use std::collections::BTreeMap;
use std::ops::Range;

use parking_lot::Mutex;

use self::making::Making;
use self::sorted::{LoadedParts, Point, SortedFile};
use super::ChangedKeys;
use super::sources::Place;
use crate::core::Core;
use crate::format::Era;
use crate::keydir::position_of;
use crate::record::{Record, Version};
use crate::slots::{PARTITIONS, Partition, partition_of};
use crate::spaces::{TreeId, tree_of};

/// Upper bound of the spools: one for each connection of an undo.
const SPOOLS_MAX: usize = 4;
/// Calls of [`Spools::age`] without a use after which a spool is freed.
const IDLE_ROUNDS_MAX: u32 = 60;
/// Records of a partition for each wanted one up to which a spool may pay.
const RECORDS_PER_WANTED: usize = 1024;
/// Wanted records of which a walk examines whether they are cold.
const SAMPLES: usize = 4;

/// The walk for which a spool is made.
#[derive(Clone, Debug)]
pub(crate) enum Purpose {
    /// The order of its records is their position.
    Undo(ChangedKeys),
    /// The order of its records is [`Rank::order`](crate::inheritance::Rank::order).
    Inheritance {
        /// Begin of the extent.
        since_ms: u64,
        /// Time of the oldest write that the heir lacks.
        lacks_from_ms: u64,
    },
}

impl Purpose {
    fn serves(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Undo(own), Self::Undo(it)) => {
                (own.after_ms, own.until_ms, &own.prefix) == (it.after_ms, it.until_ms, &it.prefix)
            }
            // The times differ a little between partitions.
            (Self::Inheritance { .. }, Self::Inheritance { .. }) => true,
            _ => false,
        }
    }
}

/// The place of a walk, and the partitions that it is likely to reach.
pub(crate) struct Walker<'a> {
    pub(crate) purpose: Purpose,
    pub(crate) partition: Partition,
    pub(crate) order: u128,
    pub(crate) expected: &'a [Partition],
}

#[derive(Debug)]
struct Spool {
    purpose: Purpose,
    /// The partition of its first point. The lower ones follow the highest.
    first: Partition,
    points: Range<Point>,
    /// Of the partitions that were listed.
    eras: BTreeMap<Partition, Era>,
    /// Whether it could not be made. It then keeps its walk from trying again.
    has_failed: bool,
    records: SortedFile,
    /// The pages of the former heads among those records, each at the point of its head.
    pages: SortedFile,
    /// The trees of these heads, with the position and version of each head.
    trees: BTreeMap<(Partition, TreeId), (u64, Version)>,
    idle_rounds: u32,
}

impl Spool {
    fn point(&self, partition: Partition, order: u128) -> Point {
        ((partition + PARTITIONS - self.first) % PARTITIONS, order)
    }

    /// Notes the tree of a former head. Beyond `trees_max`, the spool ends before the later half of them.
    fn note_tree(&mut self, id: TreeId, head: &Record, trees_max: usize) {
        let partition = partition_of(&head.key);
        let position = position_of(&head.key);
        if self.points.contains(&self.point(partition, position.into())) {
            self.trees.insert((partition, id), (position, head.version));
        }
        if self.trees.len() > trees_max {
            let mut trees = std::mem::take(&mut self.trees);
            let point = |partition: Partition, position: u64| self.point(partition, position.into());
            let mut points = Vec::from_iter(trees.iter().map(|(tree, head)| point(tree.0, head.0)));
            let end = *points.select_nth_unstable(trees_max / 2).1;
            trees.retain(|tree, head| point(tree.0, head.0) < end);
            self.trees = trees;
            self.points.end = end;
        }
    }

    fn has(&self, walker: &Walker<'_>) -> bool {
        let point = self.point(walker.partition, walker.order);
        let is_listed = self.points.contains(&point) && self.eras.contains_key(&walker.partition);
        self.purpose.serves(&walker.purpose) && (is_listed || self.has_failed)
    }
}

/// The spools of a store.
#[derive(Debug)]
#[doc(hidden)]
pub struct Spools {
    /// The complete ones, the oldest first, and their parts in memory.
    ready: Mutex<(Vec<Spool>, LoadedParts)>,
    /// Held during a step, so that the memory does not grow with the number of walks.
    making: Mutex<Option<Making>>,
    tree_in: fn(&Record) -> Option<TreeId>,
}

impl Default for Spools {
    fn default() -> Self {
        Self::new(|_| None)
    }
}

impl Spools {
    /// Creates them. `tree_in` returns the tree of a record that is a head with pages.
    pub fn new(tree_in: fn(&Record) -> Option<TreeId>) -> Self {
        Self { ready: Mutex::default(), making: Mutex::default(), tree_in }
    }

    pub(super) fn has_pages(&self, record: &Record) -> bool {
        (self.tree_in)(record).is_some()
    }

    /// Returns `None` if a walk should read on now. Otherwise this call has worked on a spool, for at most
    /// about a second and `bytes_max`, and returns the bytes that it has read. The walk then asks again.
    pub(crate) fn prepare(
        &self,
        core: &Core,
        walker: &Walker<'_>,
        bytes_max: u64,
        pays: impl FnOnce() -> bool,
    ) -> Option<u64> {
        if walker.expected.is_empty() || core.merges.is_space_low() || self.covers(walker) || !pays() {
            return None;
        }
        let mut making = self.making.lock();
        if self.covers(walker) {
            return None;
        }
        let firsts = Vec::from_iter(
            self.ready.lock().0.iter().filter(|it| it.purpose.serves(&walker.purpose)).map(|it| it.first),
        );
        let begin = || Making::begin(core, walker, &firsts, self.tree_in);
        let mut unfinished = making.take().unwrap_or_else(begin);
        let bytes = unfinished.step(core, bytes_max);
        if unfinished.is_complete() {
            self.keep(unfinished.spool);
        } else {
            *making = Some(unfinished);
        }
        Some(bytes)
    }

    pub(super) fn covers(&self, walker: &Walker<'_>) -> bool {
        self.ready.lock().0.iter().any(|spool| spool.has(walker))
    }

    fn keep(&self, spool: Spool) {
        let spools = &mut self.ready.lock().0;
        spools.sort_by_key(|spool| (std::cmp::Reverse(spool.idle_rounds), spool.records.parts.len()));
        spools.drain(..(spools.len() + 1).saturating_sub(SPOOLS_MAX));
        spools.push(spool);
    }

    /// Returns the order at which the spool of a walk ends, if that is in its present partition.
    pub(crate) fn end(&self, walker: &Walker<'_>) -> Option<u128> {
        let spools = &self.ready.lock().0;
        let end = |spool: &Spool| {
            let (turn, order) = spool.points.end;
            (spool.has_failed || turn > spool.point(walker.partition, 0).0, order)
        };
        let (is_later, order) = spools.iter().filter(|spool| spool.has(walker)).map(end).max()?;
        (!is_later).then_some(order)
    }

    /// Returns this version of the key at a position, if a spool has it in that order of a walk. The caller
    /// checks the key.
    pub(crate) fn get(
        &self,
        (partition, era): (Partition, Era),
        (purpose, order): (&Purpose, u128),
        (position, version): (u64, Version),
    ) -> Option<Record> {
        let (spools, loaded) = &mut *self.ready.lock();
        let is_usable = |it: &&mut Spool| {
            it.points.contains(&it.point(partition, order))
                && it.purpose.serves(purpose)
                && it.eras.get(&partition) == Some(&era)
        };
        spools.iter_mut().rev().filter(is_usable).find_map(|spool| {
            spool.idle_rounds = 0;
            loaded.get(&spool.records, spool.point(partition, order), position, Some(version))
        })
    }

    /// Returns the page with this key that the head with this version may name, if a spool has one.
    pub(super) fn page(&self, partition: Partition, key: &[u8], head: Version) -> Option<Record> {
        let (id, _) = tree_of(key)?;
        let (spools, loaded) = &mut *self.ready.lock();
        spools.iter_mut().rev().find_map(|spool| {
            let (owner, _) = *spool.trees.get(&(partition, id)).filter(|(_, version)| *version == head)?;
            spool.idle_rounds = 0;
            loaded.get(&spool.pages, spool.point(partition, owner.into()), position_of(key), None)
        })
    }

    /// Call it twice a second. Frees what nobody uses any more, or all on a low disk.
    pub fn age(&self, is_space_low: bool) {
        let stays = |spool: &mut Spool| {
            spool.idle_rounds += 1;
            spool.idle_rounds <= IDLE_ROUNDS_MAX && !is_space_low
        };
        if let Some(mut making) = self.making.try_lock() {
            making.take_if(|making| !stays(&mut making.spool));
        }
        if let Some(mut ready) = self.ready.try_lock() {
            ready.0.retain_mut(stays);
            ready.1.forget_removed();
        }
    }
}

/// Returns whether a walk is about to read many cold records, in a partition that has `records`.
pub(crate) fn pays<'a>(core: &Core, wanted: impl Iterator<Item = &'a Place> + Clone, records: usize) -> bool {
    let count = wanted.clone().count();
    let mut samples = wanted.step_by(count.div_ceil(SAMPLES).max(1));
    count * RECORDS_PER_WANTED >= records && samples.any(|place| place.is_cold(core))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn spool_has_the_trees_of_all_heads_before_its_end() {
        let mut spool = Spool {
            purpose: Purpose::Inheritance { since_ms: 0, lacks_from_ms: 0 },
            first: 700,
            points: (0, 0)..(PARTITIONS, 0),
            eras: BTreeMap::new(),
            has_failed: false,
            records: SortedFile::default(),
            pages: SortedFile::default(),
            trees: BTreeMap::new(),
            idle_rounds: 0,
        };
        let head = |id: TreeId| Record {
            key: format!("key{id}").into(),
            version: 1,
            expiry_ms: 0,
            user_flags: 0,
            value: None,
        };
        (0..1_000).for_each(|id| spool.note_tree(id, &head(id), 100));
        assert!((50..=100).contains(&spool.trees.len()));
        for id in 0..1_000 {
            let key = head(id).key;
            let is_inside = spool.points.contains(&spool.point(partition_of(&key), position_of(&key).into()));
            assert_eq!(spool.trees.contains_key(&(partition_of(&key), id)), is_inside);
        }
    }
}
