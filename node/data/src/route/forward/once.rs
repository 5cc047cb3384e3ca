//! Gives writes a receipt, so that this node may repeat them after a lost answer (rule R7).
//!
//! Invariant: once a try may have taken effect, the request ends with an outcome or as unknown, never as
//! refused.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use bytes::Bytes;
use caskade_base::id::Incarnation;
use caskade_base::mutation::{Mutation, planted};
use caskade_engine::slots::partition_of;
use caskade_engine::spaces::receipt_key;
use caskade_kv::{Action, Answer, Failure, Once, Operation, Outcome, Purpose, Step, Transaction, TwoPhase};
use xxhash_rust::xxh3::xxh3_64;

use super::forwards::Receive;
use super::lanes::{Lane, Lanes};
use super::runs::Receiver;
use crate::partition::{is_blind, only_outcome};
use crate::shared::Shared;

/// Upper bound of the bytes of a request that gets a receipt, so that both fit into one write.
const REQUEST_BYTES_MAX: u64 = 16 << 20;
/// Time by which a request outlasts its time-out: more than the cluster times of two nodes differ.
const OUTLASTS_MS: u64 = 5_000;

/// Returns the name of this process in its receipts and in the ids of its transactions. The node and its
/// incarnation are not enough: a node that starts from an older copy of its directory uses incarnations
/// again, and would take the receipt of a former request for that of its own.
fn process_name(Shared { node, host, .. }: &Shared) -> u64 {
    let node = node.as_bytes()[..8].iter().fold(0, |bits, byte| bits << 8 | u64::from(*byte));
    // Clocks instead of randomness, so that a simulation replays.
    let clocks = [host.boot(), host.monotonic_ms(), host.wall_ms()].map(u64::to_le_bytes);
    // The first bits stay those of the node, for readers of logs.
    node ^ (xxh3_64(clocks.as_flattened()) >> 16)
}

/// The receiver of a request that has got a receipt. Its lane is free after the answer.
pub(crate) struct InLane {
    pub(crate) receiver: Receiver,
    pub(crate) lane: Lane,
    /// Whether the request is a write of one key, which has become a transaction for its receipt.
    pub(crate) is_step: bool,
}

impl InLane {
    pub(crate) fn send(self, result: Answer) {
        drop(self.lane);
        self.receiver.send(match result {
            Ok(outcome @ Outcome::Transaction(_)) if self.is_step => only_outcome(outcome),
            result => result,
        });
    }
}

/// The source of this process's receipts.
pub(crate) struct Receipts {
    shared: Arc<Shared>,
    /// See [`process_name`].
    process: u64,
    /// Incarnation of this process; 0 until it follows a state. That state may still name the incarnation of
    /// the former process, whose transactions may be unfinished.
    pub(crate) incarnation: AtomicU64,
    /// Whether writes of strings get receipts.
    pub(crate) repeats_writes: AtomicBool,
    lanes: Lanes,
    lanes_of_pops: Lanes,
}

impl Receipts {
    pub(super) fn new(shared: &Arc<Shared>) -> Self {
        Self {
            shared: Arc::clone(shared),
            process: process_name(shared),
            incarnation: AtomicU64::new(0),
            repeats_writes: AtomicBool::new(false),
            lanes: Lanes::default(),
            lanes_of_pops: Lanes::default(),
        }
    }

    /// Returns the name and the incarnation of this process, once that is known.
    pub(crate) fn identity(&self) -> Option<(u64, Incarnation)> {
        Some((self.process, self.incarnation.load(Ordering::Relaxed))).filter(|(_, known)| *known > 0)
    }

    /// Returns whether a pop is neither confirmed nor returned.
    pub(crate) fn has_open_pops(&self) -> bool {
        !self.lanes_of_pops.is_idle()
    }

    /// Returns whether writes of strings get receipts.
    pub(super) fn repeats_strings(&self) -> bool {
        self.repeats_writes.load(Ordering::Relaxed) && !planted(Mutation::SecondTry)
    }

    /// Gives a receipt to a write that leaves this node, unless it has had one.
    pub(super) fn make_repeatable(&self, operation: &mut Operation, receiver: &mut Receiver) {
        let is_wanted = match &operation.action {
            _ if matches!(receiver, Receiver::InLane(_)) => false,
            Action::Transaction(transaction) if !receiver.is_run() || transaction.has_calls() => true,
            _ => self.repeats_strings(),
        };
        let is_step = operation.action.is_of_one_key();
        if is_wanted && let Some(lane) = self.add_receipt(operation, None) {
            let inner = std::mem::replace(receiver, Receiver::Nobody);
            *receiver = Receiver::InLane(Box::new(InLane { receiver: inner, lane, is_step }));
        }
    }

