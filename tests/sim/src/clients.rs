//! The clients: they read, write, delete and count a few keys through any node, and record the replies. Some
//! keys expire; some are written in pairs: by one write at their primary, or, if their partitions differ, by
//! a transaction through any node.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use caskade_base::exchange::{self, Ticket};
use caskade_data::Workspace;
use caskade_engine::slots::{Partition, partition_of};
use caskade_engine::spaces::client_key;
use caskade_kv::{
    Action, Answer, Comparison, Condition, Deadline, ExpireCondition, ExpiryPolicy, Failure, Operation,
    Outcome, Step, Transaction,
};
use caskade_node::runtime::Node;
use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use tokio::sync::oneshot;
use tokio::time::Instant;

use crate::history::{Ask, Event, History, Reply, Side, When};
use crate::together;
use crate::world::World;

/// Numbers of keys that hold values, of further keys that are seldom written, so that their records become
/// old, and of keys that hold sums.
const REGISTERS: u64 = 10;
const COLD: u64 = 30;
const COUNTERS: u64 = 3;
/// Numbers of keys that expire, and of pairs of keys that are written together.
const EXPIRING: u64 = 5;
const PAIRS: u64 = 2;
/// Maximum number of requests that a client sends without waiting for a reply.
const PIPELINE_MAX: usize = 6;
const PAIR: &str = "pair";
/// Marks a pair whose keys have different hash tags.
const FAR: &str = "far-pair";
/// Number of partitions that hold the keys: several, so that writes of one partition can fail while those of
/// another one succeed.
const PARTITIONS: u64 = 6;
/// Keys that are written at the end, each of a partition of its own.
const FINAL_KEYS: u64 = 24;
/// Time-outs of a client for a read, and for a write, in milliseconds; drawn for each operation. Short ones
/// matter, because a client that waits for a cut-off node sends nothing to the others. The longest one
/// exceeds the time that a request may take.
const READ_PATIENCE_MS: [u64; 4] = [60, 300, 1_000, 15_000];
const WRITE_PATIENCE_MS: [u64; 4] = [1_000, 2_500, 15_000, 15_000];

/// For keys whose expiry a client watches: the longest lifetime, the time before the expiry at which the
/// reads begin, and their number.
const FOLLOWED_MS_MAX: u64 = 1_000;
const FOLLOWED_EARLY_MS: u64 = 150;
const FOLLOWED_READS: usize = 12;
const FOLLOW_PATIENCE: Duration = Duration::from_millis(3_000);

/// State that the clients of one simulation share.
pub struct Clients {
    world: Arc<Mutex<World>>,
    began: Instant,
    history: Mutex<History>,
    stopped: AtomicBool,
    values: AtomicU64,
    pipelines: AtomicU64,
    stamp: AtomicU64,
    /// Operations in flight.
    open: AtomicU64,
    acknowledged: AtomicU64,
    /// Whether pairs are written.
    pairs: bool,
}

impl Clients {
    /// Creates the state without clients. With takeovers there are no pairs, since a merge by value orders
    /// each record by itself.
    pub fn new(world: Arc<Mutex<World>>, pairs: bool) -> Arc<Self> {
        let began = world.lock().began;
        Arc::new(Self {
            world,
            began,
            history: Mutex::default(),
            stopped: AtomicBool::new(false),
            values: AtomicU64::new(0),
            pipelines: AtomicU64::new(0),
            stamp: AtomicU64::new(0),
            open: AtomicU64::new(0),
            acknowledged: AtomicU64::new(0),
            pairs,
        })
    }

    /// Starts this number of clients.
    pub fn start(self: &Arc<Self>, seed: u64, count: u64) {
        for client in 0..count {
            tokio::spawn(Arc::clone(self).work(StdRng::seed_from_u64(seed ^ (client + 1))));
        }
    }

