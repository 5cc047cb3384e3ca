//! The topology plane: a small consensus log whose state machine is the [`ClusterState`].
//!
//! At most five members vote (see [`choose_voters`]); the others are learners. The leader of the log is the
//! coordinator. This folder reaches agreement on changes; [`crate::state`] decides them. `log_store`,
//! `log_file`, `state_machine` and `files` store the log in the directory `topology/`, `network` sends
//! its messages and `receiver` answers them, `driver` chooses the voters. `patience` fits an election to slow
//! disks.
//!
//! Invariants: a returned or published state is committed. An acknowledged entry is on the disks of a
//! majority of voters.
//!
//! A damaged file is rejected and never repaired by guessing. Failures of nodes are detected by leases, not
//! here; the owner of a key decides about the key.

mod agreement;
mod chunks;
mod codec;
mod driver;
mod error;
mod files;
mod log_file;
mod log_store;
mod membership;
mod message;
mod network;
mod newer_release;
mod older_copy;
mod patience;
mod receiver;
mod restraint;
mod spread;
mod state_machine;
mod stopped;
mod succession;
mod takeover;
mod types;

#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::future::Future;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures::future::OptionFuture;
use openraft::async_runtime::WatchReceiver;
use openraft::errors::{
    ChangeMembershipError, ClientWriteError, ForwardReason, LinearizableReadError, RaftError,
};
use openraft::raft::linearizable_read::LinearizerOption;
use openraft::type_config::alias::WatchReceiverOf;
use openraft::{ReadPolicy, ServerState, SnapshotPolicy};
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::task::{AbortHandle, spawn_blocking};

pub use self::agreement::Agreement;
pub use self::driver::{choose_voters, may_vote, voters_wanted};
pub use self::error::{ProposeError, TopologyError};
pub use self::network::RaftTransport;
pub use self::newer_release::is_of_newer_release;
pub use self::spread::Spread;
pub use self::stopped::last_state;
pub use self::takeover::NEXT_FOLDER;

/// Passes arbitrary bytes to the decoder of the log's messages: see `caskade_node::fuzz`.
#[cfg(any(test, feature = "internals"))]
pub fn fuzz(bytes: &[u8]) {
    let _ = message::Request::decode(bytes);
    let _ = codec::decode::<message::Response>(bytes);
}

use self::chunks::Assembly;
use self::log_store::LogStore;
use self::network::Network;
use self::receiver::Candidacies;
use self::restraint::Restraint;
use self::state_machine::StateMachine;
pub use self::types::Proposal;
use caskade_base::clock::monotonic_ms;
use caskade_base::id::{Epoch, NodeId};
use caskade_base::supervise::{Part, Supervisor, ThreadGuard};

use self::types::{Metrics, Raft, TypeConfig, Vote};
use crate::state::lease::LastConfirmation;
use crate::state::{Change, ClusterState, Verdict};

/// Longest encoding of one proposal in bytes: several proposals and their framing must fit one message.
pub const PROPOSAL_BYTES_MAX: usize = 1 << 20;
/// Entries after which the node builds a new snapshot.
const SNAPSHOT_EVERY_ENTRIES: u64 = 500;
/// Entries kept although a snapshot covers them, so that a node that was down briefly needs no snapshot.
const KEPT_ENTRIES: u64 = 300;
/// Pause before a proposal is repeated that a leader could not take yet.
const RESUBMIT_PAUSE: Duration = Duration::from_millis(10);

/// The lease that the default times of an election suit.
const USUAL_LEASE_MS: u64 = 2000;
/// The lease below which they shrink no further. A slow sync of a voter would then cause an election.
const FITTED_LEASE_MS_MIN: u64 = 1000;

