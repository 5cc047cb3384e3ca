//! MSET, MGET, DEL, UNLINK, EXISTS, TOUCH and LCS as one atomic operation on keys of any partitions.
//!
//! Writes are a transaction. Reads lock their keys only if these keep changing. A command that is too large
//! for a transaction is refused. Only a damaged key, and a deletion on a full disk, let it run key by key.

use std::sync::Arc;

use caskade_base::exchange::{Ticket, abandoned};
use caskade_base::pool::{Grant, Pool, Share, weight_of};
use caskade_data::{Abort, InFlight, Part, Plane, Presence, Reading, Slice, Together, Work, stops_pipeline};
use caskade_engine::slots::partition_of;
use caskade_kv::{
    Action, ActionError, Answer, Entry, Failure, Meta, Operation, Outcome, STEPS_MAX, Step, Transaction,
    is_head,
};
use futures::FutureExt as _;
use futures::future::BoxFuture;
use tokio::sync::oneshot;

use super::command::IN_FLIGHT_MAX;
use super::context::{Context, Handled, Later, Reply, submit_for};
use super::untouched;
use crate::connection::order::{following, of_steps};
use crate::resp::encoder::Encoder;
use crate::resp::reply::{Gather, Refusal, Room, encode_many, is_failure, write_error};
use crate::resp::state::ServerState;

/// Memory of an operation and its answer, beside the weight of its arguments.
const OPERATION_BYTES: u64 = 224;

type Answers = BoxFuture<'static, Result<Vec<Answer>, Refusal>>;

/// Starts operations that are all reads or all writes, each of one key.
///
/// # Errors
/// The keys are too many, or the reply would be too long.
pub(super) fn start(context: &Context<'_>, operations: Vec<Operation>, gather: Gather) -> Handled {
    let readonly = context.client.readonly;
    let writes = operations.first().is_some_and(|operation| operation.action.writes());
    let is_atomic = context.server.atomic_keys && operations.len() > 1 && (writes || !readonly);
    let is_atomic = is_atomic && context.within.is_none();
    if is_atomic && operations.len() > STEPS_MAX {
        return Err(format!(
            "ERR a command on more than {STEPS_MAX} keys cannot be atomic; nothing was done; split it"
        )
        .into());
    }
    let (mut room, bytes_max) = (context.room(), context.server.front_end.limits.message_bytes_max());
    if is_atomic && context.client.follows_writes {
        return Ok(Reply::Many(follow_writes(context, &operations), gather));
    }
    if context.within.is_some() || !is_atomic && operations.len() < IN_FLIGHT_MAX {
        let mut tickets = Vec::with_capacity(operations.len());
        for operation in operations {
            let ticket = context.submit(operation.key, operation.action);
            room.take(ticket.bytes()).map_err(|refusal| context.abort(refusal))?;
            tickets.push(ticket);
        }
        // After the commit a refusal would lose the values. The transaction has its own limit on replies.
        let is_bounded = context.within.is_some() && matches!(gather, Gather::Values(_));
        return Ok(Reply::Many(tickets, if is_bounded { Gather::Values(usize::MAX) } else { gather }));
    }
    let memory = memory_of(&context.server.front_end.limits.pool, operations.len())?;
    let (server, protocol, order) = (Arc::clone(context.server), context.to.protocol, &context.client.order);
    let (sliced, is_behind) =
        (order.is_pipelined.then(|| as_transaction(&operations)), order.in_flight == InFlight::Logged);
    let follows_runs = order.in_flight == InFlight::Claimed;
    let presence = order.slice.presence().clone();
    let is_untouched = context.client.is_untouched && is_atomic && matches!(gather, Gather::Values(_));
    let mut answers: Answers = Box::pin(async move {
        if is_untouched
            && let Some(answers) = read_untouched(&server, &operations, Room::new(bytes_max)).await?
        {
            return Ok(answers);
        }
        let atomic = match (is_atomic, writes || is_behind) {
            (true, true) => together(&server, &operations, follows_runs, Some(presence)).await?,
            (true, false) => read(&server, &operations, bytes_max).await?,
            (false, _) => None,
        };
        match atomic {
            Some(answers) => Ok(answers),
            None => {
                let operations =
                    operations.into_iter().map(|it| if is_behind && !writes { following(it) } else { it });
                by_key(&server.plane, readonly, operations, room).await
            }
        }
    });
    if let Some(operation) = sliced {
        answers = in_slice(&order.slice, operation, answers);
    } else if let Some(answers) = (&mut answers).now_or_never() {
        return Ok(Reply::Many(answers?.into_iter().map(Ticket::Ready).collect(), gather));
    }
    Ok(Reply::Later(Box::pin(async move {
        let (answers, (mut out, mut tally)) = (answers.await, Later::default());
        let mut to = Encoder::new(&mut out, protocol);
        match answers {
            Ok(answers) => encode_many(answers.into_iter(), gather, &mut to, &mut tally),
            Err(Refusal(text)) => write_error(&text, &mut to, &mut tally),
        }
        drop(memory);
        (out, tally)
    })))
}

