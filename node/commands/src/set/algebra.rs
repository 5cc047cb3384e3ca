//! Intersections, unions and differences of sets.

use bytes::Bytes;
use caskade_kv::collection::{Collection, Kind};
use caskade_kv::{Event, Reply, Stop, View};
use indexmap::IndexSet;

use super::{bulks, has, members, ordered};
use crate::arguments::counts::{NO_KEYS, at_least, check_bytes, check_whole};
use crate::arguments::{arg, check_count, is, number, syntax_error};
use crate::collections::lookups::preloading;

/// A way to combine sets.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Operation {
    Intersection,
    Union,
    Difference,
}

/// Opens the sets of these keys; an absent key is an empty set.
fn open_all<'a>(view: &View<'a>, keys: &[Bytes]) -> Result<Vec<Collection<'a>>, Stop> {
    keys.iter().map(|key| view.open_or_create(key, Kind::Set)).collect()
}

/// Returns the members of a set that all other sets have (`are_shared`), or that none of them has.
fn select<'c>(
    set: &'c Collection<'_>,
    others: &'c [Collection<'_>],
    are_shared: bool,
) -> impl Iterator<Item = Result<Bytes, Stop>> {
    let keep = move |member: Bytes| {
        for other in others {
            if has(other, &member)? != are_shared {
                return Ok(None);
            }
        }
        Ok(Some(member))
    };
    preloading(members(set), |member| member, others.first().map(|other| &other.trees[0]))
        .filter_map(move |member| member.and_then(keep).transpose())
}

/// Puts the smallest set first. Only its members are candidates for an intersection.
fn sort_by_len(sets: &mut [Collection<'_>]) {
    sets.sort_by_key(|set| set.trees[0].len());
}

/// Returns the members of the result.
fn evaluate(view: &View<'_>, keys: &[Bytes], operation: Operation) -> Result<Vec<Bytes>, Stop> {
    let (mut sets, mut result) = (open_all(view, keys)?, Vec::new());
    let mut add = |member: Result<Bytes, Stop>| {
        result.push(member?);
        check_count(result.len() as u64)
    };
    if operation == Operation::Union {
        sets.iter().try_for_each(|set| check_whole(&set.trees[0]))?;
        check_bytes(sets.iter().map(Collection::bytes).sum())?;
        let mut seen = IndexSet::new();
        let is_new = |member: &Result<Bytes, Stop>| member.clone().map_or(true, |member| seen.insert(member));
        sets.iter().flat_map(members).filter(is_new).try_for_each(add)?;
        return Ok(ordered(result));
    }
    if operation == Operation::Intersection {
        sort_by_len(&mut sets);
    }
    let Some((first, others)) = sets.split_first() else { return Ok(result) };
    check_bytes(first.bytes())?;
    if operation == Operation::Difference {
        let removable: u64 = others.iter().map(|set| set.trees[0].len()).sum();
        check_count(first.trees[0].len().saturating_sub(removable))?;
    }
    select(first, others, operation == Operation::Intersection).try_for_each(&mut add)?;
    Ok(ordered(result))
}

pub(super) fn combine(args: &[Bytes], view: &mut View<'_>, operation: Operation) -> Result<Reply, Stop> {
    Ok(Reply::Set(bulks(evaluate(view, args.get(1..).unwrap_or_default(), operation)?)))
}

pub(super) fn store(
    args: &[Bytes],
    view: &mut View<'_>,
    operation: Operation,
    event: Event,
) -> Result<Reply, Stop> {
    let result = evaluate(view, args.get(2..).unwrap_or_default(), operation)?;
    let mut set = view.create(arg(args, 1), Kind::Set);
    let result = Vec::from_iter(result.into_iter().map(|member| (member, [0; 0])));
    set.trees[0].map_fill(&result)?;
    view.save(set, (!result.is_empty()).then_some(event).as_slice())?;
    Ok(number(result.len() as u64))
}

pub(super) fn sintercard(args: &[Bytes], view: &mut View<'_>) -> Result<Reply, Stop> {
    let key_count = at_least(1, arg(args, 1), NO_KEYS)? as usize;
    let parts = args.get(2..).and_then(|rest| rest.split_at_checked(key_count));
    let (keys, options) = parts.ok_or("ERR Number of keys can't be greater than number of args")?;
    let mut limit = 0;
    for option in options.chunks(2) {
        match option {
            [word, text] if is(word, "limit") => limit = at_least(0, text, "ERR LIMIT can't be negative")?,
            _ => return Err(syntax_error()),
        }
    }
    let mut sets = open_all(view, keys)?;
    sort_by_len(&mut sets);
    let Some((first, others)) = sets.split_first() else { return Ok(number(0)) };
    if limit == 0 {
        check_bytes(first.bytes())?;
    }
    let mut shared = select(first, others, true).take(if limit == 0 { usize::MAX } else { limit as usize });
    shared.try_fold(0, |count, member| member.map(|_| count + 1)).map(number)
}