/// Settings of a node's part in the topology log. All times in milliseconds.
#[derive(Clone, Debug)]
pub struct TopologyConfig {
    /// Directory of the log; created if it is missing.
    pub dir: PathBuf,
    /// Id of this node: the same at every start with this directory.
    pub node: NodeId,
    /// Interval of the coordinator's heartbeats, and time limit of a message with entries. Default 375. Must
    /// be below [`Self::election_timeout_min_ms`].
    pub heartbeat_ms: u64,
    /// Lower bound of the random part of an election's delay. Default 400.
    ///
    /// The delay after the last heartbeat is `election_timeout_max_ms` plus the random part: 1.1 to 1.4 s by
    /// default. Within that time an election ends and live nodes renew their leases, before the leases of a
    /// dead coordinator expire. Slow disks lengthen the delay.
    pub election_timeout_min_ms: u64,
    /// Upper bound of the random part. Default 700.
    pub election_timeout_max_ms: u64,
    /// Time after which the outcome of a proposal is reported as unknown. Default 5000.
    pub propose_timeout_ms: u64,
    /// Time limit of [`Topology::confirm_leadership`]. Default 1000.
    pub confirm_timeout_ms: u64,
    /// Time limit for a new voter to catch up before [`Topology::set_membership`] fails. Default 2000.
    pub catch_up_timeout_ms: u64,
    /// The node's own setting of the lease. If present, the three times of an election shrink with the lease
    /// of the stored cluster, or else with this one.
    pub lease_ms: Option<u32>,
    /// Whether the directory was copied since this node last ran. The node then takes part only once it
    /// knows how far the log has come.
    pub is_copy: bool,
    /// Supervisor of the log's tasks and thread.
    pub supervisor: Supervisor,
}

impl TopologyConfig {
    /// Creates the default settings.
    pub fn new(dir: impl Into<PathBuf>, node: NodeId) -> Self {
        Self {
            dir: dir.into(),
            node,
            heartbeat_ms: 375,
            election_timeout_min_ms: 400,
            election_timeout_max_ms: 700,
            propose_timeout_ms: 5000,
            confirm_timeout_ms: 1000,
            catch_up_timeout_ms: 2000,
            lease_ms: None,
            is_copy: false,
            supervisor: Supervisor::default(),
        }
    }

    /// Lets an election end within a lease that is shorter than usual.
    fn fit_to_lease(&mut self, stored_ms: Option<u32>) {
        let Some(own_ms) = self.lease_ms else { return };
        let lease_ms = u64::from(stored_ms.unwrap_or(own_ms)).clamp(FITTED_LEASE_MS_MIN, USUAL_LEASE_MS);
        for time_ms in
            [&mut self.heartbeat_ms, &mut self.election_timeout_min_ms, &mut self.election_timeout_max_ms]
        {
            *time_ms = *time_ms * lease_ms / USUAL_LEASE_MS;
        }
    }

    fn for_raft(&self) -> Result<openraft::Config, TopologyError> {
        let config = openraft::Config {
            cluster_name: "caskade".to_owned(),
            heartbeat_interval: self.heartbeat_ms,
            election_timeout_min: self.election_timeout_min_ms,
            election_timeout_max: self.election_timeout_max_ms,
            install_snapshot_timeout: 5000,
            max_payload_entries: 64,
            snapshot_policy: SnapshotPolicy::LogsSinceLast(SNAPSHOT_EVERY_ENTRIES),
            max_in_snapshot_log_to_keep: KEPT_ENTRIES,
            purge_batch_size: 64,
            // A follower that has lost its log, or was restored from a backup, is sent it again.
            allow_log_reversion: Some(true),
            ..openraft::Config::default()
        };
        config.validate().map_err(|error| TopologyError::Config(error.to_string()))
    }
}

/// Outcome of a committed proposal, which is applied on this node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Committed {
    /// The epoch after the proposal.
    pub epoch: Epoch,
    /// One verdict per change, in order.
    pub verdicts: Vec<Verdict>,
}

/// A node's part in the topology log. Clones share it.
#[derive(Clone)]
pub struct Topology {
    inner: Arc<Inner>,
}

