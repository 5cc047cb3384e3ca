//! No client sets the pace for another (rule R33).
//!
//! Clients send and read at any pace, stop midway, and leave, on nodes with tiny pools. The ordinary requests
//! of a bystander must end within a time that does not depend on them. A client that keeps a steady pace must
//! get all its replies, and all memory must return.

use std::sync::Arc;
use std::time::Duration;

use caskade_base::pool::{Pool, SMALL_BYTES};
use futures::future::{try_join, try_join_all};
use parking_lot::Mutex;
use rand::RngExt as _;
use rand::rngs::StdRng;
use tokio::io::AsyncReadExt as _;
use tokio::time::{Instant, sleep, timeout};

use super::reply::{Reply, Words, encoded, lines, words};
use super::stage::demand;
use super::wire::{PAUSE, Site, Wire, any};
use crate::world::World;

pub(super) const POOL_BYTES: u64 = 8 << 20;
/// Time within which each request of the bystander ends.
const BYSTANDER_WAIT_MAX: Duration = Duration::from_secs(3);
/// Time for which the bystander asks, and for which a client that has stopped stays.
const PLAY_TIME: Duration = Duration::from_secs(12);
/// Time within which a client with a steady pace has its replies, although it may queue behind all others.
const SERVED_WITHIN: Duration = Duration::from_secs(600);
/// Number of the clients that leave the bystander some of the room of small requests. Of more clients, one
/// must be closed if the memory is bounded and the bystander may not wait.
const FEW_CLIENTS: usize = (POOL_BYTES / 4 / SMALL_BYTES - 1) as usize;
/// Bytes of a client's socket.
const WINDOW_BYTES: usize = 16 << 10;
/// Pause between two steps of a client that takes its time.
const STEP: Duration = Duration::from_millis(200);

/// How a client sends its requests, or reads its replies.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Pace {
    Prompt,
    /// All bytes within ten seconds.
    Steady,
    /// A few bytes now and then.
    Crawls,
    /// So many percent at once, and then nothing.
    Stops(usize),
    /// The same, and then it closes the connection.
    Leaves(usize),
}

/// The requests of a client.
#[derive(Clone, Copy, Debug)]
pub(super) enum Load {
    /// One request and one reply of so many bytes.
    Echo(usize),
    /// A transaction of so many writes.
    Transaction(usize),
    /// The same with values of 1 KB.
    LongTransaction(usize),
    /// So many reads of a value of 20 KB.
    Reads(usize),
    /// The same in the order by key.
    ReadsByKey(usize),
    /// The same behind a write.
    ReadsBehindWrite(usize),
    /// So many short commands.
    Pings(usize),
    /// So many rounds of short commands, with reads between them that fill the output.
    Rounds(usize),
    /// A pop that waits for keys with so many bytes, and commands behind it.
    Blocked(usize),
}

/// So many clients that behave alike.
#[derive(Clone, Copy, Debug)]
pub(super) struct Crowd {
    pub(super) count: usize,
    pub(super) load: Load,
    pub(super) sends: Pace,
    pub(super) reads: Pace,
}

fn value() -> String {
    "v".repeat(20_000)
}

fn bulk(text: &str) -> String {
    format!("${}\r\n{text}\r\n", text.len())
}

impl Load {
    /// Returns its commands, and the replies that they must get.
    fn script(self, tag: u64) -> (Vec<Words>, String) {
        let pings = |count| vec![words("PING"); count];
        match self {
            Self::Echo(bytes) => (lines(&format!("ECHO {}", "e".repeat(bytes))), bulk(&"e".repeat(bytes))),
            Self::Transaction(count) | Self::LongTransaction(count) => {
                let value = "1".repeat(if let Self::Transaction(_) = self { 1 } else { 1000 });
                let writes = (0..count).map(|number| words(&format!("SET {{{tag}}}{} {value}", number % 8)));
                let replies = format!("+OK\r\n{}*{count}\r\n", "+QUEUED\r\n".repeat(count));
                (
                    [lines("MULTI"), writes.collect(), lines("EXEC")].concat(),
                    replies + &"+OK\r\n".repeat(count),
                )
            }
            Self::Reads(count) => (vec![words("GET value"); count], bulk(&value()).repeat(count)),
            Self::ReadsByKey(count) | Self::ReadsBehindWrite(count) => {
                let write = format!("SET {tag} 1");
                let first = if let Self::ReadsByKey(_) = self { "CASK.ORDER KEY" } else { &write };
                let (reads, replies) = Self::Reads(count).script(tag);
                ([lines(first), reads].concat(), "+OK\r\n".to_owned() + &replies)
            }
            Self::Pings(count) => (pings(count), "+PONG\r\n".repeat(count)),
            Self::Rounds(count) => {
                let round = [pings(800), vec![words("GET value"); 14]].concat();
                let replies = "+PONG\r\n".repeat(800) + &bulk(&value()).repeat(14);
                (vec![round; count].concat(), replies.repeat(count))
            }
            Self::Blocked(bytes) => {
                let keys =
                    (0..bytes / 500).map(|number| format!("{{{tag}}}{number:0500} ")).collect::<String>();
                let commands = [lines(&format!("BLPOP {keys} 10")), pings(500)].concat();
                (commands, "*-1\r\n".to_owned() + &"+PONG\r\n".repeat(500))
            }
        }
    }
}

