//! Performs the actions of a partition's role, in their order and under the partition's lock.
//!
//! So sequences, frames on each link and appends of a partition have one order. Ends of appends and calls
//! enter the partition's inbox, because they may arrive on the thread that performs.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use caskade_base::id::{NodeId, Partition, Term};
use caskade_cluster::net::{CallError, Class};
use caskade_cluster::state::{Change, PrimaryRef, ReplicaRef};
use caskade_kv::Failure;

use super::{Cells, Completion, PRIMARY_ACTIONS, PrimaryState, Role};
use crate::message::{Position, ReplicationFrame, read_replication_answer};
use crate::partition::{Place, PrimaryAction, PrimaryEvent, Rejection, Waiter, Writes};
use crate::shared::AckTimer;

impl Cells {
    /// Performs the actions that the role has put into its list.
    pub(crate) fn perform(self: &Arc<Self>, partition: Partition, role: &mut Role) {
        match role {
            Role::Primary(primary) => self.perform_of_primary(partition, primary),
            Role::Replica(log) => self.perform_of_replica(partition, log),
            Role::Idle { .. } | Role::Away => {}
        }
    }

    fn perform_of_primary(self: &Arc<Self>, partition: Partition, primary: &mut PrimaryState) {
        let mut actions = primary.take_actions();
        // The actions of a new write are `Ordered`, a `Send` for each follower, and `Append`.
        let mut timer = None;
        for action in actions.drain(..) {
            match action {
                PrimaryAction::Ordered { bytes } => {
                    self.shared.in_flight.add(bytes);
                    self.shared.disks.note_appending(bytes);
                    timer = self.shared.ack_times.sample();
                }
                PrimaryAction::Released { bytes } => self.shared.in_flight.remove(bytes),
                PrimaryAction::Expired => {
                    self.shared.expired_keys.fetch_add(1, Ordering::Relaxed);
                }
                PrimaryAction::Append(writes) => {
                    timer = None;
                    self.append(partition, primary, writes);
                }
                PrimaryAction::Send { to, place, writes } => {
                    self.send(partition, primary, (to, place), writes, timer.clone());
                }
                PrimaryAction::Publish(appended) => {
                    self.shared.redundancy.confirm(partition, primary.confirmed());
                    self.shared.report_change(partition, &appended);
                    let awaited = self.awaited_keys(partition, &appended);
                    self.publish(partition, appended);
                    awaited.iter().for_each(|key| self.give_turns(partition, key, |_, _| {}));
                    self.cell(partition).published.notify_waiters();
                }
                PrimaryAction::Index(appended) => self.publish(partition, appended),
                PrimaryAction::Answer(Waiter { result, reply, is_vote: true, .. }) => {
                    self.shared.after_events(move || reply.send(result));
                }
                PrimaryAction::Answer(Waiter { result, reply, events, .. }) if events.is_empty() => {
                    reply.send(result);
                }
                PrimaryAction::Answer(Waiter { result, reply, events, .. }) => {
                    self.shared.notify((partition, primary.term()), events, move || reply.send(result));
                }
                PrimaryAction::Abandon(Waiter { reply, events, .. }) => {
                    self.shared.abandon_events(events);
                    reply.send(Err(role_lost()));
                }
                PrimaryAction::Refuse(waiter) => {
                    waiter.reply.send(Err(self.shared.disks.refused(&self.shared.state(), self.shared.node)))
                }
                // The receiver is gone if its comparison timed out.
                PrimaryAction::Digest(waiter) => {
                    let _ = waiter.send(self.shared.engine.partition_stats(partition).digest);
                }
                PrimaryAction::Suspend(name) => self.propose_suspension(partition, primary.term(), name),
                PrimaryAction::WriteAlone => self.propose_to_write_alone(),
                PrimaryAction::PublishAlone => self.propose_to_publish_alone(partition, primary.term()),
                PrimaryAction::Recover(step) => self.start_recovery_step(partition, primary.term(), step),
                PrimaryAction::HandOver => self.propose_hand_over(partition, primary.term()),
                PrimaryAction::Empty { receipts_until_ms } => {
                    if let Some(primary) = self.primary_ref(partition, primary.term()) {
                        self.shared.propose(Change::Empty { primary, receipts_until_ms });
                    }
                }
                PrimaryAction::NoteProgress => self.shared.progress.note(),
                PrimaryAction::MarkClean { up_to } => self.shared.engine.mark_clean(partition, up_to),
                PrimaryAction::SendMark { to, place, up_to, transfers_from } => {
                    self.send_mark(partition, primary, (to, place), up_to, transfers_from);
                }
                PrimaryAction::Wake { at_ms } => self.wake(partition, primary.term(), at_ms),
            }
        }
        PRIMARY_ACTIONS.set(actions);
    }

