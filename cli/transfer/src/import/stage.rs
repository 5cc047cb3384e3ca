//! The keys of a file, kept from its check until they are written; or those of a server that is followed.
//!
//! The entries are in a temporary file. Memory holds the place of each key, and the long values that commands
//! change again and again. The pages of collections and of long [`strings`] are in a [`Spill`].

pub(super) mod strings;

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::io;
use std::sync::Arc;

use bytes::Bytes;
use caskade_engine::Record;
use caskade_engine::spaces::TreeId;
use caskade_kv::collection::{Head, Kind};
use caskade_kv::paged;

use super::account::{Account, LONG_VALUE, Name, PRODUCERS, Why, name_of, record};
use super::build::Built;
use super::cluster::VALUE_BYTES_MAX;
use super::spill::Spill;
use crate::follow::changes::{Changes, narrowed};
use crate::scratch::{Extent, Scratch};

/// Bytes of changed strings in memory, besides the latest one.
// docs/limits.md#import: Append-only file: strings in memory during the replay | they move to the temporary
// file
const HELD_BYTES_MAX: usize = 256 << 20;
/// Length from which a changed string stays in memory: each APPEND would otherwise write all of it again.
const HELD_LEN_MIN: usize = 256;
/// [`HELD_BYTES_MAX`] for a server that is followed, which may be one of many shards.
const FOLLOWED_HELD_BYTES_MAX: usize = 16 << 20;
/// Marks the number of an entry in memory among the offsets.
const HELD: u64 = 1 << 63;
/// Numbers before the key and value of an entry: length of the key and kind, expiry, flags.
const FIELDS: usize = 3;
pub(super) const AFTER_UNKNOWN: &str = "an unknown command may have changed the key";

/// The content of a key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Content {
    String(Vec<u8>),
    /// A long string that was changed in part, by its head. Its entry has the flags of that head.
    Paged(Vec<u8>),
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

    /// Returns the head of a collection, or of a string in pages.
    pub(super) fn head(&self) -> Option<Head> {
        let (Self::Collection(_, head) | Self::Paged(head)) = self else { return None };
        Head::decode(&Bytes::copy_from_slice(head))
    }

    fn bytes(&self) -> &[u8] {
        if let Self::String(bytes) | Self::Paged(bytes) | Self::Collection(_, bytes) = self {
            bytes
        } else {
            &[]
        }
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

    /// Creates the entry of a record that an evaluation has written.
    pub(super) fn of_record(key: &[u8], value: Bytes, user_flags: u64, expiry_ms: u64) -> Self {
        let (content, user_flags) = match Kind::of(user_flags) {
            Some(kind) => (Content::Collection(kind, value.into()), 0),
            None if paged::is_paged(user_flags) => (Content::Paged(value.into()), user_flags),
            None => (Content::String(value.into()), user_flags),
        };
        Self { key: key.to_vec(), content, expiry_ms, user_flags }
    }

    /// Returns its record for an evaluation; `None` if its content is unknown or of another type.
    pub(super) fn to_record(&self) -> Option<caskade_kv::Entry> {
        let (value, user_flags) = match &self.content {
            Content::String(value) | Content::Paged(value) => (value, self.user_flags),
            Content::Collection(kind, head) => (head, kind.flags()),
            Content::Other { .. } | Content::Unknown(_) => return None,
        };
        let value = Bytes::copy_from_slice(value);
        Some(caskade_kv::Entry { value, user_flags, expiry_ms: self.expiry_ms, version: 1 })
    }
}

/// The databases of a file.
pub(super) struct Stage {
    pub(super) spill: Arc<Spill>,
    /// The keys that commands have changed; `None`: they are not recorded.
    pub(super) changes: Option<Changes>,
    /// Whether [`Stage::record`] returns the head of a string in pages instead of its bytes.
    pub(super) keeps_pages: bool,
    file: Scratch,
    /// Place of each key in the file. An offset above [`HELD`] is its number in `held`.
    databases: BTreeMap<u64, HashMap<Name, Extent>>,
    /// The tree id of each entry that has pages, by its offset.
    trees: HashMap<u64, TreeId>,
    /// The trees that have lost their entry since the last [`Stage::reclaim`].
    orphans: BTreeSet<TreeId>,
    held: HashMap<u64, Entry>,
    held_bytes: usize,
    held_next: u64,
    /// The contents that are no strings, without their bytes; the file has their number, from 1.
    kinds: Vec<Content>,
    /// Database and name of the streams that have lost the ids of their producers.
    with_producers: HashSet<(u64, Name)>,
}

impl Stage {
    pub(super) fn new(spill: Arc<Spill>) -> Self {
        Self {
            file: spill.sibling(),
            spill,
            changes: None,
            keeps_pages: false,
            with_producers: HashSet::new(),
            databases: BTreeMap::new(),
            trees: HashMap::new(),
            orphans: BTreeSet::new(),
            held: HashMap::new(),
            held_bytes: 0,
            held_next: HELD,
            kinds: Vec::new(),
        }
    }

