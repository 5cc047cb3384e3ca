//! Reports the damage of this node's store to operators, and deletes the keys of damaged records that an
//! operator gives up.
//!
//! The primary deletes such a key as any client's deletion does: every copy gets the tombstone. A collection
//! loses only the page: the commands that need it fail until the collection is deleted or replaced.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use caskade_base::exchange::AnswerSender;
use caskade_base::id::{NodeId, Partition};
use caskade_cluster::net::{Responder, wire};
use caskade_cluster::state::events::Severity;
use caskade_engine::slots::all_partitions;
use caskade_kv::{Effect, Outcome};
use tokio::time::Instant;

use super::healer::{Healed, Healer};
use super::names::concerned;
use crate::cells::{Reply, Role};
use crate::message::{Answer, DamagedPartition, DamagedRecord, Request};
use crate::partition::{Phase, SEQUENCE_MAX, Waiter, record};

/// Maximum number of records that one report names. Further ones are only counted.
const NAMED_MAX: usize = 1000;
/// Maximum number of noted records that one round looks for.
const LOOKED_FOR_MAX: usize = 256;
/// Maximum number of records that one request removes.
const REMOVED_MAX: usize = 64;
/// Time for a removal to find the partition served and the tombstone published. Then the record is left, and
/// counted.
const REMOVAL_TIMEOUT: Duration = Duration::from_secs(4);
/// Pause before a removal looks again whether the partition is served.
const SERVED_PAUSE: Duration = Duration::from_millis(20);

impl Healer {
    /// Returns the damaged records that no copy that answers has whole, by partition.
    pub fn missing_records(&self) -> Vec<DamagedRecord> {
        let engine = &self.shared.engine;
        self.missing.retain(|partition, position, version| engine.has_version(partition, position, version))
    }

    /// Returns how many partitions this node is primary of although records of them may be missing.
    pub fn damaged_partitions(self: &Arc<Self>) -> u32 {
        if !self.shared.damage.is_anywhere() {
            return 0;
        }
        all_partitions().filter(|partition| self.lacks(*partition)).count() as u32
    }

    fn lacks(self: &Arc<Self>, partition: Partition) -> bool {
        self.shared.damage.is_in(partition) && self.cells.is_primary_of(partition)
    }

    /// Restores noted records from copies that were not there before: a node that has one may have returned.
    pub(crate) async fn look_for_missing(&self) {
        for (partition, position, version) in self.missing_records().into_iter().take(LOOKED_FOR_MAX) {
            self.heal_record(partition, position, version).await;
        }
    }

    /// Returns the damage of these partitions on a node, of all damaged ones if none is named, and the
    /// damaged places of its store.
    ///
    /// # Errors
    /// The node does not answer.
    pub async fn damage_of(
        self: &Arc<Self>,
        node: NodeId,
        partitions: &[Partition],
    ) -> Result<(Vec<DamagedPartition>, Vec<String>), String> {
        if node == self.shared.node {
            return Ok((self.local_damage(partitions), self.shared.damage.places()));
        }
        match self.shared.ask(node, &Request::Damage { partitions: partitions.to_vec() }).await {
            Answer::Damage { partitions, places } => Ok((partitions, places)),
            _ => Err(format!(
                "node {} does not answer what of its store is damaged: try again",
                self.shared.name_of(node)
            )),
        }
    }

    fn local_damage(self: &Arc<Self>, partitions: &[Partition]) -> Vec<DamagedPartition> {
        let mut found: BTreeMap<Partition, DamagedPartition> = BTreeMap::new();
        let named: Vec<Partition> = match partitions {
            [] => all_partitions().filter(|partition| self.lacks(*partition)).collect(),
            named => named.iter().copied().filter(|partition| all_partitions().contains(partition)).collect(),
        };
        for partition in named {
            found.insert(partition, self.damaged_partition(partition));
        }
        let mut named = 0;
        for (partition, position, version) in self.missing_records() {
            if !partitions.is_empty() && !found.contains_key(&partition) {
                continue;
            }
            let of_it = found.entry(partition).or_insert_with(|| self.damaged_partition(partition));
            of_it.records_total += 1;
            if named < NAMED_MAX {
                let key = self.shared.engine.key_of_damaged(partition, position, version);
                of_it.records.push((
                    version,
                    position,
                    key.and_then(|key| concerned(&self.shared.engine, &key)),
                ));
                named += 1;
            }
        }
        found.into_values().collect()
    }

    /// Returns the damage of a partition without its known records.
    fn damaged_partition(self: &Arc<Self>, partition: Partition) -> DamagedPartition {
        let lacks = self.lacks(partition);
        let keys = self.shared.engine.client_stats(partition).live_keys;
        let uncertain = |entry: &&caskade_engine::replicated::InventoryEntry| {
            !entry.tombstone && !self.shared.damage.proves(partition, Some(entry.version))
        };
        let (mut uncertain_keys, mut next) = (0, lacks.then_some(0));
        while let Some(from) = next {
            let entries;
            (entries, next) = self.shared.engine.inventory_page(partition, from);
            uncertain_keys += entries.iter().filter(uncertain).count() as u64;
        }
        DamagedPartition { partition, keys, lacks, uncertain_keys, ..DamagedPartition::default() }
    }

