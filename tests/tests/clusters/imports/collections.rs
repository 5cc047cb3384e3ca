//! Collections and databases move between Redis and a node: by import, export, DUMP and MIGRATE.

use std::fs;

use anyhow::{Result, ensure};
use caskade_tests::run_for;
use caskade_tests::tools::Tool;
use redis::{Value, cmd};
use serde_json::json;

use super::{Folder, LIMIT, Redis, Server, with_node};

/// The name under which the gate installs Redis 6.2.
pub(super) const REDIS_6: &str = "redis-server-6";
/// The name under which the gate installs Redis 8.8.
pub(super) const REDIS_8: &str = "redis-server-8";
const LATE_MS: u64 = 4_102_444_000_000;

/// Returns words for the numbers below `count`.
fn words(count: usize, word: impl Fn(usize) -> String) -> String {
    (0..count).map(word).collect::<Vec<_>>().join(" ")
}

/// Writes each type in its small and its large encoding, and keys of other databases.
pub(super) async fn fill(server: &mut Server) -> Result<()> {
    let numbers = "0 127 128 -1 4095 -4096 4096 -32769 8388608 -2147483649 9223372036854775807 007";
    let (members, pairs) =
        (words(1100, |at| format!("member{at}")), words(600, |at| format!("{}.5 m{at}", at % 7)));
    server
        .run(&format!("SET text a; RPUSH list {numbers} {}; RPUSH long-list {members}", "x".repeat(9000)))
        .await?;
    server.run(&format!("SADD numbers 1 -70000; SADD set {numbers}; SADD large-set {members}")).await?;
    server.run(&format!("ZADD zset -inf a 0.1 b 1e300 c 5e-324 d inf e; ZADD large-zset {pairs}")).await?;
    server
        .run(&format!("HSET hash {numbers}; HSET large-hash {members}; PEXPIREAT large-hash {LATE_MS}"))
        .await?;
    server.client.ask::<()>(cmd("HSET").arg(b"\xff key").arg(b"\xfe").arg(b"")).await?;
    for at in 1..130 {
        server.run(&format!("XADD stream {}-{} f{} {at} g x", at * 1000, 200 - at, at % 3 / 2)).await?;
    }
    // Redis has these bounds for the bytes of a length in a listpack.
    for len in [125, 126, 16_377, 16_378, 16_379] {
        server.run(&format!("XADD lengths {len}-1 f {}", "x".repeat(len))).await?;
    }
    server
        .run(
            "XGROUP CREATE stream group 0; XREADGROUP GROUP group ann COUNT 5 STREAMS stream >; \
             XREADGROUP GROUP group bob COUNT 2 STREAMS stream >; XGROUP CREATECONSUMER stream group idle; \
             XCLAIM stream group bob 0 3000-197; XTRIM stream MINID 2000; XDEL stream 4000-196 129000-71; \
             XGROUP CREATE stream late $; XGROUP CREATE empty group $ MKSTREAM; \
             SELECT 1; RPUSH list other; SET text b; SELECT 3; SADD third 3; SELECT 0",
        )
        .await
}

/// Moves the keys of a server into a node and back, in every form.
async fn round_trips(node: &mut Server, folder: &Folder, redis: &mut Redis, program: &str) -> Result<()> {
    redis.server.run("SAVE; ACL SETUSER reader on >pw ~* +@read +info +select -dump").await?;
    let (expected, reader) = (redis.server.contents().await?, redis.url.replace("://", "://reader:pw@"));
    let files = ["jsonl", "resp", "rdb"].map(|format| (format, folder.path(&format!("keys.{format}"))));
    for source in [&redis.url, &reader, &redis.folder.path("dump.rdb")] {
        node.run("FLUSHALL").await?;
        ensure!(node.import(0, &[source]).await?["written"] == expected.len());
        node.equals(&expected, source).await?;
    }
    ensure!(node.import(0, &[&redis.url, "--verify"]).await?["equal"] == expected.len());
    for (format, file) in &files {
        node.caskctl(0, &["export", "--format", format, "--output", file]).await?;
        node.run("FLUSHALL").await?;
        node.import(0, &[file]).await?;
        node.equals(&expected, file).await?;
    }
    let loaded =
        Redis::start_as(program, &format!("--dir {} --dbfilename keys.rdb", folder.path(""))).await?;
    loaded.server.equals(&expected, "loading the dump").await?;
    let shell = Tool::shell("sh", &["redis-cli"])?;
    let mut pipe = shell.command();
    pipe.args(["-c", "redis-cli -u $0 --pipe < $1", &loaded.url, &folder.path("keys.resp")]);
    run_for(pipe, LIMIT).await?.success()?;
    loaded.server.equals(&expected, "the commands").await
}

