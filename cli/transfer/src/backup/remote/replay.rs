//! Reads the segments of a backup in their order, and finds the newest record of each key.
//!
//! Later blocks have the later records of a key. So a damaged block may hide an overwrite or a deletion of
//! any earlier record of its partition: of such a partition only the records after the damage are certain.

use std::ops::Range;
use std::sync::Arc;

use anyhow::Context as _;
use caskade_engine::Record;
use caskade_engine::slots::{Partition, all_partitions};
use caskade_engine::spaces::is_internal;
use indicatif::ProgressBar;

use super::super::description::Description;
use super::super::records::{BATCH_BYTES, Pages, Records};
use super::index::Index;
use super::manifest::{Chain, Segment};
use super::objects::Objects;
use super::segment;
use crate::output::bytes_bar;

/// The records of one partition.
#[derive(Debug, Default)]
pub(super) struct Part {
    pub(super) index: Index,
    /// Index of the object and range of each block.
    blocks: Vec<(usize, Range<u64>)>,
    /// Number of its blocks before the last place where one may be lost.
    lost_after: Option<usize>,
}

/// The records of a chain.
pub(super) struct Replay {
    objects: Arc<Objects>,
    pub(super) parts: Vec<Part>,
    /// The segments that are damaged or missing.
    pub(super) damaged: Vec<Segment>,
}

impl Replay {
    /// Reads all segments, which are the `objects`. Calls `between` before each.
    pub(super) fn read(
        objects: &Arc<Objects>,
        chain: &Chain,
        mut between: impl FnMut() -> anyhow::Result<()>,
    ) -> anyhow::Result<Self> {
        let parts = all_partitions().map(|_| Part::default()).collect();
        let mut replay = Self { objects: Arc::clone(objects), parts, damaged: Vec::new() };
        let bar = bytes_bar("check", chain.segments.iter().map(|segment| segment.bytes).sum());
        for (index, segment) in chain.segments.iter().enumerate() {
            between()?;
            replay.add(index, segment, &bar)?;
        }
        bar.finish_and_clear();
        Ok(replay)
    }

    fn add(&mut self, index: usize, segment: &Segment, bar: &ProgressBar) -> anyhow::Result<()> {
        let mut is_whole = self.objects.check(index, bar)?;
        let bytes = self.objects.read(index, 0..segment.bytes)?;
        let mut end = 0;
        for block in segment::blocks(&bytes) {
            end = block.end;
            let Some((partition, records)) = bytes.get(block.clone()).and_then(segment::decode) else {
                is_whole = false;
                self.note_loss(segment);
                continue;
            };
            let part = self.parts.get_mut(usize::from(partition));
            let Some(part) = part.filter(|_| segment.partitions.0.contains(&partition)) else { continue };
            records.iter().for_each(|record| _ = part.index.add(record));
            part.blocks.push((index, block.start as u64..block.end as u64));
        }
        if (end as u64) < segment.bytes {
            self.note_loss(segment);
        }
        self.damaged.extend((!is_whole).then(|| segment.clone()));
        Ok(())
    }

    fn note_loss(&mut self, segment: &Segment) {
        for partition in &segment.partitions.0 {
            if let Some(part) = self.parts.get_mut(usize::from(*partition)) {
                part.lost_after = Some(part.blocks.len());
            }
        }
    }

    /// Returns whether the keys and versions are those of the description.
    pub(super) fn matches(&self, description: &Description) -> bool {
        let digests = self.parts.iter().map(|part| part.index.digest);
        digests.eq(description.partitions.iter().map(|state| state.digest))
            && self.parts.iter().map(|part| part.index.keys).sum::<u64>() == description.keys
    }

    /// Drops the records that a lost one may have replaced. Returns the number of live keys that are left.
    pub(super) fn keep_certain(&mut self, description: &Description) -> anyhow::Result<u64> {
        let mut keys = 0;
        for (partition, state) in all_partitions().zip(&description.partitions) {
            let Some(part) = self.parts.get_mut(usize::from(partition)) else { continue };
            if part.index.digest == state.digest {
                keys += part.index.keys;
                continue;
            }
            part.blocks.drain(..part.lost_after.unwrap_or(part.blocks.len()));
            for page in self.pages(partition) {
                keys += page?.iter().filter(|record| !is_internal(&record.key)).count() as u64;
            }
        }
        Ok(keys)
    }

    fn read_block(&self, (index, range): &(usize, Range<u64>)) -> anyhow::Result<Vec<Record>> {
        let block = segment::decode(&self.objects.read(*index, range.clone())?);
        Ok(block.context("a segment was damaged since its check; repeat the command")?.1)
    }
}

impl Records for Replay {
    fn pages(&self, partition: Partition) -> Pages<'_> {
        let Some(part) = self.parts.get(usize::from(partition)) else { return Box::new(std::iter::empty()) };
        let mut blocks = part.blocks.iter();
        Box::new(std::iter::from_fn(move || {
            let (mut page, mut bytes) = (Vec::new(), 0);
            // Dead records count too: the live ones keep their whole block in memory.
            while page.is_empty() || bytes < BATCH_BYTES {
                let Some(block) = blocks.next() else { break };
                let records = match self.read_block(block) {
                    Ok(records) => records,
                    Err(error) => return Some(Err(error)),
                };
                bytes += records.iter().map(Record::stored_bytes).sum::<u64>();
                page.extend(records.into_iter().filter(|record| part.index.is_live(record)));
            }
            (!page.is_empty()).then_some(Ok(page))
        }))
    }
}
