//! The client of the absences, which never writes a deleted key again, and the checks of its keys.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use caskade_base::id::{NodeId, Partition};
use caskade_cluster::state::{MemberStatus, ReplicaRole};
use caskade_engine::slots::partition_of;
use caskade_kv::{Action, Operation};
use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep, timeout};

use crate::invariants::Watch;
use crate::run::records;
use crate::world::World;

/// Time for which the client waits for a reply.
const PATIENCE: Duration = Duration::from_secs(2);

/// The keys, by their last write.
pub(super) struct Keys {
    rng: StdRng,
    /// Number of the keys that were ever written.
    pub(super) count: u64,
    pub(super) live: Vec<Bytes>,
    /// The keys with a write that may still take effect. No check concerns them.
    unsure: Vec<Bytes>,
    /// In the order of their deletions.
    deleted: Arc<Mutex<Vec<Bytes>>>,
}

impl Keys {
    pub(super) fn new(seed: u64) -> Self {
        Self {
            rng: StdRng::seed_from_u64(seed),
            count: 0,
            live: Vec::new(),
            unsure: Vec::new(),
            deleted: Arc::default(),
        }
    }

    /// Returns the invariant that checks returning nodes against these keys.
    pub(super) fn watch(&self) -> Box<dyn Watch> {
        Box::new(StartsEmpty { deleted: Arc::clone(&self.deleted), missed: BTreeMap::new() })
    }

    /// Writes a new key.
    pub(super) async fn write(&mut self, world: &Mutex<World>) {
        self.count += 1;
        let key = Bytes::from(format!("key-{}", self.count));
        if self.execute(world, &key, Action::Add(1)).await {
            self.live.push(key);
        }
    }

    /// Deletes a key.
    pub(super) async fn delete(&mut self, world: &Mutex<World>) {
        if self.live.is_empty() {
            return;
        }
        let key = self.live.swap_remove(self.rng.random_range(0..self.live.len()));
        if self.execute(world, &key, Action::Delete).await {
            self.deleted.lock().push(key);
        }
    }

    /// Writes the keys again. A tombstone waits for all older files, and merges take only those with dead
    /// records.
    pub(super) async fn overwrite(&mut self, world: &Mutex<World>) {
        for key in std::mem::take(&mut self.unsure) {
            if self.execute(world, &key, Action::Add(1)).await {
                self.unsure.push(key);
            }
        }
        for key in std::mem::take(&mut self.live) {
            if self.execute(world, &key, Action::Add(1)).await {
                self.live.push(key);
            }
        }
    }

    /// Writes and deletes keys for this time.
    pub(super) async fn churn(&mut self, world: &Mutex<World>, length_ms: u64) {
        let end = Instant::now() + Duration::from_millis(length_ms);
        while Instant::now() < end {
            self.write(world).await;
            self.delete(world).await;
            sleep(Duration::from_millis(self.rng.random_range(20..200))).await;
        }
    }

    /// Returns whether a write was acknowledged; otherwise its key is unsure from now on.
    async fn execute(&mut self, world: &Mutex<World>, key: &Bytes, action: Action) -> bool {
        let (sender, answer) = oneshot::channel();
        self.submit(&world.lock(), Operation { key: key.clone(), action }, sender);
        let is_done = matches!(timeout(PATIENCE, answer).await, Ok(Ok(true)));
        if !is_done {
            self.unsure.push(key.clone());
        }
        is_done
    }

    /// Gives an operation to one of the nodes that serve.
    fn submit(&mut self, world: &World, operation: Operation, done: oneshot::Sender<bool>) {
        let processes = world.nodes.iter().filter_map(|node| node.process.as_ref());
        let serving = Vec::from_iter(processes.filter(|it| {
            it.machine.is_running() && it.node.member.is_serving() && !it.node.lifecycle.is_ending()
        }));
        let Some(process) = serving.choose(&mut self.rng) else { return };
        let plane = Arc::clone(&process.node.plane);
        process.host.spawn(async move {
            // The client may have stopped waiting.
            let _ = done.send(plane.submit(operation).wait().await.is_ok());
        });
    }

    /// Returns a deleted key of which an in-sync copy still has a record.
    pub(super) fn remembered(&self, world: &World) -> Option<Bytes> {
        self.deleted.lock().iter().find(|key| !records(world, key).is_empty()).cloned()
    }

    /// Checks that the in-sync copies have each live key, and no deleted one.
    pub(super) fn check(&self, world: &World) -> Result<(), String> {
        let has_value = |key: &Bytes| records(world, key).iter().any(|(_, record)| record.value.is_some());
        if let Some(key) = self.deleted.lock().iter().find(|key| has_value(key)) {
            return Err(format!("{key:?} was deleted, and is back"));
        }
        self.live.iter().find(|key| !has_value(key)).map_or(Ok(()), |key| Err(format!("{key:?} is lost")))
    }
}

/// A copy that takes part again holds no key that was deleted while it was outdated, or earlier. A comparison
/// with the primary would remove such a key, too, but a merge by value would bring it back (R12).
struct StartsEmpty {
    deleted: Arc<Mutex<Vec<Bytes>>>,
    /// For each copy that was outdated: its assignment, and the number of the deletions until then.
    missed: BTreeMap<(NodeId, Partition), (u64, usize)>,
}

impl Watch for StartsEmpty {
    fn check(&mut self, world: &World) -> Result<(), String> {
        let deleted = self.deleted.lock();
        for (partition, entry) in world.log.state().partitions() {
            for replica in entry.replicas.iter().filter(|replica| replica.is_outdated()) {
                self.missed.insert((replica.node, partition), (replica.assigned, deleted.len()));
            }
        }
        for (number, node) in world.nodes.iter().enumerate() {
            let Some(process) = &node.process else { continue };
            let state = process.node.plane.state();
            let takes_part = state.member(node.id).is_some_and(|member| {
                member.status == MemberStatus::Up
                    && member.announcement.incarnation == process.node.member.incarnation()
            });
            let syncing = state.replicas_on(node.id).filter(|(_, it)| it.role == ReplicaRole::Syncing);
            for (partition, replica) in syncing.filter(|_| takes_part && process.node.member.is_serving()) {
                let Some(&(assigned, count)) = self.missed.get(&(node.id, partition)) else { continue };
                let is_kept = |key: &&Bytes| {
                    partition_of(key) == partition
                        && process.engine.read(key).ok().flatten().is_some_and(|it| it.value.is_some())
                };
                if let Some(key) =
                    deleted[..count].iter().find(is_kept).filter(|_| replica.assigned >= assigned)
                {
                    return Err(format!("node {number} takes part again with the deleted key {key:?}"));
                }
            }
        }
        Ok(())
    }
}
