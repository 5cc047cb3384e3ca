//! Divides the room and the excess of one database among the nodes. Pure: reports in, grants out.
//!
//! Invariants: each partition counts once, with its last report. The allowances of a round fit below the
//! *ceiling*, and are at most a *step* together. Nodes may still use those of the round before, and may die
//! with unreported writes. So the database stays within its ceiling and two steps.

use std::collections::{BTreeMap, BTreeSet};

use caskade_api::capacity::Policy;
use caskade_base::id::{NodeId, Partition};
use caskade_base::mutation::{Mutation, planted};
use caskade_engine::slots::all_partitions;
use caskade_engine::spaces::Database;
use caskade_kv::shrunk;

use super::message::{Grant, Holding, Report};
use crate::shared::{Fill, Limit, Total};

/// The ceiling of a database that evicts, in percent of its limit. That of any other is the limit.
const CEILING_PERCENT: u64 = 104;
/// A step, in percent of the limit.
const STEP_PERCENT: u64 = 3;
/// An eviction also frees a hundredth of the limit, but at most these bytes, so that its writes are not tiny.
const SLACK_BYTES_MAX: u64 = 1 << 20;
/// Size below which no cache shrinks for the memory of its nodes, so that it still takes writes.
const SHRUNK_BYTES_MIN: u64 = 4 << 20;
/// Upper bound of the tombstones that the partitions of one primary gain while they lack a copy. Beyond it,
/// no node evicts.
// docs/limits.md#collections-and-databases: Keys that one node evicts or deletes while another node is
// missing | eviction pauses; a cache at its limit answers `TRYAGAIN`
const HELD_TOMBSTONES_MAX: u64 = 4 << 20;

/// Returns `amount * part / whole`, rounded up; 0 if the whole is 0.
pub(super) fn share(amount: u64, part: u64, whole: u64) -> u64 {
    let exact = (u128::from(amount) * u128::from(part)).div_ceil(u128::from(whole.max(1)));
    u64::try_from(exact).unwrap_or(u64::MAX)
}

fn sum(numbers: impl Iterator<Item = u64>) -> u64 {
    numbers.fold(0, u64::saturating_add)
}

/// Returns the bytes that a database with this limit may have while it evicts.
pub(super) fn ceiling_of(limit: Limit) -> u64 {
    share(limit.bytes, CEILING_PERCENT, 100)
}

/// Returns the limit of a database with these bytes, and these evictable ones, while a node has this surplus
/// of records. The surplus shrinks with each eviction, so the rounds need not know the database's part of it.
fn within_memory(limit: Limit, (bytes, evictable): (u64, u64), surplus_ppm: u64) -> Limit {
    if surplus_ppm == 0 || limit.policy == Policy::NoEviction || evictable == 0 {
        return limit;
    }
    let fitting = bytes.saturating_sub(share(evictable, surplus_ppm, 1_000_000));
    Limit { bytes: limit.bytes.min(fitting.max(SHRUNK_BYTES_MIN)), ..limit }
}

/// Returns the weight of each node in the division of an excess: its evictable bytes, or 0 if its next
/// victims are closer in age to the youngest than to the oldest. So no node evicts hot keys while another has
/// cold ones, and yet several nodes evict at a time.
fn weights(holdings: &[(NodeId, &Report, &Holding)]) -> Vec<u64> {
    let able = holdings.iter().filter(|(.., holding)| holding.evictable > 0);
    let times = able.filter_map(|(_, report, holding)| report.idle_ms(holding));
    let middle_ms = times.clone().min().unwrap_or(0).midpoint(times.max().unwrap_or(0));
    let weight = |(_, report, holding): &(NodeId, &Report, &Holding)| match report.idle_ms(holding) {
        Some(idle_ms) if idle_ms < middle_ms => 0,
        _ => holding.evictable,
    };
    holdings.iter().map(weight).collect()
}

