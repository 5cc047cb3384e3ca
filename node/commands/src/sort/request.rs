//! The arguments of SORT, and the order and the result that follow from elements and values.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use bytes::Bytes;
use caskade_kv::{Reply, Stop};

use crate::arguments::counts::check_bytes;
use crate::arguments::{check_count, integer, is, syntax_error};
use crate::double;

/// A string, or a field of a hash, that a pattern names for an element.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Lookup {
    /// The key, as clients name it.
    pub name: Bytes,
    pub(super) field: Option<Bytes>,
}

/// The values that lookups have found.
pub type Values = BTreeMap<Lookup, Bytes>;

/// The argument of BY or GET.
#[derive(Clone, Debug)]
enum Pattern {
    /// `#`.
    Element,
    /// A text without `*`, which names nothing.
    Constant,
    /// The parts of a key before and after the element, and the field after `->`.
    Key(Bytes, Bytes, Option<Bytes>),
}

impl Pattern {
    fn of(text: &Bytes) -> Self {
        let Some(star) = text.iter().position(|byte| *byte == b'*') else {
            return if text == "#" { Self::Element } else { Self::Constant };
        };
        let (prefix, rest) = (text.slice(..star), text.slice(star + 1..));
        match rest.windows(2).position(|pair| pair == b"->").filter(|arrow| arrow + 2 < rest.len()) {
            Some(arrow) => Self::Key(prefix, rest.slice(..arrow), Some(rest.slice(arrow + 2..))),
            None => Self::Key(prefix, rest, None),
        }
    }

    fn lookup(&self, element: &[u8]) -> Option<Lookup> {
        let Self::Key(prefix, suffix, field) = self else { return None };
        Some(Lookup { name: [prefix, element, suffix].concat().into(), field: field.clone() })
    }

    fn value(&self, element: &Bytes, values: &Values) -> Option<Bytes> {
        match self {
            Self::Element => Some(element.clone()),
            _ => values.get(&self.lookup(element)?).cloned(),
        }
    }
}

/// The permissions of the sender of a SORT.
#[derive(Clone, Copy, Debug)]
pub struct Rights {
    /// Whether STORE is an option.
    pub stores: bool,
    /// Whether the user may read every key, as patterns do.
    pub reads_any_key: bool,
}

/// The arguments of one SORT.
#[derive(Clone, Debug)]
pub struct Request {
    /// The key and the options.
    pub(super) words: Vec<Bytes>,
    /// Position of the destination among the words.
    pub(super) destination_at: Option<usize>,
    /// Whether BY has turned the sorting off.
    pub(super) keeps_order: bool,
    pub(super) is_descending: bool,
    is_alphabetic: bool,
    by: Option<Pattern>,
    gets: Vec<Pattern>,
    limit: (i64, i64),
}

impl Request {
    /// Reads the key and the options.
    ///
    /// # Errors
    /// Redis's errors.
    pub fn read(words: Vec<Bytes>, rights: Rights) -> Result<Self, Stop> {
        let (mut keeps_order, mut is_descending, mut is_alphabetic) = (false, false, false);
        let (mut destination_at, mut by, mut gets, mut limit) = (None, None, Vec::new(), (0, -1));
        let check = |option: &str| match rights.reads_any_key {
            true => Ok(()),
            false => Err(format!("ERR {option} option of SORT denied due to insufficient ACL permissions.")),
        };
        let mut next = 1;
        while let Some([word, rest @ ..]) = words.get(next..) {
            next += 1;
            match rest {
                _ if is(word, "asc") || is(word, "desc") => is_descending = is(word, "desc"),
                _ if is(word, "alpha") => is_alphabetic = true,
                [offset, count, ..] if is(word, "limit") => {
                    (limit, next) = ((integer(offset)?, integer(count)?), next + 2);
                }
                [_, ..] if is(word, "store") && rights.stores => {
                    (destination_at, next) = (Some(next), next + 1)
                }
                [text, ..] if is(word, "by") && text.contains(&b'*') => {
                    check("BY")?;
                    (by, next) = (Some(Pattern::of(text)), next + 1);
                }
                [_, ..] if is(word, "by") => (keeps_order, next) = (true, next + 1),
                [text, ..] if is(word, "get") => {
                    check("GET")?;
                    gets.push(Pattern::of(text));
                    next += 1;
                }
                _ => return Err(syntax_error()),
            }
        }
        let by = by.filter(|_| !keeps_order);
        Ok(Self { words, destination_at, keeps_order, is_descending, is_alphabetic, by, gets, limit })
    }

    /// Returns the key after STORE.
    pub fn destination(&self) -> Option<&Bytes> {
        self.words.get(self.destination_at?)
    }

    /// Returns whether it has a pattern that names keys.
    pub fn names_keys(&self) -> bool {
        self.patterns().any(|pattern| matches!(pattern, Pattern::Key(..)))
    }

    fn patterns(&self) -> impl Iterator<Item = &Pattern> {
        self.by.iter().chain(&self.gets)
    }

