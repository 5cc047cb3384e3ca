//! The blocked clients of this node: their lines, and the delivery of what they pop.
//!
//! A task reports each line to its key's primary, again after each turn, failure and pause. So a waiting
//! client costs nothing, and a line one message a second. Invariant (rule R21): the elements of a pop return
//! to their key unless its [`Delivery`] is confirmed. A confirmation is repeated until a primary has it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use caskade_base::exchange::{AnswerSender, Ticket};
use caskade_base::mutation::{Mutation, planted};
use caskade_cluster::net::{Class, wire};
use caskade_engine::slots::partition_of;
use caskade_kv::{Action, Answer, Failure, Once, Operation, Outcome, Purpose, Wait, Wanted};
use futures::FutureExt as _;
use parking_lot::Mutex;
use tokio::sync::{Notify, mpsc, oneshot, watch};
use tokio::time::Instant;

use super::commit::committer::Committer;
use super::driver::Driver;
use super::forward::lanes::Lane;
use super::forward::once::InLane;
use super::forward::router::Router;
use super::forward::runs::Receiver;
use crate::cells::Reply;
use crate::message::{self, MESSAGE_BYTES_MAX, Request};
use crate::partition::{RENEWAL_MS, popped};

/// Pause after a report or a confirmation that reached no serving primary.
const FAILURE_PAUSE: Duration = Duration::from_millis(100);
/// Longest time for which the confirmation of a delivery is repeated. Then the elements return to their key.
const CONFIRMING_MAX: Duration = Duration::from_secs(3_600);
/// Upper bound of the lanes that a pop tries. Then it fails with `TRYAGAIN`.
const PASSED_LANES_MAX: usize = 256;

/// A key, and what the clients of its line want.
type Name = (Bytes, Wanted);
/// The place of a client in its lines: the cluster time at which it began to wait, and its number.
type Place = (u64, u64);

/// The clients of one line.
struct Line {
    clients: BTreeMap<Place, mpsc::Sender<Turn>>,
    /// Notified when another client is the oldest.
    changed: Arc<Notify>,
    /// Whether its first report has left.
    is_reported: watch::Receiver<bool>,
}

struct Lines {
    router: Arc<Router>,
    by_name: Mutex<BTreeMap<Name, Line>>,
    /// Number of the clients so far.
    clients: AtomicU64,
}

/// The part of a node that serves blocked clients.
pub struct Blocking {
    lines: Arc<Lines>,
    committer: Arc<Committer>,
}

/// A client in the lines of its keys. It leaves them when this is dropped.
pub struct Waiter {
    lines: Arc<Lines>,
    names: Vec<Name>,
    place: Place,
    turns: mpsc::Receiver<Turn>,
}

/// A client's turn to try its command. Unless it finds nothing, it must leave its lines.
pub struct Turn(Option<oneshot::Sender<()>>);

/// Popped elements on their way to a client. They return to their key when this is dropped.
pub struct Delivery {
    router: Arc<Router>,
    /// The request that ends the receipt, and the lane that stays taken until then.
    settling: Option<(Once, Lane)>,
}

impl Blocking {
    /// Waits until the primaries know the fate of all popped elements, at most for the request time-out.
    pub(crate) async fn await_deliveries(&self) {
        let router = &self.lines.router;
        let deadline = router.forwards.deadline();
        while router.receipts.has_open_pops() && router.shared.lease.is_held() && Instant::now() < deadline {
            tokio::time::sleep(FAILURE_PAUSE / 10).await;
        }
    }

    pub(crate) fn new(committer: &Arc<Committer>) -> Self {
        let (by_name, clients) = Default::default();
        Self {
            lines: Arc::new(Lines { router: Arc::clone(&committer.router), by_name, clients }),
            committer: Arc::clone(committer),
        }
    }

    /// Puts a client into the lines of these keys. `since_ms`: cluster time at which it began to wait.
    pub async fn wait_for(&self, mut keys: Vec<Bytes>, wanted: &Wanted, since_ms: u64) -> Waiter {
        keys.sort_unstable();
        keys.dedup();
        let (sender, turns) = mpsc::channel(keys.len().max(1));
        if *wanted == Wanted::Entries {
            // The other readers may have been woken since this one has looked.
            drop(sender.try_send(Turn(None)));
        }
        let names = keys.into_iter().map(|key| (key, wanted.clone())).collect();
        let place = (since_ms, self.lines.clients.fetch_add(1, Ordering::Relaxed));
        let waiter = Waiter { lines: Arc::clone(&self.lines), names, place, turns };
        let reports: Vec<_> = waiter.names.iter().map(|name| self.lines.join(name, place, &sender)).collect();
        for mut is_reported in reports {
            drop(is_reported.wait_for(|is_reported| *is_reported).await);
        }
        waiter
    }

