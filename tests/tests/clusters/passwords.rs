//! Passwords in a cluster: a node without one is as closed as the others, and a new one takes effect.

use std::process::Command;
use std::time::Duration;

use anyhow::{Result, ensure};
use caskade_api::advice::STILL_STARTING;
use caskade_tests::{
    Builder, Cluster, Node, binary, eventually, prometheus, run, wait_for_log, with_limit, with_own_nodes,
};
use redis::AsyncConnectionConfig;

use crate::live_settings::say;

const LIMIT: Duration = Duration::from_secs(240);
const SOON: Duration = Duration::from_secs(60);

/// Sends a command after a log-in with `USER:PASSWORD`.
pub(crate) async fn ask(node: &Node, login: &str, words: &str) -> Result<String> {
    let client = redis::Client::open(format!("redis://{login}@{}/", node.addr()))?;
    let config =
        AsyncConnectionConfig::new().set_connection_timeout(Some(SOON)).set_response_timeout(Some(SOON));
    let mut connection = client.get_multiplexed_async_connection_with_config(&config).await?;
    Ok(redis::Cmd::new().arg(words.split(' ').collect::<Vec<_>>()).query_async(&mut connection).await?)
}

async fn start(cluster: &mut Cluster, index: usize) -> Result<()> {
    let node = cluster.node_mut(index)?;
    node.spawn()?;
    node.wait_ready().await
}

/// Starts a node, and checks the first replies of its ports: the requests wait there while it joins.
async fn starts_closed(cluster: &mut Cluster, index: usize) -> Result<()> {
    let node = cluster.node_mut(index)?;
    let (redis, memcached) = (node.addr(), node.memcached_addr());
    node.spawn()?;
    let ask = async |addr: &str| {
        let reply = say(addr, "get private").await?;
        ensure!(!reply.is_empty() && !reply.contains(STILL_STARTING), "the start is slow: {reply}");
        Ok(reply)
    };
    let first = async |addr: &str| eventually("the port opens", SOON, async || ask(addr).await).await;
    let (of_redis, of_memcached) = tokio::try_join!(first(&redis), first(&memcached))?;
    ensure!(of_redis.starts_with("-NOAUTH"), "{of_redis}");
    ensure!(of_memcached == "CLIENT_ERROR unauthenticated", "{of_memcached}");
    node.wait_ready().await
}

async fn reads_the_key(node: &Node, login: &str) -> Result<()> {
    eventually("a client that logs in reads the key", SOON, async || {
        ensure!(ask(node, login, "GET private").await? == "treasure");
        Ok(())
    })
    .await
}

#[test]
fn config_shows_that_a_secret_is_set_and_never_the_secret() {
    with_limit(LIMIT, async || {
        let mut caskd = Command::new(binary("caskd")?);
        caskd.args(["--requirepass", "abc-1", "--http-token", "abc-2", "config"]);
        let shown = run(caskd).await?.success()?;
        ensure!(shown.contains("# requirepass is set") && shown.contains("# http_token is set"), "{shown}");
        ensure!(!shown.contains("abc-"), "{shown}");
        Ok(())
    });
}

#[test]
fn node_without_a_password_asks_for_that_of_its_cluster() {
    with_own_nodes(LIMIT, async || {
        // The former protocol is that of a cluster in the middle of an upgrade.
        let builder = Builder::new(2).arg("--protocol-max", "6");
        let mut cluster = builder.node_variable(0, "CASKADE_REQUIREPASS", "first").prepare()?;
        start(&mut cluster, 0).await?;
        ask(cluster.node(0)?, ":first", "SET private treasure").await?;
        starts_closed(&mut cluster, 1).await?;
        let joiner = cluster.node(1)?;
        reads_the_key(joiner, ":first").await?;
        wait_for_log("give this node the requirepass or aclfile of the others", SOON, || joiner.log())
            .await?;
        ensure!(prometheus::fetch(&joiner.http_addr(), "/v1/events").is_err());
        let mut pages = vec![prometheus::fetch(&joiner.http_addr(), "/metrics")?];
        for question in ["CASK.STATUS", "CASK.NODES", "CASK.TASKS", "CASK.EVENTS"] {
            pages.push(ask(joiner, ":first", question).await?);
        }
        for page in pages {
            ensure!(!page.contains("treasure") && !page.contains("user default on"), "{page}");
        }
        // A change of the shared users through this node leaves it closed.
        ask(joiner, ":first", "ACL SETUSER app on >own ~* +@all").await?;
        cluster.node_mut(1)?.stop().await?;
        starts_closed(&mut cluster, 1).await?;
        reads_the_key(cluster.node(1)?, "app:own").await?;

        // The operator opens the cluster by removing the password.
        let founder = cluster.node_mut(0)?;
        founder.set_variable("CASKADE_REQUIREPASS", None);
        founder.restart().await?;
        eventually("the other node opens", SOON, async || {
            ensure!(say(&cluster.node(1)?.addr(), "PING").await? == "+PONG");
            Ok(())
        })
        .await
    });
}

