//! The memory of an attempt. It waits for memory only before it has a lock, and only as a group of one that
//! nobody waits behind. Later it only tries to get more, and otherwise ends without an effect (rule R33).

use std::sync::Arc;

use caskade_base::pool::{COMMAND_BYTES, Pool, Share, WRITTEN_COPIES};
use caskade_kv::Failure;
use tokio::time::Instant;

use super::attempt::{Attempt, Halt};
use super::groups::{DESERTED, Group, Member};
use super::inputs::KEY_BYTES;
use crate::route::commit::hold::Hold;
use crate::route::presence::Presence;

/// Memory of an attempt without keys.
const ATTEMPT_BYTES: u64 = 8 << 10;
/// Part of the pool that an attempt takes at most for values of unknown size.
const UNREAD_PARTS: u64 = 32;

/// Returns the most that a group can get. The requests of its members stay in memory meanwhile.
fn largest(pool: &Pool, group: &Group) -> u64 {
    let works = group.members.iter().map(|member| &member.work);
    let own = works.map(|work| WRITTEN_COPIES * work.bytes() + COMMAND_BYTES * work.parts.len() as u64).sum();
    pool.largest(Share::Work).saturating_sub(own)
}

/// Returns the memory that the next attempt waits for, after one has lacked these bytes.
///
/// # Errors
/// The node can never give as much.
pub(super) fn next_need(pool: &Pool, group: &Group, lacking: u64) -> Result<u64, Failure> {
    let (largest, of_pool) = (largest(pool, group), pool.largest(Share::Work));
    if lacking > largest {
        return Err(Failure::beyond_memory(lacking + (of_pool - largest), of_pool));
    }
    Ok(lacking.saturating_mul(2).min(largest))
}

impl Attempt<'_> {
    /// Reserves the memory that the earlier attempts have lacked, or that short values of its keys need.
    pub(super) async fn reserve_memory(&mut self, hold: &Hold) -> Result<(), Halt> {
        let (pool, meter) = (&self.driver.shared().pool, Arc::clone(&self.workspace.lock().inputs.meter));
        let keys = self.keys.len() as u64;
        let read = keys.saturating_sub((hold.blind.len() + hold.deleted.len()) as u64);
        let unread = (read * pool.uncounted()).min(pool.size() / UNREAD_PARTS);
        let bytes = self.needs.max(ATTEMPT_BYTES + KEY_BYTES * keys + unread);
        if meter.try_reserve(bytes) {
            return Ok(());
        }
        if self.group.has_queue() {
            return Err(Failure::short_of_memory().into());
        }
        next_need(pool, self.group, bytes)?;
        let began = Instant::now();
        let arrival = self.group.members.iter().map(|member| member.work.arrival).min();
        let reserved = meter.reserve(arrival.unwrap_or_default(), bytes).await;
        *self.deadline += began.elapsed();
        if began.elapsed() >= Presence::LOOK_PAUSE && self.group.members.iter().all(Member::has_left) {
            return Err(Failure::Refused(DESERTED.to_owned()).into());
        }
        reserved.map_err(|shortage| shortage.failure(bytes).into())
    }
}
