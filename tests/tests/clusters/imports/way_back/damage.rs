//! Exit code 0 of `--finish` means that the target was checked, whatever has happened to it.

use anyhow::{Context as _, Result, ensure};
use caskade_tests::prometheus::fetch;
use caskade_tests::{Builder, Node, Program, eventually, free_port, run, tools, with_cluster};
use redis::cmd;
use rustix::process::Signal;

use super::super::collections::{REDIS_6, REDIS_8};
use super::super::follower::{Follower, PROMPT};
use super::super::standby::{export, second_cluster};
use super::super::{Folder, LIMIT, Redis, Server, with_node};
use super::{LATE_MS, restart};

/// Changes that leave the number of keys as it is, or that are not reported as changes of a key.
const DAMAGES: [&str; 12] = [
    "SET name bob",
    "LPOP jobs 60",
    "PEXPIRE session:7 9000000",
    "PERSIST session:8",
    "HSET large 7 other",
    "SETRANGE long 200000 x",
    "ZINCRBY ranks 1 ann",
    "XREADGROUP GROUP workers ann COUNT 1 STREAMS events >",
    "XCLAIM log workers bob 0 1-1",
    "XACK log workers 1-1",
    "SET foreign 1",
    "SWAPDB 0 4",
];

/// Writes sessions that expire, and small and large keys of other types.
async fn fill(server: &mut Server, sessions: usize) -> Result<()> {
    let mut commands = redis::pipe();
    for at in 0..sessions {
        commands.cmd("SET").arg(format!("session:{at}")).arg(at).arg("PXAT").arg(LATE_MS);
    }
    commands.cmd("RPUSH").arg("jobs").arg(Vec::from_iter(0..100));
    for at in 1..40 {
        commands.cmd("HSET").arg("large").arg(at).arg("x".repeat(5000));
        commands.cmd("XADD").arg("log").arg(format!("{at}-1")).arg("line").arg("x".repeat(5000));
    }
    server.client.pipeline::<()>(&commands).await?;
    server
        .run(
            "SET name ann; SETRANGE long 300000 a; ZADD ranks 1 ann 2 bob; XADD events 1-1 a b; \
             XGROUP CREATE events workers 0; XGROUP CREATE log workers 0; \
             XREADGROUP GROUP workers ann COUNT 2 STREAMS log >",
        )
        .await
}

fn metric(addr: &str, name: &str) -> Result<f64> {
    let page = fetch(addr, "/metrics")?;
    let value = page.lines().find_map(|line| line.strip_prefix(name)?.trim().parse().ok());
    value.with_context(|| format!("no {name} in {page}"))
}

/// Damages a running standby in every way, and then its target without a follower.
async fn mends(node: &mut Server, target: &mut Server) -> Result<()> {
    let metrics = format!("127.0.0.1:{}", free_port()?);
    let repaired = || metric(&metrics, "caskctl_standby_repaired_keys_total");
    let mut follower =
        Follower::following(&node.addr, &format!("{} --metrics-listen {metrics}", export(target))).await?;
    let expected = node.contents().await?;
    for damage in DAMAGES.into_iter().chain(["FLUSHALL"]) {
        let before = repaired()?;
        target.run(damage).await?;
        let is_mended = async || {
            ensure!(repaired()? > before && metric(&metrics, "caskctl_standby_age_seconds")?.is_finite());
            target.equals(&expected, damage).await
        };
        follower.achieves(is_mended).await.context(damage)?;
    }
    follower.kill9();
    target.run(&DAMAGES[..DAMAGES.len() - 1].join("; ")).await?;
    follower.finish("--accept-loss").await?;
    target.equals(&expected, "--finish").await
}

#[test]
fn standby_mends_every_change_of_each_kind_of_server() {
    with_node(async |node, _| {
        fill(node, 10).await?;
        for program in [REDIS_6, "redis-server", REDIS_8, "valkey-server"] {
            mends(node, &mut Redis::start_as(program, "").await?.server).await.context(program)?;
        }
        let (_cluster, mut target) = second_cluster().await?;
        mends(node, &mut target).await
    });
}

