//! The commands that build a collection in Redis 6.2 and later; expiring fields need Redis 7.4 or Valkey 9.
//!
//! Only an entry that exists can become pending. So each pending id whose entry is gone gets a *placeholder*,
//! which is removed at the end. Memory holds the pending ids of one stream. The *counters* of a stream, which
//! Redis 6.2 lacks, have commands of their own: a server that refuses them still gets all entries and groups.

use std::collections::BTreeSet;

use bytes::Bytes;
use caskade_commands::content;
use caskade_kv::Stop;
use caskade_kv::collection::{Collection, Element, EntryId, Kind};
use redis::{Cmd, cmd};

use super::json::score_text;
use crate::collections::fetch::id_text;

/// Begins a command with these names and a key.
pub(super) fn on(names: &[&str], key: &[u8]) -> Cmd {
    Cmd::new().arg(names).arg(key).to_owned()
}

/// Returns the commands that add elements to a key, or replace those of the same names.
pub(super) fn adding(key: &[u8], kind: Kind, elements: &[Element]) -> Vec<Cmd> {
    let name = match kind {
        Kind::List => "RPUSH",
        Kind::Set => "SADD",
        Kind::SortedSet => "ZADD",
        Kind::Hash => "HSET",
        Kind::Stream => return elements.iter().filter_map(|it| adding_to_stream(key, it)).collect(),
    };
    let mut command = on(&[name], key);
    let mut expiries = Vec::new();
    for element in elements {
        match element {
            Element::Member(member) => command.arg(&member[..]),
            Element::Scored(member, score) => command.arg(score_text(*score)).arg(&member[..]),
            Element::Field { name, value, .. } => command.arg(&name[..]).arg(&value[..]),
            _ => continue,
        };
        if let Element::Field { name, expiry_ms: time_ms @ 1.., .. } = element {
            expiries
                .push(on(&["HPEXPIREAT"], key).arg(time_ms).arg("FIELDS").arg(1).arg(&name[..]).to_owned());
        }
    }
    std::iter::once(command).chain(expiries).collect()
}

/// Returns the command that adds an entry, a group, a consumer or a pending entry to a stream.
pub(super) fn adding_to_stream(key: &[u8], element: &Element) -> Option<Cmd> {
    Some(match element {
        Element::Entry(id, fields) => {
            let texts: Vec<&[u8]> = fields.iter().flat_map(|(name, value)| [&name[..], value]).collect();
            on(&["XADD"], key).arg(id_text(*id)).arg(texts).to_owned()
        }
        Element::Group { name, last_id, .. } => {
            on(&["XGROUP", "CREATE"], key).arg(&name[..]).arg(id_text(*last_id)).to_owned()
        }
        Element::Consumer { group, name, .. } => {
            on(&["XGROUP", "CREATECONSUMER"], key).arg(&group[..]).arg(&name[..]).to_owned()
        }
        Element::Pending { group, id, consumer, delivered_ms, deliveries } => {
            let mut claim = on(&["XCLAIM"], key);
            claim.arg(&group[..]).arg(&consumer[..]).arg(0).arg(id_text(*id));
            claim.arg("TIME").arg(delivered_ms).arg("RETRYCOUNT").arg(deliveries).arg(&["FORCE", "JUSTID"]);
            claim
        }
        Element::Stream { .. } | Element::Member(_) | Element::Field { .. } | Element::Scored(..) => {
            return None;
        }
    })
}

/// Returns the placeholder of a pending id.
pub(super) fn placeholder(id: EntryId) -> Element {
    Element::Entry(id, vec![("-".into(), "-".into())])
}

/// The steps that complete a stream which has all its entries, placeholders and pending entries.
#[derive(Default)]
pub(super) struct Ending {
    /// The id of the first entry that stays.
    pub(super) first_id: Option<EntryId>,
    /// Number of the entries that stay.
    pub(super) len: u64,
    /// Whether the server may have entries before the first one that stays.
    pub(super) trims: bool,
    /// The ids of the later entries that do not stay.
    deleted: BTreeSet<EntryId>,
    last_id: EntryId,
    max_deleted_id: EntryId,
    entries_added: u64,
    /// Name, last id and number of read entries of the groups that know this number.
    reads: Vec<(Bytes, EntryId, u64)>,
}

impl Ending {
    /// Notes the past of the stream, or the counter of a group. Ignores other elements.
    pub(super) fn note(&mut self, element: &Element) {
        match element {
            Element::Stream { last_id, max_deleted_id, entries_added } => {
                self.last_id = *last_id;
                self.max_deleted_id = *max_deleted_id;
                self.entries_added = *entries_added;
            }
            Element::Group { name, last_id, entries_read: Some(read) } => {
                self.reads.push((name.clone(), *last_id, *read));
            }
            _ => {}
        }
    }

    /// Notes an entry that does not stay. `first_id` must be set if an earlier entry stays.
    pub(super) fn remove(&mut self, id: EntryId) {
        if self.first_id.is_some_and(|first_id| id > first_id) {
            self.deleted.insert(id);
        } else {
            self.trims = true;
        }
    }

