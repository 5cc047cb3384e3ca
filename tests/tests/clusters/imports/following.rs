//! The promises and the refusals of `caskctl import --follow`.

use anyhow::{Result, ensure};
use caskade_tests::{Builder, Faketime, eventually, free_port};
use redis::cmd;
use rustix::process::Signal;

use super::collections::{REDIS_8, fill};
use super::follower::{Follower, PROMPT};
use super::servers::two_shards;
use super::{LIMIT, Redis, Server, with_built, with_node};

pub(super) const LIBRARY: &str =
    "#!lua name=library\nredis.register_function('one', function() return 1 end)";

/// Waits until the answer to a command has this part.
async fn await_text(server: &mut Server, command: &str, part: &str) -> Result<()> {
    eventually(part, LIMIT, async || {
        let text: String = server.ask(command).await?;
        ensure!(text.contains(part), "{text}");
        Ok(())
    })
    .await
}

#[test]
fn reader_behind_tls_follows_all_changes_and_satisfies_no_wait() {
    with_node(async |node, folder| {
        let (certificates, port) = (folder.path(""), free_port()?);
        node.caskctl(0, &["cert", "ca", "--dir", &certificates]).await?;
        node.caskctl(0, &["cert", "node", "--dir", &certificates, "--name", "127.0.0.1"]).await?;
        let own = folder.path("127.0.0.1");
        let tls = format!(
            "--tls-port {port} --tls-cert-file {own}.crt --tls-key-file {own}.key --tls-auth-clients no"
        );
        let Redis { server, .. } = &mut Redis::start(&format!("{PROMPT} {tls}")).await?;
        // These rights allow no change.
        server.run("ACL SETUSER mover on >pw +psync +replconf +info +time +function|list").await?;
        server.client.ask::<()>(cmd("FUNCTION").arg("LOAD").arg(LIBRARY)).await?;
        let mut follower = Follower::new(&node.addr, &format!("import rediss://mover:pw@127.0.0.1:{port}"))?;
        follower.ca = Some(folder.path("ca.crt"));
        follower.start().await?;
        follower.run("", 2, "another caskctl follows").await?;
        for change in ["SWAPDB 0 3", "FLUSHDB", "LTRIM long-list 500 900; RENAME large-set list"] {
            server.run("FLUSHALL").await?;
            fill(server).await?;
            // Redis 7.0 does not replicate the number of entries that a group has read.
            server.run("XGROUP DESTROY stream group").await?;
            follower.levels(node, server).await?;
            server.run(change).await?;
            follower.levels(node, server).await?;
        }
        ensure!(server.ask::<u8>("WAIT 1 600").await? == 0);
        await_text(server, "INFO replication", "port=0,state=online,offset=0").await?;
        follower.finish("").await?;
        ensure!(node.ask::<u8>("FCALL one 0").await? == 1);
        node.run("SET text newer").await?;
        for flags in ["", "--finish"] {
            follower.run(flags, 2, "has ended for good").await?;
        }
        ensure!(node.ask::<String>("GET text").await? == "newer");
        Ok(())
    });
}

#[test]
fn late_expiries_and_writes_into_the_cluster_leave_no_difference() {
    with_node(async |node, _| {
        let Redis { server, url, .. } =
            &mut Redis::start(&format!("{PROMPT} --enable-debug-command yes")).await?;
        server.run("DEBUG SET-ACTIVE-EXPIRE 0; DEBUG POPULATE 5000").await?;
        let mut follower = Follower::following(&node.addr, &format!("import {url}")).await?;
        // A flush of so many keys leaves no tombstones.
        for change in ["FLUSHALL", "SWAPDB 0 1"] {
            node.run(change).await?;
            follower.achieves(async || has_size(node, 5000).await).await?;
        }
        server.run("FLUSHALL; MSET gone old a 1 b 2").await?;
        follower.levels(node, server).await?;
        follower.program()?.signal(Signal::STOP)?;
        // A script sees one time, so the key cannot expire within it.
        server
            .run("EVAL redis.call('SET','kept',1,'PX',1)redis.call('PERSIST','kept') 0; SET gone new PX 1")
            .await?;
        node.run("SET a other; DEL b; RPUSH more 1").await?;
        follower.program()?.signal(Signal::CONT)?;
        follower.finish("").await?;
        node.has("a=1 b=2 kept=1").await?;
        node.mirrors(server).await
    });
}

async fn has_size(server: &mut Server, keys: u64) -> Result<()> {
    let found: u64 = server.ask("DBSIZE").await?;
    ensure!(found == keys, "{found} keys");
    Ok(())
}

