//! The commands that wait for elements. Each function is one try, which is all that MULTI and scripts run.
//! The front end waits between tries as the command's [`Plan`] says.

use std::ops::Range;

use bytes::Bytes;
use caskade_kv::collection::name_of;
use caskade_kv::{Call, Function, RETURN_FUNCTION, Reply, Stop, View, Wanted, parse_integer};

use crate::arguments::{arg, is};
use crate::row::*;
use crate::{double, list, sorted_set, stream};

/// Name of the function that returns the last id of each of its streams. No client can name it.
const LAST_IDS: &str = "last ids of streams";
/// Name of XREAD after its first look at its keys.
const READ_AGAIN: &str = "xread again";
/// Name of XREADGROUP after its first try.
const READ_GROUP_AGAIN: &str = "xreadgroup again";
/// Name of the function that returns the time until XREADGROUP can claim an entry.
const NEXT_CLAIM: &str = "next claim of xreadgroup";

const TAKES: u32 = RW | ACCESS | DELETE;
const POPS: &[KeySpec] = &[many(1, -2, 1, TAKES)];
const MOVES: &[KeySpec] = &[one(1, TAKES), one(2, RW | INSERT)];
const POPS_SEVERAL: &[KeySpec] = &[counted(2, 1, TAKES)];

const fn of_lists(name: &'static str, arity: i32, flags: u32, keys: &'static [KeySpec]) -> Spec {
    spec(name, arity, "list", WRITE | BLOCKING | flags).on(keys).acl(acl::LIST | acl::BLOCKING)
}

const fn of_sorted_sets(name: &'static str, arity: i32, flags: u32, keys: &'static [KeySpec]) -> Spec {
    spec(name, arity, "sorted-set", WRITE | BLOCKING | flags).on(keys).acl(acl::SORTEDSET | acl::BLOCKING)
}

pub(crate) const COMMANDS: &[Command] = &[
    of_lists("blpop", -3, NOSCRIPT, POPS)
        .docs("key... timeout", "Pops from a list's head, blocking while all lists are empty.")
        .runs(|args, view| pop_first(args, view, "lpop")),
    of_lists("brpop", -3, NOSCRIPT, POPS)
        .docs("key... timeout", "Pops from a list's tail, blocking while all lists are empty.")
        .runs(|args, view| pop_first(args, view, "rpop")),
    of_lists("blmove", 6, DENYOOM | NOSCRIPT, MOVES)
        .docs(
            "source destination LEFT|RIGHT LEFT|RIGHT timeout",
            "Moves an element between lists, blocking while the source is empty.",
        )
        .runs(|args, view| transfer(args, view, "lmove")),
    of_lists("brpoplpush", 4, DENYOOM | NOSCRIPT, MOVES)
        .docs(
            "source destination timeout",
            "Moves the last element to the head of a list, blocking while the source is empty.",
        )
        .runs(|args, view| transfer(args, view, "rpoplpush")),
    of_lists("blmpop", -5, MOVABLEKEYS, POPS_SEVERAL)
        .docs(
            "timeout numkeys key... LEFT|RIGHT [COUNT n]",
            "Pops from the first list with elements, blocking while all are empty.",
        )
        .runs(|args, view| pop_several(args, view, "lmpop")),
    of_sorted_sets("bzpopmin", -3, NOSCRIPT | FAST, POPS)
        .docs("key... timeout", "Pops the lowest-scored member, blocking while all sets are empty.")
        .runs(|args, view| pop_first(args, view, "zpopmin")),
    of_sorted_sets("bzpopmax", -3, NOSCRIPT | FAST, POPS)
        .docs("key... timeout", "Pops the highest-scored member, blocking while all sets are empty.")
        .runs(|args, view| pop_first(args, view, "zpopmax")),
    of_sorted_sets("bzmpop", -5, MOVABLEKEYS, POPS_SEVERAL)
        .docs(
            "timeout numkeys key... MIN|MAX [COUNT n]",
            "Pops from the first sorted set with members, blocking while all are empty.",
        )
        .runs(|args, view| pop_several(args, view, "zmpop")),
];