    /// Stores an entry, and returns whether it replaces one.
    pub(super) fn put(&mut self, database: u64, entry: &Entry) -> anyhow::Result<bool> {
        let place = self.write(entry)?;
        Ok(self.assign(database, entry, place))
    }

    /// Stores an entry that further commands are likely to change.
    pub(super) fn put_back(&mut self, database: u64, entry: Entry) -> anyhow::Result<()> {
        if weight(&entry) < HELD_LEN_MIN {
            return self.put(database, &entry).map(drop);
        }
        if self.held_bytes > if self.changes.is_some() { FOLLOWED_HELD_BYTES_MAX } else { HELD_BYTES_MAX } {
            self.write_held()?;
        }
        self.held_next += 1;
        self.held_bytes += weight(&entry);
        self.assign(database, &entry, Extent { offset: self.held_next, len: 0 });
        self.held.insert(self.held_next, entry);
        Ok(())
    }

    /// Returns a copy of an entry.
    pub(super) fn get(&self, database: u64, key: &[u8]) -> io::Result<Option<Entry>> {
        let place = self.databases.get(&database).and_then(|keys| keys.get(&name_of(key)));
        place.map(|place| self.read(*place)).transpose()
    }

    /// Removes an entry and returns it. Its pages stay until [`Stage::reclaim`].
    pub(super) fn take(&mut self, database: u64, key: &[u8]) -> anyhow::Result<Option<Entry>> {
        let Some(place) = self.unassign(database, key) else { return Ok(None) };
        let stored = (place.offset < HELD).then(|| self.read(place)).transpose()?;
        Ok(self.release(place).or(stored))
    }

    pub(super) fn remove(&mut self, database: u64, key: &[u8]) {
        if let Some(place) = self.unassign(database, key) {
            self.release(place);
        }
    }

    /// Removes the keys of one database, or of all.
    pub(super) fn flush(&mut self, database: Option<u64>) {
        for number in self.sizes().into_keys().filter(|number| database.is_none_or(|only| only == *number)) {
            for place in self.take_places(number) {
                self.release(place);
            }
            self.note_database(number);
        }
    }

    pub(super) fn swap(&mut self, one: u64, other: u64) {
        let swapped = [(other, self.databases.remove(&one)), (one, self.databases.remove(&other))];
        self.databases.extend(swapped.into_iter().filter_map(|(number, keys)| Some((number, keys?))));
        self.note_database(one);
        self.note_database(other);
    }

    /// Removes the pages that no entry has. Call it between two commands: one may take an entry, and put it
    /// back under another key.
    pub(super) fn reclaim(&mut self) {
        while let Some(id) = self.orphans.pop_first() {
            self.spill.remove(id);
        }
    }

    /// Notes that a stream has ids of producers, which are left out.
    pub(super) fn note_producers(&mut self, database: u64, key: &[u8]) {
        self.with_producers.insert((database, name_of(key)));
    }

    /// Returns the number of keys in each database that has any.
    pub(super) fn sizes(&self) -> BTreeMap<u64, u64> {
        let sizes = self.databases.iter().map(|(number, keys)| (*number, keys.len() as u64));
        sizes.filter(|(_, keys)| *keys > 0).collect()
    }

    /// Returns the places of a database's keys for [`Stage::read`], in the order of the file.
    pub(super) fn places(&self, database: u64) -> Vec<Extent> {
        let mut places =
            self.databases.get(&database).map_or_else(Vec::new, |keys| keys.values().copied().collect());
        places.sort_unstable();
        places
    }

    /// Returns [`Stage::places`], and frees the memory by which these keys are found.
    pub(super) fn take_places(&mut self, database: u64) -> Vec<Extent> {
        let places = self.places(database);
        self.databases.remove(&database);
        places
    }

    /// Returns the record of an entry in a database that is imported; counts a key that no node can hold.
    pub(super) fn record(&self, database: u64, entry: Entry, account: &mut Account) -> Option<Record> {
        let Entry { key, content, expiry_ms, user_flags } = entry;
        match content {
            Content::String(value) => return Some(record(key, value, expiry_ms, user_flags)),
            Content::Paged(head) if paged::len(&head.clone().into()) > VALUE_BYTES_MAX as u64 => {
                account.skip(Why::Type, LONG_VALUE, &key);
            }
            Content::Paged(head) if self.keeps_pages => {
                return Some(record(key, head, expiry_ms, user_flags));
            }
            Content::Paged(head) => match strings::whole(&self.spill, head, user_flags) {
                Ok(value) => return Some(record(key, value, expiry_ms, paged::plain_flags(user_flags))),
                Err(error) => account.skip(Why::Key, &error.to_string(), &key),
            },
            Content::Collection(kind, head) => {
                if self.with_producers.contains(&(database, name_of(&key))) {
                    account.skip(Why::NoKey, PRODUCERS, &key);
                }
                return Some(record(key, head, expiry_ms, kind.flags()));
            }
            Content::Unknown(LONG_VALUE) => account.skip(Why::Type, LONG_VALUE, &key),
            Content::Unknown(reason) => account.skip(Why::Key, reason, &key),
            Content::Other { kind, may_be_gone } => {
                let doubt = if may_be_gone { " (unless emptied)" } else { "" };
                account.skip(Why::Type, &format!("{kind}{doubt}"), &key);
            }
        }
        None
    }

