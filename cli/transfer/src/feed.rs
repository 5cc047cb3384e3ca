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
use indicatif::ProgressBar;
use tokio::sync::Mutex;

use crate::client::Addr;
use crate::partitions::{Page, Role, Source};
use crate::rounds::{Reached, Turn, read_in_rounds};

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
    /// Whether a reading of all records has begun in rounds, and has not ended.
    pub(crate) is_in_rounds: bool,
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
        self.pull_in_rounds(&take).await?;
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

    /// Reads the partitions of which all records are due, as far as the nodes advise rounds.
    async fn pull_in_rounds(
        &mut self,
        take: &impl AsyncFn(&mut Source, Taken) -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        let is_due = |place: &Place| place.is_in_rounds || (place.is_whole && place.position.is_none());
        let due = all_partitions().zip(&self.places).filter(|(_, place)| is_due(place));
        let starts = Vec::from_iter(due.map(|(at, place)| (at, place.position.map_or(0, |it| it.after))));
        let places = Vec::from_iter(self.places.iter_mut().map(Mutex::new));
        let read = async |source: &mut Source, turn: Turn| {
            places[usize::from(turn.partition)].lock().await.read_turn(source, turn, take).await
        };
        let sources = (&mut self.sources[..], Role::Primary);
        read_in_rounds(sources, starts, &ProgressBar::hidden(), read).await.map(drop)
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
        Self { position, is_whole: true, seen: position.is_none().then(HashSet::new), is_in_rounds: false }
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
            let page = match first.take() {
                Some(page) => page,
                None => source.page(Role::Primary, partition, self.start()).await?,
            };
            if self.has_gap_before(&page) {
                gaps += 1;
                *self = Self::at(None);
                continue;
            }
            let is_last = page.digest.is_some();
            self.pass_on(source, (partition, page, gaps), take).await?;
            if is_last {
                self.is_in_rounds = false;
                return Ok(());
            }
        }
    }

    /// Reads a page of a round. A gap ends the rounds of this partition, and [`Place::read`] meets it again.
    async fn read_turn(
        &mut self,
        source: &mut Source,
        turn: Turn,
        take: &impl AsyncFn(&mut Source, Taken) -> anyhow::Result<()>,
    ) -> anyhow::Result<Option<Reached>> {
        if self.position.is_none() {
            self.position = Some(source.beginning(turn.partition).await?);
            self.is_in_rounds = true;
        }
        let page = source.page_of(Role::Primary, turn).await?;
        if self.has_gap_before(&page) {
            return Ok(None);
        }
        let reached = Reached::of(&page);
        self.pass_on(source, (turn.partition, page, 0), take).await?;
        Ok(reached)
    }

    fn has_gap_before(&self, page: &Page) -> bool {
        self.position.is_some_and(|it| it.is_passed_by(page.horizon) || page.up_to < it.after)
    }

    /// Passes a page to a function, and moves behind it. The number counts the gaps in this pull.
    async fn pass_on(
        &mut self,
        source: &mut Source,
        (partition, Page { records, up_to, horizon, .. }, gaps): (Partition, Page, u32),
        take: &impl AsyncFn(&mut Source, Taken) -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        self.seen.iter_mut().for_each(|seen| seen.extend(records.iter().map(|it| position_of(&it.key))));
        take(source, Taken { partition, records, gaps: self.seen.is_some().then_some(gaps) }).await?;
        self.position = self.position.unwrap_or_default().after_page(up_to, horizon);
        Ok(())
    }
}
