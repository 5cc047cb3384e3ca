//! The pages of the collections of a source, kept in a temporary file until they are written.
//!
//! The file has no name, and is created with the first page. A page is found by tree id and number, whatever
//! its partition, so a head may move to any key. Memory holds the place of each page.

use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt as _;

use anyhow::{Context as _, anyhow};
use bytes::Bytes;
use caskade_engine::spaces::{Space, TreeId, space_of, tree_of};
use caskade_kv::Stop;
use caskade_kv::collection::{Head, PAGE_BYTES, Source};
use parking_lot::Mutex;

/// Room of a page in the file, unless it is longer. A page that changes keeps its place.
const SLOT_BYTES: usize = PAGE_BYTES as usize * 9 / 8;

/// Returns the error of a temporary file.
pub(super) fn failed(error: impl std::fmt::Display) -> anyhow::Error {
    anyhow!("cannot keep the keys in a temporary file: {error}; TMPDIR selects another directory")
}

#[derive(Clone, Copy)]
struct Slot {
    offset: u64,
    len: usize,
    room: usize,
}

#[derive(Default)]
struct Pages {
    file: Option<File>,
    len: u64,
    slots: BTreeMap<(TreeId, u64), Slot>,
    /// Offsets of the unused slots of the usual size.
    free: Vec<u64>,
    last_id: TreeId,
    read_bytes: u64,
    /// The first error of a read, which a [`Stop`] would make look like one of the source.
    failure: Option<io::Error>,
}

impl Pages {
    fn read(&mut self, name: (TreeId, u64)) -> io::Result<Option<Bytes>> {
        let Some((slot, file)) = self.slots.get(&name).zip(self.file.as_ref()) else { return Ok(None) };
        let mut page = vec![0; slot.len];
        file.read_exact_at(&mut page, slot.offset)?;
        self.read_bytes += slot.len as u64;
        Ok(Some(page.into()))
    }

    fn write(&mut self, name: (TreeId, u64), page: Option<&[u8]>) -> io::Result<()> {
        self.free
            .extend(self.slots.remove(&name).filter(|slot| slot.room == SLOT_BYTES).map(|slot| slot.offset));
        let Some(page) = page else { return Ok(()) };
        let room = page.len().max(SLOT_BYTES);
        let offset = self.free.pop_if(|_| room == SLOT_BYTES).unwrap_or_else(|| {
            self.len += room as u64;
            self.len - room as u64
        });
        self.slots.insert(name, Slot { offset, len: page.len(), room });
        let file = match &mut self.file {
            Some(file) => file,
            none => none.insert(tempfile::tempfile()?),
        };
        file.write_all_at(page, offset)
    }

    fn of_tree(&self, id: TreeId) -> impl Iterator<Item = (u64, Slot)> {
        self.slots.range((id, 0)..=(id, u64::MAX)).map(|((_, number), slot)| (*number, *slot))
    }
}

/// The pages of all collections.
#[derive(Default)]
pub(super) struct Spill(Mutex<Pages>);

impl Spill {
    /// Returns a number that it has not returned before.
    pub(super) fn new_id(&self) -> TreeId {
        let mut pages = self.0.lock();
        pages.last_id += 1;
        pages.last_id
    }

    /// Writes or removes a record if it is a page. The nodes make their own anchors and alarms.
    pub(super) fn put(&self, key: &[u8], value: Option<&[u8]>) -> anyhow::Result<()> {
        match tree_of(key).filter(|_| space_of(key) == Space::Pages) {
            Some((id, Some(number))) => self.0.lock().write((id, number), value).map_err(failed),
            _ => Ok(()),
        }
    }

    /// Returns the head of a copy of a collection.
    pub(super) fn copy(&self, head: &[u8]) -> anyhow::Result<Vec<u8>> {
        let mut head =
            Head::decode(&Bytes::copy_from_slice(head)).context("the temporary file is damaged")?;
        if let Some(paging) = &mut head.paging {
            let from = std::mem::replace(&mut paging.id, self.new_id());
            let mut pages = self.0.lock();
            for (number, _) in pages.of_tree(from).collect::<Vec<_>>() {
                let page = pages.read((from, number)).map_err(failed)?;
                pages.write((paging.id, number), page.as_deref()).map_err(failed)?;
            }
        }
        Ok(head.encode().into())
    }

    /// Returns the bytes of the longest page of a collection.
    pub(super) fn longest(&self, id: TreeId) -> usize {
        self.0.lock().of_tree(id).map(|(_, slot)| slot.len).max().unwrap_or(0)
    }

    /// Returns the bytes of all pages that were read.
    pub(super) fn read_bytes(&self) -> u64 {
        self.0.lock().read_bytes
    }

    /// Fails if a page could not be read.
    pub(super) fn check(&self) -> anyhow::Result<()> {
        self.0.lock().failure.take().map_or(Ok(()), |error| Err(failed(error)))
    }

    /// Removes all pages.
    pub(super) fn clear(&self) {
        *self.0.lock() = Pages::default();
    }
}

impl Source for Spill {
    fn page(&self, key: &Bytes) -> Result<Option<Bytes>, Stop> {
        let Some((id, Some(number))) = tree_of(key) else { return Ok(None) };
        let mut pages = self.0.lock();
        pages.read((id, number)).map_err(|error| {
            let stop = failed(&error).to_string().into();
            pages.failure.get_or_insert(error);
            stop
        })
    }
}
