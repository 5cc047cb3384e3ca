//! A stream in the trees of its collection.
//!
//! ```text
//! tree        key                             value
//! entries     id                              names and values of the fields, packed
//! groups      name                            serial, last id, entries read + 1
//! consumers   group's serial, name            serial, time seen, time active + 1
//! pending     group's serial, id              consumer's serial, time, deliveries, consumer's name
//! owned       group's and consumer's serial, id
//! ```
//!
//! Numbers have 8 bytes, big-endian. No two groups or consumers of a stream ever have the same serial.
//! Invariant: `pending` and `owned` have the same entries. An entry that XNACK has released has the serial 0,
//! which no consumer has, an empty name and the time 0.

use std::ops::{Range, RangeInclusive};

use bytes::Bytes;
use caskade_kv::collection::{Collection, Item, Kind, Tree, pack, unpack};
use caskade_kv::{Reply, Stop, View};

use super::id::Id;
use crate::arguments::check_count;

pub(super) const ENTRIES: usize = 0;
pub(super) const GROUPS: usize = 1;
const CONSUMERS: usize = 2;
const PENDING: usize = 3;
const OWNED: usize = 4;

/// Places of the numbers in the head. An id takes two.
const LAST_ID: usize = 0;
const TOP_DELETED_ID: usize = 2;
pub(super) const ADDED: usize = 4;
/// The entries that trims have removed since the stream was last empty.
pub(super) const TRIMMED: usize = 5;
const SERIALS: usize = 6;

/// The count of deliveries that XNACK FATAL sets. Further deliveries leave it as it is.
pub(super) const FATAL_DELIVERIES: u64 = i64::MAX.unsigned_abs();

/// A consumer group.
#[derive(Clone, Debug)]
pub(super) struct Group {
    pub(super) name: Bytes,
    serial: u64,
    pub(super) last_id: Id,
    pub(super) entries_read: Option<u64>,
}

/// A consumer of a group.
#[derive(Clone, Debug)]
pub(super) struct Consumer {
    pub(super) name: Bytes,
    serial: u64,
    pub(super) seen_ms: u64,
    pub(super) active_ms: Option<u64>,
}

/// An entry that was delivered and is not acknowledged.
#[derive(Clone, Debug)]
pub(super) struct Pending {
    pub(super) id: Id,
    /// Name and serial of its consumer.
    pub(super) consumer: (Bytes, u64),
    pub(super) delivered_ms: u64,
    pub(super) deliveries: u64,
}

fn encode(numbers: &[u64], rest: &[u8]) -> Vec<u8> {
    numbers.iter().flat_map(|number| number.to_be_bytes()).chain(rest.iter().copied()).collect()
}

fn decode<const N: usize>(bytes: &Bytes) -> Result<([u64; N], Bytes), Stop> {
    let numbers = bytes.as_chunks().0.first_chunk::<N>().ok_or(Stop::Damaged)?;
    Ok((numbers.map(u64::from_be_bytes), bytes.slice(size_of_val(numbers)..)))
}

fn or_zero(number: Option<u64>) -> u64 {
    number.map_or(0, |number| number.saturating_add(1))
}

impl Group {
    fn of(Item { key: name, value }: Item) -> Result<Self, Stop> {
        let ([serial, ms, sequence, read], _) = decode(&value)?;
        Ok(Self { name, serial, last_id: Id::new(ms, sequence), entries_read: read.checked_sub(1) })
    }
}

impl Consumer {
    fn of(name: Bytes, value: &Bytes) -> Result<Self, Stop> {
        let ([serial, seen_ms, active], _) = decode(value)?;
        Ok(Self { name, serial, seen_ms, active_ms: active.checked_sub(1) })
    }

    /// Returns a delivery of an entry to this consumer.
    pub(super) fn delivery(&self, id: Id, delivered_ms: u64, deliveries: u64) -> Pending {
        let deliveries = deliveries.min(FATAL_DELIVERIES);
        Pending { id, consumer: (self.name.clone(), self.serial), delivered_ms, deliveries }
    }
}

impl Pending {
    /// Creates a pending entry that belongs to no consumer.
    pub(super) fn released(id: Id, deliveries: u64) -> Self {
        Self { id, consumer: (Bytes::new(), 0), delivered_ms: 0, deliveries }
    }

