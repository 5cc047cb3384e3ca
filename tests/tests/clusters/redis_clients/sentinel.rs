//! All nodes name one master to a client, and Sentinel clients leave a node that fails or has no majority.

use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use caskade_tests::conformance::wire::Wire;
use caskade_tests::prometheus::fetch;
use caskade_tests::{
    Builder, Cluster, NodeJs, Program, Python, eventually, free_port, run_for, with_cluster,
};
use tempfile::TempDir;
use tokio::task::block_in_place;

use super::script;
use crate::calls::{ask, shown, talk};
use crate::real_programs::wait_until_ready;

const LIMIT: Duration = Duration::from_secs(400);
const STEP: Duration = Duration::from_secs(60);
const WHO: &str = "SENTINEL GET-MASTER-ADDR-BY-NAME jobs";
/// The database that is kept together, and the name of its master.
const TOGETHER: (u16, &str) = (1, "mymaster-1");
const SPREAD: (u16, &str) = (0, "mymaster");

fn connect(addr: &str, lines: &[(&str, &str)]) -> Result<Wire> {
    let mut wire = Wire::connect(addr)?;
    talk(&mut wire, lines).map(|()| wire)
}

/// Waits until all nodes but an absent one name the same other node, and returns that.
async fn master(cluster: &Cluster, name: &str, absent: Option<usize>) -> Result<usize> {
    let addrs = cluster.addrs();
    let others = Vec::from_iter((0..addrs.len()).filter(|node| Some(*node) != absent));
    let question = format!("SENTINEL GET-MASTER-ADDR-BY-NAME {name}");
    eventually("all nodes name one master", STEP, async || {
        let answers = others.iter().map(|node| ask(&mut Wire::connect(&addrs[*node])?, &question));
        let answers = answers.collect::<Result<BTreeSet<String>>>()?;
        let is_named = |node: &usize| answers.iter().all(|it| *it == addrs[*node].replace(':', " "));
        others.iter().copied().find(is_named).with_context(|| format!("{answers:?}"))
    })
    .await
}

/// Waits until exactly these nodes pass a health check.
async fn wait_passing(cluster: &Cluster, path: &str, expected: &[usize]) -> Result<()> {
    let nodes = cluster.nodes();
    eventually(path, STEP, async || {
        let passes = |node: &usize| fetch(&nodes[*node].http_addr(), path).is_ok();
        let passing = Vec::from_iter((0..nodes.len()).filter(passes));
        ensure!(passing == expected, "the nodes {passing:?} pass");
        Ok(())
    })
    .await
}

/// redis-py and ioredis.
struct Libraries {
    python: Python,
    node: NodeJs,
    folder: TempDir,
}

impl Libraries {
    /// Installs them; returns `None` if that is not possible here.
    async fn install() -> Result<Option<Self>> {
        let folder = tempfile::tempdir()?;
        let node = NodeJs::install().await?;
        Ok(Python::with(&["redis"]).await?.map(|python| Self { python, node, folder }))
    }

    fn start(&self, cluster: &Cluster, (database, name): (u16, &str)) -> Result<Vec<Program>> {
        let node = self.node.command(&script("with_sentinel.js"));
        let commands = [("redis-py", self.python.command(&script("with_sentinel.py"))), ("ioredis", node)];
        let started = commands.into_iter().map(|(library, mut command)| {
            command.arg(name).arg(database.to_string()).args(cluster.addrs());
            Program::start(command, &self.folder.path().join(library))
        });
        started.collect()
    }

    /// Checks that both are led to the master, and then follow to the next one without an error reply.
    /// Returns the node that `fault` has met.
    async fn follow(
        &self,
        cluster: &mut Cluster,
        (database, name): (u16, &str),
        fault: impl AsyncFnOnce(&mut Cluster, usize) -> Result<()>,
    ) -> Result<usize> {
        cluster.wait_converged(STEP).await?;
        let addrs = cluster.addrs();
        let select = format!("SELECT {database}");
        let at = |node: usize, line: &str, reply: &str| {
            connect(&addrs[node], &[(&select, "OK"), (line, reply)]).map(drop)
        };
        let old = master(cluster, name, None).await?;
        at(old, "DEL done at:redis-py at:ioredis", "*")?;
        let mut programs = self.start(cluster, (database, name))?;
        let arrive = async |node: usize| {
            let both = format!("{0} {0}", addrs[node]);
            let have_arrived = async || at(node, "MGET at:redis-py at:ioredis", &both);
            let arrived = eventually("both clients use the master", STEP, have_arrived).await;
            arrived.with_context(|| programs.iter().map(Program::output).collect::<String>())
        };
        arrive(old).await?;
        fault(cluster, old).await?;
        let new = master(cluster, name, Some(old)).await?;
        arrive(new).await?;
        eventually("the clients are asked to end", STEP, async || at(new, "SET done 1", "OK")).await?;
        for program in &mut programs {
            ensure!(program.wait(STEP).await?.success(), "{}", program.output());
        }
        Ok(old)
    }
}

