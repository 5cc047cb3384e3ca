//! The hottest keys of the partitions that this node is primary of.
//!
//! One operation in [`SAMPLED_ONE_IN`], at random, is counted in a table of fixed size ("Space-Saving",
//! Metwally et al. 2005: a new key takes the place of the lightest one and inherits its weight as a possible
//! error). Counts fade by half in [`HALF_LIFE_MS`]: a later sample weighs more, so that no former one is
//! touched ("forward decay", Cormode et al. 2009). Invariant: an operation never waits here. A sample that
//! finds the table in use is dropped.

use std::cell::Cell;

use bytes::Bytes;
use caskade_api::sorting::IndexSort;
use caskade_api::{HotKey, HotKeys};
use caskade_base::databases::Numbering;
use caskade_base::host::Host;
use caskade_base::id::Partition;
use caskade_engine::slots::PARTITIONS;
use caskade_engine::spaces::is_internal;
use caskade_kv::{Action, Operation, Transaction};
use parking_lot::Mutex;

/// Operations of which one is counted, on average.
const SAMPLED_ONE_IN: u32 = 128;
/// Upper bound of the keys in the table: it has every key with more than a 64th of the operations. A new key
/// replaces the coldest.
const HOT_KEYS_MAX: usize = 64;
/// Upper bound of the counted bytes of a key: keys that begin with the same bytes count as one.
const HOT_KEY_BYTES_MAX: usize = 1024;
/// Time in which a count fades by half.
const HALF_LIFE_MS: u64 = 10_000;
/// Half-lives after which all weights are scaled down, long before they exceed the range of a double.
const SCALED_AFTER: f64 = 64.0;

thread_local! {
    static SAMPLER: Cell<Sampler> = const { Cell::new(Sampler { left: 1, random: 0x9e37_79b9 }) };
}

/// Selects the operations of one thread that are counted. Regular steps would always meet the same key of a
/// client that repeats a sequence.
#[derive(Clone, Copy)]
struct Sampler {
    /// Operations up to the next counted one.
    left: u32,
    /// State of the generator (xorshift, Marsaglia 2003).
    random: u32,
}

impl Sampler {
    fn selects(&mut self) -> bool {
        self.left -= 1;
        if self.left > 0 {
            return false;
        }
        self.random ^= self.random << 13;
        self.random ^= self.random >> 17;
        self.random ^= self.random << 5;
        self.left = 1 + self.random % (2 * SAMPLED_ONE_IN - 1);
        true
    }
}

/// Counts operations by key.
#[derive(Debug, Default)]
pub(crate) struct Heat(Mutex<Table>);

impl Heat {
    /// Counts an operation on a key if it is selected. Never blocks.
    pub(crate) fn note(&self, partition: Partition, key: &[u8], host: &Host) {
        if self.selects() {
            self.add_sample(partition, key, host);
        }
    }

    /// Counts an operation on each key that it uses; of a transaction, each step. The entry node counts the
    /// transactions that it evaluates.
    pub(crate) fn note_operation(&self, partition: Partition, operation: &Operation, host: &Host) {
        let note = |key: &Bytes| {
            if self.selects() && !is_internal(key) {
                self.add_sample(partition, key, host);
            }
        };
        let note_steps = |transaction: &Transaction| {
            transaction.steps.iter().for_each(|step| step.few_keys().into_iter().for_each(note));
        };
        match &operation.action {
            Action::TwoPhase(..) | Action::Pages(_) | Action::Evaluated(_) => {}
            Action::Once(once) => once.transaction().into_iter().for_each(note_steps),
            Action::Transaction(transaction) if !transaction.steps.is_empty() => note_steps(transaction),
            _ => note(&operation.key),
        }
    }

    /// Returns whether the next operation of this thread is counted.
    #[inline]
    pub(crate) fn selects(&self) -> bool {
        let mut sampler = SAMPLER.get();
        let selected = sampler.selects();
        SAMPLER.set(sampler);
        selected
    }

    /// Counts a selected operation. Never blocks.
    pub(crate) fn add_sample(&self, partition: Partition, key: &[u8], host: &Host) {
        if let Some(mut table) = self.0.try_lock() {
            table.add(partition, key, host.monotonic_ms());
        }
    }

    /// Returns an estimate of the operations per second on each partition, by its number.
    pub(crate) fn by_partition(&self, host: &Host) -> Vec<f64> {
        self.0.lock().by_partition(host.monotonic_ms())
    }

    /// Returns at most `count` keys, the hottest first.
    pub(crate) fn hottest(&self, count: usize, numbering: &Numbering, host: &Host) -> HotKeys {
        self.0.lock().hottest(count, numbering, host.monotonic_ms())
    }
}

/// Weights of keys. A sample weighs 1 at `origin_ms`, and twice as much after each half-life.
#[derive(Debug, Default)]
struct Table {
    origin_ms: u64,
    total: f64,
    /// Weights of the partitions, by number; empty before the first sample.
    partitions: Vec<f64>,
    keys: Vec<Counted>,
}

#[derive(Debug)]
struct Counted {
    partition: Partition,
    key: Box<[u8]>,
    weight: f64,
    /// Part of the weight that may be of former keys in this place.
    error: f64,
}

