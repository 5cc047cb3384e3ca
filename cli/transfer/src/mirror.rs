//! Makes a mirror of a cluster's records equal to one moment of the cluster, while clients read and write.
//!
//! The mirror first catches up, partition by partition, and then receives the rest of a [`moment`]. A
//! follower sends the records, where there is one, and the primary only the newest. Only records that are
//! newer than those of the mirror are sent. Each partition is checked: the digest of its keys and versions in
//! the mirror equals the one that its primary computed. Where it does not, because the nodes no longer have a
//! tombstone, the partition is copied as a whole.

pub(crate) mod continuity;
mod moment;
mod rounds;

use std::io::{self, Write as _};
use std::time::Duration;

use anyhow::bail;
use caskade_api::databases::Databases;
use caskade_engine::options::Budget;
use caskade_engine::replicated::Store;
use caskade_engine::slots::Partition;
use caskade_engine::{Record, Version};
use tokio::time::Instant;

use self::moment::NoMoment;
use crate::client::{Addr, Client};
use crate::clock::block_in_place;
use crate::partitions::{Role, Source};
use crate::task::each_partition;

/// Connections that copy partitions concurrently.
const CONNECTIONS: usize = 8;
/// Maximum number of times that a partition is copied as a whole. A merge may drop a tombstone meanwhile, and
/// a failover or takeover may change what was sent already.
const WHOLE_COPIES_MAX: u32 = 5;
/// Bytes of a pass after which the mirror is near enough to the cluster for a moment.
const NEAR_BYTES: u64 = 4 << 20;
/// Time for which moments are tried while the cluster takes none, as during a failover or a hand-over.
const MOMENT_PATIENCE: Duration = Duration::from_secs(120);
/// Upper bound of the pause between two such attempts, in milliseconds. It is random, so that two programs do
/// not hinder each other again.
const MOMENT_PAUSE_MS_MAX: u64 = 600;
/// Maximum number of moments that may be lost while they are read.
const LOST_MOMENTS_MAX: u32 = 10;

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
    /// Stores records of one partition in a mirror, and counts them.
    fn store(&mut self, mirror: &impl Mirror, records: Vec<Record>) -> anyhow::Result<()> {
        self.records += records.len() as u64;
        self.bytes += records.iter().map(Record::stored_bytes).sum::<u64>();
        if records.is_empty() { Ok(()) } else { block_in_place(|| mirror.apply(records)) }
    }

    fn plus(self, other: Self) -> Self {
        Self {
            records: self.records + other.records,
            bytes: self.bytes + other.bytes,
            again: self.again + other.again,
        }
    }
}

/// Result of [`update`].
#[derive(Clone, Debug)]
pub(crate) struct Updated {
    pub(crate) copied: Copied,
    /// Cluster time of the moment whose state the mirror has, in milliseconds since 1970; `None`: each
    /// partition is of another moment, because the nodes offer no common one.
    pub(crate) moment_ms: Option<u64>,
    /// The numbers of the databases at that moment.
    pub(crate) databases: Databases,
}

/// Makes a mirror equal to one moment of the cluster. `what` names the task; `budget` limits the rate
/// until the moment.
///
/// # Errors
/// The nodes did not answer, or the mirror failed. It keeps what it has, and the next update continues.
pub(crate) async fn update<M: Mirror>(
    addr: &Addr,
    what: &'static str,
    mirror: &M,
    budget: &Budget,
) -> anyhow::Result<Updated> {
    update_from(addr, what, mirror, budget, false).await
}

