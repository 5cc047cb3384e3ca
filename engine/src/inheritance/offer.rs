//! The source's side: lists the versions of an extent in the order of their ranks, in bounded memory.

use super::{Extent, FormerRecord, Offer, Rank};
use crate::core::Core;
use crate::error::ReadError;
use crate::format::standing::Standing;
use crate::past::sources::{Place, Sources, retry};
use crate::slots::Partition;

/// Begin of an offer; the default is that of the first one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Start {
    first: Rank,
    /// Earliest time of the newer versions of the first key, which former offers have listed.
    ended_ms: Option<u64>,
}

/// An offer, with the places of its records.
#[derive(Debug)]
pub struct Offered {
    /// The offer.
    pub offer: Offer,
    /// Begin of the next offer; `None`: this is the last one.
    pub next: Option<Start>,
    /// For each version of the offer: its place, and the time at which it was replaced.
    records: Vec<(Place, Option<u64>)>,
}

impl Offered {
    pub(super) fn read(&self, core: &Core, index: usize) -> Result<Option<FormerRecord>, ReadError> {
        let Some(((place, ended_ms), &(_, written_ms))) =
            self.records.get(index).zip(self.offer.versions.get(index))
        else {
            return Ok(None);
        };
        let record = place.read(core)?;
        let ended_ms = ended_ms.or(record.value.is_none().then_some(0));
        Ok(ended_ms.map(|ended_ms| FormerRecord { record, written_ms, ended_ms }))
    }
}

struct Found {
    rank: Rank,
    written_ms: u64,
    /// `None`: this is the end of an inherited value.
    place: Option<Place>,
}

/// The records with the lowest ranks.
struct Window {
    found: Vec<Found>,
    /// Rank up to which no record is left out.
    last: Rank,
    count_max: usize,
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

pub(super) fn list(
    core: &Core,
    partition: Partition,
    extent: Extent,
    start: Start,
    count_max: usize,
) -> Result<Offered, ReadError> {
    let mut window = retry(|| {
        let sources = Sources::list_for_many(core, partition)?;
        let new = || Window { found: Vec::new(), last: Rank::LAST, count_max };
        sources.fold(new, |window, place, entry, standing| {
            let rank = Rank::of(entry.key, entry.version);
            let is_pending = entry.version > extent.up_to && sources.is_unpublished(entry, standing);
            if rank >= start.first && standing != Standing::Void && !is_pending {
                let place = (standing != Standing::End).then_some(place);
                window.note(Found { rank, written_ms: entry.written_ms, place });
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
        let Some((&Found { rank, written_ms, .. }, place)) = record else { continue };
        if rank.key != key {
            (key, ended_ms) = (rank.key, None);
        }
        let ends = copies.iter().filter(|found| found.place.is_none()).map(|found| found.written_ms);
        ended_ms = ends.chain(ended_ms).min();
        if !rank.age <= extent.up_to && !is_over(ended_ms) {
            offered.push(((!rank.age, written_ms), (place, ended_ms)));
        }
        ended_ms = Some(ended_ms.map_or(written_ms, |ended_ms| ended_ms.min(written_ms)));
    }
    offered.sort_unstable_by_key(|(version, _)| *version);
    let (versions, records) = offered.into_iter().unzip();
    // The heir judges the older versions of a key by the one that it had when the extent began.
    let ends_key = key == window.last.key && is_over(ended_ms);
    let last = if ends_key { Rank { key, age: u64::MAX } } else { window.last };
    let next = last.next().map(|first| Start { first, ended_ms: ended_ms.filter(|_| first.key == key) });
    Offered { offer: Offer { extent, first: start.first, last, versions }, next, records }
}
