//! Reads all records of a store that nothing changes any more.

use caskade_engine::Record;
use caskade_engine::replicated::{Store, position_of};
use caskade_engine::slots::{PARTITIONS, all_partitions};
use indicatif::ProgressBar;

/// Bytes of records that are read together.
const PAGE_BYTES: u64 = 4 << 20;

/// The order in which records are read.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Order {
    /// For a copy, which was written partition by partition.
    Partitions,
    /// For the store of a node, in which the records of a partition are scattered.
    Files,
}

/// Passes each record to `take` once, and `None` for those that cannot be read. `bar` counts to the number of
/// partitions.
pub(super) fn each(
    store: &Store,
    order: Order,
    bar: &ProgressBar,
    mut take: impl FnMut(Option<&Record>) -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    let records_of = |partition| {
        let stats = store.partition_stats(partition);
        stats.live_keys + stats.tombstones
    };
    let records: u64 = all_partitions().map(records_of).sum();
    // By partition: position and version of each record, folded into one number.
    let mut taken: Vec<Vec<u64>> = vec![Vec::new(); PARTITIONS.into()];
    let mut count = 0;
    let mut advance = |more: usize| {
        count += more as u64;
        bar.set_position(count * all_partitions().len() as u64 / records.max(1));
    };
    let mut walk = (order == Order::Files).then(|| store.walk_files());
    while let Some(walked) = walk.as_mut().and_then(|walk| store.continue_walk(walk, PAGE_BYTES, |_| true)) {
        for (id, record, _) in &walked.records {
            taken[usize::from(id.partition)].push(id.position ^ id.version);
            take(Some(record))?;
        }
        advance(walked.records.len());
    }
    // A walk passes over damage, and over what follows a failed read.
    for (partition, mut taken) in all_partitions().zip(taken) {
        taken.sort_unstable();
        let is_new = |it: &&Record| taken.binary_search(&(position_of(&it.key) ^ it.version)).is_err();
        let mut after = ((taken.len() as u64) < records_of(partition)).then_some(0);
        while let Some(from) = after {
            let (page, unreadable) = store.readable_changes(partition, from, PAGE_BYTES);
            if unreadable > 0 {
                take(None)?;
            }
            after = page.more.then_some(page.up_to);
            let new = Vec::from_iter(page.records.iter().filter(is_new));
            advance(new.len());
            new.into_iter().try_for_each(|record| take(Some(record)))?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicU64, Ordering};

    use caskade_engine::testing::{Fault, FaultyFileSystem, FileCall};
    use caskade_engine::{Options, Version};

    use super::*;

    const KEYS: u64 = 5_000;

    fn filled(disk: &FaultyFileSystem) -> Store {
        let options = Options { background: false, max_file_size: 1 << 20, ..Options::new("/store") };
        let store = Store::open_on(Arc::new(disk.clone()), options).unwrap().0;
        for version in 1..=KEYS {
            let value = Some(format!("{version:0500}").into());
            let key = format!("key:{version}").into();
            store.apply(vec![Record { key, version, expiry_ms: 0, user_flags: 0, value }]).unwrap();
        }
        store
    }

    fn versions(store: &Store) -> Vec<Option<Version>> {
        let mut found = Vec::new();
        let take = |record: Option<&Record>| {
            found.push(record.map(|it| it.version));
            Ok(())
        };
        each(store, Order::Files, &ProgressBar::hidden(), take).unwrap();
        found.sort_unstable();
        found
    }

    #[test]
    fn cold_store_of_a_node_needs_one_read_for_many_keys() {
        let disk = FaultyFileSystem::new();
        let store = filled(&disk);
        let reads = Arc::new(AtomicU64::new(0));
        let counted = Arc::clone(&reads);
        disk.evict();
        disk.watch_reads(move || _ = counted.fetch_add(1, Ordering::Relaxed));
        assert!(versions(&store).into_iter().eq((1..=KEYS).map(Some)));
        assert!(reads.load(Ordering::Relaxed) <= KEYS / 20, "{reads:?} reads");
    }

    #[test]
    fn failed_read_of_a_file_neither_loses_nor_repeats_a_key() {
        let disk = FaultyFileSystem::new();
        let store = filled(&disk);
        disk.inject(Fault::io_error(FileCall::Read, 1));
        assert!(versions(&store).into_iter().eq((1..=KEYS).map(Some)));
        assert_eq!(disk.clear_faults(), 1);
    }
}
