//! The planted bugs that this crate declares. [`crate::mutation`] has further ones, and the rules.

caskade_engine::planted_bugs! {
    /// A planted bug of a front end.
    #[doc(hidden)]
    pub enum FrontEndBug {
        /// R23: commands that have arrived with a failed write run behind it, if they were not read yet.
        RunsUnreadBehindFailure,
    }
}
