//! Keys as clients know them, for the reports of the tools: a database's number, and a name.

use std::fmt;

use bytes::Bytes;
use caskade_api::databases::Databases;
use caskade_api::escape;
use caskade_engine::spaces::{Database, Placement, client_key, stored_key};
use caskade_kv::collection::name_of;
use serde_json::{Value, json};

use crate::output::json_bytes;

/// Maximum number of keys that a text names in one place.
pub const EXAMPLES_MAX: usize = 10;
/// Maximum number of keys that JSON names in one place.
pub const NAMED_MAX: usize = 1000;

/// A key of a client.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Key {
    /// The number by which clients select its database.
    pub database: Database,
    pub name: Bytes,
}

impl Key {
    /// Returns the key that is stored so; `None` for a record of the nodes, or of a move's spare database.
    pub fn of(databases: &Databases, stored: &Bytes) -> Option<Self> {
        let (database, ..) = client_key(stored)?;
        Some(Self { database: number_of(databases, database)?, name: name_of(stored) })
    }

    /// Returns the key under which a cluster with these databases stores it.
    pub fn stored(&self, databases: &Databases) -> Bytes {
        let is_together = databases.is_together(self.database);
        let placement = if is_together { Placement::Together } else { Placement::Spread };
        stored_key(databases.stored(self.database), placement, &self.name).into()
    }

    /// Returns its name; outside of database 0, an object with `database` and `key`.
    pub fn json(&self) -> Value {
        match self.database {
            0 => json_bytes(&self.name),
            database => json!({ "database": database, "key": json_bytes(&self.name) }),
        }
    }
}

impl fmt::Display for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&escape::quoted(&self.name))?;
        if self.database == 0 { Ok(()) } else { write!(f, " in database {}", self.database) }
    }
}

/// A number of keys, and the first of them.
#[derive(Clone, Debug, Default)]
pub struct Keys {
    pub count: u64,
    named: Vec<Key>,
}

impl Keys {
    pub fn note(&mut self, key: &Key) {
        self.count += 1;
        if self.named.len() < NAMED_MAX {
            // The name may be a part of a large buffer.
            self.named.push(Key { name: Bytes::copy_from_slice(&key.name), ..*key });
        }
    }

    pub fn add(&mut self, other: Self) {
        self.count += other.count;
        self.named.extend(other.named);
        self.named.truncate(NAMED_MAX);
    }

    pub fn json(&self, count_max: usize) -> Value {
        self.named.iter().take(count_max).map(Key::json).collect()
    }

    /// Returns some of the keys, with commas between them.
    pub fn text(&self) -> String {
        Vec::from_iter(self.named.iter().take(EXAMPLES_MAX).map(Key::to_string)).join(", ")
    }

    /// Returns a line that names some of the keys; nothing if there are none.
    pub fn examples(&self) -> String {
        if self.named.is_empty() { String::new() } else { format!("\namong them: {}", self.text()) }
    }
}

/// Returns the number by which clients select a stored database; `None` for the spare database of a move,
/// whose keys are only a second copy.
pub fn number_of(databases: &Databases, stored: Database) -> Option<Database> {
    let number = databases.number_of(stored);
    databases.moving().is_none_or(|moving| moving.spare != number).then_some(number)
}

/// Returns whether two clusters store each key under the same bytes.
pub fn are_alike(one: &Databases, other: &Databases) -> bool {
    let mut other = other.clone();
    (other.count, other.epoch, other.swapped_ms) = (one.count, one.epoch, one.swapped_ms);
    other.version_offsets.clone_from(&one.version_offsets);
    *one == other
}

#[cfg(test)]
mod tests {
    use caskade_engine::spaces::page_key;

    use super::*;

    #[test]
    fn stored_key_is_named_by_the_present_number_of_its_database() {
        let mut databases = Databases::default();
        databases.place(2, true);
        databases.swap(0, 1);
        for database in 0..4 {
            let key = Key { database, name: "k\n".into() };
            assert_eq!(Key::of(&databases, &key.stored(&databases)), Some(key));
        }
        let key = Key::of(&databases, &"k\n".into()).unwrap();
        assert_eq!(key.to_string(), r#""k\n" in database 1"#);
        assert_eq!(key.json(), json!({ "database": 1, "key": "k\n" }));
        assert_eq!(Key::of(&databases, &page_key(1, 2, 3).into()), None);
        assert!(!are_alike(&databases, &Databases::default()));
    }
}
