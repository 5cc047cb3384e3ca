//! Makes a mirror of a cluster's records equal to the cluster, while clients read and write.
//!
//! A follower sends the records, where there is one, and the primary only the newest. Only records that are
//! newer than those of the mirror are sent. Each partition is checked: the digest of its keys and versions in
//! the mirror equals the one that its primary computed. Where it does not, because the nodes no longer have a
//! tombstone, the partition is copied as a whole.

use anyhow::bail;
use caskade_engine::replicated::Store;
use caskade_engine::slots::Partition;
use caskade_engine::{Record, Version};
use tokio::task::block_in_place;

use crate::client::Addr;
use crate::partitions::{Role, Source};
use crate::task::each_partition;

/// Connections that copy partitions concurrently.
const CONNECTIONS: usize = 8;
/// Maximum number of times that a partition is copied as a whole. A merge may drop a tombstone meanwhile, and
/// a failover or takeover may change what was sent already.
const WHOLE_COPIES_MAX: u32 = 5;

/// The receiver of a cluster's records. Its methods may block; several partitions are copied at one time.
pub(crate) trait Mirror: Clone + Send + Sync + 'static {
    /// Returns the highest version of a partition that it has received; 0: none.
    fn highest_version(&self, partition: Partition) -> Version;

    /// Returns the digest of a partition's live keys and their versions, as the engine computes it.
    fn digest(&self, partition: Partition) -> u64;

    /// Stores records of one partition, tombstones included. Of each key the highest version counts. Records
    /// of different keys may have the same version.
    fn apply(&self, records: Vec<Record>) -> anyhow::Result<()>;

    /// Forgets all records of a partition.
    fn clear(&self, partition: Partition) -> anyhow::Result<()>;

    /// Notes that no record up to this version will arrive any more, so tombstones up to it may be dropped.
    fn mark_clean(&self, partition: Partition, up_to: Version);
}

impl Mirror for Store {
    fn highest_version(&self, partition: Partition) -> Version {
        self.partition_stats(partition).highest_version
    }

    fn digest(&self, partition: Partition) -> u64 {
        self.partition_stats(partition).digest
    }

    fn apply(&self, records: Vec<Record>) -> anyhow::Result<()> {
        Ok(Self::apply(self, records).map(drop)?)
    }

    fn clear(&self, partition: Partition) -> anyhow::Result<()> {
        Ok(self.drop_partitions(&[partition]).map(drop)?)
    }

    fn mark_clean(&self, partition: Partition, up_to: Version) {
        Self::mark_clean(self, partition, up_to);
    }
}

/// Records that were copied, of one partition or of all.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Copied {
    pub(crate) records: u64,
    pub(crate) bytes: u64,
    /// Partitions that were copied as a whole, because their changes did not lead to the same digest.
    pub(crate) again: u64,
}

impl Copied {
    fn plus(self, other: Self) -> Self {
        Self {
            records: self.records + other.records,
            bytes: self.bytes + other.bytes,
            again: self.again + other.again,
        }
    }
}

/// Result of [`update`].
#[derive(Clone, Copy, Debug)]
pub(crate) struct Updated {
    pub(crate) copied: Copied,
    /// Cluster time of the moment whose state the mirror has, in milliseconds since 1970; `None`: each
    /// partition is of another moment, because the nodes offer no common one.
    pub(crate) moment_ms: Option<u64>,
}

/// Makes a mirror equal to the cluster. `what` names the task; `bytes_per_s` limits the rate, unless it is 0.
///
/// # Errors
/// The nodes did not answer, or the mirror failed. It keeps what it has, and the next update continues.
pub(crate) async fn update<M: Mirror>(
    addr: &Addr,
    what: &'static str,
    mirror: &M,
    bytes_per_s: u64,
) -> anyhow::Result<Updated> {
    let mirror = mirror.clone();
    let copy = move |mut source: Source, partition| {
        let mirror = mirror.clone();
        async move {
            let copied = copy(&mut source, &mirror, partition).await?;
            Ok((source, copied))
        }
    };
    let sources = Source::several(addr, CONNECTIONS, bytes_per_s).await?;
    let copied = each_partition(addr, what, sources, copy).await?;
    Ok(Updated { copied: copied.into_iter().fold(Copied::default(), Copied::plus), moment_ms: None })
}

/// Copies what a partition has and the mirror has not.
async fn copy(source: &mut Source, mirror: &impl Mirror, partition: Partition) -> anyhow::Result<Copied> {
    let mut copied = Copied::default();
    let mut after = mirror.highest_version(partition);
    let mut whole_copies = u32::from(after == 0);
    let mut from = Role::Follower;
    loop {
        let page = source.page(from, partition, after).await?;
        let bytes: u64 = page.records.iter().map(Record::stored_bytes).sum();
        copied.records += page.records.len() as u64;
        copied.bytes += bytes;
        after = page.up_to;
        if !page.records.is_empty() {
            block_in_place(|| mirror.apply(page.records))?;
        }
        match page.digest {
            None => {}
            // The rest, and the digest that counts, are at the primary.
            Some(_) if from == Role::Follower => from = Role::Primary,
            Some(digest) if mirror.digest(partition) == digest => {
                mirror.mark_clean(partition, after);
                return Ok(copied);
            }
            Some(_) if whole_copies >= WHOLE_COPIES_MAX => {
                bail!("the copy of partition {partition} differs from its primary; run `caskctl verify`");
            }
            Some(_) => {
                block_in_place(|| mirror.clear(partition))?;
                (after, whole_copies, copied.again) = (0, whole_copies + 1, 1);
            }
        }
    }
}
