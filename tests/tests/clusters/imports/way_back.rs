//! The way back touches only what has moved.

mod damage;
mod model;

use std::net::SocketAddr;

use anyhow::{Result, ensure};
use redis::cmd;

use super::collections::REDIS_8;
use super::contents::Contents;
use super::follower::{Follower, PROMPT};
use super::following::LIBRARY;
use super::standby::{export, second_cluster};
use super::{Redis, Server, with_node};

const LATE_MS: u64 = 4_102_444_000_000;

/// Returns the keys of one database, under another number.
fn part(contents: &Contents, from: u16, into: u16) -> Contents {
    let keys = contents.iter().filter(|((database, _), _)| *database == from);
    keys.map(|((_, name), facts)| ((into, name.clone()), facts.clone())).collect()
}

/// Kills a server, and starts it again at its port.
async fn restart(redis: &mut Redis, program: &str, flags: &str) -> Result<()> {
    redis.program.kill9()?;
    *redis = Redis::start_at(program, redis.server.addr.parse::<SocketAddr>()?.port(), flags).await?;
    Ok(())
}

/// Checks the strings of a database against a text such as `a=1 b=2`.
async fn has(server: &mut Server, database: u16, expected: &str) -> Result<()> {
    server.run(&format!("SELECT {database}")).await?;
    server.has(expected).await
}

/// Writes the 1,000 keys of another application into database 0.
async fn write_other_application(server: &mut Server) -> Result<()> {
    server.run("SELECT 0").await?;
    server.client.set_all(&Vec::from_iter((0..1000).map(|at| (format!("other:{at}"), "v")))).await.map(drop)
}

/// Follows the databases 1 and 2 into the databases 1 and 7, beside an application in database 0.
async fn follow_two_databases(node: &mut Server, target: &mut Server) -> Result<()> {
    let other_library = LIBRARY.replace("return 1", "return 2");
    let own_library = LIBRARY.replace("name=library", "name=own").replace("'one'", "'own'");
    target.client.ask::<()>(cmd("FUNCTION").arg("LOAD").arg(other_library)).await?;
    for library in [LIBRARY, &own_library] {
        node.client.ask::<()>(cmd("FUNCTION").arg("LOAD").arg("REPLACE").arg(library)).await?;
    }
    write_other_application(target).await?;
    target.run("SELECT 1; MSET a old stale 1").await?;
    node.run(
        "FLUSHALL; ACL SETUSER shop on; SELECT 0; SET other:1 mine; SELECT 1; SET a 1; SELECT 2; SET b 2",
    )
    .await?;
    let narrow = format!("{} --db 1", export(target));
    Follower::new(&node.addr, &narrow)?.run("", 2, "is not empty: database 1").await?;
    let mut first = Follower::following(&node.addr, &format!("{narrow} --replace --delete")).await?;
    let output = first.program()?.output();
    ensure!(
        output.contains("database 1: 1 keys are only in the target, and will be deleted: \"stale\""),
        output
    );
    let command = format!("export --to redis://{}/7 --db 2 --every 100ms", target.addr);
    let mut second = Follower::following(&node.addr, &command).await?;
    target.run("SELECT 0; SET other:1 later; SET a foreign").await?;
    let foreign = part(&target.contents().await?, 0, 0);
    for (change, of_first, of_second) in [
        ("SELECT 1; SET c 3", "a=1 c=3", "b=2"),
        ("SWAPDB 1 2", "b=2", "a=1 c=3"),
        ("FLUSHALL", "", ""),
        ("SET d 4; SELECT 2; SET e 5; SELECT 0", "d=4", "e=5"),
    ] {
        node.run(change).await?;
        first.achieves(async || has(target, 1, of_first).await).await?;
        second.achieves(async || has(target, 7, of_second).await).await?;
    }
    let wide =
        format!("export --to redis://{} --follow {} --finish", target.addr, first.folder.path("follow"));
    node.refuses(&Vec::from_iter(wide.split(' ')), "--db 1 --database 1").await?;
    first.kill9();
    node.refuses(&Vec::from_iter(wide.split(' ')), "--db 1 --database 1").await?;
    // The writers of the source's other databases need not stop.
    let writer = async {
        loop {
            node.run("INCR busy").await?;
            tokio::time::sleep(std::time::Duration::from_millis(20)).await;
        }
    };
    let report = tokio::select! { report = first.finish("") => report, failed = writer => failed }?;
    ensure!(report["keys"] == 1 && report["notes"].to_string().contains("its own library library"), report);
    ensure!(target.ask::<u8>("FCALL one 0").await? == 2 && target.ask::<u8>("FCALL own 0").await? == 1);
    ensure!(target.ask::<Vec<String>>("ACL USERS").await? == ["caskade-standby-7", "default"]);
    second.finish("").await?;
    let source = Server::connect(node.addr.clone()).await?.contents().await?;
    let expected = [foreign, part(&source, 1, 1), part(&source, 2, 7)].into_iter().flatten().collect();
    target.equals(&expected, "both moves").await
}

