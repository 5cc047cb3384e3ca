//! A scene for each bug that a random seed or a trial has found, and for the traps of some mechanisms.
//!
//! A seed meets its bug by chance, and stops doing so when the node's timing changes. A scene causes each
//! fault at the state that it needs, so any seed plays it. Each bug can be planted again, and its scene must
//! then fail: that shows that the scene still reaches the mended code.

mod all_keys;
mod clocks;
pub(super) mod cluster;
mod crowds;
mod feed;
mod history;
mod lone_writes;
mod open_collections;
mod paces;
mod pipelines;
mod recoveries;
mod replication;
mod requests;
mod restores;
mod shared_state;
mod standby;
mod subscribers;
mod two_disks;
mod unlocked;
mod weak_sync;

use caskade_base::mutation::Mutation;
use caskade_base::pool::bugs::PoolBug;
use caskade_cluster::state::bugs::ClusterBug;
use caskade_data::DataBug;
use caskade_frontend::bugs::FrontEndBug;
use caskade_kv::DraftBug;
use caskade_node::member::MemberBug;
use caskade_transfer::bugs::TransferBug;
use futures::future::LocalBoxFuture;
use rand::rngs::StdRng;

use self::cluster::Traces;
use crate::pace::{self, Pace};
use crate::run::{Failed, Report};

type Scene = for<'a> fn(&'a mut StdRng, &'a Traces) -> LocalBoxFuture<'a, Result<(), String>>;

/// A bug that was mended, and the scene that shows it.
pub struct FormerBug {
    /// The name of the planted bug, which has the description.
    pub name: &'static str,
    /// Brings the bug back in this process.
    pub plant: fn(),
    scene: Scene,
}

macro_rules! former_bugs {
    ($( $list:ident::$bug:ident => $scene:path, )+) => {
        &[ $( FormerBug {
            name: stringify!($bug),
            plant: || $list::$bug.plant(),
            scene: |rng, traces| Box::pin($scene(rng, traces)),
        } ),+ ]
    };
}

