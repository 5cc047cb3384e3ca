//! Encoding of outcomes as replies.
//!
//! A [`Failure`] becomes an error reply:
//! - the value does not allow the action: Redis's own `ERR` text; nothing was changed;
//! - refused: `TRYAGAIN` and the reason; nothing was changed, clients may retry;
//! - unknown, of a write: `UNKNOWN` and the reason; the write may or may not have been applied, so read
//!   before writing again; of a read: `TRYAGAIN`, because a read without an answer changed nothing;
//! - damaged: `DAMAGED` and the reason; no copy that the node asked can return the value;
//! - no room on a disk: `MISCONF` and the reason; in a database: `OOM`, as in Redis; nothing was changed.

use std::borrow::Cow;

use bytes::Bytes;
use caskade_api::advice::MORE_COPIES;
use caskade_api::dump;
use caskade_base::exchange::abandoned;
use caskade_commands::content::UnixTimes;
use caskade_kv::collection::{Head, Kind};
use caskade_kv::{
    ActionError, Answer, Correction, Entry, Failure, Meta, Outcome, Reply, Stop, digest, is_head,
    parse_integer,
};

use super::encoder::{Encoder, Protocol};
use super::lcs::Lcs;
use crate::connection::order::{of_only_step, of_steps};
use crate::connection::pipeline::LARGE_BYTES;
use crate::stats::Tally;

/// Longest value that Redis keeps within its object.
const EMBEDDED_BYTES_MAX: usize = 44;
/// Upper bound of the bytes around a value in a reply.
const FRAME_BYTES: usize = 16;
/// Integers below this are shared by all keys of a Redis.
const SHARED_INTEGERS: i64 = 10_000;

const WRONG_TYPE: &[u8] = b"WRONGTYPE Operation against a key holding the wrong kind of value";
/// Redis's text for a maxmemory policy that does not track frequencies.
const NO_FREQUENCY: &[u8] =
    b"ERR An LFU maxmemory policy is not selected, access frequency not tracked. Please note that \
    when switching between policies at runtime LRU and LFU data will take some time to adjust.";

/// An error reply, code first, to a command that was rejected before it changed anything.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Refusal(pub(super) Cow<'static, [u8]>);

impl From<&'static str> for Refusal {
    fn from(text: &'static str) -> Self {
        Self(Cow::Borrowed(text.as_bytes()))
    }
}

impl From<String> for Refusal {
    fn from(text: String) -> Self {
        Self(Cow::Owned(text.into_bytes()))
    }
}

impl From<crate::script::Void> for Refusal {
    fn from(why: crate::script::Void) -> Self {
        why.0.into()
    }
}

impl From<Stop> for Refusal {
    fn from(stop: Stop) -> Self {
        stop.to_string().into()
    }
}

impl From<Failure> for Refusal {
    fn from(failure: Failure) -> Self {
        let mut out = Vec::new();
        failure_text(&failure, false, &mut out);
        Self(Cow::Owned(out))
    }
}

impl Refusal {
    /// Creates the error reply to a failed write.
    pub(super) fn of_write(failure: &Failure) -> Self {
        let mut out = Vec::new();
        failure_text(failure, true, &mut out);
        Self(Cow::Owned(out))
    }
}

/// Remaining bytes of the limit on the reply to one command, while the reply is gathered.
pub(super) struct Room {
    left: usize,
    most: usize,
}

impl Room {
    pub(super) fn new(most: usize) -> Self {
        Self { left: most, most }
    }

    /// Takes `bytes` of the remaining bytes.
    ///
    /// # Errors
    /// Fewer than `bytes` remain.
    pub(super) fn take(&mut self, bytes: usize) -> Result<(), Refusal> {
        self.left = self.left.checked_sub(bytes).ok_or_else(|| self.refusal())?;
        Ok(())
    }

    /// Takes the bytes of all `texts`.
    ///
    /// # Errors
    /// Fewer bytes remain.
    pub(super) fn take_all(&mut self, texts: &[bytes::Bytes]) -> Result<(), Refusal> {
        self.take(texts.iter().map(bytes::Bytes::len).sum())
    }

    fn refusal(&self) -> Refusal {
        format!("ERR the reply would be longer than {} bytes: ask for less at once", self.most).into()
    }
}

