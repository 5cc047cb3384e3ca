//! The outcome of `restore`: the keys that it sets back, and those that it leaves, with the reason.

use caskade_engine::Record;
use serde_json::{Value, json};

use crate::args::time_with_zone;
use crate::output::{count, json_bytes};
use crate::past::Changed;

/// Maximum number of keys that a plan names.
const EXAMPLES_MAX: usize = 10;
/// Maximum number of keys that are named for each reason to leave them as they are, in JSON.
const LEFT_NAMED_MAX: usize = 1000;
/// The remedy where nodes keep no history.
pub(super) const HOW_TO_KEEP: &str =
    "to keep the history from now on: caskctl config set history_keep_s 86400 --all";

pub(super) fn has_expired(record: &Record, now_ms: u64) -> bool {
    record.value.is_some() && record.expiry_ms != 0 && record.expiry_ms <= now_ms
}

/// Describes a history that is complete since this time; `None`: there is none.
pub(super) fn known_since(since_ms: Option<u64>) -> String {
    match since_ms {
        Some(since_ms) => format!("all changes are known only since {}", time_with_zone(since_ms)),
        None => format!("no node keeps the history of some keys; {HOW_TO_KEEP}"),
    }
}

/// A number of keys, and the first of them.
#[derive(Clone, Debug, Default)]
pub(super) struct Keys {
    count: u64,
    named: Vec<Vec<u8>>,
}

impl Keys {
    pub(super) fn note(&mut self, key: &[u8]) {
        self.count += 1;
        if self.named.len() < LEFT_NAMED_MAX {
            self.named.push(key.to_vec());
        }
    }

    fn add(&mut self, other: Self) {
        self.count += other.count;
        self.named.extend(other.named);
        self.named.truncate(LEFT_NAMED_MAX);
    }

    fn json(&self, count_max: usize) -> Value {
        self.named.iter().take(count_max).map(|key| json_bytes(key)).collect()
    }

    /// Returns a line that names some of the keys; nothing if there are none.
    fn examples(&self) -> String {
        let keys = self.named.iter().take(EXAMPLES_MAX).map(|key| format!("\"{}\"", key.escape_ascii()));
        let keys = keys.collect::<Vec<_>>().join(", ");
        if keys.is_empty() { keys } else { format!("\namong them: {keys}") }
    }
}

/// Numbers of keys by what a restore does with them.
#[derive(Clone, Debug, Default)]
pub(super) struct Undone {
    set_back: u64,
    created: u64,
    deleted: u64,
    bytes: u64,
    examples: Keys,
    /// Keys whose time to live has ended since: they stay as they are.
    pub(super) expired: u64,
    /// Keys that were written after the time, and whose state at the time is not known.
    pub(super) unknown: Keys,
    /// Keys that were to be set back, and that clients have written since the command began.
    pub(super) overtaken: Keys,
    /// Partitions whose history begins after the time, each with its begin; `None`: there is no history.
    pub(super) incomplete: Vec<(u16, Option<u64>)>,
    /// The reason why acknowledged transactions may be missing.
    pub(super) unsettled: Option<String>,
}

impl Undone {
    pub(super) fn add(&mut self, other: Self) {
        self.set_back += other.set_back;
        self.created += other.created;
        self.deleted += other.deleted;
        self.expired += other.expired;
        self.bytes += other.bytes;
        self.examples.add(other.examples);
        self.unknown.add(other.unknown);
        self.overtaken.add(other.overtaken);
        self.incomplete.extend(other.incomplete);
    }

    /// Counts a key that is set back.
    pub(super) fn note(&mut self, then: &Record, is_present: bool) {
        match (then.value.is_some(), is_present) {
            (true, true) => self.set_back += 1,
            (true, false) => self.created += 1,
            (false, _) => self.deleted += 1,
        }
        self.bytes += then.stored_bytes();
        if self.examples.named.len() < EXAMPLES_MAX {
            self.examples.note(&then.key);
        }
    }

    /// Counts the keys of a page whose history is not complete.
    pub(super) fn note_unknown(&mut self, keys: &[Changed], later: &[Vec<u8>]) {
        let keys = keys.iter().map(|changed| &changed.then.key[..]);
        keys.chain(later.iter().map(Vec::as_slice)).for_each(|key| self.unknown.note(key));
    }

    /// Returns the time from which on the incomplete partitions are known; `None`: one is not known at all.
    pub(super) fn since_ms(&self) -> Option<u64> {
        self.incomplete.iter().try_fold(0, |latest_ms, (_, since_ms)| Some(latest_ms.max((*since_ms)?)))
    }

    /// Returns whether no key is left out, apart from those that have expired.
    pub(super) fn is_whole(&self) -> bool {
        self.incomplete.is_empty() && self.overtaken.count == 0 && self.unsettled.is_none()
    }

    pub(super) fn json(&self, is_done: bool, after_ms: u64) -> Value {
        json!({
            "executed": is_done, "to_ms": after_ms, "set_back": self.set_back, "created": self.created,
            "deleted": self.deleted, "expired": self.expired, "bytes": self.bytes,
            "examples": self.examples.json(EXAMPLES_MAX), "complete": self.is_whole(),
            "unknown": self.unknown.count, "unknown_keys": self.unknown.json(LEFT_NAMED_MAX),
            "incomplete_partitions": self.incomplete.len(),
            "changed_meanwhile": self.overtaken.count,
            "changed_meanwhile_keys": self.overtaken.json(LEFT_NAMED_MAX),
            "transactions_unsettled": self.unsettled,
        })
    }

    pub(super) fn text(&self, is_done: bool, after_ms: u64) -> String {
        let what = match (is_done, self.is_whole()) {
            (true, true) => "restored",
            (true, false) => "restored a part of",
            (false, true) => "plan to restore",
            (false, false) => "plan to restore a part of",
        };
        let [set_back, created, deleted, bytes] =
            [self.set_back, self.created, self.deleted, self.bytes].map(count);
        let mut lines = vec![format!(
            "{what} the state of {}: {set_back} keys set back, {created} created again, {deleted} deleted; \
             {bytes} bytes{}",
            time_with_zone(after_ms),
            self.examples.examples()
        )];
        if self.expired > 0 {
            let expired = count(self.expired);
            lines.push(format!("{expired} keys stay as they are: their time to live has ended since"));
        }
        if self.overtaken.count > 0 {
            let (keys, examples) = (count(self.overtaken.count), self.overtaken.examples());
            lines.push(format!(
                "{keys} keys stay as they are: clients have written them since the command began; stop these \
                 clients, and repeat the command{examples}"
            ));
        }
        if !self.incomplete.is_empty() {
            lines.push(format!(
                "{} partitions stay as they are: {}\n{} of their keys were written since, and their past is \
                 unknown; others may have changed without a trace{}",
                count(self.incomplete.len() as u64),
                known_since(self.since_ms()),
                count(self.unknown.count),
                self.unknown.examples()
            ));
        }
        if let Some(reason) = &self.unsettled {
            lines.push(format!("acknowledged transactions may be missing in the history: {reason}"));
        }
        if !is_done {
            lines.push("nothing was changed; --yes executes the plan".to_owned());
        }
        lines.join("\n")
    }
}
