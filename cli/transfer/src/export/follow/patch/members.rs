//! The patches of sets, sorted sets and hashes, whose elements have names.

use std::collections::BTreeSet;

use bytes::Bytes;
use caskade_commands::{content, dump};
use caskade_kv::Stop;
use caskade_kv::collection::{Collection, Element, Kind};

use super::commands::{OVERHEAD_BYTES, Patch, Whole, require};
use super::pair::{Difference, Pair};
use crate::export::commands::{adding, on};
use crate::export::encoder::PART_BYTES;

/// The tree that has all elements.
const ELEMENTS: usize = 0;
/// The tree of a hash that maps names to deadlines.
const DEADLINES: usize = 1;
/// The tree in which a hash of few short fields keeps their order.
const ORDER: usize = 3;

fn name(element: &Element) -> Bytes {
    match element {
        Element::Member(name) | Element::Scored(name, _) | Element::Field { name, .. } => name.clone(),
        _ => Bytes::new(),
    }
}

pub(super) fn patch(mut pair: Pair<'_>, patch: &mut Patch<'_>) -> Result<(), Whole> {
    let kind = pair.new.content.kind();
    let len = content::len(&pair.new.content);
    if kind == Kind::Hash {
        prune_hash(&mut pair)?;
    } else {
        pair.prune(ELEMENTS)?;
    }
    pair.check_size(&[ELEMENTS])?;
    let Difference { written, removed } =
        Difference::of(content::elements(&pair.old.content), content::elements(&pair.new.content), name)?;
    require((written.len() + removed.len()) as u64 <= len)?;
    // The removals come last, so that the key does not end meanwhile. HSET removes a field's expiry.
    let mut written = written.into_iter().map(|(_, element)| element).peekable();
    while written.peek().is_some() {
        let mut part = Vec::new();
        let mut bytes = 0;
        while let Some(element) = written.next_if(|_| bytes < PART_BYTES) {
            bytes += dump::weight(&element) + OVERHEAD_BYTES;
            part.push(element);
        }
        adding(patch.key, kind, &part).iter().try_for_each(|command| patch.add(command))?;
    }
    let removal = match kind {
        Kind::Hash => "HDEL",
        Kind::SortedSet => "ZREM",
        _ => "SREM",
    };
    patch.add_texts(&on(&[removal], patch.key), removed.into_keys().map(Ok))
}

/// Leaves those fields in both hashes whose value or deadline may differ.
fn prune_hash(pair: &mut Pair<'_>) -> Result<(), Whole> {
    if has_order(&pair.new.content) {
        return require(has_order(&pair.old.content) && keeps_order(pair)?);
    }
    // A correction of the source's clocks moves all deadlines, and changes no page.
    require(content::have_same_shifts(&pair.old.content, &pair.new.content))?;
    let mut whole = pair.reopened()?;
    whole.prune(DEADLINES)?;
    whole.check_size(&[DEADLINES])?;
    let [old, new] = [&whole.old, &whole.new].map(|value| value.content.trees[DEADLINES].map_iter());
    let deadlines = Difference::of(old, new, |item| item.key.clone())?;
    pair.prune(ELEMENTS)?;
    for name in deadlines.written.into_iter().map(|(_, item)| item.key).chain(deadlines.removed.into_keys()) {
        for (pruned, whole) in [(&mut pair.old, &whole.old), (&mut pair.new, &whole.new)] {
            if let Some(value) = whole.content.trees[ELEMENTS].map_get(&name)? {
                pruned.content.trees[ELEMENTS].map_insert(&name, &value)?;
            }
        }
        pair.check_size(&[ELEMENTS])?;
    }
    Ok(())
}

/// Returns whether clients see the fields of a hash in the order in which they were added. It is small then.
fn has_order(hash: &Collection<'_>) -> bool {
    hash.trees[ELEMENTS].is_inline() || !hash.trees[ORDER].is_empty()
}

/// Returns whether the remaining fields have their former order, and come before all new ones.
fn keeps_order(pair: &Pair<'_>) -> Result<bool, Stop> {
    let names = |hash| content::elements(hash).map(|it| Ok(name(&it?))).collect::<Result<Vec<_>, Stop>>();
    let new = names(&pair.new.content)?;
    let remaining = BTreeSet::from_iter(&new);
    let mut old = names(&pair.old.content)?;
    old.retain(|name| remaining.contains(name));
    Ok(new.starts_with(&old))
}