/// Form of the reply to one operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Shape {
    /// The value, or null (GET).
    Value,
    /// The digest of the value, or null (DIGEST).
    Digest,
    /// OK, or null if the condition did not hold (SET).
    Stored,
    /// The former value, or null (SET GET, GETSET).
    OldValue,
    /// 1 or 0: whether the value was written (SETNX).
    Inserted,
    /// The number (INCR).
    Number,
    /// 1 or 0: whether the key existed and was changed (EXPIRE, DEL).
    Changed,
    /// As `Changed`, with an error of its own for a key that is no string (DELEX).
    Removed,
    /// Time to live in seconds (TTL); -1 without expiry, -2 without key.
    SecondsLeft,
    /// Time to live in milliseconds (PTTL); -1 without expiry, -2 without key.
    MillisLeft,
    /// Expiry in seconds since 1970 (EXPIRETIME); -1 without expiry, -2 without key.
    ExpirySeconds(Correction),
    /// Expiry in milliseconds since 1970 (PEXPIRETIME); -1 without expiry, -2 without key.
    ExpiryMillis(Correction),
    /// The name of the type, or `none` (TYPE).
    Type,
    /// Bytes of the value (STRLEN).
    Length,
    /// Bytes of the written value (APPEND).
    WrittenLength,
    /// The former value, or null, of a command that writes (GETDEL, GETEX).
    Taken,
    /// The written text (INCRBYFLOAT).
    Text,
    /// A part of the value; empty if the key is absent (GETRANGE).
    Part,
    /// Numbers, or null (BITFIELD).
    Numbers,
    /// OK, or an error if the key is absent (RENAME).
    Renamed,
    /// 1 or 0, or an error if the key is absent (RENAMENX).
    RenamedIfNew,
    /// 1 or 0: whether the key existed and was copied (COPY).
    Copied,
    /// The value in DUMP's format, or null.
    Dump,
    /// The encoding Redis would use for the value (OBJECT ENCODING), or null.
    Encoding,
    /// The number of references that Redis would report (OBJECT REFCOUNT), or null.
    References,
    /// The error that frequencies are not tracked (OBJECT FREQ), or null.
    Frequency,
    /// The error that idle times are not tracked (OBJECT IDLETIME), or null.
    IdleTime,
    /// OK, or an error if the key exists (RESTORE).
    Restored,
    /// The value and its version plus this offset, or null (CASK.GETV).
    Versioned(u64),
    /// Value, version, expiry and flags, or null (CASK.RECORD).
    Record(UnixTimes),
    /// The written version plus this offset, or null (CASK.CAS).
    NewVersion(u64),
    /// The new number and the one that was added (INCREX).
    Sum,
    /// As `Sum`, for decimal numbers.
    DecimalSum,
    /// The reply of a pure command that only reads.
    ReadingCall,
    /// The reply of a pure command that may write.
    WritingCall,
}

impl Shape {
    /// Returns whether this is the reply to a command that writes.
    fn of_write(self) -> bool {
        !matches!(
            self,
            Self::Value
                | Self::SecondsLeft
                | Self::MillisLeft
                | Self::ExpirySeconds(_)
                | Self::ExpiryMillis(_)
                | Self::Type
                | Self::Length
                | Self::Part
                | Self::Dump
                | Self::Encoding
                | Self::References
                | Self::Frequency
                | Self::IdleTime
                | Self::Versioned(_)
                | Self::ReadingCall
        )
    }
}

/// Form of the reply to several operations.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Gather {
    /// An array of values (MGET), with this maximum of bytes.
    Values(usize),
    /// OK (MSET).
    Ok,
    /// The number of removed keys (DEL, UNLINK).
    CountChanged,
    /// The number of existing keys (EXISTS, TOUCH).
    CountPresent,
    /// The longest common subsequence of two values (LCS).
    Lcs(Lcs),
}

impl Gather {
    fn of_write(self) -> bool {
        matches!(self, Self::Ok | Self::CountChanged)
    }
}

/// Returns the value, if it is the whole reply and a large one.
pub(super) fn large_value(answer: &Answer, shape: Shape) -> Option<Bytes> {
    match (shape, answer) {
        (Shape::Value | Shape::Taken, Ok(Outcome::Entry(Some(entry))))
            if entry.value.len() >= LARGE_BYTES =>
        {
            Some(entry.value.clone())
        }
        _ => None,
    }
}

