//! A new primary whose journal is outside the page cache, before any round of its upkeep.

use std::sync::atomic::{AtomicUsize, Ordering};

use caskade_engine::Record;
use caskade_engine::slots::{partition_of, reserved_key};

use super::*;
use crate::cells::Reply;
use crate::cells::execute::Executed;
use crate::partition::journal_key;

const READERS: [&str; 6] = ["request", "deletion", "job", "expiry", "feed", "upkeep"];

/// Returns the disk reads of the first reader of these records: without a partition's lock, and under one.
async fn reads_of_first(reader: &str, records: Vec<(Bytes, Option<Vec<u8>>)>) -> [usize; 2] {
    let disk = FaultyFileSystem::new();
    let plane = alone_on(&disk, &Stopping::after(u64::MAX, 0));
    let partition = partition_of(b"absent");
    for ((key, value), version) in records.into_iter().zip(1..) {
        let value = value.map(Bytes::from);
        plane.engine().apply(vec![Record { key, version, expiry_ms: 0, user_flags: 0, value }]).unwrap();
    }
    let reads = Arc::new([AtomicUsize::new(0), AtomicUsize::new(0)]);
    let counted = Arc::clone(&reads);
    let cells = Arc::downgrade(&plane.cells);
    disk.evict();
    disk.watch_reads(move || {
        let is_locked = cells.upgrade().is_some_and(|cells| cells.has_locked_partition());
        counted[usize::from(is_locked)].fetch_add(1, Ordering::Relaxed);
    });
    let read = read_of("absent");
    match reader {
        "request" => assert_eq!(plane.submit(read).wait().await, Ok(Outcome::Entry(None))),
        "deletion" => {
            assert!(plane.submit(Operation { action: Action::Delete, ..read }).wait().await.is_ok())
        }
        "job" => assert!(matches!(
            plane.cells.execute_loading(partition, &read, Reply::Nobody),
            Executed::Done(Ok(Outcome::Entry(None)), _)
        )),
        "expiry" => assert_eq!(plane.cells.expire(partition, &[], Reply::Nobody), Some(0)),
        "feed" => assert_eq!(plane.cells.open_shares(partition), Some(Ok(Vec::new()))),
        _ => assert!(plane.cells.unfinished(partition).is_empty()),
    }
    reads.each_ref().map(|count| count.load(Ordering::Relaxed))
}

#[tokio::test]
async fn first_reader_of_a_cold_journal_waits_for_it_without_the_lock() {
    for reader in READERS {
        let emptied = (journal_key(partition_of(b"absent")), None);
        assert_eq!(reads_of_first(reader, vec![emptied]).await, [1, 0], "{reader}");
    }
}

#[tokio::test]
async fn first_reader_of_a_journal_waits_for_its_cold_slots_without_the_lock() {
    const SLOTS: u8 = 10;
    let partition = partition_of(b"absent");
    let slot = |number| (reserved_key(partition, &format!("share-{number}")).into(), Some(vec![0; 100_000]));
    // Layout 3, the slots with their checksums, and no entry.
    let named = (0..SLOTS).flat_map(|number| [number, 7]);
    let journal = Vec::from_iter([3, 0, SLOTS].into_iter().chain(named).chain([0]));
    for reader in READERS {
        let records = (0..SLOTS).map(slot).chain([(journal_key(partition), Some(journal.clone()))]);
        let [unlocked, locked] = reads_of_first(reader, records.collect()).await;
        assert!(unlocked > 0 && locked == 0, "{reader}: {unlocked} reads, and {locked} under the lock");
    }
}
