//! SORT as calls. The keys that its patterns name depend on the elements, so the front end first asks for the
//! [`candidates`]. It then sends the [`whole`] command with those keys. It can read a single [`value`], too.
//!
//! Invariant: a call reads only the keys that the front end has passed, which has checked each of them.

mod request;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use caskade_kv::collection::{Collection, Element, Kind, name_of};
use caskade_kv::{Call, Event, Function, Reply, Stop, View};

pub use self::request::{Lookup, Request, Rights, Values, reply};
use crate::arguments::counts::{SORT_WEIGHT, check_bytes};
use crate::arguments::{arg, check_count, integer, number, syntax_error};
use crate::list::layout;
use crate::{content, hash, sorted_set};

/// The error of a [`whole`] SORT whose elements name other keys than its candidates did.
pub const OTHER_ELEMENTS: &str =
    "TRYAGAIN the elements changed while SORT looked for the keys of its patterns; it has changed nothing";

/// No command has such a name, so clients cannot send these calls.
const WHOLE: &str = "sort whole";
const CANDIDATES: &str = "sort candidates";
const FEWEST_KEYS: &str = "sort fewest keys";
const VALUE: &str = "sort value";
const STORE: &str = "sort store";
pub(crate) const FUNCTIONS: [(&str, Function); 5] = [
    (FEWEST_KEYS, run_fewest_keys),
    (WHOLE, run_whole),
    (CANDIDATES, run_candidates),
    (VALUE, run_value),
    (STORE, run_store),
];

/// The arguments of a call before the words of its request: its name, whether it is of a script, and the
/// numbers of the words and of the names without a key.
const HEADER_LEN: usize = 4;

/// The keys that patterns name.
#[derive(Debug, Default)]
pub struct Named {
    /// Their stored keys.
    pub keys: Vec<Bytes>,
    /// The names that no key can have.
    pub impossible: Vec<Bytes>,
}

fn call_with(name: &'static str, request: &Request, is_of_script: bool, named: Named) -> Call {
    let numbers = [usize::from(is_of_script), request.words.len(), named.impossible.len()];
    let mut args = vec![Bytes::from(name)];
    args.extend(numbers.map(|number| Bytes::from(number.to_string())));
    args.extend(request.words.iter().cloned().chain(named.impossible));
    let destination = request.destination_at.filter(|_| name == WHOLE).map(|at| HEADER_LEN + at);
    let places = [HEADER_LEN].into_iter().chain(destination).chain(args.len()..args.len() + named.keys.len());
    let key_places = places.map(|place| place as u32).collect();
    args.extend(named.keys);
    Call { args, key_places, writes: destination.is_some(), ..Call::default() }
}

/// Returns the call that replies the elements for which the patterns can be needed.
pub fn candidates(request: &Request, is_of_script: bool) -> Call {
    call_with(CANDIDATES, request, is_of_script, Named::default())
}

/// Returns the call that replies a lower bound of the keys that the patterns name. It reads no page.
pub fn fewest_keys(request: &Request) -> Call {
    call_with(FEWEST_KEYS, request, false, Named::default())
}

/// Returns the call that does all of a SORT, given the keys of all lookups of its candidates.
pub fn whole(request: &Request, is_of_script: bool, named: Named) -> Call {
    call_with(WHOLE, request, is_of_script, named)
}

/// Returns the call that replies the value of a lookup, given its stored key.
pub fn value(lookup: &Lookup, key: Bytes) -> Call {
    let args = [VALUE.into(), key].into_iter().chain(lookup.field.clone()).collect();
    Call { args, key_places: vec![1], ..Call::default() }
}

/// Returns the call that stores a result.
pub fn store(destination: &Bytes, result: Vec<Option<Bytes>>) -> Call {
    let elements = result.into_iter().map(Option::unwrap_or_default);
    let args = [STORE.into(), destination.clone()].into_iter().chain(elements).collect();
    Call { args, key_places: vec![1], writes: true, ..Call::default() }
}

/// Splits off as many arguments as a number of the header states.
fn counted<'a>(count: &[u8], args: &'a [Bytes]) -> Result<(&'a [Bytes], &'a [Bytes]), Stop> {
    args.split_at_checked(integer(count)? as usize).ok_or_else(syntax_error)
}

/// Returns the request of a call, its candidates, and the arguments after its words.
fn begin<'a>(args: &'a [Bytes], view: &View<'_>) -> Result<(Request, Vec<Bytes>, &'a [Bytes]), Stop> {
    let (words, rest) = counted(arg(args, 2), args.get(HEADER_LEN..).unwrap_or_default())?;
    let request = Request::read(words.to_vec(), Rights { stores: true, reads_any_key: true })?;
    let key = arg(words, 0);
    let collection = match view.get(key)?.map(|entry| Kind::of(entry.user_flags)) {
        None => view.create(key, Kind::List),
        Some(Some(kind @ (Kind::List | Kind::Set | Kind::SortedSet))) => view.open_or_create(key, kind)?,
        Some(_) => return Err(Stop::wrong_type()),
    };
    // As in Redis, the arbitrary order of a set is neither stored nor shown to a script.
    let needs_order =
        collection.kind() == Kind::Set && (arg(args, 1) == "1" || request.destination().is_some());
    let candidates = match request.keeps_order && !needs_order {
        true => in_own_order(&request, &collection)?,
        false => {
            check_count(content::len(&collection))?;
            // A sorted set has each member twice.
            check_bytes(collection.bytes() / 2)?;
            view.announce(SORT_WEIGHT * content::len(&collection))?;
            request.sort_alone(members(&collection).collect::<Result<_, _>>()?)?
        }
    };
    request.check_size(&candidates)?;
    view.announce((candidates.len() * words.len() / 2) as u64)?;
    Ok((request, candidates, rest))
}

