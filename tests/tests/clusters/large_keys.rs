//! Large keys: all commands beside Redis, backlogs, and strings in pages.

use std::time::Duration;

use anyhow::{Result, ensure};
use caskade_tests::conformance::wire::Wire;
use caskade_tests::{Builder, Client, binary, eventually, run, run_for, tools, with_cluster, with_own_nodes};
use redis::cmd;

use super::databases::{ask, caskctl, memcached, talk};

const LIMIT: Duration = Duration::from_secs(900);

/// Waits until the node at this address uses peer protocol 3, which the limits of databases need too.
async fn until_protocol_3(addr: &str) -> Result<()> {
    let limit = async |size: &str| run(caskctl(addr, &format!("database limit 15 {size}"))?).await?.success();
    for size in ["1G --policy noeviction", "off"] {
        eventually("protocol 3", LIMIT / 10, async || limit(size).await).await?;
    }
    Ok(())
}

#[test]
fn every_command_of_a_collection_replies_as_redis_does() {
    with_own_nodes(LIMIT, async || {
        let (mut table, redis) = (tools::command("python3")?, tools::Tool::find("redis-server-8")?);
        table.args(["-B", concat!(env!("CARGO_MANIFEST_DIR"), "/speed.py"), "large_keys"]);
        table.args(["--elements", "20000"]);
        table.arg("--caskd").arg(binary("caskd")?).arg("--redis").arg(redis.path());
        ensure!(run_for(table, LIMIT).await?.success()?.contains("all replies are equal"));
        Ok(())
    });
}

#[test]
fn backlog_is_searched_renamed_and_removed() {
    with_cluster(Builder::new(1).sync("never"), LIMIT, async |cluster| {
        let addr = cluster.node(0)?.addr();
        until_protocol_3(&addr).await?;
        let (mut client, mut wire) = (Client::connect(&addr).await?, Wire::connect(&addr)?);
        for job in 0..140 {
            client.ask::<()>(cmd("LPUSH").arg("q").arg(vec![format!("{job:05000}"); 100])).await?;
        }
        let oldest = format!("LREM q 1 {:05000}", 0);
        talk(&mut wire, &[(&oldest, "1"), ("LTRIM q 0 1999", "OK"), ("MULTI", "OK")])?;
        talk(&mut wire, &[("RENAME q board", "QUEUED"), ("EXPIRE board 3600", "QUEUED"), ("EXEC", "OK 1")])?;
        talk(&mut wire, &[("LLEN board", "2000"), ("EXISTS q", "0"), ("SET {j}69999 1", "OK")])?;
        let script = "local n = 0 for i = 1, 70000 do n = n + redis.call('DEL', '{j}' .. i) end return n";
        ensure!(client.ask::<u64>(cmd("EVAL").arg(script).arg(0)).await? == 1);
        Ok(())
    });
}

#[test]
fn full_database_refuses_a_large_copy_and_takes_a_large_removal() {
    with_cluster(Builder::new(1).sync("never"), LIMIT, async |cluster| {
        let addr = cluster.node(0)?.addr();
        until_protocol_3(&addr).await?;
        let (mut client, mut wire) = (Client::connect(&addr).await?, Wire::connect(&addr)?);
        for _ in 0..20 {
            client.ask::<()>(cmd("RPUSH").arg("q").arg(vec![("done", "x".repeat(500)); 1000])).await?;
        }
        run(caskctl(&addr, "database limit 0 4M --policy noeviction")?).await?.success()?;
        eventually("the limit", LIMIT / 10, async || {
            let reply = ask(&mut wire, "APPEND probe x")?;
            ensure!(reply.contains("OOM"), "{reply}");
            Ok(())
        })
        .await?;
        for copy in ["COPY q copy", "SORT q ALPHA STORE copy"] {
            let reply = ask(&mut wire, copy)?;
            ensure!(reply.contains("OOM"), "{copy}: {reply}");
        }
        talk(&mut wire, &[("EXISTS copy", "0"), ("LREM q 0 done", "20000"), ("LLEN q", "20000")])
    });
}

#[test]
fn hash_keeps_the_order_of_512_short_fields() {
    with_cluster(Builder::new(1).sync("never"), LIMIT, async |cluster| {
        until_protocol_3(&cluster.node(0)?.addr()).await?;
        let mut wire = Wire::connect(&cluster.node(0)?.addr())?;
        let mut names = Vec::from_iter((0..512).map(|number| format!("{:040}", number * 77 % 512)));
        names.iter().try_for_each(|name| talk(&mut wire, &[(&format!("HSET h {name} v"), "1")]))?;
        let again = format!("HSET h {} w {} w", names[9], names[0]);
        talk(&mut wire, &[(&format!("HDEL h {}", names[0]), "1"), (&again, "1")])?;
        names.rotate_left(1);
        talk(&mut wire, &[("HKEYS h", &names.join(" "))])
    });
}

#[test]
fn string_in_pages_writes_little_and_stays_a_string_for_every_reader() {
    with_cluster(Builder::new(1), LIMIT, async |cluster| {
        let (addr, folder) = (cluster.node(0)?.addr(), tempfile::tempdir()?);
        let succeed = async |words: &str| run(caskctl(&addr, words)?).await?.success();
        until_protocol_3(&addr).await?;
        succeed("config set history_keep_s 3600 --all").await?;
        let (mut wire, first) = (Wire::connect(&addr)?, "x".repeat(300_000));
        ensure!(memcached(cluster, &format!("set k 7 0 300000\r\n{first}\r\n"))? == "STORED");
        talk(&mut wire, &[("APPEND k a", "300001"), ("TYPE k", "string")])?;
        let feed = format!("CASK.CHANGES {} FROM", caskade_engine::slots::partition_of(b"k"));
        let word = |text: String| text.split(' ').next().unwrap_or_default().to_owned();
        let version = word(ask(&mut wire, &format!("{feed} $ PAGES"))?);
        talk(&mut wire, &[("SETBIT k 2400006 1", "0")])?;
        let written = ask(&mut wire, &format!("{feed} {version} PAGES"))?.chars().count();
        ensure!((1000..32 << 10).contains(&written), "SETBIT writes {written} bytes");

        let text = format!("{first}c");
        ensure!(ask(&mut wire, &format!("{feed} {version}"))?.contains(&text));
        ensure!(succeed("export").await?.contains(&text));
        let backup = folder.path().join("backup").display().to_string();
        succeed(&format!("backup create {backup}")).await?;
        let stamped: (String, u64) = Client::connect(&addr).await?.ask(cmd("CASK.GETV").arg("k")).await?;
        for undo in
            [format!("key restore k --at {}", stamped.1), format!("backup restore {backup} --replace")]
        {
            talk(&mut wire, &[("SETRANGE k 5 changed", "300001")])?;
            succeed(&undo).await?;
            ensure!(ask(&mut wire, "GET k")? == text, "after {undo}");
            ensure!(memcached(cluster, "get k\r\n")? == "VALUE k 7 300001");
        }
        Ok(())
    });
}
