//! By default clients see a single Redis server, and the tools still see the cluster.

use std::process::Command;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use caskade_tests::conformance::wire::Wire;
use caskade_tests::{Builder, binary, run, with_cluster};

use crate::calls::{ask, talk};

const LIMIT: Duration = Duration::from_secs(240);
const DISABLED: &str = "ERR This instance has cluster support disabled";

#[test]
fn node_without_a_setting_denies_being_a_cluster_and_names_the_setting() {
    let builder = Builder::new(2).sync("never").node_variable(1, "CASKADE_REDIRECT", "proxy");
    with_cluster(builder, LIMIT, async |cluster| {
        for (addr, (mode, enabled)) in cluster.addrs().iter().zip([("standalone", 0), ("cluster", 1)]) {
            let wire = &mut Wire::connect(addr)?;
            let info = ask(wire, "INFO")?;
            ensure!(info.contains(&format!("redis_mode:{mode}\r")), "{info}");
            ensure!(info.contains(&format!("cluster_enabled:{enabled}\r")), "{info}");
            ensure!(ask(wire, "HELLO 2")?.contains(&format!("mode {mode}")));
            for probe in ["CLUSTER SLOTS", "CLUSTER SHARDS", "CLUSTER NODES"] {
                let reply = ask(wire, probe)?;
                let is_refused = reply.starts_with(DISABLED) && reply.contains("`redirect = cluster`");
                ensure!(is_refused == (enabled == 0), "{mode}: {probe}: {reply}");
            }
            ensure!((ask(wire, "CLUSTER INFO")? == DISABLED) == (enabled == 0), "{mode}");
        }
        talk(
            &mut Wire::connect(&cluster.node(0)?.addr())?,
            &[
                ("CONFIG GET cluster-enabled", "cluster-enabled no"),
                ("CONFIG GET redirect", "redirect standalone"),
                ("CASK.CONFIG SET redirect standalone", "ERR*"),
                ("CONFIG SET timeout 900", "OK"),
                ("EVAL return(redis.pcall('CLUSTER','INFO')) 0", DISABLED),
                ("SELECT 3", "OK"),
                ("MSET a 1 b 2", "OK"),
                ("MGET a b", "1 2"),
                ("DBSIZE", "2"),
            ],
        )
    });
}

#[test]
fn caskctl_works_with_standalone_nodes() {
    with_cluster(Builder::new(2).sync("never"), LIMIT, async |cluster| {
        let (addr, folder) = (cluster.node(0)?.addr(), tempfile::tempdir()?);
        for (line, expected) in [
            ("mset a one b two", ""),
            ("status", "serving"),
            ("scan", "b"),
            ("verify", ""),
            ("backup create saved", ""),
            ("export --format rdb --output keys.rdb", ""),
            ("del a b", ""),
            ("backup restore saved", ""),
            ("get a", "one"),
            ("del a b", ""),
            ("import keys.rdb", ""),
            ("get b", "two"),
        ] {
            let mut command = Command::new(binary("caskctl")?);
            command.args(["--addr", &addr]).args(line.split(' ')).current_dir(folder.path());
            let output = run(command).await?.success().context(line)?;
            ensure!(output.contains(expected), "{line}: {output}");
        }
        let manifest = std::fs::read_to_string(folder.path().join("saved/1.json"))?;
        ensure!(manifest.contains("myself,master"), "the backup lacks the ring: {manifest}");
        Ok(())
    });
}
