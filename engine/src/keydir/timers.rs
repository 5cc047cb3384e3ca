//! The timers of one partition: for each position with an expiring key, the time at which it is due.
//!
//! A timer takes 16 bytes. Timers are sorted by position, in blocks, so a write finds its key's timer without
//! knowing the former expiry, and leaves no outdated one behind. The blocks are also sorted by their earliest
//! time, so a search examines only blocks with a timer that is due, or that was changed since its last visit.
//!
//! Invariants: the first block begins at position 0, and every other one has [`BLOCK_TIMERS_MIN`] timers. No
//! timer of a block is earlier than its `earliest_ms`. A timer is *undated* while its time must be read from
//! disk: its hint had none, or one of several keys of its position has changed.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use crate::expiry;

/// Upper bound of the timers of a block. A fuller block splits.
const BLOCK_TIMERS_MAX: usize = 128;
/// Number of timers below which a block joins the one before it.
const BLOCK_TIMERS_MIN: usize = 32;
/// Timers by which the allocation of a block grows.
const GROWTH: usize = 8;
/// Upper bound of the blocks that one step of a search examines under the partition's lock.
const STEP_BLOCKS_MAX: usize = 256;
/// The time of an undated timer: it is never due.
const UNDATED: u64 = u64::MAX;

/// The time at which a position is due.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Timer {
    pub(crate) position: u64,
    /// The expiry of the record. A search shows its time on the owner's clock.
    pub(crate) due_ms: u64,
}

/// The place at which a search for due records continues. The default is its beginning.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DueCursor(Option<(u64, u64)>);

#[derive(Debug)]
struct Block {
    /// A renewal or a removal leaves it too early, until a search corrects it.
    earliest_ms: u64,
    /// Sorted by position.
    timers: Vec<Timer>,
}

impl Block {
    fn find(&self, position: u64) -> Result<usize, usize> {
        self.timers.binary_search_by_key(&position, |timer| timer.position)
    }

    fn set_earliest(&mut self, earliest_ms: u64, start: u64, by_time: &mut BTreeSet<(u64, u64)>) {
        by_time.remove(&(self.earliest_ms, start));
        by_time.insert((earliest_ms, start));
        self.earliest_ms = earliest_ms;
    }
}

fn earliest_of(timers: &[Timer], unix_ahead_ms: i64) -> u64 {
    timers.iter().map(|timer| expiry::due_ms(timer.due_ms, unix_ahead_ms)).min().unwrap_or(UNDATED)
}

/// The timers of one partition. Without timers it allocates nothing.
#[derive(Debug, Default)]
pub(crate) struct Timers {
    /// By the first position of their ranges.
    blocks: BTreeMap<u64, Block>,
    /// `earliest_ms` and first position of each block.
    by_time: BTreeSet<(u64, u64)>,
    /// For each position with several expiring keys, their number.
    shared: BTreeMap<u64, usize>,
    undated: usize,
    /// Position at which the next search for undated timers begins.
    dating_from: u64,
    /// The distance of Unix time from the owner's clock by which the blocks are sorted.
    unix_ahead_ms: i64,
}

impl Timers {
    /// Notes the change of one key. `had_expiry`: its former record had one. `expiry_ms`: that of its new
    /// record, if it has one; 0 if it is not known.
    pub(crate) fn change(&mut self, position: u64, had_expiry: bool, expiry_ms: Option<u64>) {
        let before = self.shared.remove(&position);
        let before = before.unwrap_or_else(|| usize::from(had_expiry || self.has(position)));
        let others = before - usize::from(had_expiry);
        if others > 0 {
            let keys = others + usize::from(expiry_ms.is_some());
            self.shared.extend((keys > 1).then_some((position, keys)));
            return self.set(position, UNDATED);
        }
        match expiry_ms {
            Some(0) => self.set(position, UNDATED),
            Some(expiry_ms) => self.set(position, expiry_ms.min(UNDATED - 1)),
            None => self.remove(position),
        }
    }

    /// Sets the time of a position's timer, if it has one, to the earliest expiry of its keys.
    pub(crate) fn date(&mut self, position: u64, expiry_ms: u64) {
        if self.has(position) {
            self.set(position, expiry_ms.min(UNDATED - 1));
        }
    }

    /// Returns the expiry of the one expiring key at a position; `None` if it must be read from disk.
    pub(crate) fn expiry_of(&self, position: u64) -> Option<u64> {
        let (_, block) = self.blocks.range(..=position).next_back()?;
        let due_ms = block.timers.get(block.find(position).ok()?)?.due_ms;
        // 0 is the time of a record whose header could not be read.
        (!self.shared.contains_key(&position) && (1..UNDATED - 1).contains(&due_ms)).then_some(due_ms)
    }

    /// Returns the number of the undated timers.
    pub(crate) fn undated(&self) -> usize {
        self.undated
    }