/// Does what [`update`] does. A mirror that `is_near` the cluster already takes its moment at once, and so
/// asks only for the partitions that have changed.
pub(crate) async fn update_from<M: Mirror>(
    addr: &Addr,
    what: &'static str,
    mirror: &M,
    budget: &Budget,
    is_near: bool,
) -> anyhow::Result<Updated> {
    let sources = Source::several(addr, CONNECTIONS, budget).await?;
    // The first address may be that of a node that fails meanwhile.
    let nodes: Vec<Addr> = sources.first().map_or(&[][..], Source::nodes).iter().rev().cloned().collect();
    let mut copied = if is_near { Copied::default() } else { catch_up(addr, what, mirror, &sources).await? };
    let (mut lost, mut deadline) = (0, Instant::now() + MOMENT_PATIENCE);
    for node in nodes.iter().cycle() {
        match moment::reach(node, mirror).await {
            Ok(reached) => return Ok(Updated { copied: copied.plus(reached.copied), ..reached }),
            Err(NoMoment::NotOffered(why)) => {
                let _ = writeln!(
                    io::stderr(),
                    "caskctl: this {what} is one moment of each partition, not of the whole cluster, so it \
                     may hold a part of a transaction over several slots; the nodes are of an older \
                     release, or this user may not run CASK.MOMENT ({why})"
                );
                let databases = Client::connect(node).await?.databases().await?;
                return Ok(Updated { copied, moment_ms: None, databases });
            }
            Err(NoMoment::NotTaken(_)) if Instant::now() < deadline => {
                tokio::time::sleep(Duration::from_millis(rand::random_range(..MOMENT_PAUSE_MS_MAX))).await;
            }
            Err(NoMoment::Lost(_)) if lost < LOST_MOMENTS_MAX => {
                // Clients may write faster than the limit allows to follow.
                let unlimited: Vec<Source> = sources.iter().map(Source::without_limit).collect();
                copied = copied.plus(catch_up(addr, what, mirror, &unlimited).await?);
                (lost, deadline) = (lost + 1, Instant::now() + MOMENT_PATIENCE);
            }
            Err(NoMoment::Failed(error)) => return Err(error),
            Err(why) => bail!(
                "the cluster gave no moment for this {what}: {why}; it is not complete; check \
                 `caskctl status`, and repeat the command to continue"
            ),
        }
    }
    bail!("there is no node to read from")
}

/// Copies the changes of all partitions, again and again while that brings the mirror much nearer.
async fn catch_up<M: Mirror>(
    addr: &Addr,
    what: &'static str,
    mirror: &M,
    sources: &[Source],
) -> anyhow::Result<Copied> {
    let (mut all, mut last_bytes) = (Copied::default(), u64::MAX);
    let mut is_first = true;
    loop {
        let in_rounds = rounds::copy(addr, what, mirror, sources).await?;
        all = all.plus(in_rounds.unwrap_or_default());
        // Many partitions may differ, and the next rounds copy them with far fewer disk requests.
        let postpones = std::mem::take(&mut is_first) && in_rounds.is_some();
        let mirror = mirror.clone();
        let copy = move |mut source: Source, partition| {
            let mirror = mirror.clone();
            async move {
                let copied = copy(&mut source, &mirror, partition, postpones).await?;
                Ok((source, copied))
            }
        };
        let pass = each_partition(addr, what, sources.to_vec(), copy).await?;
        let pass = pass.into_iter().fold(Copied::default(), Copied::plus);
        all = all.plus(pass);
        if postpones && pass.again > 0 {
            continue;
        }
        if pass.bytes <= NEAR_BYTES || pass.bytes > last_bytes / 2 {
            return Ok(all);
        }
        last_bytes = pass.bytes;
    }
}

/// Copies what a partition has and the mirror has not. `postpones`: if it must be copied as a whole, it is
/// only cleared.
async fn copy(
    source: &mut Source,
    mirror: &impl Mirror,
    partition: Partition,
    postpones: bool,
) -> anyhow::Result<Copied> {
    let mut copied = Copied::default();
    let mut after = mirror.highest_version(partition);
    let mut whole_copies = u32::from(after == 0);
    let mut from = Role::Follower;
    loop {
        let page = source.page(from, partition, after).await?;
        after = page.up_to;
        copied.store(mirror, page.records)?;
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
                if postpones {
                    return Ok(copied);
                }
            }
        }
    }
}
