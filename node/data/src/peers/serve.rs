//! Answers calls of peers on the data plane. Rejects requests of nodes that are not members.

use std::sync::Arc;

use bytes::Bytes;
use caskade_base::databases::Namespace;
use caskade_base::id::{NodeId, Partition};
use caskade_cluster::net::{Class, Refused, Responder, wire};
use caskade_engine::slots::all_partitions;
use caskade_kv::Once;

use super::durability::SYNC;
use crate::cells::Reply;
use crate::message::census::CensusRequest;
use crate::message::{Answer, Listing, MESSAGE_BYTES_MAX, Request};
use crate::moment::MomentRequest;
use crate::plane::Plane;
use crate::route::Driver;
use crate::shared::full;
use crate::walk::key_range::KeyRange;
use crate::walk::{Awaited, Walker};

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
            Class::Bulk => self.cells.on_bulk(self.look_back(), from, &body, reply),
            // `runtime` answers control messages. Dropping the reply fails the peer's call.
            Class::Control => tracing::warn!(%from, "rejected a control message that reached the data plane"),
        }
    }

    fn on_request(self: &Arc<Self>, from: NodeId, body: &[u8], reply: Responder) {
        let request = wire::decode::<Request, MESSAGE_BYTES_MAX>(body);
        let answer = match request.inspect_err(|error| self.shared.refuse(Refused::Message, from, error)) {
            Ok(request) if self.shared.is_straggler(from, &request) => self.shared.not_primary(),
            Ok(Request::Execute(operation)) => return self.router.execute_for_peer(operation, reply),
            Ok(Request::Read(operations)) => self.router.read_for_peer(&operations),
            Ok(Request::Write(operations)) => return self.router.write_for_peer(&operations, reply),
            Ok(Request::Empty(asked)) => {
                return self
                    .answer_later(reply, |plane| async move { plane.walker.local_empty(asked).await });
            }
            Ok(Request::Delegate(piece)) => return self.answer_piece(*piece, reply),
            Ok(Request::Look(looks)) => self.committer.reader.look_for_peer(&looks),
            Ok(Request::KeysPage { partition, from, limit }) => {
                return self.answer_keys(Listing::default(), partition, (from, limit), reply);
            }
            Ok(Request::KeysPageOf { listing, partition, from, limit }) => {
                return self.answer_keys(listing, partition, (from, limit), reply);
            }
            Ok(Request::KeysInOrder { partitions, range, limit }) => {
                return self.answer_range(Namespace::default(), partitions, (range, limit), reply);
            }
            Ok(Request::KeysInOrderOf { namespace, partitions, range, limit }) => {
                return self.answer_range(namespace, partitions, (range, limit), reply);
            }
            Ok(Request::Settle { since }) => {
                return self
                    .answer_later(reply, |plane| async move { plane.numberings().settle(since).await });
            }
            Ok(Request::Changes(query)) if all_partitions().contains(&query.partition) => {
                return self.answer_later(reply, |plane| async move {
                    plane.walker.wait_for_change(query).await;
                    plane.walker.local_changes(query).await
                });
            }
            Ok(Request::Unused1 | Request::Unused2) => return,
            Ok(Request::CountOf { partitions, counted }) => {
                return self.answer_later(reply, |plane| async move {
                    plane.walker.local_count_of(partitions, counted).await
                });
            }
            Ok(Request::Listen { session, prefixes }) => {
                return self.shared.listeners.add(from, session, prefixes, reply);
            }
            Ok(Request::NoteReads { keys }) => self.note_reads_of(from, &keys),
            Ok(Request::Sizes) => Answer::Sizes(self.walker.local_sizes()),
            Ok(Request::Fetch { partition, position, version }) if all_partitions().contains(&partition) => {
                return self.answer_fetch(partition, (position, version), reply);
            }
            Ok(Request::Moment(request)) => return self.answer_moment(from, request, reply),
            Ok(Request::Census(request)) => return self.answer_census(from, request, reply),
            Ok(Request::Monitor(from)) => Answer::Monitor(self.monitors().read(from)),
            Ok(Request::Wait(wait)) => return self.cells.report_line(from, wait, Reply::Remote(reply)),
            Ok(Request::FrontEnd(words)) => return self.answer_front_end(&words, reply),
            Ok(Request::Capacity(request)) => return self.capacity().answer(from, request, reply),
            Ok(Request::Bequeath { partition, term, since_ms, up_to }) => {
                return self.reconciler.return_history(from, (partition, term), (since_ms, up_to), reply);
            }
            Ok(Request::ShownTime(time_us)) => Answer::Count(self.shared.time.note_shown(time_us)),
            Ok(Request::Probe) => return self.shared.answer_probe(reply),
            Ok(Request::Damage { partitions }) => return self.healer.answer_damage(partitions, reply),
            Ok(Request::RemoveDamaged { records }) => return self.healer.answer_removal(records, reply),
            Ok(Request::Fetch { .. } | Request::Changes(_)) | Err(_) => self.shared.not_primary(),
            Ok(request) => return self.on_request_about_clients(from, request, reply),
        };
        reply.send(wire::encode(&answer).into());
    }

    /// Answers the requests about subscribers, and about the pause of the clients.
    fn on_request_about_clients(self: &Arc<Self>, from: NodeId, request: Request, reply: Responder) {
        let answer = match request {
            Request::Publish(message) => Answer::Count(self.shared.channels.deliver(message)),
            Request::Announce { messages, places } => {
                Answer::Counts(self.shared.deliver_in_order(messages, &places, false))
            }
            Request::Relay(batch) => return self.answer_later(reply, |plane| plane.shared.relay(&batch)),
            Request::Relayed { epoch, batch } => {
                Answer::Counts(self.shared.deliver_batch(from, epoch, &batch))
            }
            Request::Via { to, request } => return self.shared.pass_on(to, request, reply),
            Request::Publisher(notice) => self.shared.receive_notice(from, notice),
            Request::SettlePause { since } => {
                return self.answer_later(reply, |plane| async move { plane.answer_pause(since).await });
            }
            _ => self.shared.not_primary(),
        };
        reply.send(wire::encode(&answer).into());
    }

    fn answer_piece(self: &Arc<Self>, piece: Once, reply: Responder) {
        self.answer_later(
            reply,
            |plane| async move { Driver::execute_for_peer(&plane.committer, piece).await },
        );
    }

    fn answer_moment(self: &Arc<Self>, from: NodeId, request: MomentRequest, reply: Responder) {
        self.answer_later(reply, |plane| async move { plane.moments().answer(from, request).await });
    }

    fn answer_census(self: &Arc<Self>, from: NodeId, request: CensusRequest, reply: Responder) {
        self.answer_later(reply, |plane| async move { plane.walker.answer_census(from, request).await });
    }

    fn note_reads_of(&self, from: NodeId, keys: &[Bytes]) -> Answer {
        self.shared.listeners.note_reads(from, keys);
        Answer::Count(keys.len() as u64)
    }

    /// Answers with a record that is damaged on the peer's disk.
    fn answer_fetch(&self, partition: Partition, (position, version): (u64, u64), reply: Responder) {
        let healer = Arc::clone(&self.healer);
        self.shared.readers.answer(reply, move || healer.fetch_answer(partition, position, version));
    }

    /// Answers a question of another node's front end. Only a sync takes time.
    fn answer_front_end(self: &Arc<Self>, words: &[Bytes], reply: Responder) {
        if words == [SYNC] {
            return self.answer_later(reply, |plane| async move {
                Answer::Words(plane.front_ends().answer_sync().await)
            });
        }
        reply.send(wire::encode(&Answer::Words(self.front_ends().answer(words))).into());
    }

    /// Answers with `limit` keys of a partition, from a position on.
    fn answer_keys(
        self: &Arc<Self>,
        listing: Listing,
        partition: Partition,
        (from, limit): (u64, u32),
        reply: Responder,
    ) {
        let read = move |walker: &Walker| walker.local_keys_page(listing, partition, from, limit);
        self.answer_page(self.walker.awaited(&[partition]), read, reply);
    }

    /// Answers with the first `limit` keys of a range.
    fn answer_range(
        self: &Arc<Self>,
        namespace: Namespace,
        partitions: Vec<Partition>,
        (range, limit): (KeyRange, u32),
        reply: Responder,
    ) {
        let awaited = self.walker.awaited(&partitions);
        let read = move |walker: &Walker| walker.local_keys_in_order(namespace, &partitions, &range, limit);
        self.answer_page(awaited, read, reply);
    }

    /// Answers with a page of keys: at once, or after the awaited transactions.
    fn answer_page(
        self: &Arc<Self>,
        awaited: Result<Awaited, Answer>,
        read: impl Fn(&Walker) -> Answer + Send + 'static,
        reply: Responder,
    ) {
        match awaited {
            Err(answer) => reply.send(wire::encode(&answer).into()),
            Ok(awaited) if awaited.is_empty() => {
                let walker = Walker::clone(&self.walker);
                self.shared.readers.answer(reply, move || read(&walker));
            }
            Ok(awaited) => self.answer_later(reply, |plane| async move {
                match plane.walker.wait_for(awaited).await {
                    Ok(()) => plane.walker.step(read).await,
                    Err(answer) => answer,
                }
            }),
        }
    }

    /// Answers in a task of its own, because the request may wait.
    fn answer_later<F>(self: &Arc<Self>, reply: Responder, answer: impl FnOnce(Arc<Self>) -> F)
    where
        F: Future<Output = Answer> + Send + 'static,
    {
        let Some(waiting) = self.shared.in_flight.begin_waiting(0) else {
            return reply.send(wire::encode(&Answer::Failed(full())).into());
        };
        let answer = answer(Arc::clone(self));
        self.shared.host.spawn(async move {
            let answer = answer.await;
            drop(waiting);
            reply.send(wire::encode(&answer).into());
        });
    }
}
