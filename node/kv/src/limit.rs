//! Refusals that no retry can overcome, because a request exceeds a fixed limit.
//!
//! They are a [`Failure::Refused`] with a fixed last sentence, so that nodes of every version decode them.

use crate::Failure;

/// Reason of the refusal of a transaction that has to copy a large collection.
pub const TOO_LARGE_TO_COPY: &str = "the collection is too large to be copied within a transaction or a \
                                     script; nothing was done; send the command alone";
const ADVICE: &str = "; nothing was done; divide the work into smaller commands";

/// Returns the refusal of a request that exceeds a fixed limit.
pub fn beyond_limit(why: &str) -> Failure {
    Failure::Refused(format!("{why}{ADVICE}"))
}

impl Failure {
    /// Returns whether the request exceeds a fixed limit, so that a retry fails again.
    pub fn is_beyond_limit(&self) -> bool {
        matches!(self, Self::Refused(text) if text.ends_with(ADVICE)) || self.is_too_large_to_copy()
    }

    /// Returns whether a transaction would have to copy a large collection.
    #[doc(hidden)]
    pub fn is_too_large_to_copy(&self) -> bool {
        matches!(self, Self::Refused(text) if text == TOO_LARGE_TO_COPY)
    }
}
