//! Follows the limits in the committed state, prepares their changes, and starts the coordinator's rounds.
//!
//! The document is a map in bincode, from [`Databases::lasting`] to a [`Limit`]. Invariant (R24): a limit
//! belongs to the stored keys, so that SWAPDB exposes no other key to eviction.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use caskade_api::backlog::Job;
use caskade_api::capacity::DatabaseLimit;
use caskade_api::databases::Databases;
use caskade_api::sorting::IndexSort;
use caskade_base::databases::Numbering;
use caskade_base::documents::{DOCUMENT_BYTES_MAX, Document, DocumentName};
use caskade_base::id::{Epoch, NodeId};
use caskade_base::mutation::{Mutation, planted};
use caskade_cluster::net::{Responder, wire};
use caskade_cluster::state::ClusterState;
use caskade_engine::slots::all_partitions;
use futures::future::join_all;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep};

use super::hand::with_serving;
use super::message::CapacityRequest;
use super::rounds::Rounds;
use super::steward::Steward;
use crate::cells::Cells;
use crate::message::{Answer, Request};
use crate::shared::{Fill, Limit};

/// Pause between two looks of a node that has to confirm new limits.
const CONFIRM_PAUSE: Duration = Duration::from_millis(10);

/// Returns the limits of a document; none if it was never written.
fn decode(document: &Document) -> BTreeMap<u16, Limit> {
    wire::decode::<_, DOCUMENT_BYTES_MAX>(&document.text).unwrap_or_default()
}

/// The limits of the databases on this node.
pub struct Capacity {
    cells: Arc<Cells>,
    steward: Arc<Steward>,
    coordinator: Mutex<Option<NodeId>>,
    /// Whether the task of the rounds runs.
    has_rounds: AtomicBool,
}

impl Capacity {
    pub(crate) fn new(cells: &Arc<Cells>) -> Arc<Self> {
        let (coordinator, has_rounds) = Default::default();
        Arc::new(Self { cells: Arc::clone(cells), steward: Steward::new(cells), coordinator, has_rounds })
    }

    /// Adopts the limits of a newly committed state. Call it before this node takes the roles of that state.
    pub(crate) fn follow(self: &Arc<Self>, state: &ClusterState) {
        let Some(document) = state.documents.get(&DocumentName::LIMITS) else { return };
        let numbering = state.documents.get(&DocumentName::DATABASES).map(Numbering::read);
        let (databases, allowances) =
            (numbering.unwrap_or_default().databases, &self.cells.shared.allowances);
        let since = document.since.max(databases.epoch);
        if since == allowances.accounts().since {
            return;
        }
        let stored = |lasting| match planted(Mutation::LimitFollowsNumber) {
            true => databases.stored(lasting),
            false => databases.stored_of_lasting(lasting),
        };
        allowances.adopt(since, decode(document).into_iter().map(|(it, limit)| (stored(it), limit)));
        if allowances.gate().is_none() {
            for partition in all_partitions() {
                with_serving(&self.cells, partition, |primary| primary.track(&[]));
            }
            self.steward.forget_counts();
        }
        self.start_rounds_if_due();
    }

    /// Notes the coordinator that this node knows, and reports the backlog of eviction. Call it periodically.
    pub fn note_coordinator(self: &Arc<Self>, coordinator: Option<NodeId>) {
        let shared = &self.cells.shared;
        shared.backlogs.note(Job::Eviction, shared.allowances.backlog(shared.host.monotonic_ms()));
        *self.coordinator.lock() = coordinator;
        self.start_rounds_if_due();
    }

    fn needs_rounds(&self) -> bool {
        let shared = &self.cells.shared;
        shared.allowances.gate().is_some() && *self.coordinator.lock() == Some(shared.node)
    }

    fn start_rounds_if_due(self: &Arc<Self>) {
        if !self.needs_rounds() || self.has_rounds.swap(true, Ordering::AcqRel) {
            return;
        }
        let this = Arc::clone(self);
        self.cells.shared.host.spawn(async move {
            let mut rounds = Rounds::default();
            while this.needs_rounds() {
                sleep(rounds.perform(&this.cells.shared, &this.steward).await).await;
            }
            this.has_rounds.store(false, Ordering::Release);
        });
    }