    /// Returns about `limit` positions of undated timers, or fewer. Calls go round all blocks.
    pub(crate) fn next_undated(&mut self, limit: usize) -> Vec<u64> {
        let mut found = Vec::new();
        let mut blocks = self.blocks.range(self.dating_from..);
        for (_, block) in blocks.by_ref().take(STEP_BLOCKS_MAX) {
            let undated = block.timers.iter().filter(|timer| timer.due_ms == UNDATED);
            found.extend(undated.map(|timer| timer.position));
            if found.len() >= limit {
                break;
            }
        }
        self.dating_from = blocks.next().map_or(0, |(start, _)| *start);
        found
    }

    /// Sorts the blocks again if the distance has changed, because that moves the absolute expiries.
    pub(crate) fn follow_unix_time(&mut self, ahead_ms: i64) {
        if std::mem::replace(&mut self.unix_ahead_ms, ahead_ms) != ahead_ms {
            for (&start, block) in &mut self.blocks {
                block.set_earliest(earliest_of(&block.timers, ahead_ms), start, &mut self.by_time);
            }
        }
    }

    /// Calls `show` with the timers that are due at `until_ms`, block by block, until it has shown `limit`.
    /// The first block of a search has the earliest timer. Returns the place of the next step; `None` after
    /// the last one. A search may miss the timers of blocks that change between its steps.
    pub(crate) fn step(
        &mut self,
        until_ms: u64,
        DueCursor(mut passed): DueCursor,
        limit: usize,
        mut show: impl FnMut(&Timer),
    ) -> Option<DueCursor> {
        let until_ms = until_ms.min(UNDATED - 1);
        let mut shown = 0;
        for _ in 0..STEP_BLOCKS_MAX {
            let rest = (passed.map_or(Bound::Unbounded, Bound::Excluded), Bound::Unbounded);
            let &(noted_ms, start) = self.by_time.range(rest).next().filter(|(ms, _)| *ms <= until_ms)?;
            if shown >= limit.max(1) {
                break;
            }
            let block = self.blocks.get_mut(&start)?;
            let earliest_ms = earliest_of(&block.timers, self.unix_ahead_ms);
            if earliest_ms > noted_ms {
                // If it is still due, the search meets it again at its right place.
                block.set_earliest(earliest_ms, start, &mut self.by_time);
                continue;
            }
            let timed = |it: &Timer| Timer { due_ms: expiry::due_ms(it.due_ms, self.unix_ahead_ms), ..*it };
            for timer in block.timers.iter().map(timed).filter(|timer| timer.due_ms <= until_ms) {
                show(&timer);
                shown += 1;
            }
            passed = Some((noted_ms, start));
        }
        Some(DueCursor(passed))
    }

    fn has(&self, position: u64) -> bool {
        self.blocks.range(..=position).next_back().is_some_and(|(_, block)| block.find(position).is_ok())
    }

    fn set(&mut self, position: u64, due_ms: u64) {
        self.undated += usize::from(due_ms == UNDATED);
        let Some((&start, block)) = self.blocks.range_mut(..=position).next_back() else {
            return self.add_block(0, vec![Timer { position, due_ms }]);
        };
        match block.find(position) {
            Ok(at) => {
                let former_ms = std::mem::replace(&mut block.timers[at].due_ms, due_ms);
                self.undated -= usize::from(former_ms == UNDATED);
            }
            Err(at) => {
                if block.timers.len() == block.timers.capacity() {
                    block.timers.reserve_exact(GROWTH);
                }
                block.timers.insert(at, Timer { position, due_ms });
            }
        }
        let due_ms = expiry::due_ms(due_ms, self.unix_ahead_ms);
        if block.timers.len() > BLOCK_TIMERS_MAX {
            let timers = self.take_block(start);
            self.add_block(start, timers);
        } else if due_ms < block.earliest_ms {
            block.set_earliest(due_ms, start, &mut self.by_time);
        }
    }

    fn remove(&mut self, position: u64) {
        let Some((&start, block)) = self.blocks.range_mut(..=position).next_back() else { return };
        let Ok(at) = block.find(position) else { return };
        self.undated -= usize::from(block.timers.remove(at).due_ms == UNDATED);
        let len = block.timers.len();
        if block.timers.capacity() > len + 2 * GROWTH {
            block.timers.shrink_to(len + GROWTH);
        }
        if len < BLOCK_TIMERS_MIN
            && let Some((&before, _)) = self.blocks.range(..start).next_back()
        {
            let timers = [self.take_block(before), self.take_block(start)].concat();
            self.add_block(before, timers);
        } else if len == 0 && self.blocks.len() == 1 {
            *self = Self::default();
        }
    }

    fn take_block(&mut self, start: u64) -> Vec<Timer> {
        let Some(block) = self.blocks.remove(&start) else { return Vec::new() };
        self.by_time.remove(&(block.earliest_ms, start));
        block.timers
    }

    /// Adds a block of these timers, or two if they are too many.
    fn add_block(&mut self, start: u64, mut timers: Vec<Timer>) {
        if timers.len() > BLOCK_TIMERS_MAX {
            let upper = timers.split_off(timers.len() / 2);
            self.add_block(upper[0].position, upper);
            timers.shrink_to_fit();
        }
        let earliest_ms = earliest_of(&timers, self.unix_ahead_ms);
        self.by_time.insert((earliest_ms, start));
        self.blocks.insert(start, Block { earliest_ms, timers });
    }
}

#[cfg(test)]
mod tests;
