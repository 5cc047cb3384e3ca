//! Looks back: finds former records in the history files, and in the data files that no merge has read since.
//!
//! The state of a key at a time is its highest version that was written by then. An inherited value
//! ([`crate::inheritance`]) counts until its end, and a void record never counts.

pub(crate) mod near;
pub(crate) mod offer;
pub(crate) mod sources;
pub(crate) mod spool;
pub(crate) mod versions;

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;

use self::sources::{Place, Sources, retry};
#[doc(hidden)]
pub use self::spool::Spools;
use self::spool::{Purpose, Walker};
use crate::core::Core;
use crate::error::ReadError;
use crate::format::Era;
use crate::format::hint::HintEntry;
use crate::format::standing::Standing;
use crate::keydir::position_of;
use crate::read_ahead::names::Undone;
use crate::record::{Record, Version};
use crate::slots::{Partition, is_reserved, partition_of};
use crate::spaces::{Space, client_key, space_of};

/// Limit of the versions that are listed of one key: the newest.
pub const VERSIONS_MAX: usize = 1000;
/// Limit of the keys that one page of changed keys examines.
const PAGE_KEYS_MAX: usize = 16 << 10;
/// Limit of the bytes of the keys that one such page examines.
const PAGE_KEY_BYTES_MAX: usize = 4 << 20;
/// Bytes of former records after which a page of changed keys ends.
const PAGE_BYTES: u64 = 1 << 20;
/// Number of further readings of a large partition's hints after which a walk has all its keys.
const READINGS_PER_WALK: usize = 16;

/// A present or former version of a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KeyVersion {
    /// The version.
    pub version: Version,
    /// Time of its write, in milliseconds since 1970; 0: before the history began.
    pub written_ms: u64,
    /// Bytes of the record, with its header and key.
    pub bytes: u64,
    /// Whether it deleted the key.
    pub is_deletion: bool,
}

/// A question for the keys of a partition that have changed in a time.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ChangedKeys {
    /// Begin of the time, in milliseconds since 1970.
    pub after_ms: u64,
    /// End of the time: keys that have changed later are left out.
    pub until_ms: u64,
    /// Prefix of the keys, as clients know them in any database.
    pub prefix: Bytes,
    /// Position at which the page begins: 0, or [`ChangedPage::next`] of the last page.
    pub from: u64,
}

/// A page of changed keys, in the order of their positions.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ChangedPage {
    /// The keys.
    pub keys: Vec<ChangedKey>,
    /// Begin of the next page; `None`: this is the last one.
    pub next: Option<u64>,
}

/// A key that has changed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ChangedKey {
    /// The key.
    pub key: Bytes,
    /// The record that it had; `None`: it was absent.
    pub then: Option<Record>,
    /// Whether it is present now.
    pub is_present: bool,
}

/// Returns the known versions of a key, newest first, at most [`VERSIONS_MAX`].
pub(crate) fn versions_of(core: &Core, key: &[u8]) -> Result<Vec<KeyVersion>, ReadError> {
    retry(|| Ok(places_of(core, key)?.into_values().rev().map(|(version, _)| version).collect()))
}

/// Returns this version of a key; `None` if it is not known.
pub(crate) fn read_past(core: &Core, key: &[u8], version: Version) -> Result<Option<Record>, ReadError> {
    retry(|| places_of(core, key)?.get(&version).map(|(_, place)| place.read(core)).transpose())
}

/// Returns the newest versions of a key with their places.
fn places_of(core: &Core, key: &[u8]) -> Result<BTreeMap<Version, (KeyVersion, Place)>, ReadError> {
    let sources = Sources::list(core, partition_of(key))?;
    sources.fold(BTreeMap::new, |versions, place, entry, standing| {
        let is_record = matches!(standing, Standing::Own | Standing::Inherited);
        if entry.key != key || !is_record || sources.is_unpublished(entry, standing) {
            return;
        }
        let found = KeyVersion {
            version: entry.version,
            written_ms: entry.written_ms,
            bytes: entry.plain_len().into(),
            is_deletion: entry.bound.is_some(),
        };
        let (known, _) = versions.entry(entry.version).or_insert((found, place));
        known.written_ms = known.written_ms.min(found.written_ms);
        if versions.len() > VERSIONS_MAX {
            versions.pop_first();
        }
    })
}

