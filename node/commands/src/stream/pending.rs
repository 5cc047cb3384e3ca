//! The commands that show and acknowledge the pending entries of a group.

use bytes::Bytes;
use caskade_kv::collection::Collection;
use caskade_kv::{Reply, Stop, View};

use super::groups::open_group;
use super::id::Id;
use super::state::{ALL, Group, Pending, Stream, open};
use crate::arguments::{arg, check_count, integer, is, number, syntax_error};

impl Pending {
    /// Returns whether its last delivery was at least this long ago, or it was released since.
    pub(super) fn is_idle(&self, least_ms: i64, now_ms: u64) -> bool {
        least_ms <= 0
            || self.is_released()
            || now_ms.saturating_sub(self.delivered_ms) >= least_ms.unsigned_abs()
    }
}

pub(super) fn xack(args: &[Bytes], view: &mut View<'_>) -> Result<Reply, Stop> {
    let Some(mut stream) = open(view, arg(args, 1))? else { return Ok(number(0)) };
    let Some(group) = stream.group(arg(args, 2))? else { return Ok(number(0)) };
    let mut acknowledged = 0;
    for text in &args[3..] {
        acknowledged += u64::from(stream.acknowledge(&group, Id::parse(text)?)?);
    }
    if acknowledged > 0 {
        view.save(stream, &[])?;
    }
    Ok(number(acknowledged))
}

pub(super) fn xpending(args: &[Bytes], view: &mut View<'_>) -> Result<Reply, Stop> {
    let (idle_ms, rest) = match &args[3..] {
        [] => return open_group(args, view).and_then(|(stream, group)| summary(&stream, &group)),
        rest if !(3..=6).contains(&rest.len()) => return Err(syntax_error()),
        [word, idle_ms, rest @ ..] if is(word, "idle") => (integer(idle_ms)?, rest),
        rest => (0, rest),
    };
    let [start, end, count, consumer @ ..] = rest else { return Err(syntax_error()) };
    let count = integer(count)?.max(0).unsigned_abs();
    let ids = Id::parse_interval(start, end)?;
    let ((stream, group), now_ms) = (open_group(args, view)?, view.unix_ms());
    let consumer = match consumer.first().map(|name| stream.consumer(&group, name)).transpose()? {
        Some(None) => return Ok(Reply::Array(Vec::new())),
        consumer => consumer.flatten(),
    };
    let (mut replies, mut all) = (Vec::new(), stream.pending_in(&group, consumer.as_ref(), &ids)?);
    while (replies.len() as u64) < count
        && let Some(pending) = all.next().transpose()?
    {
        if pending.is_idle(idle_ms, now_ms) {
            let idle = match pending.is_released() {
                true => Reply::Integer(-1),
                false => number(now_ms.saturating_sub(pending.delivered_ms)),
            };
            let Pending { id, consumer: (name, _), deliveries, .. } = pending;
            replies.push(Reply::Array(vec![id.reply(), Reply::Bulk(name), idle, number(deliveries)]));
            check_count(replies.len() as u64)?;
        }
    }
    Ok(Reply::Array(replies))
}

fn summary(stream: &Collection<'_>, group: &Group) -> Result<Reply, Stop> {
    let mut all = stream.pending_in(group, None, &ALL)?;
    let Some(first) = all.next().transpose()? else {
        return Ok(Reply::Array(vec![number(0), Reply::Null, Reply::Null, Reply::NullArray]));
    };
    let last = all.next_back().transpose()?.map_or(first.id, |last| last.id);
    let mut consumers = Vec::new();
    for consumer in stream.consumers(group)? {
        if let count @ 1.. = stream.pending_count(group, Some(&consumer))? {
            consumers
                .push(Reply::Array(vec![Reply::Bulk(consumer.name), Reply::Bulk(count.to_string().into())]));
        }
    }
    let count = number(stream.pending_count(group, None)?);
    Ok(Reply::Array(vec![count, first.id.reply(), last.reply(), Reply::Array(consumers)]))
}
