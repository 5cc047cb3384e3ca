//! Reads that this node forwards leave together: one call for each primary, at the end of the thread's batch.
//!
//! The primary prefetches their keys together, and answers at once. A read that would have to wait there
//! gets no result, and this node sends it again alone. Invariant: no read waits for the partition of another
//! one.

use std::sync::{Arc, Weak};

use bytes::Bytes;
use caskade_engine::replicated::PREFETCH_GROUP;
use caskade_engine::slots::partition_of;
use parking_lot::Mutex;
use smallvec::SmallVec;
use tokio::time::Instant;

use super::forwards::{Forwards, Receive};
use crate::data::cells::{Cells, Reply};
use crate::data::execute::Executed;
use crate::data::message::{Answer, MESSAGE_BYTES_MAX, Request};
use crate::data::shared::Shared;
use crate::exchange::{self, AnswerSender, Sleeper};
use crate::id::NodeId;
use crate::kv::{self, Operation};
use crate::net::{CallError, Class, wire};

/// Maximum number of reads of one call.
pub(crate) const READS_MAX: usize = 256;
/// Bytes of values after which a primary executes no further read of a call.
pub(crate) const VALUE_BYTES_MAX: usize = 512 << 10;

/// Sends a read alone, until its primary answers or the deadline passes.
pub(super) trait Retry: Send + Sync + 'static {
    /// Starts the attempts; never blocks.
    fn retry(self: Arc<Self>, operation: Operation, sender: AnswerSender, deadline: Instant);
}

/// The reads of one call that is not sent yet.
struct Unsent {
    primary: NodeId,
    operations: Vec<Operation>,
    senders: Vec<AnswerSender>,
}

impl Receive for Vec<AnswerSender> {
    fn send(self, result: kv::Answer) {
        self.into_iter().for_each(|sender| sender.send(result.clone()));
    }
}

/// The reads that this node forwards.
pub(super) struct Reads {
    shared: Arc<Shared>,
    /// Not a strong reference: the router owns this.
    router: Weak<dyn Retry>,
    unsent: Mutex<Vec<Unsent>>,
    sent: Arc<Forwards<Vec<AnswerSender>>>,
}

impl Reads {
    /// Creates the state of a node that has forwarded no read yet.
    pub(super) fn new(shared: &Arc<Shared>, router: Weak<dyn Retry>) -> Arc<Self> {
        let sent = Forwards::new(&shared.host, &shared.live);
        Arc::new(Self { shared: Arc::clone(shared), router, unsent: Mutex::default(), sent })
    }

    /// Adds a read of one key to the next call to its primary.
    pub(super) fn add(self: &Arc<Self>, primary: NodeId, operation: Operation, sender: AnswerSender) {
        let mut unsent = self.unsent.lock();
        match unsent.iter_mut().find(|call| call.primary == primary && call.senders.len() < READS_MAX) {
            Some(call) => {
                call.operations.push(operation);
                call.senders.push(sender);
            }
            None => unsent.push(Unsent { primary, operations: vec![operation], senders: vec![sender] }),
        }
        drop(unsent);
        exchange::wake(self);
    }

    fn send(&self, Unsent { primary, operations, senders }: Unsent) {
        let operations = Arc::new(operations);
        let body = wire::encode(&Request::Read(Arc::clone(&operations))).into();
        let (sent, router) = (Arc::clone(&self.sent), Weak::clone(&self.router));
        let waiting = sent.begin(false, senders);
        self.shared.peers.call_with(primary, Class::Requests, body, move |answer| {
            // After the time-out the call is gone from the table, and its clients have got an error.
            let Some((senders, deadline)) = sent.take(waiting) else { return };
            let mut results = results_of(answer).into_iter();
            for (operation, sender) in operations.iter().zip(senders) {
                if let Some(result) = results.next().flatten() {
                    sender.send(result);
                } else if let Some(router) = router.upgrade() {
                    router.retry(operation.clone(), sender, deadline);
                }
            }
        });
    }
}

impl Sleeper for Reads {
    fn wake(&self) {
        let unsent = std::mem::take(&mut *self.unsent.lock());
        unsent.into_iter().for_each(|call| self.send(call));
    }
}

/// Returns the results in a primary's answer; none if the call failed. A read may always be repeated (R7).
fn results_of(answer: Result<Bytes, CallError>) -> Vec<Option<kv::Answer>> {
    match answer.map(|body| wire::decode::<Answer, MESSAGE_BYTES_MAX>(&body)) {
        Ok(Ok(Answer::Read(results))) => results,
        _ => Vec::new(),
    }
}

/// Executes the reads that another node forwarded together.
pub(super) fn execute(cells: &Arc<Cells>, operations: &[Operation]) -> Answer {
    let (mut results, mut bytes) = (Vec::with_capacity(operations.len().min(READS_MAX)), 0);
    for group in operations.chunks(PREFETCH_GROUP) {
        let keys: SmallVec<[_; PREFETCH_GROUP]> = group.iter().map(|operation| &operation.key[..]).collect();
        cells.prefetch(&keys, true);
        for operation in group {
            if results.len() >= READS_MAX || bytes >= VALUE_BYTES_MAX {
                return Answer::Read(results);
            }
            let result = execute_one(cells, operation);
            bytes += result.iter().flatten().map(kv::Outcome::bytes).sum::<usize>();
            results.push(result);
        }
    }
    Answer::Read(results)
}

/// Returns the result of a read if it is available at once.
fn execute_one(cells: &Arc<Cells>, operation: &Operation) -> Option<kv::Answer> {
    // The sender repeats operations without a result, so a write would be applied twice.
    if !operation.action.reads_one_key() {
        return None;
    }
    match cells.execute_once(partition_of(&operation.key), operation, Reply::Nobody) {
        Executed::Done(result, _) => Some(result).filter(|result| !crate::kv::is_long(result)),
        Executed::Cold(..)
        | Executed::Ordered
        | Executed::Damaged(..)
        | Executed::Locked(_)
        | Executed::NotPrimary(_) => None,
    }
}
