//! Performs the actions of a replica, in their order and under the partition's lock.

use std::sync::Arc;

use caskade_base::id::{Partition, Term};
use caskade_base::mutation::{Mutation, planted};
use caskade_cluster::net::Responder;
use caskade_cluster::state::events::Severity;
use caskade_engine::replicated::{Appended, position_of};
use caskade_engine::slots::partition_of;
use caskade_engine::{AppendError, Record};

use super::{Cells, Completion, REPLICA_ACTIONS, ReplicaState, Role};
use crate::partition::{DataBug, Rejection, ReplicaAction, ReplicaEvent, is_reversal, records_bytes};

impl Cells {
    /// Performs the actions that a replica has put into its list.
    pub(crate) fn perform_of_replica(self: &Arc<Self>, partition: Partition, log: &mut ReplicaState) {
        loop {
            let mut actions = log.take_actions();
            if actions.is_empty() {
                return REPLICA_ACTIONS.set(actions);
            }
            for action in actions.drain(..) {
                self.perform_replica_action(partition, log, action);
            }
            log.reuse(actions);
        }
    }

    fn perform_replica_action(
        self: &Arc<Self>,
        partition: Partition,
        log: &mut ReplicaState,
        action: ReplicaAction<Appended, Responder>,
    ) {
        match action {
            ReplicaAction::Store { session, sequence, records, reply, .. } if self.contradicts(&records) => {
                let rejection = Rejection::Failed;
                log.on_event(ReplicaEvent::NotStored { session, sequence, rejection, reply });
            }
            ReplicaAction::Store { session, sequence, records, time_ms, reply } => {
                self.store(partition, log.term(), (session, sequence), (records, time_ms), reply);
            }
            ReplicaAction::Publish(appended) => self.publish(partition, appended),
            ReplicaAction::Reply(reply, result) => {
                reply.send(self.replication_answer(result.map(|()| None)));
            }
            ReplicaAction::Digest(reply) => self.answer_digest(partition, reply),
            ReplicaAction::MarkClean { up_to } => self.shared.engine.mark_clean(partition, up_to),
            ReplicaAction::NoteFenced(from) => self.shared.count_fenced(from, Rejection::Stale),
        }
    }

    /// Replies with the present digest. An equal one makes this copy in-sync, and others may then be
    /// released, so its records are synced first.
    fn answer_digest(self: &Arc<Self>, partition: Partition, reply: Responder) {
        let digest = self.shared.engine.partition_stats(partition).digest;
        if !self.shared.syncs_late() || DataBug::InSyncBeforeSync.is_planted() {
            return reply.send(self.replication_answer(Ok(Some(digest))));
        }
        let cells = Arc::clone(self);
        self.shared.host.spawn(async move {
            let answer =
                if cells.shared.sync_store().await { Ok(Some(digest)) } else { Err(Rejection::Failed) };
            reply.send(cells.replication_answer(answer));
        });
    }

    /// Appends a write of the primary; its end enters the inbox of the partition.
    pub(crate) fn store(
        self: &Arc<Self>,
        partition: Partition,
        term: Term,
        (session, sequence): (u64, u64),
        (records, time_ms): (Vec<Record>, Option<u64>),
        reply: Responder,
    ) {
        self.shared.disks.note_appending(records_bytes(&records));
        let completion = move |result| Completion::Received { term, session, sequence, result, reply };
        self.append_in((partition, term, session), (&records, time_ms), completion);
    }

    /// Returns whether a primary sent a record whose version this node holds with other content (rule R1): a
    /// version was then given twice. Reports it to the operator; the caller must not acknowledge the records.
    pub(crate) fn contradicts(&self, records: &[Record]) -> bool {
        let engine = &self.shared.engine;
        if engine.find_conflict(records).is_none() {
            return false;
        }
        // The versions of reversals are hashes, so two keys may share one.
        let is_comparable = |it: &&Record| {
            !is_reversal(it.version)
                || DataBug::StraysShareVersion.is_planted()
                || engine.has_version(partition_of(&it.key), position_of(&it.key), it.version)
        };
        let comparable = Vec::from_iter(records.iter().filter(is_comparable).cloned());
        let Some(conflict) = engine.find_conflict(&comparable) else { return false };
        let message = format!(
            "two records have the same version: {conflict} on node {}, and the partition's primary sent \
             another record with this version. This copy rejects it, so the primary will suspend this \
             replica. Please report this; to repair it, restart one of the two nodes with an empty data \
             directory",
            self.shared.name_of(self.shared.node)
        );
        self.shared.report(Severity::Error, self.shared.node, message);
        true
    }

    /// Passes the end of an append on to the replica, or replies for a term that is over.
    pub(crate) fn on_received(
        &self,
        partition: Partition,
        role: &mut Role,
        (term, session, sequence): (Term, u64, u64),
        result: Result<Appended, AppendError>,
        reply: Responder,
    ) {
        let log = match role {
            Role::Replica(log) if log.term() == term => Some(log),
            _ => None,
        };
        let result = result.map_err(|error| {
            self.on_append_error(partition, &error);
            let no_room = matches!(error, AppendError::NoSpace(_));
            if no_room { Rejection::NoRoom } else { Rejection::Failed }
        });
        match (log, result) {
            (Some(log), Ok(append)) => {
                log.on_event(ReplicaEvent::Stored { session, sequence, append, reply });
            }
            (Some(log), Err(rejection)) => {
                log.on_event(ReplicaEvent::NotStored { session, sequence, rejection, reply });
            }
            // The record is in the log, so it is published in any role: the keydir keeps the highest version.
            // Under another term the sender is no longer the primary. With an acknowledgement it could answer
            // its client for a write that the present primary may not have.
            (None, Ok(appended)) => {
                self.publish(partition, appended);
                let taken = if planted(Mutation::NoFencing) { Ok(None) } else { Err(Rejection::Stale) };
                reply.send(self.replication_answer(taken));
            }
            (None, Err(rejection)) => reply.send(self.replication_answer(Err(rejection))),
        }
    }
}