    /// Returns the places that LIMIT selects among this many elements.
    pub(super) fn window(&self, len: u64) -> Range<u64> {
        let start = u64::try_from(self.limit.0).unwrap_or(0).min(len);
        start..u64::try_from(self.limit.1).map_or(len, |count| start.saturating_add(count).min(len))
    }

    /// Returns for how many of so many elements the patterns are needed.
    pub(super) fn candidate_count(&self, len: u64) -> u64 {
        let window = self.window(len);
        if matches!(self.by, Some(Pattern::Key(..))) && !self.keeps_order {
            len
        } else {
            window.end - window.start
        }
    }

    /// Checks that the lookups and the result for these elements are within the limits of one command.
    pub(super) fn check_size(&self, elements: &[Bytes]) -> Result<(), Stop> {
        let (count, bytes) = (elements.len() as u64, elements.iter().map(Bytes::len).sum::<usize>() as u64);
        check_count(count * self.gets.len() as u64)?;
        let bytes_of = |pattern: &Pattern| match pattern {
            Pattern::Key(prefix, suffix, _) => bytes + count * (prefix.len() + suffix.len()) as u64,
            Pattern::Element | Pattern::Constant => 0,
        };
        check_bytes(self.patterns().map(bytes_of).fold(0, u64::saturating_add))
    }

    /// Returns the lookups of BY.
    pub fn weights(&self, elements: &[Bytes]) -> BTreeSet<Lookup> {
        elements.iter().filter_map(|element| self.by.as_ref()?.lookup(element)).collect()
    }

    /// Returns the lookups of GET.
    pub fn gets(&self, elements: &[Bytes]) -> BTreeSet<Lookup> {
        let of = |element| self.gets.iter().filter_map(move |pattern| pattern.lookup(element));
        elements.iter().flat_map(|element| of(element)).collect()
    }

    /// Sorts all elements by themselves and applies LIMIT, unless their order depends on other keys.
    pub(super) fn sort_alone(&self, elements: Vec<Bytes>) -> Result<Vec<Bytes>, Stop> {
        if self.by.is_some() { Ok(elements) } else { self.sort(elements, &Pattern::Element, &Values::new()) }
    }

    /// Sorts the candidates by their weights and applies LIMIT. Without BY, that is done already.
    ///
    /// # Errors
    /// A weight is no number.
    pub fn sort_by(&self, candidates: Vec<Bytes>, weights: &Values) -> Result<Vec<Bytes>, Stop> {
        match &self.by {
            Some(by) => self.sort(candidates, by, weights),
            None => Ok(candidates),
        }
    }

    fn sort(&self, elements: Vec<Bytes>, by: &Pattern, values: &Values) -> Result<Vec<Bytes>, Stop> {
        let mut weighted = Vec::with_capacity(elements.len());
        for (place, element) in elements.iter().enumerate() {
            let weight = if let Pattern::Element = by {
                Some(element)
            } else {
                by.lookup(element).and_then(|it| values.get(&it))
            };
            let weight = weight.map(|text| &text[..]);
            // Equal numbers are in the order of their elements, and equal texts keep their order.
            weighted.push(match self.is_alphabetic || self.keeps_order {
                true => (0.0, weight, place),
                false => (weight.map_or(Ok(0.0), number)?, Some(&element[..]), place),
            });
        }
        let compare = |(x, a, first): &(f64, Option<&[u8]>, usize),
                       (y, b, second): &(f64, Option<&[u8]>, usize)| {
            let order = x.total_cmp(y).then_with(|| a.cmp(b));
            if self.is_descending { order.reverse() } else { order }.then(first.cmp(second))
        };
        let window = self.window(weighted.len() as u64);
        if (window.end as usize) < weighted.len() {
            weighted.select_nth_unstable_by(window.end as usize, compare);
            weighted.truncate(window.end as usize);
        }
        weighted.sort_unstable_by(compare);
        Ok(weighted[window.start as usize..].iter().map(|(.., place)| elements[*place].clone()).collect())
    }

    /// Returns the result for the sorted elements; `None` where GET has found nothing.
    pub fn result(&self, sorted: Vec<Bytes>, values: &Values) -> Vec<Option<Bytes>> {
        if self.gets.is_empty() {
            return sorted.into_iter().map(Some).collect();
        }
        sorted.iter().flat_map(|element| self.gets.iter().map(|get| get.value(element, values))).collect()
    }
}

fn number(text: &[u8]) -> Result<f64, Stop> {
    let number = double::parse(text.split(|byte| *byte == 0).next().unwrap_or_default());
    // The sum turns -0 into 0.
    Ok(number.ok_or("ERR One or more scores can't be converted into double")? + 0.0)
}

/// Returns a result as a reply.
pub fn reply(result: Vec<Option<Bytes>>) -> Reply {
    Reply::Array(result.into_iter().map(|value| value.map_or(Reply::Null, Reply::Bulk)).collect())
}