/// Stops the primary of [`TOGETHER`]. The listeners send what those of Jedis and Lettuce send.
async fn stop_with_listeners(cluster: &mut Cluster, old: usize) -> Result<()> {
    let addrs = cluster.addrs();
    let other = &addrs[(old + 1) % addrs.len()];
    let jedis = connect(other, &[("SUBSCRIBE +switch-master", "subscribe*")])?;
    let lettuce =
        connect(other, &[("SENTINEL MASTERS", "name mymaster *"), ("PSUBSCRIBE *", "psubscribe*")])?;
    wait_passing(cluster, "/primary/1", &[old]).await?;
    // Jedis subscribes only after its question, so a switch may fall between the two.
    let question = format!("SENTINEL GET-MASTER-ADDR-BY-NAME {}", TOGETHER.1);
    let mut late = connect(other, &[(&question, &addrs[old].replace(':', " "))])?;
    wait_passing(cluster, "/primary", &[0, 1, 2]).await?;
    cluster.node_mut(old)?.stop().await?;
    let new = master(cluster, TOGETHER.1, Some(old)).await?;
    let switch = format!("+switch-master {} {} {}", TOGETHER.1, addrs[old], addrs[new]).replace(':', " ");
    ask(&mut late, "SUBSCRIBE +switch-master")?;
    for mut listener in [jedis, lettuce, late] {
        // The usual master may have been on the same node.
        while !shown(&block_in_place(|| listener.read())?).ends_with(&switch) {}
    }
    wait_passing(cluster, "/primary/1", &[new]).await
}

#[test]
fn clients_follow_a_planned_stop_a_frozen_node_and_a_kill() {
    with_cluster(Builder::new(3).sync("never").arg("--together", "1"), LIMIT, async |cluster| {
        let Some(libraries) = Libraries::install().await? else { return Ok(()) };
        let stopped = libraries.follow(cluster, TOGETHER, stop_with_listeners).await?;
        cluster.node_mut(stopped)?.restart().await?;
        let frozen =
            libraries.follow(cluster, SPREAD, async |cluster, node| cluster.node_mut(node)?.pause()).await?;
        cluster.node_mut(frozen)?.resume()?;
        libraries
            .follow(cluster, TOGETHER, async |cluster, node| cluster.node_mut(node)?.kill9())
            .await
            .map(drop)
    });
}

#[test]
fn node_without_a_majority_names_no_master_and_disconnects_its_clients() {
    with_cluster(Builder::new(3).variable("CASKADE_SENTINEL_NAMES_SELF", "true"), LIMIT, async |cluster| {
        for addr in cluster.addrs() {
            connect(&addr, &[(WHO, &addr.replace(':', " "))])?;
        }
        let addr = cluster.node(0)?.addr();
        let own = addr.replace(':', " ");
        let mut worker = connect(&addr, &[("SET k v", "OK")])?;
        let mut reader = connect(&addr, &[("READONLY", "OK")])?;
        let mut operator = connect(&addr, &[("CASK.STATUS", "{*")])?;
        (1..3).try_for_each(|node| cluster.node_mut(node)?.pause())?;
        ensure!(block_in_place(|| worker.read_to_end())?.is_empty());
        talk(&mut reader, &[(WHO, "null"), ("SENTINEL CKQUORUM jobs", "NOQUORUM*")])?;
        let masters = ask(&mut operator, "SENTINEL MASTERS")?;
        ensure!(masters.contains("flags master,s_down,o_down "), "{masters}");
        (1..3).try_for_each(|node| cluster.node_mut(node)?.resume())?;
        eventually("the node is a master again", STEP, async || talk(&mut reader, &[(WHO, &own)])).await
    });
}

