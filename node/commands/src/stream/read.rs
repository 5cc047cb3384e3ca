//! The commands that return a stream's entries, to any client or to the consumer of a group.

use std::ops::Range;

use bytes::Bytes;
use caskade_kv::collection::{Collection, Kind, name_of};
use caskade_kv::{Event, Reply, Stop, View, Wanted, parse_integer};

use super::groups::{Progress, no_key_or_group};
use super::id::Id;
use super::state::{ALL, Consumer, ENTRIES, Group, Pending, Stream, entry_reply, open};
use crate::arguments::{arg, check_count, integer, is, number, syntax_error};

pub(super) fn xlen(args: &[Bytes], view: &mut View<'_>) -> Result<Reply, Stop> {
    Ok(number(open(view, arg(args, 1))?.map_or(0, |stream| stream.len())))
}

pub(super) fn xrange(args: &[Bytes], view: &mut View<'_>) -> Result<Reply, Stop> {
    range(args, view, false)
}

pub(super) fn xrevrange(args: &[Bytes], view: &mut View<'_>) -> Result<Reply, Stop> {
    range(args, view, true)
}

fn range(args: &[Bytes], view: &View<'_>, is_reversed: bool) -> Result<Reply, Stop> {
    let (start, end) = if is_reversed { (3, 2) } else { (2, 3) };
    let (ids, mut count) = (Id::parse_interval(arg(args, start), arg(args, end))?, u64::MAX);
    for option in args[4..].chunks(2) {
        match option {
            [word, text] if is(word, "count") => count = integer(text)?.max(0).unsigned_abs(),
            _ => return Err(syntax_error()),
        }
    }
    let Some(stream) = open(view, arg(args, 1))? else { return Ok(Reply::Array(Vec::new())) };
    if count == 0 {
        return Ok(Reply::NullArray);
    }
    let ranks = stream.ranks(&ids)?;
    if !is_reversed {
        return stream.entries(first(ranks, count)).map(Reply::Array);
    }
    let mut entries = stream.entries(ranks.start.max(ranks.end.saturating_sub(count))..ranks.end)?;
    entries.reverse();
    Ok(Reply::Array(entries))
}

/// Returns the first `count` ranks of a range.
pub(super) fn first(ranks: Range<u64>, count: u64) -> Range<u64> {
    ranks.start..ranks.end.min(ranks.start.saturating_add(count))
}

/// Returns the ranks of the first `count` entries after an id.
fn after(stream: &Collection<'_>, id: Id, count: u64) -> Result<Range<u64>, Stop> {
    id.next().map_or(Ok(0..0), |next| Ok(first(stream.ranks(&(next..=Id::LAST))?, count)))
}

/// The arguments of XREAD and XREADGROUP.
struct Request<'r> {
    count: u64,
    /// The time-out of BLOCK, in milliseconds.
    block_ms: Option<u64>,
    /// Names of the group and of the consumer.
    reader: Option<(&'r Bytes, &'r Bytes)>,
    is_acknowledged: bool,
    /// Of CLAIM: the least time since the last delivery of a pending entry, in milliseconds.
    idle_ms: Option<u64>,
    keys: &'r [Bytes],
    ids: &'r [Bytes],
}

