//! Lets the short pieces of a [crowd](crate::route::commit::crowd) commit in the groups of one node:
//! the primary of its gate. A group writes each partition once, so a large one costs less than several small.
//!
//! Invariants (rule R7): a *delegated* piece takes effect once. Its commit includes its receipt, which it
//! reads and writes under the lock of a *guard*. Its entry node executes it only if the other node has
//! answered that nothing was done, or after it has written that receipt itself. A piece is only delegated to
//! a node that has one of its keys (rule R26).

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use caskade_base::id::{NodeId, Partition};
use caskade_cluster::net::{Class, wire};
use caskade_engine::slots::partition_of;
use caskade_kv::{
    Action, Answer, Failure, Once, Operation, Outcome, Purpose, Step, Transaction, TransactionId,
};
use tokio::time::timeout;
use xxhash_rust::xxh3::xxh3_64;

use super::attempt::Attempt;
use super::handle::Driver;
use super::work::{Done, Part, Work};
use super::workspace::Abort;
use crate::message::{self, Request};
use crate::partition::{DataBug, bars_request, gate_name, guard_of};
use crate::route::commit::committer::Committer;
use crate::route::commit::two_phase::in_doubt;
use crate::route::forward::lanes::Lane;
use crate::route::forward::router::{Attempt as Try, read_answer};
use crate::route::way::{Placement as _, Primaries as _};

/// Upper bound of the commands of a delegated piece. Longer ones fill the groups of their own node.
const DELEGATED_PARTS_MAX: usize = 64;
/// Upper bound of the bytes of a delegated piece, and of those of its outcomes.
const DELEGATED_BYTES_MAX: u64 = 16 << 10;
/// Number of the waiting members from which on a queue takes no delegated piece. Its groups are full anyway.
const WAITING_MAX: usize = 128;

impl Committer {
    /// Returns the gate and its primary, if that node should execute this piece.
    fn delegate_for(&self, work: &Work) -> Option<(Partition, NodeId)> {
        let (gate, _): (Partition, u64) = self.contention.queues.lock().crowd.place()?;
        let node: NodeId = self.other_primary(gate)?;
        let partitions = || work.keys().map(|key| partition_of(key));
        let fits: bool = !self.contention.declined.has(gate)
            && work.can_divide()
            && work.is_plain()
            && work.early_reads.is_empty()
            && work.parts.len() <= DELEGATED_PARTS_MAX
            && work.bytes() <= DELEGATED_BYTES_MAX
            && partitions().any(|partition| self.other_primary(partition) == Some(node))
            && partitions().chain([gate]).all(|partition| self.is_prompt(partition));
        let hashes: Vec<u64> = fits.then(|| work.keys().map(|key| xxh3_64(key)).collect())?;
        self.contention.queues.lock().crowd.queue_of(&hashes).map(|_| (gate, node))
    }

    /// Returns whether a piece would share a group here. Only this node's own clients keep its crowd alive.
    fn welcomes_pieces(&self) -> bool {
        let table = self.contention.queues.lock();
        table
            .crowd
            .place()
            .is_some_and(|(gate, queue)| self.is_primary(gate) && table.waiting(queue) < WAITING_MAX)
    }

    /// Returns the outcome that a piece's receipt stores. Without one, writes a receipt that bars the piece.
    async fn reclaim(self: &Arc<Self>, receipt: Once, work: &Work) -> Answer {
        // The watched guard makes it wait for a commit that is under way.
        let transaction = Transaction { watched: vec![(guard_of(&receipt), 0)], steps: Vec::new() };
        let key: Bytes = guard_of(&receipt);
        let partitions: BTreeSet<Partition> =
            work.keys().chain([&key]).map(|key| partition_of(key)).collect();
        let once = Once { purpose: Purpose::Execute { transaction, is_repeat: true, undo: None }, ..receipt };
        let stored =
            self.router.submit_now(Operation { key, action: Action::Once(Box::new(once)) }).wait().await;
        let Ok(Outcome::Transaction(outcomes)) = stored else { return Err(in_doubt()) };
        // A receipt vouches only for the copies of its own partition (rule R30). The check needs no id.
        let is_safe: bool = outcomes.as_ref().is_none_or(Vec::is_empty)
            || self.has_enough_copies(TransactionId(0), &Vec::from_iter(partitions)).await;
        if is_safe { Ok(Outcome::Transaction(outcomes)) } else { Err(in_doubt()) }
    }
}

