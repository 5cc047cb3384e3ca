//! The subcommands of XINFO.

use bytes::Bytes;
use caskade_kv::collection::Collection;
use caskade_kv::{Reply, Stop, View};

use super::groups::{Progress, named_group, unfitting};
use super::read::first;
use super::state::{ADDED, ALL, Consumer, GROUPS, Group, Pending, Stream, open};
use crate::arguments::{arg, check_count, integer, is, number};

/// Entries that XINFO STREAM FULL shows of each list by default.
const FULL_COUNT: u64 = 10;

fn map(fields: impl IntoIterator<Item = (&'static str, Reply)>) -> Reply {
    Reply::Map(fields.into_iter().map(|(name, value)| (Reply::Bulk(name.into()), value)).collect())
}

fn existing<'a>(args: &[Bytes], view: &View<'a>) -> Result<Collection<'a>, Stop> {
    open(view, arg(args, 2))?.ok_or_else(|| "ERR no such key".into())
}

/// Returns the fields about the position of a group.
fn position(progress: &Progress, group: &Group) -> [(&'static str, Reply); 3] {
    [
        ("last-delivered-id", group.last_id.reply()),
        ("entries-read", group.entries_read.map_or(Reply::Null, number)),
        ("lag", progress.lag(group).map_or(Reply::Null, Reply::Integer)),
    ]
}

pub(super) fn consumers(args: &[Bytes], view: &mut View<'_>) -> Result<Reply, Stop> {
    let stream = existing(args, view)?;
    let (group, since) = (named_group(args, &stream)?, |ms| number(view.unix_ms().saturating_sub(ms)));
    let describe = |consumer: Consumer| {
        Ok(map([
            ("name", Reply::Bulk(consumer.name.clone())),
            ("pending", number(stream.pending_count(&group, Some(&consumer))?)),
            ("idle", since(consumer.seen_ms)),
            ("inactive", consumer.active_ms.map_or(Reply::Integer(-1), since)),
        ]))
    };
    stream.consumers(&group)?.into_iter().map(describe).collect::<Result<_, _>>().map(Reply::Array)
}

pub(super) fn groups(args: &[Bytes], view: &mut View<'_>) -> Result<Reply, Stop> {
    let stream = existing(args, view)?;
    let progress = Progress::of(&stream)?;
    let describe = |group: Group| {
        let counts = [
            ("name", Reply::Bulk(group.name.clone())),
            ("consumers", number(stream.consumer_count(&group)?)),
            ("pending", number(stream.pending_count(&group, None)?)),
        ];
        Ok(map(counts.into_iter().chain(position(&progress, &group))))
    };
    stream.groups().map(|group| describe(group?)).collect::<Result<_, _>>().map(Reply::Array)
}

pub(super) fn stream(args: &[Bytes], view: &mut View<'_>) -> Result<Reply, Stop> {
    let stream = existing(args, view)?;
    let full_count = match &args[3..] {
        [] => None,
        [full] if is(full, "full") => Some(FULL_COUNT),
        [full, word, count] if is(full, "full") && is(word, "count") => Some(match integer(count)? {
            0 => u64::MAX,
            count => u64::try_from(count).unwrap_or(FULL_COUNT),
        }),
        _ => return Err(unfitting("XINFO", args)),
    };
    // There is no radix tree. Clients expect these fields, so they count the blocks of approximate trims.
    let (len, block) = (stream.len(), u64::from(view.tuning().stream_node_entries).max(1));
    let mut fields = vec![
        ("length", number(len)),
        ("radix-tree-keys", number(len.div_ceil(block))),
        ("radix-tree-nodes", number(len.div_ceil(block) + 1)),
        ("last-generated-id", stream.last_id().reply()),
        ("max-deleted-entry-id", stream.max_deleted_id().reply()),
        ("entries-added", number(stream.numbers[ADDED])),
        ("recorded-first-entry-id", stream.id_of_rank(0)?.reply()),
    ];
    let entry = |rank: u64| stream.entries(rank..rank + 1).map(|mut one| one.pop().unwrap_or(Reply::Null));
    match full_count {
        None => fields.extend([
            ("groups", number(stream.trees[GROUPS].len())),
            ("first-entry", entry(0)?),
            ("last-entry", entry(len.saturating_sub(1))?),
        ]),
        Some(count) => {
            let progress = Progress::of(&stream)?;
            let groups = stream.groups().map(|group| full_group(&stream, &progress, &group?, count));
            fields.push(("entries", Reply::Array(stream.entries(first(0..len, count))?)));
            fields.push(("groups", Reply::Array(groups.collect::<Result<_, _>>()?)));
        }
    }
    Ok(map(fields))
}

fn full_group(
    stream: &Collection<'_>,
    progress: &Progress,
    group: &Group,
    count: u64,
) -> Result<Reply, Stop> {
    let pending = |consumer: Option<&Consumer>| {
        let describe = |Pending { id, consumer: (name, _), delivered_ms, deliveries }| {
            let name = consumer.is_none().then_some(Reply::Bulk(name));
            let numbers = [delivered_ms, deliveries].map(number);
            Reply::Array([id.reply()].into_iter().chain(name).chain(numbers).collect())
        };
        let total = stream.pending_count(group, consumer)?;
        check_count(total.min(count))?;
        let shown = stream.pending_in(group, consumer, &ALL)?.take(count as usize);
        let shown = shown.map(|pending| pending.map(describe)).collect::<Result<_, _>>()?;
        Ok::<_, Stop>([("pel-count", number(total)), ("pending", Reply::Array(shown))])
    };
    let describe = |consumer: Consumer| {
        let times = [
            ("name", Reply::Bulk(consumer.name.clone())),
            ("seen-time", number(consumer.seen_ms)),
            ("active-time", consumer.active_ms.map_or(Reply::Integer(-1), number)),
        ];
        Ok(map(times.into_iter().chain(pending(Some(&consumer))?)))
    };
    let consumers = stream.consumers(group)?.into_iter().map(describe).collect::<Result<_, Stop>>()?;
    let fields = [("name", Reply::Bulk(group.name.clone()))].into_iter().chain(position(progress, group));
    Ok(map(fields.chain(pending(None)?).chain([("consumers", Reply::Array(consumers))])))
}
