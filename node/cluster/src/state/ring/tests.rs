//! Properties of the ring, for clusters of 1 to 200 nodes with random weights and zones.

use std::collections::BTreeSet;
use std::time::Instant;

use proptest::prelude::*;

use super::super::samples::cases;
use super::*;

fn node(number: u16) -> NodeId {
    let mut bytes = [0; 32];
    bytes[..2].copy_from_slice(&number.to_be_bytes());
    NodeId::from_bytes(bytes)
}

fn member(number: u16, weight: u32, zone: &str) -> RingMember {
    RingMember { node: node(number), weight, zone: zone.to_owned() }
}

fn equal(count: u16) -> Vec<RingMember> {
    (0..count).map(|number| member(number, 1, "")).collect()
}

fn grow_to(members: &[RingMember], factor: u8) -> Ring {
    (1..=members.len()).fold(Ring::default(), |ring, count| Ring::compute(&ring, &members[..count], factor))
}

/// Asserts distinct nodes, as many as possible, and every share within one partition.
fn check_balance(ring: &Ring, members: &[RingMember], factor: u8) {
    let holders = members.iter().filter(|member| member.weight > 0).count();
    for (partition, nodes) in ring.iter() {
        assert_eq!(nodes.len(), holders.min(usize::from(factor)), "copies of partition {partition}");
        assert_eq!(
            nodes.iter().collect::<BTreeSet<_>>().len(),
            nodes.len(),
            "partition {partition}: distinct"
        );
    }
    let shares = ring.shares(members, factor);
    let copies: f64 = shares.iter().map(|share| share.copies_ideal).sum();
    assert!(
        (copies - f64::from(all_partitions().end) * holders.min(usize::from(factor)) as f64).abs() < 1e-6
    );
    for share in shares {
        assert!((f64::from(share.copies) - share.copies_ideal).abs() < 1.0, "copies: {share:?}");
        assert!((f64::from(share.primaries) - share.primaries_ideal).abs() < 1.0, "primaries: {share:?}");
    }
}

/// Counts copies that share a zone with an earlier copy of their partition.
fn shared(ring: &Ring, members: &[RingMember]) -> usize {
    let zones: BTreeMap<NodeId, String> = members.iter().map(|m| (m.node, zone_or_node(m))).collect();
    let zone = |node: &NodeId| zones[node].as_str();
    ring.iter().map(|(_, nodes)| nodes.len() - nodes.iter().map(zone).collect::<BTreeSet<_>>().len()).sum()
}

/// Returns the fewest copies that must share a zone: those that a zone has beyond one copy of each partition,
/// with the best rounding of every share. The roundings that the total requires are used first where a zone
/// has room.
fn fewest_shared(ring: &Ring, members: &[RingMember], factor: u8) -> usize {
    let shares = ring.shares(members, factor);
    let mut bounds: BTreeMap<String, (usize, usize)> = BTreeMap::new();
    for (member, share) in members.iter().zip(&shares) {
        let zone = bounds.entry(zone_or_node(member)).or_default();
        zone.0 += share.copies_ideal.next_up().floor() as usize;
        zone.1 += share.copies_ideal.next_down().ceil() as usize;
    }
    let all = all_partitions().len();
    let forced: usize = bounds.values().map(|(least, _)| least.saturating_sub(all)).sum();
    let least: usize = bounds.values().map(|(least, _)| least).sum();
    let room: usize = bounds.values().map(|(least, most)| (*most).min(all).saturating_sub(*least)).sum();
    let total: usize = ring.iter().map(|(_, nodes)| nodes.len()).sum();
    forced + (total - least).saturating_sub(room)
}

/// Returns the zone of a node; a node without a zone is a zone of its own.
fn zone_or_node(member: &RingMember) -> String {
    if member.zone.is_empty() { member.node.to_string() } else { member.zone.clone() }
}

