//! Balances the homes, the partitions of the databases that are kept together, by a local search.
//!
//! A home only exchanges its row of the ring with that of a partition that is no home. So each node keeps its
//! shares of copies and primaries, and no more copies share a zone (docs/design/cluster.md#homes).
//!
//! A home prefers a primary that leads no other home. Then it prefers the row that adds least to the sum of
//! the nodes' squared loads, each divided by the node's weight. A move costs extra, so a small gain causes
//! none.

use std::collections::BTreeMap;
use std::sync::Arc;

use caskade_base::id::{NodeId, Partition};

use super::{Ring, RingMember};

/// Bytes that each home counts beside its own, so that empty databases are spread evenly, too.
pub(in crate::state) const BASE_BYTES: u64 = 64 << 20;
/// Upper bound of the passes in which each home chooses a row. One or two are usual.
const PASSES_MAX: usize = 8;
/// Factor that keeps the precision of a load in its division by a weight.
const SCALE: u64 = 1 << 16;

/// Returns the load of a home in MiB. The sum of all loads stays below 2^43, so no cost overflows.
fn load_of(bytes: u64) -> u64 {
    (bytes.saturating_add(BASE_BYTES) >> 20).min(u32::MAX.into())
}

/// The state of the search. Nodes are indices into `weights`.
struct Search<'a> {
    sizes: &'a BTreeMap<Partition, u64>,
    /// The rows of the new ring, and those of the previous one without the nodes that the new one lacks.
    rows: Vec<Vec<usize>>,
    before: Vec<Vec<usize>>,
    weights: Vec<u64>,
    /// For each node, the load of the homes that it leads, and of those that it holds.
    led: Vec<u64>,
    held: Vec<u64>,
}

impl Search<'_> {
    /// Applies a change to the loads of a row's nodes.
    fn count(&mut self, row: &[usize], change: impl Fn(u64) -> u64) {
        for &node in row {
            self.held[node] = change(self.held[node]);
        }
        if let Some(&first) = row.first() {
            self.led[first] = change(self.led[first]);
        }
    }

    /// Returns the cost of a row for a home that is not counted: whether it shares its primary, and its load.
    fn cost(&self, row: &[usize], home: usize, load: u64) -> (bool, u64) {
        let Some(&first) = row.first() else { return (true, u64::MAX) };
        let before = &self.before[home];
        let price = |node: usize, others: u64, stays: bool| {
            let of_move = if stays { 0 } else { load / 4 };
            (others + load / 2 + of_move) * SCALE / self.weights[node]
        };
        let of_copies: u64 =
            row.iter().map(|node| price(*node, self.held[*node], before.contains(node))).sum();
        let of_primary = price(first, self.led[first], before.first() == Some(&first));
        (self.led[first] > 0, of_copies + of_primary)
    }

    /// Returns the partition whose row is best for a home; that is the home itself if it should keep its row.
    fn partner(&self, home: usize, load: u64) -> usize {
        let rank = |other: &usize| {
            let new_copies = |row: usize| {
                self.rows[row].iter().filter(|node| !self.before[*other].contains(node)).count() as i64
            };
            let further_copies = new_copies(home) - new_copies(*other);
            (self.cost(&self.rows[*other], home, load), *other != home, further_copies)
        };
        let is_free = |other: &usize| *other == home || !self.sizes.contains_key(&(*other as Partition));
        (0..self.rows.len()).filter(is_free).min_by_key(rank).unwrap_or(home)
    }

    /// Lets the homes choose their rows, the smallest first, until none of them changes its choice.
    fn run(&mut self, may_move: impl Fn(Partition) -> bool) {
        let mut movable = Vec::new();
        for (&partition, &bytes) in self.sizes {
            let home = usize::from(partition);
            let load = load_of(bytes);
            // Until its first choice, a home counts where its data are.
            let Some(counted) = self.before.get(home).cloned() else { continue };
            self.count(&counted, |sum| sum + load);
            if may_move(partition) {
                movable.push((load, home, counted));
            }
        }
        movable.sort_unstable();
        for _ in 0..PASSES_MAX {
            let mut has_changed = false;
            for (load, home, counted) in &mut movable {
                self.count(counted, |sum| sum - *load);
                let partner = self.partner(*home, *load);
                self.rows.swap(*home, partner);
                has_changed |= *counted != self.rows[*home];
                counted.clone_from(&self.rows[*home]);
                self.count(counted, |sum| sum + *load);
            }
            if !has_changed {
                return;
            }
        }
    }
}

impl Ring {
    /// Returns this ring with balanced homes. `sizes` has the bytes of each home, and `previous` the places
    /// of their data. A home for which `may_move` is false must have one row in both rings, and keeps it.
    pub(in crate::state) fn with_homes(
        &self,
        previous: &Ring,
        members: &[RingMember],
        sizes: &BTreeMap<Partition, u64>,
        may_move: impl Fn(Partition) -> bool,
    ) -> Ring {
        if sizes.is_empty() {
            return self.clone();
        }
        let nodes = Vec::from_iter(self.nodes());
        let numbered = |row: &[NodeId]| -> Vec<usize> {
            row.iter().filter_map(|node| nodes.binary_search(node).ok()).collect()
        };
        let weights: BTreeMap<NodeId, u32> =
            members.iter().map(|member| (member.node, member.weight)).collect();
        let weight_of = |node: &NodeId| u64::from(weights.get(node).copied().unwrap_or(0).max(1));
        let mut search = Search {
            sizes,
            rows: self.iter().map(|(_, row)| numbered(row)).collect(),
            before: self.iter().map(|(partition, _)| numbered(previous.replicas(partition))).collect(),
            weights: nodes.iter().map(weight_of).collect(),
            led: vec![0; nodes.len()],
            held: vec![0; nodes.len()],
        };
        search.run(may_move);
        let named = |row: Vec<usize>| row.into_iter().map(|node| nodes[node]).collect();
        Ring { table: Arc::new(search.rows.into_iter().map(named).collect()) }
    }
}
