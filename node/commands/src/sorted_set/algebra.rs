//! Unions, intersections and differences of sorted sets and sets. The members of a set have the score 1.

use bytes::Bytes;
use caskade_kv::collection::{Collection, Kind, Tree};
use caskade_kv::{Event, PAGES_READ_BYTES_MAX, Reply, Stop, View};
use indexmap::IndexMap;

use super::change::store;
use super::members::{Scored, SortedSet, listed, sort};
use crate::arguments::counts::{SORT_WEIGHT, at_least};
use crate::arguments::{arg, check_count, integer, is, number, syntax_error};
use crate::collections::lookups::preloading;
use crate::double;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Operation {
    Union,
    Intersection,
    Difference,
}

/// The use of a command's result.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Output {
    Reply,
    Store,
    Count,
}

type Members<'i> = Box<dyn Iterator<Item = Result<Scored, Stop>> + 'i>;

enum Input<'a> {
    Sorted(SortedSet<'a>),
    Plain(Collection<'a>),
}

impl<'a> Input<'a> {
    fn open(view: &View<'a>, key: &Bytes) -> Result<Self, Stop> {
        match view.get(key)?.and_then(|entry| Kind::of(entry.user_flags)) {
            Some(Kind::Set) => view.open_or_create(key, Kind::Set).map(Self::Plain),
            _ => SortedSet::open(view, key).map(Self::Sorted),
        }
    }

    fn len(&self) -> u64 {
        match self {
            Self::Sorted(set) => set.len(),
            Self::Plain(set) => set.trees[0].len(),
        }
    }

    fn bytes(&self) -> u64 {
        match self {
            Self::Sorted(set) => set.bytes(),
            Self::Plain(set) => set.bytes(),
        }
    }

    fn members(&self) -> Members<'_> {
        match self {
            Self::Sorted(set) => Box::new(set.range(0..set.len())),
            Self::Plain(set) => Box::new(set.trees[0].map_iter().map(|item| Ok((item?.key, 1.0)))),
        }
    }

    fn map(&self) -> &Tree<'a> {
        match self {
            Self::Sorted(set) => set.index(),
            Self::Plain(set) => &set.trees[0],
        }
    }

    fn score(&self, member: &[u8]) -> Result<Option<f64>, Stop> {
        match self {
            Self::Sorted(set) => set.score(member),
            Self::Plain(set) => Ok(set.trees[0].map_get(member)?.map(|_| 1.0)),
        }
    }
}

/// An input and its weight.
type Weighted<'a> = (Input<'a>, f64);

/// Redis's result of `inf - inf` and of `0 * inf` is 0.
fn or_zero(score: f64) -> f64 {
    if score.is_nan() { 0.0 } else { score }
}

#[derive(Clone, Copy)]
struct Options {
    /// Joins a member's score so far with its next one.
    aggregate: fn(f64, f64) -> f64,
    /// Whether each score counts as 1, so that a member gets the sum of the weights of its inputs.
    counts: bool,
    with_scores: bool,
    /// The count at which ZINTERCARD stops.
    limit: Option<u64>,
}

impl Options {
    /// Returns the share of one input in a member's score.
    fn weighted(self, score: f64, weight: f64) -> f64 {
        if self.counts { weight } else { score * weight }
    }

