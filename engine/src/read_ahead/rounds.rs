//! The cold records that readers of changes are about to take, read ahead in *rounds*.
//!
//! Invariant: such a record counts only for exactly the entry of the keydir for which it was read.

use parking_lot::Mutex;

use super::names::IDLE_ROUNDS_MAX;
use crate::data_file::Stored;
use crate::keydir::table::Entry;
use crate::record::Version;
use crate::slots::Partition;
use crate::stretches::place_of;

/// Upper bound of the rounds in memory, and so of the readers that do not hinder each other.
const ROUNDS_MAX: usize = 2;

/// The records that were read for one round.
#[derive(Debug)]
pub(crate) struct Round {
    /// By their places in the files.
    pub(crate) records: Vec<(Entry, Stored)>,
    /// A partition, and the version up to which the round has its changes. A reader that has got there is
    /// the one of this round, or has passed it.
    pub(crate) end: (Partition, Version),
}

/// The rounds of a store.
#[derive(Debug, Default)]
pub(crate) struct Rounds {
    /// The newest last, and the rounds of the engine's thread since their last use.
    kept: Mutex<(Vec<Round>, u32)>,
    /// Held while a round is made, so that the memory does not grow with the number of readers.
    pub(crate) making: Mutex<()>,
}

impl Rounds {
    /// Takes the entries whose records were read out of `cold`, and returns these records.
    pub(crate) fn take_known(&self, cold: &mut Vec<Entry>) -> Vec<(Entry, Stored)> {
        let (rounds, idle_rounds) = &mut *self.kept.lock();
        let mut known = Vec::new();
        for Round { records, .. } in rounds.iter() {
            cold.retain(|entry| {
                let place = records.binary_search_by_key(&place_of(entry), |(it, _)| place_of(it));
                let same = place.ok().and_then(|at| records.get(at)).filter(|(it, _)| it == entry);
                same.map(|found| known.push(found.clone())).is_none()
            });
        }
        if !known.is_empty() {
            *idle_rounds = 0;
        }
        known
    }

    /// Frees the last round of the reader that is at these versions, or else the oldest if there is no room.
    pub(crate) fn make_room(&self, asked: &[(Partition, Version)]) {
        let rounds = &mut self.kept.lock().0;
        let own = rounds.iter().position(|round| asked.contains(&round.end));
        if let Some(place) = own.or((rounds.len() >= ROUNDS_MAX).then_some(0)) {
            rounds.remove(place);
        }
    }

    pub(crate) fn keep(&self, round: Round) {
        let (rounds, idle_rounds) = &mut *self.kept.lock();
        rounds.push(round);
        *idle_rounds = 0;
    }

    /// Counts a round of the engine's thread, and frees rounds that nobody reads any more.
    pub(crate) fn age(&self) {
        let (rounds, idle_rounds) = &mut *self.kept.lock();
        *idle_rounds = idle_rounds.saturating_add(1);
        if *idle_rounds > IDLE_ROUNDS_MAX {
            rounds.clear();
        }
    }
}
