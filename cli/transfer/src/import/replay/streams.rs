//! The commands on streams that have another effect in a source than in a node.
//!
//! Where no command of a node leads to the state of the source, an element of a dump is added to the stream.

use bytes::Bytes;
use caskade_commands::arguments::{arg, is};
use caskade_commands::content;
use caskade_kv::Reply;
use caskade_kv::collection::{Element, EntryId, Kind};

use super::{Applied, Fault, Replay, number};
use crate::import::build;
use crate::import::stage::Content;

/// The facts that a stream keeps about its former entries.
#[derive(Clone, Copy)]
struct Past {
    last_id: EntryId,
    max_deleted_id: EntryId,
    entries_added: u64,
}

/// Parses `ms-sequence` or `ms`.
fn entry_id(text: &[u8]) -> Applied<EntryId> {
    let mut parts = text.splitn(2, |byte| *byte == b'-').map(number);
    Ok((parts.next().ok_or(Fault::Unknown)??, parts.next().transpose()?.unwrap_or(0)))
}

/// Returns the word after the last use of an option, among the words from this index on.
fn option<'a>(words: &'a [Bytes], from: usize, name: &str) -> Option<&'a Bytes> {
    let options = words.get(from..)?;
    options.get(options.iter().rposition(|word| is(word, name))? + 1)
}

impl Replay {
    /// Removes the options of XADD and XTRIM that change no entry. A server logs each trim as an exact one,
    /// and ignores its LIMIT.
    pub(super) fn without_new_options(&mut self, mut words: Vec<Bytes>) -> Vec<Bytes> {
        let mut at = 2;
        let mut is_exact = true;
        while let Some(option) = words.get(at).map(|word| word.to_ascii_lowercase()) {
            let (kept, dropped) = match &option[..] {
                b"nomkstream" | b"keepref" | b"delref" | b"acked" => (1, 0),
                b"maxlen" | b"minid" => {
                    is_exact = *arg(&words, at + 1) != "~";
                    (if !is_exact || *arg(&words, at + 1) == "=" { 3 } else { 2 }, 0)
                }
                b"limit" if !is_exact => (2, 0),
                b"limit" | b"idmpauto" => (0, 2),
                b"idmp" => (0, 3),
                _ => break,
            };
            if option.starts_with(b"idmp") {
                self.stage.note_producers(self.database, arg(&words, 1));
            }
            words.drain(at..words.len().min(at + dropped));
            at += kept;
        }
        words
    }

    /// Applies an XCLAIM of Redis 6.2, which logs one for each entry that it has claimed.
    pub(super) fn claim_even_deleted(&mut self, words: Vec<Bytes>) -> Applied {
        if !matches!(self.run(words.clone())?, Reply::Array(claimed) if claimed.is_empty()) {
            return Ok(());
        }
        let value = |name: &str| number(option(&words, 6, name).ok_or(Fault::Unknown)?);
        let pending = Element::Pending {
            group: arg(&words, 2).clone(),
            id: entry_id(arg(&words, 5))?,
            consumer: arg(&words, 3).clone(),
            delivered_ms: value("time")?,
            deliveries: value("retrycount")?,
        };
        self.add_element(arg(&words, 1), pending)
    }

    /// Applies an XGROUP whose ENTRIESREAD may exceed the number of the entries that were added.
    pub(super) fn change_group_uncapped(&mut self, words: Vec<Bytes>) -> Applied {
        self.run(words.clone())?;
        let Some(read) = option(&words, 5, "entriesread") else { return Ok(()) };
        let key = arg(&words, 2);
        let Some(past) = self.past(key)? else { return Ok(()) };
        if number::<i128>(read)? <= past.entries_added.into() {
            return Ok(());
        }
        self.set_past(key, Past { entries_added: u64::MAX, ..past })?;
        let [group, id] = [3, 4].map(|at| arg(&words, at).clone());
        self.run(vec![
            "xgroup".into(),
            "setid".into(),
            key.clone(),
            group,
            id,
            "entriesread".into(),
            read.clone(),
        ])?;
        self.set_past(key, past)
    }

    /// Applies an XSETID. Up to Redis 7.0, its id may be below that of a deleted entry.
    pub(super) fn set_last_id(&mut self, words: Vec<Bytes>) -> Applied {
        let key = arg(&words, 1).clone();
        let Some(before) = self.past(&key)? else { return Ok(()) };
        self.set_past(&key, Past { max_deleted_id: (0, 0), ..before })?;
        self.run(words)?;
        match self.past(&key)? {
            Some(after @ Past { max_deleted_id: (0, 0), .. }) => {
                self.set_past(&key, Past { max_deleted_id: before.max_deleted_id, ..after })
            }
            _ => Ok(()),
        }
    }

    /// Returns the past of a stream; `None` if the key has an unknown content or another type.
    fn past(&mut self, key: &Bytes) -> Applied<Option<Past>> {
        let Reply::Map(facts) = self.run(vec!["xinfo".into(), "stream".into(), key.clone()])? else {
            return Ok(None);
        };
        let fact = |name: &str| {
            let named = facts.iter().find(|(word, _)| matches!(word, Reply::Bulk(word) if word == name));
            named.map(|(_, fact)| fact)
        };
        match ["last-generated-id", "max-deleted-entry-id", "entries-added"].map(fact) {
            [Some(Reply::Bulk(last)), Some(Reply::Bulk(deleted)), Some(Reply::Integer(added))] => {
                Ok(Some(Past {
                    last_id: entry_id(last)?,
                    max_deleted_id: entry_id(deleted)?,
                    entries_added: added.unsigned_abs(),
                }))
            }
            _ => Err(Fault::Unknown),
        }
    }

    fn set_past(&mut self, key: &[u8], Past { last_id, max_deleted_id, entries_added }: Past) -> Applied {
        self.add_element(key, Element::Stream { last_id, max_deleted_id, entries_added })
    }

    fn add_element(&mut self, key: &[u8], element: Element) -> Applied {
        let mut entry =
            self.stage.get(self.database, key).map_err(anyhow::Error::from)?.ok_or(Fault::Unknown)?;
        let Content::Collection(Kind::Stream, head) = &mut entry.content else { return Err(Fault::Unknown) };
        let spill = &self.stage.spill;
        let mut stream = build::open(Kind::Stream, std::mem::take(head).into(), spill)?;
        content::add(&mut stream, element)?;
        *head = build::store(stream, spill)?.ok_or(Fault::Unknown)?.into();
        self.put_back(entry)
    }
}
