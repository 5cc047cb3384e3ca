//! The store in which a follower keeps the records of a cluster on this machine.

use std::path::Path;

use bytes::Bytes;
use caskade_engine::replicated::Store;
use caskade_engine::slots::Partition;
use caskade_engine::spaces::Space;
use caskade_engine::{Options, SyncPolicy};

/// Keys that are listed together.
const LISTED: usize = 1000;
/// Size at which the store begins a new file. Only complete files are merged, so this bounds the dead bytes.
const FILE_BYTES: u64 = 32 << 20;

/// Returns the options of such a store. Its owner decides when it is synced.
pub(crate) fn options(path: &Path) -> Options {
    Options {
        sync: SyncPolicy::Never,
        max_file_size: FILE_BYTES,
        reserve_bytes: 0,
        map_files: false,
        ..Options::new(path)
    }
}

/// Returns the stored keys of a space in one partition. They end with the first error.
pub(crate) fn keys(
    store: &Store,
    partition: Partition,
    space: Space,
) -> impl Iterator<Item = anyhow::Result<Bytes>> {
    let mut next = (store.space_stats(partition, space).live_keys > 0).then_some(0);
    let page = move || {
        Some(match store.space_page(partition, space, next.take()?, LISTED, |_| true) {
            Ok(page) => {
                next = page.next;
                page.keys.into_iter().map(|found| Ok(found.key)).collect()
            }
            Err(error) => vec![Err(error.into())],
        })
    };
    std::iter::from_fn(page).flatten()
}
