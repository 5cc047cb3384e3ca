//! The commands on sets. A set is a map with empty values in the first tree of its collection.

mod algebra;
#[cfg(test)]
mod tests;

use bytes::Bytes;
use caskade_kv::collection::{Collection, Element, Item, Kind};
use caskade_kv::{Event, Reply, Stop, View, parse_integer};

use self::algebra::{Operation, combine, sintercard, store};
use crate::arguments::counts::{NOT_POSITIVE, at_least, check_whole, signed};
use crate::arguments::{arg, number, syntax_error};
use crate::collections::elements::{Elements, unfitting};
use crate::collections::pick::random_items;
use crate::collections::scan;
use crate::row::*;

/// Upper bound of the integers that are replied in ascending order: Redis's `set-max-intset-entries`.
const ORDERED_MAX: usize = 512;

const fn row(name: &'static str, arity: i32, flags: u32, keys: &'static [KeySpec]) -> Spec {
    spec(name, arity, "set", flags).on(keys).acl(acl::SET)
}

const READS: &[KeySpec] = &[one(1, RO | ACCESS)];
const READS_ALL: &[KeySpec] = &[many(1, -1, 1, RO | ACCESS)];
const STORES: &[KeySpec] = &[one(1, OW | UPDATE), many(2, -1, 1, RO | ACCESS)];

pub(crate) const COMMANDS: &[Command] = &[
    row("sadd", -3, WRITE | DENYOOM | FAST, &[one(1, RW | INSERT)])
        .docs("key member...", "Adds members.")
        .runs(sadd),
    row("srem", -3, WRITE | FAST, &[one(1, RW | DELETE)])
        .docs("key member...", "Removes members.")
        .runs(srem),
    row("smove", 4, WRITE | FAST, &[one(1, RW | ACCESS | DELETE), one(2, RW | INSERT)])
        .docs("source destination member", "Moves a member between sets.")
        .runs(smove),
    row("spop", -2, WRITE | FAST, &[one(1, RW | ACCESS | DELETE)])
        .tips(&[VARYING])
        .docs("key [count]", "Removes and returns random members.")
        .runs(spop),
    row("scard", 2, READONLY | FAST, &[one(1, RO)]).docs("key", "Counts the members.").runs(scard),
    row("sismember", 3, READONLY | FAST, &[one(1, RO)])
        .docs("key member", "Returns whether a set has a member.")
        .runs(sismember),
    row("smismember", -3, READONLY | FAST, READS)
        .docs("key member...", "Returns for each member whether the set has it.")
        .runs(smismember),
    row("smembers", 2, READONLY, READS).tips(&[UNORDERED]).docs("key", "Returns all members.").runs(smembers),
    row("srandmember", -2, READONLY, READS)
        .tips(&[VARYING])
        .docs("key [count]", "Returns random members.")
        .runs(srandmember),
    row("sscan", -3, READONLY, READS)
        .tips(&[VARYING])
        .docs("key cursor [MATCH pattern] [COUNT count]", "Iterates over members.")
        .runs(sscan),
    row("sinter", -2, READONLY, READS_ALL)
        .tips(&[UNORDERED])
        .docs("key...", "Returns the intersection of sets.")
        .runs(|args, view| combine(args, view, Operation::Intersection)),
    row("sunion", -2, READONLY, READS_ALL)
        .tips(&[UNORDERED])
        .docs("key...", "Returns the union of sets.")
        .runs(|args, view| combine(args, view, Operation::Union)),
    row("sdiff", -2, READONLY, READS_ALL)
        .tips(&[UNORDERED])
        .docs("key...", "Returns the members of the first set that no other set has.")
        .runs(|args, view| combine(args, view, Operation::Difference)),
    row("sinterstore", -3, WRITE | DENYOOM, STORES)
        .docs("destination key...", "Stores the intersection of sets.")
        .runs(|args, view| store(args, view, Operation::Intersection, Event::SInterStore)),
    row("sunionstore", -3, WRITE | DENYOOM, STORES)
        .docs("destination key...", "Stores the union of sets.")
        .runs(|args, view| store(args, view, Operation::Union, Event::SUnionStore)),
    row("sdiffstore", -3, WRITE | DENYOOM, STORES)
        .docs("destination key...", "Stores the difference of sets.")
        .runs(|args, view| store(args, view, Operation::Difference, Event::SDiffStore)),
    row("sintercard", -3, READONLY | MOVABLEKEYS, &[counted(1, 1, RO | ACCESS)])
        .docs("numkeys key... [LIMIT limit]", "Counts the members that all sets have.")
        .runs(sintercard),
];

