//! Random elements, as SPOP, SRANDMEMBER, HRANDFIELD and ZRANDMEMBER pick them.

use std::collections::BTreeMap;

use bytes::Bytes;
use caskade_kv::collection::{Item, Tree};
use caskade_kv::{Stop, View};

use crate::arguments::counts::{check_bytes, signed};
use crate::arguments::{check_count, is, syntax_error};

/// Reads `[count [word]]` after the key. Returns the count, and whether the lower-case word follows it.
pub(crate) fn count_with(args: &[Bytes], word: &str) -> Result<Option<(i64, bool)>, Stop> {
    let [_, _, count, rest @ ..] = args else { return Ok(None) };
    let count = signed(count)?;
    match rest {
        [] => Ok(Some((count, false))),
        [option] if is(option, word) && count.abs() <= i64::MAX / 2 => Ok(Some((count, true))),
        [option] if is(option, word) => Err("ERR value is out of range".into()),
        _ => Err(syntax_error()),
    }
}

/// Returns random ranks below `len`: at most `count` distinct ones, or `-count` that may repeat. A count that
/// takes all ranks gets them in order.
pub(crate) fn random_ranks(view: &mut View<'_>, len: u64, count: i64) -> Result<Vec<u64>, Stop> {
    let wanted = if count < 0 && len > 0 { count.unsigned_abs() } else { count.unsigned_abs().min(len) };
    check_count(wanted)?;
    view.announce(4 * wanted)?;
    if count < 0 {
        return Ok((0..wanted).map(|_| view.random_below(len)).collect());
    }
    if wanted == len {
        return Ok((0..len).collect());
    }
    // The first steps of a Fisher-Yates shuffle. Only the places that have changed are stored.
    let mut moved = BTreeMap::new();
    let step = |place: u64| {
        let (chosen, displaced) = (place + view.random_below(len - place), moved.remove(&place));
        let displaced = displaced.unwrap_or(place);
        if chosen == place { displaced } else { moved.insert(chosen, displaced).unwrap_or(chosen) }
    };
    Ok((0..wanted).map(step).collect())
}

/// Returns the names and values of a map at the ranks of [`random_ranks`].
pub(crate) fn random_items(view: &mut View<'_>, map: &Tree<'_>, count: i64) -> Result<Vec<Item>, Stop> {
    let ranks = random_ranks(view, map.len(), count)?;
    let wanted = ranks.len() as u64;
    check_bytes(wanted.saturating_mul(map.bytes() / map.len().max(1)))?;
    // Each search reads a leaf, so a walk is cheaper as soon as there are more ranks than leaves.
    if wanted > 1 && wanted * u64::from(view.tuning().page_bytes) >= map.bytes() {
        let all: Vec<Item> = map.map_iter().collect::<Result<_, _>>()?;
        return Ok(at_ranks(&all, &ranks));
    }
    map.preload_ranks(&ranks)?;
    ranks.into_iter().map(|rank| map.map_at(rank)?.ok_or(Stop::Damaged)).collect()
}

/// Returns the items at these ranks.
pub(crate) fn at_ranks(items: &[Item], ranks: &[u64]) -> Vec<Item> {
    ranks.iter().filter_map(|rank| items.get(*rank as usize).cloned()).collect()
}
