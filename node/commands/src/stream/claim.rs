//! The commands by which a consumer takes over the pending entries of others.

use bytes::Bytes;
use caskade_kv::collection::Collection;
use caskade_kv::{Event, Reply, Stop, View, parse_integer};

use super::groups::open_group;
use super::id::Id;
use super::state::{Consumer, Group, Pending, Stream, entry_reply};
use crate::arguments::{arg, check_count, is, syntax_error};

/// Pending entries that XAUTOCLAIM examines for each that it may return.
const ATTEMPTS_PER_ENTRY: u64 = 10;

/// How entries are claimed.
#[derive(Default)]
struct Terms {
    /// Least time since the last delivery.
    idle_ms: i64,
    /// New time of the last delivery.
    delivered_ms: u64,
    /// New number of deliveries.
    deliveries: Option<u64>,
    /// Whether the reply has the ids only, which then do not count as delivered.
    only_ids: bool,
}

/// A claim of one consumer, while it takes entry after entry.
struct Claim<'a> {
    stream: Collection<'a>,
    group: Group,
    consumer: Consumer,
    is_new: bool,
    terms: Terms,
    claimed: Vec<Reply>,
    /// Pending entries that the stream no longer has.
    dropped: Vec<Reply>,
}

impl<'a> Claim<'a> {
    fn new(
        (mut stream, group): (Collection<'a>, Group),
        name: &Bytes,
        terms: Terms,
        now_ms: u64,
    ) -> Result<Self, Stop> {
        let (consumer, is_new) = stream.see_consumer(&group, name, now_ms)?;
        Ok(Self { stream, group, consumer, is_new, terms, claimed: Vec::new(), dropped: Vec::new() })
    }

    /// Takes an entry if it is idle. `pending`: `None` if no consumer has it.
    fn take(&mut self, id: Id, pending: Option<&Pending>) -> Result<(), Stop> {
        let (terms, now_ms) = (&self.terms, self.consumer.seen_ms);
        let Some(fields) = self.stream.fields(id)? else {
            self.dropped.extend(self.stream.acknowledge(&self.group, id)?.then(|| id.reply()));
            return Ok(());
        };
        if pending.is_some_and(|pending| !pending.is_idle(terms.idle_ms, now_ms)) {
            return Ok(());
        }
        let counted =
            pending.map_or(1, |pending| pending.deliveries).saturating_add((!terms.only_ids).into());
        let delivery = self.consumer.delivery(id, terms.delivered_ms, terms.deliveries.unwrap_or(counted));
        self.stream.put_pending(&self.group, &delivery)?;
        self.consumer.active_ms = Some(now_ms);
        self.claimed.push(if terms.only_ids { id.reply() } else { entry_reply(id, Some(&fields))? });
        check_count(self.claimed.len() as u64)
    }

    /// Saves the stream. Returns the replies for the claimed entries, and for the dropped ones.
    fn end(mut self, view: &mut View<'_>) -> Result<[Reply; 2], Stop> {
        self.stream.put_consumer(&self.group, &self.consumer)?;
        view.save(self.stream, if self.is_new { &[Event::XGroupCreateConsumer] } else { &[] })?;
        Ok([self.claimed, self.dropped].map(Reply::Array))
    }
}

fn number_of(text: &[u8], what: &str, command: &str) -> Result<i64, Stop> {
    parse_integer(text).ok_or_else(|| format!("ERR Invalid {what} argument for {command}").into())
}

pub(super) fn xclaim(args: &[Bytes], view: &mut View<'_>) -> Result<Reply, Stop> {
    let ((mut stream, mut group), now_ms) = (open_group(args, view)?, view.unix_ms());
    let idle_ms = number_of(arg(args, 4), "min-idle-time", "XCLAIM")?;
    let ids: Vec<Id> = args[5..].iter().map_while(|text| Id::parse(text).ok()).collect();
    let (mut terms, mut words) = (Terms { idle_ms, ..Terms::default() }, args[5 + ids.len()..].iter());
    let (mut forces, mut time_ms, mut last_id) = (false, -1, Id::ZERO);
    while let Some(word) = words.next() {
        let unknown = || format!("ERR Unrecognized XCLAIM option '{}'", String::from_utf8_lossy(word));
        let mut value = || words.next().ok_or_else(unknown);
        match &word.to_ascii_lowercase()[..] {
            b"force" => forces = true,
            b"justid" => terms.only_ids = true,
            b"idle" => {
                time_ms = now_ms.cast_signed().wrapping_sub(number_of(value()?, "IDLE option", "XCLAIM")?)
            }
            b"time" => time_ms = number_of(value()?, "TIME option", "XCLAIM")?,
            b"retrycount" => {
                terms.deliveries = number_of(value()?, "RETRYCOUNT option", "XCLAIM")?.try_into().ok()
            }
            b"lastid" => last_id = Id::parse(value()?)?,
            _ => return Err(unknown().into()),
        }
    }
    terms.delivered_ms = u64::try_from(time_ms).map_or(now_ms, |time_ms| time_ms.min(now_ms));
    if last_id > group.last_id {
        group.last_id = last_id;
        stream.put_group(&group)?;
    }
    let mut claim = Claim::new((stream, group), arg(args, 3), terms, now_ms)?;
    for id in ids {
        let pending = claim.stream.pending(&claim.group, id)?;
        if forces || pending.is_some() {
            claim.take(id, pending.as_ref())?;
        }
    }
    claim.end(view).map(|[claimed, _]| claimed)
}

pub(super) fn xautoclaim(args: &[Bytes], view: &mut View<'_>) -> Result<Reply, Stop> {
    let (idle_ms, now_ms) = (number_of(arg(args, 4), "min-idle-time", "XAUTOCLAIM")?, view.unix_ms());
    let (mut from, mut count) = (Some(Id::parse_start(arg(args, 5))?), 100);
    let (mut terms, mut words) =
        (Terms { idle_ms, delivered_ms: now_ms, ..Terms::default() }, args[6..].iter());
    while let Some(word) = words.next() {
        if is(word, "justid") {
            terms.only_ids = true;
            continue;
        }
        let text = words.next().filter(|_| is(word, "count")).ok_or_else(syntax_error)?;
        let allowed = parse_integer(text).filter(|count| (1..=i64::MAX / 16).contains(count));
        count = allowed.ok_or("ERR COUNT must be > 0")?.unsigned_abs();
    }
    let mut claim = Claim::new(open_group(args, view)?, arg(args, 3), terms, now_ms)?;
    let mut attempts = count * ATTEMPTS_PER_ENTRY;
    let next = loop {
        let first =
            |from| claim.stream.pending_in(&claim.group, None, &(from..=Id::LAST))?.next().transpose();
        let Some(pending) = from.map(first).transpose()?.flatten() else { break Id::ZERO };
        if attempts == 0 || (claim.claimed.len() + claim.dropped.len()) as u64 == count {
            break pending.id;
        }
        claim.take(pending.id, Some(&pending))?;
        (attempts, from) = (attempts - 1, pending.id.next());
    };
    claim.end(view).map(|[claimed, dropped]| Reply::Array(vec![next.reply(), claimed, dropped]))
}
