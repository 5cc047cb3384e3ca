//! Commands on single keys, independent of their values.

use super::command::IN_FLIGHT_MAX;
use super::context::{Context, Handled, Later, Reply, submit_for};
use crate::frontend::resp::encoder::Encoder;
use crate::frontend::resp::parser::Args;
use crate::frontend::resp::reply::{Gather, Shape, encode_many, write_error};
use crate::kv::{Action, Operation, Outcome};

pub(super) fn del(context: &mut Context<'_>, args: Args<'_>) -> Handled {
    if args.len() == 2 {
        return Ok(Reply::One(context.submit(args.bytes(1), Action::Delete), Shape::Changed));
    }
    each(context, args, Action::Delete, Gather::CountChanged)
}

pub(super) fn exists(context: &mut Context<'_>, args: Args<'_>) -> Handled {
    each(context, args, Action::Inspect, Gather::CountPresent)
}

pub(super) fn kind(context: &mut Context<'_>, args: Args<'_>) -> Handled {
    Ok(Reply::One(context.submit(args.bytes(1), Action::Inspect), Shape::Type))
}

/// Starts the same action on each of the arguments.
pub(super) fn each(context: &mut Context<'_>, args: Args<'_>, action: Action, gather: Gather) -> Handled {
    let operations =
        (1..args.len()).map(|index| Operation { key: args.bytes(index), action: action.clone() });
    if args.len() > IN_FLIGHT_MAX && context.within.is_none() {
        let operations = operations.collect();
        return in_steps(context, operations, gather);
    }
    let mut room = context.room();
    let mut tickets = Vec::with_capacity(operations.len());
    for operation in operations {
        let ticket = context.submit(operation.key, operation.action);
        room.take(ticket.bytes())?;
        tickets.push(ticket);
    }
    Ok(Reply::Many(tickets, gather))
}

/// Runs more operations than may be in flight together, in steps.
pub(super) fn in_steps(context: &Context<'_>, operations: Vec<Operation>, gather: Gather) -> Handled {
    let (keyspace, protocol) = (context.server.keyspace.clone(), context.to.protocol);
    let (readonly, mut room) = (context.client.readonly, context.room());
    Ok(Reply::Later(Box::pin(async move {
        let mut answers = Vec::with_capacity(operations.len());
        let mut operations = operations.into_iter();
        let (mut out, mut tally) = Later::default();
        let mut to = Encoder::new(&mut out, protocol);
        while operations.len() > 0 {
            let step = operations.by_ref().take(IN_FLIGHT_MAX);
            let step: Vec<_> =
                step.map(|operation| submit_for(readonly, keyspace.as_ref(), operation)).collect();
            for ticket in step {
                let answer = ticket.wait().await;
                if let Err(refusal) = room.take(answer.as_ref().map_or(0, Outcome::bytes)) {
                    write_error(&refusal.0, &mut to, &mut tally);
                    return (out, tally);
                }
                answers.push(answer);
            }
        }
        encode_many(answers.into_iter(), gather, &mut to, &mut tally);
        (out, tally)
    })))
}
