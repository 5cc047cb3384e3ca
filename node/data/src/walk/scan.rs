//! Pages of the cluster's keys in key-hash order (SCAN).
//!
//! Invariant: a page ends only when it has examined as many keys as were asked for, when they fill its
//! memory, or after the last key.

use std::ops::Range;

use bytes::Bytes;
use caskade_base::id::Partition;
use caskade_base::pool::READ_COPIES;
use caskade_engine::scan::{PAGE_BYTES_PER_KEY, POSITION_STEP};
use caskade_engine::slots::{PARTITIONS, all_partitions};
use caskade_engine::spaces::{Space, home_of};
use caskade_kv::collection::Kind;
use caskade_kv::{CURSOR_MAX, Failure, ScanPage};
use futures::StreamExt as _;
use futures::stream::FuturesOrdered;

use super::walker::{Reach, Walker};
use crate::message::{Answer, Listing, Request};
use crate::partition::DataBug;
use crate::peers::ask::damaged;

/// Bits of a SCAN cursor that hold the position within a partition. With the bits of the partition they are
/// 53, the precision of a double: clients in JavaScript and PHP read cursors as doubles.
const CURSOR_PLACE_BITS: u32 = 43;
/// Low bits of a position that a cursor omits: pages end at multiples of [`POSITION_STEP`].
const CURSOR_DROPPED_BITS: u32 = POSITION_STEP.trailing_zeros();
const _: () = assert!(CURSOR_PLACE_BITS + CURSOR_DROPPED_BITS == u64::BITS);
const _: () = assert!((PARTITIONS as u64) << CURSOR_PLACE_BITS == CURSOR_MAX + 1);
/// Upper bound of the partitions that one SCAN call asks at one time.
const SCAN_PARTITIONS_MAX: usize = 128;
/// Number of partitions in a row without a key after which a call looks for all vacant ones.
const VACANT_RUN: usize = 15;
/// A partition with at least this many keys predicts the sizes of the next ones.
const TYPICAL_KEYS_MIN: usize = 16;
/// A page of at least so many partitions takes them whole, and may exceed its limit by one of them.
const WHOLE_PARTITIONS_MIN: usize = 8;
/// Memory of a key in a list and in its reply, beside its text.
const KEY_BYTES: u64 = 96;
/// Memory for each key that a page asks for.
const ASKED_BYTES: u64 = KEY_BYTES + READ_COPIES * PAGE_BYTES_PER_KEY as u64;
/// Part of the pool that one page may fill.
const PAGE_PARTS: u64 = 16;

/// Returns the memory of listed keys and of their reply.
pub fn memory_of_keys(keys: &[Bytes]) -> u64 {
    keys.iter().map(|key| KEY_BYTES + READ_COPIES * key.len() as u64).sum()
}

impl Walker {
    /// Returns the memory from which on a page for so many keys takes no further one.
    pub fn memory_for(&self, limit: usize) -> u64 {
        ASKED_BYTES.saturating_mul(limit as u64).min(self.shared.pool.size() / PAGE_PARTS).max(ASKED_BYTES)
    }

    /// Returns a page of live keys in key-hash order; a cursor stays valid across failover and migration.
    ///
    /// # Errors
    /// No node serves the partition of the cursor.
    pub async fn scan(&self, cursor: u64, limit: usize) -> Result<ScanPage, Failure> {
        self.scan_of(Listing::default(), cursor, limit).await
    }

    /// Returns a page as [`Walker::scan`] does, with the stored keys of any database.
    ///
    /// # Errors
    /// No node serves the partition of the cursor.
    pub async fn scan_of(&self, listing: Listing, cursor: u64, limit: usize) -> Result<ScanPage, Failure> {
        self.scan_within((Reach::Cluster, None), listing, cursor, limit).await
    }

    /// Returns a page as [`Walker::scan_of`] does, of some partitions. `vacant`: those that it skips,
    /// ascending; without them it searches for such partitions itself.
    ///
    /// # Errors
    /// No node serves the partition of the cursor.
    pub async fn scan_within(
        &self,
        (reach, mut vacant): (Reach, Option<Vec<Partition>>),
        listing: Listing,
        cursor: u64,
        limit: usize,
    ) -> Result<ScanPage, Failure> {
        if DataBug::ListsWithoutState.is_planted() && self.shared.state().epoch == 0 {
            return Ok(ScanPage::default());
        }
        let home = listing.namespace.is_together.then(|| home_of(listing.namespace.stored));
        let partitions = home.map_or(all_partitions(), |home| home..home + 1);
        let (mut partition, mut from) = place_of(cursor).max((partitions.start, 0));
        let (mut keys, mut examined) = (Vec::new(), 0);
        let mut room = self.memory_for(limit);
        let mut vacant_run = 0;
        // Partitions that are asked at one time. They double while each has fewer keys than its share.
        let mut width = 1;
        // The keys of the last partition, if the page takes whole ones: one that exceeds its share wastes the
        // answers of all later ones.
        let mut typical: Option<usize> = None;
        while partition < partitions.end {
            if vacant.is_none() && vacant_run >= VACANT_RUN {
                vacant = Some(self.vacant(reach, partition..partitions.end, listing.namespace.stored).await);
            }
            let wanted = limit.saturating_sub(examined).min(room.div_ceil(ASKED_BYTES) as usize);
            width = typical.map_or(width, |keys| wanted.div_ceil(keys).clamp(1, SCAN_PARTITIONS_MAX));
            let asked = self.next_partitions(reach, partition..partitions.end, vacant.as_deref(), width);
            if asked.is_empty() {
                return Ok(ScanPage { next: 0, keys });
            }
            if wanted == 0 {
                break;
            }
            let share = typical.map_or(wanted.div_ceil(asked.len()), |keys| 2 * keys);
            let first = (partition, from);
            let ask =
                |asked| self.keys_page(listing, asked, if asked == first.0 { first.1 } else { 0 }, share);
            let mut pages = FuturesOrdered::from_iter(asked.iter().copied().map(ask));
            width = (2 * width).min(SCAN_PARTITIONS_MAX);
            for answered in asked {
                let Some(answer) = pages.next().await else { break };
                let (page, next) = answer?;
                // Keys of other types count as examined, so that a call ends soon although it finds none.
                examined += if next.is_some() && listing.type_flags.is_some() { share } else { page.len() };
                vacant_run = if page.is_empty() && next.is_none() { vacant_run + 1 } else { 0 };
                let is_typical = (TYPICAL_KEYS_MIN..=limit / WHOLE_PARTITIONS_MIN).contains(&page.len());
                typical = (is_typical && from == 0 && next.is_none()).then_some(page.len());
                room = room.saturating_sub(memory_of_keys(&page));
                keys.extend(page);
                (partition, from) = next.map_or((answered + 1, 0), |next| (answered, next));
                if examined >= limit || room == 0 {
                    break;
                }
                if next.is_some() {
                    // A large partition may have many pages without a live key.
                    tokio::task::yield_now().await;
                    width = 1;
                    break;
                }
            }
        }
        let next = if partition >= partitions.end { 0 } else { cursor_at(partition, from) };
        Ok(ScanPage { next, keys })
    }

