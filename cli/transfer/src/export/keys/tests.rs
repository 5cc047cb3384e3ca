//! Lists whose pages are scattered over a store outside the page cache.

use std::collections::BTreeMap;
use std::fs::File;
use std::os::unix::fs::FileExt as _;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use caskade_commands::content;
use caskade_engine::Options;
use caskade_engine::testing::FaultyFileSystem;
use caskade_kv::NewEntry;
use caskade_kv::collection::{Collection, Element, PAGE_BYTES};
use xxhash_rust::xxh3::xxh3_64;

use super::*;
use crate::collections::{NoPages, open};
use crate::export::page_spool::has_cold_pages;

const LISTS: u64 = 1_000;
const BUCKETS: u64 = 7;

type Contents = BTreeMap<Bytes, Vec<Element>>;

/// Returns the lists by their keys. Every tenth has no pages.
fn lists() -> Contents {
    let element = |list: u64, at: u64| Element::Member(format!("{list:050}{at:050}").into());
    let elements =
        |list: u64| (0..if list.is_multiple_of(10) { 2 } else { 100 }).map(move |at| element(list, at));
    (0..LISTS).map(|list| (format!("list:{list}").into(), elements(list).collect())).collect()
}

fn stored(disk: &FaultyFileSystem) -> Keys {
    let options = Options { background: false, max_file_size: 1 << 20, ..Options::new("/store") };
    let store = Store::open_on(Arc::new(disk.clone()), options).unwrap().0;
    let mut writes = Vec::new();
    for ((key, elements), id) in lists().into_iter().zip(1..) {
        let mut list = Collection::new(&key, Kind::List, &NoPages, PAGE_BYTES);
        elements.into_iter().for_each(|element| content::add(&mut list, element).unwrap());
        writes.extend(list.finish(|| id));
    }
    writes.sort_by_key(|(key, _)| xxh3_64(key));
    for ((key, entry), version) in writes.into_iter().zip(1..) {
        let NewEntry { value, user_flags, expiry_ms } = entry.unwrap();
        store.apply(vec![Record { key, version, expiry_ms, user_flags, value: Some(value) }]).unwrap();
    }
    Keys {
        store,
        prefix: [].into(),
        databases: Databases::default(),
        only: None,
        time_ms: 0,
        correction: Correction::NONE,
        is_damaged: false,
        is_rescue: true,
    }
}

/// Returns what an export gets, and its disk reads.
fn exported(disk: &FaultyFileSystem, keys: &Keys, spool: Option<PageSpool>) -> (Contents, u64) {
    let reads = Arc::new(AtomicU64::new(0));
    let counted = Arc::clone(&reads);
    disk.evict();
    disk.watch_reads(move || _ = counted.fetch_add(1, Ordering::Relaxed));
    let mut found = Contents::new();
    let is_whole = keys.each_with_pages(spool, |_, head, pages| {
        let elements = content::elements(&open(head, pages)?).collect::<Result<_, _>>()?;
        assert!(found.insert(head.key.clone(), elements).is_none(), "{head:?} comes twice");
        Ok(())
    });
    assert!(is_whole.unwrap());
    (found, reads.load(Ordering::Relaxed))
}

fn spool(page_bytes_max: u64) -> Option<PageSpool> {
    Some(PageSpool::new(tempfile::tempfile().unwrap(), BUCKETS, page_bytes_max))
}

#[test]
fn cold_lists_need_one_read_for_many_keys() {
    let disk = FaultyFileSystem::new();
    let keys = stored(&disk);
    assert!(!has_cold_pages(&keys.store));
    disk.evict();
    assert!(has_cold_pages(&keys.store));
    let (found, reads) = exported(&disk, &keys, spool(u64::MAX));
    assert!(found == lists() && reads <= LISTS / 10, "{reads} reads");
    let (found, reads) = exported(&disk, &keys, None);
    assert!(found == lists() && reads >= LISTS, "{reads} reads without a spool");
}

#[test]
fn full_buckets_and_failed_writes_neither_lose_nor_repeat_a_key() {
    let disk = FaultyFileSystem::new();
    let mut keys = stored(&disk);
    let named = tempfile::NamedTempFile::new().unwrap();
    for prefix in [&b""[..], b"list:1"] {
        keys.prefix = prefix.into();
        let wanted = Contents::from_iter(lists().into_iter().filter(|(key, _)| key.starts_with(prefix)));
        let unwritable = PageSpool::new(File::open(named.path()).unwrap(), BUCKETS, u64::MAX);
        for spool in [spool(u64::MAX), spool(500_000), spool(0), Some(unwritable)] {
            assert!(exported(&disk, &keys, spool).0 == wanted);
        }
    }
}

#[test]
fn changed_temporary_file_fails_the_export() {
    let keys = stored(&FaultyFileSystem::new());
    let file = tempfile::tempfile().unwrap();
    let spool = PageSpool::new(file.try_clone().unwrap(), BUCKETS, u64::MAX);
    let outcome = keys.each_with_pages(Some(spool), |_, _, _| Ok(file.write_all_at(b"changed", 100)?));
    assert!(format!("{:#}", outcome.unwrap_err()).contains("checksum"));
}