/// Writes the reply to one operation.
pub(super) fn encode_one(answer: Answer, shape: Shape, to: &mut Encoder<'_>, tally: &mut Tally) {
    let outcome = match of_only_step(answer) {
        Ok(outcome) => outcome,
        Err(failure) => return encode_failure_of(shape, &failure, to, tally),
    };
    match (shape, outcome) {
        (Shape::Value | Shape::Taken, Outcome::Entry(entry)) => {
            count_read(entry.is_some(), tally);
            to.value_or_null(entry.map(|entry| entry.value).as_deref());
        }
        (Shape::Stored | Shape::Restored, Outcome::Set { version: Some(_), .. }) => to.ok(),
        (Shape::Stored, Outcome::Set { version: None, .. }) => to.null(),
        (Shape::OldValue, Outcome::Set { old, .. }) => {
            count_read(old.is_some(), tally);
            to.value_or_null(old.map(|entry| entry.value).as_deref());
        }
        (Shape::Inserted, Outcome::Set { version, .. }) => to.integer(i64::from(version.is_some())),
        (Shape::Number, Outcome::Integer(number)) => to.integer(number),
        (Shape::Type, Outcome::Meta(meta)) => {
            count_read(meta.is_some(), tally);
            to.status(meta.map_or("none", |meta| Kind::of(meta.user_flags).map_or("string", Kind::name)));
        }
        (Shape::Length, Outcome::Meta(meta)) => encode_length(meta, to, tally),
        (Shape::Changed | Shape::Removed, Outcome::Changed(changed)) => to.integer(i64::from(changed)),
        (Shape::WrittenLength, Outcome::Wrote { len, .. }) => to.integer(len as i64),
        (Shape::Part, Outcome::Value(value)) => {
            count_read(value.is_some(), tally);
            to.bulk(&value.unwrap_or_default());
        }
        (Shape::Text, Outcome::Value(value)) => to.bulk(&value.unwrap_or_default()),
        (Shape::Numbers, Outcome::Integers(numbers)) => encode_numbers(&numbers, to),
        (Shape::Renamed, Outcome::Changed(_)) => to.ok(),
        (Shape::RenamedIfNew | Shape::Copied, Outcome::Changed(changed)) => to.integer(changed.into()),
        (Shape::Copied, Outcome::Absent) => to.integer(0),
        (Shape::Renamed | Shape::RenamedIfNew, Outcome::Absent) => write_error(b"ERR no such key", to, tally),
        (Shape::Restored, Outcome::Set { version: None, .. }) => {
            write_error(b"BUSYKEY Target key name already exists.", to, tally);
        }
        (Shape::NewVersion(by), Outcome::Set { version: Some(it), .. }) => to.integer(shown(it, by)),
        (Shape::NewVersion(_), Outcome::Set { .. } | Outcome::Unmet | Outcome::Absent) => to.null(),
        (Shape::Dump, Outcome::Reply(reply)) => encode_dump(&reply, to, tally),
        (_, Outcome::Reply(reply)) => encode_reply(&reply, to, tally),
        (shape, Outcome::Sum { value, added }) => encode_sum([value, added], shape, to),
        (Shape::Frequency | Shape::IdleTime, Outcome::Meta(meta)) => {
            encode_use(meta.is_some(), shape, to, tally);
        }
        (
            Shape::Digest | Shape::Dump | Shape::Encoding | Shape::References | Shape::Versioned(_),
            Outcome::Entry(None),
        ) => {
            count_read(false, tally);
            to.null()
        }
        (Shape::Record(times), Outcome::Entry(found)) => encode_record(found.as_ref(), times, to),
        (shape, Outcome::Entry(Some(entry))) => {
            count_read(true, tally);
            encode_entry(&entry, shape, to);
        }
        (_, Outcome::Meta(meta)) => {
            count_read(meta.is_some(), tally);
            to.integer(meta.map_or(-2, |meta| expiry_of(shape, meta.expiry_ms, meta.now_ms)));
        }
        (_, outcome) => encode_mismatch(&outcome, to, tally),
    }
}

