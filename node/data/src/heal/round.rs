//! The scrubber's rounds: which file it verifies next, and how old each verification is. Pure.
//!
//! A round covers the files that were complete at its start, the oldest verification first. A later file
//! counts as verified when it was completed, and a merge has read its outputs back. So neither writes nor
//! merges lengthen a round (rule R27). All times count only while the node runs, so no wall clock disturbs
//! them.
//!
//! ```text
//! | "CASKSCR1" 8 | now | began | next | sealed | round's bytes | file | its length | offset |
//! | (file | verified) x n | crc 4 |
//! ```
//!
//! Each number has 8 bytes. A store without this entry, or with a damaged one, begins a round.

use std::collections::BTreeMap;

use caskade_api::backlog::Backlog;
use caskade_base::mutation::{Mutation, planted};
use caskade_base::sealed;
use caskade_engine::replicated::backlog::FileBytes;

const MAGIC: [u8; 8] = *b"CASKSCR1";
/// Bytes of the magic and the checksum.
const FRAME_BYTES: usize = 12;
/// Shortest pause between two rounds over all files.
const ROUND_PAUSE_MS: u64 = 5_000;
/// Longest such pause.
const ROUND_PAUSE_MS_MAX: u64 = 24 * 3_600_000;
/// Verified bytes for each millisecond of the pause after their round: an hour for 100 MB.
const BYTES_PER_PAUSE_MS: u64 = 28;
/// Bytes of a round that cost too little to lengthen its pause.
const SMALL_BYTES: u64 = 4 << 20;
/// Time after which the active file is completed. With few writes it would never be verified.
const ACTIVE_MS_MAX: u64 = 24 * 3_600_000;

/// The place from which a file is verified next.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Place {
    pub(super) file: FileBytes,
    pub(super) offset: u64,
}

/// A complete data file.
#[derive(Clone, Copy, Debug)]
struct Known {
    bytes: u64,
    verified_ms: u64,
}

/// Progress of the scrubber.
#[derive(Debug, Default)]
pub(super) struct Round {
    /// Time for which the scrubber has run on this store.
    now_ms: u64,
    files: BTreeMap<u64, Known>,
    /// Start of the present or last round: it covers the files with an earlier verification.
    began_ms: u64,
    /// Start of the next round; `None` during a round.
    next_ms: Option<u64>,
    /// Time of the last attempt to complete the active file.
    sealed_ms: u64,
    /// Bytes of the files at the start of the round.
    bytes: u64,
    /// Bytes that were appended since the start of the round or of the process.
    appended_bytes: u64,
    /// Time since the end of the last round, or since the start of the process.
    paused_ms: u64,
    /// The file whose verification has begun.
    place: Option<Place>,
}

impl Round {
    /// Creates the progress of a store that was never verified.
    pub(super) fn first() -> Self {
        Self { next_ms: Some(0), ..Self::default() }
    }

    /// Returns the bytes from which [`Round::decode`] continues.
    pub(super) fn encode(&self) -> Vec<u8> {
        let times =
            [self.now_ms, self.began_ms, self.next_ms.unwrap_or(u64::MAX), self.sealed_ms, self.bytes];
        let place = self.place.map_or([0; 3], |place| [place.file.id, place.file.bytes, place.offset]);
        let files = self.files.iter().flat_map(|(id, known)| [*id, known.verified_ms]);
        sealed::encode_numbers(MAGIC, times.into_iter().chain(place).chain(files))
    }

    /// Returns the progress that was encoded; `None` for any other bytes.
    pub(super) fn decode(bytes: &[u8]) -> Option<Self> {
        let numbers = sealed::decode_numbers(MAGIC, bytes, bytes.len().checked_sub(FRAME_BYTES)? / 8)?;
        let (&[now_ms, began_ms, next_ms, sealed_ms, bytes, id, length, offset], files) =
            numbers.split_first_chunk()?;
        let known = |&[id, verified_ms]: &[u64; 2]| (id, Known { bytes: 0, verified_ms });
        Some(Self {
            now_ms,
            files: files.as_chunks().0.iter().map(known).collect(),
            began_ms,
            next_ms: Some(next_ms).filter(|next_ms| *next_ms < u64::MAX),
            sealed_ms,
            bytes,
            place: (offset > 0).then_some(Place { file: FileBytes { id, bytes: length }, offset }),
            ..Self::default()
        })
    }