impl<'r> Request<'r> {
    fn read(mut words: &'r [Bytes], of_group: bool) -> Result<Self, Stop> {
        let only_of_group = |name: &str| -> Stop {
            format!("ERR The {name} option is only supported by XREADGROUP. You called XREAD instead.").into()
        };
        let mut request = Self {
            count: u64::MAX,
            block_ms: None,
            reader: None,
            is_acknowledged: false,
            idle_ms: None,
            keys: &[],
            ids: &[],
        };
        while request.keys.is_empty() {
            words = match words {
                [word, timeout, rest @ ..] if is(word, "block") => {
                    match parse_integer(timeout).ok_or("ERR timeout is not an integer or out of range")? {
                        ..0 => return Err("ERR timeout is negative".into()),
                        ms => request.block_ms = Some(ms.unsigned_abs()),
                    }
                    rest
                }
                [word, _, ..] if is(word, "claim") && !of_group => return Err(only_of_group("CLAIM")),
                [word, idle, rest @ ..] if is(word, "claim") => {
                    match parse_integer(idle).ok_or("ERR min-idle-time is not an integer or out of range")? {
                        ..0 => return Err("ERR min-idle-time must be a positive integer".into()),
                        ms => request.idle_ms = Some(ms.unsigned_abs()),
                    }
                    rest
                }
                [word, count, rest @ ..] if is(word, "count") => {
                    request.count =
                        u64::try_from(integer(count)?).ok().filter(|it| *it > 0).unwrap_or(u64::MAX);
                    rest
                }
                [word, rest @ ..] if is(word, "streams") && !rest.is_empty() => {
                    if !rest.len().is_multiple_of(2) {
                        let (name, ids) =
                            if of_group { ("xreadgroup", " or '>'") } else { ("xread", ", '+', or '$'") };
                        let rule = format!("for each stream key an ID{ids} must be specified.");
                        return Err(format!("ERR Unbalanced '{name}' list of streams: {rule}").into());
                    }
                    (request.keys, request.ids) = rest.split_at(rest.len() / 2);
                    &[]
                }
                [word, _, _, ..] if is(word, "group") && !of_group => return Err(only_of_group("GROUP")),
                [word, ..] if is(word, "noack") && !of_group => return Err(only_of_group("NOACK")),
                [word, group, consumer, rest @ ..] if is(word, "group") => {
                    request.reader = Some((group, consumer));
                    rest
                }
                [word, rest @ ..] if is(word, "noack") => {
                    request.is_acknowledged = true;
                    rest
                }
                _ => return Err(syntax_error()),
            };
        }
        Ok(request)
    }
}

/// Returns the reply with the entries of each stream that has something to reply.
fn reply_of(found: Vec<(Reply, Reply)>) -> Reply {
    if found.is_empty() { Reply::NullArray } else { Reply::Keyed(found) }
}

/// Returns the time-out of a command that has BLOCK, and what it waits for.
pub(crate) fn waits(args: &[Bytes], of_group: bool) -> Option<(u64, Wanted)> {
    let request = Request::read(args.get(1..)?, of_group).ok()?;
    Some((
        request.block_ms?,
        request.reader.map_or(Wanted::Entries, |(group, _)| Wanted::Group(group.clone())),
    ))
}

/// Replies the last id of each stream.
pub(crate) fn last_ids(args: &[Bytes], view: &mut View<'_>) -> Result<Reply, Stop> {
    let last = |key| Ok(open(view, key)?.map_or(Id::new(0, 0), |stream| stream.last_id()).reply());
    args.iter().skip(1).map(last).collect::<Result<_, _>>().map(Reply::Array)
}

pub(super) fn xread(args: &[Bytes], view: &mut View<'_>) -> Result<Reply, Stop> {
    read(args, view, true)
}

/// XREAD of a client that waits. A key of another type counts as absent.
pub(crate) fn read_again(args: &[Bytes], view: &mut View<'_>) -> Result<Reply, Stop> {
    read(args, view, false)
}

fn is_stream(view: &mut View<'_>, key: &Bytes) -> Result<bool, Stop> {
    Ok(view.get(key)?.and_then(|entry| Kind::of(entry.user_flags)) == Some(Kind::Stream))
}

fn read(args: &[Bytes], view: &mut View<'_>, checks_types: bool) -> Result<Reply, Stop> {
    let (request, mut found, mut total) = (Request::read(&args[1..], false)?, Vec::new(), 0);
    for (key, text) in request.keys.iter().zip(request.ids) {
        let stream = if checks_types || is_stream(view, key)? { open(view, key)? } else { None };
        let id = match &text[..] {
            b"$" => continue,
            b"+" => None,
            b">" => {
                let error = "ERR The > ID can be specified only when calling XREADGROUP using the GROUP \
                             <group> <consumer> option.";
                return Err(error.into());
            }
            _ => Some(Id::parse(text)?),
        };
        let Some(stream) = stream else { continue };
        let last = stream.len().saturating_sub(1)..stream.len();
        let ranks = id.map_or(Ok(last), |id| after(&stream, id, request.count))?;
        total += ranks.end - ranks.start;
        check_count(total)?;
        if !ranks.is_empty() {
            found.push((Reply::Bulk(name_of(key)), Reply::Array(stream.entries(ranks)?)));
        }
    }
    Ok(reply_of(found))
}

