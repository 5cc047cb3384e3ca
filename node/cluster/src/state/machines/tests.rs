//! Tests of the placement on machines with several nodes.

use proptest::prelude::*;

use super::super::samples::{after, announcement, cases, converged, founded, node, without};
use super::*;
use crate::topology::{choose_voters, may_vote};

fn on(hosts: &[&str], number: u8, incarnation: u64) -> Announcement {
    let peer_addrs = hosts.iter().map(|host| format!("/ip4/{host}/tcp/{number}")).collect();
    Announcement { peer_addrs, protocol: 7, ..announcement(number, incarnation) }
}

/// Returns a cluster whose node 1 is on the machine 0, and whose further nodes are on these.
fn cluster_on(machines: &[u8], copies: u8, protocol_version: u16) -> ClusterState {
    let first = after(&founded(copies), [Change::Register(on(&["10.0.0.0"], 1, 2))]);
    (2..).zip(machines).fold(ClusterState { protocol_version, ..first }, |state, (number, machine)| {
        converged(&after(&state, [Change::Register(on(&[&format!("10.0.0.{machine}")], number, 1))]))
    })
}

proptest! {
    #![proptest_config(cases(30))]

    #[test]
    fn copies_are_on_as_many_machines_as_possible(
        machines in prop::collection::vec(0..4_u8, 1..7),
        copies in 2..=3_u8,
    ) {
        let state = cluster_on(&machines, copies, 7);
        let machine_of = |node: &NodeId| hosts(&state.members[node].announcement);
        let count = state.members.keys().map(machine_of).collect::<BTreeSet<_>>().len();
        for (_, row) in state.ring.iter() {
            prop_assert_eq!(row.iter().map(machine_of).collect::<BTreeSet<_>>().len(), count.min(row.len()));
        }
        prop_assert_eq!(state.spreading_due(), None);
    }
}

#[test]
fn one_machine_and_one_node_on_each_are_placed_as_without_machines() {
    for machines in [[0, 0, 0], [1, 2, 3]] {
        assert_eq!(cluster_on(&machines, 2, 7).ring, cluster_on(&machines, 2, 6).ring);
    }
}

#[test]
fn upgrade_moves_copies_apart_unless_an_operator_starts_each_rebalance() {
    let old = cluster_on(&[0, 1, 1, 2, 2], 2, 6);
    assert_eq!(old.spreading_due(), None);
    let raised = after(&old, [Change::RaiseProtocol(7)]);
    assert!(raised.sharing_a_machine() > 0);
    assert!(crate::state::view::status(&raised).warnings.iter().any(|it| it.contains("on one machine")));
    assert_eq!(after(&raised, [Change::SetAutoRebalance { enabled: false }]).spreading_due(), None);
    assert_eq!(after(&raised, raised.spreading_due()).sharing_a_machine(), 0);
}

#[test]
fn stand_ins_and_voters_avoid_a_shared_machine() {
    let state = cluster_on(&[0, 1, 1, 2, 2], 2, 7);
    let machines = state.machines();
    let voters =
        choose_voters(&BTreeSet::from([node(1)]), &may_vote(&state), Some(node(1)), &BTreeSet::new());
    assert_eq!(voters.iter().map(|voter| &machines[voter]).collect::<BTreeSet<_>>().len(), 3);
    let state = without(&without(&state, 1), 2);
    for (partition, _) in state.partitions() {
        let used: BTreeSet<_> = state.receiving(partition).map(|it| &machines[&it.node]).collect();
        assert_eq!(used.len(), 2, "partition {partition}");
    }
}

#[test]
fn addresses_of_bridges_neither_join_machines_nor_divide_one() {
    let nodes = [
        on(&["10.0.0.1", "172.17.0.1"], 2, 1),
        on(&["172.18.0.1", "172.17.0.1", "10.0.0.1"], 3, 1),
        on(&["10.0.0.2", "172.17.0.1"], 4, 1),
    ];
    let machines = after(&cluster_on(&[], 2, 7), nodes.map(Change::Register)).machines();
    assert_eq!(machines[&node(2)], machines[&node(3)]);
    assert_ne!(machines[&node(2)], machines[&node(4)]);
}

#[test]
fn witness_on_a_third_machine_stands_in_beside_the_nodes_of_the_last_one() {
    let witness = Announcement { weight: 0, ..on(&["10.0.0.2"], 5, 1) };
    let state = after(&cluster_on(&[0, 1, 1], 2, 7), [Change::Register(witness)]);
    assert_eq!(without(&without(&state, 3), 4).replicas_on(node(5)).count(), 1024);
}

#[test]
fn containers_of_one_kernel_are_one_machine_also_while_one_is_down() {
    let apart = cluster_on(&[1, 2, 3], 2, 7);
    let due = |state: &ClusterState, boots: [u64; 4]| {
        state.kernels_due(|it| (1..=4).position(|number| node(number) == it.node).map(|place| boots[place]))
    };
    for boots in [[5, 6, 7, 8], [5, 5, 5, 5], [0, 0, 7, 8]] {
        assert_eq!(due(&apart, boots), None, "{boots:?}");
    }
    assert_eq!(apart.kernels_due(|it| (it.node != node(4)).then_some(5)), None, "a boot is unknown");
    let joined = after(&apart, due(&apart, [5, 5, 7, 7]));
    let machines = joined.machines();
    assert!(machines[&node(1)] == machines[&node(2)] && machines[&node(2)] != machines[&node(3)]);
    assert!(joined.sharing_a_machine() > 0);
    assert_eq!(after(&joined, joined.spreading_due()).sharing_a_machine(), 0);
    assert_eq!(due(&joined, [9, 9, 7, 7]), None, "a reboot");
    assert_eq!(due(&without(&joined, 2), [9, 5, 7, 7]), None, "one container has not started again");
    assert!(after(&joined, due(&joined, [5, 6, 7, 8])).machines().is_empty(), "the containers have moved");
}
