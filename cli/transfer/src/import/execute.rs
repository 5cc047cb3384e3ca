//! Runs an append-only file's commands on collections and HyperLogLogs with the nodes' own functions.
//!
//! No key or field expires meanwhile. A command that fails, or names a key whose content is unknown, makes
//! all its keys unknown.

use std::collections::BTreeMap;

use anyhow::anyhow;
use bytes::Bytes;
use caskade_commands::Command;
use caskade_commands::arguments::arg;
use caskade_kv::{At, Call, Effect, Failure, Outcome, Reply, Transaction, conclude_as};

use super::stage::{AFTER_UNKNOWN, Content, Entry, Stage};

/// The commands of one database.
pub(super) struct Machine<'a> {
    pub(super) stage: &'a mut Stage,
    pub(super) database: u64,
    /// The time of new ids and of deliveries in streams, in milliseconds since 1970.
    pub(super) now_ms: u64,
}

/// Returns the pure command that these words name.
fn find(words: &[Bytes]) -> Option<&'static Command> {
    static BY_NAME: std::sync::LazyLock<BTreeMap<&[u8], &Command>> = std::sync::LazyLock::new(|| {
        caskade_commands::all().map(|command| (command.spec.name.as_bytes(), command)).collect()
    });
    let by_name = |name: &[u8]| BY_NAME.get(&name.to_ascii_lowercase()[..]).copied();
    by_name(arg(words, 0)).or_else(|| by_name(&[&arg(words, 0)[..], b"|", arg(words, 1)].concat()))
}

impl Machine<'_> {
    /// Runs a pure command, and returns its reply; `None` if it is unknown or has failed.
    pub(super) fn run(&mut self, words: Vec<Bytes>) -> anyhow::Result<Option<Reply>> {
        let Some(Command { spec, .. }) = find(&words).filter(|found| found.spec.takes(words.len())) else {
            return Ok(None);
        };
        // Streams need the time for ids and deliveries; fields would expire by it.
        let now_ms = if spec.group == "stream" { self.now_ms } else { 0 };
        self.call(spec.call(words), now_ms)
    }

    /// Runs a call at this time, and returns its reply as [`Machine::run`] does.
    pub(super) fn call(&mut self, call: Call, now_ms: u64) -> anyhow::Result<Option<Reply>> {
        let call = Call { writes: true, now_ms: Some(now_ms), ..call };
        let mut keys = BTreeMap::new();
        for key in call.keys() {
            if !keys.contains_key(key) {
                keys.insert(key.clone(), self.stage.take(self.database, key)?);
            }
        }
        let is_unknown = |entry: &Entry| matches!(entry.content, Content::Unknown(_));
        let had_unknown = keys.values().flatten().any(is_unknown);
        let reply = if had_unknown { None } else { self.conclude(call, &mut keys)? };
        for (key, entry) in keys {
            let entry = match entry {
                entry if reply.is_some() || entry.as_ref().is_some_and(is_unknown) => entry,
                _ => Some(Entry::new(&key, Content::Unknown(AFTER_UNKNOWN))),
            };
            entry.map_or(Ok(()), |entry| self.stage.put_back(self.database, entry))?;
        }
        Ok(reply.or(had_unknown.then_some(Reply::Null)))
    }

    /// Evaluates a call, and applies its effects to these keys and to the pages.
    fn conclude(
        &self,
        call: Call,
        keys: &mut BTreeMap<Bytes, Option<Entry>>,
    ) -> anyhow::Result<Option<Reply>> {
        let spill = &self.stage.spill;
        let read = |key: &Bytes| match keys.get(key) {
            // The command has succeeded, so a value of another type was emptied before.
            Some(entry) => Ok(entry.as_ref().and_then(Entry::to_record)),
            None => spill.record(key),
        };
        let at =
            At { now_ms: 0, version: 2, value_bytes_max: u64::MAX, correction: caskade_kv::Correction::NONE };
        let transaction = Transaction::of(call.into());
        let done = match conclude_as(spill.new_id(), caskade_commands::function, &transaction, &at, read) {
            Ok(done) => done,
            Err(Failure::Damaged(text)) => return Err(anyhow!(text)),
            Err(_) => return Ok(None),
        };
        for (key, effect) in done.effects {
            let written = match effect {
                Effect::Write { value, user_flags, expiry_ms } => Some((value, user_flags, expiry_ms)),
                Effect::Remove | Effect::Nothing => None,
            };
            let Some(entry) = keys.get_mut(&key) else {
                spill.put(&key, written.as_ref().map(|(page, ..)| &page[..]))?;
                continue;
            };
            *entry = written.map(|(value, flags, expiry_ms)| Entry::of_record(&key, value, flags, expiry_ms));
        }
        let Outcome::Transaction(Some(mut outcomes)) = done.outcome else { return Ok(None) };
        Ok(match outcomes.pop() {
            // Redis rejects a command on a key of another type, too.
            Some(Ok(Outcome::Reply(Reply::Error(text)))) => {
                text.starts_with(b"WRONGTYPE").then_some(Reply::Null)
            }
            Some(Ok(Outcome::Reply(reply))) => Some(reply),
            _ => None,
        })
    }
}
