//! The commands on lists that do not block.

pub(crate) mod layout;
mod search;
#[cfg(test)]
mod tests;

use std::ops::Range;

use bytes::Bytes;
use caskade_kv::collection::{Kind, name_of};
use caskade_kv::{Event, Reply, Stop, View};

use self::layout::{End, List, range};
use crate::arguments::counts::{NO_KEYS, NOT_POSITIVE, at_least, check_part};
use crate::arguments::{arg, integer, is, number, ok, ranks, syntax_error, wrong_arity};
use crate::row::*;

const fn row(name: &'static str, arity: i32, flags: u32, keys: &'static [KeySpec]) -> Spec {
    spec(name, arity, "list", flags).on(keys).acl(acl::LIST)
}

const READS: &[KeySpec] = &[one(1, RO | ACCESS)];
const ADDS: &[KeySpec] = &[one(1, RW | INSERT)];
const POPS: &[KeySpec] = &[one(1, RW | ACCESS | DELETE)];
const REMOVES: &[KeySpec] = &[one(1, RW | DELETE)];
const MOVES: &[KeySpec] = &[one(1, RW | ACCESS | DELETE), one(2, RW | INSERT)];

pub(crate) const COMMANDS: &[Command] = &[
    row("lpush", -3, WRITE | DENYOOM | FAST, ADDS)
        .docs("key element...", "Prepends elements.")
        .runs(|args, view| push(args, view, End::Left)),
    row("rpush", -3, WRITE | DENYOOM | FAST, ADDS)
        .docs("key element...", "Appends elements.")
        .runs(|args, view| push(args, view, End::Right)),
    row("lpushx", -3, WRITE | DENYOOM | FAST, ADDS)
        .docs("key element...", "Prepends to an existing list.")
        .runs(|args, view| push_if_present(args, view, End::Left)),
    row("rpushx", -3, WRITE | DENYOOM | FAST, ADDS)
        .docs("key element...", "Appends to an existing list.")
        .runs(|args, view| push_if_present(args, view, End::Right)),
    row("lpop", -2, WRITE | FAST, POPS)
        .docs("key [count]", "Pops elements from the head.")
        .runs(|args, view| pop(args, view, End::Left)),
    row("rpop", -2, WRITE | FAST, POPS)
        .docs("key [count]", "Pops elements from the tail.")
        .runs(|args, view| pop(args, view, End::Right)),
    row("lmpop", -4, WRITE | MOVABLEKEYS, &[counted(1, 1, RW | ACCESS | DELETE)])
        .docs("numkeys key... LEFT|RIGHT [COUNT count]", "Pops from the first existing list.")
        .runs(lmpop),
    row("lmove", 5, WRITE | DENYOOM, MOVES)
        .docs("source destination LEFT|RIGHT LEFT|RIGHT", "Moves an element between lists.")
        .runs(|args, view| transfer(args, view, end(arg(args, 3))?, end(arg(args, 4))?)),
    row("rpoplpush", 3, WRITE | DENYOOM, MOVES)
        .docs("source destination", "Pops from one list's tail, and pushes to another's head.")
        .runs(|args, view| transfer(args, view, End::Right, End::Left)),
    row("llen", 2, READONLY | FAST, &[one(1, RO)]).docs("key", "Counts the elements.").runs(llen),
    row("lindex", 3, READONLY, READS).docs("key index", "Returns the element at an index.").runs(lindex),
    row("lrange", 4, READONLY, READS)
        .docs("key start stop", "Returns the elements between two indexes.")
        .runs(lrange),
    row("lset", 4, WRITE | DENYOOM, &[one(1, RW | UPDATE)])
        .docs("key index element", "Replaces an element.")
        .runs(lset),
    row("ltrim", 4, WRITE, REMOVES)
        .docs("key start stop", "Removes the elements outside a range of indexes.")
        .runs(ltrim),
    row("lpos", -3, READONLY, READS)
        .docs(
            "key element [RANK rank] [COUNT count] [MAXLEN length]",
            "Returns the indexes of matching elements.",
        )
        .runs(search::lpos),
    row("lrem", 4, WRITE, REMOVES)
        .docs("key count element", "Removes elements that equal the given one.")
        .runs(search::lrem),
    row("linsert", 5, WRITE | DENYOOM, ADDS)
        .docs("key BEFORE|AFTER pivot element", "Adds an element next to the pivot.")
        .runs(search::linsert),
];

fn open<'a>(view: &View<'a>, key: &Bytes) -> Result<Option<List<'a>>, Stop> {
    Ok(view.open(key, Kind::List)?.map(|collection| List::new(collection, view)))
}

fn open_or_create<'a>(view: &View<'a>, key: &Bytes) -> Result<List<'a>, Stop> {
    Ok(List::new(view.open_or_create(key, Kind::List)?, view))
}

fn end(word: &[u8]) -> Result<End, Stop> {
    let named = [("left", End::Left), ("right", End::Right)].into_iter().find(|(name, _)| is(word, name));
    named.map(|(_, end)| end).ok_or_else(syntax_error)
}

fn push_event(end: End) -> Event {
    if end == End::Left { Event::LPush } else { Event::RPush }
}

fn pop_event(end: End) -> Event {
    if end == End::Left { Event::LPop } else { Event::RPop }
}

fn push(args: &[Bytes], view: &mut View<'_>, end: End) -> Result<Reply, Stop> {
    let mut list = open_or_create(view, arg(args, 1))?;
    args.iter().skip(2).try_for_each(|value| list.push(end, value))?;
    let len = list.len();
    list.save(view, &[push_event(end)])?;
    Ok(number(len))
}

fn push_if_present(args: &[Bytes], view: &mut View<'_>, end: End) -> Result<Reply, Stop> {
    if view.get(arg(args, 1))?.is_some() { push(args, view, end) } else { Ok(number(0)) }
}

