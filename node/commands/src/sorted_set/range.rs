//! Ranges of a sorted set by rank, score or name. Each becomes a range of ranks by two searches.

use std::ops::Range;

use bytes::Bytes;
use caskade_kv::{Event, Reply, Stop, View};

use super::change::store;
use super::members::{Order, Scored, SortedSet, listed};
use crate::arguments::{arg, integer, is, number, ranks, syntax_error};
use crate::double;

/// The kind of a range's bounds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum By {
    Rank,
    Score,
    Name,
}

/// A place between two neighbours of a sorted set.
enum Edge<'a> {
    First,
    Last,
    BeforeScore(f64),
    AfterScore(f64),
    BeforeName(&'a [u8]),
    AfterName(&'a [u8]),
}

impl<'a> Edge<'a> {
    fn of_score(text: &[u8], is_upper: bool) -> Result<Self, Stop> {
        let open = text.strip_prefix(b"(");
        let score = double::lenient(open.unwrap_or(text)).ok_or("ERR min or max is not a float")?;
        Ok(if open.is_some() == is_upper { Self::BeforeScore(score) } else { Self::AfterScore(score) })
    }

    fn of_name(text: &'a [u8], is_upper: bool) -> Result<Self, Stop> {
        match (text, is_upper) {
            ([b'-'] | [b'-', 0, ..], _) => Ok(Self::First),
            ([b'+'] | [b'+', 0, ..], _) => Ok(Self::Last),
            ([b'[', name @ ..], false) | ([b'(', name @ ..], true) => Ok(Self::BeforeName(name)),
            ([b'[', name @ ..], true) | ([b'(', name @ ..], false) => Ok(Self::AfterName(name)),
            _ => Err("ERR min or max not valid string range item".into()),
        }
    }

    /// Returns the number of the members before it.
    fn rank(&self, set: &SortedSet<'_>) -> Result<u64, Stop> {
        match self {
            Self::First => Ok(0),
            Self::Last => Ok(set.len()),
            Self::BeforeScore(score) => set.rank(*score, &[]),
            Self::AfterScore(score) => set.rank_after(*score),
            Self::BeforeName(name) => rank_of_name(set, name),
            Self::AfterName(name) => rank_of_name(set, &[name, &[0][..]].concat()),
        }
    }
}

/// Returns the number of the members before a name. Redis defines that only for sets with one score, but also
/// finds it where the scores rise with the names.
fn rank_of_name(set: &SortedSet<'_>, name: &[u8]) -> Result<u64, Stop> {
    let Some((_, lowest)) = set.at(0)? else { return Ok(0) };
    let (mut low, mut high) = (set.rank(lowest, name)?, set.len());
    // The first probe ends the search unless all members with the lowest score precede the name.
    let mut probe = low;
    while low < high {
        match set.at(probe)?.is_some_and(|(member, _)| member[..] < *name) {
            true => low = probe + 1,
            false => high = probe,
        }
        probe = low.midpoint(high);
    }
    Ok(low)
}

/// The bounds of a range.
enum Bounds<'a> {
    Indices(i64, i64),
    Edges(Edge<'a>, Edge<'a>),
}

impl<'a> Bounds<'a> {
    fn read(by: By, low: &'a [u8], high: &'a [u8]) -> Result<Self, Stop> {
        Ok(match by {
            By::Rank => Self::Indices(integer(low)?, integer(high)?),
            By::Score => Self::Edges(Edge::of_score(low, false)?, Edge::of_score(high, true)?),
            By::Name => Self::Edges(Edge::of_name(low, false)?, Edge::of_name(high, true)?),
        })
    }

    fn ranks(&self, set: &SortedSet<'_>) -> Result<Range<u64>, Stop> {
        match self {
            Self::Indices(first, last) => Ok(ranks(*first, *last, set.len())),
            Self::Edges(low, high) => {
                let start = low.rank(set)?;
                Ok(start..high.rank(set)?.max(start))
            }
        }
    }
}

/// The options of ZRANGE.
struct Options {
    by: By,
    order: Order,
    /// The places within the range that LIMIT selects.
    places: Range<u64>,
    with_scores: bool,
}

