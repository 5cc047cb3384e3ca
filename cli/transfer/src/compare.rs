//! Compares records, of a backup or of another server, with those of a cluster.

pub(crate) mod dumps;
pub(crate) mod tolerance;

use caskade_engine::Record;
use serde_json::Value;

use crate::collections::names::Key;
use crate::output::count;

/// Maximum number of keys that differ in the output.
const SHOWN_MAX: usize = 20;

/// Result of comparing records with a cluster, in numbers of keys.
#[derive(Clone, Debug, Default)]
pub(crate) struct Compared {
    pub(crate) equal: u64,
    pub(crate) absent: u64,
    pub(crate) different: u64,
    /// Keys whose time to live has ended meanwhile: whatever the cluster has counts.
    pub(crate) expired: u64,
    /// Some of the absent and different keys.
    pub(crate) examples: Vec<Key>,
}

impl Compared {
    /// Counts a key. `is_equal`: whether the cluster has the same content; `None`: it does not have the key.
    pub(crate) fn add(&mut self, record: &Record, is_equal: Option<bool>, now_ms: u64) {
        self.add_as(&Key { database: 0, name: record.key.clone() }, record.is_present(now_ms), is_equal);
    }

    /// Counts a key of any database like [`Compared::add`]; unless `is_present`, it has expired.
    pub(crate) fn add_as(&mut self, key: &Key, is_present: bool, is_equal: Option<bool>) {
        let number = match is_equal {
            _ if !is_present => {
                self.expired += 1;
                return;
            }
            Some(true) => {
                self.equal += 1;
                return;
            }
            Some(false) => &mut self.different,
            None => &mut self.absent,
        };
        *number += 1;
        if self.examples.len() < SHOWN_MAX {
            self.examples.push(Key { name: key.name.to_vec().into(), ..*key });
        }
    }

    /// Returns the sum of the results for two sets of keys.
    pub(crate) fn plus(mut self, other: Self) -> Self {
        self.equal += other.equal;
        self.absent += other.absent;
        self.different += other.different;
        self.expired += other.expired;
        self.examples.extend(other.examples);
        self.examples.truncate(SHOWN_MAX);
        self
    }

    /// Returns whether the cluster has every key with the same content.
    pub(crate) fn is_equal(&self) -> bool {
        self.absent + self.different == 0
    }

    /// Returns the result as lines of text.
    pub(crate) fn text(&self) -> String {
        let mut text = format!(
            "compared with the cluster: {} equal, {} different, {} absent, {} expired since",
            count(self.equal),
            count(self.different),
            count(self.absent),
            count(self.expired)
        );
        if !self.examples.is_empty() {
            let keys: Vec<String> = self.examples.iter().map(Key::to_string).collect();
            text.push_str(&format!("\nnot equal: {}", keys.join(", ")));
        }
        text
    }

    /// Adds the result to the fields of a JSON object.
    pub(crate) fn add_to(&self, object: &mut Value) {
        object["equal"] = self.equal.into();
        object["absent"] = self.absent.into();
        object["different"] = self.different.into();
        object["expired"] = self.expired.into();
        object["examples"] = self.examples.iter().map(Key::json).collect();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_are_counted_by_result_and_those_that_differ_are_named() {
        let record = |key: &'static str, expiry_ms| Record {
            key: key.as_bytes().into(),
            version: 0,
            expiry_ms,
            user_flags: 0,
            value: Some(b"x".as_slice().into()),
        };
        let mut compared = Compared::default();
        compared.add(&record("a", 0), Some(true), 5);
        compared.add(&record("b", 5), None, 5);
        assert!(compared.is_equal());
        let mut other = Compared::default();
        other.add(&record("c", 6), Some(false), 5);
        other.add(&record("d", 0), None, 5);
        let sum = compared.plus(other);
        let text = "compared with the cluster: 1 equal, 1 different, 1 absent, 1 expired since\n\
                    not equal: \"c\", \"d\"";
        assert_eq!((sum.text().as_str(), sum.is_equal()), (text, false));
    }
}