struct Inner {
    config: TopologyConfig,
    raft: Raft,
    log: LogStore,
    states: watch::Receiver<Arc<ClusterState>>,
    coordinator: watch::Receiver<Option<NodeId>>,
    /// The highest vote by which a peer has sent entries or a heartbeat.
    newest_leader: watch::Sender<Option<Vote>>,
    follower: AbortHandle,
    last_confirmation: Mutex<LastConfirmation>,
    /// The last leader whose entries contradicted the committed ones of this node.
    contradicting: Mutex<Option<NodeId>>,
    candidacies: Candidacies,
    restraint: Restraint,
    /// The snapshot that is arriving.
    assembly: Mutex<Assembly>,
    /// Set when the shutdown begins: the log may then stop without an error.
    closing: Arc<AtomicBool>,
    /// Held during a change of voters and learners, so that only one change runs at a time.
    changing_membership: tokio::sync::Mutex<()>,
}

impl Drop for Inner {
    fn drop(&mut self) {
        self.follower.abort();
    }
}

impl Topology {
    /// Opens the log in the configured directory and takes part in the consensus. A node without a cluster
    /// waits until a cluster [makes it a learner](Self::set_membership), or until it [founds](Self::found)
    /// one.
    ///
    /// # Errors
    /// See [`TopologyError`]: the directory is in use, damaged or not writable.
    pub async fn open(
        mut config: TopologyConfig,
        transport: Arc<dyn RaftTransport>,
    ) -> Result<Self, TopologyError> {
        let last_confirmation = Mutex::new(LastConfirmation::at_start(monotonic_ms()));
        config.for_raft()?;
        let (dir, supervisor) = (config.dir.clone(), config.supervisor.clone());
        let guard = supervisor.thread(Part::TopologyLog);
        let (log, machine) = spawn_blocking(move || open_files(dir, guard))
            .await
            .map_err(|error| TopologyError::Stopped(error.to_string()))??;
        let states = machine.watch();
        let in_snapshot_ms = Some(states.borrow().lease_ms).filter(|lease_ms| *lease_ms > 0);
        config.fit_to_lease(in_snapshot_ms.or_else(|| log.inspect(|log, _| log.founding_lease_ms())));
        let raft_config = Arc::new(config.for_raft()?);
        let has_led = log.resign(config.node);
        let patience = log.patience.clone();
        let network = Network(transport, patience.clone());
        let restraint = Restraint::new(&log, config.is_copy);
        let started = Raft::new(config.node, raft_config, network.clone(), log.clone(), machine).await;
        let raft = match started {
            Ok(raft) => raft,
            Err(error) => {
                log.close().await;
                return Err(TopologyError::Stopped(error.to_string()));
            }
        };
        let (leader, coordinator) = watch::channel(None);
        let closing = Arc::new(AtomicBool::new(false));
        let (newest_leader, newest) = watch::channel(None);
        let follow = follow_leader(raft.metrics(), newest, leader, Arc::clone(&closing));
        let stand = has_led.then(|| older_copy::stand_again(raft.clone(), &patience, &config));
        let lift = restraint.clone().lift(config.node, raft.clone(), network);
        let restrain = patience.restrain(raft.clone());
        let follow = async move {
            tokio::select! {
                biased;
                (ended, _) = async { tokio::join!(follow, OptionFuture::from(stand)) } => ended,
                (never, ()) = async { tokio::join!(restrain, lift) } => match never {},
            }
        };
        let follower = tokio::spawn(supervisor.essential_until(Part::Topology, follow)).abort_handle();
        #[cfg(all(feature = "mutations", debug_assertions))]
        tokio::spawn(log.end_on_request(supervisor));
        let changing_membership = tokio::sync::Mutex::default();
        let inner = Inner {
            config,
            raft,
            log,
            states,
            coordinator,
            newest_leader,
            follower,
            closing,
            last_confirmation,
            contradicting: Mutex::default(),
            candidacies: Candidacies::default(),
            restraint,
            assembly: Mutex::default(),
            changing_membership,
        };
        Ok(Self { inner: Arc::new(inner) })
    }

