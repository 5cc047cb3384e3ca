//! An access setting takes effect, or the node does not start.

use std::process::Command;

use anyhow::{Result, ensure};
use caskade_tests::{Builder, Node, binary, eventually, run, with_cluster, with_own_nodes};

use super::{LIMIT, SOON};
use crate::passwords::ask;

const PASSWORD: &str = "CASKADE_REQUIREPASS";

async fn restart_with(node: &mut Node, password: Option<&str>) -> Result<()> {
    node.set_variable(PASSWORD, password);
    node.restart().await
}

async fn is_refused(node: &mut Node, password: &str) -> Result<()> {
    ensure!(restart_with(node, Some(password)).await.is_err(), "the node serves without {password}");
    let reason = node.wait_end(SOON).await?.refusal()?;
    ensure!(reason.contains("requirepass would have no effect"), "{reason}");
    Ok(())
}

#[test]
fn new_password_that_the_shared_default_user_lacks_prevents_the_start() {
    with_own_nodes(LIMIT, async || {
        let mut cluster = Builder::new(1).prepare()?;
        let node = cluster.node_mut(0)?;
        restart_with(node, Some("old")).await?;
        ask(node, ":old", "ACL SETUSER default -flushall").await?;
        is_refused(node, "new").await?;
        is_refused(node, "new").await?;

        // The remedy of the error. The replaced password neither returns nor prevents a start.
        restart_with(node, Some("old")).await?;
        ask(node, ":old", "ACL SETUSER default resetpass >new").await?;
        for setting in ["old", "new"] {
            restart_with(node, Some(setting)).await?;
            ask(node, ":new", "PING").await?;
            ensure!(ask(node, ":old", "PING").await.is_err(), "the old password works");
        }

        ask(node, ":new", "ACL SETUSER default nopass").await?;
        is_refused(node, "new").await
    });
}

#[test]
fn first_password_of_a_cluster_with_an_open_default_user_prevents_the_start() {
    with_cluster(Builder::new(3), LIMIT, async |cluster| {
        // The node learns of this user only during its start.
        cluster.node_mut(2)?.stop().await?;
        let mut client = cluster.node(0)?.client().await?;
        let restrict = redis::cmd("ACL").arg(&["SETUSER", "default", "-flushall"]).to_owned();
        eventually("the user changes", SOON, async || Ok(client.ask::<()>(&restrict).await?)).await?;
        is_refused(cluster.node_mut(2)?, "new").await?;
        client.set("key", "value").await?;
        restart_with(cluster.node_mut(2)?, None).await
    });
}

#[test]
fn authority_for_clients_makes_their_certificates_necessary() {
    with_own_nodes(LIMIT, async || {
        let folder = tempfile::tempdir()?;
        let caskctl = async |words: &str| {
            let mut command = Command::new(binary("caskctl")?);
            command.args(words.split(' ')).current_dir(&folder);
            run(command).await
        };
        for kind in ["ca", "node --name 127.0.0.1", "client"] {
            caskctl(&format!("cert {kind} --dir .")).await?.success()?;
        }
        let mut cluster = Builder::new(1).prepare()?;
        let node = cluster.node_mut(0)?;
        for (flag, file) in [("cert", "127.0.0.1.crt"), ("key", "127.0.0.1.key"), ("ca", "ca.crt")] {
            node.add_flags(&[(&format!("--tls-{flag}"), &folder.path().join(file).display().to_string())]);
        }
        node.restart().await?;
        let ping = format!("--addr {} --tls --cacert ca.crt ping", node.addr());
        caskctl(&format!("--cert client.crt --key client.key {ping}")).await?.success()?;
        caskctl(&ping).await?.refusal().map(drop)
    });
}
