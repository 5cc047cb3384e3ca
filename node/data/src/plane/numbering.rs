//! Follows the numbering of the databases, and confirms its changes to other nodes.
//!
//! Invariant: a node that has confirmed a numbering never uses an earlier one, although its committed state
//! may be older after a restart. It notes the epoch in its store first. It confirms the pause of a database
//! only when its copies have no popped element that may still return there (rule R28).

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use caskade_base::databases::{Directory, Numbering};
use caskade_base::documents::DocumentName;
use caskade_base::host::blocking;
use caskade_base::id::{Epoch, Incarnation, NodeId, Partition};
use caskade_base::mutation::{Mutation, planted};
use caskade_base::tracking::Invalidation;
use caskade_cluster::state::ClusterState;
use caskade_engine::Record;
use caskade_engine::replicated::Store;
use caskade_engine::slots::all_partitions;
use caskade_engine::spaces::{Database, Space, is_receipt, space_of};
use caskade_kv::Failure;
use futures::future::join_all;
use parking_lot::Mutex;

use crate::cells::Cells;
use crate::message::{Answer, Request};
use crate::partition::{SEQUENCE_MAX, returns_to};
use crate::shared::Shared;
use crate::walk::Walker;

/// Name of the store's metadata with the epoch of the last confirmed numbering, in decimal.
const CONFIRMED: &str = "databases";
/// Longest wait for the nodes to finish their commands under an earlier numbering. All clients wait
/// meanwhile. After it, the databases stay as they are.
const SETTLE_MS_MAX: u64 = 1_500;
/// Pause between two searches for popped elements that are not confirmed.
const POPS_PAUSE: Duration = Duration::from_millis(10);
/// Records that one step of such a search reads.
const POPS_STEP: usize = 1024;

/// The numbering of the databases on this node.
pub struct Numberings {
    shared: Arc<Shared>,
    walker: Walker,
    /// Epoch that an earlier process has confirmed; 0 once the committed state has reached it.
    awaited: AtomicU64,
    /// Epoch that this process has confirmed. Locked while it is written.
    confirmed: Mutex<Epoch>,
    /// Number of the names that this process has given to the authors of holds.
    authors: AtomicU64,
}

impl Numberings {
    pub(crate) fn new(cells: &Arc<Cells>) -> Self {
        let (shared, walker) = (&cells.shared, Walker::new(cells));
        let awaited = confirmed_in(&shared.engine);
        shared.databases.adopt(Numbering { is_held: awaited > 0, ..Numbering::default() });
        Self {
            shared: Arc::clone(shared),
            walker,
            awaited: awaited.into(),
            confirmed: Mutex::default(),
            authors: 0.into(),
        }
    }

    /// Adopts the numbering of a newly committed state.
    pub(crate) fn follow(&self, state: &ClusterState, incarnation: Incarnation) {
        let document = state.documents.get(&DocumentName::DATABASES);
        let mut numbering = document.map(Numbering::read).unwrap_or_default();
        // A state that has registered this process is later than all that an earlier one has confirmed.
        let member = state.member(self.shared.node);
        if numbering.since >= self.awaited.load(Ordering::Relaxed)
            || member.is_some_and(|member| member.announcement.incarnation == incarnation)
        {
            self.awaited.store(0, Ordering::Relaxed);
        } else {
            (numbering.is_held, numbering.flush) = (true, None);
        }
        state.documents.get(&DocumentName::PAUSE).into_iter().for_each(|it| self.directory().adopt_pause(it));
        if self.shared.databases.adopt(numbering) {
            self.shared.tracking.invalidate(&Invalidation::All);
        }
    }

    /// Returns the numbering of this node, and its users.
    pub fn directory(&self) -> &Arc<Directory> {
        &self.shared.databases
    }

    /// Returns a name for the author of a hold that no other one has. It begins with the id of this node.
    pub fn new_author(&self) -> String {
        let number = self.authors.fetch_add(1, Ordering::Relaxed);
        format!("{} {} {number}", self.shared.node, self.shared.time.now_ms())
    }

    /// Returns whether a stored database had no key at one instant during the call; `None`: any database.
    /// Returns `false` if that is uncertain.
    pub async fn is_empty(&self, only: Option<u16>) -> bool {
        self.walker.is_empty(only).await
    }

    /// Returns for each partition a version above those of its former terms, and below all future ones.
    pub fn term_floors(&self) -> Vec<u64> {
        self.shared
            .state()
            .partitions()
            .map(|(_, entry)| u64::from(entry.term) * (SEQUENCE_MAX + 1))
            .collect()
    }

    /// Waits until every member has the numbering of this epoch, and has finished its commands under earlier
    /// ones. Members that are down count too: one that is cut off from the coordinator may still serve
    /// clients.
    ///
    /// # Errors
    /// A member has not confirmed that in time.
    pub async fn settle_all(&self, since: Epoch) -> Result<(), Failure> {
        self.settle_members(since, |_, _| true).await
    }