/// The records of a key that a page has seen.
#[derive(Debug, Default)]
struct Seen {
    /// The newest record at the begin of the time: its version, whether the key was absent, and its place.
    then: Option<(Version, bool, Place)>,
    /// The newest version at the end of the time.
    newest: Version,
    /// Its place and expiry, if it is a value and its hint states that expiry.
    now: Option<(Place, u64)>,
    /// Whether the key was written after the time.
    is_later: bool,
}

impl Seen {
    fn note(&mut self, place: Place, entry: &HintEntry<'_>, standing: Standing, question: &ChangedKeys) {
        match standing {
            // A void tombstone may be the key's present record.
            Standing::Void => return self.note_newest(entry.version, None),
            Standing::End => {}
            _ if entry.written_ms > question.until_ms => return self.is_later = true,
            _ => {
                let is_stated = entry.bound.is_none() && entry.expires == (entry.expiry_ms != 0);
                self.note_newest(entry.version, is_stated.then(|| (place.clone(), entry.expiry_ms)));
            }
        }
        // The end of a value is a tombstone of its version, and goes before it.
        let rank = (entry.version, entry.bound.is_some());
        let is_newer = self.then.as_ref().is_none_or(|(version, is_absent, _)| (*version, *is_absent) < rank);
        if entry.written_ms <= question.after_ms && is_newer {
            self.then = Some((rank.0, rank.1, place));
        }
    }

    fn note_newest(&mut self, version: Version, now: Option<(Place, u64)>) {
        if version > self.newest {
            (self.newest, self.now) = (version, now);
        }
    }

    fn has_changed(&self) -> bool {
        self.newest != self.then.as_ref().map_or(0, |(version, ..)| *version)
    }

    /// Returns the version and the place of the value at the begin of the time.
    fn former_value(&self) -> Option<(Version, &Place)> {
        self.then.as_ref().filter(|(_, is_absent, _)| !is_absent).map(|(version, _, place)| (*version, place))
    }

    /// Returns that value, unless it had expired by then.
    fn read_former(
        &self,
        core: &Core,
        spooled: impl Fn(Version) -> Option<Record>,
        after_ms: u64,
    ) -> Result<Option<Record>, ReadError> {
        let read =
            |(version, place): (Version, &Place)| spooled(version).map_or_else(|| place.read(core), Ok);
        // An expired record stays in place until its tombstone is ordered.
        let is_present = |it: &Record| it.value.is_some() && !core.keydir.has_expired(it.expiry_ms, after_ms);
        Ok(self.former_value().map(read).transpose()?.filter(is_present))
    }
}

/// The keys of the next pages by position: the first ones, within the limits.
#[derive(Debug, Default)]
struct Window {
    keys: BTreeMap<(u64, Bytes), Seen>,
    key_bytes: usize,
    /// Position from which on keys were left out.
    end: Option<u64>,
    /// Number of pages whose keys it takes.
    pages: usize,
}

impl Window {
    /// Notes a record of a key at this position.
    fn note(&mut self, position: u64, key: &[u8], note: impl FnOnce(&mut Seen)) {
        note(self.keys.entry((position, Bytes::copy_from_slice(key))).or_insert_with(|| {
            self.key_bytes += key.len();
            Seen::default()
        }));
        let (keys_max, bytes_max) = (self.pages * PAGE_KEYS_MAX, self.pages * PAGE_KEY_BYTES_MAX);
        while (self.keys.len() > keys_max || self.key_bytes > bytes_max) && self.keys.len() > 1 {
            self.remove_last();
        }
    }

    /// Removes the keys of the last position.
    fn remove_last(&mut self) {
        self.end = self.keys.last_key_value().map(|((position, _), _)| *position);
        while let Some(last) = self.keys.last_entry()
            && Some(last.key().0) == self.end
        {
            self.key_bytes -= last.key().1.len();
            last.remove();
        }
    }
}

/// The keys that a reader of changed keys examines next. Each reading of the hints takes time linear in the
/// partition, so one reading lists the keys of many pages.
#[derive(Debug, Default)]
pub struct ChangedWalk {
    /// Partition and question of the next page; `None` before the first page and after the last one.
    next: Option<(Partition, ChangedKeys)>,
    era: Era,
    window: Window,
    /// Number of the partition's records at the last reading.
    records: usize,
    /// Whether pages are among them.
    has_pages: bool,
    later: Vec<Bytes>,
    /// See [`Self::expect`].
    spools: Arc<Spools>,
    expected: Vec<Partition>,
}