/// The functions that only nodes call.
pub(crate) const FUNCTIONS: [(&str, Function); 5] = [
    (RETURN_FUNCTION, put_back),
    (LAST_IDS, stream::last_ids),
    (READ_AGAIN, stream::read_again),
    (READ_GROUP_AGAIN, stream::read_group_again),
    (NEXT_CLAIM, stream::next_claim),
];

/// Runs a command of lists or sorted sets; the first argument stands for its name.
fn run(name: &str, args: &[Bytes], view: &mut View<'_>) -> Result<Reply, Stop> {
    let command = list::COMMANDS.iter().chain(sorted_set::COMMANDS).find(|command| command.spec.name == name);
    (command.ok_or("ERR internal error: the command is unknown; nothing was changed")?.function)(args, view)
}

/// Parses a time-out in seconds, and returns it in milliseconds.
fn timeout_ms(text: &[u8]) -> Result<u64, Stop> {
    let ms = (double::parse(text).ok_or("ERR timeout is not a float or out of range")? * 1000.0).ceil();
    match ms {
        _ if ms < 0.0 => Err("ERR timeout is negative".into()),
        _ if ms >= i64::MAX as f64 => Err("ERR timeout is out of range".into()),
        _ => Ok(ms as u64),
    }
}

fn pop_first(args: &[Bytes], view: &mut View<'_>, pop: &str) -> Result<Reply, Stop> {
    let [name, keys @ .., timeout] = args else { return Ok(Reply::NullArray) };
    timeout_ms(timeout)?;
    for key in keys {
        let popped = match run(pop, &[name.clone(), key.clone()], view)? {
            Reply::Bulk(element) => vec![Reply::Bulk(element)],
            Reply::Array(scored) if !scored.is_empty() => scored,
            _ => continue,
        };
        return Ok(Reply::Array([vec![Reply::Bulk(name_of(key))], popped].concat()));
    }
    Ok(Reply::NullArray)
}

fn transfer(args: &[Bytes], view: &mut View<'_>, name: &str) -> Result<Reply, Stop> {
    let [others @ .., timeout] = args else { return Ok(Reply::Null) };
    // As in Redis, a wrong word is reported before a wrong time-out.
    if others.iter().skip(3).all(|side| is(side, "left") || is(side, "right")) {
        timeout_ms(timeout)?;
    }
    run(name, others, view)
}

fn pop_several(args: &[Bytes], view: &mut View<'_>, name: &str) -> Result<Reply, Stop> {
    if several(args).is_some() {
        timeout_ms(arg(args, 1))?;
    }
    run(name, args.get(1..).unwrap_or_default(), view)
}

/// Returns the places of the keys of BLMPOP or BZMPOP, and the command that undoes it; `None` if the
/// arguments after the time-out are wrong.
fn several(args: &[Bytes]) -> Option<(Range<usize>, &'static str)> {
    let positive = |text: &Bytes| usize::try_from(parse_integer(text)?).ok().filter(|count| *count > 0);
    let keys = 3..positive(arg(args, 2))?.checked_add(3)?;
    let side = match args.get(keys.end..)? {
        [side] => side,
        [side, word, count] if is(word, "count") && positive(count).is_some() => side,
        _ => return None,
    };
    let sides = match &arg(args, 0)[..] {
        b"blmpop" => [("left", "lpush"), ("right", "rpush")],
        _ => [("min", "zadd"), ("max", "zadd")],
    };
    sides.into_iter().find(|(name, _)| is(side, name)).map(|(_, undo)| (keys, undo))
}

/// Adds popped elements again, where they were. A member that has a new score keeps it.
fn put_back(args: &[Bytes], view: &mut View<'_>) -> Result<Reply, Stop> {
    let [_, key, command, texts @ ..] = args else { return Ok(Reply::Null) };
    let keeps = (command == "zadd").then(|| Bytes::from_static(b"nx"));
    let words = [command.clone(), key.clone()].into_iter().chain(keeps).chain(texts.iter().rev().cloned());
    run(&String::from_utf8_lossy(command), &Vec::from_iter(words), view)
}