    /// Reads the options, and sets the weights of the inputs.
    fn read(
        mut words: &[Bytes],
        inputs: &mut [Weighted<'_>],
        operation: Operation,
        output: Output,
    ) -> Result<Self, Stop> {
        let sum = |a: f64, b: f64| or_zero(a + b);
        let mut options = Self { aggregate: sum, counts: false, with_scores: false, limit: None };
        let has_scores = operation != Operation::Difference && output != Output::Count;
        loop {
            words = match words {
                [] => return Ok(options),
                [word, rest @ ..] if has_scores && is(word, "weights") => {
                    let (weights, rest) = rest.split_at_checked(inputs.len()).ok_or_else(syntax_error)?;
                    for ((_, weight), text) in inputs.iter_mut().zip(weights) {
                        *weight = double::parse(text).ok_or("ERR weight value is not a float")?;
                    }
                    rest
                }
                [word, name, rest @ ..] if has_scores && is(word, "aggregate") => {
                    options.counts = is(name, "count");
                    options.aggregate = match &name.to_ascii_lowercase()[..] {
                        b"sum" | b"count" => sum,
                        b"min" => |a, b| if b < a { b } else { a },
                        b"max" => |a, b| if b > a { b } else { a },
                        _ => return Err(syntax_error()),
                    };
                    rest
                }
                [word, rest @ ..] if output == Output::Reply && is(word, "withscores") => {
                    options.with_scores = true;
                    rest
                }
                [word, limit, rest @ ..] if output == Output::Count && is(word, "limit") => {
                    options.limit =
                        Some(at_least(0, limit, "ERR LIMIT can't be negative")?).filter(|n| *n > 0);
                    rest
                }
                _ => return Err(syntax_error()),
            };
        }
    }
}

pub(super) fn combine(
    args: &[Bytes],
    view: &mut View<'_>,
    operation: Operation,
    output: Output,
) -> Result<Reply, Stop> {
    let count_at = if output == Output::Store { 2 } else { 1 };
    let Ok(count @ 1..) = usize::try_from(integer(arg(args, count_at))?) else {
        let name = String::from_utf8_lossy(arg(args, 0));
        return Err(format!("ERR at least 1 input key is needed for '{name}' command").into());
    };
    let parts = args.get(count_at + 1..).and_then(|rest| rest.split_at_checked(count));
    let (keys, words) = parts.ok_or_else(syntax_error)?;
    let inputs = keys.iter().map(|key| Ok((Input::open(view, key)?, 1.0)));
    let mut inputs = inputs.collect::<Result<Vec<_>, Stop>>()?;
    let options = Options::read(words, &mut inputs, operation, output)?;
    if operation != Operation::Difference {
        // An intersection walks its smallest input. Sums are rounded in this order in Redis, too.
        inputs.sort_by_key(|(input, _)| input.len());
    }
    let walked = inputs.iter().take(if operation == Operation::Union { count } else { 1 });
    if options.limit.is_none() && walked.map(|(input, _)| input.bytes()).sum::<u64>() > PAGES_READ_BYTES_MAX {
        return Err(Stop::too_large());
    }
    if operation == Operation::Union {
        view.announce(inputs.iter().map(|(input, _)| input.len()).sum::<u64>().saturating_mul(SORT_WEIGHT))?;
    }
    let (result, event) = match operation {
        Operation::Union => (union(&inputs, options)?, Event::ZUnionStore),
        Operation::Intersection => (intersection(&inputs, options), Event::ZInterStore),
        Operation::Difference => (difference(&inputs), Event::ZDiffStore),
    };
    if output == Output::Count {
        let mut counted = result.take(options.limit.map_or(usize::MAX, |limit| limit as usize));
        return counted.try_fold(0, |count, member| member.map(|_| count + 1)).map(number);
    }
    let mut members = Vec::new();
    for member in result {
        members.push(member?);
        check_count(members.len() as u64)?;
    }
    sort(&mut members);
    match output {
        Output::Store => store(view, arg(args, 1), members, event),
        _ => Ok(listed(members, options.with_scores)),
    }
}

fn union(inputs: &[Weighted<'_>], options: Options) -> Result<Members<'static>, Stop> {
    inputs.iter().try_for_each(|(input, _)| check_count(input.len()))?;
    let mut scores = IndexMap::with_capacity(inputs.last().map_or(0, |(input, _)| input.len() as usize));
    for (input, weight) in inputs {
        for scored in input.members() {
            let (member, score) = scored?;
            let score = or_zero(options.weighted(score, *weight));
            let join = |joined: &mut f64| *joined = (options.aggregate)(*joined, score);
            scores.entry(member).and_modify(join).or_insert(score);
            check_count(scores.len() as u64)?;
        }
    }
    Ok(Box::new(scores.into_iter().map(Ok)))
}

/// Returns the members of the first input for which `score` returns one, given their own score with its
/// weight, and the other inputs.
fn filtered<'i>(
    inputs: &'i [Weighted<'_>],
    score: impl Fn(&[u8], (f64, f64), &[Weighted<'_>]) -> Result<Option<f64>, Stop> + 'i,
) -> Members<'i> {
    let [(first, weight), others @ ..] = inputs else { return Box::new(std::iter::empty()) };
    let judge = move |scored: Result<Scored, Stop>| {
        let (member, own) = scored?;
        Ok(score(&member, (own, *weight), others)?.map(|score| (member, score)))
    };
    let map = others.first().map(|(input, _)| input.map());
    Box::new(preloading(first.members(), |(member, _)| member, map).map(judge).filter_map(Result::transpose))
}

fn intersection<'i>(inputs: &'i [Weighted<'_>], options: Options) -> Members<'i> {
    filtered(inputs, move |member, (own, weight), others| {
        let mut joined = or_zero(options.weighted(own, weight));
        for (input, weight) in others {
            let Some(score) = input.score(member)? else { return Ok(None) };
            joined = (options.aggregate)(joined, options.weighted(score, *weight));
        }
        Ok(Some(joined))
    })
}

fn difference<'i>(inputs: &'i [Weighted<'_>]) -> Members<'i> {
    filtered(inputs, |member, (score, _), others| {
        for (input, _) in others {
            if input.score(member)?.is_some() {
                return Ok(None);
            }
        }
        Ok(Some(score))
    })
}