    /// Stops the clients; waits until their operations have ended.
    pub async fn stop(&self) {
        self.stopped.store(true, Ordering::SeqCst);
        while self.open.load(Ordering::SeqCst) > 0 {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    }

    /// Returns the history so far.
    pub fn history(&self) -> History {
        self.history.lock().clone()
    }

    /// Returns the number of acknowledged writes.
    pub fn acknowledged(&self) -> u64 {
        self.acknowledged.load(Ordering::SeqCst)
    }

    async fn work(self: Arc<Self>, mut rng: StdRng) {
        loop {
            tokio::time::sleep(Duration::from_millis(rng.random_range(1..60))).await;
            if self.stopped.load(Ordering::SeqCst) {
                return;
            }
            let (key, ask) = self.choose(&mut rng);
            let node = {
                let running = self.world.lock().running();
                running.choose(&mut rng).copied()
            };
            let Some(node) = node else { continue };
            match rng.random_range(0..16) {
                0 | 1 => self.write_in_pipeline(&mut rng, node).await,
                2 => self.read_in_pipeline(&mut rng, node).await,
                _ => {
                    let ask = if self.world.lock().leaves_alone(node, &key) { Ask::Read } else { ask };
                    let patience = if ask == Ask::Read { READ_PATIENCE_MS } else { WRITE_PATIENCE_MS };
                    let patience = patience.choose(&mut rng).copied().unwrap_or_default();
                    let reply =
                        self.ask(node, key.clone(), ask.clone(), Duration::from_millis(patience)).await;
                    self.follow_up(&mut rng, key, &ask, &reply).await;
                }
            }
        }
    }

    /// Reads at once what later operations could hide: both keys of a pair whose write has an unknown
    /// outcome, and a key that is about to expire, repeatedly and through different nodes.
    async fn follow_up(&self, rng: &mut StdRng, key: Bytes, ask: &Ask, reply: &Reply) {
        match (ask, reply) {
            (Ask::SetBoth(_), Reply::Unknown) => {
                self.read_anywhere(rng, key.clone(), Ask::Read).await;
                self.read_anywhere(rng, key, Ask::ReadOther).await;
            }
            // As clients release and prolong locks that they know to hold.
            (Ask::Read, Reply::Value(Some(value)))
                if self.pairs && contains(&key, "key") && rng.random_ratio(1, 4) =>
            {
                // A copy, as through a socket. The buffer counts in the pool of the node that has read it,
                // and a task of a killed node is never dropped.
                let value = Bytes::copy_from_slice(value);
                let ask = if rng.random() { Ask::DeleteIf(value) } else { Ask::SetIf(value, self.value(1)) };
                self.read_anywhere(rng, key, ask).await;
            }
            (Ask::SetFor(_, length_ms, _), Reply::Set(true)) if *length_ms < FOLLOWED_MS_MAX => {
                let early_ms = rng.random_range(0..FOLLOWED_EARLY_MS);
                tokio::time::sleep(Duration::from_millis(length_ms.saturating_sub(early_ms))).await;
                for _ in 0..FOLLOWED_READS {
                    self.read_anywhere(rng, key.clone(), Ask::Read).await;
                    tokio::time::sleep(Duration::from_millis(rng.random_range(1..20))).await;
                }
            }
            _ => {}
        }
    }

    async fn read_anywhere(&self, rng: &mut StdRng, key: Bytes, ask: Ask) {
        let running = self.world.lock().running();
        if let (false, Some(node)) = (self.stopped.load(Ordering::SeqCst), running.choose(rng)) {
            self.ask(*node, key, ask, FOLLOW_PATIENCE).await;
        }
    }

    /// Sends several writes of one key to a node without waiting for the replies.
    async fn write_in_pipeline(&self, rng: &mut StdRng, node: usize) {
        let key = key("key", if rng.random() { 0 } else { rng.random_range(0..REGISTERS) });
        if self.world.lock().leaves_alone(node, &key) {
            return;
        }
        let ask = |rng: &mut StdRng| match rng.random_range(0..8) {
            0 => Ask::Delete,
            1 => Ask::Set(self.value(1), When::Absent),
            _ => Ask::Set(self.value(1), When::Always),
        };
        let asks = (0..rng.random_range(2..=PIPELINE_MAX)).map(|_| (key.clone(), ask(rng))).collect();
        let patience = WRITE_PATIENCE_MS.choose(rng).copied().unwrap_or_default();
        self.ask_in_order(node, asks, Duration::from_millis(patience)).await;
    }

    /// Sends reads of several keys to a node at once, which forwards them together.
    async fn read_in_pipeline(&self, rng: &mut StdRng, node: usize) {
        let asks = (0..rng.random_range(2..=PIPELINE_MAX)).map(|_| (self.choose(rng).0, Ask::Read)).collect();
        let patience = READ_PATIENCE_MS.choose(rng).copied().unwrap_or_default();
        self.ask_in_order(node, asks, Duration::from_millis(patience)).await;
    }

    fn choose(&self, rng: &mut StdRng) -> (Bytes, Ask) {
        // Half of all operations concern one key of each kind.
        let number = |rng: &mut StdRng, of| if rng.random() { 0 } else { rng.random_range(0..of) };
        match rng.random_range(0..16) {
            0..3 => return self.choose_expiring(rng),
            3 | 4 if self.pairs => {
                let kind = if rng.random() { PAIR } else { FAR };
                let key = key(kind, rng.random_range(0..PAIRS));
                let ask = match rng.random_range(0..5) {
                    0 | 1 => Ask::Read,
                    2 => Ask::ReadOther,
                    _ => Ask::SetBoth(self.value(1)),
                };
                return (key, ask);
            }
            _ => {}
        }
        if rng.random_ratio(1, 4) {
            let key = key("sum", number(rng, COUNTERS));
            let ask = match rng.random_range(0..10) {
                0..3 => Ask::Read,
                3 => Ask::Delete,
                4..6 if self.pairs => Ask::AddByScript(rng.random_range(1..5)),
                _ => Ask::Add(rng.random_range(1..5)),
            };
            return (key, ask);
        }
        // Further keys are written seldom and deleted often, so that some stay deleted.
        let (number, asks) = match rng.random_range(0..5) {
            0 => (REGISTERS + rng.random_range(0..COLD), 24),
            _ => (number(rng, REGISTERS), 20),
        };
        let key = key("key", number);
        // Some values are long, so that data files are sealed and merged.
        let pad = if rng.random_ratio(1, 8) { 4096 } else { 1 };
        let value = || self.value(pad);
        let ask = match rng.random_range(0..asks) {
            0..7 => Ask::Read,
            7..14 => Ask::Set(value(), When::Always),
            14..16 => Ask::Set(value(), When::Absent),
            16 => Ask::Set(value(), When::Present),
            _ => Ask::Delete,
        };
        (key, ask)
    }

    fn choose_expiring(&self, rng: &mut StdRng) -> (Bytes, Ask) {
        let key = key("ttl", rng.random_range(0..EXPIRING));
        let length_ms = rng.random_range(20..3_000);
        // Set some of them only if the key is absent, as a client takes a lock.
        let when = if rng.random_ratio(1, 3) { When::Absent } else { When::Always };
        let ask = match rng.random_range(0..16) {
            0..8 => Ask::Read,
            8..12 => Ask::SetFor(self.value(1), length_ms, when),
            12 => Ask::Set(self.value(1), When::Absent),
            13 => Ask::Persist,
            14 => Ask::Delete,
            _ => Ask::Expire(length_ms),
        };
        (key, ask)
    }

    /// Returns the keys that are written at the end: in the partitions of the clients' other keys, and in
    /// further ones.
    pub fn final_keys(&self) -> Vec<Bytes> {
        (0..FINAL_KEYS).map(|number| tagged(number, b"end")).collect()
    }

    /// Writes such a key.
    pub async fn write_finally(&self, number: usize, key: Bytes, patience: Duration) -> Reply {
        self.ask(number, key, Ask::Set(self.value(1), When::Always), patience).await
    }

    /// Returns a value that no other write has, padded to this width.
    fn value(&self, width: usize) -> Bytes {
        Bytes::from(format!("v{:<width$}", self.values.fetch_add(1, Ordering::SeqCst)))
    }

    /// Returns the node to ask in place of the chosen one: pairs of one partition are written at their
    /// primary only.
    fn node_for(&self, number: usize, key: &[u8], ask: &Ask) -> usize {
        if !matches!(ask, Ask::SetBoth(_)) || contains(key, FAR) {
            return number;
        }
        let world = self.world.lock();
        let primary = world.log.state().primary(partition_of(&halves(key).0));
        world.nodes.iter().position(|node| Some(node.id) == primary).unwrap_or(number)
    }

    /// Asks a node, and records its reply or the time-out.
    pub async fn ask(&self, number: usize, key: Bytes, ask: Ask, patience: Duration) -> Reply {
        let number = self.node_for(number, &key, &ask);
        self.ask_in_order(number, vec![(key, ask)], patience).await.pop().unwrap_or(Reply::Refused)
    }

    /// Sends reads, or writes of one key, to a node without waiting for replies. Records the replies or the
    /// time-out.
    async fn ask_in_order(&self, number: usize, asks: Vec<(Bytes, Ask)>, patience: Duration) -> Vec<Reply> {
        let process = {
            let world = self.world.lock();
            let of = &world.nodes[number];
            let process = of.process.as_ref();
            process.map(|process| (process.node.clone(), process.host.clone(), of.id, of.log.generation()))
        };
        let Some((node, host, id, generation)) = process else { return Vec::new() };
        let sends_on = |key: &[u8]| node.plane.state().primary(partition_of(&halves(key).0)) != Some(id);
        self.open.fetch_add(1, Ordering::SeqCst);
        let only_reads = asks.iter().all(|(_, ask)| ask.reads());
        let pipeline =
            if asks.len() > 1 && !only_reads { self.pipelines.fetch_add(1, Ordering::SeqCst) + 1 } else { 0 };
        let (requests, calls): (Vec<_>, Vec<_>) = asks
            .into_iter()
            .map(|(key, ask)| {
                let (sender, answer) = oneshot::channel();
                ((key.clone(), ask.clone(), sender), (sends_on(&key), key, ask, self.stamp(), answer))
            })
            .unzip();
        match only_reads {
            true => host.spawn(submit_reads(node.clone(), requests)),
            false => host.spawn(submit_in_order(node.clone(), requests)),
        };
        let (until, mut replies) = (Instant::now() + patience, Vec::new());
        for (sent_on, key, ask, called, answer) in calls {
            let reply = match tokio::time::timeout_at(until, answer).await {
                Ok(Ok(Ok(outcome))) => reply(&ask, outcome),
                Ok(Ok(Err(Failure::Refused(_) | Failure::Action(_) | Failure::NoRoom(_)))) => Reply::Refused,
                _ => Reply::Unknown,
            };
            if !matches!(reply, Reply::Refused | Reply::Unknown) && !ask.reads() {
                self.acknowledged.fetch_add(1, Ordering::SeqCst);
            }
            tracing::info!("client: node {number} {key:?} {ask:?} -> {reply:?}");
            replies.push(reply.clone());
            let side = Side { generation, sent_on: sent_on || sends_on(&key), lost: false };
            let answered = self.stamp();
            self.history
                .lock()
                .add(key, Event { ask, called, answered, reply, node: number, pipeline, side });
        }
        self.open.fetch_sub(1, Ordering::SeqCst);
        replies
    }

    /// Adds a value to the history that was found on a node, as if a client had read it now.
    pub fn add_found(&self, node: usize, key: Bytes, ask: Ask, value: Bytes) {
        let generation = self.world.lock().nodes[node].log.generation();
        let side = Side { generation, sent_on: false, lost: false };
        let (called, answered) = (self.stamp(), self.stamp());
        let event =
            Event { ask, called, answered, reply: Reply::Value(Some(value)), node, pipeline: 0, side };
        self.history.lock().add(key, event);
    }

    /// Returns the present moment in thousandths of a microsecond; no two events have the same.
    fn stamp(&self) -> u64 {
        let now = self.began.elapsed().as_micros() as u64 * 1000;
        let last = self.stamp.load(Ordering::SeqCst);
        self.stamp.store(now.max(last + 1), Ordering::SeqCst);
        now.max(last + 1)
    }
}

/// Returns the partitions of the clients' keys.
pub(crate) fn partitions() -> impl Iterator<Item = Partition> {
    let count = if together::is_on() { together::STRINGS.len() as u64 } else { PARTITIONS };
    (0..count).map(|number| partition_of(&key("key", number)))
}

/// Returns the name of a key: its tag determines its slot.
fn key(kind: &str, number: u64) -> Bytes {
    tagged(number % PARTITIONS, format!("{kind}-{number}").as_bytes())
}

/// Returns the stored key with a tag and this rest. Two consecutive tags have different partitions.
fn tagged(tag: u64, rest: &[u8]) -> Bytes {
    let database = together::STRINGS[tag as usize % together::STRINGS.len()];
    together::key(database, &[format!("{{{tag}}}").as_bytes(), rest].concat())
}

/// Returns the name of a pair, whose keys are in two partitions if it is far.
pub(crate) fn pair(number: u64, is_far: bool) -> Bytes {
    key(if is_far { FAR } else { PAIR }, number)
}

/// Returns the two keys of a pair; of any other key that key itself, twice.
pub(crate) fn halves(key: &[u8]) -> (Bytes, Bytes) {
    let half = |which: &[u8]| -> Bytes { [key, which].concat().into() };
    if contains(key, FAR)
        && let Some((_, _, [b'{', tag, b'}', rest @ ..])) = client_key(key)
    {
        let other = (u64::from(tag - b'0') + 1) % PARTITIONS;
        return (half(b"a"), tagged(other, &[rest, b"b"].concat()));
    }
    if is_pair(key) { (half(b"a"), half(b"b")) } else { (half(b""), half(b"")) }
}

/// Returns whether the key stands for a pair.
pub fn is_pair(key: &[u8]) -> bool {
    contains(key, PAIR)
}

/// Returns whether clients set and delete the key: it is no sum, no pair, and does not expire.
pub(crate) fn holds_value(key: &[u8]) -> bool {
    contains(key, "key")
}

fn contains(key: &[u8], word: &str) -> bool {
    key.windows(word.len()).any(|part| part == word.as_bytes())
}

/// Starts an operation at a node.
fn submit(node: &Node, key: &[u8], ask: &Ask) -> Ticket {
    let (one, other) = halves(key);
    let set = |value: &Bytes, expiry, condition| Action::Set {
        value: value.clone(),
        user_flags: 0,
        expiry,
        condition,
        return_old: false,
    };
    let (key, action) = match ask {
        Ask::SetBoth(value) => {
            let step = |key: &Bytes| {
                let action = set(value, ExpiryPolicy::Clear, Condition::Always);
                Step::One(Operation { key: key.clone(), action })
            };
            let transaction = Transaction { watched: Vec::new(), steps: vec![step(&one), step(&other)] };
            (one, Action::Transaction(transaction))
        }
        Ask::ReadOther => (other, Action::Read),
        Ask::Read => (one, Action::Read),
        Ask::Delete => (one, Action::Delete),
        Ask::Add(n) | Ask::AddByScript(n) => (one, Action::Add(*n)),
        Ask::DeleteIf(value) => (one, Action::DeleteIf(Comparison::Equal(value.clone()))),
        Ask::SetIf(value, new) => {
            let holds = Condition::Value(Comparison::Equal(value.clone()));
            (one, set(new, ExpiryPolicy::Clear, holds))
        }
        Ask::Expire(length_ms) => (one, Action::Expire(Deadline::In(*length_ms), ExpireCondition::Always)),
        Ask::Persist => (one, Action::Persist),
        Ask::SetFor(value, length_ms, when) => {
            (one, set(value, ExpiryPolicy::Until(Deadline::In(*length_ms)), condition(*when)))
        }
        Ask::Set(value, when) => (one, set(value, ExpiryPolicy::Clear, condition(*when))),
    };
    node.plane.submit(Operation { key, action })
}

/// A key, an operation on it, and the receiver of the answer.
type Request = (Bytes, Ask, oneshot::Sender<Answer>);

/// Starts reads as a thread of clients does: all in one batch.
async fn submit_reads(node: Arc<Node>, requests: Vec<Request>) {
    let start = |(key, ask, sender): Request| (submit(&node, &key, &ask), sender);
    for (ticket, sender) in exchange::batch(|| requests.into_iter().map(start).collect::<Vec<_>>()) {
        drop(sender.send(ticket.wait().await));
    }
}

/// Starts operations on one key as a connection does: the next one at once if the one before has its place in
/// the key's order, else after its answer.
async fn submit_in_order(node: Arc<Node>, requests: Vec<Request>) {
    let mut waiting = Vec::new();
    for (key, ask, sender) in requests {
        let ticket = match ask {
            Ask::AddByScript(n) => Ticket::Ready(add_by_script(&node, &key, n).await),
            ask => submit(&node, &key, &ask),
        };
        match ticket {
            Ticket::Waiting { ordered: true, .. } => waiting.push((ticket, sender)),
            ticket => drop(sender.send(ticket.wait().await)),
        }
    }
    for (ticket, sender) in waiting {
        drop(sender.send(ticket.wait().await));
    }
}

/// Adds to a sum as the node runs a script at once. If it cannot, a plain write replaces the driver.
async fn add_by_script(node: &Node, key: &Bytes, n: i64) -> Result<Outcome, Failure> {
    let operation = Operation { key: key.clone(), action: Action::Add(n) };
    let run = |workspace: &mut Workspace| {
        workspace.begin_at_once(std::slice::from_ref(key)).then_some(())?;
        let answer = workspace.execute(Step::One(operation.clone()));
        Some((answer, workspace.end_at_once(true).ok()?.pending))
    };
    let ran = run(&mut Workspace::new(&node.plane.driver()).lock());
    match ran {
        Some((answer, Some(ticket))) => ticket.wait().await.and(answer),
        Some((answer, None)) => answer,
        None => node.plane.submit(operation).wait().await,
    }
}

fn condition(when: When) -> Condition {
    match when {
        When::Always => Condition::Always,
        When::Absent => Condition::Absent,
        When::Present => Condition::Present,
    }
}

fn reply(ask: &Ask, outcome: Outcome) -> Reply {
    match (ask, outcome) {
        (Ask::Read | Ask::ReadOther, Outcome::Entry(entry)) => Reply::Value(entry.map(|entry| entry.value)),
        (Ask::Set(..) | Ask::SetFor(..) | Ask::SetIf(..), Outcome::Set { version, .. }) => {
            Reply::Set(version.is_some())
        }
        (Ask::Delete | Ask::DeleteIf(_), Outcome::Changed(changed)) => Reply::Deleted(changed),
        (Ask::SetBoth(_), Outcome::Transaction(Some(outcomes))) => {
            let written = |outcome: &_| matches!(outcome, Ok(Outcome::Set { version: Some(_), .. }));
            Reply::Changed(outcomes.iter().all(written))
        }
        (Ask::Expire(_) | Ask::Persist, Outcome::Changed(changed)) => Reply::Changed(changed),
        (Ask::Add(_) | Ask::AddByScript(_), Outcome::Integer(sum)) => Reply::Sum(sum),
        // A reply to another question explains nothing: the check fails on it.
        (_, outcome) => Reply::Value(Some(Bytes::from(format!("{outcome:?}")))),
    }
}
