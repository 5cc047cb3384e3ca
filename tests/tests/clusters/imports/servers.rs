//! Imports from running Redis servers and clusters.

use anyhow::{Result, ensure};
use caskade_tests::memcached::{Line, Memcached};
use caskade_tests::{Builder, Faketime, eventually, free_port};
use serde_json::json;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};

use super::{LIMIT, Redis, with_built, with_node};

#[test]
fn databases_and_functions_that_a_user_may_not_read_are_named() {
    with_node(async |node, _| {
        let Redis { server, url, .. } = &mut Redis::start("").await?;
        server.run("SET a 0; SELECT 1; SET b 1; ACL SETUSER reader on >pw ~* +@read").await?;
        let report = node.import(1, &[&format!("{url}/0"), "--skip-types"]).await?;
        ensure!(report["skipped_examples"] == json!({ "any in database 1": ["b"] }), "{report}");
        node.import(1, &[url, "--verify"]).await?;
        // This user may run neither INFO nor SELECT nor CLUSTER.
        let reader = url.replace("://", "://reader:pw@");
        let report = node.import(1, &[&reader]).await?;
        ensure!(report["not_read"].to_string().contains("other databases"), "{report}");
        node.import(0, &[&reader, "--database", "0"]).await?;
        server.run("ACL SETUSER reader +select").await?;
        ensure!(node.import(0, &[&reader]).await?["written"] == 1);
        node.has("a=0").await?;
        node.import(1, &[&format!("{url}/1")]).await?;
        node.has("a=0 b=1").await?;

        let code = "#!lua name=library\nredis.register_function('one', function() return 1 end)";
        server.client.ask::<String>(redis::cmd("FUNCTION").arg("LOAD").arg(code)).await?;
        server.run("ACL SETUSER reader +info").await?;
        let report = node.import(1, &[&reader, "--database", "1"]).await?;
        ensure!(report["skipped"]["library of functions"] == 1, "{report}");
        node.import(0, &[&reader, "--database", "1", "--skip-types"]).await.map(drop)
    });
}

/// Starts a cluster of two servers. The first has the key `b`, the second `a`.
pub(super) async fn two_shards() -> Result<[Redis; 2]> {
    let flags = "--cluster-enabled yes --cluster-node-timeout 600000";
    let mut shards = [Redis::start(flags).await?, Redis::start(flags).await?];
    let meet = format!("CLUSTER MEET {} {}", shards[1].server.addr.replace(':', " "), shards[1].bus_port);
    shards[1].server.run("CLUSTER ADDSLOTSRANGE 8192 16383").await?;
    shards[0].server.run(&format!("CLUSTER ADDSLOTSRANGE 0 8191; {meet}")).await?;
    for (shard, command) in shards.iter_mut().zip(["SET b 1", "SET a 2"]) {
        eventually("the shard serves", LIMIT, async || shard.server.run(command).await).await?;
        shard
            .server
            .run("ACL SETUSER reader on >pw ~* +@read; ACL SETUSER narrow on >pw ~a ~b +@read")
            .await?;
    }
    Ok(shards)
}

#[test]
fn every_shard_is_read_or_named_also_without_cluster_slots() {
    with_node(async |node, _| {
        let [first, mut second] = two_shards().await?;
        let login = |user: &str| first.url.replace("://", &format!("://{user}:pw@"));
        node.import(0, &[&login("reader")]).await?;
        node.has("a=2 b=1").await?;
        node.refuses(&["import", &login("narrow")], "+cluster|slots").await?;

        second.program.kill9()?;
        node.run("DEL b").await?;
        let report = node.import(1, &[&first.url, "--replace", "--delete", "--skip-types"]).await?;
        ensure!(report["not_read"].to_string().contains(&second.server.addr), "{report}");
        node.import(1, &[&first.url, "--verify"]).await?;
        node.has("a=2 b=1").await
    });
}

