//! The planted bugs that this crate declares. [`caskade_base::mutation`] has further ones, and the rules.

caskade_engine::planted_bugs! {
    /// A planted bug of the committed state.
    pub enum ClusterBug {
        /// A copy outside the ring stays when its node ceases to be the primary without a hand-over.
        FormerPrimaryStays,
        /// R30: by default, a primary without followers acknowledges writes.
        OneDiskSuffices,
        /// R30: a witness does not stand in, so two data nodes refuse writes while one is down.
        WitnessStandsAside,
        /// Without zones, the ring puts both copies of a partition on one machine.
        CopiesShareMachine,
        /// R30: a stand-in on the machine of the primary counts as the second disk.
        NeighbourSuffices,
        /// R17: a last in-sync replica that went back serves before the other copies are merged.
        OlderCopyServes,
        /// Absolute times do not follow the wall clocks when most of them were set.
        ClocksStayUncorrected,
        /// R17: a copy that was rebuilt from an older directory replaces the one that has the newer writes.
        OlderCopyReplacesNewer,
    }
}
