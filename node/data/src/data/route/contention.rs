//! The state by which this node's transactions avoid conflicts: their queues, and the contended partitions.

use std::any::Any;
use std::collections::{HashMap, VecDeque};
use std::sync::atomic::AtomicU64;

use caskade_engine::slots::all_partitions;

/// The queues from which groups take their members.
#[derive(Default)]
pub(super) struct Queues {
    /// The members of each queue. Their type is that of the driver, which is above the router.
    pub(super) waiting: HashMap<u64, VecDeque<Box<dyn Any + Send>>>,
    /// By the hash of a key: its queue, and the number of its uses there.
    pub(super) keys: HashMap<u64, (u64, usize)>,
    pub(super) numbers: u64,
}

/// For each partition, the monotonic time up to which it counts as contended.
pub(super) struct Contended(pub(super) Box<[AtomicU64]>);

impl Default for Contended {
    fn default() -> Self {
        Self(all_partitions().map(|_| AtomicU64::new(0)).collect())
    }
}
