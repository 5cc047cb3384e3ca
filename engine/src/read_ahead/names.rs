//! The keys and expiries of cold records that a walk is about to list, read ahead from few places.
//!
//! A walk goes by position or by expiry, so its records are scattered over all files. Once it has paid for
//! enough of them one by one, it reads the names of its next ones together: from the hints of their files, or
//! from long stretches of the files themselves, whichever is cheaper.
//!
//! Invariant: a name counts only for exactly the entry of the keydir for which it was read, and has passed a
//! checksum. Reading ahead fails silently: the walk then reads the record itself.

mod filling;
mod part;

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;

pub(crate) use self::filling::Filling;
pub(crate) use self::part::Sources;
use crate::data_file::{FileSlot, Stored};
use crate::keydir::table::Entry;
use crate::record::Record;

/// Upper bound of the bytes of the keys in a window, for each record that it was planned for.
pub(crate) const KEY_BYTES_MAX: usize = 64;
/// Upper bound of the windows: for the expiry, for the eviction, and two for the walks of clients.
const WINDOWS_MAX: usize = 4;
/// Upper bound of the pages of an undo whose names are kept: two for each of its connections.
const UNDONE_PAGES_MAX: usize = 8;
/// Rounds of the engine's thread without a use after which the windows are freed.
pub(crate) const IDLE_ROUNDS_MAX: u32 = 30;

/// The parts of a record that a walk needs.
#[derive(Debug)]
struct Name {
    entry: Entry,
    /// Its place in [`FileNames::keys`].
    key: Range<u32>,
    expiry_ms: u64,
    user_flags: u64,
}

/// Names of records of one data file.
#[derive(Debug, Default)]
pub(crate) struct FileNames {
    /// By offset, once they are in a window.
    names: Vec<Name>,
    keys: Vec<u8>,
}

impl FileNames {
    pub(crate) fn add(&mut self, entry: Entry, key: &[u8], expiry_ms: u64, user_flags: u64) {
        let start = self.keys.len() as u32;
        self.keys.extend_from_slice(key);
        self.names.push(Name { entry, key: start..self.keys.len() as u32, expiry_ms, user_flags });
    }

    pub(crate) fn key_bytes(&self) -> usize {
        self.keys.len()
    }

    fn complete(mut self) -> Self {
        self.names.sort_unstable_by_key(|name| name.entry.location().offset);
        self.names.shrink_to_fit();
        self.keys.shrink_to_fit();
        self
    }

    fn get(&self, entry: &Entry) -> Option<Stored> {
        let offset = entry.location().offset;
        let place = self.names.binary_search_by_key(&offset, |name| name.entry.location().offset).ok()?;
        let name = self.names.get(place).filter(|name| name.entry == *entry)?;
        let key = self.keys.get(name.key.start as usize..name.key.end as usize)?;
        Some(Stored::of_name(key, entry.version(), name.expiry_ms, name.user_flags))
    }
}

/// Names that were planned together.
#[derive(Debug, Default)]
struct Window {
    files: BTreeMap<FileSlot, FileNames>,
    has_flags: bool,
}

/// The cold records that the commands for one page of an undo are about to replace.
#[derive(Debug, Default)]
pub(crate) struct Undone {
    /// The keys that it deletes.
    names: Window,
    /// The keys that it reads first, by position.
    records: BTreeMap<u64, (Entry, Record)>,
}

impl Undone {
    pub(crate) fn add_name(&mut self, entry: Entry, key: &[u8], expiry_ms: u64) {
        self.names.files.entry(entry.location().file).or_default().add(entry, key, expiry_ms, 0);
    }

    /// Adds a record, if it is the one that the entry means.
    pub(crate) fn add_record(&mut self, entry: Entry, record: Option<Record>) {
        let record = record.filter(|record| record.version == entry.version());
        self.records.extend(record.map(|record| (entry.position, (entry, record))));
    }
}

/// The windows in memory.
#[derive(Debug, Default)]
struct Kept {
    /// The newest last.
    planned: VecDeque<Window>,
    /// Of the last pages of an undo. They push no planned window out.
    undone: VecDeque<Undone>,
    /// Rounds of the engine's thread since the last use of any.
    idle_rounds: u32,
}

/// The cold records that walks have read one by one since the last plan.
#[derive(Debug, Default)]
pub(crate) struct Paid {
    pub(crate) records: u64,
    /// The number at which the next plan is due.
    pub(crate) awaited: u64,
    /// The reads that the newest window still lacks.
    pub(crate) filling: Option<Filling>,
}

/// The windows of a store.
#[derive(Debug, Default)]
pub(crate) struct Names {
    windows: Mutex<Kept>,
    /// Whether `windows` has any. Each deletion checks this first, and so usually avoids that lock.
    has_windows: AtomicBool,
    /// Held while a window is filled, so that other walks wait for it instead of reading its records.
    pub(crate) paid: Mutex<Paid>,
}

impl Names {
    pub(crate) fn has_windows(&self) -> bool {
        self.has_windows.load(Ordering::Relaxed)
    }

