//! The records of a partition that are newer than a version, in the order of their versions.
//!
//! A reader that applies page after page, and begins each after the end of the last one, has the same live
//! keys and versions as the partition at the end of the last page. This holds as long as no merge has dropped
//! a tombstone that the reader had not received yet; see
//! [`Store::collected`](crate::replicated::Store::collected).

use crate::cold::ReadAhead;
use crate::core::Core;
use crate::data_file::Stored;
use crate::error::ReadError;
use crate::keydir::Following;
use crate::record::{Record, Version};
use crate::slots::Partition;

/// A page of changes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Changes {
    /// The records, tombstones included, in the order of their versions.
    pub records: Vec<Record>,
    /// Version up to which these are all changes.
    pub up_to: Version,
    /// Whether there are newer ones.
    pub more: bool,
}

/// Returns the published records of a partition with a higher version than `after`: at least `bytes_min`
/// bytes of them, if there are as many. Leaves out a record that is replaced meanwhile: the next one of its
/// key has a higher version.
pub(crate) fn changes(
    core: &Core,
    partition: Partition,
    after: Version,
    bytes_min: u64,
) -> Result<Changes, ReadError> {
    page(core, partition, after, bytes_min, Err)
}

/// Returns a page like [`changes`] without the records that cannot be read, and their number.
pub(crate) fn readable_changes(
    core: &Core,
    partition: Partition,
    after: Version,
    bytes_min: u64,
) -> (Changes, u64) {
    let mut unreadable = 0;
    let count = |_| {
        unreadable += 1;
        Ok::<(), !>(())
    };
    let Ok(page) = page(core, partition, after, bytes_min, count);
    (page, unreadable)
}

/// Returns a page like [`changes`] of at most `count_max` records, in bounded time: it may have fewer bytes.
/// `None`: a search must find the next entries first.
pub(crate) fn found_changes(
    core: &Core,
    partition: Partition,
    after: Version,
    bytes_min: u64,
    count_max: usize,
) -> Result<Option<Changes>, ReadError> {
    let Some(following) = core.keydir.following(partition, after, count_max) else { return Ok(None) };
    let mut page = Page::new(after, bytes_min, count_max);
    page.read(core, partition, following, Err)?;
    Ok(Some(page.changes))
}

fn page<E>(
    core: &Core,
    partition: Partition,
    after: Version,
    bytes_min: u64,
    mut on_unreadable: impl FnMut(ReadError) -> Result<(), E>,
) -> Result<Changes, E> {
    let mut page = Page::new(after, bytes_min, usize::MAX);
    loop {
        let following = core.keydir.search_following(partition, page.changes.up_to, usize::MAX);
        page.read(core, partition, following, &mut on_unreadable)?;
        if !page.changes.more || page.is_full() {
            return Ok(page.changes);
        }
    }
}

/// A page that is being read.
struct Page {
    changes: Changes,
    /// Bytes of records that it still takes.
    bytes_left: u64,
    count_max: usize,
}

impl Page {
    fn new(after: Version, bytes_min: u64, count_max: usize) -> Self {
        Self { changes: Changes { up_to: after, ..Changes::default() }, bytes_left: bytes_min, count_max }
    }

    fn is_full(&self) -> bool {
        self.bytes_left == 0 || self.changes.records.len() >= self.count_max
    }

    /// Adds the records of the entries that follow the page's end, until it is full.
    fn read<E>(
        &mut self,
        core: &Core,
        partition: Partition,
        Following { entries, continues_after }: Following,
        mut on_unreadable: impl FnMut(ReadError) -> Result<(), E>,
    ) -> Result<(), E> {
        let after = self.changes.up_to;
        let places = entries.iter().take(self.count_max).map(|(_, position)| (partition, *position));
        let mut ahead = ReadAhead::of_changes(core, places);
        for &(version, position) in &entries {
            // The next page begins after a version, so records of one version stay together.
            if self.is_full() && version > self.changes.up_to {
                self.changes.more = true;
                return Ok(());
            }
            let found =
                ahead.read((partition, position), self.bytes_left, |entry| entry.version() == version);
            match found.map(|found| found.into_iter().next().map(Stored::into_record)) {
                Ok(Some(record)) => {
                    self.bytes_left = self.bytes_left.saturating_sub(record.stored_bytes());
                    self.changes.records.push(record);
                }
                Ok(None) => {}
                Err(error) => on_unreadable(error)?,
            }
            self.changes.up_to = version;
        }
        self.changes.more = continues_after.is_some();
        self.changes.up_to = continues_after.unwrap_or(self.changes.up_to);
        core.keydir.drop_read_runs(partition, after, continues_after.unwrap_or(Version::MAX));
        Ok(())
    }
}
