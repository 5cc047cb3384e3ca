//! The commands of the clients of collections: their choice, their form for a node, and the meaning of their
//! replies. Elements are numbers, so that one model serves all types.

use bytes::Bytes;
use caskade_kv::collection::Kind;
use caskade_kv::{
    Action, Condition, Deadline, Entry, ExpireCondition, ExpiryPolicy, Fresh, Operation, Outcome, Reply,
    Step, Tuning,
};
use rand::RngExt;
use rand::rngs::StdRng;

/// Number of the keys of a group. The first two are of one partition.
pub(super) const KEYS: usize = 4;
/// Number of the names that the elements of a hash, a set or a sorted set have.
const NAMES: u64 = 96;
/// Number of the names of the fields that expire, so that commands meet them often.
const EXPIRING_NAMES: u64 = 12;
/// Number of the values and scores.
const VALUES: u64 = 1_000;
/// Longest lifetime of a key or a field, in milliseconds.
const LIFE_MS_MAX: u64 = 2_500;

/// Bytes of a word of a string.
pub(super) const WORD_LEN: usize = 8;

/// The numbers in a reply; `None`: the key has another type.
pub(super) type Seen = Option<Vec<u64>>;

/// Name and value of an element. Only fields and scored members have a value.
pub(super) type Element = (u64, u64);

/// A command on the keys of a group, which it names by their indices.
#[derive(Clone, Debug)]
pub(super) enum Command {
    /// Adds elements; to a list at its end. A stream takes one.
    Add(usize, Vec<Element>),
    /// Adds elements at the front of a list.
    Prepend(usize, Vec<Element>),
    /// Removes the elements with these names; as many from the front of a list.
    Remove(usize, Vec<u64>),
    /// Keeps the last elements of a list or a stream, or removes the first of a sorted set: up to this rank.
    Trim(usize, usize),
    /// Moves the first element of a list to the end of another one, or this member to another set.
    Move {
        from: usize,
        to: usize,
        name: u64,
    },
    /// Stores the union of two sets or sorted sets in the second one.
    Unite {
        from: usize,
        to: usize,
    },
    /// Reads all elements.
    Read(usize),
    /// Sets the deadline of a field, in milliseconds of cluster time.
    ExpireField(usize, u64, u64),
    /// RENAME, or COPY with REPLACE.
    Give {
        from: usize,
        to: usize,
        remove: bool,
    },
    /// Replaces the key by a collection that is built in a stage.
    Load(usize, Vec<Element>),
    Delete(usize),
    /// Replaces the key by a string.
    Set(usize),
    /// Sets the deadline of the key, in milliseconds of cluster time.
    Expire(usize, u64),
    Persist(usize),
    /// Adds words at the end of a string.
    Append(usize, Vec<Element>),
    /// Overwrites words from this place on. A gap has words of zeros.
    Overwrite(usize, usize, Vec<Element>),
    /// Reads all words, or those from a first to a last place.
    Get(usize, Option<(usize, usize)>),
}

/// Draws the commands of one client.
pub(super) struct Chooser {
    pub(super) rng: StdRng,
    pub(super) kind: Kind,
    pub(super) is_string: bool,
    /// Number of the elements of lists and streams so far: each has a name of its own.
    pub(super) named: u64,
}

impl Chooser {
    /// Returns elements with different names.
    pub(super) fn elements(&mut self, count: u64) -> Vec<Element> {
        let first = self.rng.random_range(0..NAMES);
        let element = |index| match self.kind {
            Kind::List | Kind::Stream => (self.named + index, 0),
            Kind::Set => ((first + index) % NAMES, 0),
            Kind::Hash | Kind::SortedSet => ((first + index) % NAMES, self.rng.random_range(0..VALUES)),
        };
        let elements = (0..count.min(NAMES)).map(element).collect();
        self.named += count;
        elements
    }

