//! Sources that replicate differently from Redis 7: Redis 6.2, and hosted services.

use std::time::Duration;

use anyhow::{Result, ensure};
use caskade_tests::{eventually, free_port};
use redis::cmd;
use rustix::process::Signal;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::collections::{REDIS_6, fill};
use super::follower::{Follower, PROMPT};
use super::{LIMIT, Redis, Server, with_node};

/// Time for which commands are held up. It exceeds the tolerances for an expiry and for the clocks together.
const DELAY: Duration = Duration::from_millis(2500);
/// Milliseconds by which a key may expire late.
const LATE_MS_MAX: i64 = 1000;

/// Gives keys with this prefix a time to live by each command that can.
async fn write_times_to_live(server: &mut Server, prefix: &str) -> Result<()> {
    let lines = "SET @a 1 EX 5000; SET @b 1 NX PX 5000000; SETEX @c 5000 1; PSETEX @d 5000000 1; \
         MSET @e 1 @f 1 @g 1; EXPIRE @e 5000; GETEX @f EX 5000; RPUSH @h 1; PEXPIRE @h 5000000; \
         MULTI; SETEX @i 5000 1; APPEND @i 2; EXEC; EVAL redis.call('EXPIRE',KEYS[1],5000) 1 @g; \
         SETEX @j 5000 1; RENAME @j @k; COPY @k @l; SETEX @m 5000 1; PERSIST @m; SETEX @n 5000 1; MOVE @n 1";
    server.run(&lines.replace('@', prefix)).await?;
    let payload: Vec<u8> = server.ask(&format!("DUMP {prefix}h")).await?;
    Ok(server.client.ask(cmd("RESTORE").arg(format!("{prefix}o")).arg(5_000_000).arg(payload)).await?)
}

/// Checks that the node has the keys of the source, and that none expires early or much later.
async fn expires_alike(node: &mut Server, source: &mut Server) -> Result<()> {
    for key in source.ask::<Vec<String>>("KEYS *").await? {
        let expiry_ms: i64 = node.ask(&format!("PEXPIRETIME {key}")).await?;
        let late_ms = expiry_ms - source.expiry_by_ttl_ms(key.as_bytes()).await?;
        ensure!((0..=LATE_MS_MAX).contains(&late_ms), "{key} expires {late_ms} ms late");
    }
    node.mirrors(source).await
}

async fn await_info(server: &mut Server, field: &str) -> Result<()> {
    eventually(field, LIMIT, async || {
        ensure!(server.ask::<String>("INFO").await?.contains(field));
        Ok(())
    })
    .await
}

/// Runs `--finish` in a new directory, while the source executes these commands after its last offset was
/// read. Checks the exit code and a part of the output.
async fn finish_around(
    node: &mut Server,
    (source, url): (&mut Server, &str),
    lines: &str,
    (code, part): (i32, &str),
) -> Result<()> {
    let follower = Follower::killed_at_start(&node.addr, &format!("import {url} --replace --delete"))?;
    node.run("CLIENT PAUSE 600000 WRITE").await?;
    let write = async {
        let state = follower.folder.path("follow/state.json");
        eventually("the push begins", LIMIT, async || Ok(std::fs::metadata(&state)?)).await?;
        source.run(lines).await?;
        node.run("CLIENT UNPAUSE").await
    };
    tokio::try_join!(follower.run("--finish", code, part), write).map(drop)
}

