//! WAIT: the number of further copies that have the writes of this connection.
//!
//! A write is acknowledged only when every in-sync or filling copy of its partition has it. So WAIT only has
//! to wait for copies that do not exist yet.

use std::time::Duration;

use caskade_engine::slots::{PARTITIONS, SLOTS};

use super::context::{Context, Handled, later};
use super::errors::{integer, timeout};
use crate::node::ClusterSlots;
use crate::resp::parser::Args;
use crate::resp::reply::Refusal;

/// Interval at which the copies are counted.
const LOOK_PAUSE: Duration = Duration::from_millis(20);
/// Longest time of one WAIT, because a client's timeout of 0 ("for ever") must not hold its connection that
/// long.
// docs/limits.md#connections: Time for which WAIT or WAITAOF blocks | the command replies
const WAIT_MAX: Duration = Duration::from_secs(3600);

/// Returns the smallest number of further copies among the partitions.
fn copies(topology: &ClusterSlots, partitions: &[u16]) -> i64 {
    let first_slot = |partition: u16| partition * (SLOTS / PARTITIONS);
    let of_one = |partition: &u16| {
        let slot = first_slot(*partition);
        let range = topology.ranges.iter().find(|range| (range.start..=range.end).contains(&slot));
        range.filter(|range| range.primary.is_some()).map_or(0, |range| range.replicas.len())
    };
    partitions.iter().map(of_one).min().unwrap_or(0) as i64
}

/// Parses the time-out of WAIT or WAITAOF.
pub(super) fn time_of_wait(text: &[u8]) -> Result<Duration, Refusal> {
    let time = timeout(text)?;
    Ok(if time.is_zero() { WAIT_MAX } else { time.min(WAIT_MAX) })
}

/// `WAIT numreplicas timeout`
pub(super) fn wait(context: &mut Context<'_>, args: Args<'_>) -> Handled {
    let wanted = integer(args.get(1))?;
    let timeout = time_of_wait(args.get(2))?;
    let (node, partitions) = (context.server.node.clone(), context.client.written.partitions());
    let within_transaction = context.within.is_some();
    let waited = async move {
        let deadline = tokio::time::Instant::now() + timeout;
        loop {
            let found = copies(&node.cluster_slots(None), &partitions);
            if found >= wanted || within_transaction || tokio::time::Instant::now() >= deadline {
                return Ok(found);
            }
            tokio::time::sleep(LOOK_PAUSE).await;
        }
    };
    later(context, waited, |found, to| to.integer(found))
}