/// Returns the rules in backticks that begin with these words in the page on clients.
fn documented_rules(begin: &str) -> Result<String> {
    let page = std::fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs/clients.md"))?;
    let rules = page.split('`').find(|text| text.starts_with(begin));
    rules.map(str::to_owned).with_context(|| format!("clients.md has no rules that begin with {begin}"))
}

#[test]
fn sentinel_needs_a_login_and_the_documented_rules_and_can_be_switched_off() {
    with_cluster(Builder::new(1), LIMIT, async |cluster| {
        let addr = cluster.node(0)?.addr();
        let own = addr.replace(':', " ");
        let rules = documented_rules("+sentinel ")?;
        let for_lettuce = documented_rules("+psubscribe ")?;
        let users = [
            (&format!("ACL SETUSER app on >pw {rules}")[..], "OK"),
            (&format!("ACL SETUSER lettuce on >pw {rules} {for_lettuce}"), "OK"),
            ("ACL SETUSER viewer on >pw ~* +@all -sentinel", "OK"),
            ("ACL SETUSER default resetpass >secret", "OK"),
        ];
        connect(&addr, &users)?;
        connect(&addr, &[(WHO, "NOAUTH*"), ("AUTH secret", "OK"), (WHO, &own)])?;
        let go_redis = ("SUBSCRIBE +switch-master +replica-reconf-done", "subscribe*");
        connect(&addr, &[("AUTH app pw", "OK"), ("PING", "PONG"), (WHO, &own), go_redis])?;
        connect(&addr, &[("AUTH lettuce pw", "OK"), (WHO, &own), ("PSUBSCRIBE *", "psubscribe*")])?;
        connect(&addr, &[("AUTH viewer pw", "OK"), ("SENTINEL MASTERS", "NOPERM*")])?;
        cluster.node_mut(0)?.stop().await?;
        cluster.node_mut(0)?.set_variable("CASKADE_SENTINEL", Some("false"));
        cluster.node_mut(0)?.spawn()?;
        let refused = [("AUTH secret", "OK"), ("SENTINEL MASTERS", "ERR unknown command 'SENTINEL'*")];
        eventually("the node is no sentinel", STEP, async || connect(&addr, &refused).map(drop)).await
    });
}

#[test]
fn clients_read_from_replicas_and_operators_get_answers() {
    with_cluster(Builder::new(3).sync("never"), LIMIT, async |cluster| {
        let addrs = cluster.addrs();
        let mut command = NodeJs::install().await?.command(&script("with_replicas.js"));
        command.args(&addrs);
        run_for(command, STEP).await?.success()?;
        let mut wire = connect(&addrs[0], &[("SENTINEL CKQUORUM mymaster", "OK 3 usable*")])?;
        let id = ask(&mut wire, "SENTINEL MYID")?;
        ensure!(ask(&mut Wire::connect(&addrs[1])?, "SENTINEL SENTINELS mymaster")?.contains(&id));
        Ok(())
    });
}

#[test]
fn sentinels_flag_a_crashed_node_before_it_is_declared_down() {
    with_cluster(Builder::new(3).sync("never").arg("--lease-ms", "60000"), LIMIT, async |cluster| {
        wait_until_ready(cluster).await?;
        let old = master(cluster, SPREAD.1, None).await?;
        let sentinel = &mut Wire::connect(&cluster.node((old + 1) % 3)?.addr())?;
        ensure!(ask(sentinel, "SENTINEL MASTER mymaster")?.contains("flags master "));
        for (node, question, flags) in [
            ((old + 2) % 3, "SENTINEL REPLICAS mymaster", "flags slave,disconnected "),
            (old, "SENTINEL MASTER mymaster", "flags master,disconnected "),
        ] {
            cluster.node_mut(node)?.kill9()?;
            eventually(flags, STEP, async || {
                let reply = ask(sentinel, question)?;
                ensure!(reply.contains(flags), "{reply}");
                Ok(())
            })
            .await?;
        }
        Ok(())
    });
}

