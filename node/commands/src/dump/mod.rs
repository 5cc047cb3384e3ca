//! Redis's formats for the values of collections, and DUMP and RESTORE as pure commands.
//!
//! The front end has the rows of both commands, because they take strings also while the cluster runs no pure
//! command. Invariant: RESTORE accepts every payload that DUMP returns.

mod decode;
mod decode_stream;
mod encode;
mod packed;
#[cfg(test)]
mod tests;

use std::io::ErrorKind;
use std::ops::ControlFlow;

use bytes::Bytes;
use caskade_api::dump as payload;
use caskade_engine::USER_FLAGS_MAX;
use caskade_kv::collection::{Collection, Element, Kind as Type};
use caskade_kv::{Deadline, ELEMENTS_MAX, Event, NewEntry, Reply, Stop, View};

pub use self::decode::{Receiver, Remarks, decode, kind_of};
pub use self::encode::{Encoder, version_for, weight};
use crate::arguments::{Unit, arg, integer, is, ok, syntax_error};
use crate::collections::elements::unfitting;
use crate::content;
use crate::hash::schedule;
use crate::row::*;

/// Upper bound of the bytes of a payload: that of a string.
// docs/limits.md#collections-and-databases: Payload of DUMP or MIGRATE, which is not compressed as it is in
// Redis | error; use `caskctl export`
const DUMPED_BYTES_MAX: u64 = 64 << 20;
/// Upper bound of the bytes of its elements. A payload may be compressed, and a stream has its names once.
// docs/limits.md#collections-and-databases: Size of a collection: uncompressed in RESTORE, or as stored in
// DUMP | error; use `caskctl export` or `caskctl import`
const RESTORED_BYTES_MAX: u64 = 8 * DUMPED_BYTES_MAX;

/// The row of DUMP.
pub const DUMP: Spec = spec("dump", 2, "generic", READONLY)
    .on(&[one(1, RO | ACCESS)])
    .acl(acl::KEYSPACE)
    .tips(&[VARYING])
    .docs("key", "Returns a key in the format of RESTORE.");

/// The row of RESTORE.
pub const RESTORE: Spec = spec("restore", -4, "generic", WRITE | DENYOOM)
    .on(&[one(1, OW | UPDATE)])
    .acl(acl::KEYSPACE | acl::DANGEROUS)
    .docs("key ms dump [REPLACE] [ABSTTL] [IDLETIME s|FREQ n]", "Writes a key in the format of DUMP.");

pub(crate) const COMMANDS: &[Command] = &[DUMP.runs(dump), RESTORE.runs(restore)];

/// Redis's error for a payload whose checksum is wrong.
pub const DAMAGED: &str = "ERR DUMP payload version or checksum are wrong";

fn too_large() -> Stop {
    caskade_kv::TOO_LARGE_TO_DUMP.into()
}

/// The elements that one command has counted.
#[derive(Default)]
struct Size {
    elements: u64,
    bytes: u64,
}

impl Size {
    /// Counts an element, and returns whether all still fit.
    fn admits(&mut self, element: &Element) -> bool {
        (self.elements, self.bytes) = (self.elements + 1, self.bytes + weight(element));
        self.elements <= ELEMENTS_MAX && self.bytes <= RESTORED_BYTES_MAX
    }
}

/// Returns a lower bound of the bytes of a payload, without reading a page.
fn fewest_bytes(collection: &Collection<'_>) -> u64 {
    let (len, first) = (content::len(collection), &collection.trees[0]);
    // A tree has two lengths for each item, and 7 bytes of a hash or 8 of a score. A payload saves up to 6
    // bytes of each integer.
    let (stored, saved) = match collection.kind() {
        Type::List => (collection.bytes(), 8),
        Type::Set | Type::SortedSet => (first.bytes(), 16),
        Type::Hash if len == first.len() => (first.bytes(), 21),
        Type::Hash | Type::Stream => (0, 0),
    };
    stored.saturating_sub(saved * len)
}

fn dump(args: &[Bytes], view: &mut View<'_>) -> Result<Reply, Stop> {
    let key = arg(args, 1);
    let Some(entry) = view.get(key)? else { return Ok(Reply::Null) };
    let Some(kind) = Type::of(entry.user_flags) else {
        let entry = view.whole_string(key)?.ok_or(Stop::Damaged)?;
        view.keep(entry.value.len() as u64)?;
        return Ok(Reply::Bulk(payload::encode(&entry.value, entry.user_flags).into()));
    };
    let mut collection = view.open_or_create(key, kind)?;
    schedule::to_unix_time(&mut collection.alarm_ms, &mut collection.numbers, view.correction(), false);
    let len = content::len(&collection);
    if len > ELEMENTS_MAX
        || collection.bytes() > RESTORED_BYTES_MAX
        || fewest_bytes(&collection) > DUMPED_BYTES_MAX
    {
        return Err(too_large());
    }
    view.announce(len + collection.bytes() / 32)?;
    // The text grows by doubling.
    view.keep(2 * collection.bytes().min(DUMPED_BYTES_MAX))?;
    let encoder = Encoder::new(&collection)?;
    let (mut out, version) = (vec![encoder.encoding], encoder.version);
    for part in encoder {
        out.extend(part?);
        // The version and the checksum follow.
        if out.len() as u64 + 10 > DUMPED_BYTES_MAX {
            return Err(too_large());
        }
    }
    Ok(Reply::Bulk(payload::seal(out, version).into()))
}

