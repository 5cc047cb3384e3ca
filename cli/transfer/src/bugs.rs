//! The planted bugs that this crate declares. Only the simulator activates one.

caskade_engine::planted_bugs! {
    /// A planted bug of the code that moves data.
    pub enum TransferBug {
        /// `export --finish` takes the writers that a move holds for idle.
        FinishPastHeldWriters,
        /// After a lost answer, the standby's user is created again with another password.
        NewPasswordAtRetry,
        /// A standby deletes keys that it never had, under the present number of their database.
        PushesIdleTombstones,
    }
}
