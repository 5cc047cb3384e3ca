//! Prints the tests that a run of `cargo test --workspace` left out, and the commands that run more. It is
//! the last test program that cargo runs, and has no test framework, which would keep its output back.

#![allow(clippy::print_stdout, reason = "its output is its purpose")]

use std::collections::{BTreeMap, BTreeSet};

/// Tests that run a bounded share of what they can run.
const SHARES: [(&str, &str); 15] = [
    ("backups", "CASKADE_BACKUP_KEYS=1000000 cargo test --workspace --test clusters backup::"),
    (
        "backups against a model",
        "CASKADE_BACKUP_SEED=2 CASKADE_BACKUP_STEPS=99 cargo test --workspace --test clusters backup_model::",
    ),
    ("imports", "CASKADE_MIGRATE_KEYS=200000 cargo test --workspace --test clusters migrate::"),
    ("stopped readers", "CASKADE_FEED_PAUSE_SECONDS=600 cargo test --workspace --test clusters feed::"),
    ("simulated clusters with faults", "cargo run -p caskade-sim --profile seeds -- --seeds 20000"),
    ("faults one after another", "CASKADE_CHAOS_ROUNDS=200 cargo test --workspace --test clusters chaos::"),
    ("upgrades from the releases", "bash tests/releases/run"),
    (
        "large partitions",
        "CASKADE_LARGE_KEYS=5000000 cargo test --workspace --test clusters large_partition::",
    ),
    ("failovers", "CASKADE_FAILOVER_ROUNDS=20 cargo test --workspace --test clusters failover::"),
    ("locks", "CASKADE_LOCKS_SECONDS=600 cargo test --workspace --test clusters locks::"),
    ("new addresses", "CASKADE_ADDRESS_ROUNDS=20 cargo test --workspace --test clusters addresses::"),
    (
        "random commands, beside Redis",
        "CASKADE_CONFORMANCE_COMMANDS=2000000 cargo test --workspace --test clusters conformance::",
    ),
    (
        "crashes of a store",
        "CASKADE_CRASH_HISTORIES=10000 cargo test -p caskade-engine crash_points:: -- --include-ignored",
    ),
    ("schedules of the log", "CASKADE_SCHEDULES=1000000 cargo test -p caskade-engine --lib log::schedules"),
    ("random input", "bash tests/fuzz/run 600"),
];
/// The list that `caskade_tests::tools` writes into the directory of the profile. A line has the process id
/// of cargo, the reason and the test, separated by tabs.
const SKIPS_FILE: &str = "caskade-tests-skipped.txt";

fn main() {
    // cargo-nextest asks for the names of the tests; a filter means that the run was no whole one.
    if std::env::args().len() > 1 {
        return;
    }
    for (reason, tests) in take_skips().unwrap_or_default() {
        println!("skipped, wholly or in part: {reason}");
        tests.iter().for_each(|test| println!("  {test}"));
    }
    println!("`cargo test --workspace` is the quick tier. `bash .ci/run` also runs the slow tests.");
    println!("Some tests run only a share of their cases. To run more:");
    for (what, command) in SHARES {
        println!("  {what:30} {command}");
    }
}

/// Returns the tests that this run skipped, by reason, and removes the list, which also has earlier runs.
fn take_skips() -> Option<BTreeMap<String, BTreeSet<String>>> {
    let program = std::env::current_exe().ok()?;
    let path = program.ancestors().find(|folder| folder.join(".cargo-lock").exists())?.join(SKIPS_FILE);
    let list = std::fs::read_to_string(&path).ok()?;
    drop(std::fs::remove_file(path));
    let this_run = format!("{}\t", std::os::unix::process::parent_id());
    let mut skips: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
    for (reason, test) in list.lines().filter_map(|line| line.strip_prefix(&this_run)?.rsplit_once('\t')) {
        skips.entry(reason.to_owned()).or_default().insert(test.to_owned());
    }
    Some(skips)
}
