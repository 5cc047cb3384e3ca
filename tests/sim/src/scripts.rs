//! MSET, MGET and scripts on strings of several partitions, under faults. Each [`request`] must take effect
//! at one moment between its call and its reply. [`entry`] executes it.
//!
//! The keys share their partitions, and so their journals, with the collections. Where the faults may lose
//! writes, the replies are not ordered. At rest, two scripts must not wait for each other.

mod entry;
mod request;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use caskade_node::kv::Failure;
use futures::future::{join, try_join_all};
use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use tokio::sync::oneshot;
use tokio::time::{sleep, timeout};

use self::entry::Entered;
use self::request::{End, Event, KEYS, Request};
use crate::world::World;

/// Numbers of the clients that send any request, and of those that only read all keys.
const CLIENTS: u64 = 3;
const READERS: u64 = 1;
/// Upper bounds of the pause between two requests of such a client, in milliseconds.
const PAUSE_MS_MAX: u64 = 250;
const READ_PAUSE_MS_MAX: u64 = 80;
/// Times that the first run of a script takes, in milliseconds.
const RUN_MS: [u64; 4] = [0, 0, 5, 40];
/// One script in so many runs for longer than a failover takes, and that time in milliseconds.
const SLOW_ONE_IN: u32 = 40;
const SLOW_RUN_MS: u64 = 4_000;
/// Time-outs of a request, in milliseconds. The longest one exceeds the time that a request may take.
const PATIENCE_MS: [u64; 4] = [1_000, 2_500, 15_000, 15_000];
/// Writes of unknown outcome, and events, after which the clients take new keys: the search stays short.
const UNKNOWN_MAX: usize = 3;
const EVENTS_MAX: usize = 300;
/// Time limit and number of tries of a request at the end, and the pause between two.
const FINAL_PATIENCE: Duration = Duration::from_secs(15);
const FINAL_TRIES: usize = 20;
const FINAL_PAUSE: Duration = Duration::from_millis(250);
/// Time for which two crossing scripts keep their first keys, and within which both must end at rest. That is
/// less than a lock lasts.
const CROSSING_RUN: Duration = Duration::from_millis(200);
const CROSSING_PATIENCE: Duration = Duration::from_millis(1_500);

/// One seed in so many has cold records, and the pause between two of its evictions.
const COLD_ONE_IN: u64 = 3;
const EVICTION_PAUSE: Duration = Duration::from_millis(700);

/// Keys that are used together, and all that happened to them.
struct Group {
    keys: [Bytes; KEYS],
    events: Mutex<Vec<Event>>,
}

/// The way of one request.
#[derive(Clone, Copy)]
struct Route {
    node: usize,
    patience: Duration,
    first_run: Duration,
}

/// The clients of one simulation.
pub(crate) struct Scripts {
    world: Arc<Mutex<World>>,
    /// Hash tags of the keys of each group.
    tags: [String; KEYS],
    /// Whether the faults may lose acknowledged writes.
    may_lose: bool,
    groups: Mutex<Vec<Arc<Group>>>,
    /// Number of the calls, replies and values so far.
    numbers: AtomicU64,
    pub(crate) is_stopped: AtomicBool,
}

impl Scripts {
    pub(crate) fn new(world: &Arc<Mutex<World>>, tags: [String; KEYS], may_lose: bool) -> Arc<Self> {
        let (groups, numbers, is_stopped) = Default::default();
        Arc::new(Self { world: world.clone(), tags, may_lose, groups, numbers, is_stopped })
    }

    /// Runs all clients until they are stopped.
    ///
    /// # Errors
    /// A reply is wrong in every order.
    pub(crate) async fn work(self: Arc<Self>, seed: u64) -> Result<(), String> {
        let client = |number| self.send_requests(StdRng::seed_from_u64(!seed ^ number), number < READERS);
        join(try_join_all((0..READERS + CLIENTS).map(client)), self.evict(seed)).await.0.map(drop)
    }

    /// Empties the page caches of all nodes again and again, in some seeds. Their reads are then slow.
    async fn evict(&self, seed: u64) {
        while seed.is_multiple_of(COLD_ONE_IN) && !self.is_stopped.load(Ordering::SeqCst) {
            self.world.lock().nodes.iter().for_each(|node| node.disk.evict());
            sleep(EVICTION_PAUSE).await;
        }
    }

    async fn send_requests(&self, mut rng: StdRng, only_reads: bool) -> Result<(), String> {
        while !self.is_stopped.load(Ordering::SeqCst) {
            let (request, pause_ms_max) = match only_reads {
                true => (Request::Read((0..KEYS).collect()), READ_PAUSE_MS_MAX),
                false => (Request::draw(&mut rng, self.next_number()), PAUSE_MS_MAX),
            };
            let mut draw = |times_ms: &[u64]| times_ms.choose(&mut rng).copied().unwrap_or_default();
            let (patience, run_ms) = (Duration::from_millis(draw(&PATIENCE_MS)), draw(&RUN_MS));
            let is_slow = rng.random_ratio(1, SLOW_ONE_IN);
            let first_run = Duration::from_millis(if is_slow { SLOW_RUN_MS } else { run_ms });
            let node = self.world.lock().running().choose(&mut rng).copied();
            if let Some(node) = node {
                self.ask(&self.group(), request, Route { node, patience: patience + first_run, first_run })
                    .await?;
            }
            sleep(Duration::from_millis(rng.random_range(1..pause_ms_max))).await;
        }
        Ok(())
    }

