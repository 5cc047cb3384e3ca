//! The numbers by which clients select the databases.
//!
//! Each stored key names a *stored* database, which never changes. SWAPDB only exchanges the numbers of two
//! of them. Invariant: numbers and stored databases correspond one to one.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

/// Upper bound of the setting `databases`.
pub const DATABASES_MAX: u16 = 1024;
/// A number that no client can select. It holds stored database 0, whose keys have no prefix and so are
/// always spread, while its former number is kept together.
const SPARE: u16 = u16::MAX;

/// `CASK.DATABASES`: the stored database of each number, and which are kept together in one partition. The
/// default is that of a new cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Databases {
    /// Number of databases that clients of the asked node can select; 0 if the node did not tell.
    pub count: u16,
    /// Epoch of the last swap or change of a placement; 0 if there was none.
    pub epoch: u64,
    /// Cluster time of the last swap, in milliseconds since 1970; 0 if there was none.
    pub swapped_ms: u64,
    /// The stored database of each number for which it is another one.
    stored: BTreeMap<u16, u16>,
    /// The numbers that are kept together.
    together: BTreeSet<u16>,
}

impl Databases {
    /// Returns the stored database of a number.
    pub fn stored(&self, number: u16) -> u16 {
        self.stored.get(&number).copied().unwrap_or(number)
    }

    /// Returns the number of a stored database.
    pub fn number_of(&self, stored: u16) -> u16 {
        self.stored.iter().find(|(_, found)| **found == stored).map_or(stored, |(number, _)| *number)
    }

    /// Returns the name of a number's database that neither a swap nor a change of its placement changes.
    pub fn lasting(&self, number: u16) -> u16 {
        // Clients can select only one of these two at a time.
        Some(self.stored(number)).filter(|stored| *stored != SPARE).unwrap_or(0)
    }

    /// Returns the stored database with such a name.
    pub fn stored_of_lasting(&self, lasting: u16) -> u16 {
        if self.stored(SPARE) == lasting { SPARE } else { lasting }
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
