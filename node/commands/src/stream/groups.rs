//! The subcommands of XGROUP, and the count of the entries that a group has read.

use bytes::Bytes;
use caskade_kv::collection::{Collection, Kind, name_of};
use caskade_kv::{Event, Reply, Stop, View};

use super::id::Id;
use super::state::{ADDED, Group, Stream, open};
use crate::arguments::{arg, integer, is, number, ok};

/// Returns Redis's error for an absent key or group. `place`: the end of its text.
pub(super) fn no_key_or_group(key: &Bytes, group: &[u8], place: &str) -> Stop {
    let (key, group) = (name_of(key), String::from_utf8_lossy(group));
    format!("NOGROUP No such key '{}' or consumer group '{group}'{place}", String::from_utf8_lossy(&key))
        .into()
}

/// Opens the stream and the group that the first two arguments name.
pub(super) fn open_group<'a>(args: &[Bytes], view: &View<'a>) -> Result<(Collection<'a>, Group), Stop> {
    let absent = || no_key_or_group(arg(args, 1), arg(args, 2), "");
    let stream = open(view, arg(args, 1))?.ok_or_else(absent)?;
    let group = stream.group(arg(args, 2))?.ok_or_else(absent)?;
    Ok((stream, group))
}

/// Returns the group that a subcommand names after its key.
pub(super) fn named_group(args: &[Bytes], stream: &Collection<'_>) -> Result<Group, Stop> {
    stream.group(arg(args, 3))?.ok_or_else(|| {
        let (key, group) = (name_of(arg(args, 2)), String::from_utf8_lossy(arg(args, 3)));
        format!("NOGROUP No such consumer group '{group}' for key name '{}'", String::from_utf8_lossy(&key))
            .into()
    })
}

/// Returns Redis's error for arguments that fit no form of a subcommand.
pub(super) fn unfitting(command: &str, args: &[Bytes]) -> Stop {
    let name = String::from_utf8_lossy(arg(args, 1));
    format!("ERR unknown subcommand or wrong number of arguments for '{name}'. Try {command} HELP.").into()
}

fn existing<'a>(args: &[Bytes], view: &View<'a>) -> Result<Collection<'a>, Stop> {
    let error = "ERR The XGROUP subcommand requires the key to exist. Note that for CREATE you may want to \
                 use the MKSTREAM option to create an empty stream automatically.";
    open(view, arg(args, 2))?.ok_or_else(|| error.into())
}

/// Reads the options after the id. Returns whether MKSTREAM is among them, and the number of ENTRIESREAD.
fn options(args: &[Bytes], creates: bool) -> Result<(bool, Option<u64>), Stop> {
    let (mut words, mut makes_stream, mut entries_read) = (&args[5..], false, None);
    loop {
        words = match words {
            [] => return Ok((makes_stream, entries_read)),
            [word, rest @ ..] if creates && is(word, "mkstream") => {
                makes_stream = true;
                rest
            }
            [word, count, rest @ ..] if is(word, "entriesread") => {
                entries_read = match integer(count)? {
                    ..-1 => return Err("ERR value for ENTRIESREAD must be positive or -1".into()),
                    count => u64::try_from(count).ok(),
                };
                rest
            }
            _ => return Err(unfitting("XGROUP", args)),
        };
    }
}

pub(super) fn create(args: &[Bytes], view: &mut View<'_>) -> Result<Reply, Stop> {
    let (makes_stream, entries_read) = options(args, true)?;
    let mut stream =
        if makes_stream { view.open_or_create(arg(args, 2), Kind::Stream)? } else { existing(args, view)? };
    if args.len() > 8 {
        return Err(unfitting("XGROUP", args));
    }
    let id = if *arg(args, 4) == "$" { stream.last_id() } else { Id::parse(arg(args, 4))? };
    let entries_read = entries_read.map(|read| read.min(stream.numbers[ADDED]));
    if !stream.add_group(arg(args, 3), id, entries_read)? {
        return Err("BUSYGROUP Consumer Group name already exists".into());
    }
    view.save(stream, &[Event::XGroupCreate])?;
    Ok(ok())
}