/// Returns whether another placement with the same properties shares fewer zones or moves fewer copies: a
/// cycle of nodes that pass copies on, each step on another partition, with a gain in total. Independent of
/// the computation of the ring: Bellman and Ford's search for a negative cycle in the residual network.
fn improvable(old: &Ring, new: &Ring, members: &[RingMember], factor: u8) -> bool {
    const ZONE: i64 = 1 << 20;
    let zones: Vec<String> = members.iter().map(zone_or_node).collect::<BTreeSet<_>>().into_iter().collect();
    let (count, parts) = (members.len(), all_partitions().len());
    let (first_zone, sink) = (parts + count, parts + count + parts * zones.len());
    let mut arcs: Vec<(usize, usize, i64)> = Vec::new();
    for (partition, nodes) in new.iter() {
        let p = usize::from(partition);
        for (z, zone) in zones.iter().enumerate() {
            let inside = |member: &&RingMember| zone_or_node(member) == *zone;
            let held = members.iter().filter(inside).filter(|m| nodes.contains(&m.node)).count();
            let vertex = first_zone + p * zones.len() + z;
            arcs.push((p, vertex, if held > 0 { ZONE } else { 0 }));
            if held > 0 {
                arcs.push((vertex, p, if held > 1 { -ZONE } else { 0 }));
            }
            for (i, member) in members.iter().enumerate().filter(|(_, m)| inside(m)) {
                let cost = i64::from(!old.replicas(partition).contains(&member.node));
                if nodes.contains(&member.node) {
                    arcs.push((parts + i, vertex, -cost));
                } else {
                    arcs.push((vertex, parts + i, cost));
                }
            }
        }
    }
    for (i, share) in new.shares(members, factor).iter().enumerate() {
        if share.copies < share.copies_ideal.ceil() as u32 {
            arcs.push((parts + i, sink, 0));
        }
        if share.copies > share.copies_ideal.floor() as u32 {
            arcs.push((sink, parts + i, 0));
        }
    }
    let mut distance = vec![0; sink + 1];
    for _ in 0..=sink {
        let mut changed = false;
        for &(from, to, cost) in &arcs {
            if distance[from] + cost < distance[to] {
                distance[to] = distance[from] + cost;
                changed = true;
            }
        }
        // A path cannot cost less than all its arcs: a smaller value means a cycle.
        if !changed || distance.iter().any(|d| *d < -(ZONE << 14)) {
            return changed;
        }
    }
    true
}

#[test]
fn one_node_holds_every_partition_once() {
    let ring = Ring::compute(&Ring::default(), &equal(1), 2);
    assert!(ring.iter().all(|(_, nodes)| nodes == [node(0)]));
    assert_eq!(ring.iter().count(), 1024);
}

#[test]
fn without_members_that_hold_data_the_ring_stays() {
    let ring = grow_to(&equal(3), 2);
    assert_eq!(Ring::compute(&ring, &[], 2), ring);
    assert_eq!(Ring::compute(&ring, &[member(0, 0, ""), member(9, 0, "")], 2), ring);
    assert!(Ring::compute(&Ring::default(), &[], 2).is_empty());
}

#[test]
fn the_same_members_in_any_order_give_the_same_ring_and_hash() {
    let mut members = equal(5);
    let ring = grow_to(&members, 2);
    assert_eq!(Ring::compute(&ring, &members, 2), ring, "nothing changes if nothing is to be done");
    let joined = {
        members.push(member(9, 1, ""));
        Ring::compute(&ring, &members, 2)
    };
    members.reverse();
    let again = Ring::compute(&ring, &members, 2);
    assert!(joined.hash() == again.hash() && joined == again);
    assert_ne!(joined.hash(), ring.hash());
}

#[test]
fn a_node_of_weight_zero_holds_nothing() {
    let mut members = equal(3);
    members.push(member(3, 0, ""));
    let ring = grow_to(&members, 2);
    assert!(ring.iter().all(|(_, nodes)| !nodes.contains(&node(3))));
    check_balance(&ring, &members, 2);
}

#[test]
fn a_heavy_node_holds_each_partition_once_and_the_others_share_the_rest() {
    let members = [member(0, 1_000_000, ""), member(1, 1, ""), member(2, 3, ""), member(3, u32::MAX, "")];
    let ring = Ring::compute(&Ring::default(), &members, 3);
    let copies: Vec<u32> = ring.shares(&members, 3).iter().map(|share| share.copies).collect();
    assert_eq!(copies, [1024, 256, 768, 1024]);
    check_balance(&ring, &members, 3);
}

#[test]
fn the_fourth_node_takes_its_share_and_nothing_else_moves() {
    let before = grow_to(&equal(3), 2);
    let after = Ring::compute(&before, &equal(4), 2);
    let moved = moves(&before, &after);
    assert_eq!(moved.len(), 512);
    assert!(moved.iter().all(|moved| moved.node == node(3)));
    assert_eq!(ideal_moves(&before, &equal(4), 2), 512);
}

