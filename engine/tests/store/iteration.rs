//! Each way to walk an embedded store continues after a damaged record.

use std::ops::Bound::Unbounded;
use std::os::unix::fs::FileExt as _;

use caskade_engine::options::Index;
use caskade_engine::{Options, SyncPolicy};

use crate::support::{data_files, fast_directory, open, small};

const KEYS: usize = 200;

#[test]
fn damaged_record_costs_one_error_and_no_other_key() {
    let directory = fast_directory();
    let options = small(directory.path(), SyncPolicy::Always);
    let engine = open(&Options { background: false, index: Index::Ordered, ..options });
    for number in 0..KEYS {
        // With one hash tag, the keys are neighbours in every walk.
        engine.put(format!("{{a}}{number}").as_bytes(), format!("value {number}.").as_bytes()).unwrap();
    }
    let file = data_files(directory.path()).remove(0);
    let at = std::fs::read(&file).unwrap().windows(9).position(|bytes| bytes == b"value 77.").unwrap();
    std::fs::File::options().write(true).open(&file).unwrap().write_all_at(b"?", at as u64).unwrap();

    let walks = [
        Vec::from_iter(engine.iterate().map(|found| found.is_ok())),
        Vec::from_iter(engine.range(Unbounded, Unbounded).unwrap().map(|found| found.is_ok())),
        Vec::from_iter(engine.prefix(b"{a}").unwrap().map(|found| found.is_ok())),
    ];
    for walk in walks {
        assert_eq!((walk.len(), walk.iter().filter(|is_ok| **is_ok).count()), (KEYS, KEYS - 1));
    }
}