impl Pace {
    /// Returns how many of all bytes the client moves in one step, and after how many it stops.
    fn steps(self, bytes: usize) -> (usize, usize) {
        match self {
            Self::Prompt => (bytes, bytes),
            Self::Steady => (bytes.div_ceil(50), bytes),
            Self::Crawls => (7, bytes.min(7 * 50)),
            Self::Stops(percent) | Self::Leaves(percent) => (bytes, bytes * percent / 100),
        }
    }

    fn draw(rng: &mut StdRng) -> Self {
        let percent = rng.random_range(0..100);
        any(
            rng,
            &[
                Self::Prompt,
                Self::Prompt,
                Self::Steady,
                Self::Crawls,
                Self::Stops(percent),
                Self::Leaves(percent),
            ],
        )
    }
}

impl Crowd {
    fn draw(rng: &mut StdRng) -> Self {
        let (count, load) = match rng.random_range(0..12) {
            0 | 1 => (rng.random_range(1..5), Load::Echo(rng.random_range(100_000..1_200_000))),
            2 => (rng.random_range(20..120), Load::Echo(rng.random_range(10_000..90_000))),
            3 => (rng.random_range(1..7), Load::Transaction(rng.random_range(500..2000))),
            4 => (rng.random_range(20..60), Load::Transaction(rng.random_range(50..200))),
            7 => (rng.random_range(1..30), Load::LongTransaction(rng.random_range(10..500))),
            8 => (rng.random_range(1..40), Load::Pings(rng.random_range(1_000..9_000))),
            5 => (rng.random_range(1..12), Load::Reads(rng.random_range(5..100))),
            9 => (rng.random_range(1..12), Load::ReadsByKey(rng.random_range(5..100))),
            10 => (rng.random_range(1..12), Load::ReadsBehindWrite(rng.random_range(5..100))),
            6 => (rng.random_range(1..12), Load::Rounds(rng.random_range(1..6))),
            _ => (rng.random_range(1..12), Load::Blocked(rng.random_range(1_000..60_000))),
        };
        let sends = Pace::draw(rng);
        Self { count, load, sends, reads: if sends == Pace::Prompt { Pace::draw(rng) } else { Pace::Prompt } }
    }

    /// Plays one of its clients. `is_crowded`: all crowds together may fill the room of ordinary requests, so
    /// that a steady client is the slowest.
    async fn play(self, mut wire: Wire, tag: u64, is_crowded: bool) -> Result<(), String> {
        let (commands, expected) = self.load.script(tag);
        let requests = encoded(&commands);
        wire.socket.limit_unread(WINDOW_BYTES);
        let (send_step, send_end) = self.sends.steps(requests.len());
        let (read_step, read_end) = self.reads.steps(expected.len());
        let is_served = send_end == requests.len() && read_end == expected.len();
        let mut steps = requests[..send_end].chunks(send_step);
        let mut replies = Vec::new();
        let mut is_open = true;
        let end = Instant::now() + if is_served { SERVED_WITHIN } else { PLAY_TIME };
        let leaves = matches!((self.sends, self.reads), (Pace::Leaves(_), _) | (_, Pace::Leaves(_)));
        let mut next_step = Instant::now();
        while is_open && Instant::now() < end && !(is_served && replies.len() == expected.len()) {
            steps.next().into_iter().for_each(|step| wire.send_bytes(step));
            next_step += STEP;
            let most = read_end.min(replies.len() + read_step);
            while is_open && replies.len() < most {
                let mut socket = (&mut wire.socket).take((most - replies.len()) as u64);
                replies.reserve(WINDOW_BYTES);
                let Ok(read) = tokio::time::timeout_at(next_step, socket.read_buf(&mut replies)).await else {
                    break;
                };
                is_open = read.is_ok_and(|count| count > 0);
            }
            tokio::time::sleep_until(next_step).await;
            is_open &= !leaves;
        }
        // A blocked client makes no progress either.
        let is_prompt = (self.sends, self.reads) == (Pace::Prompt, Pace::Prompt);
        let may_be_closed = !is_served || matches!(self.load, Load::Blocked(_)) || !is_prompt && is_crowded;
        demand(may_be_closed || replies == expected.as_bytes(), || {
            let end = String::from_utf8_lossy(&replies[replies.len().saturating_sub(200)..]);
            format!(
                "a client of {self:?} has {} of {} bytes, which end with {end:?}",
                replies.len(),
                expected.len()
            )
        })
    }
}