#[cold]
fn encode_failure_of(shape: Shape, failure: &Failure, to: &mut Encoder<'_>, tally: &mut Tally) {
    match (shape, failure) {
        (Shape::Removed, Failure::Action(ActionError::WrongType)) => {
            write_error(b"ERR Key should be of string type if conditions are specified", to, tally);
        }
        _ => encode_failure(failure, shape.of_write(), to, tally),
    }
}

fn encode_length(meta: Option<Meta>, to: &mut Encoder<'_>, tally: &mut Tally) {
    if meta.is_some_and(|meta| is_head(meta.user_flags)) {
        return write_error(WRONG_TYPE, to, tally);
    }
    count_read(meta.is_some(), tally);
    to.integer(meta.map_or(0, |meta| i64::from(meta.value_len)));
}

/// Writes an error reply, and counts it.
pub(super) fn write_error(text: &[u8], to: &mut Encoder<'_>, tally: &mut Tally) {
    tally.failures = tally.failures.saturating_add(is_failure(text).into());
    tally.count_error(text);
    to.error(text);
}

/// Returns whether an error of the node itself reports a refusal, or an unknown outcome.
pub(super) fn is_failure(text: &[u8]) -> bool {
    text.starts_with(b"TRYAGAIN ") || text.starts_with(b"UNKNOWN ")
}

pub(super) fn encode_reply(reply: &Reply, to: &mut Encoder<'_>, tally: &mut Tally) {
    match reply {
        Reply::Status(text) => to.status(text),
        Reply::Error(text) => write_error(text, to, tally),
        Reply::Integer(number) => to.integer(*number),
        Reply::Bulk(text) => to.bulk(text),
        Reply::Decimal(digits) => to.decimal(digits),
        Reply::Boolean(is) => to.boolean(*is),
        Reply::BigNumber(digits) => to.big_number(&String::from_utf8_lossy(digits)),
        Reply::Verbatim(texts) => to.verbatim(&texts[0], &texts[1]),
        Reply::Null => to.null(),
        Reply::NullArray => to.null_array(),
        Reply::Array(replies) => {
            to.array(replies.len());
            replies.iter().for_each(|reply| encode_reply(reply, to, tally));
        }
        Reply::Set(replies) => {
            to.set(replies.len());
            replies.iter().for_each(|reply| encode_reply(reply, to, tally));
        }
        Reply::Map(pairs) => {
            to.map(pairs.len());
            pairs
                .iter()
                .flat_map(|(name, value)| [name, value])
                .for_each(|reply| encode_reply(reply, to, tally));
        }
        Reply::Pairs(pairs) | Reply::Keyed(pairs) => {
            let is_nested = matches!(reply, Reply::Pairs(_)) == (to.protocol == Protocol::Resp3);
            match reply {
                _ if is_nested => to.array(pairs.len()),
                Reply::Pairs(_) => to.array(2 * pairs.len()),
                _ => to.map(pairs.len()),
            }
            for (first, second) in pairs {
                if is_nested {
                    to.array(2);
                }
                encode_reply(first, to, tally);
                encode_reply(second, to, tally);
            }
        }
    }
}

fn encode_dump(reply: &Reply, to: &mut Encoder<'_>, tally: &mut Tally) {
    count_read(*reply != Reply::Null, tally);
    encode_reply(reply, to, tally);
}

fn encode_sum(numbers: [Bytes; 2], shape: Shape, to: &mut Encoder<'_>) {
    to.array(numbers.len());
    for number in numbers {
        match parse_integer(&number).filter(|_| shape == Shape::Sum) {
            Some(number) => to.integer(number),
            None => to.decimal(&String::from_utf8_lossy(&number)),
        }
    }
}

fn encode_numbers(numbers: &[Option<i64>], to: &mut Encoder<'_>) {
    to.array(numbers.len());
    for number in numbers {
        match number {
            Some(number) => to.integer(*number),
            None => to.null(),
        }
    }
}

/// Writes the reply to OBJECT FREQ or IDLETIME: an error, because no count or time of use is kept.
fn encode_use(found: bool, shape: Shape, to: &mut Encoder<'_>, tally: &mut Tally) {
    count_read(found, tally);
    match shape {
        _ if !found => to.null(),
        Shape::Frequency => write_error(NO_FREQUENCY, to, tally),
        _ => write_error(b"ERR idle times are not tracked: a node keeps no time of use", to, tally),
    }
}

