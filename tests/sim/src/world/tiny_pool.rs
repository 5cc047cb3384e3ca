//! Gives each node a tiny pool of memory, which other work fills at random times.
//!
//! Checks that no wait for memory gives up, as one in a circle would, and that all grants return.

use std::cell::RefCell;
use std::sync::Arc;
use std::time::Duration;

use caskade_base::host::Host;
use caskade_base::pool::{Pool, Share};
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use tokio::time::{Instant, sleep};

use crate::machine::SimMachine;

const POOL_BYTES: u64 = 2 << 20;
/// Upper bounds of the time for which the other work keeps a pool, and of its pause, in milliseconds.
const FILLED_MS_MAX: u64 = 100;
const FREE_MS_MAX: u64 = 200;
/// Time within which the work of a run ends.
const END_WITHIN: Duration = Duration::from_secs(90);

thread_local! {
    /// The pool of each process of this thread's simulation.
    static POOLS: RefCell<Vec<(Arc<Pool>, Arc<SimMachine>)>> = const { RefCell::new(Vec::new()) };
}

pub(super) fn shrink(pool: &Arc<Pool>, host: &Host, machine: &Arc<SimMachine>, seed: u64) {
    pool.resize(POOL_BYTES);
    pool.count_everything();
    POOLS.with_borrow_mut(|pools| pools.push((Arc::clone(pool), Arc::clone(machine))));
    let (pool, mut rng) = (Arc::clone(pool), StdRng::seed_from_u64(seed));
    host.spawn(async move {
        loop {
            sleep(Duration::from_millis(rng.random_range(1..=FREE_MS_MAX))).await;
            // Around the bound of the work of clients, so that some of it gets a part of what it needs.
            let _other = pool.count(Share::Work, POOL_BYTES / 1000 * rng.random_range(830..=860));
            sleep(Duration::from_millis(rng.random_range(1..=FILLED_MS_MAX))).await;
        }
    });
}

/// Waits until each running node has had an unused pool.
pub(crate) async fn check_end() -> Result<(), String> {
    let (mut pools, began) = (POOLS.take(), Instant::now());
    if pools.iter().any(|(pool, _)| pool.figures().given_up > 0) {
        return Err("a wait for memory has given up".into());
    }
    loop {
        pools.retain(|(pool, machine)| {
            machine.is_running() && pool.figures().granted_bytes + pool.figures().waiting > 0
        });
        match pools.first() {
            None => return Ok(()),
            Some(_) if began.elapsed() < END_WITHIN => sleep(Duration::from_millis(7)).await,
            Some((pool, _)) => return Err(format!("memory does not return: {:?}", pool.figures())),
        }
    }
}