/// Gives each node a tiny pool, and returns the pools.
pub(super) fn shrink_pools(site: &Site) -> Vec<Arc<Pool>> {
    let world = site.world.lock();
    let processes = world.nodes.iter().filter_map(|node| node.process.as_ref());
    processes.map(|it| Arc::clone(it.node.plane.pool())).inspect(|pool| pool.resize(POOL_BYTES)).collect()
}

/// Sends ordinary requests until the others have had their time. Returns their number.
async fn stand_by(mut wire: Wire) -> Result<u64, String> {
    let requests = [
        vec![words("GET small"); 100],
        [lines("MULTI"), vec![words("INCR count"); 60], lines("EXEC")].concat(),
        lines(&format!("SET large {}", "b".repeat(30_000))),
    ];
    let end = Instant::now() + PLAY_TIME;
    let mut count = 0;
    for commands in requests.iter().cycle().take_while(|_| Instant::now() < end) {
        sleep(PAUSE).await;
        let began = Instant::now();
        let replies = wire.exchange(commands).await;
        let error = replies.iter().find(|reply| reply.code().is_some());
        let took = began.elapsed();
        demand(replies.len() == commands.len() && error.is_none() && took <= BYSTANDER_WAIT_MAX, || {
            format!(
                "the bystander's {} has {} replies after {took:?}: {error:?}",
                commands[0][0],
                replies.len()
            )
        })?;
        count += 1;
    }
    Ok(count)
}

/// Plays crowds and the bystander at one node. Returns the number of the bystander's requests.
///
/// # Errors
/// A client has seen a violation, or memory does not return.
pub(super) async fn beside_bystander(site: &Site, node: usize, crowds: &[Crowd]) -> Result<u64, String> {
    let stored = site.connect_steadily(node)?.ask(&format!("SET value {}", value())).await;
    demand(stored == Some(Reply::text("OK")), || format!("the first SET gets {stored:?}"))?;
    let pools = shrink_pools(site);
    let is_crowded = crowds.iter().map(|crowd| crowd.count).sum::<usize>() > FEW_CLIENTS;
    let mut clients = Vec::new();
    for crowd in crowds {
        for _ in 0..crowd.count {
            clients.push(crowd.play(site.connect_steadily(node)?, site.next_number(), is_crowded));
            // The queue of the listener is short.
            sleep(Duration::from_millis(1)).await;
        }
    }
    let played = try_join(stand_by(site.connect_steadily(node)?), try_join_all(clients)).await;
    let count = played.map_err(|why| format!("{why}, among {crowds:?}"))?.0;
    for pool in pools {
        let returned = async {
            while pool.figures().granted_bytes + pool.figures().waiting > 0 {
                sleep(Duration::from_millis(7)).await;
            }
        };
        let has_returned = timeout(SERVED_WITHIN, returned).await.is_ok();
        let peak = pool.take_peak();
        demand(has_returned && peak <= POOL_BYTES + POOL_BYTES / 4, || {
            format!("a pool has had {peak} bytes, and ends with {:?}, among {crowds:?}", pool.figures())
        })?;
    }
    Ok(count)
}

/// Plays the crowds of a seed.
///
/// # Errors
/// Those of [`beside_bystander`].
pub(crate) async fn play(world: &Arc<Mutex<World>>, rng: &mut StdRng) -> Result<u64, String> {
    let crowds = Vec::from_iter((0..rng.random_range(1..=4)).map(|_| Crowd::draw(rng)));
    beside_bystander(&Site::new(world, Vec::new()), rng.random_range(0..3), &crowds).await
}