#[test]
fn keys_deleted_between_two_passes_are_named_and_deleted_on_request() {
    with_node(async |node, _| {
        let Redis { server, url, .. } = &mut Redis::start("").await?;
        server.run("MSET a*1 1 a*2 2 ab 3 c 4").await?;
        node.import(0, &[url]).await?;
        server.run("DEL a*2 ab c").await?;
        let report = node.import(1, &[url, "--verify", "--skip-types"]).await?;
        ensure!(report["only_in_cluster"] == 3 && report["equal"] == 1, "{report}");
        let text = node.caskctl(0, &["import", url, "--replace", "--skip-types"]).await?.stdout;
        ensure!(text.contains("3 keys are only in the cluster") && text.contains("\"ab\""), "{text}");
        let report = node.import(0, &[url, "--replace", "--delete", "--prefix", "a*"]).await?;
        ensure!(report["deleted"] == 1, "{report}");
        node.import(0, &[url, "--verify", "--prefix", "a*"]).await?;
        node.has("a*1=1 ab=3 c=4").await?;
        node.import(0, &[url, "--replace", "--delete", "--skip-types"]).await?;
        node.import(0, &[url, "--verify", "--skip-types"]).await?;
        // An empty source is more likely the wrong one than the wish to delete everything.
        server.run("FLUSHALL").await?;
        node.import(1, &[url, "--replace", "--delete"]).await?;
        node.has("a*1=1").await
    });
}

#[test]
fn empty_server_and_empty_pages_end_no_import() {
    with_node(async |node, _| {
        let Redis { server, url, .. } = &mut Redis::start("--enable-debug-command yes").await?;
        ensure!(node.import(0, &[url]).await?["written"] == 0);
        node.import(0, &[url, "--verify"]).await?;
        node.import(0, &[url, "--prefix", "typo"]).await?;
        server.run("DEBUG POPULATE 5000 other; SET wanted 1").await?;
        node.import(1, &[url, "--prefix", "typo"]).await?;
        node.import(0, &[url, "--prefix", "wanted"]).await?;
        node.has("wanted=1").await
    });
}

#[test]
fn keys_that_one_side_rejects_are_named_and_the_others_imported() {
    with_built(Builder::new(1).arg("--max-value-bytes", "100000"), async |node, _| {
        let Redis { server, url, .. } = &mut Redis::start("").await?;
        server.run(&format!("MSET {} 1 a 1 \0caskade:x 1", "k".repeat(70_000))).await?;
        server.run("SETRANGE large 100000 x").await?;
        let report = node.import(1, &[url, "--skip-types"]).await?;
        let kinds = ["key over 65535 bytes", "name that nodes reserve"];
        ensure!(kinds.iter().all(|kind| report["skipped"][kind] == 1), "{report}");
        ensure!(report["skipped_examples"].to_string().contains("[\"large\"]"), "{report}");
        node.has("a=1").await?;

        server.run("FLUSHALL; MSET {t}1 1 {t}2 2 {t}3 3; ACL SETUSER some on >pw ~{t}[12] +@all").await?;
        node.run("ACL SETUSER writer on >pw ~{t}[13] +@all").await?;
        let some = url.replace("://", "://some:pw@");
        let report = node.import(1, &[&some, "--user", "writer", "--pass", "pw"]).await?;
        let named = report["skipped_examples"].to_string();
        ensure!(named.contains("{t}2") && named.contains("{t}3") && report["written"] == 1, "{report}");
        node.has("a=1 {t}1=1").await
    });
}

#[test]
fn errors_of_the_source_give_advice_about_the_source() {
    with_node(async |node, _| {
        let Redis { server, url, .. } = &mut Redis::start("").await?;
        server.run("CONFIG SET requirepass right").await?;
        let closed = format!("127.0.0.1:{}", free_port()?);
        for (source, advice) in [
            (format!("redis://{closed}"), "check that Redis runs there"),
            (format!("memcached://{closed}"), "check that memcached runs there"),
            (url.clone(), "USER:PASSWORD@ before the host"),
            (url.replace("://", "://:hidden@"), "USER:PASSWORD@ before the host"),
            (url.replace("://", "://:hidden/x@"), "%2F"),
            (format!("ftp://u:hidden@{closed}"), "no known kind of source"),
            (format!("rediss:/u:hidden@{closed}"), "redis://HOST:PORT"),
            (format!("u:hidden@redis://{closed}"), "redis://HOST:PORT"),
            (closed.clone(), "redis://127.0.0.1:"),
        ] {
            let error = node.refuses(&["import", &source], advice).await?;
            let wrong = ["caskd", "--addr", "--askpass", "hidden"];
            ensure!(!wrong.iter().any(|word| error.contains(word)), "{error}");
        }
        Ok(())
    });
}

