//! The search for the records that are due: what it finds, and what it reads.

use bytes::Bytes;
use caskade_engine::replicated::{Due, DueCursor, Store};
use caskade_engine::slots::{Partition, partition_of};
use caskade_engine::spaces::{Placement, receipt_key, stored_key};
use caskade_engine::testing::{Fault, FaultyFileSystem, FileCall};
use caskade_engine::{Record, SyncPolicy};

use crate::support::{Draw, Model, open_store_on, quiet, tombstone, value};

fn open(disk: &FaultyFileSystem) -> Store {
    open_store_on(disk, &quiet(SyncPolicy::Never)).unwrap().0
}

/// Returns the keys of a whole search, sorted.
pub(crate) fn due_keys(store: &Store, partition: Partition, until_ms: u64) -> Vec<Bytes> {
    let mut keys = Vec::new();
    let mut next = Some(DueCursor::default());
    while let Some(from) = next {
        let page = store.due_page(partition, until_ms, from, 20);
        keys.extend(page.keys.into_iter().map(|info| info.key));
        next = page.next;
    }
    keys.sort();
    keys
}

fn check(disk: &FaultyFileSystem, store: &Store, model: &Model) {
    let partition = partition_of(b"{one}");
    assert_eq!(store.unknown_expiries(partition), 0);
    for until_ms in [100, 130, 400, u64::MAX] {
        let due = || model.values().filter(|record| (1..=until_ms).contains(&record.expiry_ms));
        let since_ms = due().map(|record| record.expiry_ms).min();
        let figures = since_ms.map(|since_ms| Due { records: due().count() as u64, since_ms });
        assert_eq!(store.due(partition, until_ms, u64::MAX), figures);
        assert!(due_keys(store, partition, until_ms).iter().eq(due().map(|record| &record.key)));
    }
    disk.inject(Fault::io_error(FileCall::Read, 0).lasting());
    assert!(due_keys(store, partition, 100).is_empty());
    assert_eq!(disk.clear_faults(), 0, "a search has read records that are not due");
}

#[test]
fn due_records_are_those_of_a_model_also_after_merges_starts_and_a_drop() {
    let disk = FaultyFileSystem::new();
    let partition = partition_of(b"{one}");
    let mut draw = Draw(1);
    let mut model = Model::new();
    for round in 0..6 {
        let store = open(&disk);
        check(&disk, &store, &model);
        if round == 4 {
            store.drop_partitions(&[partition]).unwrap();
            model.clear();
            check(&disk, &store, &model);
        }
        for version in round * 2000 + 2..round * 2000 + 1500 {
            let name = format!("{{one}}{}", draw.below(300));
            let key = match draw.below(3) {
                0 => receipt_key(partition, name.as_bytes()),
                database => stored_key(database as u16 - 1, Placement::Spread, name.as_bytes()),
            };
            let expiry_ms = if draw.below(4) == 0 { 0 } else { 101 + draw.below(900) };
            let live = Record { expiry_ms, ..value(&key, version, &[1; 100]) };
            if draw.below(5) == 0 {
                store.apply(vec![tombstone(&key, version)]).unwrap();
                model.remove(&live.key);
            } else {
                // An older record arrives late, as in a copy.
                store.apply(vec![live.clone()]).unwrap();
                store.apply(vec![Record { expiry_ms: 1, version: 1, ..live.clone() }]).unwrap();
                model.insert(live.key.clone(), live);
            }
        }
        if round % 2 == 1 {
            store.merge().unwrap();
        }
        store.run_once().unwrap();
        check(&disk, &store, &model);
    }
}