    fn next_number(&self) -> u64 {
        self.numbers.fetch_add(1, Ordering::SeqCst)
    }

    /// Returns the group that the clients use now.
    fn group(&self) -> Arc<Group> {
        let has_room = |group: &Arc<Group>| {
            let events = group.events.lock();
            let unknown = events.iter().filter(|event| event.seen.is_none()).count();
            unknown < UNKNOWN_MAX && events.len() < EVENTS_MAX
        };
        let newest = self.groups.lock().last().cloned();
        newest.filter(has_room).unwrap_or_else(|| self.new_group())
    }

    fn new_group(&self) -> Arc<Group> {
        let mut groups = self.groups.lock();
        let key = |index: usize| format!("{{{}}}string-{}-{index}", self.tags[index], groups.len()).into();
        let group = Arc::new(Group { keys: std::array::from_fn(key), events: Mutex::default() });
        groups.push(group.clone());
        group
    }

    /// Sends a request, and records it. Returns whether it has a reply.
    async fn ask(&self, group: &Group, request: Request, route: Route) -> Result<bool, String> {
        let (Route { node, patience, first_run }, (sender, answer)) = (route, oneshot::channel());
        let called = self.next_number();
        {
            let world = self.world.lock();
            let Some(process) = &world.nodes[node].process else { return Ok(false) };
            let (plane, keys) = (process.node.plane.clone(), group.keys.clone());
            let entered = Entered { plane, keys, request: request.clone(), first_run };
            process.host.spawn(async move { drop(sender.send(entered.execute().await)) });
        }
        let answer = timeout(patience, answer).await.ok().and_then(Result::ok);
        tracing::info!("scripts: node {node} {:?} {request:?} -> {answer:?}", group.keys[0]);
        let wrong = |why: String| format!("{request:?} on {:?}: {why}", group.keys);
        let seen = match answer {
            Some(Ok(seen)) => Some(seen),
            None | Some(Err(Failure::Unknown(_))) if request.writes() => None,
            Some(Err(Failure::Damaged(why))) if self.world.lock().flipping.is_none() => {
                return Err(wrong(why));
            }
            Some(Err(Failure::Action(error))) => return Err(wrong(error.to_string())),
            _ => return Ok(false),
        };
        let has_reply = seen.is_some();
        group.events.lock().push(Event { request, seen, called, answered: self.next_number() });
        Ok(has_reply)
    }

    /// Reads every key, and checks all replies. Returns the number of the requests. The cluster has healed.
    ///
    /// # Errors
    /// The violation.
    pub(crate) async fn finish(&self, rng: &mut StdRng) -> Result<u64, String> {
        self.cross(rng).await?;
        let (groups, mut count) = (self.groups.lock().clone(), 0);
        for group in groups {
            self.read_finally(rng, &group).await?;
            let events = group.events.lock();
            count += events.len() as u64;
            if !self.may_lose {
                request::check(&events).map_err(|why| format!("{:?}: {why}", group.keys))?;
            }
        }
        Ok(count)
    }

    fn member(&self, rng: &mut StdRng) -> usize {
        self.world.lock().running_members().choose(rng).copied().unwrap_or_default()
    }

    async fn read_finally(&self, rng: &mut StdRng, group: &Group) -> Result<(), String> {
        for _ in 0..FINAL_TRIES {
            let route = Route { node: self.member(rng), patience: FINAL_PATIENCE, first_run: Duration::ZERO };
            if self.ask(group, Request::Read((0..KEYS).collect()), route).await? {
                return Ok(());
            }
            sleep(FINAL_PAUSE).await;
        }
        Err(format!("{:?} cannot be read, though everything has healed", group.keys))
    }

    /// Runs two scripts of which each needs the first key of the other one.
    async fn cross(&self, rng: &mut StdRng) -> Result<(), String> {
        for _ in 0..FINAL_TRIES {
            let group = self.new_group();
            let mut route =
                || Route { node: self.member(rng), patience: CROSSING_PATIENCE, first_run: CROSSING_RUN };
            let script = |first| Request::Script { first, length: 2, end: End::Look };
            // The absent key 1 names key 2, and this value of key 2 names key 1.
            let names_key_1 = Request::Write(vec![(2, Some(KEYS as u64 - 2))]);
            if self.ask(&group, names_key_1, route()).await? {
                let both =
                    join(self.ask(&group, script(1), route()), self.ask(&group, script(2), route())).await;
                if both.0? && both.1? {
                    return Ok(());
                }
            }
            sleep(FINAL_PAUSE).await;
        }
        Err("two scripts wait for each other, though everything has healed".into())
    }
}
