//! The planted bugs of the pool. [`crate::mutation`] has further ones, and the rules.

caskade_engine::planted_bugs! {
    /// A planted bug of the pool.
    pub enum PoolBug {
        /// R33: a slow client that holds less than a MiB is never closed.
        SmallHoldersStay,
        /// R33: connections fetch replies that their clients do not take, although the part is full.
        RepliesPassThePart,
        /// R33: clients that read steadily keep their replies, although these leave no room for others.
        SteadyReadersStay,
        /// R33: requests that grow together have no turn, so each waits for the memory of the others.
        GrowersHaveNoTurn,
    }
}
