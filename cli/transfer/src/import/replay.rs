//! Applies the commands of an append-only file to its keys, as Redis does when it loads the file.
//!
//! No key expires meanwhile: the server has logged each expiry as a deletion. The file has only commands that
//! succeeded, so a string command on a value that is not computed shows that this value was emptied before.
//! An unknown command is counted, and the keys that it names are left out instead of imported stale.
//!
//! The nodes' own code computes values, conditions and expiries. It is as strict as Redis 8, so arguments
//! that a source has read more leniently get another [`spelling`] first.

mod collections;
mod dialect;
mod fields;
mod ranges;
mod sort;
mod spelling;
mod streams;

use std::io::Read;
use std::str::FromStr;

use bytes::Bytes;
use caskade_api::dump;
use caskade_commands::arguments::{Unit, expire_condition, integer};
use caskade_commands::string::bits;
use caskade_commands::string::set_options::{Grammar, SetOptions};
use caskade_kv::{Action, At, Condition, Deadline, Effect, Field, FieldAction, Overflow, Stop, evaluate};

use self::dialect::Dialect;
use super::account::{Account, Why, shown};
use super::bitop::Sources;
use super::build::{self, Decoded};
use super::cluster::Clock;
use super::other_types;
use super::stage::{AFTER_UNKNOWN, Content, Entry, Stage};

/// Longest string of Redis in bytes.
// docs/limits.md#import: Append-only file: a word or string | error; nothing is written
pub(super) const STRING_BYTES_MAX: usize = 512 << 20;
/// Nothing has expired at time 0. A field of BITFIELD may end 8 bytes after the longest string.
const AT: At = At {
    now_ms: 0,
    version: 1,
    value_bytes_max: STRING_BYTES_MAX as u64 + 8,
    correction: caskade_kv::Correction::NONE,
};
const NOT_COMPUTED: &str = "only Redis can compute the key from its commands; run BGREWRITEAOF there";

/// Reason for which a command is not applied.
pub(super) enum Fault {
    /// The command, one of its arguments or its effect is unknown.
    Unknown,
    Failed(anyhow::Error),
}

impl From<anyhow::Error> for Fault {
    fn from(error: anyhow::Error) -> Self {
        Self::Failed(error)
    }
}

impl From<Stop> for Fault {
    fn from(_: Stop) -> Self {
        Self::Unknown
    }
}

type Applied<T = ()> = Result<T, Fault>;

pub(super) fn number<T: FromStr>(word: &[u8]) -> Applied<T> {
    str::from_utf8(word).ok().and_then(|text| text.parse().ok()).ok_or(Fault::Unknown)
}

fn lower(word: &[u8]) -> String {
    String::from_utf8_lossy(word).to_ascii_lowercase()
}

/// Returns the argument at which a command usually has its first key.
fn first_key(words: &[Vec<u8>]) -> Option<&Vec<u8>> {
    words.get(match lower(words.first()?).as_str() {
        "bitop" | "pfdebug" | "xgroup" | "msetex" => 2,
        "eval" | "evalsha" | "fcall" => 3,
        _ => 1,
    })
}

/// Returns the name and the first key of a command, for a message.
pub(super) fn named(words: &[Vec<u8>]) -> String {
    let name = words.first().map(|name| shown(&name.to_ascii_uppercase()));
    Vec::from_iter(name.into_iter().chain(first_key(words).map(|key| shown(key)))).join(" ")
}

const PLAIN: SetOptions<'_> =
    SetOptions { condition: Condition::Always, returns_old: false, is_timeless: false, time: None };

/// The keys of a file, and the state of the client that loads it.
pub(super) struct Replay {
    pub(super) stage: Stage,
    pub(super) database: u64,
    /// Whether an unknown command was skipped, which may have created keys.
    pub(super) has_skipped: bool,
    clock: Clock,
    dialect: Dialect,
}

impl Replay {
    pub(super) fn new(stage: Stage, clock: Clock) -> Self {
        Self { stage, database: 0, has_skipped: false, clock, dialect: Dialect::NODE }
    }

