//! The roles that nodes report: by the setting `single_master`, at the port of a sentinel, and by a guess.

use anyhow::{Context as _, Result, ensure};
use caskade_tests::conformance::wire::Wire;
use caskade_tests::{Builder, eventually, free_port, with_cluster};
use tokio::task::block_in_place;

use super::{LIMIT, STEP};
use crate::calls::{ask, talk};
use crate::real_programs::wait_until_ready;

/// Waits until exactly one of these nodes is a master, and all of them name it.
async fn single_master(addrs: &[String]) -> Result<usize> {
    eventually("one node is the master", STEP, async || {
        let mut wires = addrs.iter().map(|addr| Wire::connect(addr)).collect::<Result<Vec<_>>>()?;
        let roles = wires.iter_mut().map(|wire| ask(wire, "ROLE")).collect::<Result<Vec<_>>>()?;
        let master = roles.iter().position(|role| role.starts_with("master")).context("no master")?;
        let place = addrs[master].replace(':', " ");
        for (node, wire) in wires.iter_mut().enumerate() {
            let [in_info, in_hello] = if node == master { ["master"; 2] } else { ["slave", "replica"] };
            ensure!(node == master || roles[node].starts_with(&format!("slave {place} ")), "{roles:?}");
            ensure!(ask(wire, "INFO replication")?.contains(&format!("role:{in_info}")));
            ensure!(ask(wire, "HELLO 2")?.contains(&format!("role {in_hello}")));
            talk(wire, &[("SENTINEL GET-MASTER-ADDR-BY-NAME mymaster", &place), ("SET k v", "OK")])?;
        }
        Ok(master)
    })
    .await
}

#[test]
fn one_node_is_the_master_before_and_after_its_death_and_all_take_writes() {
    let builder = Builder::new(3).sync("never").variable("CASKADE_SINGLE_MASTER", "true");
    with_cluster(builder, LIMIT, async |cluster| {
        let mut addrs = cluster.addrs();
        let master = single_master(&addrs).await?;
        cluster.node_mut(master)?.kill9()?;
        addrs.remove(master);
        single_master(&addrs).await.map(drop)
    });
}

#[test]
fn port_of_a_sentinel_has_its_mode_and_no_keys() -> Result<()> {
    let ports = [free_port()?, free_port()?, free_port()?];
    let builder = ports.iter().enumerate().fold(Builder::new(3).sync("never"), |builder, (node, port)| {
        builder.node_variable(node, "CASKADE_SENTINEL_LISTEN", &format!("127.0.0.1:{port}"))
    });
    with_cluster(builder, LIMIT, async |cluster| {
        wait_until_ready(cluster).await?;
        let who = "SENTINEL GET-MASTER-ADDR-BY-NAME mymaster";
        let wire = &mut eventually("the sentinels know each other", STEP, async || {
            let mut wire = Wire::connect(&format!("127.0.0.1:{}", ports[0]))?;
            let others = ask(&mut wire, "SENTINEL SENTINELS mymaster")?;
            ensure!(ports[1..].iter().all(|port| others.contains(&format!("port {port} "))), "{others}");
            Ok(wire)
        })
        .await?;
        let info = ask(wire, "INFO")?;
        ensure!(info.contains("redis_mode:sentinel") && info.contains("master0:name=mymaster,"), "{info}");
        ensure!(ask(wire, "HELLO 2")?.contains("mode sentinel"));
        ensure!(cluster.addrs().contains(&ask(wire, who)?.replace(' ', ":")));
        talk(wire, &[("ROLE", "sentinel mymaster"), ("GET k", "ERR unknown command*")])?;
        talk(wire, &[("CLUSTER NODES", "ERR unknown command*"), ("SUBSCRIBE +switch-master", "subscribe*")])?;
        talk(&mut Wire::connect(&cluster.node(0)?.addr())?, &[(who, "127.0.0.1 *")])
    });
    Ok(())
}

#[test]
fn program_that_polls_for_replicas_makes_no_node_a_replica_for_its_neighbours() {
    with_cluster(Builder::new(3).sync("never"), LIMIT, async |cluster| {
        wait_until_ready(cluster).await?;
        let addrs = cluster.addrs();
        let all_are_masters = |library: &str| {
            let announce = format!("CLIENT SETINFO lib-name {library}");
            let lines = [(announce.as_str(), "OK"), ("ROLE", "master*")];
            addrs.iter().try_for_each(|addr| talk(&mut Wire::connect(addr)?, &lines))
        };
        let sentinel = &mut Wire::connect(&addrs[0])?;
        for _ in 0..5 {
            ask(sentinel, "SENTINEL GET-MASTER-ADDR-BY-NAME mymaster")?;
            ask(sentinel, "SENTINEL SLAVES mymaster")?;
            all_are_masters("other")?;
        }
        ask(sentinel, "sentinel slaves mymaster")?;
        all_are_masters("SE.Redis")
    });
}

/// Connects as StackExchange.Redis does, which learns a role only now.
fn greet(addr: &str, role: &str) -> Result<Wire> {
    let mut wire = Wire::connect(addr)?;
    talk(&mut wire, &[("CLIENT SETINFO lib-name SE.Redis", "OK"), ("SENTINEL MASTERS", "name mymaster *")])?;
    let info = ask(&mut wire, "INFO replication")?;
    ensure!(info.contains(&format!("role:{role}")), "{info}");
    Ok(wire)
}

#[test]
fn node_whose_role_changes_closes_the_connections_that_know_the_former_one() {
    let builder = Builder::new(3).sync("never").variable("CASKADE_SINGLE_MASTER", "true");
    with_cluster(builder, LIMIT, async |cluster| {
        wait_until_ready(cluster).await?;
        let mut addrs = cluster.addrs();
        let old = single_master(&addrs).await?;
        addrs.remove(old);
        let mut informed = addrs.iter().map(|addr| greet(addr, "slave")).collect::<Result<Vec<_>>>()?;
        cluster.node_mut(old)?.kill9()?;
        let new = single_master(&addrs).await?;
        ensure!(block_in_place(|| informed[new].read_to_end())?.is_empty());
        talk(&mut informed[1 - new], &[("PING", "PONG")])?;

        let mut informed = greet(&addrs[new], "master")?;
        let mut plain = Wire::connect(&addrs[new])?;
        ask(&mut plain, "INFO")?;
        cluster.node_mut(old)?.restart().await?;
        ensure!(block_in_place(|| informed.read_to_end())?.is_empty());
        talk(&mut plain, &[("PING", "PONG")])
    });
}
