//! The commands with which operators run a Redis are answered with Caskade's way, which exists.

use std::collections::BTreeSet;
use std::process::Command;

use anyhow::{Context, ensure};
use caskade_tests::conformance::catalog::GROUPS;
use caskade_tests::conformance::page::commands_of;
use caskade_tests::conformance::wire::Wire;
use caskade_tests::{Builder, binary, run, with_cluster};

use crate::redis_clients::LIMIT;

/// Commands for which Caskade has no counterpart.
const WITHOUT_WAY: [&str; 1] = ["LATENCY|GRAPH"];

#[test]
fn unserved_commands_of_operators_name_a_command_line_that_exists() {
    with_cluster(Builder::new(1), LIMIT, async |cluster| {
        let mut wire = Wire::connect(&cluster.node(0)?.addr())?;
        let served = commands_of(&mut wire)?;
        let groups = GROUPS.iter().filter(|(group, _)| ["server", "cluster"].contains(group));
        let names = groups.flat_map(|(_, names)| names.iter());
        let mut lines = BTreeSet::new();
        for name in names.filter(|name| !served.contains(**name) && !WITHOUT_WAY.contains(name)) {
            let reply = wire.ask(&name.split('|').collect::<Vec<_>>())?;
            let error = String::from_utf8_lossy(reply.error().context("no error")?).into_owned();
            ensure!(error.starts_with("ERR unknown ") && error.contains("`cask"), "{name}: {error}");
            let wanted = match *name {
                "BGREWRITEAOF" => "caskctl backup create",
                "REPLICAOF" | "CLUSTER|MEET" => "caskd --bootstrap",
                _ => "",
            };
            ensure!(error.contains(wanted), "{name}: {error}");
            lines.extend(error.split('`').skip(1).step_by(2).map(str::to_owned));
        }
        ensure!(lines.len() > 10, "{lines:?}");
        for line in lines {
            let mut words = line.split(' ');
            let mut command = Command::new(binary(words.next().context("no program")?)?);
            command.args(words).arg("--help");
            run(command).await?.success().with_context(|| line.clone())?;
        }
        Ok(())
    });
}
