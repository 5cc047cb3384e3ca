//! Counts the syncs and round trips of requests. With a fixed time for one of them, a duration is a count.
//!
//! The requests are those of `tests/speed.py commits`. Their keys have different primaries.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use caskade_engine::slots::{Partition, reserved_key};
use futures::future::{try_join, try_join_all};
use parking_lot::Mutex;
use tokio::time::{Instant, sleep};

use super::reply::{Words, eval, lines, words};
use super::stage::counts_of;
use super::wire::{PAUSE, Site, Wire};
use crate::world::World;

/// The time of a sync or of a round trip, and that of a client's own round trip.
const DELAY: Duration = Duration::from_millis(40);
const OF_CLIENT: Duration = Duration::from_millis(2);
/// The bounds for one client, in a row.
const SYNCS: f64 = 1.5;
const ROUND_TRIPS: f64 = 4.0;
/// So many clients with a common key complete at least so many requests for each sync.
const CLIENTS: usize = 24;
const SHARED: f64 = 5.0;
/// Syncs for which they run, and for which any of them, or a plain write of that key, waits at most.
const MEASURED_SYNCS: u32 = 24;
const WAITED_SYNCS: f64 = 8.0;
const PLAIN_SYNCS: f64 = 5.0;

const ROWS: usize = 6;
const COUNT: &str = "local n = redis.call('INCR', KEYS[1]) redis.call('EXPIRE', KEYS[1], 600) return n";
const ADD_JOB: &str = "local id = redis.call('INCR', KEYS[1]) redis.call('HSET', 'job:' .. id, 'data', 'x') \
    return redis.call('LPUSH', KEYS[2], id)";

fn request(row: usize, [a, b, c]: &[String; 3], n: u64) -> Vec<Words> {
    match row {
        0 => lines(&format!("LPUSH {a} {n}")),
        1 => lines(&format!("MULTI; INCR {a}; EXPIRE {a} 600; EXEC")),
        2 => vec![eval(COUNT, &format!("1 {a}"))],
        3 => lines(&format!("MULTI; SADD {a} {n}; LPUSH {b} {n}; EXEC")),
        4 => lines(&format!("MSET {a} {n} {b} {n} {c} {n}")),
        5 => vec![eval(ADD_JOB, &format!("2 {a} {b}"))],
        _ => lines(&format!("EXPIRE {a} 600")),
    }
}

struct Client<'a> {
    site: &'a Site,
    wire: Wire,
    row: usize,
    keys: [String; 3],
}

impl<'a> Client<'a> {
    fn new(site: &'a Site, (seed, row): (u64, usize), number: usize) -> Result<Self, String> {
        let nodes = site.world.lock().nodes.len();
        let keys = std::array::from_fn(|place| {
            let mut names = (0_u32..).map(|it| format!("{seed}:{row}:{place}:{}:{it}", place * number));
            names.find(|key| site.copies_of(key).1[0] == place % nodes).unwrap_or_default()
        });
        Ok(Self { site, wire: site.connect_steadily(number % nodes)?, row, keys })
    }

    /// Returns the delays that a request takes.
    async fn ask(&mut self) -> Result<f64, String> {
        let (began, commands) = (Instant::now(), request(self.row, &self.keys, self.site.next_number()));
        let replies = self.wire.exchange(&commands).await;
        if replies.len() < commands.len() || replies.iter().any(|reply| reply.code().is_some()) {
            return Err(format!("{commands:?} get {replies:?}"));
        }
        Ok(began.elapsed().saturating_sub(OF_CLIENT).div_duration_f64(DELAY))
    }

    /// Returns the number of the requests that end in the measured time.
    async fn repeat(mut self, begin: Instant, waited_max: f64) -> Result<u32, String> {
        let (measured, mut count) = (begin..begin + MEASURED_SYNCS * DELAY, 0);
        while Instant::now() < measured.end {
            let syncs = self.ask().await?;
            if syncs > waited_max {
                return Err(format!("a client of {:?} has waited for {syncs} syncs", self.keys));
            }
            count += u32::from(measured.contains(&Instant::now()));
        }
        Ok(count)
    }
}

async fn set_delays(site: &Site, sync: Duration, round_trip: Duration) {
    sleep(PAUSE).await;
    let world = site.world.lock();
    world.nodes.iter().for_each(|node| node.speed.fix(sync));
    world.network.fix_delay(round_trip / 2);
}

