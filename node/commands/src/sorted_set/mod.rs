//! The commands on sorted sets: their rows, and those that read single members.

mod algebra;
mod change;
mod members;
mod range;
#[cfg(test)]
mod tests;

use bytes::Bytes;
use caskade_kv::{Reply, Stop, View};

use self::algebra::{Operation, Output, combine};
pub(crate) use self::change::{AddOptions, add_all, store};
use self::members::{Order, listed};
pub(crate) use self::members::{SortedSet, add, elements, members_in};
use self::range::{By, count, range, range_store, remove_range};
use crate::arguments::{arg, is, number, syntax_error, wrong_arity};
use crate::collections::{pick, scan};
use crate::double;
use crate::row::*;

const READ: &[KeySpec] = &[one(1, RO | ACCESS)];
const REMOVE: &[KeySpec] = &[one(1, RW | DELETE)];
const POP: &[KeySpec] = &[one(1, RW | ACCESS | DELETE)];
const COMBINE: &[KeySpec] = &[counted(1, 1, RO | ACCESS)];
const COMBINE_INTO: &[KeySpec] = &[one(1, OW | UPDATE), counted(2, 1, RO | ACCESS)];

const fn row(name: &'static str, arity: i32, flags: u32, keys: &'static [KeySpec]) -> Spec {
    spec(name, arity, "sorted-set", flags).on(keys).acl(acl::SORTEDSET)
}

