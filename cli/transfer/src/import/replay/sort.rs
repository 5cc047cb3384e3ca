//! SORT with STORE, by the steps that a node takes when it reads the keys of the patterns one by one.
//!
//! Between them, the weights are respelled: up to Redis 7.2, a blank may precede a number, and the empty text
//! is 0. Rejects a SORT whose result depends on the order in which the source has put equal texts.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use caskade_commands::arguments::is;
use caskade_commands::sort::{self, Lookup, Request, Rights, Values};
use caskade_kv::collection::Kind;
use caskade_kv::{Reply, parse_integer};

use super::spelling::{c_string, without_blanks};
use super::{Applied, Fault, Replay};
use crate::import::stage::{AFTER_UNKNOWN, Content, Entry};

const RIGHTS: Rights = Rights { stores: true, reads_any_key: true };
/// Number of elements from which a server's partial sort, for LIMIT, changes the order of equal ones.
const UNSTABLE_LEN_MIN: usize = 7;
/// Number of integers up to which a server keeps a set in ascending order, by default.
const ORDERED_SET_LEN_MAX: usize = 512;

/// The options that decide what is compared.
#[derive(Default)]
struct Order {
    is_alphabetic: bool,
    has_by: bool,
}

impl Order {
    /// Reads the key and the options, and respells the patterns: a server looks for `*` and `->` only before
    /// a zero byte.
    fn read(words: &mut [Bytes]) -> Applied<Self> {
        let mut order = Self::default();
        let mut words = words.iter_mut().skip(1);
        while let Some(word) = words.next() {
            order.is_alphabetic |= is(word, "alpha");
            order.has_by |= is(word, "by");
            if is(word, "store") {
                words.next();
            } else if is(word, "by") || is(word, "get") {
                let pattern = words.next().ok_or(Fault::Unknown)?;
                let visible = c_string(pattern).len();
                if !c_string(pattern).contains(&b'*') {
                    pattern.truncate(visible);
                } else if names_field(pattern) != names_field(c_string(pattern)) {
                    return Err(Fault::Unknown);
                }
            }
        }
        Ok(order)
    }
}

impl Replay {
    /// Applies a SORT, given its key and its options.
    pub(super) fn sort(&mut self, words: &mut [Bytes]) -> Applied {
        let order = Order::read(words)?;
        // With this pattern, each element is the name of its own weight.
        let weighs_elements = !order.is_alphabetic && !order.has_by;
        let by: &[Bytes] = if weighs_elements { &["by".into(), "*".into()] } else { &[] };
        let request = Request::read([words, by].concat(), RIGHTS)?;
        let (Some(key), Some(destination)) = (words.first(), request.destination()) else { return Ok(()) };
        let mut is_unknown = self.is_unknown(key)?;
        let elements = match self.call(sort::candidates(&request, false))? {
            Reply::Array(replies) => Vec::from_iter(replies.into_iter().filter_map(bulk)),
            _ if is_unknown => Vec::new(),
            // Redis rejects a key of another type, too.
            _ => return Ok(()),
        };
        let lookups = request.weights(&elements);
        let mut weights = match weighs_elements {
            true => lookups.into_iter().map(|lookup| (lookup.clone(), lookup.name)).collect(),
            false => self.look_up(lookups, &mut is_unknown)?,
        };
        if !order.is_alphabetic {
            weights.values_mut().for_each(respell);
        }
        let sorted = request.sort_by(elements.clone(), &weights)?;
        if order.is_alphabetic
            && !self.is_stable(key, &elements, sorted.len())?
            && has_ties(&request, &elements, &sorted, &weights)
        {
            return Err(Fault::Unknown);
        }
        let values = self.look_up(request.gets(&sorted), &mut is_unknown)?;
        // The result replaces also a content that is unknown.
        self.stage.remove(self.database, destination);
        if is_unknown {
            return self.put_back(Entry::new(destination, Content::Unknown(AFTER_UNKNOWN)));
        }
        self.call(sort::store(destination, request.result(sorted, &values))).map(drop)
    }

    fn is_unknown(&mut self, key: &[u8]) -> Applied<bool> {
        self.look(self.database, key, |entry| {
            matches!(entry, Some(Entry { content: Content::Unknown(_), .. }))
        })
    }

    /// Returns the values of lookups, and notes whether one of their keys has an unknown content.
    fn look_up(&mut self, lookups: BTreeSet<Lookup>, is_unknown: &mut bool) -> Applied<Values> {
        let mut values = Values::new();
        for lookup in lookups {
            match bulk(self.call(sort::value(&lookup, lookup.name.clone()))?) {
                Some(value) => drop(values.insert(lookup, value)),
                None => *is_unknown |= self.is_unknown(&lookup.name)?,
            }
        }
        Ok(values)
    }

    /// Returns whether the source keeps elements with equal weights in this order when it selects so many.
    fn is_stable(&mut self, key: &[u8], elements: &[Bytes], selected: usize) -> Applied<bool> {
        let is_ordered = self.look(self.database, key, |entry| match entry.map(|entry| &entry.content) {
            Some(Content::Collection(Kind::List, _)) => true,
            Some(Content::Collection(Kind::Set, _)) => {
                elements.len() <= ORDERED_SET_LEN_MAX && elements.iter().all(|it| parse_integer(it).is_some())
            }
            _ => false,
        })?;
        Ok(is_ordered && (selected == elements.len() || elements.len() < UNSTABLE_LEN_MIN))
    }
}

/// Returns whether a pattern has `->` and the name of a field after its `*`.
fn names_field(pattern: &[u8]) -> bool {
    let rest = pattern.splitn(2, |byte| *byte == b'*').nth(1).unwrap_or_default();
    rest.windows(3).any(|window| window.starts_with(b"->"))
}

fn bulk(reply: Reply) -> Option<Bytes> {
    if let Reply::Bulk(text) = reply { Some(text) } else { None }
}

fn respell(weight: &mut Bytes) {
    *weight = if c_string(weight).is_empty() { "0".into() } else { weight.slice_ref(without_blanks(weight)) };
}

/// Returns whether BY gives a selected element the same weight as a different element.
fn has_ties(request: &Request, elements: &[Bytes], selected: &[Bytes], weights: &Values) -> bool {
    let weight_of = |element: &Bytes| {
        let lookup = request.weights(std::slice::from_ref(element)).pop_first();
        lookup.map(|lookup| weights.get(&lookup))
    };
    let mut by_weight = BTreeMap::new();
    for element in selected {
        // Without a pattern that names keys, the elements themselves are compared.
        let Some(weight) = weight_of(element) else { return false };
        by_weight.insert(weight, element);
    }
    elements.iter().any(|element| {
        weight_of(element).and_then(|weight| by_weight.get(&weight)).is_some_and(|other| *other != element)
    })
}
