//! The pages of the collections of a source, kept in a temporary file until they are written.
//!
//! A page is found by tree id and number, whatever its partition, so a head may move to any key. Memory holds
//! the place of each page.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::io;
use std::path::Path;

use anyhow::Context as _;
use bytes::Bytes;
use caskade_engine::spaces::{Space, TreeId, space_of, tree_of};
use caskade_kv::collection::{Head, Pointer, Source};
use caskade_kv::{Failure, Stop};
use parking_lot::Mutex;

use crate::scratch::{Extent, Scratch};

#[derive(Default)]
struct Pages {
    file: Scratch,
    places: BTreeMap<(TreeId, u64), Extent>,
    /// The number of a tree's pages that have a length. Each push asks for the longest one.
    lens: BTreeMap<(TreeId, u64), u64>,
    last_id: TreeId,
    read_bytes: u64,
    /// The first error of a read, which a [`Stop`] would make look like one of the source.
    failure: Option<io::Error>,
}

impl Pages {
    fn read(&mut self, name: (TreeId, u64)) -> io::Result<Option<Bytes>> {
        let Some(&place) = self.places.get(&name) else { return Ok(None) };
        self.read_bytes += place.len;
        Ok(Some(self.file.read(place)?.into()))
    }

    fn write(&mut self, name: (TreeId, u64), page: Option<&[u8]>) -> io::Result<()> {
        self.remove(name);
        if let Some(page) = page {
            self.places.insert(name, self.file.put(page)?);
            *self.lens.entry((name.0, page.len() as u64)).or_default() += 1;
        }
        Ok(())
    }

    fn remove(&mut self, name: (TreeId, u64)) {
        if let Some(place) = self.places.remove(&name) {
            self.file.free(place);
            if let Entry::Occupied(mut count) = self.lens.entry((name.0, place.len)) {
                *count.get_mut() -= 1;
                if *count.get() == 0 {
                    count.remove();
                }
            }
        }
    }

    /// Removes a page, and all pages below it.
    fn remove_subtree(&mut self, id: TreeId, root: u64) -> io::Result<()> {
        let mut waiting = vec![root];
        while let Some(number) = waiting.pop() {
            let children = self.read((id, number))?.and_then(|page| Pointer::all_in(&page));
            waiting.extend(children.iter().flatten().map(|child| child.number));
            self.remove((id, number));
        }
        Ok(())
    }

    fn of_tree(&self, id: TreeId) -> impl Iterator<Item = (u64, Extent)> {
        self.places.range((id, 0)..=(id, u64::MAX)).map(|((_, number), place)| (*number, *place))
    }
}

/// The pages of all collections.
#[derive(Default)]
pub(super) struct Spill(Mutex<Pages>);

impl Spill {
    /// Creates a spill whose file is in this directory instead of `TMPDIR`.
    pub(super) fn within(directory: &Path) -> Self {
        Self(Mutex::new(Pages { file: Scratch::new(Some(directory)), ..Pages::default() }))
    }

    /// Creates another temporary file in the same directory.
    pub(super) fn sibling(&self) -> Scratch {
        Scratch::new(self.0.lock().file.directory.as_deref())
    }

    /// Returns a number that it has not returned before.
    pub(super) fn new_id(&self) -> TreeId {
        let mut pages = self.0.lock();
        pages.last_id += 1;
        pages.last_id
    }

    /// Writes or removes a page, or removes the subtree of a scrap. The nodes make their own anchors and
    /// alarms.
    pub(super) fn put(&self, key: &[u8], value: Option<&[u8]>) -> io::Result<()> {
        match (space_of(key), tree_of(key)) {
            (Space::Pages, Some((id, Some(number)))) => self.0.lock().write((id, number), value),
            (Space::Roots, Some((id, Some(root)))) if value.is_some() => {
                self.0.lock().remove_subtree(id, root)
            }
            _ => Ok(()),
        }
    }

    /// Returns the record of a page, for an evaluation.
    pub(super) fn record(&self, key: &Bytes) -> Result<Option<caskade_kv::Entry>, Failure> {
        let page = self.page(key).map_err(|stop| Failure::Damaged(stop.to_string()))?;
        Ok(page.map(|value| caskade_kv::Entry { value, user_flags: 0, expiry_ms: 0, version: 1 }))
    }

    /// Removes the pages of a collection.
    pub(super) fn remove(&self, id: TreeId) {
        let mut pages = self.0.lock();
        for (number, _) in pages.of_tree(id).collect::<Vec<_>>() {
            pages.remove((id, number));
        }
    }

    #[cfg(test)]
    pub(super) fn page_count(&self) -> usize {
        self.0.lock().places.len()
    }

    /// Returns the head of a copy of a collection.
    pub(super) fn copy(&self, head: &[u8]) -> anyhow::Result<Vec<u8>> {
        let mut head =
            Head::decode(&Bytes::copy_from_slice(head)).context("the temporary file is damaged")?;
        if let Some(paging) = &mut head.paging {
            let from = std::mem::replace(&mut paging.id, self.new_id());
            let mut pages = self.0.lock();
            for (number, _) in pages.of_tree(from).collect::<Vec<_>>() {
                let page = pages.read((from, number))?;
                pages.write((paging.id, number), page.as_deref())?;
            }
        }
        Ok(head.encode().into())
    }

    /// Returns the bytes of the longest page of a collection.
    pub(super) fn longest(&self, id: TreeId) -> usize {
        self.0
            .lock()
            .lens
            .range((id, 0)..=(id, u64::MAX))
            .next_back()
            .map_or(0, |((_, len), _)| *len as usize)
    }

    /// Returns the bytes of all pages that were read.
    pub(super) fn read_bytes(&self) -> u64 {
        self.0.lock().read_bytes
    }

    /// Fails if a page could not be read.
    pub(super) fn check(&self) -> anyhow::Result<()> {
        self.0.lock().failure.take().map_or(Ok(()), |error| Err(error.into()))
    }

    /// Removes all pages.
    pub(super) fn clear(&self) {
        let file = self.sibling();
        *self.0.lock() = Pages { file, ..Pages::default() };
    }
}

impl Source for Spill {
    fn page(&self, key: &Bytes) -> Result<Option<Bytes>, Stop> {
        let Some((id, Some(number))) = tree_of(key) else { return Ok(None) };
        let mut pages = self.0.lock();
        pages.read((id, number)).map_err(|error| {
            let stop = error.to_string().into();
            pages.failure.get_or_insert(error);
            stop
        })
    }
}
