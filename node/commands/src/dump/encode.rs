//! Writes a collection in the oldest encoding of Redis that holds it, part by part.
//!
//! Redis 2.6 reads lists, sets, sorted sets and hashes, 7.0 streams, and 7.4 hashes with expiring fields. So
//! that 7.0 reads a stream, it lacks the time at which each consumer last received an entry. Memory holds one
//! part, and the pending entries of one consumer group.

use std::collections::BTreeMap;

use bytes::Bytes;
use caskade_api::rdb::{VERSION, put_length, put_string};
use caskade_kv::Stop;
use caskade_kv::collection::{Collection, Element, EntryId, Kind};

use super::decode_stream::{Fields, SAME_NAMES};
use super::packed::Listpack;
use crate::content::{self, Elements};

/// Bytes after which a part is returned.
const PART_BYTES: usize = 64 << 10;
/// Bytes after which a node of a stream is full, as by default in Redis.
const NODE_BYTES: u64 = 4096;

/// Returns the oldest version of the format that holds a collection of this type.
pub fn version_for(kind: Kind, has_expiring_fields: bool) -> u16 {
    match kind {
        Kind::Stream => 10,
        Kind::Hash if has_expiring_fields => 12,
        _ => VERSION,
    }
}

/// Returns about the bytes that an element takes in a collection; at least 1.
pub fn weight(element: &Element) -> u64 {
    let bytes = match element {
        Element::Member(member) => member.len(),
        Element::Field { name, value, .. } => name.len() + value.len(),
        Element::Scored(member, _) => member.len() + size_of::<f64>(),
        Element::Entry(_, fields) => fields.iter().map(|(name, value)| name.len() + value.len() + 2).sum(),
        Element::Stream { .. } => 0,
        Element::Group { name, .. } | Element::Consumer { name, .. } => name.len(),
        Element::Pending { consumer, .. } => consumer.len() + size_of::<EntryId>(),
    };
    bytes as u64 + 2
}

/// The bytes of a collection's value, in parts.
pub struct Encoder<'c> {
    /// Redis's number for the type and encoding of the value, which is not among the bytes.
    pub encoding: u8,
    /// The oldest version of the format that has this encoding.
    pub version: u16,
    /// `None` after the last one.
    elements: Option<Elements<'c>>,
    out: Vec<u8>,
    /// The earliest expiry of a field.
    first_ms: Option<u64>,
    stream: Stream,
}

impl<'c> Encoder<'c> {
    /// Begins a value. Reads a stream, or a hash with expiring fields, once for the figures of its header.
    ///
    /// # Errors
    /// A page cannot be read.
    pub fn new(collection: &'c Collection<'_>) -> Result<Self, Stop> {
        let (kind, len) = (collection.kind(), content::len(collection));
        let (mut first_ms, mut nodes, mut node_bytes) = (None::<u64>, 0, 0);
        let mut stream = Stream { len, ..Stream::default() };
        if kind == Kind::Stream || collection.alarm_ms != 0 {
            for element in content::elements(collection) {
                match element? {
                    Element::Field { expiry_ms: time_ms @ 1.., .. } => {
                        first_ms = Some(first_ms.unwrap_or(time_ms).min(time_ms));
                    }
                    Element::Group { .. } => stream.groups += 1,
                    entry @ Element::Entry(..) => nodes += u64::from(begins_node(&mut node_bytes, &entry)),
                    _ => {}
                }
            }
        }
        let encoding = match kind {
            Kind::List => 1,
            Kind::Set => 2,
            Kind::SortedSet => 3,
            Kind::Hash if first_ms.is_none() => 4,
            Kind::Hash => 24,
            Kind::Stream => 19,
        };
        let mut out = first_ms.map_or_else(Vec::new, |first_ms| first_ms.to_le_bytes().into());
        put_length(&mut out, if kind == Kind::Stream { nodes } else { len });
        let (version, elements) =
            (version_for(kind, first_ms.is_some()), Some(content::elements(collection)));
        Ok(Self { encoding, version, elements, out, first_ms, stream })
    }

    fn add(&mut self, element: Element) {
        let out = &mut self.out;
        match element {
            Element::Member(member) => put_string(out, &member),
            Element::Field { name, value, expiry_ms } => {
                if let Some(first_ms) = self.first_ms {
                    put_length(out, expiry_ms.checked_sub(first_ms).map_or(0, |after_ms| after_ms + 1));
                }
                put_string(out, &name);
                put_string(out, &value);
            }
            Element::Scored(member, score) => {
                put_string(out, &member);
                put_score(out, score);
            }
            other => self.stream.add(other, out),
        }
    }
}

impl Iterator for Encoder<'_> {
    type Item = Result<Vec<u8>, Stop>;

    fn next(&mut self) -> Option<Self::Item> {
        while self.out.len() < PART_BYTES {
            match self.elements.as_mut()?.next() {
                Some(Ok(element)) => self.add(element),
                Some(Err(stop)) => return Some(Err(stop)),
                None => {
                    self.elements = None;
                    self.stream.end_group(&mut self.out);
                    break;
                }
            }
        }
        Some(Ok(std::mem::take(&mut self.out)))
    }
}