#[test]
fn node_that_brings_a_password_into_an_open_cluster_closes_no_other() {
    with_own_nodes(LIMIT, async || {
        let mut cluster = Builder::new(2).node_variable(1, "CASKADE_REQUIREPASS", "stray").prepare()?;
        start(&mut cluster, 0).await?;
        start(&mut cluster, 1).await?;
        let (open, stray) = (cluster.node(0)?, cluster.node(1)?);
        // The node commits its password at its start, and its cluster then has settings of a later epoch.
        eventually("a shared setting is committed", SOON, async || {
            ask(stray, ":stray", "CASK.CONFIG SET merge_trigger 44").await
        })
        .await?;
        eventually("the open node adopts it", SOON, async || {
            let mut client = open.client().await?;
            let found: Vec<String> = client.ask(redis::cmd("CONFIG").arg("GET").arg("merge_trigger")).await?;
            ensure!(found == ["merge_trigger", "44"], "{found:?}");
            Ok(())
        })
        .await?;
        cluster.node_mut(0)?.stop().await?;
        start(&mut cluster, 0).await?;
        let reply = say(&cluster.node(0)?.addr(), "PING").await?;
        ensure!(reply == "+PONG", "{reply}");
        Ok(())
    });
}

#[test]
fn node_without_a_password_takes_the_default_user_of_an_acl_file() {
    with_own_nodes(LIMIT, async || {
        let folder = tempfile::tempdir()?;
        let file = folder.path().join("users");
        std::fs::write(&file, "user default on >first ~* +@all -flushall\n")?;
        let builder = Builder::new(2).node_variable(0, "CASKADE_ACLFILE", &file.display().to_string());
        let mut cluster = builder.node_variable(0, "CASKADE_REQUIREPASS", "unused").prepare()?;
        let founder = cluster.node_mut(0)?;
        founder.spawn()?;
        let reason = founder.wait_end(SOON).await?.refusal()?;
        ensure!(reason.contains("requirepass would have no effect"), "{reason}");
        founder.set_variable("CASKADE_REQUIREPASS", None);
        start(&mut cluster, 0).await?;
        let founder = cluster.node(0)?;
        ask(founder, ":first", "SET private treasure").await?;
        starts_closed(&mut cluster, 1).await?;
        reads_the_key(cluster.node(1)?, ":first").await?;
        let denied = ask(cluster.node(1)?, ":first", "FLUSHALL").await;
        ensure!(
            denied.as_ref().is_err_and(|error| error.to_string().contains("no permissions")),
            "{denied:?}"
        );
        Ok(())
    });
}

#[test]
fn shared_default_user_overrides_requirepass_with_a_warning_and_closes_a_node_with_an_empty_file() {
    with_own_nodes(LIMIT, async || {
        let folder = tempfile::tempdir()?;
        let file = folder.path().join("users");
        std::fs::write(&file, "")?;
        let builder = Builder::new(2).node_variable(1, "CASKADE_ACLFILE", &file.display().to_string());
        let mut cluster = builder.node_variable(0, "CASKADE_REQUIREPASS", "first").prepare()?;
        start(&mut cluster, 0).await?;
        let founder = cluster.node(0)?;
        ask(founder, ":first", "SET private treasure").await?;
        ask(founder, ":first", "ACL SETUSER default resetpass >second").await?;
        wait_for_log("requirepass is ignored, because the users of the cluster", SOON, || founder.log())
            .await?;
        starts_closed(&mut cluster, 1).await?;
        reads_the_key(cluster.node(1)?, ":second").await
    });
}
