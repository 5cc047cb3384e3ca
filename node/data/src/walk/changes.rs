//! Records of a partition that are newer than a version: for backups and for other readers that continue
//! where they stopped.
//!
//! A reader asks with the version up to which it has everything, until it receives a digest. Then it has the
//! partition as it was at one moment: every acknowledged write up to there, and nothing else. Invariant: a
//! page with a digest is of one moment: no write was published while it was read, or it was read under the
//! partition's lock. Each page names the *horizon*, by which a reader detects that it has missed deletions
//! (docs/design/tools.md#the-change-feed).

use std::time::Duration;

use caskade_base::id::Partition;
use caskade_engine::ReadError;
use caskade_engine::cold::{Portion, if_cached};
use caskade_engine::replicated::Changes;
use caskade_kv::Failure;
use tokio::time::Instant;

use super::walker::Walker;
use crate::message::{Answer, ChangesQuery, NewRecords, Request};
use crate::partition::version;
use crate::peers::ask::damaged;

/// Bytes of records after which a page ends.
const PAGE_BYTES: u64 = 256 << 10;
/// Longest wait for a change at one primary. The entry node then asks again, because the primary may have
/// changed.
const WAIT_STEP_MS: u64 = 500;

impl Walker {
    /// Returns new records of a partition, from its primary.
    ///
    /// # Errors
    /// No node serves the partition, or a record is damaged.
    pub async fn changes(&self, mut query: ChangesQuery) -> Result<NewRecords, Failure> {
        let (partition, deadline) = (query.partition, Instant::now() + Duration::from_millis(query.wait_ms));
        loop {
            let left_ms = deadline.saturating_duration_since(Instant::now()).as_micros().div_ceil(1000);
            query.wait_ms = (left_ms as u64).min(self.shared.live.request_timeout_ms() / 2);
            self.wait_for_change(query).await;
            let answer =
                self.ask_primary(partition, &Request::Changes(query), || self.local_changes(query)).await?;
            let Answer::Changes(page) = answer else { return Err(self.shared.no_primary(partition, 0)) };
            if query.after.is_some_and(|after| page.up_to > after) || Instant::now() >= deadline {
                return Ok(page);
            }
            query.after = Some(page.up_to);
        }
    }

    /// Waits until the partition has something new for the reader, at most for [`WAIT_STEP_MS`]. Returns at
    /// once unless this node serves the partition.
    pub(crate) async fn wait_for_change(&self, ChangesQuery { partition, after, wait_ms, .. }: ChangesQuery) {
        // Created before the check, so that it receives a publication that follows the check.
        let published = self.cells.cell(partition).published.notified();
        if wait_ms > 0 && Some(self.newest_version(partition)) <= after && self.cells.serves(partition) {
            let _ = tokio::time::timeout(Duration::from_millis(wait_ms.min(WAIT_STEP_MS)), published).await;
        }
    }

    /// Returns records of this node's own copy of a partition, or `None` if that is not in-sync or has a
    /// damaged one. A record may be among them that the primary has not published yet: the primary's digest
    /// shows it.
    ///
    /// # Errors
    /// No file descriptor is left.
    pub async fn changes_of_copy(&self, query: ChangesQuery) -> Result<Option<NewRecords>, Failure> {
        let (shared, partition) = (&self.shared, query.partition);
        let is_whole = || {
            shared.state().partition(partition).is_some_and(|entry| entry.is_in_sync(shared.node))
                && !shared.damage.is_in(partition)
        };
        match self.page(query, is_whole).await {
            // The read has flagged the file for the scrubber, and the primary answers meanwhile.
            Err(error) if !error.is_no_descriptor() => Ok(None),
            page => page.map_err(|error| damaged(&error)),
        }
    }

    /// Reads the next round of a reader of many partitions from this node's copies into memory, and returns
    /// the part of each partition; `None` if the store fits into the page cache.
    pub async fn next_round(&self, asked: Vec<(Partition, u64)>) -> Option<Vec<Portion>> {
        let engine = self.shared.engine.clone();
        engine.exceeds_cache().then_some(())?;
        self.shared.readers.run(move || engine.next_round(&asked)).await
    }

