//! The quick tier's share of the simulator. The gate also runs `seeds`, with many more and the planted bugs.

use std::process::Command;

const FAULTS: &str = "mixed membership damage weak takeover restored disk half collections resp flush \
    restored-votes caches large steps order votes counts full strangers sentinels deliveries soak absences \
    moves";

#[test]
fn two_seeds_of_each_kind_of_faults_are_clean() {
    let spread = FAULTS.split(' ').map(|faults| vec!["--faults", faults]);
    let together = ["mixed", "resp"].map(|faults| vec!["--faults", faults, "--together"]);
    for flags in spread.chain(together) {
        let mut command = Command::new(env!("CARGO_BIN_EXE_caskade-sim"));
        let output = command.args(&flags).args(["--from", "1", "--seeds", "2"]).output().unwrap();
        let printed = [output.stdout, output.stderr].concat();
        assert!(output.status.success(), "{flags:?}: {}", String::from_utf8_lossy(&printed));
    }
}
