//! Numbered databases: what clients of one node see, and what they must not reach.

mod as_redis;
mod swaps;

use std::io::{BufRead as _, BufReader, Seek as _, Write as _};
use std::net::TcpStream;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use caskade_tests::conformance::reply::Reply;
use caskade_tests::conformance::wire::Wire;
use caskade_tests::{Builder, Cluster, binary, run, with_cluster};

const LIMIT: Duration = Duration::from_secs(240);

/// Returns the texts and numbers of a reply, separated by blanks.
pub(crate) fn shown(reply: &Reply) -> String {
    match reply {
        Reply::Status(text) | Reply::Error(text) | Reply::Bulk(text) => String::from_utf8_lossy(text).into(),
        Reply::Integer(number) => number.to_string(),
        Reply::Many(_, replies) => replies.iter().map(shown).collect::<Vec<_>>().join(" "),
        _ => "null".to_owned(),
    }
}

/// Sends a command, again while it is answered with TRYAGAIN: a busy machine can be too slow for a swap.
pub(crate) fn ask(wire: &mut Wire, line: &str) -> Result<String> {
    let began = std::time::Instant::now();
    loop {
        let reply = shown(&wire.ask(&line.split(' ').collect::<Vec<_>>())?);
        if !reply.starts_with("TRYAGAIN") || began.elapsed() > LIMIT {
            return Ok(reply);
        }
    }
}

/// Sends commands, and compares their replies. An expected reply that begins with `~` is a part of it.
pub(crate) fn talk(wire: &mut Wire, lines: &[(&str, &str)]) -> Result<()> {
    for (line, expected) in lines {
        let reply = ask(wire, line)?;
        let fits = expected.strip_prefix('~').map_or(reply == *expected, |part| reply.contains(part));
        ensure!(fits, "{line:.200}: {reply}, not {expected}");
    }
    Ok(())
}

/// Reads messages until one ends with this text.
pub(crate) fn receive(wire: &mut Wire, end: &str) -> Result<()> {
    while !shown(&wire.read().with_context(|| format!("waiting for {end}"))?).ends_with(end) {}
    Ok(())
}

pub(crate) fn caskctl(addr: &str, words: &str) -> Result<Command> {
    let mut command = Command::new(binary("caskctl")?);
    command.args(["--addr", addr]).args(words.split(' '));
    Ok(command)
}

/// Returns the exit code of the shell with this input, and all that it has printed.
async fn shell(addr: &str, input: &str) -> Result<(Option<i32>, String)> {
    let (mut file, mut command) = (tempfile::tempfile()?, caskctl(addr, "shell")?);
    file.write_all(input.as_bytes())?;
    file.rewind()?;
    command.stdin(file);
    let output = tokio::process::Command::from(command).kill_on_drop(true).output().await?;
    Ok((output.status.code(), String::from_utf8([output.stdout, output.stderr].concat())?))
}

/// Returns the first line of the reply to a memcached request.
pub(crate) fn memcached(cluster: &Cluster, request: &str) -> Result<String> {
    let (mut stream, mut line) = (TcpStream::connect(cluster.node(0)?.memcached_addr())?, String::new());
    stream.write_all(request.as_bytes())?;
    BufReader::new(stream).read_line(&mut line)?;
    Ok(line.trim_end().to_owned())
}

#[test]
fn every_feature_knows_the_database_and_shows_the_clients_names() {
    with_cluster(Builder::new(1).sync("never").arg("--index", "ordered"), LIMIT, async |cluster| {
        let addr = cluster.node(0)?.addr();
        messages_have_names_and_numbers(&addr)?;
        watched_keys_belong_to_their_database(&addr)?;
        walks_stay_in_their_database(&addr)?;
        stored_keys_cannot_be_typed(cluster)?;
        memcached_has_database_0(cluster)?;
        tools_select_the_database(&addr).await
    });
}

