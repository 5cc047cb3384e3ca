//! Reads the new changes of all partitions (`CASK.CHANGES`).
//!
//! Where the nodes no longer know all changes, a partition is read again from its beginning. The keys that it
//! lacks then take the place of the unknown deletions.

use std::collections::HashSet;

use caskade_api::feed::Position;
use caskade_engine::Record;
use caskade_engine::options::Budget;
use caskade_engine::replicated::position_of;
use caskade_engine::slots::{Partition, all_partitions, partition_of};
use futures::future::try_join_all;

use crate::client::Addr;
use crate::partitions::{Page, Role, Source};

/// Connections that read partitions concurrently.
const CONNECTIONS: usize = 8;
/// Partitions whose first pages are requested together. Most have no change, so a pull takes few round trips.
const ASKED_TOGETHER: usize = 64;

/// The progress in one partition. The default begins with the next change.
#[derive(Default)]
pub(crate) struct Place {
    /// `None` before the first page.
    pub(crate) position: Option<Position>,
    /// Whether it begins with all records.
    pub(crate) is_whole: bool,
    /// While the partition is read again: the hashes of the keys that it has.
    pub(crate) seen: Option<HashSet<u64>>,
}

/// The records of one page.
pub(crate) struct Taken {
    pub(crate) partition: Partition,
    pub(crate) records: Vec<Record>,
    /// While the partition is read again: the number of its gaps in this pull.
    pub(crate) gaps: Option<u32>,
}

pub(crate) struct Feed {
    sources: Vec<Source>,
    pub(crate) places: Vec<Place>,
}

impl Feed {
    pub(crate) async fn new(addr: &Addr, place: impl Fn(Partition) -> Place) -> anyhow::Result<Self> {
        let sources = Source::several(addr, CONNECTIONS, &Budget::new(0)).await?;
        Ok(Self { sources, places: all_partitions().map(place).collect() })
    }

    pub(crate) fn positions(&self) -> Vec<Position> {
        self.places.iter().map(|place| place.position.unwrap_or_default()).collect()
    }

    /// Passes all new pages to a function. After an error, the next pull continues.
    pub(crate) async fn pull(
        &mut self,
        take: impl AsyncFn(&mut Source, Taken) -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        let mut places = Vec::from_iter(all_partitions().zip(&mut self.places));
        let shares = places.chunks_mut(all_partitions().len().div_ceil(CONNECTIONS));
        let reads = self.sources.iter_mut().zip(shares).map(async |(source, share)| {
            for some in share.chunks_mut(ASKED_TOGETHER) {
                let starts = Vec::from_iter(some.iter().map(|(partition, it)| (*partition, it.start())));
                for ((partition, place), page) in some.iter_mut().zip(source.first_pages(&starts).await) {
                    place.read(source, *partition, page, &take).await?;
                }
            }
            Ok(())
        });
        try_join_all(reads).await.map(drop)
    }

    /// Returns whether a partition was read again, since the last [`Feed::forget_gaps`].
    pub(crate) fn has_gaps(&self) -> bool {
        self.places.iter().any(|place| place.seen.is_some())
    }

    /// Returns whether such a partition has lacked a stored key.
    pub(crate) fn lacks(&self, key: &[u8]) -> bool {
        let seen = self.places.get(usize::from(partition_of(key))).and_then(|place| place.seen.as_ref());
        seen.is_some_and(|seen| !seen.contains(&position_of(key)))
    }

    pub(crate) fn forget_gaps(&mut self) {
        self.places.iter_mut().for_each(|place| place.seen = None);
    }
}

impl Place {
    /// Continues at a position. Without one, it reads the partition again.
    pub(crate) fn at(position: Option<Position>) -> Self {
        Self { position, is_whole: true, seen: position.is_none().then(HashSet::new) }
    }

    fn start(&self) -> String {
        let first = if self.is_whole { "0" } else { "$" };
        self.position.map_or_else(|| first.to_owned(), |position| position.after.to_string())
    }

    /// Reads a partition up to its newest change. `first` is its next page, if that is known.
    async fn read(
        &mut self,
        source: &mut Source,
        partition: Partition,
        mut first: Option<Page>,
        take: &impl AsyncFn(&mut Source, Taken) -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        let mut gaps = 0;
        loop {
            let Page { records, up_to, digest, horizon } = match first.take() {
                Some(page) => page,
                None => source.page(Role::Primary, partition, self.start()).await?,
            };
            if self.position.is_some_and(|it| it.is_passed_by(horizon) || up_to < it.after) {
                gaps += 1;
                *self = Self::at(None);
                continue;
            }
            self.seen.iter_mut().for_each(|seen| seen.extend(records.iter().map(|it| position_of(&it.key))));
            take(source, Taken { partition, records, gaps: self.seen.is_some().then_some(gaps) }).await?;
            self.position = self.position.unwrap_or_default().after_page(up_to, horizon);
            if digest.is_some() {
                return Ok(());
            }
        }
    }
}