pub(crate) const COMMANDS: &[Command] = &[
    row("zadd", -4, WRITE | DENYOOM | FAST, &[one(1, RW | UPDATE)])
        .docs("key [NX|XX] [GT|LT] [CH] [INCR] (score member)...", "Sets the scores of members.")
        .runs(|args, view| change::zadd(args, view, false)),
    row("zcard", 2, READONLY | FAST, &[one(1, RO)]).docs("key", "Counts the members.").runs(zcard),
    row("zcount", 4, READONLY | FAST, READ)
        .docs("key min max", "Counts the members between two scores.")
        .runs(|args, view| count(args, view, By::Score)),
    row("zdiff", -3, READONLY | MOVABLEKEYS, COMBINE)
        .docs("numkeys key... [WITHSCORES]", "Returns the difference of sorted sets.")
        .runs(|args, view| combine(args, view, Operation::Difference, Output::Reply)),
    row("zdiffstore", -4, WRITE | DENYOOM | MOVABLEKEYS, COMBINE_INTO)
        .docs("destination numkeys key...", "Stores the difference of sorted sets.")
        .runs(|args, view| combine(args, view, Operation::Difference, Output::Store)),
    row("zincrby", 4, WRITE | DENYOOM | FAST, &[one(1, RW | ACCESS | UPDATE)])
        .docs("key increment member", "Adds to the score of a member.")
        .runs(|args, view| change::zadd(args, view, true)),
    row("zinter", -3, READONLY | MOVABLEKEYS, COMBINE)
        .docs(
            "numkeys key... [WEIGHTS weight...] [AGGREGATE SUM|MIN|MAX|COUNT] [WITHSCORES]",
            "Returns the intersection of sorted sets.",
        )
        .runs(|args, view| combine(args, view, Operation::Intersection, Output::Reply)),
    row("zintercard", -3, READONLY | MOVABLEKEYS, COMBINE)
        .docs("numkeys key... [LIMIT n]", "Counts the members that all sorted sets have.")
        .runs(|args, view| combine(args, view, Operation::Intersection, Output::Count)),
    row("zinterstore", -4, WRITE | DENYOOM | MOVABLEKEYS, COMBINE_INTO)
        .docs(
            "destination numkeys key... [WEIGHTS weight...] [AGGREGATE SUM|MIN|MAX|COUNT]",
            "Stores the intersection of sorted sets.",
        )
        .runs(|args, view| combine(args, view, Operation::Intersection, Output::Store)),
    row("zlexcount", 4, READONLY | FAST, READ)
        .docs("key min max", "Counts the members between two names.")
        .runs(|args, view| count(args, view, By::Name)),
    row("zmpop", -4, WRITE | MOVABLEKEYS, &[counted(1, 1, RW | ACCESS | DELETE)])
        .docs("numkeys key... MIN|MAX [COUNT n]", "Pops from the first key with members.")
        .runs(change::zmpop),
    row("zmscore", -3, READONLY | FAST, READ)
        .docs("key member...", "Returns the scores of members.")
        .runs(zmscore),
    row("zpopmax", -2, WRITE | FAST, POP)
        .docs("key [count]", "Pops the highest-scored members.")
        .runs(|args, view| change::zpop(args, view, Order::Descending)),
    row("zpopmin", -2, WRITE | FAST, POP)
        .docs("key [count]", "Pops the lowest-scored members.")
        .runs(|args, view| change::zpop(args, view, Order::Ascending)),
    row("zrandmember", -2, READONLY, READ)
        .tips(&[VARYING])
        .docs("key [count [WITHSCORES]]", "Returns random members.")
        .runs(zrandmember),
    row("zrange", -4, READONLY, READ)
        .docs(
            "key start stop [BYSCORE|BYLEX] [REV] [LIMIT offset count] [WITHSCORES]",
            "Returns the members in a range of ranks, scores or names.",
        )
        .runs(|args, view| range(args, view, None)),
    row("zrangebylex", -4, READONLY, READ)
        .docs("key min max [LIMIT offset count]", "Returns the members between two names.")
        .runs(|args, view| range(args, view, Some((By::Name, Order::Ascending)))),
    row("zrangebyscore", -4, READONLY, READ)
        .docs("key min max [WITHSCORES] [LIMIT offset count]", "Returns the members between two scores.")
        .runs(|args, view| range(args, view, Some((By::Score, Order::Ascending)))),
    row("zrangestore", -5, WRITE | DENYOOM, &[one(1, OW | UPDATE), one(2, RO | ACCESS)])
        .docs(
            "destination key start stop [BYSCORE|BYLEX] [REV] [LIMIT offset count]",
            "Stores the members in a range of ranks, scores or names.",
        )
        .runs(range_store),
    row("zrank", -3, READONLY | FAST, READ)
        .docs("key member [WITHSCORE]", "Returns the rank of a member, counted from the lowest score.")
        .runs(|args, view| zrank(args, view, Order::Ascending)),
    row("zrem", -3, WRITE | FAST, REMOVE).docs("key member...", "Removes members.").runs(change::zrem),
    row("zremrangebylex", 4, WRITE, REMOVE)
        .docs("key min max", "Removes the members between two names.")
        .runs(|args, view| remove_range(args, view, By::Name)),
    row("zremrangebyrank", 4, WRITE, REMOVE)
        .docs("key start stop", "Removes the members between two ranks.")
        .runs(|args, view| remove_range(args, view, By::Rank)),
    row("zremrangebyscore", 4, WRITE, REMOVE)
        .docs("key min max", "Removes the members between two scores.")
        .runs(|args, view| remove_range(args, view, By::Score)),
    row("zrevrange", -4, READONLY, READ)
        .docs("key start stop [WITHSCORES]", "Returns the members between two ranks, highest score first.")
        .runs(|args, view| range(args, view, Some((By::Rank, Order::Descending)))),
    row("zrevrangebylex", -4, READONLY, READ)
        .docs("key max min [LIMIT offset count]", "Returns the members between two names, in reverse order.")
        .runs(|args, view| range(args, view, Some((By::Name, Order::Descending)))),
    row("zrevrangebyscore", -4, READONLY, READ)
        .docs(
            "key max min [WITHSCORES] [LIMIT offset count]",
            "Returns the members between two scores, highest first.",
        )
        .runs(|args, view| range(args, view, Some((By::Score, Order::Descending)))),
    row("zrevrank", -3, READONLY | FAST, READ)
        .docs("key member [WITHSCORE]", "Returns the rank of a member, counted from the highest score.")
        .runs(|args, view| zrank(args, view, Order::Descending)),
    row("zscan", -3, READONLY, READ)
        .tips(&[VARYING])
        .docs("key cursor [MATCH pattern] [COUNT n]", "Returns members, a page at a time.")
        .runs(zscan),
    row("zscore", 3, READONLY | FAST, READ).docs("key member", "Reads one member's score.").runs(zscore),
    row("zunion", -3, READONLY | MOVABLEKEYS, COMBINE)
        .docs(
            "numkeys key... [WEIGHTS weight...] [AGGREGATE SUM|MIN|MAX|COUNT] [WITHSCORES]",
            "Returns the union of sorted sets.",
        )
        .runs(|args, view| combine(args, view, Operation::Union, Output::Reply)),
    row("zunionstore", -4, WRITE | DENYOOM | MOVABLEKEYS, COMBINE_INTO)
        .docs(
            "destination numkeys key... [WEIGHTS weight...] [AGGREGATE SUM|MIN|MAX|COUNT]",
            "Stores the union of sorted sets.",
        )
        .runs(|args, view| combine(args, view, Operation::Union, Output::Store)),
];