    /// Executes a blocking pop from the partition of its key, as one try. It may watch any keys. `undo`: the
    /// command that adds its elements again.
    pub async fn pop(&self, operation: Operation, undo: Bytes) -> (Answer, Option<Delivery>) {
        // A lane whose last pop could not be settled takes no request until its elements have returned.
        let (router, mut passed) = (&self.lines.router, Vec::new());
        if planted(Mutation::PopWithoutReceipt) {
            return (router.submit(operation).wait().await, None);
        }
        if let Err(failure) = router.shared.await_time().await {
            return (Err(failure), None);
        }
        while passed.len() < PASSED_LANES_MAX {
            let mut operation = operation.clone();
            let (Some(lane), Action::Once(once)) =
                (router.receipts.add_receipt(&mut operation, Some(undo.clone())), &operation.action)
            else {
                return (router.submit(operation).wait().await, None);
            };
            let purpose = if planted(Mutation::ConfirmEarly) { Purpose::Confirm } else { Purpose::Return };
            let returning = Once { key: once.key.clone(), purpose, ..**once };
            let mut delivery = Delivery { router: Arc::clone(router), settling: Some((returning, lane)) };
            let is_apart = |key: &Bytes| partition_of(key) != partition_of(&once.key);
            let spans_partitions = once.transaction().is_some_and(|it| it.keys().any(is_apart));
            let answer = match spans_partitions {
                true => self.pop_under_locks(once).await,
                false => router.send_to_primary(operation).wait().await,
            };
            match &answer {
                Ok(outcome) if popped(outcome).is_some() => return (answer, Some(delivery)),
                // Whatever it has taken returns.
                Err(Failure::Unknown(_)) => return (answer, None),
                Ok(Outcome::Unmet) => passed.push(delivery.settling.take()),
                _ => {
                    delivery.settling = None;
                    return (answer, None);
                }
            }
        }
        (Err(Failure::Refused("too many earlier pops are not settled; nothing was done; retry".into())), None)
    }

    async fn pop_under_locks(&self, receipt: &Once) -> Answer {
        let driver = Driver::of(&self.committer);
        match driver.pop(Box::new(receipt.clone())).await {
            Err(doubt @ Failure::Unknown(_)) => match driver.stored_outcome(receipt).await {
                Ok(Some(outcome)) => Ok(outcome),
                _ => Err(doubt),
            },
            answer => answer,
        }
    }

    /// Returns whether a client has its turn on any key of which this node is the primary.
    #[inline]
    pub fn has_turns(&self) -> bool {
        self.lines.router.cells.has_turns()
    }

    /// Returns whether a client has its turn on this key, and this node is its primary.
    pub fn has_turn(&self, key: &[u8]) -> bool {
        self.lines.router.cells.has_turn(key)
    }

    /// Waits until these clients are served, or a few of them.
    pub async fn after_turns(&self) {
        self.lines.router.cells.after_turns().await;
    }
}

impl Lines {
    fn join(
        self: &Arc<Self>,
        name: &Name,
        place: Place,
        turns: &mpsc::Sender<Turn>,
    ) -> watch::Receiver<bool> {
        let mut by_name = self.by_name.lock();
        let line = by_name.entry(name.clone()).or_insert_with(|| {
            let (changed, (reported, is_reported)) = (Arc::new(Notify::new()), watch::channel(false));
            self.router.shared.host.spawn(Arc::clone(self).serve(
                name.clone(),
                Arc::clone(&changed),
                reported,
            ));
            Line { clients: BTreeMap::new(), changed, is_reported }
        });
        line.clients.insert(place, turns.clone());
        line.is_reported.clone()
    }

    /// Reports a line and gives its turns, until it has no client.
    async fn serve(self: Arc<Self>, name: Name, changed: Arc<Notify>, reported: watch::Sender<bool>) {
        let mut seen = None;
        loop {
            changed.notified().now_or_never();
            let since_ms =
                self.by_name.lock().get(&name).and_then(|line| Some(line.clients.keys().next()?.0));
            let answer = self.report(Wait { key: name.0.clone(), wanted: name.1.clone(), seen, since_ms });
            reported.send_replace(true);
            if since_ms.is_none() {
                // After the report: that of a new line of this name must not overtake it.
                let mut by_name = self.by_name.lock();
                if by_name.get(&name).is_none_or(|line| line.clients.is_empty()) {
                    by_name.remove(&name);
                    return;
                }
                continue;
            }
            let turn = async {
                match answer.wait().await {
                    Ok(Outcome::Integer(version)) => return Some(version.cast_unsigned()),
                    Err(_) if !planted(Mutation::ReportLineOnce) => tokio::time::sleep(FAILURE_PAUSE).await,
                    _ => std::future::pending().await,
                }
                None
            };
            let renewal = tokio::time::sleep(Duration::from_millis(RENEWAL_MS));
            let version = tokio::select! {
                biased;
                version = turn => version,
                () = changed.notified() => None,
                () = renewal, if !planted(Mutation::ReportLineOnce) => None,
            };
            if version.is_some() && self.finds_nothing(&name).await {
                seen = version;
            }
        }
    }

