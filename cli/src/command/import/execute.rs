//! Runs an append-only file's commands on collections and HyperLogLogs with the nodes' own functions.
//!
//! No key or field expires meanwhile. Forms that only Redis 8 and Valkey 9 have are run as older ones with
//! the same effect. A command that fails, or names a key whose content is unknown, makes all its keys
//! unknown.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::anyhow;
use bytes::Bytes;
use caskade_commands::Command;
use caskade_commands::arguments::{Unit, arg, is};
use caskade_commands::sort::{self, Named, Request, Rights};
use caskade_kv::collection::{Kind, Source as _};
use caskade_kv::{At, Call, Effect, Failure, Outcome, Reply, Transaction, conclude_as, parse_integer};

use super::stage::{AFTER_UNKNOWN, Content, Entry, Stage};

/// Latest expiry of a field that Redis and the nodes accept, in the year 4199. Valkey accepts later ones.
const FIELD_EXPIRY_MS_MAX: u64 = (1 << 46) - 1;

/// The commands of one database.
pub(super) struct Machine<'a> {
    pub(super) stage: &'a mut Stage,
    pub(super) database: u64,
    /// The time from which relative times count, in milliseconds since 1970.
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
    /// Applies a command. Returns whether its effect is known.
    pub(super) fn apply(&mut self, name: &str, words: Vec<Bytes>) -> anyhow::Result<bool> {
        let words = match name {
            "hexpire" | "hpexpire" | "hpexpireat" | "hsetex" | "hgetex" => {
                self.with_absolute_time(name, words)
            }
            "xadd" | "xtrim" => Some(self.without_new_options(words)),
            "sort" => return self.sort(words),
            "xidmprecord" | "xcfgset" => {
                self.stage.note_producers(self.database, arg(&words, 1));
                return Ok(true);
            }
            _ => Some(words),
        };
        Ok(words.map(|words| self.run(words)).transpose()?.flatten().is_some())
    }

    /// Returns a command on fields with its time counted from 1970, and without Valkey's conditions on the
    /// key, which have held.
    fn with_absolute_time(&self, name: &str, mut words: Vec<Bytes>) -> Option<Vec<Bytes>> {
        let (at, unit, absolute) = match name {
            "hexpire" => (0, Unit::Seconds, "hpexpireat"),
            "hpexpire" => (0, Unit::Millis, "hpexpireat"),
            "hpexpireat" => (0, Unit::UnixMillis, "hpexpireat"),
            _ => {
                let fields = words.get(2..)?.iter().position(|word| is(word, "fields"))? + 2;
                words.extract_if(2..fields, |word| is(word, "nx") || is(word, "xx")).for_each(drop);
                let options = (2..).zip(words.get(2..)?).take_while(|(_, word)| !is(word, "fields"));
                match options.filter_map(|(at, word)| Some((at, Unit::of_option(word)?))).last() {
                    Some((at, unit)) => (at, unit, "pxat"),
                    None => return Some(words),
                }
            }
        };
        let time = words.get_mut(if at == 0 { 2 } else { at + 1 })?;
        let time_ms = unit.deadline(parse_integer(time)?, self.now_ms)?.at_ms(self.now_ms);
        *time = time_ms.min(FIELD_EXPIRY_MS_MAX).to_string().into();
        *words.get_mut(at)? = absolute.into();
        Some(words)
    }

    /// Applies a SORT with STORE. The keys that its patterns name depend on its elements.
    fn sort(&mut self, mut words: Vec<Bytes>) -> anyhow::Result<bool> {
        words.remove(0);
        let rights = Rights { stores: true, reads_any_key: true };
        let Ok(request) = Request::read(words, rights) else { return Ok(false) };
        let mut names = BTreeSet::new();
        if request.names_keys()
            && let Some(Reply::Array(replies)) = self.call(sort::candidates(&request, false), 0)?
        {
            let text = |reply| if let Reply::Bulk(text) = reply { Some(text) } else { None };
            let elements: Vec<Bytes> = replies.into_iter().filter_map(text).collect();
            let lookups = request.weights(&elements).into_iter().chain(request.gets(&elements));
            names.extend(lookups.map(|lookup| lookup.name));
        }
        let named = Named { keys: Vec::from_iter(names), impossible: Vec::new() };
        Ok(self.call(sort::whole(&request, false, named), 0)?.is_some())
    }

    /// Removes the options of XADD and XTRIM that change no entry. A server logs each trim as an exact one,
    /// and ignores its LIMIT.
    fn without_new_options(&mut self, mut words: Vec<Bytes>) -> Vec<Bytes> {
        let (mut at, mut is_exact) = (2, true);
        while let Some(option) = words.get(at).map(|word| word.to_ascii_lowercase()) {
            let (kept, dropped) = match &option[..] {
                b"nomkstream" | b"keepref" | b"delref" | b"acked" => (1, 0),
                b"maxlen" | b"minid" => {
                    is_exact = *arg(&words, at + 1) != "~";
                    (if !is_exact || *arg(&words, at + 1) == "=" { 3 } else { 2 }, 0)
                }
                b"limit" if !is_exact => (2, 0),
                b"limit" | b"idmpauto" => (0, 2),
                b"idmp" => (0, 3),
                _ => break,
            };
            if option.starts_with(b"idmp") {
                self.stage.note_producers(self.database, arg(&words, 1));
            }
            words.drain(at..words.len().min(at + dropped));
            at += kept;
        }
        words
    }

    /// Runs a pure command, and returns its reply; `None` if it is unknown or has failed.
    fn run(&mut self, words: Vec<Bytes>) -> anyhow::Result<Option<Reply>> {
        let Some(Command { spec, .. }) = find(&words).filter(|found| found.spec.takes(words.len())) else {
            return Ok(None);
        };
        // Streams need the time for ids and deliveries; fields would expire by it.
        let now_ms = if spec.group == "stream" { self.now_ms } else { 0 };
        self.call(spec.call(words), now_ms)
    }

    /// Runs a call at this time, and returns its reply as [`Machine::run`] does.
    fn call(&mut self, call: Call, now_ms: u64) -> anyhow::Result<Option<Reply>> {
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
        let record =
            |value, user_flags, expiry_ms| caskade_kv::Entry { value, user_flags, expiry_ms, version: 1 };
        let read = |key: &Bytes| match keys.get(key) {
            Some(Some(Entry { content: Content::String(value), user_flags, expiry_ms, .. })) => {
                Ok(Some(record(Bytes::copy_from_slice(value), *user_flags, *expiry_ms)))
            }
            Some(Some(Entry { content: Content::Collection(kind, head), expiry_ms, .. })) => {
                Ok(Some(record(Bytes::copy_from_slice(head), kind.flags(), *expiry_ms)))
            }
            // The command has succeeded, so a value of another type was emptied before.
            Some(_) => Ok(None),
            None => match spill.page(key) {
                Ok(page) => Ok(page.map(|page| record(page, 0, 0))),
                Err(stop) => Err(Failure::Damaged(stop.to_string())),
            },
        };
        let at = At { now_ms: 0, version: 2, value_bytes_max: u64::MAX };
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
            *entry = written.map(|(value, user_flags, expiry_ms)| match Kind::of(user_flags) {
                Some(kind) => {
                    Entry { expiry_ms, ..Entry::new(&key, Content::Collection(kind, value.into())) }
                }
                None => Entry { expiry_ms, user_flags, ..Entry::new(&key, Content::String(value.into())) },
            });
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
