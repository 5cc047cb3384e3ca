//! Size of each member's part of the ring: in proportion to its weight, but at most one copy of each
//! partition.

use std::collections::BTreeMap;

use caskade_engine::slots::all_partitions;

use super::RingMember;

/// An exact share, as a fraction of whole copies.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Share {
    copies: u64,
    of: u64,
}

impl Share {
    /// Returns the share as a number for display.
    pub(super) fn ideal(self) -> f64 {
        self.copies as f64 / self.of as f64
    }

    /// Returns the whole numbers next to the share; both are equal if the share is whole.
    pub(super) fn bounds(self) -> Bounds {
        Bounds { least: (self.copies / self.of) as usize, most: self.copies.div_ceil(self.of) as usize }
    }

    /// Returns one of `parts` equal parts of the share.
    pub(super) fn part(self, parts: usize) -> Share {
        Share { copies: self.copies, of: self.of * parts as u64 }
    }
}

/// Bounds of the number of assignments of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Bounds {
    pub(super) least: usize,
    pub(super) most: usize,
}

/// Returns the share of each member, in the order given, if every partition has `copies` copies. A heavy
/// member has at most one copy of every partition; the others share its excess.
pub(super) fn shares(members: &[&RingMember], copies: usize) -> Vec<Share> {
    let partitions = all_partitions().len() as u64;
    let mut by_weight: Vec<usize> = (0..members.len()).collect();
    by_weight.sort_by_key(|index| std::cmp::Reverse(members[*index].weight));
    let mut copies_left = partitions * copies as u64;
    let mut weight_left: u64 = members.iter().map(|member| u64::from(member.weight)).sum();
    let mut shares = vec![Share { copies: 0, of: 1 }; members.len()];
    for index in by_weight {
        let weight = u64::from(members[index].weight);
        if weight * copies_left > partitions * weight_left {
            shares[index] = Share { copies: partitions, of: 1 };
            copies_left -= partitions;
            weight_left -= weight;
        } else if weight_left > 0 {
            // No later member is capped, so that both sums stay as they are.
            shares[index] = Share { copies: weight * copies_left, of: weight_left };
        }
    }
    shares
}

/// Changes the weights so that each partition can be in as many zones as possible. The members of one zone
/// keep their proportions.
pub(in crate::state) fn spread_over_zones(members: &mut [RingMember], replication_factor: u8) {
    /// Weight of one copy. The rounding of a weight then changes no share by a whole copy.
    const COPY_WEIGHT: u128 = 1000;
    let holders = || members.iter().filter(|member| member.weight > 0);
    let copies: usize = holders().count().min(replication_factor.into());
    let mut zones: BTreeMap<String, RingMember> = BTreeMap::new();
    for member in holders() {
        let zone = zones.entry(member.zone.clone()).or_insert(RingMember { weight: 0, ..member.clone() });
        zone.weight = zone.weight.saturating_add(member.weight);
    }
    let zones: Vec<&RingMember> = zones.values().collect();
    let total: u64 = zones.iter().map(|zone| u64::from(zone.weight)).sum();
    // With more copies than zones, each zone has one copy of each partition, and its share of the rest.
    let with_rest = |zone: &&RingMember| Share {
        copies: all_partitions().len() as u64
            * (total + (copies - zones.len()) as u64 * u64::from(zone.weight)),
        of: total,
    };
    let of_zones: Vec<Share> =
        if copies > zones.len() { zones.iter().map(with_rest).collect() } else { shares(&zones, copies) };
    for (zone, share) in zones.into_iter().zip(of_zones) {
        for member in members.iter_mut().filter(|member| member.weight > 0 && member.zone == zone.zone) {
            let part: u128 = COPY_WEIGHT * u128::from(share.copies) * u128::from(member.weight);
            member.weight = (part / (u128::from(share.of) * u128::from(zone.weight))).max(1) as u32;
        }
    }
}