    /// Returns the id of this node.
    pub fn node(&self) -> NodeId {
        self.inner.config.node
    }

    /// Returns whether the node belongs to a cluster, because it founded one or a cluster made it a learner.
    pub async fn is_initialized(&self) -> bool {
        self.inner.raft.is_initialized().await.unwrap_or(false)
    }

    /// Founds a cluster with this node as its only voter, and commits `change`, a [`Change::Found`] or a
    /// [`Change::TakeOver`], and then `more`. Completes a founding that a crash interrupted.
    ///
    /// # Errors
    /// [`TopologyError::AlreadyMember`], [`TopologyError::NotFounded`].
    pub async fn found(&self, change: Change, more: Vec<Change>) -> Result<(), TopologyError> {
        let Inner { raft, config, .. } = self.inner.as_ref();
        if !matches!(change, Change::Found { .. } | Change::TakeOver(_)) {
            return Err(TopologyError::NotFounded("this change cannot found a cluster".to_owned()));
        }
        if self.state().epoch > 0 {
            return Err(TopologyError::AlreadyMember);
        }
        let changes: Vec<Change> = std::iter::once(change).chain(more).collect();
        let alone = BTreeSet::from([config.node]);
        if !self.is_initialized().await {
            let not = |error: &dyn std::fmt::Display| TopologyError::NotFounded(error.to_string());
            raft.initialize(alone).await.map_err(|error| not(&error))?;
        } else if self.voters() != alone {
            return Err(TopologyError::AlreadyMember);
        }
        let patience = Some(Duration::from_millis(config.propose_timeout_ms));
        raft.wait(patience)
            .state(ServerState::Leader, "to create the cluster")
            .await
            .map_err(|error| TopologyError::NotFounded(error.to_string()))?;
        let committed =
            self.propose(changes).await.map_err(|error| TopologyError::NotFounded(error.to_string()))?;
        match committed.verdicts.into_iter().next() {
            Some(Verdict::Applied) => Ok(()),
            Some(Verdict::Rejected(why)) => Err(TopologyError::NotFounded(why)),
            None => Err(TopologyError::NotFounded("the log returned no verdict".to_owned())),
        }
    }

    /// Returns the last state applied on this node. It may lack committed entries that have not arrived yet.
    pub fn state(&self) -> Arc<ClusterState> {
        Arc::clone(&self.inner.states.borrow())
    }

    /// Returns a receiver of the states as they are applied; a slow reader sees only the newest.
    pub fn watch(&self) -> watch::Receiver<Arc<ClusterState>> {
        self.inner.states.clone()
    }

    /// Returns the leader of the log as far as this node knows; another node may have replaced it.
    pub fn coordinator(&self) -> Option<NodeId> {
        *self.inner.coordinator.borrow()
    }

    /// Returns a receiver of [`Self::coordinator`].
    pub fn watch_coordinator(&self) -> watch::Receiver<Option<NodeId>> {
        self.inner.coordinator.clone()
    }

    /// Returns the term of the log that this node leads, if it leads one. Two different terms mean two
    /// elections.
    pub fn leading(&self) -> Option<u64> {
        let metrics = self.inner.raft.metrics();
        let metrics = metrics.borrow_watched();
        let leads = metrics.state == ServerState::Leader && metrics.running_state.is_ok();
        leads.then_some(metrics.current_term)
    }

    /// Returns why the log has stopped on this node, if it has: a disk failure, or [`Self::shutdown`].
    pub fn stopped(&self) -> Option<String> {
        let metrics = self.inner.raft.metrics();
        let state = &metrics.borrow_watched().running_state;
        state.as_ref().err().map(ToString::to_string)
    }

