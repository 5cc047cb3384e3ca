//! Number and hash of the live keys of each partition of a cluster (`CASK.CHANGES` with SUM).
//!
//! The reading is not of one moment. A key that is written meanwhile may count twice, so the sum differs.

use caskade_engine::slots::{Partition, all_partitions};
use caskade_engine::{ContentSum, Version};
use parking_lot::Mutex;

use crate::client::{Addr, ClientError};
use crate::output::bar;
use crate::partitions::{Role, Source};
use crate::rounds::{Reached, Turn, read_in_rounds};
use crate::task::as_counted_task;

/// Bytes of records after which a node ends a page.
const FULL_PAGE_BYTES: u64 = 256 << 10;

/// For each partition, the sum of its changes up to a version.
#[derive(Debug)]
pub(crate) struct Sums(Mutex<Vec<(ContentSum, Version)>>);

impl Sums {
    /// Reads as much as the nodes advise to read in rounds. `what` names the task.
    pub(crate) async fn begin(
        addr: &Addr,
        what: &'static str,
        sources: &mut [Source],
    ) -> anyhow::Result<Self> {
        let sums = Self(Mutex::new(vec![Default::default(); all_partitions().len()]));
        let read = async |source: &mut Source, turn: Turn| Ok(sums.add(source, turn).await?);
        let bar = bar(what, all_partitions().len() as u64);
        let rounds = read_in_rounds((sources, Role::Primary), all_partitions().map(|it| (it, 0)), &bar, read);
        as_counted_task(addr, what, &bar, rounds).await?;
        Ok(sums)
    }

    /// Reads the rest of a partition, and returns its sum.
    pub(crate) async fn finish(
        &self,
        source: &mut Source,
        partition: Partition,
    ) -> Result<ContentSum, ClientError> {
        let mut next = Some(self.0.lock()[usize::from(partition)].1);
        while let Some(after) = next {
            next = self.add(source, Turn { partition, after, count: u64::MAX }).await?.map(|it| it.up_to);
        }
        Ok(self.0.lock()[usize::from(partition)].0)
    }

    /// Adds a page. Returns its end, unless it is the last one.
    async fn add(&self, source: &mut Source, turn: Turn) -> Result<Option<Reached>, ClientError> {
        let page = source.sum_page(turn).await?;
        let (sum, after) = &mut self.0.lock()[usize::from(turn.partition)];
        (*sum, *after) = (sum.plus(page.sum), page.up_to);
        // A page counts only the keys of clients. One that is not full has all records that were asked for.
        let records = if page.bytes < FULL_PAGE_BYTES { turn.count } else { page.sum.keys };
        Ok((!page.is_last).then_some(Reached { up_to: page.up_to, records }))
    }
}
