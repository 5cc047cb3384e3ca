//! Further clients that any kind of faults may have, in databases of their own.
//!
//! One counts with a script and sets keys that expire, and one overfills a cache. So the nodes run scripts,
//! expire keys and evict them under all faults. They begin when the cluster has formed, and end with the
//! faults.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::reply::{Reply, eval, lines, words};
use super::wire::{Site, dawdle};
use crate::settings::{self, Choice};
use crate::world::World;

const COUNTED_DATABASE: u16 = 8;
const LIMITED_DATABASE: u16 = 9;
const LIMIT_BYTES: usize = 16 << 10;
/// Longest pause between two requests of one client, and longest life of a key; in milliseconds.
const PAUSE_MS_MAX: u64 = 500;
const COUNT: &str = "redis.call('SET', KEYS[2], 1, 'PX', ARGV[1]) return redis.call('INCR', KEYS[1])";

/// Starts the clients that the seed has drawn. `may_lose`: the faults may take acknowledged writes.
pub(crate) fn start(world: &Arc<Mutex<World>>, may_lose: bool) {
    let rng = || StdRng::seed_from_u64(world.lock().rng.random());
    if settings::has(Choice::Scripts) {
        tokio::spawn(count(Site::new(world, Vec::new()), rng(), may_lose));
    }
    if settings::has(Choice::Limit) {
        tokio::spawn(overfill(Site::new(world, Vec::new()), rng()));
    }
}

/// Returns whether the seed has one of these clients.
pub(crate) fn are_chosen() -> bool {
    settings::has(Choice::Scripts) || settings::has(Choice::Limit)
}

/// Ends the clients, and waits until their keys have expired.
pub(super) async fn stop(world: &Mutex<World>) {
    world.lock().are_neighbours_stopped = true;
    if are_chosen() {
        tokio::time::sleep(Duration::from_millis(4 * PAUSE_MS_MAX)).await;
    }
}

/// Returns the databases in the text of `INFO keyspace` that are not those of these clients, such as `db0`.
pub(super) fn other_databases(sizes: &str) -> impl Iterator<Item = &str> {
    let own = [COUNTED_DATABASE, LIMITED_DATABASE].map(|number| format!("db{number}"));
    let names = sizes.lines().filter_map(|line| Some(line.split_once(":keys=")?.0));
    names.filter(move |name| !own.iter().any(|it| it == name))
}

/// # Panics
/// A count lacks an acknowledged run, or has a refused one. That fails the seed.
async fn count(site: Site, mut rng: StdRng, may_lose: bool) {
    let mut last = 0;
    let mut possible = 0;
    while !site.world.lock().are_neighbours_stopped {
        let mut wire = site.connect(&mut rng).await;
        // With the tag of the counter, the script needs only one partition.
        let tag = ["count", "one", "other"][rng.random_range(0..3)];
        let script = eval(COUNT, &format!("2 count {{{tag}}}expiring {}", rng.random_range(1..PAUSE_MS_MAX)));
        let replies = wire.exchange(&[words(&format!("SELECT {COUNTED_DATABASE}")), script]).await;
        possible += i64::from(!replies.get(1).is_some_and(Reply::is_refusal));
        if let [Reply::Text(_), Reply::Int(count)] = replies[..] {
            let is_right = (last + 1..=possible).contains(&count);
            assert!(is_right || may_lose, "a script counts {count} after {last}, in {possible} runs");
            last = count;
        }
        dawdle(&mut rng, PAUSE_MS_MAX).await;
    }
}

async fn overfill(site: Site, mut rng: StdRng) {
    let limit = format!("CASK.DATABASES LIMIT {LIMITED_DATABASE} {LIMIT_BYTES} allkeys-lru");
    let mut is_limited = false;
    while !site.world.lock().are_neighbours_stopped {
        let mut wire = site.connect(&mut rng).await;
        is_limited = is_limited || wire.ask(&limit).await == Some(Reply::text("OK"));
        if is_limited {
            let value = "v".repeat(LIMIT_BYTES / 32);
            let sets =
                String::from_iter((0..4).map(|_| format!("; SET cached{} {value}", site.next_number())));
            wire.exchange(&lines(&format!("SELECT {LIMITED_DATABASE}{sets}"))).await;
        }
        dawdle(&mut rng, PAUSE_MS_MAX).await;
    }
}