/// The coordinator's knowledge of one database.
#[derive(Debug, Default)]
pub(super) struct Budget {
    /// The bytes by partition; empty before the first round.
    bytes: Vec<u64>,
    /// The partitions that it has never counted wholly.
    uncounted: BTreeSet<Partition>,
    /// Their bytes together, by the last count of the former coordinator.
    inherited: u64,
    evicted_keys: BTreeMap<NodeId, u64>,
}

impl Budget {
    /// Takes the reports of a round, and returns the grants for their nodes.
    pub(super) fn decide(
        &mut self,
        (database, limit): (Database, Limit),
        reports: &BTreeMap<NodeId, Report>,
    ) -> Vec<(NodeId, Grant)> {
        let holdings =
            reports.iter().filter_map(|(node, it)| Some((*node, it, it.databases.get(&database)?)));
        let holdings = Vec::from_iter(holdings);
        self.note(&holdings);
        let of_all = |figure: fn(&Holding) -> u64| sum(holdings.iter().map(|(.., it)| figure(it)));
        let bytes = self.total();
        let evictable = of_all(|it| it.evictable);
        let staying = bytes.saturating_sub(of_all(|it| it.leaving));
        let surplus_ppm = holdings.iter().map(|(_, report, it)| report.surplus_ppm(it)).max().unwrap_or(0);
        let limit = within_memory(limit, (bytes, evictable), surplus_ppm);
        let is_paused = reports.values().any(|it| it.held_tombstones > shrunk(HELD_TOMBSTONES_MAX))
            && !planted(Mutation::EndlessTombstones);
        let at_limit = match limit.policy {
            Policy::NoEviction => Fill::Full,
            Policy::VolatileLru if evictable == 0 => Fill::Full,
            _ if is_paused => Fill::Paused,
            _ => Fill::Open,
        };
        let (evicts, percent) = (at_limit == Fill::Open, |percent| share(limit.bytes, percent, 100));
        let ceiling = if evicts { ceiling_of(limit) } else { limit.bytes };
        let room = ceiling.saturating_sub(bytes).min(percent(STEP_PERCENT));
        let excess = match staying.saturating_sub(limit.bytes) {
            over @ 1.. if evicts => over.saturating_add(percent(1).min(SLACK_BYTES_MAX)),
            _ => 0,
        };
        let fill = if staying < limit.bytes { Fill::Open } else { at_limit };
        let total = Total { bytes, evicted_keys: sum(self.evicted_keys.values().copied()), fill };
        // Half of the room follows the writes, which hash tags may send to one node.
        let taken = of_all(|it| it.taken);
        let by_demand = if taken > 0 { room / 2 } else { 0 };
        let equal = share(room - by_demand, 1, holdings.len() as u64);
        let weights = weights(&holdings);
        let all_weights = sum(weights.iter().copied());
        let grant = |holding: &Holding, weight: u64| Grant {
            total,
            allowance: equal + share(by_demand, holding.taken, taken),
            excess: share(excess, weight, all_weights),
        };
        holdings
            .iter()
            .zip(weights)
            .map(|((node, _, holding), weight)| (*node, grant(holding, weight)))
            .collect()
    }

    fn note(&mut self, holdings: &[(NodeId, &Report, &Holding)]) {
        if self.bytes.is_empty() {
            // The former coordinator has probably died, and its partitions have no primary yet.
            self.bytes = vec![0; all_partitions().len()];
            self.uncounted = all_partitions().collect();
            self.inherited = holdings.iter().map(|(.., it)| it.known_total).max().unwrap_or(0);
        }
        for (node, report, holding) in holdings {
            self.evicted_keys.insert(*node, holding.evicted_keys);
            for (&(partition, is_partial), &bytes) in report.partitions.iter().zip(&holding.bytes) {
                let Some(known) = self.bytes.get_mut(usize::from(partition)) else { continue };
                *known = if is_partial { bytes.max(*known) } else { bytes };
                if !is_partial && self.uncounted.remove(&partition) {
                    self.inherited = self.inherited.saturating_sub(bytes);
                }
            }
        }
    }