#[test]
fn times_to_live_of_redis_6_count_from_their_execution_whatever_delays_them() {
    with_node(async |node, _| {
        let slow_dump = format!("--rdb-key-save-delay {}", DELAY.as_micros());
        let Redis { server, url, .. } = &mut Redis::start_as(REDIS_6, &slow_dump).await?;
        server.run("SET first 1").await?;
        let mut follower = Follower::new(&node.addr, &format!("import {url}"))?;
        follower.spawn()?;
        await_info(server, "sync_full:1").await?;
        write_times_to_live(server, "dump:").await?;
        follower.achieves(async || expires_alike(node, server).await).await?;

        node.run("CLIENT PAUSE 600000 WRITE").await?;
        server.run("SET first 2").await?;
        // By now a round waits for the cluster.
        sleep(DELAY / 5).await;
        write_times_to_live(server, "pause:").await?;
        sleep(DELAY).await;
        node.run("CLIENT UNPAUSE").await?;
        follower.achieves(async || expires_alike(node, server).await).await?;

        follower.program()?.signal(Signal::STOP)?;
        write_times_to_live(server, "stop:").await?;
        server.run("CLIENT KILL TYPE replica").await?;
        write_times_to_live(server, "cut:").await?;
        server.run("SWAPDB 1 2").await?;
        sleep(DELAY).await;
        follower.program()?.signal(Signal::CONT)?;
        follower.finish("").await?;
        await_info(server, "sync_full:1").await?;
        expires_alike(node, server).await
    });
}

#[test]
fn finish_succeeds_while_keys_of_redis_6_expire_and_fails_for_a_deletion() {
    with_node(async |node, _| {
        let Redis { server, url, .. } = &mut Redis::start_as(REDIS_6, "").await?;
        let mut follower = Follower::following(&node.addr, &format!("import {url}")).await?;
        follower.program()?.signal(Signal::STOP)?;
        server
            .run("EVAL for\tat=1,2000\tdo\tredis.call('SET',at,1,'PX',at*5)end 0; SETEX kept 5000 1")
            .await?;
        sleep(DELAY).await;
        follower.program()?.signal(Signal::CONT)?;
        follower.finish("").await?;
        ensure!(node.ask::<u64>("TTL kept").await? <= 5000 - DELAY.as_secs() + 1);
        finish_around(node, (server, url), "DEL kept", (1, "such as DEL kept")).await
    });
}

#[test]
fn finish_names_the_rights_that_times_to_live_of_unknown_age_need() {
    with_node(async |node, _| {
        let Redis { server, url, .. } = &mut Redis::start_as(REDIS_6, "").await?;
        server.run("ACL SETUSER mover on >pw +psync +replconf +info +time").await?;
        let command = format!("import {}", url.replace("://", "://mover:pw@"));
        let mut follower = Follower::following(&node.addr, &command).await?;
        follower.program()?.signal(Signal::STOP)?;
        // The command is far from any reading of the clock, also from one that was under way.
        sleep(DELAY / 2).await;
        write_times_to_live(server, "stop:").await?;
        sleep(DELAY / 2).await;
        follower.program()?.signal(Signal::CONT)?;
        follower.run("--finish", 2, "allow its user +pttl +select ~*").await?;
        server.run("ACL SETUSER mover +pttl +select ~*").await?;
        follower.finish("").await?;
        expires_alike(node, server).await
    });
}

#[test]
fn redis_6_is_imported_and_followed_unless_it_sends_whole_scripts() {
    with_node(async |node, _| {
        let Redis { server, url, folder, .. } = &mut Redis::start_as(REDIS_6, "").await?;
        fill(server).await?;
        server.run("SAVE; ACL SETUSER reader on >pw ~* +@read +info +select -dump").await?;
        let expected = server.contents().await?;
        for source in [&*url, &url.replace("://", "://reader:pw@"), &folder.path("dump.rdb")] {
            node.run("FLUSHALL").await?;
            ensure!(node.import(0, &[source]).await?["written"] == expected.len());
            node.equals(&expected, source).await?;
            ensure!(node.import(0, &[source, "--verify"]).await?["equal"] == expected.len());
        }
        let mut follower =
            Follower::following(&node.addr, &format!("import {url} --replace --delete")).await?;
        let digest: String = server.ask("SCRIPT LOAD redis.call('INCR',KEYS[1])").await?;
        let call = format!("EVALSHA {digest} 1 counter");
        server.run(&format!("{call}; MULTI; {call}; {call}; EXEC")).await?;
        follower.levels(node, server).await?;
        server.run(&format!("CONFIG SET lua-replicate-commands no; {call}")).await?;
        follower.ends(2, "CONFIG SET lua-replicate-commands yes").await?;
        server.run("CONFIG SET lua-replicate-commands yes").await?;
        follower.finish("").await?;
        node.mirrors(server).await?;
        // The stream has these commands, although they change no key.
        let lines = "SCRIPT LOAD return; SCRIPT FLUSH; MULTI; PUBLISH channel text; EXEC";
        finish_around(node, (server, url), lines, (0, "\"finished\":true")).await
    });
}