/// The way in which a command waits.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Plan {
    /// Longest wait; 0: none.
    pub timeout_ms: u64,
    /// The change that it waits for.
    pub wanted: Wanted,
    /// Places of the keys that it waits for, among its arguments.
    pub awaited: Range<usize>,
    /// Of a command that takes elements from one of these keys to its client: the command that adds them
    /// again.
    pub undo: Option<&'static str>,
}

impl Plan {
    /// Returns the plan of a call; `None` if it does not wait, or its function reports wrong arguments.
    pub fn of(Call { args, key_places, .. }: &Call) -> Option<Self> {
        let (name, last) = (&arg(args, 0)[..], args.len().checked_sub(1)?);
        let (timeout, awaited, undo) = match name {
            b"blpop" => (last, 1..last, Some("lpush")),
            b"brpop" => (last, 1..last, Some("rpush")),
            b"bzpopmin" | b"bzpopmax" => (last, 1..last, Some("zadd")),
            b"blmove" | b"brpoplpush" => (last, 1..2, None),
            b"blmpop" | b"bzmpop" => several(args).map(|(keys, undo)| (1, keys, Some(undo)))?,
            _ => {
                let (timeout_ms, wanted) = stream::waits(args, name == b"xreadgroup")?;
                let first = *key_places.first()? as usize;
                return Some(Self {
                    timeout_ms,
                    wanted,
                    awaited: first..first + key_places.len(),
                    undo: None,
                });
            }
        };
        let wanted = if undo == Some("zadd") { Wanted::SortedSet } else { Wanted::List };
        Some(Self { timeout_ms: timeout_ms(arg(args, timeout)).ok()?, wanted, awaited, undo })
    }

    /// Returns the pop as one of this key alone.
    pub fn only(&self, call: &Call, key: &Bytes) -> Call {
        let mut args = call.args.clone();
        args.splice(self.awaited.clone(), [key.clone()]);
        if let (3, Some(count)) = (self.awaited.start, args.get_mut(2)) {
            *count = "1".into();
        }
        Call { args, key_places: vec![self.awaited.start as u32], ..*call }
    }

    /// Returns the call that finds the ids for which `$` stands, if an argument is one.
    pub fn last_ids(&self, call: &Call) -> Option<Call> {
        let has_any = call.args.iter().skip(self.awaited.end).any(|id| id == "$");
        let keys = call.keys().filter(|_| has_any && self.wanted == Wanted::Entries).cloned();
        let args: Vec<Bytes> = [LAST_IDS.into()].into_iter().chain(keys).collect();
        (args.len() > 1).then(|| Call { key_places: (1..args.len() as u32).collect(), args, ..*call })
    }

    /// Returns, for an XREADGROUP with CLAIM, its least idle time and a read that replies the time until it
    /// finds such an entry. Both are in milliseconds; the reply is null if no entry is pending.
    pub fn next_claim(&self, call: &Call) -> Option<(u64, Call)> {
        let idle_ms = stream::claims(&call.args).filter(|_| matches!(self.wanted, Wanted::Group(_)))?;
        let mut read = Call { writes: false, ..call.clone() };
        *read.args.first_mut()? = NEXT_CLAIM.into();
        Some((idle_ms, read))
    }

    /// Replaces each `$` by the id that the call of [`Plan::last_ids`] has replied.
    pub fn fix_ids(&self, call: &mut Call, ids: &[Reply]) {
        for (text, id) in call.args.iter_mut().skip(self.awaited.end).zip(ids) {
            if let (b"$", Reply::Bulk(id)) = (&text[..], id) {
                text.clone_from(id);
            }
        }
        self.try_again(call);
    }