    /// Notes which server has written the next commands, given the start of the dump before them.
    pub(super) fn note_server(&mut self, dump: impl Read) {
        // The reading of the whole dump reports its damage.
        self.dialect = Dialect::of_dump(dump).ok().flatten().unwrap_or(Dialect::NODE);
    }

    /// Applies a command, or counts it as unknown.
    pub(super) fn apply(&mut self, words: &[Vec<u8>], account: &mut Account) -> anyhow::Result<()> {
        let Some((name, args)) = words.split_first() else { return Ok(()) };
        let name = lower(spelling::c_string(name));
        if name == "function" {
            account.libraries.apply(args);
            return Ok(());
        }
        let applied = self.on_strings(&name, &spelling::respelled(&name, args));
        self.stage.reclaim();
        match applied {
            Ok(()) => return Ok(()),
            Err(Fault::Failed(error)) => return Err(error),
            Err(Fault::Unknown) => {}
        }
        self.has_skipped = true;
        let name: String = name.chars().take(64).collect();
        let skipped = account.kind(Why::Command, &format!("command {}", name.to_ascii_uppercase()));
        match first_key(words) {
            Some(key) => skipped.add(key),
            None => skipped.count += 1,
        }
        for key in args {
            if let Some(mut entry) = self.stage.take(self.database, key)? {
                if matches!(entry.content, Content::String(_) | Content::Paged(_) | Content::Collection(..)) {
                    entry.content = Content::Unknown(AFTER_UNKNOWN);
                }
                self.stage.put(self.database, &entry)?;
            }
        }
        Ok(())
    }

    fn on_strings(&mut self, name: &str, args: &[Vec<u8>]) -> Applied {
        let if_absent = SetOptions { condition: Condition::Absent, ..PLAIN };
        match (name, args) {
            ("set", [key, value, options @ ..]) => self.set(&[(key, value)], &logged(options)?),
            ("getset", [key, value]) => self.set(&[(key, value)], &PLAIN),
            ("setnx", [key, value]) => self.set(&[(key, value)], &if_absent),
            ("setex" | "psetex", [key, time, value]) => {
                let unit = if name == "setex" { Unit::Seconds } else { Unit::Millis };
                self.set(&[(key, value)], &SetOptions { time: Some((unit, time)), ..PLAIN })
            }
            ("mset", _) => self.set(&pairs(args)?, &PLAIN),
            ("msetnx", _) => self.set(&pairs(args)?, &if_absent),
            ("msetex", [count, rest @ ..]) => {
                let words = number::<usize>(count)?.saturating_mul(2);
                let (keys, options) = rest.split_at_checked(words).ok_or(Fault::Unknown)?;
                self.set(&pairs(keys)?, &logged(options)?)
            }
            ("append", [key, more]) => {
                self.edit(key, &Action::Extend { value: more.clone().into(), before: false, fresh: None })
            }
            ("setrange", [_, _, part]) if part.is_empty() => Ok(()),
            ("setrange", [key, offset, part]) => {
                self.edit(key, &Action::SetRange { offset: number(offset)?, value: part.clone().into() })
            }
            ("incr", [key]) => self.add(key, 1),
            ("decr", [key]) => self.add(key, -1),
            ("incrby", [key, step]) => self.add(key, integer(step)?),
            // Redis 6.2 lets the negation overflow.
            ("decrby", [key, step]) => self.add(key, integer(step)?.wrapping_neg()),
            ("setbit", [key, offset, bit]) => {
                self.edit(key, &Action::SetBit(bits::offset(offset, None, check_byte)?, bits::bit(bit)?))
            }
            ("bitfield", [key, operations @ ..]) => {
                let mut fields = bits::fields(operations, check_byte)?;
                fields.iter_mut().for_each(saturate_as_redis);
                self.edit(key, &Action::Fields(fields))
            }
            ("bitop", [operation, key, sources @ ..]) => self.bitop(operation, key, sources),
            _ => self.on_keys(name, args),
        }
    }

