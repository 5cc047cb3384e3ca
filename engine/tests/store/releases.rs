//! The stores and snapshots of the releases open whole.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use caskade_engine::slots::all_partitions;
use caskade_engine::snapshot::restore_on;
use caskade_engine::testing::{Fault, FaultyFileSystem, FileCall, FileSystem};
use caskade_engine::{Engine, SyncPolicy};

use crate::due::due_keys;
use crate::support::{STORE, open_on, open_store_on, quiet};

const SNAPSHOT: &str = "/snapshot";

/// Returns a file system with the files of a folder of `tests/releases/stored` in the directory `to`.
fn disk_with(stored: &str, to: &str) -> FaultyFileSystem {
    let disk = FaultyFileSystem::new();
    disk.create_directory(Path::new(to)).unwrap();
    disk.sync_directory(Path::new("/")).unwrap();
    let from = Path::new(env!("CARGO_MANIFEST_DIR")).join("../tests/releases/stored").join(stored);
    for entry in std::fs::read_dir(from).unwrap().map(Result::unwrap) {
        disk.write_file(Path::new(to).join(entry.file_name()), &std::fs::read(entry.path()).unwrap())
            .unwrap();
    }
    disk
}

fn first_store() -> FaultyFileSystem {
    disk_with("13ac6ed/node-0/store", STORE)
}

/// Opens the store, and checks the keys of `tests/tests/clusters/releases/keys.rs`.
fn open_whole(disk: &FaultyFileSystem, what: &str) -> Engine {
    let (engine, recovery) = open_on(disk, &quiet(SyncPolicy::Always)).unwrap();
    assert!(!recovery.is_damaged(), "{what}: {recovery:?}");
    let kinds = [
        ("plain", Some(("first", 0, 0))),
        ("changed", Some(("second", 0, 0))),
        ("deleted", None),
        ("expiring", Some(("first", 7_258_118_400_000, 0))),
        ("flagged", Some(("first", 0, 0x8000_0007))),
    ];
    for (number, (kind, wanted)) in (0..10).flat_map(|number| kinds.map(|kind| (number, kind))) {
        let record = engine.read(format!("{kind}:{number}").as_bytes()).unwrap();
        let found = record.and_then(|record| Some((record.value?, record.expiry_ms, record.user_flags)));
        assert_eq!(
            found,
            wanted.map(|(value, at, flags)| (value.into(), at, flags)),
            "{what}: {kind}:{number}"
        );
    }
    engine
}

fn magics(disk: &FaultyFileSystem, extension: &str) -> Vec<Vec<u8>> {
    let files = disk.files().into_iter().filter(|file| file.extension().is_some_and(|end| end == extension));
    files.map(|file| disk.read_file(file).unwrap()[..8].to_vec()).collect()
}

#[test]
fn store_of_each_release_opens_takes_writes_and_is_merged() {
    let nodes = ["13ac6ed", "8164da6", "9eda546e", "4eb06182", "20c9f0b0", "22c73549", "bef54fae"]
        .map(|it| [format!("{it}/node-0"), format!("{it}/node-1")]);
    for release in nodes.as_flattened() {
        let disk = disk_with(&format!("{release}/store"), STORE);
        let hinted = magics(&disk, "hint").len();
        let engine = open_whole(&disk, release);
        assert!(disk.read_file("/store/eras").unwrap().starts_with(b"CKADERAS"));
        let hints = magics(&disk, "hint");
        assert!(hints.len() >= hinted && hints.iter().all(|magic| magic == b"CKADHINT"), "{hints:?}");
        engine.put(b"later", b"dead").unwrap();
        engine.put(b"later", b"written").unwrap();
        assert!(engine.merge().unwrap().files > 0);
        engine.close().unwrap();
        assert_eq!(open_whole(&disk, release).get(b"later").unwrap().unwrap(), &b"written"[..]);
    }
}

#[test]
fn expiring_keys_of_a_release_become_due() {
    let disk = disk_with("4eb06182/node-0/store", STORE);
    let (store, recovery) = open_store_on(&disk, &quiet(SyncPolicy::Always)).unwrap();
    assert_eq!(recovery.scanned_files, 1, "only the active file is scanned");
    let due = |until_ms| {
        let keys = all_partitions().flat_map(|partition| due_keys(&store, partition, until_ms));
        keys.filter(|key| key.starts_with(b"expiring:")).count()
    };
    assert_eq!([due(7_258_118_399_999), due(7_258_118_400_000)], [0, 10]);
}

#[test]
fn snapshot_of_13ac6ed_is_restored_and_not_changed() {
    let disk = disk_with("13ac6ed/snapshot", SNAPSHOT);
    let content = || -> Vec<(Vec<u8>, PathBuf)> {
        let files = disk.files().into_iter().filter(|file| file.starts_with(SNAPSHOT));
        files.map(|file| (disk.read_file(&file).unwrap(), file)).collect()
    };
    let before = content();
    let files: Arc<dyn FileSystem> = Arc::new(disk.clone());
    restore_on(&files, Path::new(SNAPSHOT), Path::new(STORE)).unwrap();
    open_whole(&disk, "restored").put(b"later", b"written").unwrap();
    assert!(content() == before);
}

/// Returns the number of calls before the first start on a store of 13ac6ed, and the number of its calls.
fn calls_of_the_migration() -> (u64, u64) {
    let disk = first_store();
    assert!(magics(&disk, "hint").contains(&b"CASKHINT".to_vec()));
    let before = disk.calls();
    drop(open_on(&disk, &quiet(SyncPolicy::Always)).unwrap());
    (before, disk.calls() - before)
}

#[test]
fn crash_at_any_call_of_the_migration_loses_nothing() {
    let (before, calls) = calls_of_the_migration();
    for call in 0..calls {
        let disk = first_store();
        disk.crash_within(before + call, call);
        drop(open_on(&disk, &quiet(SyncPolicy::Always)));
        for image in (0..3).map(|seed| disk.crashed(seed)).chain([disk.killed()]) {
            open_whole(&image, &format!("call {call}"));
        }
    }
}

#[test]
fn full_disk_at_any_call_of_the_migration_loses_nothing() {
    let by_call = (0..calls_of_the_migration().1).map(|call| {
        let disk = first_store();
        disk.inject(Fault { call: None, ..Fault::disk_full(FileCall::Write, call) }.lasting());
        (disk, format!("call {call}"))
    });
    let by_room = (0..40).map(|kibibytes| {
        let disk = first_store();
        disk.leave_free(kibibytes << 10);
        (disk, format!("{kibibytes} KiB"))
    });
    for (disk, what) in by_call.chain(by_room) {
        // No record may be appended while that release would still open the store.
        if let Ok((_, recovery)) = open_on(&disk, &quiet(SyncPolicy::Always)) {
            assert!(!recovery.is_damaged(), "{what}: {recovery:?}");
            assert!(disk.crashed(0).read_file("/store/eras").unwrap().starts_with(b"CKADERAS"), "{what}");
        }
        open_whole(&disk.crashed(1), &what);
        open_whole(&disk.killed(), &what);
    }
}
