//! Commands on single keys, independent of their values.

use super::context::{Context, Handled, Reply};
use super::several;
use crate::frontend::resp::parser::Args;
use crate::frontend::resp::reply::{Gather, Shape};
use crate::kv::{Action, Operation};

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
    several::start(context, operations.collect(), gather)
}
