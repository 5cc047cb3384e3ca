//! The meta commands whose reply depends on the record before them.
//!
//! memcached applies the flags of a command in their order: `t` and R see the expiry that the flags before
//! them have left. Such a command is a transaction of two steps, and the first one looks at the record.

use caskade_kv::{
    Action, Answer, Correction, ExpiryPolicy, Failure, Operation, Outcome, Step, Transaction, WON,
};

use super::reply::{Echo, Shape, seconds_left};

/// Returns the operation with the first step that its reply needs.
#[inline]
pub(super) fn prepend(operation: Operation, shape: &Shape) -> Operation {
    let (Shape::MetaValue(reply) | Shape::MetaNumber { reply, .. }) = shape else { return operation };
    let Some(first) = &reply.first_step else { return operation };
    let key = operation.key.clone();
    let first = Operation { key: key.clone(), action: first.action.clone() };
    let steps = vec![Step::One(first), Step::One(operation)];
    Operation { key, action: Action::Transaction(Transaction { watched: Vec::new(), steps }) }
}

/// Returns the answer of the command's own action, and changes its reply by the outcome of a first step.
pub(super) fn apply(answer: Answer, shape: &mut Shape, now_ms: u64, correction: Correction) -> Answer {
    let is_count = matches!(shape, Shape::MetaNumber { .. });
    let (Shape::MetaValue(reply) | Shape::MetaNumber { reply, .. }) = shape else { return answer };
    let Some(first) = reply.first_step.take() else { return answer };
    let Outcome::Transaction(Some(mut outcomes)) = answer? else { return Ok(Outcome::Transaction(None)) };
    let mut outcome = outcomes.pop().unwrap_or(Ok(Outcome::Transaction(None))).map_err(Failure::Action)?;
    let former = if let Some(Ok(Outcome::Meta(former))) = outcomes.pop() { former } else { None };
    let won = former.map_or(0, |former| former.user_flags & WON);
    if let Outcome::Entry(Some(entry)) = &mut outcome {
        entry.user_flags |= won;
    } else if let Outcome::Meta(Some(meta)) = &mut outcome {
        meta.user_flags |= won;
    }
    // memcached also answers a quiet `ma` that creates its key.
    reply.quiet &= !is_count || former.is_some();
    let shown = match former {
        Some(former) if first.shows_former_ttl => {
            Some((former.expiry_ms != 0).then(|| seconds_left(former.expiry_ms, former.now_ms)))
        }
        Some(_) => None,
        None => first.ttl_of_created.map(|expiry| match expiry {
            ExpiryPolicy::Until(deadline) => {
                Some(seconds_left(correction.due_ms(correction.expiry_ms(deadline, now_ms)), now_ms))
            }
            ExpiryPolicy::Clear | ExpiryPolicy::Keep => None,
        }),
    };
    if let Some((seconds, echo)) = shown.zip(reply.echoes.iter_mut().find(|echo| **echo == Echo::Ttl)) {
        *echo = Echo::EarlierTtl(seconds);
    }
    Ok(outcome)
}
