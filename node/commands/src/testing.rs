//! Keys in memory, on which the tests of a family run its commands as a primary does.

use std::collections::BTreeMap;

use bytes::Bytes;
use caskade_kv::{At, Effect, Entry, Failure, Outcome, Reply, Transaction, conclude_with};

use crate::families::{all, function};

/// Keys, the time, and the events of the last command.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Store {
    /// The records that are no tombstones.
    pub entries: BTreeMap<Bytes, Entry>,
    /// Cluster time, in milliseconds since 1970.
    pub now_ms: u64,
    /// The events of the last command, each as its name, a blank and its key.
    pub events: Vec<String>,
}

impl Store {
    /// Runs a command whose arguments are separated by blanks. Returns its reply; `None` if the command is
    /// unknown, its arity does not fit, or a primary would refuse it.
    pub fn run(&mut self, line: &str) -> Option<Reply> {
        let args: Vec<Bytes> = line.split(' ').map(|word| Bytes::copy_from_slice(word.as_bytes())).collect();
        let name = args.first()?.to_ascii_lowercase();
        let command = all().find(|command| command.spec.name.as_bytes() == name)?;
        let call = command.spec.takes(args.len()).then(|| command.spec.call(args))?;
        let at = At { now_ms: self.now_ms, version: 1, value_bytes_max: 1 << 20 };
        let read = |key: &Bytes| Ok::<_, Failure>(self.entries.get(key).cloned());
        let done = conclude_with(function, &Transaction::of(call.into()), &at, read).ok()?;
        for (key, effect) in done.effects {
            match effect {
                Effect::Write { value, user_flags, expiry_ms } => {
                    self.entries.insert(key, Entry { value, user_flags, expiry_ms, version: at.version });
                }
                Effect::Remove | Effect::Nothing => drop(self.entries.remove(&key)),
            }
        }
        let shown = done.events.iter().map(|(key, event)| format!("{} {}", event.name(), key.escape_ascii()));
        self.events = shown.collect();
        let Outcome::Transaction(Some(mut outcomes)) = done.outcome else { return None };
        let Some(Ok(Outcome::Reply(reply))) = outcomes.pop() else { return None };
        Some(reply)
    }

    /// Returns the value and the expiry of a key.
    pub fn get(&self, key: &str) -> Option<(&[u8], u64)> {
        self.entries.get(key.as_bytes()).map(|entry| (&entry.value[..], entry.expiry_ms))
    }
}
