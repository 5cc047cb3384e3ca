//! The options of SET, MSETEX and GETEX, from a client or from the log of a server.

use bytes::Bytes;
use caskade_kv::{Comparison, Condition, Stop};

use crate::arguments::{Unit, is, syntax_error};

/// The origin of the options, which decides about the valid ones.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Grammar {
    Set,
    Msetex,
    Getex,
    /// A command that has succeeded. Servers differ in the conditions that they combine, and rewrite only one
    /// of several times.
    Logged,
}

pub struct SetOptions<'a> {
    pub condition: Condition,
    pub returns_old: bool,
    /// Whether KEEPTTL is given; for GETEX, PERSIST.
    pub is_timeless: bool,
    /// Not parsed yet: Redis reports a syntax error before an invalid time.
    pub time: Option<(Unit, &'a [u8])>,
}

impl<'a> SetOptions<'a> {
    /// Reads the options. As in Redis, one may be repeated, and the last time counts.
    pub fn read(mut words: impl Iterator<Item = &'a [u8]>, grammar: Grammar) -> Result<Self, Stop> {
        let mut it =
            Self { condition: Condition::Always, returns_old: false, is_timeless: false, time: None };
        let is_logged = grammar == Grammar::Logged;
        let is_set = is_logged || grammar == Grammar::Set;
        while let Some(word) = words.next() {
            let is_free = is_logged || it.condition == Condition::Always && grammar != Grammar::Getex;
            let fits = |unit: &Unit| !it.is_timeless && it.time.is_none_or(|(former, _)| former == *unit);
            if let Some(unit) = Unit::of_option(word).filter(|unit| is_logged || fits(unit)) {
                it.time = Some((unit, words.next().ok_or_else(syntax_error)?));
            } else if is(word, "nx") && (is_free || it.condition == Condition::Absent) {
                it.condition = Condition::Absent;
            } else if is(word, "xx") && (is_free || it.condition == Condition::Present) {
                it.condition = Condition::Present;
            } else if is(word, "get") && is_set {
                it.returns_old = true;
            } else if is(word, if grammar == Grammar::Getex { "persist" } else { "keepttl" })
                && it.time.is_none()
            {
                it.is_timeless = true;
            } else {
                match words.next().filter(|_| is_set && is_free) {
                    // With the option GET, a server also leaves a compared value `get` out of its log.
                    None if is_logged && (is(word, "ifeq") || is(word, "ifne")) => {}
                    Some(_) if is_logged && (is(word, "ifdeq") || is(word, "ifdne")) => {}
                    Some(value) => {
                        it.condition = Condition::Value(comparison(word, value)?.ok_or_else(syntax_error)?)
                    }
                    None => return Err(syntax_error()),
                }
            }
        }
        Ok(it)
    }
}

/// Reads `IFEQ value`, `IFNE value`, `IFDEQ digest` or `IFDNE digest`; `None` for another word.
pub fn comparison(word: &[u8], value: &[u8]) -> Result<Option<Comparison>, Stop> {
    let digest = || {
        let text = str::from_utf8(value).ok().filter(|text| text.len() == 16);
        let digest = text.and_then(|text| u64::from_str_radix(text, 16).ok());
        digest.ok_or("ERR a digest has 16 hexadecimal digits, as DIGEST returns it")
    };
    Ok(Some(match word.to_ascii_lowercase().as_slice() {
        b"ifeq" => Comparison::Equal(Bytes::copy_from_slice(value)),
        b"ifne" => Comparison::NotEqual(Bytes::copy_from_slice(value)),
        b"ifdeq" => Comparison::DigestEqual(digest()?),
        b"ifdne" => Comparison::DigestNotEqual(digest()?),
        _ => return Ok(None),
    }))
}
