//! The keys of a command: their specifications as Redis reports them, and their positions among arguments.

use std::ops::Range;

use caskade_kv::parse_integer;

use super::flags::{READS_BY_OPTION, names_of};
use crate::arguments::is;
use crate::spec::Spec;

/// Flags of key specifications, in the order of their bits, in which Redis lists them.
const NAMES: [&str; 11] = [
    "RO",
    "RW",
    "OW",
    "RM",
    "access",
    "update",
    "insert",
    "delete",
    "not_key",
    "incomplete",
    "variable_flags",
];
/// The command only reads the key.
pub const RO: u32 = 1 << 0;
/// The command reads and changes the key.
pub const RW: u32 = 1 << 1;
/// The command overwrites the key.
pub const OW: u32 = 1 << 2;
/// The command removes the key.
pub const RM: u32 = 1 << 3;
/// The command returns or copies data of the value.
pub const ACCESS: u32 = 1 << 4;
/// The command changes data of the value.
pub const UPDATE: u32 = 1 << 5;
/// The command only adds data to the value.
pub const INSERT: u32 = 1 << 6;
/// The command removes data of the value.
pub const DELETE: u32 = 1 << 7;
/// The argument is a sharded channel.
pub const NOT_KEY: u32 = 1 << 8;
const INCOMPLETE: u32 = 1 << 9;
/// The other flags depend on the arguments.
pub const VARIABLE: u32 = 1 << 10;

/// Access of a command to a key, for patterns that allow only reading or only writing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyAccess {
    /// The command neither returns nor changes the value (EXISTS): every matching pattern allows it.
    None,
    /// The command returns the value or a part of it.
    Read,
    /// The command changes or removes the value.
    Write,
    /// The command both returns and changes the value.
    Both,
}

impl KeyAccess {
    /// Returns whether the pattern must allow reading.
    pub fn reads(self) -> bool {
        matches!(self, Self::Read | Self::Both)
    }

    /// Returns whether the pattern must allow writing.
    pub fn writes(self) -> bool {
        matches!(self, Self::Write | Self::Both)
    }
}

/// Arguments that are keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyPlace {
    /// Arguments at fixed positions.
    Range {
        /// Position of the first key.
        begin: i32,
        /// Distance of the last key from the first. Negative: counted from the end.
        last: i32,
        /// Distance between two keys.
        step: i32,
    },
    /// The keys follow their number.
    Counted {
        /// Position of the number.
        begin: i32,
        /// Distance between two keys.
        step: i32,
    },
    /// All arguments after the option KEYS.
    Listed,
    /// The first half of the arguments after the option STREAMS.
    Streams {
        /// Position from which clients are told to search the option.
        start_from: i32,
    },
    /// The argument after the last STORE or STOREDIST of a search by radius.
    Stored {
        /// The option that this specification describes.
        keyword: &'static str,
        /// Position of the first option.
        start_from: i32,
    },
    /// The argument after the last STORE of SORT. Clients are told that it is unknown.
    Sorted,
    /// The arguments alone do not determine it.
    Unknown,
}

/// One key specification.
#[derive(Clone, Copy, Debug)]
pub struct KeySpec {
    flags: u32,
    /// Position among the arguments.
    pub place: KeyPlace,
    /// Redis's remark.
    pub note: Option<&'static str>,
}

impl KeySpec {
    /// Sets the remark.
    pub const fn note(self, note: &'static str) -> Self {
        Self { note: Some(note), ..self }
    }

    /// Returns the names of the flags.
    pub fn flags(&self) -> Vec<&'static str> {
        names_of(&NAMES, self.flags)
    }

    /// Returns the access that a user needs to the keys.
    pub const fn access(&self) -> KeyAccess {
        match (self.flags & ACCESS != 0, self.flags & (UPDATE | INSERT | DELETE) != 0) {
            (false, false) => KeyAccess::None,
            (true, false) => KeyAccess::Read,
            (false, true) => KeyAccess::Write,
            (true, true) => KeyAccess::Both,
        }
    }
}

/// Specifies the keys of a [`KeyPlace::Range`].
pub const fn many(begin: i32, last: i32, step: i32, flags: u32) -> KeySpec {
    KeySpec { flags, place: KeyPlace::Range { begin, last, step }, note: None }
}

/// Specifies one key.
pub const fn one(begin: i32, flags: u32) -> KeySpec {
    many(begin, 0, 1, flags)
}

/// Specifies keys that follow their number, which is argument `begin`.
pub const fn counted(begin: i32, step: i32, flags: u32) -> KeySpec {
    KeySpec { flags, place: KeyPlace::Counted { begin, step }, note: None }
}

