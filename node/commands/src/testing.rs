//! Keys in memory, on which the tests of a family run its commands as a primary does.

use std::collections::BTreeMap;

use bytes::Bytes;
use caskade_kv::{
    At, Call, Effect, Entry, Failure, KeyEvent, Outcome, Reply, Transaction, Tuning, conclude_with,
};

use crate::families::{callable, function};

/// Keys, the time, and the events of the last command.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Store {
    /// The records that are no tombstones.
    pub entries: BTreeMap<Bytes, Entry>,
    /// Cluster time, in milliseconds since 1970.
    pub now_ms: u64,
    /// Its relation to Unix time.
    pub correction: caskade_kv::Correction,
    /// The events of the last command, each as its name, a blank and its key.
    pub events: Vec<String>,
    /// The settings of its commands. Small pages make a deep tree of every collection.
    pub tuning: Tuning,
    /// Number of the commands so far, which is also the seed of the next one.
    pub calls: u64,
    /// Bytes of the keys and values that the last command wrote.
    pub written_bytes: usize,
}

impl Store {
    /// Runs a command whose arguments are separated by blanks. Returns its reply; `None` if the command is
    /// unknown, its arity does not fit, or a primary would refuse it.
    pub fn run(&mut self, line: &str) -> Option<Reply> {
        self.run_args(line.split(' ').map(|word| Bytes::copy_from_slice(word.as_bytes())).collect())
    }

    /// Runs a command as [`Store::run`] does, and returns its reply as [`shown`] does.
    pub fn show(&mut self, line: &str) -> String {
        self.run(line).as_ref().map_or_else(|| "no reply".to_owned(), shown)
    }

    /// Runs a command with these arguments, as [`Store::run`] does.
    pub fn run_args(&mut self, args: Vec<Bytes>) -> Option<Reply> {
        self.run_call(call_of(args)?)
    }

    /// Runs a call, as [`Store::run`] does.
    pub fn run_call(&mut self, call: Call) -> Option<Reply> {
        self.run_calls(vec![call])?.pop()
    }

    /// Runs calls as one transaction.
    pub(crate) fn run_calls(&mut self, calls: Vec<Call>) -> Option<Vec<Reply>> {
        let step = |(call, seed)| Call { seed, tuning: self.tuning, ..call }.into();
        let steps = Vec::from_iter(calls.into_iter().zip(self.calls + 1..).map(step));
        (self.calls, self.written_bytes) = (self.calls + steps.len() as u64, 0);
        let at = At {
            now_ms: self.now_ms,
            version: self.calls,
            value_bytes_max: 1 << 20,
            correction: self.correction,
        };
        let read = |key: &Bytes| Ok::<_, Failure>(self.entries.get(key).cloned());
        let done = conclude_with(function, &Transaction { watched: Vec::new(), steps }, &at, read).ok()?;
        self.commit(done.effects, &done.events);
        let Outcome::Transaction(Some(outcomes)) = done.outcome else { return None };
        outcomes
            .into_iter()
            .map(|it| if let Ok(Outcome::Reply(reply)) = it { Some(reply) } else { None })
            .collect()
    }

    /// Takes the effects of a transaction.
    pub(crate) fn commit(&mut self, effects: Vec<(Bytes, Effect)>, events: &[KeyEvent]) {
        for (key, effect) in effects {
            match effect {
                Effect::Write { value, user_flags, expiry_ms } => {
                    self.written_bytes += key.len() + value.len();
                    self.entries.insert(key, Entry { value, user_flags, expiry_ms, version: 1 });
                }
                Effect::Remove | Effect::Nothing => drop(self.entries.remove(&key)),
            }
        }
        let shown = events.iter().map(|(key, event)| format!("{} {}", event.name(), key.escape_ascii()));
        self.events = shown.collect();
    }

    /// Returns the value and the expiry of a key.
    pub fn get(&self, key: &str) -> Option<(&[u8], u64)> {
        self.entries.get(key.as_bytes()).map(|entry| (&entry.value[..], entry.expiry_ms))
    }
}

/// Returns the call with these arguments; `None` if the command is unknown, or its arity does not fit.
pub(crate) fn call_of(args: Vec<Bytes>) -> Option<Call> {
    let name = args.first()?.to_ascii_lowercase();
    let of_subcommand = args.get(1).map(|word| [&name[..], b"|", &word.to_ascii_lowercase()].concat());
    let names = [Some(&name[..]), of_subcommand.as_deref()];
    let command = callable().find(|command| names.contains(&Some(command.spec.name.as_bytes())))?;
    command.spec.takes(args.len()).then(|| command.spec.call(args))
}

/// Returns a reply in one line: `[a 1 nil]` for arrays and sets, `{a: 1}` for pairs, `-` before an error.
pub fn shown(reply: &Reply) -> String {
    match reply {
        Reply::Status(text) | Reply::Bulk(text) => text.escape_ascii().to_string(),
        Reply::Error(text) => format!("-{}", String::from_utf8_lossy(text)),
        Reply::Integer(number) => number.to_string(),
        Reply::Decimal(digits) => digits.clone(),
        Reply::Null | Reply::NullArray => "nil".to_owned(),
        Reply::Array(replies) | Reply::Set(replies) => {
            format!("[{}]", replies.iter().map(shown).collect::<Vec<_>>().join(" "))
        }
        Reply::Map(pairs) | Reply::Pairs(pairs) | Reply::Keyed(pairs) => {
            let pairs = pairs.iter().map(|(name, value)| format!("{}: {}", shown(name), shown(value)));
            format!("{{{}}}", pairs.collect::<Vec<_>>().join(", "))
        }
        Reply::Boolean(_) | Reply::BigNumber(_) | Reply::Verbatim(_) => format!("{reply:?}"),
    }
}
