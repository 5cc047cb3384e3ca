//! The pace of a backup, a restore or an undo: fixed, or what the clients of the cluster leave.
//!
//! Invariant: an adapted rate is at least [`FLOOR_BYTES_PER_S`], and exactly that while the load is unknown.

use std::time::{Duration, Instant};

use caskade_api::Nodes;
use caskade_api::pacer::{Pacer, Sample, load_of};
use caskade_engine::options::Budget;

use crate::args::Rate;
use crate::client::{Addr, Client, ClientError};

/// Lowest adapted rate, at which clients notice little.
const FLOOR_BYTES_PER_S: u64 = 4 << 20;
/// Target for the clients' p99, in percent of its value without this work.
const TARGET_PERCENT: u64 = 200;
/// Pause between two looks at the load.
const LOOK_PAUSE: Duration = Duration::from_millis(500);

/// Returns the address that the work must use, and its budget. An adapted one follows the load until the
/// program ends.
pub(crate) fn begin(addr: &Addr, rate: Rate) -> (Addr, Budget) {
    if let Rate::Fixed(bytes_per_s) = rate {
        return (addr.clone(), Budget::new(bytes_per_s));
    }
    let (addr, budget) = (addr.in_background(), Budget::new(FLOOR_BYTES_PER_S));
    tokio::spawn(adapt(addr.clone(), budget.clone()));
    (addr, budget)
}

async fn adapt(addr: Addr, budget: Budget) {
    let (began, mut client) = (Instant::now(), None);
    let mut pacer = Pacer::new(TARGET_PERCENT).with_floor(FLOOR_BYTES_PER_S);
    loop {
        let bytes_per_s =
            load(&addr, &mut client).await.map_or(FLOOR_BYTES_PER_S, |(commands_per_s, p99_us)| {
                let (now_ms, background_bytes) = (began.elapsed().as_millis() as u64, budget.taken());
                let sample = Sample { now_ms, background_bytes, commands_per_s, p99_us, ..Sample::default() };
                pacer.rates(sample).map_or(0, |rates| rates.copies)
            });
        if bytes_per_s != budget.bytes_per_s() {
            budget.set_bytes_per_s(bytes_per_s);
        }
        tokio::time::sleep(LOOK_PAUSE).await;
    }
}

/// Returns the commands a second of all clients, and their p99. Keeps a connection that has worked.
async fn load(addr: &Addr, kept: &mut Option<Client>) -> Result<(u64, u64), ClientError> {
    let mut client = match kept.take() {
        Some(client) => client,
        None => Client::connect(&addr.present()).await?,
    };
    let answer = client.question(&redis::cmd("CASK.NODES")).await?;
    let Nodes { nodes, .. } = client.read(&answer)?;
    *kept = Some(client);
    Ok(load_of(nodes.iter().map(|node| (node.ops_per_s, node.latency_p99_us))))
}