impl Driver {
    /// Lets another node execute a piece, if that pays. Returns `None` if nothing was done.
    ///
    /// # Errors
    /// The outcome is unknown.
    pub(super) async fn delegate(committer: &Arc<Committer>, work: &Work) -> Result<Option<Done>, Failure> {
        let Some(to) = committer.delegate_for(work) else { return Ok(None) };
        // Boxed, because most pieces stay here.
        Box::pin(Self::send_piece(committer, work, to)).await
    }

    async fn send_piece(
        committer: &Arc<Committer>,
        work: &Work,
        (gate, node): (Partition, NodeId),
    ) -> Result<Option<Done>, Failure> {
        let step = |part: &Part| if let Part::Step(step) = part { Some(step.clone()) } else { None };
        let steps: Vec<Step> = work.parts.iter().filter_map(step).collect();
        let action = Action::Transaction(Transaction { watched: Vec::new(), steps });
        let mut operation = Operation { key: gate_name(gate), action };
        let _lane: Option<Lane> = committer.router.receipts.add_receipt(&mut operation, None);
        let Action::Once(once) = operation.action else { return Ok(None) };
        let receipt = Once { key: once.key.clone(), purpose: Purpose::Confirm, ..*once };
        let shared = &committer.shared;
        let call = shared.peers.call(node, Class::Requests, wire::encode(&Request::Delegate(once)).into());
        let answer = timeout(Duration::from_millis(shared.live.request_timeout_ms()), call).await;
        let outcome: Outcome = match answer.map(|answer| read_answer(answer, true, shared.view.epoch())) {
            Ok(Try::Final(Ok(outcome))) => outcome,
            Ok(Try::Final(Err(Failure::Unknown(_)))) | Err(_)
                if !DataBug::LostPieceRunsAgain.is_planted() =>
            {
                committer.reclaim(receipt, work).await?
            }
            _ => Outcome::Unmet,
        };
        match outcome {
            Outcome::Transaction(Some(outcomes)) if !outcomes.is_empty() => {
                committer.contention.queues.lock().crowd.prolong();
                Ok(Some(Done { outcomes, ..Done::default() }))
            }
            _ => {
                committer.contention.declined.mark(gate);
                Ok(None)
            }
        }
    }

    /// Executes the piece of another node. Any answer but its outcomes, or a doubt, means that nothing was
    /// done.
    pub(crate) async fn execute_for_peer(committer: &Arc<Committer>, mut once: Once) -> message::Answer {
        let declined = message::Answer::Outcome(Outcome::Unmet);
        let Purpose::Execute { transaction, .. } = std::mem::replace(&mut once.purpose, Purpose::Confirm)
        else {
            return declined;
        };
        let parts: Vec<Part> = transaction.steps.into_iter().map(Part::Step).collect();
        let work = Work { is_divisible: true, receipt: Some(Box::new(once)), ..Work::of(parts) };
        if !committer.welcomes_pieces() {
            return declined;
        }
        match Self::of(committer).execute_locked(work).await {
            Ok(Some(done)) => message::Answer::Outcome(Outcome::Transaction(Some(done.outcomes))),
            Err(Abort::Failed(failure @ Failure::Unknown(_))) => message::Answer::Failed(failure),
            Ok(None) | Err(_) => declined,
        }
    }
}

impl Attempt<'_> {
    /// Refuses an evaluated piece of another node that must not run any more, or whose outcomes are too large
    /// for a receipt. It then leaves its group. As the primary of its receipt, this node knows the flushes
    /// that may have dropped that (rule R22).
    pub(super) fn check_delegated(&self, receipt: &Once, done: &Done) -> Result<(), Failure> {
        let bytes: usize = done.outcomes.iter().flatten().map(Outcome::bytes).sum();
        let shared = self.driver.shared();
        let may_run: bool = self.driver.committer.is_primary(partition_of(&receipt.key))
            && receipt.until_ms > shared.dropped_receipts_until_ms.load(Ordering::Acquire)
            && receipt.until_ms >= shared.time.now_ms()
            && !bars_request(self.workspace.lock().stored(&receipt.key), receipt);
        if may_run && bytes as u64 <= DELEGATED_BYTES_MAX { Ok(()) } else { Err(Failure::long()) }
    }
}