/// Writes a reply that is derived from an entry.
fn encode_entry(entry: &Entry, shape: Shape, to: &mut Encoder<'_>) {
    let (is_integer, kind) = (parse_integer(&entry.value), Kind::of(entry.user_flags));
    match shape {
        Shape::Encoding if let Some(kind) = kind => to.bulk(encoding_of(kind, &entry.value).as_bytes()),
        Shape::Digest => to.bulk(format!("{:016x}", digest(&entry.value)).as_bytes()),
        Shape::Dump => to.bulk(&dump::encode(&entry.value, entry.user_flags)),
        Shape::Encoding if is_integer.is_some() => to.bulk(b"int"),
        Shape::Encoding if entry.value.len() <= EMBEDDED_BYTES_MAX && !is_head(entry.user_flags) => {
            to.bulk(b"embstr")
        }
        Shape::Encoding => to.bulk(b"raw"),
        Shape::References => to.integer(match is_integer {
            Some(0..SHARED_INTEGERS) => i64::from(i32::MAX),
            _ => 1,
        }),
        _ => {
            to.array(2);
            to.bulk(&entry.value);
            let offset = if let Shape::Versioned(offset) = shape { offset } else { 0 };
            to.integer(shown(entry.version, offset));
        }
    }
}

/// Returns a version as clients see it. The write of a running script has none yet, which 0 says.
fn shown(version: u64, offset: u64) -> i64 {
    if version == 0 { 0 } else { version.wrapping_add(offset).cast_signed() }
}

fn encode_record(found: Option<&Entry>, times: UnixTimes, to: &mut Encoder<'_>) {
    let Some(entry) = found else { return to.null() };
    to.array(4);
    to.bulk(&times.of_value(&entry.value, entry.user_flags));
    let expiry_ms = times.of_expiry(entry.expiry_ms);
    [entry.version, expiry_ms, entry.user_flags].iter().for_each(|it| to.integer(it.cast_signed()));
}

/// Returns the name of Redis's encoding for a small collection, or for a large one if it has pages.
fn encoding_of(kind: Kind, head: &Bytes) -> &'static str {
    match kind {
        Kind::Stream => "stream",
        _ if Head::decode(head).is_some_and(|head| head.paging.is_none()) => "listpack",
        Kind::List => "quicklist",
        Kind::Set | Kind::Hash => "hashtable",
        Kind::SortedSet => "skiplist",
    }
}

/// Returns the number that a TTL command reports for a key with this expiry.
fn expiry_of(shape: Shape, expiry_ms: u64, now_ms: u64) -> i64 {
    if expiry_ms == 0 {
        return -1;
    }
    let left_ms = expiry_ms.saturating_sub(now_ms);
    // Redis rounds both the time to live and the expiry to the nearest second.
    let number = match shape {
        Shape::SecondsLeft => left_ms.saturating_add(500) / 1000,
        Shape::ExpirySeconds(correction) => correction.to_unix_ms(expiry_ms).saturating_add(500) / 1000,
        Shape::ExpiryMillis(correction) => correction.to_unix_ms(expiry_ms),
        _ => left_ms,
    };
    i64::try_from(number).unwrap_or(i64::MAX)
}

pub(super) fn count_read(found: bool, tally: &mut Tally) {
    match found {
        true => tally.hits += 1,
        false => tally.misses += 1,
    }
}

