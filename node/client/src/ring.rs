//! Compares the copies of a partition with the ring.

use caskade_api::{PartitionView, RingView};

/// Returns whether exactly the replicas that the ring names are in-sync, and none is syncing or away.
pub fn is_in_place(partition: &PartitionView) -> bool {
    let mut held: Vec<usize> = partition.replicas.iter().map(|(node, _)| *node).collect();
    let mut target = partition.target.clone();
    held.sort_unstable();
    target.sort_unstable();
    held == target && partition.replicas.iter().all(|(_, role)| role == "in-sync")
}

/// Returns whether a replica of the partition is a stand-in: a copy outside the ring that receives the writes
/// in place of one that is away. A node syncs no other copy outside the ring.
pub fn is_stand_in(partition: &PartitionView, (node, role): &(usize, String)) -> bool {
    let has_away = || partition.replicas.iter().any(|(_, role)| role == "away");
    !partition.target.contains(node) && (role == "syncing" || (role == "in-sync" && has_away()))
}

/// Returns the role of a replica for people: that of the answer, `stand-in`, or `in-sync stand-in`.
pub fn role_name<'a>(partition: &PartitionView, replica: &'a (usize, String)) -> &'a str {
    match replica.1.as_str() {
        role if !is_stand_in(partition, replica) => role,
        "in-sync" => "in-sync stand-in",
        _ => "stand-in",
    }
}

/// The copies of a node that the answer's figures do not tell apart.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Receiving {
    /// Copies of the ring that are syncing.
    pub syncing: u32,
    /// Stand-ins, complete or not.
    pub stand_ins: u32,
}

/// Returns the figures of each share of the ring, in their order.
pub fn receiving(ring: &RingView) -> Vec<Receiving> {
    let mut all = vec![Receiving::default(); ring.shares.len()];
    for partition in &ring.partitions {
        for replica in &partition.replicas {
            let Some(of_node) = all.get_mut(replica.0) else { continue };
            if is_stand_in(partition, replica) {
                of_node.stand_ins += 1;
            } else if replica.1 == "syncing" {
                of_node.syncing += 1;
            }
        }
    }
    all
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn copy_outside_the_ring_is_a_stand_in_unless_it_is_about_to_be_released() {
        let third = |second: &str, third: &str| {
            let replicas = vec![(0, "in-sync".to_owned()), (1, second.to_owned()), (2, third.to_owned())];
            let partition = PartitionView { replicas, target: vec![0, 1], ..PartitionView::default() };
            assert_eq!(role_name(&partition, &partition.replicas[1]), second);
            role_name(&partition, &partition.replicas[2]).to_owned()
        };
        assert_eq!(third("away", "syncing"), "stand-in");
        assert_eq!(third("syncing", "syncing"), "stand-in");
        assert_eq!(third("away", "in-sync"), "in-sync stand-in");
        assert_eq!(third("syncing", "in-sync"), "in-sync");
    }

    #[test]
    fn a_partition_is_in_place_only_when_nothing_is_left_to_do() {
        let in_place = |replicas: &[(usize, &str)], target: &[usize]| {
            let replicas = replicas.iter().map(|(node, role)| (*node, (*role).to_owned()));
            let replicas = replicas.collect();
            is_in_place(&PartitionView { replicas, target: target.to_vec(), ..PartitionView::default() })
        };
        assert!(in_place(&[(0, "in-sync"), (1, "in-sync")], &[1, 0]));
        assert!(!in_place(&[(0, "in-sync"), (1, "syncing")], &[0, 1]));
        assert!(!in_place(&[(0, "in-sync"), (1, "away")], &[0, 1]));
        assert!(!in_place(&[(0, "in-sync"), (1, "in-sync"), (2, "syncing")], &[0, 2]));
    }
}