#[test]
fn times_to_live_count_from_the_time_of_the_cluster() {
    let Some(faketime) = Faketime::find().unwrap() else { return };
    // The sources and `caskctl` are a day behind the cluster.
    let variables = faketime.variables(86_400);
    let builder =
        variables.iter().fold(Builder::new(1), |builder, (name, value)| builder.variable(name, value));
    with_built(builder, async |node, _| {
        let Redis { server, url, .. } = &mut Redis::start("").await?;
        let Some(memcached) = Memcached::start()? else { return Ok(()) };
        server.run("SET r 1 EX 10000").await?;
        let commands = [b"lru_crawler enable\r\n".to_vec(), b"set m 0 10000 1\r\n1\r\n".to_vec()];
        Line::connect(memcached.addr())?.ask(&commands)?;
        for (key, source) in [("r", url.clone()), ("m", format!("memcached://{}", memcached.addr()))] {
            node.import(0, &[&source]).await?;
            let left_s: u64 = node.ask::<i64>(&format!("TTL {key}")).await?.try_into()?;
            ensure!(left_s.abs_diff(10_000) <= LIMIT.as_secs(), "{key} lives for {left_s} s");
        }
        Ok(())
    });
}

/// Relays a connection, but lets the server answer a DUMP of `tags` with the string `dump`.
async fn relay_with_other_dump(client: TcpStream, server: String) -> Result<()> {
    let (mut from_client, mut to_client) = client.into_split();
    let (mut from_server, mut to_server) = TcpStream::connect(server).await?.into_split();
    tokio::spawn(async move { tokio::io::copy(&mut from_server, &mut to_client).await });
    let mut chunk = vec![0; 1 << 16];
    while let bytes @ 1.. = from_client.read(&mut chunk).await? {
        let requests = str::from_utf8(&chunk[..bytes])?;
        let changed = requests.replace("$4\r\nDUMP\r\n$4\r\ntags", "$3\r\nGET\r\n$4\r\ndump");
        to_server.write_all(changed.as_bytes()).await?;
    }
    Ok(())
}

#[test]
fn collection_whose_dump_has_an_unknown_type_is_named_and_not_read_by_ranges() {
    with_node(async |node, _| {
        let Redis { server, .. } = &mut Redis::start("").await?;
        server.run("SADD tags a b").await?;
        let expiring_set = caskade_api::dump::seal([&[34][..], &[0; 8], b"\x01x"].concat(), 17);
        server.client.set_all(&[("dump", expiring_set)]).await?;
        let (listener, target) = (TcpListener::bind(("127.0.0.1", free_port()?)).await?, server.addr.clone());
        let url = format!("redis://{}", listener.local_addr()?);
        tokio::spawn(async move {
            while let Ok((client, _)) = listener.accept().await {
                tokio::spawn(relay_with_other_dump(client, target.clone()));
            }
        });
        let report = node.import(2, &[&url]).await?;
        ensure!(report["skipped_examples"].to_string().contains("tags"), "{report}");
        ensure!(node.ask::<u8>("EXISTS tags").await? == 0);
        let verified = caskade_tests::run(node.command(&["import", &url, "--verify"])?).await?;
        ensure!(verified.code != Some(0), "{verified:?}");
        Ok(())
    });
}

#[test]
fn bench_against_redis_states_the_durability_of_both() {
    with_node(async |node, _| {
        let Redis { server, url, .. } = &mut Redis::start("").await?;
        let lines = async |url: &str| -> Result<Vec<String>> {
            let report = node.caskctl(0, &["bench", "-n", "20", "-c", "1", "--vs", url]).await?.stdout;
            ensure!(report.starts_with("durability\n") && report.contains("ratio to"), "{report}");
            Ok(report.lines().skip(1).map_while(|line| line.strip_prefix("  ")).map(str::to_owned).collect())
        };
        let ours = format!("{}  replies before the sync (sync never); 1 copy of each key", node.addr);
        let theirs =
            format!("{}  stores nothing on disk (appendonly no, save \"\"); no replica", server.addr);
        let found = lines(url).await?;
        ensure!(found == [ours, theirs], "{found:?}");

        server.run("CONFIG SET appendfsync always; CONFIG SET appendonly yes").await?;
        let found = lines(url).await?;
        ensure!(found[1].contains("syncs each write before the reply (appendfsync always)"), "{found:?}");
        ensure!(found[2].starts_with(&format!("only {} waits for the disk", server.addr)), "{found:?}");

        server.run("ACL SETUSER app on >pw ~* +@all -config").await?;
        let found = lines(&url.replace("://", "://app:pw@")).await?;
        ensure!(found.len() == 2 && found[1].contains("unknown: the server does not report"), "{found:?}");
        Ok(())
    });
}