    fn on_keys(&mut self, name: &str, args: &[Vec<u8>]) -> Applied {
        let here = self.database;
        match (name, args) {
            ("select", [database]) => self.database = number(database)?,
            ("del" | "unlink", _) | ("getdel", [_]) => {
                for key in args {
                    self.stage.remove(here, key);
                }
            }
            // The condition has held, because the command is in the file.
            ("delex" | "delifeq", [key, ..]) => self.stage.remove(here, key),
            ("flushdb", _) => self.stage.flush(Some(here)),
            ("flushall", _) => self.stage.flush(None),
            ("swapdb", [one, other]) => self.stage.swap(number(one)?, number(other)?),
            ("expire", [key, time, rule @ ..]) => self.expire(key, Unit::Seconds, time, rule)?,
            ("pexpire", [key, time, rule @ ..]) => self.expire(key, Unit::Millis, time, rule)?,
            ("expireat", [key, time, rule @ ..]) => self.expire(key, Unit::UnixSeconds, time, rule)?,
            ("pexpireat", [key, time, rule @ ..]) => self.expire(key, Unit::UnixMillis, time, rule)?,
            ("persist", [key]) => self.change_expiry(key, &Action::Persist)?,
            ("rename" | "renamenx", [from, to]) => {
                self.transfer(from, (here, to), name == "rename", false)?
            }
            ("move", [key, database]) => self.transfer(key, (number(database)?, key), false, false)?,
            ("copy", [from, to, options @ ..]) => {
                let named =
                    options.iter().rposition(|word| lower(word) == "db").and_then(|at| options.get(at + 1));
                let database = named.map_or(Ok(here), |database| number(database))?;
                let replaces = options.iter().any(|word| lower(word) == "replace");
                self.transfer(from, (database, to), replaces, true)?;
            }
            ("restore" | "restore-asking", [key, time, payload, options @ ..]) => {
                self.restore(key, time, payload, options)?;
            }
            // Hosted services add OPINFO, which names the origin of a write.
            ("ping" | "publish" | "spublish" | "script" | "opinfo", _) => {}
            _ => match other_types::written_by(name).zip(args.first()) {
                Some(((kind, may_be_gone), key)) => {
                    self.on_other_type(key, Content::Other { kind, may_be_gone })?
                }
                None => self.on_collections(name, args)?,
            },
        }
        Ok(())
    }

    fn on_other_type(&mut self, key: &[u8], content: Content) -> Applied {
        match self.stage.take(self.database, key)? {
            Some(entry @ Entry { content: Content::Other { .. }, .. }) => {
                self.put_back(Entry { content, ..entry })
            }
            // Redis rejects the command.
            Some(other) => self.put_back(other),
            None => self.put_back(Entry::new(key, content)),
        }
    }

    fn put_back(&mut self, entry: Entry) -> Applied {
        Ok(self.stage.put_back(self.database, entry)?)
    }

    /// Returns an expiry in milliseconds since 1970 for a time in this unit.
    fn expiry_ms(&self, unit: Unit, time: &[u8]) -> Applied<u64> {
        let factor = if matches!(unit, Unit::Seconds | Unit::UnixSeconds) { 1000 } else { 1 };
        let since_ms = if matches!(unit, Unit::Seconds | Unit::Millis) { self.clock.now_ms()? } else { 0 };
        let multiply =
            if self.dialect.lets_seconds_overflow() { i64::wrapping_mul } else { i64::saturating_mul };
        let expiry_ms = multiply(number(time)?, factor).saturating_add_unsigned(since_ms);
        Ok(expiry_ms.max(1).unsigned_abs())
    }

    /// Returns a result of the entry of a key.
    fn look<T>(&mut self, database: u64, key: &[u8], at: impl FnOnce(Option<&Entry>) -> T) -> Applied<T> {
        let entry = self.stage.take(database, key)?;
        let result = at(entry.as_ref());
        entry.map_or(Ok(()), |entry| self.stage.put_back(database, entry))?;
        Ok(result)
    }

