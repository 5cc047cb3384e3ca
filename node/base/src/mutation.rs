//! Planted bugs, which the simulator must find: each makes the node break one rule.
//!
//! Only builds with the feature `mutations` and debug assertions contain them: those of the simulator and of
//! tests. Even there a bug acts only after `plant` names it. In all other builds `planted` is the constant
//! `false`.
//!
//! [`Mutation`] is a promised type, so its bugs stay here. Declare a new bug in the crate that contains it.

caskade_engine::planted_bugs! {
/// A planted bug, named by the rule that it breaks.
pub enum Mutation {
    /// R1: the last in-sync replica restarts in the term in which it ordered writes before.
    OldTermAfterRestart,
    /// R2: a replica accepts a record although an earlier one of the session is missing.
    Gaps,
    /// R2: a replica acknowledges a write although the append of an earlier one of the same session failed.
    AcknowledgePastFailure,
    /// R3: a primary proposes the hand-over and continues to serve.
    NoConsent,
    /// R4: a node treats its damaged store as whole.
    TrustDamage,
    /// R5: with weak sync a restarted primary serves without the records that its syncing replicas received.
    NoTail,
    /// R6: an action that saw a pending write is answered before that write is published.
    RevealUnpublished,
    /// R7: an entry node sends a forwarded write again after its answer was lost.
    SecondTry,
    /// R7: an entry node sends a write on while an earlier one of its connection may have to be repeated.
    Overtake,
    /// R8: a primary stops waiting for a replica with a broken session before a committed entry removes it.
    OwnSuspension,
    /// R9: the holder of a lease counts it from the arrival of the grant.
    LeaseFromAnswer,
    /// R9: a restarted voter forgets that it confirmed a coordinator.
    ForgetfulVoter,
    /// R11: a node answers reads without a lease and in any role.
    StaleReads,
    /// R12: a primary marks a partition clean while a copy is away.
    CleanWhileAway,
    /// R13: a node hides an expired key by its own clock and orders no tombstone.
    HideExpired,
    /// R14: an atomic write of several records is written record by record.
    SplitBatch,
    /// R15: a stand-in is released before the in-sync set has its full size.
    EarlyRelease,
    /// R16: a replica accepts frames for another assignment of the partition to it.
    AnyAssignment,
    /// A node accepts records of a primary whose term is over, in any role.
    NoFencing,
    /// A primary acknowledges a write before the replicas have it.
    EarlyAcknowledgement,
    /// A syncing replica becomes primary when no in-sync one is up.
    PromoteSyncing,
    /// A primary reports a copy as complete without comparing digests.
    BlindFlip,
    /// The engine drops tombstones although copies or older data files still need them.
    AgedTombstones,
    /// A primary serves without a lease.
    NoLease,
    /// R10: a returning store of an older generation is reconciled like any other, which drops the writes
    /// that only it has.
    ReconcileOlderGeneration,
    /// R10: a copy of an older generation receives writes before its own are merged.
    OverwriteUnmerged,
    /// R10: a takeover does not raise the terms.
    TermsOfTheLostSide,
    /// R10: one of two voters restarts and serves without asking the other for its generation.
    ServeUncompared,
    /// The entry node adds relative times to its own wall clock.
    EntryNodeClock,
    /// A primary refuses a write for lack of disk space after it ordered the write.
    RefuseAfterOrdering,
    /// A node whose disk was at its minimum still refuses writes after space was freed.
    StaysFull,
    /// R14: reads see keys that a transaction over several partitions has prepared.
    RevealPrepared,
    /// R14: the decider commits a transaction although its keys are no longer locked.
    CommitUnlocked,
    /// R14: the decision on a transaction is forgotten before all partitions have applied it.
    ForgetEarly,
    /// A primary hides from readers of changes that its merges have collected tombstones.
    HideGap,
    /// R14: a deposed primary keeps its abandoned writes out of the keydir, until a restart reveals them.
    HideAbandoned,
    /// R8: a node whose disk is overdue keeps its partitions.
    KeepHungDisk,
    /// A node keeps a connection on which nothing arrives any more.
    TrustSilence,
    /// A node that returns from an older copy of its directory counts like any restarted node.
    TrustOlderDirectory,
    /// R14: walks leave out the shares that transactions over several partitions have prepared.
    WalkPastPrepared,
    /// R14: a lock whose answer was lost is sent again, and its late original replaces a prepared share.
    LateLock,
    /// R18: primaries order writes between their cuts and the end of a moment's pause.
    MomentWithoutPause,
    /// R18: a moment lacks the prepared shares of the transactions that are committed in it.
    MomentWithoutShares,
    /// R18: a share enters the history at the time of its application, not at that of its transaction.
    ShareAtOwnTime,
    /// R14: the head of a collection and its pages are two writes.
    HeadApart,
    /// The keys of pages derive from the collection's key, so that a successor shares them.
    TreeIdOfKey,
    /// The sweeper keeps the pages of a collection that a string has replaced.
    OnlyDeleteFrees,
    /// The sweeper ignores stages that have not ended, locks, and pending heads.
    SweepStage,
    /// Pages carry the expiry that their key had when they were written.
    ExpiringPages,
    /// R10: a merge by value takes heads and pages record by record.
    MergePages,
    /// R6: a command sees the pending head of a collection with its published pages.
    PublishedPages,
    /// R4: a read of a collection ends without an error at a page that is absent.
    LostPageIsEmpty,
    /// The ids of a stream's entries follow the clock alone.
    EntryIdOfClock,
    /// R13: a read hides expired fields and writes nothing.
    HideExpiredField,
    /// A pointer names the version of its page, so that a page which a reconcile orders again does not fit.
    PointerToVersion,
    /// A copy appends a head while the append of the pages that it builds on may still fail.
    HeadBeforePages,
    /// R7: a primary executes a request again although it has its receipt.
    IgnoreReceipt,
    /// R21: a primary removes the expired receipt of a pop, and does not put its elements back.
    KeepUndelivered,
    /// R21: an entry node does not report a line again after a failure.
    ReportLineOnce,
    /// R21: a blocking pop has no receipt.
    PopWithoutReceipt,
    /// R21: an entry node confirms a pop before its client has the elements.
    ConfirmEarly,
    /// R14: a read of several keys does not check that they have stayed as they were.
    ReadOnce,
    /// R14: a lock leaves out the keys that are absent.
    AbsentUnlocked,
    /// A key that a void run of a script took as absent stays so for the run that commits.
    CommitGuess,
    /// A script that has locks waits for further ones.
    LateLockWaits,
    /// R14: a partition that a transaction has only read unlocks its keys before the decision.
    UnlockAtPrepare,
    /// An operation uses the record that it has found cold, although a write has replaced it meanwhile.
    ColdReadUnchecked,
    /// Only the primary drops the records of an emptied partition.
    EmptyOnPrimaryOnly,
    /// R25: the steps of a large change overwrite the pages of the stored tree.
    StepsInPlace,
    /// R25: the sweeper removes shadow pages whose key is still locked.
    SweepShadows,
    /// R25: shadow pages are written without their reserve.
    NoReserve,
    /// A string loses its expiry when it gets pages.
    PagingDropsExpiry,
    /// R24: a key is evicted although a write has replaced the chosen record.
    EvictRewritten,
    /// R24: a key is evicted although a transaction has locked it.
    EvictLocked,
    /// R24: `volatile-lru` evicts keys without an expiry.
    EvictPersistent,
    /// R24: after SWAPDB, a limit applies to the keys that have its former number.
    LimitFollowsNumber,
    /// A limit does not count the pages of collections.
    CountOnlyHeads,
    /// A limit still counts the pages of a removed collection.
    CountEvictedPages,
    /// A new primary does not count the pages of earlier terms.
    ForgetPagesAtFailover,
    /// A read does not protect its key from eviction.
    ReadIsNoUse,
    /// Writes do not wait for an allowance.
    OutrunEviction,
    /// A transaction over several partitions passes any limit.
    SharesIgnoreLimit,
    /// R21: a full database rejects the elements that return to their queue.
    LimitStopsReturn,
    /// Evictions continue without a bound while no tombstone can be dropped.
    EndlessTombstones,
    /// A transaction commits although one of its commands was refused for a limit.
    CommitAfterRefusal,
    /// R21: the first try of a blocking pop counts as delivered although its client has gone.
    PopForGoneClient,
    /// A script that runs again gets another answer to its SCAN, and so skips keys.
    ScanAgainAtRerun,
    /// R14: an entry node that misses a vote tries again without asking the decider.
    AbortAlone,
    /// R14: a participant keeps no note of a share that it has applied.
    FinishWithoutNote,
    /// R14: a participant denies its vote to the decider, and gives it afterwards.
    PollKeepsLock,
    /// R14: a participant reports a vote that is not published.
    PollUnpublished,
    /// R14: the decider reveals an abort that is not published.
    AbortUnpublished,
    /// R14: a read misses an acknowledged share whose records are pending.
    ReadPastShare,
    /// R18: a moment leaves out a transaction that is acknowledged and not decided.
    MomentIgnoresVotes,
    /// R18: a late member of a group gets the time of the group's first lock.
    TimeOfFirstLock,
    /// A WATCH ignores the writes of the earlier members of its group.
    WatchWithinGroup,
    /// R23: a transaction unlocks its keys before its messages are sent.
    UnlockBeforeMessages,
    /// Requests for locks overtake the commands that wait for the same keys.
    LocksOvertake,
    /// R23: a read behind logged writes of other keys sees only published records.
    ReadBeforeOwnWrites,
    /// R23: a command follows one that has its place only in the order of its own key.
    TrustKeyOrder,
    /// R23: a pipeline continues behind a write that was refused or whose outcome is unknown.
    ContinueAfterUnknown,
    /// R23: a node adds followers while writes of its only copies are pending.
    FollowBeforeLog,
    /// R23: a node delivers the messages of a transaction behind those of a later one.
    DeliverOvertaken,
    /// R23: the reads of a pipeline start before the writes in front of them have ended.
    ReadsStartEarly,
    /// R23: a lock shows its keys, although its transaction has reads without locks.
    ReadPastLock,
    /// R23: the reads between the writes of a pipeline are not checked under the locks of those.
    TrustEarlyReads,
    /// R14: a group loses a member that has overwritten a key unread, and keeps its locks.
    TrimUnderLocks,
    /// R26: a request for locks is repeated after its transaction has given up.
    RepeatAbandonedLock,
    /// R26: a transaction keeps its locks while it waits for another partition.
    PatientLocks,
    /// R26: a transaction keeps its keys hidden for as long as it lacks a vote.
    PatientVotes,
    /// R26: a transaction keeps its permits while it waits for a vote.
    PermitsWhileStalled,
    /// R26: any number of transactions ask for locks at one time.
    NoPermits,
    /// R14: a partition votes for a share that its disk has no room to apply.
    VoteWithoutRoom,
    /// R14: a share that is stored apart from its journal does not last as long as its entry.
    JournalWithoutShare,
    /// R17: a copy that went back denies a vote that another node still has.
    RestoredVoterDenies,
    /// R27: the search for due keys passes all keys that have an expiry, a few in each round.
    ExpireByWalk,
    /// R27: a round of the scrubber takes on the files that were written since its start.
    ScrubFollowsWrites,
    /// R27: a node whose copies are rebuilt still keeps tombstones from being dropped.
    TombstonesAwaitDeadNode,
    /// R12: a node that returns after its copies were rebuilt keeps their records.
    KeepRebuiltCopy,
    /// R27: the coordinator leaves the voters in too few zones, although healthy nodes allow more.
    VotersStayPut,
    /// R24: when much must go at once, keys that are in use go with the others.
    EvictUsedUnderPressure,
    /// R28: clients get the new copy of a moving database although a write has reached the former one.
    SwitchPastWrite,
    /// R28: they get it while a popped element may still return to the former one.
    SwitchPastPop,
    /// A store that removes its oldest history file at the size limit claims no past at all.
    HistoryEndsAtLimit,
    /// R29: a stand-in whose node goes down leaves the committed state.
    ForgetStandIn,
    /// R29: a stand-in that a new ring names starts empty.
    EmptyAdoptedStandIn,
    /// R29: a new ring releases the incomplete copies that it does not name.
    ReleaseUnreplaced,
    /// R30: a primary without followers acknowledges writes before the committed state shows that.
    AloneUnrecorded,
    /// R30: a primary acknowledges alone after a planned stop has ended the majority.
    AloneWithoutMajority,
    /// R30: a new follower does not receive the writes that are pending when it is named.
    PendingPastStandIn,
    /// R30: a new primary only claims to have sent a follower the last writes of the former one.
    UnsharedTail,
    /// R31: a base needs only the stand-in that took the last writes.
    LastStandInOnly,
    /// R31: a base that receives writes again needs no stand-in.
    TrustReturnedBase,
    /// R31: a base whose directory went back still proves a partition complete.
    TrustOlderBase,
    /// R31: a base is promoted with writes that the next primary never had.
    IgnoreStrays,
    /// R31: a base does not take its strays back.
    KeepStrayOfBase,
    /// R31: a primary that has restarted leaves the strays of its stand-in.
    KeepStrayOfStandIn,
    /// R31: after a give-up, a stray stays in the place of a page.
    KeepStrayPage,
    /// R31: a base is promoted while its primary has a lease.
    ReassembleBesidePrimary,
    /// R31: a base keeps the records that a flush has dropped during its absence.
    ReassembleUnflushed,
    /// The time that a script has seen does not reach the next writer of its keys.
    TimeOfOwnNode,
    /// R26: a wait behind the transaction of another node counts as a stall.
    TurnIsStall,
    /// A subscriber stays although a node has died between a commit and its messages.
    UndeclaredPublisher,
    /// A queue orders further groups while its disk hangs.
    EndlessOrderedGroups,
    /// R6: a script without writes has its reply before the records that it read are published.
    UnlockAtOrdering,
    /// R6: a script has its reply before its commit is published.
    ReplyAtOrdering,
    /// R23: a message leaves before the writes ahead of it are durable.
    PublishBeforeDurable,
    /// R23: a piece is repeated at a new primary, although the one before it may be lost.
    PieceAfterLostPiece,
    /// R26: a transaction waits for pages that its own lock hides.
    LockHidesPages,
    /// R31: a stand-in lets merges drop its tombstones.
    StandInDropsTombstones,
    /// R31: a base keeps its own journal, although a stand-in has a newer one.
    ReassembleWithoutJournal,
    /// R32: a merge deletes only the keys whose tombstones are left.
    OlderBaseDecides,
    /// R32: the first copy that is merged wins against a newer one.
    ForgetOrigins,
    /// A share that was open at a takeover counts as a change of the new generation (R32).
    InheritedShareIsNew,
    /// The expiry of a key after a takeover counts as a change of the new generation (R32).
    ExpiryIsNew,
    /// A merged queue comes without the pops that its copy has not returned.
    MergeDropsPop,
    /// The return of popped elements after a takeover counts as a client's change.
    ReturnIsNew,
    /// A share that is still open at a merge creates a key that the merged copy has deleted since (R32).
    ShareOutlivesDeletion,
    /// `export --finish` promotes the last snapshot, without asking the source.
    FinishWithoutPull,
    /// A mover ignores the deletions of clients (R28).
    MoverKeepsDeleted,
    /// A SCAN continues at its cursor, although the keys have another order (R28).
    CursorOutlivesSwitch,
    /// Clients see the stored versions, although their keys have changed partitions (R28).
    VersionsOfNewPartition,
}
}