    /// Commits the changes as one entry, in order; each gets a verdict. Works only at the coordinator.
    ///
    /// # Errors
    /// [`ProposeError`]; nothing was changed after any error except `Unknown`.
    pub async fn propose(&self, proposal: impl Into<Proposal>) -> Result<Committed, ProposeError> {
        self.require_coordinator()?;
        let proposal = proposal.into();
        self.state().check_versions(&proposal.changes).map_err(ProposeError::Refused)?;
        let bytes = codec::encode(&proposal).map_err(ProposeError::Refused)?.len();
        if bytes > PROPOSAL_BYTES_MAX {
            let why = format!("it has {bytes} bytes, the limit is {PROPOSAL_BYTES_MAX}: split it");
            return Err(ProposeError::Refused(why));
        }
        let written = self.bounded(|| self.inner.raft.client_write(proposal.clone())).await?;
        Ok(Committed { epoch: written.data.epoch, verdicts: written.data.verdicts })
    }

    /// Confirms that a majority of the voters accepted this node as their leader at some moment after the
    /// call began, and that all entries committed before that moment are applied on this node.
    ///
    /// # Errors
    /// `NotCoordinator`, or `Unknown` if no majority answered in time.
    pub async fn confirm_leadership(&self) -> Result<(), ProposeError> {
        self.require_coordinator()?;
        // This node is one of the voters that confirm its leadership.
        let term = self.inner.raft.metrics().borrow_watched().current_term;
        self.inner.last_confirmation.lock().note(term, monotonic_ms());
        let patience = Duration::from_millis(self.inner.config.confirm_timeout_ms);
        let fresh = LinearizerOption::from(ReadPolicy::ReadIndex).with_wait_timeout(patience);
        match tokio::time::timeout(patience, self.inner.raft.ensure_linearizable(fresh)).await {
            Ok(Ok(_)) => Ok(()),
            Ok(Err(RaftError::APIError(LinearizableReadError::ForwardToLeader(to)))) => {
                Err(ProposeError::NotCoordinator(to.leader_id))
            }
            Ok(Err(RaftError::APIError(error))) => Err(ProposeError::Unknown(error.to_string())),
            Ok(Err(RaftError::Fatal(_))) => Err(ProposeError::Stopped),
            Err(_) => Err(ProposeError::Unknown(format!("no majority of voters answered in {patience:?}"))),
        }
    }

    /// Returns how many milliseconds ago this node may last have confirmed a coordinator of a term older than
    /// `term`. `None`: it may still confirm one.
    pub fn last_confirmed_before(&self, term: u64) -> Option<u64> {
        let metrics = self.inner.raft.metrics();
        // A vote only grows, and is at least the term in the metrics.
        let promised = metrics.borrow_watched().current_term >= term;
        promised.then(|| self.inner.last_confirmation.lock().age_before_ms(term, monotonic_ms()))
    }

    /// Returns, once, a leader whose entries this node has rejected because they contradict its committed
    /// ones: the log has forked.
    pub fn take_contradicting_leader(&self) -> Option<NodeId> {
        self.inner.contradicting.lock().take()
    }

    /// Returns the voters without whose answers this node takes no part, because its directory is a copy.
    pub fn awaited_voters(&self) -> BTreeSet<NodeId> {
        self.inner.restraint.unheard()
    }

    /// Leaves the consensus and closes the files. Later requests fail.
    pub async fn shutdown(&self) {
        self.inner.closing.store(true, Ordering::Release);
        if let Err(error) = self.inner.raft.shutdown().await {
            tracing::warn!(%error, "the topology log did not stop cleanly");
        }
        self.inner.log.close().await;
    }

