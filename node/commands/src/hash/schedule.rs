//! The deadlines of a hash's fields in their order, and the numbers of the head that belong to them.
//!
//! A correction of the clocks moves absolute deadlines against relative ones, so no tree keeps both kinds in
//! order. A hash therefore has two *schedules*, each with deadlines of one kind. The second one is in use
//! only since the hash has had both kinds at once.
//!
//! Invariants: the dead fields of a schedule are the first ones of its tree. The numbers of an unused
//! schedule are 0. Conversions change only the head, so that pages keep their checksums between clusters.

use caskade_engine::expiry;
use caskade_kv::collection::{Collection, NUMBERS};
use caskade_kv::{Correction, Stop};

type Numbers = [u64; NUMBERS];

/// Among the numbers of a schedule: the count of its dead fields.
pub(super) const DEAD: usize = 0;
/// The time up to which its fields are dead; 0 if none is.
pub(super) const DEAD_UNTIL: usize = 1;
/// The first deadline of a live field; 0 if there is none.
pub(super) const NEXT: usize = 2;
/// The signed milliseconds by which the deadlines are later than the trees state.
const SHIFT: usize = 3;
/// The kind of the deadlines; 0 for relative ones in cluster time. In a record of `CASK.*`, where all times
/// are Unix times, 0 states no kind.
const KIND: usize = 4;
const NUMBERS_OF_ONE: usize = 5;

/// The kind of absolute deadlines.
const ABSOLUTE: u64 = 1;
/// The kind of relative deadlines in a record of `CASK.*`.
const MARKED_RELATIVE: u64 = 2;

/// One of the two schedules of a hash.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Schedule(usize);

impl Schedule {
    pub(super) const BOTH: [Self; 2] = [Self(0), Self(1)];

    /// Returns the schedule that takes a deadline of this kind.
    pub(super) fn for_kind(numbers: &Numbers, is_absolute: bool) -> Result<Self, Stop> {
        let of_kind = Self::used(numbers).find(|it| it.is_absolute(numbers) == is_absolute);
        of_kind.or_else(|| Self::BOTH.into_iter().find(|it| !it.is_used(numbers))).ok_or(Stop::Damaged)
    }

    /// Returns the schedule and the time of a field, given its value in the map of deadlines.
    pub(super) fn read(numbers: &Numbers, value: &[u8]) -> Result<(Self, u64), Stop> {
        let schedule = Self(usize::from(value.len() > size_of::<u64>()));
        Ok((schedule, schedule.decode(numbers, value)?))
    }

    pub(super) fn used(numbers: &Numbers) -> impl Iterator<Item = Self> + use<> {
        Self::BOTH.map(|it| it.is_used(numbers).then_some(it)).into_iter().flatten()
    }

    /// Returns the index of its tree.
    pub(super) fn tree(self) -> usize {
        2 + 2 * self.0
    }

    /// Returns the index of one of its numbers.
    pub(super) fn at(self, number: usize) -> usize {
        self.0 * NUMBERS_OF_ONE + number
    }

    fn is_used(self, numbers: &Numbers) -> bool {
        numbers[self.at(DEAD)] != 0 || numbers[self.at(NEXT)] != 0
    }

    fn is_absolute(self, numbers: &Numbers) -> bool {
        numbers[self.at(KIND)] == ABSOLUTE
    }

    /// Returns the time with which a key of its tree begins.
    pub(super) fn decode(self, numbers: &Numbers, bytes: &[u8]) -> Result<u64, Stop> {
        let stored_ms = u64::from_be_bytes(*bytes.first_chunk().ok_or(Stop::Damaged)?);
        Ok(stored_ms.saturating_add_signed(numbers[self.at(SHIFT)].cast_signed()))
    }

    pub(super) fn encode(self, numbers: &Numbers, time_ms: u64) -> [u8; 8] {
        time_ms.saturating_sub_signed(numbers[self.at(SHIFT)].cast_signed()).to_be_bytes()
    }

    /// Notes a new deadline, and returns its value for the map of deadlines.
    pub(super) fn note(self, numbers: &mut Numbers, time_ms: u64, is_absolute: bool) -> Vec<u8> {
        numbers[self.at(KIND)] = if is_absolute { ABSOLUTE } else { 0 };
        numbers[self.at(NEXT)] = earlier(numbers[self.at(NEXT)], time_ms);
        [&self.encode(numbers, time_ms)[..], &[1][..self.0]].concat()
    }

    /// Returns one of its times as a stored expiry.
    pub(super) fn expiry_ms(self, numbers: &Numbers, time_ms: u64) -> u64 {
        expiry::absolute(time_ms).filter(|_| self.is_absolute(numbers)).unwrap_or(time_ms)
    }

