//! The commands on hashes.

mod expiry;
pub(crate) mod fields;
pub(crate) mod options;
mod order;
pub(crate) mod schedule;
#[cfg(test)]
mod tests;

use bytes::Bytes;
use caskade_kv::collection::{Collection, Item};
use caskade_kv::{Event, NoSum, Reply, Stop, View, add_decimals, parse_integer};

use self::expiry::{hexpire, hgetdel, hgetex, hpersist, hsetex, httl};
use self::fields::{VALUES, open_or_create};
pub(crate) use self::fields::{field, open};
use crate::arguments::counts::check_whole;
use crate::arguments::{Unit, arg, integer, number, ok, wrong_arity};
use crate::collections::pick::{at_ranks, count_with, random_items, random_ranks};
use crate::collections::scan;
use crate::row::*;

const fn row(name: &'static str, arity: i32, flags: u32, keys: &'static [KeySpec]) -> Spec {
    spec(name, arity, "hash", flags).on(keys).acl(acl::HASH)
}

const MEASURES: &[KeySpec] = &[one(1, RO)];
const READS: &[KeySpec] = &[one(1, RO | ACCESS)];
const UPDATES: &[KeySpec] = &[one(1, RW | UPDATE)];
const INCREASES: &[KeySpec] = &[one(1, RW | ACCESS | UPDATE)];

/// Returns the row of a command that returns all fields.
const fn lists(name: &'static str, summary: &'static str) -> Spec {
    row(name, 2, READONLY, READS).tips(&[UNORDERED]).docs("key", summary)
}

/// Returns the row of a command that sets deadlines.
const fn expires(name: &'static str, summary: &'static str) -> Spec {
    let syntax = "key time [NX|XX|GT|LT] FIELDS numfields field...";
    row(name, -6, WRITE | FAST, UPDATES).since("7.4").docs(syntax, summary)
}

/// Returns the row of a command that returns deadlines.
const fn times(name: &'static str, summary: &'static str) -> Spec {
    row(name, -5, READONLY | FAST, READS).since("7.4").docs("key FIELDS numfields field...", summary)
}

pub(crate) const COMMANDS: &[Command] = &[
    row("hset", -4, WRITE | DENYOOM | FAST, UPDATES)
        .docs("key (field value)...", "Writes fields.")
        .runs(|args, view| write(args, view, "hset").map(number)),
    row("hmset", -4, WRITE | DENYOOM | FAST, UPDATES)
        .docs("key (field value)...", "Writes fields.")
        .runs(|args, view| write(args, view, "hmset").map(|_| ok())),
    row("hsetnx", 4, WRITE | DENYOOM | FAST, &[one(1, RW | INSERT)])
        .docs("key field value", "Writes a field unless it exists.")
        .runs(hsetnx),
    row("hincrby", 4, WRITE | DENYOOM | FAST, INCREASES)
        .docs("key field increment", "Adds an integer to the value of a field.")
        .runs(hincrby),
    row("hincrbyfloat", 4, WRITE | DENYOOM | FAST, INCREASES)
        .docs("key field increment", "Adds a decimal number to the value of a field.")
        .runs(hincrbyfloat),
    row("hdel", -3, WRITE | FAST, &[one(1, RW | DELETE)]).docs("key field...", "Removes fields.").runs(hdel),
    row("hget", 3, READONLY | FAST, READS)
        .docs("key field", "Reads one field.")
        .runs(|args, view| read(args, view).map(value_reply)),
    row("hexists", 3, READONLY | FAST, MEASURES)
        .docs("key field", "Returns whether a hash has a field.")
        .runs(|args, view| Ok(number(read(args, view)?.is_some().into()))),
    row("hstrlen", 3, READONLY | FAST, MEASURES)
        .docs("key field", "Returns a value's length.")
        .runs(|args, view| Ok(number(read(args, view)?.map_or(0, |value| value.len() as u64)))),
    row("hmget", -3, READONLY | FAST, READS)
        .docs("key field...", "Returns the values of fields.")
        .runs(hmget),
    row("hlen", 2, READONLY | FAST, MEASURES)
        .docs("key", "Counts the fields.")
        .runs(|args, view| Ok(number(open(view, arg(args, 1))?.as_ref().map_or(0, fields::len)))),
    lists("hgetall", "Returns all fields and values.")
        .runs(|args, view| all(args, view, pair).map(Reply::Map)),
    lists("hkeys", "Returns all fields.")
        .runs(|args, view| all(args, view, |item| Reply::Bulk(item.key)).map(Reply::Array)),
    lists("hvals", "Returns all values.")
        .runs(|args, view| all(args, view, |item| Reply::Bulk(item.value)).map(Reply::Array)),
    row("hrandfield", -2, READONLY, READS)
        .tips(&[VARYING])
        .docs("key [count [WITHVALUES]]", "Returns random fields.")
        .runs(hrandfield),
    row("hscan", -3, READONLY, READS)
        .tips(&[VARYING])
        .docs("key cursor [MATCH pattern] [COUNT count] [NOVALUES]", "Iterates over fields.")
        .runs(hscan),
    expires("hexpire", "Sets the time to live of fields in seconds.")
        .runs(|args, view| hexpire(args, view, Unit::Seconds)),
    expires("hpexpire", "Sets the time to live of fields in milliseconds.")
        .runs(|args, view| hexpire(args, view, Unit::Millis)),
    expires("hexpireat", "Sets the expiry of fields as seconds since 1970.")
        .runs(|args, view| hexpire(args, view, Unit::UnixSeconds)),
    expires("hpexpireat", "Sets the expiry of fields as milliseconds since 1970.")
        .runs(|args, view| hexpire(args, view, Unit::UnixMillis)),
    times("httl", "Returns the time to live of fields in seconds.")
        .tips(&[VARYING])
        .runs(|args, view| httl(args, view, Unit::Seconds)),
    times("hpttl", "Returns the time to live of fields in milliseconds.")
        .tips(&[VARYING])
        .runs(|args, view| httl(args, view, Unit::Millis)),
    times("hexpiretime", "Returns the expiry of fields as seconds since 1970.")
        .runs(|args, view| httl(args, view, Unit::UnixSeconds)),
    times("hpexpiretime", "Returns the expiry of fields as milliseconds since 1970.")
        .runs(|args, view| httl(args, view, Unit::UnixMillis)),
    row("hpersist", -5, WRITE | FAST, UPDATES)
        .since("7.4")
        .docs("key FIELDS numfields field...", "Removes the expiry of fields.")
        .runs(hpersist),
    row("hgetdel", -5, WRITE | FAST, &[one(1, RW | ACCESS | DELETE)])
        .since("8.0")
        .docs("key FIELDS numfields field...", "Returns the values of hash fields and deletes them.")
        .runs(hgetdel),
    row(
        "hgetex",
        -5,
        WRITE | FAST,
        &[one(1, RW | ACCESS | UPDATE).note("Counts as a write, since its options set or remove an expiry")],
    )
    .since("8.0")
    .docs(
        "key [EX s|PX ms|EXAT s|PXAT ms|PERSIST] FIELDS numfields field...",
        "Returns values and changes their expiry.",
    )
    .runs(hgetex),
    row("hsetex", -6, WRITE | DENYOOM | FAST, UPDATES)
        .since("8.0")
        .docs(
            "key [FNX|FXX] [EX s|PX ms|EXAT s|PXAT ms|KEEPTTL] FIELDS numfields (field value)...",
            "Writes fields with an expiry.",
        )
        .runs(hsetex),
];

