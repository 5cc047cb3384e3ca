//! The commands that build a collection in Redis 7.0 and later; expiring fields need Redis 7.4 or Valkey 9.
//!
//! Only an entry that exists can become pending. So each pending id whose entry is gone gets a *placeholder*,
//! which is removed at the end. Memory holds the pending ids of one stream.

use std::collections::BTreeSet;

use caskade_commands::content;
use caskade_kv::Stop;
use caskade_kv::collection::{Collection, Element, EntryId, Kind};
use redis::{Cmd, cmd};

use super::json::score_text;
use crate::collections::fetch::id_text;

/// The commands for one key.
pub(super) struct Commands<'a> {
    key: &'a [u8],
    out: Vec<Cmd>,
    /// The pending ids after the last entry so far.
    pending: BTreeSet<EntryId>,
    placeholders: Vec<EntryId>,
    first_id: Option<EntryId>,
    /// Number of the entries so far, with the placeholders.
    len: u64,
    /// The command that gives a stream its past.
    past: Option<Cmd>,
}

impl<'a> Commands<'a> {
    /// Begins with the removal of the key, as SET replaces a string.
    pub(super) fn new(key: &'a [u8], collection: &Collection<'_>) -> Result<Self, Stop> {
        let mut pending = BTreeSet::new();
        if collection.kind() == Kind::Stream {
            for element in content::elements(collection) {
                if let Element::Pending { id, .. } = element? {
                    pending.insert(id);
                }
            }
        }
        let out = vec![cmd("DEL").arg(key).to_owned()];
        Ok(Self { key, out, pending, placeholders: Vec::new(), first_id: None, len: 0, past: None })
    }

    /// Returns the commands for the next elements.
    pub(super) fn of(&mut self, kind: Kind, elements: &[Element]) -> Vec<Cmd> {
        let name = match kind {
            Kind::List => "RPUSH",
            Kind::Set => "SADD",
            Kind::SortedSet => "ZADD",
            Kind::Hash => "HSET",
            Kind::Stream => {
                elements.iter().for_each(|element| self.of_stream(element));
                return std::mem::take(&mut self.out);
            }
        };
        let command = self.add(&[name]);
        for element in elements {
            match element {
                Element::Member(member) => command.arg(&member[..]),
                Element::Scored(member, score) => command.arg(score_text(*score)).arg(&member[..]),
                Element::Field { name, value, .. } => command.arg(&name[..]).arg(&value[..]),
                _ => continue,
            };
        }
        for element in elements {
            if let Element::Field { name, expiry_ms: time_ms @ 1.., .. } = element {
                self.add(&["HPEXPIREAT"]).arg(time_ms).arg("FIELDS").arg(1).arg(&name[..]);
            }
        }
        std::mem::take(&mut self.out)
    }

    /// Returns the commands after the last element.
    pub(super) fn end(mut self, expiry_ms: u64) -> Vec<Cmd> {
        let placeholders = std::mem::take(&mut self.placeholders);
        if !placeholders.is_empty() {
            // A trim leaves the highest deleted id as it is.
            match self.first_id {
                Some(first_id) => self.add(&["XTRIM"]).arg("MINID").arg(id_text(first_id)),
                None => self.add(&["XTRIM"]).arg("MAXLEN").arg(0),
            };
            for id in placeholders {
                if self.first_id.is_some_and(|first_id| id > first_id) {
                    self.add(&["XDEL"]).arg(id_text(id));
                }
            }
            self.out.extend(self.past.take());
        }
        if expiry_ms != 0 {
            self.add(&["PEXPIREAT"]).arg(expiry_ms);
        }
        self.out
    }

    fn of_stream(&mut self, element: &Element) {
        match element {
            Element::Entry(id, fields) => {
                self.add_placeholders(Some(*id));
                (self.first_id, self.len) = (self.first_id.or(Some(*id)), self.len + 1);
                let texts: Vec<&[u8]> = fields.iter().flat_map(|(name, value)| [&name[..], value]).collect();
                self.add(&["XADD"]).arg(id_text(*id)).arg(texts);
            }
            Element::Stream { last_id, max_deleted_id, entries_added } => {
                self.add_placeholders(None);
                if self.len == 0 {
                    self.add(&["XGROUP", "CREATE"]).arg(&["-", "0", "MKSTREAM"]);
                    self.add(&["XGROUP", "DESTROY"]).arg("-");
                }
                let past = |added: u64| {
                    let mut past = cmd("XSETID");
                    past.arg(self.key).arg(id_text(*last_id)).arg("ENTRIESADDED").arg(added);
                    past.arg("MAXDELETEDID").arg(id_text(*max_deleted_id)).to_owned()
                };
                // Before the groups too: none may have read more than was added.
                let (early, late) = (past(self.len.max(*entries_added)), past(*entries_added));
                self.out.push(early);
                self.past = Some(late);
            }
            Element::Group { name, last_id, entries_read } => {
                let read = entries_read.map_or(-1, u64::cast_signed);
                self.add(&["XGROUP", "CREATE"])
                    .arg(&name[..])
                    .arg(id_text(*last_id))
                    .arg("ENTRIESREAD")
                    .arg(read);
            }
            Element::Consumer { group, name, .. } => {
                self.add(&["XGROUP", "CREATECONSUMER"]).arg(&group[..]).arg(&name[..]);
            }
            Element::Pending { group, id, consumer, delivered_ms, deliveries } => {
                let claim = self.add(&["XCLAIM"]).arg(&group[..]).arg(&consumer[..]).arg(0).arg(id_text(*id));
                claim
                    .arg("TIME")
                    .arg(delivered_ms)
                    .arg("RETRYCOUNT")
                    .arg(deliveries)
                    .arg(&["FORCE", "JUSTID"]);
            }
            Element::Member(_) | Element::Field { .. } | Element::Scored(..) => {}
        }
    }

    /// Adds a placeholder for each pending id before the entry with this id, or for all.
    fn add_placeholders(&mut self, next_id: Option<EntryId>) {
        while let Some(id) =
            self.pending.first().copied().filter(|id| next_id.is_none_or(|next_id| *id <= next_id))
        {
            self.pending.remove(&id);
            if Some(id) != next_id {
                self.add(&["XADD"]).arg(id_text(id)).arg(&["-", "-"]);
                self.placeholders.push(id);
                self.len += 1;
            }
        }
    }

    /// Begins a command with these names and the key.
    fn add(&mut self, names: &[&str]) -> &mut Cmd {
        let at = self.out.len();
        self.out.push(Cmd::new().arg(names).arg(self.key).to_owned());
        &mut self.out[at]
    }
}
