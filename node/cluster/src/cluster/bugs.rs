//! The planted bugs that this crate declares. [`crate::mutation`] has further ones, and the rules.

caskade_engine::planted_bugs! {
    /// A planted bug of the committed state.
    #[doc(hidden)]
    pub enum ClusterBug {
        /// A copy outside the ring stays when its node ceases to be the primary without a hand-over.
        FormerPrimaryStays,
    }
}