fn value_reply(value: Option<Bytes>) -> Reply {
    value.map_or(Reply::Null, Reply::Bulk)
}

fn pair(item: Item) -> (Reply, Reply) {
    (Reply::Bulk(item.key), Reply::Bulk(item.value))
}

/// Writes fields without expiry, and returns the number of the new ones.
fn write(args: &[Bytes], view: &mut View<'_>, command: &str) -> Result<u64, Stop> {
    let (pairs, []) = args.get(2..).unwrap_or_default().as_chunks() else { return Err(wrong_arity(command)) };
    let (mut hash, mut added) = (open_or_create(view, arg(args, 1))?, 0);
    fields::preload_for_change(&hash, pairs.iter().map(|[name, _]| name))?;
    for [name, value] in pairs {
        added += u64::from(fields::put(&mut hash, name, value)?);
        fields::persist(&mut hash, name)?;
    }
    fields::save(view, hash, &[Event::HSet])?;
    Ok(added)
}

fn hsetnx(args: &[Bytes], view: &mut View<'_>) -> Result<Reply, Stop> {
    let mut hash = open_or_create(view, arg(args, 1))?;
    let is_absent = fields::get(&hash, arg(args, 2))?.is_none();
    if is_absent {
        fields::put(&mut hash, arg(args, 2), arg(args, 3))?;
        fields::save(view, hash, &[Event::HSet])?;
    }
    Ok(number(is_absent.into()))
}

fn hincrby(args: &[Bytes], view: &mut View<'_>) -> Result<Reply, Stop> {
    let increment = integer(arg(args, 3))?;
    let mut hash = open_or_create(view, arg(args, 1))?;
    let former = fields::get(&hash, arg(args, 2))?.map_or(Some(0), |text| parse_integer(&text));
    let sum = former.ok_or("ERR hash value is not an integer")?.checked_add(increment);
    let sum = sum.ok_or("ERR increment or decrement would overflow")?;
    fields::put(&mut hash, arg(args, 2), sum.to_string().as_bytes())?;
    fields::save(view, hash, &[Event::HIncrBy])?;
    Ok(Reply::Integer(sum))
}

