//! Checks that the part of the front end which the simulator runs depends on nothing but the seed.

use anyhow::Result;

use super::exceptions::{Found, check};
use super::source::{SOURCES, Source};

const FOLDER: &str = "node/frontend/src/";
/// Parts of the paths of files that only real machines run.
const REAL: [&str; 10] = [
    "/access/",
    "/http/",
    "/memcached/",
    "/arrival.rs",
    "/batched.rs",
    "/server.rs",
    "/threads.rs",
    "/tls.rs",
    "/testing.rs",
    "/fuzz.rs",
];
const UNSEEDED: [&str; 5] = ["tokio::spawn", "task::spawn", "thread::spawn", "blocking_recv", "rand::"];
/// Readings of the clock, which are virtual only for tokio's `Instant`.
const CLOCKS: [&str; 2] = ["Instant::now", ".elapsed()"];

#[test]
fn the_front_end_replays_from_a_seed() -> Result<()> {
    let is_simulated = |source: &&Source| {
        source.path.starts_with(FOLDER) && !REAL.iter().any(|part| source.path.contains(part))
    };
    check(
        "replay",
        "the front end takes tasks and random numbers from its host, reads tokio's clock, and begins each \
         `select!` with `biased;`",
        SOURCES.iter().filter(is_simulated).flat_map(violations).collect(),
    )
}

fn violations(source: &Source) -> Vec<Found> {
    let lines: Vec<&str> = source.code.lines().map(str::trim).collect();
    let names_instant = |of: &str| lines.iter().any(|line| line.contains(of) && line.contains("Instant"));
    let is_virtual = names_instant("tokio::time::") && !names_instant("std::time::");
    let broken = |(line, number): (&&str, usize)| {
        let is_biased = || lines[number..].iter().find(|next| !next.is_empty()) == Some(&"biased;");
        let mut names = UNSEEDED.iter().chain(CLOCKS.iter().filter(|_| !is_virtual));
        let is_broken = names.any(|name| line.contains(name)) || line.contains("select!") && !is_biased();
        // A line that asks for the simulation chooses between both kinds of machines.
        (is_broken && !line.contains("simulation()") && !source.is_test_at(number))
            .then(|| source.at(number, line))
    };
    lines.iter().zip(1..).filter_map(broken).collect()
}
