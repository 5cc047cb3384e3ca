//! Prints the tests that a run of `cargo test --workspace` left out, and the commands that run more. It is
//! the last test program that cargo runs, and has no test framework, which would keep its output back.

#![allow(clippy::print_stdout, reason = "its output is its purpose")]

/// Tests that run a bounded share of what they can run.
const SHARES: [(&str, &str); 12] = [
    ("backups", "CASKADE_BACKUP_KEYS=1000000 cargo test --workspace --test clusters backup::"),
    ("imports", "CASKADE_MIGRATE_KEYS=200000 cargo test --workspace --test clusters migrate::"),
    ("stopped readers", "CASKADE_FEED_PAUSE_SECONDS=600 cargo test --workspace --test clusters feed::"),
    ("simulated clusters with faults", "cargo run -p caskade-sim --profile seeds -- --seeds 20000"),
    ("faults one after another", "CASKADE_CHAOS_ROUNDS=200 cargo test --workspace --test clusters chaos::"),
    ("failovers", "CASKADE_FAILOVER_ROUNDS=20 cargo test --workspace --test clusters failover::"),
    ("locks", "CASKADE_LOCKS_SECONDS=600 cargo test --workspace --test clusters locks::"),
    ("new addresses", "CASKADE_ADDRESS_ROUNDS=20 cargo test --workspace --test clusters addresses::"),
    (
        "random commands, beside Redis",
        "CASKADE_CONFORMANCE_COMMANDS=2000000 cargo test --workspace --test clusters conformance::",
    ),
    ("crashes of a store", "CASKADE_CRASH_HISTORIES=10000 cargo test -p caskade-engine crash_points::"),
    ("schedules of the log", "CASKADE_SCHEDULES=1000000 cargo test -p caskade-engine --lib log::schedules"),
    ("random input", "bash tests/fuzz/run 600"),
];
/// Programs without which tests are skipped, and their Debian packages.
const TOOLS: [(&str, &str); 10] = [
    ("redis-server", "redis-server"),
    ("redis-cli", "redis-tools"),
    ("memcached", "memcached"),
    ("faketime", "faketime"),
    ("ip", "iproute2"),
    ("prometheus", "prometheus"),
    ("npm", "npm"),
    ("php", "php-cli, php-redis"),
    ("zsh", "zsh"),
    ("fish", "fish"),
];

fn main() {
    // cargo-nextest asks for the names of the tests; a filter means that the run was no whole one.
    if std::env::args().len() > 1 {
        return;
    }
    let folders = std::env::var("PATH").unwrap_or_default() + ":/usr/sbin:/usr/bin";
    let is_missing = |tool: &&(&str, &str)| {
        !folders.split(':').any(|folder| std::path::Path::new(folder).join(tool.0).exists())
    };
    for (tool, package) in TOOLS.iter().filter(is_missing) {
        println!("skipped: tests that need {tool} (Debian: {package})");
    }
    println!("Some tests ran only a share of their cases. To run more:");
    for (what, command) in SHARES {
        println!("  {what:30} {command}");
    }
}