    /// Returns whether the commands raise the highest deleted id of the server.
    pub(super) fn deletes(&self) -> bool {
        !self.deleted.is_empty()
    }

    pub(super) fn commands(&self, key: &[u8], has_counters: bool) -> Vec<Cmd> {
        // A trim leaves the highest deleted id as it is. With MINID, Redis 6.2.6 misplaces ids that are more
        // than 2^31 ms apart.
        let kept = self.len + self.deleted.len() as u64;
        let mut out =
            Vec::from_iter(self.trims.then(|| on(&["XTRIM"], key).arg("MAXLEN").arg(kept).to_owned()));
        out.extend(self.deleted.iter().map(|id| on(&["XDEL"], key).arg(id_text(*id)).to_owned()));
        if has_counters {
            // Servers refuse a last id below the highest deleted one, and ignore a deleted id of 0-0. They
            // also refuse fewer added entries than the stream has.
            let top_id = self.deleted.last().map_or(self.last_id, |id| self.last_id.max(*id));
            let lowest_id = (0, u64::from(top_id > self.last_id));
            let deleted_id = self.max_deleted_id.max(lowest_id).min(self.last_id);
            let mut past = on(&["XSETID"], key);
            past.arg(id_text(top_id)).arg("ENTRIESADDED").arg(signed(self.entries_added.max(self.len)));
            past.arg("MAXDELETEDID").arg(id_text(deleted_id));
            out.push(past);
            // After the stream's counter: no group may have read more than was added.
            for (name, last_id, read) in &self.reads {
                let mut position = on(&["XGROUP", "SETID"], key);
                position.arg(&name[..]).arg(id_text(*last_id)).arg("ENTRIESREAD").arg(signed(*read));
                out.push(position);
            }
        }
        out.push(on(&["XSETID"], key).arg(id_text(self.last_id)).to_owned());
        out
    }
}

fn signed(count: u64) -> i64 {
    count.try_into().unwrap_or(i64::MAX)
}

/// The commands for one key.
pub(super) struct Commands<'a> {
    key: &'a [u8],
    kind: Kind,
    out: Vec<Cmd>,
    /// The pending ids after the last entry so far.
    pending: BTreeSet<EntryId>,
    ending: Ending,
}

impl<'a> Commands<'a> {
    /// Begins with the removal of the key, as SET replaces a string.
    pub(super) fn new(key: &'a [u8], collection: &Collection<'_>) -> Result<Self, Stop> {
        let kind = collection.kind();
        let mut pending = BTreeSet::new();
        if kind == Kind::Stream {
            for element in content::elements(collection) {
                if let Element::Pending { id, .. } = element? {
                    pending.insert(id);
                }
            }
        }
        let out = vec![cmd("DEL").arg(key).to_owned()];
        Ok(Self { key, kind, out, pending, ending: Ending::default() })
    }

    /// Returns the commands for the next elements.
    pub(super) fn of(&mut self, elements: &[Element]) -> Vec<Cmd> {
        match self.kind {
            Kind::Stream => elements.iter().for_each(|element| self.of_stream(element)),
            kind => self.out.extend(adding(self.key, kind, elements)),
        }
        std::mem::take(&mut self.out)
    }

    /// Returns the commands after the last element.
    pub(super) fn end(mut self, expiry_ms: u64, has_counters: bool) -> Vec<Cmd> {
        if self.kind == Kind::Stream {
            self.out.extend(self.ending.commands(self.key, has_counters));
        }
        if expiry_ms != 0 {
            self.out.push(on(&["PEXPIREAT"], self.key).arg(expiry_ms).to_owned());
        }
        self.out
    }

    fn of_stream(&mut self, element: &Element) {
        match element {
            Element::Entry(id, _) => {
                self.add_placeholders(Some(*id));
                self.ending.first_id.get_or_insert(*id);
                self.ending.len += 1;
            }
            Element::Stream { .. } => {
                self.add_placeholders(None);
                if self.ending.len == 0 && !self.ending.trims {
                    self.out
                        .push(on(&["XGROUP", "CREATE"], self.key).arg(&["-", "0", "MKSTREAM"]).to_owned());
                    self.out.push(on(&["XGROUP", "DESTROY"], self.key).arg("-").to_owned());
                }
            }
            _ => {}
        }
        self.ending.note(element);
        self.out.extend(adding_to_stream(self.key, element));
    }

    /// Adds a placeholder for each pending id before the entry with this id, or for all.
    fn add_placeholders(&mut self, next_id: Option<EntryId>) {
        while let Some(id) =
            self.pending.first().copied().filter(|id| next_id.is_none_or(|next_id| *id <= next_id))
        {
            self.pending.remove(&id);
            if Some(id) != next_id {
                self.out.extend(adding_to_stream(self.key, &placeholder(id)));
                self.ending.remove(id);
            }
        }
    }
}
