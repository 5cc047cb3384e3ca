//! The promises and the refusals of `caskctl export --follow`.

use std::time::Duration;

use anyhow::{Result, ensure};
use caskade_tests::prometheus::fetch;
use caskade_tests::{Builder, Cluster, eventually, free_port, run, tools, with_cluster};
use redis::cmd;
use rustix::process::Signal;

use super::collections::{REDIS_8, fill};
use super::follower::{Follower, PROMPT};
use super::following::LIBRARY;
use super::{LIMIT, Redis, Server, with_node};

/// Accounts in each of the databases 0 and 1.
const ACCOUNTS: u64 = 50;

pub(super) fn export(target: &Server) -> String {
    format!("export --to redis://{} --every 100ms", target.addr)
}

pub(super) async fn second_cluster() -> Result<(Cluster, Server)> {
    let cluster = Builder::new(1).sync("never").start().await?;
    let server = Server::connect(cluster.node(0)?.addr()).await?;
    Ok((cluster, server))
}

/// Moves 1 from an account of database 0 to one of database 1, and logs that in a list with pages, for ever.
async fn transfer(addr: String) {
    let connected = async || -> Result<()> {
        let mut server = Server::connect(addr.clone()).await?;
        loop {
            let [from, to] = [(); 2].map(|()| rand::random_range(0..ACCOUNTS));
            let log = format!("RPUSH log {}", "x".repeat(100));
            server.run(&format!("MULTI; SELECT 0; DECR {from}; {log}; SELECT 1; INCR {to}; EXEC")).await?;
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    while connected().await.is_err() {
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

/// Returns the number of transfers; `None` if the server has a part of one.
async fn transfers(server: &mut Server) -> Result<Option<i64>> {
    let mut sums = [0; 2];
    for database in [1, 0] {
        server.run(&format!("SELECT {database}")).await?;
        let accounts: Vec<Option<i64>> =
            server.client.ask(cmd("MGET").arg(Vec::from_iter(0..ACCOUNTS))).await?;
        sums[database] = accounts.into_iter().flatten().sum();
    }
    let logged: i64 = server.ask("LLEN log").await?;
    Ok((sums == [-logged, logged]).then_some(logged))
}

/// Kills the source, the follower or both in each phase. A push is interrupted while the target is torn.
async fn kill_in_each_phase(source: &mut Cluster, target: &mut Server) -> Result<()> {
    let (addrs, mut before) = (source.addrs().join(","), Some(0));
    for (phase, kills_follower) in [("pull", false), ("pull", true), ("push", false), ("push", true)] {
        target.run("FLUSHALL").await?;
        let mut follower = Follower::following(&addrs, &export(target)).await?;
        let mut fits = async || {
            transfers(target).await.map(|it| if phase == "push" { it.is_none() } else { it > before })
        };
        follower.freeze(phase, &mut fits).await?;
        if kills_follower {
            // The first time, the source lives on.
            follower.start().await?;
            follower.freeze(phase, &mut fits).await?;
        }
        source.kill9_all()?;
        if kills_follower {
            follower.kill9();
        } else {
            follower.program()?.signal(Signal::CONT)?;
        }
        if kills_follower && phase == "pull" {
            follower.run("--finish", 2, "add --accept-loss").await?;
        }
        let (report, after) = (follower.finish("--accept-loss").await?, transfers(target).await?);
        ensure!(after > before, "{after:?} transfers after {before:?}, in a {phase}");
        ensure!(report["has_all_writes"] == false && report["moment_ms"].as_u64() > Some(0), "{report}");
        before = after;
        source.restart_all().await?;
        source.wait_converged(LIMIT).await?;
    }
    Ok(())
}

#[test]
fn transfers_stay_whole_on_a_second_cluster_after_kills_in_each_phase() {
    with_cluster(Builder::new(3), 2 * LIMIT, async |source| {
        let (_cluster, mut target) = second_cluster().await?;
        tokio::spawn(transfer(source.node(0)?.addr()));
        kill_in_each_phase(source, &mut target).await
    });
}

#[test]
fn transfers_stay_whole_on_redis_after_kills_in_each_phase() {
    with_cluster(Builder::new(1), 2 * LIMIT, async |source| {
        let mut redis = Redis::start("").await?;
        tokio::spawn(transfer(source.node(0)?.addr()));
        kill_in_each_phase(source, &mut redis.server).await
    });
}

/// Follows changes of every kind, and finishes as planned.
async fn planned_move(node: &mut Server, target: &mut Server) -> Result<()> {
    node.run("CASK.DATABASES TOGETHER 3; ACL SETUSER shop on >pw ~* +@read").await?;
    node.client.ask::<()>(cmd("FUNCTION").arg("LOAD").arg(LIBRARY)).await?;
    fill(node).await?;
    target.run("SELECT 1; SET old 1; SELECT 0").await?;
    Follower::new(&node.addr, &export(target))?.run("", 2, "is not empty: database 1").await?;
    let metrics = format!("127.0.0.1:{}", free_port()?);
    let command = format!("{} --replace --delete --metrics-listen {metrics}", export(target));
    let mut follower = Follower::following(&node.addr, &command).await?;
    target.mirrors(node).await?;
    let page = fetch(&metrics, "/metrics")?;
    let rules = include_str!("../../../../monitoring/alerts.yml");
    let age = page
        .lines()
        .find_map(|line| line.split_once(' ').filter(|(name, _)| rules.contains(&format!("expr: {name} "))));
    ensure!(
        age.is_some_and(|(_, age_s)| age_s.parse().is_ok_and(|age_s: f64| age_s < LIMIT.as_secs_f64())),
        "{page}"
    );
    // A flush of so many keys leaves no tombstones.
    node.run("SELECT 5").await?;
    node.client.set_all(&Vec::from_iter((0..5000).map(|at| (format!("k{at}"), "v")))).await?;
    follower
        .achieves(async || {
            ensure!(target.ask::<String>("INFO keyspace").await?.contains("db5:keys=5000"));
            Ok(())
        })
        .await?;
    for change in [
        "FLUSHDB; SELECT 0; LSET long-list 700 new; HEXPIRE hash 9000 FIELDS 1 0; DEL set; PEXPIRE text 1",
        "SETRANGE paged 90000 a; SETRANGE paged 10000 b; APPEND paged c",
        "SWAPDB 1 3",
    ] {
        node.run(change).await?;
        follower.levels(target, node).await?;
    }
    target.run("DEL list zset; SET foreign 1").await?;
    follower.levels(target, node).await?;
    node.run("RENAME large-zset last").await?;
    ensure!(follower.finish("").await?["has_all_writes"] == true);
    ensure!(target.ask::<u8>("FCALL one 0").await? == 1);
    target.mirrors(node).await
}

#[test]
fn planned_move_to_a_second_cluster_loses_nothing() {
    with_node(async |node, _| {
        let (_cluster, mut target) = second_cluster().await?;
        planned_move(node, &mut target).await?;
        ensure!(target.ask::<Vec<String>>("ACL USERS").await? == ["default", "shop"]);
        Ok(())
    });
}

#[test]
fn finish_says_why_a_target_without_the_user_of_the_standby_gets_no_users() {
    with_node(async |node, _| {
        let (_cluster, mut target) = second_cluster().await?;
        node.run("SET a 1; ACL SETUSER shop on >pw ~* +@read").await?;
        target.run("ACL SETUSER weak on >pw ~* +@all -acl").await?;
        let command = format!("export --to redis://weak:pw@{}", target.addr);
        let reason = "users were not copied: the target did not allow the user caskade-standby";
        Follower::following(&node.addr, &command).await?.run("--finish", 0, reason).await?;
        ensure!(target.ask::<Vec<String>>("ACL USERS").await? == ["default", "weak"]);
        target.has("a=1").await
    });
}

#[test]
fn planned_move_to_redis_loses_nothing() {
    with_node(async |node, _| {
        let Redis { server, .. } = &mut Redis::start_as(REDIS_8, "").await?;
        planned_move(node, server).await?;
        ensure!(server.ask::<Vec<String>>("ACL USERS").await? == ["default"]);
        Ok(())
    });
}

#[test]
fn finish_fails_for_a_late_write_and_a_promoted_target_is_never_overwritten() {
    with_node(async |node, _| {
        let Redis { server, .. } = &mut Redis::start("").await?;
        node.run("SET a 1").await?;
        let mut follower = Follower::killed_at_start(&node.addr, &export(server))?;
        // The first push waits for the end of this pause, so the next write surely follows its moment.
        server.run("CLIENT PAUSE 600000 WRITE").await?;
        let write = async {
            let state = follower.folder.path("follow/state.json");
            eventually("the push begins", LIMIT, async || {
                ensure!(std::fs::read_to_string(&state)?.contains("\"push\""));
                Ok(())
            })
            .await?;
            node.run("SET late 1").await?;
            server.run("CLIENT UNPAUSE").await
        };
        tokio::try_join!(follower.run("--finish", 1, "such as to \"late\""), write)?;
        follower.start().await?;
        server.run("ACL DELUSER caskade-standby; SET a promoted").await?;
        node.run("SET a 2").await?;
        follower.ends(2, "it was promoted").await?;
        follower.run("--replace --delete", 2, "it was promoted").await?;
        server.has("a=promoted late=1").await
    });
}

#[test]
fn neither_an_empty_source_nor_a_lost_copy_empties_the_standby() {
    with_cluster(Builder::new(1).sync("never"), LIMIT, async |cluster| {
        let (source, Redis { server, .. }) = (cluster.node_mut(0)?, &mut Redis::start("").await?);
        source.client().await?.set("a", "1").await?;
        let mut follower = Follower::following(&source.addr(), &export(server)).await?;
        follower.freeze("pull", async || Ok(true)).await?;
        source.kill9()?;
        std::fs::remove_dir_all(source.data_dir())?;
        source.restart().await?;
        follower.program()?.signal(Signal::CONT)?;
        follower.ends(2, "belongs to another cluster").await?;
        Follower::new(&source.addr(), &export(server))?
            .run("--replace --delete", 2, "the source has no key")
            .await?;
        std::fs::remove_dir_all(follower.folder.path("follow/records"))?;
        follower.finish("--accept-loss").await?;
        server.has("a=1").await
    });
}

#[test]
fn reader_follows_a_source_that_went_back_and_reuses_versions() {
    with_cluster(Builder::new(1).sync("never"), LIMIT, async |cluster| {
        let (source, Redis { server, folder, .. }) = (cluster.node_mut(0)?, &mut Redis::start("").await?);
        let rights = "~* +@read +@connection +cask.status +cask.ring +info +time";
        Server::connect(source.addr())
            .await?
            .run(&format!("ACL SETUSER reader on >pw {rights}; SET a 0"))
            .await?;
        let mut follower =
            Follower::new(&source.addr(), &format!("{} --user reader --pass pw", export(server)))?;
        source.stop().await?;
        let mut copy = tools::command("cp")?;
        copy.arg("-a").arg(source.data_dir()).arg(folder.path("older"));
        run(copy).await?.success()?;
        source.restart().await?;
        source.client().await?.set("a", "1").await?;
        follower.start().await?;
        follower.kill9();
        source.stop().await?;
        std::fs::remove_dir_all(source.data_dir())?;
        std::fs::rename(folder.path("older"), source.data_dir())?;
        source.restart().await?;
        source.client().await?.set("a", "2").await?;
        ensure!(follower.finish("").await?["notes"].to_string().contains("+acl|list"));
        server.has("a=2").await
    });
}

#[test]
fn target_that_cannot_be_a_standby_is_refused_with_a_remedy() {
    with_node(async |node, _| {
        let redis =
            &mut Redis::start(&format!("{PROMPT} --databases 2 --maxmemory-policy allkeys-lru")).await?;
        Follower::new(&node.addr, &export(node))?.run("", 2, "the same cluster").await?;
        let mut follower = Follower::new(&node.addr, &export(&redis.server))?;
        follower.run("", 2, "noeviction").await?;
        follower.run("--finish --accept-loss", 2, "has no snapshot").await?;
        redis.server.run("CONFIG SET maxmemory-policy noeviction").await?;
        let mut import = Follower::following(&node.addr, &format!("import {}", redis.url)).await?;
        follower.run("", 2, "finish that import first").await?;
        import.finish("").await?;
        node.run("SET a 1").await?;
        for (write, reason) in
            [("SELECT 2; SET far 1", "database 2"), ("SELECT 1; HSETEX h EX 9000 FIELDS 1 f v", "Redis 7.4")]
        {
            follower.start().await?;
            node.run(&format!("MULTI; SET a 2; {write}; EXEC")).await?;
            follower.ends(2, reason).await?;
            redis.server.has("a=1").await?;
            node.run("FLUSHDB; SELECT 0; SET a 1").await?;
        }
        Ok(())
    });
}

#[test]
fn report_of_a_promotion_names_the_limits_that_the_target_lacks() {
    with_node(async |node, _| {
        let redis = Redis::start("").await?;
        node.run("CASK.DATABASES LIMIT 1 1048576 allkeys-lru; SET a 1").await?;
        let report = Follower::following(&node.addr, &export(&redis.server)).await?.finish("").await?;
        ensure!(report["notes"].to_string().contains("limit of database 1 was not copied"), "{report}");
        Ok(())
    });
}
