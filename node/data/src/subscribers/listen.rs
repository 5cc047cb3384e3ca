//! Listening to the changes of keys at their primaries, for the clients of this node that cache values.
//!
//! This node keeps [`CALLS`] unanswered calls at every other node that is up. A lost call means that changes
//! may have been missed: all cached values are then invalid, and nothing is cached until the node listens
//! everywhere again.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use caskade_base::id::{Incarnation, NodeId, Partition, Term};
use caskade_base::tracking::Invalidation;
use caskade_cluster::net::{CallError, Class, wire};
use caskade_cluster::state::ClusterState;
use caskade_engine::replicated::Appended;
use caskade_engine::slots::{all_partitions, partition_of};
use caskade_engine::spaces::is_internal;
use parking_lot::Mutex;

use crate::message::{Answer, MESSAGE_BYTES_MAX, Request};
use crate::shared::Shared;

/// Calls that wait for changes at one node: as many changes can be reported within one round trip. Beyond it,
/// all keys are invalidated.
const CALLS: usize = 256;
/// Pause before this node listens again at a node that lost a call.
const PAUSE: Duration = Duration::from_millis(200);

/// Series of calls to one node.
struct Session {
    number: u64,
    prefixes: Arc<BTreeSet<Bytes>>,
}

#[derive(Default)]
struct Sessions {
    open: BTreeMap<NodeId, Session>,
    newest: u64,
    /// Whether the node is taking on a newly committed state.
    changing: bool,
}

/// The calls that wait for changes at other nodes.
pub(crate) struct Listener {
    shared: Arc<Shared>,
    sessions: Mutex<Sessions>,
    /// Held while calls of new sessions are sent: a session counts for others only after that.
    opening: Mutex<()>,
}

impl Listener {
    /// Creates the listener of a node without clients.
    pub(crate) fn new(shared: &Arc<Shared>) -> Arc<Self> {
        Arc::new(Self { shared: Arc::clone(shared), sessions: Mutex::default(), opening: Mutex::default() })
    }

    /// Listens at all nodes that are up, if a client of this node caches values. Call it after such a client
    /// or its prefixes were added.
    pub(crate) fn listen(self: &Arc<Self>) {
        if self.shared.tracking.is_idle() {
            return;
        }
        let _opening = self.opening.lock();
        let prefixes = Arc::new(self.shared.tracking.prefixes());
        let others = self.shared.others_up();
        let begun: Vec<(NodeId, u64)> = {
            let mut sessions = self.sessions.lock();
            sessions.open.retain(|node, _| others.contains(node));
            let wants = |node: &&NodeId| sessions.open.get(node).is_none_or(|open| open.prefixes != prefixes);
            let due: Vec<NodeId> = others.iter().filter(wants).copied().collect();
            let begin = |node| {
                sessions.newest += 1;
                let session = Session { number: sessions.newest, prefixes: Arc::clone(&prefixes) };
                sessions.open.insert(node, session);
                (node, sessions.newest)
            };
            due.into_iter().map(begin).collect()
        };
        for (node, session) in begun {
            // Calls arrive in their order, and the loss of one ends its session.
            self.call(node, session, prefixes.iter().cloned().collect());
            (1..CALLS).for_each(|_| self.call(node, session, Vec::new()));
        }
        let sessions = self.sessions.lock();
        if !sessions.changing && others.iter().all(|node| sessions.open.contains_key(node)) {
            // Reads that are remembered from now on reach the nodes after the calls.
            self.shared.tracking.resume();
        }
    }

    fn call(self: &Arc<Self>, node: NodeId, session: u64, prefixes: Vec<Bytes>) {
        let (listener, request) = (Arc::clone(self), Request::Listen { session, prefixes });
        self.shared.peers.call_with(node, Class::Requests, wire::encode(&request).into(), move |answer| {
            listener.on_answer(node, session, answer);
        });
    }