#[test]
fn every_type_and_database_moves_from_redis_7_and_back_in_every_form() {
    with_node(async |node, folder| {
        let mut redis = Redis::start("").await?;
        fill(&mut redis.server).await?;
        round_trips(node, folder, &mut redis, "redis-server").await?;
        let done = node.caskctl(0, &["export", "--format", "csv", "--prefix", "list"]).await?;
        let (header, row) =
            ("key,value,expires_ms,flags,database,type\n", r#""list","[""other""]",0,0,1,list"#);
        ensure!(done.stdout.starts_with(header) && done.stdout.contains(row) && done.stderr.contains("JSON"));
        Ok(())
    });
}

#[test]
fn expiring_fields_and_the_encodings_of_redis_8_move_in_every_form() {
    with_node(async |node, folder| {
        let mut redis = Redis::start_as(REDIS_8, "--sanitize-dump-payload yes").await?;
        fill(&mut redis.server).await?;
        let later_ms = LATE_MS + 7_000_000;
        redis
            .server
            .run(&format!("HPEXPIREAT hash {LATE_MS} FIELDS 1 0; HPEXPIREAT hash {later_ms} FIELDS 1 128"))
            .await?;
        redis.server.run(&format!("HPEXPIREAT large-hash {later_ms} FIELDS 2 member0 member2")).await?;
        node.import(0, &[&redis.url]).await?;
        node.equals(&redis.server.contents().await?, "the first import").await?;
        // This server reads a value of this length only from its own dumps, and none of Redis 7.0.
        redis.server.run("XDEL lengths 16378-1").await?;
        round_trips(node, folder, &mut redis, REDIS_8).await?;
        node.run("HPERSIST hash FIELDS 1 128").await?;
        ensure!(node.import(1, &[&redis.url, "--verify"]).await?["examples"] == json!(["hash"]));
        Ok(())
    });
}

#[test]
fn every_difference_of_a_collection_or_database_is_found_and_mended() {
    with_node(async |node, _| {
        let Redis { server, url, .. } = &mut Redis::start("").await?;
        fill(server).await?;
        node.run("SWAPDB 0 1").await?;
        node.import(0, &[url]).await?;
        node.run(
            "LMOVE long-list long-list LEFT RIGHT; SREM large-set member7; ZINCRBY zset 1 b; \
             PERSIST large-hash; XACK stream group 3000-197; SET set string; DEL text hash; SADD text a; \
             SELECT 1; LSET list 0 changed; SET more 1; SELECT 2; SET foreign 1; SELECT 0",
        )
        .await?;
        let report = node.import(1, &[url, "--verify"]).await?;
        ensure!(
            report["different"] == 8 && report["absent"] == 1 && report["only_in_cluster"] == 2,
            "{report}"
        );
        let error = node.caskctl(1, &["import", url, "--replace", "--delete"]).await?.stderr;
        ensure!(error.contains("no key of database 2 was deleted"), "{error}");
        server.run("SELECT 2; SET foreign 1").await?;
        node.equals(&server.contents().await?, "the second pass").await?;
        let lines = node.caskctl(0, &["--db", "1", "export", "--prefix", "text"]).await?.stdout;
        ensure!(lines == "{\"key\":\"text\",\"value\":\"b\"}\n", "{lines}");

        node.run("FLUSHALL").await?;
        node.import(0, &[url, "--database", "3", "--db", "2"]).await?;
        ensure!(node.contents().await?.into_keys().eq([(2, b"third".to_vec())]));
        Ok(())
    });
}

#[test]
fn collection_too_large_for_dump_is_imported_compared_and_never_in_part() {
    with_node(async |node, folder| {
        let Redis { server, url, .. } = &mut Redis::start("").await?;
        server
            .run(&format!("RPUSH large {}", words(90, |at| format!("{at}{}", "x".repeat(750_000)))))
            .await?;
        node.import(0, &[url]).await?;
        let refusal = format!("{:?}", node.run("DUMP large").await);
        ensure!(refusal.contains("caskctl export"), "{refusal}");
        node.import(0, &[url, "--verify"]).await?;
        node.run("LSET large 89 changed").await?;
        node.import(1, &[url, "--verify"]).await?;

        let line =
            |part: u8, more| json!({ "key": "k", "type": "set", "value": [], "part": part, "more": more });
        let field = json!({ "field": "a", "value": "b", "ttl": 1 });
        for (lines, reason) in [
            (vec![line(0, true), line(1, true)], "cut"),
            (vec![line(0, true), line(2, false)], "missing"),
            (vec![line(1, false)], "missing"),
            (vec![line(0, true), json!({ "key": "k", "value": "a" })], "missing"),
            (vec![json!({ "key": "k", "type": "set", "value": ["a", "a"] })], "repeat"),
            (vec![json!({ "key": "k", "type": "hash", "value": [field] })], "ttl"),
        ] {
            fs::write(folder.path("lines"), words(lines.len(), |at| format!("{}\n", lines[at])))?;
            node.refuses(&["import", &folder.path("lines")], reason).await?;
        }
        ensure!(!node.ask::<bool>("EXISTS k").await?);
        Ok(())
    });
}

#[test]
fn collections_are_dumped_restored_and_migrated_both_ways() {
    with_node(async |node, _| {
        let Redis { server, .. } = &mut Redis::start("--sanitize-dump-payload yes").await?;
        fill(server).await?;
        let (expected, here, there) = (server.contents().await?, node.addr.clone(), server.addr.clone());
        let migrate = async |from: &mut Server, to: &str| {
            for (database, key) in expected.keys() {
                let place: Vec<&str> = to.split(':').collect();
                from.run(&format!("SELECT {database}")).await?;
                from.client.ask::<()>(cmd("MIGRATE").arg(place).arg(key).arg(database).arg(200_000)).await?;
            }
            from.run("SELECT 0").await?;
            from.equals(&Default::default(), "MIGRATE").await
        };
        migrate(server, &here).await?;
        node.equals(&expected, "MIGRATE to the node").await?;

        let script = "return redis.call('RESTORE', KEYS[2], 0, redis.call('DUMP', KEYS[1]), 'REPLACE')";
        node.client.ask::<()>(cmd("EVAL").arg(script).arg(2).arg("large-set").arg("copy")).await?;
        let payload: Vec<u8> = node.ask("DUMP copy").await?;
        node.run("MULTI; DEL large-set copy").await?;
        node.client.ask::<()>(cmd("RESTORE").arg("large-set").arg(0).arg(&payload)).await?;
        node.run("DUMP large-set").await?;
        ensure!(node.ask::<Vec<Value>>("EXEC").await?.last() == Some(&Value::BulkString(payload)));

        migrate(node, &there).await?;
        server.equals(&expected, "MIGRATE to Redis").await
    });
}