/// Specifies the keys after MIGRATE's option KEYS.
pub const fn listed(flags: u32) -> KeySpec {
    KeySpec { flags: flags | INCOMPLETE, place: KeyPlace::Listed, note: None }
}

/// Specifies the keys after the option STREAMS of XREAD and XREADGROUP.
pub const fn after_streams(start_from: i32, flags: u32) -> KeySpec {
    KeySpec { flags, place: KeyPlace::Streams { start_from }, note: None }
}

/// Specifies the key after the option STORE or STOREDIST of a search by radius.
pub const fn after_store(keyword: &'static str, start_from: i32, flags: u32) -> KeySpec {
    KeySpec { flags, place: KeyPlace::Stored { keyword, start_from }, note: None }
}

/// Specifies the key after SORT's option STORE.
pub const fn sorted_into(flags: u32) -> KeySpec {
    KeySpec { flags, place: KeyPlace::Sorted, note: None }
}

/// Specifies keys that the arguments do not determine.
pub const fn unknown(flags: u32) -> KeySpec {
    KeySpec { flags, place: KeyPlace::Unknown, note: None }
}

/// The arguments of a command, its name first.
pub trait Arguments: Copy {
    /// Returns their number.
    fn count(self) -> usize;

    /// Returns argument `index`; empty if it does not exist.
    fn at(&self, index: usize) -> &[u8];
}

impl<T: AsRef<[u8]>> Arguments for &[T] {
    fn count(self) -> usize {
        self.len()
    }

    fn at(&self, index: usize) -> &[u8] {
        self.get(index).map_or(&[], T::as_ref)
    }
}

/// Positions among the arguments, in ascending order. All but the first are evenly spaced.
#[derive(Clone, Debug)]
pub struct Positions {
    next: usize,
    after_next: usize,
    end: usize,
    step: usize,
}

impl Positions {
    const NONE: Self = Self::spaced(0..0, 1);

    #[inline]
    const fn spaced(range: Range<usize>, step: usize) -> Self {
        Self { next: range.start, after_next: range.start + step, end: range.end, step }
    }

    /// Puts a lower position before evenly spaced ones.
    fn after(self, first: usize) -> Self {
        match self.next < self.end {
            true => Self { next: first, after_next: self.next, ..self },
            false => Self::spaced(first..first + 1, 1),
        }
    }
}

impl Iterator for Positions {
    type Item = usize;

    #[inline]
    fn next(&mut self) -> Option<usize> {
        let position = Some(self.next).filter(|next| *next < self.end)?;
        (self.next, self.after_next) = (self.after_next, self.after_next + self.step);
        Some(position)
    }
}

/// Positions of the keys of all specifications of a command.
#[derive(Clone, Copy, Debug)]
pub struct Keys {
    /// Position of the first key, as in Redis's COMMAND reply; 0 if no key has a fixed position.
    pub first: i32,
    /// Position of the last such key. Negative: counted from the end.
    pub last: i32,
    /// Distance between two such keys.
    pub step: i32,
    /// Keys without a fixed position.
    movable: KeyPlace,
    /// Whether these arguments are channels, which only COMMAND lists like keys.
    channels: bool,
    /// Whether arguments can be patterns of further keys.
    has_patterns: bool,
}

impl Keys {
    /// No key.
    pub const NONE: Self = Self::at(0, 0, 0);

    pub(crate) const fn at(first: i32, last: i32, step: i32) -> Self {
        Self { first, last, step, movable: KeyPlace::Unknown, channels: false, has_patterns: false }
    }

    /// Joins specifications. Panics, and so fails to compile a row, if [`Positions`] cannot hold its keys: a
    /// key that is missed would escape the ACLs.
    pub(crate) const fn of_specs(mut specs: &[KeySpec]) -> Self {
        let mut keys = Self::NONE;
        while let [spec, rest @ ..] = specs {
            let is_first = keys.first == 0 && matches!(keys.movable, KeyPlace::Unknown);
            match spec.place {
                KeyPlace::Range { begin, last, step } => {
                    assert!(matches!(keys.movable, KeyPlace::Unknown));
                    assert!(is_first || keys.last + 1 == begin && keys.step == 1 && step == 1);
                    keys.first = if is_first { begin } else { keys.first };
                    (keys.last, keys.step) = (if last < 0 { last } else { begin + last }, step);
                }
                KeyPlace::Counted { .. } | KeyPlace::Streams { .. } | KeyPlace::Sorted => {
                    assert!(keys.first == keys.last && matches!(keys.movable, KeyPlace::Unknown));
                    keys.movable = spec.place;
                }
                KeyPlace::Stored { .. } => {
                    assert!(keys.first == keys.last);
                    assert!(matches!(keys.movable, KeyPlace::Unknown | KeyPlace::Stored { .. }));
                    keys.movable = spec.place;
                }
                KeyPlace::Listed => keys.movable = spec.place,
                KeyPlace::Unknown => keys.has_patterns = true,
            }
            keys.channels = spec.flags & NOT_KEY != 0;
            specs = rest;
        }
        keys
    }