#[test]
fn databases_are_followed_into_redis_beside_another_application() {
    with_node(async |node, _| follow_two_databases(node, &mut Redis::start("").await?.server).await);
}

#[test]
fn databases_are_followed_into_a_cluster_beside_another_application() {
    with_node(async |node, _| {
        let (_cluster, mut target) = second_cluster().await?;
        follow_two_databases(node, &mut target).await
    });
}

#[test]
fn way_back_of_all_databases_deletes_nothing_that_has_not_moved() {
    with_node(async |node, _| {
        let Redis { server, url, .. } = &mut Redis::start_as(REDIS_8, PROMPT).await?;
        write_other_application(server).await?;
        server.run("SELECT 1; MSET a 1 gone 1; VADD vectors VALUES 2 1 0 first; ARSET array 0 x").await?;
        let import = format!("import {url} --database 1 --db 1 --skip-types");
        Follower::following(&node.addr, &import).await?.finish("").await?;
        node.run("SELECT 1; DEL gone").await?;
        let mut follower =
            Follower::following(&node.addr, &format!("{} --replace --delete", export(server))).await?;
        // Database 2 was empty at the start.
        server.run("SELECT 0; SET other:1 later; SET new 1; SELECT 2; RPUSH jobs a; SELECT 1").await?;
        let expected = server.contents().await?;
        ensure!(expected.len() == 1005, "{} keys are left", expected.len());
        node.run("SET vectors 1").await?;
        follower.ends(2, "it was not overwritten").await?;
        node.run("DEL vectors").await?;
        // The push of the moment with that key is completed first.
        server.run("RENAME vectors kept-vectors").await?;
        let notes = follower.finish("").await?["notes"].to_string();
        for part in ["database 0 of the target is left", "keeps 2 keys", "kept-vectors", "(array)"] {
            ensure!(notes.contains(part), "{notes}");
        }
        server.run("RENAME kept-vectors vectors").await?;
        server.equals(&expected, "the way back").await
    });
}

#[test]
fn only_an_import_or_export_of_the_same_database_is_in_the_way() {
    with_node(async |node, _| {
        let Redis { server, url, .. } = &mut Redis::start(PROMPT).await?;
        server
            .run("SET other 1; ACL SETUSER mover on >pw +psync +replconf +info +time +function|list")
            .await?;
        node.run("SELECT 1; SET a 1").await?;
        let source = url.replace("://", "://mover:pw@");
        let mut import =
            Follower::following(&node.addr, &format!("import {source} --database 0 --db 5")).await?;
        for scope in ["--db 5 --database 0", "--db 1 --database 0", ""] {
            Follower::new(&node.addr, &export(server))?.run(scope, 2, "finish that import first").await?;
        }
        let mut narrow = Follower::following(&node.addr, &format!("{} --db 1", export(server))).await?;
        let directory = import.folder.path("follow");
        let other = ["import", &source, "--database", "4", "--follow", &directory, "--finish"];
        node.refuses(&other, "--database 0 --db 5").await?;
        import.finish("").await?;
        Follower::new(&node.addr, &export(server))?.run("--replace --delete", 2, "caskade-standby-1").await?;
        Follower::new(&node.addr, &export(server))?.run("--db 1 --database 99", 2, "database 99").await?;
        narrow.finish("").await?;
        has(server, 1, "a=1").await
    });
}