#[test]
fn equal_nodes_join_and_leave_with_the_fewest_moves_the_shares_allow() {
    let mut ring = Ring::default();
    for count in (1..=40).chain((2..40).rev()) {
        let members = equal(count);
        let next = Ring::compute(&ring, &members, 2);
        check_balance(&next, &members, 2);
        let (moved, ideal) = (moves(&ring, &next).len() as f64, f64::from(ideal_moves(&ring, &members, 2)));
        assert!(moved <= ideal * 1.05, "{count} nodes: {moved} moved, ideal {ideal}");
        ring = next;
    }
}

#[test]
fn two_zones_get_a_copy_each() {
    let members: Vec<RingMember> = (0..6).map(|n| member(n, 1, ["a", "b"][usize::from(n % 2)])).collect();
    let ring = grow_to(&members, 2);
    assert_eq!(shared(&ring, &members), 0);
    assert_eq!(ring.violations(&members, 2), Violations::default());
}

#[test]
fn violations_name_the_zone_that_is_too_heavy() {
    let members = [member(0, 1, "a"), member(1, 1, "a"), member(2, 1, "a"), member(3, 1, "b")];
    let ring = grow_to(&members, 2);
    let violations = ring.violations(&members, 2);
    assert_eq!(violations.partitions_sharing_a_zone, 512);
    assert_eq!(violations.reasons.len(), 1);
    assert!(violations.reasons[0].starts_with("zone 'a' has 1536 copies"), "{violations:?}");
    let alone = Ring::compute(&Ring::default(), &members[..1], 2).violations(&members[..1], 2);
    assert_eq!(alone.reasons, ["2 copies need 2 nodes that hold data, and there are 1"]);
}

#[test]
fn nodes_that_name_no_zone_violate_none() {
    let ring = grow_to(&equal(4), 2);
    assert_eq!(ring.violations(&equal(4), 2), Violations::default());
}

/// Asserts that the copies of a lost node are made from all other nodes, not from a few.
#[test]
fn every_two_nodes_have_partitions_in_common() {
    let members = equal(8);
    let ring = grow_to(&members, 2);
    for a in &members {
        for b in members.iter().filter(|b| b.node > a.node) {
            let both = ring.iter().filter(|(_, n)| n.contains(&a.node) && n.contains(&b.node)).count();
            // 1024 / 28 pairs = 36.6
            assert!((9..=90).contains(&both), "{both} partitions in common");
        }
    }
}

/// The limit allows for busy machines; an idle one takes 5 to 50 ms.
#[test]
#[ignore = "asserts a time, which needs an optimized build; the gate runs it"]
fn a_ring_of_many_nodes_follows_a_join_or_leave_quickly() {
    for (count, zones) in [(3, 1), (200, 1), (200, 3), (200, 100), (1000, 1), (1000, 5)] {
        let zone = |n: u16| {
            if zones == 1 { String::new() } else { (n % zones).to_string() }
        };
        let mut members: Vec<RingMember> =
            (0..count).map(|n| member(n, 50 + u32::from(n * 7 % 100), &zone(n))).collect();
        let ring = Ring::compute(&Ring::default(), &members, 2);
        members.push(member(count, 100, &zone(0)));
        let clock = Instant::now();
        let joined = Ring::compute(&ring, &members, 2);
        let join_ms = clock.elapsed().as_millis();
        let clock = Instant::now();
        Ring::compute(&joined, &members[1..], 2);
        let leave_ms = clock.elapsed().as_millis();
        assert!(join_ms.max(leave_ms) < 1_000, "{count} nodes: join {join_ms} ms, leave {leave_ms} ms");
    }
}

#[derive(Clone, Debug)]
enum Step {
    Join { weight: u32, zone: u16 },
    Leave(prop::sample::Index),
    Weigh(prop::sample::Index, u32),
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    let weight = || prop_oneof![4 => Just(100u32), 4 => 50..200u32, 1 => 0..2u32, 1 => 1..100_000u32];
    let step = prop_oneof![
        4 => (weight(), any::<u16>()).prop_map(|(weight, zone)| Step::Join { weight, zone }),
        2 => any::<prop::sample::Index>().prop_map(Step::Leave),
        1 => (any::<prop::sample::Index>(), weight()).prop_map(|(index, weight)| Step::Weigh(index, weight)),
    ];
    prop::collection::vec(step, 1..12)
}

