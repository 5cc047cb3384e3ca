//! An embedded store frees the space of expired keys by itself.

use std::time::{Duration, Instant};

use caskade_engine::{Engine, Options, SyncPolicy};

use crate::support::{fast_directory, open, small};

const EXPIRED: u64 = 600;
const KEPT: u64 = 2;

fn fill(engine: &Engine) {
    engine.put(b"ever", b"value").unwrap();
    engine.put_with_expiry(b"later", b"value", u64::MAX).unwrap();
    for number in 0..EXPIRED {
        engine.put_with_expiry(format!("key-{number}").as_bytes(), &[7; 10_000], 1).unwrap();
    }
}

/// Returns whether no more than the active file and one other is left.
fn is_freed(engine: &Engine, options: &Options) -> bool {
    engine.stats().live_keys == KEPT && engine.stats().disk_bytes <= 2 * options.max_file_size
}

#[test]
fn thread_of_the_engine_frees_the_space_of_expired_keys() {
    let directory = fast_directory();
    let options = small(directory.path(), SyncPolicy::Never);
    let engine = open(&options);
    fill(&engine);
    let began = Instant::now();
    while !is_freed(&engine, &options) {
        assert!(began.elapsed() < Duration::from_secs(30), "{:?}", engine.stats());
        std::thread::sleep(Duration::from_millis(50));
    }
    assert_eq!(engine.iterate().count() as u64, KEPT);
}

#[test]
fn one_round_or_one_merge_frees_the_keys_that_expired_before_the_start() {
    for work in [Engine::run_once, Engine::merge] {
        let directory = fast_directory();
        let options = Options { background: false, ..small(directory.path(), SyncPolicy::Never) };
        fill(&open(&options));
        let engine = open(&options);
        assert_eq!(work(&engine).unwrap().records_expired, EXPIRED);
        assert!(is_freed(&engine, &options), "{:?}", engine.stats());
        drop(engine);
        assert_eq!(open(&options).stats().live_keys, KEPT);
    }
}
