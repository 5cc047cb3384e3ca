//! `BITOP DIFF`, `DIFF1`, `ANDOR` and `ONE`. They run on the client's node, so older nodes need no new step.

use std::sync::Arc;

use bytes::Bytes;
use caskade_commands::string::bit_sets::SetOperation;
use caskade_data::Workspace;
use caskade_kv::{Action, Answer, Condition, ExpiryPolicy, Failure, Operation, Outcome, Step};

use super::bodies::{Compute, Computed, ran};
use super::context::{Context, Handled, Reply};
use crate::resp::parser::Args;
use crate::resp::reply::{Shape, encode_one};

pub(super) fn bitop(context: &mut Context<'_>, args: Args<'_>, how: SetOperation) -> Handled {
    if how != SetOperation::One && args.len() < 5 {
        let name = String::from_utf8_lossy(args.get(1)).to_ascii_uppercase();
        return Err(format!("ERR BITOP {name} must be called with at least two source keys.").into());
    }
    let keys = Vec::from_iter((2..args.len()).map(|index| args.bytes(index)));
    let compute = combining(how, keys.clone());
    if let Some(within) = context.within {
        return within.compute(context, keys, compute);
    }
    let body = Computed { keys, protocol: context.to.protocol, compute: Arc::new(compute) };
    let server = Arc::clone(context.server);
    Ok(Reply::Later(Box::pin(async move { ran(server.sequencer.run_body(Arc::new(body), None).await).0 })))
}

/// The first key is the destination.
fn combining(how: SetOperation, keys: Vec<Bytes>) -> impl Compute {
    move |workspace, to, tally| {
        encode_one(combine(workspace, how, &keys[0], &keys[1..]), Shape::Number, to, tally);
        Ok(())
    }
}

fn combine(workspace: &mut Workspace, how: SetOperation, to: &Bytes, from: &[Bytes]) -> Answer {
    let mut execute =
        |key: &Bytes, action| workspace.execute(Step::One(Operation { key: key.clone(), action }));
    let values = from.iter().map(|key| match execute(key, Action::Read)? {
        Outcome::Entry(Some(entry)) => Ok::<_, Failure>(entry.value),
        _ => Ok(Bytes::new()),
    });
    let value = Bytes::from(how.apply(values)?);
    let len = value.len() as i64;
    let set = Action::Set {
        value,
        user_flags: 0,
        expiry: ExpiryPolicy::Clear,
        condition: Condition::Always,
        return_old: false,
    };
    execute(to, if len == 0 { Action::Delete } else { set }).map(|_| Outcome::Integer(len))
}