impl Options {
    /// Reads the options. `fixed` is what the name of the command states.
    fn read(mut words: &[Bytes], fixed: Option<(By, Order)>, stores: bool) -> Result<Self, Stop> {
        let (mut by, mut order) = fixed.unzip();
        let (mut offset, mut count, mut with_scores) = (0, -1, false);
        while let [word, rest @ ..] = words {
            words = rest;
            match rest {
                [first, second, rest @ ..] if is(word, "limit") => {
                    (offset, count, words) = (integer(first)?, integer(second)?, rest);
                }
                _ if is(word, "withscores") && !stores => with_scores = true,
                _ if is(word, "rev") && order.is_none() => order = Some(Order::Descending),
                _ if is(word, "byscore") && by.is_none() => by = Some(By::Score),
                _ if is(word, "bylex") && by.is_none() => by = Some(By::Name),
                _ => return Err(syntax_error()),
            }
        }
        let by = by.unwrap_or(By::Rank);
        if by == By::Rank && count != -1 {
            let text =
                "ERR syntax error, LIMIT is only supported in combination with either BYSCORE or BYLEX";
            return Err(text.into());
        }
        if by == By::Name && with_scores {
            return Err("ERR syntax error, WITHSCORES not supported in combination with BYLEX".into());
        }
        // A negative offset selects nothing, and a negative count everything.
        let [start, count] = [offset, count].map(|number| u64::try_from(number).unwrap_or(u64::MAX));
        let (order, places) = (order.unwrap_or(Order::Ascending), start..start.saturating_add(count));
        Ok(Self { by, order, places, with_scores })
    }

    /// Returns the members that a key and two bounds select.
    fn select(&self, args: &[Bytes], view: &View<'_>) -> Result<Vec<Scored>, Stop> {
        let bounds = match (self.by, self.order) {
            (By::Score | By::Name, Order::Descending) => Bounds::read(self.by, arg(args, 2), arg(args, 1))?,
            _ => Bounds::read(self.by, arg(args, 1), arg(args, 2))?,
        };
        let set = SortedSet::open(view, arg(args, 0))?;
        let ranks = match self.by {
            By::Rank => self.order.ascending(bounds.ranks(&set)?, 0..set.len()),
            By::Score | By::Name => self.order.ascending(self.places.clone(), bounds.ranks(&set)?),
        };
        set.read(ranks, self.order)
    }
}

pub(super) fn range(args: &[Bytes], view: &mut View<'_>, fixed: Option<(By, Order)>) -> Result<Reply, Stop> {
    let options = Options::read(args.get(4..).unwrap_or_default(), fixed, false)?;
    Ok(listed(options.select(args.get(1..).unwrap_or_default(), view)?, options.with_scores))
}

pub(super) fn range_store(args: &[Bytes], view: &mut View<'_>) -> Result<Reply, Stop> {
    let options = Options::read(args.get(5..).unwrap_or_default(), None, true)?;
    let members = options.select(args.get(2..).unwrap_or_default(), view)?;
    store(view, arg(args, 1), members, Event::ZRangeStore)
}

pub(super) fn count(args: &[Bytes], view: &mut View<'_>, by: By) -> Result<Reply, Stop> {
    let ranks = Bounds::read(by, arg(args, 2), arg(args, 3))?.ranks(&SortedSet::open(view, arg(args, 1))?)?;
    Ok(number(ranks.end - ranks.start))
}

pub(super) fn remove_range(args: &[Bytes], view: &mut View<'_>, by: By) -> Result<Reply, Stop> {
    let bounds = Bounds::read(by, arg(args, 2), arg(args, 3))?;
    let set = SortedSet::open(view, arg(args, 1))?;
    let ranks = bounds.ranks(&set)?;
    let event = match by {
        By::Rank => Event::ZRemRangeByRank,
        By::Score => Event::ZRemRangeByScore,
        By::Name => Event::ZRemRangeByLex,
    };
    set.cut(view, ranks.clone(), event)?;
    Ok(number(ranks.end - ranks.start))
}