    /// Returns the bytes of the database. The last uncounted partition may have all the inherited ones.
    fn total(&self) -> u64 {
        let partial = sum(self.uncounted.iter().map(|partition| self.bytes[usize::from(*partition)]));
        let unseen = if self.uncounted.is_empty() { 0 } else { self.inherited.saturating_sub(partial) };
        sum(self.bytes.iter().copied().chain([unseen]))
    }
}

#[cfg(test)]
mod tests {
    use std::ops::Range;

    use super::*;

    const CACHE: (Database, Limit) = (1, Limit { bytes: 1_024_000, policy: Policy::AllkeysLru });

    /// Returns the reports of nodes that have these partitions, with so many bytes in each.
    fn reports(nodes: &[(Range<u16>, u64)]) -> BTreeMap<NodeId, Report> {
        let report = |(partitions, each): &(Range<u16>, u64)| {
            let (bytes, evictable) = (vec![*each; partitions.len()], each * partitions.len() as u64);
            let holding = Holding { bytes, evictable, known_total: CACHE.1.bytes, ..Holding::default() };
            let partitions = partitions.clone().map(|partition| (partition, false)).collect();
            Report { partitions, databases: [(1, holding)].into(), ..Report::default() }
        };
        (0..).map(|number| NodeId::from_bytes([number; 32])).zip(nodes.iter().map(report)).collect()
    }

    #[test]
    fn partition_counts_once_while_it_moves_or_has_no_primary_also_for_a_new_coordinator() {
        let mut budget = Budget::default();
        for nodes in [&[(0..512, 1000)][..], &[(0..700, 1000), (300..1024, 1000)], &[(0..9, 1000)]] {
            let (_, grant) = budget.decide(CACHE, &reports(nodes))[0];
            assert_eq!((grant.total.bytes, grant.excess), (1_024_000, 0));
        }
    }

    #[test]
    fn new_coordinator_keeps_the_room_of_a_large_partition_that_returns_last() {
        let mut budget = Budget::default();
        for nodes in [&[(0..512, 500)][..], &[(0..1023, 500)], &[(0..1023, 500), (1023..1024, 512_500)]] {
            let (_, grant) = budget.decide(CACHE, &reports(nodes))[0];
            assert_eq!(grant.total.bytes, 1_024_000);
        }
        let (_, grant) = budget.decide(CACHE, &reports(&[(0..1024, 500)]))[0];
        assert_eq!(grant.total.bytes, 512_000);
    }

    #[test]
    fn nodes_evict_in_proportion_to_their_bytes_and_get_no_room_above_the_ceiling() {
        let grants = Budget::default().decide(CACHE, &reports(&[(0..512, 3000), (512..1024, 1000)]));
        let quarter = (1_024_000 + 10_240) / 4;
        let decided = Vec::from_iter(grants.iter().map(|(_, grant)| (grant.excess, grant.allowance)));
        assert_eq!(decided, [(3 * quarter, 0), (quarter, 0)]);
    }

    #[test]
    fn node_with_recently_used_keys_evicts_none_while_others_have_older_ones() {
        let mut reports = reports(&[(0..256, 2000), (256..512, 2000), (512..768, 2000), (768..1024, 2000)]);
        // The last node is of an earlier release.
        for (report, idle_ms) in reports.values_mut().zip([9_000, 5_100, 8_000]) {
            report.databases.values_mut().for_each(|holding| holding.bytes.push(idle_ms));
        }
        let grants = Budget::default().decide(CACHE, &reports);
        let third = (1_024_000_u64 + 10_240).div_ceil(3);
        assert_eq!(Vec::from_iter(grants.iter().map(|(_, grant)| grant.excess)), [third, 0, third, third]);
        assert_eq!(grants[0].1.total.bytes, 2_048_000);
    }
}
