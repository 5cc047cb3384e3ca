//! The partitions to which a connection has written, for WAIT and WAITAOF.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};

use caskade_engine::slots::{PARTITIONS, all_partitions, partition_of};

const WORDS: usize = PARTITIONS as usize / 64;

/// The partitions to which a connection has written. Its scripts have clones.
#[derive(Clone, Debug, Default)]
pub(super) struct Written(Arc<Bits>);

#[derive(Debug, Default)]
struct Bits {
    words: [AtomicU64; WORDS],
    /// Whether all copies of these partitions have the writes on disk. The next write then starts a new set.
    is_durable: AtomicBool,
}

impl Written {
    pub(super) fn note(&self, key: &[u8]) {
        if self.0.is_durable.load(Relaxed) {
            self.fill(0);
        }
        let partition = partition_of(key);
        let bit = 1 << (partition % 64);
        if let Some(word) =
            self.0.words.get(usize::from(partition / 64)).filter(|it| it.load(Relaxed) & bit == 0)
        {
            word.fetch_or(bit, Relaxed);
        }
    }

    pub(super) fn note_all(&self) {
        self.fill(u64::MAX);
    }

    /// Notes that all copies have the writes on disk. A connection of a pool would otherwise wait for all
    /// nodes.
    pub(super) fn note_durable(&self) {
        self.0.is_durable.store(true, Relaxed);
    }

    fn fill(&self, bits: u64) {
        self.0.is_durable.store(false, Relaxed);
        self.0.words.iter().for_each(|word| word.store(bits, Relaxed));
    }

    /// Returns the written partitions; all partitions if the connection has written nothing.
    pub(super) fn partitions(&self) -> Vec<u16> {
        let words: Vec<u64> = self.0.words.iter().map(|word| word.load(Relaxed)).collect();
        let none = words.iter().all(|word| *word == 0);
        let is_written = |partition: &u16| {
            none || words
                .get(usize::from(partition / 64))
                .is_some_and(|word| word & (1 << (partition % 64)) != 0)
        };
        all_partitions().filter(is_written).collect()
    }
}
