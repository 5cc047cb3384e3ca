//! Keeps collections of one partition at hand, in a temporary file without a name.
//!
//! A backup is read quickly only in the order of its records, and a tree is read in that of its pointers.
//! Memory holds the last bytes, the keys of the heads, and the place of each page.

use std::collections::HashMap;
use std::fs::File;
use std::io::Write as _;
use std::os::unix::fs::FileExt as _;

use anyhow::Context as _;
use bytes::Bytes;
use caskade_engine::Record;
use caskade_engine::slots::Partition;
use caskade_engine::spaces::{Space, TreeId, space_of, tree_of};
use caskade_kv::Stop;
use caskade_kv::collection::Source;

use super::super::records::Records;
use crate::clock::block_in_place;
use crate::collections::tree_id;

/// Bytes that stay in memory. Most partitions need no file.
const BUFFER_BYTES: usize = 4 << 20;
const FAILED: &str = "cannot keep the pages of a partition in a temporary file; set TMPDIR to a folder with \
                      room for them, and repeat the command";

/// Offset and length of a value.
type Place = (u64, usize);

#[derive(Default)]
pub(super) struct Spool {
    file: Option<File>,
    file_bytes: u64,
    /// The bytes after those of the file.
    buffer: Vec<u8>,
    /// The heads without their values.
    heads: Vec<(Record, Place)>,
    pages: HashMap<TreeId, HashMap<u64, Place>>,
}

impl Spool {
    /// Keeps a head.
    pub(super) fn add_head(&mut self, head: &Record) -> anyhow::Result<()> {
        let place = self.keep(head.value.as_deref().unwrap_or_default()).context(FAILED)?;
        self.heads.push((Record { key: Bytes::copy_from_slice(&head.key), value: None, ..*head }, place));
        self.pages.extend(tree_id(head).map(|id| (id, HashMap::new())));
        Ok(())
    }

    /// Keeps the pages of its heads, which are of this partition.
    pub(super) fn add_pages(&mut self, records: &dyn Records, partition: Partition) -> anyhow::Result<()> {
        if self.pages.is_empty() {
            return Ok(());
        }
        block_in_place(|| {
            records.pages(partition).try_for_each(|page| {
                page?.iter().filter(|record| space_of(&record.key) == Space::Pages).try_for_each(|record| {
                    if let Some(((id, Some(number)), value)) = tree_of(&record.key).zip(record.value.as_ref())
                        && self.pages.contains_key(&id)
                    {
                        let place = self.keep(value).context(FAILED)?;
                        self.pages.entry(id).or_default().insert(number, place);
                    }
                    Ok(())
                })
            })
        })
    }

    /// Returns the heads.
    pub(super) fn heads(&self) -> impl Iterator<Item = anyhow::Result<Record>> + Send {
        self.heads.iter().map(|(head, place)| {
            Ok(Record { value: Some(self.read(*place).context(FAILED)?), ..head.clone() })
        })
    }

    fn keep(&mut self, value: &[u8]) -> std::io::Result<Place> {
        if self.buffer.len() >= BUFFER_BYTES {
            let file = match &mut self.file {
                Some(file) => file,
                none => none.insert(tempfile::tempfile()?),
            };
            file.write_all(&self.buffer)?;
            self.file_bytes += self.buffer.len() as u64;
            self.buffer.clear();
        }
        let offset = self.file_bytes + self.buffer.len() as u64;
        self.buffer.extend_from_slice(value);
        Ok((offset, value.len()))
    }

    fn read(&self, (offset, len): Place) -> std::io::Result<Bytes> {
        match &self.file {
            Some(file) if offset < self.file_bytes => {
                let mut value = vec![0; len];
                file.read_exact_at(&mut value, offset).map(|()| value.into())
            }
            _ => Ok(Bytes::copy_from_slice(&self.buffer[(offset - self.file_bytes) as usize..][..len])),
        }
    }
}

impl Source for Spool {
    fn page(&self, key: &Bytes) -> Result<Option<Bytes>, Stop> {
        let place = tree_of(key).and_then(|(id, number)| self.pages.get(&id)?.get(&number?));
        let read = place.map(|place| self.read(*place)).transpose();
        read.map_err(|error| format!("{FAILED} ({error})").into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_are_read_back_from_file_and_buffer() {
        let mut spool = Spool::default();
        let values = Vec::from_iter((0..10).map(|number| vec![number; usize::from(number) << 18]));
        let places = Vec::from_iter(values.iter().map(|value| spool.keep(value).unwrap()));
        assert!(spool.file_bytes > 0 && spool.buffer.len() < 2 * BUFFER_BYTES);
        assert!(places.iter().zip(&values).all(|(place, value)| spool.read(*place).unwrap() == *value));
    }
}
