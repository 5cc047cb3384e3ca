//! Connects clients to the front ends of the nodes.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use caskade_engine::slots::{Partition, partition_of};
use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use tokio::io::AsyncReadExt as _;
use tokio::time::{sleep, timeout};

use super::reply::{Reply, Words, encoded, words};
use crate::machine::SimMachine;
use crate::socket::Socket;
use crate::together::in_first_database;
use crate::world::World;

/// Time for which a patient client waits for a reply: longer than a request may take.
pub(super) const PATIENCE: Duration = Duration::from_secs(15);
/// Pause after a failure, and the time within which a client notices that its node has died.
pub(super) const PAUSE: Duration = Duration::from_millis(250);
/// Tries within which a healed cluster must answer.
pub(super) const TRIES: usize = 20;
/// Time for which nodes may count a disk as full after it has room again, in microseconds.
const FULL_AFTER_US: u64 = 10_000_000;

/// The cluster as all clients share it.
pub(super) struct Site {
    pub(super) world: Arc<Mutex<World>>,
    /// Hash tags for keys, of different partitions.
    pub(super) tags: Vec<String>,
    /// Set when the faults have ended.
    pub(super) stopped: AtomicBool,
    pub(super) numbers: AtomicU64,
}

impl Site {
    pub(super) fn new(world: &Arc<Mutex<World>>, tags: Vec<String>) -> Self {
        Self { world: world.clone(), tags, stopped: false.into(), numbers: 2.into() }
    }

    /// Returns the partition of a key, and the nodes of its copies with the primary first.
    pub(super) fn copies_of(&self, key: &str) -> (Partition, Vec<usize>) {
        let world = self.world.lock();
        let partition = partition_of(&in_first_database(key.as_bytes()));
        let replicas = &world.log.state().partitions[usize::from(partition)].replicas;
        (
            partition,
            replicas.iter().filter_map(|it| world.nodes.iter().position(|node| node.id == it.node)).collect(),
        )
    }

    /// Connects to a node that must listen, without random delays.
    pub(super) fn connect_steadily(&self, node: usize) -> Result<Wire, String> {
        let wire = self.connect_to(node, &mut StdRng::seed_from_u64(0));
        wire.inspect(|wire| wire.socket.steady()).ok_or_else(|| format!("node {node} does not listen"))
    }

    pub(super) fn stop(&self) {
        self.stopped.store(true, Ordering::SeqCst);
    }

    pub(super) fn is_stopped(&self) -> bool {
        self.stopped.load(Ordering::SeqCst)
    }

    /// Returns a number above all earlier ones: for values, and for the places of calls and replies.
    pub(super) fn next_number(&self) -> u64 {
        self.numbers.fetch_add(1, Ordering::SeqCst)
    }

    pub(super) fn key(&self, tag: usize, name: &str) -> String {
        format!("{{{}}}{name}", self.tags[tag % self.tags.len()])
    }

    /// Returns whether a command on several keys that began at this time may run key by key.
    pub(super) fn may_split(&self, name: &str, since_us: u64) -> bool {
        let world = self.world.lock();
        let was_full = world.full_us.is_some_and(|full_us| full_us + FULL_AFTER_US > since_us);
        !world.settings.atomic_keys || world.flipping.is_some() || was_full && name == "DEL"
    }

    /// Connects to a node, if it listens.
    pub(super) fn connect_to(&self, node: usize, rng: &mut StdRng) -> Option<Wire> {
        let [socket, theirs] = Socket::pair(rng.random());
        let machine = self.world.lock().connect(node, theirs)?;
        Some(Wire { node, machine, socket, input: Vec::new() })
    }

    /// Connects to any member, as soon as one listens.
    pub(super) async fn connect(&self, rng: &mut StdRng) -> Wire {
        loop {
            let node = self.world.lock().running_members().choose(rng).copied();
            if let Some(wire) = node.and_then(|node| self.connect_to(node, rng)) {
                return wire;
            }
            sleep(PAUSE).await;
        }
    }

    /// Repeats commands through any node until none fails, and returns the reply to the last one.
    ///
    /// # Errors
    /// They still fail in a healed cluster.
    pub(super) async fn insist(&self, rng: &mut StdRng, commands: &[Words]) -> Result<Reply, String> {
        let mut tries = 0;
        loop {
            let replies = self.connect(rng).await.exchange(commands).await;
            if let Some(last) = replies.get(commands.len() - 1)
                && replies.iter().all(|reply| reply.code().is_none())
            {
                return Ok(last.clone());
            }
            tries += usize::from(self.is_stopped());
            if tries == TRIES {
                return Err(format!("{commands:?} get {replies:?}, though everything has healed"));
            }
            sleep(PAUSE).await;
        }
    }
}

/// The connection of a client.
pub(super) struct Wire {
    pub(super) node: usize,
    pub(super) machine: Arc<SimMachine>,
    pub(super) socket: Socket,
    input: Vec<u8>,
}

impl Wire {
    pub(super) fn send_bytes(&self, mut bytes: &[u8]) {
        while !bytes.is_empty() {
            bytes = &bytes[self.socket.send_some(bytes)..];
        }
    }

    pub(super) fn send(&self, commands: &[Words]) {
        self.send_bytes(&encoded(commands));
    }

    /// Waits for the next reply; `None` at the end of the connection. Cancel safe.
    pub(super) async fn read(&mut self) -> Option<Reply> {
        loop {
            let mut rest = &self.input[..];
            if let Some(reply) = Reply::take(&mut rest) {
                self.input = rest.to_vec();
                return Some(reply);
            }
            self.input.reserve(1024);
            let was_dead = self.machine.is_dead();
            match timeout(PAUSE, self.socket.read_buf(&mut self.input)).await {
                Ok(Ok(1..)) => {}
                Err(_) if !was_dead => {}
                _ => return None,
            }
        }
    }

    /// Does the same, but closes the connection after this time. A reply on its way is still returned.
    pub(super) async fn read_within(&mut self, patience: Duration) -> Option<Reply> {
        if let Ok(reply) = timeout(patience, self.read()).await {
            return reply;
        }
        self.socket.leave();
        self.read().await
    }

    /// Sends commands, and returns the replies that arrive.
    pub(super) async fn exchange(&mut self, commands: &[Words]) -> Vec<Reply> {
        self.send(commands);
        self.replies(commands.len()).await
    }

    /// Returns so many replies, or those that arrive.
    pub(super) async fn replies(&mut self, count: usize) -> Vec<Reply> {
        let mut replies = Vec::new();
        while replies.len() < count
            && let Some(reply) = self.read_within(PATIENCE).await
        {
            replies.push(reply);
        }
        replies
    }

    pub(super) async fn ask(&mut self, line: &str) -> Option<Reply> {
        self.exchange(&[words(line)]).await.pop()
    }
}

/// Draws one of some values.
pub(super) fn any<T: Clone>(rng: &mut StdRng, values: &[T]) -> T {
    values[rng.random_range(0..values.len())].clone()
}

/// Waits for up to so many milliseconds.
pub(super) async fn dawdle(rng: &mut StdRng, ms_max: u64) {
    sleep(Duration::from_millis(rng.random_range(1..=ms_max))).await;
}