    /// Takes the time and the appended bytes since the last call, and the files that are complete now.
    pub(super) fn follow(&mut self, passed_ms: u64, appended_bytes: u64, files: &[FileBytes]) {
        self.now_ms = self.now_ms.saturating_add(passed_ms);
        self.paused_ms += passed_ms;
        self.appended_bytes += appended_bytes;
        let completed_ms = match planted(Mutation::ScrubFollowsWrites) && self.next_ms.is_none() {
            true => self.began_ms.saturating_sub(1),
            false => self.stamp_ms(),
        };
        let known = |file: &FileBytes| {
            let verified_ms = self.files.get(&file.id).map_or(completed_ms, |known| known.verified_ms);
            (file.id, Known { bytes: file.bytes, verified_ms })
        };
        self.files = files.iter().map(known).collect();
        // An offset of another file would be taken for damage.
        self.place = self.place.filter(|place| files.contains(&place.file));
    }

    /// Returns the time for a verification that ends now. It is not before the start of the round.
    fn stamp_ms(&self) -> u64 {
        self.now_ms.max(self.began_ms)
    }

    /// Begins a round over all files.
    pub(super) fn begin(&mut self) {
        self.began_ms = self.stamp_ms().saturating_add(1);
        self.bytes = self.files.values().map(|known| known.bytes).sum();
        self.next_ms = None;
        self.appended_bytes = 0;
        self.place = None;
    }

    /// Returns the next place of the round; `None` between two rounds.
    pub(super) fn next(&mut self) -> Option<Place> {
        if let Some(next_ms) = self.next_ms {
            // The pause spares an idle disk. It is over when the writes have cost as much as the round.
            let is_outgrown = self.appended_bytes > self.bytes && self.paused_ms >= ROUND_PAUSE_MS;
            if self.now_ms < next_ms && !is_outgrown {
                return None;
            }
            self.begin();
        }
        if self.place.is_none() {
            let oldest = self.left().min_by_key(|(_, known)| known.verified_ms);
            self.place =
                oldest.map(|(id, known)| Place { file: FileBytes { id, bytes: known.bytes }, offset: 0 });
        }
        if self.place.is_none() {
            let pause_ms = self.bytes.saturating_sub(SMALL_BYTES) / BYTES_PER_PAUSE_MS;
            self.next_ms =
                Some(self.now_ms.saturating_add(pause_ms.clamp(ROUND_PAUSE_MS, ROUND_PAUSE_MS_MAX)));
            self.paused_ms = 0;
        }
        self.place
    }

    /// Notes that a file is verified up to the offset `next`; `None`: to its end.
    pub(super) fn advance(&mut self, file: FileBytes, next: Option<u64>) {
        self.place = next.map(|offset| Place { file, offset });
        let verified_ms = self.stamp_ms();
        if let Some(known) = self.files.get_mut(&file.id).filter(|_| next.is_none()) {
            known.verified_ms = verified_ms;
        }
    }

    /// Returns whether the active file is to be completed now.
    pub(super) fn seals(&mut self) -> bool {
        let is_due = self.now_ms.saturating_sub(self.sealed_ms) >= ACTIVE_MS_MAX;
        if is_due {
            self.sealed_ms = self.now_ms;
        }
        is_due
    }

    /// Returns the number of complete files.
    pub(super) fn files(&self) -> u64 {
        self.files.len() as u64
    }

    /// Returns the bytes that the round has yet to verify, and the age of the oldest verification.
    pub(super) fn backlog(&self) -> Backlog {
        let bytes: u64 = self.left().map(|(_, known)| known.bytes).sum();
        let oldest_ms = self.files.values().map(|known| known.verified_ms).min();
        Backlog {
            amount: bytes.saturating_sub(self.place.map_or(0, |place| place.offset)),
            age_ms: oldest_ms.map_or(0, |oldest_ms| self.now_ms.saturating_sub(oldest_ms)),
        }
    }