    fn require_coordinator(&self) -> Result<(), ProposeError> {
        let metrics = self.inner.raft.metrics();
        let metrics = metrics.borrow_watched();
        match metrics.state {
            ServerState::Shutdown => Err(ProposeError::Stopped),
            ServerState::Leader => Ok(()),
            _ => Err(ProposeError::NotCoordinator(
                metrics.current_leader.filter(|leader| *leader != self.inner.config.node),
            )),
        }
    }

    /// Submits an entry and waits for it. Its outcome is unknown if the leadership is lost.
    async fn bounded<T, F>(&self, submit: impl Fn() -> F) -> Result<T, ProposeError>
    where
        F: Future<Output = Result<T, RaftError<TypeConfig, ClientWriteError<TypeConfig>>>>,
    {
        let submitted = async {
            loop {
                match submit().await {
                    Err(RaftError::APIError(error)) if is_premature(&error) => {}
                    outcome => break outcome,
                }
                tokio::time::sleep(RESUBMIT_PAUSE).await;
            }
        };
        let patience = Duration::from_millis(self.inner.config.propose_timeout_ms);
        match tokio::time::timeout(patience, submitted).await {
            Ok(Ok(answer)) => Ok(answer),
            Ok(Err(RaftError::APIError(ClientWriteError::ChangeMembershipError(error)))) => {
                Err(ProposeError::Refused(error.to_string()))
            }
            Ok(Err(error)) => Err(ProposeError::Unknown(error.to_string())),
            Err(_) => {
                Err(ProposeError::Unknown(format!("no majority of voters accepted it in {patience:?}")))
            }
        }
    }
}

/// Returns whether a leader has appended nothing because it first awaits a majority: after its election, or
/// after a pause of the voters.
fn is_premature(error: &ClientWriteError<TypeConfig>) -> bool {
    match error {
        ClientWriteError::ForwardToLeader(to) => to.reason == ForwardReason::LeaseExpired,
        ClientWriteError::ChangeMembershipError(ChangeMembershipError::UncommittedLeaderLog(_)) => true,
        _ => false,
    }
}

fn open_files(dir: PathBuf, guard: ThreadGuard) -> Result<(LogStore, StateMachine), TopologyError> {
    files::create_directory(&dir).map_err(|error| TopologyError::io("create", &dir, error))?;
    Ok((LogStore::open(&dir, guard)?, StateMachine::open(&dir)?))
}

/// Publishes the leader whenever it changes, and `None` once the log has stopped on this node. Returns after
/// the log has stopped: `Err` with the reason, unless the log is being shut down.
///
/// A leader counts from its first message, in `newest`. The engine reports it only three syncs later, and by
/// then a node with a slow disk would be declared down, because it has not asked that leader for a lease.
async fn follow_leader(
    mut metrics: WatchReceiverOf<TypeConfig, Metrics>,
    mut newest: watch::Receiver<Option<Vote>>,
    leader: watch::Sender<Option<NodeId>>,
    closing: Arc<AtomicBool>,
) -> Result<(), String> {
    let why = loop {
        let (now, stopped) = {
            let metrics = metrics.borrow_and_update();
            let stopped = metrics.running_state.as_ref().err().map(ToString::to_string);
            let unsaved = newest.borrow_and_update().filter(|vote| *vote > metrics.vote);
            let now = unsaved.map_or(metrics.current_leader, |vote| Some(vote.leader_id.node_id));
            (now.filter(|_| stopped.is_none()), stopped)
        };
        leader.send_if_modified(|known| std::mem::replace(known, now) != now);
        if let Some(why) = stopped {
            break format!("the topology log of this node has stopped ({why})");
        }
        let changed = tokio::select! {
            biased;
            changed = metrics.changed() => changed,
            Ok(()) = newest.changed() => Ok(()),
        };
        if changed.is_err() {
            leader.send_replace(None);
            // The engine's task panicked: otherwise it would have reported a reason.
            break "the consensus engine ended without a reason".to_owned();
        }
    };
    if closing.load(Ordering::Acquire) { Ok(()) } else { Err(why) }
}