/// Parses the id after which a consumer reads its pending entries; `None`: it reads new ones.
fn history_after(text: &[u8]) -> Result<Option<Id>, Stop> {
    match text {
        b">" => Ok(None),
        [sign @ (b'$' | b'+')] => {
            let sign = char::from(*sign);
            Err(format!(
                "ERR The {sign} ID is meaningless in the context of XREADGROUP: you want to read the \
                 history of this consumer by specifying a proper ID, or use the > ID to get new messages. \
                 The {sign} ID would just return an empty result set."
            )
            .into())
        }
        _ => Ok(Some(Id::parse(text)?).filter(|id| *id != Id::LAST)),
    }
}

pub(super) fn xreadgroup(args: &[Bytes], view: &mut View<'_>) -> Result<Reply, Stop> {
    read_group(args, view, true)
}

/// XREADGROUP of a client that has waited. Leaves a stream without new entries as it is.
pub(crate) fn read_group_again(args: &[Bytes], view: &mut View<'_>) -> Result<Reply, Stop> {
    read_group(args, view, false)
}

/// `notes_visit`: a consumer that gets nothing counts as seen, too.
fn read_group(args: &[Bytes], view: &mut View<'_>, notes_visit: bool) -> Result<Reply, Stop> {
    let (request, now_ms) = (Request::read(&args[1..], true)?, view.unix_ms());
    let (name, consumer) = request.reader.ok_or("ERR Missing GROUP option for XREADGROUP")?;
    let mut found = Vec::new();
    for (key, text) in request.keys.iter().zip(request.ids) {
        let no_group = || no_key_or_group(key, name, " in XREADGROUP with GROUP option");
        let mut stream = open(view, key)?.ok_or_else(no_group)?;
        let mut group = stream.group(name)?.ok_or_else(no_group)?;
        let history = history_after(text)?;
        let (mut consumer, is_new) = stream.see_consumer(&group, consumer, now_ms)?;
        let entries = match history {
            Some(id) => deliver_again(&mut stream, &group, &consumer, id, request.count)?,
            None => claim_and_deliver(&mut stream, &mut group, &mut consumer, &request)?,
        };
        if entries.is_empty() && !notes_visit {
            continue;
        }
        stream.put_consumer(&group, &consumer)?;
        view.save(stream, if is_new { &[Event::XGroupCreateConsumer] } else { &[] })?;
        if history.is_some() || !entries.is_empty() {
            found.push((Reply::Bulk(name_of(key)), Reply::Array(entries)));
        }
    }
    Ok(reply_of(found))
}

/// Returns the least idle time of an XREADGROUP with CLAIM, in milliseconds.
pub(crate) fn claims(args: &[Bytes]) -> Option<u64> {
    Request::read(args.get(1..)?, true).ok()?.idle_ms
}

/// Replies the milliseconds until an XREADGROUP with CLAIM finds an idle entry, or null if none is pending.
pub(crate) fn next_claim(args: &[Bytes], view: &mut View<'_>) -> Result<Reply, Stop> {
    let request = Request::read(&args[1..], true)?;
    let (Some((name, _)), Some(idle_ms)) = (request.reader, request.idle_ms) else { return Ok(Reply::Null) };
    let mut oldest_ms = None;
    for key in request.keys {
        let Some(stream) = open(view, key)? else { continue };
        let Some(group) = stream.group(name)? else { continue };
        for pending in stream.pending_in(&group, None, &ALL)? {
            let Pending { id, delivered_ms, .. } = pending?;
            if oldest_ms.is_none_or(|oldest_ms| delivered_ms < oldest_ms) && stream.fields(id)?.is_some() {
                oldest_ms = Some(delivered_ms);
            }
        }
    }
    let left_ms = |delivered_ms| idle_ms.saturating_sub(view.unix_ms().saturating_sub(delivered_ms));
    Ok(oldest_ms.map_or(Reply::Null, |oldest_ms| number(left_ms(oldest_ms))))
}

