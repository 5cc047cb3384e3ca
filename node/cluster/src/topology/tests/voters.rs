//! Tests of the choice of voters.

use std::collections::{BTreeMap, BTreeSet};

use caskade_base::id::NodeId;

use super::{announcement, node};
use crate::state::{Member, MemberStatus};
use crate::topology::{Spread, choose_voters, voters_wanted};

/// Returns the members that `words` describes: `1a` is node 1 in zone a, `2b!` is node 2 in zone b, down.
fn members(words: &str) -> BTreeMap<NodeId, Member> {
    words
        .split_whitespace()
        .map(|word| {
            let (number, zone) = word.trim_end_matches('!').split_at(1);
            let mut announcement = announcement(number.parse().unwrap());
            announcement.zone = zone.to_owned();
            let status = if word.ends_with('!') { MemberStatus::Down } else { MemberStatus::Up };
            (announcement.node, Member { announcement, status, draining: false, since: 1 })
        })
        .collect()
}

fn set(numbers: &[u64]) -> BTreeSet<NodeId> {
    numbers.iter().map(|number| node(*number)).collect()
}

#[test]
fn voters_are_few_odd_up_and_spread_over_zones() {
    // Present voters, members, coordinator, long down, expected voters, reason.
    type Row = (&'static [u64], &'static str, Option<u64>, &'static [u64], &'static [u64], &'static str);
    let table: &[Row] = &[
        (&[], "", None, &[], &[], "no members"),
        (&[1], "1a", Some(1), &[], &[1], "one node votes"),
        (&[1], "1a 2a", Some(1), &[], &[1], "of two nodes the founder votes"),
        (&[2], "1a 2a", Some(2), &[], &[2], "of two nodes the founder votes, whatever its id"),
        (&[1], "1a 2a 3a", Some(1), &[], &[1, 2, 3], "three of three"),
        (&[1], "1a 2a 3a!", Some(1), &[], &[1], "two voters are worse than one"),
        (&[1, 2, 3], "1a 2a 3a 4a", Some(1), &[], &[1, 2, 3], "three of four, the present ones stay"),
        (&[1, 2, 3], "1a 2a 3a 4a 5a", Some(1), &[], &[1, 2, 3, 4, 5], "five of five"),
        (&[1, 2, 3], "1a 2a 3a 4a 5a!", Some(1), &[], &[1, 2, 3], "no fifth is up: three stay"),
        (&[1, 2, 3], "1a 2a 3a! 4a", Some(1), &[], &[1, 2, 3], "briefly down: stays"),
        (&[1, 2, 3], "1a 2a 3a! 4a", Some(1), &[3], &[1, 2, 4], "long down: replaced"),
        (&[1, 2, 3], "1a 2a 3a!", Some(1), &[3], &[1, 2, 3], "long down, but no node can replace it"),
        (&[1, 2, 3], "1a 2a 3a! 4a!", Some(1), &[3], &[1, 2, 3], "a node that is down replaces no voter"),
        (&[1], "1a 2a 3b 4c", Some(1), &[], &[1, 3, 4], "one per zone"),
        (
            &[1, 2, 3],
            "1a 2a 3b 4b 5c 6c",
            Some(1),
            &[],
            &[1, 2, 3, 4, 5],
            "the emptiest zones are filled, the lowest name first",
        ),
        (&[1, 2, 3], "1a 2a", Some(2), &[], &[2], "shrunk to two: the coordinator"),
        (
            &[1, 2, 3, 4, 5],
            "1a 2a! 3b 4c",
            Some(4),
            &[],
            &[1, 3, 4],
            "shrunk: voters that are down are dropped first",
        ),
        (&[9], "1a 2a 3a", None, &[], &[1, 2, 3], "no present voter is a member"),
    ];
    for (present, words, coordinator, long_down, expected, why) in table {
        let chosen = choose_voters(&set(present), &members(words), coordinator.map(node), &set(long_down));
        assert_eq!(chosen, set(expected), "{why}: voters {present:?}, members {words}");
        let again = choose_voters(&chosen, &members(words), coordinator.map(node), &set(long_down));
        assert_eq!(again, chosen, "{why}: the choice is stable");
    }
}

/// Returns the sum of the squares of the zones' votes, which is lowest for the most even spread.
fn unevenness(voters: &BTreeSet<NodeId>, members: &BTreeMap<NodeId, Member>) -> usize {
    let zone = |node: &NodeId| &members[node].announcement.zone;
    let pairs = voters.iter().flat_map(|a| voters.iter().map(move |b| (a, b)));
    pairs.filter(|(a, b)| a == b || !zone(a).is_empty() && zone(a) == zone(b)).count()
}

/// Returns the lowest unevenness of all choices of so many voters among the members that are up.
fn best_unevenness(count: usize, members: &BTreeMap<NodeId, Member>) -> usize {
    let up: Vec<NodeId> =
        members.keys().copied().filter(|it| members[it].status == MemberStatus::Up).collect();
    let chosen = |bits: u32| (0..up.len()).filter(|at| bits >> at & 1 == 1).map(|at| up[at]).collect();
    let choices = (0..1_u32 << up.len()).filter(|bits| bits.count_ones() as usize == count);
    choices.map(|bits| unevenness(&chosen(bits), members)).min().unwrap()
}

/// Performs the coordinator's rounds until the voters stay, and checks each exchange and the result.
fn settle(voters: &BTreeSet<NodeId>, members: &BTreeMap<NodeId, Member>) -> BTreeSet<NodeId> {
    let is_up = |node: &NodeId| members[node].status == MemberStatus::Up;
    let (steady, long_down): (BTreeSet<_>, BTreeSet<_>) = members.keys().copied().partition(is_up);
    let coordinator = voters.iter().copied().find(is_up).unwrap();
    let mut voters = choose_voters(voters, members, Some(coordinator), &long_down);
    while let Some(next) = (Spread { voters: &voters, members }).next(coordinator, &steady) {
        assert!(next.contains(&coordinator) && next.is_subset(&steady));
        assert_eq!((next.len(), next.difference(&voters).count()), (voters.len(), 1));
        let misplaced = |voters| Spread { voters, members }.misplaced();
        assert_eq!(misplaced(&next) + 1, misplaced(&voters));
        assert_eq!(choose_voters(&next, members, Some(coordinator), &long_down), next, "it is not undone");
        voters = next;
    }
    if voters.is_subset(&steady) {
        assert_eq!(unevenness(&voters, members), best_unevenness(voters.len(), members), "{members:?}");
        assert_eq!(Spread { voters: &voters, members }.misplaced(), 0);
    }
    voters
}

#[test]
#[ignore = "slow; the gate runs it"]
fn voters_end_as_evenly_as_any_choice_for_every_order_of_joins_and_every_absent_zone() {
    const ZONES: [&str; 4] = ["a", "b", "c", ""];
    // The first node is in zone a in all layouts, because the names of zones are interchangeable.
    for layout in 0..ZONES.len().pow(6) {
        let zone = |at: u32| ZONES[layout * ZONES.len() / ZONES.len().pow(at) % ZONES.len()];
        let words: Vec<String> = (0..7).map(|at| format!("{}{}", at + 1, zone(at))).collect();
        let mut voters = set(&[1]);
        for count in 1..=words.len() {
            voters = settle(&voters, &members(&words[..count].join(" ")));
            assert_eq!(voters.len(), voters_wanted(count));
        }
        let all = words.join(" ");
        for absent in ["b", "c"] {
            let without = settle(&voters, &members(&all.replace(absent, &format!("{absent}!"))));
            settle(&without, &members(&all));
        }
    }
}

#[test]
fn no_vote_moves_while_a_voter_is_down_or_to_a_node_that_is_not_steady() {
    let voters = set(&[1, 2, 4, 5, 7]);
    let next = |words: &str, steady: &[u64]| {
        Spread { voters: &voters, members: &members(words) }.next(node(7), &set(steady))
    };
    assert_eq!(next("1a 2b 3c 4a 5b 6c 7a", &[]), None);
    assert_eq!(next("1a 2b! 3c 4a 5b 6c 7a", &[3, 6]), None);
    assert_eq!(next("1a 2b 3c 4a 5b 6c! 7a", &[6]), None);
    let majority = |words: &str| Spread { voters: &voters, members: &members(words) }.avoidable_majority();
    assert_eq!(majority("1a 2b! 3c 4a 5b 6c 7a").as_deref(), Some("a"));
    assert_eq!(majority("1a 2b 3c! 4a 5b 6b 7a"), None);
    let moved = next("1a 2b 3c 4a 5b 6c 7a", &[6]).unwrap();
    assert!(moved.is_superset(&set(&[2, 5, 6, 7])), "{moved:?}");
}