fn take_step(members: &mut Vec<RingMember>, step: &Step, zones: u16, next: u16) {
    match step {
        Step::Join { weight, zone } => members.push(member(next, *weight, &zone_name(*zone, zones))),
        Step::Leave(index) if members.len() > 1 => drop(members.remove(index.index(members.len()))),
        Step::Weigh(index, weight) if !members.is_empty() => {
            let index = index.index(members.len());
            members[index].weight = *weight;
        }
        _ => {}
    }
}

fn zone_name(number: u16, zones: u16) -> String {
    if zones == 0 { String::new() } else { format!("zone{}", number % zones) }
}

proptest! {
    #![proptest_config(cases(40))]

    #[test]
    fn every_ring_is_balanced_and_spread_over_zones(
        start in 1..=200u16, weights in prop::collection::vec(1..300u32, 200), zones in 0..6u16,
        factor in 1..=4u8, steps in steps(),
    ) {
        let mut members: Vec<RingMember> =
            (0..start).map(|n| member(n, weights[usize::from(n)], &zone_name(n * 7, zones))).collect();
        let mut ring = Ring::compute(&Ring::default(), &members, factor);
        for (step, next) in steps.iter().zip(start..) {
            take_step(&mut members, step, zones, next);
            let previous = std::mem::take(&mut ring);
            ring = Ring::compute(&previous, &members, factor);
            let reversed: Vec<RingMember> = members.iter().rev().cloned().collect();
            prop_assert_eq!(ring.hash(), Ring::compute(&previous, &reversed, factor).hash());
            if members.iter().any(|member| member.weight > 0) {
                check_balance(&ring, &members, factor);
                prop_assert_eq!(shared(&ring, &members), fewest_shared(&ring, &members, factor));
            }
        }
    }

}

proptest! {
    #![proptest_config(cases(8))]

    /// Asserts that no placement with the same shares and as few shared zones moves fewer copies.
    #[test]
    fn no_placement_moves_fewer_copies(
        start in 1..=9u16, zones in 0..4u16, factor in 1..=3u8, steps in steps(),
    ) {
        let mut members: Vec<RingMember> = (0..start).map(|n| member(n, 100, &zone_name(n, zones))).collect();
        let mut ring = grow_to(&members, factor);
        for (step, next) in steps.iter().zip(start..) {
            take_step(&mut members, step, zones, next);
            let new = Ring::compute(&ring, &members, factor);
            let held: Vec<RingMember> = members.iter().filter(|m| m.weight > 0).cloned().collect();
            prop_assert!(held.is_empty() || !improvable(&ring, &new, &held, factor));
            ring = new;
        }
    }
}

proptest! {
    #![proptest_config(cases(40))]

    /// Without zones, a join or leave moves the copies that the shares require. It moves more only where no
    /// placement moves fewer: a node whose share is a copy of every partition, or hardly more nodes than
    /// copies, fix how many partitions each pair of nodes shares. Distinct copies then need moves that no
    /// share requires.
    #[test]
    fn a_join_or_leave_moves_at_most_a_twentieth_more_than_the_shares_say(
        start in 1..=200u16, weights in prop::collection::vec(1..300u32, 210), factor in 1..=3u8,
        leavers in prop::collection::vec(any::<prop::sample::Index>(), 5),
    ) {
        let weight = |number: u16| weights[usize::from(number)];
        let mut members: Vec<RingMember> = (0..start).map(|n| member(n, weight(n), "")).collect();
        let mut ring = Ring::compute(&Ring::default(), &members, factor);
        for (next, leaver) in (start..).zip(leavers) {
            for leave in [false, true] {
                if leave {
                    members.remove(leaver.index(members.len()));
                } else {
                    members.push(member(next, weight(next), ""));
                }
                let new = Ring::compute(&ring, &members, factor);
                let moved = moves(&ring, &new).len() as f64;
                let ideal = f64::from(ideal_moves(&ring, &members, factor));
                prop_assert!(
                    moved <= ideal * 1.05 || !improvable(&ring, &new, &members, factor),
                    "{} nodes: {moved} moved, ideal {ideal}",
                    members.len()
                );
                ring = new;
            }
        }
    }
}
