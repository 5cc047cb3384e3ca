//! The records of a backup as a restore and a check read them, wherever the backup lies.

use caskade_engine::Record;
use caskade_engine::slots::Partition;

/// Connections that write or compare partitions concurrently.
pub(super) const CONNECTIONS: usize = 8;
/// Bytes of records that are sent together.
pub(super) const BATCH_BYTES: u64 = 256 << 10;

/// The pages of a partition. Each call of `next` may block.
pub(super) type Pages<'a> = Box<dyn Iterator<Item = anyhow::Result<Vec<Record>>> + Send + 'a>;

/// The records of a backup. Several threads read different partitions at one time.
pub(super) trait Records: Send + Sync {
    /// Returns the live records of a partition, each key once, in pages of about [`BATCH_BYTES`]. May block.
    /// A restore calls it up to five times for each partition.
    fn pages(&self, partition: Partition) -> Pages<'_>;
}
