//! Compares the copies of a partition with the ring.

use caskade_api::PartitionView;

/// Returns whether exactly the replicas that the ring names are in-sync, and none is syncing or away.
pub fn is_in_place(partition: &PartitionView) -> bool {
    let mut held: Vec<usize> = partition.replicas.iter().map(|(node, _)| *node).collect();
    let mut target = partition.target.clone();
    held.sort_unstable();
    target.sort_unstable();
    held == target && partition.replicas.iter().all(|(_, role)| role == "in-sync")
}

#[cfg(test)]
mod tests {
    use super::*;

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