/// Returns the elements of a range of ranks as replies, beginning at an end.
fn replies(list: &List<'_>, ranks: Range<u64>, from: End) -> Result<Vec<Reply>, Stop> {
    check_part(&list.collection.trees[layout::BODY], ranks.end - ranks.start)?;
    from.walk(range(&list.collection, ranks)).map(|value| value.map(Reply::Bulk)).collect()
}

/// Removes and returns up to `count` elements.
fn take(view: &mut View<'_>, mut list: List<'_>, end: End, count: u64) -> Result<Vec<Reply>, Stop> {
    let Some(before_last) = count.min(list.len()).checked_sub(1) else { return Ok(Vec::new()) };
    let taken = replies(&list, end.ranks(count, list.len()), end)?;
    list.remove(end.ranks(before_last, list.len()))?;
    // A pop refills the buffer.
    list.pop(end)?;
    list.save(view, &[pop_event(end)])?;
    Ok(taken)
}

fn pop(args: &[Bytes], view: &mut View<'_>, end: End) -> Result<Reply, Stop> {
    let count = match args {
        [_, _] => None,
        [_, _, count] => Some(at_least(0, count, NOT_POSITIVE)?),
        _ => return Err(wrong_arity(pop_event(end).name())),
    };
    match (open(view, arg(args, 1))?, count) {
        (None, None) => Ok(Reply::Null),
        (None, Some(_)) => Ok(Reply::NullArray),
        (Some(list), Some(count)) => take(view, list, end, count).map(Reply::Array),
        (Some(mut list), None) => {
            let value = list.pop(end)?.ok_or(Stop::Damaged)?;
            list.save(view, &[pop_event(end)])?;
            Ok(Reply::Bulk(value))
        }
    }
}

fn lmpop(args: &[Bytes], view: &mut View<'_>) -> Result<Reply, Stop> {
    let key_count = at_least(1, arg(args, 1), NO_KEYS)? as usize;
    let parts = args.get(2..).and_then(|rest| rest.split_at_checked(key_count));
    let Some((keys, [side, options @ ..])) = parts else { return Err(syntax_error()) };
    let (end, mut count) = (end(side)?, None);
    for option in options.chunks(2) {
        match option {
            [word, text] if is(word, "count") && count.is_none() => {
                count = Some(at_least(1, text, "ERR count should be greater than 0")?);
            }
            _ => return Err(syntax_error()),
        }
    }
    for key in keys {
        if let Some(list) = open(view, key)? {
            let taken = take(view, list, end, count.unwrap_or(1))?;
            return Ok(Reply::Array(vec![Reply::Bulk(name_of(key)), Reply::Array(taken)]));
        }
    }
    Ok(Reply::NullArray)
}

fn transfer(args: &[Bytes], view: &mut View<'_>, from: End, to: End) -> Result<Reply, Stop> {
    let Some(mut source) = open(view, arg(args, 1))? else { return Ok(Reply::Null) };
    let value = source.pop(from)?.ok_or(Stop::Damaged)?;
    if arg(args, 1) == arg(args, 2) {
        source.push(to, &value)?;
        source.save(view, &[push_event(to), pop_event(from)])?;
    } else {
        let mut destination = open_or_create(view, arg(args, 2))?;
        destination.push(to, &value)?;
        destination.save(view, &[push_event(to)])?;
        source.save(view, &[pop_event(from)])?;
    }
    Ok(Reply::Bulk(value))
}

fn llen(args: &[Bytes], view: &mut View<'_>) -> Result<Reply, Stop> {
    Ok(number(open(view, arg(args, 1))?.map_or(0, |list| list.len())))
}

/// Parses an index; `None` if the list has no such element.
fn rank_in(list: &List<'_>, index: &[u8]) -> Result<Option<u64>, Stop> {
    let (index, len) = (integer(index)?, list.len());
    let rank = if index < 0 { len.checked_add_signed(index) } else { Some(index.unsigned_abs()) };
    Ok(rank.filter(|rank| *rank < len))
}

fn lindex(args: &[Bytes], view: &mut View<'_>) -> Result<Reply, Stop> {
    let Some(list) = open(view, arg(args, 1))? else { return Ok(Reply::Null) };
    let value = rank_in(&list, arg(args, 2))?.and_then(|rank| range(&list.collection, rank..rank + 1).next());
    Ok(value.transpose()?.map_or(Reply::Null, Reply::Bulk))
}

fn lset(args: &[Bytes], view: &mut View<'_>) -> Result<Reply, Stop> {
    let mut list = open(view, arg(args, 1))?.ok_or("ERR no such key")?;
    let rank = rank_in(&list, arg(args, 2))?.ok_or("ERR index out of range")?;
    list.set(rank, arg(args, 3))?;
    list.save(view, &[Event::LSet])?;
    Ok(ok())
}

fn lrange(args: &[Bytes], view: &mut View<'_>) -> Result<Reply, Stop> {
    let (first, last) = (integer(arg(args, 2))?, integer(arg(args, 3))?);
    let Some(list) = open(view, arg(args, 1))? else { return Ok(Reply::Array(Vec::new())) };
    replies(&list, ranks(first, last, list.len()), End::Left).map(Reply::Array)
}

fn ltrim(args: &[Bytes], view: &mut View<'_>) -> Result<Reply, Stop> {
    let (first, last) = (integer(arg(args, 2))?, integer(arg(args, 3))?);
    if let Some(mut list) = open(view, arg(args, 1))? {
        let kept = ranks(first, last, list.len());
        list.remove(kept.end..list.len())?;
        list.remove(0..kept.start)?;
        list.save(view, &[Event::LTrim])?;
    }
    Ok(ok())
}
