//! The lanes of this node: each carries one request with a receipt at a time, to one partition.
//!
//! A request takes the lowest free lane, so a partition has as many receipts as it had requests at one time.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::sync::Arc;

use caskade_base::id::Partition;
use caskade_engine::slots::PARTITIONS;
use parking_lot::Mutex;

/// The lanes that carry a request.
#[derive(Default)]
pub(crate) struct Lanes(Arc<Mutex<Taken>>);

#[derive(Default)]
struct Taken {
    /// By partition: the number of its lanes so far, and the free ones.
    partitions: Vec<(u32, BinaryHeap<Reverse<u32>>)>,
    /// Number of the lanes that are taken.
    count: usize,
    /// Number of the requests so far.
    requests: u64,
}

/// A lane, which is free again when this is dropped.
pub(crate) struct Lane {
    taken: Arc<Mutex<Taken>>,
    partition: Partition,
    pub(super) index: u32,
    /// Number of its request.
    pub(crate) number: u64,
}

impl Lanes {
    pub(super) fn is_idle(&self) -> bool {
        self.0.lock().count == 0
    }

    pub(crate) fn take(&self, partition: Partition) -> Lane {
        let mut taken = self.0.lock();
        taken.partitions.resize_with(PARTITIONS.into(), Default::default);
        let (made, free) = &mut taken.partitions[usize::from(partition)];
        let Reverse(index) = free.pop().unwrap_or(Reverse(*made));
        *made = (*made).max(index + 1);
        taken.count += 1;
        taken.requests += 1;
        Lane { taken: Arc::clone(&self.0), partition, index, number: taken.requests }
    }
}

impl Drop for Lane {
    fn drop(&mut self) {
        let mut taken = self.taken.lock();
        taken.count -= 1;
        taken.partitions[usize::from(self.partition)].1.push(Reverse(self.index));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn request_takes_the_lowest_free_lane_of_its_partition_and_a_higher_number() {
        let lanes = Lanes::default();
        let [first, second, other] = [7, 7, 8].map(|partition| lanes.take(partition));
        assert_eq!([first.index, second.index, other.index], [0, 1, 0]);
        drop(first);
        let again = lanes.take(7);
        assert!(again.index == 0 && again.number > other.number && lanes.take(7).index == 2);
    }
}