fn zcard(args: &[Bytes], view: &mut View<'_>) -> Result<Reply, Stop> {
    Ok(number(SortedSet::open(view, arg(args, 1))?.len()))
}

fn zscore(args: &[Bytes], view: &mut View<'_>) -> Result<Reply, Stop> {
    Ok(SortedSet::open(view, arg(args, 1))?.score(arg(args, 2))?.map_or(Reply::Null, double::reply))
}

fn zmscore(args: &[Bytes], view: &mut View<'_>) -> Result<Reply, Stop> {
    let set = SortedSet::open(view, arg(args, 1))?;
    set.index().map_preload(args.iter().skip(2))?;
    let scores = args.iter().skip(2).map(|member| Ok(set.score(member)?.map_or(Reply::Null, double::reply)));
    scores.collect::<Result<_, _>>().map(Reply::Array)
}

fn zrank(args: &[Bytes], view: &mut View<'_>, order: Order) -> Result<Reply, Stop> {
    let with_score = match args {
        [_, _, _] => false,
        [_, _, _, option] if is(option, "withscore") => true,
        [_, _, _, _] => return Err(syntax_error()),
        _ => return Err(wrong_arity(&String::from_utf8_lossy(arg(args, 0)))),
    };
    let (set, member) = (SortedSet::open(view, arg(args, 1))?, arg(args, 2));
    let Some(score) = set.score(member)? else {
        return Ok(if with_score { Reply::NullArray } else { Reply::Null });
    };
    let rank = set.rank(score, member)?;
    let rank = number(order.ascending(rank..rank + 1, 0..set.len()).start);
    Ok(if with_score { Reply::Array(vec![rank, double::reply(score)]) } else { rank })
}

fn zrandmember(args: &[Bytes], view: &mut View<'_>) -> Result<Reply, Stop> {
    let count = pick::count_with(args, "withscores")?;
    let set = SortedSet::open(view, arg(args, 1))?;
    let Some((count, with_scores)) = count else {
        let picked = set.at(view.random_below(set.len()))?;
        return Ok(picked.map_or(Reply::Null, |(member, _)| Reply::Bulk(member)));
    };
    let members = match u64::try_from(count) {
        Ok(count) if count >= set.len() => set.read(0..set.len(), Order::Descending)?,
        _ => set.at_each(&pick::random_ranks(view, set.len(), count)?)?,
    };
    Ok(listed(members, with_scores))
}

fn zscan(args: &[Bytes], view: &mut View<'_>) -> Result<Reply, Stop> {
    let cursor = scan::cursor(arg(args, 2))?;
    let set = SortedSet::open(view, arg(args, 1))?;
    if set.len() == 0 {
        return Ok(scan::reply(0, []));
    }
    let (next, members) =
        set.scan(cursor, &scan::Options::read(args.get(3..).unwrap_or_default(), false)?)?;
    Ok(scan::reply(
        next,
        members.into_iter().flat_map(|(member, score)| [member, double::print(score).into()]),
    ))
}
