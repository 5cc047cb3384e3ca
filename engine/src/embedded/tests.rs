//! Expired records become tombstones, unless they were written again.

use super::*;
use crate::engine::Engine;
use crate::options::{Options, SyncPolicy};

fn open(directory: &tempfile::TempDir) -> Engine {
    let options = Options { sync: SyncPolicy::Never, background: false, ..Options::new(directory.path()) };
    Engine::open(options).unwrap().0
}

#[test]
fn only_expired_records_are_deleted_also_if_their_timers_are_wrong() {
    let directory = tempfile::tempdir().unwrap();
    let engine = open(&directory);
    engine.put_with_expiry(b"past", b"value", 1).unwrap();
    engine.put_with_expiry(b"past too", b"value", 1).unwrap();
    engine.put_with_expiry(b"future", b"value", u64::MAX).unwrap();
    engine.put(b"ever", b"value").unwrap();
    let (version, place) = (engine.read(b"future").unwrap().unwrap().version, Place::of(b"future"));
    engine.0.keydir.date(place.partition, place.position, &[(version, 7)]);
    assert_eq!(delete_expired(&engine.0), 2);
    assert_eq!(delete_expired(&engine.0), 0, "they are tombstones already");
    assert_eq!((engine.stats().live_keys, engine.stats().tombstones), (2, 2));
    assert_eq!(engine.0.keydir.only_live_key(place.partition, place.position), None);
}

#[test]
fn record_written_after_the_search_is_not_buried() {
    let directory = tempfile::tempdir().unwrap();
    let engine = open(&directory);
    engine.put_with_expiry(b"key", b"old", 1).unwrap();
    let found = Search::new(&engine.0, 1).next().unwrap();
    engine.put(b"key", b"new").unwrap();
    assert_eq!(bury(&engine.0, &found).unwrap(), 0);
    assert_eq!(engine.get(b"key").unwrap().as_deref(), Some(&b"new"[..]));
}

#[test]
fn absolute_expiries_of_a_node_are_plain_unix_times_to_an_engine() {
    let directory = tempfile::tempdir().unwrap();
    let options = Options {
        background: false,
        index: crate::options::Index::Ordered,
        ..Options::new(directory.path())
    };
    let later_ms = now_ms() + 3_600_000;
    let record = |key: &'static str, version, unix_ms| {
        let expiry_ms = crate::expiry::absolute(unix_ms).unwrap();
        crate::Record { key: key.into(), version, expiry_ms, user_flags: 0, value: Some("value".into()) }
    };
    let (store, _) = crate::replicated::Store::open(options.clone()).unwrap();
    store.apply(vec![record("past", 1, 5), record("future", 2, later_ms)]).unwrap();
    drop(store);

    let (engine, _) = Engine::open(options).unwrap();
    assert_eq!(engine.get(b"past").unwrap(), None);
    let listed = engine.iterate().chain(engine.prefix(b"").unwrap()).map(Result::unwrap);
    let shown = listed.chain(engine.read(b"future").unwrap()).map(|record| record.expiry_ms);
    assert_eq!(Vec::from_iter(shown), [later_ms; 3]);
    assert_eq!(delete_expired(&engine.0), 1);
    let page = engine.range_page(None, std::ops::Bound::Unbounded, std::ops::Bound::Unbounded, 10).unwrap();
    assert_eq!(Vec::from_iter(page.keys.iter().map(|key| key.expiry_ms)), [later_ms]);
}