/// All former bugs.
pub const FORMER_BUGS: &[FormerBug] = former_bugs! {
    DataBug::ReturnedCopyKeepsPast => history::copy_returns_to_a_primary_with_a_shorter_history,
    DataBug::ClaimsUncomparedPast => history::copy_returns_with_a_write_beyond_the_kept_time,
    DataBug::CopiesWithoutTime => history::copy_returns_to_a_primary_without_cluster_time,
    DataBug::InheritsWithoutStoreTime => history::new_node_dies_when_it_has_inherited,
    DataBug::ConfirmsUnsavedHistory => history::new_node_dies_when_it_has_inherited,
    DataBug::ClaimsRemovedInheritance => history::copy_removes_files_from_before_its_own_history,
    DataBug::HistoryAwaitsClients => history::new_node_receives_copies_before_it_serves_clients,
    DataBug::BaseForgetsPast => history::base_dies_at_its_promotion,
    DataBug::ReversalsEscapeFeed => feed::reader_has_passed_the_reversal_of_a_stray,
    DataBug::StraysShareVersion => replication::base_takes_the_strays_of_several_keys_back,
    DataBug::CompactsUnconfirmed => replication::base_compacts_the_pages_that_a_stray_has_replaced,
    DataBug::NewTermConfirmsStrays => replication::base_compacts_the_pages_that_a_stray_has_replaced,
    DataBug::PublishesBeforeTail => replication::write_overtakes_the_tail,
    Mutation::HeadBeforePages => replication::append_fails_before_the_copy_of_its_key,
    DataBug::SyncingCopyGoesFirst => replication::former_primary_returns_before_a_follower_is_reconciled,
    DataBug::RecoveryAwaitsSlowFollower => replication::follower_does_not_answer_a_new_primary,
    DataBug::SettlesCopiesApart => replication::two_followers_have_different_strays,
    DataBug::AbandonedLockStays => requests::transaction_gives_up_behind_a_lock,
    FrontEndBug::RunsUnreadBehindFailure => pipelines::write_fails_before_unread_commands,
    DataBug::PieceAfterFailedPiece => unlocked::script_follows_one_that_times_out,
    DataBug::AbsentKeyIsNotCompared => unlocked::scripts_race_with_commands,
    DataBug::UndeclaredKeyIsNotCompared => unlocked::scripts_race_with_commands,
    DataBug::LockedKeyIsNoConflict => unlocked::scripts_race_with_commands,
    DataBug::WrittenKeyIsNotCompared => unlocked::scripts_store_their_time,
    DataBug::UnlockedReadShowsPending => unlocked::scripts_read_a_pending_write,
    DataBug::UnlockedWriteIgnoresLimit => unlocked::scripts_fill_a_limited_database,
    DataBug::UnlockedGroupTakesMessages => unlocked::message_follows_a_script,
    DraftBug::VoidRunStaysInCollection => open_collections::script_runs_again_on_an_open_list,
    DraftBug::GivesOpenCollection => open_collections::open_list_is_renamed_and_copied,
    DraftBug::OpenCollectionsAreFree => open_collections::script_opens_many_hashes,
    FrontEndBug::UploadsHaveTheirWeight => paces::steady_upload_meets_a_bystander,
    FrontEndBug::UnreadRequestsKeepWeight => paces::pipelines_are_not_read,
    FrontEndBug::RunsForLeftClient => paces::client_leaves_while_its_write_waits_for_memory,
    PoolBug::SmallHoldersStay => paces::many_clients_stop_within_small_requests,
    PoolBug::SteadyReadersStay => paces::more_clients_read_steadily_than_fit,
    PoolBug::RepliesPassThePart => paces::small_replies_are_read_steadily,
    PoolBug::GrowersHaveNoTurn => paces::long_transactions_arrive_at_once,
    DataBug::HotKeysSplitQueues => crowds::pipelines_of_all_nodes_share_their_locks_and_votes,
    DataBug::FewClientsFormNoCrowd => crowds::few_clients_of_each_node_share_their_commits,
    DataBug::CrowdScattersOnSlowLinks => crowds::crowd_forms_on_slow_links,
    DataBug::BacklogLosesCrowd => crowds::backlog_has_one_slow_group,
    DataBug::LostPieceRunsAgain => crowds::node_fails_with_the_pieces_of_others,
    DataBug::FirstNodeEvictsAll => requests::one_node_learns_of_a_lowered_limit_first,
    DataBug::ListsWithoutState => requests::new_node_lists_another_database,
    DataBug::DatesByGuess => requests::rebooted_node_with_a_wrong_clock_dies_at_a_pop,
    DataBug::NewMemberMissesSilently => subscribers::broker_relays_before_it_knows_a_new_member,
    DataBug::BrokerHidesGap => subscribers::broker_dies_before_it_knows_a_new_member,
    DataBug::EntryNodesRelay => subscribers::two_nodes_publish_while_the_broker_stops,
    DataBug::AcknowledgesUnsent => subscribers::node_is_cut_off_publishes_and_dies,
    DataBug::EventsDieSilently => subscribers::primary_dies_before_its_event_arrives,
    DataBug::EventsPassBroker => subscribers::event_takes_a_slower_link_than_that_of_the_next_write,
    DataBug::SharesSendEvents => subscribers::transactions_write_keys_of_all_nodes,
    DataBug::VoteOvertakesEvents => subscribers::transaction_follows_a_write_whose_event_is_slow,
    DataBug::LateEventsPassSilently => subscribers::relay_of_an_event_stalls,
    DataBug::MessagesFollowLargeCommit => subscribers::large_transactions_publish_between_their_writes,
    DataBug::ServesStragglers => all_keys::command_of_an_absent_node_arrives_during_a_flush,
    FrontEndBug::PopPassesFilledKey => all_keys::transaction_fills_both_keys_of_a_slow_pop,
    DataBug::ConfirmOvertakesPop => all_keys::primary_dies_between_the_vote_and_the_write_of_a_pop,
    DataBug::WalksBesideWriters => all_keys::clients_of_all_nodes_take_the_last_seat,
    FrontEndBug::FlushFollowsItsTransaction => all_keys::node_dies_within_a_transaction_with_a_flush,
    DataBug::PauseIgnoresStartedWrites => subscribers::pause_meets_a_slow_write_and_a_later_node,
    DataBug::ConfirmsLoneWrite => lone_writes::follower_dies_before_scripts,
    DataBug::PauseKeepsNeededCopyOut => lone_writes::only_follower_is_cut_off_again_and_again,
    DataBug::BlamesFollowersForOwnAbsence => lone_writes::primary_returns_after_its_writes_have_timed_out,
    DataBug::UpkeepWritesAlone => lone_writes::upkeep_is_due_while_the_follower_is_away,
    DataBug::ReadersAwaitFollower => lone_writes::follower_dies_amid_transactions,
    DataBug::DoubtOutlastsFailover => lone_writes::decider_dies_before_its_answer,
    ClusterBug::OneDiskSuffices => two_disks::one_of_two_stops,
    ClusterBug::WitnessStandsAside => two_disks::disk_is_lost_while_a_witness_stands_in,
    ClusterBug::CopiesShareMachine => two_disks::machine_with_two_nodes_is_lost,
    ClusterBug::NeighbourSuffices => two_disks::only_other_machine_stops,
    DataBug::FullWitnessStays => two_disks::witness_runs_out_of_space,
    DataBug::FullFollowerStaysOut => two_disks::only_follower_has_no_free_byte,
    DataBug::InSyncBeforeSync => recoveries::new_copy_loses_power_while_its_source_is_away,
    MemberBug::WeakStoreIsSuspect => recoveries::weak_disk_is_lost_while_a_node_is_away,
    DataBug::GapBreaksCollections => weak_sync::source_is_lost_while_a_copy_catches_up,
    DataBug::CompactsWholeState => weak_sync::source_is_lost_while_a_copy_catches_up,
    DataBug::TakesHalfOfRenaming => weak_sync::source_is_lost_while_a_copy_catches_up,
    DataBug::RestartForgetsWholeState => weak_sync::source_is_lost_after_a_second_start,
    MemberBug::RemountGoesUnnoticed => weak_sync::volume_of_the_last_copy_is_mounted_again,
    DataBug::MergeAppliesVotes => recoveries::refused_vote_meets_a_give_up,
    DataBug::FetchRevivesKeys => restores::primary_loses_power_beside_a_restored_copy,
    DataBug::NewJournalHidesVotes => restores::restored_primary_commits_before_the_votes_return,
    ClusterBug::FormerPrimaryStays => recoveries::leaving_node_dies_before_its_hand_overs,
    MemberBug::StopsAfterFailover => recoveries::failover_meets_a_planned_stop,
    DataBug::ForgetsInSyncHolder => recoveries::third_copy_restarts_when_a_new_primary_is_lost,
    MemberBug::CopyTakesPlace => recoveries::copy_starts_while_its_original_is_down,
    MemberBug::CopyJudgesItself => recoveries::copy_becomes_the_coordinator,
    MemberBug::AcknowledgesBeforeNodes => shared_state::each_change_meets_a_node_that_lags,
    MemberBug::LeaseIgnoresChanges => shared_state::user_is_deleted_while_a_node_with_a_lease_lags,
    MemberBug::OutdatedLoginLasts => shared_state::former_password_logs_in_at_a_node_that_lags,
    FrontEndBug::ServesWithoutLease => shared_state::first_password_meets_a_node_without_its_coordinator,
    FrontEndBug::EqualTextIsWritten => shared_state::former_library_is_loaded_at_a_node_that_lags,
    MemberBug::FreshCopyTakesPlace => restores::copy_of_a_stopped_node_starts_elsewhere,
    ClusterBug::OlderCopyServes => restores::last_copy_goes_back_while_a_node_is_down,
    ClusterBug::OlderCopyReplacesNewer => restores::restore_is_noticed_after_a_rebuild,
    DataBug::StrayPopReturns => restores::base_of_a_takeover_has_a_pop_that_the_others_lack,
    ClusterBug::ClocksStayUncorrected => clocks::wall_clocks_are_set_one_after_the_other,
    FrontEndBug::CopiesAreAbsolute => clocks::expiries_of_both_kinds_meet_corrections,
    TransferBug::FinishPastHeldWriters => standby::move_holds_the_writers_during_finish,
    TransferBug::PushesIdleTombstones => standby::database_moves_and_returns_between_two_pulls,
    TransferBug::NewPasswordAtRetry => standby::answer_to_the_creation_of_the_user_is_lost,
};

impl FormerBug {
    /// Plays its scene.
    pub(crate) async fn play(&self, mut rng: StdRng) -> Result<Report, Failed> {
        pace::set(Pace::Fast);
        let traces = Traces::default();
        let played = (self.scene)(&mut rng, &traces).await;
        played.map_err(|why| Failed { why, trace: traces.lines() })?;
        Ok(Report { simulated_ms: crate::machine::virtual_us() / 1000, ..Report::default() })
    }
}
