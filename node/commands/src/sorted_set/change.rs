//! The commands that add, remove and pop members of a sorted set, and the storing of a result.

use bytes::Bytes;
use caskade_kv::collection::name_of;
use caskade_kv::{Event, Reply, Stop, View};

use super::members::{Order, Scored, SortedSet, listed};
use crate::arguments::counts::{NO_KEYS, NOT_POSITIVE, at_least};
use crate::arguments::{arg, is, number, syntax_error};
use crate::double;

/// The options of ZADD.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct AddOptions {
    /// NX.
    pub(crate) only_new: bool,
    /// XX.
    pub(crate) only_present: bool,
    /// CH.
    pub(crate) counts_changed: bool,
    only_greater: bool,
    only_less: bool,
    increments: bool,
}

impl AddOptions {
    /// Reads the options at the beginning of the words, and returns the others. Geo has fewer options.
    pub(crate) fn read(mut words: &[Bytes], is_geo: bool) -> (Self, &[Bytes]) {
        let mut options = Self::default();
        while let [word, rest @ ..] = words {
            match word {
                _ if is(word, "nx") => options.only_new = true,
                _ if is(word, "xx") => options.only_present = true,
                _ if is(word, "ch") => options.counts_changed = true,
                _ if is_geo => break,
                _ if is(word, "gt") => options.only_greater = true,
                _ if is(word, "lt") => options.only_less = true,
                _ if is(word, "incr") => options.increments = true,
                _ => break,
            }
            words = rest;
        }
        (options, words)
    }

    /// Returns the score that a member gets; `None` if the options leave it alone.
    fn score(self, present: Option<f64>, given: f64) -> Result<Option<f64>, Stop> {
        let Some(present) = present else { return Ok((!self.only_present).then_some(given)) };
        if self.only_new {
            return Ok(None);
        }
        let score = if self.increments { present + given } else { given };
        if score.is_nan() {
            return Err("ERR resulting score is not a number (NaN)".into());
        }
        let is_barred = self.only_greater && score <= present || self.only_less && score >= present;
        Ok((!is_barred).then_some(score))
    }
}

/// ZADD, or ZINCRBY if `increments`.
pub(super) fn zadd(args: &[Bytes], view: &mut View<'_>, increments: bool) -> Result<Reply, Stop> {
    let (mut options, words) = AddOptions::read(args.get(2..).unwrap_or_default(), false);
    options.increments |= increments;
    let (pairs @ [_, ..], []) = words.as_chunks() else { return Err(syntax_error()) };
    if options.only_new && options.only_present {
        return Err("ERR XX and NX options at the same time are not compatible".into());
    }
    if u8::from(options.only_new) + u8::from(options.only_greater) + u8::from(options.only_less) > 1 {
        return Err("ERR GT, LT, and/or NX options at the same time are not compatible".into());
    }
    if options.increments && pairs.len() > 1 {
        return Err("ERR INCR option supports a single increment-element pair".into());
    }
    let members = pairs.iter().map(|[score, member]| Ok((member, double::argument(score)?)));
    add_all(view, arg(args, 1), options, &members.collect::<Result<Vec<_>, Stop>>()?)
}

/// Sets the scores of members, and returns the reply of ZADD.
pub(crate) fn add_all(
    view: &mut View<'_>,
    key: &Bytes,
    options: AddOptions,
    members: &[(&Bytes, f64)],
) -> Result<Reply, Stop> {
    let mut set = SortedSet::open(view, key)?;
    let (mut added, mut changed, mut last) = (0, 0, None);
    set.preload_for_change(members.iter().map(|(member, score)| (*member, Some(*score))))?;
    for (member, given) in members {
        let present = set.score(member)?;
        last = options.score(present, *given)?;
        if let Some(score) = last.filter(|score| present != Some(*score)) {
            set.set(member, present, score)?;
            (added, changed) = (added + u64::from(present.is_none()), changed + 1);
        }
    }
    if changed > 0 {
        set.save(view, if options.increments { Event::ZIncr } else { Event::ZAdd })?;
    }
    Ok(match options.increments {
        true => last.map_or(Reply::Null, double::reply),
        false => number(if options.counts_changed { changed } else { added }),
    })
}

/// Replaces a key by a sorted set of distinct members, and returns their number.
pub(crate) fn store(
    view: &mut View<'_>,
    key: &Bytes,
    members: Vec<Scored>,
    event: Event,
) -> Result<Reply, Stop> {
    let len = members.len() as u64;
    if len > 0 {
        SortedSet::of(view, key, members)?.save(view, event)?;
    } else if view.remove(key)? {
        view.notify(key, Event::Delete);
    }
    Ok(number(len))
}

pub(super) fn zrem(args: &[Bytes], view: &mut View<'_>) -> Result<Reply, Stop> {
    let (mut set, mut removed) = (SortedSet::open(view, arg(args, 1))?, 0);
    set.preload_for_change(args.iter().skip(2).map(|member| (member, None)))?;
    for member in args.iter().skip(2) {
        removed += u64::from(set.remove(member)?);
    }
    if removed > 0 {
        set.save(view, Event::ZRem)?;
    }
    Ok(number(removed))
}

/// Removes the first members in an order, and returns them.
fn pop(view: &mut View<'_>, key: &Bytes, order: Order, count: u64) -> Result<Vec<Scored>, Stop> {
    let set = SortedSet::open(view, key)?;
    let ranks = order.ascending(0..count, 0..set.len());
    let members = set.read(ranks.clone(), order)?;
    set.cut(view, ranks, if order == Order::Ascending { Event::ZPopMin } else { Event::ZPopMax })?;
    Ok(members)
}

fn flat((member, score): Scored) -> [Reply; 2] {
    [Reply::Bulk(member), double::reply(score)]
}

pub(super) fn zpop(args: &[Bytes], view: &mut View<'_>, order: Order) -> Result<Reply, Stop> {
    match args {
        [_, key] => Ok(Reply::Array(pop(view, key, order, 1)?.into_iter().flat_map(flat).collect())),
        [_, key, count] => {
            let count = at_least(0, count, NOT_POSITIVE)?;
            Ok(listed(pop(view, key, order, count)?, true))
        }
        _ => Err(syntax_error()),
    }
}

pub(super) fn zmpop(args: &[Bytes], view: &mut View<'_>) -> Result<Reply, Stop> {
    let key_count = at_least(1, arg(args, 1), NO_KEYS)?;
    let parts = args.get(2..).and_then(|rest| rest.split_at_checked(usize::try_from(key_count).ok()?));
    let (keys, order, options) = match parts {
        Some((keys, [end, options @ ..])) if is(end, "min") => (keys, Order::Ascending, options),
        Some((keys, [end, options @ ..])) if is(end, "max") => (keys, Order::Descending, options),
        _ => return Err(syntax_error()),
    };
    let (count, rest) = match options {
        [word, count, rest @ ..] if is(word, "count") => {
            (at_least(1, count, "ERR count should be greater than 0")?, rest)
        }
        rest => (1, rest),
    };
    if !rest.is_empty() {
        return Err(syntax_error());
    }
    for key in keys {
        let members = pop(view, key, order, count)?;
        if !members.is_empty() {
            let pairs = members.into_iter().map(|scored| Reply::Array(flat(scored).into())).collect();
            return Ok(Reply::Array(vec![Reply::Bulk(name_of(key)), Reply::Array(pairs)]));
        }
    }
    Ok(Reply::NullArray)
}
