//! Random numbers in separate streams that all follow from one seed.
//!
//! With one shared stream, a further message anywhere would change every later delay, and so the course of
//! each seed. Here it changes only the later draws of its own stream.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher as _};

use rand::SeedableRng as _;
use rand::rngs::Xoshiro256PlusPlus;

/// The streams of one seed, each under a name. Each is small: 1,000 nodes have a million links.
pub(crate) struct RandomStreams {
    seed: u64,
    by_name: BTreeMap<u64, Xoshiro256PlusPlus>,
}

impl RandomStreams {
    pub(crate) fn new(seed: u64) -> Self {
        Self { seed, by_name: BTreeMap::new() }
    }

    /// Returns the stream with this name, which continues after its last draw.
    pub(crate) fn of(&mut self, name: impl Hash) -> &mut Xoshiro256PlusPlus {
        // Unlike that of a hash table, this hasher has fixed keys.
        let mut hasher = DefaultHasher::new();
        (self.seed, name).hash(&mut hasher);
        let hash = hasher.finish();
        self.by_name.entry(hash).or_insert_with(|| Xoshiro256PlusPlus::seed_from_u64(hash))
    }
}