    pub(crate) fn answer_damage(self: &Arc<Self>, partitions: Vec<Partition>, reply: Responder) {
        let healer = Arc::clone(self);
        // Off the caller's path: it looks at all keys of these partitions.
        self.shared.host.spawn(async move {
            let (partitions, places) = (healer.local_damage(&partitions), healer.shared.damage.places());
            reply.send(wire::encode(&Answer::Damage { partitions, places }).into());
        });
    }

    pub(crate) fn answer_removal(self: &Arc<Self>, records: Vec<DamagedRecord>, reply: Responder) {
        let healer = Arc::clone(self);
        self.shared.host.spawn(async move {
            let removed = healer.remove_damaged_here(&records).await;
            reply.send(wire::encode(&Answer::Count(removed)).into());
        });
    }

    /// Makes the primary of these damaged records delete their keys; returns the number of deleted keys.
    pub async fn remove_damaged(self: &Arc<Self>, node: NodeId, records: &[DamagedRecord]) -> u64 {
        let mut removed = 0;
        for records in records.chunks(REMOVED_MAX) {
            removed += match node == self.shared.node {
                true => self.remove_damaged_here(records).await,
                false => {
                    match self.shared.ask(node, &Request::RemoveDamaged { records: records.to_vec() }).await {
                        Answer::Count(removed) => removed,
                        _ => 0,
                    }
                }
            };
        }
        removed
    }

    async fn remove_damaged_here(self: &Arc<Self>, records: &[DamagedRecord]) -> u64 {
        let deadline = Instant::now() + REMOVAL_TIMEOUT;
        let (mut removed, mut partitions) = (0, BTreeSet::new());
        for (partition, position, version) in records.iter().copied().take(REMOVED_MAX) {
            // One that is whole again, or overwritten, is not given up.
            if !all_partitions().contains(&partition)
                || self.heal_record(partition, position, version).await != Healed::NoCopy
            {
                continue;
            }
            let done = match self.shared.engine.key_of_damaged(partition, position, version) {
                Some(key) => self.delete_damaged(partition, position, version, key, deadline).await,
                None => self.forget_damaged(partition, position, version),
            };
            removed += u64::from(done);
            partitions.extend(done.then_some(partition));
        }
        if removed > 0 {
            let named: Vec<String> = partitions.iter().map(ToString::to_string).collect();
            let message = format!(
                "an operator accepted the loss of {removed} damaged records of partition {} on node {}: \
                 their keys are deleted, but a collection loses only its damaged pages",
                named.join(", "),
                self.shared.name_of(self.shared.node)
            );
            self.shared.report(Severity::Warning, self.shared.node, message);
        }
        removed
    }

    /// Orders the deletion of a key whose record is damaged, and waits until it is published.
    async fn delete_damaged(
        self: &Arc<Self>,
        partition: Partition,
        position: u64,
        version: u64,
        key: Bytes,
        deadline: Instant,
    ) -> bool {
        while Instant::now() < deadline {
            let (sender, published) = AnswerSender::new();
            let ordered = self.cells.with_role(partition, |role| match role {
                Role::Primary(primary)
                    if primary.phase() == Phase::Serving
                        && self.shared.lease.now().is_some()
                        && primary.pending_len() < self.shared.limits.pending_max
                        && primary.last() < SEQUENCE_MAX =>
                {
                    let overtaken = primary.newest_pending(&key).is_some()
                        || !self.shared.engine.has_version(partition, position, version);
                    if !overtaken {
                        let (result, reply) = (Ok(Outcome::Changed(true)), Reply::Local(sender));
                        let waiter = Waiter::of(result, reply, Vec::new());
                        let tombstone = record(key.clone(), Effect::Remove);
                        let (now_ms, time_ms) =
                            (self.shared.host.monotonic_ms(), self.shared.history_time_ms());
                        primary.order(vec![tombstone], now_ms, time_ms, Some(waiter));
                    }
                    Some(!overtaken)
                }
                _ => None,
            });
            match ordered {
                Some(true) => {
                    let published = tokio::time::timeout_at(deadline, published).await;
                    return matches!(published, Ok(Ok(Ok(_))));
                }
                Some(false) => return false,
                None => tokio::time::sleep(SERVED_PAUSE).await,
            }
        }
        false
    }

    /// Forgets a record whose key no node can name, and for which no tombstone can be written.
    fn forget_damaged(self: &Arc<Self>, partition: Partition, position: u64, version: u64) -> bool {
        self.cells.with_role(partition, |role| {
            matches!(role, Role::Primary(_))
                && self.shared.engine.forget_damaged(partition, position, version)
        })
    }
}
