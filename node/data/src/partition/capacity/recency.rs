//! The *ranks* of the keys of one database in one partition: the later the last use, the higher the rank.
//!
//! A word covers a range of positions with 15 cells of four bits, and a salt that maps its keys to them. Keys
//! may share a cell. Invariant: a key has at least the rank of its own last use. A *shift* frees the highest
//! rank by uniting two lower ones, and keeps the order of all others. An eviction changes no rank.

use std::cell::Cell;

/// The place of a key in the order of use, from [`OLDEST`] to [`READ`]. A cell without a use holds 0.
pub(crate) type Rank = u8;

/// The lowest rank.
pub(crate) const OLDEST: Rank = 1;
/// The rank of a write. It is lower than that of a read, so that a bulk load displaces its own keys first.
pub(crate) const WRITTEN: Rank = 14;
/// The rank of a read.
pub(crate) const READ: Rank = 15;
/// Length of an array with an element for each value of a cell.
pub(crate) const RANKS: usize = READ as usize + 1;

const CELLS: u64 = 15;
/// Place of the salt in its word.
const SALT_SHIFT: u64 = 4 * CELLS;
/// Keys of a word on average, at most. So a key takes 8 to 16 bits.
const KEYS_PER_WORD: u64 = 8;
/// Fewest words. A small cache then has almost no shared cell.
const WORDS_MIN: usize = 8;
/// Upper bound of the words of one database in one partition. Beyond it, more keys share a rank.
const RANK_WORDS_MAX: u64 = 1 << 22;

/// Returns a rank after a shift that has united `kept` with the rank above it.
pub(crate) fn shifted(rank: Rank, kept: Rank) -> Rank {
    rank - Rank::from(rank > kept)
}

/// Does the same for all cells of a word at once.
fn shifted_word(word: u64, kept: Rank) -> u64 {
    const ONES: u64 = 0x0101_0101_0101_0101;
    // Every second cell has a byte to itself, in which a higher rank carries into the fifth bit.
    let higher = |cells: u64| (((cells & (15 * ONES)) + u64::from(READ - kept) * ONES) >> 4) & ONES;
    let cells = word & ((1 << SALT_SHIFT) - 1);
    word - higher(cells) - (higher(cells >> 4) << 4)
}

/// Returns the number of a key's cell under a salt.
fn cell_of(position: u64, salt: u64) -> u64 {
    let factor = (2 * salt + 1).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    ((position.wrapping_mul(factor) >> 32) * CELLS) >> 32
}

fn rank_in(word: u64, cell: u64) -> Rank {
    ((word >> (4 * cell)) & 15) as Rank
}

/// Returns a word in which a key has at least this rank.
fn raised(word: u64, position: u64, rank: Rank) -> u64 {
    let cell = cell_of(position, word >> SALT_SHIFT);
    word + (u64::from(rank.saturating_sub(rank_in(word, cell))) << (4 * cell))
}

/// Returns what the cell of a key holds.
fn noted(word: u64, position: u64) -> Rank {
    rank_in(word, cell_of(position, word >> SALT_SHIFT))
}

/// Returns a word with only the ranks of these keys, under the salt that lets the fewest share a cell.
fn rebuilt(word: u64, positions: &[u64]) -> u64 {
    let sharing = |salt: &u64| {
        let taken = positions.iter().fold(0_u16, |taken, position| taken | (1 << cell_of(*position, *salt)));
        positions.len() - taken.count_ones() as usize
    };
    let present = word >> SALT_SHIFT;
    let salts = (present..present + 16).map(|salt| salt % 16);
    let salt = if sharing(&present) == 0 { present } else { salts.min_by_key(sharing).unwrap_or(present) };
    positions.iter().fold(salt << SALT_SHIFT, |new, position| raised(new, *position, noted(word, *position)))
}

/// The ranks of one database in several partitions.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Census {
    /// Estimated number of the keys of each rank.
    pub(crate) of_rank: [u64; RANKS],
    /// Number of all keys.
    pub(crate) keys: u64,
    /// Number of the uses since the last census.
    pub(crate) uses: u64,
    /// Whether one of the partitions was in an earlier census.
    pub(crate) is_continued: bool,
}

/// The treatment of the keys that a primary has found, and of which it has seen no use.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Unseen {
    pub(crate) rank: Rank,
    /// Reading of the monotonic clock before which they are not evicted.
    pub(crate) spared_until_ms: u64,
}

/// A number of words that is a power of two, in the order of the positions. Reads change them.
#[derive(Debug)]
pub(super) struct Ranks {
    words: Box<[Cell<u64>]>,
    /// Number of the cells with each value.
    cells: [Cell<u32>; RANKS],
    /// Number of the uses since the last census.
    uses: Cell<u64>,
    /// `None` before the first census.
    unseen: Option<Unseen>,
}

impl Default for Ranks {
    fn default() -> Self {
        let cells: [Cell<u32>; RANKS] = Default::default();
        cells[0].set(WORDS_MIN as u32 * CELLS as u32);
        Self { words: vec![Cell::new(0); WORDS_MIN].into(), cells, uses: Cell::new(0), unseen: None }
    }
}

impl Ranks {
    fn index_of(&self, position: u64) -> usize {
        (position >> (u64::BITS - self.words.len().ilog2())) as usize
    }

    fn recount(&self, from: Rank, to: Rank) {
        self.cells[usize::from(from)].update(|count| count - 1);
        self.cells[usize::from(to)].update(|count| count + 1);
    }

    /// Notes a use of a key, with the rank [`READ`] or [`WRITTEN`].
    pub(super) fn note(&self, position: u64, rank: Rank) {
        self.uses.update(|uses| uses + 1);
        let word = &self.words[self.index_of(position)];
        let former = noted(word.get(), position);
        if former < rank {
            word.set(raised(word.get(), position, rank));
            self.recount(former, rank);
        }
    }