    fn set(&mut self, pairs: &[(&Vec<u8>, &Vec<u8>)], options: &SetOptions<'_>) -> Applied {
        for (key, _) in pairs.iter().filter(|_| options.condition != Condition::Always) {
            if !self.look(self.database, key, |entry| may_hold(&options.condition, entry))? {
                return Ok(());
            }
        }
        for (key, value) in pairs {
            let mut entry = Entry::new(key, Content::String(value.to_vec()));
            if let Some((unit, time)) = options.time {
                entry.expiry_ms = self.expiry_ms(unit, time)?;
            } else if options.is_timeless
                && let Some(former) = self.stage.take(self.database, key)?
            {
                entry.expiry_ms = former.expiry_ms;
                // A value of another type has lost its expiry if it was emptied at any time.
                if former.expiry_ms != 0 && matches!(former.content, Content::Other { .. }) {
                    entry = Entry::new(key, Content::Unknown(NOT_COMPUTED));
                }
            }
            self.stage.put(self.database, &entry)?;
        }
        Ok(())
    }

    /// Removes and returns the string of a key; an empty one if there is none.
    fn take_string(&mut self, key: &[u8]) -> Applied<Entry> {
        let entry = self.stage.take(self.database, key)?;
        let string = entry.filter(|entry| !matches!(entry.content, Content::Other { .. }));
        Ok(string.unwrap_or_else(|| Entry::new(key, Content::String(Vec::new()))))
    }

    /// Changes the string of a key, unless its content is unknown. `change` returns whether it has succeeded.
    fn change_string(&mut self, key: &[u8], change: impl FnOnce(&mut Vec<u8>) -> bool) -> Applied {
        let mut entry = self.take_string(key)?;
        let is_done = match &mut entry.content {
            Content::String(value) => change(value),
            // It is too long for a number.
            Content::Paged(_) => false,
            _ => true,
        };
        self.put_back(entry)?;
        is_done.then_some(()).ok_or(Fault::Unknown)
    }

    /// Changes a part of a string in place: otherwise each SETBIT would copy a whole bitmap.
    fn edit(&mut self, key: &[u8], action: &Action) -> Applied {
        let mut entry = self.take_string(key)?;
        let is_done = entry.edit(action, &AT, &self.stage.spill)?;
        self.put_back(entry)?;
        is_done.then_some(()).ok_or(Fault::Unknown)
    }

    fn add(&mut self, key: &[u8], step: i64) -> Applied {
        self.change_string(key, |value| {
            let former = (!value.is_empty()).then(|| record(Bytes::copy_from_slice(value), 0));
            let Ok((Effect::Write { value: sum, .. }, _)) =
                evaluate(&Action::Add(step), former.as_ref(), &AT)
            else {
                return false;
            };
            *value = sum.into();
            true
        })
    }

    fn bitop(&mut self, operation: &[u8], key: &[u8], sources: &[Vec<u8>]) -> Applied {
        let mut strings = Sources { stage: &self.stage, database: self.database, unknown: None };
        let result = strings.combine(&lower(operation), sources)?.ok_or(Fault::Unknown)?;
        let content = strings.unknown.or((!result.is_empty()).then_some(Content::String(result)));
        self.stage.remove(self.database, key);
        content.map_or(Ok(()), |content| self.put_back(Entry::new(key, content)))
    }

    /// Sets an expiry, if the rules NX, XX, GT and LT allow it.
    fn expire(&mut self, key: &[u8], unit: Unit, time: &[u8], rules: &[Vec<u8>]) -> Applied {
        let condition = expire_condition(rules.iter().map(Vec::as_slice))?;
        self.change_expiry(key, &Action::Expire(Deadline::At(self.expiry_ms(unit, time)?), condition))
    }

    /// Applies an action that concerns only the expiry, and so suits any content.
    fn change_expiry(&mut self, key: &[u8], action: &Action) -> Applied {
        let Some(mut entry) = self.stage.take(self.database, key)? else { return Ok(()) };
        let former = record(Bytes::new(), entry.expiry_ms);
        if let Ok((Effect::Write { expiry_ms, .. }, _)) = evaluate(action, Some(&former), &AT) {
            entry.expiry_ms = expiry_ms;
        }
        self.put_back(entry)
    }