fn messages_have_names_and_numbers(addr: &str) -> Result<()> {
    let connect = || Wire::connect(addr);
    let (mut wire, mut events, mut monitor) = (connect()?, connect()?, connect()?);
    let (mut cache, mut all) = (connect()?, connect()?);
    talk(&mut wire, &[("CONFIG SET notify-keyspace-events KEA", "OK"), ("SELECT 3", "OK")])?;
    talk(&mut events, &[("PSUBSCRIBE __key*", "~psubscribe")])?;
    talk(&mut monitor, &[("MONITOR", "OK")])?;
    talk(
        &mut cache,
        &[("HELLO 3", "~"), ("CLIENT TRACKING ON", "OK"), ("SELECT 3", "OK"), ("GET k", "null")],
    )?;
    talk(&mut all, &[("HELLO 3", "~"), ("CLIENT TRACKING ON BCAST PREFIX k", "OK")])?;
    talk(&mut wire, &[("SET k v", "OK"), ("MOVE k 4", "1"), ("CLIENT INFO", "~ db=3 ")])?;
    for message in ["__keyspace@3__:k set", "__keyevent@3__:move_from k", "__keyevent@4__:move_to k"] {
        receive(&mut events, message)?;
    }
    receive(&mut cache, "invalidate k")?;
    receive(&mut all, "invalidate k")?;
    let line = loop {
        let line = shown(&monitor.read()?);
        if line.contains("\"SET\"") {
            break line;
        }
    };
    ensure!(line.contains(" [3 ") && line.ends_with("\"SET\" \"k\" \"v\""), "{line}");
    talk(&mut wire, &[("SWAPDB 3 4", "OK"), ("DEL k", "1")])?;
    receive(&mut events, "__keyspace@3__:k del")?;
    receive(&mut cache, "invalidate null")?;
    talk(&mut wire, &[("SET k v", "OK"), ("RESET", "RESET"), ("CLIENT INFO", "~ db=0 "), ("GET k", "null")])?;
    talk(&mut wire, &[("FLUSHALL", "OK"), ("INFO keyspace", "# Keyspace\r\n")])
}

fn watched_keys_belong_to_their_database(addr: &str) -> Result<()> {
    let (mut wire, mut other) = (Wire::connect(addr)?, Wire::connect(addr)?);
    for (database, change, executed) in [
        ("0", "SET w 1", "PONG"),
        ("2", "SWAPDB 1 2", "PONG"),
        ("0", "MOVE w 1", "null"),
        ("0", "SWAPDB 5 6", "PONG"),
        ("0", "SWAPDB 1 2", "null"),
        ("0", "SWAPDB 1 2", "null"),
        ("1", "FLUSHDB", "null"),
        ("1", "SWAPDB 1 2;SET w 1;DEL w", "null"),
        ("1", "SWAPDB 1 2;SET w 1;DEL w;SWAPDB 1 2", "null"),
        ("1", "CASK.DATABASES TOGETHER 1;SET w 1;DEL w", "null"),
        ("1", "CASK.DATABASES SPREAD 1;SET w 1;DEL w", "null"),
        ("1", "SWAPDB 1 2", "PONG"),
    ] {
        talk(&mut wire, &[("SELECT 1", "OK"), ("WATCH w", "OK"), ("SELECT 0", "OK")])?;
        talk(&mut other, &[(&format!("SELECT {database}"), "OK")])?;
        change.split(';').try_for_each(|line| talk(&mut other, &[(line, "~")]))?;
        talk(&mut wire, &[("MULTI", "OK"), ("PING", "QUEUED"), ("EXEC", executed)]).context(change)?;
    }
    Ok(())
}

fn walks_stay_in_their_database(addr: &str) -> Result<()> {
    let mut wire = Wire::connect(addr)?;
    talk(
        &mut wire,
        &[
            ("SET a 0", "OK"),
            ("CASK.DATABASES TOGETHER 0", "~not empty"),
            ("CASK.DATABASES TOGETHER 8", "OK"),
        ],
    )?;
    for database in ["7", "8"] {
        talk(
            &mut wire,
            &[
                (&format!("SELECT {database}"), "OK"),
                ("MSET a 1 b 2 c 3", "OK"),
                ("PEXPIRE a 9999999", "1"),
                ("CASK.RANGE (a + WITHVALUES", "null b 2 c 3"),
                ("CASK.PREFIX a", "null a"),
                ("CASK.CLUSTER GETKEYSINSLOT 15495 9", "a"),
                ("INFO keyspace", &format!("~db{database}:keys=3,expires=1,")),
            ],
        )?;
    }
    talk(&mut wire, &[("RPUSH l x", "1"), ("SCAN 0 TYPE list", "0 l"), ("SCAN 0 TYPE none", "0 ")])?;
    let loads: serde_json::Value = serde_json::from_str(&ask(&mut wire, "CASK.PARTITIONS")?)?;
    let largest = loads["keys"].as_array().context("keys")?.iter().filter_map(|keys| keys.as_u64()).max();
    ensure!(largest == Some(4), "the keys of database 8 are not in one partition");
    talk(
        &mut wire,
        &[("MOVE l 7", "1"), ("FLUSHDB", "OK"), ("CASK.DATABASES SPREAD 8", "OK"), ("SELECT 7", "OK")],
    )?;
    talk(&mut wire, &[("LPOP l", "x"), ("DBSIZE", "3"), ("FLUSHALL", "OK")])
}

