//! Answers calls of primaries to this node's replicas: replication frames and bulk messages.
//!
//! Rejects calls of nodes that are not members, frames of former primaries or assignments, and bulk messages
//! of closed transfers.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use caskade_base::id::{Epoch, NodeId, Partition, Term};
use caskade_base::mutation::{Mutation, planted};
use caskade_cluster::net::{Class, Refused, Responder, wire};
use caskade_engine::replicated::{InventoryEntry, Store, position_of};
use caskade_engine::slots::all_partitions;
use caskade_engine::{AppendError, ReadError, Record};

use super::{Cells, Completion, Role};
use crate::look_back::LookBack;
use crate::message::{
    BULK_BYTES, Bulk, BulkAction, BulkAnswer, Position, ReplicationFrame, replication_answer,
};
use crate::partition::{Frame, Rejection, ReplicaEvent, batch_bytes, records_bytes, version};

/// Bytes for each record up to which the keys of a frame share its buffer.
const SHARED_BYTES_MAX: usize = 2 << 10;

impl Cells {
    pub(crate) fn on_replication(self: &Arc<Self>, from: NodeId, body: Bytes, reply: Responder) {
        let len = body.len();
        let Some(mut frame) = ReplicationFrame::decode(body) else {
            self.shared.refuse(Refused::Message, from, &"a replication frame");
            return reply.send(self.replication_answer(Err(Rejection::Failed)));
        };
        if let ReplicationFrame::Replicate(_, records, _) = &mut frame
            && len > SHARED_BYTES_MAX * records.len()
        {
            // The keys stay until the write is published, and would keep its values in memory.
            records.iter_mut().for_each(|record| record.key = Bytes::copy_from_slice(&record.key));
        }
        let position = match &frame {
            ReplicationFrame::Replicate(position, ..)
            | ReplicationFrame::Digest(position)
            | ReplicationFrame::Clean(position, ..) => *position,
        };
        if self.shared.is_unauthorized(from, Class::Replication) {
            return reply.send(self.replication_answer(Err(self.unless_behind(&position))));
        }
        let (partition, term, place) = (position.partition, position.term, position.place());
        self.with_role(partition, |role| {
            let Role::Replica(log) = role else {
                if planted(Mutation::NoFencing)
                    && let ReplicationFrame::Replicate(_, records, time_ms) = frame
                {
                    let sequence = place.previous.saturating_add(records.len() as u64);
                    return self.store(partition, term, (place.session, sequence), (records, time_ms), reply);
                }
                let rejection = self.unless_behind(&position);
                self.shared.count_fenced(from, rejection);
                return reply.send(self.replication_answer(Err(rejection)));
            };
            let frame = match frame {
                ReplicationFrame::Replicate(_, records, time_ms) => Frame::Replicate(records, time_ms),
                ReplicationFrame::Digest(_) => Frame::Digest,
                ReplicationFrame::Clean(_, up_to, transfers_from) => Frame::Clean { up_to, transfers_from },
            };
            if let Some(count) = position.unpublished
                && log.check_sender(from, term, place.assigned).is_ok()
            {
                self.shared
                    .redundancy
                    .confirm(partition, version(term, place.previous.saturating_sub(count.into())));
            }
            let appends = self.appends(partition);
            log.on_event(ReplicaEvent::Received { from, term, place, frame, appends, reply });
        });
    }

    /// Encodes the answer to a replication frame, with the state of this node's disk.
    pub(crate) fn replication_answer(&self, result: Result<Option<u64>, Rejection>) -> Bytes {
        replication_answer(result, self.shared.disks.own_state())
    }

    /// Returns the rejection of a frame that no role here accepts: `Behind` if the sender's state is newer,
    /// so that the role may follow, else `Stale`.
    fn unless_behind(&self, position: &Position) -> Rejection {
        let behind = position.epoch > self.shared.view.epoch();
        if behind { Rejection::Behind } else { Rejection::Stale }
    }