    /// Returns whether the command can read keys that its arguments only describe, as the patterns of SORT
    /// do.
    #[inline]
    pub fn may_read_others(&self, args: impl Arguments) -> bool {
        self.has_patterns && (2..args.count()).any(|index| args.at(index).contains(&b'*'))
    }

    /// Returns whether the command can have keys.
    pub fn are_any(&self) -> bool {
        self.first != 0 || self.movable != KeyPlace::Unknown
    }

    /// Returns the positions of a command's keys among its arguments.
    #[inline]
    pub fn of(&self, args: impl Arguments) -> Positions {
        if self.channels { Positions::NONE } else { self.places(args) }
    }

    /// Returns the positions of a command's sharded channels among its arguments.
    #[inline]
    pub fn channels_of(&self, args: impl Arguments) -> Positions {
        if self.channels { self.places(args) } else { Positions::NONE }
    }

    #[inline]
    fn places(&self, args: impl Arguments) -> Positions {
        if matches!(self.movable, KeyPlace::Unknown) { self.fixed(args.count()) } else { self.searched(args) }
    }

    #[inline]
    fn fixed(&self, count: usize) -> Positions {
        let last = if self.last < 0 { count as i32 + self.last } else { self.last };
        let end = if self.first > 0 { ((last + 1).max(0) as usize).min(count) } else { 0 };
        Positions::spaced(self.first as usize..end, self.step.max(1) as usize)
    }

    #[cold]
    fn searched(&self, args: impl Arguments) -> Positions {
        let count = args.count();
        let movable = match self.movable {
            KeyPlace::Counted { begin, step } => after_number(args, begin as usize, step as usize),
            KeyPlace::Listed if let Some(option) = keys_option(args) => {
                return Positions::spaced(option + 1..count, 1);
            }
            KeyPlace::Streams { .. } => streams(args),
            KeyPlace::Stored { start_from, .. } => {
                destination(args, start_from as usize, &["store", "storedist"], &[])
            }
            KeyPlace::Sorted => destination(args, 2, &["store"], &[("limit", 2), ("by", 1), ("get", 1)]),
            KeyPlace::Range { .. } | KeyPlace::Listed | KeyPlace::Unknown => Positions::NONE,
        };
        match self.fixed(count).next() {
            Some(first) => movable.after(first),
            None => movable,
        }
    }
}

impl Spec {
    /// Returns the specification of the command's only key, if these arguments need less than the row states.
    pub fn narrowed_key(&self, args: impl Arguments) -> Option<KeySpec> {
        // These options of SET reveal something about the present value.
        let reads = |index| ["get", "ifeq", "ifne", "ifdeq", "ifdne"].iter().any(|it| is(args.at(index), it));
        let flags = match self.name {
            "bitfield" if only_gets_fields(args) => RO | ACCESS,
            "delex" if args.count() == 2 => RM | DELETE,
            _ if self.has(READS_BY_OPTION) && !(3..args.count()).any(reads) => OW | UPDATE,
            _ => return None,
        };
        Some(one(1, flags))
    }
}

/// Returns whether a BITFIELD has nothing but complete GET and OVERFLOW options.
fn only_gets_fields(args: impl Arguments) -> bool {
    let mut index = 2;
    while let count @ 1.. = arguments_of(args.at(index), &[("get", 2), ("overflow", 1)]) {
        index += 1 + count;
    }
    index == args.count()
}

/// Returns the number of an option's arguments; 0 if it is none of these.
fn arguments_of(word: &[u8], options: &[(&str, usize)]) -> usize {
    options.iter().find(|(name, _)| is(word, name)).map_or(0, |(_, count)| *count)
}

/// Returns the positions of the keys after the option STREAMS; none unless each has its id. A group or
/// consumer of that name is not the option.
fn streams(args: impl Arguments) -> Positions {
    let mut index = 1;
    while index < args.count() && !is(args.at(index), "streams") {
        index += 1 + arguments_of(args.at(index), &[("block", 1), ("count", 1), ("group", 2)]);
    }
    let (first, rest) = (index + 1, args.count().saturating_sub(index + 1));
    if rest.is_multiple_of(2) { Positions::spaced(first..first + rest / 2, 1) } else { Positions::NONE }
}