    /// Returns the commands of one transaction; mostly one.
    pub(super) fn transaction(&mut self, key: usize, now_ms: u64) -> Vec<Command> {
        let at_ms = now_ms + self.rng.random_range(0..LIFE_MS_MAX);
        match self.rng.random_range(0..40) {
            0 if !self.is_string => vec![Command::Load(key, self.elements(40))],
            1 | 2 => vec![Command::Expire(key, at_ms)],
            3..6 => vec![Command::Persist(key)],
            6..9 => self.add(key, 40),
            9..15 => {
                let other = self.rng.random_range(0..KEYS);
                [key, other, key].into_iter().map(|key| self.command(key, at_ms)).collect()
            }
            _ => vec![self.command(key, at_ms)],
        }
    }

    /// Returns the commands that add so many elements.
    pub(super) fn add(&mut self, key: usize, count: u64) -> Vec<Command> {
        let elements = self.elements(count);
        if self.is_string { vec![Command::Append(key, elements)] } else { adding(self.kind, key, &elements) }
    }

    fn command(&mut self, key: usize, at_ms: u64) -> Command {
        let (from, to) = (key, (key + self.rng.random_range(1..KEYS)) % KEYS);
        let (name, count) = (self.rng.random_range(0..NAMES), self.rng.random_range(1..6));
        match (self.rng.random_range(0..40), self.kind) {
            (choice @ (0 | 7..), _) if self.is_string => {
                let place = name as usize / 2;
                match choice {
                    ..10 => Command::Delete(key),
                    10..13 => Command::Expire(key, at_ms),
                    13..20 => Command::Get(key, None),
                    20..24 => Command::Get(key, Some((place, place + count as usize))),
                    24..32 => Command::Overwrite(key, place, self.elements(count * count)),
                    _ => Command::Append(key, self.elements(count)),
                }
            }
            (0, _) => Command::Set(key),
            (1 | 2, _) => Command::Delete(key),
            (3..7, _) => Command::Give { from, to, remove: self.rng.random() },
            (7..10, Kind::List | Kind::SortedSet | Kind::Stream) => Command::Trim(key, name as usize / 2),
            (7..15, Kind::Hash) => Command::ExpireField(key, name % EXPIRING_NAMES, at_ms),
            (10..14, Kind::List | Kind::Set) => Command::Move { from, to, name },
            (14 | 15, Kind::Set | Kind::SortedSet) => Command::Unite { from, to },
            (14..18, Kind::List) => Command::Prepend(key, self.elements(count)),
            (..28, _) => Command::Read(key),
            (_, Kind::Stream) => Command::Add(key, self.elements(1)),
            (28..33, _) => Command::Remove(key, (name..name + 2 * count).collect()),
            _ => Command::Add(key, self.elements(count)),
        }
    }
}

/// Returns the commands that add these elements.
pub(super) fn adding(kind: Kind, key: usize, elements: &[Element]) -> Vec<Command> {
    let each = if kind == Kind::Stream { 1 } else { elements.len() };
    elements.chunks(each).map(|elements| Command::Add(key, elements.to_vec())).collect()
}

/// Returns the settings that make a deep tree of every collection.
pub(super) fn tuning() -> Tuning {
    Tuning { page_bytes: 64, ..Tuning::default() }
}

/// Returns the bytes of a name, which sort as the numbers do. Some are longer than a page.
fn text(name: u64) -> String {
    format!("{name:06}{}", ".".repeat(if name.is_multiple_of(16) { 100 } else { 0 }))
}

fn string_of(words: &[Element]) -> Bytes {
    words.iter().flat_map(|(name, _)| name.to_le_bytes()).collect()
}

fn words_of(kind: Kind, elements: &[Element]) -> String {
    let words = |&(name, value): &Element| match kind {
        Kind::List | Kind::Set => text(name),
        Kind::Hash | Kind::Stream => format!("{} {value}", text(name)),
        Kind::SortedSet => format!("{value} {}", text(name)),
    };
    elements.iter().map(words).collect::<Vec<_>>().join(" ")
}