    pub(crate) fn on_bulk(
        self: &Arc<Self>,
        look_back: &Arc<LookBack>,
        from: NodeId,
        body: &Bytes,
        reply: Responder,
    ) {
        let refuse = |reply: Responder, text: &str| {
            reply.send(wire::encode(&BulkAnswer::Refused(text.to_owned())).into());
        };
        let Some(Bulk { partition, term, assigned, session, action }) = Bulk::decode(body) else {
            self.shared.refuse(Refused::Message, from, &"a bulk message");
            return refuse(reply, "the message cannot be decoded");
        };
        if self.shared.is_unauthorized(from, Class::Bulk) {
            return refuse(reply, "the sender is not a member in the state that this node has applied");
        }
        if !all_partitions().contains(&partition) {
            return refuse(reply, "there is no such partition");
        }
        let stores = matches!(action, BulkAction::Store(_) | BulkAction::StoreTimed { .. });
        if stores && self.shared.revoke_without_room(partition) {
            return refuse(reply, "the copy would take the room that clients need");
        }
        let admitted = self.with_role(partition, |role| match role {
            Role::Idle { .. } => false,
            _ if self.admits_peer(from, (partition, term, assigned), &action) => true,
            Role::Replica(log) => {
                if let Err(rejection) = log.check_sender(from, term, assigned) {
                    self.shared.count_fenced(from, rejection);
                    return false;
                }
                let taken = !stores || log.takes_transfer(session);
                if taken && stores {
                    // Counted under the lock, so that its next holder sees the pending append.
                    self.cell(partition).storing.fetch_add(1, Ordering::AcqRel);
                }
                taken
            }
            _ => false,
        });
        if !admitted {
            return refuse(
                reply,
                "this node does not follow that primary in that term and assignment, or the transfer is \
                 closed",
            );
        }
        self.perform_bulk(look_back, partition, action, reply);
    }

    /// Returns whether a bulk message is admitted although this copy does not follow its sender. Call it
    /// under the partition's lock.
    fn admits_peer(
        &self,
        from: NodeId,
        (partition, term, assigned): (Partition, Term, Epoch),
        action: &BulkAction,
    ) -> bool {
        let state = self.shared.state();
        let Some(entry) = state.partition(partition).filter(|entry| entry.term == term) else { return false };
        let is_named = entry.replica(self.shared.node).is_some_and(|replica| replica.assigned == assigned);
        is_named
            && match action {
                // For a reassembly or a give-up. A pending append could add a write behind the listing (R31).
                BulkAction::InventoryPage { .. } | BulkAction::Records(_) | BulkAction::Former { .. } => {
                    let is_sound = !state.is_live_primary(partition) && !self.shared.damage.is_in(partition);
                    (is_sound || entry.primary() == Some(from)) && !self.appends(partition).is_any()
                }
                BulkAction::Inherit(_) => entry.primary() == Some(self.shared.node) && entry.is_in_sync(from),
                _ => false,
            }
    }

    /// Performs the action of a bulk message that was admitted.
    fn perform_bulk(
        self: &Arc<Self>,
        look_back: &Arc<LookBack>,
        partition: Partition,
        action: BulkAction,
        reply: Responder,
    ) {
        let store = |records, times_ms: Vec<u64>, reply| {
            self.store_bulk(partition, records, look_back.transferred_times(partition, times_ms), reply);
        };
        match action {
            BulkAction::Unused => {}
            BulkAction::InventoryPage { from } => {
                let (entries, next) = self.shared.engine.inventory_page(partition, from);
                reply.send(
                    wire::encode(&BulkAnswer::InventoryPage { entries: listed(&entries), next }).into(),
                );
            }
            BulkAction::Newest { after, positions } => {
                let engine = self.shared.engine.clone();
                let readers = self.shared.readers.clone();
                let list = move || {
                    reply.send(wire::encode(&newest_answer(&engine, partition, after, positions)).into())
                };
                self.shared.host.spawn(async move { readers.run(list).await });
            }
            BulkAction::Keys(positions) => {
                let engine = self.shared.engine.clone();
                self.shared.readers.answer(reply, move || keys_answer(&engine, partition, &positions));
            }
            BulkAction::Records(positions) => {
                let engine = self.shared.engine.clone();
                self.shared.readers.answer(reply, move || records_answer(&engine, partition, &positions));
            }
            BulkAction::Former { up_to, positions } => {
                let engine = self.shared.engine.clone();
                let readers = self.shared.readers.clone();
                let find = move || {
                    reply.send(wire::encode(&former_answer(&engine, partition, up_to, &positions)).into())
                };
                self.shared.host.spawn(async move { readers.run(find).await });
            }
            BulkAction::Store(records) => store(records, Vec::new(), reply),
            BulkAction::StoreTimed { records, times_ms } => store(records, times_ms, reply),
            BulkAction::Reserve { bytes, records } => {
                reply.send(wire::encode(&self.shared.reserve_copy(partition, bytes, records)).into())
            }
            BulkAction::ContinuedFrom(term) => {
                reply.send(wire::encode(&self.shared.continued_from(partition, term)).into());
            }
            BulkAction::Forgotten => reply.send(wire::encode(&self.shared.forgotten(partition)).into()),
            BulkAction::Inherit(step) => look_back.inherit(partition, step, reply),
        }
    }

