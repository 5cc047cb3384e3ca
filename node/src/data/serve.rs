//! Answers calls of peers on the data plane. Rejects requests of nodes that are not members.

use std::sync::Arc;

use bytes::Bytes;
use caskade_engine::slots::all_partitions;

use super::message::{Answer, ChangesQuery, MESSAGE_BYTES_MAX, Request};
use super::plane::Plane;
use super::shared::full;
use crate::id::NodeId;
use crate::net::{Class, Refused, Responder, wire};

impl Plane {
    /// Answers a call of a peer. The network calls it in the order of the peer's calls. It never blocks for
    /// long.
    pub fn on_call(self: &Arc<Self>, from: NodeId, class: Class, body: Bytes, reply: Responder) {
        match class {
            Class::Requests if self.shared.is_unauthorized(from, class) => {
                // A node that was admitted just now retries.
                reply.send(wire::encode(&self.shared.not_primary()).into());
            }
            Class::Requests => self.on_request(from, &body, reply),
            Class::Replication => self.cells.on_replication(from, body, reply),
            Class::Bulk => self.cells.on_bulk(from, &body, reply),
            // `runtime` answers control messages. Dropping the reply fails the peer's call.
            Class::Control => tracing::warn!(%from, "rejected a control message that reached the data plane"),
        }
    }

    fn on_request(self: &Arc<Self>, from: NodeId, body: &[u8], reply: Responder) {
        let request = wire::decode::<Request, MESSAGE_BYTES_MAX>(body);
        if let Err(error) = &request {
            self.shared.refuse(Refused::Message, from, error);
        }
        let answer = match request {
            Ok(Request::Execute(operation)) => return self.router.execute_for_peer(operation, reply),
            Ok(Request::Read(operations)) => self.router.read_for_peer(&operations),
            Ok(Request::KeysPage { partition, from, limit }) if all_partitions().contains(&partition) => {
                self.walker.local_keys_page(partition, from, limit)
            }
            Ok(Request::KeysInOrder { partitions, range, limit }) => {
                self.walker.local_keys_in_order(&partitions, &range, limit)
            }
            Ok(Request::Changes(query)) if all_partitions().contains(&query.partition) => {
                return self.answer_changes(query, reply);
            }
            Ok(Request::Count) => Answer::Count(self.walker.local_count()),
            Ok(Request::CountExpiring) => Answer::Count(self.walker.local_count_expiring()),
            Ok(Request::Publish(message)) => Answer::Count(self.shared.channels.deliver(message)),
            Ok(Request::Listen { session, prefixes }) => {
                return self.shared.listeners.add(from, session, prefixes, reply);
            }
            Ok(Request::NoteReads { keys }) => {
                self.shared.listeners.note_reads(from, &keys);
                Answer::Count(keys.len() as u64)
            }
            Ok(Request::Sizes) => Answer::Sizes(self.walker.local_sizes()),
            Ok(Request::Fetch { partition, position, version }) if all_partitions().contains(&partition) => {
                self.healer.fetch_answer(partition, position, version)
            }
            Ok(Request::Damage { partitions }) => return self.healer.answer_damage(partitions, reply),
            Ok(Request::RemoveDamaged { records }) => return self.healer.answer_removal(records, reply),
            Ok(Request::KeysPage { .. } | Request::Fetch { .. } | Request::Changes(_)) | Err(_) => {
                self.shared.not_primary()
            }
        };
        reply.send(wire::encode(&answer).into());
    }

    /// Answers a reader of changes in a task of its own, because the reader may wait for a change.
    fn answer_changes(self: &Arc<Self>, query: ChangesQuery, reply: Responder) {
        let Some(waiting) = self.shared.in_flight.begin_waiting(0) else {
            return reply.send(wire::encode(&Answer::Failed(full())).into());
        };
        let plane = Arc::clone(self);
        self.shared.host.spawn(async move {
            plane.walker.wait_for_change(query).await;
            drop(waiting);
            reply.send(wire::encode(&plane.walker.local_changes(query)).into());
        });
    }
}