fn members(collection: &Collection<'_>) -> impl Iterator<Item = Result<Bytes, Stop>> {
    content::elements(collection).map(|element| match element? {
        Element::Member(member) | Element::Scored(member, _) => Ok(member),
        _ => Err(Stop::wrong_type()),
    })
}

/// Returns the elements that LIMIT selects without sorting. A set has no order to reverse.
fn in_own_order(request: &Request, collection: &Collection<'_>) -> Result<Vec<Bytes>, Stop> {
    let len = content::len(collection);
    let window = request.window(len);
    check_count(window.end - window.start)?;
    let ranks = if request.is_descending { len - window.end..len - window.start } else { window.clone() };
    let mut elements: Vec<Bytes> = match collection.kind() {
        Kind::List => layout::range(collection, ranks).collect::<Result<_, _>>()?,
        Kind::SortedSet => sorted_set::members_in(collection, ranks).collect::<Result<_, _>>()?,
        _ => {
            let mut first = members(collection).take(window.end as usize).collect::<Result<Vec<_>, _>>()?;
            return Ok(first.split_off(first.len().min(window.start as usize)));
        }
    };
    if request.is_descending {
        elements.reverse();
    }
    Ok(elements)
}

fn run_fewest_keys(args: &[Bytes], view: &mut View<'_>) -> Result<Reply, Stop> {
    let words = args.get(HEADER_LEN..).unwrap_or_default();
    let (request, key) =
        (Request::read(words.to_vec(), Rights { stores: true, reads_any_key: true })?, arg(words, 0));
    // The elements of a list may all be equal.
    Ok(number(match view.get(key)?.and_then(|entry| Kind::of(entry.user_flags)) {
        Some(kind @ (Kind::Set | Kind::SortedSet)) => {
            request.candidate_count(content::len(&view.open_or_create(key, kind)?))
        }
        _ => 0,
    }))
}

fn run_candidates(args: &[Bytes], view: &mut View<'_>) -> Result<Reply, Stop> {
    let (_, candidates, _) = begin(args, view)?;
    Ok(Reply::Array(candidates.into_iter().map(Reply::Bulk).collect()))
}

fn run_whole(args: &[Bytes], view: &mut View<'_>) -> Result<Reply, Stop> {
    let (request, candidates, rest) = begin(args, view)?;
    let (impossible, keys) = counted(arg(args, 3), rest)?;
    let mut by_name: BTreeMap<_, _> = keys.iter().map(|key| (name_of(key), Some(key))).collect();
    by_name.extend(impossible.iter().map(|name| (name.clone(), None)));
    let mut look_up = |lookups: BTreeSet<Lookup>| {
        let mut values = Values::new();
        for lookup in lookups {
            if let Some(key) = by_name.get(&lookup.name).ok_or(OTHER_ELEMENTS)?
                && let Some(value) = read(view, key, lookup.field.as_ref())?
            {
                values.insert(lookup, value);
            }
        }
        Ok::<_, Stop>(values)
    };
    let weights = look_up(request.weights(&candidates))?;
    let sorted = request.sort_by(candidates, &weights)?;
    let values = look_up(request.gets(&sorted))?;
    let result = request.result(sorted, &values);
    check_bytes(result.iter().flatten().map(|value| value.len() as u64).sum())?;
    match request.destination() {
        Some(key) => save(view, key, result.into_iter().map(Option::unwrap_or_default)),
        None => Ok(reply(result)),
    }
}

/// Returns a string, or a field of a hash; `None` also for a key of another type.
fn read(view: &mut View<'_>, key: &Bytes, field: Option<&Bytes>) -> Result<Option<Bytes>, Stop> {
    let Some(entry) = view.get(key)? else { return Ok(None) };
    match (Kind::of(entry.user_flags), field) {
        (None, None) => Ok(view.whole_string(key)?.map(|entry| entry.value)),
        (Some(Kind::Hash), Some(field)) => {
            hash::open(view, key)?.map_or(Ok(None), |hash| hash::field(&hash, field, view))
        }
        _ => Ok(None),
    }
}

fn run_value(args: &[Bytes], view: &mut View<'_>) -> Result<Reply, Stop> {
    Ok(read(view, arg(args, 1), args.get(2))?.map_or(Reply::Null, Reply::Bulk))
}

fn run_store(args: &[Bytes], view: &mut View<'_>) -> Result<Reply, Stop> {
    save(view, arg(args, 1), args.iter().skip(2).cloned())
}

fn save(view: &mut View<'_>, key: &Bytes, elements: impl Iterator<Item = Bytes>) -> Result<Reply, Stop> {
    let mut list = view.create(key, Kind::List);
    list.trees[layout::BODY].fill(elements.map(|element| ([0; 0], element)))?;
    let len = content::len(&list);
    if len > 0 {
        view.save(list, &[Event::SortStore])?;
    } else if view.remove(key)? {
        view.notify(key, Event::Delete);
    }
    Ok(number(len))
}