fn put_score(out: &mut Vec<u8>, score: f64) {
    if score.is_infinite() {
        return out.push(if score > 0.0 { 254 } else { 255 });
    }
    // The shortest digits that are read back as this number; at most 24 bytes.
    let text = format!("{score:e}");
    out.push(text.len() as u8);
    out.extend_from_slice(text.as_bytes());
}

/// Counts an entry among the bytes of a node, and returns whether it begins a new one.
fn begins_node(node_bytes: &mut u64, entry: &Element) -> bool {
    let bytes = weight(entry);
    let begins = *node_bytes == 0 || *node_bytes + bytes > NODE_BYTES;
    *node_bytes = bytes + if begins { 0 } else { *node_bytes };
    begins
}

fn raw(id: EntryId) -> [u8; 16] {
    (u128::from(id.0) << 64 | u128::from(id.1)).to_be_bytes()
}

/// The parts of a stream that are not written yet.
#[derive(Default)]
struct Stream {
    len: u64,
    groups: u64,
    first_id: Option<EntryId>,
    node: Vec<(EntryId, Fields)>,
    node_bytes: u64,
    group: Option<Group>,
}

#[derive(Default)]
struct Group {
    /// Time and number of the deliveries of each pending entry.
    pending: BTreeMap<EntryId, (u64, u64)>,
    /// For each consumer, the time of its last attempt and its pending entries.
    consumers: BTreeMap<Bytes, (u64, Vec<EntryId>)>,
}

impl Stream {
    fn add(&mut self, element: Element, out: &mut Vec<u8>) {
        if matches!(element, Element::Entry(..)) && begins_node(&mut self.node_bytes, &element) {
            self.end_node(out);
        }
        match (element, &mut self.group) {
            (Element::Entry(id, fields), _) => {
                self.first_id.get_or_insert(id);
                self.node.push((id, fields));
            }
            (Element::Stream { last_id, max_deleted_id, entries_added }, _) => {
                self.end_node(out);
                let ids = [last_id, self.first_id.unwrap_or_default(), max_deleted_id].map(<[u64; 2]>::from);
                let numbers = [&[self.len][..], ids.as_flattened(), &[entries_added, self.groups]].concat();
                numbers.into_iter().for_each(|number| put_length(out, number));
            }
            (Element::Group { name, last_id, entries_read }, _) => {
                self.end_group(out);
                put_string(out, &name);
                let numbers = [last_id.0, last_id.1, entries_read.unwrap_or(u64::MAX)];
                numbers.into_iter().for_each(|number| put_length(out, number));
                self.group = Some(Group::default());
            }
            (Element::Consumer { name, seen_ms, .. }, Some(group)) => {
                group.consumers.entry(name).or_default().0 = seen_ms;
            }
            (Element::Pending { id, consumer, delivered_ms, deliveries, .. }, Some(group)) => {
                group.pending.insert(id, (delivered_ms, deliveries));
                group.consumers.entry(consumer).or_default().1.push(id);
            }
            _ => {}
        }
    }

    fn end_node(&mut self, out: &mut Vec<u8>) {
        let (entries, mut node) = (std::mem::take(&mut self.node), Listpack::default());
        let Some((node_id, first_fields)) = entries.first() else { return };
        let names = || first_fields.iter().map(|(name, _)| name);
        [entries.len(), 0, first_fields.len()].into_iter().for_each(|count| node.integer(count as i64));
        names().for_each(|name| node.string(name));
        node.integer(0);
        for (id, fields) in &entries {
            let (is_same, count) = (fields.iter().map(|(name, _)| name).eq(names()), fields.len() as i64);
            node.integer(if is_same { SAME_NAMES } else { 0 });
            node.integer(id.0.wrapping_sub(node_id.0).cast_signed());
            node.integer(id.1.wrapping_sub(node_id.1).cast_signed());
            if !is_same {
                node.integer(count);
            }
            for (name, value) in fields {
                if !is_same {
                    node.string(name);
                }
                node.string(value);
            }
            node.integer(if is_same { 3 + count } else { 4 + 2 * count });
        }
        put_string(out, &raw(*node_id));
        put_string(out, &node.finish());
    }

    fn end_group(&mut self, out: &mut Vec<u8>) {
        let Some(Group { pending, consumers }) = self.group.take() else { return };
        put_length(out, pending.len() as u64);
        for (id, (delivered_ms, deliveries)) in pending {
            out.extend_from_slice(&raw(id));
            out.extend_from_slice(&delivered_ms.to_le_bytes());
            put_length(out, deliveries);
        }
        put_length(out, consumers.len() as u64);
        for (name, (seen_ms, ids)) in consumers {
            put_string(out, &name);
            out.extend_from_slice(&seen_ms.to_le_bytes());
            put_length(out, ids.len() as u64);
            out.extend(ids.into_iter().flat_map(raw));
        }
    }
}
