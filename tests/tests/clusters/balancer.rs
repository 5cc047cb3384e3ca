//! Programs whose connections reach different nodes: they name each other, and ask for roles.

mod roles;
mod scopes;

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use caskade_tests::balancer::Balancer;
use caskade_tests::conformance::wire::Wire;
use caskade_tests::{Builder, eventually, with_cluster};
use tokio::task::block_in_place;

use crate::calls::{ask, shown, talk};
use crate::real_programs::wait_until_ready;

const LIMIT: Duration = Duration::from_secs(240);
const STEP: Duration = Duration::from_secs(60);
const INVALID: &str = "message __redis__:invalidate";

/// The two connections of a program that caches keys as ERPNext does.
struct CachingProgram {
    listener: Wire,
    reader: Wire,
    id: u64,
}

impl CachingProgram {
    fn start(listener_at: &str, reader_at: &str) -> Result<Self> {
        let mut listener = Wire::connect(listener_at)?;
        let id = ask(&mut listener, "CLIENT ID")?.parse()?;
        talk(&mut listener, &[("SUBSCRIBE __redis__:invalidate", "subscribe*")])?;
        let mut reader = Wire::connect(reader_at)?;
        talk(&mut reader, &[(&format!("CLIENT TRACKING ON REDIRECT {id}"), "OK"), ("GET setting", "*")])?;
        Ok(Self { listener, reader, id })
    }

    fn hears(&mut self) -> Result<String> {
        let message = shown(&self.listener.read()?);
        Ok(message.strip_prefix(INVALID).with_context(|| message.clone())?.trim().to_owned())
    }
}

#[test]
fn each_program_behind_a_balancer_hears_of_a_change() {
    with_cluster(Builder::new(3).sync("never"), LIMIT, async |cluster| {
        wait_until_ready(cluster).await?;
        let balancer = Balancer::start(cluster.addrs())?;
        block_in_place(|| {
            let programs = (0..30).map(|_| CachingProgram::start(balancer.addr(), balancer.addr()));
            let mut programs = programs.collect::<Result<Vec<_>>>()?;
            let ids = BTreeSet::from_iter(programs.iter().map(|it| it.id));
            ensure!(ids.len() == 30 && ids.iter().all(|id| *id < 1 << 53), "{ids:?}");
            talk(&mut Wire::connect(balancer.addr())?, &[("SET setting new", "OK")])?;
            for program in &mut programs {
                let heard = program.hears()?;
                ensure!(["setting", "null"].contains(&heard.as_str()), "{heard}");
            }
            let unknown = ("CLIENT TRACKING ON REDIRECT 99999", "ERR The client ID you want redirect*");
            talk(&mut programs[0].reader, &[unknown])
        })
    });
}

#[test]
fn death_of_a_node_empties_the_caches_of_its_readers_and_closes_the_readers_of_its_listeners() {
    with_cluster(Builder::new(3).sync("never"), LIMIT, async |cluster| {
        wait_until_ready(cluster).await?;
        let addrs = cluster.addrs();
        let mut without_reader = CachingProgram::start(&addrs[0], &addrs[1])?;
        let mut without_listener = CachingProgram::start(&addrs[1], &addrs[2])?;
        cluster.node_mut(1)?.kill9()?;
        block_in_place(|| {
            while without_reader.hears()? != "null" {}
            ensure!(without_listener.reader.read_to_end()?.is_empty());
            Ok(())
        })
    });
}

