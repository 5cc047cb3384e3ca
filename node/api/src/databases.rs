//! The numbers by which clients select the databases.
//!
//! Each stored key names a *stored* database, which never changes. SWAPDB only exchanges the numbers of two
//! of them. Invariant: numbers and stored databases correspond one to one.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

/// Upper bound of the setting `databases`.
// docs/limits.md#collections-and-databases: Databases | error
pub const DATABASES_MAX: u16 = 1024;
/// A number that no client can select. It holds stored database 0, whose keys have no prefix and so are
/// always spread, while its former number is kept together.
const SPARE: u16 = u16::MAX;

/// Number of the different passes of moves. They lie between [`DATABASES_MAX`] and [`SPARE`].
const PASSES: u64 = 60_000;

/// A database that `caskctl` copies into a spare one with the other placement.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Move {
    /// Number of the database.
    pub database: u16,
    /// Number of the spare database, whose keys other clients cannot use.
    pub spare: u16,
    /// The number by which the mover selects the spare database. A mover that takes over gets another one.
    pub pass: u16,
    /// Whether clients use the new copy, so that the spare database has the former one.
    pub is_switched: bool,
}

/// `CASK.DATABASES`: the stored database of each number, and which are kept together in one partition. The
/// default is that of a new cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Databases {
    /// Number of databases that clients of the asked node can select; 0 if the node did not tell.
    pub count: u16,
    /// Epoch of the last swap or change of a placement; 0 if there was none.
    pub epoch: u64,
    /// Time of the last swap, in milliseconds since 1970; 0 if there was none.
    pub swapped_ms: u64,
    /// The stored database of each number for which it is another one.
    stored: BTreeMap<u16, u16>,
    /// The numbers that are kept together.
    together: BTreeSet<u16>,
    /// The move that has begun and not ended.
    #[serde(skip_serializing_if = "Option::is_none")]
    moving: Option<Move>,
    /// The lasting name of each stored database that a move has given the keys of another one.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    renamed: BTreeMap<u16, u16>,
    /// By lasting name, the time at which a move last replaced all keys, in milliseconds since 1970.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    moved_ms: BTreeMap<u16, u64>,
    /// By number, the amount by which the versions that clients see exceed the stored ones.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub version_offsets: BTreeMap<u16, u64>,
}

impl Databases {
    /// Returns the times of the last swap and moves. Nodes store them as cluster time, and reply Unix time.
    pub fn times_ms(&mut self) -> impl Iterator<Item = &mut u64> {
        self.moved_ms.values_mut().chain([&mut self.swapped_ms])
    }

    /// Returns the stored database of a number.
    pub fn stored(&self, number: u16) -> u16 {
        self.stored.get(&number).copied().unwrap_or(number)
    }

    /// Returns the amount by which the versions that clients see in a database exceed the stored ones.
    pub fn version_offset(&self, number: u16) -> u64 {
        self.version_offsets.get(&number).copied().unwrap_or(0)
    }

    /// Returns the number of a stored database.
    pub fn number_of(&self, stored: u16) -> u16 {
        self.stored.iter().find(|(_, found)| **found == stored).map_or(stored, |(number, _)| *number)
    }

    /// Returns the name of a number's database that neither a swap nor a change of its placement changes.
    pub fn lasting(&self, number: u16) -> u16 {
        let first = self.first_name(number);
        self.renamed.get(&first).copied().unwrap_or(first)
    }

    /// Returns the lasting name that a number's stored database had before any move.
    fn first_name(&self, number: u16) -> u16 {
        // Clients can select only one of these two at a time.
        Some(self.stored(number)).filter(|stored| *stored != SPARE).unwrap_or(0)
    }

    /// Returns the stored database with such a name.
    pub fn stored_of_lasting(&self, lasting: u16) -> u16 {
        let renamed = self.renamed.iter().find(|(_, name)| **name == lasting);
        let first = renamed.map_or(lasting, |(first, _)| *first);
        if self.stored(SPARE) == first { SPARE } else { first }
    }

    /// Returns whether all keys of the database with this number are in one partition.
    pub fn is_together(&self, number: u16) -> bool {
        self.together.contains(&number)
    }

    /// Returns the numbers of the databases that are kept together, ascending.
    pub fn together(&self) -> impl Iterator<Item = u16> {
        self.together.iter().copied()
    }

    /// Exchanges the keys of two numbers, and with them their placements.
    pub fn swap(&mut self, one: u16, other: u16) {
        let of = |number| (self.stored(number), self.is_together(number));
        for (number, (stored, is_together)) in [(one, of(other)), (other, of(one))] {
            match stored == number {
                true => self.stored.remove(&number),
                false => self.stored.insert(number, stored),
            };
            self.set_together(number, is_together);
        }
    }