#[test]
fn finish_brings_flushed_sessions_and_taken_jobs_back() {
    with_node(async |node, _| {
        let mut commands = redis::pipe();
        for at in 0..1000 {
            commands.cmd("SET").arg(format!("session:{at}")).arg(at).arg("PXAT").arg(LATE_MS);
        }
        node.client.pipeline::<()>(commands.cmd("RPUSH").arg("jobs").arg(Vec::from_iter(0..100))).await?;
        let expected = node.contents().await?;
        let (_cluster, mut cluster) = second_cluster().await?;
        let mut redis = Redis::start("").await?;
        for (is_cluster, damage, flags) in [
            (false, "FLUSHALL", ""),
            (false, "LPOP jobs 60", ""),
            (false, "FLUSHALL", "--accept-loss"),
            (true, "FLUSHALL", "--accept-loss"),
        ] {
            let target = if is_cluster { &mut cluster } else { &mut redis.server };
            target.run("FLUSHALL").await?;
            let command = format!("export --to redis://{} --every 1h", target.addr);
            let mut follower = Follower::following(&node.addr, &command).await?;
            target.run(damage).await?;
            if damage == "FLUSHALL" {
                // The only key without an expiry is pushed again, so no count of such keys shows the flush.
                node.run("LSET jobs 0 first; LSET jobs 0 0").await?;
            }
            ensure!(follower.finish(flags).await?["keys"] == 1001);
            target.equals(&expected, damage).await?;
        }
        Ok(())
    });
}

/// Returns the number of keys whose type a server was asked for.
async fn asked_types(server: &mut Server) -> Result<u64> {
    let counters: String = server.ask("INFO commandstats").await?;
    let calls = counters.split_once("cmdstat_type:calls=").and_then(|(_, rest)| rest.split(',').next());
    Ok(calls.unwrap_or("0").parse()?)
}

#[test]
fn finish_reads_only_the_changes_unless_the_evidence_has_a_gap() {
    with_node(async |node, _| {
        fill(node, 500).await?;
        for (flags, event, reads_all) in [
            ("", "SET name bob", false),
            ("", "CLIENT KILL TYPE pubsub; SET name bob", true),
            ("", "SELECT 4; SET a 1; SELECT 0; SWAPDB 0 4; CONFIG RESETSTAT", true),
            ("--rename-command CLIENT hidden", "SET name bob", true),
        ] {
            let Redis { server, url, .. } = &mut Redis::start(flags).await?;
            let mut follower =
                Follower::following(&node.addr, &format!("export --to {url} --every 1h")).await?;
            server.run(event).await?;
            let before = asked_types(server).await?;
            node.run("INCR counter").await?;
            follower.finish("").await?;
            let asked = asked_types(server).await? - before;
            ensure!((asked > 500) == reads_all && (reads_all || asked < 20), "{asked} keys after {event}");
            server.mirrors(node).await?;
        }
        Ok(())
    });
}

#[test]
fn worker_that_waits_in_the_target_fails_the_finish_and_the_age() {
    with_node(async |node, _| {
        // Redis 7.0 does not report the pops of a client that waited.
        let Redis { server, .. } = &mut Redis::start("").await?;
        node.run("SET a 1").await?;
        let metrics = format!("127.0.0.1:{}", free_port()?);
        let command = format!("export --to redis://{} --every 1h --metrics-listen {metrics}", server.addr);
        let mut follower = Follower::following(&node.addr, &command).await?;
        // Each write of the list serves two of them.
        let mut workers = Vec::new();
        for _ in 0..40 {
            let mut worker = tokio::net::TcpStream::connect(&server.addr).await?;
            tokio::io::AsyncWriteExt::write_all(
                &mut worker,
                &cmd("BLPOP").arg("jobs").arg(0).get_packed_command(),
            )
            .await?;
            workers.push(worker);
        }
        let await_workers = async |server: &mut Server, count: usize| {
            eventually("the workers", LIMIT, async || {
                let clients: String = server.ask("INFO clients").await?;
                ensure!(clients.contains(&format!("blocked_clients:{count}\r")), "{clients}");
                Ok(())
            })
            .await
        };
        await_workers(server, 40).await?;
        node.run("RPUSH jobs one two").await?;
        follower.run("--finish", 1, "clients write to the target").await?;
        ensure!(metric(&metrics, "caskctl_standby_age_seconds")?.is_infinite());
        drop(workers);
        await_workers(server, 0).await?;
        follower.finish("").await?;
        server.mirrors(node).await
    });
}