/// Returns the members of a set, in the order of its tree.
fn members<'c>(set: &'c Collection<'_>) -> impl Iterator<Item = Result<Bytes, Stop>> + use<'c> {
    let [tree, ..] = &set.trees;
    tree.map_iter().map(|item| item.map(|item| item.key))
}

/// Sorts a few integers as Redis's intset does. Programs rely on that order, although it is not documented.
fn ordered(mut members: Vec<Bytes>) -> Vec<Bytes> {
    if members.len() <= ORDERED_MAX && members.iter().all(|member| parse_integer(member).is_some()) {
        members.sort_by_cached_key(|member| parse_integer(member));
    }
    members
}

fn names(items: Vec<Item>) -> Vec<Bytes> {
    items.into_iter().map(|item| item.key).collect()
}

fn bulks(members: Vec<Bytes>) -> Vec<Reply> {
    members.into_iter().map(Reply::Bulk).collect()
}

/// Returns the members of a set for [`crate::content::elements`].
pub(crate) fn elements<'c>(set: &'c Collection<'_>) -> Elements<'c> {
    if set.trees[0].len() > ORDERED_MAX as u64 || check_whole(&set.trees[0]).is_err() {
        return Box::new(members(set).map(|member| member.map(Element::Member)));
    }
    match members(set).collect() {
        Ok(members) => Box::new(ordered(members).into_iter().map(|member| Ok(Element::Member(member)))),
        Err(stop) => Box::new(std::iter::once(Err(stop))),
    }
}

/// Adds a member to a set that is being built, and rejects one that it has.
pub(crate) fn add(set: &mut Collection<'_>, member: &[u8]) -> Result<(), Stop> {
    if insert(set, member)? { Ok(()) } else { Err(unfitting()) }
}

/// Adds a member, and returns whether it is new.
fn insert(set: &mut Collection<'_>, member: &[u8]) -> Result<bool, Stop> {
    Ok(set.trees[0].map_insert(member, &[])?.is_none())
}

fn has(set: &Collection<'_>, member: &[u8]) -> Result<bool, Stop> {
    Ok(set.trees[0].map_get(member)?.is_some())
}

fn sadd(args: &[Bytes], view: &mut View<'_>) -> Result<Reply, Stop> {
    let (mut set, mut added) = (view.open_or_create(arg(args, 1), Kind::Set)?, 0);
    set.trees[0].map_preload(args.iter().skip(2))?;
    for member in args.iter().skip(2) {
        added += u64::from(insert(&mut set, member)?);
    }
    if added > 0 {
        view.save(set, &[Event::SAdd])?;
    }
    Ok(number(added))
}

fn srem(args: &[Bytes], view: &mut View<'_>) -> Result<Reply, Stop> {
    let (mut set, mut removed) = (view.open_or_create(arg(args, 1), Kind::Set)?, 0);
    set.trees[0].map_preload(args.iter().skip(2))?;
    for member in args.iter().skip(2) {
        removed += u64::from(set.trees[0].map_remove(member)?.is_some());
    }
    if removed > 0 {
        view.save(set, &[Event::SRem])?;
    }
    Ok(number(removed))
}

