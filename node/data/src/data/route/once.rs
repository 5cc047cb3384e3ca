//! Gives transactions a receipt, so that this node may repeat them after a lost answer (rule R7).
//!
//! Invariant: once a try may have taken effect, the request ends with an outcome or as unknown, never as
//! refused.

use bytes::Bytes;
use caskade_engine::slots::partition_of;
use caskade_engine::spaces::receipt_key;
use xxhash_rust::xxh3::xxh3_64;

use super::lanes::{Lane, Lanes};
use crate::data::shared::Shared;
use crate::id::Incarnation;
use crate::kv::{Action, Answer, Failure, Once, Operation, Outcome, Purpose, Transaction};

/// Upper bound of the bytes of a transaction that gets a receipt, so that both fit into one write.
const REQUEST_BYTES_MAX: u64 = 16 << 20;
/// Time by which a request outlasts its time-out: more than the cluster times of two nodes differ.
const OUTLASTS_MS: u64 = 5_000;

/// Returns the name of this process in its receipts and in the ids of its transactions. The node and its
/// incarnation are not enough: a node that starts from an older copy of its directory uses incarnations
/// again, and would take the receipt of a former request for that of its own.
pub(super) fn process_name(Shared { node, host, .. }: &Shared) -> u64 {
    let node = node.as_bytes()[..8].iter().fold(0, |bits, byte| bits << 8 | u64::from(*byte));
    // Clocks instead of randomness, so that a simulation replays.
    let clocks = [host.boot(), host.monotonic_ms(), host.wall_ms()].map(u64::to_le_bytes);
    // The first bits stay those of the node, for readers of logs.
    node ^ (xxh3_64(clocks.as_flattened()) >> 16)
}

/// Gives a transaction that writes a receipt, if it can have one. `undo`: see [`Purpose::Execute`].
pub(super) fn add_receipt(
    (shared, lanes, process, incarnation): (&Shared, &Lanes, u64, Incarnation),
    operation: &mut Operation,
    undo: Option<Bytes>,
) -> Option<Lane> {
    let Action::Transaction(transaction) = &mut operation.action else { return None };
    let is_possible = incarnation > 0 && shared.view.load().state.uses_protocol_2();
    if !is_possible || !transaction.writes() || transaction.bytes() > REQUEST_BYTES_MAX {
        return None;
    }
    let partition = partition_of(&operation.key);
    let lane = lanes.take(partition);
    // Text, because readers of changes that were written for release 8164da6 may take every key for text.
    let name = format!("{process:x}.{incarnation}.{}", lane.index);
    operation.action = Action::Once(Box::new(Once {
        key: receipt_key(partition, name.as_bytes()).into(),
        number: lane.number,
        until_ms: shared.time.now_ms() + shared.live.request_timeout_ms() + OUTLASTS_MS,
        purpose: Purpose::Execute { transaction: take(transaction), is_repeat: false, undo },
    }));
    Some(lane)
}

fn take(transaction: &mut Transaction) -> Transaction {
    std::mem::replace(transaction, Transaction { watched: Vec::new(), steps: Vec::new() })
}

/// Returns the result of a try if it is final. Otherwise prepares the operation for the next try.
pub(super) fn conclude(operation: &mut Operation, result: Answer) -> Option<Answer> {
    let Action::Once(once) = &mut operation.action else { return Some(result) };
    let Purpose::Execute { transaction, is_repeat, undo } = &mut once.purpose else {
        return Some(result).filter(|result| !matches!(result, Err(Failure::Unknown(_))));
    };
    match result {
        Err(Failure::Unknown(_)) => *is_repeat = true,
        Err(failure) if failure.is_long() => return Some(Err(failure)),
        Ok(Outcome::Unmet) | Err(_) if *is_repeat => return Some(Err(in_doubt())),
        // Nothing was done, and perhaps only the receipt was not possible. Without one, a pop could not
        // return.
        Ok(Outcome::Unmet) | Err(Failure::NoRoom(_)) if undo.is_none() => {
            operation.action = Action::Transaction(take(transaction))
        }
        result => return Some(result),
    }
    None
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