    /// Answers a peer. The request does not count as waiting, because the writes that wait for it may have
    /// taken all places.
    pub(crate) fn answer(self: &Arc<Self>, from: NodeId, request: CapacityRequest, reply: Responder) {
        let this = Arc::clone(self);
        self.cells.shared.host.spawn(async move {
            let answer = match request {
                // The rounds of a former coordinator would make the grants of the present one void.
                CapacityRequest::Round(_) if this.coordinator.lock().is_some_and(|node| node != from) => None,
                CapacityRequest::Round(round) => {
                    this.steward.perform(&round).map(Box::new).map(Answer::Capacity)
                }
                CapacityRequest::Confirm { since } => {
                    this.confirm(since).await.then_some(Answer::Count(since))
                }
            };
            reply.send(wire::encode(&answer.unwrap_or_else(|| this.cells.shared.not_primary())).into());
        });
    }

    /// Returns the limits with their use, by the numbers of their databases.
    pub fn limits(&self) -> Vec<DatabaseLimit> {
        let (shared, mut limits) = (&self.cells.shared, Vec::new());
        for (stored, account) in &shared.allowances.accounts().all {
            let (database, balance) =
                (shared.databases.present().databases.number_of(*stored), account.balance.lock());
            limits.push(DatabaseLimit {
                database,
                limit_bytes: account.limit.bytes,
                policy: account.limit.policy,
                used_bytes: balance.total.map(|total| total.bytes),
                evicted_keys: balance.total.map_or(0, |total| total.evicted_keys).max(balance.evicted_keys),
                evicted_here: balance.evicted_keys,
                is_full: balance.total.is_some_and(|total| total.fill != Fill::Open),
            });
        }
        limits.index_sort_by_key(|limit| limit.database);
        limits
    }

    /// Returns the keys that this node has evicted since its start, or since the last reset.
    pub fn evicted_keys(&self) -> u64 {
        self.steward.evicted_keys.load(Ordering::Relaxed)
    }

    /// Resets [`Capacity::evicted_keys`].
    pub fn reset_evicted_keys(&self) {
        self.steward.evicted_keys.store(0, Ordering::Relaxed);
    }

    /// Returns the text of the document after a database has got this limit, or none.
    pub fn with_limit(
        &self,
        document: &Document,
        (databases, number): (&Databases, u16),
        limit: Option<Limit>,
    ) -> Vec<u8> {
        let mut limits = decode(document);
        match limit {
            Some(limit) => limits.insert(databases.lasting(number), limit),
            None => limits.remove(&databases.lasting(number)),
        };
        wire::encode(&limits)
    }

    /// Waits until the members that are up enforce the limits of this epoch. Returns the names of those that
    /// have not confirmed it. Any other member gets the limits before it serves again.
    pub async fn confirm_all(&self, since: Epoch) -> Vec<String> {
        let (shared, request) = (&self.cells.shared, Request::Capacity(CapacityRequest::Confirm { since }));
        let state = shared.state();
        let ask = async |node: &NodeId| {
            let has_confirmed = match *node == shared.node {
                true => self.confirm(since).await,
                false => matches!(shared.ask(*node, &request).await, Answer::Count(_)),
            };
            (!has_confirmed).then(|| state.name_of(*node))
        };
        let nodes = Vec::from_iter(state.members.keys().copied().filter(|node| state.is_up(*node)));
        join_all(nodes.iter().map(ask)).await.into_iter().flatten().collect()
    }

    /// Returns whether this node has the limits of an epoch in time. Also waits for their first counts.
    async fn confirm(&self, since: Epoch) -> bool {
        let shared = &self.cells.shared;
        let deadline = Instant::now() + Duration::from_millis(shared.live.request_timeout_ms() / 2);
        loop {
            let accounts = shared.allowances.accounts();
            let is_counted = accounts.all.values().all(|account| account.balance.lock().total.is_some());
            if accounts.since >= since && is_counted || Instant::now() >= deadline {
                return accounts.since >= since;
            }
            sleep(CONFIRM_PAUSE).await;
        }
    }
}
