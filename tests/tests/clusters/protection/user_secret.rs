//! Nodes without a named cluster secret have that of their user. A home directory stands for a user here.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::process::Command;

use anyhow::{Result, ensure};
use caskade_tests::{Program, binary, free_port, run, with_own_nodes};

use super::{LIMIT, SOON};

const FILE: &str = ".local/state/caskade/cluster.secret";

fn caskd(folder: &Path, home: &str, name: &str, flags: &str) -> Result<Command> {
    let mut command = Command::new(binary("caskd")?);
    command.current_dir(folder).env_clear().env("HOME", folder.join(home));
    command.envs(["CASKADE_LISTEN", "CASKADE_PEER_LISTEN", "CASKADE_HTTP_LISTEN"].map(|port| (port, "0")));
    command.args(["--data-dir", name]).args(flags.split(' '));
    Ok(command)
}

fn start(folder: &Path, home: &str, name: &str, flags: &str) -> Result<Program> {
    Program::start(caskd(folder, home, name, flags)?, &folder.join(name))
}

async fn is_ready(node: &mut Program) -> Result<()> {
    node.wait_for_line(SOON, |line| line.starts_with("ready")).await.map(drop)
}

/// Returns the report of a node that must not start.
async fn refusal(mut node: Program) -> Result<String> {
    ensure!(is_ready(&mut node).await.is_err(), "the node has joined");
    Ok(node.output())
}

#[test]
fn nodes_of_one_user_form_a_cluster_that_no_other_user_can_join() {
    with_own_nodes(LIMIT, async || {
        let (folder, port) = (tempfile::tempdir()?, free_port()?);
        let (folder, join) = (folder.path(), format!("--bootstrap {port}"));
        run(caskd(folder, "ann", "n1", "check")?).await?;
        ensure!(!folder.join("ann").exists(), "a check has created a file");

        let mut nodes = [
            start(folder, "ann", "n1", &format!("--peer-listen {port} --requirepass word"))?,
            start(folder, "ann", "n2", &join)?,
            start(folder, "ann", "n3", &join)?,
        ];
        for node in &mut nodes {
            is_ready(node).await?;
        }
        let report = refusal(start(folder, "bob", "n4", &join)?).await?;
        ensure!(report.contains("same cluster secret") && report.contains(FILE), "{report}");
        let file = folder.join("ann").join(FILE);
        ensure!(fs::metadata(&file)?.permissions().mode() & 0o777 == 0o600);

        // The remedy of the report.
        fs::copy(file, folder.join("copy"))?;
        is_ready(&mut start(folder, "bob", "n4", &format!("{join} --cluster-secret-file copy"))?).await
    });
}

#[test]
fn node_without_a_usable_home_serves_alone_and_admits_no_peer() {
    with_own_nodes(LIMIT, async || {
        let (folder, port) = (tempfile::tempdir()?, free_port()?);
        let (folder, join) = (folder.path(), format!("--bootstrap {port}"));
        // Not even root can create a directory below a file.
        fs::write(folder.join("no-home"), "")?;
        let mut alone = start(folder, "no-home", "n1", &format!("--peer-listen {port}"))?;
        is_ready(&mut alone).await?;
        let report = refusal(start(folder, "no-home", "n2", &join)?).await?;
        ensure!(report.contains("cannot create") && report.contains("XDG_STATE_HOME"), "{report}");
        let report = refusal(start(folder, "bob", "n2", &join)?).await?;
        ensure!(report.contains("same cluster secret"), "{report}");
        Ok(())
    });
}

/// The packaged unit and the image have this layout.
#[test]
fn node_whose_home_is_its_data_directory_keeps_its_secret() {
    with_own_nodes(LIMIT, async || {
        let (folder, port) = (tempfile::tempdir()?, free_port()?);
        let (folder, own) = (folder.path(), format!("--peer-listen {port}"));
        let mut first = start(folder, "n1", "n1", &own)?;
        is_ready(&mut first).await?;
        first.kill9()?;
        let secret = fs::read(folder.join("n1").join(FILE))?;
        let mut again = start(folder, "n1", "n1", &own)?;
        is_ready(&mut again).await?;
        ensure!(fs::read(folder.join("n1").join(FILE))? == secret);
        is_ready(&mut start(folder, "n1", "n2", &format!("--bootstrap {port}"))?).await
    });
}