    /// Returns the first `count` of these partitions that may have keys for a walk.
    fn next_partitions(
        &self,
        reach: Reach,
        among: Range<Partition>,
        vacant: Option<&[Partition]>,
        count: usize,
    ) -> Vec<Partition> {
        let vacant = vacant.unwrap_or_default();
        among.filter(|it| vacant.binary_search(it).is_err() && self.covers(reach, *it)).take(count).collect()
    }

    /// Returns the cursors of [`Walker::scan`] for a partition: the first one, and the one after the last.
    pub(crate) fn cursors_of(partition: Partition) -> (u64, u64) {
        let begin = cursor_at(partition, 0);
        (begin, begin + (1 << CURSOR_PLACE_BITS))
    }

    async fn keys_page(
        &self,
        listing: Listing,
        partition: Partition,
        from: u64,
        limit: usize,
    ) -> Result<(Vec<Bytes>, Option<u64>), Failure> {
        let limit = u32::try_from(limit).unwrap_or(u32::MAX);
        let request = match listing == Listing::default() {
            true => Request::KeysPage { partition, from, limit },
            false => Request::KeysPageOf { listing, partition, from, limit },
        };
        let partitions = [partition];
        let local = || {
            self.after_shares(&partitions, move |walker| {
                walker.local_keys_page(listing, partition, from, limit)
            })
        };
        match self.ask_primary(partition, &request, local).await? {
            Answer::Keys { keys, next } => Ok((keys, next)),
            _ => Err(self.shared.no_primary(partition, 0)),
        }
    }

    /// Returns keys of a partition from this position on, if this node serves it.
    pub(crate) fn local_keys_page(
        &self,
        listing: Listing,
        partition: Partition,
        from: u64,
        limit: u32,
    ) -> Answer {
        if !self.cells.serves(partition) {
            return self.shared.not_primary();
        }
        if self.shared.damage.is_in(partition) {
            return Answer::Failed(self.shared.damage.lost(&self.shared.state(), partition));
        }
        let type_of = |flags: u64| Kind::of(flags).map_or(0, Kind::flags);
        let has_type = |flags: u64| listing.type_flags == Some(type_of(flags));
        let has_type = listing.type_flags.map(|_| &has_type as &dyn Fn(u64) -> bool);
        let space = Space::Keys(listing.namespace.stored);
        let page =
            match self.shared.engine.space_page_by_flags(partition, space, from, limit as usize, has_type) {
                Ok(page) => page,
                Err(error) => return Answer::Failed(damaged(&error)),
            };
        let keys = self.visible(page.keys);
        // The partition may have moved, and its data been dropped, during the read.
        if self.cells.serves(partition) {
            Answer::Keys { keys, next: page.next }
        } else {
            self.shared.not_primary()
        }
    }
}

/// Returns the partition and the position of a cursor. The partition is beyond all partitions for a cursor
/// that no scan returned.
fn place_of(cursor: u64) -> (Partition, u64) {
    let partition = Partition::try_from(cursor >> CURSOR_PLACE_BITS).unwrap_or(PARTITIONS);
    (partition, cursor << (u64::BITS - CURSOR_PLACE_BITS))
}

/// Returns the cursor of this position, a multiple of [`POSITION_STEP`].
fn cursor_at(partition: Partition, position: u64) -> u64 {
    u64::from(partition) << CURSOR_PLACE_BITS | position >> CURSOR_DROPPED_BITS
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn cursors_that_no_scan_returned_are_after_all_keys() {
        assert_eq!(place_of(0), (0, 0));
        for cursor in [CURSOR_MAX + 1, 1 << 60, u64::MAX] {
            assert_eq!(place_of(cursor).0.min(PARTITIONS), PARTITIONS, "{cursor}");
        }
    }

    proptest! {
        #[test]
        fn cursors_are_exact_in_a_double_and_lead_back(partition in 0..PARTITIONS, step in 0..1_u64 << 43) {
            let position = step * POSITION_STEP;
            let cursor = cursor_at(partition, position);
            prop_assert!(cursor <= CURSOR_MAX && cursor as f64 as u64 == cursor);
            prop_assert_eq!(place_of(cursor), (partition, position));
            let (begin, end) = Walker::cursors_of(partition);
            prop_assert!((begin..end).contains(&cursor));
        }
    }
}