    /// Returns the files that the round has yet to verify, by ascending id.
    fn left(&self) -> impl Iterator<Item = (u64, Known)> {
        self.files.iter().map(|(id, known)| (*id, *known)).filter(|(_, it)| it.verified_ms < self.began_ms)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn files(ids: impl IntoIterator<Item = u64>, bytes: u64) -> Vec<FileBytes> {
        ids.into_iter().map(|id| FileBytes { id, bytes }).collect()
    }

    /// Verifies the next file to its end, and returns its id.
    fn verify(round: &mut Round) -> Option<u64> {
        let file = round.next()?.file;
        round.advance(file, None);
        Some(file.id)
    }

    #[test]
    fn round_ends_under_faster_writes_and_the_next_takes_the_oldest_verification_first() {
        let mut round = Round::first();
        let step = |second: u64| {
            round.follow(ROUND_PAUSE_MS, 200, &files(1..=3 + 2 * second, 100));
            verify(&mut round)
        };
        let order: Vec<Option<u64>> = (0..10).map(step).collect();
        let ids = order.iter().map(|id| id.unwrap_or(0));
        assert_eq!(Vec::from_iter(ids), [1, 2, 3, 0, 1, 2, 4, 5, 3, 6]);
    }

    #[test]
    fn outputs_of_a_merge_are_fresh_and_its_inputs_leave_the_round() {
        let mut round = Round::first();
        round.follow(0, 0, &files([1, 2], 100));
        let place = round.next().unwrap();
        round.advance(place.file, Some(40));
        round.follow(700, 0, &files([1, 2], 100));
        assert_eq!(round.backlog(), Backlog { amount: 160, age_ms: 700 });
        round.follow(300, 0, &files([3], 100));
        assert_eq!((round.backlog(), round.next()), (Backlog::default(), None));
    }

    #[test]
    fn restart_keeps_place_ages_and_pause() {
        let all = files([1, 2], 100 << 20);
        let restart = |round: &Round| {
            let mut restarted = Round::decode(&round.encode()).unwrap();
            restarted.follow(0, 0, &all);
            restarted
        };
        let mut round = Round::first();
        round.follow(0, 0, &all);
        verify(&mut round);
        round.advance(all[1], Some(40));
        round.follow(700, 0, &all);
        let mut restarted = restart(&round);
        assert_eq!(restarted.backlog(), round.backlog());
        assert_eq!(restarted.next(), Some(Place { file: all[1], offset: 40 }));
        assert_eq!([verify(&mut restarted), verify(&mut restarted)], [Some(2), None]);
        assert_eq!(restart(&restarted).next(), None);
        round.follow(0, 0, &files([1, 2], 50));
        assert_eq!(round.next().map(|place| place.offset), Some(0), "a file of another length");
        assert!(Round::decode(&round.encode()[1..]).is_none() && Round::decode(b"").is_none());
    }

    #[test]
    fn pause_after_a_round_grows_with_its_bytes_up_to_a_day_and_ends_after_as_many_writes() {
        let minutes = [1 << 20, 100 << 20, 1 << 40].map(|bytes| {
            let all = files([1], bytes);
            let mut round = Round::first();
            round.follow(0, 0, &all);
            assert_eq!([verify(&mut round), verify(&mut round)], [Some(1), None]);
            let minutes = round.next_ms.unwrap() / 60_000;
            round.follow(ROUND_PAUSE_MS, bytes + 1, &all);
            assert_eq!(verify(&mut round), Some(1));
            minutes
        });
        assert_eq!(minutes, [0, 59, 24 * 60]);
    }

    #[test]
    fn active_file_is_completed_once_a_day() {
        let mut round = Round::first();
        let seals = [ACTIVE_MS_MAX - 1, 1, 1].map(|passed_ms| {
            round.follow(passed_ms, 0, &[]);
            round.seals()
        });
        assert_eq!(seals, [false, true, false]);
    }
}
