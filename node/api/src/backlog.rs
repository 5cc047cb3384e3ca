//! The background jobs of a node, and how far each is behind.

/// A job that a node does beside the requests of clients.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum Job {
    /// Ends what is due. Its backlog: records, and the time since the oldest one became due.
    Expiry,
    /// Lets merges drop tombstones. Its backlog: the tombstones that an absent or incomplete copy holds back,
    /// and the time since the first of them is held.
    Tombstones,
    /// Copies partitions to other nodes. Its backlog: bytes, and the time since the oldest copy became due.
    Copies,
    /// Keeps databases within their limits. Its backlog: bytes, and the time since there is an excess.
    Eviction,
    /// Spreads the voters over the zones. Its backlog: the voters that could be placed better, and since when.
    Voters,
}

/// The work that a job has yet to do.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Backlog {
    /// Amount of the work, in the unit of its job.
    pub amount: u64,
    /// Time for which its oldest part has waited.
    pub age_ms: u64,
}
