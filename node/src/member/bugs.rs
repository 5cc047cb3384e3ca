//! The planted bugs that this crate declares. [`caskade_base::mutation`] has further ones, and the rules.

caskade_engine::planted_bugs! {
    /// A planted bug of a member.
    pub enum MemberBug {
        /// R5: a store with a weak `sync` counts as incomplete, although its machine has not restarted.
        WeakStoreIsSuspect,
        /// R17: an older copy of a directory registers at another address while its original is down.
        CopyTakesPlace,
        /// R17: such a copy needs no verdict once it is elected as the coordinator.
        CopyJudgesItself,
        /// R9: a change of the shared state is acknowledged before the other nodes have applied it.
        AcknowledgesBeforeNodes,
        /// R9: a grant extends the lease of a node that lacks the change which the grant names.
        LeaseIgnoresChanges,
        /// R9: a log-in under a former password lasts after its node has caught up.
        OutdatedLoginLasts,
        /// R17: a copy of a stopped node's directory registers at another address, because it is not older.
        FreshCopyTakesPlace,
        /// R5: a store with a weak `sync` counts as complete after its volume has lost its cache.
        RemountGoesUnnoticed,
        /// A node that stops as planned keeps the partitions that a failover has given it meanwhile.
        StopsAfterFailover,
    }
}