    /// Takes the entries whose names are known out of `cold`, and returns their records without values.
    pub(crate) fn take_known(&self, cold: &mut Vec<Entry>, needs_flags: bool) -> Vec<(Entry, Stored)> {
        let Kept { planned, undone, idle_rounds } = &mut *self.windows.lock();
        let mut known = Vec::new();
        cold.retain(|entry| {
            let all = planned.iter().rev().chain(undone.iter().map(|it| &it.names));
            let mut usable = all.filter(|window| window.has_flags || !needs_flags);
            let found = usable.find_map(|window| window.files.get(&entry.location().file)?.get(entry));
            found.map(|stored| known.push((*entry, stored))).is_none()
        });
        if !known.is_empty() {
            *idle_rounds = 0;
        }
        known
    }

    /// Begins an empty window in the place of the oldest.
    pub(crate) fn begin_window(&self, has_flags: bool) {
        let Kept { planned: windows, idle_rounds, .. } = &mut *self.windows.lock();
        windows.drain(..(windows.len() + 1).saturating_sub(WINDOWS_MAX));
        self.has_windows.store(true, Ordering::Relaxed);
        windows.push_back(Window { has_flags, ..Window::default() });
        *idle_rounds = 0;
    }

    /// Adds the names of a file to the newest window.
    pub(crate) fn keep(&self, file: FileSlot, names: FileNames) {
        let names = names.complete();
        let Kept { planned: windows, idle_rounds, .. } = &mut *self.windows.lock();
        if let Some(newest) = windows.back_mut() {
            newest.files.insert(file, names);
        }
        *idle_rounds = 0;
    }

    /// Returns the record of a key with one of these entries, if an undo has read it ahead.
    #[cold]
    pub(crate) fn undone_record(&self, entries: &[Entry], key: &[u8]) -> Option<Record> {
        self.has_windows().then_some(())?;
        let position = entries.first()?.position;
        let Kept { undone, idle_rounds, .. } = &mut *self.windows.lock();
        let mut kept = undone.iter().filter_map(|page| page.records.get(&position));
        let (_, record) = kept.find(|(entry, record)| entries.contains(entry) && record.key == key)?;
        *idle_rounds = 0;
        Some(record.clone())
    }

    pub(crate) fn keep_undone(&self, mut page: Undone) {
        if page.names.files.is_empty() && page.records.is_empty() {
            return;
        }
        page.names.files.values_mut().for_each(|names| *names = std::mem::take(names).complete());
        let Kept { undone, idle_rounds, .. } = &mut *self.windows.lock();
        undone.drain(..(undone.len() + 1).saturating_sub(UNDONE_PAGES_MAX));
        self.has_windows.store(true, Ordering::Relaxed);
        undone.push_back(page);
        *idle_rounds = 0;
    }

    /// Counts a round of the engine's thread, and frees windows that are not used any more.
    pub(crate) fn age(&self) {
        let Some(mut paid) = self.paid.try_lock() else { return };
        let Kept { planned, undone, idle_rounds } = &mut *self.windows.lock();
        *idle_rounds = idle_rounds.saturating_add(1);
        if *idle_rounds > IDLE_ROUNDS_MAX {
            planned.clear();
            undone.clear();
            self.has_windows.store(false, Ordering::Relaxed);
            paid.filling = None;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use crate::format::hint::{HintEntry, HintHeader, section_entries};
    use crate::hints::hint_file::{HintSource, Sections};
    use crate::options::Options;
    use crate::record::Record;
    use crate::replicated::Store;
    use crate::slots::partition_of;
    use crate::spaces::Space;
    use crate::testing::FaultyFileSystem;

    #[test]
    fn hint_of_a_release_is_not_asked_for_flags() {
        let disk = FaultyFileSystem::new();
        let options = Options { background: false, ..Options::new("/store") };
        let store = Store::open_on(Arc::new(disk.clone()), options).unwrap().0;
        let partition = partition_of(b"{a}");
        let record = |version: u64| {
            let key = format!("{{a}}{version}").into();
            let value = Some(vec![0; 9_000].into());
            Record { key, version, expiry_ms: 0, user_flags: version % 2, value }
        };
        store.apply((1..=200).map(record).collect()).unwrap();
        store.write_all_hints().unwrap();

        let file = store.0.files.all().into_iter().find(|file| !file.is_active()).unwrap();
        let path = store.0.directory.hint_path(file.id);
        let hint = HintSource::open(&disk, &path, &file.header(), file.len()).unwrap();
        let (head, section) = hint.read_part(&disk, partition.into(), |_| true).unwrap();
        let mut sections = Sections::new();
        for entry in section_entries(&head, &section).unwrap() {
            sections.push(&HintEntry { user_flags: 0, ..entry.unwrap() });
        }
        sections.write(&store.0.directory, &file.header(), file.len()).unwrap();
        let mut bytes = disk.read_file(&path).unwrap();
        let header = HintHeader { has_flags: false, ..HintHeader::decode(&bytes).unwrap() }.encode();
        bytes[..header.len()].copy_from_slice(&header);
        disk.write_file(&path, &bytes).unwrap();

        disk.evict();
        let odd = store.space_page_by_flags(partition, Space::Keys(0), 0, 1_000, Some(&|flags| flags == 1));
        assert_eq!(odd.unwrap().keys.len(), 100);
    }
}
