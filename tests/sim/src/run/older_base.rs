//! The simulation of [`Profile::OlderBase`](crate::faults::Profile::OlderBase): a copy becomes the base
//! although it has missed writes and deletions, whose tombstones are gone.
//!
//! Clients may read older values until the newer copies return. Then each key must have its last acknowledged
//! state.

use std::sync::Arc;

use caskade_engine::SyncPolicy;
use futures::future::try_join;
use parking_lot::Mutex;
use rand::RngExt;
use rand::rngs::StdRng;
use rand::seq::SliceRandom;

use super::ledger::{Ledger, key};
use super::restored::{MARKS_MS, pass};
use super::{FORM_MAX, Failed, Report, records, wait_healed};
use crate::resp::abandoned_pops::Queues;
use crate::resp::restored_votes::Writer;
use crate::settings::{self, Choice};
use crate::world::{Shape, World};

/// A multiple of this as the world's seed selects no history, and no retention of tombstones.
const PLAIN_WORLDS: u64 = 20;
/// Time in which a dead node is declared down, or a started one serves, in milliseconds.
const CHANGE_MS: u64 = 5_000;
/// Time in which the receipt of a pop expires, in milliseconds.
pub(crate) const RECEIPT_MS: u64 = 25_000;

/// Runs one seed.
pub(super) async fn simulate(seed: u64, mut rng: StdRng) -> Result<Report, Failed> {
    let is_restore = seed % 4 == 3;
    let has_two_merges = seed % 8 == 4;
    let shape = Shape {
        nodes: if has_two_merges { 4 } else { 3 },
        replicas: 2,
        formed: true,
        rebuild_delay_ms: if is_restore { 300_000 } else { 100 },
        sync_pause: Shape::SYNC_PAUSE,
        sync: SyncPolicy::Always,
        takeovers: false,
        is_old: false,
    };
    let ledger = Ledger::new(World::new(u64::from(rng.random::<u32>()) * PLAIN_WORLDS, &shape));
    let trace = ledger.world.lock().trace();
    let report = if has_two_merges {
        two_merges(&ledger, &mut rng).await
    } else if seed % 16 == 10 {
        returned_pops(&ledger, &mut rng, seed / 16 % 3 == 2).await
    } else if seed % 8 == 1 {
        // A base may have no copy of a whole database. A weak one keeps shares that it has applied alone,
        // which only a tombstone deletes.
        let needs_tombstones = crate::together::is_on() || settings::has(Choice::WeakSync);
        unrequested_writes(&ledger, &mut rng, if needs_tombstones { 1 } else { seed / 8 % 3 }).await
    } else {
        phases(&ledger, &mut rng, seed % 4).await
    };
    report.map_err(|why| Failed { why, trace: trace.lines() })
}

/// Two differing copies return after a takeover, in any order, and the base restarts between them.
async fn two_merges(ledger: &Ledger, rng: &mut StdRng) -> Result<Report, String> {
    let world = &ledger.world;
    wait_healed(world, &mut [], FORM_MAX).await?;
    let mut nodes = [0, 1, 2, 3];
    nodes.shuffle(rng);
    // The node without a vote comes first, so that the other two keep their majority.
    let voters = world.lock().log.voters();
    nodes.sort_by_key(|node| voters.contains(&world.lock().nodes[*node].id));
    let [older, base, third, fourth] = nodes;
    world.lock().crash(base, false);
    pass(world, CHANGE_MS).await?;
    ledger.write_all(third, 0..90, Some("first")).await;
    pass(world, MARKS_MS).await?;
    world.lock().crash(older, false);
    pass(world, CHANGE_MS).await?;
    change_and_forget(ledger, third).await?;
    pass(world, MARKS_MS).await?;
    world.lock().crash(third, true);
    world.lock().crash(fourth, true);
    world.lock().start(base);
    take_over(world, base).await?;
    world.lock().start(if rng.random_ratio(2, 3) { older } else { third });
    pass(world, rng.random_range(0..2 * CHANGE_MS)).await?;
    world.lock().crash(base, rng.random());
    ledger.recover(&mut []).await?;
    Ok(Report { faults: 1, ..ledger.check().await? })
}

