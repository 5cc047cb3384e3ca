//! Keeps collections of one partition at hand, in a temporary file without a name.
//!
//! A backup is read quickly only in the order of its records, and a tree is read in that of its pointers.
//! Memory holds the last bytes, the keys of the heads, and the place of each page.

use std::collections::HashMap;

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
use crate::scratch::{Extent, Scratch};

const FAILED: &str = "cannot keep the pages of a partition; make room for them, and repeat the command";

#[derive(Default)]
pub(super) struct Spool {
    file: Scratch,
    /// The heads without their values.
    heads: Vec<(Record, Extent)>,
    pages: HashMap<TreeId, HashMap<u64, Extent>>,
}

impl Spool {
    /// Keeps a head.
    pub(super) fn add_head(&mut self, head: &Record) -> anyhow::Result<()> {
        let place = self.file.put(head.value.as_deref().unwrap_or_default()).context(FAILED)?;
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
                        let place = self.file.put(value).context(FAILED)?;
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
            Ok(Record { value: Some(self.file.read(*place).context(FAILED)?.into()), ..head.clone() })
        })
    }
}

impl Source for Spool {
    fn page(&self, key: &Bytes) -> Result<Option<Bytes>, Stop> {
        let place = tree_of(key).and_then(|(id, number)| self.pages.get(&id)?.get(&number?));
        let read = place.map(|place| self.file.read(*place).map(Bytes::from)).transpose();
        read.map_err(|error| format!("{FAILED} ({error})").into())
    }
}
