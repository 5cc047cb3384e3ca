//! The quick tier's share of the simulator. The gate also runs `seeds`, with many more and the former bugs.

use std::process::Command;

use caskade_sim::faults::Profile;
use clap::ValueEnum as _;

#[test]
fn first_seed_of_each_kind_of_faults_is_clean() {
    // The search has no seeds.
    let kinds = Profile::value_variants().iter().filter(|kind| **kind != Profile::Sequences);
    let names = Vec::from_iter(kinds.filter_map(Profile::to_possible_value));
    let spread = names.iter().map(|name| vec!["--faults", name.get_name()]);
    let together = ["mixed", "resp"].map(|faults| vec!["--faults", faults, "--together"]);
    let runs = Vec::from_iter(spread.chain(together));
    let processors = std::thread::available_parallelism().map_or(1, usize::from);
    std::thread::scope(|scope| {
        for first in 0..processors {
            let share = runs.iter().skip(first).step_by(processors);
            scope.spawn(|| share.for_each(|flags| run_first_seed(flags)));
        }
    });
}

fn run_first_seed(flags: &[&str]) {
    let mut command = Command::new(env!("CARGO_BIN_EXE_caskade-sim"));
    let output = command.args(flags).args(["--from", "1", "--seeds", "1"]).output();
    let output = output.unwrap_or_else(|error| panic!("the simulator does not start: {error}"));
    let printed = [output.stdout, output.stderr].concat();
    assert!(output.status.success(), "{flags:?}: {}", String::from_utf8_lossy(&printed));
}