    /// Returns the position of a frame, by the committed state that this node has applied.
    pub(crate) fn position(&self, partition: Partition, primary: &PrimaryState, place: Place) -> Position {
        let Place { assigned, session, begins, previous } = place;
        let state = &self.shared.view.load().state;
        let unpublished = u32::try_from(previous.saturating_sub(primary.published())).ok();
        Position {
            partition,
            term: primary.term(),
            epoch: state.epoch,
            assigned,
            session,
            begins,
            previous,
            unpublished,
        }
    }

    fn append(self: &Arc<Self>, partition: Partition, primary: &PrimaryState, writes: Writes) {
        let term = primary.term();
        for (sequence, records, time_ms) in primary.pending(writes) {
            let completion = move |result| Completion::Appended { term, sequence, result };
            self.append_in((partition, term, primary.chain()), (records, time_ms), completion);
        }
    }

    fn send(
        self: &Arc<Self>,
        partition: Partition,
        primary: &PrimaryState,
        (node, place): (NodeId, Place),
        writes: Writes,
        mut timer: Option<Arc<AckTimer>>,
    ) {
        let (term, session) = (primary.term(), place.session);
        for (sequence, records, time_ms) in primary.pending(writes) {
            let previous = sequence - records.len() as u64;
            let position = self.position(partition, primary, Place { previous, ..place });
            let frame = ReplicationFrame::replicate(position, records, time_ms);
            let (cells, timer) = (Arc::clone(self), timer.take());
            self.shared.peers.call_with(node, Class::Replication, frame, move |answer| {
                let (result, disk) = match answer {
                    Ok(body) => read_replication_answer(body),
                    Err(CallError::NotSent(_) | CallError::Lost(_)) => (Err(Rejection::Gap), None),
                };
                let result = result.map(|_| ());
                if let Some(timer) = timer {
                    timer.answered(result.is_ok());
                }
                cells.complete(partition, Completion::Acked { term, node, session, sequence, result, disk });
            });
        }
    }

    fn send_mark(
        self: &Arc<Self>,
        partition: Partition,
        primary: &PrimaryState,
        (node, place): (NodeId, Place),
        up_to: u64,
        transfers_from: u64,
    ) {
        let term = primary.term();
        let frame = ReplicationFrame::clean(self.position(partition, primary, place), up_to, transfers_from);
        let (cells, session) = (Arc::clone(self), place.session);
        self.shared.peers.call_with(node, Class::Replication, frame, move |answer| {
            // If the follower rejects the mark, the next round sends it again.
            if answer.is_ok_and(|body| read_replication_answer(body).0.is_ok()) {
                cells.with_primary(partition, term, |primary| {
                    primary.on_event(PrimaryEvent::MarkedClean { node, session, up_to });
                });
            }
        });
    }

    /// Proposes to suspend a replica that cannot acknowledge (rule R8).
    fn propose_suspension(&self, partition: Partition, term: Term, replica: ReplicaRef) {
        if let Some(primary) = self.primary_ref(partition, term) {
            self.shared.propose(Change::SuspendReplica { primary, replica });
        }
    }

    /// Proposes to make the node that `ClusterState::successor` names the primary (rule R3).
    fn propose_hand_over(&self, partition: Partition, term: Term) {
        if let Some(primary) = self.primary_ref(partition, term) {
            self.shared.propose(Change::HandOver(primary));
        }
    }

    /// Proposes that this node may acknowledge writes without a follower (rule R30).
    fn propose_to_write_alone(&self) {
        let Some(incarnation) = self.shared.view.load().takes_part else { return };
        let time_s = self.shared.time.now_ms() / 1000;
        self.shared.propose(Change::WriteAlone { node: self.shared.node, incarnation, time_s });
    }

    /// Proposes the same for the writes of one partition that no client will be told of.
    fn propose_to_publish_alone(&self, partition: Partition, term: Term) {
        if let Some(primary) = self.primary_ref(partition, term) {
            self.shared.propose(Change::PublishAlone { primary, acknowledges_since_s: None });
        }
    }

    /// Returns the name of this node as the primary of a term, for proposals.
    pub(crate) fn primary_ref(&self, partition: Partition, term: Term) -> Option<PrimaryRef> {
        let incarnation = self.shared.state().member(self.shared.node)?.announcement.incarnation;
        Some(PrimaryRef { partition, term, incarnation })
    }

    fn wake(self: &Arc<Self>, partition: Partition, term: Term, at_ms: u64) {
        let pause = Duration::from_millis(at_ms.saturating_sub(self.shared.host.monotonic_ms()));
        let cells = Arc::clone(self);
        self.shared.host.spawn(async move {
            tokio::time::sleep(pause).await;
            // The timer decides that the time is reached: the clock may run slower than it.
            let now_ms = cells.shared.host.monotonic_ms().max(at_ms);
            cells.with_primary(partition, term, |primary| primary.on_event(PrimaryEvent::Tick { now_ms }));
        });
    }
}

/// Returns the failure of an operation whose role ended before every copy acknowledged it (rule R7).
fn role_lost() -> Failure {
    Failure::Unknown(
        "the primary of this key changed before every copy acknowledged the write; the write may or may not \
         have been applied; read the key to find out"
            .into(),
    )
}
