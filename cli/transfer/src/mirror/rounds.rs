//! Brings a mirror near to a cluster whose data exceed the page cache, in [rounds](crate::rounds).
//!
//! The pages of a round are short. A mirror is read partition by partition later, so it gets them in batches.

use caskade_engine::Record;
use caskade_engine::slots::all_partitions;
use parking_lot::Mutex;

use super::{Copied, Mirror, NEAR_BYTES};
use crate::client::Addr;
use crate::output::bar;
use crate::partitions::{Role, Source, cost};
use crate::rounds::{Reached, Turn, read_in_rounds};
use crate::task::as_counted_task;

/// Cost of a partition's records from which on they are stored: a compressed block of a backup.
const BATCH_BYTES: u64 = 64 << 10;

/// The records that wait for their batch by partition, each list with its cost, and the stored ones.
struct Batches {
    waiting: Vec<(Vec<Record>, u64)>,
    copied: Copied,
}

/// Copies changes, again and again while that brings the mirror much nearer. Returns `None` if the nodes
/// advise no rounds.
pub(super) async fn copy(
    addr: &Addr,
    what: &'static str,
    mirror: &impl Mirror,
    sources: &[Source],
) -> anyhow::Result<Option<Copied>> {
    let mut sources = sources.to_vec();
    let mut all = None;
    let mut last_bytes = u64::MAX;
    while let Some(pass) = copy_once(addr, what, mirror, &mut sources).await? {
        all = Some(pass.plus(all.unwrap_or_default()));
        if pass.bytes <= NEAR_BYTES || pass.bytes > last_bytes / 2 {
            break;
        }
        last_bytes = pass.bytes;
    }
    Ok(all)
}

async fn copy_once(
    addr: &Addr,
    what: &'static str,
    mirror: &impl Mirror,
    sources: &mut [Source],
) -> anyhow::Result<Option<Copied>> {
    let waiting = vec![Default::default(); all_partitions().len()];
    let batches = Mutex::new(Batches { waiting, copied: Copied::default() });
    let read = async |source: &mut Source, turn: Turn| {
        let page = source.page_of(Role::Follower, turn).await?;
        let reached = Reached::of(&page);
        let Batches { waiting, copied } = &mut *batches.lock();
        let batch = &mut waiting[usize::from(turn.partition)];
        batch.1 += cost(&page.records);
        batch.0.extend(page.records);
        if batch.1 >= BATCH_BYTES {
            copied.store(mirror, std::mem::take(batch).0)?;
        }
        Ok(reached)
    };
    let starts = all_partitions().map(|partition| (partition, mirror.highest_version(partition)));
    let bar = bar(what, all_partitions().len() as u64);
    let rounds = read_in_rounds((sources, Role::Follower), starts, &bar, read);
    let is_advised = as_counted_task(addr, what, &bar, rounds).await;
    // Also after a failure or a cancellation, so that the next command continues behind them.
    let Batches { waiting, mut copied } = batches.into_inner();
    waiting.into_iter().try_for_each(|(records, _)| copied.store(mirror, records))?;
    Ok(is_advised?.then_some(copied))
}