    pub(super) fn is_released(&self) -> bool {
        self.consumer.1 == 0
    }

    fn of(id: Id, value: &Bytes) -> Result<Self, Stop> {
        let ([serial, delivered_ms, deliveries], name) = decode(value)?;
        Ok(Self { id, consumer: (name, serial), delivered_ms, deliveries })
    }
}

/// Returns the ranks of the keys that consist of these serials and an id of the interval.
fn ranks_of(tree: &Tree<'_>, serials: &[u64], ids: &RangeInclusive<Id>) -> Result<Range<u64>, Stop> {
    let start = tree.rank(&encode(serials, &ids.start().key()))?;
    // A longer key sorts after the last one of the interval.
    let end = tree.rank(&[&encode(serials, &ids.end().key())[..], &[0]].concat())?;
    Ok(start..end.max(start))
}

/// All ids.
pub(super) const ALL: RangeInclusive<Id> = Id::ZERO..=Id::LAST;

/// Returns the reply for an entry with this stored value; `None`: the entry was removed.
pub(super) fn entry_reply(id: Id, fields: Option<&Bytes>) -> Result<Reply, Stop> {
    let texts = fields.map(|fields| unpack(fields).ok_or(Stop::Damaged)).transpose()?;
    let texts = texts.map(|texts| Reply::Array(texts.into_iter().map(Reply::Bulk).collect()));
    Ok(Reply::Array(vec![id.reply(), texts.unwrap_or(Reply::NullArray)]))
}

/// Opens the stream of a key.
pub(super) fn open<'a>(view: &View<'a>, key: &Bytes) -> Result<Option<Collection<'a>>, Stop> {
    view.open(key, Kind::Stream)
}