    /// Moves or copies a key to a name in a database.
    fn transfer(
        &mut self,
        from: &[u8],
        (database, to): (u64, &[u8]),
        replaces: bool,
        copies: bool,
    ) -> Applied {
        if !replaces && self.look(database, to, surely_exists)? {
            return Ok(());
        }
        let unknown = self.has_skipped.then(|| Entry::new(from, Content::Unknown(AFTER_UNKNOWN)));
        let Some(mut entry) = self.stage.take(self.database, from)?.or(unknown) else { return Ok(()) };
        if copies {
            self.put_back(entry.clone())?;
            if let Content::Collection(_, head) | Content::Paged(head) = &mut entry.content {
                *head = self.stage.spill.copy(head)?;
            }
        }
        Ok(self.stage.put_back(database, Entry { key: to.to_vec(), ..entry })?)
    }

    fn restore(&mut self, key: &[u8], time: &[u8], payload: &[u8], options: &[Vec<u8>]) -> Applied {
        let has = |option: &str| options.iter().any(|word| lower(word) == option);
        if !has("replace") && self.look(self.database, key, surely_exists)? {
            return Ok(());
        }
        // Redis passes a hash of HIMPORT on without a checksum.
        let sealed = payload.strip_suffix(&[0; 8]).and_then(<[u8]>::split_last_chunk);
        let sealed = sealed.map(|(value, version)| dump::seal(value.to_vec(), u16::from_le_bytes(*version)));
        let payload = sealed.as_deref().unwrap_or(payload);
        let content = match (dump::decode(payload), build::decode_payload(payload, &self.stage.spill)?) {
            (Some((value, _)), _) => Content::String(value.into_owned()),
            (None, Some(Decoded { kind, built, had_producers })) => {
                if had_producers {
                    self.stage.note_producers(self.database, key);
                }
                Content::of(kind, built).ok_or(Fault::Unknown)?
            }
            // The first byte is the type.
            (None, None) if payload.starts_with(&[7]) => {
                Content::Other { kind: "module", may_be_gone: false }
            }
            (None, None) if payload.starts_with(&[28]) => {
                Content::Other { kind: "array", may_be_gone: false }
            }
            (None, None) => Content::Unknown(NOT_COMPUTED),
        };
        let unit = if has("absttl") { Unit::UnixMillis } else { Unit::Millis };
        let expiry_ms = if time == b"0" { 0 } else { self.expiry_ms(unit, time)? };
        self.put_back(Entry { expiry_ms, ..Entry::new(key, content) })
    }
}

fn record(value: Bytes, expiry_ms: u64) -> caskade_kv::Entry {
    caskade_kv::Entry { value, user_flags: 0, expiry_ms, version: 0 }
}

/// Lets a signed field saturate at its highest value where Redis does. Its check overflows for a value that
/// is 2^63 or more below that one.
fn saturate_as_redis(field: &mut Field) {
    if let (true, bits @ 1..64, FieldAction::Set(value, Overflow::Saturate)) =
        (field.signed, field.bits, &mut field.action)
    {
        let highest = (1i64 << (bits - 1)) - 1;
        if highest.checked_sub(*value).is_none() {
            *value = highest;
        }
    }
}

/// Checks that a string of Redis can have the byte with this index.
fn check_byte(byte: u64) -> Applied {
    (byte < STRING_BYTES_MAX as u64).then_some(()).ok_or(Fault::Unknown)
}

/// Returns whether a condition holds for an entry. Where the content cannot decide, it has held, because the
/// command is in the file.
fn may_hold(condition: &Condition, entry: Option<&Entry>) -> bool {
    match (condition, entry.map(|entry| &entry.content)) {
        (Condition::Value(_), Some(Content::String(value))) => condition.holds(Some(&value.clone().into())),
        (Condition::Value(_), Some(_)) => true,
        (Condition::Absent, _) => !surely_exists(entry),
        _ => condition.holds(entry.map(|_| Bytes::new()).as_ref()),
    }
}

