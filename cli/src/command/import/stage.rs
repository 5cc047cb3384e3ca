//! The keys of a file, kept from its check until they are written.
//!
//! Entries are appended to a temporary file without a name, which vanishes however the process ends. Memory
//! holds the place of each key, and the long values that commands change again and again. The pages of
//! collections are in a [`Spill`].

use std::collections::{BTreeMap, HashMap, HashSet};
use std::fs::File;
use std::io::{self, BufWriter, Write as _};
use std::os::unix::fs::FileExt as _;
use std::sync::Arc;

use anyhow::Context as _;
use caskade_engine::Record;
use caskade_kv::collection::Kind;

use super::account::{Account, LONG_VALUE, Name, PRODUCERS, Why, name_of, record};
use super::build::Built;
use super::spill::{Spill, failed};

/// Bytes of changed strings in memory, besides the latest one.
const HELD_BYTES_MAX: usize = 256 << 20;
/// Length from which a changed string stays in memory: each APPEND would otherwise write all of it again.
const HELD_LEN_MIN: usize = 256;
/// Bytes that are written to the file together.
const BUFFER_BYTES: usize = 1 << 20;
/// Marks the number of an entry in memory among the offsets.
const HELD: u64 = 1 << 63;
/// Numbers before the key and value of an entry: kind, two lengths, expiry, flags.
const FIELDS: usize = 5;
pub(super) const AFTER_UNKNOWN: &str = "an unknown command may have changed the key";

/// The content of a key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Content {
    String(Vec<u8>),
    /// A collection, by its head.
    Collection(Kind, Vec<u8>),
    /// A value of a type that no node holds. Redis deletes it without a word in the append-only file if a
    /// command takes its last element.
    Other {
        kind: &'static str,
        may_be_gone: bool,
    },
    /// A string or collection whose content is unknown, and the reason.
    Unknown(&'static str),
}

impl Content {
    /// Returns the content of a collection that was built; `None` if it is empty.
    pub(super) fn of(kind: Kind, built: Built) -> Option<Self> {
        match built {
            Built::Head(head) => Some(Self::Collection(kind, head.into())),
            Built::Empty => None,
            Built::Unfit(reason) => Some(Self::Unknown(reason)),
        }
    }

    fn bytes(&self) -> &[u8] {
        if let Self::String(bytes) | Self::Collection(_, bytes) = self { bytes } else { &[] }
    }
}

#[derive(Clone, Debug)]
pub(super) struct Entry {
    pub(super) key: Vec<u8>,
    pub(super) content: Content,
    /// Expiry in milliseconds since 1970; 0: none.
    pub(super) expiry_ms: u64,
    pub(super) user_flags: u64,
}

impl Entry {
    /// Creates an entry without expiry and flags.
    pub(super) fn new(key: &[u8], content: Content) -> Self {
        Self { key: key.to_vec(), content, expiry_ms: 0, user_flags: 0 }
    }
}

/// The databases of a file.
pub(super) struct Stage {
    pub(super) spill: Arc<Spill>,
    file: BufWriter<File>,
    /// Bytes of the file, with those in its buffer.
    len: u64,
    /// Offset of each key in the file, or its number in `held`.
    databases: BTreeMap<u64, HashMap<Name, u64>>,
    held: HashMap<u64, Entry>,
    held_bytes: usize,
    held_next: u64,
    /// The contents that are no strings, without their bytes; the file has their number, from 1.
    kinds: Vec<Content>,
    /// Database and name of the streams that have lost the ids of their producers.
    with_producers: HashSet<(u64, Name)>,
}

impl Stage {
    pub(super) fn new(spill: Arc<Spill>) -> anyhow::Result<Self> {
        Ok(Self {
            spill,
            with_producers: HashSet::new(),
            file: BufWriter::with_capacity(BUFFER_BYTES, tempfile::tempfile().map_err(failed)?),
            len: 0,
            databases: BTreeMap::new(),
            held: HashMap::new(),
            held_bytes: 0,
            held_next: HELD,
            kinds: Vec::new(),
        })
    }

    /// Stores an entry, and returns whether it replaces one.
    pub(super) fn put(&mut self, database: u64, entry: &Entry) -> anyhow::Result<bool> {
        let offset = self.append(entry).map_err(failed)?;
        Ok(self.databases.entry(database).or_default().insert(name_of(&entry.key), offset).is_some())
    }

    /// Stores an entry that further commands are likely to change.
    pub(super) fn put_back(&mut self, database: u64, entry: Entry) -> anyhow::Result<()> {
        if weight(&entry) < HELD_LEN_MIN {
            return self.put(database, &entry).map(drop);
        }
        if self.held_bytes > HELD_BYTES_MAX {
            self.write_held().map_err(failed)?;
        }
        self.held_next += 1;
        self.held_bytes += weight(&entry);
        self.databases.entry(database).or_default().insert(name_of(&entry.key), self.held_next);
        self.held.insert(self.held_next, entry);
        Ok(())
    }

    /// Removes an entry and returns it.
    pub(super) fn take(&mut self, database: u64, key: &[u8]) -> anyhow::Result<Option<Entry>> {
        let Some(place) = self.remove(database, key) else { return Ok(None) };
        match self.held.remove(&place) {
            Some(entry) => {
                self.held_bytes -= weight(&entry);
                Ok(Some(entry))
            }
            None => self.read(place).map(Some).map_err(failed),
        }
    }

    /// Removes an entry, and returns the place that it had.
    pub(super) fn remove(&mut self, database: u64, key: &[u8]) -> Option<u64> {
        self.databases.get_mut(&database)?.remove(&name_of(key))
    }