    /// Waits as [`Numberings::settle_all`] does, for the members that are up.
    ///
    /// # Errors
    /// One of them has not confirmed the numbering in time.
    pub async fn settle_those_up(&self, since: Epoch) -> Result<(), Failure> {
        self.settle_members(since, ClusterState::is_up).await
    }

    async fn settle_members(
        &self,
        since: Epoch,
        counts: fn(&ClusterState, NodeId) -> bool,
    ) -> Result<(), Failure> {
        let limit = Duration::from_millis(SETTLE_MS_MAX);
        // With that numbering this node also has all members that could have an earlier one.
        let _ = tokio::time::timeout(limit, self.directory().wait_for(|found| found.since >= since)).await;
        let state = self.shared.state();
        if state.epoch == 0 {
            return Err(Failure::Refused("the cluster is still starting; nothing was changed; retry".into()));
        }
        let ask = async |node: &NodeId| {
            let answer = match *node == self.shared.node {
                true => Ok(self.settle(since).await),
                false => {
                    tokio::time::timeout(limit, self.shared.ask(*node, &Request::Settle { since })).await
                }
            };
            (!matches!(answer, Ok(Answer::Count(_)))).then(|| state.name_of(*node))
        };
        let nodes = Vec::from_iter(state.members.keys().copied().filter(|node| counts(&state, *node)));
        let late: Vec<String> = join_all(nodes.iter().map(ask)).await.into_iter().flatten().collect();
        let has_members = state.documents.get(&DocumentName::DATABASES).map_or(0, |it| it.since) >= since;
        if late.is_empty() && has_members {
            return Ok(());
        }
        Err(Failure::Refused(format!(
            "this change needs all nodes, and these are down or busy with a long command: {}; nothing was \
             changed; retry; `caskctl status` shows which nodes are down",
            if late.is_empty() { state.name_of(self.shared.node) } else { late.join(", ") }
        )))
    }

    /// Answers [`Request::Settle`].
    pub(crate) async fn settle(&self, since: Epoch) -> Answer {
        let settled = tokio::time::timeout(Duration::from_millis(SETTLE_MS_MAX), async {
            self.directory().settle(since).await;
            while self.has_open_pop().await {
                tokio::time::sleep(POPS_PAUSE).await;
            }
        });
        match settled.await.is_ok() && blocking(|| self.confirm(since)) {
            true => Answer::Count(since),
            false => self.shared.not_primary(),
        }
    }

    /// Returns whether an element of the paused or vacated database is popped, and may still return. The hold
    /// of a switch needs no search, which would delay all clients: it begins only after one, and no pop
    /// starts in between.
    async fn has_open_pop(&self) -> bool {
        let numbering = self.directory().present();
        let paused = numbering.paused().filter(|_| !numbering.is_held && !planted(Mutation::SwitchPastPop));
        let Some(stored) = paused.or(numbering.vacated).map(|number| numbering.databases.stored(number))
        else {
            return false;
        };
        let shared = Arc::clone(&self.shared);
        let search = move || {
            let state = shared.state();
            let is_here = |partition| state.partition(partition).is_some_and(|it| it.is_in_sync(shared.node));
            all_partitions().any(|partition| is_here(partition) && has_pop(&shared.engine, partition, stored))
        };
        self.shared.readers.run(search).await
    }

    /// Notes an epoch durably. Returns whether that has succeeded. Blocks.
    fn confirm(&self, since: Epoch) -> bool {
        let mut confirmed = self.confirmed.lock();
        if since > *confirmed {
            match self.shared.engine.write_metadata(CONFIRMED, since.to_string().as_bytes()) {
                Ok(()) => *confirmed = since,
                Err(error) => tracing::warn!(%error, "cannot confirm a change of the databases"),
            }
        }
        since <= *confirmed
    }
}

/// Returns whether a partition may have the receipt of an unconfirmed pop from this stored database. Blocks.
fn has_pop(engine: &Store, partition: Partition, stored: Database) -> bool {
    let is_open = |record: &Record| returns_to(record).is_some_and(|it| space_of(&it) == Space::Keys(stored));
    let may_be_open =
        |key: &[u8]| engine.read(key).map_or(true, |found| found.is_some_and(|it| is_open(&it)));
    let mut next = Some(0);
    while let Some(from) = next {
        // By name, because each hash may have an alarm in this space.
        let Ok(page) = engine.space_page_by_flags(partition, Space::Other, from, POPS_STEP, None) else {
            return true;
        };
        if page.keys.iter().any(|it| is_receipt(&it.key) && may_be_open(&it.key)) {
            return true;
        }
        next = page.next;
    }
    false
}

/// Returns the epoch that an earlier process has confirmed; the highest one if that cannot be read.
fn confirmed_in(engine: &Store) -> Epoch {
    match engine.read_metadata(CONFIRMED) {
        Ok(None) => 0,
        Ok(Some(text)) => String::from_utf8_lossy(&text).parse().unwrap_or(Epoch::MAX),
        Err(_) => Epoch::MAX,
    }
}