/// Finishes while a worker polls the queue of the target, and again without it.
async fn finish_beside_a_poller(follower: &mut Follower, target: &mut Server) -> Result<()> {
    // The follower stands still during each poll, so it meets the first one together with the request.
    follower.program()?.signal(Signal::STOP)?;
    target.run("LPOP jobs 3").await?;
    let mut finish = Program::start(follower.command("--finish")?, follower.folder.path("finish").as_ref())?;
    let request = follower.folder.path("follow/request.json");
    follower.achieves(async || Ok(std::fs::metadata(&request).map(drop)?)).await?;
    let program = follower.program()?;
    program.signal(Signal::CONT)?;

    // The worker rests until the repaired target has passed its check.
    let is_watching = eventually("the follower watches the target, or finishes", LIMIT, async || {
        let is_watching = program.output().contains("watching whether a client");
        ensure!(is_watching || finish.ended()?.is_some());
        Ok(is_watching)
    });
    ensure!(is_watching.await?, "the repaired target was not watched: {}", finish.output());
    program.signal(Signal::STOP)?;
    ensure!(target.ask::<Vec<String>>("LPOP jobs 3").await? == ["a", "b", "c"]);
    program.signal(Signal::CONT)?;
    let code = finish.wait(LIMIT).await?.code();
    ensure!(code == Some(1) && finish.output().contains("clients write to the"), "{}", finish.output());

    follower.finish("").await?;
    ensure!(target.ask::<u8>("LLEN jobs").await? == 3);
    Ok(())
}

#[test]
fn worker_that_polls_the_target_fails_the_finish_in_both_directions() {
    with_node(async |node, _| {
        let Redis { server, url, .. } = &mut Redis::start(PROMPT).await?;
        server.run("RPUSH jobs a b c").await?;
        let mut import = Follower::following(&node.addr, &format!("import {url}")).await?;
        finish_beside_a_poller(&mut import, node).await?;
        node.run("DEL jobs; RPUSH jobs a b c").await?;
        let command = format!("export --to {url} --replace --delete --every 1h");
        finish_beside_a_poller(&mut Follower::following(&node.addr, &command).await?, server).await
    });
}

#[test]
fn finish_names_a_follower_that_does_not_answer_and_finishes_in_its_place() {
    with_node(async |node, folder| {
        let Redis { server, url, .. } = &mut Redis::start("").await?;
        node.run("SET a 1").await?;
        let mut follower = Follower::following(&node.addr, &export(server)).await?;
        follower.program()?.signal(Signal::STOP)?;
        let directory = follower.folder.path("follow");
        let command = node.command(&["export", "--to", url, "--follow", &directory, "--finish"])?;
        let mut finish = Program::start(command, folder.path("finish").as_ref())?;
        eventually("the note", LIMIT, async || {
            ensure!(finish.output().contains("waiting for the caskctl that follows"));
            Ok(())
        })
        .await?;
        follower.kill9();
        ensure!(finish.wait(LIMIT).await?.success(), "{}", finish.output());
        server.has("a=1").await
    });
}

/// Ends a follower within a pull, and promotes its damaged target.
async fn promote_within_a_pull(node: &mut Server, target: &mut Server) -> Result<()> {
    node.run("FLUSHALL; SELECT 0").await?;
    fill(node, 10).await?;
    let mut expected = node.contents().await?;
    target.run("SELECT 2; SET own 1; SELECT 0").await?;
    expected.extend(target.contents().await?);
    let mut follower =
        Follower::following(&node.addr, &format!("{} --replace --delete", export(target))).await?;
    // The copy gets this moment, and the target cannot take it.
    node.run("MULTI; SET name later; DEL jobs; HSET large 7 later; SELECT 2; SET clash 1; EXEC").await?;
    follower.ends(2, "has keys of its own").await?;
    target.run("FLUSHDB").await?;
    let [kept, hidden] = ["follow/kept", "hidden"].map(|name| follower.folder.path(name));
    std::fs::rename(&kept, &hidden)?;
    follower.run("--finish --accept-loss", 2, "cannot be checked").await?;
    std::fs::rename(hidden, kept)?;
    follower.finish("--accept-loss").await?;
    target.equals(&expected, "the promotion").await
}

#[test]
fn target_gets_its_snapshot_back_although_the_copy_has_left_it() {
    with_node(async |node, _| {
        promote_within_a_pull(node, &mut Redis::start("").await?.server).await?;
        let (_cluster, mut target) = second_cluster().await?;
        promote_within_a_pull(node, &mut target).await
    });
}

#[test]
fn interrupted_promotion_is_checked_and_overwrites_nothing() {
    with_node(async |node, _| {
        let Redis { server, .. } = &mut Redis::start("").await?;
        node.run("SET a 1").await?;
        let mut follower = Follower::following(&node.addr, &export(server).replace("100ms", "1h")).await?;
        follower.kill9();
        let path = follower.folder.path("follow/state.json");
        std::fs::write(&path, std::fs::read_to_string(&path)?.replace("\"rest\"", "\"promote\""))?;
        server.run("ACL DELUSER caskade-standby; SET a 2").await?;
        follower.run("--finish", 2, "since its promotion began").await?;
        server.has("a=2").await?;
        server.run("SET a 1").await?;
        follower.finish("").await.map(drop)
    });
}