/// Counts the memory of many operations. The share of the requests bounds their number.
fn memory_of(pool: &Arc<Pool>, operations: usize) -> Result<Option<Grant>, Failure> {
    let (bytes, largest) = (OPERATION_BYTES * operations as u64, pool.largest(Share::Work));
    let with_request = bytes + weight_of(1, operations, 0);
    if with_request > largest {
        return Err(Failure::beyond_memory(with_request, largest));
    }
    Ok((bytes > pool.uncounted()).then(|| pool.count(Share::Work, bytes)))
}

/// Adds a command to a slice, which polls `alone` if the command cannot share its transaction.
fn in_slice(slice: &Slice, operation: Operation, alone: Answers) -> Answers {
    let (writes, (sender, answers)) = (operation.action.writes(), oneshot::channel());
    let alone = alone.map(move |answers| {
        let stops = match &answers {
            Ok(answers) => answers.iter().any(|answer| answer.as_ref().is_err_and(stops_pipeline)),
            Err(refusal) => is_failure(&refusal.0),
        };
        drop(sender.send(answers));
        writes && stops
    });
    let shared = slice.add(operation, Some(alone.boxed()));
    Box::pin(async move {
        let refusal = |failure| if writes { Refusal::of_write(&failure) } else { failure.into() };
        match shared.await {
            Ok(answer) => Ok(vec![Ok(answer.map_err(refusal)?)]),
            Err(_) => answers.await.unwrap_or_else(|_| Err(refusal(abandoned()))),
        }
    })
}

/// Starts reads of one partition behind the pending writes of their connection.
fn follow_writes(context: &Context<'_>, operations: &[Operation]) -> Vec<Ticket> {
    let Some(first) = operations.first().filter(|first| operations.iter().all(|it| it.key == first.key))
    else {
        return vec![context.server.plane.submit(as_transaction(operations))];
    };
    // Only a read of one key can join the writes that are forwarded together.
    let ticket = context.submit(first.key.clone(), first.action.clone());
    let ordered = !matches!(ticket, Ticket::Waiting { ordered: false, .. });
    let (senders, tickets): (Vec<_>, _) = operations
        .iter()
        .map(|_| oneshot::channel())
        .map(|(sender, answer)| (sender, Ticket::Waiting { answer, ordered }))
        .unzip();
    context.server.host.spawn_here(async move {
        let answer = ticket.wait().await;
        senders.into_iter().for_each(|sender| drop(sender.send(answer.clone())));
    });
    tickets
}

/// Runs operations independently, as many at a time as may be in flight.
async fn by_key(
    plane: &Plane,
    readonly: bool,
    mut operations: impl ExactSizeIterator<Item = Operation>,
    mut room: Room,
) -> Result<Vec<Answer>, Refusal> {
    let mut answers = Vec::with_capacity(operations.len());
    while operations.len() > 0 {
        let mut tickets = Vec::new();
        for operation in operations.by_ref().take(IN_FLIGHT_MAX) {
            let ticket = submit_for(readonly, plane, operation);
            room.take(ticket.bytes())?;
            tickets.push(ticket);
        }
        for ticket in tickets {
            let (counted, answer) = (ticket.bytes(), ticket.wait().await);
            room.take(answer.as_ref().map_or(0, Outcome::bytes) - counted)?;
            answers.push(answer);
        }
    }
    Ok(answers)
}

fn as_transaction(operations: &[Operation]) -> Operation {
    let steps = operations.iter().cloned().map(Step::One).collect();
    let key = operations.first().map(|first| first.key.clone()).unwrap_or_default();
    Operation { key, action: Action::Transaction(Transaction { watched: Vec::new(), steps }) }
}

