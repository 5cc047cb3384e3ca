//! Operators can see which release a program or a node is.

use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use caskade_tests::{Cluster, binary, run, tools, with_own_nodes};
use serde_json::Value;

use super::{FIFTH, FOURTH, LIMIT, SEVENTH, SIXTH};

const VERSION: &str = env!("CARGO_PKG_VERSION");

/// Returns the version that a release reports.
fn version_of(release: &str) -> &str {
    match release {
        SEVENTH => "0.5.0",
        SIXTH => "0.4.0",
        FIFTH => "0.3.0",
        FOURTH => "0.2.0",
        _ => "0.1.0",
    }
}

async fn output(program: &str, args: &[&str]) -> Result<String> {
    let mut command = Command::new(binary(program)?);
    command.args(args);
    Ok(run(command).await?.stdout)
}

/// Checks that `doctor` and `upgrade check` find the two old nodes of three, whichever node they ask.
pub(super) async fn ensure_only_first_node_is_new(cluster: &Cluster, release: &str) -> Result<()> {
    let old = version_of(release);
    for addr in cluster.addrs() {
        let found = output("caskctl", &["--addr", &addr, "doctor"]).await?;
        ensure!(found.contains(&format!("different versions: {old}, {VERSION}")), "{found}");
        let check = output("caskctl", &["--addr", &addr, "--json", "upgrade", "check"]).await?;
        let check: Value = serde_json::from_str(&check)?;
        let order = check["order"].as_array().context("the answer has no order")?;
        ensure!(order.len() == 2 && order.iter().all(|node| node["build"] == old), "{check}");
    }
    Ok(())
}

#[test]
fn programs_print_their_version_and_the_commit_of_a_clone() {
    with_own_nodes(LIMIT, async || {
        let (root, mut commit) = (Path::new(env!("CARGO_MANIFEST_DIR")).join(".."), String::new());
        if root.join(".git").exists() {
            let mut git = tools::command("git")?;
            git.current_dir(root).args(["rev-parse", "HEAD"]);
            // Git refuses a clone of another user. The build then knows no commit either.
            commit.extend(run(git).await?.success().map(|head| format!(" ({head:.10})")));
        }
        for program in ["caskd", "caskctl", "casktop"] {
            let (short, long) = (output(program, &["-V"]).await?, output(program, &["--version"]).await?);
            ensure!(short == format!("{program} {VERSION}\n"), "{short}");
            ensure!(long == format!("{program} {VERSION}{commit}\n"), "{long} instead of{commit}");
        }
        Ok(())
    });
}
