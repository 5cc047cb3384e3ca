//! Backups, undos, exports and imports follow a model through damage, foreign files, interruptions and
//! changes of the cluster. The test knows `caskctl` only by its exit codes, its answers and its files.
//!
//! After each step: exit code 0 implies that the result equals the model, foreign files are untouched, and
//! `verify` passes exactly if `restore` does. Conversely, a command on undamaged data succeeds.
//!
//! `CASKADE_BACKUP_SEED=N` repeats the steps, but not their timing; `CASKADE_BACKUP_STEPS` sets their number.
//! A failed test prints its steps and commands.

#![expect(clippy::print_stdout, reason = "the test framework shows the steps of a failed test")]

mod audit;
mod backups;
mod commands;
mod exports;
mod harm;
mod keys;
mod nodes;
mod restores;
mod steps;
mod storage;

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use caskade_tests::{Builder, Cluster, size, with_cluster};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use self::audit::{Backup, Place};
use self::keys::Keys;
use self::steps::{DECK, Step};
use self::storage::Storage;

const GATE_SEED: u64 = 1;
/// Limit of each command and of each wait for the cluster.
const WAIT_MAX: Duration = Duration::from_secs(180);
/// Share of each step in the limit of the test.
const STEP_LIMIT: Duration = Duration::from_secs(30);

/// Something that must have happened for a run to prove anything.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Effect {
    DamageRefused,
    BackupPurged,
    CommandInterrupted,
    KeysRestored,
    KeysImported,
    KeysUndone,
}

/// The programs under test, and the model of all that they store.
struct World<'a> {
    cluster: &'a mut Cluster,
    /// Another cluster, into which the checks restore and import.
    spare: Cluster,
    storage: Storage,
    /// The draws of the running step.
    rng: StdRng,
    keys: Keys,
    /// Earlier states of the keys, with their time in the form of `--at`.
    moments: Vec<(String, Keys)>,
    /// All backups that were begun, the oldest first.
    backups: Vec<Backup>,
    places: [Place; 3],
    /// Number of exports that were begun.
    exports: usize,
    effects: BTreeSet<Effect>,
}

impl<'a> World<'a> {
    async fn new(cluster: &'a mut Cluster, seed: u64) -> Result<Self> {
        let mut world = Self {
            cluster,
            spare: Cluster::start(1).await?,
            storage: Storage::new()?,
            rng: StdRng::seed_from_u64(seed),
            keys: Keys::new(),
            moments: Vec::new(),
            backups: Vec::new(),
            places: Place::all(),
            exports: 0,
            effects: BTreeSet::new(),
        };
        world.fill().await?;
        Ok(world)
    }

    /// Executes a step and checks the keys; each command has checked the files.
    async fn take(&mut self, step: Step, seed: u64) -> Result<()> {
        // The files that the programs make differ between runs. They must not shift the draws of later steps.
        self.rng = StdRng::seed_from_u64(seed);
        self.execute(step).await?;
        self.check_keys().await
    }
}

#[test]
fn exit_code_0_means_that_the_result_equals_the_model() {
    let seed = size("CASKADE_BACKUP_SEED", GATE_SEED);
    let count = size("CASKADE_BACKUP_STEPS", steps::deck().len());
    let repeat = format!("CASKADE_BACKUP_SEED={seed} CASKADE_BACKUP_STEPS={count}");
    println!("{repeat}");
    let builder = Builder::new(3).variable("CASKADE_HISTORY_KEEP_S", "86400");
    with_cluster(builder, WAIT_MAX + STEP_LIMIT * count as u32, async |cluster| {
        let mut rng = StdRng::seed_from_u64(seed);
        let mut world = World::new(cluster, rng.random()).await?;
        let mut taken = Vec::new();
        for (number, (step, seed)) in (1..).zip(steps::draw(&mut rng, count)) {
            println!("step {number}: {step:?}");
            world.take(step, seed).await.with_context(|| format!("{repeat}: step {number}, {step:?}"))?;
            taken.push(step);
        }
        if seed == GATE_SEED && count >= steps::deck().len() {
            let missed: Vec<_> = DECK.iter().filter(|(step, _)| !taken.contains(step)).collect();
            ensure!(missed.is_empty(), "the run has not met {missed:?}");
            let effects = [
                Effect::DamageRefused,
                Effect::BackupPurged,
                Effect::CommandInterrupted,
                Effect::KeysRestored,
                Effect::KeysImported,
                Effect::KeysUndone,
            ];
            ensure!(world.effects == effects.into(), "the run has met only {:?}", world.effects);
        }
        Ok(())
    });
}
