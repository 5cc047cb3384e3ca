//! This build's tools meet the nodes of the last release.

use std::process::Command;

use anyhow::ensure;
use caskade_tests::{Builder, Cluster, binary, with_prepared};

use super::{LAST, UPGRADE_LIMIT, caskctl, use_release};

fn words(line: &str) -> Vec<&str> {
    line.split(' ').collect()
}

#[test]
#[ignore = "needs the programs of a release: bash tests/releases/run"]
fn backup_restore_and_undo_of_this_build_work_with_nodes_of_the_last_release() {
    let prepare = |cluster: &mut Cluster| use_release(cluster, Some(LAST));
    let builder = Builder::new(1).variable("CASKADE_HISTORY_KEEP_S", "3600");
    with_prepared(builder, UPGRADE_LIMIT, prepare, async |cluster| {
        let (addr, folder) = (cluster.node(0)?.addr(), tempfile::tempdir()?);
        let run = async |line: &str| {
            caskctl(Command::new(binary("caskctl")?), folder.path(), &addr, &words(line)).await
        };
        let mut client = cluster.node(0)?.client().await?;
        client.set("text", "first").await?;
        run("backup create backups --rate full").await?;
        let at = crate::backup_types::moment(&mut client).await?;
        let undo = format!("restore --prefix t --yes --at {at}");
        let one = format!("key restore text --at {at}");
        for line in
            ["backup restore backups --replace", "backup restore backups --replace --prefix t", &undo, &one]
        {
            client.set("text", "second").await?;
            run(line).await?;
            ensure!(client.get("text").await?.as_deref() == Some("first"), "{line}");
        }
        Ok(())
    });
}
