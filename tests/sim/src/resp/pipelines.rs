//! Busy clients that check the order of pipelines and of messages (rule R23), and contending transactions.
//!
//! Each check needs only its own replies, so these clients can meet far more often than those whose
//! [serial](super::serial) order is searched.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use futures::FutureExt as _;
use futures::future::{join, join_all, try_join_all};
use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::reply::{Reply, Words, eval, lines};
use super::wire::{PAUSE, Site, Wire, dawdle};
use crate::world::World;

/// Number of the writes of a chain, each of another key.
const LINKS: u64 = 6;
const ANNOUNCE: &str = "return redis.call('PUBLISH', 'counted', redis.call('INCR', KEYS[1]))";

#[derive(Clone, Copy)]
enum Role {
    Writer,
    Reader,
    Crosser,
    Swapper,
    Announcer,
    Listener,
}

/// The clients of one simulation.
pub(crate) struct Pipelines {
    site: Site,
    seed: u64,
    /// Whether the peer protocol orders messages.
    has_listener: bool,
    /// Number of the newest chain.
    chain: AtomicU64,
    /// The chains with a write that was refused for a reason of its own, which stops no pipeline.
    holed: Mutex<BTreeSet<u64>>,
    /// The chains of which a reader has seen a write without an earlier one.
    torn: Mutex<BTreeSet<u64>>,
    /// The values that a transaction with WATCH has replaced.
    swapped: Mutex<BTreeSet<u64>>,
}

fn number_in(reply: &Reply) -> Option<u64> {
    if *reply == Reply::Nil { Some(0) } else { reply.texts().last()?.parse().ok() }
}

fn reads_of(chain: u64) -> Vec<Words> {
    (0..LINKS).rev().flat_map(|link| lines(&format!("EXISTS {{{link}}}{chain}"))).collect()
}

/// Sends commands with a pause between them, so that they meet a slice that has started.
async fn trickle(wire: &mut Wire, commands: &[Words], pause: Duration) -> Vec<Reply> {
    if pause.is_zero() {
        return wire.exchange(commands).await;
    }
    for command in commands {
        wire.send(std::slice::from_ref(command));
        tokio::time::sleep(pause).await;
    }
    wire.replies(commands.len()).await
}

impl Pipelines {
    pub(crate) fn new(world: &Arc<Mutex<World>>, seed: u64, has_listener: bool) -> Self {
        let (chain, holed, torn, swapped) = Default::default();
        Self { site: Site::new(world, Vec::new()), seed, has_listener, chain, holed, torn, swapped }
    }

    pub(crate) fn stop(&self) {
        self.site.stop();
    }

    /// Runs all clients until they are stopped.
    ///
    /// # Errors
    /// A client has seen a violation.
    pub(crate) async fn run(&self) -> Result<(), String> {
        use Role::{Announcer, Crosser, Listener, Reader, Swapper, Writer};
        let roles = [Writer, Reader, Crosser, Swapper, Announcer]
            .into_iter()
            .chain(self.has_listener.then_some(Listener));
        try_join_all(roles.map(|role| self.play(role))).await.map(drop)
    }

    async fn play(&self, role: Role) -> Result<(), String> {
        let rng = &mut StdRng::seed_from_u64(self.seed ^ role as u64);
        while !self.site.is_stopped() {
            dawdle(rng, if matches!(role, Role::Writer | Role::Reader) { 30 } else { 400 }).await;
            let mut wire = self.connect(rng).await;
            match role {
                Role::Writer => self.write_chain(rng, wire).await?,
                Role::Reader => self.read_chain(&mut wire, self.chain.load(Ordering::SeqCst)).await,
                Role::Crosser => self.cross(wire, self.connect(rng).await).await?,
                Role::Swapper => {
                    let wires = [wire, self.connect(rng).await, self.connect(rng).await];
                    try_join_all(wires.map(|wire| self.swap(wire))).await?;
                }
                Role::Announcer => {
                    let (script, mut wires) = (
                        [eval(ANNOUNCE, "1 counted")],
                        [wire, self.connect(rng).await, self.connect(rng).await],
                    );
                    join_all(wires.iter_mut().map(|wire| wire.exchange(&script))).await;
                }
                Role::Listener => self.listen(wire).await?,
            }
        }
        Ok(())
    }

    // A node refuses only those commands behind a failed write that it has received by then.
    async fn connect(&self, rng: &mut StdRng) -> Wire {
        let wire = self.site.connect(rng).await;
        wire.socket.steady();
        self.site.next_number();
        wire
    }

