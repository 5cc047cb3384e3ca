//! A change of the users, functions, settings or limits holds on every node when it is acknowledged.

use std::time::Duration;

use anyhow::{Result, ensure};
use caskade_tests::conformance::wire::Wire;
use caskade_tests::{Builder, Cluster, eventually, with_cluster, with_own_network};

use super::calls::{ask, talk};
use super::takeover::{refused_without_lease, take_over};

const LIMIT: Duration = Duration::from_secs(120);
const SOON: Duration = Duration::from_secs(30);
const ALICE: &str = "ACL SETUSER alice on >first ~* +@all";

fn connect(cluster: &Cluster, node: usize) -> Result<Wire> {
    Wire::connect(&cluster.node(node)?.addr())
}

fn log_in(cluster: &Cluster, node: usize) -> Result<Wire> {
    let mut wire = connect(cluster, node)?;
    talk(&mut wire, &[("AUTH alice first", "OK")])?;
    Ok(wire)
}

fn load(wire: &mut Wire, version: &str) -> Result<()> {
    let code =
        format!("#!lua name=versions\nredis.register_function('version', function() return '{version}' end)");
    let reply = wire.ask(&["FUNCTION", "LOAD", "REPLACE", &code])?;
    ensure!(!reply.is_error(""), "{reply:?}");
    Ok(())
}

#[test]
fn library_that_was_loaded_last_runs_on_every_node() {
    with_cluster(Builder::new(3), LIMIT, async |cluster| {
        let mut wires = (0..3).map(|node| connect(cluster, node)).collect::<Result<Vec<_>>>()?;
        for round in 0..30 {
            let [first, second, third] = [0, 1, 2].map(|place| (round + place) % 3);
            load(&mut wires[first], "v2")?;
            load(&mut wires[second], "v1")?;
            for node in [third, first, second] {
                talk(&mut wires[node], &[("FCALL version 0", "v1")])?;
            }
        }
        Ok(())
    });
}

#[test]
fn deleted_user_reaches_no_key_through_a_node_that_was_frozen() {
    with_cluster(Builder::new(3), LIMIT, async |cluster| {
        let coordinator = cluster.coordinator().await?;
        let (mut operator, frozen) = (connect(cluster, coordinator)?, (coordinator + 1) % 3);
        talk(&mut operator, &[(ALICE, "OK")])?;
        let mut alice = log_in(cluster, frozen)?;
        let mut memcached = Wire::connect(&cluster.node(frozen)?.memcached_addr())?;
        cluster.node_mut(frozen)?.pause()?;
        talk(&mut operator, &[("ACL DELUSER alice", "1"), ("ACL SETUSER default -set", "OK")])?;
        let writes = Vec::from_iter((0..20).map(|number| format!("SET k{number} 1\r\n"))).concat();
        alice.send(writes.as_bytes())?;
        memcached.send(b"set other 0 0 1\r\n1\r\nquit\r\n")?;
        alice.send(b"QUIT\r\n")?;
        cluster.node_mut(frozen)?.resume()?;
        // A connection that is closed with unread input is reset.
        drop((alice.read_to_end(), memcached.read_to_end()));
        cluster.wait_converged(SOON).await?;
        let keys = ask(&mut operator, "KEYS *")?;
        ensure!(!keys.contains('k') && !keys.contains("other"), "{keys}");
        Ok(())
    });
}

#[test]
fn node_that_is_cut_off_from_the_coordinator_forwards_until_a_user_changes() {
    with_own_network(Builder::new(3), LIMIT, async |cluster| {
        let coordinator = cluster.coordinator().await?;
        let (mut operator, cut) = (connect(cluster, coordinator)?, (coordinator + 1) % 3);
        talk(&mut operator, &[(ALICE, "OK")])?;
        let mut alice = log_in(cluster, cut)?;
        cluster.network_mut()?.cut(cut, coordinator)?;
        cluster.network_mut()?.cut(coordinator, cut)?;
        eventually("the node runs a script without a lease", SOON, async || {
            ensure!(cluster.node(cut)?.status().await?.state == "no-lease");
            talk(&mut alice, &[("EVAL return(1) 0", "1")])
        })
        .await?;
        eventually("the user is deleted", SOON, async || {
            let reply = ask(&mut operator, "ACL DELUSER alice")?;
            ensure!(reply == "1" || reply == "0", "{reply}");
            Ok(())
        })
        .await?;
        // The node may have received the change from a new coordinator, and has closed the connection then.
        let reply = ask(&mut alice, "EVAL return(1) 0").ok();
        ensure!(reply.as_ref().is_none_or(|reply| reply.starts_with("TRYAGAIN")), "{reply:?}");
        Ok(())
    });
}

#[test]
fn operator_logs_in_looks_and_takes_over_on_a_node_without_a_lease() {
    with_cluster(Builder::new(3).replicas(3), LIMIT, async |cluster| {
        talk(&mut connect(cluster, 0)?, &[(ALICE, "OK"), ("SET key value", "OK")])?;
        cluster.node_mut(1)?.kill9()?;
        cluster.node_mut(2)?.kill9()?;
        refused_without_lease(cluster, 0).await?;
        let mut alice = log_in(cluster, 0)?;
        ensure!(ask(&mut alice, "CASK.STATUS")?.contains("no-lease"));
        let looks = [("ACL USERS", "alice default"), ("READONLY", "OK"), ("GET key", "value")];
        talk(&mut alice, &looks)?;
        ensure!(ask(&mut alice, "CASK.TAKEOVER")?.contains("generation"));
        take_over(cluster, 0).await?;
        talk(&mut log_in(cluster, 0)?, &[("GET key", "value")])
    });
}