    /// Counts the key at a place of a database that is not imported.
    pub(super) fn leave_out(&self, database: u64, place: Extent, account: &mut Account) -> io::Result<()> {
        let Entry { key, content, .. } = self.read(place)?;
        let kind = match content {
            Content::Collection(kind, _) => kind.name(),
            Content::Other { kind, .. } => kind,
            Content::String(_) | Content::Paged(_) | Content::Unknown(LONG_VALUE) => "string",
            Content::Unknown(_) => "any",
        };
        account.skip(Why::FileDatabase, &format!("{kind} in database {database}"), &key);
        Ok(())
    }

    /// Gives an entry's key its place, and returns whether it had another one.
    fn assign(&mut self, database: u64, entry: &Entry, place: Extent) -> bool {
        self.note(database, &entry.key);
        let former = self.databases.entry(database).or_default().insert(name_of(&entry.key), place);
        if let Some(former) = former {
            self.release(former);
        }
        if let Some(paging) = entry.content.head().and_then(|head| head.paging) {
            self.orphans.remove(&paging.id);
            self.trees.insert(place.offset, paging.id);
        }
        former.is_some()
    }

    /// Removes a key, and returns the place that it had.
    fn unassign(&mut self, database: u64, key: &[u8]) -> Option<Extent> {
        self.databases.get_mut(&database)?.remove(&name_of(key)).inspect(|_| self.note(database, key))
    }

    /// Frees a place that no key has. Returns its entry if that was in memory.
    fn release(&mut self, place: Extent) -> Option<Entry> {
        self.orphans.extend(self.trees.remove(&place.offset));
        if place.offset < HELD {
            self.file.free(place);
        }
        self.held.remove(&place.offset).inspect(|entry| self.held_bytes -= weight(entry))
    }

    fn note(&mut self, database: u64, key: &[u8]) {
        if let Some(changes) = &mut self.changes {
            changes.note(narrowed(database), key);
        }
    }

    fn note_database(&mut self, database: u64) {
        if let Some(changes) = &mut self.changes {
            changes.note_database(narrowed(database));
        }
    }

    /// Moves the entries in memory to the file.
    fn write_held(&mut self) -> io::Result<()> {
        for (number, entry) in std::mem::take(&mut self.held) {
            let (name, written) = (name_of(&entry.key), self.write(&entry)?);
            let mut places = self.databases.values_mut().filter_map(|keys| keys.get_mut(&name));
            *places.find(|place| place.offset == number).ok_or(io::ErrorKind::NotFound)? = written;
            if let Some(id) = self.trees.remove(&number) {
                self.trees.insert(written.offset, id);
            }
        }
        self.held_bytes = 0;
        Ok(())
    }

    fn write(&mut self, entry: &Entry) -> io::Result<Extent> {
        let (value, other) = match &entry.content {
            Content::String(value) => (&value[..], None),
            Content::Paged(head) => (&head[..], Some(Content::Paged(Vec::new()))),
            Content::Collection(kind, head) => (&head[..], Some(Content::Collection(*kind, Vec::new()))),
            other => (&[][..], Some(other.clone())),
        };
        let kind = other.map_or(0, |other| {
            let at = self.kinds.iter().take_while(|kind| **kind != other).count();
            self.kinds.extend((at == self.kinds.len()).then_some(other));
            at + 1
        });
        let fields: [u64; FIELDS] =
            [(entry.key.len() as u64) << u16::BITS | kind as u64, entry.expiry_ms, entry.user_flags];
        self.file.put(&[fields.map(u64::to_le_bytes).as_flattened(), &entry.key, value].concat())
    }

    /// Returns a copy of the entry at a place.
    pub(super) fn read(&self, place: Extent) -> io::Result<Entry> {
        if let Some(entry) = self.held.get(&place.offset) {
            return Ok(entry.clone());
        }
        let mut value = self.file.read(place)?;
        let fields = *value.as_chunks().0.first_chunk::<FIELDS>().ok_or(io::ErrorKind::InvalidData)?;
        let [first, expiry_ms, user_flags] = fields.map(u64::from_le_bytes);
        let key_end = size_of_val(&fields) + (first >> u16::BITS) as usize;
        let key = value.get(size_of_val(&fields)..key_end).ok_or(io::ErrorKind::InvalidData)?.to_vec();
        value.drain(..key_end);
        let content = match usize::from(first as u16).checked_sub(1).and_then(|at| self.kinds.get(at)) {
            None => Content::String(value),
            Some(Content::Paged(_)) => Content::Paged(value),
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
