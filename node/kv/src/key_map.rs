//! The maps in which an evaluation finds its keys.

use std::hash::{BuildHasher, RandomState};
use std::sync::LazyLock;

use bytes::Bytes;
use foldhash::SharedSeed;
use foldhash::fast::FoldHasher;
use indexmap::IndexMap;

/// A map in the order of its insertions, so that no result depends on the seed of its hash.
pub type KeyMap<V> = IndexMap<Bytes, V, KeyHasher>;

/// A fast hash. Clients choose the keys, so each process has a random seed.
#[derive(Clone, Copy, Debug, Default)]
pub struct KeyHasher;

impl BuildHasher for KeyHasher {
    type Hasher = FoldHasher<'static>;

    #[inline]
    fn build_hasher(&self) -> Self::Hasher {
        static SEEDS: LazyLock<(u64, SharedSeed)> = LazyLock::new(|| {
            let random = RandomState::new();
            (random.hash_one(0), SharedSeed::from_u64(random.hash_one(1)))
        });
        let (own, shared) = &*SEEDS;
        FoldHasher::with_seed(*own, shared)
    }
}
