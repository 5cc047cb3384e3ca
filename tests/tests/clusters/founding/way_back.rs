//! The setting `protocol_max` keeps a cluster at the version of the peer protocol that it was founded with.

use std::process::Command;

use anyhow::{Result, ensure};
use caskade_api::PROTOCOL_MAX;
use caskade_tests::{Builder, Cluster, binary, eventually, run, with_cluster};

use super::{LIMIT, SOON};

const CAP: &str = "CASKADE_PROTOCOL_MAX";

async fn upgrade_check(cluster: &Cluster) -> Result<String> {
    let mut command = Command::new(binary("caskctl")?);
    command.args(["--addr", &cluster.node(0)?.addr(), "upgrade", "check"]);
    Ok(run(command).await?.stdout)
}

#[test]
fn one_capped_node_holds_the_switch_and_cannot_return_capped_after_it() {
    with_cluster(Builder::new(2).node_variable(0, CAP, "6"), LIMIT, async |cluster| {
        ensure!(cluster.node(1)?.status().await?.protocol == 6);
        let shown = upgrade_check(cluster).await?;
        ensure!(shown.contains("the way back is open"), "{shown}");

        cluster.node_mut(0)?.set_variable(CAP, None);
        cluster.node_mut(0)?.restart().await?;
        eventually("the newest version is in use", SOON, async || {
            ensure!(cluster.node(0)?.status().await?.protocol == PROTOCOL_MAX);
            Ok(())
        })
        .await?;
        let shown = upgrade_check(cluster).await?;
        ensure!(shown.contains("the way back is closed"), "{shown}");

        cluster.wait_converged(SOON).await?;
        let node = cluster.node_mut(1)?;
        node.stop().await?;
        node.set_variable(CAP, Some("6"));
        node.spawn()?;
        let refused = node.wait_end(SOON).await?.refusal()?;
        ensure!(refused.contains("protocol_max"), "{refused}");
        Ok(())
    });
}