/// The operations on a collection that is a stream.
pub(super) trait Stream<'a> {
    fn parts(&self) -> &Collection<'a>;
    fn parts_mut(&mut self) -> &mut Collection<'a>;

    fn len(&self) -> u64 {
        self.parts().trees[ENTRIES].len()
    }

    fn id_at(&self, place: usize) -> Id {
        Id::new(self.parts().numbers[place], self.parts().numbers[place + 1])
    }

    /// Returns the highest id that the stream has had.
    fn last_id(&self) -> Id {
        self.id_at(LAST_ID)
    }

    fn max_deleted_id(&self) -> Id {
        self.id_at(TOP_DELETED_ID)
    }

    fn set_last_id(&mut self, id: Id) {
        let numbers = &mut self.parts_mut().numbers;
        (numbers[LAST_ID], numbers[LAST_ID + 1]) = id.parts();
    }

    fn set_max_deleted_id(&mut self, id: Id) {
        let numbers = &mut self.parts_mut().numbers;
        (numbers[TOP_DELETED_ID], numbers[TOP_DELETED_ID + 1]) = id.parts();
    }

    /// Returns the id of the entry of a rank; zero if there is none.
    fn id_of_rank(&self, rank: u64) -> Result<Id, Stop> {
        self.parts().trees[ENTRIES].at(rank)?.map_or(Ok(Id::ZERO), |item| Id::in_key(&item.key))
    }

    /// Returns the stored fields of an entry.
    fn fields(&self, id: Id) -> Result<Option<Bytes>, Stop> {
        self.parts().trees[ENTRIES].get(&id.key())
    }

    /// Returns the ranks of the entries of an interval.
    fn ranks(&self, ids: &RangeInclusive<Id>) -> Result<Range<u64>, Stop> {
        ranks_of(&self.parts().trees[ENTRIES], &[], ids)
    }

    /// Returns the replies for the entries of a range of ranks.
    fn entries(&self, ranks: Range<u64>) -> Result<Vec<Reply>, Stop> {
        // The reply has at least an id, a name and a value for each.
        let texts = 3 * ranks.end.saturating_sub(ranks.start);
        check_count(texts).and_then(|()| self.parts().trees[ENTRIES].announce(texts))?;
        let reply = |item: Item| entry_reply(Id::in_key(&item.key)?, Some(&item.value));
        self.parts().trees[ENTRIES].range(ranks).map(|item| reply(item?)).collect()
    }

    /// Appends an entry whose id is above the last one.
    fn append<'t>(&mut self, id: Id, texts: impl Iterator<Item = &'t Bytes>) -> Result<(), Stop> {
        self.set_last_id(id);
        let parts = self.parts_mut();
        parts.numbers[ADDED] = parts.numbers[ADDED].saturating_add(1);
        parts.trees[ENTRIES].insert(&id.key(), &pack(texts)).map(drop)
    }

    /// Removes an entry, which may stay pending. Returns whether the stream had it.
    fn delete(&mut self, id: Id) -> Result<bool, Stop> {
        let was_present = self.parts_mut().trees[ENTRIES].remove(&id.key())?.is_some();
        if was_present {
            self.set_max_deleted_id(id.max(self.max_deleted_id()));
        }
        Ok(was_present)
    }

    fn next_serial(&mut self) -> u64 {
        let serial = &mut self.parts_mut().numbers[SERIALS];
        *serial = serial.wrapping_add(1);
        *serial
    }

    fn group(&self, name: &Bytes) -> Result<Option<Group>, Stop> {
        let value = self.parts().trees[GROUPS].get(name)?;
        value.map(|value| Group::of(Item { key: name.clone(), value })).transpose()
    }

    fn groups<'s>(&'s self) -> impl Iterator<Item = Result<Group, Stop>> + 's
    where
        'a: 's,
    {
        self.parts().trees[GROUPS].iter().map(|item| Group::of(item?))
    }

    /// Adds a group, unless one has this name. Returns whether it did.
    fn add_group(&mut self, name: &Bytes, last_id: Id, entries_read: Option<u64>) -> Result<bool, Stop> {
        if self.group(name)?.is_some() {
            return Ok(false);
        }
        let group = Group { name: name.clone(), serial: self.next_serial(), last_id, entries_read };
        self.put_group(&group).map(|()| true)
    }

    fn put_group(&mut self, group: &Group) -> Result<(), Stop> {
        let (ms, sequence) = group.last_id.parts();
        let value = encode(&[group.serial, ms, sequence, or_zero(group.entries_read)], &[]);
        self.parts_mut().trees[GROUPS].insert(&group.name, &value).map(drop)
    }

    /// Returns the ranks of a group's items in a tree.
    fn ranks_of_group(&self, tree: usize, group: &Group) -> Result<Range<u64>, Stop> {
        let rank = |serial: u64| self.parts().trees[tree].rank(&serial.to_be_bytes());
        Ok(rank(group.serial)?..rank(group.serial.saturating_add(1))?)
    }

    fn remove_group(&mut self, group: &Group) -> Result<(), Stop> {
        for tree in [CONSUMERS, PENDING, OWNED] {
            let ranks = self.ranks_of_group(tree, group)?;
            self.parts_mut().trees[tree].remove_range(ranks)?;
        }
        self.parts_mut().trees[GROUPS].remove(&group.name).map(drop)
    }

    fn consumer(&self, group: &Group, name: &Bytes) -> Result<Option<Consumer>, Stop> {
        let value = self.parts().trees[CONSUMERS].get(&encode(&[group.serial], name))?;
        value.map(|value| Consumer::of(name.clone(), &value)).transpose()
    }

    fn consumer_count(&self, group: &Group) -> Result<u64, Stop> {
        self.ranks_of_group(CONSUMERS, group).map(|ranks| ranks.end.saturating_sub(ranks.start))
    }

    fn consumers(&self, group: &Group) -> Result<Vec<Consumer>, Stop> {
        let consumer = |item: Item| Consumer::of(decode::<1>(&item.key)?.1, &item.value);
        let items = self.parts().trees[CONSUMERS].range(self.ranks_of_group(CONSUMERS, group)?);
        items.map(|item| consumer(item?)).collect()
    }

    /// Returns a consumer that was seen at this time, and whether it is new. The caller stores it.
    fn see_consumer(&mut self, group: &Group, name: &Bytes, seen_ms: u64) -> Result<(Consumer, bool), Stop> {
        Ok(match self.consumer(group, name)? {
            Some(consumer) => (Consumer { seen_ms, ..consumer }, false),
            None => {
                (Consumer { name: name.clone(), serial: self.next_serial(), seen_ms, active_ms: None }, true)
            }
        })
    }

    fn put_consumer(&mut self, group: &Group, consumer: &Consumer) -> Result<(), Stop> {
        let value = encode(&[consumer.serial, consumer.seen_ms, or_zero(consumer.active_ms)], &[]);
        self.parts_mut().trees[CONSUMERS].insert(&encode(&[group.serial], &consumer.name), &value).map(drop)
    }

    /// Removes a consumer with its pending entries, and returns their number.
    fn remove_consumer(&mut self, group: &Group, consumer: &Consumer) -> Result<u64, Stop> {
        let count = self.pending_count(group, Some(consumer))?;
        check_count(count)?;
        let ids = self.pending_in(group, Some(consumer), &ALL)?.map(|pending| Ok(pending?.id));
        for id in ids.collect::<Result<Vec<Id>, Stop>>()? {
            self.acknowledge(group, id)?;
        }
        self.parts_mut().trees[CONSUMERS].remove(&encode(&[group.serial], &consumer.name))?;
        Ok(count)
    }

    fn pending(&self, group: &Group, id: Id) -> Result<Option<Pending>, Stop> {
        let value = self.parts().trees[PENDING].get(&encode(&[group.serial], &id.key()))?;
        value.map(|value| Pending::of(id, &value)).transpose()
    }

    /// Returns the tree and the ranks of the pending entries of a group, or of one of its consumers.
    fn pending_ranks(
        &self,
        group: &Group,
        consumer: Option<&Consumer>,
        ids: &RangeInclusive<Id>,
    ) -> Result<(usize, Range<u64>), Stop> {
        let serials: Vec<u64> = [group.serial].into_iter().chain(consumer.map(|it| it.serial)).collect();
        let tree = if consumer.is_some() { OWNED } else { PENDING };
        Ok((tree, ranks_of(&self.parts().trees[tree], &serials, ids)?))
    }

    fn pending_count(&self, group: &Group, consumer: Option<&Consumer>) -> Result<u64, Stop> {
        self.pending_ranks(group, consumer, &ALL).map(|(_, ranks)| ranks.end - ranks.start)
    }

    /// Returns the pending entries of a group, or of one of its consumers, in the order of their ids.
    fn pending_in<'s>(
        &'s self,
        group: &Group,
        consumer: Option<&Consumer>,
        ids: &RangeInclusive<Id>,
    ) -> Result<Box<dyn DoubleEndedIterator<Item = Result<Pending, Stop>> + 's>, Stop>
    where
        'a: 's,
    {
        let ((tree, ranks), group) = (self.pending_ranks(group, consumer, ids)?, group.clone());
        Ok(Box::new(self.parts().trees[tree].range(ranks).map(move |item| {
            let Item { key, value } = item?;
            match tree {
                PENDING => Pending::of(Id::in_key(&key)?, &value),
                _ => self.pending(&group, Id::in_key(&key)?)?.ok_or(Stop::Damaged),
            }
        })))
    }

    /// Makes an entry pending, and takes it from its former consumer.
    fn put_pending(&mut self, group: &Group, pending: &Pending) -> Result<(), Stop> {
        let (Pending { id, consumer: (name, serial), .. }, trees) = (pending, &mut self.parts_mut().trees);
        let value = encode(&[*serial, pending.delivered_ms, pending.deliveries], name);
        if let Some(former) = trees[PENDING].insert(&encode(&[group.serial], &id.key()), &value)? {
            trees[OWNED]
                .remove(&encode(&[group.serial, Pending::of(*id, &former)?.consumer.1], &id.key()))?;
        }
        trees[OWNED].insert(&encode(&[group.serial, *serial], &id.key()), &[]).map(drop)
    }

    /// Makes an entry no longer pending. Returns whether it was.
    fn acknowledge(&mut self, group: &Group, id: Id) -> Result<bool, Stop> {
        let trees = &mut self.parts_mut().trees;
        let Some(value) = trees[PENDING].remove(&encode(&[group.serial], &id.key()))? else {
            return Ok(false);
        };
        trees[OWNED].remove(&encode(&[group.serial, Pending::of(id, &value)?.consumer.1], &id.key()))?;
        Ok(true)
    }
}

impl<'a> Stream<'a> for Collection<'a> {
    fn parts(&self) -> &Self {
        self
    }

    fn parts_mut(&mut self) -> &mut Self {
        self
    }
}