/// Returns the reply for an entry with CLAIM: with its idle time, and the number of its earlier deliveries.
fn with_history(mut entry: Reply, idle_ms: u64, deliveries: u64) -> Reply {
    if let Reply::Array(parts) = &mut entry {
        parts.extend([number(idle_ms), number(deliveries)]);
    }
    entry
}

/// Delivers the idle pending entries of all consumers, the longest idle first, and then new entries.
fn claim_and_deliver(
    stream: &mut Collection<'_>,
    group: &mut Group,
    consumer: &mut Consumer,
    request: &Request<'_>,
) -> Result<Vec<Reply>, Stop> {
    let Some(least_ms) = request.idle_ms else {
        return deliver(stream, group, consumer, request.count, request.is_acknowledged);
    };
    let now_ms = consumer.seen_ms;
    let mut idle = Vec::new();
    for pending in stream.pending_in(group, None, &ALL)? {
        let Pending { id, delivered_ms, deliveries, .. } = pending?;
        if now_ms.saturating_sub(delivered_ms) >= least_ms {
            idle.push((delivered_ms, id, deliveries));
        }
    }
    idle.sort_unstable();
    let mut entries = Vec::new();
    for (delivered_ms, id, deliveries) in idle {
        if entries.len() as u64 == request.count {
            break;
        }
        // As in Redis, a removed entry stays pending, and a claimed one does so in spite of NOACK.
        let Some(fields) = stream.fields(id)? else { continue };
        stream.put_pending(group, &consumer.delivery(id, now_ms, deliveries.saturating_add(1)))?;
        consumer.active_ms = Some(now_ms);
        let idle_ms = now_ms.saturating_sub(delivered_ms);
        entries.push(with_history(entry_reply(id, Some(&fields))?, idle_ms, deliveries));
        check_count(entries.len() as u64)?;
    }
    let new =
        deliver(stream, group, consumer, request.count - entries.len() as u64, request.is_acknowledged)?;
    entries.extend(new.into_iter().map(|entry| with_history(entry, 0, 0)));
    Ok(entries)
}

/// Delivers at most `count` entries that the group has not read.
fn deliver(
    stream: &mut Collection<'_>,
    group: &mut Group,
    consumer: &mut Consumer,
    count: u64,
    is_acknowledged: bool,
) -> Result<Vec<Reply>, Stop> {
    let ranks = after(stream, group.last_id, count)?;
    if ranks.is_empty() {
        return Ok(Vec::new());
    }
    let (entries, progress) = (stream.entries(ranks.clone())?, Progress::of(stream)?);
    let ids = stream.trees[ENTRIES].range(ranks).map(|item| Id::in_key(&item?.key));
    for id in ids.collect::<Result<Vec<Id>, Stop>>()? {
        progress.advance(group, id);
        if !is_acknowledged {
            stream.put_pending(group, &consumer.delivery(id, consumer.seen_ms, 1))?;
            consumer.active_ms = Some(consumer.seen_ms);
        }
    }
    stream.put_group(group)?;
    Ok(entries)
}

/// Delivers the pending entries of a consumer after an id.
fn deliver_again(
    stream: &mut Collection<'_>,
    group: &Group,
    consumer: &Consumer,
    after: Id,
    count: u64,
) -> Result<Vec<Reply>, Stop> {
    check_count(count.min(stream.pending_count(group, Some(consumer))?))?;
    let pending = stream.pending_in(group, Some(consumer), &(after.next().unwrap_or(after)..=Id::LAST))?;
    let pending: Vec<Pending> = pending.take(count as usize).collect::<Result<_, _>>()?;
    let mut entries = Vec::with_capacity(pending.len());
    for Pending { id, deliveries, .. } in pending {
        let fields = stream.fields(id)?;
        if fields.is_some() {
            stream
                .put_pending(group, &consumer.delivery(id, consumer.seen_ms, deliveries.saturating_add(1)))?;
        }
        entries.push(entry_reply(id, fields.as_ref())?);
    }
    Ok(entries)
}