#[test]
fn node_redis_follows_a_kill_and_a_planned_stop() {
    with_cluster(Builder::new(3).sync("never"), LIMIT, async |cluster| {
        let addrs = cluster.addrs();
        let folder = tempfile::tempdir()?;
        let mut command = NodeJs::install().await?.command(&script("with_node_redis.js"));
        command.arg(SPREAD.1).args(&addrs);
        cluster.wait_converged(STEP).await?;
        let mut program = Program::start(command, &folder.path().join("node-redis"))?;
        let arrive = async |node: usize| {
            let has_arrived = async || connect(&addrs[node], &[("GET at:node-redis", &addrs[node])]);
            eventually("node-redis uses the master", STEP, has_arrived)
                .await
                .with_context(|| program.output())
        };
        let first = master(cluster, SPREAD.1, None).await?;
        arrive(first).await?;
        cluster.node_mut(first)?.kill9()?;
        let second = master(cluster, SPREAD.1, Some(first)).await?;
        arrive(second).await?;
        cluster.node_mut(first)?.restart().await?;
        cluster.wait_converged(STEP).await?;
        cluster.node_mut(second)?.stop().await?;
        let mut last = arrive(master(cluster, SPREAD.1, Some(second)).await?).await?;
        eventually("the client is asked to end", STEP, async || talk(&mut last, &[("SET done 1", "OK")]))
            .await?;
        ensure!(program.wait(STEP).await?.success(), "{}", program.output());
        Ok(())
    });
}

#[test]
fn failover_switches_the_master_and_needs_the_right_to_drain() {
    with_cluster(Builder::new(3).sync("never").arg("--together", "1"), LIMIT, async |cluster| {
        cluster.wait_converged(STEP).await?;
        let addr = cluster.node(0)?.addr();
        let failover = "SENTINEL FAILOVER mymaster-1";
        let user = format!("ACL SETUSER app on >pw {}", documented_rules("+sentinel ")?);
        connect(&addr, &[(&user, "OK"), ("AUTH app pw", "OK"), (failover, "NOPERM*")])?;
        let first = master(cluster, TOGETHER.1, None).await?;
        let mut listener = connect(&addr, &[("SUBSCRIBE +switch-master", "subscribe*")])?;
        connect(&addr, &[(failover, "OK")])?;
        let second = master(cluster, TOGETHER.1, Some(first)).await?;
        let addrs = cluster.addrs();
        let switch = format!("{} {} {}", TOGETHER.1, addrs[first], addrs[second]).replace(':', " ");
        while !shown(&block_in_place(|| listener.read())?).ends_with(&switch) {}
        // Of the two nodes that have the database, only the drained one is left.
        connect(&addr, &[(failover, "NOGOODSLAVE*")]).map(drop)
    });
}

#[test]
fn open_sentinel_port_needs_no_login_for_the_discovery_and_for_nothing_else() -> Result<()> {
    let port = format!("127.0.0.1:{}", free_port()?);
    let builder = Builder::new(1).arg("--sentinel-listen", &port).variable("CASKADE_SENTINEL_OPEN", "true");
    with_cluster(builder, LIMIT, async |cluster| {
        let addr = cluster.node(0)?.addr();
        let own = addr.replace(':', " ");
        let mut admin = connect(&addr, &[("ACL SETUSER default resetpass >secret", "OK")])?;
        connect(&addr, &[(WHO, "NOAUTH*"), ("HELLO 3", "NOAUTH*"), ("PING", "NOAUTH*")])?;
        let mut stranger = connect(&port, &[(WHO, &own), ("SENTINEL MASTERS", "name mymaster *")])?;
        let others = "INFO; CLIENT LIST; CLIENT KILL TYPE normal; CLIENT PAUSE 1; CLIENT TRACKING ON BCAST; \
            COMMAND; SENTINEL FAILOVER mymaster; SUBSCRIBE news; SUBSCRIBE +switch-master news; PSUBSCRIBE *";
        others.split("; ").try_for_each(|line| talk(&mut stranger, &[(line, "NOAUTH*")]))?;
        talk(
            &mut stranger,
            &[("GET k", "ERR unknown command*"), ("SUBSCRIBE +switch-master", "subscribe*")],
        )?;
        connect(&port, &[("AUTH secret", "OK"), ("INFO server", "# Server*")])?;

        talk(&mut admin, &[("SET done 1", "OK")])?;
        let mut command = NodeJs::install().await?.command(&script("with_node_redis.js"));
        command.args([SPREAD.1, &port]).env("PASSWORD", "secret");
        run_for(command, STEP).await?.success()?;
        let Some(python) = Python::with(&["redis"]).await? else { return Ok(()) };
        python.run(&script("with_open_sentinel.py"), [port.clone(), "secret".to_owned()]).await.map(drop)
    });
    Ok(())
}