fn smove(args: &[Bytes], view: &mut View<'_>) -> Result<Reply, Stop> {
    let Some(mut source) = view.open(arg(args, 1), Kind::Set)? else { return Ok(number(0)) };
    let (mut destination, member) = (view.open_or_create(arg(args, 2), Kind::Set)?, arg(args, 3));
    let is_member = source.trees[0].map_remove(member)?.is_some();
    if is_member && arg(args, 1) != arg(args, 2) {
        view.save(source, &[Event::SRem])?;
        if insert(&mut destination, member)? {
            view.save(destination, &[Event::SAdd])?;
        }
    }
    Ok(number(is_member.into()))
}

/// Returns the argument after the key, if there is one; rejects further ones.
fn optional_count(args: &[Bytes]) -> Result<Option<&Bytes>, Stop> {
    if args.len() > 3 { Err(syntax_error()) } else { Ok(args.get(2)) }
}

fn spop(args: &[Bytes], view: &mut View<'_>) -> Result<Reply, Stop> {
    let count = optional_count(args)?.map(|text| at_least(0, text, NOT_POSITIVE)).transpose()?;
    let mut set = view.open_or_create(arg(args, 1), Kind::Set)?;
    let tree = &mut set.trees[0];
    let mut taken = names(random_items(view, tree, count.unwrap_or(1).cast_signed())?);
    if taken.len() as u64 == tree.len() {
        tree.remove_range(0..tree.len())?;
        taken = ordered(taken);
    } else {
        tree.map_remove_all(taken.clone())?;
    }
    if !taken.is_empty() {
        view.save(set, &[Event::SPop])?;
    }
    Ok(if count.is_some() { Reply::Set(bulks(taken)) } else { taken.pop().map_or(Reply::Null, Reply::Bulk) })
}

fn srandmember(args: &[Bytes], view: &mut View<'_>) -> Result<Reply, Stop> {
    let count = optional_count(args)?.map(|text| signed(text)).transpose()?;
    let set = view.open_or_create(arg(args, 1), Kind::Set)?;
    let mut picked = names(random_items(view, &set.trees[0], count.unwrap_or(1))?);
    Ok(match count {
        None => picked.pop().map_or(Reply::Null, Reply::Bulk),
        Some(count) if count >= set.trees[0].len().cast_signed() => Reply::Array(bulks(ordered(picked))),
        Some(_) => Reply::Array(bulks(picked)),
    })
}

fn scard(args: &[Bytes], view: &mut View<'_>) -> Result<Reply, Stop> {
    Ok(number(view.open(arg(args, 1), Kind::Set)?.map_or(0, |set| set.trees[0].len())))
}

fn sismember(args: &[Bytes], view: &mut View<'_>) -> Result<Reply, Stop> {
    Ok(number(has(&view.open_or_create(arg(args, 1), Kind::Set)?, arg(args, 2))?.into()))
}

fn smismember(args: &[Bytes], view: &mut View<'_>) -> Result<Reply, Stop> {
    let set = view.open_or_create(arg(args, 1), Kind::Set)?;
    set.trees[0].map_preload(args.iter().skip(2))?;
    let replies = args.iter().skip(2).map(|member| Ok(number(has(&set, member)?.into())));
    replies.collect::<Result<_, _>>().map(Reply::Array)
}

fn smembers(args: &[Bytes], view: &mut View<'_>) -> Result<Reply, Stop> {
    let set = view.open_or_create(arg(args, 1), Kind::Set)?;
    check_whole(&set.trees[0])?;
    Ok(Reply::Set(bulks(ordered(members(&set).collect::<Result<_, _>>()?))))
}

fn sscan(args: &[Bytes], view: &mut View<'_>) -> Result<Reply, Stop> {
    let cursor = scan::cursor(arg(args, 2))?;
    let Some(set) = view.open(arg(args, 1), Kind::Set)? else { return Ok(scan::reply(0, [])) };
    let options = scan::Options::read(args.get(3..).unwrap_or_default(), false)?;
    let (next, items) = options.page(&set.trees[0], cursor)?;
    Ok(scan::reply(next, ordered(names(items))))
}