/// Returns the median of one client's consecutive requests, through the slowest node.
async fn in_a_row(site: &Site, case: (u64, usize)) -> Result<f64, String> {
    let (nodes, mut slowest) = (site.world.lock().nodes.len(), 0.0);
    for node in 0..nodes {
        let (mut client, mut counts) = (Client::new(site, case, node)?, [0.0; 5]);
        for count in &mut counts {
            *count = client.ask().await?;
        }
        counts.sort_by(f64::total_cmp);
        slowest = counts[2].max(slowest);
    }
    Ok(slowest)
}

async fn shared(site: &Site, case: (u64, usize)) -> Result<f64, String> {
    let begin = Instant::now() + PAUSE;
    let write = async |number| Client::new(site, case, number)?.repeat(begin, WAITED_SYNCS).await;
    let counts = try_join_all((0..CLIENTS).map(write)).await?;
    Ok(f64::from(counts.iter().sum::<u32>()) / f64::from(MEASURED_SYNCS))
}

/// Checks the locks and votes of pipelines with reads, on keys of different partitions.
async fn check_reads(site: &Site) -> Result<(), String> {
    let mut partitions = BTreeSet::new();
    let names =
        (0_u32..).map(|it| format!("read:{it}")).filter(|key| partitions.insert(site.copies_of(key).0));
    let keys = Vec::from_iter(names.take(16));
    // The log of a single node orders all commands.
    let locked_writes = if site.world.lock().nodes.len() == 1 { 0 } else { 8 };
    let one_write: fn(usize) -> bool = |place| place == 7;
    for (read, is_write, expected) in [
        ("GET", one_write, 0),
        ("LLEN", one_write, 0),
        ("GET", |place| place % 2 == 1, locked_writes),
        ("LLEN", |place| place % 2 == 1, locked_writes),
    ] {
        let command =
            |(place, key)| if is_write(place) { format!("SET {key} 1") } else { format!("{read} {key}") };
        let commands = Vec::from_iter(keys.iter().enumerate().map(|it| words(&command(it))));
        let before = counts_of(&site.world.lock());
        let replies = site.connect_steadily(0)?.exchange(&commands).await;
        let after = counts_of(&site.world.lock());
        let cost = [after.locks - before.locks, after.votes - before.votes];
        if cost != [expected; 2]
            || replies.len() < commands.len()
            || replies.iter().any(|it| it.code().is_some())
        {
            return Err(format!("{commands:?} get {replies:?}, and take {cost:?} locks and votes"));
        }
        sleep(PAUSE).await;
        if expected == 0 && has_journal(&site.world.lock(), &partitions) {
            return Err(format!("{commands:?} have written a journal"));
        }
    }
    Ok(())
}

/// Returns whether any store has ever had a journal of one of these partitions.
fn has_journal(world: &World, partitions: &BTreeSet<Partition>) -> bool {
    let mut stores = world.nodes.iter().filter_map(|node| Some(&node.process.as_ref()?.engine));
    stores.any(|store| {
        partitions.iter().any(|it| !matches!(store.read(&reserved_key(*it, "transactions")), Ok(None)))
    })
}

/// Checks all kinds of requests, and returns the number of the requests.
///
/// # Errors
/// A request has failed, or a count is beyond its bound.
pub(crate) async fn check(world: &Arc<Mutex<World>>, seed: u64) -> Result<u64, String> {
    let site = Site::new(world, Vec::new());
    check_reads(&site).await?;
    for row in 0..ROWS {
        set_delays(&site, Duration::ZERO, DELAY).await;
        let trips = in_a_row(&site, (seed, row)).await?;
        set_delays(&site, DELAY, Duration::ZERO).await;
        let (syncs, shared) = (in_a_row(&site, (seed, row)).await?, shared(&site, (seed, row)).await?);
        let counts = format!("request {row}: {syncs:.2} syncs, {trips:.2} round trips, {shared:.2} shared");
        world.lock().note(&counts);
        if syncs > SYNCS || trips > ROUND_TRIPS || shared < SHARED {
            return Err(counts);
        }
    }
    let plain = Client { row: ROWS, ..Client::new(&site, (seed, ROWS - 1), 1)? };
    try_join(shared(&site, (seed, ROWS - 1)), plain.repeat(Instant::now() + PAUSE, PLAIN_SYNCS)).await?;
    Ok(site.next_number())
}