    /// Sends a report. Its answer is a turn, or the end of the report.
    fn report(&self, wait: Wait) -> Ticket {
        let (shared, (sender, answer)) = (&self.router.shared, AnswerSender::new());
        let primary = shared.view.load().primaries[usize::from(partition_of(&wait.key))];
        match primary {
            Some(node) if node == shared.node => {
                self.router.cells.report_line(node, wait, Reply::Local(sender))
            }
            Some(node) => {
                let body = wire::encode(&Request::Wait(wait)).into();
                shared.peers.call_with(node, Class::Requests, body, move |answer| {
                    let decoded =
                        answer.map(|body| wire::decode::<message::Answer, MESSAGE_BYTES_MAX>(&body));
                    if let Ok(Ok(message::Answer::Outcome(outcome))) = decoded {
                        sender.send(Ok(outcome));
                    }
                });
            }
            None => drop(sender),
        }
        Ticket::Waiting { answer, ordered: false }
    }

    /// Gives the turn to the oldest client, or to all readers. Returns whether the key has nothing for the
    /// line.
    async fn finds_nothing(&self, name: &Name) -> bool {
        let (nothing, found_nothing) = oneshot::channel();
        {
            let by_name = self.by_name.lock();
            let Some(line) = by_name.get(name) else { return false };
            if name.1 == Wanted::Entries {
                // A reader whose channel is full looks at all its keys anyway.
                line.clients.values().for_each(|client| drop(client.try_send(Turn(None))));
                return true;
            }
            let Some(oldest) = line.clients.values().next() else { return false };
            drop(oldest.try_send(Turn(Some(nothing))));
        }
        found_nothing.await.is_ok()
    }
}

impl Waiter {
    /// Waits for a turn. Cancel safe.
    pub async fn turn(&mut self) -> Turn {
        match self.turns.recv().await {
            Some(turn) => turn,
            None => std::future::pending().await,
        }
    }
}

impl Drop for Waiter {
    fn drop(&mut self) {
        let mut by_name = self.lines.by_name.lock();
        for name in &self.names {
            let Some(line) = by_name.get_mut(name) else { continue };
            if line.clients.keys().next() == Some(&self.place) {
                line.changed.notify_one();
            }
            line.clients.remove(&self.place);
        }
    }
}

impl Turn {
    /// Ends the turn of a client that has found nothing, and waits on.
    pub fn found_nothing(self) {
        if let Some(line) = self.0 {
            let _ = line.send(());
        }
    }
}

impl Delivery {
    /// Notes that the client has the elements.
    pub fn confirm(mut self) {
        self.settling.iter_mut().for_each(|(once, _)| once.purpose = Purpose::Confirm);
    }
}

impl Drop for Delivery {
    fn drop(&mut self) {
        let Some((once, lane)) = self.settling.take() else { return };
        let is_delivered = once.purpose == Purpose::Confirm;
        let operation = Operation { key: once.key.clone(), action: Action::Once(Box::new(once)) };
        if is_delivered {
            return self.send_confirmation(operation, lane);
        }
        // If this fails, the elements return when the receipt expires.
        let in_lane = InLane { receiver: Receiver::Nobody, lane, is_step: false };
        self.router.send_on(operation, Receiver::InLane(Box::new(in_lane)));
    }
}

impl Delivery {
    /// Sends a confirmation until a primary has it. No time-out or refusal of a single request ends that,
    /// because the elements would return although a client has them.
    fn send_confirmation(&self, confirmation: Operation, lane: Lane) {
        let router = Arc::clone(&self.router);
        let end = Instant::now() + CONFIRMING_MAX;
        let mut ticket = router.send_to_primary(confirmation.clone());
        self.router.shared.host.spawn(async move {
            while ticket.wait().await.is_err() && Instant::now() < end && router.shared.no_member().is_none()
            {
                tokio::time::sleep(FAILURE_PAUSE).await;
                ticket = router.send_to_primary(confirmation.clone());
            }
            drop(lane);
        });
    }
}