impl Table {
    fn add(&mut self, partition: Partition, key: &[u8], now_ms: u64) {
        let key = key.get(..HOT_KEY_BYTES_MAX).unwrap_or(key);
        self.scale(now_ms);
        let sample = self.weight_at(now_ms);
        self.total += sample;
        self.partitions.resize(usize::from(PARTITIONS), 0.0);
        if let Some(weight) = self.partitions.get_mut(usize::from(partition)) {
            *weight += sample;
        }
        let is_known = |known: &&mut Counted| known.partition == partition && *known.key == *key;
        if let Some(known) = self.keys.iter_mut().find(is_known) {
            known.weight += sample;
            return;
        }
        let new = |error| Counted { partition, key: key.into(), weight: error + sample, error };
        if self.keys.len() < HOT_KEYS_MAX {
            return self.keys.push(new(0.0));
        }
        if let Some(lightest) = self.keys.iter_mut().min_by(|a, b| a.weight.total_cmp(&b.weight)) {
            *lightest = new(lightest.weight);
        }
    }

    fn half_lives(&self, now_ms: u64) -> f64 {
        now_ms.saturating_sub(self.origin_ms) as f64 / HALF_LIFE_MS as f64
    }

    /// Returns the weight of a sample at this time.
    fn weight_at(&self, now_ms: u64) -> f64 {
        self.half_lives(now_ms).exp2()
    }

    fn scale(&mut self, now_ms: u64) {
        let half_lives = self.half_lives(now_ms);
        if half_lives > SCALED_AFTER {
            let factor = (-half_lives).exp2();
            self.total *= factor;
            self.partitions.iter_mut().for_each(|weight| *weight *= factor);
            for Counted { weight, error, .. } in &mut self.keys {
                (*weight, *error) = (*weight * factor, *error * factor);
            }
            self.origin_ms = now_ms;
        }
    }

    /// Returns the operations per second that a weight of 1 stands for.
    fn rate(&mut self, now_ms: u64) -> f64 {
        self.scale(now_ms);
        // Of a steady rate, samples of `HALF_LIFE_MS / ln 2` are in the sum.
        let window_s = HALF_LIFE_MS as f64 / 1000.0 / std::f64::consts::LN_2;
        f64::from(SAMPLED_ONE_IN) / window_s / self.weight_at(now_ms)
    }

    fn by_partition(&mut self, now_ms: u64) -> Vec<f64> {
        let rate = self.rate(now_ms);
        self.partitions.iter().map(|weight| weight * rate).collect()
    }

    fn hottest(&mut self, count: usize, numbering: &Numbering, now_ms: u64) -> HotKeys {
        let rate = self.rate(now_ms);
        let row = |counted: &Counted| {
            let (database, name) = numbering.place_of(&counted.key)?;
            let (key, ops_per_s) = (name.escape_ascii().to_string(), (counted.weight - counted.error) * rate);
            Some(HotKey { key, partition: counted.partition, ops_per_s, database })
        };
        let mut keys: Vec<HotKey> = self.keys.iter().filter_map(row).collect();
        keys.index_sort_by(|a, b| b.ops_per_s.total_cmp(&a.ops_per_s).then_with(|| a.key.cmp(&b.key)));
        keys.truncate(count);
        HotKeys { ops_per_s: self.total * rate, keys }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Counts operations for a minute: 900 a second on one key, 100 a second on as many others.
    fn heated(table: &mut Table, from_ms: u64) {
        let mut sampler = Sampler { left: 1, random: 7 };
        for number in 0..60_000_u64 {
            if sampler.selects() {
                let key = if number % 10 == 0 { format!("cold:{number}") } else { "hot".to_owned() };
                table.add(5, key.as_bytes(), from_ms + number);
            }
        }
    }

    #[test]
    fn a_hot_key_is_first_with_its_rate_and_fades_when_it_cools() {
        let mut table = Table::default();
        // The second round needs a new origin.
        for from_ms in [1_000_000, 1_000_000 + HALF_LIFE_MS * 100] {
            heated(&mut table, from_ms);
            let end_ms = from_ms + 60_000;
            let found = table.hottest(3, &Numbering::default(), end_ms);
            let first = &found.keys[0];
            assert_eq!((first.key.as_str(), first.partition, found.keys.len()), ("hot", 5, 3));
            assert!((600.0..1200.0).contains(&first.ops_per_s), "{found:?}");
            assert!((700.0..1300.0).contains(&found.ops_per_s), "{found:?}");
            let by_partition = table.by_partition(end_ms);
            assert!((by_partition[5] - found.ops_per_s).abs() < 1.0 && by_partition[6] == 0.0);
            let later =
                table.hottest(1, &Numbering::default(), end_ms + HALF_LIFE_MS).keys.remove(0).ops_per_s;
            assert!((later * 2.0 - first.ops_per_s).abs() < 1.0, "{later}");
        }
    }

    #[test]
    fn a_key_that_comes_late_is_found_among_many_and_the_table_stays_small() {
        let mut table = Table::default();
        for number in 0..20_000_u32 {
            table.add(1, &number.to_le_bytes(), 0);
            if number > 10_000 && number % 20 == 0 {
                table.add(2, &[b'x'; HOT_KEY_BYTES_MAX + 9], 0);
            }
        }
        assert_eq!(table.keys.len(), HOT_KEYS_MAX);
        let found = table.hottest(1, &Numbering::default(), 0);
        assert_eq!((found.keys[0].partition, found.keys[0].key.len()), (2, HOT_KEY_BYTES_MAX));
    }

    #[test]
    fn one_operation_in_a_hundred_and_twenty_eight_is_selected_at_no_fixed_distance() {
        let mut sampler = Sampler { left: 1, random: 1 };
        let selected: Vec<u32> = (0..1_000_000).filter(|_| sampler.selects()).collect();
        let expected = 1_000_000 / SAMPLED_ONE_IN as usize;
        assert!(selected.len().abs_diff(expected) < expected / 20, "{}", selected.len());
        let distances: std::collections::BTreeSet<u32> =
            selected.windows(2).map(|pair| pair[1] - pair[0]).collect();
        assert!(distances.len() > 200, "{}", distances.len());
    }
}