    /// Returns a cluster time in the form in which it compares with its times.
    pub(super) fn time_ms(self, numbers: &Numbers, cluster_ms: u64, correction: Correction) -> u64 {
        if self.is_absolute(numbers) { correction.to_unix_ms(cluster_ms) } else { cluster_ms }
    }

    /// Returns whether a field with this deadline is dead.
    pub(super) fn is_dead(self, numbers: &Numbers, time_ms: u64) -> bool {
        time_ms <= numbers[self.at(DEAD_UNTIL)]
    }

    /// Reads its first live deadline again, and clears the numbers that have lost their meaning.
    pub(super) fn find_next(self, hash: &mut Collection<'_>) -> Result<(), Stop> {
        let first_live = hash.trees[self.tree()].at(hash.numbers[self.at(DEAD)])?;
        let next_ms = first_live.map_or(Ok(0), |item| self.decode(&hash.numbers, &item.key))?;
        hash.numbers[self.at(NEXT)] = next_ms;
        self.settle(&mut hash.numbers);
        Ok(())
    }

    /// Clears the numbers that have lost their meaning.
    pub(super) fn settle(self, numbers: &mut Numbers) {
        if !self.is_used(numbers) {
            numbers[self.at(0)..self.at(NUMBERS_OF_ONE)].fill(0);
        } else if numbers[self.at(DEAD)] == 0 {
            numbers[self.at(DEAD_UNTIL)] = 0;
        }
    }

    /// Gives it the times of a clock that is so far ahead.
    fn shift(self, numbers: &mut Numbers, ahead_ms: i64) {
        numbers[self.at(SHIFT)] = numbers[self.at(SHIFT)].wrapping_add_signed(ahead_ms);
        for number in [DEAD_UNTIL, NEXT].map(|number| self.at(number)) {
            numbers[number] = Correction { ahead_ms, ..Correction::NONE }.to_unix_ms(numbers[number]);
        }
    }
}

/// Returns the earlier of two times, of which 0 is never.
pub(super) fn earlier(a_ms: u64, b_ms: u64) -> u64 {
    if a_ms == 0 || b_ms == 0 { a_ms.max(b_ms) } else { a_ms.min(b_ms) }
}

/// Returns whether equal bytes in the trees of two hashes are equal deadlines.
pub fn have_same_shifts(a: &Collection<'_>, b: &Collection<'_>) -> bool {
    Schedule::used(&a.numbers)
        .all(|it| !it.is_used(&b.numbers) || a.numbers[it.at(SHIFT)] == b.numbers[it.at(SHIFT)])
}

/// Makes the stored times of a head Unix times. Relative deadlines get their mark if `marks` asks for that,
/// or if the hash has both kinds: it could take no relative deadline after both had become absolute.
pub(crate) fn to_unix_time(alarm_ms: &mut u64, numbers: &mut Numbers, correction: Correction, marks: bool) {
    // Other types have no alarm, and other numbers.
    if *alarm_ms == 0 {
        return;
    }
    let marks = marks || Schedule::used(numbers).count() > 1;
    *alarm_ms = correction.to_unix_ms(*alarm_ms);
    for schedule in Schedule::used(numbers) {
        let is_relative = !schedule.is_absolute(numbers);
        if is_relative {
            schedule.shift(numbers, correction.ahead_ms);
        }
        numbers[schedule.at(KIND)] = if is_relative && marks { MARKED_RELATIVE } else { 0 };
        *alarm_ms = earlier(*alarm_ms, numbers[schedule.at(NEXT)]);
    }
}

/// Makes the Unix times of a head stored ones, which are absolute unless they have the mark. Returns `None`
/// if some nodes could not read the hash.
pub(crate) fn to_stored(alarm_ms: &mut u64, numbers: &mut Numbers, correction: Correction) -> Option<()> {
    if Schedule(1).is_used(numbers) && !correction.stores_absolute {
        return None;
    }
    let unix_ms = std::mem::replace(alarm_ms, correction.absolute(*alarm_ms));
    for schedule in Schedule::used(numbers) {
        let is_relative = numbers[schedule.at(KIND)] == MARKED_RELATIVE || !correction.stores_absolute;
        if is_relative {
            if numbers[schedule.at(NEXT)] == unix_ms {
                *alarm_ms = correction.to_cluster_ms(unix_ms);
            }
            schedule.shift(numbers, correction.ahead_ms.saturating_neg());
        }
        numbers[schedule.at(KIND)] = if is_relative { 0 } else { ABSOLUTE };
    }
    Some(())
}
