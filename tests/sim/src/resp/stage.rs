//! Three nodes with fixed delays, for scenes that choose the primaries of their keys.

use std::sync::Arc;
use std::time::Duration;

use caskade_data::TransactionCounts;
use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::seq::SliceRandom;
use tokio::time::{Instant, sleep};

use super::reply::{Reply, Words, lines};
use super::wire::{PAUSE, Site, Wire};
use crate::faults::Fault;
use crate::world::World;

const SYNC: Duration = Duration::from_millis(10);
pub(super) const ONE_WAY: Duration = Duration::from_millis(10);

pub(super) fn demand(holds: bool, violation: impl FnOnce() -> String) -> Result<(), String> {
    if holds { Ok(()) } else { Err(violation()) }
}

/// Returns the sum of the counts of all running nodes.
pub(super) fn counts_of(world: &World) -> TransactionCounts {
    let processes = world.nodes.iter().filter_map(|node| node.process.as_ref());
    processes.map(|it| it.node.plane.driver().counts()).fold(TransactionCounts::default(), |sum, it| {
        TransactionCounts {
            locks: sum.locks + it.locks,
            votes: sum.votes + it.votes,
            commits: sum.commits + it.commits,
            wide_commits: sum.wide_commits + it.wide_commits,
            script_runs: sum.script_runs + it.script_runs,
            stalls: sum.stalls + it.stalls,
        }
    })
}

pub(super) struct Stage {
    pub(super) site: Site,
    /// The last one is not the coordinator, so that its failure costs no other node its lease.
    pub(super) nodes: [usize; 3],
}

impl Stage {
    /// Draws the roles, and opens the connections between the nodes.
    pub(super) async fn new(world: &Arc<Mutex<World>>, rng: &mut StdRng) -> Result<Self, String> {
        let mut nodes = [0, 1, 2];
        nodes.shuffle(rng);
        let leader = world.lock().log.leader();
        if leader == Some(world.lock().nodes[nodes[2]].id) {
            nodes.reverse();
        }
        let stage = Self { site: Site::new(world, Vec::new()), nodes };
        for entry in nodes {
            for primary in nodes {
                let write = lines(&format!("SET {} 1", stage.key_at(primary)));
                stage.site.connect_steadily(entry)?.exchange(&write).await;
            }
        }
        sleep(PAUSE).await;
        let world = world.lock();
        world.nodes.iter().for_each(|node| node.speed.fix(SYNC));
        world.network.fix_delay(ONE_WAY);
        Ok(stage)
    }

    /// Returns a new key whose primary is this node.
    pub(super) fn key_at(&self, node: usize) -> String {
        loop {
            let key = format!("k{}", self.site.next_number());
            if self.site.copies_of(&key).1[0] == node {
                return key;
            }
        }
    }

    pub(super) fn apply(&self, fault: &Fault) {
        self.site.world.lock().apply_fault(fault);
    }

    pub(super) fn counts(&self) -> TransactionCounts {
        counts_of(&self.site.world.lock())
    }

    /// Checks that commands succeed within a time.
    pub(super) async fn promptly(
        &self,
        wire: &mut Wire,
        commands: &[Words],
        time: Duration,
    ) -> Result<(), String> {
        let began = Instant::now();
        let replies = wire.exchange(commands).await;
        let took = began.elapsed();
        let succeeds =
            replies.len() == commands.len() && replies.iter().map(Reply::code).all(|it| it.is_none());
        demand(succeeds && took <= time, || format!("{:?} gets {replies:?} after {took:?}", commands[0][0]))
    }
}