pub(super) fn set_id(args: &[Bytes], view: &mut View<'_>) -> Result<Reply, Stop> {
    let (_, entries_read) = options(args, false)?;
    let mut stream = existing(args, view)?;
    let mut group = named_group(args, &stream)?;
    if args.len() > 7 {
        return Err(unfitting("XGROUP", args));
    }
    group.last_id = if *arg(args, 4) == "$" { stream.last_id() } else { Id::parse_or_end(arg(args, 4), 0)? };
    group.entries_read = entries_read.map(|read| read.min(stream.numbers[ADDED]));
    stream.put_group(&group)?;
    view.save(stream, &[Event::XGroupSetId])?;
    Ok(ok())
}

pub(super) fn destroy(args: &[Bytes], view: &mut View<'_>) -> Result<Reply, Stop> {
    let mut stream = existing(args, view)?;
    let Some(group) = stream.group(arg(args, 3))? else { return Ok(number(0)) };
    stream.remove_group(&group)?;
    view.save(stream, &[Event::XGroupDestroy])?;
    Ok(number(1))
}

pub(super) fn create_consumer(args: &[Bytes], view: &mut View<'_>) -> Result<Reply, Stop> {
    let mut stream = existing(args, view)?;
    let group = named_group(args, &stream)?;
    let (consumer, true) = stream.see_consumer(&group, arg(args, 4), view.unix_ms())? else {
        return Ok(number(0));
    };
    stream.put_consumer(&group, &consumer)?;
    view.save(stream, &[Event::XGroupCreateConsumer])?;
    Ok(number(1))
}

pub(super) fn delete_consumer(args: &[Bytes], view: &mut View<'_>) -> Result<Reply, Stop> {
    let mut stream = existing(args, view)?;
    let group = named_group(args, &stream)?;
    let Some(consumer) = stream.consumer(&group, arg(args, 4))? else { return Ok(number(0)) };
    let pending = stream.remove_consumer(&group, &consumer)?;
    view.save(stream, &[Event::XGroupDelConsumer])?;
    Ok(number(pending))
}

/// The facts about a stream from which Redis counts what a group has read. A count is unknown where XDEL may
/// have removed an entry that it would include.
pub(super) struct Progress {
    len: u64,
    added: u64,
    first: Id,
    last: Id,
    max_deleted: Id,
}

impl Progress {
    pub(super) fn of(stream: &Collection<'_>) -> Result<Self, Stop> {
        let (len, added, first) = (stream.len(), stream.numbers[ADDED], stream.id_of_rank(0)?);
        Ok(Self { len, added, first, last: stream.last_id(), max_deleted: stream.max_deleted_id() })
    }

    /// Returns whether an entry from this id on may have been removed by XDEL.
    fn has_gap_from(&self, id: Id) -> bool {
        self.len > 0 && self.max_deleted != Id::ZERO && id <= self.max_deleted
    }

    /// Returns the number of all entries that were added up to an id.
    fn added_up_to(&self, id: Id) -> Option<u64> {
        let before_first = self.added.saturating_sub(self.len);
        match id {
            _ if self.added == 0 => Some(0),
            _ if self.len == 0 && id <= self.last => Some(self.added),
            _ if id != Id::ZERO && id < self.max_deleted => None,
            _ if id == self.last => Some(self.added),
            _ if id > self.first || self.max_deleted >= self.first => None,
            _ => Some(before_first + u64::from(id == self.first)),
        }
    }

    /// Notes that a group reads the entry after its last one.
    pub(super) fn advance(&self, group: &mut Group, id: Id) {
        let is_exact = group.last_id >= self.first && !self.has_gap_from(group.last_id);
        let counted = group.entries_read.filter(|_| is_exact).map(|read| read.saturating_add(1));
        (group.entries_read, group.last_id) = (counted.or_else(|| self.added_up_to(id)), id);
    }

    /// Returns the number of the entries that a group has not read.
    pub(super) fn lag(&self, group: &Group) -> Option<i64> {
        if self.len == 0 || group.last_id < self.first && self.max_deleted < self.first {
            return Some(self.len.cast_signed());
        }
        let counted = group.entries_read.filter(|_| !self.has_gap_from(group.last_id));
        let read = counted.or_else(|| self.added_up_to(group.last_id))?;
        Some(self.added.wrapping_sub(read).cast_signed())
    }
}
