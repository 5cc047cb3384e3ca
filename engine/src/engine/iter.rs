//! Iteration over all present keys, in no particular order.
//!
//! It takes the positions of a partition in steps, and reads their records without a lock.

use std::collections::VecDeque;
use std::sync::Arc;

use crate::clock::now_ms;
use crate::error::ReadError;
use crate::open::OpenStore;
use crate::record::Record;
use crate::slots::{Partition, all_partitions};

/// Iterator over the present keys of a store: [`Engine::iterate`](crate::Engine::iterate).
#[derive(Debug)]
pub struct Iter {
    store: Arc<OpenStore>,
    partitions: std::ops::Range<Partition>,
    partition: Partition,
    /// Position of the next step in `partition`; `None`: the next partition follows.
    from: Option<u64>,
    positions: VecDeque<u64>,
    ready: VecDeque<Record>,
}

impl Iter {
    pub(crate) fn new(store: Arc<OpenStore>) -> Self {
        let partitions = all_partitions();
        Self {
            store,
            partitions,
            partition: 0,
            from: None,
            positions: VecDeque::new(),
            ready: VecDeque::new(),
        }
    }
}

impl Iterator for Iter {
    type Item = Result<Record, ReadError>;

    fn next(&mut self) -> Option<Self::Item> {
        loop {
            let now_ms = now_ms();
            while let Some(record) = self.ready.pop_front() {
                if record.is_present(now_ms) {
                    return Some(Ok(record.with_plain_expiry()));
                }
            }
            let Some(position) = self.positions.pop_front() else {
                if self.from.is_none() {
                    self.partition = self.partitions.next()?;
                }
                let mut live = Vec::new();
                self.from = self.store.keydir.step(self.partition, self.from.unwrap_or(0), |entry| {
                    live.extend((!entry.is_tombstone()).then_some(entry.position));
                });
                // Keys that share a position are read together.
                live.dedup();
                self.positions = live.into();
                continue;
            };
            // One position at a time, so that a damaged record costs no other key.
            match self.store.read_position(self.partition, position) {
                Ok(records) => self.ready.extend(records),
                Err(error) => return Some(Err(error)),
            }
        }
    }
}