    /// Removes the keys of one database, or of all.
    pub(super) fn flush(&mut self, database: Option<u64>) {
        self.databases.retain(|number, _| database.is_some_and(|flushed| flushed != *number));
    }

    pub(super) fn swap(&mut self, one: u64, other: u64) {
        let swapped = [(other, self.databases.remove(&one)), (one, self.databases.remove(&other))];
        self.databases.extend(swapped.into_iter().filter_map(|(number, keys)| Some((number, keys?))));
    }

    /// Notes that a stream has ids of producers, which are left out.
    pub(super) fn note_producers(&mut self, database: u64, key: &[u8]) {
        self.with_producers.insert((database, name_of(key)));
    }

    /// Returns each database that has keys, with the places of these keys for [`Stage::record`].
    pub(super) fn places(&mut self) -> anyhow::Result<Vec<(u64, Vec<u64>)>> {
        self.write_held().map_err(failed)?;
        let sorted = |(database, keys): (u64, HashMap<Name, u64>)| {
            let mut places: Vec<u64> = keys.into_values().collect();
            places.sort_unstable();
            (database, places)
        };
        Ok(std::mem::take(&mut self.databases)
            .into_iter()
            .filter(|(_, keys)| !keys.is_empty())
            .map(sorted)
            .collect())
    }

    /// Returns the record at a place of a database that is imported; counts a key that no node can hold.
    pub(super) fn record(
        &mut self,
        (database, place): (u64, u64),
        account: &mut Account,
    ) -> anyhow::Result<Option<Record>> {
        let Entry { key, content, expiry_ms, user_flags } =
            self.read(place).context("cannot read the temporary file")?;
        match content {
            Content::String(value) => return Ok(Some(record(key, value, expiry_ms, user_flags))),
            Content::Collection(kind, head) => {
                if self.with_producers.contains(&(database, name_of(&key))) {
                    account.skip(Why::NoKey, PRODUCERS, &key);
                }
                return Ok(Some(record(key, head, expiry_ms, kind.flags())));
            }
            Content::Unknown(LONG_VALUE) => account.skip(Why::Type, LONG_VALUE, &key),
            Content::Unknown(reason) => account.skip(Why::Key, reason, &key),
            Content::Other { kind, may_be_gone } => {
                let doubt = if may_be_gone { " (unless emptied)" } else { "" };
                account.skip(Why::Type, &format!("{kind}{doubt}"), &key);
            }
        }
        Ok(None)
    }

    /// Counts the key at a place of a database that is not imported.
    pub(super) fn leave_out(
        &mut self,
        (database, place): (u64, u64),
        account: &mut Account,
    ) -> anyhow::Result<()> {
        let Entry { key, content, .. } = self.read(place).context("cannot read the temporary file")?;
        let kind = match content {
            Content::Collection(kind, _) => kind.name(),
            Content::Other { kind, .. } => kind,
            Content::String(_) | Content::Unknown(LONG_VALUE) => "string",
            Content::Unknown(_) => "any",
        };
        account.skip(Why::FileDatabase, &format!("{kind} in database {database}"), &key);
        Ok(())
    }

    /// Moves the entries in memory to the file. Replaced and removed ones have no place, and vanish.
    fn write_held(&mut self) -> io::Result<()> {
        let (held, mut databases) = (std::mem::take(&mut self.held), std::mem::take(&mut self.databases));
        for place in databases.values_mut().flat_map(HashMap::values_mut).filter(|place| **place > HELD) {
            *place = self.append(held.get(place).ok_or(io::ErrorKind::NotFound)?)?;
        }
        (self.databases, self.held_bytes) = (databases, 0);
        Ok(())
    }

    fn append(&mut self, entry: &Entry) -> io::Result<u64> {
        let (value, other) = match &entry.content {
            Content::String(value) => (&value[..], None),
            Content::Collection(kind, head) => (&head[..], Some(Content::Collection(*kind, Vec::new()))),
            other => (&[][..], Some(other.clone())),
        };
        let kind = other.map_or(0, |other| {
            let at = self.kinds.iter().take_while(|kind| **kind != other).count();
            self.kinds.extend((at == self.kinds.len()).then_some(other));
            at + 1
        });
        let fields: [u64; FIELDS] =
            [kind as u64, entry.key.len() as u64, value.len() as u64, entry.expiry_ms, entry.user_flags];
        let offset = self.len;
        for part in [fields.map(u64::to_le_bytes).as_flattened(), &entry.key, value] {
            self.file.write_all(part)?;
            self.len += part.len() as u64;
        }
        Ok(offset)
    }

    fn read(&mut self, offset: u64) -> io::Result<Entry> {
        self.file.flush()?;
        let (file, mut head) = (self.file.get_ref(), [[0; size_of::<u64>()]; FIELDS]);
        file.read_exact_at(head.as_flattened_mut(), offset)?;
        let [kind, key_len, value_len, expiry_ms, user_flags] = head.map(u64::from_le_bytes);
        let mut value = vec![0; (key_len + value_len) as usize];
        file.read_exact_at(&mut value, offset + size_of_val(&head) as u64)?;
        let key = value.drain(..key_len as usize).collect();
        let content = match (kind as usize).checked_sub(1).and_then(|at| self.kinds.get(at)) {
            None => Content::String(value),
            Some(Content::Collection(kind, _)) => Content::Collection(*kind, value),
            Some(other) => other.clone(),
        };
        Ok(Entry { key, content, expiry_ms, user_flags })
    }
}

/// Returns the bytes of an entry in memory.
fn weight(entry: &Entry) -> usize {
    entry.key.len() + entry.content.bytes().len()
}