#[test]
fn restarted_redis_is_mended_unless_it_may_have_been_promoted() {
    with_node(async |node, folder| {
        node.run("SET a 1").await?;
        let flags = format!("--dir {} --aclfile {}", folder.path(""), folder.file("users.acl", "")?);
        let mut redis = Redis::start(&flags).await?;
        let mut follower = Follower::following(&node.addr, &export(&redis.server)).await?;
        restart(&mut redis, "redis-server", &flags).await?;
        follower.levels(&redis.server, node).await?;
        // With its keys, and without the user.
        redis.server.run("SAVE").await?;
        restart(&mut redis, "redis-server", &flags).await?;
        node.run("SET a 2").await?;
        follower.ends(2, "may have been promoted").await?;
        follower.run("--finish --accept-loss", 2, "may have been promoted").await?;
        redis.server.has("a=1").await?;
        redis.server.run("FLUSHALL").await?;
        follower.start().await?;
        follower.levels(&redis.server, node).await?;
        // With older keys, and with the user.
        redis.server.run("ACL SAVE").await?;
        restart(&mut redis, "redis-server", &flags).await?;
        follower.levels(&redis.server, node).await?;
        // A target that was promoted stays so.
        redis.server.run("ACL DELUSER caskade-standby; ACL SAVE; FLUSHALL SYNC; SAVE").await?;
        follower.ends(2, "it was promoted").await?;
        restart(&mut redis, "redis-server", &flags).await?;
        follower.run("", 2, "may have been promoted").await.map(drop)
    });
}

/// Stops a node, and starts it again after a step.
async fn while_stopped(node: &mut Node, step: impl AsyncFnOnce(&Node) -> Result<()>) -> Result<Server> {
    node.stop().await?;
    step(node).await?;
    node.restart().await?;
    Server::connect(node.addr()).await
}

#[test]
fn cluster_that_restarts_from_an_older_directory_is_mended_by_the_import() {
    with_cluster(Builder::new(1).sync("always"), LIMIT, async |cluster| {
        let folder = Folder::new()?;
        let node = cluster.node_mut(0)?;
        let Redis { server, url, .. } = &mut Redis::start(PROMPT).await?;
        server.run("SET {a}1 old").await?;
        let mut follower = Follower::following(&node.addr(), &format!("import {url}")).await?;
        let target = while_stopped(node, async |node| {
            let mut copy = tools::command("cp")?;
            copy.arg("-a").arg(node.data_dir()).arg(folder.path("older"));
            run(copy).await?.success().map(drop)
        })
        .await?;
        server.run("SET {a}1 new").await?;
        follower.levels(&target, server).await?;
        // The check passes this write before it reverts the next one.
        let mut target = target;
        target.run("SET {a}2 foreign").await?;
        follower.levels(&target, server).await?;
        follower.program()?.signal(Signal::STOP)?;
        let mut target = while_stopped(node, async |node| {
            std::fs::remove_dir_all(node.data_dir())?;
            Ok(std::fs::rename(folder.path("older"), node.data_dir())?)
        })
        .await?;
        // The partition's versions pass those that the follower has checked.
        for _ in 0..10 {
            target.run("SET {a}3 1; DEL {a}3").await?;
        }
        follower.program()?.signal(Signal::CONT)?;
        follower.finish("").await?;
        target.has("{a}1=new").await
    });
}

#[test]
fn expired_field_explains_no_other_change_of_its_hash() {
    with_node(async |node, _| {
        let (_cluster, mut cluster) = second_cluster().await?;
        let mut redis = Redis::start_as(REDIS_8, "").await?;
        for target in [&mut cluster, &mut redis.server] {
            node.run("FLUSHALL").await?;
            for key in ["changed", "deleted", "expired"] {
                node.run(&format!("HSET {key} brief 1 lasting 1; HPEXPIRE {key} 3000 FIELDS 1 brief"))
                    .await?;
            }
            let mut follower =
                Follower::following(&node.addr, &export(target).replace("100ms", "1h")).await?;
            eventually("the fields expire", LIMIT, async || {
                ensure!(!target.ask::<bool>("HEXISTS expired brief").await?);
                Ok(())
            })
            .await?;
            target.run("HSET changed lasting 2; DEL deleted").await?;
            follower.finish("--accept-loss").await?;
            target.mirrors(node).await?;
        }
        Ok(())
    });
}