fn surely_exists(entry: Option<&Entry>) -> bool {
    entry.is_some_and(|entry| !matches!(entry.content, Content::Other { may_be_gone: true, .. }))
}

fn pairs(words: &[Vec<u8>]) -> Applied<Vec<(&Vec<u8>, &Vec<u8>)>> {
    let (pairs, []) = words.as_chunks() else { return Err(Fault::Unknown) };
    Ok(pairs.iter().map(|[key, value]| (key, value)).collect())
}

fn logged(options: &[Vec<u8>]) -> Result<SetOptions<'_>, Stop> {
    SetOptions::read(options.iter().map(Vec::as_slice), Grammar::Logged)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the string of the key `k` after these commands.
    fn string_after(lines: &str) -> Option<Content> {
        let mut replay = Replay::new(Stage::new(Default::default()), Clock::starting_at(1));
        for line in lines.split("; ") {
            let words: Vec<Vec<u8>> = line.split(' ').map(Into::into).collect();
            replay.apply(&words, &mut Account::default()).unwrap();
        }
        replay.stage.get(0, b"k").unwrap().map(|entry| entry.content)
    }

    #[test]
    fn bitop_combines_sources_of_different_lengths() {
        // As bytes: 31 33, 32, 34 36 38.
        for (operation, expected) in [
            ("AND", [0x30, 0, 0]),
            ("OR", [0x37, 0x37, 0x38]),
            ("XOR", [0x37, 0x05, 0x38]),
            ("DIFF", [0x01, 0x01, 0]),
            ("DIFF1", [0x06, 0x04, 0x38]),
            ("ANDOR", [0x30, 0x32, 0]),
            ("ONE", [0x07, 0x05, 0x38]),
        ] {
            let result = string_after(&format!("MSET a 13 b 2 c 468; BITOP {operation} k a b c"));
            assert_eq!(result, Some(Content::String(expected.into())), "{operation}");
        }
        assert_eq!(string_after("SET k 1; BITOP ONE k a b"), None);
    }

    #[test]
    fn string_that_cannot_be_computed_is_unknown_until_it_is_set() {
        for command in
            ["SETBIT k 4294967296 1", "SETRANGE k 18446744073709551615 x", "INCR k", "BITOP NAND k k"]
        {
            let lines = format!("SET k x; {command}; APPEND k y; BITOP NOT k k");
            assert_eq!(string_after(&lines), Some(Content::Unknown(AFTER_UNKNOWN)), "{command}");
            let lines = format!("{lines}; SET k a IFEQ b; BITFIELD k SET U8 #2 99");
            assert_eq!(string_after(&lines), Some(Content::String(b"a\0c".into())), "{command}");
        }
    }

    #[test]
    fn pages_are_freed_however_their_collection_shrinks_or_ends() {
        let mut replay = Replay::new(Stage::new(Default::default()), Clock::starting_at(1));
        let mut pages_after = |lines: &str| {
            for line in lines.split("; ") {
                let words: Vec<Vec<u8>> = line.split(' ').map(Into::into).collect();
                replay.apply(&words, &mut Account::default()).unwrap();
            }
            assert!(!replay.has_skipped, "{lines}");
            replay.stage.spill.page_count()
        };
        let fill = format!("FLUSHALL; RPUSH a{}", format!(" {}", "x".repeat(500)).repeat(3000));
        let pages = pages_after(&fill);
        assert!(pages > 500);
        assert_eq!(pages_after("RENAME a b; COPY b a; MOVE b 1; SWAPDB 1 2; PERSIST a"), 2 * pages);
        assert!((pages + 1..pages + 20).contains(&pages_after("LTRIM a 1500 1520")));
        for end in
            ["DEL a", "SET a 1", "SET a 1 KEEPTTL", "LTRIM a 1 0", "SET b 1; RENAME b a", "SUNIONSTORE a c"]
        {
            assert_eq!((pages_after(&fill), pages_after(end)), (pages, 0), "{end}");
        }
    }
}