/// Writes the reply to several operations. The first failure is the whole reply; the other operations may
/// have been applied.
pub(super) fn encode_many(
    answers: impl Iterator<Item = Answer>,
    gather: Gather,
    to: &mut Encoder<'_>,
    tally: &mut Tally,
) {
    let (begin, answers) = (to.out.len(), of_steps(answers));
    if let Gather::Values(_) = gather {
        // A buffer that grows by doubling would need more than the answers have reserved.
        to.out.reserve(
            answers.iter().flatten().map(|outcome| outcome.bytes() + FRAME_BYTES).sum::<usize>()
                + FRAME_BYTES,
        );
        to.array(answers.len());
    }
    let (mut count, mut values) = (0, Vec::new());
    for answer in answers {
        match (gather, answer) {
            (Gather::Lcs(_), Ok(Outcome::Entry(entry))) => {
                count_read(entry.is_some(), tally);
                values.push(entry.map(|entry| entry.value).unwrap_or_default());
            }
            (Gather::Values(most), Ok(_)) if to.out.len() - begin > most => {
                to.out.truncate(begin);
                return write_error(&Room::new(most).refusal().0, to, tally);
            }
            (Gather::Values(_), Ok(answer)) => encode_one(Ok(answer), Shape::Value, to, tally),
            (Gather::Values(_), Err(Failure::Action(ActionError::WrongType))) => to.null(),
            (Gather::Lcs(_), Err(Failure::Action(ActionError::WrongType))) => {
                return write_error(b"ERR The specified keys must contain string values", to, tally);
            }
            (Gather::Ok, Ok(Outcome::Set { .. })) => {}
            (Gather::CountChanged, Ok(Outcome::Changed(changed))) => count += i64::from(changed),
            (Gather::CountPresent, Ok(Outcome::Meta(meta))) => {
                count_read(meta.is_some(), tally);
                count += i64::from(meta.is_some());
            }
            (Gather::CountPresent, Ok(Outcome::Entry(entry))) => {
                count_read(entry.is_some(), tally);
                count += i64::from(entry.is_some());
            }
            (_, Ok(outcome)) => {
                to.out.truncate(begin);
                return encode_mismatch(&outcome, to, tally);
            }
            (_, Err(failure)) => {
                to.out.truncate(begin);
                return encode_failure(&failure, gather.of_write(), to, tally);
            }
        }
    }
    match gather {
        Gather::Values(_) => {}
        Gather::Ok => to.ok(),
        Gather::CountChanged | Gather::CountPresent => to.integer(count),
        Gather::Lcs(lcs) => {
            let value = |index: usize| values.get(index).map_or(&[][..], |value| value);
            lcs.encode(value(0), value(1), to);
        }
    }
}

fn encode_failure(failure: &Failure, write: bool, to: &mut Encoder<'_>, tally: &mut Tally) {
    let mut text = Vec::new();
    failure_text(failure, write, &mut text);
    write_error(&text, to, tally);
}

fn failure_text(failure: &Failure, write: bool, text: &mut Vec<u8>) {
    let prefix = match failure {
        Failure::Action(ActionError::WrongType) => "WRONGTYPE ",
        Failure::Action(_) => "ERR ",
        Failure::Refused(_) if failure.is_beyond_limit() => "ERR ",
        Failure::Refused(_) => "TRYAGAIN ",
        Failure::Unknown(_) if write => "UNKNOWN the outcome of this write is not known: ",
        Failure::Unknown(_) => "TRYAGAIN nothing was changed, but there was no answer: ",
        Failure::Damaged(_) => "DAMAGED ",
        Failure::NoRoom(_) if failure.is_database_full() => "OOM ",
        Failure::NoRoom(_) if failure.is_no_replicas() => "NOREPLICAS ",
        Failure::NoRoom(_) => "MISCONF ",
    };
    text.extend_from_slice(prefix.as_bytes());
    text.extend_from_slice(failure.to_string().as_bytes());
    if failure.is_no_replicas() {
        text.extend_from_slice(format!(" Nothing was written; {MORE_COPIES}").as_bytes());
    }
}

/// Writes the error reply for an outcome of the wrong kind: the data plane broke its contract.
fn encode_mismatch(outcome: &Outcome, to: &mut Encoder<'_>, tally: &mut Tally) {
    tracing::error!(?outcome, "the outcome of an operation is of another kind than its reply");
    let text = b"ERR internal error: the node's answer does not fit the command; please report it with the \
        node's log";
    write_error(text, to, tally);
}

/// An encoded reply, and what is to be counted for it.
pub(super) type Later = (Vec<u8>, Tally);

/// Returns the reply of a task that has ended without one.
pub(super) fn abandoned_task() -> Later {
    let (mut out, mut tally) = Later::default();
    encode_one(Err(abandoned()), Shape::Stored, &mut Encoder::new(&mut out, Protocol::Resp2), &mut tally);
    (out, tally)
}

#[cfg(test)]
mod tests;