    /// Writes new keys in one pipeline, by all kinds of requests, and reads them meanwhile and afterwards.
    async fn write_chain(&self, rng: &mut StdRng, mut wire: Wire) -> Result<(), String> {
        let (chain, kinds) = (
            self.chain.fetch_add(1, Ordering::SeqCst) + 1,
            [0..2, 0..4, 0..7, 3..5][self.seed as usize % 4].clone(),
        );
        let commands = Vec::from_iter((0..LINKS).flat_map(|link| {
            let key = format!("{{{link}}}{chain}");
            match rng.random_range(kinds.clone()) {
                1 if kinds.end > 4 => lines(&format!("PUBLISH chains {link}; SET {key} 1")),
                0 | 1 => lines(&format!("SET {key} 1")),
                2 => lines(&format!("LPUSH {key} 1")),
                3 => vec![eval("return redis.call('INCR', KEYS[1])", &format!("1 {key}"))],
                4 => vec![eval("return redis.call('INCR', ARGV[1])", &format!("0 {key}"))],
                5 => lines(&format!("MSET {key} 1 common 1")),
                _ if link % 2 == 0 => [
                    lines("MULTI; PUBLISH chains 0"),
                    vec![eval("return redis.call('INCR', KEYS[1])", &format!("1 {key}"))],
                    lines("EXEC"),
                ]
                .concat(),
                _ => lines(&format!("MULTI; INCR {key}; INCR common; EXEC")),
            }
        }));
        let pause = Duration::from_millis(if kinds.start > 0 { rng.random_range(0..3) } else { 0 });
        let (mut neighbour, is_done) = (self.site.connect_to(wire.node, rng), AtomicBool::new(false));
        let watch = async {
            while let Some(neighbour) = neighbour.as_mut().filter(|_| !is_done.load(Ordering::SeqCst)) {
                dawdle(rng, 30).await;
                self.read_chain(neighbour, chain).await;
            }
        };
        let write = trickle(&mut wire, &commands, pause).inspect(|_| is_done.store(true, Ordering::SeqCst));
        let (replies, ()) = join(write, watch).await;
        let may_lack_room = replies.len() < commands.len() && self.site.world.lock().full_us.is_some();
        if may_lack_room || replies.iter().any(|reply| matches!(reply.code(), Some("MISCONF" | "NOREPLICAS")))
        {
            self.holed.lock().insert(chain);
        } else if replies.get(commands.len() - 1).is_some_and(|last| last.code().is_none()) {
            let seen = self.connect(rng).await.exchange(&reads_of(chain)).await;
            if seen.contains(&Reply::Int(0)) {
                return Err(format!(
                    "{commands:?} get {replies:?}, and then, from the last key on, {seen:?}"
                ));
            }
        }
        Ok(())
    }

    /// Reads the keys of a chain from the last one on.
    async fn read_chain(&self, wire: &mut Wire, chain: u64) {
        let seen = wire.exchange(&reads_of(chain)).await;
        if seen.iter().skip_while(|it| **it != Reply::Int(1)).any(|it| *it == Reply::Int(0)) {
            self.site.world.lock().note(&format!("node {} shows {seen:?} of chain {chain}", wire.node));
            self.torn.lock().insert(chain);
        }
    }

    /// Lets two clients each write a key and read that of the other one.
    async fn cross(&self, mut one: Wire, mut other: Wire) -> Result<(), String> {
        let n = self.site.next_number();
        let [first, second] =
            [("a", "b"), ("b", "a")].map(|(x, y)| lines(&format!("SET {{{x}}}{n} 1; GET {{{y}}}{n}")));
        let (one, other) = join(one.exchange(&first), other.exchange(&second)).await;
        if one == other && one == [Reply::text("OK"), Reply::Nil] {
            Err(format!("{first:?} and {second:?} miss each other"))
        } else {
            Ok(())
        }
    }

    /// Increments a counter by WATCH.
    async fn swap(&self, mut wire: Wire) -> Result<(), String> {
        let Some(old) = wire.exchange(&lines("WATCH swapped; GET swapped")).await.get(1).and_then(number_in)
        else {
            return Ok(());
        };
        let replies =
            wire.exchange(&lines(&format!("MULTI; SET swapped {}; INCR common; EXEC", old + 1))).await;
        if matches!(replies.get(3), Some(Reply::List(_))) && !self.swapped.lock().insert(old) {
            return Err(format!("two transactions have replaced the watched value {old}"));
        }
        Ok(())
    }

    async fn listen(&self, mut wire: Wire) -> Result<(), String> {
        let mut last = 0;
        wire.ask("SUBSCRIBE counted").await;
        while !self.site.is_stopped() {
            let Ok(message) = tokio::time::timeout(2 * PAUSE, wire.read()).await else { continue };
            let Some(number) = message.as_ref().and_then(number_in) else { break };
            if number <= last {
                return Err(format!("node {} delivers message {number} after {last}", wire.node));
            }
            last = number;
        }
        Ok(())
    }

    /// Checks that a prefix of each chain has taken effect, at all times. Returns the number of the
    /// pipelines.
    ///
    /// # Errors
    /// The violation.
    pub(crate) async fn finish(&self, rng: &mut StdRng) -> Result<u64, String> {
        self.site.insist(rng, &lines("INCR common; INCR swapped; INCR counted")).await?;
        let mut wire = self.connect(rng).await;
        for chain in 1..=self.chain.load(Ordering::SeqCst) {
            self.read_chain(&mut wire, chain).await;
        }
        match self.torn.lock().difference(&self.holed.lock()).next() {
            Some(chain) => Err(format!("a write of chain {chain} was visible without an earlier one")),
            None => Ok(self.site.next_number()),
        }
    }
}