    /// Gives a write a receipt, if it can have one. `undo`: see [`Purpose::Execute`].
    pub(crate) fn add_receipt(&self, operation: &mut Operation, undo: Option<Bytes>) -> Option<Lane> {
        let Operation { key, action } = operation;
        let incarnation = self.incarnation.load(Ordering::Relaxed);
        let fits = (action.is_of_one_key() || matches!(action, Action::Transaction(_)))
            && action.writes()
            && action.bytes() <= REQUEST_BYTES_MAX;
        if !fits || incarnation == 0 {
            return None;
        }
        // Its expiry would be a guess, too.
        if self.shared.guesses_time() {
            return None;
        }
        let partition = partition_of(key);
        // A pop that is not settled blocks its lane, and must not cost another write its receipt.
        let (lanes, kind) = if undo.is_some() { (&self.lanes_of_pops, 'p') } else { (&self.lanes, '.') };
        let lane = lanes.take(partition);
        // Text, because readers of changes that were written for release 8164da6 may take every key for text.
        let name = format!("{:x}.{incarnation}{kind}{}", self.process, lane.index);
        let transaction = match std::mem::replace(action, Action::Read) {
            Action::Transaction(transaction) => transaction,
            action => Transaction::of(Step::One(Operation { key: key.clone(), action })),
        };
        *action = Action::Once(Box::new(Once {
            key: receipt_key(partition, name.as_bytes()).into(),
            number: lane.number,
            until_ms: self.shared.time.now_ms() + self.shared.live.request_timeout_ms() + OUTLASTS_MS,
            purpose: Purpose::Execute { transaction, is_repeat: false, undo },
        }));
        Some(lane)
    }
}

/// Returns the result of a try if it is final. Otherwise prepares the operation for the next try.
pub(crate) fn conclude(operation: &mut Operation, receiver: &Receiver, result: Answer) -> Option<Answer> {
    let unless_unknown = |result: Answer| Some(result).filter(|it| !matches!(it, Err(Failure::Unknown(_))));
    let once = match &mut operation.action {
        Action::Once(once) => once,
        // A decider keeps its decision, so it gives the same answer again.
        Action::TwoPhase(_, TwoPhase::Abort | TwoPhase::Resolve { .. }) => return unless_unknown(result),
        _ => return Some(result),
    };
    let Purpose::Execute { transaction, is_repeat, undo } = &mut once.purpose else {
        return unless_unknown(result);
    };
    let is_step = matches!(receiver, Receiver::InLane(in_lane) if in_lane.is_step);
    let may_be_the_receipt = match &result {
        Ok(Outcome::Unmet) | Err(Failure::NoRoom(_)) => true,
        // A primary of release 0.2.0 or before reads the record that a step replaces.
        Err(Failure::Damaged(_)) => {
            is_step && matches!(&transaction.steps[..], [Step::One(step)] if is_blind(&step.action))
        }
        _ => false,
    };
    match result {
        Err(Failure::Unknown(_)) => *is_repeat = true,
        Err(failure) if failure.is_long() => return Some(Err(failure)),
        Ok(Outcome::Unmet) | Err(_) if *is_repeat => return Some(Err(in_doubt())),
        // Nothing was done, and the write may be possible without a receipt. A pop could not return then.
        _ if may_be_the_receipt && undo.is_none() => operation.action = without_receipt(transaction, is_step),
        result => return Some(result),
    }
    None
}

/// Takes the action that a request had before it got its receipt.
fn without_receipt(transaction: &mut Transaction, is_step: bool) -> Action {
    if is_step && let Some(Step::One(step)) = transaction.steps.pop() {
        return step.action;
    }
    let watched = std::mem::take(&mut transaction.watched);
    Action::Transaction(Transaction { watched, steps: std::mem::take(&mut transaction.steps) })
}

/// Returns the failure of an operation whose last try was refused.
pub(super) fn after_refusal(operation: &Operation, refusal: Failure) -> Failure {
    match &operation.action {
        Action::Once(once) if matches!(once.purpose, Purpose::Execute { is_repeat: true, .. }) => in_doubt(),
        _ => refusal,
    }
}

fn in_doubt() -> Failure {
    Failure::Unknown(
        "the answer of this key's primary was lost, and no primary could repeat it in time; the write may or \
         may not have been applied; read the key to find out"
            .to_owned(),
    )
}
