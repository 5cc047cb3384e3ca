//! Lists the versions of an extent for an heir, in the order of their ranks, in bounded memory.

use super::sources::{Place, Sources, retry};
use super::versions::{Extent, FormerRecord, Offer, Rank};
use crate::core::Core;
use crate::error::ReadError;
use crate::format::Era;
use crate::format::standing::Standing;
use crate::keydir::position_of;
use crate::record::{Record, Version};
use crate::slots::Partition;

/// Versions that are listed at once for a spool.
const SPOOLED_PER_LISTING: usize = 128 << 10;

/// Begin of an offer; the default is that of the first one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Start {
    first: Rank,
    /// Earliest time of the newer versions of the first key, which former offers have listed.
    ended_ms: Option<u64>,
}

impl Start {
    /// Returns the begin of the key that has a version in this order.
    pub(crate) fn at(order: u128) -> Self {
        Self { first: Rank { key: order >> u64::BITS << u64::BITS, age: 0 }, ended_ms: None }
    }
}

/// An offer, with the places of its records.
#[derive(Debug)]
pub struct Offered {
    /// The offer.
    pub offer: Offer,
    /// Begin of the next offer; `None`: this is the last one.
    pub next: Option<Start>,
    /// One for each version of the offer.
    pub(crate) records: Vec<Listed>,
    pub(crate) era: Era,
}

/// An offered version.
#[derive(Debug)]
pub(crate) struct Listed {
    pub(crate) rank: Rank,
    pub(crate) position: u64,
    pub(crate) place: Place,
    pub(crate) written_ms: u64,
    /// Time at which it was replaced; 0 for a tombstone that was not. `None`: it is a present value.
    pub(crate) ended_ms: Option<u64>,
}

impl Listed {
    /// Returns whether an heir may lack it that has all writes before this time.
    pub(crate) fn is_former_from(&self, time_ms: u64) -> bool {
        self.ended_ms.is_some() && self.written_ms >= time_ms
    }

    /// Returns it as a former record. `spooled`: a copy of its record, or of another one.
    pub(crate) fn read(
        &self,
        core: &Core,
        spooled: Option<Record>,
    ) -> Result<Option<FormerRecord>, ReadError> {
        let Self { written_ms, ended_ms: Some(ended_ms), .. } = *self else { return Ok(None) };
        let spooled = spooled.filter(|record| Rank::of(&record.key, record.version) == self.rank);
        let record = spooled.map_or_else(|| self.place.read(core), Ok)?;
        Ok(Some(FormerRecord { record, written_ms, ended_ms }))
    }
}

/// The places of the next former records of a partition.
pub(crate) struct FormerPlaces {
    /// Sorted by their orders.
    pub(crate) places: Vec<(u128, Place)>,
    pub(crate) next: Option<Start>,
    pub(crate) era: Era,
}

/// Lists the records that the offers of an extent will have, and that were written from a time on.
pub(crate) fn former_places(
    core: &Core,
    partition: Partition,
    (since_ms, written_from_ms): (u64, u64),
    start: Start,
) -> Result<FormerPlaces, ReadError> {
    let extent = Extent { since_ms, up_to: Version::MAX };
    let Offered { next, records, era, .. } = list(core, partition, extent, start, SPOOLED_PER_LISTING)?;
    let former = records.into_iter().filter(|it| it.is_former_from(written_from_ms));
    let mut places = Vec::from_iter(former.map(|it| (it.rank.order(), it.place)));
    places.sort_unstable_by_key(|(order, _)| *order);
    Ok(FormerPlaces { places, next, era })
}

struct Found {
    rank: Rank,
    position: u64,
    written_ms: u64,
    is_tombstone: bool,
    /// `None`: this is the end of an inherited value.
    place: Option<Place>,
}

/// The records with the lowest ranks.
struct Window {
    found: Vec<Found>,
    /// Rank up to which no record is left out.
    last: Rank,
    count_max: usize,
    era: Era,
}

impl Window {
    fn note(&mut self, found: Found) {
        if found.rank <= self.last {
            self.found.push(found);
        }
        if self.found.len() > self.count_max.saturating_mul(2) {
            self.cut();
        }
    }

    fn cut(&mut self) {
        self.found.sort_by_key(|found| (found.rank, found.written_ms));
        if let Some(last) = self.found.get(self.count_max).map(|found| found.rank) {
            self.last = last;
            self.found.retain(|found| found.rank <= last);
        }
    }
}

pub(crate) fn list(
    core: &Core,
    partition: Partition,
    extent: Extent,
    start: Start,
    count_max: usize,
) -> Result<Offered, ReadError> {
    let mut window = retry(|| {
        let sources = Sources::list_for_many(core, partition)?;
        let new = || Window { found: Vec::new(), last: Rank::LAST, count_max, era: sources.era };
        sources.fold(new, |window, place, entry, standing| {
            let rank = Rank::of(entry.key, entry.version);
            let is_pending = entry.version > extent.up_to && sources.is_unpublished(entry, standing);
            if rank >= start.first && standing != Standing::Void && !is_pending {
                let place = (standing != Standing::End).then_some(place);
                let position = position_of(entry.key);
                let is_tombstone = entry.bound.is_some();
                window.note(Found { rank, position, written_ms: entry.written_ms, is_tombstone, place });
            }
        })
    })?;
    window.cut();
    Ok(select(&window, extent, start))
}

/// Offers of each key the versions from the newest one back to the one that it had when the extent began.
fn select(window: &Window, extent: Extent, start: Start) -> Offered {
    let (mut key, mut ended_ms) = (start.first.key, start.ended_ms);
    let is_over = |ended_ms: Option<u64>| ended_ms.is_some_and(|ended_ms| ended_ms <= extent.since_ms);
    let mut offered = Vec::new();
    for copies in window.found.chunk_by(|one, other| one.rank == other.rank) {
        let record = copies.iter().find_map(|found| Some((found, found.place.clone()?)));
        let Some((&Found { rank, position, written_ms, is_tombstone, .. }, place)) = record else { continue };
        if rank.key != key {
            (key, ended_ms) = (rank.key, None);
        }
        let ends = copies.iter().filter(|found| found.place.is_none()).map(|found| found.written_ms);
        ended_ms = ends.chain(ended_ms).min();
        if !rank.age <= extent.up_to && !is_over(ended_ms) {
            let ended_ms = ended_ms.or(is_tombstone.then_some(0));
            offered.push(((!rank.age, written_ms), Listed { rank, position, place, written_ms, ended_ms }));
        }
        ended_ms = Some(ended_ms.map_or(written_ms, |ended_ms| ended_ms.min(written_ms)));
    }
    offered.sort_unstable_by_key(|(version, _)| *version);
    let (versions, records) = offered.into_iter().unzip();
    // The heir judges the older versions of a key by the one that it had when the extent began.
    let ends_key = key == window.last.key && is_over(ended_ms);
    let last = if ends_key { Rank { key, age: u64::MAX } } else { window.last };
    let next = last.next().map(|first| Start { first, ended_ms: ended_ms.filter(|_| first.key == key) });
    Offered { offer: Offer { extent, first: start.first, last, versions }, next, records, era: window.era }
}
