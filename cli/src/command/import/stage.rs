//! The keys of a file, kept from its check until they are written.
//!
//! Entries are appended to a temporary file without a name, which vanishes however the process ends. Memory
//! holds the place of each key, and the long strings that commands change again and again.

use std::collections::{BTreeMap, HashMap};
use std::fs::File;
use std::io::{self, BufWriter, Write as _};
use std::os::unix::fs::FileExt as _;

use anyhow::{Context as _, anyhow};
use caskade_engine::Record;

use super::account::{Account, LONG_VALUE, Name, Why, name_of, record};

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

/// The content of a key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Content {
    String(Vec<u8>),
    /// A value of another type. Redis deletes it without a word in the append-only file if a command takes
    /// its last element.
    Other {
        kind: &'static str,
        may_be_gone: bool,
    },
    /// A string whose bytes are unknown, and the reason.
    Unknown(&'static str),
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
    file: BufWriter<File>,
    /// Bytes of the file, with those in its buffer.
    len: u64,
    /// Offset of each key in the file, or its number in `held`.
    databases: BTreeMap<u64, HashMap<Name, u64>>,
    held: HashMap<u64, Entry>,
    held_bytes: usize,
    held_next: u64,
    /// The contents that are no strings; the file has their number, from 1.
    kinds: Vec<Content>,
}

fn failed(error: io::Error) -> anyhow::Error {
    anyhow!("cannot keep the keys in a temporary file: {error}; TMPDIR selects another directory")
}

impl Stage {
    pub(super) fn new() -> anyhow::Result<Self> {
        Ok(Self {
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

    /// Returns a function that returns the next string of the imported database, and counts all other keys.
    pub(super) fn into_reader(
        mut self,
    ) -> anyhow::Result<impl FnMut(&mut Account) -> anyhow::Result<Option<Record>>> {
        self.write_held().map_err(failed)?;
        let mut places = Vec::new();
        for (database, keys) in std::mem::take(&mut self.databases) {
            places.extend(keys.into_values().map(|offset| (offset, database)));
        }
        places.sort_unstable();
        let mut places = places.into_iter();
        Ok(move |account: &mut Account| {
            for (offset, database) in places.by_ref() {
                let entry = self.read(offset).context("cannot read the temporary file")?;
                let Entry { key, content, expiry_ms, user_flags } = entry;
                let is_imported = database == account.database;
                match content {
                    Content::String(value) if is_imported => {
                        return Ok(Some(record(key, value, expiry_ms, user_flags)));
                    }
                    Content::Unknown(LONG_VALUE) if is_imported => account.skip(Why::Type, LONG_VALUE, &key),
                    Content::Unknown(reason) if is_imported => account.skip(Why::Key, reason, &key),
                    Content::Other { kind, may_be_gone } if is_imported || !account.has_chosen => {
                        let doubt = if may_be_gone { " (unless emptied)" } else { "" };
                        account.skip(Why::Type, &format!("{kind}{doubt}"), &key);
                    }
                    Content::Other { kind, .. } => {
                        account.skip(Why::FileDatabase, &format!("{kind} in database {database}"), &key);
                    }
                    _ => account.skip(Why::FileDatabase, &format!("string in database {database}"), &key),
                }
            }
            Ok(None)
        })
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
        let (kind, value) = match &entry.content {
            Content::String(value) => (0, value.as_slice()),
            other => {
                if !self.kinds.contains(other) {
                    self.kinds.push(other.clone());
                }
                (self.kinds.iter().take_while(|kind| *kind != other).count() + 1, &[][..])
            }
        };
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
        let other = (kind as usize).checked_sub(1).and_then(|at| self.kinds.get(at));
        Ok(Entry { key, content: other.cloned().unwrap_or(Content::String(value)), expiry_ms, user_flags })
    }
}

/// Returns the bytes of an entry in memory.
fn weight(entry: &Entry) -> usize {
    entry.key.len() + if let Content::String(value) = &entry.content { value.len() } else { 0 }
}
