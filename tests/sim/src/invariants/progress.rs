//! While a majority of the voters and an in-sync copy of a key are on sound nodes, that key takes a write
//! within [`PROGRESS_US_MAX`] of the last fault.
//!
//! A node is sound if its process runs and its disk is quick. The other nodes may be dead or paused, and
//! their disks slow or hung. Connections may be silent. Nothing is promised while a path is blocked or
//! delayed, or a disk is full. If writes demand a follower, two nodes with data must be sound.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use caskade_base::id::NodeId;
use caskade_engine::slots::partition_of;
use caskade_kv::{Action, Operation};

use super::Watch;
use crate::machine::virtual_us;
use crate::world::{SimNode, World};

/// Longest time without a write, in microseconds: `disk_timeout_ms`, a lease, an election, and as much again.
const PROGRESS_US_MAX: u64 = 15_000_000;
/// Interval of the writes, in microseconds.
const WRITE_PAUSE_US: u64 = 1_000_000;
/// Number of keys, each in a partition of its own.
const KEYS: usize = 8;
/// Longest pause between two syncs of a disk that counts as quick.
const QUICK_SYNC: Duration = Duration::from_millis(400);

/// The progress of each key.
#[derive(Default)]
pub(super) struct Progress {
    rounds: usize,
    written_us: u64,
    /// For each key: its newest published version, and the time since when a newer one is due.
    keys: [(u64, u64); KEYS],
}

fn is_sound(node: &SimNode) -> bool {
    let runs = node.process.as_ref().is_some_and(|process| {
        let has_failed = process.node.plane.store_failed() || process.node.lifecycle.is_ending();
        process.machine.is_running() && !has_failed
    });
    runs && node.speed.is_within(QUICK_SYNC)
}

impl Watch for Progress {
    fn check(&mut self, world: &World) -> Result<(), String> {
        let now_us = virtual_us();
        if !world.promises_progress || now_us < self.written_us + WRITE_PAUSE_US {
            return Ok(());
        }
        // A run does not call its watches while it writes and reads all keys, so no write was tried
        // meanwhile.
        let untried_us = (now_us - self.written_us).saturating_sub(2 * WRITE_PAUSE_US);
        self.keys.iter_mut().for_each(|(_, since_us)| *since_us += untried_us);
        (self.written_us, self.rounds) = (now_us, self.rounds + 1);
        let members = world.running_members().into_iter().map(|number| &world.nodes[number]);
        let sound: Vec<&SimNode> = members.filter(|node| is_sound(node)).collect();
        let ids: BTreeSet<NodeId> = sound.iter().map(|node| node.id).collect();
        let (state, voters) = (world.log.state(), world.log.voters());
        let has_data = |id: &NodeId| state.member(*id).is_some_and(|it| it.announcement.weight > 0);
        let takers =
            ids.iter().filter(|id| has_data(id) || state.is_witness(**id) && state.data_members() > 1);
        let followers_min =
            world.settings.min_replicas_to_write.map_or(state.most_followers_by_default(), |it| it as usize);
        let machines = state.machines();
        let lacks_machine = world.settings.min_replicas_to_write.is_none()
            && BTreeSet::from_iter(ids.iter().filter_map(|id| machines.get(id))).len() == 1;
        let is_promised = 2 * voters.intersection(&ids).count() > voters.len()
            && takers.count() > followers_min
            && !lacks_machine
            && world.network.is_open()
            && world.full_disks.is_empty();
        for (number, (version, since_us)) in self.keys.iter_mut().enumerate() {
            let key = Bytes::from(format!("progress-{number}"));
            let Some(entry) = state.partition(partition_of(&key)) else { continue };
            let primary = world.nodes.iter().find(|node| Some(node.id) == entry.primary());
            let record = primary.and_then(|node| node.process.as_ref()?.engine.read(&key).ok()?);
            let newest = record.map_or(0, |record| record.version);
            if newest > *version || !is_promised || !entry.in_sync().any(|copy| ids.contains(&copy.node)) {
                (*version, *since_us) = (newest.max(*version), now_us);
            }
            let waited_us = now_us - (*since_us).max(world.fault_us).max(world.process_changed_us);
            if waited_us > PROGRESS_US_MAX {
                return Err(format!("{key:?} has taken no write for {} ms: {entry}", waited_us / 1000));
            }
            let through = sound.get((self.rounds + number) % sound.len().max(1));
            if let Some(process) = through.and_then(|node| node.process.as_ref()) {
                let (plane, write) = (process.node.plane.clone(), Operation { key, action: Action::Add(1) });
                process.host.spawn(async move { drop(plane.submit(write).wait().await) });
            }
        }
        Ok(())
    }
}