    fn on_answer(self: &Arc<Self>, node: NodeId, session: u64, answer: Result<Bytes, CallError>) {
        let is_open =
            |sessions: &Sessions| sessions.open.get(&node).is_some_and(|open| open.number == session);
        let answer = answer.ok().and_then(|body| wire::decode::<Answer, MESSAGE_BYTES_MAX>(&body).ok());
        if let Some(Answer::Invalidated(invalid)) = answer {
            if is_open(&self.sessions.lock()) && !self.shared.tracking.is_idle() {
                // First: a read that is remembered after the invalidation must reach the node after the call.
                self.call(node, session, Vec::new());
            } else {
                self.close(node, session);
            }
            return self.shared.tracking.invalidate(&invalid);
        }
        if !self.close(node, session) {
            return;
        }
        let listener = Arc::clone(self);
        self.shared.host.spawn(async move {
            tokio::time::sleep(PAUSE).await;
            listener.listen();
        });
    }

    /// Ends a session, and with it all caching until the node listens again. Returns whether it was open.
    fn close(&self, node: NodeId, session: u64) -> bool {
        let mut sessions = self.sessions.lock();
        let is_open = sessions.open.get(&node).is_some_and(|open| open.number == session);
        if is_open {
            sessions.open.remove(&node);
            self.shared.tracking.lose();
        }
        is_open
    }

    /// Notes that a client of this node reads these keys next: their primaries report the next change.
    pub(crate) fn note_reads(&self, keys: &[Bytes]) {
        let mut by_node: BTreeMap<NodeId, Vec<Bytes>> = BTreeMap::new();
        {
            let view = self.shared.view.load();
            for key in keys {
                let primary = view.primaries.get(usize::from(partition_of(key))).copied().flatten();
                let other = primary.filter(|node| *node != self.shared.node);
                other.into_iter().for_each(|node| by_node.entry(node).or_default().push(key.clone()));
            }
        }
        for (node, keys) in by_node {
            let body = wire::encode(&Request::NoteReads { keys }).into();
            // If it is lost, so are the calls of the session.
            self.shared.peers.call_with(node, Class::Requests, body, |_| ());
        }
    }

    /// Prepares for a newly committed state: keys whose primary it changes are invalidated before any client
    /// can read from the next one. [`Listener::end_change`] lets clients cache again.
    pub(crate) fn begin_change(&self, state: &ClusterState, incarnation: Incarnation) {
        self.shared.end_subscribers_of_failed(state);
        let mut sessions = self.sessions.lock();
        // Above the numbers of earlier processes of this node.
        sessions.newest = sessions.newest.max(incarnation << 32);
        sessions.changing = true;
        self.shared.tracking.suspend();
        if self.shared.tracking.is_idle() {
            return;
        }
        let former = self.shared.state();
        let is_changed =
            |partition: &Partition| primary_of(&former, *partition) != primary_of(state, *partition);
        let changed: Vec<Partition> = all_partitions().filter(is_changed).collect();
        if !changed.is_empty() {
            self.shared.tracking.invalidate(&Invalidation::Partitions(changed));
        }
    }

    /// Ends what [`Listener::begin_change`] began.
    pub(crate) fn end_change(self: &Arc<Self>) {
        self.sessions.lock().changing = false;
        self.listen();
    }
}

impl Shared {
    /// Reports changed keys to the clients that have cached them, on this node and others. Call it before any
    /// client can read the new values.
    pub(crate) fn report_change(&self, partition: Partition, appended: &Appended) {
        if self.tracking.is_idle() && self.listeners.is_idle() {
            return;
        }
        let keys: Vec<Bytes> = appended.keys().filter(|key| !is_internal(key)).cloned().collect();
        self.listeners.report(partition, &keys);
        self.tracking.invalidate(&Invalidation::Keys(keys));
    }
}

/// Returns the live primary of a partition and its term.
fn primary_of(state: &ClusterState, partition: Partition) -> Option<(NodeId, Term)> {
    let term = state.partition(partition)?.term;
    Some((state.primary(partition).filter(|node| state.is_up(*node))?, term))
}
