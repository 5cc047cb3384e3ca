//! WAITAOF, SAVE and BGSAVE. The data files are a node's append-only file, and no dump file is written.
//!
//! Invariant: a reply that promises durability follows a sync of the copies, whatever the setting `sync` is.

use std::sync::Arc;
use std::time::Duration;

use caskade_commands::arguments::is;
use caskade_data::Durability;

use super::context::{Context, Handled, later};
use super::errors::{integer, syntax_error};
use super::wait::time_of_wait;
use crate::resp::parser::Args;
use crate::resp::reply::Refusal;
use crate::resp::state::ServerState;
use crate::resp::written::Written;

/// Pause before the nodes are asked again.
const ROUND_PAUSE: Duration = Duration::from_millis(100);
/// Time for which the nodes' first answers are awaited even after a shorter time-out. Without them, the reply
/// would deny writes that are synced already.
const FIRST_ROUND: Duration = Duration::from_secs(1);
/// Longest time of SAVE and BGSAVE, and of WAITAOF within a transaction. It outlasts a failover.
// docs/limits.md#connections: Time for which SAVE or BGSAVE waits for all copies to sync | error
const SAVE_TIME_MAX: Duration = Duration::from_secs(10);
const NOT_SAVED: &str = "ERR a partition has no primary, or a node has not confirmed its sync; with sync = \
                         interval or never, a power failure may lose acknowledged writes; run `caskctl \
                         doctor`, and retry";

/// Syncs the copies of the written partitions until the result is enough, or the time has passed. Returns the
/// last result.
async fn sync_until(
    server: Arc<ServerState>,
    written: Written,
    time: Duration,
    is_enough: impl Fn(Durability) -> bool,
) -> Result<Durability, Refusal> {
    let front_ends = server.plane.front_ends();
    let deadline = tokio::time::Instant::now() + time;
    let (mut found, partitions) = (Durability::default(), written.partitions());
    let mut until = deadline.max(tokio::time::Instant::now() + FIRST_ROUND);
    while let Ok(round) = tokio::time::timeout_at(until, front_ends.make_durable_in(&partitions)).await {
        (found, until) = (round, deadline);
        let next = tokio::time::Instant::now() + ROUND_PAUSE;
        if is_enough(found) {
            break;
        }
        tokio::time::sleep_until(next.min(deadline)).await;
        if next >= deadline {
            break;
        }
    }
    if found.is_whole {
        written.note_durable();
    }
    Ok(found)
}

/// `WAITAOF numlocal numreplicas timeout`: the primary of each partition is the local server.
pub(super) fn waitaof(context: &mut Context<'_>, args: Args<'_>) -> Handled {
    let wants_primaries = match integer(args.get(1))? {
        0 => false,
        1 => true,
        _ => return Err("ERR value is out of range, value must between 0 and 1".into()),
    };
    let replicas = integer(args.get(2)).ok().and_then(|count| usize::try_from(count).ok());
    let replicas = replicas.ok_or("ERR value is out of range, must be positive")?;
    let time = time_of_wait(args.get(3))?;
    // As in Redis, it waits for no further copy within a transaction.
    let is_queued = context.within.is_some();
    let is_enough = move |found: Durability| {
        is_queued || (found.on_primaries || !wants_primaries) && found.replicas >= replicas
    };
    let time = if is_queued { SAVE_TIME_MAX } else { time };
    // INFO shows no replicas, and Redisson asks it again after each lock whose count differs from that. With
    // replicas in INFO, it would fail each lock while a follower is away.
    let counts_replicas = replicas > 0 || !wants_primaries;
    let synced = sync_until(Arc::clone(context.server), context.client.written.clone(), time, is_enough);
    later(context, synced, move |found, to| {
        to.array(2);
        to.integer(found.on_primaries.into());
        to.integer(if counts_replicas { found.replicas as i64 } else { 0 });
    })
}

/// `SAVE`
pub(super) fn save(context: &mut Context<'_>, _args: Args<'_>) -> Handled {
    reply_when_saved(context, "OK")
}

/// `BGSAVE [SCHEDULE]`: replies only after the sync, because INFO and LASTSAVE show no save in progress.
pub(super) fn bgsave(context: &mut Context<'_>, args: Args<'_>) -> Handled {
    if args.len() > 2 || args.len() == 2 && !is(args.get(1), "schedule") {
        return Err(syntax_error());
    }
    let is_queued = context.within.is_some();
    reply_when_saved(
        context,
        if is_queued { "Background saving scheduled" } else { "Background saving started" },
    )
}

fn reply_when_saved(context: &Context<'_>, reply: &'static str) -> Handled {
    let synced =
        sync_until(Arc::clone(context.server), Written::default(), SAVE_TIME_MAX, |found| found.is_complete);
    let saved = async move { synced.await?.is_complete.then_some(()).ok_or(NOT_SAVED.into()) };
    later(context, saved, move |(), to| to.status(reply))
}
