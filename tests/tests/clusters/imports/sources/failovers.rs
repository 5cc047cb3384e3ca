//! `import --follow` continues after each failover that loses no applied write.

use std::collections::HashMap;
use std::fs;

use anyhow::{Context as _, Result, ensure};
use caskade_tests::{eventually, free_port};
use rustix::process::Signal;
use serde_json::Value;

use super::super::follower::{Follower, PROMPT};
use super::super::{LIMIT, Redis, Server, with_node};
use super::Sentinel;

/// Returns the number that follows a text in INFO.
async fn number(server: &mut Server, name: &str) -> Result<u64> {
    let info: String = server.ask("INFO everything").await?;
    let (_, rest) = info.split_once(name).with_context(|| format!("INFO has no {name}"))?;
    Ok(rest.split(['\r', ',']).next().unwrap_or_default().parse()?)
}

/// Makes a server the replica of another one, and waits until it has all keys.
async fn join(replica: &mut Redis, primary: &mut Redis) -> Result<()> {
    replica.server.run(&format!("REPLICAOF {}", primary.server.addr.replace(':', " "))).await?;
    eventually("the replica is linked", LIMIT, async || {
        let info: String = replica.server.ask("INFO").await?;
        ensure!(info.contains("master_link_status:up"), "{info}");
        Ok(())
    })
    .await?;
    replicate(primary, "PUBLISH news 1").await
}

/// Runs commands, and waits until the replica has them.
async fn replicate(primary: &mut Redis, commands: &str) -> Result<()> {
    primary.server.run(&format!("{commands}; WAIT 1 0")).await
}

fn state(follower: &Follower) -> Result<Value> {
    Ok(serde_json::from_slice(&fs::read(follower.folder.path("follow/state.json"))?)?)
}

/// Waits until the directory of a follower has the present offset of a server.
async fn await_offset(follower: &Follower, server: &mut Server) -> Result<()> {
    let offset = number(server, "master_repl_offset:").await?;
    eventually("the offset is saved", LIMIT, async || {
        let state = state(follower)?;
        ensure!(state["content"]["histories"][0]["offset"].as_u64() >= Some(offset), "{state}");
        Ok(())
    })
    .await
}

/// Kills a follower, and prepares one with its directory and another source.
fn redirect(mut former: Follower, node: &Server, source: &Redis) -> Result<Follower> {
    former.kill9();
    let follower = Follower::new(&node.addr, &format!("import {}", source.url))?;
    fs::rename(former.folder.path("follow"), follower.folder.path("follow"))?;
    Ok(follower)
}

#[test]
fn failover_ends_a_move_only_if_it_loses_a_write() {
    with_node(async |node, _| {
        let first = &mut Redis::start(&format!("{PROMPT} --enable-debug-command yes")).await?;
        let second = &mut Redis::start(PROMPT).await?;
        join(second, first).await?;
        let mut follower = Follower::following(&node.addr, &format!("import {}", first.url)).await?;
        // The deposed primary alone publishes a message and deletes an expired key. It then follows its heir.
        first.server.run("DEBUG SET-ACTIVE-EXPIRE 0").await?;
        replicate(first, "SET a 1; SET brief 1 PX 1").await?;
        second.server.run("REPLICAOF NO ONE; SET b 2").await?;
        eventually("the key expires", LIMIT, async || {
            ensure!(first.server.ask::<u8>("EXISTS brief").await? == 0);
            Ok(())
        })
        .await?;
        first.server.run("PUBLISH news 2").await?;
        await_offset(&follower, &mut first.server).await?;
        join(first, second).await?;
        follower.achieves(async || node.has("a=1 b=2").await).await?;

        // A later process continues, too.
        let mut follower = redirect(follower, node, second)?;
        follower.start().await?;
        replicate(second, "SET c 3").await?;
        first.server.run("REPLICAOF NO ONE; SET d 4").await?;
        second.server.run("PUBLISH news 3").await?;
        await_offset(&follower, &mut second.server).await?;
        let mut follower = redirect(follower, node, first)?;
        follower.start().await?;
        node.has("a=1 b=2 c=3 d=4").await?;

        // The directory of release 4eb06182 lacks the offset of the last write.
        follower.kill9();
        let mut older = state(&follower)?;
        let history = older["content"]["histories"][0].as_object_mut().context("no history")?;
        history.remove("written").context("no offset of a write")?;
        follower.folder.file("follow/state.json", older.to_string())?;
        follower.start().await?;

        join(second, first).await?;
        second.server.run("REPLICAOF NO ONE").await?;
        first.server.run("DEL d").await?;
        follower.achieves(async || node.has("a=1 b=2 c=3").await).await?;
        join(first, second).await?;
        follower.ends(2, "has lost writes in a failover").await?;
        redirect(follower, node, second)?.run("", 2, "has lost writes in a failover").await?;
        node.has("a=1 b=2 c=3").await
    });
}

