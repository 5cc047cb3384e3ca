//! The planted bugs that this crate declares. [`caskade_base::mutation`] has further ones, and the rules.

caskade_engine::planted_bugs! {
    /// A planted bug of the data plane.
    pub enum DataBug {
        /// A copy that returns from a restart keeps its claim to the past, whatever it has received alone.
        ReturnedCopyKeepsPast,
        /// It also keeps the times that are too old for the comparison with its primary.
        ClaimsUncomparedPast,
        /// A primary with a history reconciles a copy before it knows cluster time.
        CopiesWithoutTime,
        /// An inherited period is saved without the begin of the store's history.
        InheritsWithoutStoreTime,
        /// A copy confirms an inherited history before it has saved the period.
        ConfirmsUnsavedHistory,
        /// A copy claims an inherited history whose files it has removed.
        ClaimsRemovedInheritance,
        /// A new node begins its history only when it serves clients.
        HistoryAwaitsClients,
        /// A base has its former period only in memory when it proposes its promotion.
        BaseForgetsPast,
        /// R1: the records that take strays back share one version, and count as a contradiction.
        StraysShareVersion,
        /// R31: a reader of the feed misses the records that take strays back, and learns of no gap.
        ReversalsEscapeFeed,
        /// R26: a request for locks stays parked after its transaction has given up.
        AbandonedLockStays,
        /// A node without the committed state lists no keys of other databases than 0.
        ListsWithoutState,
        /// R21: a node dates a receipt by its guess of cluster time.
        DatesByGuess,
        /// A publisher reports no gap to a member that it did not know yet.
        NewMemberMissesSilently,
        /// R30: a primary reports the success of a write that has fewer copies than the setting demands.
        ConfirmsLoneWrite,
        /// R30: a primary that must not write alone does so to expire a key.
        UpkeepWritesAlone,
        /// R30: readers wait for a held write until a follower returns.
        ReadersAwaitFollower,
        /// R5: a copy becomes in-sync before its records are synced.
        InSyncBeforeSync,
        /// R17: a merge applies the writes of votes, whatever their outcome.
        MergeAppliesVotes,
        /// R31: a compaction drops the record that an unconfirmed write has replaced.
        CompactsUnconfirmed,
        /// R31: the frames of a new primary count as a confirmation of the strays.
        NewTermConfirmsStrays,
        /// R30: a new primary publishes writes that build on a tail which only it has.
        PublishesBeforeTail,
        /// R5: after a power failure, a weak store fetches the keys that it has deleted and forgotten.
        FetchRevivesKeys,
        /// R7: with `min_replicas_to_write`, a transaction in flight at a failover ends as unknown.
        DoubtOutlastsFailover,
        /// R17: a merge skips the votes of a copy if the primary has written its journal since the loss.
        NewJournalHidesVotes,
        /// Pipelines on skewed keys run in many small groups, which take each other's locks.
        HotKeysSplitQueues,
        /// The same happens if each node has only one or two clients.
        FewClientsFormNoCrowd,
        /// On slow links, such pipelines run apart after one wait in vain, and never form a crowd.
        CrowdScattersOnSlowLinks,
        /// After one slow group, a backlog of such pipelines runs beside the new ones, and takes their locks.
        BacklogLosesCrowd,
        /// R7: an entry node executes a delegated piece whose answer it has lost, without its receipt.
        LostPieceRunsAgain,
        /// R14: a new primary replaces the strays of a syncing copy before those of an in-sync one.
        SyncingCopyGoesFirst,
        /// R8: a new primary serves nothing for as long as an in-sync replica with a lease does not answer.
        RecoveryAwaitsSlowFollower,
        /// R8: a replica stays out for a grown pause, although all writes are refused without it.
        PauseKeepsNeededCopyOut,
        /// R30: a follower with a full disk stays out, so no key can be deleted.
        FullFollowerStaysOut,
        /// A witness with a full disk refuses writes that need no follower.
        FullWitnessStays,
        /// R14: a new primary settles its in-sync copies one by one.
        SettlesCopiesApart,
        /// R24: the first node that adopts a lowered limit evicts the excess of all.
        FirstNodeEvictsAll,
        /// R19: after a give-up, a copy that was catching up serves heads whose pages exist nowhere.
        GapBreaksCollections,
        /// R5: a copy that is catching up compacts the last state that it has had whole.
        CompactsWholeState,
        /// R5: after a further start, such a copy takes its present state for whole.
        RestartForgetsWholeState,
        /// R19: a give-up takes the deletion of a renamed collection, but not its new head.
        TakesHalfOfRenaming,
        /// R32: a pop that only the base of a takeover has returns its element to the merged collection.
        StrayPopReturns,
        /// R30: the state does not show that an in-sync follower has the tail of a new primary.
        ForgetsInSyncHolder,
        /// R36: each node relays its own messages, so subscribers get them in different orders.
        EntryNodesRelay,
        /// R36: a PUBLISH is acknowledged although a node has missed it, and only its sender knows that.
        AcknowledgesUnsent,
        /// R36: the subscribers of keyspace events stay connected when a primary fails before it sends one.
        EventsDieSilently,
        /// R36: a primary sends its keyspace events directly, so they have no common order.
        EventsPassBroker,
        /// R37: a transaction that writes counts and lists keys while other clients write.
        WalksBesideWriters,
        /// R36: a new node keeps its subscribers when a broker fails that has never known it.
        BrokerHidesGap,
        /// CLIENT PAUSE replies while earlier writes are in flight, which are then acknowledged after it.
        PauseIgnoresStartedWrites,
        /// R34: during a flush, primaries serve the commands of a node that the flush has not waited for.
        ServesStragglers,
        /// R36: each partition of a transaction sends its own keyspace events, so they change places.
        SharesSendEvents,
        /// R36: a partition votes while its earlier keyspace events are on their way to the broker.
        VoteOvertakesEvents,
        /// R36: a write is answered before a slow relay has its events, and their subscribers stay.
        LateEventsPassSilently,
        /// R36: a large transaction sends its messages after all its events, and their subscribers stay.
        MessagesFollowLargeCommit,
        /// R21: the confirmation of a pop is written before the share with its receipt, which then undoes it.
        ConfirmOvertakesPop,
        /// R8: a node that returns takes out the followers that it could not reach during its own absence.
        BlamesFollowersForOwnAbsence,
        /// R39: a script without locks overwrites a key that was created during its run.
        AbsentKeyIsNotCompared,
        /// R39: only the keys that such a script has declared must be unchanged.
        UndeclaredKeyIsNotCompared,
        /// R39: it stores an earlier TIME than the write that it replaces.
        WrittenKeyIsNotCompared,
        /// R39: it writes a key that another transaction has locked.
        LockedKeyIsNoConflict,
        /// R6: if it only reads, it is answered before the pending writes that it has seen.
        UnlockedReadShowsPending,
        /// R24: its writes pass the limit of their database.
        UnlockedWriteIgnoresLimit,
        /// R23: a pipeline's message is lost beside scripts that need no locks.
        UnlockedGroupTakesMessages,
        /// R23: a script runs behind a piece whose write has timed out, if the term is still the same.
        PieceAfterFailedPiece,
    }
}