impl Mutation {
    /// Every planted bug of this type.
    pub const ALL: [Self; Self::LIST.len()] = Self::LIST;
}

/// Activates a bug in this process; only one can be active.
#[cfg(all(feature = "mutations", debug_assertions))]
pub fn plant(mutation: Mutation) {
    use caskade_engine::Flaw;
    mutation.plant();
    match mutation {
        Mutation::AgedTombstones => caskade_engine::mutation::drop_tombstones_by_age(),
        Mutation::TreeIdOfKey => Flaw::TreeIdOfKey.plant(),
        Mutation::ExpiringPages => Flaw::ExpiringPages.plant(),
        Mutation::LostPageIsEmpty => Flaw::LostPageIsEmpty.plant(),
        Mutation::EntryIdOfClock => Flaw::EntryIdOfClock.plant(),
        Mutation::HideExpiredField => Flaw::HideExpiredField.plant(),
        Mutation::StepsInPlace => Flaw::StepsInPlace.plant(),
        Mutation::PagingDropsExpiry => Flaw::PagingDropsExpiry.plant(),
        Mutation::CommitAfterRefusal => Flaw::CommitAfterRefusal.plant(),
        Mutation::MoverKeepsDeleted => Flaw::MoverKeepsDeleted.plant(),
        Mutation::FinishWithoutPull => Flaw::FinishWithoutPull.plant(),
        _ => {}
    }
}

/// Returns whether `plant` has activated the bug.
#[inline]
pub fn planted(mutation: Mutation) -> bool {
    mutation.is_planted()
}