/// After its takeover, the base finishes a transaction and expires keys that the other nodes have changed.
/// `course`: with 1 or 2 the transaction stays open until they return; with 1 they still have tombstones.
async fn unrequested_writes(ledger: &Ledger, rng: &mut StdRng, course: u64) -> Result<Report, String> {
    let world = &ledger.world;
    wait_healed(world, &mut [], FORM_MAX).await?;
    let mut nodes = [0, 1, 2];
    nodes.shuffle(rng);
    let [base, second, third] = nodes;
    pass(world, MARKS_MS).await?;
    ledger.write_expiring(third, 300..330, 3 * CHANGE_MS).await;
    let mut writer = Writer::new(world);
    // Only a transaction whose votes are all on the base is committed there.
    if course == 0 {
        writer.use_only_keys_on(base);
    }
    let [changed, kept] = ["changed", "kept"].map(|family| writer.transaction(family, "first"));
    if course == 0 {
        try_join(writer.commit(second, &changed), writer.commit(third, &kept)).await?;
    } else {
        writer.commit(third, &kept).await?;
        writer.commit(base, &changed).await?;
    }
    world.lock().crash(base, true);
    pass(world, 2 * CHANGE_MS).await?;
    let last = writer.transaction("changed", "last");
    writer.commit(second, &last).await?;
    ledger.write_all(third, 300..330, Some("renewed")).await;
    if course != 1 {
        change_and_forget(ledger, third).await?;
    }
    pass(world, MARKS_MS).await?;
    world.lock().crash(second, true);
    world.lock().crash(third, true);
    world.lock().start(base);
    take_over(world, base).await?;
    if rng.random() {
        world.lock().crash(base, rng.random());
        world.lock().start(base);
    }
    ledger.touch(base, 300..310).await;
    pass(world, 2 * CHANGE_MS).await?;
    ledger.recover(&mut []).await?;
    match &writer.stale_keys(rng).await?[..] {
        [] => Ok(Report { faults: 1, ..ledger.check().await? }),
        stale => Err(format!("{stale:?} lack an acknowledged transaction")),
    }
}

/// After its takeover, the base returns popped jobs to queues that the other nodes have changed. `is_late`:
/// these have returned the jobs, too.
async fn returned_pops(ledger: &Ledger, rng: &mut StdRng, is_late: bool) -> Result<Report, String> {
    let world = &ledger.world;
    wait_healed(world, &mut [], FORM_MAX).await?;
    let mut nodes = [0, 1, 2];
    nodes.shuffle(rng);
    let [base, second, third] = nodes;
    pass(world, MARKS_MS).await?;
    let mut queues = Queues::abandon(world, base, rng).await?;
    pass(world, if is_late { RECEIPT_MS } else { CHANGE_MS }).await?;
    queues.push_more(rng).await?;
    world.lock().crash(second, true);
    world.lock().crash(third, true);
    world.lock().start(base);
    take_over(world, base).await?;
    // The others return before, while or after the base returns the jobs.
    pass(world, if rng.random() { RECEIPT_MS } else { rng.random_range(0..RECEIPT_MS) }).await?;
    ledger.recover(&mut []).await?;
    pass(world, RECEIPT_MS).await?;
    queues.check(rng).await?;
    Ok(Report { faults: 1, ..ledger.check().await? })
}

/// `course`: 0 is a takeover, 1 a takeover and a lost disk, 2 a fork, and 3 the restore of a last copy.
async fn phases(ledger: &Ledger, rng: &mut StdRng, course: u64) -> Result<Report, String> {
    let world = &ledger.world;
    wait_healed(world, &mut [], FORM_MAX).await?;
    let mut nodes = [0, 1, 2];
    nodes.shuffle(rng);
    let [absent, second, third] = nodes;
    ledger.write_all(third, 0..90, Some("first")).await;
    pass(world, MARKS_MS).await?;
    let copy = world.lock().copy_directory(second);
    let common = world.lock().log.state();
    if course == 3 {
        change_and_forget(ledger, third).await?;
    }
    world.lock().crash(absent, rng.random());
    pass(world, CHANGE_MS).await?;
    if course != 3 {
        change_and_forget(ledger, third).await?;
    }
    ledger.write_all(third, 80..130, Some("last")).await;
    pass(world, MARKS_MS).await?;
    world.lock().crash(second, true);
    if course != 3 {
        world.lock().crash(third, true);
    }
    if course >= 2 {
        world.lock().restore_directory(second, copy);
    }
    if course == 2 {
        world.lock().fork([absent, second], common);
    }
    world.lock().start(absent);
    if course >= 2 {
        world.lock().start(second);
    } else {
        take_over(world, absent).await?;
    }
    pass(world, CHANGE_MS).await?;
    // Some were deleted on the other side, and the others are new.
    ledger.write_all(absent, (0..6).chain(200..212), Some("of the base")).await;
    if course == 1 {
        world.lock().lose_disk(third);
    }
    if course == 0 && rng.random() {
        world.lock().start(second);
        pass(world, rng.random_range(0..CHANGE_MS)).await?;
    }
    let given_up = ledger.recover(&mut []).await?;
    Ok(Report { faults: 1, give_ups: u64::from(given_up.is_some()), ..ledger.check().await? })
}

/// Deletes keys, and waits until no in-sync copy has their tombstones.
async fn change_and_forget(ledger: &Ledger, node: usize) -> Result<(), String> {
    ledger.write_all(node, 0..40, None).await;
    ledger.write_all(node, 60..110, Some("second")).await;
    for _ in 0..10 {
        pass(&ledger.world, 2_500).await?;
        let world = ledger.world.lock();
        world.merge_all();
        if (0..40).all(|number| records(&world, &key(number)).is_empty()) {
            return Ok(());
        }
    }
    Err("the tombstones stay".to_owned())
}

pub(crate) async fn take_over(world: &Arc<Mutex<World>>, node: usize) -> Result<(), String> {
    for _ in 0..10 {
        world.lock().take_over(node);
        pass(world, 1_500).await?;
        if world.lock().taken_over.is_some() {
            return Ok(());
        }
    }
    Err(format!("node {node} cannot take over"))
}