fn stored_keys_cannot_be_typed(cluster: &Cluster) -> Result<()> {
    let mut wire = Wire::connect(&cluster.node(0)?.addr())?;
    let long = "k".repeat(65_535);
    talk(&mut wire, &[(&format!("SET {long} v"), "OK"), (&format!("MOVE {long} 9"), "~too long")])?;
    talk(&mut wire, &[("SELECT 9", "OK"), ("SET secret v", "OK"), (&format!("GET {long}"), "~too long")])?;
    let stored = caskade_engine::spaces::stored_key(9, caskade_engine::spaces::Placement::Spread, b"secret");
    let key = String::from_utf8(stored)?;
    let widened = "redis.call('COPY',KEYS[1],KEYS[1],'DB',9)return(redis.call('GET',ARGV[1]))";
    for database in ["9", "0"] {
        talk(&mut wire, &[(&format!("SELECT {database}"), "OK")])?;
        for line in [
            "GET _",
            "MSET a 1 _ 2",
            "RENAME a _",
            "COPY a _ DB 0",
            "WATCH _",
            "OBJECT ENCODING _",
            "HSET _ f v",
            "CASK.LOAD REPLACE _ 0 0 v",
            "CASK.HISTORY KEY _",
            "EVAL return(redis.call('GET',KEYS[1])) 1 _",
        ] {
            talk(&mut wire, &[(&line.replace('_', &key), "~reserved")])?;
        }
    }
    talk(&mut wire, &[(&format!("EVAL {widened} 1 secret {key}"), "~reserved")])?;
    let refused = memcached(cluster, &format!("delete {key}\r\n"))?;
    ensure!(refused.contains("ERROR"), "{refused}");
    talk(
        &mut wire,
        &[("ACL SETUSER app on nopass +@all ~s*", "OK"), ("AUTH app any", "OK"), ("SELECT 9", "OK")],
    )?;
    talk(&mut wire, &[("GET secret", "v"), ("GET other", "~NOPERM"), ("FLUSHALL", "OK")])
}

fn memcached_has_database_0(cluster: &Cluster) -> Result<()> {
    let mut wire = Wire::connect(&cluster.node(0)?.addr())?;
    talk(&mut wire, &[("SET m old", "OK"), ("SELECT 1", "OK"), ("SET m newer", "OK"), ("SWAPDB 0 1", "OK")])?;
    ensure!(memcached(cluster, "get m\r\n")? == "VALUE m 0 5");
    ensure!(memcached(cluster, "lru_crawler metadump all\r\n")?.starts_with("key=m "));
    ensure!(memcached(cluster, "flush_all\r\n")? == "OK");
    talk(&mut wire, &[("GET m", "old"), ("DEL m", "1"), ("SELECT 0", "OK"), ("DBSIZE", "0")])
}

async fn tools_select_the_database(addr: &str) -> Result<()> {
    let printed = async |addr: &str, words: &str| run(caskctl(addr, words)?).await?.success();
    printed(addr, "database together 2").await?;
    printed(&format!("redis://{addr}/2"), "set t two").await?;
    for words in ["-n 2 get t", "get t --db 2", "-n 2 GETRANGE t 0 -1"] {
        ensure!(printed(addr, words).await?.trim() == "two", "{words}");
    }
    let listed = printed(addr, "database list --json").await?;
    ensure!(listed.contains(r#""database":2"#) && listed.contains("together"), "{listed}");
    let refused = run(caskctl(addr, "-n 99 FLUSHALL")?).await?;
    ensure!(refused.code == Some(2) && refused.stderr.contains("out of range"), "{refused:?}");
    let (code, text) = shell(addr, "SELECT 99\nFLUSHALL\n").await?;
    ensure!(code == Some(2) && text.contains("were not run"), "{text}");
    // A command of caskctl has its own connection, and the shell a new one after the rejected line.
    let input = "MULTI\nSELECT 2\nEXEC\ncaskctl get t\nMULTI\nCLIENT REPLY OFF\nDISCARD\nGET t\n";
    let (_, text) = shell(addr, input).await?;
    ensure!(text.matches("two").count() == 2, "{text}");
    Ok(())
}