    /// Keeps an empty database together, or spreads it.
    pub fn place(&mut self, number: u16, is_together: bool) {
        if self.stored(number) == if is_together { 0 } else { SPARE } {
            self.swap(number, SPARE);
        }
        self.set_together(SPARE, false);
        self.set_together(number, is_together);
    }

    /// Returns the move that has begun and not ended.
    pub fn moving(&self) -> Option<Move> {
        self.moving
    }

    /// Returns the number of a database whose keys a move has replaced after a time, among those that
    /// `counts` accepts, and the time of that move. Times are milliseconds since 1970.
    pub fn moved_after(&self, time_ms: u64, counts: impl Fn(u16) -> bool) -> Option<(u16, u64)> {
        let by_number = |(name, at_ms): (&u16, &u64)| (self.number_of(self.stored_of_lasting(*name)), *at_ms);
        let all = self.moved_ms.iter().map(by_number);
        all.filter(|(number, at_ms)| *at_ms > time_ms && counts(*number)).max_by_key(|(_, at_ms)| *at_ms)
    }

    /// Begins to move a database into an empty spare one. If a move has begun, only gives it a new pass.
    pub fn begin_move(&mut self, database: u16, spare: u16) {
        if self.moving.is_none() {
            self.place(spare, !self.is_together(database));
        }
        let begun = self.moving.unwrap_or(Move { database, spare, ..Move::default() });
        // Each change raises the epoch.
        self.moving = Some(Move { pass: DATABASES_MAX + (self.epoch % PASSES) as u16, ..begun });
    }

    /// Gives the clients of the moving database its new copy. Both numbers keep their lasting names.
    pub fn switch_move(&mut self, now_ms: u64) {
        let Some(moving) = self.moving.filter(|moving| !moving.is_switched) else { return };
        let names = [moving.database, moving.spare].map(|number| (number, self.lasting(number)));
        self.swap(moving.database, moving.spare);
        for (number, name) in names {
            self.renamed.insert(self.first_name(number), name);
            self.moved_ms.insert(name, now_ms);
        }
        self.renamed.retain(|first, name| first != name);
        self.swapped_ms = now_ms;
        self.moving = Some(Move { is_switched: true, ..moving });
    }

    /// Ends the move, and spreads its spare database, which is empty.
    pub fn end_move(&mut self, now_ms: u64) {
        if let Some(moving) = self.moving.take() {
            self.place(moving.spare, false);
            self.moved_ms.insert(self.lasting(moving.spare), now_ms);
        }
    }

    fn set_together(&mut self, number: u16, is_together: bool) {
        match is_together {
            true => self.together.insert(number),
            false => self.together.remove(&number),
        };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn swaps_exchange_keys_and_placements_and_can_be_taken_back() {
        let mut databases = Databases::default();
        databases.place(1, true);
        databases.swap(0, 1);
        databases.swap(1, 2);
        databases.swap(3, 3);
        assert_eq!([0, 1, 2, 3].map(|number| databases.stored(number)), [1, 2, 0, 3]);
        assert_eq!([1, 2, 0, 3].map(|stored| databases.number_of(stored)), [0, 1, 2, 3]);
        assert_eq!(Vec::from_iter(databases.together()), [0]);
        let json = serde_json::to_string(&databases).unwrap();
        assert_eq!(serde_json::from_str::<Databases>(&json).unwrap(), databases);
        databases.swap(2, 1);
        databases.swap(1, 0);
        databases.place(1, false);
        assert_eq!(databases, Databases::default());
    }

    #[test]
    fn move_changes_the_placement_and_leaves_each_number_its_lasting_name() {
        for is_first_together in [false, true] {
            let mut databases = Databases::default();
            databases.place(0, is_first_together);
            for (round, spare) in (1..).zip([15, 15, 14, 15, 14]) {
                let was_together = databases.is_together(0);
                databases.begin_move(0, spare);
                let copy = databases.stored(spare);
                databases.switch_move(round);
                databases.end_move(round);
                assert_eq!((databases.stored(0), databases.is_together(0)), (copy, !was_together));
                assert!(databases.moving().is_none() && databases.together().all(|number| number == 0));
                for number in [0, 14, 15] {
                    assert_eq!(databases.lasting(number), number);
                    assert_eq!(databases.stored_of_lasting(number), databases.stored(number));
                }
                assert_eq!(databases.moved_after(round - 1, |number| number == 0), Some((0, round)));
                assert_eq!(databases.moved_after(round, |_| true), None);
            }
        }
    }

    #[test]
    fn keys_without_a_prefix_are_never_kept_together() {
        let mut databases = Databases::default();
        for _ in 0..2 {
            databases.place(0, true);
            assert!(databases.stored(0) != 0 && databases.number_of(0) >= DATABASES_MAX);
            assert_eq!((databases.lasting(0), databases.stored_of_lasting(0)), (0, databases.stored(0)));
            assert_eq!(Vec::from_iter(databases.together()), [0]);
        }
        databases.place(0, false);
        assert_eq!(databases, Databases::default());
    }
}
