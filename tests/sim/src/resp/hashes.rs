//! Large hashes whose fields are written once and deleted once, so that no later write hides a lost one.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use rand::RngExt;
use rand::rngs::StdRng;

use super::reply::{Reply, words};
use super::wire::Site;
use crate::world::World;

const HASHES: usize = 8;
/// Fields with which each hash begins. Most of its pages then have no further write.
const FIRST_FIELDS: usize = 60;
const VALUE_BYTES: usize = 700;

/// The hashes of one simulation.
pub(crate) struct Hashes {
    site: Site,
    /// Whether a field must exist, by hash and name. One with an unknown outcome has no entry.
    fields: Mutex<BTreeMap<(usize, u32), bool>>,
}

impl Hashes {
    pub(crate) fn new(world: &Arc<Mutex<World>>) -> Self {
        Self { site: Site::new(world, Vec::new()), fields: Mutex::default() }
    }

    pub(crate) async fn fill(&self, rng: &mut StdRng) {
        for hash in 0..HASHES {
            let changes = Vec::from_iter((0..FIRST_FIELDS).map(|_| ((hash, rng.random()), true)));
            self.send(0, rng, changes).await;
        }
    }

    /// Adds a field, deletes one, or does both in a transaction.
    pub(crate) async fn change(&self, node: usize, rng: &mut StdRng) {
        let added = (rng.random_range(0..HASHES), rng.random());
        let near = (rng.random_range(0..HASHES), rng.random());
        let deleted = self.fields.lock().range(near..).next().map_or(near, |(field, _)| *field);
        let changes = match rng.random_range(0..8) {
            0 => vec![(added, true), (deleted, false)],
            1..4 => vec![(deleted, false)],
            _ => vec![(added, true)],
        };
        self.send(node, rng, changes).await;
    }

    async fn send(&self, node: usize, rng: &mut StdRng, changes: Vec<((usize, u32), bool)>) {
        let Some(mut wire) = self.site.connect_to(node, rng) else { return };
        let mut commands = vec![words("MULTI")];
        for &((hash, name), exists) in &changes {
            self.fields.lock().remove(&(hash, name));
            commands.push(words(&if exists {
                format!("HSET hash{hash} {name} {}", "x".repeat(VALUE_BYTES))
            } else {
                format!("HDEL hash{hash} {name}")
            }));
        }
        commands.push(words("EXEC"));
        if let Some(Reply::List(replies)) = wire.exchange(&commands).await.last()
            && replies.iter().all(|reply| matches!(reply, Reply::Int(_)))
        {
            self.fields.lock().extend(changes);
        }
    }

    /// Checks that each acknowledged change is there.
    pub(crate) async fn check(&self, rng: &mut StdRng) -> Result<(), String> {
        self.site.stop();
        for hash in 0..HASHES {
            let reply = self.site.insist(rng, &[words(&format!("HKEYS hash{hash}"))]).await?;
            let Reply::List(names) = reply else { return Err(format!("hash{hash} is {reply:?}")) };
            for ((_, name), exists) in self.fields.lock().range((hash, 0)..=(hash, u32::MAX)) {
                if names.contains(&Reply::Text(name.to_string())) != *exists {
                    let (partition, _) = self.site.copies_of(&format!("hash{hash}"));
                    return Err(format!(
                        "hash{hash} in partition {partition} has lost the acknowledged change of {name}"
                    ));
                }
            }
        }
        Ok(())
    }
}
