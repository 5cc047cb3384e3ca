//! Reads the changes of a moving database and of its spare one (`CASK.CHANGES`), and finds the keys in which
//! they differ.
//!
//! Invariant: after a pull, each key that differs at the [versions](Feed::versions) is among the changes. A
//! head has the checksums of its pages, so heads suffice. Where the nodes no longer know all deletions, a
//! partition is read again, and still only its differences count.

use std::cell::{Cell, RefCell};
use std::collections::HashSet;

use anyhow::ensure;
use bytes::Bytes;
use caskade_engine::options::Budget;
use caskade_engine::replicated::position_of;
use caskade_engine::slots::{Partition, all_partitions, partition_of};
use caskade_engine::spaces::{Space, home_of, space_of};
use caskade_engine::{Record, Version};
use caskade_kv::collection::name_of;
use futures::future::try_join_all;

use super::copy::LocalKeys;
use crate::client::Addr;
use crate::collections::present::content;
use crate::follow::changes::Changes;
use crate::follow::cluster::tombstone;
use crate::follow::push::{Origin as _, bytes_with_pages};
use crate::follow::time::expiry_explains;
use crate::partitions::{Page, Role, Source};

/// Connections that read partitions concurrently.
const CONNECTIONS: usize = 8;
/// Partitions whose first pages are requested together. Most have no change, so a pull takes few round trips.
const ASKED_TOGETHER: usize = 64;
/// Maximum number of times that one pull begins a partition again.
const REREADS_MAX: u32 = 10;

/// The progress in one partition.
#[derive(Default)]
struct Place {
    /// Version up to which all changes are read.
    after: Version,
    /// The highest horizon of the pages; `None` before the first one.
    horizon: Option<Version>,
    /// While the partition is read again: the positions of the keys that it has.
    seen: Option<HashSet<u64>>,
}

pub(super) struct Feed {
    sources: Vec<Source>,
    places: Vec<Place>,
    /// Bytes of all keys that have arrived, with their pages.
    pub(super) bytes: Cell<u64>,
}

/// One reading of all partitions.
struct Pull<'a> {
    copy: &'a LocalKeys,
    changes: RefCell<&'a mut Changes>,
    bytes: &'a Cell<u64>,
}

impl Feed {
    /// Creates a reader whose first pull stores all keys.
    pub(super) async fn new(addr: &Addr) -> anyhow::Result<Self> {
        let sources = Source::several(addr, CONNECTIONS, &Budget::new(0)).await?;
        Ok(Self {
            sources,
            places: all_partitions().map(|_| Place::default()).collect(),
            bytes: Cell::new(0),
        })
    }

    /// Returns the version of each partition up to which it is read, with commas between them.
    pub(super) fn versions(&self) -> String {
        Vec::from_iter(self.places.iter().map(|place| place.after.to_string())).join(",")
    }

    /// Brings the copy up to date, and adds the keys that the spare database must get. After an error, the
    /// next pull continues.
    pub(super) async fn pull(&mut self, copy: &LocalKeys, changes: &mut Changes) -> anyhow::Result<()> {
        let pull = Pull { copy, changes: RefCell::new(changes), bytes: &self.bytes };
        let share = self.places.len().div_ceil(CONNECTIONS);
        let shares = all_partitions().step_by(share).zip(self.places.chunks_mut(share));
        let reads = self.sources.iter_mut().zip(shares).map(async |(source, (first, places))| {
            for (first, places) in (first..).step_by(ASKED_TOGETHER).zip(places.chunks_mut(ASKED_TOGETHER)) {
                let start =
                    |(partition, place): (Partition, &Place)| (partition, pull.start(partition, place));
                let pages = source.first_pages(&Vec::from_iter((first..).zip(&*places).map(start))).await;
                for ((partition, place), page) in (first..).zip(places).zip(pages) {
                    pull.read(source, partition, place, page).await?;
                }
            }
            anyhow::Ok(())
        });
        try_join_all(reads).await?;
        if self.places.iter().any(|place| place.seen.is_some()) {
            pull.find_deleted(&self.places)?;
            self.places.iter_mut().for_each(|place| place.seen = None);
        }
        Ok(())
    }
}