    /// Appends records of a transfer, which the caller has counted in `storing`.
    fn store_bulk(
        self: &Arc<Self>,
        partition: Partition,
        records: Vec<Record>,
        times_ms: impl Iterator<Item = u64>,
        reply: Responder,
    ) {
        let cells = Arc::clone(self);
        self.shared.disks.note_appending(records_bytes(&records));
        if self.contradicts(&records) {
            self.complete(partition, Completion::Transferred);
            let text = "a record is held here with other content under the same version".to_owned();
            return reply.send(wire::encode(&BulkAnswer::Refused(text)).into());
        }
        self.shared.engine.append_timed(records.into_iter().zip(times_ms).collect(), move |result| {
            let answer = match result {
                Ok(appended) => {
                    cells.shared.engine.publish(appended);
                    BulkAnswer::Stored
                }
                Err(error) => {
                    if matches!(error, AppendError::NoSpace(_)) {
                        cells.shared.disks.note_no_space(partition, &error);
                    }
                    BulkAnswer::Refused(error.to_string())
                }
            };
            cells.complete(partition, Completion::Transferred);
            reply.send(wire::encode(&answer).into());
        });
    }
}

fn listed(entries: &[InventoryEntry]) -> Vec<(u64, u64, bool)> {
    entries.iter().map(|entry| (entry.position, entry.version, entry.tombstone)).collect()
}

/// Upper bound of the positions in a list of the newest records. Beyond it, all records are listed.
pub(crate) const NEWEST_MAX: usize = 256 << 10;

/// Lists the newest records of a partition. Takes time in proportion to its keys.
fn newest_answer(engine: &Store, partition: Partition, after: u64, positions: Vec<u64>) -> BulkAnswer {
    let entries = engine.newest_inventory(partition, after, positions, NEWEST_MAX);
    let highest = engine.partition_stats(partition).highest_version;
    BulkAnswer::Newest { entries: entries.as_deref().map(listed), highest }
}

fn keys_answer(engine: &Store, partition: Partition, positions: &[u64]) -> BulkAnswer {
    match keys_at(engine, partition, positions) {
        Ok(keys) => BulkAnswer::Keys(keys),
        Err(error) => BulkAnswer::Refused(error.to_string()),
    }
}

fn records_answer(engine: &Store, partition: Partition, positions: &[u64]) -> BulkAnswer {
    match engine.copy_page(partition, positions, BULK_BYTES as u64) {
        Ok((timed, count)) => BulkAnswer::Records {
            records: timed.into_iter().map(|it| it.0).collect(),
            positions: count as u32,
        },
        Err(error) => BulkAnswer::Refused(error.to_string()),
    }
}

fn former_answer(engine: &Store, partition: Partition, up_to: u64, positions: &[u64]) -> BulkAnswer {
    let mut records = match engine.newest_up_to(partition, up_to, &positions.iter().copied().collect()) {
        Ok(records) => records,
        Err(error) => return BulkAnswer::Refused(error.to_string()),
    };
    records.sort_by_cached_key(|record| position_of(&record.key));
    let mut bytes = 0;
    let last = records.iter().find(|record| {
        bytes += batch_bytes(record);
        bytes >= BULK_BYTES as u64
    });
    let last = last.map_or(u64::MAX, |record| position_of(&record.key));
    records.retain(|record| position_of(&record.key) <= last);
    BulkAnswer::Records { records, positions: positions.partition_point(|it| *it <= last) as u32 }
}

/// Reads the keys of the records at these positions, a page of records at a time.
pub(crate) fn keys_at(
    engine: &Store,
    partition: Partition,
    mut positions: &[u64],
) -> Result<Vec<Bytes>, ReadError> {
    let mut keys = Vec::with_capacity(positions.len());
    while !positions.is_empty() {
        let (records, count) = engine.copy_page(partition, positions, BULK_BYTES as u64)?;
        // Copied, so that a key does not keep its value in memory.
        keys.extend(records.iter().map(|(record, _)| Bytes::copy_from_slice(&record.key)));
        positions = &positions[count..];
    }
    Ok(keys)
}