impl ChangedWalk {
    /// Returns whether this question asks for the walk's next page.
    pub fn continues_with(&self, partition: Partition, question: &ChangedKeys) -> bool {
        self.next.as_ref().is_some_and(|next| next.0 == partition && next.1 == *question)
    }

    /// Removes and returns the keys that the last page has left out: they were written within the time, and
    /// again after it.
    pub fn take_later(&mut self) -> Vec<Bytes> {
        std::mem::take(&mut self.later)
    }

    /// Lets the next page prepare for the same question about these partitions, which are in rising order.
    /// While the store sorts their cold records into a temporary file, pages are empty and do not advance.
    #[doc(hidden)]
    pub fn expect(&mut self, partitions: Vec<Partition>, spools: &Arc<Spools>) {
        (self.expected, self.spools) = (partitions, Arc::clone(spools));
    }

    /// Returns the records that the listed keys need, each with its position and whether it is a former one.
    fn wanted(&self) -> impl Iterator<Item = (u64, &Place, bool)> + Clone {
        let changed = self.window.keys.iter().filter(|(_, seen)| seen.has_changed());
        changed.flat_map(|((position, _), seen)| {
            let then = seen.former_value().map(|(_, place)| place);
            let now = then.and(seen.now.as_ref()).map(|(place, _)| (*position, place, false));
            then.map(|place| (*position, place, true)).into_iter().chain(now)
        })
    }

    /// Reads the hints, and lists the first keys of a question: more of them if the partition is known to
    /// have many `records`.
    fn list(
        core: &Core,
        partition: Partition,
        question: &ChangedKeys,
        records: usize,
    ) -> Result<Self, ReadError> {
        let pages = records.div_ceil(READINGS_PER_WALK * PAGE_KEYS_MAX).max(1);
        let sources = Sources::list_for_many(core, partition)?;
        let new =
            || Self { era: sources.era, window: Window { pages, ..Window::default() }, ..Self::default() };
        sources.fold(new, |Self { window, records, has_pages, .. }, place, entry, standing| {
            *records += 1;
            *has_pages = *has_pages || space_of(entry.key) == Space::Pages;
            let position = position_of(entry.key);
            let is_here = position >= question.from && window.end.is_none_or(|end| position < end);
            if is_here && selects(&question.prefix, entry.key) && !sources.is_unpublished(entry, standing) {
                window.note(position, entry.key, |seen| seen.note(place, entry, standing, question));
            }
        })
    }