impl Pull<'_> {
    /// Returns whether a partition may have keys of the moving database.
    fn has_keys(&self, partition: Partition) -> bool {
        let LocalKeys { databases, moving, .. } = self.copy;
        !databases.is_together(moving.database) || partition == home_of(databases.stored(moving.database))
    }

    fn note(&self, name: &[u8]) {
        self.changes.borrow_mut().note(self.copy.moving.spare, name);
    }

    /// Returns the version after which the next page of a partition begins. Without keys of the moving
    /// database its past does not matter, because the spare one gets its keys after the first pull.
    fn start(&self, partition: Partition, place: &Place) -> String {
        let is_first = place.horizon.is_none() && place.seen.is_none();
        if is_first && !self.has_keys(partition) { "$".to_owned() } else { place.after.to_string() }
    }

    /// Reads a partition up to its newest change. `first` is its next page, if that is known.
    async fn read(
        &self,
        source: &mut Source,
        partition: Partition,
        place: &mut Place,
        mut first: Option<Page>,
    ) -> anyhow::Result<()> {
        let mut rereads = 0;
        loop {
            let page = match first.take() {
                Some(page) => page,
                None => source.page(Role::Primary, partition, self.start(partition, place)).await?,
            };
            let has_gap = |horizon: Version| page.horizon > place.after.max(horizon);
            if place.horizon.is_some_and(has_gap) || page.up_to < place.after {
                rereads += 1;
                ensure!(
                    rereads <= REREADS_MAX,
                    "the nodes forget deletions in partition {partition} faster than it can be read; raise \
                     their setting tombstone_keep_s, and repeat the command"
                );
                *place = Place { seen: Some(HashSet::new()), ..Place::default() };
                continue;
            }
            self.take(source, partition, place, page.records).await?;
            place.after = page.up_to;
            place.horizon = place.horizon.max(Some(page.horizon));
            if page.digest.is_some() {
                return Ok(());
            }
        }
    }

    /// Stores the records of the moving database, and compares those of the spare one.
    async fn take(
        &self,
        source: &mut Source,
        partition: Partition,
        place: &mut Place,
        records: Vec<Record>,
    ) -> anyhow::Result<()> {
        let copy = self.copy;
        let mut stored = Vec::new();
        let mut pushed = Vec::new();
        for record in records {
            match space_of(&record.key) {
                Space::Pages if self.has_keys(partition) => stored.push(record),
                space if space == copy.space(copy.moving.database) => {
                    let name = name_of(&record.key);
                    if let Some(seen) = &mut place.seen {
                        seen.insert(position_of(&record.key));
                        if copy.live(&name)?.is_some_and(|known| is_same(&known, &record)) {
                            continue;
                        }
                    }
                    self.note(&name);
                    self.bytes.update(|bytes| bytes + bytes_with_pages(&record));
                    stored.push(record);
                }
                space if space == copy.space(copy.moving.spare) => {
                    place.seen.iter_mut().for_each(|seen| seen.extend([position_of(&record.key)]));
                    pushed.push(record);
                }
                _ => {}
            }
        }
        copy.apply(partition, stored)?;
        self.compare(source, partition, pushed).await
    }

    /// Notes the keys of those records of the spare database that differ from the copy, except by an expiry.
    async fn compare(
        &self,
        source: &mut Source,
        partition: Partition,
        found: Vec<Record>,
    ) -> anyhow::Result<()> {
        let mut differing = Vec::new();
        for found in found {
            let name = name_of(&found.key);
            match self.copy.live(&name)?.map(|wanted| Record { key: found.key.clone(), ..wanted }) {
                None if found.value.is_some() => self.note(&name),
                Some(wanted) if content(&wanted) != content(&found) => differing.push((name, wanted, found)),
                _ => {}
            }
        }
        if !differing.is_empty() {
            // Asked after the page, so that it is later than each expiry in it.
            let now_ms = source.time_ms(partition).await?;
            differing.retain(|(_, wanted, found)| !expiry_explains(wanted, found, now_ms));
            differing.iter().for_each(|(name, ..)| self.note(name));
        }
        Ok(())
    }

    /// Notes the keys that a partition has lacked when it was read again.
    fn find_deleted(&self, places: &[Place]) -> anyhow::Result<()> {
        let copy = self.copy;
        let is_missing = |key: &Bytes| {
            let seen = places.get(usize::from(partition_of(key))).and_then(|place| place.seen.as_ref());
            seen.is_some_and(|seen| !seen.contains(&position_of(key)))
        };
        for name in copy.names(copy.moving.spare) {
            let name = name?;
            let key = copy.stored(copy.moving.database, &name);
            if is_missing(&key) {
                self.note(&name);
                copy.apply(partition_of(&key), vec![tombstone(&key)])?;
            } else if is_missing(&copy.stored(copy.moving.spare, &name)) {
                self.note(&name);
            }
        }
        Ok(())
    }
}

/// Returns whether two records of a key differ in their versions at most.
fn is_same(known: &Record, record: &Record) -> bool {
    *known == Record { version: known.version, ..record.clone() }
}