fn hincrbyfloat(args: &[Bytes], view: &mut View<'_>) -> Result<Reply, Stop> {
    let increment = arg(args, 3);
    let mut sum = add_decimals(b"0", increment).map_err(|reason| match reason {
        NoSum::NotANumber => "ERR value is not a valid float",
        NoSum::NotFinite => "ERR value is NaN or Infinity",
    })?;
    let mut hash = open_or_create(view, arg(args, 1))?;
    if let Some(former) = fields::get(&hash, arg(args, 2))? {
        sum = add_decimals(&former, increment).map_err(|reason| match reason {
            NoSum::NotANumber => "ERR hash value is not a float",
            NoSum::NotFinite => "ERR increment would produce NaN or Infinity",
        })?;
    }
    fields::put(&mut hash, arg(args, 2), sum.as_bytes())?;
    fields::save(view, hash, &[Event::HIncrByFloat])?;
    Ok(Reply::Bulk(sum.into()))
}

fn hdel(args: &[Bytes], view: &mut View<'_>) -> Result<Reply, Stop> {
    let (mut hash, mut removed) = (open_or_create(view, arg(args, 1))?, 0);
    fields::preload_for_change(&hash, args.iter().skip(2))?;
    for name in args.iter().skip(2) {
        removed += u64::from(fields::remove(&mut hash, name)?.is_some());
    }
    if removed > 0 {
        fields::save(view, hash, &[Event::HDel])?;
    }
    Ok(number(removed))
}

/// Returns the value of the field that follows the key.
fn read(args: &[Bytes], view: &mut View<'_>) -> Result<Option<Bytes>, Stop> {
    open(view, arg(args, 1))?.map_or(Ok(None), |hash| fields::get(&hash, arg(args, 2)))
}

fn hmget(args: &[Bytes], view: &mut View<'_>) -> Result<Reply, Stop> {
    let hash = open_or_create(view, arg(args, 1))?;
    fields::preload(&hash, args.iter().skip(2))?;
    let replies = args.iter().skip(2).map(|name| field(&hash, name, view).map(value_reply));
    replies.collect::<Result<_, _>>().map(Reply::Array)
}

/// Returns a reply for each field.
fn all<T>(args: &[Bytes], view: &mut View<'_>, reply: fn(Item) -> T) -> Result<Vec<T>, Stop> {
    let hash = open_or_create(view, arg(args, 1))?;
    check_whole(&hash.trees[VALUES])?;
    fields::live(&hash, order::items(&hash)).map(|item| item.map(reply)).collect()
}

/// Returns random live fields; `count` as for [`random_ranks`].
fn random_fields(view: &mut View<'_>, hash: &Collection<'_>, count: i64) -> Result<Vec<Item>, Stop> {
    let (values, len) = (&hash.trees[VALUES], fields::len(hash));
    if len == values.len() {
        return random_items(view, values, count);
    }
    // Until the dead fields are removed, the live ones have no ranks: take those after a random place.
    let (start, wanted) = (view.random_below(values.len()), count.unsigned_abs().min(len));
    let ranks = random_ranks(view, wanted, count)?;
    let items = fields::live(hash, values.map_range(start..values.len()).chain(values.map_range(0..start)));
    Ok(at_ranks(&items.take(wanted as usize).collect::<Result<Vec<_>, _>>()?, &ranks))
}

fn hrandfield(args: &[Bytes], view: &mut View<'_>) -> Result<Reply, Stop> {
    let options = count_with(args, "withvalues")?;
    let hash = open_or_create(view, arg(args, 1))?;
    let mut items = random_fields(view, &hash, options.map_or(1, |(count, _)| count))?.into_iter();
    Ok(match options {
        None => value_reply(items.next().map(|item| item.key)),
        Some((_, false)) => Reply::Array(items.map(|item| Reply::Bulk(item.key)).collect()),
        Some((_, true)) => Reply::Pairs(items.map(pair).collect()),
    })
}

fn hscan(args: &[Bytes], view: &mut View<'_>) -> Result<Reply, Stop> {
    let cursor = scan::cursor(arg(args, 2))?;
    let Some(hash) = open(view, arg(args, 1))? else { return Ok(scan::reply(0, [])) };
    let options = scan::Options::read(args.get(3..).unwrap_or_default(), true)?;
    let (next, items) = if order::is_apart(&hash) {
        let items =
            order::items(&hash).filter(|item| item.as_ref().map_or(true, |it| options.selects(&it.key)));
        (0, items.collect::<Result<_, _>>()?)
    } else {
        options.page(&hash.trees[VALUES], cursor)?
    };
    let items: Vec<Item> = fields::live(&hash, items.into_iter().map(Ok)).collect::<Result<_, _>>()?;
    let texts = |item: Item| std::iter::once(item.key).chain(options.with_values.then_some(item.value));
    Ok(scan::reply(next, items.into_iter().flat_map(texts)))
}
