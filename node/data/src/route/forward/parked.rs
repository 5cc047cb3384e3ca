//! Requests that wait at their primary for locked keys, and are tried again in the order of their arrival.
//! Commands come before requests for locks, which would hide their keys again.
//!
//! Retrying here keeps local clients from starving remote ones on a hot key. A request that has waited too
//! long returns to its entry node, which enforces the request's time-out. A command keeps its place.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use caskade_base::id::Partition;
use caskade_base::mutation::{Mutation, planted};
use caskade_kv::{Action, Operation, Outcome, TransactionId, TwoPhase};
use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio::time::Instant;

use crate::cells::execute::Executed;
use crate::cells::{Cells, Reply};
use crate::partition::DataBug;

/// Upper bound of the parked commands of one partition, and of its parked requests for locks.
const PARKED_MAX: usize = 256;
/// Longest stay of a request. A write whose time-out ends meanwhile has an unknown outcome, so this is less
/// than the time that its entry node waits for any answer.
const STAY_MAX: Duration = Duration::from_millis(50);
/// Longest stay of a lock, whose unknown outcome does no harm.
const LOCK_STAY_MAX: Duration = Duration::from_secs(1);
/// Longest time for which a command keeps its place while it is at its entry node.
const AWAY_MAX: Duration = Duration::from_millis(100);
/// Longest pause between two rounds: a lock that expires, or a pause of the writes that ends, wakes nobody.
const PAUSE_MS_MAX: u64 = 16;

pub(super) fn asks_for_locks(operation: &Operation) -> bool {
    matches!(&operation.action, Action::TwoPhase(_, message) if message.locks())
}

fn is_command(operation: &Operation) -> bool {
    !matches!(operation.action, Action::TwoPhase(..))
}

pub(super) fn is_unlock(operation: &Operation) -> bool {
    matches!(operation.action, Action::TwoPhase(_, TwoPhase::Finish { committed: false }))
}

struct Request {
    operation: Operation,
    reply: Reply,
    until: Instant,
    executed: oneshot::Sender<Executed>,
}

/// The keys of the commands whose stay has ended, and which will probably return.
#[derive(Default)]
struct Away {
    /// The end of each key's place.
    places: Mutex<BTreeMap<Bytes, Instant>>,
    /// Whether there are any, which every forwarded request asks.
    has_any: AtomicBool,
}

impl Away {
    fn change(&self, change: impl FnOnce(&mut BTreeMap<Bytes, Instant>)) {
        let mut places = self.places.lock();
        let now = Instant::now();
        places.retain(|_, until| now < *until);
        change(&mut places);
        self.has_any.store(!places.is_empty(), Ordering::Relaxed);
    }

    fn note_leaving(&self, key: &Bytes) {
        self.change(|places| {
            if places.len() < PARKED_MAX {
                places.insert(key.clone(), Instant::now() + AWAY_MAX);
            }
        });
    }

    /// Ends the place of a key. Returns whether it had one.
    #[inline]
    fn note_return(&self, key: &Bytes) -> bool {
        let mut had_place = false;
        if self.has_any.load(Ordering::Relaxed) {
            self.change(|places| had_place = places.remove(key).is_some());
        }
        had_place
    }

    /// Returns whether an operation waits for its turn at such a key. Other requests for locks pass, because
    /// their transaction may be the one for which the command waits.
    fn precedes(&self, operation: &Operation) -> bool {
        let Action::TwoPhase(
            _,
            TwoPhase::Acquire { keys, waits: true, .. } | TwoPhase::Hide { keys, waits: true, .. },
        ) = &operation.action
        else {
            return false;
        };
        let places = self.places.lock();
        keys.iter().filter_map(|key| places.get(key)).any(|until| Instant::now() < *until)
    }
}

/// The parked requests by partition. A partition has an entry while a task serves it.
pub(super) struct Parked {
    cells: Arc<Cells>,
    requests: Mutex<BTreeMap<Partition, Vec<Request>>>,
    away: Away,
}

impl Parked {
    pub(super) fn new(cells: &Arc<Cells>) -> Arc<Self> {
        Arc::new(Self { cells: Arc::clone(cells), requests: Mutex::default(), away: Away::default() })
    }

