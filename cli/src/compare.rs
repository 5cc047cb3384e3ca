//! Compares records, of a backup or of another server, with those of a cluster.

use anyhow::Context as _;
use caskade_api::dump;
use caskade_engine::Record;
use caskade_engine::slots::slot_of;
use redis::Cmd;
use serde_json::Value;

use crate::collections::names::Key;
use crate::output::count;
use crate::router::{Batch, Router};

/// Maximum number of keys that differ in the output.
const SHOWN_MAX: usize = 20;
/// Questions about each key.
const QUESTIONS: [&str; 2] = ["DUMP", "PEXPIRETIME"];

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
    /// `expiry_off_ms`: the largest difference between two equal expiries.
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

/// Returns for each record whether the cluster has the same content; `None`: it does not have the key.
pub(crate) async fn equalities(
    router: &mut Router,
    records: &[Record],
    expiry_off_ms: u64,
) -> anyhow::Result<Vec<Option<bool>>> {
    let asked: Vec<(&Record, &str)> =
        records.iter().flat_map(|record| QUESTIONS.map(|name| (record, name))).collect();
    let slots = asked.iter().map(|(record, _)| Some(slot_of(&record.key))).collect();
    let command = |at: usize| {
        let question = asked.get(at);
        question.map_or_else(Cmd::new, |(record, name)| redis::cmd(name).arg(&record.key[..]).to_owned())
    };
    let answers = router.ask_all(&Batch { slots, command: &command }).await;
    let mut answers = answers.into_iter();
    let mut equalities = Vec::with_capacity(records.len());
    for record in records {
        let (dump, expiry) = answers.next().zip(answers.next()).context("no answer")?;
        let dump: Option<Vec<u8>> = match dump {
            Err(error) if error.cause().contains("too large for DUMP") => Some(Vec::new()),
            dump => redis::from_redis_value(dump?)?,
        };
        // -1: the key has no expiry, -2: it is absent.
        let expiry_ms = u64::try_from(redis::from_redis_value::<i64>(expiry?)?).unwrap_or(0);
        let is_equal = dump.as_deref().map(|dump| {
            dump::decode(dump).is_some_and(|(value, user_flags)| {
                record.value.as_deref() == Some(&*value)
                    && record.user_flags == user_flags
                    && (record.expiry_ms == 0) == (expiry_ms == 0)
                    && record.expiry_ms.abs_diff(expiry_ms) <= expiry_off_ms
            })
        });
        equalities.push(is_equal);
    }
    Ok(equalities)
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