/// Returns the position after the last of the `keywords`, since that one counts. `others` are the options
/// whose arguments can be any word.
fn destination(args: impl Arguments, start: usize, keywords: &[&str], others: &[(&str, usize)]) -> Positions {
    let (mut index, mut found) = (start, Positions::NONE);
    while index + 1 < args.count() {
        if keywords.iter().any(|keyword| is(args.at(index), keyword)) {
            found = Positions::spaced(index + 1..index + 2, 1);
            index += 2;
        } else {
            index += 1 + arguments_of(args.at(index), others);
        }
    }
    found
}

/// Returns the positions of the keys that follow their number; none if the arguments lack one of them.
fn after_number(args: impl Arguments, begin: usize, step: usize) -> Positions {
    let (first, number) = (begin + 1, parse_integer(args.at(begin)).and_then(|n| usize::try_from(n).ok()));
    let number = number.filter(|number| *number <= args.count().saturating_sub(first).div_ceil(step));
    Positions::spaced(first..first + number.unwrap_or(0) * step, step)
}

/// Returns the position of MIGRATE's option KEYS. A user or password of that name is not the option.
fn keys_option(args: impl Arguments) -> Option<usize> {
    let mut index = 6;
    while index < args.count() {
        index += match &args.at(index).to_ascii_lowercase()[..] {
            b"keys" => return Some(index),
            b"auth" => 2,
            b"auth2" => 3,
            _ => 1,
        };
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    fn keys(specs: &[KeySpec], line: &str) -> String {
        let args: Vec<&str> = line.split(' ').collect();
        Keys::of_specs(specs).of(&args[..]).map(|index| args[index]).collect()
    }

    #[test]
    fn keys_are_found_at_fixed_positions_after_their_number_and_after_an_option() {
        assert_eq!(keys(&[], "x a"), "");
        assert_eq!(keys(&[one(1, RO), one(2, OW)], "x a b c"), "ab");
        assert_eq!(keys(&[many(1, -1, 2, OW)], "x a 1 b 2"), "ab");
        assert_eq!(keys(&[many(1, -2, 1, RW)], "x a b 0"), "ab");
        assert_eq!(keys(&[one(1, NOT_KEY)], "x a"), "");
        assert_eq!(keys(&[counted(1, 2, OW)], "x 2 a 1 b 2 c 3"), "ab");
        for wrong in ["x 3 a 1 b 2", "x -1 a", "x y a", "x 9223372036854775807 a", "x"] {
            assert_eq!(keys(&[counted(1, 2, OW)], wrong), "", "{wrong}");
        }
        assert_eq!(keys(&[one(3, RW), listed(RW)], "x h p a 0 9 auth keys"), "a");
        assert_eq!(keys(&[one(3, RW), listed(RW)], "x h p - 0 9 keys b c"), "bc");
    }

    #[test]
    fn a_fixed_key_comes_before_those_that_are_searched() {
        let union = [one(1, OW), counted(2, 1, RO)];
        for (line, expected) in
            [("x d 2 a b weights 1 2", "dab"), ("x d 3 a b", "d"), ("x d 0", "d"), ("x", "")]
        {
            assert_eq!(keys(&union, line), expected, "{line}");
        }
        let radius = [one(1, RO), after_store("STORE", 3, OW), after_store("STOREDIST", 3, OW)];
        assert_eq!(keys(&radius, "x a store asc"), "a");
        assert_eq!(keys(&radius, "x a m STORE b storedist c asc"), "ac");
        assert_eq!(keys(&radius, "x a m store store asc store"), "astore");
        let sort = [one(1, RO), unknown(RO), sorted_into(OW)];
        assert_eq!(keys(&sort, "x a by store get store alpha"), "a");
        assert_eq!(keys(&sort, "x a store b limit 0 1 store by desc"), "aby");
    }

    #[test]
    fn a_group_or_key_named_streams_is_not_the_option() {
        let read = [after_streams(1, RO)];
        assert_eq!(keys(&read, "x count 1 STREAMS a b 0 0"), "ab");
        assert_eq!(keys(&read, "x group streams streams noack streams streams a > >"), "streamsa");
        for wrong in ["x streams a b 0", "x streams", "x group streams a 0", "x count"] {
            assert_eq!(keys(&read, wrong), "", "{wrong}");
        }
    }
}
