//! Reads many partitions side by side, in the rounds that the nodes advise (`CASK.CHANGES AHEAD`).
//!
//! A node whose data exceed its page cache needs a disk request for each record of a reader that takes one
//! partition after the other. In rounds it reads long stretches of its files instead.
//!
//! Invariant: each partition is still read page after page in the order of its versions, so a reader
//! continues from wherever the rounds end. They end silently if no node advises any.

use std::collections::BTreeMap;

use caskade_engine::Version;
use caskade_engine::cold::Portion;
use caskade_engine::slots::{Partition, all_partitions};
use futures::future::{join_all, try_join_all};
use indicatif::ProgressBar;
use parking_lot::Mutex;

use crate::partitions::{Page, Role, Source};

/// Rounds in a row without any progress after which the rest is left to the reader.
const IDLE_ROUNDS_MAX: u32 = 30;

/// A page that is due.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Turn {
    pub(crate) partition: Partition,
    pub(crate) after: Version,
    /// Upper bound of its records.
    pub(crate) count: u64,
}

impl Turn {
    /// Returns the request of its page.
    pub(crate) fn command(self) -> redis::Cmd {
        let mut command = redis::cmd("CASK.CHANGES");
        command
            .arg(self.partition)
            .arg("FROM")
            .arg(self.after)
            .arg("COUNT")
            .arg(self.count.min(u32::MAX.into()));
        command
    }
}

/// The end of a page that is not the last one of its partition.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Reached {
    pub(crate) up_to: Version,
    pub(crate) records: u64,
}

impl Reached {
    /// Returns the end of a page; `None` if it is the last one.
    pub(crate) fn of(page: &Page) -> Option<Self> {
        page.digest.is_none().then_some(Self { up_to: page.up_to, records: page.records.len() as u64 })
    }
}

/// The progress in one partition.
#[derive(Clone, Copy, Debug, Default)]
struct Lane {
    after: Version,
    /// Its first advice. Later writes are left to the reader, so that the rounds end.
    first: Option<Portion>,
    taken: u64,
}

/// Reads partitions from these versions on, by a function that requests one page and returns `None` when
/// that partition needs no further round. Returns whether a node has advised rounds.
///
/// # Errors
/// The first error of `read`.
pub(crate) async fn read_in_rounds(
    (sources, role): (&mut [Source], Role),
    starts: impl IntoIterator<Item = (Partition, Version)>,
    bar: &ProgressBar,
    read: impl AsyncFn(&mut Source, Turn) -> anyhow::Result<Option<Reached>>,
) -> anyhow::Result<bool> {
    let lane = |(partition, after)| (partition, Lane { after, ..Lane::default() });
    let mut lanes = BTreeMap::from_iter(starts.into_iter().map(lane));
    let mut idle_rounds = 0;
    let mut is_advised = false;
    while !lanes.is_empty() && idle_rounds < IDLE_ROUNDS_MAX {
        let due = next_round(sources, role, &mut lanes).await;
        is_advised |= !due.is_empty();
        if !is_advised {
            break;
        }
        idle_rounds = if due.iter().any(|(.., changes)| *changes > 0) { 0 } else { idle_rounds + 1 };
        let due = Mutex::new(due.into_iter());
        // A function, so that the lock is not held while a lane is read.
        let next_due = || due.lock().next();
        let work = async |source: &mut Source| {
            let mut unfinished = Vec::new();
            while let Some((partition, lane, changes)) = next_due() {
                let lane = lane.advance(source, partition, changes, &read).await?;
                unfinished.extend(lane.map(|lane| (partition, lane)));
            }
            anyhow::Ok(unfinished)
        };
        lanes.extend(try_join_all(sources.iter_mut().map(work)).await?.into_iter().flatten());
        let left: f64 = lanes.values().map(Lane::share_left).sum();
        bar.set_position(all_partitions().len() as u64 - (left.ceil() as u64).max(1));
    }
    Ok(is_advised)
}

impl Lane {
    /// Takes so many changes. Returns `None` if that ends the lane.
    async fn advance(
        mut self,
        source: &mut Source,
        partition: Partition,
        mut count: u64,
        read: &impl AsyncFn(&mut Source, Turn) -> anyhow::Result<Option<Reached>>,
    ) -> anyhow::Result<Option<Self>> {
        let goal = self.first.map_or(0, |first| first.newest);
        while count > 0 && self.after < goal {
            let Some(reached) = read(source, Turn { partition, after: self.after, count }).await? else {
                return Ok(None);
            };
            self.after = reached.up_to;
            self.taken += reached.records;
            count = count.saturating_sub(reached.records.max(1));
        }
        Ok((self.after < goal).then_some(self))
    }

    fn share_left(&self) -> f64 {
        let records = self.first.map_or(0, |first| first.records).max(1);
        records.saturating_sub(self.taken) as f64 / records as f64
    }
}

/// Asks the nodes for the next round, all at one time, because each reads its disk meanwhile. Returns the
/// lanes with their numbers of changes. Leaves those of failed nodes, and drops those that need no rounds.
async fn next_round(
    sources: &mut [Source],
    role: Role,
    lanes: &mut BTreeMap<Partition, Lane>,
) -> Vec<(Partition, Lane, u64)> {
    let Some(first) = sources.first_mut() else { return Vec::new() };
    let mut by_node = BTreeMap::<usize, Vec<(Partition, Version)>>::new();
    for (partition, lane) in lanes.iter() {
        by_node.entry(first.node_for(role, *partition)).or_default().push((*partition, lane.after));
    }
    let by_node = Vec::from_iter(by_node);
    let mut due = Vec::new();
    for some in by_node.chunks(sources.len()) {
        let questions =
            sources.iter_mut().zip(some).map(|(it, (node, asked))| it.next_round((*node, role), asked));
        for (answer, (node, asked)) in join_all(questions).await.into_iter().zip(some) {
            let Ok(portions) = answer else {
                // The node with the other copy advises next.
                sources.iter_mut().for_each(|source| source.note_failure((*node, role)));
                continue;
            };
            let mut portions = portions.into_iter();
            for (partition, _) in asked {
                if let Some((mut lane, portion)) = lanes.remove(partition).zip(portions.next()) {
                    lane.first.get_or_insert(portion);
                    due.push((*partition, lane, portion.changes));
                }
            }
        }
    }
    due
}
