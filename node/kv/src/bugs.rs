//! The planted bugs of open collections. Each has a scene in the simulator, which must fail with it.

caskade_engine::planted_bugs! {
    /// A planted bug of a draft.
    pub enum DraftBug {
        /// A void run leaves its changes in a collection that was open before it.
        VoidRunStaysInCollection,
        /// RENAME and COPY take the head of an open collection without its changes.
        GivesOpenCollection,
        /// R33: open collections do not count in the pool.
        OpenCollectionsAreFree,
    }
}