    /// Takes the keys of one page from the list, and returns those that have changed.
    fn page(
        &mut self,
        core: &Core,
        walker: &Walker<'_>,
        question: &ChangedKeys,
    ) -> Result<ChangedPage, ReadError> {
        let partition = walker.partition;
        let mut page = ChangedPage { keys: Vec::new(), next: self.window.end };
        let (mut bytes, mut examined, mut last) = (0, 0, question.from);
        let spooled_end = self.spools.end(walker);
        let mut undone = Undone::default();
        self.later.clear();
        while let Some(first) = self.window.keys.first_entry() {
            let position = first.key().0;
            let is_full = bytes >= PAGE_BYTES || examined >= PAGE_KEYS_MAX;
            if (is_full || spooled_end.is_some_and(|end| u128::from(position) >= end)) && position > last {
                page.next = Some(position);
                break;
            }
            (last, examined) = (position, examined + 1);
            let (key, seen) = first.remove_entry();
            if !seen.has_changed() {
                continue;
            }
            let entries = core.keydir.entries_at(partition, position);
            let present = entries.as_slice().iter().find(|entry| entry.version() == seen.newest);
            let is_newer =
                present.is_none() && entries.as_slice().iter().any(|entry| entry.version() > seen.newest);
            let is_present = present.is_some_and(|entry| !entry.is_tombstone());
            if is_newer || seen.is_later && present.is_none() {
                bytes += key.1.len() as u64;
                self.later.push(key.1);
                continue;
            }
            let key = key.1;
            let spooled = |version| {
                let order = (&walker.purpose, position.into());
                let found = self.spools.get((partition, self.era), order, (position, version));
                found.filter(|it| it.key == key && it.value.is_some())
            };
            let then = seen.read_former(core, spooled, question.after_ms)?;
            let now = match (&then, is_present) {
                (None, false) => continue,
                (Some(_), true) => spooled(seen.newest).map_or_else(|| core.read(&key), |it| Ok(Some(it)))?,
                _ => None,
            };
            if then.as_ref().zip(now.as_ref()).is_some_and(|(then, now)| has_same_content(then, now)) {
                continue;
            }
            if let Some(entry) = present.filter(|entry| core.files.is_cold(entry.location())) {
                match (&then, &seen.now) {
                    (None, Some((_, expiry_ms))) => undone.add_name(*entry, &key, *expiry_ms),
                    // A collection with pages is set back by commands that read its key.
                    (Some(then), _) if self.spools.has_pages(then) => {
                        let version = seen.newest;
                        let deletion =
                            Record { key: key.clone(), version, expiry_ms: 0, user_flags: 0, value: None };
                        let now = if is_present { now } else { Some(deletion) };
                        bytes += now.as_ref().map_or(0, Record::stored_bytes);
                        undone.add_record(*entry, now);
                    }
                    _ => {}
                }
            }
            bytes += then.as_ref().map_or(0, Record::stored_bytes) + key.len() as u64;
            page.keys.push(ChangedKey { key, then, is_present });
        }
        core.names.keep_undone(undone);
        self.next = page.next.map(|from| (partition, ChangedKeys { from, ..question.clone() }));
        Ok(page)
    }
}

/// Returns keys whose value, expiry or flags are other ones than at the begin of the time.
pub(crate) fn changed_keys(
    core: &Core,
    partition: Partition,
    question: &ChangedKeys,
    walk: &mut ChangedWalk,
) -> Result<ChangedPage, ReadError> {
    let mut expected = std::mem::take(&mut walk.expected);
    // An undo has passed the lower ones.
    expected.retain(|other| *other >= partition);
    let purpose = Purpose::Undo(question.clone());
    let walker = Walker { purpose, partition, order: question.from.into(), expected: &expected };
    let spools = Arc::clone(&walk.spools);
    retry(|| {
        // Taken, so that an attempt that fails leaves no list: its files may be gone.
        let mut listed = std::mem::take(walk);
        if !listed.continues_with(partition, question) || listed.era != core.keydir.era(partition) {
            listed = ChangedWalk::default();
        }
        if listed.window.keys.is_empty() {
            listed = ChangedWalk::list(core, partition, question, listed.records)?;
        }
        listed.spools = Arc::clone(&spools);
        let pays = || spool::pays(core, listed.wanted().map(|(_, place, _)| place), listed.records);
        let page = if spools.prepare(core, &walker, u64::MAX, pays).is_none() || spools.covers(&walker) {
            listed.page(core, &walker, question)?
        } else {
            (listed.next, listed.later) = (Some((partition, question.clone())), Vec::new());
            ChangedPage { keys: Vec::new(), next: Some(question.from) }
        };
        *walk = listed;
        Ok(page)
    })
}

fn has_same_content(one: &Record, other: &Record) -> bool {
    (&one.value, one.expiry_ms, one.user_flags) == (&other.value, other.expiry_ms, other.user_flags)
}

/// Returns whether a question with this prefix concerns a stored key: a client's key by its name in any
/// database, and a part of a collection only if the prefix is reserved.
fn selects(prefix: &[u8], key: &[u8]) -> bool {
    match client_key(key) {
        _ if is_reserved(prefix) => key.starts_with(prefix),
        Some((.., name)) => name.starts_with(prefix),
        None => space_of(key) == Space::Other && key.starts_with(prefix),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::spaces::{Placement, anchor_key, page_key, stored_key};

    #[test]
    fn prefix_selects_names_in_all_databases_and_no_part_of_a_collection() {
        for key in [b"ab".to_vec(), stored_key(3, Placement::Together, b"ab")] {
            assert!(selects(b"", &key) && selects(b"a", &key) && !selects(b"b", &key));
        }
        assert!(!selects(b"", &page_key(3, 1, 0)) && !selects(b"", &anchor_key(3, 1)));
    }
}
