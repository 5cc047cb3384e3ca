//! The keys in which a target may differ from the copy of its source.
//!
//! Memory is bounded: beyond the bound, a whole database counts as changed.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use caskade_engine::spaces::Database;

/// Bytes of memory for the names of changed keys.
// docs/limits.md#following-and-standby: Memory for the names of changed keys in `--follow` | their whole
// database is written
const NAMES_BYTES_MAX: usize = 128 << 20;
/// Bytes that a name takes besides its own.
const NAME_OVERHEAD_BYTES: usize = 80;

/// Returns the number of a Redis server's database; for a very high one, a number that no cluster has.
pub(crate) fn narrowed(database: u64) -> Database {
    database.try_into().unwrap_or(Database::MAX)
}

#[derive(Debug, Default)]
pub(crate) struct Changes {
    /// Whether every key of either side may differ.
    pub(crate) is_all: bool,
    /// The databases in which every key of either side may differ.
    pub(crate) databases: BTreeSet<Database>,
    /// The changed keys of the other databases.
    pub(crate) keys: BTreeMap<Database, BTreeSet<Bytes>>,
    /// Further keys of those, of which the target may have any value.
    pub(crate) repairs: BTreeMap<Database, BTreeSet<Bytes>>,
    /// Bytes of all names that were noted.
    bytes: usize,
}

impl Changes {
    /// Creates the changes of a target whose keys are unknown.
    pub(crate) fn all() -> Self {
        Self { is_all: true, ..Self::default() }
    }

    /// Notes a key that has changed in the source.
    pub(crate) fn note(&mut self, database: Database, name: &[u8]) {
        if !self.repairs.get(&database).is_some_and(|names| names.contains(name)) {
            self.insert(database, name, |changes| &mut changes.keys);
        }
    }

    /// Notes a key that has changed in the target.
    pub(crate) fn note_repair(&mut self, database: Database, name: &[u8]) {
        if let Some(names) = self.keys.get_mut(&database) {
            names.remove(name);
        }
        self.insert(database, name, |changes| &mut changes.repairs);
    }

    fn insert(
        &mut self,
        database: Database,
        name: &[u8],
        list: fn(&mut Self) -> &mut BTreeMap<Database, BTreeSet<Bytes>>,
    ) {
        if self.is_all || self.databases.contains(&database) {
            return;
        }
        if self.bytes > NAMES_BYTES_MAX {
            self.note_database(database);
        } else if list(self).entry(database).or_default().insert(Bytes::copy_from_slice(name)) {
            self.bytes += name.len() + NAME_OVERHEAD_BYTES;
        }
    }

    pub(crate) fn note_database(&mut self, database: Database) {
        self.keys.remove(&database);
        self.repairs.remove(&database);
        self.databases.insert(database);
    }

    /// Adds other changes. `number` returns the number that a database of these has here, if it has one.
    pub(crate) fn add(&mut self, other: Self, number: impl Fn(Database) -> Option<Database>) {
        self.is_all |= other.is_all;
        other.databases.into_iter().filter_map(&number).for_each(|database| self.note_database(database));
        for (database, names) in other.keys {
            if let Some(database) = number(database) {
                names.into_iter().for_each(|name| self.note(database, &name));
            }
        }
        for (database, names) in other.repairs {
            if let Some(database) = number(database) {
                names.into_iter().for_each(|name| self.note_repair(database, &name));
            }
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        !self.is_all && self.databases.is_empty() && self.keys.is_empty() && self.repairs.is_empty()
    }

    /// Returns whether the changes of so many shards like this one should be pushed before they grow further.
    pub(crate) fn is_large(&self, shards: usize) -> bool {
        self.bytes * shards > caskade_kv::sized(NAMES_BYTES_MAX as u64 / 2, 200) as usize
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn database_replaces_its_names_at_the_bound() {
        let mut changes = Changes::default();
        changes.note(0, b"a");
        changes.note(1, b"a");
        changes.bytes = NAMES_BYTES_MAX + 1;
        changes.note(1, b"b");
        assert!(changes.keys.keys().eq(&[0]) && changes.databases.iter().eq(&[1]));
    }
}