/// Parses the arguments of RESTORE. Returns whether it replaces a key, and the expiry.
///
/// # Errors
/// Those of Redis for the options and the time.
pub fn restore_options(args: &[Bytes], now_ms: u64) -> Result<(bool, Option<Deadline>), Stop> {
    let (mut replace, mut unit, mut words) = (false, Unit::Millis, args.iter().skip(4));
    while let Some(word) = words.next() {
        if is(word, "replace") {
            replace = true;
        } else if is(word, "absttl") {
            unit = Unit::UnixMillis;
        } else if is(word, "idletime") {
            if integer(words.next().ok_or_else(syntax_error)?)? < 0 {
                return Err("ERR Invalid IDLETIME value, must be >= 0".into());
            }
        } else if !is(word, "freq") {
            return Err(syntax_error());
        } else if !(0..=255).contains(&integer(words.next().ok_or_else(syntax_error)?)?) {
            return Err("ERR Invalid FREQ value, must be >= 0 and <= 255".into());
        }
    }
    match integer(arg(args, 2))? {
        0 => Ok((replace, None)),
        ..0 => Err("ERR Invalid TTL value, must be >= 0".into()),
        _ => Ok((replace, Some(unit.positive(arg(args, 2), "restore", now_ms)?))),
    }
}

/// Passes the elements of a payload to a function, and returns their type.
fn each_element(dump: &[u8], mut take: impl FnMut(Element) -> Result<(), Stop>) -> Result<Type, Stop> {
    let (mut input, mut stop) = (payload::input(dump).ok_or(DAMAGED)?, None);
    let encoding = input.byte().map_err(|_| unfitting())?;
    let kind = kind_of(encoding, &input).ok_or_else(unfitting)?;
    let mut receiver = |element| {
        stop = take(element).err();
        if stop.is_some() { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
    };
    match decode(encoding, &mut input, RESTORED_BYTES_MAX, &mut receiver) {
        Ok(remarks) if remarks.is_too_long => Err(too_large()),
        Ok(_) if input.byte().is_err() => Ok(kind),
        Err(error) if error.kind() == ErrorKind::FileTooLarge => Err(too_large()),
        _ => Err(stop.unwrap_or_else(unfitting)),
    }
}

/// Replaces a key by a string, unless that has expired.
fn restore_string(key: &Bytes, entry: NewEntry, view: &mut View<'_>) -> Result<Reply, Stop> {
    let was_present = view.remove(key)?;
    if !view.correction().has_expired(entry.expiry_ms, view.now_ms()) {
        view.put(key, entry)?;
        view.notify(key, Event::Restore);
    } else if was_present {
        view.notify(key, Event::Delete);
    }
    Ok(ok())
}

/// Restores a key. The front end writes strings itself, unless they have keyspace events.
fn restore(args: &[Bytes], view: &mut View<'_>) -> Result<Reply, Stop> {
    let (key, dump, now_ms) = (arg(args, 1), arg(args, 3), view.now_ms());
    let (replace, deadline) = restore_options(args, now_ms)?;
    if !replace && view.get(key)?.is_some() {
        return Err("BUSYKEY Target key name already exists.".into());
    }
    view.announce(dump.len() as u64 / 8)?;
    let correction = view.correction();
    let expiry_ms = deadline.map_or(0, |deadline| correction.expiry_ms(deadline, now_ms));
    if let Some((value, user_flags)) = payload::decode(dump) {
        if user_flags > USER_FLAGS_MAX {
            return Err(DAMAGED.into());
        }
        return restore_string(
            key,
            NewEntry { value: value.into_owned().into(), user_flags, expiry_ms },
            view,
        );
    }
    // Counting is much faster than building.
    let mut size = Size::default();
    let kind = each_element(dump, |element| {
        view.announce(1 + weight(&element) / 64)?;
        if size.admits(&element) { Ok(()) } else { Err(too_large()) }
    })?;
    if size.elements == 0 {
        return Err(unfitting());
    }
    let mut collection = view.create(key, kind);
    each_element(dump, |element| match element {
        Element::Field { name, value, expiry_ms } => match correction.absolute(expiry_ms) {
            expiry_ms if correction.has_expired(expiry_ms, now_ms) => Ok(()),
            expiry_ms => content::add(&mut collection, Element::Field { name, value, expiry_ms }),
        },
        element => content::add(&mut collection, element),
    })?;
    collection.expiry_ms = expiry_ms;
    let was_present = view.remove(key)?;
    if !(collection.has_ended() || correction.has_expired(collection.expiry_ms, now_ms)) {
        view.save(collection, &[Event::Restore])?;
    } else if was_present {
        view.notify(key, Event::Delete);
    }
    Ok(ok())
}