impl Command {
    /// Returns its keys.
    pub(super) fn keys(&self) -> Vec<usize> {
        match *self {
            Self::Move { from, to, .. } | Self::Unite { from, to } | Self::Give { from, to, .. } => {
                vec![from, to]
            }
            Self::Add(key, _)
            | Self::Prepend(key, _)
            | Self::Remove(key, _)
            | Self::Trim(key, _)
            | Self::Read(key)
            | Self::ExpireField(key, ..)
            | Self::Load(key, _)
            | Self::Delete(key)
            | Self::Set(key)
            | Self::Expire(key, _)
            | Self::Append(key, _)
            | Self::Overwrite(key, ..)
            | Self::Get(key, _)
            | Self::Persist(key) => vec![key],
        }
    }

    /// Returns its words; `None` if it is a command for keys of every type.
    pub(super) fn line(&self, kind: Kind, keys: &[String; KEYS]) -> Option<String> {
        let key = &keys[self.keys()[0]];
        let of_kind = |names: [&'static str; 5]| names[kind as usize - 1];
        Some(match (self, kind) {
            (Self::Add(_, elements), Kind::Stream) => format!("xadd {key} * {}", words_of(kind, elements)),
            (Self::Add(_, elements), _) => {
                let name = of_kind(["rpush", "sadd", "zadd", "hset", ""]);
                format!("{name} {key} {}", words_of(kind, elements))
            }
            (Self::Prepend(_, elements), _) => format!("lpush {key} {}", words_of(kind, elements)),
            (Self::Remove(_, names), Kind::List) => format!("lpop {key} {}", names.len()),
            (Self::Remove(_, names), _) => {
                let names = names.iter().copied().map(text).collect::<Vec<_>>().join(" ");
                format!("{} {key} {names}", of_kind(["", "srem", "zrem", "hdel", ""]))
            }
            (Self::Trim(_, count), Kind::List) => format!("ltrim {key} -{} -1", count + 1),
            (Self::Trim(_, count), Kind::Stream) => format!("xtrim {key} maxlen {}", count + 1),
            (Self::Trim(_, count), _) => format!("zremrangebyrank {key} 0 {count}"),
            (Self::Move { to, .. }, Kind::List) => format!("lmove {key} {} left right", keys[*to]),
            (Self::Move { to, name, .. }, _) => format!("smove {key} {} {}", keys[*to], text(*name)),
            (Self::Unite { to, .. }, Kind::Set) => format!("sunionstore {0} {0} {key}", keys[*to]),
            (Self::Unite { to, .. }, _) => format!("zunionstore {0} 2 {0} {key} aggregate max", keys[*to]),
            (Self::Read(_), _) => {
                let name = of_kind(["lrange", "smembers", "zrange", "hgetall", "xrange"]);
                format!("{name} {key}{}", of_kind([" 0 -1", "", " 0 -1 withscores", "", " - +"]))
            }
            (Self::ExpireField(_, name, at_ms), _) => {
                format!("hpexpireat {key} {at_ms} fields 1 {}", text(*name))
            }
            _ => return None,
        })
    }

    /// Returns its step. `now_ms`: the time that a call is given, as by a script.
    pub(super) fn step(&self, kind: Kind, keys: &[String; KEYS], now_ms: Option<u64>) -> Option<Step> {
        let key = |index: usize| Bytes::from(keys[index].clone());
        let action = match *self {
            Self::Give { from, to, remove } => {
                return Some(Step::Give { from: key(from), to: key(to), remove, replace: true });
            }
            Self::Delete(_) => Action::Delete,
            Self::Append(_, ref words) => Action::Extend {
                value: string_of(words),
                before: false,
                fresh: Some(Fresh { user_flags: 0, expiry: ExpiryPolicy::Clear }),
            },
            Self::Overwrite(_, place, ref words) => {
                Action::SetRange { offset: (place * WORD_LEN) as u64, value: string_of(words) }
            }
            Self::Get(_, None) => Action::Read,
            Self::Get(_, Some((first, last))) => {
                Action::ReadRange((first * WORD_LEN) as i64, ((last + 1) * WORD_LEN - 1) as i64)
            }
            Self::Persist(_) => Action::Persist,
            Self::Expire(_, at_ms) => Action::Expire(Deadline::At(at_ms), ExpireCondition::Always),
            Self::Set(_) => Action::Set {
                value: "text".into(),
                user_flags: 0,
                expiry: ExpiryPolicy::Clear,
                condition: Condition::Always,
                return_old: false,
            },
            _ => {
                let args: Vec<Bytes> =
                    self.line(kind, keys)?.split(' ').map(|word| word.to_owned().into()).collect();
                let command = caskade_commands::all().find(|command| command.spec.name == args[0])?;
                let mut call = command.spec.call(args);
                (call.tuning, call.now_ms) = (tuning(), now_ms);
                return Some(call.into());
            }
        };
        Some(Step::One(Operation { key: key(self.keys()[0]), action }))
    }

    /// Returns the numbers of its outcome in the order of the model, and the ids of entries by their names.
    ///
    /// # Errors
    /// The command cannot have this outcome.
    pub(super) fn seen(&self, kind: Kind, outcome: &Outcome) -> Result<(Seen, Vec<(u64, Element)>), String> {
        let (mut numbers, mut ids) = (Vec::new(), Vec::new());
        match outcome {
            Outcome::Reply(Reply::Error(text)) if text.starts_with(b"WRONGTYPE") => return Ok((None, ids)),
            Outcome::Reply(reply) => flatten(reply, &mut numbers).ok_or_else(|| format!("{reply:?}"))?,
            Outcome::Changed(changed) => numbers.push((*changed).into()),
            Outcome::Integer(number) => numbers.push(number.cast_unsigned()),
            Outcome::Absent => numbers.push(0),
            Outcome::Set { .. } | Outcome::Entry(None) | Outcome::Value(None) => {}
            Outcome::Wrote { len, .. } => numbers.push(*len),
            Outcome::Entry(Some(Entry { value, .. })) | Outcome::Value(Some(value))
                if let (words, []) = value.as_chunks() =>
            {
                numbers.extend(words.iter().copied().map(u64::from_le_bytes))
            }
            _ => return Err(format!("{outcome:?}")),
        }
        match (self, kind) {
            (Self::Read(_), Kind::Set) => numbers.sort_unstable(),
            (Self::Read(_), Kind::Hash) => numbers.as_chunks_mut::<2>().0.sort_unstable(),
            (Self::Read(_), Kind::Stream) => {
                let entry = |&[ms, sequence, name, _]: &[u64; 4]| (name, (ms, sequence));
                ids = numbers.as_chunks().0.iter().map(entry).collect();
                numbers = ids.iter().map(|(name, _)| *name).collect();
            }
            (Self::Add(_, elements), Kind::Stream) => {
                let [ms, sequence] = numbers[..] else { return Err(format!("{outcome:?}")) };
                (ids, numbers) = (vec![(elements[0].0, (ms, sequence))], Vec::new());
            }
            // It is 1, or 2 if the deadline has passed; and negative without such a field.
            (Self::ExpireField(..), _) => numbers = numbers.iter().map(|it| (*it <= 2).into()).collect(),
            _ => {}
        }
        Ok((Some(numbers), ids))
    }
}

/// Appends all numbers of a reply; `None` if it has anything else.
fn flatten(reply: &Reply, numbers: &mut Vec<u64>) -> Option<()> {
    match reply {
        Reply::Error(_) | Reply::Boolean(_) | Reply::BigNumber(_) | Reply::Verbatim(_) => return None,
        Reply::Status(_) | Reply::Null | Reply::NullArray => {}
        Reply::Integer(number) => numbers.push(number.cast_unsigned()),
        Reply::Decimal(digits) => numbers.push(digits.parse().ok()?),
        Reply::Bulk(text) => {
            for digits in str::from_utf8(text).ok()?.trim_end_matches('.').split('-') {
                numbers.push(digits.parse().ok()?);
            }
        }
        Reply::Array(replies) | Reply::Set(replies) => {
            replies.iter().try_for_each(|reply| flatten(reply, numbers))?;
        }
        Reply::Map(pairs) | Reply::Pairs(pairs) | Reply::Keyed(pairs) => {
            pairs.iter().flat_map(|(name, value)| [name, value]).try_for_each(|it| flatten(it, numbers))?;
        }
    }
    Some(())
}
