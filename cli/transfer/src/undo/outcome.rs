//! The outcome of `restore`: the keys that it sets back, and those that it leaves, with the reason.

use caskade_engine::Record;
use caskade_kv::collection::bytes_in_pages;
use caskade_kv::{is_head, unmarked};
use serde_json::{Value, json};

use crate::args::time_with_zone;
use crate::collections::names::{EXAMPLES_MAX, Key, Keys, NAMED_MAX};
use crate::output::count;

/// The remedy where nodes keep no history.
pub(super) const HOW_TO_KEEP: &str =
    "to keep the history from now on: caskctl config set history_keep_s 86400 --all";

/// The remedy where a restore to a time ago has changed nothing.
pub(super) const MOVES_ON: &str =
    "a time ago moves on, and may lie after the change that you want to undo; choose an earlier time";

pub(super) fn has_expired(record: &Record, now_ms: u64) -> bool {
    record.value.is_some() && (1..=now_ms).contains(&unmarked(record.expiry_ms))
}

/// Describes a history that is complete since this time; `None`: there is none.
pub(super) fn known_since(since_ms: Option<u64>) -> String {
    match since_ms {
        Some(since_ms) => format!("all changes are known only since {}", time_with_zone(since_ms)),
        None => format!("no node keeps the history of some keys; {HOW_TO_KEEP}"),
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
    /// Keys whose former state cannot be written: the nodes lack a page, or their database is placed
    /// otherwise.
    pub(super) lost: Keys,
    /// Time of a SWAPDB after the time. It is not undone.
    pub(super) swapped_ms: Option<u64>,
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
        self.lost.add(other.lost);
        self.overtaken.add(other.overtaken);
        self.incomplete.extend(other.incomplete);
    }

    /// Counts a key that is set back.
    pub(super) fn note(&mut self, key: &Key, then: &Record, is_present: bool) {
        match (then.value.is_some(), is_present) {
            (true, true) => self.set_back += 1,
            (true, false) => self.created += 1,
            (false, _) => self.deleted += 1,
        }
        let head = then.value.as_ref().filter(|_| is_head(then.user_flags));
        self.bytes += then.stored_bytes() + head.map_or(0, bytes_in_pages);
        if self.examples.count < EXAMPLES_MAX as u64 {
            self.examples.note(key);
        }
    }

    /// Returns the time from which on the incomplete partitions are known; `None`: one is not known at all.
    pub(super) fn since_ms(&self) -> Option<u64> {
        self.incomplete.iter().try_fold(0, |latest_ms, (_, since_ms)| Some(latest_ms.max((*since_ms)?)))
    }

    /// Returns whether no key is written.
    pub(super) fn changes_nothing(&self) -> bool {
        self.set_back + self.created + self.deleted == 0
    }

    /// Returns whether no key is left out, apart from those that have expired.
    pub(super) fn is_whole(&self) -> bool {
        self.is_known() && self.overtaken.count == 0
    }

    /// Returns whether the whole state of the time can be restored, if no client writes.
    pub(super) fn is_known(&self) -> bool {
        self.incomplete.is_empty()
            && self.lost.count == 0
            && self.unsettled.is_none()
            && self.swapped_ms.is_none()
    }

    pub(super) fn json(&self, is_done: bool, after_ms: u64) -> Value {
        let mut unknown = self.lost.clone();
        unknown.add(self.unknown.clone());
        json!({
            "executed": is_done, "to_ms": after_ms, "set_back": self.set_back, "created": self.created,
            "deleted": self.deleted, "expired": self.expired, "bytes": self.bytes,
            "examples": self.examples.json(EXAMPLES_MAX), "complete": self.is_whole(),
            "unknown": unknown.count, "unknown_keys": unknown.json(NAMED_MAX),
            "incomplete_partitions": self.incomplete.len(),
            "changed_meanwhile": self.overtaken.count,
            "changed_meanwhile_keys": self.overtaken.json(NAMED_MAX),
            "transactions_unsettled": self.unsettled, "databases_swapped_ms": self.swapped_ms,
        })
    }

    /// Returns the first lines of the report.
    fn summary(&self, is_done: bool, after_ms: u64) -> String {
        let time = time_with_zone(after_ms);
        if self.changes_nothing() && self.is_whole() && self.expired == 0 {
            return format!("nothing to restore: no key with this prefix has changed since {time}");
        }
        let what = match (is_done, self.is_whole()) {
            (true, true) => "restored",
            (true, false) => "restored a part of",
            (false, true) => "plan to restore",
            (false, false) => "plan to restore a part of",
        };
        let [set_back, created, deleted, bytes] =
            [self.set_back, self.created, self.deleted, self.bytes].map(count);
        format!(
            "{what} the state of {time}: {set_back} keys set back, {created} created again, {deleted} \
             deleted; {bytes} bytes{}",
            self.examples.examples()
        )
    }

    pub(super) fn text(&self, is_done: bool, after_ms: u64) -> String {
        let mut lines = vec![self.summary(is_done, after_ms)];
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
        if self.lost.count > 0 {
            let (keys, examples) = (count(self.lost.count), self.lost.examples());
            lines.push(format!(
                "{keys} keys stay as they are: no node has all their former pages, or their database has \
                 another placement by now; restore them from a backup{examples}"
            ));
        }
        lines.extend(self.swapped_ms.map(|swapped_ms| {
            let time = time_with_zone(swapped_ms);
            format!(
                "databases were swapped at {time}, and keep their present numbers; SWAPDB swaps them back"
            )
        }));
        if let Some(reason) = &self.unsettled {
            lines.push(format!("acknowledged transactions may be missing in the history: {reason}"));
        }
        if self.changes_nothing() {
            lines.push("nothing was changed".to_owned());
        }
        lines.join("\n")
    }
}