#[test]
fn finish_fails_for_a_late_write_and_following_continues() {
    with_node(async |node, _| {
        let Redis { server, url, .. } = &mut Redis::start(PROMPT).await?;
        server.run("SET a 1").await?;
        let mut follower = Follower::killed_at_start(&node.addr, &format!("import {url}"))?;
        // The last push waits for the end of this pause, so the next write surely follows its offset.
        node.run("CLIENT PAUSE 600000 WRITE").await?;
        let write = async {
            let state = follower.folder.path("follow/state.json");
            eventually("the push begins", LIMIT, async || Ok(std::fs::metadata(&state)?)).await?;
            server.run("SET late 1").await?;
            node.run("CLIENT UNPAUSE").await
        };
        tokio::try_join!(follower.run("--finish", 1, "such as SET late"), write)?;
        follower.start().await?;
        let other = format!("redis://127.0.0.1:{}", free_port()?);
        node.refuses(
            &["import", &other, "--follow", &follower.folder.path("follow"), "--finish"],
            "in use for",
        )
        .await?;
        follower.finish("").await?;
        node.has("a=1 late=1").await
    });
}

#[test]
fn source_that_restarts_empty_never_empties_the_cluster() {
    with_node(async |node, _| {
        let mut redis = Redis::start(PROMPT).await?;
        redis.server.run("SET a 1").await?;
        node.run("SET old 1").await?;
        Follower::new(&node.addr, &format!("import {}", redis.url))?.run("", 2, "is not empty").await?;
        let command = format!("import {} --replace --delete", redis.url);
        let mut follower = Follower::following(&node.addr, &command).await?;
        redis.restart_empty(PROMPT).await?;
        follower.ends(2, "does not continue the data").await?;
        Follower::new(&node.addr, &command)?.run("", 2, "the source has no key").await?;
        redis.server.run("SET b 2").await?;
        for flags in ["", "--finish"] {
            follower.run(flags, 2, "does not continue the data").await?;
        }
        node.has("a=1").await?;
        let mistyped = Follower::new(&node.addr, &command)?;
        mistyped.run("--finish", 2, "nothing to finish").await?;
        std::fs::create_dir(mistyped.folder.path("follow"))?;
        mistyped.run("--finish", 2, "nothing to finish").await?;
        node.has("a=1").await?;
        Follower::following(&node.addr, &command).await?.finish("").await?;
        node.has("b=2").await
    });
}

#[test]
fn one_database_of_a_replica_is_followed_through_a_new_dump() {
    with_node(async |node, _| {
        let Redis { server, .. } = &mut Redis::start(PROMPT).await?;
        let flags =
            format!("{PROMPT} --repl-backlog-size 16kb --replicaof {}", server.addr.replace(':', " "));
        let replica = &mut Redis::start(&flags).await?;
        await_text(&mut replica.server, "INFO", "master_link_status:up").await?;
        server.run("SET other 0; SELECT 2; SET a 1; WAIT 1 0").await?;
        node.run("SET own 1; SELECT 1").await?;
        let mut follower =
            Follower::following(&node.addr, &format!("import {}/2 --db 1", replica.url)).await?;
        // No SELECT precedes this command.
        server.run("SET b 2").await?;
        follower.achieves(async || node.has("a=1 b=2").await).await?;
        follower.program()?.signal(Signal::STOP)?;
        replica.server.run("CLIENT KILL TYPE replica").await?;
        for _ in 0..20 {
            server.run(&format!("SET a {}", "x".repeat(50_000))).await?;
        }
        server.run("DEL a; WAIT 1 0").await?;
        follower.program()?.signal(Signal::CONT)?;
        follower.finish("").await?;
        await_text(&mut replica.server, "INFO", "sync_full:2").await?;
        node.has("b=2").await?;
        node.run("SELECT 0").await?;
        node.has("own=1").await
    });
}

