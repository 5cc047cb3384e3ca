//! The heir's side: finds what its history lacks of an offer, and what it has beyond it.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::{Offer, Rank};
use crate::core::Core;
use crate::error::ReadError;
use crate::format::Era;
use crate::format::hint::HintEntry;
use crate::format::standing::Standing;
use crate::keydir::position_of;
use crate::keydir::table::Entry;
use crate::past::sources::{Sources, retry};
use crate::record::{Record, Version};
use crate::slots::Partition;

/// Bytes of the tombstones that declare the strays of one comparison void; the next one finds the others.
const STRAY_BYTES_MAX: u64 = 512 << 10;

/// Differences between an offer and the history of a store.
#[derive(Debug)]
pub struct Comparison {
    /// Indices of the offered versions that the store lacks, ascending.
    pub missing: Vec<u32>,
    /// Versions that only the store has. They are looked for once nothing is missing.
    pub strays: Strays,
    /// Time from which on the two histories are equal, if nothing is missing and there are no strays. It is
    /// later than the begin of the extent if the store has a version with another time.
    pub equal_since_ms: u64,
}

/// Own versions of a store that the source of its history lacks.
#[derive(Debug, Default)]
pub struct Strays {
    pub(super) era: Era,
    pub(super) tombstones: Vec<Record>,
    bytes: u64,
}

impl Strays {
    /// Returns whether there are none.
    pub fn is_empty(&self) -> bool {
        self.tombstones.is_empty()
    }

    fn add(&mut self, entry: &HintEntry<'_>) {
        if self.bytes < STRAY_BYTES_MAX {
            let key = Bytes::copy_from_slice(entry.key);
            let tombstone = Record { key, version: entry.version, expiry_ms: 0, user_flags: 0, value: None };
            self.bytes += tombstone.stored_bytes();
            self.tombstones.push(tombstone);
        }
    }
}

/// The records that a store has of one version.
#[derive(Clone, Copy)]
struct Copies {
    rank: Rank,
    /// The earliest of their times: a lookup follows that one.
    written_ms: u64,
    is_inherited: bool,
}

/// The offered versions that the store has.
struct Held {
    /// For each offered version its copies here.
    copies: Vec<Option<Copies>>,
    /// Ranks of the void versions.
    voids: Vec<Rank>,
    /// By the hash of a key: its version when the extent began. Older ones have no effect within the extent.
    bases: BTreeMap<u128, Version>,
    /// Whether the store has versions that are not offered.
    has_others: bool,
}

pub(super) fn compare(
    core: &Core,
    partition: Partition,
    offer: &Offer,
    is_complete: bool,
) -> Result<Comparison, ReadError> {
    let since_ms = offer.extent.since_ms;
    let index_of = |version| offer.versions.binary_search_by_key(&version, |(version, _)| *version).ok();
    let rank_of = |entry: &HintEntry<'_>| {
        let rank = Rank::of(entry.key, entry.version);
        let is_covered = entry.version <= offer.extent.up_to && (offer.first..=offer.last).contains(&rank);
        is_covered.then_some(rank)
    };
    // An inherited version is no stray: it has its end, and another copy has vouched for it.
    let may_stray = |entry: &HintEntry<'_>, standing| {
        standing == Standing::Own && (!is_complete || entry.written_ms > since_ms)
    };
    retry(|| {
        let sources = Sources::list_for_many(core, partition)?;
        let copies = || vec![None; offer.versions.len()];
        let new = || Held { copies: copies(), voids: Vec::new(), bases: BTreeMap::new(), has_others: false };
        let mut held = sources.fold(new, |held, _, entry, standing| match (standing, rank_of(entry)) {
            (Standing::Void, _) => held.voids.push(Rank::of(entry.key, entry.version)),
            (Standing::End, _) | (_, None) => {}
            (_, Some(rank)) => match index_of(entry.version) {
                Some(index) => {
                    let is_inherited = standing == Standing::Inherited;
                    held.note(offer, index, Copies { rank, written_ms: entry.written_ms, is_inherited });
                }
                None => held.has_others |= may_stray(entry, standing),
            },
        })?;
        held.forget_replaced_by_voids();
        let mut comparison = held.comparison(offer);
        if held.has_others && comparison.missing.is_empty() {
            let new = || Strays { era: sources.era, ..Strays::default() };
            comparison.strays = sources.fold(new, |strays, _, entry, standing| {
                let counts = |rank: Rank| held.bases.get(&rank.key).is_none_or(|base| *base < entry.version);
                let is_other = may_stray(entry, standing) && index_of(entry.version).is_none();
                if is_other && rank_of(entry).is_some_and(counts) && !is_present(core, partition, entry) {
                    strays.add(entry);
                }
            })?;
        }
        Ok(comparison)
    })
}

/// Returns whether a record is the present value of its key.
fn is_present(core: &Core, partition: Partition, entry: &HintEntry<'_>) -> bool {
    let (_, found) = core.keydir.version_at(partition, position_of(entry.key), entry.version);
    found.is_some_and(|found| !Entry::is_tombstone(&found))
}

impl Held {
    fn note(&mut self, offer: &Offer, index: usize, found: Copies) {
        let held = self.copies.get_mut(index).zip(offer.versions.get(index));
        let Some((copies, &(version, offered_ms))) = held else { return };
        let copies = copies.get_or_insert(found);
        copies.written_ms = copies.written_ms.min(found.written_ms);
        copies.is_inherited |= found.is_inherited;
        if offered_ms <= offer.extent.since_ms {
            self.bases.insert(found.rank.key, version);
        }
    }

    /// Counts the own versions as missing that a void one has replaced. A merge may have put them into a
    /// history file that is removed too early, because they were replaced later than this store has seen.
    fn forget_replaced_by_voids(&mut self) {
        if self.voids.is_empty() {
            return;
        }
        let held =
            self.copies.iter().enumerate().filter_map(|(index, copies)| Some(((*copies)?.rank, index)));
        let held: BTreeMap<Rank, usize> = held.collect();
        for void in &self.voids {
            let older = held.range(*void..=Rank { age: u64::MAX, ..*void }).next();
            if let Some(copies) = older.and_then(|(_, index)| self.copies.get_mut(*index)) {
                copies.take_if(|copies| !copies.is_inherited);
            }
        }
    }

    fn comparison(&self, offer: &Offer) -> Comparison {
        let (mut missing, mut equal_since_ms) = (Vec::new(), offer.extent.since_ms);
        for ((index, copies), &(_, offered_ms)) in (0..).zip(&self.copies).zip(&offer.versions) {
            match copies.map(|copies| copies.written_ms) {
                None => missing.push(index),
                Some(time_ms) if time_ms == offered_ms => {}
                Some(time_ms) => equal_since_ms = equal_since_ms.max(time_ms).max(offered_ms),
            }
        }
        Comparison { missing, strays: Strays::default(), equal_since_ms }
    }
}
