//! The planted bugs that this crate declares. [`caskade_base::mutation`] has further ones, and the rules.

caskade_engine::planted_bugs! {
    /// A planted bug of a front end.
    pub enum FrontEndBug {
        /// R23: commands that have arrived with a failed write run behind it, if they were not read yet.
        RunsUnreadBehindFailure,
        /// R9: a node without a lease runs requests under the users and functions that it last received.
        ServesWithoutLease,
        /// R9: a change counts as written if its text equals that of the asked node, which may lag.
        EqualTextIsWritten,
        /// A record does not show that its expiry is relative, so that of its copy steps with a correction.
        CopiesAreAbsolute,
        /// R33: a request that is still arriving has the weight of one that runs.
        UploadsHaveTheirWeight,
        /// R33: the requests behind replies that their client does not read keep their weight.
        UnreadRequestsKeepWeight,
        /// R33: a request that has waited for memory runs although its client has left.
        RunsForLeftClient,
        /// R34: the hold names the flush of a transaction only after that has committed.
        FlushFollowsItsTransaction,
        /// R14: a blocking pop does not watch the keys before the one that it has chosen.
        PopPassesFilledKey,
    }
}
