//! A log whose file cannot be written, a callback that panics, and appends that share a sync.

use std::sync::mpsc;

use bytes::Bytes;

use super::*;
use crate::data_file::FileTable;
use crate::file_system::{FileSystem, OpenMode};
use crate::format::FILE_HEADER_LEN;

/// Creates a log whose active file cannot be written, because it is open for reading only.
fn broken_log(path: &std::path::Path, sync: SyncPolicy) -> Log {
    let options = Options { sync, ..Options::new(path) };
    let file_system = Arc::new(crate::file_system::RealFileSystem);
    let (directory, _) = Directory::open(file_system.clone(), path, 0).unwrap();
    let files = Arc::new(FileTable::new(
        Arc::new(crate::file_system::RealFileSystem),
        &crate::options::Options::new("unused"),
    ));
    let (active, _) = create_active(&directory, &files, random_salt()).unwrap();
    let read_only = file_system.open(&active.path, OpenMode::Read).unwrap();
    let start = FILE_HEADER_LEN as u64;
    let writer = Writer::new(&options, files, (active, read_only), start, (start, false));
    let directory = Arc::new(directory);
    let history = Arc::new(History::open(directory.clone(), &[]).unwrap());
    let keydir = Arc::new(Keydir::new(&[0; crate::slots::PARTITIONS as usize], options.index));
    Log::start(&options, directory, &history, &keydir, writer).unwrap()
}

fn append(log: &Log) -> Result<Appended, AppendError> {
    let record = Record {
        key: Bytes::from_static(b"key"),
        version: 1,
        expiry_ms: 0,
        user_flags: 0,
        value: Some(Bytes::from_static(b"value")),
    };
    let (sender, receiver) = mpsc::channel();
    log.enqueue(&[record], None, Box::new(move |result| sender.send(result).unwrap()));
    log.begin_commit();
    receiver.recv().unwrap()
}

#[test]
fn failed_write_that_cannot_be_taken_back_stops_the_log() {
    for sync in [SyncPolicy::Always, SyncPolicy::Never] {
        let directory = tempfile::tempdir().unwrap();
        let log = broken_log(directory.path(), sync);
        for _ in 0..3 {
            let error = append(&log).unwrap_err();
            assert!(matches!(error, AppendError::Poisoned(_)), "{sync}: {error}");
            assert!(error.to_string().contains("reopen the store"), "{error}");
        }
        assert!(matches!(log.close(), Err(AppendError::Poisoned(_))));
    }
}

#[test]
fn callback_that_panics_stops_nothing() {
    let directory = tempfile::tempdir().unwrap();
    let (engine, _) = crate::replicated::Store::open(Options::new(directory.path())).unwrap();
    let tombstone = Record { key: Bytes::new(), version: 1, expiry_ms: 0, user_flags: 0, value: None };
    engine.append(vec![tombstone], |_| panic!("in a callback, as the test wants"));
    let (key, value) = (Bytes::from_static(b"key"), Some(Bytes::from_static(b"value")));
    let value = Record { key, version: 2, expiry_ms: 0, user_flags: 0, value };
    engine.apply(vec![value.clone()]).unwrap();
    assert_eq!(engine.read(b"key").unwrap(), Some(value));
}

#[test]
fn enqueued_appends_share_a_sync_and_are_reported_together() {
    static GROUPS: AtomicU64 = AtomicU64::new(0);
    let directory = tempfile::tempdir().unwrap();
    let mut options = Options::new(directory.path());
    options.around_reports = AroundReports(|report_all| {
        report_all();
        GROUPS.fetch_add(1, Ordering::Relaxed);
    });
    let (store, _) = crate::replicated::Store::open(options).unwrap();
    let (sender, receiver) = mpsc::channel();
    for version in 1..=10 {
        let sender = sender.clone();
        let (key, value) = (Bytes::from(vec![version as u8]), Some(Bytes::new()));
        let record = Record { key, version, expiry_ms: 0, user_flags: 0, value };
        store.enqueue(&[record], move |result| sender.send(result.is_ok()).unwrap());
    }
    store.begin_commit();
    assert!((0..10).all(|_| receiver.recv().unwrap()));
    drop(store);
    // One, unless the thread was awake and took the first ones by themselves.
    assert!((1..=3).contains(&GROUPS.load(Ordering::Relaxed)));
}

#[test]
fn initializing_space_ahead_overwrites_no_record() {
    let directory = tempfile::tempdir().unwrap();
    let open =
        || crate::Engine::open(Options { max_file_size: 1 << 20, ..Options::new(directory.path()) }).unwrap();
    // Short and long groups, over several steps, files and starts.
    let value = |key: u8| vec![key; if key.is_multiple_of(50) { 300_000 } else { 9_000 }];
    for keys in [1..120, 120..240] {
        let (engine, _) = open();
        keys.for_each(|key| engine.put(&[key], &value(key)).unwrap());
    }
    let (engine, recovery) = open();
    assert!(!recovery.is_damaged(), "{recovery:?}");
    assert!((1..240).all(|key| engine.get(&[key]).unwrap().as_deref() == Some(&value(key)[..])));
}

#[test]
fn log_holds_a_prefix_of_each_chain() {
    use crate::testing::{Fault, FaultyFileSystem, FileCall};
    for sync in [SyncPolicy::Always, SyncPolicy::Never] {
        let (disk, (sender, results)) = (FaultyFileSystem::new(), mpsc::channel());
        let options = Options {
            sync,
            log_thread: false,
            background: false,
            map_files: false,
            ..Options::new("/store")
        };
        let (store, _) = crate::replicated::Store::open_on(Arc::new(disk.clone()), options).unwrap();
        let append = |chain, version| {
            let (sender, record) = (
                sender.clone(),
                Record { key: "k".into(), version, expiry_ms: 0, user_flags: 0, value: None },
            );
            store.enqueue_in(NonZeroU64::new(chain), &[record], None, move |it| {
                sender.send(it.is_ok()).unwrap()
            });
        };
        disk.inject(Fault::disk_full(FileCall::Write, 0).on(".data"));
        append(7, 1);
        let failing = store.take_appends();
        append(7, 2);
        failing.into_iter().for_each(TakenGroup::commit);
        store.take_appends().into_iter().for_each(TakenGroup::commit);
        append(7, 3);
        append(8, 1);
        store.take_appends().into_iter().for_each(TakenGroup::commit);
        assert_eq!(Vec::from_iter(results.try_iter()), [false, false, false, true], "{sync}");
    }
}