    /// Makes a call fit for the tries after its first: one that finds nothing must not change its key, or it
    /// would wake itself, and a reader waits on while its key has another type.
    pub fn try_again(&self, call: &mut Call) {
        match (&self.wanted, call.args.first_mut()) {
            (Wanted::Group(_), Some(name)) => *name = READ_GROUP_AGAIN.into(),
            (Wanted::Entries, Some(name)) => *name = READ_AGAIN.into(),
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::Store;

    fn call(line: &str) -> Call {
        let args: Vec<Bytes> = line.split(' ').map(|word| word.to_owned().into()).collect();
        crate::all().find(|command| args[0] == command.spec.name).unwrap().spec.call(args)
    }

    #[test]
    fn try_takes_from_the_first_key_that_has_elements() {
        let mut store = Store::default();
        store.run("rpush b 1 2 3");
        store.run("zadd z 1 x 2 y");
        for (line, reply) in [
            ("blpop a b 0", "[b 1]"),
            ("brpop a b 0.5", "[b 3]"),
            ("blmove b c left left 0", "2"),
            ("blpop a b 0", "nil"),
            ("bzpopmax a z 0", "[z y 2]"),
            ("bzmpop 0 2 a z min count 5", "[z [[x 1]]]"),
            ("blpop c -1", "-ERR timeout is negative"),
            ("blmpop x 1 c up", "-ERR syntax error"),
            ("blmpop x 1 c left", "-ERR timeout is not a float or out of range"),
        ] {
            assert_eq!(store.show(line), reply, "{line}");
        }
    }

    #[test]
    fn elements_of_each_pop_return_to_their_places() {
        let pops = ["blpop k 0", "brpop k 0", "blmpop 0 1 k left count 2", "blmpop 0 1 k right count 9"];
        let of_lists = pops.map(|pop| ("rpush k a b c", pop, "lrange k 0 -1"));
        let of_sets = ["bzpopmin k 0", "bzmpop 0 1 k max count 2"]
            .map(|pop| ("zadd k 0.1 a 2 b inf c", pop, "zrange k 0 -1 withscores"));
        for (fill, pop, read) in of_lists.into_iter().chain(of_sets) {
            let mut store = Store::default();
            store.run(fill);
            let (before, popped) = (store.show(read), store.show(pop).replace(['[', ']'], ""));
            let first = [RETURN_FUNCTION, "k", Plan::of(&call(pop)).unwrap().undo.unwrap()];
            let args = first.into_iter().chain(popped.split(' ').skip(1)).map(|word| word.to_owned().into());
            store.run_call(Call {
                args: args.collect(),
                key_places: vec![1],
                writes: true,
                ..Call::default()
            });
            assert_eq!(store.show(read), before, "{pop}");
        }
    }

    #[test]
    fn only_commands_that_wait_have_a_plan() {
        for line in ["xread streams a 0", "blpop a x", "blmpop 0 2 a left", "xread block -1 streams a 0"] {
            assert_eq!(Plan::of(&call(line)), None, "{line}");
        }
        let several = call("blmpop 0.0001 2 a b left");
        let plan = Plan::of(&several).unwrap();
        assert_eq!((plan.timeout_ms, plan.only(&several, &"b".into())), (1, call("blmpop 0.0001 1 b left")));
    }

    #[test]
    fn waiting_reader_passes_over_a_key_that_has_another_type() {
        let mut store = Store::default();
        let mut read = call("xread block 0 streams s t 0 0");
        store.run("rpush s a");
        assert!(store.show("xread streams s t 0 0").starts_with("-WRONGTYPE"));
        Plan::of(&read).unwrap().try_again(&mut read);
        assert_eq!(store.run_call(read.clone()), Some(Reply::NullArray));
        store.run("xadd t 1-1 f v");
        assert_eq!(store.run_call(read), store.run_call(call("xread streams t 0")));
    }

    #[test]
    fn later_tries_of_streams_keep_their_ids_and_write_nothing() {
        let mut store = Store::default();
        store.run("xadd s 5-1 f v");
        store.run("xgroup create s g $");
        let mut read = call("xread block 0 streams s t $ $");
        let plan = Plan::of(&read).unwrap();
        let Some(Reply::Array(ids)) = store.run_call(plan.last_ids(&read).unwrap()) else { panic!("no ids") };
        plan.fix_ids(&mut read, &ids);
        let mut expected = call("xread block 0 streams s t 5-1 0-0");
        expected.args[0] = READ_AGAIN.into();
        assert_eq!(read, expected);
        let mut read = call("xreadgroup group g c block 0 streams s >");
        Plan::of(&read).unwrap().try_again(&mut read);
        assert_eq!((store.run_call(read), store.written_bytes), (Some(Reply::NullArray), 0));
    }
}