/// Has the sentinel promote a replica, and waits for the end of that failover.
async fn fail_over(sentinel: &mut Server, heir: &mut Redis) -> Result<()> {
    eventually("the failover ends", LIMIT, async || {
        let primary: HashMap<String, String> = sentinel.ask("SENTINEL MASTER main").await?;
        ensure!(!primary["flags"].contains("failover_in_progress"), "{primary:?}");
        let is_done = heir.server.addr == format!("127.0.0.1:{}", primary["port"]);
        if !is_done {
            sentinel.run("SENTINEL FAILOVER main").await?;
        }
        ensure!(is_done, "{primary:?}");
        Ok(())
    })
    .await?;
    // The sentinel has closed the connections of its clients.
    heir.server = Server::connect(heir.server.addr.clone()).await?;
    Ok(())
}

#[test]
fn sentinels_lead_to_each_new_primary_and_a_deposed_one_finishes_no_move() {
    with_node(async |node, _| {
        let first = &mut Redis::start(PROMPT).await?;
        let second = &mut Redis::start(PROMPT).await?;
        join(second, first).await?;
        // So the sentinel cannot end the role of the deposed primary.
        replicate(first, "ACL SETUSER default -slaveof; SET a 1").await?;
        let Sentinel { server: sentinel, .. } = &mut Sentinel::start(&first.server.addr, "").await?;
        // A failover ends only when the followers count as replicas that are down.
        sentinel.run("SENTINEL SET main down-after-milliseconds 1000; ACL SETUSER default >hidden").await?;
        let sentinels = format!("127.0.0.1:{},{}", free_port()?, sentinel.addr);
        let url = format!("redis+sentinel://{sentinels}/main/0?sentinel_password=hidden");
        let mut led = Follower::following(&node.addr, &format!("import {url}")).await?;
        let mut direct = Follower::following(&node.addr, &format!("import {}/0 --db 1", first.url)).await?;

        fail_over(sentinel, second).await?;
        second.server.run("SET b 2").await?;
        led.achieves(async || node.has("a=1 b=2").await).await?;
        // The next message may be older than the failover.
        let published = number(&mut first.server, "cmdstat_publish:calls=").await?;
        eventually("the sentinel names the heir", LIMIT, async || {
            ensure!(number(&mut first.server, "cmdstat_publish:calls=").await? > published + 1);
            Ok(())
        })
        .await?;
        direct.run("--finish", 2, "may no longer be the primary").await?;
        join(first, second).await?;
        direct.finish("").await?;

        // The primary hangs, and keeps its link open.
        replicate(second, "SET c 3").await?;
        second.program.signal(Signal::STOP)?;
        first.server.run("ACL SETUSER default +slaveof").await?;
        fail_over(sentinel, first).await?;
        first.server.run("SET d 4").await?;
        led.achieves(async || node.has("a=1 b=2 c=3 d=4").await).await?;
        led.run("--finish", 2, "too few sentinels").await?;
        sentinel.run("SENTINEL SET main down-after-milliseconds 600000").await?;
        eventually("the primary counts as up", LIMIT, async || {
            let primary: HashMap<String, String> = sentinel.ask("SENTINEL MASTER main").await?;
            ensure!(primary["flags"] == "master", "{primary:?}");
            Ok(())
        })
        .await?;
        sentinel.run("SENTINEL SET main quorum 1").await?;
        led.finish("").await?;
        for file in fs::read_dir(led.folder.path("follow"))? {
            ensure!(!String::from_utf8_lossy(&fs::read(file?.path())?).contains("hidden"));
        }
        node.run("SELECT 1").await?;
        node.has("a=1 b=2").await
    });
}

#[test]
fn replica_that_has_left_stops_the_finish_until_it_is_the_primary_or_the_user_accepts_that() {
    with_node(async |node, _| {
        let first = &mut Redis::start(PROMPT).await?;
        let second = &mut Redis::start(PROMPT).await?;
        first.server.run("SET a 1").await?;
        let mut early = Follower::following(&node.addr, &format!("import {}/0 --db 1", first.url)).await?;
        join(second, first).await?;
        let mut late = Follower::following(&node.addr, &format!("import {}/0 --db 2", first.url)).await?;
        eventually("the replica is noticed", LIMIT, async || {
            ensure!(state(&early)?["content"]["replicas"][0] == *second.server.addr);
            Ok(())
        })
        .await?;
        second.server.run("REPLICAOF NO ONE; SET b 2").await?;
        eventually("the replica has left", LIMIT, async || {
            ensure!(number(&mut first.server, "connected_slaves:").await? == 2);
            Ok(())
        })
        .await?;
        let refusal = format!("a replica has left the source: {}", second.server.addr);
        late.run("--finish", 2, &refusal).await?;
        // The directory remembers the replica.
        early.kill9();
        early.run("--finish", 2, &refusal).await?;
        let report = early.finish("--accept-loss").await?;
        ensure!(report["notes"].to_string().contains(&second.server.addr), "{report}");

        join(first, second).await?;
        late.finish("").await?;
        node.run("SELECT 2").await?;
        node.has("a=1 b=2").await
    });
}
