//! Two mishaps of operators, which follow the random faults of a seed while its clients continue.
//!
//! A copy of a directory starts while its original is down, and must be refused. A node dies during a plan,
//! and the plan must end without it.

use std::sync::Arc;
use std::time::Duration;

use caskade_engine::testing::FaultyFileSystem;
use parking_lot::Mutex;
use rand::RngExt;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use tokio::time::Instant;

use super::restored::pass;
use super::{HEAL_MAX, wait_healed};
use crate::faults::Fault;
use crate::invariants::Watch;
use crate::settings::{self, Choice};
use crate::world::World;

/// The number in the address of a copy.
const PLACE_OF_COPY: usize = 99;
/// Time in which the cluster learns that a directory has changed, in milliseconds.
const REPORTED_MS: u64 = 4_000;
/// Time limit for the refusal of a copy, and for a plan.
const MISHAP_MAX: Duration = Duration::from_secs(40);

/// Plays the mishaps that the seed has drawn, on a whole cluster, and heals it again.
pub(super) async fn play(
    world: &Arc<Mutex<World>>,
    watched: &mut [Box<dyn Watch>],
    rng: &mut StdRng,
) -> Result<(), String> {
    for mishap in [Choice::CopiedDirectory, Choice::DeathInPlan].into_iter().filter(|it| settings::has(*it)) {
        let state = world.lock().log.state();
        let mut members = world.lock().running_members();
        members.retain(|node| state.replicas_on(world.lock().nodes[*node].id).next().is_some());
        let voters = world.lock().log.voters().len();
        let is_stable = voters >= 3 && state.placement.leaving.is_empty();
        let Some(&node) = members.choose(rng) else { break };
        if !is_stable {
            break;
        }
        if mishap == Choice::CopiedDirectory {
            let copy = world.lock().nodes[node].disk.killed();
            // A start changes the directory, even if no client writes to it.
            world.lock().apply_fault(&Fault::Restart(node));
            pass(world, REPORTED_MS).await?;
            start_copy(world, node, copy, rng.random()).await?;
        } else if members.len() > 3 {
            die_while_leaving(world, node, rng.random_range(0..600)).await?;
        }
        wait_healed(world, watched, HEAL_MAX).await?;
    }
    Ok(())
}

/// Kills a node, and runs an older copy of its directory at another address until that is refused.
pub(crate) async fn start_copy(
    world: &Arc<Mutex<World>>,
    node: usize,
    copy: FaultyFileSystem,
    is_elected: bool,
) -> Result<(), String> {
    world.lock().crash(node, false);
    world.lock().note(&format!("a copy of the directory of node {node} starts elsewhere"));
    let original = std::mem::replace(&mut world.lock().nodes[node].disk, copy);
    let place = std::mem::replace(&mut world.lock().nodes[node].place, PLACE_OF_COPY);
    let id = world.lock().nodes[node].id;
    let log = world.lock().log.clone();
    let registered = || log.state().member(id).map(|member| member.announcement.peer_addrs.clone());
    let before = registered();
    world.lock().start(node);
    let began = Instant::now();
    while !world.lock().nodes[node].process.as_ref().is_some_and(|it| it.node.lifecycle.is_ending()) {
        if is_elected {
            log.stand(id);
        }
        pass(world, 1).await?;
        if registered() != before || began.elapsed() > MISHAP_MAX {
            return Err(format!("the copy of node {node} is not refused; the node is at {:?}", registered()));
        }
    }
    let mut world = world.lock();
    world.crash(node, false);
    world.nodes[node].disk = original;
    world.nodes[node].place = place;
    Ok(())
}

async fn die_while_leaving(world: &Arc<Mutex<World>>, node: usize, after_ms: u64) -> Result<(), String> {
    world.lock().apply_fault(&Fault::Leave(node));
    pass(world, after_ms).await?;
    world.lock().apply_fault(&Fault::Kill(node));
    let began = Instant::now();
    loop {
        pass(world, 500).await?;
        let state = world.lock().log.state();
        let Some(plan) = &state.plans.running else { return Ok(()) };
        if began.elapsed() > MISHAP_MAX {
            return Err(format!(
                "{} partitions stay moving while node {node} is dead: {plan:?}",
                state.moving()
            ));
        }
    }
}