/// Runs operations as one transaction. Returns `None` if they are possible only key by key: they replace a
/// damaged record, or delete on a full disk.
async fn together(
    server: &ServerState,
    operations: &[Operation],
    follows_runs: bool,
    presence: Option<Presence>,
) -> Result<Option<Vec<Answer>>, Refusal> {
    let Some(first) = operations.first() else { return Ok(None) };
    let answer = if first.action.writes() {
        let parts = operations.iter().cloned().map(Step::One).map(Part::Step).collect();
        match server.driver.execute(Work { follows_runs, presence, ..Work::of(parts) }).await {
            Ok(done) => Ok(Outcome::Transaction(done.map(|done| done.outcomes))),
            Err(Abort::Failed(failure)) => Err(failure),
            Err(abort) => return Err(abort.into()),
        }
    } else {
        server.plane.submit(as_transaction(operations)).wait().await
    };
    match answer {
        Ok(Outcome::Transaction(None)) => Ok(None),
        Ok(outcome) => Ok(Some(of_steps([Ok(outcome)].into_iter()))),
        Err(Failure::Damaged(_)) => Ok(None),
        Err(Failure::NoRoom(_)) if first.action == Action::Delete => Ok(None),
        Err(failure) if first.action.writes() => Err(Refusal::of_write(&failure)),
        Err(failure) => Err(failure.into()),
    }
}

/// Reads keys at one moment. Returns `None` as [`together`] does.
async fn read(
    server: &ServerState,
    operations: &[Operation],
    bytes_max: usize,
) -> Result<Option<Vec<Answer>>, Refusal> {
    let Some(first) = operations.first() else { return Ok(None) };
    let (with_value, partition) = (first.action == Action::Read, partition_of(&first.key));
    // A validated read without values would be no use of its keys, which TOUCH needs.
    let is_validated = first.action != Action::ReadRecord;
    if is_validated && operations.iter().any(|operation| partition_of(&operation.key) != partition) {
        let keys = Vec::from_iter(operations.iter().map(|operation| operation.key.clone()));
        match server
            .plane
            .read_together(&keys, Reading { with_value, bytes_max, may_be_stale: false })
            .await?
        {
            Together::Read(entries) => {
                return Ok(Some(entries.into_iter().map(|entry| answer_of(entry, with_value)).collect()));
            }
            Together::TooLarge(bytes) => Room::new(bytes_max).take(bytes)?,
            Together::NeedsLocks => {}
        }
    }
    together(server, operations, false, None).await
}

/// Reads strings at one moment, without a use of their keys: takes their versions together, and then the
/// value of each version. Returns `None` if a key changes meanwhile, or cannot be read in this way.
///
/// # Errors
/// A partition is unavailable, or the values are longer than `room` together.
async fn read_untouched(
    server: &ServerState,
    operations: &[Operation],
    mut room: Room,
) -> Result<Option<Vec<Answer>>, Refusal> {
    let keys: Vec<_> = operations.iter().map(|operation| operation.key.clone()).collect();
    let bytes_max = server.front_end.limits.message_bytes_max();
    let reading = Reading { with_value: false, bytes_max, may_be_stale: false };
    let Together::Read(entries) = server.plane.read_together(&keys, reading).await? else {
        return Ok(None);
    };
    let mut answers = Vec::with_capacity(operations.len());
    for (operations, entries) in operations.chunks(IN_FLIGHT_MAX).zip(entries.chunks(IN_FLIGHT_MAX)) {
        let mut reads = Vec::with_capacity(operations.len());
        for (operation, entry) in operations.iter().zip(entries) {
            let version = entry.as_ref().filter(|it| !is_head(it.user_flags)).map(|it| it.version);
            let read = version.map(|version| (version, untouched::submit(server, operation.clone())));
            room.take(read.as_ref().map_or(0, |(_, ticket)| ticket.bytes()))?;
            reads.push(read);
        }
        for read in reads {
            let Some((version, ticket)) = read else {
                answers.push(Ok(Outcome::Entry(None)));
                continue;
            };
            let counted = ticket.bytes();
            match ticket.wait().await {
                Ok(outcome) if matches!(&outcome, Outcome::Entry(Some(it)) if it.version == version) => {
                    room.take(outcome.bytes() - counted)?;
                    answers.push(Ok(outcome));
                }
                _ => return Ok(None),
            }
        }
    }
    Ok(Some(answers))
}

/// Returns the answer that a read of the value, or else an inspection, would have had.
fn answer_of(entry: Option<Entry>, with_value: bool) -> Answer {
    if with_value {
        let is_collection = entry.as_ref().is_some_and(|entry| is_head(entry.user_flags));
        return if is_collection { Err(ActionError::WrongType.into()) } else { Ok(Outcome::Entry(entry)) };
    }
    let meta = |entry: Entry| Meta {
        value_len: 0,
        user_flags: entry.user_flags,
        expiry_ms: entry.expiry_ms,
        now_ms: 0,
        version: entry.version,
    };
    Ok(Outcome::Meta(entry.map(meta)))
}