    /// Executes a new operation. A request for locks counts as locked out while others are parked before it.
    #[inline]
    pub(super) fn execute_in_turn(
        &self,
        partition: Partition,
        operation: &Operation,
        reply: Reply,
    ) -> Executed {
        if let Action::TwoPhase(id, TwoPhase::Finish { committed: false }) = operation.action
            && !DataBug::AbandonedLockStays.is_planted()
        {
            self.withdraw(partition, id);
        }
        if asks_for_locks(operation)
            && self.requests.lock().contains_key(&partition)
            && !planted(Mutation::LocksOvertake)
        {
            return Executed::Locked(reply);
        }
        let executed = self.cells.execute_once(partition, operation, reply);
        if is_command(operation) && self.away.note_return(&operation.key) {
            self.cells.cell(partition).unlocked.notify_waiters();
        }
        executed
    }

    /// Executes an operation that has found its keys locked, once they are free or its stay has ended.
    pub(super) fn execute(
        self: &Arc<Self>,
        partition: Partition,
        operation: Operation,
        reply: Reply,
    ) -> impl Future<Output = Executed> + use<> {
        let is_lock = asks_for_locks(&operation);
        let until = Instant::now() + if is_lock { LOCK_STAY_MAX } else { STAY_MAX };
        let ((executed, result), mut all) = (oneshot::channel(), self.requests.lock());
        let requests = all.entry(partition).or_insert_with(|| {
            self.cells.shared.host.spawn(Arc::clone(self).serve(partition));
            Vec::new()
        });
        // Each kind has its own places, so that neither can keep the other out.
        if requests.len() < PARKED_MAX
            || requests.iter().filter(|it| asks_for_locks(&it.operation) == is_lock).count() < PARKED_MAX
        {
            requests.push(Request { operation, reply, until, executed });
            if is_lock {
                self.cells.cell(partition).unlocked.notify_waiters();
            }
        } else {
            drop(executed.send(Executed::Locked(reply)));
        }
        // Without a result the node stops, and has dropped the reply.
        async move { result.await.unwrap_or(Executed::Ordered) }
    }

    /// Drops the requests for locks of a transaction that its entry node has given up. Nobody would end such
    /// a lock. The next request would time out behind it and be granted in turn, while clients retry.
    fn withdraw(&self, partition: Partition, id: TransactionId) {
        let is_its_lock = |request: &mut Request| match request.operation.action {
            Action::TwoPhase(of, ref message) => of == id && message.locks(),
            _ => false,
        };
        if let Some(requests) = self.requests.lock().get_mut(&partition) {
            for Request { reply, executed, .. } in requests.extract_if(.., is_its_lock) {
                drop(executed.send(Executed::Done(Ok(Outcome::Unmet), reply)));
            }
        }
    }

    async fn serve(self: Arc<Self>, partition: Partition) {
        let (cell, mut pause_ms) = (self.cells.cell(partition), 2);
        loop {
            let (published, unlocked) = (cell.published.notified(), cell.unlocked.notified());
            let mut taken = self.requests.lock().get_mut(&partition).map(std::mem::take).unwrap_or_default();
            taken.sort_by_key(|it| asks_for_locks(&it.operation) != planted(Mutation::LocksOvertake));
            let left: Vec<Request> =
                taken.into_iter().filter_map(|it| self.try_again(partition, it)).collect();
            {
                let mut all = self.requests.lock();
                let requests = all.entry(partition).or_default();
                requests.splice(..0, left);
                if requests.is_empty() {
                    all.remove(&partition);
                    return;
                }
            }
            tokio::select! {
                biased;
                () = unlocked => {}
                () = published => {}
                () = tokio::time::sleep(Duration::from_millis(pause_ms)) => {}
            }
            pause_ms = (2 * pause_ms).min(PAUSE_MS_MAX);
        }
    }

    /// Returns the request if it has to stay.
    fn try_again(&self, partition: Partition, request: Request) -> Option<Request> {
        let is_behind = self.away.precedes(&request.operation) && !planted(Mutation::LocksOvertake);
        if is_behind && Instant::now() < request.until {
            return Some(request);
        }
        let Request { operation, reply, until, executed } = request;
        match self.cells.execute_once(partition, &operation, reply) {
            Executed::Locked(reply) if Instant::now() < until => {
                Some(Request { operation, reply, until, executed })
            }
            result => {
                if matches!(result, Executed::Locked(_)) && is_command(&operation) {
                    self.away.note_leaving(&operation.key);
                }
                drop(executed.send(result));
                None
            }
        }
    }
}
