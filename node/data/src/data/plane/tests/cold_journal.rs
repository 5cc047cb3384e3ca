//! A new primary whose journal is outside the page cache, before any round of its upkeep.

use std::sync::atomic::{AtomicUsize, Ordering};

use caskade_engine::Record;
use caskade_engine::slots::partition_of;

use super::*;
use crate::data::cells::Reply;
use crate::partition::journal_key;

#[tokio::test]
async fn first_reader_of_a_cold_journal_waits_for_it_without_the_lock() {
    for reader in ["request", "expiry", "feed", "upkeep"] {
        let disk = FaultyFileSystem::new();
        let plane = alone_on(&disk, &Stopping::after(u64::MAX, 0));
        let partition = partition_of(b"absent");
        let emptied =
            Record { key: journal_key(partition), version: 1, expiry_ms: 0, user_flags: 0, value: None };
        plane.engine().apply(vec![emptied]).unwrap();
        // By whether a partition was locked.
        let reads = Arc::new([AtomicUsize::new(0), AtomicUsize::new(0)]);
        let counted = Arc::clone(&reads);
        let cells = Arc::downgrade(&plane.cells);
        disk.evict();
        disk.watch_reads(move || {
            let is_locked = cells.upgrade().is_some_and(|cells| cells.has_locked_partition());
            counted[usize::from(is_locked)].fetch_add(1, Ordering::Relaxed);
        });
        match reader {
            "request" => assert_eq!(plane.submit(read_of("absent")).wait().await, Ok(Outcome::Entry(None))),
            "expiry" => assert_eq!(plane.cells.expire(partition, &[], Reply::Nobody), Some(0)),
            "feed" => assert_eq!(plane.cells.open_shares(partition), Some(Ok(Vec::new()))),
            _ => assert!(plane.cells.unfinished(partition).is_empty()),
        }
        assert_eq!(reads.each_ref().map(|count| count.load(Ordering::Relaxed)), [1, 0], "{reader}");
    }
}
