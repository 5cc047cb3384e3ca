//! Commands as pure functions of their arguments and a view of keys.
//!
//! A [`Call`] is a step of a transaction, so the primary, scripts and the two-phase commit evaluate it like
//! every step. Invariants: a function that stops has changed nothing. Equal arguments, keys and time give
//! equal results. A view rejects keys that the call does not name, and writes of a call that only reads.

use std::borrow::Cow;
use std::collections::BTreeMap;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::effects::At;
use super::event::{Event, KeyEvent};
use super::outcome::{ActionError, NewEntry, Reply};

/// A command. Its arguments begin with its name, and fit its arity.
pub type Function = fn(&[Bytes], &mut View) -> Result<Reply, Stop>;

/// The lookup of a [`Function`] by the lower-case name of its command.
pub type Functions = fn(&[u8]) -> Option<Function>;

/// A command with its arguments. Protocol 2.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Call {
    /// The lower-case name, and the arguments.
    pub args: Vec<Bytes>,
    /// Positions among the arguments of the keys that the command may use.
    pub key_places: Vec<u32>,
    /// Whether it may change them.
    pub writes: bool,
    /// Cluster time that the command sees, in milliseconds since 1970; `None`: that of its evaluation. A
    /// script sets it, so that the primary computes the same result as the script has seen.
    pub now_ms: Option<u64>,
}

/// Reason why a command has no effect.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Stop {
    /// An error reply, code first.
    #[error("{0}")]
    Error(Cow<'static, str>),
    /// The view lacks the record of this key.
    #[error("ERR the command needs a key that is not among its arguments; nothing was changed")]
    Missing(Bytes),
}

impl From<&'static str> for Stop {
    fn from(text: &'static str) -> Self {
        Self::Error(text.into())
    }
}

impl From<String> for Stop {
    fn from(text: String) -> Self {
        Self::Error(text.into())
    }
}

/// The keys of a call, with the changes of its function.
#[derive(Debug)]
pub struct View {
    now_ms: u64,
    value_bytes_max: u64,
    may_write: bool,
    /// `None`: the key is absent.
    entries: BTreeMap<Bytes, Option<NewEntry>>,
    written: Vec<Bytes>,
    events: Vec<KeyEvent>,
}

impl View {
    /// Returns cluster time, in milliseconds since 1970. It stands still during a command.
    pub fn now_ms(&self) -> u64 {
        self.now_ms
    }

    /// Returns the state of a key; `None` if it is absent, or had expired when the command began.
    ///
    /// # Errors
    /// The view lacks the key.
    pub fn get(&self, key: &Bytes) -> Result<Option<&NewEntry>, Stop> {
        self.entries.get(key).map(Option::as_ref).ok_or_else(|| Stop::Missing(key.clone()))
    }

    /// Writes a key, and notes [`Event::New`] if it was absent.
    ///
    /// # Errors
    /// The view lacks the key, the call only reads, or the value is too long.
    pub fn put(&mut self, key: &Bytes, entry: NewEntry) -> Result<(), Stop> {
        if entry.value.len() as u64 > self.value_bytes_max {
            return Err(format!("ERR {}", ActionError::TooLong).into());
        }
        if self.get(key)?.is_none() {
            self.notify(key, Event::New);
        }
        self.write(key, Some(entry))
    }

    /// Removes a key. Returns whether it was present.
    ///
    /// # Errors
    /// The view lacks the key, or the call only reads.
    pub fn remove(&mut self, key: &Bytes) -> Result<bool, Stop> {
        let is_present = self.get(key)?.is_some();
        if is_present {
            self.write(key, None)?;
        }
        Ok(is_present)
    }

    /// Notes an event of a changed key. Clients are notified when the change is published.
    pub fn notify(&mut self, key: &Bytes, event: Event) {
        self.events.push((key.clone(), event));
    }

    fn write(&mut self, key: &Bytes, entry: Option<NewEntry>) -> Result<(), Stop> {
        if !self.may_write {
            return Err(
                "ERR internal error: a command that only reads has written; nothing was changed".into()
            );
        }
        self.entries.insert(key.clone(), entry);
        self.written.push(key.clone());
        Ok(())
    }
}

/// Reply and effects of a call.
pub(super) struct Called {
    pub(super) reply: Reply,
    /// The final states of the changed keys, in the order of their first writes.
    pub(super) writes: Vec<(Bytes, Option<NewEntry>)>,
    pub(super) events: Vec<KeyEvent>,
}

impl Call {
    /// Returns the keys that the command may use.
    pub fn keys(&self) -> impl Iterator<Item = &Bytes> {
        self.key_places.iter().filter_map(|place| self.args.get(*place as usize))
    }

    /// Returns the bytes of its arguments.
    pub(super) fn bytes(&self) -> u64 {
        self.args.iter().map(|arg| arg.len() as u64).sum()
    }

    /// Runs the function on the live states of the call's keys.
    pub(super) fn run(
        &self,
        function: Function,
        entries: BTreeMap<Bytes, Option<NewEntry>>,
        at: &At,
    ) -> Called {
        let At { now_ms, value_bytes_max, .. } = *at;
        let (now_ms, written, events) = (self.now_ms.unwrap_or(now_ms), Vec::new(), Vec::new());
        let mut view = View { now_ms, value_bytes_max, may_write: self.writes, entries, written, events };
        match function(&self.args, &mut view) {
            Ok(reply) => {
                let writes = view.written.iter().filter_map(|key| view.entries.remove_entry(key)).collect();
                Called { reply, writes, events: view.events }
            }
            Err(stop) => Called {
                reply: Reply::Error(stop.to_string().into()),
                writes: Vec::new(),
                events: Vec::new(),
            },
        }
    }
}