#[test]
fn redis_cluster_is_followed_through_a_failover_until_a_slot_moves() {
    with_node(async |node, _| {
        let [mut first, mut second] = two_shards().await?;
        let mut heir =
            Redis::start(&format!("{PROMPT} --cluster-enabled yes --cluster-node-timeout 600000")).await?;
        for shard in [&mut first, &mut second] {
            // A PING would put the follower ahead of the heir.
            shard.server.run("CONFIG SET repl-diskless-sync-delay 0 repl-ping-replica-period 3600").await?;
            heir.server
                .run(&format!("CLUSTER MEET {} {}", shard.server.addr.replace(':', " "), shard.bus_port))
                .await?;
        }
        let replicate = format!("CLUSTER REPLICATE {}", first.server.ask::<String>("CLUSTER MYID").await?);
        eventually("the heir knows its primary", LIMIT, async || heir.server.run(&replicate).await).await?;
        await_text(&mut heir.server, "INFO", "master_link_status:up").await?;
        await_text(&mut heir.server, "CLUSTER INFO", "cluster_state:ok").await?;
        await_text(&mut second.server, "CLUSTER NODES", "slave").await?;
        let mut follower = Follower::following(&node.addr, &format!("import {}", first.url)).await?;
        first.server.run("INCR b").await?;
        heir.server.run("READONLY").await?;
        await_text(&mut heir.server, "GET b", "2").await?;
        first.program.kill9()?;
        heir.server.run("CLUSTER FAILOVER TAKEOVER").await?;
        eventually("the heir serves", LIMIT, async || heir.server.run("INCR b").await).await?;
        await_text(&mut second.server, "CLUSTER NODES", &format!("@{} master", heir.bus_port)).await?;
        second.server.run("FLUSHALL; SET {a}x 4").await?;
        follower.achieves(async || node.has("b=3 {a}x=4").await).await?;
        follower.finish("").await?;

        let mut follower =
            Follower::following(&node.addr, &format!("import {} --replace --delete", second.url)).await?;
        let owner: String = heir.server.ask("CLUSTER MYID").await?;
        second.server.run(&format!("CLUSTER SETSLOT 3300 IMPORTING {owner}")).await?;
        heir.server.run(&format!("MIGRATE {} b 0 200000", second.server.addr.replace(':', " "))).await?;
        follower.ends(2, "slots of the source have moved").await?;
        follower.run("--finish", 2, "slots of the source have moved").await.map(drop)
    });
}

#[test]
fn source_that_cannot_be_followed_is_refused_with_a_remedy() {
    with_built(Builder::new(1).arg("--max-value-bytes", "100000"), async |node, folder| {
        let flags = format!("{PROMPT} --databases 32");
        let Redis { server, url, .. } = &mut Redis::start_as(REDIS_8, &flags).await?;
        let import = |words: &str| Follower::new(&node.addr, &format!("import {words}"));
        server.run("ACL SETUSER tenant on >pw ~* +@all -psync").await?;
        for source in [url.replace("://", "://tenant:pw@"), format!("redis://{}", node.addr)] {
            import(&source)?.run("", 2, "import in two passes").await?;
        }
        import("dump.rdb")?.run("", 2, "no URL such as redis://").await?;
        folder.file("notes", "")?;
        node.refuses(&["import", url, "--follow", &folder.path("")], "name a new directory").await?;
        let mut follower = import(url)?;
        for (write, reason) in [
            ("SETRANGE large 100000 x", "over max_value_bytes"),
            ("SELECT 20; SET far 1; SELECT 0", "database 20"),
            ("ARSET array 0 x", "--skip-types"),
        ] {
            server.run("FLUSHALL; SET a 1").await?;
            follower.start().await?;
            server.run(write).await?;
            follower.ends(2, reason).await?;
        }
        ensure!(follower.finish("--skip-types").await?["skipped"]["array"] == 1);
        node.has("a=1").await
    });
}

#[test]
fn clocks_that_differ_are_refused_in_both_directions() {
    let Some(faketime) = Faketime::find().unwrap() else { return };
    let variables = faketime.variables(3600);
    let builder = variables.iter().fold(Builder::new(1), |all, (name, value)| all.variable(name, value));
    with_built(builder, async |node, _| {
        let redis = Redis::start("").await?;
        for command in ["import", "export --to"] {
            Follower::new(&node.addr, &format!("{command} {}", redis.url))?.run("", 2, "the clocks").await?;
        }
        Ok(())
    });
}

#[test]
fn follower_is_a_task_that_an_operator_can_cancel() {
    with_node(async |node, _| {
        let Redis { server, .. } = &mut Redis::start(PROMPT).await?;
        let mut follower =
            Follower::following(&node.addr, &format!("import redis://{}", server.addr)).await?;
        let id = eventually("the task is shown", LIMIT, async || {
            let task = node.client.tasks().await?.into_iter().find(|task| task.kind == "import");
            task.map(|task| task.id).ok_or_else(|| anyhow::anyhow!("nothing is running"))
        })
        .await?;
        node.caskctl(0, &["tasks", "--cancel", &id]).await?;
        follower.ends(2, "an operator cancelled it").await
    });
}