#[test]
fn programs_find_and_end_the_connections_of_a_user_on_all_nodes_and_tools_see_one_node() {
    with_cluster(Builder::new(3).sync("never").arg("--redirect", "proxy"), LIMIT, async |cluster| {
        wait_until_ready(cluster).await?;
        let admin = &mut Wire::connect(&cluster.node(0)?.addr())?;
        talk(admin, &[("ACL SETUSER app on nopass +@all alldbs -replicaof", "OK")])?;
        let mut wires = cluster.addrs().iter().map(|addr| Wire::connect(addr)).collect::<Result<Vec<_>>>()?;
        wires.iter_mut().try_for_each(|wire| talk(wire, &[("AUTH app x", "OK"), ("PING", "PONG")]))?;
        for (library, count) in [("redis-py", 3), ("caskctl", 1)] {
            talk(admin, &[(&format!("CLIENT SETINFO lib-name {library}"), "OK")])?;
            let list = ask(admin, "CLIENT LIST TYPE normal")?;
            ensure!(list.matches(" user=app ").count() == count, "{library}: {list}");
        }
        talk(admin, &[("CLIENT KILL USER app", "3"), ("CLIENT KILL 127.0.0.1:1", "ERR No such client")])?;
        wires.iter_mut().try_for_each(|wire| wire.read_to_end().map(drop))?;
        let replicas = format!("CLUSTER SLAVES {}", ask(admin, "CLUSTER MYID")?);
        talk(admin, &[(&replicas, ""), ("CLUSTER REPLICAS nobody", "ERR Unknown node nobody")])
    });
}

#[test]
fn waitaof_needs_only_the_nodes_with_the_keys_of_its_connection() {
    with_cluster(Builder::new(3).arg("--lease-ms", "60000"), LIMIT, async |cluster| {
        wait_until_ready(cluster).await?;
        let addr = cluster.node(0)?.addr();
        let writer = |key: usize| {
            let mut wire = Wire::connect(&addr)?;
            let lock = format!("EVAL return(redis.call('HSET',KEYS[1],'owner',1)) 1 lock{key}");
            talk(&mut wire, &[(&lock, "1")]).map(|()| wire)
        };
        let mut writers = (0..60).map(writer).collect::<Result<Vec<_>>>()?;
        cluster.node_mut(2)?.pause()?;
        writers.iter_mut().try_for_each(|wire| wire.send(b"WAITAOF 1 1 3000\r\n"))?;
        let replies: BTreeSet<String> = block_in_place(|| {
            writers.iter_mut().map(|wire| Ok(shown(&wire.read()?))).collect::<Result<_>>()
        })?;
        cluster.node_mut(2)?.resume()?;
        ensure!(replies.contains("1 1") && replies.len() > 1, "{replies:?}");
        // Redisson expects the number of the replicas in INFO.
        eventually("the copies confirm", STEP, async || talk(&mut writers[0], &[("WAITAOF 1 0 1000", "1 0")]))
            .await
    });
}

#[test]
fn script_that_scans_all_keys_needs_few_pages_and_a_known_script_loads_within_a_pipeline() {
    with_cluster(Builder::new(3).sync("never"), LIMIT, async |cluster| {
        wait_until_ready(cluster).await?;
        let keys = Vec::from_iter((0..5000).map(|key| (format!("key{key}"), "v")));
        cluster.node(0)?.client().await?.set_all(&keys).await?;
        let wire = &mut Wire::connect(&cluster.node(0)?.addr())?;
        let scan = "local at, pages, keys = '0', 0, 0 repeat local page = redis.call('SCAN', at) \
                    at, pages, keys = page[1], pages + 1, keys + #page[2] until at == '0' \
                    return {keys, pages < 50}";
        let found = shown(&wire.ask(&["EVAL", scan, "0"])?);
        ensure!(found == "5000 1", "{found}");
        let sha = ask(wire, "SCRIPT LOAD return(redis.call('INCR','n'))")?;
        let load = format!("INCR n\r\nSCRIPT LOAD \"return(redis.call('INCR','n'))\"\r\nEVALSHA {sha} 0\r\n");
        wire.send(load.repeat(20).as_bytes())?;
        for expected in
            (0..20).flat_map(|it| [(2 * it + 1).to_string(), sha.clone(), (2 * it + 2).to_string()])
        {
            let reply = shown(&wire.read()?);
            ensure!(reply == expected, "{reply}, not {expected}");
        }
        Ok(())
    });
}