    /// Returns the rank of a key, and whether it is too early to evict it by that rank.
    pub(super) fn of(&self, position: u64, now_ms: u64) -> (Rank, bool) {
        match (noted(self.words[self.index_of(position)].get(), position), self.unseen) {
            (0, Some(unseen)) => (unseen.rank, now_ms < unseen.spared_until_ms),
            (0, None) => (READ, true),
            (rank, _) => (rank, false),
        }
    }

    /// Rebuilds the words that lie between two positions, given all keys there; `None`: up to the end.
    ///
    /// Otherwise the cell of a hot key would collect unused keys without a bound, and keep them for ever.
    pub(super) fn separate(&self, mut positions: &[u64], (from, to): (u64, Option<u64>)) {
        let first = from.checked_sub(1).map_or(0, |before| self.index_of(before) + 1);
        let end = to.map_or(self.words.len(), |to| self.index_of(to));
        positions = &positions[positions.partition_point(|position| self.index_of(*position) < first)..];
        for (index, word) in self.words.iter().enumerate().take(end).skip(first) {
            let count = positions.iter().take_while(|position| self.index_of(**position) == index).count();
            let (own, later) = positions.split_at(count);
            positions = later;
            let new = rebuilt(word.get(), own);
            let old = word.replace(new);
            if old != new {
                (0..CELLS).for_each(|cell| self.recount(rank_in(old, cell), rank_in(new, cell)));
            }
        }
    }

    /// Unites the rank `kept` with the one above it, and lowers all higher ones.
    pub(super) fn shift(&mut self, kept: Rank) {
        self.words.iter().for_each(|word| word.update(|word| shifted_word(word, kept)));
        for rank in kept..READ {
            let count = self.cells[usize::from(rank) + 1].take();
            self.cells[usize::from(rank)].update(|own| own + count);
        }
        self.unseen.iter_mut().for_each(|unseen| unseen.rank = shifted(unseen.rank, kept));
    }

    /// Grows to the words for this number of keys, and adds them to a census. The first call adopts `unseen`.
    pub(super) fn count(&mut self, keys: u64, unseen: Unseen, census: &mut Census) {
        self.fit(keys);
        census.is_continued |= self.unseen.is_some();
        census.keys += keys;
        census.uses += self.uses.take();
        let mut without_cell = keys;
        for (sum, count) in census.of_rank.iter_mut().zip(&self.cells).skip(1) {
            *sum += u64::from(count.get());
            without_cell = without_cell.saturating_sub(count.get().into());
        }
        census.of_rank[usize::from(self.unseen.get_or_insert(unseen).rank)] += without_cell;
    }

    /// Grows by repeating each word. A key's cell depends only on the salt, so each key keeps its rank.
    fn fit(&mut self, keys: u64) {
        let len = keys.div_ceil(KEYS_PER_WORD).min(RANK_WORDS_MAX).next_power_of_two() as usize;
        let factor = len / self.words.len();
        if factor > 1 {
            self.words = (0..len).map(|index| self.words[index / factor].clone()).collect();
            self.cells.iter().for_each(|count| count.update(|count| count * factor as u32));
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const UNSEEN: Unseen = Unseen { rank: OLDEST, spared_until_ms: 10 };

    fn counted(keys: u64) -> Ranks {
        let mut ranks = Ranks::default();
        ranks.count(keys, UNSEEN, &mut Census::default());
        ranks
    }

    #[test]
    fn key_without_a_seen_use_is_spared_for_a_time() {
        let ranks = counted(1);
        assert_eq!([ranks.of(7, 9), ranks.of(7, 10)], [(OLDEST, true), (OLDEST, false)]);
        ranks.note(7, WRITTEN);
        assert_eq!(ranks.of(7, 9), (WRITTEN, false));
    }

    #[test]
    fn unused_keys_do_not_stay_in_the_cell_of_a_hot_key() {
        let mut ranks = counted(4);
        let neighbours = (1..).filter(|position| cell_of(*position, 0) == cell_of(0, 0)).take(3);
        let positions = Vec::from_iter([0].into_iter().chain(neighbours));
        for _ in OLDEST..READ {
            ranks.note(0, READ);
            ranks.separate(&positions, (0, None));
            ranks.shift(OLDEST);
        }
        let found = positions.iter().map(|position| ranks.of(*position, 0).0);
        assert_eq!(Vec::from_iter(found), [WRITTEN, OLDEST, OLDEST, OLDEST]);
    }

    proptest! {
        #[test]
        fn key_never_ranks_below_its_last_use_and_the_cells_are_counted_exactly(
            steps in proptest::collection::vec((any::<u64>(), OLDEST..WRITTEN, 0..2_000_u64), 1..60),
        ) {
            let mut ranks = counted(0);
            let mut least = std::collections::BTreeMap::new();
            for (position, kept, keys) in steps {
                ranks.note(position, READ);
                least.insert(position, READ);
                ranks.shift(kept);
                least.values_mut().for_each(|rank| *rank = shifted(*rank, kept));
                ranks.fit(keys);
                let (from, to) = (position / 2, position.checked_mul(2));
                let between = least.keys().copied().filter(|it| *it >= from && to.is_none_or(|to| *it < to));
                ranks.separate(&Vec::from_iter(between), (from, to));
            }
            for (position, rank) in least {
                prop_assert!(ranks.of(position, 0).0 >= rank);
            }
            let mut cells = [0; RANKS];
            for word in &ranks.words {
                (0..CELLS).for_each(|cell| cells[usize::from(rank_in(word.get(), cell))] += 1);
            }
            prop_assert_eq!(cells, ranks.cells.map(Cell::into_inner));
        }
    }
}