    /// Returns new records, if this node serves the partition.
    pub(crate) async fn local_changes(&self, query: ChangesQuery) -> Answer {
        let partition = query.partition;
        if let Err(answer) = self.wait_for_shares(&[partition]).await {
            return answer;
        }
        // A role begins a moment before its committed state is visible, and the horizon is of that state.
        let term = self.shared.state().partition(partition).map_or(0, |entry| entry.term);
        let serves = || self.cells.serves(partition) && self.cells.is_primary_in(partition, term);
        if !serves() {
            return self.shared.not_primary();
        }
        if self.shared.damage.is_in(partition) {
            return Answer::Failed(self.shared.damage.lost(&self.shared.state(), partition));
        }
        match self.page(query, &serves).await {
            // The partition may have moved, and its data been dropped, during the read.
            Ok(Some(page)) if serves() => Answer::Changes(page),
            Ok(_) => self.shared.not_primary(),
            Err(error) => Answer::Failed(damaged(&error)),
        }
    }

    /// Returns the version that a reader of this node's copy reaches when it has read all changes.
    pub fn newest_version(&self, partition: Partition) -> u64 {
        self.shared.engine.partition_stats(partition).highest_version.max(self.horizon(partition))
    }

    /// Returns the horizon of the feed. A reassembly that takes strays back loses no write, so only readers
    /// need to know of it: it gives keys new versions below those that they may have passed.
    fn horizon(&self, partition: Partition) -> u64 {
        let gap = self.shared.view.load().feed_gaps.get(&partition).map_or(0, |term| version(*term, 0));
        self.shared.horizon(partition).max(gap)
    }

    /// Returns a page of this node's copy; `None` as soon as `may_read` returns false.
    async fn page(
        &self,
        query: ChangesQuery,
        may_read: impl Fn() -> bool,
    ) -> Result<Option<NewRecords>, ReadError> {
        let (engine, partition) = (&self.shared.engine, query.partition);
        while may_read() {
            match self.step(move |walker| walker.read(query)).await? {
                // The copy may have been dropped while a reader waited for the disk.
                Some(_) if !may_read() => {}
                Some(page) if page.horizon == self.horizon(partition) => return Ok(Some(page)),
                // A merge has collected tombstones during the read.
                Some(_) => {}
                None => {
                    let mut search = engine.begin_search(partition, query.after.unwrap_or(u64::MAX));
                    while let Some(unfinished) = engine.continue_search(search) {
                        search = unfinished;
                        tokio::task::yield_now().await;
                    }
                }
            }
        }
        Ok(None)
    }

    /// Reads a page in bounded time; `None`: a search must find the next changes first.
    fn read(
        &self,
        ChangesQuery { partition, after, count, .. }: ChangesQuery,
    ) -> Result<Option<NewRecords>, ReadError> {
        let (engine, horizon) = (&self.shared.engine, self.horizon(partition));
        let before = engine.partition_stats(partition);
        let changes =
            || engine.found_changes(partition, after.unwrap_or(u64::MAX), PAGE_BYTES, count.get() as usize);
        let Some(mut page) = changes()? else { return Ok(None) };
        if page.more {
            return Ok(Some(NewRecords { records: page.records, up_to: page.up_to, digest: None, horizon }));
        }
        self.cells.with_role(partition, |_| {
            let mut stats = engine.partition_stats(partition);
            if (stats.digest, stats.highest_version) != (before.digest, before.highest_version) {
                // Something was published meanwhile. If another read needs the disk or a search, the
                // reader's next page has the rest.
                page = if_cached(changes).transpose()?.flatten().unwrap_or(Changes { more: true, ..page });
                stats = engine.partition_stats(partition);
            }
            let digest = (!page.more).then_some(stats.digest);
            let up_to = if page.more { page.up_to } else { stats.highest_version.max(horizon) };
            Ok(Some(NewRecords { records: page.records, up_to, digest, horizon }))
        })
    }
}
