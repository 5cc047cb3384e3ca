//! Reads that this node forwards leave together: one call for each primary, at the end of the thread's batch.
//!
//! The primary prefetches their keys together, and answers at once. A read that would have to wait there
//! gets no result, and this node sends it again alone. Invariant: no read waits for the partition of another
//! one.

use std::sync::Arc;

use bytes::Bytes;
use caskade_base::exchange::AnswerSender;
use caskade_base::id::NodeId;
use caskade_base::pool::Pool;
use caskade_cluster::net::{CallError, Class, wire};
use caskade_engine::replicated::PREFETCH_GROUP;
use caskade_engine::slots::partition_of;
use caskade_kv::Operation;
use smallvec::SmallVec;
use tokio::time::Instant;

use super::forwards::{Forwards, Receive};
use super::outbox::{CALL_KEYS_MAX, Order, Outbox};
use crate::cells::execute::Executed;
use crate::cells::metering::has_room_for;
use crate::cells::{Cells, Reply};
use crate::message::{Answer, MESSAGE_BYTES_MAX, Request};
use crate::shared::Shared;

/// Bytes of values after which a primary executes no further read of a call.
pub(crate) const VALUE_BYTES_MAX: usize = 512 << 10;

impl Receive for Vec<AnswerSender> {
    fn send(self, result: caskade_kv::Answer) {
        self.into_iter().for_each(|sender| sender.send(result.clone()));
    }
}

/// The reads that this node forwards, by primary.
pub(crate) type Reads = Outbox<NodeId, Operation, AnswerSender>;

/// Creates the outbox of reads. `retry` sends one alone, until its primary answers or the deadline passes.
pub(crate) fn outbox(
    shared: &Arc<Shared>,
    retry: impl Fn(Operation, AnswerSender, Instant) + Clone + Send + Sync + 'static,
) -> Arc<Reads> {
    let sent = Forwards::new(&shared.host, &shared.live);
    let shared = Arc::clone(shared);
    Reads::new(Order::Any, move |call| {
        let operations = Arc::new(call.requests);
        let body = wire::encode(&Request::Read(Arc::clone(&operations))).into();
        let sent = Arc::clone(&sent);
        let (retry, pool) = (retry.clone(), Arc::clone(&shared.pool));
        let waiting = sent.begin(false, call.receivers);
        shared.peers.call_with(call.to, Class::Requests, body, move |answer| {
            // After the time-out the call is gone from the table, and its clients have got an error.
            let Some((senders, deadline)) = sent.take(waiting) else { return };
            let mut results = results_of(answer, &pool).into_iter();
            for (operation, sender) in operations.iter().zip(senders) {
                match results.next().flatten() {
                    Some(result) => sender.send(result),
                    None => retry(operation.clone(), sender, deadline),
                }
            }
        });
    })
}

/// Returns the results in a primary's answer; none if the call failed, or if there is no room for them. A
/// read may always be repeated (R7).
fn results_of(answer: Result<Bytes, CallError>, pool: &Arc<Pool>) -> Vec<Option<caskade_kv::Answer>> {
    let body = answer.ok().filter(|body| has_room_for(pool, body));
    let decoded = body.map(|body| wire::decode::<Answer, MESSAGE_BYTES_MAX>(&body));
    let Some(Ok(Answer::Read(mut results))) = decoded else { return Vec::new() };
    pool.keep_all(results.iter_mut().flatten().flatten());
    results
}

/// Executes the reads that another node forwarded together.
pub(super) fn execute(cells: &Arc<Cells>, operations: &[Operation]) -> Answer {
    let (mut results, mut bytes) = (Vec::with_capacity(operations.len().min(CALL_KEYS_MAX)), 0);
    for group in operations.chunks(PREFETCH_GROUP) {
        let keys: SmallVec<_, PREFETCH_GROUP> = group.iter().map(|operation| &operation.key[..]).collect();
        cells.prefetch(&keys, true);
        for operation in group {
            if results.len() >= CALL_KEYS_MAX || bytes >= VALUE_BYTES_MAX {
                return Answer::Read(results);
            }
            let result = execute_one(cells, operation);
            bytes += result.iter().flatten().map(caskade_kv::Outcome::bytes).sum::<usize>();
            results.push(result);
        }
    }
    Answer::Read(results)
}

/// Returns the result of a read if it is available at once.
fn execute_one(cells: &Arc<Cells>, operation: &Operation) -> Option<caskade_kv::Answer> {
    // The sender repeats operations without a result, so a write would be applied twice.
    if !operation.action.reads_one_key() {
        return None;
    }
    match cells.execute_once(partition_of(&operation.key), operation, Reply::Nobody) {
        Executed::Done(result, _) => Some(result).filter(|result| !caskade_kv::is_long(result)),
        Executed::Cold(..)
        | Executed::Ordered
        | Executed::Damaged(..)
        | Executed::Locked(_)
        | Executed::NotPrimary(_) => None,
    }
}