/// Commands that the relay replaces by those of hosted services. Their lengths are equal, so the offsets
/// stay.
const HOSTED: [(&str, &[u8]); 2] = [
    (
        "PUBLISH a 012345678901234567890123",
        b"*2\r\n$6\r\nOPINFO\r\n$32\r\n\x01\x00\r\n\xff\xfe\x00\x00012345678901234567890123\r\n",
    ),
    ("PUBLISH b 0123456789012345678", b"*3\r\n$8\r\nREPLCONF\r\n$9\r\nTIMESTAMP\r\n$10\r\n1700000000\r\n"),
];

/// Relays a connection, and replaces the commands of [`HOSTED`] in the bytes of the server.
async fn relay_as_hosted(client: TcpStream, server: String) -> Result<()> {
    let packed = |line: &str| redis::Cmd::new().arg(line.split(' ').collect::<Vec<_>>()).get_packed_command();
    let pairs = HOSTED.map(|(line, hosted)| (packed(line), hosted));
    let (mut requests, mut to_client) = client.into_split();
    let (mut replies, mut to_server) = TcpStream::connect(server).await?.into_split();
    let replace = async {
        let mut held = Vec::new();
        while replies.read_buf(&mut held).await? > 0 {
            for (sent, hosted) in &pairs {
                while let Some(at) = held.windows(sent.len()).position(|bytes| bytes == sent) {
                    held[at..at + sent.len()].copy_from_slice(hosted);
                }
            }
            let may_begin = |at: &usize| pairs.iter().any(|(sent, _)| sent.starts_with(&held[*at..]));
            let whole = (0..held.len()).find(may_begin).unwrap_or(held.len());
            to_client.write_all(&held[..whole]).await?;
            held.drain(..whole);
        }
        Ok(())
    };
    tokio::select! {
        copied = tokio::io::copy(&mut requests, &mut to_server) => Ok(copied.map(drop)?),
        replaced = replace => replaced,
    }
}

#[test]
fn commands_that_hosted_services_add_are_no_writes() {
    with_node(async |node, _| {
        let Redis { server, .. } = &mut Redis::start(PROMPT).await?;
        let listener = TcpListener::bind(("127.0.0.1", free_port()?)).await?;
        let url = format!("redis://{}", listener.local_addr()?);
        let addr = server.addr.clone();
        let mut task = JoinSet::new();
        task.spawn(async move {
            let mut relays = JoinSet::new();
            while let Ok((client, _)) = listener.accept().await {
                relays.spawn(relay_as_hosted(client, addr.clone()));
            }
        });
        let [(opinfo, _), (timestamp, _)] = HOSTED;
        let mut follower = Follower::following(&node.addr, &format!("import {url}")).await?;
        server
            .run(&format!("{opinfo}; SET a 1; {timestamp}; MULTI; {opinfo}; INCR a; SET b 3; EXEC"))
            .await?;
        follower.finish("").await?;
        node.has("a=2 b=3").await?;
        let lines = format!("{opinfo}; MULTI; {opinfo}; {timestamp}; EXEC");
        finish_around(node, (server, &url), &lines, (0, "\"finished\":true")).await
    });
}
