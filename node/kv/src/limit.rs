//! Refusals that no retry can overcome, because a request exceeds a fixed limit.
//!
//! They are a [`Failure::Refused`] with a fixed last sentence, so that nodes of every version decode them.

use std::cell::Cell;

use crate::REDIS_STRING_BYTES;
use crate::refusals::Refused;
use crate::stop::TOO_LARGE_TO_DUMP;
use crate::{Action, ActionError, Failure, Flaw, Operation, Outcome, Reply, Step};

/// Reason of the refusal of a transaction that has to copy a large collection.
pub const TOO_LARGE_TO_COPY: &str = Refused::TOO_LARGE_TO_COPY.0;

/// Returns the refusal of a request that exceeds a fixed limit.
pub fn beyond_limit(why: &str) -> Failure {
    Failure::Refused(format!("{why}{}", Refused::BEYOND_LIMIT.0))
}

impl Failure {
    /// Returns whether the request exceeds a fixed limit, so that a retry fails again.
    pub fn is_beyond_limit(&self) -> bool {
        matches!(self, Self::Refused(text) if text.ends_with(Refused::BEYOND_LIMIT.0))
            || self.is_too_large_to_copy()
    }

    /// Returns whether a transaction would have to copy a large collection.
    pub fn is_too_large_to_copy(&self) -> bool {
        matches!(self, Self::Refused(text) if text == TOO_LARGE_TO_COPY)
    }
}

/// Checks the outcome of a command that is a part of a transaction or a script. Programs written for Redis do
/// not expect it to fail for its size, so their other commands must not take effect without it.
///
/// # Errors
/// The command was refused for a limit that Redis does not have.
pub fn check_not_refused(step: &Step, result: &Result<Outcome, ActionError>) -> Result<(), Failure> {
    let why = match result {
        _ if Flaw::CommitAfterRefusal.is_planted() => return Ok(()),
        Ok(Outcome::Reply(Reply::Error(text))) if text == Refused::TOO_MANY_ELEMENTS.0 => {
            "would read, return or store too many elements"
        }
        Ok(Outcome::Reply(Reply::Error(text))) if text == TOO_LARGE_TO_DUMP => {
            "has a collection that is too large for DUMP and RESTORE (move it with `caskctl export` and \
             `caskctl import`)"
        }
        Err(ActionError::TooLong) if fits_redis(step) => "would make a string longer than max_value_bytes",
        _ => return Ok(()),
    };
    Err(beyond_limit(&format!("a command of the transaction or script {why}")))
}

/// Returns whether Redis has room for the string of a step. The front end has checked the offsets of bits.
fn fits_redis(step: &Step) -> bool {
    let Step::One(Operation { action: Action::SetRange { offset, value }, .. }) = step else { return true };
    offset.saturating_add(value.len() as u64) <= REDIS_STRING_BYTES
}

thread_local! {
    static DIVISOR: Cell<u64> = const { Cell::new(1) };
}

/// Divides the limits of commands and transactions on this thread, so that a small simulation meets them.
/// Has no effect without debug assertions.
pub fn shrink_limits(divisor: u64) {
    DIVISOR.set(divisor.max(1));
}

/// Returns a limit as [`shrink_limits`] has left it.
#[inline]
pub fn shrunk(limit: u64) -> u64 {
    if cfg!(debug_assertions) { limit / DIVISOR.get() } else { limit }
}
