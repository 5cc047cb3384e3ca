//! Reads the offered records that an heir lacks, with few disk requests for cold ones.

use super::FormerRecord;
use crate::error::ReadError;
use crate::past::Spools;
use crate::past::offer::{Listed, Offered};
use crate::past::spool::{Purpose, Walker, pays};
use crate::replicated::Store;
use crate::slots::Partition;

/// Former records since the oldest missing one, for each that is missing, up to which a spool of all pays.
const FORMER_PER_MISSING: usize = 2;

/// The records of an offer that are left to send.
#[derive(Debug)]
#[doc(hidden)]
pub struct Missing<'a> {
    partition: Partition,
    offered: &'a Offered,
    /// The next one is the last.
    left: Vec<&'a Listed>,
    purpose: Purpose,
    /// Whether the heir lacks most former records since some time, and so probably in other partitions, too.
    lacks_most: bool,
}

/// The result of [`Missing::step`].
#[derive(Debug)]
#[doc(hidden)]
pub enum MissingStep {
    /// The next records; none if all are read.
    Records(Vec<FormerRecord>),
    /// The store has read so many bytes to sort cold records ahead.
    Sorted(u64),
    /// The heir lacks a version that was offered as a present value: the offer has to be listed again.
    Outdated,
}

impl<'a> Missing<'a> {
    /// Begins with the offered versions that have these indices; `None` if the offer lacks one.
    pub fn new(partition: Partition, offered: &'a Offered, indices: &[u32]) -> Option<Self> {
        let left = indices.iter().map(|index| offered.records.get(*index as usize));
        let mut left: Vec<&Listed> = left.collect::<Option<_>>()?;
        left.sort_unstable_by_key(|listed| std::cmp::Reverse(listed.rank));
        let lacks_from_ms = left.iter().map(|listed| listed.written_ms).min().unwrap_or(0);
        let former = offered.records.iter().filter(|listed| listed.is_former_from(lacks_from_ms)).count();
        let lacks_most = left.len() * FORMER_PER_MISSING >= former;
        let purpose = Purpose::Inheritance { since_ms: offered.offer.extent.since_ms, lacks_from_ms };
        Some(Self { partition, offered, left, purpose, lacks_most })
    }

    /// Reads the next records, about `bytes_min` of them. If they are cold, it first sorts those of the
    /// `expected` partitions into a spool, and then reads about `sorted_bytes` in each call. Blocks.
    ///
    /// # Errors
    /// A record is damaged, or a merge has removed its file: then list the offer again.
    pub fn step(
        &mut self,
        (Store(core), spools): (&Store, &Spools),
        (expected, sorted_bytes): (&[Partition], u64),
        bytes_min: u64,
    ) -> Result<MissingStep, ReadError> {
        let order = self.left.last().map_or(0, |next| next.rank.order());
        let walker = Walker { purpose: self.purpose.clone(), partition: self.partition, order, expected };
        let places = self.left.iter().map(|listed| &listed.place);
        let pays = || self.lacks_most && pays(core, places, self.offered.records.len());
        if let Some(bytes) = spools.prepare(core, &walker, sorted_bytes, pays) {
            return Ok(MissingStep::Sorted(bytes));
        }
        let end = spools.end(&walker);
        let mut records = Vec::new();
        let mut bytes = 0;
        while bytes < bytes_min
            && let Some(listed) = self.left.pop_if(|it| end.is_none_or(|end| it.rank.order() < end))
        {
            let order = (&self.purpose, listed.rank.order());
            let wanted = (listed.position, !listed.rank.age);
            let spooled = spools.get((self.partition, self.offered.era), order, wanted);
            let Some(former) = listed.read(core, spooled)? else { return Ok(MissingStep::Outdated) };
            bytes += former.record.stored_bytes();
            records.push(former);
        }
        Ok(MissingStep::Records(records))
    }
}
