//! The patch of a stream: new entries, then groups and pending entries, and last the removal of entries.
//!
//! That order lets an entry become pending before it is removed. Rejects changes that no command can make to
//! the former stream, such as a new entry below its last id.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use caskade_commands::content;
use caskade_kv::collection::{Element, EntryId};

use super::commands::{Expected, Patch, Whole, require};
use super::pair::{Difference, Pair};
use crate::collections::fetch::id_text;
use crate::export::commands::{Ending, adding_to_stream, on, placeholder};

/// The trees of a stream that may be large. That of the groups stays whole, because it has their names.
const ENTRIES: usize = 0;
const CONSUMERS: usize = 2;
const PENDING: usize = 3;

/// The identity of an element within its stream. Groups sort last, and so are removed first.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Identity {
    Entry(EntryId),
    Past,
    Pending(Bytes, EntryId),
    Consumer(Bytes, Bytes),
    Group(Bytes),
}

fn identity(element: &Element) -> Identity {
    match element {
        Element::Entry(id, _) => Identity::Entry(*id),
        Element::Pending { group, id, .. } => Identity::Pending(group.clone(), *id),
        Element::Consumer { group, name, .. } => Identity::Consumer(group.clone(), name.clone()),
        Element::Group { name, .. } => Identity::Group(name.clone()),
        _ => Identity::Past,
    }
}

pub(super) fn patch(mut pair: Pair<'_>, patch: &mut Patch<'_>, has_counters: bool) -> Result<(), Whole> {
    let mut ending = prune(&mut pair)?;
    let mut pasts = Vec::new();
    for value in [&pair.old, &pair.new] {
        let mut elements = content::elements(&value.content);
        pasts.push(elements.find(|it| !matches!(it, Ok(Element::Entry(..)))).ok_or(Whole)??);
    }
    let [
        Element::Stream { last_id: former_id, max_deleted_id: former_deleted_id, .. },
        ref past @ Element::Stream { last_id, max_deleted_id, .. },
    ] = pasts[..]
    else {
        return Err(Whole);
    };
    require(last_id >= former_id)?;
    ending.note(past);
    let Difference { written, removed } =
        Difference::of(content::elements(&pair.old.content), content::elements(&pair.new.content), identity)?;
    // An entry that XNACK has released would leave its nameless consumer in the server.
    let is_released = |it: &Element| matches!(it, Element::Pending { consumer, .. } if consumer.is_empty());
    require(
        !written.iter().filter_map(|(former, _)| former.as_ref()).chain(removed.values()).any(is_released),
    )?;
    add_entries(patch, &mut ending, &written, former_id)?;
    for (former, element) in &written {
        write_to_group(patch, &mut ending, former.is_some(), element)?;
    }
    remove(patch, &mut ending, removed.into_keys())?;
    // No command resets the highest deleted id.
    require(!has_counters || max_deleted_id != (0, 0) || former_deleted_id == (0, 0) && !ending.deletes())?;
    ending.commands(patch.key, has_counters).iter().try_for_each(|command| patch.add(command))
}

/// Removes the shared subtrees, and the former entries that one trim removes.
fn prune(pair: &mut Pair<'_>) -> Result<Ending, Whole> {
    let mut ending = Ending::default();
    ending.len = content::len(&pair.new.content);
    if let Some(Element::Entry(id, _)) = content::elements(&pair.new.content).next().transpose()? {
        ending.first_id = Some(id);
    }
    let first = pair.new.content.trees[ENTRIES].at(0)?;
    [ENTRIES, CONSUMERS, PENDING].into_iter().try_for_each(|tree| pair.prune(tree))?;
    let entries = &mut pair.old.content.trees[ENTRIES];
    let trimmed = first.map_or(Ok(entries.len()), |first| entries.rank(&first.key))?;
    entries.remove_range(0..trimmed)?;
    ending.trims = trimmed > 0;
    pair.check_size(&[ENTRIES, CONSUMERS, PENDING])?;
    Ok(ending)
}

/// Adds the new entries, and a placeholder for each one that became pending and was removed meanwhile.
fn add_entries(
    patch: &mut Patch<'_>,
    ending: &mut Ending,
    written: &[(Option<Element>, Element)],
    former_id: EntryId,
) -> Result<(), Whole> {
    let mut entries = BTreeMap::new();
    for (_, element) in written {
        match element {
            Element::Entry(id, _) => {
                require(*id > former_id)?;
                entries.insert(*id, Some(element));
            }
            Element::Pending { id, .. } if *id > former_id => {
                entries.entry(*id).or_default();
            }
            _ => {}
        }
    }
    for (id, entry) in entries {
        if entry.is_none() {
            ending.remove(id);
        }
        patch.add(&adding_to_stream(patch.key, entry.unwrap_or(&placeholder(id))).ok_or(Whole)?)?;
    }
    Ok(())
}

/// Adds the command for a new or changed group, consumer or pending entry. Ignores other elements.
fn write_to_group(
    patch: &mut Patch<'_>,
    ending: &mut Ending,
    has_existed: bool,
    element: &Element,
) -> Result<(), Whole> {
    ending.note(element);
    let expected = match element {
        Element::Group { name, last_id, .. } if has_existed => {
            return patch.add(on(&["XGROUP", "SETID"], patch.key).arg(&name[..]).arg(id_text(*last_id)));
        }
        Element::Group { .. } => Expected::Any,
        // No command sets the times of a consumer.
        Element::Consumer { .. } if !has_existed => Expected::Any,
        // XCLAIM skips an id whose entry an earlier push has removed.
        Element::Pending { .. } => Expected::Element,
        _ => return Ok(()),
    };
    patch.add_checked(&adding_to_stream(patch.key, element).ok_or(Whole)?, expected)
}

/// Adds the commands that remove groups and their parts, and notes the removed entries.
fn remove(
    patch: &mut Patch<'_>,
    ending: &mut Ending,
    removed: impl DoubleEndedIterator<Item = Identity>,
) -> Result<(), Whole> {
    let mut destroyed = BTreeSet::new();
    let mut acknowledged = BTreeMap::<Bytes, Vec<EntryId>>::new();
    for identity in removed.rev() {
        match identity {
            Identity::Group(name) => {
                patch.add(on(&["XGROUP", "DESTROY"], patch.key).arg(&name[..]))?;
                destroyed.insert(name);
            }
            Identity::Consumer(group, name) if !destroyed.contains(&group) => {
                patch.add(on(&["XGROUP", "DELCONSUMER"], patch.key).arg(&group[..]).arg(&name[..]))?;
            }
            Identity::Pending(group, id) if !destroyed.contains(&group) => {
                acknowledged.entry(group).or_default().push(id);
            }
            Identity::Entry(id) => ending.remove(id),
            _ => {}
        }
    }
    for (group, ids) in acknowledged {
        patch.add_texts(on(&["XACK"], patch.key).arg(&group[..]), ids.into_iter().map(id_text).map(Ok))?;
    }
    Ok(())
}
