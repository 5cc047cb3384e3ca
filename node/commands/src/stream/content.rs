//! A stream as [`Element`]s.

use std::iter::once;

use caskade_kv::Stop;
use caskade_kv::collection::{Collection, Element, Item, unpack};

use super::id::Id;
use super::state::{ADDED, ALL, Consumer, ENTRIES, Group, Pending, Stream};
use crate::collections::elements::{Elements, unfitting};

fn entry(Item { key, value }: Item) -> Result<Element, Stop> {
    let texts = unpack(&value).ok_or(Stop::Damaged)?;
    let fields = texts.as_chunks().0.iter().map(|[name, value]| (name.clone(), value.clone()));
    Ok(Element::Entry(Id::in_key(&key)?.parts(), fields.collect()))
}

/// Returns a group, its consumers and its pending entries.
fn of_group<'c>(stream: &'c Collection<'_>, group: &Group) -> Result<Elements<'c>, Stop> {
    let (name, entries_read) = (group.name.clone(), group.entries_read);
    let mut first = vec![Element::Group { name: name.clone(), last_id: group.last_id.parts(), entries_read }];
    for Consumer { name, seen_ms, active_ms, .. } in stream.consumers(group)? {
        first.push(Element::Consumer { group: group.name.clone(), name, seen_ms, active_ms });
    }
    let pending = stream.pending_in(group, None, &ALL)?.map(move |pending| {
        let Pending { id, consumer: (consumer, _), delivered_ms, deliveries } = pending?;
        Ok(Element::Pending { group: name.clone(), id: id.parts(), consumer, delivered_ms, deliveries })
    });
    Ok(Box::new(first.into_iter().map(Ok).chain(pending)))
}

/// Returns the elements of a stream.
pub(crate) fn elements<'c>(stream: &'c Collection<'_>) -> Elements<'c> {
    let past = Element::Stream {
        last_id: stream.last_id().parts(),
        max_deleted_id: stream.max_deleted_id().parts(),
        entries_added: stream.numbers[ADDED],
    };
    let groups = stream.groups().flat_map(|group| {
        group.and_then(|group| of_group(stream, &group)).unwrap_or_else(|stop| Box::new(once(Err(stop))))
    });
    Box::new(stream.trees[ENTRIES].iter().map(|item| entry(item?)).chain(once(Ok(past))).chain(groups))
}

/// Adds an element to a stream.
pub(crate) fn add(stream: &mut Collection<'_>, element: Element) -> Result<(), Stop> {
    let check = |holds: bool| if holds { Ok(()) } else { Err(unfitting()) };
    match element {
        Element::Entry(id, fields) => {
            check(Id::of(id) > stream.last_id())?;
            stream.append(Id::of(id), fields.iter().flat_map(|(name, value)| [name, value]))
        }
        Element::Stream { last_id, max_deleted_id, entries_added } => {
            check(Id::of(last_id) >= stream.last_id())?;
            stream.set_last_id(Id::of(last_id));
            stream.set_max_deleted_id(Id::of(max_deleted_id));
            stream.numbers[ADDED] = entries_added;
            Ok(())
        }
        Element::Group { name, last_id, entries_read } => {
            check(stream.add_group(&name, Id::of(last_id), entries_read)?)
        }
        // Dumps give released entries to this consumer, because Redis 7 loads no entry without one.
        Element::Consumer { name, seen_ms: 0, .. } if name.is_empty() => Ok(()),
        Element::Consumer { group, name, seen_ms, active_ms } => {
            let group = stream.group(&group)?.ok_or_else(unfitting)?;
            let (mut consumer, is_new) = stream.see_consumer(&group, &name, seen_ms)?;
            check(is_new)?;
            consumer.active_ms = active_ms;
            stream.put_consumer(&group, &consumer)
        }
        Element::Pending { group, id, consumer, delivered_ms, deliveries } => {
            let (group, id) = (stream.group(&group)?.ok_or_else(unfitting)?, Id::of(id));
            check(stream.pending(&group, id)?.is_none())?;
            let pending = match stream.consumer(&group, &consumer)? {
                Some(owner) if !consumer.is_empty() || delivered_ms > 0 => {
                    owner.delivery(id, delivered_ms, deliveries)
                }
                _ if consumer.is_empty() => Pending::released(id, deliveries),
                _ => return Err(unfitting()),
            };
            stream.put_pending(&group, &pending)
        }
        Element::Member(_) | Element::Field { .. } | Element::Scored(..) => Err(unfitting()),
    }
}
